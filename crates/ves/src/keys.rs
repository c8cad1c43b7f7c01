//! Ed25519 public and secret keys. Secret keys are zeroized on drop.
//!
//! Verification is strict: RFC 8032 with canonical encodings only, and no small-order key or R, so a
//! signature is valid for exactly one message and one key. Secrets are never printed. Key registries are out
//! of scope for this module.

use std::fmt;

use curve25519_dalek::edwards::EdwardsPoint;
use ed25519_dalek::{SigningKey, VerifyingKey};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::hash::{HexError, Signature, parse_hex};
use crate::signing::Ed25519SignerBackend;

/// An error from parsing or generating a key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The text is not 32 hex-encoded bytes.
    #[error("the key is not 32 bytes of hex: {0}")]
    Hex(#[from] HexError),
    /// The bytes do not decode to a point on the curve.
    #[error("the 32 bytes are not an Ed25519 public key")]
    NotAPoint,
    /// The point has small order or is not canonically encoded, so signatures under it prove nothing.
    #[error("the Ed25519 public key is weak or not canonically encoded")]
    Weak,
    /// The operating system's random number generator failed.
    #[error("random number generation failed: {0}")]
    NoRandomness(String),
}

/// A validated Ed25519 public key of an agent or a sequencer.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct AgentPublicKey(VerifyingKey);

impl AgentPublicKey {
    /// Decodes a 32-byte key, rejecting invalid points, weak keys and non-canonical encodings.
    pub fn from_bytes(bytes: &[u8; 32]) -> Result<Self, KeyError> {
        let key = VerifyingKey::from_bytes(bytes).map_err(|_| KeyError::NotAPoint)?;
        if key.is_weak() || has_unreduced_y(bytes) {
            return Err(KeyError::Weak);
        }
        Ok(Self(key))
    }

    /// Parses a key from 64 hex digits, with or without `0x`.
    pub fn parse_hex(text: &str) -> Result<Self, KeyError> {
        Self::from_bytes(&parse_hex(text)?)
    }

    /// Returns the 32-byte encoding.
    pub fn to_bytes(&self) -> [u8; 32] {
        self.0.to_bytes()
    }

    /// Returns whether `signature` is valid for `message` under strict verification.
    pub fn verify(&self, message: &[u8], signature: &Signature) -> bool {
        let signature = ed25519_dalek::Signature::from_bytes(signature.as_bytes());
        self.0.verify_strict(message, &signature).is_ok()
    }

    pub(crate) fn point(&self) -> EdwardsPoint {
        self.0.to_edwards()
    }
}

/// Returns whether an encoded point's y coordinate is not reduced. The only other non-canonical encoding, x =
/// 0 with the sign bit set, has small order.
pub(crate) fn has_unreduced_y([lowest, middle @ .., highest]: &[u8; 32]) -> bool {
    *lowest >= 0xed && *middle == [0xff; 30] && highest & 0x7f == 0x7f
}

/// Serializes as `0x`-prefixed lowercase hex.
impl Serialize for AgentPublicKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("0x{self}"))
    }
}

impl<'de> Deserialize<'de> for AgentPublicKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        Self::parse_hex(&text).map_err(D::Error::custom)
    }
}

impl fmt::Display for AgentPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&const_hex::encode(self.0.as_bytes()))
    }
}

impl fmt::Debug for AgentPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// An Ed25519 secret key. Its expanded form is cached so that signing needs no extra hash. Both forms are
/// zeroized on drop.
pub struct SecretKey {
    signing: SigningKey,
    signer: Ed25519SignerBackend,
}

impl SecretKey {
    /// Derives a key from a 32-byte seed (RFC 8032 §5.1.5). Every seed is valid.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self { signing: SigningKey::from_bytes(&seed), signer: Ed25519SignerBackend::from_seed(&seed) }
    }

    /// Generates a key using the operating system's random number generator.
    #[cfg(not(target_os = "unknown"))]
    pub fn random() -> Result<Self, KeyError> {
        let mut seed = [0_u8; 32];
        getrandom::fill(&mut seed).map_err(|e| KeyError::NoRandomness(e.to_string()))?;
        Ok(Self::from_seed(seed))
    }

    /// Parses a seed from 64 hex digits, with or without `0x`.
    pub fn parse_hex(text: &str) -> Result<Self, KeyError> {
        Ok(Self::from_seed(parse_hex(text)?))
    }

    /// Returns the secret seed, for storing the key.
    pub fn seed(&self) -> [u8; 32] {
        self.signing.to_bytes()
    }

    /// Returns the corresponding public key.
    pub fn public(&self) -> AgentPublicKey {
        AgentPublicKey(self.signing.verifying_key())
    }

    /// Signs each message as [`Self::sign`] does.
    pub fn sign_all<M: AsRef<[u8]>>(&self, messages: &[M]) -> Vec<Signature> {
        messages.iter().map(|message| self.sign(message.as_ref())).collect()
    }

    /// Signs `message` deterministically (RFC 8032).
    pub fn sign(&self, message: &[u8]) -> Signature {
        self.signer.sign(self.signing.as_ref(), message)
    }
}

impl Clone for SecretKey {
    fn clone(&self) -> Self {
        Self::from_seed(self.seed())
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretKey(of {})", self.public())
    }
}

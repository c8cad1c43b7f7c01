//! Signatures of Casper wallets, Ed25519 and secp256k1, over texts that a person can read.
//!
//! A transition may carry the signature of the person's wallet beside that of the person's key on the line. The signed text names
//! the approval and the hash of the whole record, so the signature is valid for one step. The words of that text never change:
//! signatures of former builds must stay valid.

use bowline_ves::AgentPublicKey;
use casper_types::{AsymmetricType as _, PublicKey, Signature};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::definition::hash_of;
use crate::record::{Action, Record};

/// The prefix that wallets put before each text, so that no text can be a transaction.
const WALLETS_PREFIX: &str = "Casper Message:\n";
/// Hex digits of a signature without the byte for its algorithm.
const BARE_SIGNATURE_DIGITS: usize = 128;

/// A wallet's signature of a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WalletSignature {
    /// The wallet's public key, as Casper writes it.
    pub public_key: String,
    /// The signature in hex, with or without the byte for its algorithm.
    pub signature: String,
}

impl WalletSignature {
    /// Whether it is the signature of that step of that approval.
    pub(crate) fn is_of(&self, id: Uuid, record: &Record) -> bool {
        let key = wallet_key(&self.public_key);
        key.is_ok_and(|key| is_signed(&text_of(id, record), &self.signature, &key))
    }
}

/// The public key of a text, as Casper writes it. Ed25519 keys are held to the rules of agents' keys: a weak one or a second
/// spelling proves nothing.
///
/// # Errors
/// The reason why no wallet signs with that key.
pub(crate) fn wallet_key(text: &str) -> Result<PublicKey, String> {
    let key = PublicKey::from_hex(text.trim()).map_err(|error| error.to_string())?;
    match &key {
        PublicKey::System => return Err("does not use a signature algorithm".to_owned()),
        PublicKey::Ed25519(point) => {
            AgentPublicKey::from_bytes(point.as_bytes()).map_err(|error| error.to_string())?;
        }
        _ => {}
    }
    Ok(key)
}

/// Whether a text has the form of a wallet's public key: the byte of an algorithm, and the number of bytes that its keys have.
pub(crate) fn has_form_of_key(text: &str) -> bool {
    let key_bytes = match text.get(..2) {
        Some("01") => PublicKey::ED25519_LENGTH,
        Some("02") => PublicKey::SECP256K1_LENGTH,
        _ => return false,
    };
    text.len() == 2 * (1 + key_bytes) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The text that a wallet signs for a step.
pub(crate) fn text_of(id: Uuid, record: &Record) -> String {
    let mut unsigned = Record { wallet: None, ..record.clone() };
    // Released verifiers hash the record without this member. `seen.head` covers the data too.
    unsigned.seen.data = None;
    let (name, hash) = (&record.actor.name, hash_of(&unsigned));
    let action = match &record.action {
        Action::Transition { to_state, comment: None } => format!("state {to_state}"),
        Action::Transition { to_state, comment: Some(comment) } => {
            format!("state {to_state}, {comment}")
        }
        other => other.event_type().to_owned(),
    };
    format!("Approval {id}\nDecision of {name}: {action}\nSHA-256 of the record: {hash}")
}

/// Whether the key has signed the text as wallets do.
pub(crate) fn is_signed(message: &str, signature: &str, key: &PublicKey) -> bool {
    let tag = if matches!(key, PublicKey::Ed25519(_)) { "01" } else { "02" };
    let signature = match signature.len() {
        BARE_SIGNATURE_DIGITS => Signature::from_hex(format!("{tag}{signature}")),
        _ => Signature::from_hex(signature),
    };
    let signed = format!("{WALLETS_PREFIX}{message}");
    signature.is_ok_and(|signature| casper_types::verify(signed, &signature, key).is_ok())
}

#[cfg(test)]
mod tests {
    use casper_types::SecretKey;

    use super::*;

    #[test]
    fn keys_that_prove_nothing_are_no_keys() {
        for secret in [
            SecretKey::ed25519_from_bytes([7; 32]).unwrap(),
            SecretKey::secp256k1_from_bytes([7; 32]).unwrap(),
        ] {
            let key = PublicKey::from(&secret);
            assert!(has_form_of_key(&key.to_hex_string()));
            assert_eq!(wallet_key(&key.to_hex_string()), Ok(key));
        }
        let (zeros, ones) = ("00".repeat(31), "ff".repeat(30));
        // A point of order 4, the identity, the identity spelled with p + 1, and a point of full order spelled with p + 3.
        for weak in
            [format!("0100{zeros}"), format!("0101{zeros}"), format!("01ee{ones}7f"), format!("01f0{ones}7f")]
        {
            assert!(PublicKey::from_hex(&weak).is_ok() && has_form_of_key(&weak), "{weak}");
            assert!(wallet_key(&weak).unwrap_err().contains("weak or not canonically encoded"), "{weak}");
        }
        assert!(wallet_key("00").is_err() && wallet_key("01zz").is_err());
        assert!(!has_form_of_key("ann") && !has_form_of_key("01") && !has_form_of_key("öö"));
    }
}

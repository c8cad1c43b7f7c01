//! Ed25519 signatures in constant time (RFC 8032 §5.1.6), by the fastest code that the processor runs.
//!
//! The scheme is deterministic, so both ways give the same bytes. Verification is the same code on every processor.

use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use curve25519_dalek::scalar::Scalar;
use ed25519_dalek::VerifyingKey;
use ed25519_dalek::hazmat::{ExpandedSecretKey, raw_sign};
use sha2::{Digest, Sha512};
use zeroize::Zeroizing;

use crate::hash::Signature;

/// A secret key in the form that its code signs with; wiped when it is dropped.
pub(crate) enum Signer {
    /// The formally verified assembly of s2n-bignum: a signature takes two thirds of the time of one in a portable batch.
    #[cfg(target_arch = "x86_64")]
    Assembly(Box<graviola::signing::eddsa::Ed25519SigningKey>),
    Portable(Box<ExpandedSecretKey>),
}

impl Signer {
    pub(crate) fn of(seed: &[u8; 32]) -> Self {
        #[cfg(target_arch = "x86_64")]
        if runs_assembly()
            && let Ok(key) = graviola::signing::eddsa::Ed25519SigningKey::from_bytes(seed)
        {
            return Self::Assembly(Box::new(key));
        }
        Self::portable(seed)
    }

    fn portable(seed: &[u8; 32]) -> Self {
        Self::Portable(Box::new(ExpandedSecretKey::from(seed)))
    }

    /// `public` MUST be this key's: signatures of one message under two public keys give the secret away.
    pub(crate) fn sign(&self, public: &VerifyingKey, message: &[u8]) -> Signature {
        Signature::new(match self {
            #[cfg(target_arch = "x86_64")]
            Self::Assembly(key) => key.sign(message),
            Self::Portable(key) => raw_sign::<Sha512>(key, message, public).to_bytes(),
        })
    }

    /// The signatures of [`Self::sign`] over each message.
    pub(crate) fn sign_all<M: AsRef<[u8]>>(&self, public: &VerifyingKey, messages: &[M]) -> Vec<Signature> {
        match self {
            #[cfg(target_arch = "x86_64")]
            Self::Assembly(_) => messages.iter().map(|message| self.sign(public, message.as_ref())).collect(),
            Self::Portable(key) => with_one_inversion(key, public, messages),
        }
    }
}

/// Whether the processor has all that the library documents as required. It panics on one that has not.
#[cfg(target_arch = "x86_64")]
fn runs_assembly() -> bool {
    is_x86_feature_detected!("adx")
        && is_x86_feature_detected!("aes")
        && is_x86_feature_detected!("avx")
        && is_x86_feature_detected!("avx2")
        && is_x86_feature_detected!("bmi1")
        && is_x86_feature_detected!("bmi2")
        && is_x86_feature_detected!("pclmulqdq")
        && is_x86_feature_detected!("ssse3")
}

fn with_one_inversion<M: AsRef<[u8]>>(
    key: &ExpandedSecretKey,
    public: &VerifyingKey,
    messages: &[M],
) -> Vec<Signature> {
    let hashed = |parts: [&[u8]; 3]| {
        let digest = parts.iter().fold(Sha512::new(), |hash, part| hash.chain_update(part)).finalize();
        Scalar::from_bytes_mod_order_wide(&Zeroizing::new(digest.into()))
    };
    // r = H(prefix ‖ M), R = r·B, S = r + H(R ‖ A ‖ M)·a.
    let prefix = &key.hash_prefix[..];
    let nonces: Vec<Zeroizing<Scalar>> =
        messages.iter().map(|m| Zeroizing::new(hashed([prefix, m.as_ref(), &[]]))).collect();
    let points: Vec<EdwardsPoint> = nonces.iter().map(|r| EdwardsPoint::mul_base(r)).collect();
    let encoded = EdwardsPoint::compress_batch_alloc(&points);
    let sign = |((m, r), encoded): ((&M, &Zeroizing<Scalar>), &CompressedEdwardsY)| {
        let challenge = hashed([encoded.as_bytes(), public.as_bytes(), m.as_ref()]);
        let s = challenge * key.scalar + **r;
        let mut signature = [0; 64];
        signature[..32].copy_from_slice(encoded.as_bytes());
        signature[32..].copy_from_slice(s.as_bytes());
        Signature::new(signature)
    };
    messages.iter().zip(&nonces).zip(&encoded).map(sign).collect()
}

#[cfg(test)]
mod tests {
    use ed25519_dalek::{Signer as _, SigningKey};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_way_gives_the_signatures_of_the_library(
            seed in any::<[u8; 32]>(),
            messages in vec(vec(any::<u8>(), 0..300), 0..5),
        ) {
            let library = SigningKey::from_bytes(&seed);
            let public = library.verifying_key();
            let expected: Vec<_> = messages.iter().map(|m| Signature::new(library.sign(m).to_bytes())).collect();
            for signer in [Signer::of(&seed), Signer::portable(&seed)] {
                prop_assert_eq!(&signer.sign_all(&public, &messages), &expected);
                prop_assert_eq!(&messages.iter().map(|m| signer.sign(&public, m)).collect::<Vec<_>>(), &expected);
            }
        }
    }
}

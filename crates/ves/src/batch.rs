//! Many Ed25519 signatures in one equation, for a reader who takes all of them or none.
//!
//! The equation is multiplied by the cofactor (RFC 8032 §5.1.7), so its answer does not depend on the random weights, nor on how the
//! signatures are divided into batches. Whatever strict verification accepts passes. Beyond that it accepts a signature whose
//! points have a part of small order; only the key's owner can make one. It MUST NOT judge what another reader verifies strictly.

use std::collections::HashMap;

use curve25519_dalek::EdwardsPoint;
use curve25519_dalek::constants::ED25519_BASEPOINT_POINT;
use curve25519_dalek::edwards::CompressedEdwardsY;
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::VartimeMultiscalarMul as _;
use sha2::{Digest, Sha512};

use crate::hash::{Hash, Signature};
use crate::keys::{AgentPublicKey, is_unreduced};

/// A signature over a hash, with the bytes of the key that is said to have made it.
#[derive(Debug, Clone, Copy)]
pub struct SignedHash {
    /// The public key.
    pub key: [u8; 32],
    /// The message.
    pub hash: Hash,
    /// The signature.
    pub signature: Signature,
}

/// Whether every signature is its key's. Weak keys, an R of small order and second spellings are refused as in strict verification.
/// Among a thousand signatures, one costs about a quarter of its own verification.
pub fn verify_batch(batch: &[SignedHash]) -> bool {
    weighted_sum(batch).is_some_and(|sum| sum.is_small_order())
}

/// Σ z·(R + h·A − s·B), with a weight z of 128 bits for each signature; none if a part of one is refused.
fn weighted_sum(batch: &[SignedHash]) -> Option<EdwardsPoint> {
    // The weights are a hash of all that is verified, so no signature can be chosen to fit them.
    let transcript = batch.iter().fold(Sha512::new_with_prefix("BOWLINE_BATCH_V1"), |transcript, one| {
        transcript
            .chain_update(one.key)
            .chain_update(one.hash.as_bytes())
            .chain_update(one.signature.as_bytes())
    });
    let seed = transcript.finalize();
    let (mut scalars, mut points) = (vec![Scalar::ZERO], vec![ED25519_BASEPOINT_POINT]);
    let mut of_keys: HashMap<[u8; 32], Scalar> = HashMap::new();
    for (index, SignedHash { key, hash, signature }) in (0_u64..).zip(batch) {
        let (r, s) = (signature.as_bytes().first_chunk()?, signature.as_bytes().last_chunk()?);
        let s = Option::<Scalar>::from(Scalar::from_canonical_bytes(*s))?;
        let point = CompressedEdwardsY(*r).decompress()?;
        if is_unreduced(r) || point.is_small_order() {
            return None;
        }
        let challenge = Sha512::new_with_prefix(r).chain_update(key).chain_update(hash.as_bytes()).finalize();
        let weight = Sha512::new_with_prefix(seed).chain_update(index.to_le_bytes()).finalize();
        let weight = Scalar::from(u128::from_le_bytes(*weight.as_slice().first_chunk()?));
        scalars[0] -= weight * s;
        *of_keys.entry(*key).or_default() += weight * Scalar::from_bytes_mod_order_wide(&challenge.into());
        scalars.push(weight);
        points.push(point);
    }
    for (key, scalar) in of_keys {
        scalars.push(scalar);
        points.push(AgentPublicKey::from_bytes(&key).ok()?.point());
    }
    Some(EdwardsPoint::vartime_multiscalar_mul(scalars, points))
}

#[cfg(test)]
mod tests {
    use curve25519_dalek::constants::EIGHT_TORSION;

    use super::*;
    use crate::keys::SecretKey;

    fn signed(number: u8) -> SignedHash {
        let (key, hash) = (SecretKey::from_seed([number % 5; 32]), Hash::new([number; 32]));
        SignedHash { key: key.public().to_bytes(), hash, signature: key.sign(hash.as_bytes()) }
    }

    fn is_strictly_valid(one: &SignedHash) -> bool {
        AgentPublicKey::from_bytes(&one.key).is_ok_and(|key| key.verify(one.hash.as_bytes(), &one.signature))
    }

    /// A signature under the key `secret · B` with the nonce `nonce`, to whose R a point is added.
    fn by_hand(secret: u64, nonce: u64, added: EdwardsPoint) -> SignedHash {
        let (secret, nonce, hash) = (Scalar::from(secret), Scalar::from(nonce), Hash::new([7; 32]));
        let key = EdwardsPoint::mul_base(&secret).compress().0;
        let r = (EdwardsPoint::mul_base(&nonce) + added).compress().0;
        let challenge = Sha512::new_with_prefix(r).chain_update(key).chain_update(hash.as_bytes()).finalize();
        let s = nonce + Scalar::from_bytes_mod_order_wide(&challenge.into()) * secret;
        SignedHash { key, hash, signature: Signature::from_slice(&[r, s.to_bytes()].concat()).unwrap() }
    }

    #[test]
    fn one_changed_bit_anywhere_fails_the_batch() {
        let batch: Vec<SignedHash> = (0..=255).map(signed).collect();
        assert!(verify_batch(&batch) && verify_batch(&batch[..1]) && verify_batch(&[]));
        for at in 0..128 {
            let (mut changed, bit) = (batch.clone(), 1 << (at % 8));
            let one = &mut changed[at * 2];
            let mut bytes = [&one.key[..], one.hash.as_bytes(), one.signature.as_bytes()].concat();
            bytes[at] ^= bit;
            one.key = bytes[..32].try_into().unwrap();
            one.hash = Hash::from_slice(&bytes[32..64]).unwrap();
            one.signature = Signature::from_slice(&bytes[64..]).unwrap();
            assert!(!verify_batch(&changed), "byte {at}");
        }
    }

    #[test]
    fn errors_that_cancel_each_other_fail_the_batch() {
        let shifted = |mut one: SignedHash, by: Scalar| {
            let mut bytes = *one.signature.as_bytes();
            let s = Scalar::from_bytes_mod_order(*bytes.last_chunk().unwrap()) + by;
            bytes[32..].copy_from_slice(s.as_bytes());
            one.signature = Signature::new(bytes);
            one
        };
        assert!(!verify_batch(&[shifted(signed(1), Scalar::ONE), shifted(signed(2), -Scalar::ONE)]));
    }

    #[test]
    fn a_part_of_small_order_has_one_answer_in_every_batch() {
        assert!(is_strictly_valid(&by_hand(3, 5, EIGHT_TORSION[0])));
        for torsion in &EIGHT_TORSION[1..] {
            let odd = by_hand(3, 5, *torsion);
            assert!(!is_strictly_valid(&odd));
            for others in 0..16 {
                assert!(verify_batch(&(0..others).map(signed).chain([odd]).collect::<Vec<_>>()));
            }
        }
    }

    #[test]
    fn a_weak_key_and_a_weak_nonce_are_refused() {
        assert!(!verify_batch(&[by_hand(0, 5, EIGHT_TORSION[0])]));
        for torsion in EIGHT_TORSION {
            assert!(!verify_batch(&[by_hand(3, 0, torsion)]));
        }
    }
}

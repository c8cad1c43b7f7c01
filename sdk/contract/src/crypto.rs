//! Hashes and signatures, computed by the chain at a fraction of the gas that a contract would need.

use crate::host;

/// The SHA-256 of bytes.
pub fn sha256(data: &[u8]) -> [u8; 32] {
    host::sha256(data)
}

/// Whether an Ed25519 signature of a message is valid by the strict rules, which refuse weak keys.
pub fn verify_ed25519(key: &[u8; 32], message: &[u8], signature: &[u8; 64]) -> bool {
    host::verify_ed25519(key, message, signature)
}

//! Passwords and session tokens. Only their hashes are stored.
//!
//! Passwords are hashed with Argon2id using 19 MiB of memory. A hash occupies a CPU core for tens of
//! milliseconds, so only a few run concurrently. An unknown login takes as long to check as a wrong password,
//! so response times do not reveal which logins exist.

use argon2::Argon2;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use bowline_runtime::compute;
use bowline_types::Secret;
use bowline_ves::Hash;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

use crate::migration::LegacyPassword;
use crate::record::Method;

const SALT_BYTES: usize = 16;
const HASH_BYTES: usize = 32;

/// The maximum number of hashes computed concurrently.
const CONCURRENT_HASHES_MAX: usize = 2;

/// The prefix of session tokens.
pub(crate) const TOKEN_PREFIX: &str = "bws_";

/// Hashing a password failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot hash the password: {0}")]
pub(crate) struct HashError(String);

/// Hashes and verifies passwords, with limited concurrency.
#[derive(Debug)]
pub(crate) struct ApprovalPasswordHasher(Semaphore);

impl Default for ApprovalPasswordHasher {
    fn default() -> Self {
        Self(Semaphore::new(CONCURRENT_HASHES_MAX))
    }
}

impl ApprovalPasswordHasher {
    /// Returns the string to store for a password, which encodes the salt and the hash.
    pub(crate) async fn hash(&self, password: &str) -> Result<String, HashError> {
        let mut salt = [0; SALT_BYTES];
        getrandom::fill(&mut salt).map_err(|error| HashError(error.to_string()))?;
        let hash = self.derive(password, salt).await?;
        Ok(STANDARD_NO_PAD.encode([&salt[..], &hash[..]].concat()))
    }

    /// Verifies a password against a stored hash. The check takes just as long if there is no stored hash.
    pub(crate) async fn verify(&self, password: &str, stored_hash: Option<&str>) -> Result<bool, HashError> {
        if let Some(legacy) = stored_hash.and_then(LegacyPassword::from_stored) {
            return self.matches_legacy(password, legacy).await;
        }
        let stored_hash = stored_hash.and_then(|stored_hash| STANDARD_NO_PAD.decode(stored_hash).ok());
        let parts =
            stored_hash.as_deref().and_then(|stored_hash| stored_hash.split_first_chunk::<SALT_BYTES>());
        let none: (&[u8; SALT_BYTES], &[u8]) = (&[0; SALT_BYTES], &[]);
        let (salt, known) = parts.unwrap_or(none);
        let hash = self.derive(password, *salt).await?;
        // Compare digests of the hashes, so that the timing of the comparison reveals nothing about the
        // stored hash.
        Ok(Sha256::digest(hash) == Sha256::digest(known))
    }

    /// Verifies a legacy password. PBKDF2 alone is faster than the other checks, which would reveal that the
    /// account exists, so Argon2id runs concurrently with it.
    async fn matches_legacy(&self, password: &str, legacy: LegacyPassword) -> Result<bool, HashError> {
        let verify = async {
            let _permit = self.0.acquire().await.map_err(|error| HashError(error.to_string()))?;
            let password = Secret::new(password);
            compute(move || legacy.matches(password.reveal()))
                .await
                .map_err(|error| HashError(error.to_string()))
        };
        let (is_right, _) = tokio::try_join!(verify, self.derive(password, [0; SALT_BYTES]))?;
        Ok(is_right)
    }

    async fn derive(&self, password: &str, salt: [u8; SALT_BYTES]) -> Result<[u8; HASH_BYTES], HashError> {
        let _permit = self.0.acquire().await.map_err(|error| HashError(error.to_string()))?;
        let password = Secret::new(password);
        let derived = compute(move || {
            let mut hash = [0; HASH_BYTES];
            let result = Argon2::default().hash_password_into(password.reveal().as_bytes(), &salt, &mut hash);
            result.map(|()| hash).map_err(|error| error.to_string())
        });
        derived.await.map_err(|error| HashError(error.to_string()))?.map_err(HashError)
    }
}

/// Token prefixes for sign-in methods other than passwords. A token from a password sign-in never contains a
/// dot.
const METHOD_TOKEN_PREFIXES: [(&str, Method); 3] =
    [("wallet.", Method::Wallet), ("openid.", Method::OpenId), ("passkey.", Method::Passkey)];

/// Returns 32 random bytes, encoded as base64url.
pub(crate) fn random_text() -> Result<String, HashError> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| HashError(error.to_string()))?;
    Ok(URL_SAFE_NO_PAD.encode(random))
}

/// Generates a token for a session that was started with `method`.
pub(crate) fn new_token(method: Method) -> Result<Secret, HashError> {
    let how = METHOD_TOKEN_PREFIXES.iter().find(|(_, known)| *known == method).map_or("", |(how, _)| *how);
    Ok(Secret::new(format!("{TOKEN_PREFIX}{how}{}", random_text()?)))
}

/// Returns the sign-in method that started a token's session.
pub(crate) fn method_of_token(token: &str) -> Method {
    let rest = token.strip_prefix(TOKEN_PREFIX).unwrap_or_default();
    METHOD_TOKEN_PREFIXES
        .iter()
        .find(|(how, _)| rest.starts_with(how))
        .map_or(Method::Password, |(_, method)| *method)
}

/// The stored hash of a token.
pub(crate) fn hash_of_token(token: &str) -> Hash {
    Hash::new(Sha256::digest(token.as_bytes()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_correct_password_matches_its_hash() {
        let passwords = ApprovalPasswordHasher::default();
        let kept = passwords.hash("correct horse battery").await.unwrap();
        assert_ne!(kept, passwords.hash("correct horse battery").await.unwrap());
        assert!(passwords.verify("correct horse battery", Some(&kept)).await.unwrap());
        for (password, kept) in
            [("correct horse", Some(kept.as_str())), ("", None), ("x", Some("")), ("x", Some("?"))]
        {
            assert!(!passwords.verify(password, kept).await.unwrap(), "{password:?}");
        }
        for method in [Method::Password, Method::Wallet, Method::OpenId, Method::Passkey] {
            let token = new_token(method).unwrap();
            assert_ne!(token.reveal(), new_token(method).unwrap().reveal());
            assert_eq!(method_of_token(token.reveal()), method);
        }
    }
}

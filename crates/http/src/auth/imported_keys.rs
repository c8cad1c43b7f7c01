//! API keys imported from the ERC-8004 backend, for which only the Argon2id hash is available.
//!
//! The import stores a placeholder: a key record that holds the scopes but that no credential can match. On a
//! key's first use, its Argon2id hash is verified once, and the key gets an ordinary record with the
//! placeholder as its parent. Revoking the placeholder therefore revokes the key, whether or not it has been
//! used.

use argon2::{Argon2, Params, PasswordHash, PasswordVerifier as _};
use bowline_runtime::compute;
use bowline_store::{ApiKeyAncestor, ApiKeyRecord, EventLogStore, StoreError, shared_records};
use bowline_types::{Code, Secret, Timestamp};
use bowline_ves::Hash;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

use crate::error::ApiError;

/// The length of the prefix by which the backend looks up a key.
const PREFIX_CHARS: usize = 16;
/// Verifying one of the backend's hashes takes 64 MiB of memory.
const CONCURRENT_VERIFICATIONS_MAX: usize = 2;
/// The maximum number of requests that are verifying or waiting to verify. Further requests get 503, so
/// invalid keys cannot build up a queue.
const REQUESTS_MAX: usize = 64;
/// The Argon2 cost limits are four times the backend's parameters.
const MEMORY_KIB_MAX: u32 = 256 * 1024;
const PASSES_MAX: u32 = 12;

/// The prefix and hash that the backend stores for a key.
#[derive(Debug, Clone)]
pub struct ImportedKey {
    prefix: String,
    argon2_hash: String,
}

impl ImportedKey {
    /// Returns `None` unless the prefix has the backend's format and the hash is an Argon2 hash with cost
    /// parameters within the limits.
    pub fn new(prefix: &str, argon2_hash: &str) -> Option<Self> {
        let parsed = PasswordHash::new(argon2_hash).ok().filter(|parsed| parsed.hash.is_some())?;
        argon2::Algorithm::try_from(parsed.algorithm.as_str()).ok()?;
        let costs = Params::try_from(&parsed).ok()?;
        let is_affordable = costs.m_cost() <= MEMORY_KIB_MAX && costs.t_cost() <= PASSES_MAX;
        (is_affordable && prefix_of(prefix) == Some(prefix))
            .then(|| Self { prefix: prefix.to_owned(), argon2_hash: argon2_hash.to_owned() })
    }

    /// The `key_hash` of the placeholder record.
    pub fn placeholder_hash(&self) -> Hash {
        placeholder_hash_for_prefix(&self.prefix)
    }

    /// Stores the hash. Returns `false`, and changes nothing, if the prefix already has another one.
    ///
    /// # Errors
    /// The store failed.
    pub async fn save(&self, store: &dyn EventLogStore) -> Result<bool, StoreError> {
        let name = record_name(self.placeholder_hash());
        let stored =
            shared_records::compare_and_swap(&store.engine(), &name, None, self.argon2_hash.clone()).await?;
        Ok(stored == self.argon2_hash)
    }
}

/// Verifies imported keys at their first use.
#[derive(Debug)]
pub(super) struct ImportedKeyVerifier {
    admitted: Semaphore,
    verifying: std::sync::Arc<Semaphore>,
}

impl ImportedKeyVerifier {
    pub(super) fn new() -> Self {
        Self {
            admitted: Semaphore::new(REQUESTS_MAX),
            verifying: Semaphore::new(CONCURRENT_VERIFICATIONS_MAX).into(),
        }
    }

    /// Creates the record of a key that has none, if it is a usable imported key.
    pub(super) async fn adopt(
        &self,
        store: &dyn EventLogStore,
        key: &str,
        now: Timestamp,
    ) -> Result<Option<ApiKeyRecord>, ApiError> {
        let Some(placeholder) = prefix_of(key).map(placeholder_hash_for_prefix) else { return Ok(None) };
        let Some(scopes) = store.api_key(placeholder).await?.filter(|record| record.usable_at(now)) else {
            return Ok(None);
        };
        let Ok(_admitted) = self.admitted.try_acquire() else {
            let message = "too many imported API keys are being verified; retry the request";
            return Err(ApiError::new(Code::ServiceUnavailable, message).with_retry_after(1));
        };
        let permit = self.verifying.clone().acquire_owned().await.map_err(internal)?;
        let key_hash = super::keys::hash(key);
        // A concurrent request may have adopted the key while this one waited.
        if let Some(record) = store.api_key(key_hash).await? {
            return Ok(Some(record));
        }
        let stored = shared_records::get(&store.engine(), &record_name(placeholder)).await?;
        let argon2_hash = stored.ok_or_else(|| StoreError::damaged("the hash of an imported API key"))?;
        let secret = Secret::new(key);
        // The closure owns the permit because the computation keeps running even if the request is dropped.
        let verify = move || {
            let verdict = Argon2::default().verify_password(secret.reveal().as_bytes(), argon2_hash.as_str());
            drop(permit);
            verdict.is_ok()
        };
        if !compute(verify).await.map_err(internal)? {
            return Ok(None);
        }
        // In the meantime, another node may have adopted the key and an administrator may have revoked it.
        // Writing the record would undo the revocation.
        if let Some(record) = store.api_key(key_hash).await? {
            return Ok(Some(record));
        }
        let ancestor = ApiKeyAncestor { key_hash: placeholder, rate_limit: scopes.rate_limit };
        store.put_api_key(ApiKeyRecord { key_hash, ancestors: vec![ancestor], ..scopes }).await?;
        // Read the record back, because the store writes it as revoked if the placeholder has been revoked
        // since it was read.
        Ok(store.api_key(key_hash).await?)
    }
}

fn prefix_of(key: &str) -> Option<&str> {
    key.get(..PREFIX_CHARS).filter(|prefix| prefix.starts_with("sk_live_") || prefix.starts_with("sk_test_"))
}

/// Computes the placeholder's hash. Credentials are UTF-8, which never contains the byte 0xff, so no
/// credential has this hash.
fn placeholder_hash_for_prefix(prefix: &str) -> Hash {
    Hash::new(Sha256::new().chain_update([0xff]).chain_update(prefix).finalize().into())
}

fn record_name(placeholder: Hash) -> String {
    format!("imported-api-key/{placeholder}")
}

fn internal(error: impl std::fmt::Display) -> StoreError {
    StoreError::Internal(format!("cannot verify an imported API key: {error}"))
}

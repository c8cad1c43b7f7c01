//! API keys of the ERC-8004 backend, of which an import has only the Argon2id hash.
//!
//! The import stores a stand-in: a key record that has the scopes, and that no request can present. At a key's first use, its
//! Argon2id hash is verified once, and it gets an ordinary record that names the stand-in as its maker. So revoking the stand-in
//! revokes the key, before or after that use.

use argon2::{Argon2, Params, PasswordHash, PasswordVerifier as _};
use bowline_runtime::compute;
use bowline_store::{ApiKeyRecord, KeyMaker, LineStore, StoreError, shared_records};
use bowline_types::{Code, Secret, Timestamp};
use bowline_ves::Hash;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

use crate::error::ApiError;

/// The backend looks a key up by this many characters.
const PREFIX_CHARS: usize = 16;
/// The backend's hashes take 64 MiB each.
const VERIFICATIONS_AT_ONCE: usize = 2;
/// Requests that may verify or wait. Others get 503, so that wrong keys cannot build up a queue.
const REQUESTS_MAX: usize = 64;
/// Four times the backend's costs.
const MEMORY_KIB_MAX: u32 = 256 * 1024;
const PASSES_MAX: u32 = 12;

/// What the backend stores of a key's secret.
#[derive(Debug, Clone)]
pub struct ImportedKey {
    prefix: String,
    argon2_hash: String,
}

impl ImportedKey {
    /// `None` unless the prefix is the backend's, and the hash is an Argon2 hash whose costs are within the limits.
    pub fn new(prefix: &str, argon2_hash: &str) -> Option<Self> {
        let parsed = PasswordHash::new(argon2_hash).ok().filter(|parsed| parsed.hash.is_some())?;
        argon2::Algorithm::try_from(parsed.algorithm.as_str()).ok()?;
        let costs = Params::try_from(&parsed).ok()?;
        let is_affordable = costs.m_cost() <= MEMORY_KIB_MAX && costs.t_cost() <= PASSES_MAX;
        (is_affordable && prefix_of(prefix) == Some(prefix))
            .then(|| Self { prefix: prefix.to_owned(), argon2_hash: argon2_hash.to_owned() })
    }

    /// The `key_hash` for the stand-in's record.
    pub fn stand_in(&self) -> Hash {
        stand_in(&self.prefix)
    }

    /// Stores the hash. Returns `false`, and changes nothing, if the prefix already has another one.
    ///
    /// # Errors
    /// The store failed.
    pub async fn save(&self, store: &dyn LineStore) -> Result<bool, StoreError> {
        let name = record_name(self.stand_in());
        let stored = shared_records::swap(&store.engine(), &name, None, self.argon2_hash.clone()).await?;
        Ok(stored == self.argon2_hash)
    }
}

/// Verifies imported keys at their first use.
#[derive(Debug)]
pub(super) struct FirstUse {
    admitted: Semaphore,
    verifying: std::sync::Arc<Semaphore>,
}

impl FirstUse {
    pub(super) fn new() -> Self {
        Self {
            admitted: Semaphore::new(REQUESTS_MAX),
            verifying: Semaphore::new(VERIFICATIONS_AT_ONCE).into(),
        }
    }

    /// Creates the record of a key that has none, if it is a usable imported key.
    pub(super) async fn adopt(
        &self,
        store: &dyn LineStore,
        key: &str,
        now: Timestamp,
    ) -> Result<Option<ApiKeyRecord>, ApiError> {
        let Some(stand_in) = prefix_of(key).map(stand_in) else { return Ok(None) };
        let Some(scopes) = store.api_key(stand_in).await?.filter(|record| record.usable_at(now)) else {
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
        let stored = shared_records::get(&store.engine(), &record_name(stand_in)).await?;
        let argon2_hash = stored.ok_or_else(|| StoreError::damaged("the hash of an imported API key"))?;
        let secret = Secret::new(key);
        // The permit stays with the computation, which continues when its request is dropped.
        let verify = move || {
            let verdict = Argon2::default().verify_password(secret.reveal().as_bytes(), argon2_hash.as_str());
            drop(permit);
            verdict.is_ok()
        };
        if !compute(verify).await.map_err(internal)? {
            return Ok(None);
        }
        // Another node may have adopted the key meanwhile, and an administrator revoked it. Writing would undo that.
        if let Some(record) = store.api_key(key_hash).await? {
            return Ok(Some(record));
        }
        let maker = KeyMaker { key_hash: stand_in, rate_limit: scopes.rate_limit };
        store.put_api_key(ApiKeyRecord { key_hash, makers: vec![maker], ..scopes }).await?;
        // The store writes the key as revoked if the stand-in has been revoked since it was read.
        Ok(store.api_key(key_hash).await?)
    }
}

fn prefix_of(key: &str) -> Option<&str> {
    key.get(..PREFIX_CHARS).filter(|prefix| prefix.starts_with("sk_live_") || prefix.starts_with("sk_test_"))
}

/// Credentials are text, and no text contains the byte 0xff. So no credential has this hash.
fn stand_in(prefix: &str) -> Hash {
    Hash::new(Sha256::new().chain_update([0xff]).chain_update(prefix).finalize().into())
}

fn record_name(stand_in: Hash) -> String {
    format!("imported-api-key/{stand_in}")
}

fn internal(error: impl std::fmt::Display) -> StoreError {
    StoreError::Internal(format!("cannot verify an imported API key: {error}"))
}

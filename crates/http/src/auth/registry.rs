//! The interface to a cluster's API keys, used by authentication and the key routes.
//!
//! Each member authenticates against its own store. The registry keeps that store current and handles all key
//! changes so that they reach every member. A standalone node has no registry.

use std::fmt::Debug;

use bowline_runtime::async_trait;
use bowline_store::{ApiKeyRecord, DescendantKeyPolicy, RevokedApiKey};
use bowline_ves::Hash;

use crate::error::ApiError;

/// API keys that several nodes share.
#[async_trait]
pub trait ClusterApiKeyRegistry: Debug + Send + Sync {
    /// Whether this is the hash of a member's admin key.
    fn is_admin_key(&self, hash: Hash) -> bool;

    /// Waits, for a bounded time, until a node that has just connected to a majority has received the changes
    /// that it missed.
    async fn catch_up(&self) -> Result<(), ApiError>;

    /// Stores a new key. On return it MUST work on every reachable member.
    async fn create(&self, key: ApiKeyRecord) -> Result<(), ApiError>;

    /// Revokes a key. On return every reachable member MUST reject it.
    async fn revoke(
        &self,
        key: &ApiKeyRecord,
        descendants: DescendantKeyPolicy,
    ) -> Result<Option<RevokedApiKey>, ApiError>;
}

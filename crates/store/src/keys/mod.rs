//! The storage contract for the key lifecycle: rotating, changing and revoking agent keys, and listing and
//! revoking API keys.
//!
//! Every change that makes a cached copy stale MUST raise the epoch of its kind in the same transaction.
//! Registering a key raises no epoch, because caches do not remember missing keys.

pub(crate) mod agents;
mod api;
pub(crate) mod changes;
pub(crate) mod ends;
mod mirror;
pub(crate) mod records;
pub(crate) mod sequencers;
mod store;

use std::fmt::Debug;

use bowline_runtime::async_trait;
use bowline_types::{AgentId, TenantId, Timestamp};
use bowline_ves::Hash;
use uuid::Uuid;

use crate::keys::changes::{
    AgentKeyChange, AgentKeyFilter, AgentKeyIdentifier, ApiKeyFilter, DescendantKeyPolicy, KeyChangeOutcome,
    KeyRotation, KeyRotationOutcome, RevokedApiKey,
};
use crate::{AgentKeyRecord, ApiKeyRecord, KeyRegistrationOutcome, SequencerKeyRecord, StoreError};

/// Storage for agent, API and sequencer keys.
#[async_trait]
pub trait KeyStore: Debug + Send + Sync + 'static {
    /// Registers an agent's key. A key ID is permanently bound to one key, and a public key that was revoked
    /// under any of the agent's IDs can never be registered again.
    async fn register_agent_key(&self, key: AgentKeyRecord) -> Result<KeyRegistrationOutcome, StoreError>;

    /// Looks up an agent key.
    async fn agent_key(
        &self,
        tenant_id: TenantId,
        agent_id: AgentId,
        key_id: u32,
    ) -> Result<Option<AgentKeyRecord>, StoreError>;

    /// Stores an API key, or replaces the record with the same hash. A key whose parent key has been revoked
    /// in the meantime MUST NOT become usable, and is stored as revoked.
    async fn put_api_key(&self, key: ApiKeyRecord) -> Result<(), StoreError>;

    /// Looks up an API key by its hash.
    async fn api_key(&self, key_hash: Hash) -> Result<Option<ApiKeyRecord>, StoreError>;

    /// Registers a sequencer's public key and returns its version. The same key always gets the same version.
    async fn register_sequencer_key(
        &self,
        sequencer_id: Uuid,
        public_key: [u8; 32],
        now: Timestamp,
    ) -> Result<SequencerKeyRecord, StoreError>;

    /// Every sequencer key that ever signed here, ascending by version.
    async fn sequencer_keys(&self) -> Result<Vec<SequencerKeyRecord>, StoreError>;

    /// Lists a tenant's matching agent keys, oldest first.
    async fn agent_keys(&self, filter: AgentKeyFilter) -> Result<Vec<AgentKeyRecord>, StoreError>;

    /// Changes one agent key.
    ///
    /// - A revoked key MUST never change again. Revoking it a second time has no effect.
    /// - Once this returns, no process can write an event that was verified against the key's previous state
    ///   (see [`EventStore::append`](crate::EventStore::append)).
    async fn change_agent_key(
        &self,
        name: AgentKeyIdentifier,
        change: AgentKeyChange,
        now: Timestamp,
    ) -> Result<KeyChangeOutcome, StoreError>;

    /// Registers an agent's next key and retires the older ones, in one transaction. Repeating the same
    /// rotation finds the key already registered and makes no further changes.
    async fn rotate_agent_key(&self, rotation: KeyRotation) -> Result<KeyRotationOutcome, StoreError>;

    /// Lists a tenant's matching API keys, oldest first, including revoked and expired ones.
    async fn api_keys(&self, filter: ApiKeyFilter) -> Result<Vec<ApiKeyRecord>, StoreError>;

    /// Permanently revokes an API key and, depending on the descendant policy, the keys that were created
    /// with it. Returns `None` if there is no such key. Repeating the call does not change any revocation
    /// time.
    async fn revoke_api_key(
        &self,
        key_hash: Hash,
        descendant_policy: DescendantKeyPolicy,
        now: Timestamp,
    ) -> Result<Option<RevokedApiKey>, StoreError>;
}

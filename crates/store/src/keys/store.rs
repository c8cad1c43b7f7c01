//! The `KeyStore` implementation for both engines.

use bowline_runtime::async_trait;
use bowline_types::{AgentId, TenantId, Timestamp};
use bowline_ves::Hash;
use uuid::Uuid;

use super::{agents, api, sequencers};
use crate::sql::{EngineBackedStore, decode, sql};
use crate::{
    AgentKeyChange, AgentKeyFilter, AgentKeyIdentifier, AgentKeyRecord, ApiKeyFilter, ApiKeyRecord,
    DescendantKeyPolicy, KeyChangeOutcome, KeyRegistrationOutcome, KeyRotation, KeyRotationOutcome, KeyStore,
    RevokedApiKey, SequencerKeyRecord, StoreError,
};

#[async_trait]
impl<S: EngineBackedStore> KeyStore for S {
    async fn register_agent_key(&self, key: AgentKeyRecord) -> Result<KeyRegistrationOutcome, StoreError> {
        agents::register(&self.database(), &key).await
    }

    async fn agent_key(
        &self,
        tenant_id: TenantId,
        agent_id: AgentId,
        key_id: u32,
    ) -> Result<Option<AgentKeyRecord>, StoreError> {
        agents::get(&self.database(), AgentKeyIdentifier { tenant_id, agent_id, key_id }).await
    }

    async fn put_api_key(&self, key: ApiKeyRecord) -> Result<(), StoreError> {
        self.database().transact(move |tx| Box::pin(api::put(tx, key))).await
    }

    async fn api_key(&self, key_hash: Hash) -> Result<Option<ApiKeyRecord>, StoreError> {
        api::select(key_hash).read_one(&self.database()).await?.as_ref().map(api::record_from_row).transpose()
    }

    async fn register_sequencer_key(
        &self,
        sequencer_id: Uuid,
        public_key: [u8; 32],
        now: Timestamp,
    ) -> Result<SequencerKeyRecord, StoreError> {
        sequencers::register(&self.database(), sequencer_id, public_key, now).await
    }

    async fn sequencer_keys(&self) -> Result<Vec<SequencerKeyRecord>, StoreError> {
        decode(&sql(sequencers::SELECT_ALL_SQL).read(&self.database()).await?, sequencers::record_from_row)
    }

    async fn agent_keys(&self, filter: AgentKeyFilter) -> Result<Vec<AgentKeyRecord>, StoreError> {
        agents::list(&self.database(), filter).await
    }

    async fn change_agent_key(
        &self,
        name: AgentKeyIdentifier,
        change: AgentKeyChange,
        now: Timestamp,
    ) -> Result<KeyChangeOutcome, StoreError> {
        self.database().transact(move |tx| Box::pin(agents::change(tx, name, change, now))).await
    }

    async fn rotate_agent_key(&self, rotation: KeyRotation) -> Result<KeyRotationOutcome, StoreError> {
        agents::rotate(&self.database(), rotation).await
    }

    async fn api_keys(&self, filter: ApiKeyFilter) -> Result<Vec<ApiKeyRecord>, StoreError> {
        api::list(&self.database(), filter).await
    }

    async fn revoke_api_key(
        &self,
        key_hash: Hash,
        descendant_policy: DescendantKeyPolicy,
        now: Timestamp,
    ) -> Result<Option<RevokedApiKey>, StoreError> {
        self.database().transact(move |tx| Box::pin(api::revoke(tx, key_hash, descendant_policy, now))).await
    }
}

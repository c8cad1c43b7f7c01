//! The agent key of a process that writes events itself, such as one that follows a chain.
//!
//! Processes may have different keys for the same agent. Each key gets its own key ID, which the process
//! finds again after a restart.

use bowline_store::{
    AgentKeyFilter, AgentKeyRecord, AgentKeyStatus, EventLogStore, KeyRegistrationOutcome, StoreError,
};
use bowline_types::{AgentId, TenantId, Timestamp};

/// The maximum number of the agent's keys that are searched for this process's key.
const KEYS_MAX: usize = 10_000;

/// Why a process cannot write with its key.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NodeAgentKeyError {
    /// An administrator revoked the key.
    #[error("the key is revoked: configure a new key for the process")]
    Revoked,
    /// The agent has used up all key IDs.
    #[error("no key id is left")]
    NoKeyIdLeft,
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Returns the key ID of this process's key for the agent, registering the key if it is new.
///
/// # Errors
/// See [`NodeAgentKeyError`].
pub async fn own_key_id(
    store: &dyn EventLogStore,
    owner: (TenantId, AgentId),
    public_key: [u8; 32],
    now: Timestamp,
) -> Result<u32, NodeAgentKeyError> {
    let (tenant_id, agent_id) = owner;
    let keys = store.agent_keys(AgentKeyFilter::new(tenant_id, Some(agent_id), KEYS_MAX)).await?;
    if let Some(own) = keys.iter().find(|key| key.public_key == public_key) {
        return match own.status {
            AgentKeyStatus::Active => Ok(own.key_id),
            _ => Err(NodeAgentKeyError::Revoked),
        };
    }
    let mut key_id = keys.iter().map(|key| key.key_id).max().map_or(1, |last| last.saturating_add(1));
    loop {
        let key = AgentKeyRecord {
            tenant_id,
            agent_id,
            key_id,
            public_key,
            status: AgentKeyStatus::Active,
            valid_from: None,
            valid_to: None,
            revoked_at: None,
            revoked_reason: None,
            created_at: now,
        };
        match store.register_agent_key(key).await? {
            KeyRegistrationOutcome::Created | KeyRegistrationOutcome::Unchanged => return Ok(key_id),
            KeyRegistrationOutcome::Conflict => {
                key_id = key_id.checked_add(1).ok_or(NodeAgentKeyError::NoKeyIdLeft)?
            }
            KeyRegistrationOutcome::Revoked => return Err(NodeAgentKeyError::Revoked),
        }
    }
}

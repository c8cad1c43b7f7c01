//! Decides which of a client's work stops because its last API key was revoked.
//!
//! The decision is based on the keys' timestamps, so a new key does not revive work that was requested with a
//! stolen one, however soon it is created. A client that has another valid key at the time of revocation is
//! rotating its keys, and keeps its work.

use bowline_store::{ApiKeyFilter, ApiKeyRecord, EventLogStore, Permission, StoreError};
use bowline_types::{AgentId, TenantId, Timestamp};

const PAGE_KEYS: usize = 1_000;

/// All API keys, past and present, with which a client could act.
#[derive(Debug, Default)]
pub struct ApiKeyHistory(Vec<KeyLifetime>);

#[derive(Debug, Clone, Copy)]
struct KeyLifetime {
    created_at: Timestamp,
    expires_at: Option<Timestamp>,
    revoked_at: Option<Timestamp>,
}

impl ApiKeyHistory {
    /// Other processes accept a revoked key for up to a second, and their clocks differ.
    pub const REVOCATION_DELAY_MICROS: i64 = 5_000_000;

    /// Reads the keys of an agent that have a permission for all stores.
    ///
    /// # Errors
    /// The store failed.
    pub async fn of_agent(
        store: &dyn EventLogStore,
        tenant_id: TenantId,
        agent_id: AgentId,
        permission: Permission,
    ) -> Result<Self, StoreError> {
        let is_permitted = |key: &&ApiKeyRecord| {
            key.store_ids.is_empty() && key.permissions.iter().any(|granted| granted.includes(permission))
        };
        let mut history = Self::default();
        let mut after = None;
        loop {
            let filter =
                ApiKeyFilter { tenant_id, agent_id: Some(agent_id), hashes: None, after, limit: PAGE_KEYS };
            let page = store.api_keys(filter).await?;
            history.0.extend(page.iter().filter(is_permitted).map(KeyLifetime::of));
            if page.len() < PAGE_KEYS {
                return Ok(history);
            }
            after = page.last().map(|key| (key.created_at, key.key_hash));
        }
    }

    /// The history of a key that belongs to no agent, and therefore has no successor.
    pub fn of_key(key: &ApiKeyRecord) -> Self {
        Self(vec![KeyLifetime::of(key)])
    }

    /// Whether a key that existed at this time has since been revoked.
    pub fn has_revocation_since(&self, at: Timestamp) -> bool {
        self.0.iter().any(|key| key.created_at <= at && key.revoked_at.is_some_and(|revoked| revoked >= at))
    }

    /// Work that was requested before this time is stopped.
    pub fn cutoff(&self) -> Option<Timestamp> {
        let mut revocations: Vec<Timestamp> =
            self.0.iter().filter_map(KeyLifetime::revoked_early_at).collect();
        revocations.sort_unstable();
        let lockout = revocations.into_iter().rfind(|at| !self.0.iter().any(|key| key.outlives(*at)))?;
        let delayed = Timestamp::from_micros(lockout.micros().saturating_add(Self::REVOCATION_DELAY_MICROS));
        let later_keys = self.0.iter().map(|key| key.created_at).filter(|at| *at > lockout);
        later_keys.chain([delayed]).min()
    }
}

impl KeyLifetime {
    fn of(key: &ApiKeyRecord) -> Self {
        Self { created_at: key.created_at, expires_at: key.expires_at, revoked_at: key.revoked_at }
    }

    /// When the key was revoked, unless it had already expired. Revoking an expired key is only cleanup.
    fn revoked_early_at(&self) -> Option<Timestamp> {
        self.revoked_at.filter(|at| self.expires_at.is_none_or(|end| *at <= end))
    }

    fn outlives(&self, at: Timestamp) -> bool {
        self.created_at <= at && [self.expires_at, self.revoked_at].into_iter().flatten().all(|end| end > at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: i64) -> Timestamp {
        Timestamp::from_micros(secs * 1_000_000)
    }

    fn key(created: i64, revoked: Option<i64>) -> KeyLifetime {
        KeyLifetime { created_at: at(created), expires_at: None, revoked_at: revoked.map(at) }
    }

    fn cutoff(keys: &[KeyLifetime]) -> Option<Timestamp> {
        ApiKeyHistory(keys.to_vec()).cutoff()
    }

    #[test]
    fn work_is_cut_off_only_when_the_last_valid_api_key_is_revoked() {
        assert_eq!(cutoff(&[]), None);
        assert_eq!(cutoff(&[key(0, Some(100))]), Some(at(105)));
        assert_eq!(cutoff(&[key(0, Some(100)), key(99, None)]), None);
        assert_eq!(cutoff(&[key(0, Some(100)), key(101, None)]), Some(at(101)));
        assert_eq!(cutoff(&[key(0, Some(100)), key(50, Some(100))]), Some(at(105)));
        let expired = KeyLifetime { expires_at: Some(at(10)), ..key(0, None) };
        assert_eq!(cutoff(&[expired]), None);
        assert_eq!(cutoff(&[KeyLifetime { revoked_at: Some(at(100)), ..expired }]), None);
        assert_eq!(cutoff(&[expired, key(5, Some(100))]), Some(at(105)));
    }
}

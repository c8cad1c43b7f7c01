//! Audit log entries. A route writes one after each change that a user or program requested.
//!
//! The change has already been applied by then, so failing to write the entry does not fail the request. The
//! entry goes to the process log instead.

use bowline_store::{AuditEntry, EventLogStore};
use bowline_types::{TenantId, Timestamp};
use uuid::Uuid;

use crate::auth::Principal;

/// The number of leading hash digits that identify an API key, matching API key listings.
const KEY_PREFIX_CHARS: usize = 16;

/// The length to which a subject is truncated, because some subjects are supplied by clients.
const SUBJECT_CHARS_MAX: usize = 256;

/// A change to record in the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditAction {
    /// The tenant that owns the subject, or nil if the subject belongs to the whole node.
    pub tenant_id: TenantId,
    /// The kind of the subject and a verb, such as `trigger.deleted`.
    pub name: &'static str,
    /// The id of the subject.
    pub subject: String,
}

/// The actions that a database rewind (a return to an earlier state) must not undo.
const REWIND_PROTECTED_ACTIONS: &[&str] = &[
    "action.deleted",
    "action.set",
    "action.settings_changed",
    "agent_key.changed",
    "agent_key.revoked",
    "agent_key.rotated",
    "agent_policy.changed",
    "api_key.revoked",
    "endpoint.changed",
    "endpoint.deleted",
    "endpoint.disabled",
    "endpoint.secret_rotated",
    "erasure.requested",
    "inbound_source.deleted",
    "inbound_source.set",
    "legal_hold.placed",
    "legal_hold.released",
    "story.cancelled",
    "trigger.changed",
    "trigger.deleted",
    "trigger.disabled",
];

impl Principal {
    /// The credential's name in logs. An API key is named by the first digits of its hash, as in lists of API keys.
    pub fn actor_name(&self) -> String {
        if let Some(person) = &self.person {
            return format!("user {person}");
        }
        if let Some(prefix) = self.api_key_prefix() {
            return format!("API key {prefix}");
        }
        match (self.agent_id, self.tenant_id) {
            (Some(agent), _) => format!("agent {agent}"),
            (None, TenantId::NIL) => "administrator".to_owned(),
            (None, tenant) => format!("tenant {tenant}"),
        }
    }

    /// The beginning of the hash of the API key that was presented, if one was.
    pub fn api_key_prefix(&self) -> Option<String> {
        Some(self.api_keys.last()?.key_hash.to_string().chars().take(KEY_PREFIX_CHARS).collect())
    }

    /// Writes an action of this principal into the audit log. For an action in `REWIND_PROTECTED_ACTIONS`, it first waits
    /// until the change has been copied to the data folder.
    pub async fn record_audit_entry(&self, store: &dyn EventLogStore, now: Timestamp, action: AuditAction) {
        let AuditAction { tenant_id, name, subject } = action;
        if REWIND_PROTECTED_ACTIONS.contains(&name) {
            store.engine().continuity().wait_until_copied().await;
        }
        let subject: String = subject.chars().take(SUBJECT_CHARS_MAX).collect();
        let actor = self.actor_name();
        let logged = subject.clone();
        let entry = AuditEntry {
            entry_id: Uuid::new_v4(),
            acted_at: now,
            tenant_id,
            actor: actor.clone(),
            action: name.to_owned(),
            subject,
        };
        if let Err(error) = store.record_action(entry).await {
            tracing::warn!(
                component = "api",
                action = name,
                subject = logged,
                by = actor,
                %error,
                "Failed to write an action to the audit log"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use bowline_store::{ApiKeyAncestor, Permission};
    use bowline_types::AgentId;
    use bowline_ves::Hash;

    use super::*;

    #[test]
    fn actor_name_uses_key_then_agent_then_tenant() {
        let tenant_id = TenantId::random();
        let of_tenant = Principal {
            tenant_id,
            agent_id: None,
            permissions: vec![Permission::Admin],
            store_ids: Vec::new(),
            expires_at: None,
            api_keys: Vec::new(),
            scope: crate::ReadScope::default(),
            person: None,
        };
        assert_eq!(of_tenant.actor_name(), format!("tenant {tenant_id}"));
        let agent_id = AgentId::random();
        let of_agent = Principal { agent_id: Some(agent_id), ..of_tenant.clone() };
        assert_eq!(of_agent.actor_name(), format!("agent {agent_id}"));
        let keys = [1, 2].map(|byte| ApiKeyAncestor { key_hash: Hash::new([byte; 32]), rate_limit: None });
        let with_key = Principal { api_keys: keys.into(), ..of_agent };
        assert_eq!(with_key.actor_name(), "API key 0202020202020202");
        assert_eq!(Principal { tenant_id: TenantId::NIL, ..of_tenant }.actor_name(), "administrator");
    }
}

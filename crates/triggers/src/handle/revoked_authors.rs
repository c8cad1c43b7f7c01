//! Parks the deliveries of triggers and endpoints whose author's last API key was revoked.
//!
//! They still match, so nothing is lost: an administrator who adopts one releases its deliveries.

use std::time::Duration;

use bowline_causation::ApiKeyHistory;
use bowline_runtime::ShutdownSignal;
use bowline_store::{ApiKeyFilter, ChangeKind, HashPrefix, Permission, StoreError};
use bowline_types::{TenantId, Timestamp};
use uuid::Uuid;

use super::Handle;
use crate::endpoint_ref::endpoint_of;
use crate::rules::trigger_memory_bytes;
use crate::tables::{PutTriggerOutcome, TriggerAuthorKey, TriggerQuota, TriggerRecord, authors};

/// A revoked key can still write for a moment, so each check is repeated after this time.
const RECHECK_DELAY: Duration = Duration::from_micros(ApiKeyHistory::REVOCATION_DELAY_MICROS.unsigned_abs());

impl Handle {
    /// Checks the authors at startup and after each change of an API key.
    pub(crate) async fn watch_authors(self, shutdown: ShutdownSignal) -> Result<(), StoreError> {
        let mut key_changes = self.store().changes().watch_kind(ChangeKind::API_KEYS);
        let mut needs_recheck = false;
        loop {
            key_changes.mark_unchanged();
            if let Err(error) = Box::pin(self.park_triggers_of_revoked_authors()).await {
                tracing::warn!(component = "triggers", %error, "Failed to check the authors of triggers, retrying");
                needs_recheck = true;
            }
            tokio::select! {
                () = shutdown.begun() => return Ok(()),
                Ok(()) = key_changes.changed() => needs_recheck = true,
                () = tokio::time::sleep(RECHECK_DELAY), if needs_recheck => needs_recheck = false,
            }
        }
    }

    pub(crate) async fn park_triggers_of_revoked_authors(&self) -> Result<(), StoreError> {
        let engine = self.engine();
        for (tenant_id, prefix) in authors::active_keys(&engine).await? {
            let Some(cutoff) = self.author_cutoff(tenant_id, &prefix).await? else { continue };
            for id in authors::written_before(&engine, tenant_id, &prefix, cutoff).await? {
                let Some(record) = self.0.tables.trigger(id).await? else { continue };
                let Some(author) = record.author.clone().filter(|author| author.written_at < cutoff) else {
                    continue;
                };
                let author = TriggerAuthorKey { is_revoked: true, ..author };
                // An endpoint's job does not record which trigger created it, so all of them wait. The endpoints
                // come first, because a trigger that is already marked is not found again.
                for endpoint_id in record.actions.iter().filter_map(endpoint_of) {
                    if let Some(endpoint) = self.0.tables.trigger(endpoint_id).await? {
                        self.park_until_adopted(endpoint, author.clone()).await?;
                    }
                }
                self.park_until_adopted(record, author).await?;
            }
        }
        Ok(())
    }

    /// The time before which the owner of a key must have written a trigger for it to be parked.
    async fn author_cutoff(
        &self,
        tenant_id: TenantId,
        prefix: &str,
    ) -> Result<Option<Timestamp>, StoreError> {
        let hashes =
            HashPrefix::parse(prefix).ok_or_else(|| StoreError::damaged("the author of a trigger"))?;
        // A key of the nil tenant can write for every organization.
        for tenant_id in [tenant_id, TenantId::NIL] {
            let filter =
                ApiKeyFilter { tenant_id, agent_id: None, hashes: Some(hashes), after: None, limit: 1 };
            let Some(key) = self.store().api_keys(filter).await?.pop() else { continue };
            let history = match key.agent_id {
                Some(agent_id) => {
                    ApiKeyHistory::of_agent(self.store(), key.tenant_id, agent_id, Permission::Write).await?
                }
                None => ApiKeyHistory::of_key(&key),
            };
            return Ok(history.cutoff());
        }
        Ok(None)
    }

    async fn park_until_adopted(
        &self,
        record: TriggerRecord,
        author: TriggerAuthorKey,
    ) -> Result<(), StoreError> {
        let trigger_id: Uuid = record.trigger_id;
        let revision = record.revision;
        let bytes = trigger_memory_bytes(&record).unwrap_or(0);
        let quota = TriggerQuota { bytes, triggers_max: u64::MAX, bytes_max: u64::MAX };
        let record = TriggerRecord { author: Some(author), ..record };
        if let PutTriggerOutcome::Changed(_) =
            self.0.tables.put_trigger(record, Some(revision), quota).await?
        {
            return Err(StoreError::Unavailable(format!("the trigger {trigger_id} has just changed")));
        }
        tracing::warn!(
            component = "triggers", %trigger_id,
            "Deliveries are parked, because the author's last API key was revoked; run `bowline triggers adopt`"
        );
        self.park_or_resume_jobs(trigger_id, false).await.map(drop)
    }
}

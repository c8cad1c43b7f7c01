//! Records who changes a trigger or an endpoint, and keeps everyone but administrators away from protected destinations.
//!
//! Every write passes [`Handle::authorize_write`], so a route cannot skip the check of what it stores. A name can resolve
//! differently later, which is why workers check the recorded author again at dispatch.

use bowline_deliveries::tables::ActionRecord;
use bowline_deliveries::{DeliveryService, ProtectedDestinations};
use bowline_types::TenantId;
use uuid::Uuid;

use super::Handle;
use crate::endpoint_ref::endpoint_of;
use crate::tables::{
    PutTriggerOutcome, TriggerAuthorKey, TriggerQuota, TriggerRecord, TriggerWriteAttribution,
};
use crate::{MissingTriggerResource, TriggerError, rules, trigger_owner};

/// On whose behalf a [`Handle`] writes.
#[derive(Debug, Clone)]
pub(crate) enum TriggerEditor {
    /// The node itself, for example when it creates an agent's subscription. Triggers written this way have
    /// no access to protected destinations.
    Node,
    /// An administrator, and the prefix of the API key if there is one.
    Administrator { key: Option<String> },
    /// A credential without the `admin` permission. `deliveries` provides the protected destinations.
    Writer { deliveries: DeliveryService, key: Option<String> },
    /// An import from another product. It has a writer's permissions, and its definitions keep their meaning.
    Importer(DeliveryService),
}

impl Handle {
    /// Returns a copy of this handle whose writes are made on behalf of `editor`.
    pub(crate) fn on_behalf_of(&self, editor: TriggerEditor) -> Self {
        Self(self.0.clone(), editor)
    }

    /// Records that an administrator accepts a trigger or an endpoint as it is, and returns it with its new revision.
    pub(crate) async fn adopt(
        &self,
        tenant_id: TenantId,
        id: Uuid,
        expected: Option<u64>,
    ) -> Result<TriggerRecord, TriggerError> {
        let record = self.trigger_or_endpoint(tenant_id, id).await?;
        let record = record.ok_or(TriggerError::Absent(MissingTriggerResource::Trigger))?;
        // Do not retry after a concurrent change, because the administrator has not reviewed that change.
        let expected = expected.unwrap_or(record.revision);
        if expected != record.revision {
            return Err(TriggerError::Changed { revision: record.revision });
        }
        let was_parked = record.is_author_revoked();
        let record = TriggerRecord { author: self.editor_key(), ..record };
        let bytes = rules::trigger_memory_bytes(&record).unwrap_or(0);
        let quota = TriggerQuota { bytes, triggers_max: u64::MAX, bytes_max: u64::MAX };
        let tables = &self.0.tables;
        match tables
            .put_attributed(record.clone(), Some(expected), quota, TriggerWriteAttribution::Administrator)
            .await?
        {
            PutTriggerOutcome::Written(revision) => {
                if was_parked {
                    // Jobs that were in flight when it was parked resume with the parked ones.
                    self.0.jobs.park_jobs(trigger_owner(id)).await?;
                }
                self.park_or_resume_jobs(id, record.delivers()).await?;
                Ok(TriggerRecord { revision, ..record })
            }
            PutTriggerOutcome::Absent => Err(TriggerError::Absent(MissingTriggerResource::Trigger)),
            PutTriggerOutcome::Changed(revision) => Err(TriggerError::Changed { revision }),
            PutTriggerOutcome::TooMany { max } => Err(TriggerError::TooMany { max }),
            PutTriggerOutcome::TooLarge { max } => Err(TriggerError::TooLarge { max }),
        }
    }

    /// Checks that the editor may manage a stored trigger or endpoint. The check passes if `id` does not exist.
    pub(crate) async fn authorize_stored(&self, tenant_id: TenantId, id: Uuid) -> Result<(), TriggerError> {
        if matches!(self.editor(), TriggerEditor::Writer { .. } | TriggerEditor::Importer(_))
            && let Some(record) = self.trigger_or_endpoint(tenant_id, id).await?
        {
            self.authorize_write(None, &record).await?;
        }
        Ok(())
    }

    /// Checks that the editor may replace `before` with `record`, and returns the attribution to store.
    pub(super) async fn authorize_write(
        &self,
        before: Option<&TriggerRecord>,
        record: &TriggerRecord,
    ) -> Result<TriggerWriteAttribution, TriggerError> {
        match self.editor() {
            TriggerEditor::Node => Ok(TriggerWriteAttribution::Writer),
            // An administrator who only disables or renames a trigger does not vouch for its actions.
            TriggerEditor::Administrator { .. }
                if before.is_some_and(|before| has_same_actions(before, record)) =>
            {
                Ok(TriggerWriteAttribution::Unchanged)
            }
            TriggerEditor::Administrator { .. } => Ok(TriggerWriteAttribution::Administrator),
            TriggerEditor::Writer { deliveries, .. } | TriggerEditor::Importer(deliveries) => {
                let protected = deliveries.protected_destinations(record.tenant_id).await?;
                if !protected.is_empty() {
                    if let Some(before) = before {
                        Box::pin(self.check_destinations(deliveries, &protected, before)).await?;
                    }
                    Box::pin(self.check_destinations(deliveries, &protected, record)).await?;
                }
                Ok(TriggerWriteAttribution::Writer)
            }
        }
    }

    /// Makes the editor the author of new or changed actions. Only an administrator replaces a revoked author.
    pub(super) fn record_author_key(&self, before: Option<&TriggerRecord>, record: &mut TriggerRecord) {
        let may_replace =
            !record.is_author_revoked() || matches!(self.editor(), TriggerEditor::Administrator { .. });
        if may_replace && !before.is_some_and(|before| has_same_actions(before, record)) {
            record.author = self.editor_key();
        }
    }

    fn editor_key(&self) -> Option<TriggerAuthorKey> {
        let prefix = match self.editor() {
            TriggerEditor::Administrator { key } | TriggerEditor::Writer { key, .. } => key.clone()?,
            TriggerEditor::Node | TriggerEditor::Importer(_) => return None,
        };
        Some(TriggerAuthorKey { prefix, written_at: self.now(), is_revoked: false })
    }

    async fn check_destinations(
        &self,
        deliveries: &DeliveryService,
        protected: &ProtectedDestinations,
        record: &TriggerRecord,
    ) -> Result<(), TriggerError> {
        for action in &record.actions {
            let endpoint = match endpoint_of(action) {
                Some(id) => self.trigger_or_endpoint(record.tenant_id, id).await?,
                None => None,
            };
            let sender = endpoint.as_ref().and_then(|endpoint| endpoint.actions.first()).unwrap_or(action);
            if let Some(destination) = deliveries.destination_of(record.tenant_id, sender) {
                protected.check(&destination).await.map_err(TriggerError::Protected)?;
            }
        }
        Ok(())
    }

    async fn trigger_or_endpoint(
        &self,
        tenant_id: TenantId,
        id: Uuid,
    ) -> Result<Option<TriggerRecord>, TriggerError> {
        Ok(self.0.tables.trigger(id).await?.filter(|record| record.tenant_id == tenant_id))
    }

    fn editor(&self) -> &TriggerEditor {
        &self.1
    }
}

/// Encrypted secrets are not compared, because every write encrypts them anew.
fn has_same_actions(before: &TriggerRecord, after: &TriggerRecord) -> bool {
    let is_same = |old: &ActionRecord, new: &ActionRecord| {
        old.action_type == new.action_type && old.config == new.config
    };
    before.actions.len() == after.actions.len()
        && before.actions.iter().zip(&after.actions).all(|(old, new)| is_same(old, new))
}

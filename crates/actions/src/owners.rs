//! Named actions as the owners of jobs.
//!
//! Each version of a definition is its own owner, so a worker's cache can be stale only in the secrets.

use std::sync::Arc;

use bowline_deliveries::dispatch::CALL_OWNER;
use bowline_deliveries::tables::BreakerSettings;
use bowline_deliveries::{ApprovalRequiredAction, JobOwnerChanges, JobOwnerRecord, JobOwners, OwnerKind};
use bowline_runtime::async_trait;
use bowline_store::{EventLogStore, StoreError};
use bowline_types::TenantId;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::tables::actions::{self, CHANGES};

#[derive(Debug)]
pub(crate) struct NamedActionJobOwnerLookup(pub(crate) Arc<dyn EventLogStore>);

#[async_trait]
impl JobOwners for NamedActionJobOwnerLookup {
    fn kind(&self) -> OwnerKind {
        CALL_OWNER
    }

    async fn owner(&self, id: Uuid) -> Result<Option<JobOwnerRecord>, StoreError> {
        Ok(actions::get_by_version(&self.0.engine(), id).await?.map(|action| JobOwnerRecord {
            actions: vec![action.record()],
            tenant_id: action.tenant_id,
            name: action.name,
            is_enabled: true,
            breaker: BreakerSettings::default(),
        }))
    }

    async fn protecting_actions(
        &self,
        tenant_id: TenantId,
    ) -> Result<Vec<ApprovalRequiredAction>, StoreError> {
        actions::list_protecting(&self.0.engine(), tenant_id).await
    }

    fn revision(&self) -> u64 {
        self.0.changes().epoch(CHANGES)
    }

    async fn changes(&self, _: u64) -> Result<JobOwnerChanges, StoreError> {
        let revision = self.revision();
        Ok(JobOwnerChanges { changed: actions::versions(&self.0.engine()).await?, revision })
    }

    fn example_event(&self) -> Value {
        json!({})
    }
}

//! A trigger's circuit breaker: how it stands, when it opens, and closing it by hand.
//! Failures are counted where deliveries are concluded.

use bowline_deliveries::tables::{BreakerKey, BreakerRecord, BreakerState};
use bowline_types::TenantId;
use uuid::Uuid;

use super::Handle;
use crate::input::{BreakerInput, TriggerChanges};
use crate::tables::TriggerRecord;
use crate::{TriggerError, trigger_owner};

impl Handle {
    /// A trigger's circuit breaker; a closed one without a failure if it has never had any.
    ///
    /// # Errors
    /// [`TriggerError::Absent`], or the store's.
    pub async fn breaker(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
    ) -> Result<BreakerRecord, TriggerError> {
        let record = self.record(tenant_id, trigger_id).await?;
        self.breaker_of(&record).await
    }

    /// Changes when a trigger's circuit breaker opens and closes.
    ///
    /// # Errors
    /// As [`Self::update`].
    pub async fn set_breaker(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        settings: BreakerInput,
    ) -> Result<BreakerRecord, TriggerError> {
        let changes = TriggerChanges { breaker: Some(settings), ..TriggerChanges::default() };
        self.change(tenant_id, trigger_id, changes, None).await?;
        self.breaker(tenant_id, trigger_id).await
    }

    /// Closes a trigger's circuit breaker and forgets its failures.
    ///
    /// # Errors
    /// [`TriggerError::Absent`], or the store's.
    pub async fn reset_breaker(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
    ) -> Result<BreakerRecord, TriggerError> {
        let record = self.record(tenant_id, trigger_id).await?;
        self.0.jobs.reset_breaker(&BreakerKey::Owner(trigger_owner(trigger_id)), self.now()).await?;
        self.breaker_of(&record).await
    }

    async fn breaker_of(&self, record: &TriggerRecord) -> Result<BreakerRecord, TriggerError> {
        let key = BreakerKey::Owner(trigger_owner(record.trigger_id));
        let found = self.0.jobs.breakers(Some(vec![key.clone()])).await?.pop();
        let closed = BreakerRecord {
            key,
            state: BreakerState::Closed,
            failure_count: 0,
            last_failure_at: None,
            last_success_at: None,
            opened_at: None,
            probes: 0,
            settings: record.breaker,
        };
        // The row has the settings of the last delivery; the trigger's are those of the next one.
        Ok(BreakerRecord { settings: record.breaker, ..found.unwrap_or(closed) })
    }
}

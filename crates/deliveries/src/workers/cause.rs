//! Checks a job's event before an attempt: it must be final, not retracted and, for a native action, not imported.
//!
//! A first attempt at a plain webhook reads nothing, because matching cancels the waiting jobs of a retracted event.

use std::time::Duration;

use bowline_causation::{ActionKind, names};
use bowline_runtime::RETRACTED_JOB_MARKER;
use bowline_store::StoreError;
use bowline_types::{EventId, public_tenant};
use serde::Deserialize;

use super::conclusion::{Conclusion, ReturnReason, cancel, give_back};
use crate::service::DeliveryContext;
use crate::tables::ClaimedJob;

const FINALITY_PAUSE: Duration = Duration::from_millis(500);
const EVM_FINALITY_PAUSE: Duration = Duration::from_secs(10);

const APPROVED: &str = "approval.approved";

const IMPORTED: &str = "IMPORTED: the event came from an import; retry this delivery to run its action";

#[derive(Deserialize)]
struct ChainEvent {
    registry: String,
    height: u64,
    retracts: Option<EventId>,
}

/// How the claim ends if the job must not run now. `event` is the text of its event.
pub(super) async fn obstacle(
    context: &DeliveryContext,
    job: &ClaimedJob,
    event: &str,
) -> Result<Option<Conclusion>, StoreError> {
    let Some(automation) = context.automation.as_ref() else { return Ok(None) };
    let (journal, is_native) = (automation.journal(), ActionKind::parse(&job.action_type).is_some());
    // A receiver acts on an approval as a native action does. Other events only report what has happened.
    if !is_native
        && job.stream.store_id == names::APPROVALS_STORE
        && event.contains(APPROVED)
        && let Some(cause) = journal.line().store.event(job.stream, job.event_id).await?
        && cause.envelope.event_type == APPROVED
        && let Some(reason) = journal.retraction_in(&journal.path_to(job.tenant_id, cause).await?).await?
    {
        return Ok(Some(cancel(job, format!("CAUSE_RETRACTED: {reason}"))));
    }
    if job.stream.tenant_id != public_tenant() {
        let is_history =
            is_native && job.attempts_before == 0 && journal.is_imported(job.stream, job.event_id).await?;
        return Ok(is_history.then(|| cancel(job, IMPORTED.to_owned())));
    }
    let mut needs_check = is_native || job.attempts > 1 || job.last_error.is_some();
    if let Some(finality) = automation.finality()
        && let Ok(ChainEvent { registry, height, retracts: None }) = serde_json::from_str(event)
        && registry == "chain"
    {
        if finality.final_height().await? < height {
            let mut waiting = give_back(job, FINALITY_PAUSE, ReturnReason::Busy, context.clock.now());
            waiting.report.error = Some(format!("NOT_FINAL: waiting for block {height} to become final"));
            return Ok(Some(waiting));
        }
        // The final block at that height may be another one.
        needs_check = true;
    }
    if needs_check
        && let Some(cause) = journal.line().store.event(job.stream, job.event_id).await?
        && journal.is_retracted(&cause).await?
        && !journal.has_signed(job.tenant_id, EventId::new(job.job_id)).await?
    {
        return Ok(Some(cancel(job, RETRACTED_JOB_MARKER.to_owned())));
    }
    Ok(None)
}

/// How the claim ends unless the EVM log at the start of the job's story is final.
pub(super) async fn unfinalized(
    context: &DeliveryContext,
    job: &ClaimedJob,
) -> Result<Option<Conclusion>, StoreError> {
    let Some(automation) = context.automation.as_ref() else { return Ok(None) };
    let journal = automation.journal();
    let Some(cause) = journal.line().store.event(job.stream, job.event_id).await? else { return Ok(None) };
    if journal.has_signed(job.tenant_id, EventId::new(job.job_id)).await? {
        return Ok(None);
    }
    let path = journal.path_to(job.tenant_id, cause).await?;
    if let Some(reason) = automation.unfinalized_cause(&path).await? {
        let mut waiting = give_back(job, EVM_FINALITY_PAUSE, ReturnReason::Busy, context.clock.now());
        waiting.report.error = Some(format!("NOT_FINAL: {reason}"));
        return Ok(Some(waiting));
    }
    Ok(journal.retraction_in(&path).await?.map(|reason| cancel(job, format!("CAUSE_RETRACTED: {reason}"))))
}

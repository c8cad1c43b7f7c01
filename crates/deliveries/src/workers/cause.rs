//! Asks the gate whether a job may run, given the state of the event that caused it. The gate's verdict can
//! requeue the job (wait) or cancel it (stop).

use bowline_causation::ActionKind;
use bowline_causation::gate::{
    EffectPermit, GateExemption, GateVerdict, GatedDelivery, GatedEffect, StopReason,
};
use bowline_runtime::RETRACTED_JOB_MARKER;
use bowline_store::StoreError;
use bowline_types::EventId;

use super::conclusion::{ClaimedJobResult, RequeueReason, cancel, requeue};
use crate::dispatch::CALL_OWNER;
use crate::service::DeliveryContext;
use crate::tables::ClaimedJob;

/// Returns the permit for an attempt, or the conclusion that requeues or cancels the job.
pub(super) async fn admit(
    context: &DeliveryContext,
    job: &ClaimedJob,
    event_text: &str,
    awaits_finality: bool,
) -> Result<Result<EffectPermit, ClaimedJobResult>, StoreError> {
    let Some(automation) = &context.automation else {
        // Outside a node there is no event log, so there is no cause to check.
        return Ok(Ok(EffectPermit::exempt(GateExemption::WithoutCause)));
    };
    let delivery = GatedDelivery {
        tenant_id: job.tenant_id,
        key: EventId::new(job.job_id),
        stream: job.stream,
        event_id: job.event_id,
        event_text,
        is_native: ActionKind::parse(&job.action_type).is_some(),
        is_call: job.owner.kind == CALL_OWNER,
        is_repeated: job.attempts > 1 || job.last_error.is_some(),
        is_manual_retry: job.attempts_before_redelivery > 0,
        awaits_finality,
    };
    Ok(match automation.admit(GatedEffect::Delivery(delivery)).await? {
        GateVerdict::Go(permit) => Ok(permit),
        GateVerdict::Wait { code, interval, reason } => {
            let mut waiting = requeue(job, interval, RequeueReason::Busy, context.clock.now());
            waiting.report.error = Some(format!("{code}: {reason}"));
            Err(waiting)
        }
        GateVerdict::Stop(reason) => Err(cancel(job, stop_message(&reason))),
    })
}

fn stop_message(reason: &StopReason) -> String {
    match reason {
        StopReason::EventRetracted => RETRACTED_JOB_MARKER.to_owned(),
        StopReason::CauseRetracted(_) => format!("CAUSE_RETRACTED: {reason}"),
        StopReason::Imported => format!("IMPORTED: {reason}"),
        StopReason::StoryCancelled => format!("STORY_CANCELLED: {reason}"),
    }
}

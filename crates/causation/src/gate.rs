//! The gate that every side effect must pass: named calls, deliveries, agents' tools, contract calls and
//! approvals.
//!
//! It checks in the event log that the effect's causes are still valid, and never writes. Sending a delivery
//! or performing an action requires its [`EffectPermit`], so a new caller cannot forget a check. The `doubt` module
//! handles history that was lost in a restore.

mod doubt;

use std::time::Duration;

use bowline_runtime::ErrorReasonCode;
use bowline_store::{StoreError, StoredEvent};
use bowline_types::{EventId, StreamId, TenantId, Timestamp, public_tenant};
use serde::Deserialize;

use crate::calls::EvmFinality;
use crate::{ActionError, AutomationRegistry, CausationJournal, CausedBy, names};

/// The message for work that the cancellation of its story has ended.
pub const STORY_IS_CANCELLED: &str = "its story was cancelled";

const APPROVED: &str = "approval.approved";
const CHAIN_FINALITY_POLL: Duration = Duration::from_millis(500);
const EVM_FINALITY_POLL: Duration = Duration::from_secs(10);
const ACCEPTANCE_POLL: Duration = Duration::from_secs(2);
const NOT_FINAL: &str = "NOT_FINAL";

/// A side effect that is about to happen because of earlier events, and that must pass the gate.
#[derive(Debug, Clone, Copy)]
pub enum GatedEffect<'a> {
    /// An attempt to execute a named call, a native action, a tool call or a transaction.
    Execution(GatedExecution<'a>),
    /// Accepting a call, or a step of an approval. This executes nothing, so it is admitted even in a
    /// cancelled story; the cancellation ends it later.
    Request {
        /// Its causes, oldest first.
        path: &'a [StoredEvent],
    },
    /// An attempt at a trigger's job.
    Delivery(GatedDelivery<'a>),
}

/// An attempt to execute a named call, a native action, a tool call or a transaction, as the gate sees it.
#[derive(Debug, Clone, Copy)]
pub struct GatedExecution<'a> {
    /// The organization.
    pub tenant_id: TenantId,
    /// Its causes, oldest first.
    pub path: &'a [StoredEvent],
    /// The idempotency key of a native action. An action that has already taken effect under this key may
    /// still report its result.
    pub key: Option<EventId>,
    /// Whether an EVM log at the start of the path must be final.
    pub awaits_finality: bool,
}

/// An attempt at a trigger's delivery job, as the gate sees it.
#[derive(Debug, Clone, Copy)]
pub struct GatedDelivery<'a> {
    /// The organization.
    pub tenant_id: TenantId,
    /// The job's ID.
    pub key: EventId,
    /// The stream of its event.
    pub stream: StreamId,
    /// Its event.
    pub event_id: EventId,
    /// The event as the job's templates see it.
    pub event_text: &'a str,
    /// Whether it is a native action, which also passes the gate as an [`GatedExecution`].
    pub is_native: bool,
    /// Whether it sends a named call, which also passes the gate as an [`GatedExecution`].
    pub is_call: bool,
    /// Whether it has been claimed before.
    pub is_repeated: bool,
    /// Whether an operator has retried it.
    pub is_manual_retry: bool,
    /// Whether an EVM log at the start of its story must be final.
    pub awaits_finality: bool,
}

/// The gate's decision.
#[derive(Debug)]
#[must_use]
pub enum GateVerdict {
    /// The effect may happen now.
    Go(EffectPermit),
    /// The effect's cause is not final yet, or a restore is not accepted yet. Check again later.
    Wait {
        /// The stable code of the reason.
        code: &'static str,
        /// How long to wait before checking again.
        interval: Duration,
        /// What the effect is waiting for.
        reason: String,
    },
    /// The effect must not happen.
    Stop(StopReason),
}

/// Why an effect must not happen.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StopReason {
    /// An administrator cancelled its story.
    #[error("{STORY_IS_CANCELLED}")]
    StoryCancelled,
    /// A reorg retracted this cause.
    #[error("its cause, event {0}, was retracted by a reorg")]
    CauseRetracted(EventId),
    /// A reorg retracted the event of a delivery.
    #[error("its event was retracted by a reorg")]
    EventRetracted,
    /// The delivery's event is imported history, whose actions have already run elsewhere.
    #[error("the event came from an import; retry this delivery to run its action")]
    Imported,
}

/// The permission for one attempt. Only the gate and [`EffectPermit::exempt`] create one.
#[derive(Debug)]
pub struct EffectPermit(());

/// The cases in which an effect may run without a verdict from this process's gate.
#[derive(Debug, Clone, Copy)]
pub enum GateExemption {
    /// No event caused it, as for a test delivery or a tool call outside a story.
    WithoutCause,
    /// The effect has already happened, and only its result remains to be recorded.
    Completion,
    /// The gate of the cluster member that holds the event log has admitted it.
    AdmittedByLogHolder,
}

#[derive(Deserialize)]
struct ChainEvent {
    registry: String,
    height: u64,
    retracts: Option<EventId>,
}

#[derive(Deserialize)]
struct SequencedEvent {
    sequenced_at: Timestamp,
}

impl EffectPermit {
    /// A permit without a verdict. The argument states the reason at the call site.
    pub const fn exempt(_: GateExemption) -> Self {
        Self(())
    }
}

impl GateVerdict {
    /// The permit, for a caller that reports the other verdicts as errors.
    ///
    /// # Errors
    /// [`ActionError::Pending`] or [`ActionError::Rejected`].
    pub fn into_permit(self) -> Result<EffectPermit, ActionError> {
        match self {
            Self::Go(permit) => Ok(permit),
            Self::Wait { interval, .. } => Err(ActionError::Pending(interval)),
            Self::Stop(StopReason::StoryCancelled) => {
                Err(ActionError::Rejected(ErrorReasonCode::StoryCancelled.with_message(STORY_IS_CANCELLED)))
            }
            Self::Stop(reason) => Err(ActionError::Rejected(reason.to_string())),
        }
    }
}

impl AutomationRegistry {
    /// Decides whether an effect may happen now.
    ///
    /// # Errors
    /// The store failed, so nothing is permitted.
    pub async fn admit(&self, effect: GatedEffect<'_>) -> Result<GateVerdict, StoreError> {
        let is_held = self.journal().line().store.engine().continuity().holds_effects();
        let blocking_verdict = match effect {
            GatedEffect::Execution(_) | GatedEffect::Delivery(_) if is_held => Some(GateVerdict::Wait {
                code: "RESTORE_NOT_ACCEPTED",
                interval: ACCEPTANCE_POLL,
                reason:
                    "the restore may have undone restrictions; check them, and run `bowline rewind accept`"
                        .to_owned(),
            }),
            GatedEffect::Execution(execution) => Box::pin(self.check_execution(execution)).await?,
            GatedEffect::Request { path } => Box::pin(self.check_retraction(path)).await?,
            GatedEffect::Delivery(delivery) => Box::pin(self.check_delivery(delivery)).await?,
        };
        Ok(blocking_verdict.unwrap_or(GateVerdict::Go(EffectPermit(()))))
    }

    /// Like [`Self::admit`], for an execution whose cause is given as a reference.
    ///
    /// # Errors
    /// Fails as [`GateVerdict::into_permit`] does, or if the store fails.
    pub async fn admit_execution(
        &self,
        tenant_id: TenantId,
        caused_by: &CausedBy,
        key: Option<EventId>,
    ) -> Result<EffectPermit, ActionError> {
        let path = Box::pin(self.journal().path_of(tenant_id, caused_by)).await?;
        let execution = GatedExecution { tenant_id, path: &path, key, awaits_finality: false };
        self.admit(GatedEffect::Execution(execution)).await?.into_permit()
    }

    async fn check_execution(
        &self,
        execution: GatedExecution<'_>,
    ) -> Result<Option<GateVerdict>, StoreError> {
        let GatedExecution { tenant_id, path, key, awaits_finality } = execution;
        let journal = self.journal();
        let mut blocking_verdict = None;
        if journal.is_cancelled(tenant_id, path).await? {
            let has_result = match key {
                Some(key) => journal.has_result(tenant_id, key).await?,
                None => false,
            };
            if !has_result {
                blocking_verdict = Some(GateVerdict::Stop(StopReason::StoryCancelled));
            }
        }
        if blocking_verdict.is_none() {
            blocking_verdict = self.check_chain_causes(path, awaits_finality).await?;
        }
        self.ignore_if_signed(blocking_verdict, tenant_id, key).await
    }

    /// Returns the verdict that blocks a delivery, if any. The first attempt at a plain webhook usually
    /// needs no store reads, because trigger matching cancels the waiting jobs of a retracted event.
    async fn check_delivery(&self, delivery: GatedDelivery<'_>) -> Result<Option<GateVerdict>, StoreError> {
        let GatedDelivery { tenant_id, key, stream, event_id, is_native, awaits_finality, .. } = delivery;
        let journal = self.journal();
        let marks = self.stop_marks.current(&journal.line().store.engine()).await?;
        let may_be_imported = is_native || marks.has_import(stream);
        if stream.tenant_id == public_tenant() {
            if let Some(blocking_verdict) = self.check_chain_event(delivery).await? {
                return Ok(Some(blocking_verdict));
            }
        } else if may_be_imported
            && !delivery.is_manual_retry
            && journal.is_imported(stream, event_id).await?
        {
            return Ok(Some(GateVerdict::Stop(StopReason::Imported)));
        }
        let may_be_cancelled = delivery.is_repeated
            || marks.cancelled_until(tenant_id).is_some_and(|until| {
                let event = serde_json::from_str::<SequencedEvent>(delivery.event_text).ok();
                event.is_none_or(|event| event.sequenced_at < until)
            });
        if !is_native && !delivery.is_call && may_be_cancelled && self.precedes_cancellation(delivery).await?
        {
            return Ok(Some(GateVerdict::Stop(StopReason::StoryCancelled)));
        }
        // A receiver acts on an approved request, so its causes are checked like those of a native action.
        // Other events only report what has happened.
        let may_be_approval =
            !is_native && stream.store_id == names::APPROVALS_STORE && delivery.event_text.contains(APPROVED);
        if (awaits_finality || may_be_approval)
            && let Some(event) = journal.line().store.event(stream, event_id).await?
            && (awaits_finality || event.envelope.event_type == APPROVED)
        {
            let path = journal.path_to(tenant_id, event).await?;
            let blocking_verdict = self.check_chain_causes(&path, awaits_finality).await?;
            return self.ignore_if_signed(blocking_verdict, tenant_id, Some(key)).await;
        }
        Ok(None)
    }

    /// Whether a delivery's story was cancelled after its event. Later events are still delivered, because they
    /// report the cancellation and its consequences.
    async fn precedes_cancellation(&self, delivery: GatedDelivery<'_>) -> Result<bool, StoreError> {
        let journal = self.journal();
        let Some(event) = journal.line().store.event(delivery.stream, delivery.event_id).await? else {
            return Ok(false);
        };
        let sequenced_at = event.receipt.sequenced_at;
        let path = journal.path_to(delivery.tenant_id, event).await?;
        let Some(first) = path.first() else { return Ok(false) };
        let cancellation = journal.get(delivery.tenant_id, CausationJournal::cancellation_id(first)).await?;
        Ok(cancellation.is_some_and(|cancellation| sequenced_at < cancellation.receipt.sequenced_at))
    }

    /// Checks the event of a delivery that comes directly from a chain.
    async fn check_chain_event(
        &self,
        delivery: GatedDelivery<'_>,
    ) -> Result<Option<GateVerdict>, StoreError> {
        let journal = self.journal();
        let mut may_be_retracted = delivery.is_native || delivery.is_repeated;
        if let Some(finality) = self.finality()
            && let Ok(ChainEvent { registry, height, retracts: None }) =
                serde_json::from_str(delivery.event_text)
            && registry == "chain"
        {
            if finality.final_height().await? < height {
                let reason = format!("waiting for block {height} to become final");
                return Ok(Some(GateVerdict::Wait {
                    code: NOT_FINAL,
                    interval: CHAIN_FINALITY_POLL,
                    reason,
                }));
            }
            // The block that became final at that height may not be the one that contained the event.
            may_be_retracted = true;
        }
        if may_be_retracted
            && let Some(event) = journal.line().store.event(delivery.stream, delivery.event_id).await?
            && journal.is_retracted(&event).await?
        {
            let blocking_verdict = Some(GateVerdict::Stop(StopReason::EventRetracted));
            return self.ignore_if_signed(blocking_verdict, delivery.tenant_id, Some(delivery.key)).await;
        }
        Ok(None)
    }

    /// Checks finality before retraction. A cause that is found to be final and then found not to be
    /// retracted can no longer be retracted.
    async fn check_chain_causes(
        &self,
        path: &[StoredEvent],
        awaits_finality: bool,
    ) -> Result<Option<GateVerdict>, StoreError> {
        if awaits_finality && let Some(reason) = self.unfinalized_cause(path).await? {
            return Ok(Some(GateVerdict::Wait { code: NOT_FINAL, interval: EVM_FINALITY_POLL, reason }));
        }
        self.check_retraction(path).await
    }

    async fn check_retraction(&self, path: &[StoredEvent]) -> Result<Option<GateVerdict>, StoreError> {
        let retracted = self.journal().retraction_in(path).await?;
        Ok(retracted.map(|event_id| GateVerdict::Stop(StopReason::CauseRetracted(event_id))))
    }

    /// Why the EVM log at the start of a path is not final.
    async fn unfinalized_cause(&self, path: &[StoredEvent]) -> Result<Option<String>, StoreError> {
        let journal = self.journal();
        if let Some(first) = path.first()
            && first.envelope.stream.tenant_id == public_tenant()
            // A `Retracted` event refers to a block that never becomes final, so do not wait for it.
            && first.envelope.event_type != "Retracted"
            && let Some(event_id) = journal.current_version(first).await?
            && let Some(current) = journal.line().store.event(first.envelope.stream, event_id).await?
        {
            return Ok(match self.ports().optional::<dyn EvmFinality>() {
                Some(finality) => finality.unfinalized_reason(&current).await,
                None => Some("this process cannot read the finality of its cause".to_owned()),
            });
        }
        Ok(None)
    }

    /// Discards a blocking verdict if a transaction has already been signed for the call. Only the chain can
    /// then decide the outcome, so nothing may stop the call from settling the transaction.
    async fn ignore_if_signed(
        &self,
        blocking_verdict: Option<GateVerdict>,
        tenant_id: TenantId,
        key: Option<EventId>,
    ) -> Result<Option<GateVerdict>, StoreError> {
        if blocking_verdict.is_some()
            && let Some(key) = key
            && self.journal().has_signed(tenant_id, key).await?
        {
            return Ok(None);
        }
        Ok(blocking_verdict)
    }
}

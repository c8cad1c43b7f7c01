//! The triggers' part of an event's history: whether the event was matched. The deliveries crate reports the
//! outcome of its jobs. A viewer never sees another organization's matches.

use std::sync::Arc;

use bowline_event_log::explain::{ExplainedEvent, LifecycleStep, LifecycleStepSource};
use bowline_runtime::async_trait;
use bowline_store::{EventLogStore, StoreError};
use bowline_types::public_tenant;

use crate::tables::{self, FOLLOWER, TriggerStore};

/// Provides the matching step of an event's history.
#[derive(Debug)]
pub struct TriggerHistorySource {
    store: Arc<dyn EventLogStore>,
    tables: Arc<dyn TriggerStore>,
}

impl TriggerHistorySource {
    /// Creates a source for the triggers in `store`.
    pub fn new(store: Arc<dyn EventLogStore>) -> Self {
        let tables = tables::open(&store.engine());
        Self { store, tables }
    }
}

#[async_trait]
impl LifecycleStepSource for TriggerHistorySource {
    async fn lifecycle_steps(&self, subject: &ExplainedEvent) -> Result<Vec<LifecycleStep>, StoreError> {
        let envelope = &subject.event.envelope;
        let stream = envelope.stream;
        let event_id = envelope.event_id;
        let number = subject.event.receipt.sequence_number;
        if stream.tenant_id == public_tenant()
            && let Some(viewer) = subject.viewer
        {
            let behind = self.tables.lagging_tenants(stream).await?;
            if behind.iter().any(|(tenant_id, place)| *tenant_id == viewer && *place < number) {
                let held =
                    "the organization's triggers are paused until workers have delivered some of its jobs";
                return Ok(vec![LifecycleStep::pending("matched", held)]);
            }
        }
        let Some(row) = self.tables.processed_event(stream, event_id).await? else {
            let is_past = self.store.cursor(FOLLOWER, stream).await? >= number;
            // Most organizations have no triggers on their own streams, whereas every event on a chain's
            // stream is matched.
            let is_expected = stream.tenant_id == public_tenant() && !is_past;
            let pending = LifecycleStep::pending("matched", "triggers have not been evaluated for it yet");
            return Ok(if is_expected { vec![pending] } else { Vec::new() });
        };
        let at = Some(row.processed_at);
        // A viewer restricted to one organization must not see how many of other organizations' triggers a
        // chain event matched.
        let is_unrestricted = subject.viewer.is_none();
        let step = match &row.problem {
            Some(problem) => LifecycleStep::failed(
                "matched",
                at,
                format!("it can't be matched and was set aside: {problem}"),
            ),
            None if !is_unrestricted => LifecycleStep::done("matched", at, "triggers were evaluated for it"),
            None => {
                let matched = row.triggers_matched;
                let jobs = row.actions_enqueued;
                let triggers = if matched == 1 { "trigger" } else { "triggers" };
                let came = if jobs == 1 { "job" } else { "jobs" };
                LifecycleStep::done(
                    "matched",
                    at,
                    format!("{matched} {triggers} matched it, creating {jobs} {came}"),
                )
            }
        };
        let step = match is_unrestricted {
            true => step
                .with_detail("triggers_matched", row.triggers_matched)
                .with_detail("actions_enqueued", row.actions_enqueued),
            false => step,
        };
        Ok(vec![step.with_detail("duration_us", row.duration_us)])
    }
}

//! Contributes a step (one section of the `bowline explain` output) to an event's lifecycle. It reports
//! how many consumers have acknowledged the event.
//!
//! A viewer sees only the consumers of its own tenant.

use std::sync::Arc;

use bowline_event_log::explain::{ExplainedEvent, LifecycleStep, LifecycleStepSource};
use bowline_runtime::async_trait;
use bowline_store::{EventLogStore, StoreError, StoredEvent};

use crate::tables::{self, ConsumerSelection};

/// The maximum number of a stream's consumers that are examined.
const CONSUMERS_EXAMINED_MAX: usize = 100;

/// Provides the lifecycle step that reports an event's consumers.
#[derive(Debug)]
pub(crate) struct ConsumerLifecycleSource {
    pub(crate) store: Arc<dyn EventLogStore>,
}

#[async_trait]
impl LifecycleStepSource for ConsumerLifecycleSource {
    async fn lifecycle_steps(&self, subject: &ExplainedEvent) -> Result<Vec<LifecycleStep>, StoreError> {
        let event = &subject.event;
        let stream = event.envelope.stream;
        let records =
            tables::list_for_stream(&self.store.engine(), stream, subject.viewer, CONSUMERS_EXAMINED_MAX)
                .await?;
        let concerned: Vec<_> =
            records.iter().filter(|record| matches_filters(&record.selection, event)).collect();
        let number = event.receipt.sequence_number;
        let done = concerned.iter().filter(|record| record.acknowledged >= number).count();
        let summary = match concerned.len() {
            0 => return Ok(Vec::new()),
            1 if done == 1 => "its consumer has acknowledged it".to_owned(),
            1 => "its consumer has not acknowledged it yet".to_owned(),
            all => format!("{done} of its {all} consumers have acknowledged it"),
        };
        let step = match done == concerned.len() {
            true => LifecycleStep::done("consumed", None, summary),
            false => LifecycleStep::pending("consumed", summary),
        };
        Ok(vec![
            step.with_detail("consumers", concerned.len() as u64).with_detail("acknowledged", done as u64),
        ])
    }
}

/// Whether the event matches a consumer's filters.
fn matches_filters(selection: &ConsumerSelection, event: &StoredEvent) -> bool {
    let envelope = &event.envelope;
    let is_of_type = selection.event_types.is_empty() || selection.event_types.contains(&envelope.event_type);
    let is_of_entity = selection.entity.as_ref().is_none_or(|entity| {
        entity.entity_type == envelope.entity_type
            && entity.entity_id.as_ref().is_none_or(|wanted| *wanted == envelope.entity_id)
    });
    is_of_type && is_of_entity
}

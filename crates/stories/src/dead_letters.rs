//! Reports the event log's dead letters as story problems.
//!
//! An event that a follower dead-lettered is a story step. A rejected event is not in the log, so it belongs
//! to no story.

use std::sync::Arc;

use bowline_causation::work::{StoryWorkItem, StoryWorkItemSource, WorkState};
use bowline_runtime::async_trait;
use bowline_store::{DeadLetter, DeadLetterFilter, DeadLetterOrder, EventLogStore, LetterStatus, StoreError};
use bowline_types::TenantId;
use bowline_ves::Envelope;

/// Maximum number of dead letters read per status, newest first.
const DEAD_LETTERS_MAX: usize = 10_000;

pub(crate) struct DeadLetterWorkSource(pub(crate) Arc<dyn EventLogStore>);

#[async_trait]
impl StoryWorkItemSource for DeadLetterWorkSource {
    fn concerns(&self, _: &Envelope) -> bool {
        true
    }

    async fn work(&self, tenant_id: Option<TenantId>) -> Result<Vec<StoryWorkItem>, StoreError> {
        let mut work = Vec::new();
        for status in [LetterStatus::Pending, LetterStatus::Failed] {
            let filter = DeadLetterFilter {
                tenant_id,
                status: Some(status),
                without_events: true,
                ..DeadLetterFilter::default()
            };
            work.extend(
                self.0
                    .list_dead_letters(filter, DeadLetterOrder::Newest(None), DEAD_LETTERS_MAX)
                    .await?
                    .into_iter()
                    .map(to_work_item),
            );
        }
        Ok(work)
    }
}

fn to_work_item(DeadLetter { id, letter, created_at, .. }: DeadLetter) -> StoryWorkItem {
    let message = format!("`{}` event {}: {}", letter.event_type, letter.event_id, letter.error_message);
    StoryWorkItem {
        kind: "event",
        id: id.to_string(),
        list_position: (created_at, id.uuid()),
        tenant_id: Some(letter.stream.tenant_id),
        event: letter.sequence_number.map(|_| (letter.stream, letter.event_id)),
        call_id: None,
        state: WorkState::Failed { message, fix: format!("bowline dead-letters retry {id}") },
    }
}

//! Reports the bridge's dead letters as failed work in the story of an event (its causal history).
//!
//! A write belongs to the organization whose account signed its transaction. Any other write belongs to the node.

use bowline_causation::work::{StoryWorkItem, StoryWorkItemSource, WorkState};
use bowline_causation::{CausationJournal, names};
use bowline_runtime::async_trait;
use bowline_store::StoreError;
use bowline_types::{TenantId, Timestamp};
use bowline_ves::Envelope;
use uuid::Uuid;

use super::{BridgeDeadLetter, CommittedBlock, DEAD_LETTERS_PAGE_MAX, OutboxRowKind};
use crate::service::Chain;

pub(crate) struct BridgeFailedWorkSource {
    pub(crate) chain: Chain,
    pub(crate) journal: CausationJournal,
}

#[async_trait]
impl StoryWorkItemSource for BridgeFailedWorkSource {
    fn concerns(&self, step: &Envelope) -> bool {
        step.stream.store_id == names::JOURNAL_STORE && step.event_type == names::CONTRACT_CALLED
    }

    async fn work(&self, tenant_id: Option<TenantId>) -> Result<Vec<StoryWorkItem>, StoreError> {
        let Some(on) = &self.chain.bridge.enabled else { return Ok(Vec::new()) };
        let letters = self.chain.bridge.dead_letters(None, DEAD_LETTERS_PAGE_MAX).await;
        let letters = letters.map_err(|error| StoreError::Internal(error.to_string()))?;
        let mut work = Vec::new();
        let mut height = None;
        let mut block = None;
        for letter in letters {
            if height.replace(letter.id.height) != Some(letter.id.height) {
                block = on.submitter.source.block(letter.id.height).await.map_err(StoreError::Internal)?;
            }
            work.push(self.describe(letter, block.as_ref()).await?);
        }
        work.retain(|one| tenant_id.is_none() || one.tenant_id == tenant_id);
        Ok(work)
    }
}

impl BridgeFailedWorkSource {
    async fn describe(
        &self,
        letter: BridgeDeadLetter,
        block: Option<&CommittedBlock>,
    ) -> Result<StoryWorkItem, StoreError> {
        let id = letter.id.to_string();
        let mut step = None;
        if let OutboxRowKind::Operation { transaction, .. } = letter.id.item
            && let Some(receipt) = block.and_then(|block| block.receipts.get(transaction as usize))
            && let Some(sender) = self.journal.sender_of(receipt.id.0).await?
        {
            step = self.journal.latest_for_transaction(sender, receipt.id.0).await?;
        }
        let event = step.map(|step| (step.envelope.stream, step.envelope.event_id));
        let time_ns = block.map_or(0, |block| block.block.header.header.time_ns);
        Ok(StoryWorkItem {
            kind: "bridge_write",
            list_position: (
                Timestamp::from_micros(time_ns / 1_000),
                Uuid::new_v5(&Uuid::nil(), id.as_bytes()),
            ),
            tenant_id: event.map(|(stream, _)| stream.tenant_id),
            event,
            call_id: None,
            state: WorkState::Failed {
                message: format!("{}: {}", letter.account, letter.problem),
                fix: format!("bowline chain retry {id}"),
            },
            id,
        })
    }
}

//! Recognizes the events that an EVM chain already had when its indexing began without a `start_block`.
//!
//! They match no trigger, because a new chain would otherwise fire for years of history.

use bowline_causation::chain_history_record;
use bowline_store::{StoreError, StoredEvent, shared_records};
use serde_json::Value;

use super::super::MatchingContext;
use crate::rules::EventFacts;

/// A younger event is never history, so the first minutes of a new installation lose nothing.
const AGE_SECS_MIN: i64 = 3_600;

/// The last block of a stream's history. It is read once per page, and only while old events are indexed.
#[derive(Default)]
pub(super) struct ChainHistory {
    last_block: Option<u64>,
}

impl ChainHistory {
    pub(super) async fn contains(
        &mut self,
        context: &MatchingContext,
        event: &StoredEvent,
        facts: &EventFacts,
    ) -> Result<bool, StoreError> {
        let age_secs = (event.receipt.sequenced_at.micros() / 1_000_000).saturating_sub(facts.happened_at);
        if facts.chain_id.is_none() || age_secs < AGE_SECS_MIN {
            return Ok(false);
        }
        let Some(block) = facts.get("block_number").and_then(Value::as_u64) else { return Ok(false) };
        if self.last_block.is_none() {
            let name = chain_history_record(event.envelope.stream);
            let stored = shared_records::get(&context.store.engine(), &name).await?;
            self.last_block = Some(stored.map_or(Ok(0), |block| block.parse()).map_err(StoreError::damaged)?);
        }
        Ok(self.last_block.is_some_and(|last| last > 0 && block <= last))
    }
}

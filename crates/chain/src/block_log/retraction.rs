//! Retracts the blocks that the chain has abandoned for another branch.
//!
//! Their events stay in the event log. Each event that triggers may have acted on gets a retraction, which
//! cancels its pending work. Retraction proceeds backwards, and each step ends at an earlier tip, so a node
//! that crashes midway resumes from there. This file does not choose the branch.

use std::sync::Arc;

use bowline_store::{ReadQuery, SourceCheckpointAdvance, StoredEvent};
use bowline_types::EventId;
use bowline_ves::Draft;
use serde::Deserialize;
use uuid::Uuid;

use super::events::{BLOCK, CONTRACT_EVENT, ChainEventAuthor, RETRACTED, sign};
use super::payloads::parse_payload;
use super::{BlockLog, BlockLogError, ChainLogTip, PAGE_BYTES, sign_blocking};
use crate::model::Height;
use crate::state::BlockLogPosition;

/// The UUID namespace of retraction IDs.
const NAMESPACE: Uuid = Uuid::from_u128(0x626f_776c_696e_6500_8000_6368_6169_6e31);

/// A step stops adding blocks at this many events or payload bytes. A block is always retracted whole.
const STEP_EVENTS: usize = 2_000;
const STEP_BYTES: usize = 32 << 20;

/// Maximum number of events per read.
const PAGE_EVENTS: usize = 1_000;

impl BlockLog {
    /// Retracts every block above `height` and returns the new tip.
    pub(super) async fn retract_blocks_above(
        &self,
        after: ChainLogTip,
        height: Height,
    ) -> Result<ChainLogTip, BlockLogError> {
        let mut tip = after;
        while tip.height > height {
            tip = self.retract_batch(tip, height).await?;
        }
        Ok(tip)
    }

    /// Retracts one batch of blocks, going no lower than `height`.
    async fn retract_batch(&self, tip: ChainLogTip, height: Height) -> Result<ChainLogTip, BlockLogError> {
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut goal = tip;
        while goal.height > height && events.len() < STEP_EVENTS && bytes < STEP_BYTES {
            let missing =
                || BlockLogError::Damaged { height: goal.height, problem: "it is missing".to_owned() };
            let block = self.read(goal.height, None).await?.ok_or_else(missing)?;
            let reported = self.trigger_visible_events(block.position).await?;
            bytes += reported.iter().map(|event| event.envelope.payload.text().len()).sum::<usize>();
            events.extend(reported.into_iter().rev());
            goal = ChainLogTip { height: goal.height - 1, hash: block.header.header.previous, ..goal };
        }
        let (author, keys_epoch) = self.author().await?;
        let key = Arc::clone(&self.key);
        let retractions =
            sign_blocking(move || sign(events.iter().map(|event| author.retraction(event)).collect(), &key))
                .await?;
        let generation = tip.generation + 1;
        let advance = SourceCheckpointAdvance {
            generation,
            delete_above: Some(goal.height),
            blocks: vec![(goal.height, goal.hash, retractions.len() as u64)],
            ..self.empty_advance(Some(tip))
        };
        self.write(advance, retractions, keys_epoch).await?;
        Ok(ChainLogTip { generation, ..goal })
    }

    /// The events of a block that triggers may have acted on, in order: its contract events, then the block
    /// event.
    async fn trigger_visible_events(
        &self,
        place: BlockLogPosition,
    ) -> Result<Vec<StoredEvent>, BlockLogError> {
        let mut reported = Vec::new();
        for (event_type, from) in [(CONTRACT_EVENT, place.first), (BLOCK, place.last)] {
            let mut query = ReadQuery {
                to: Some(place.last),
                bytes_max: PAGE_BYTES,
                event_type: Some(event_type.to_owned()),
                ..ReadQuery::from(self.stream, from, PAGE_EVENTS)
            };
            loop {
                let page = self.store.read(query.clone()).await?;
                let own =
                    page.events.into_iter().filter(|event| event.envelope.source_agent_id == self.agent);
                reported.extend(own.filter(has_occurrence));
                match page.next {
                    Some(next) => query.from = next,
                    None => break,
                }
            }
        }
        Ok(reported)
    }
}

impl ChainEventAuthor {
    /// Builds the retraction of an event. The original payload is copied as text, because parsing it might
    /// change numbers that a contract wrote.
    fn retraction(&self, event: &StoredEvent) -> Draft {
        let envelope = &event.envelope;
        let members = envelope.payload.text().trim_start_matches('{');
        Draft {
            stream: self.stream,
            event_id: EventId::new(Uuid::new_v5(&NAMESPACE, envelope.event_id.as_bytes())),
            source_agent_id: self.agent,
            agent_key_id: self.key_id,
            entity_type: envelope.entity_type.clone(),
            entity_id: envelope.entity_id.clone(),
            event_type: RETRACTED.to_owned(),
            created_at: envelope.created_at.clone(),
            payload: format!("{{\"retracts\":\"{}\",{members}", envelope.event_id).into(),
            command_id: None,
            base_version: None,
        }
    }
}

/// Whether triggers could have processed an event. They can't process events from previous builds, which have
/// no occurrence.
fn has_occurrence(event: &StoredEvent) -> bool {
    #[derive(Deserialize)]
    struct OccurrenceField {
        occurrence: Uuid,
    }
    parse_payload::<OccurrenceField>(event).is_ok_and(|field| !field.occurrence.is_nil())
}

//! Reassembles blocks from a chain's events, for readers that scan the whole event log.
//!
//! The events must be supplied in order, starting from the first one or from the start of a block. This file
//! does not check that consecutive blocks link to each other.

use std::mem;

use bowline_store::StoredEvent;

use super::events::{BLOCK, BLOCK_ENTITY, GENESIS, RETRACTED, SNAPSHOT, TRANSACTIONS};
use super::{ChainOrigin, StoredBlock, append_transactions_chunk, parse_origin, parse_stored_block};
use crate::model::Height;

/// The item that an event completes.
#[derive(Debug)]
pub(crate) enum AssembledChainItem {
    /// The chain's first event.
    Beginning(ChainOrigin),
    /// A complete block.
    Block(Box<StoredBlock>),
    /// The block at this height, which was the chain's last, has been retracted.
    Retraction(Height),
}

/// Accumulates the events of the block that is being read.
#[derive(Debug, Default)]
pub(crate) struct BlockAssembler {
    body: Vec<u8>,
}

impl BlockAssembler {
    /// Consumes the next event; returns `None` if it completes no item.
    ///
    /// # Errors
    /// The event is damaged.
    pub(crate) fn push_event(&mut self, event: &StoredEvent) -> Result<Option<AssembledChainItem>, String> {
        match event.envelope.event_type.as_str() {
            TRANSACTIONS => append_transactions_chunk(&mut self.body, event).map(|()| None),
            BLOCK => parse_stored_block(event, mem::take(&mut self.body))
                .map(|block| Some(AssembledChainItem::Block(Box::new(block)))),
            GENESIS | SNAPSHOT => {
                parse_origin(event).map(|beginning| Some(AssembledChainItem::Beginning(beginning)))
            }
            RETRACTED if event.envelope.entity_type == BLOCK_ENTITY => {
                let height = event.envelope.entity_id.parse::<Height>();
                height
                    .map(|height| Some(AssembledChainItem::Retraction(height)))
                    .map_err(|_| "it does not reference a block".to_owned())
            }
            _ => Ok(None),
        }
    }
}

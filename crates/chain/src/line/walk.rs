//! Reassembles blocks from a chain's events, for readers of the whole line.
//!
//! It needs the events in their order, from the first one or from the beginning of a block. This file refuses to judge whether one block
//! follows on another.

use std::mem;

use bowline_store::StoredEvent;

use super::events::{BLOCK, BLOCK_ENTITY, GENESIS, RETRACTED, SNAPSHOT, TRANSACTIONS};
use super::{Beginning, StoredBlock, add_part, beginning, stored};
use crate::model::Height;

/// The item that an event completes.
#[derive(Debug)]
pub(crate) enum Told {
    /// The chain's first event.
    Beginning(Beginning),
    /// A whole block.
    Block(Box<StoredBlock>),
    /// The chain has left the block of this height, which was its last one.
    TakenBack(Height),
}

/// A reader's place within a block.
#[derive(Debug, Default)]
pub(crate) struct Walk {
    body: Vec<u8>,
}

impl Walk {
    /// Takes the next event; none if it completes nothing.
    ///
    /// # Errors
    /// The event is not what was written.
    pub(crate) fn take(&mut self, event: &StoredEvent) -> Result<Option<Told>, String> {
        match event.envelope.event_type.as_str() {
            TRANSACTIONS => add_part(&mut self.body, event).map(|()| None),
            BLOCK => stored(event, mem::take(&mut self.body)).map(|block| Some(Told::Block(Box::new(block)))),
            GENESIS | SNAPSHOT => beginning(event).map(|beginning| Some(Told::Beginning(beginning))),
            RETRACTED if event.envelope.entity_type == BLOCK_ENTITY => {
                let height = event.envelope.entity_id.parse::<Height>();
                height
                    .map(|height| Some(Told::TakenBack(height)))
                    .map_err(|_| "it does not reference a block".to_owned())
            }
            _ => Ok(None),
        }
    }
}

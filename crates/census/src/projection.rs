//! Turns pages of events into counts by event type.
//!
//! A page's counts and the cursor commit together, so no event is counted twice (invariant 5 in
//! `ARCHITECTURE.md`).

use std::collections::BTreeMap;

use bowline_projection::{Projection, ProjectionEffects, ProjectionError, ProjectionKind, effects};
use bowline_runtime::async_trait;
use bowline_store::StoredEvent;
use bowline_types::StreamId;

use crate::tables::{self, EventTypeCount};

/// The name of the census's cursors and lease.
pub const FOLLOWER: &str = "census";

/// Counts events by type.
#[derive(Debug, Clone, Copy, Default)]
pub struct CensusProjection;

#[async_trait]
impl Projection for CensusProjection {
    fn name(&self) -> &'static str {
        FOLLOWER
    }

    fn kind(&self) -> ProjectionKind {
        ProjectionKind::Rebuildable(|| effects(|tx| Box::pin(tables::clear(tx))))
    }

    async fn project(
        &mut self,
        stream: StreamId,
        events: &[StoredEvent],
    ) -> Result<ProjectionEffects, ProjectionError> {
        let counts = count(events);
        Ok(effects(move |tx| Box::pin(async move { tables::add(tx, stream, &counts).await })))
    }
}

/// Counts a page's events by type. `events` must be in sequence order.
fn count(events: &[StoredEvent]) -> Vec<EventTypeCount> {
    let mut counts: BTreeMap<&str, EventTypeCount> = BTreeMap::new();
    for event in events {
        let event_type = event.envelope.event_type.as_str();
        let number = event.receipt.sequence_number;
        let counted = counts.entry(event_type).or_insert_with(|| EventTypeCount {
            event_type: event_type.to_owned(),
            events: 0,
            first: number,
            last: number,
        });
        counted.events += 1;
        counted.last = number;
    }
    counts.into_values().collect()
}

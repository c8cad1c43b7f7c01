//! A reader's search for the next batch of a consumer: it waits until there is an event that no other reader has, then takes
//! the batch.
//!
//! Waiting holds no lease, so a reader that goes while it waits holds up no other one. A wake-up may be lost, so the consumer's
//! row is also read again each second.

use std::time::Duration;

use bowline_store::{ReadQuery, StoreError, StoredEvent};
use bowline_types::Timestamp;
use metrics::counter;
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

use crate::metrics::{BATCHES, EVENTS};
use crate::tables::{self, Claim, ConsumerRecord, Passage};
use crate::{ConsumerError, Consumers};

/// Time after which a waiting reader looks again: another process may have given a batch back.
const POLL: Duration = Duration::from_secs(1);

/// Events behind the cursor of which none passes the filters, from which on the cursor moves also while a reader waits.
const PASSED_MIN: u64 = 10_000;

/// The bounds of a batch.
#[derive(Debug, Clone, Copy)]
pub struct BatchLimits {
    /// Events at most.
    pub events_max: usize,
    /// Bytes of payload; the event that exceeds them is the last one.
    pub bytes_max: usize,
    /// Seconds until another reader may take the batch over.
    pub lease_secs: u64,
}

/// A batch that this reader has.
#[derive(Debug)]
pub struct Batch {
    /// The token that its acknowledgements name.
    pub token: Uuid,
    /// Its events, ascending; at least one.
    pub events: Vec<StoredEvent>,
    /// The number of its last event.
    pub last: u64,
    /// How often its first event was delivered without an acknowledgement, this time included.
    pub deliveries: u32,
    /// The time from which on another reader may take it over.
    pub until: Timestamp,
}

/// The search of one reader.
#[derive(Debug)]
pub struct Search {
    consumers: Consumers,
    record: ConsumerRecord,
    /// No event between the cursor and this number passes the filters.
    passed: u64,
    grown: watch::Receiver<u64>,
    freed: watch::Receiver<()>,
}

impl Search {
    pub(crate) fn new(consumers: Consumers, record: ConsumerRecord) -> Self {
        let grown = consumers.store().tail().watch(record.selection.stream);
        let freed = consumers.freed(&record.key);
        Self { consumers, passed: record.acknowledged, record, grown, freed }
    }

    /// The consumer as it was read last.
    pub fn record(&self) -> &ConsumerRecord {
        &self.record
    }

    /// Waits until there is an event to take; `false` if there is none at `deadline`, or the node stops.
    ///
    /// # Errors
    /// [`ConsumerError::Absent`] if the consumer was deleted meanwhile, or the store's.
    pub async fn wait(&mut self, deadline: Instant) -> Result<bool, ConsumerError> {
        loop {
            // Marked as seen before the reads, so that a change after them wakes this reader.
            self.grown.borrow_and_update();
            self.freed.borrow_and_update();
            self.read_again().await?;
            if !self.record.is_held() && self.has_event().await? {
                return Ok(true);
            }
            let goes_on = self.pause(deadline).await;
            if !goes_on || self.passed.saturating_sub(self.record.acknowledged) >= PASSED_MIN {
                self.pass().await?;
            }
            if !goes_on {
                return Ok(false);
            }
        }
    }

    /// Takes the batch that [`Self::wait`] found; none if another reader was faster.
    ///
    /// # Errors
    /// The store's.
    pub async fn take(&mut self, limits: BatchLimits) -> Result<Option<Batch>, StoreError> {
        let events = self.next_events(limits.events_max, limits.bytes_max).await?;
        let Some(last) = events.last().map(|event| event.receipt.sequence_number) else { return Ok(None) };
        let token = Uuid::new_v4();
        let claim = Claim {
            key: self.record.key.clone(),
            created_at: self.record.created_at,
            acknowledged: self.record.acknowledged,
            last,
            token,
            lease_secs: limits.lease_secs,
            now: self.consumers.now(),
        };
        let Some(claimed) = tables::claim(&self.consumers.store().engine(), claim).await? else {
            return Ok(None);
        };
        let delivered = if claimed.deliveries > 1 { "again" } else { "first" };
        counter!(BATCHES, "delivered" => delivered).increment(1);
        counter!(EVENTS).increment(events.len() as u64);
        Ok(Some(Batch { token, events, last, deliveries: claimed.deliveries, until: claimed.until }))
    }

    /// The consumer as it is now. A later one of the same name is another consumer, which the reader may have no right to.
    async fn read_again(&mut self) -> Result<(), ConsumerError> {
        let record = self.consumers.find(&self.record.key).await?;
        if record.created_at != self.record.created_at {
            return Err(ConsumerError::Absent { name: record.key.name });
        }
        if record.acknowledged != self.record.acknowledged {
            self.passed = record.acknowledged;
        }
        self.record = record;
        Ok(())
    }

    /// Whether an event behind the cursor passes the filters.
    async fn has_event(&mut self) -> Result<bool, StoreError> {
        let ConsumerRecord { selection, head, .. } = &self.record;
        if *head <= self.passed {
            return Ok(false);
        }
        if selection.is_everything() {
            return Ok(true);
        }
        let mut first = None;
        for query in selection.queries(self.passed + 1, *head, 1) {
            // Only the event's number is kept, since an event may be large and many readers search at a time.
            let to = first.map_or(*head, |first: u64| first - 1);
            let page = self.consumers.store().read(ReadQuery { to: Some(to), ..query }).await?;
            first = page.events.first().map(|event| event.receipt.sequence_number).or(first);
        }
        // Every event up to the head was there when the head was read.
        self.passed = first.map_or(*head, |first| first - 1);
        Ok(first.is_some())
    }

    /// The first selected events after those that were skipped, up to the head that was read last. So all types are
    /// read up to the same event, even while others are appended. Events that do not fit into the batch are dropped
    /// before the next type is read.
    async fn next_events(&self, events_max: usize, bytes_max: usize) -> Result<Vec<StoredEvent>, StoreError> {
        let ConsumerRecord { selection, head, .. } = &self.record;
        // From `end` on events of some type are missing.
        let (mut events, mut end) = (Vec::new(), head.saturating_add(1));
        for query in selection.queries(self.passed + 1, *head, events_max) {
            let query = ReadQuery { to: Some(end.saturating_sub(1)), bytes_max, ..query };
            let page = self.consumers.store().read(query).await?;
            end = page.next.map_or(end, |next| next.min(end));
            events.extend(page.events);
            events.retain(|event: &StoredEvent| event.receipt.sequence_number < end);
            events.sort_unstable_by_key(|event| event.receipt.sequence_number);
            let fitting = fitting(&events, events_max, bytes_max);
            end = events.get(fitting).map_or(end, |left_out| left_out.receipt.sequence_number);
            events.truncate(fitting);
        }
        Ok(events)
    }

    /// Waits for a change; `false` if there is no time left.
    async fn pause(&mut self, deadline: Instant) -> bool {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() || self.consumers.stopping().has_begun() {
            return false;
        }
        tokio::select! {
            () = self.consumers.stopping().begun() => return false,
            _ = self.grown.changed() => {}
            _ = self.freed.changed() => {}
            () = tokio::time::sleep(left.min(POLL)) => {}
        }
        true
    }

    /// Moves the cursor over events that don't pass the filters, so that they are not looked through again and count for no
    /// lag.
    async fn pass(&mut self) -> Result<(), StoreError> {
        let ConsumerRecord { key, created_at, acknowledged, .. } = &self.record;
        if self.passed > *acknowledged {
            let passage = Passage {
                key: key.clone(),
                created_at: *created_at,
                from: *acknowledged,
                to: self.passed,
                now: self.consumers.now(),
            };
            tables::pass(&self.consumers.store().engine(), passage).await?;
        }
        Ok(())
    }
}

/// How many of the events fit into a batch; the one that exceeds the bytes is the last.
fn fitting(events: &[StoredEvent], events_max: usize, bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |event: &&StoredEvent| {
        let fits = bytes <= bytes_max;
        bytes += event.envelope.payload.text().len();
        fits
    };
    events.iter().take(events_max).take_while(fits).count()
}

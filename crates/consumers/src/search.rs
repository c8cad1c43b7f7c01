//! Finds a consumer's next batch: waits for an event that no other reader has leased, then leases the batch.
//!
//! A waiting reader holds no lease, so it blocks no other reader if it disconnects. Notifications can be
//! lost, so the consumer's row is also polled every second.

use std::time::Duration;

use bowline_store::{ReadQuery, StoreError, StoredEvent};
use bowline_types::Timestamp;
use metrics::counter;
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

use crate::metrics::{BATCHES, EVENTS};
use crate::tables::{self, BatchLeaseRequest, ConsumerRecord, CursorSkip};
use crate::{ConsumerError, ConsumerService};

/// How often a waiting reader polls, because another process may have released a batch.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The number of filtered-out events after which the cursor advances even while a reader is still waiting.
const SKIPPED_EVENTS_MIN: u64 = 10_000;

/// The limits of a batch.
#[derive(Debug, Clone, Copy)]
pub struct BatchLimits {
    /// The maximum number of events.
    pub events_max: usize,
    /// The payload limit in bytes. The event that exceeds it is the last one included.
    pub bytes_max: usize,
    /// Seconds until another reader may take the batch over.
    pub lease_secs: u64,
}

/// A batch leased by this reader.
#[derive(Debug)]
pub struct LeasedBatch {
    /// The token that acknowledgements must present.
    pub token: Uuid,
    /// The events in sequence order. Never empty.
    pub events: Vec<StoredEvent>,
    /// The sequence number of the last event.
    pub last: u64,
    /// The number of unacknowledged deliveries of the first event, including this one.
    pub deliveries: u32,
    /// When the lease expires and another reader may take over the batch.
    pub expires_at: Timestamp,
}

/// One reader's search for the next batch.
#[derive(Debug)]
pub struct BatchSearch {
    consumers: ConsumerService,
    record: ConsumerRecord,
    /// No event between the cursor and this sequence number matches the filters.
    skipped_through: u64,
    grown: watch::Receiver<u64>,
    released: watch::Receiver<()>,
}

impl BatchSearch {
    pub(crate) fn new(consumers: ConsumerService, record: ConsumerRecord) -> Self {
        let grown = consumers.store().tail().watch(record.selection.stream);
        let freed = consumers.watch_release(&record.key);
        Self { consumers, skipped_through: record.acknowledged, record, grown, released: freed }
    }

    /// Returns the most recently read state of the consumer.
    pub fn record(&self) -> &ConsumerRecord {
        &self.record
    }

    /// Waits until an event is available. Returns `false` if there is none by `deadline` or the node shuts
    /// down.
    ///
    /// # Errors
    /// Returns [`ConsumerError::Absent`] if the consumer was deleted in the meantime, or a store error.
    pub async fn wait(&mut self, deadline: Instant) -> Result<bool, ConsumerError> {
        loop {
            // Mark the notifications as seen before the reads, so that a change after the reads wakes this
            // reader.
            self.grown.borrow_and_update();
            self.released.borrow_and_update();
            self.reload().await?;
            if !self.record.is_leased() && self.has_event().await? {
                return Ok(true);
            }
            let goes_on = self.wait_for_change(deadline).await;
            if !goes_on || self.skipped_through.saturating_sub(self.record.acknowledged) >= SKIPPED_EVENTS_MIN
            {
                self.skip_filtered_events().await?;
            }
            if !goes_on {
                return Ok(false);
            }
        }
    }

    /// Leases the batch that [`Self::wait`] found. Returns `None` if another reader leased it first.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn lease_batch(&mut self, limits: BatchLimits) -> Result<Option<LeasedBatch>, StoreError> {
        let events = self.next_events(limits.events_max, limits.bytes_max).await?;
        let Some(last) = events.last().map(|event| event.receipt.sequence_number) else { return Ok(None) };
        let token = Uuid::new_v4();
        let claim = BatchLeaseRequest {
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
        Ok(Some(LeasedBatch {
            token,
            events,
            last,
            deliveries: claimed.deliveries,
            expires_at: claimed.expires_at,
        }))
    }

    /// Reloads the consumer. One that was recreated under the same name counts as absent, because the reader
    /// may not be authorized for it.
    async fn reload(&mut self) -> Result<(), ConsumerError> {
        let record = self.consumers.find(&self.record.key).await?;
        if record.created_at != self.record.created_at {
            return Err(ConsumerError::Absent { name: record.key.name });
        }
        if record.acknowledged != self.record.acknowledged {
            self.skipped_through = record.acknowledged;
        }
        self.record = record;
        Ok(())
    }

    /// Returns whether any event after the cursor matches the filters.
    async fn has_event(&mut self) -> Result<bool, StoreError> {
        let ConsumerRecord { selection, head, .. } = &self.record;
        if *head <= self.skipped_through {
            return Ok(false);
        }
        if selection.is_unfiltered() {
            return Ok(true);
        }
        let mut first = None;
        for query in selection.queries(self.skipped_through + 1, *head, 1) {
            // Only the sequence number is kept, because events can be large and many readers search
            // concurrently.
            let to = first.map_or(*head, |first: u64| first - 1);
            let page = self.consumers.store().read(ReadQuery { to: Some(to), ..query }).await?;
            first = page.events.first().map(|event| event.receipt.sequence_number).or(first);
        }
        // Every event up to the head already existed when the head was read.
        self.skipped_through = first.map_or(*head, |first| first - 1);
        Ok(first.is_some())
    }

    /// Reads the first matching events after the skipped ones, up to the most recently read head. All types
    /// are therefore read up to the same event, even during concurrent appends. Events that do not fit into
    /// the batch are dropped before the next type is read.
    async fn next_events(&self, events_max: usize, bytes_max: usize) -> Result<Vec<StoredEvent>, StoreError> {
        let ConsumerRecord { selection, head, .. } = &self.record;
        // At and after `end`, events of at least one type have not been read.
        let mut events = Vec::new();
        let mut end = head.saturating_add(1);
        for query in selection.queries(self.skipped_through + 1, *head, events_max) {
            let query = ReadQuery { to: Some(end.saturating_sub(1)), bytes_max, ..query };
            let page = self.consumers.store().read(query).await?;
            end = page.next.map_or(end, |next| next.min(end));
            events.extend(page.events);
            events.retain(|event: &StoredEvent| event.receipt.sequence_number < end);
            events.sort_unstable_by_key(|event| event.receipt.sequence_number);
            let fitting = count_fitting(&events, events_max, bytes_max);
            end = events.get(fitting).map_or(end, |left_out| left_out.receipt.sequence_number);
            events.truncate(fitting);
        }
        Ok(events)
    }

    /// Waits for a change. Returns `false` if the deadline has passed or the node is shutting down.
    async fn wait_for_change(&mut self, deadline: Instant) -> bool {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() || self.consumers.stopping().has_begun() {
            return false;
        }
        tokio::select! {
            () = self.consumers.stopping().begun() => return false,
            _ = self.grown.changed() => {}
            _ = self.released.changed() => {}
            () = tokio::time::sleep(left.min(POLL_INTERVAL)) => {}
        }
        true
    }

    /// Advances the cursor past events that do not match the filters, so that they are not scanned again or
    /// counted as lag.
    async fn skip_filtered_events(&mut self) -> Result<(), StoreError> {
        let ConsumerRecord { key, created_at, acknowledged, .. } = &self.record;
        if self.skipped_through > *acknowledged {
            let skip = CursorSkip {
                key: key.clone(),
                created_at: *created_at,
                from: *acknowledged,
                to: self.skipped_through,
                now: self.consumers.now(),
            };
            tables::skip_filtered_events(&self.consumers.store().engine(), skip).await?;
        }
        Ok(())
    }
}

/// Returns how many events fit into a batch. The event that exceeds `bytes_max` is the last one included.
fn count_fitting(events: &[StoredEvent], events_max: usize, bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |event: &&StoredEvent| {
        let fits = bytes <= bytes_max;
        bytes += event.envelope.payload.text().len();
        fits
    };
    events.iter().take(events_max).take_while(fits).count()
}

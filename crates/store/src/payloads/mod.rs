//! Prunes the payloads of old chain events, whose content is still available from the chain.
//!
//! An event stays in the event log permanently with its sequence number, hashes, signature, receipt and leaf,
//! so every commitment and proof remains valid without the payload. Payloads are removed oldest first, so the
//! remaining ones all follow a single sequence number. A removed payload is stored as the empty string, which
//! is never valid JSON. Only `erasures` removes an organization's payloads.

pub(crate) mod postgres;
pub(crate) mod sqlite;

use std::fmt::Debug;

use bowline_runtime::async_trait;
use bowline_types::{StreamId, Timestamp, public_tenant};
use bowline_ves::Payload;

use crate::{CursorRecord, StoreError};

/// A summary of a stream's payloads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PayloadFacts {
    /// The last sequence number whose payload was removed, or 0 if none was.
    pub removed_through: u64,
    /// When the oldest event that still has its payload was sequenced.
    pub oldest_at: Option<Timestamp>,
    /// The total size of the payloads in bytes, estimated from a sample of 500 if there are more.
    pub estimated_bytes: u64,
}

/// The payloads of a stream that may be removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PrunablePayloads {
    /// The last sequence number whose payload was removed, or 0 if none was.
    pub removed_through: u64,
    /// The last sequence number whose payload may be removed.
    pub through: u64,
    /// The follower that is delaying removal, because it has not yet read an event that is old enough.
    pub blocked_by: Option<CursorRecord>,
}

/// A range of a stream's events, with limits on how much of it one call processes.
#[derive(Debug, Clone, Copy)]
pub struct PayloadRange {
    /// The stream.
    pub stream: StreamId,
    /// The sequence number before the first event.
    pub after: u64,
    /// The sequence number of the last event.
    pub through: u64,
    /// The maximum number of events per call.
    pub events_max: usize,
    /// The limit on payload bytes per call. The event that exceeds it is the last one processed.
    pub bytes_max: u64,
}

/// Totals for the part of a range that one call processed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PayloadTotals {
    /// Events with a payload.
    pub events: u64,
    /// Bytes of these payloads.
    pub bytes: u64,
    /// The last sequence number processed, or the end of the range if nothing remains.
    pub last: u64,
}

/// Storage operations for pruning payloads.
#[async_trait]
pub trait PayloadStore: Debug + Send + Sync + 'static {
    /// Summarizes a stream's payloads.
    async fn payload_facts(&self, stream: StreamId) -> Result<PayloadFacts, StoreError>;

    /// The last sequence number of the stream whose payload was removed, or 0 if none was.
    async fn payloads_removed_through(&self, stream: StreamId) -> Result<u64, StoreError>;

    /// Determines which payloads may be removed. Their events must have been sequenced before `before`, read
    /// by every follower that has a cursor in the stream, and covered by a commitment if the stream has any.
    async fn prunable_payloads(
        &self,
        stream: StreamId,
        before: Timestamp,
    ) -> Result<PrunablePayloads, StoreError>;

    /// Counts the payloads in the first part of a range, up to the range's limits.
    async fn sum_payloads(&self, range: PayloadRange) -> Result<PayloadTotals, StoreError>;

    /// Removes the payloads in the first part of a range, in one transaction, and returns the totals removed.
    /// Payloads that are already removed are skipped, so the call can be repeated.
    ///
    /// # Errors
    /// [`StoreError::Internal`] if the stream belongs to an organization.
    async fn remove_payloads(&self, range: PayloadRange) -> Result<PayloadTotals, StoreError>;
}

/// The number of payloads sampled to estimate the total size.
const SAMPLES: u64 = 500;

/// The stored text of an erased payload. It is neither JSON nor empty, so that a truncated column is still
/// detected as damage.
pub(crate) const ERASED: &str = "~";

/// Interprets a stored payload. An empty payload in an organization's event indicates tampering, so it is not
/// treated as removed.
pub(crate) fn stored_payload(text: Box<str>, is_plain: bool, stream: StreamId) -> Payload {
    if &*text == ERASED && stream.tenant_id != public_tenant() {
        return if is_plain { Payload::Removed } else { Payload::Encrypted(Box::default()) };
    }
    match is_plain {
        true if text.is_empty() && stream.tenant_id == public_tenant() => Payload::Removed,
        true => Payload::Plain(text),
        false => Payload::Encrypted(text),
    }
}

/// Rejects an event whose payload is not JSON. Followers would otherwise see an event without fields and move past it.
pub(crate) fn check_payload(event: &crate::StoredEvent) -> Result<(), String> {
    match &event.envelope.payload {
        Payload::Plain(text) if !crate::is_json(text) => Err(format!(
            "the payload of event {} in stream {} is not JSON",
            event.receipt.sequence_number, event.envelope.stream
        )),
        Payload::Plain(_) | Payload::Encrypted(_) | Payload::Removed => Ok(()),
    }
}

fn check_stream(stream: StreamId) -> Result<(), StoreError> {
    match stream.tenant_id == public_tenant() {
        true => Ok(()),
        false => Err(StoreError::Internal(format!(
            "stream {stream} is not a chain stream, so its payloads cannot be removed"
        ))),
    }
}

/// The sequence numbers to sample for a size estimate: all of them, or an evenly spaced subset.
fn sample_sequence_numbers(removed: u64, head: u64) -> Vec<u64> {
    let kept = head.saturating_sub(removed);
    let step = kept.div_ceil(SAMPLES).max(1);
    (removed + 1..=head).step_by(usize::try_from(step).unwrap_or(usize::MAX)).collect()
}

/// Extrapolates the total payload size from `sampled` payloads that add up to `bytes`.
fn estimate_total_bytes(bytes: u64, sampled: usize, removed: u64, head: u64) -> u64 {
    let kept = head.saturating_sub(removed);
    let all = u128::from(bytes) * u128::from(kept) / (sampled as u128).max(1);
    u64::try_from(all).unwrap_or(u64::MAX)
}

/// Computes how far payloads may be removed. The limit is the lowest of the last event that is old
/// enough, the last committed event and the cursors of the followers.
fn prunable_range(removed: u64, old: u64, committed: u64, lowest: Option<CursorRecord>) -> PrunablePayloads {
    let covered = if committed == 0 { old } else { old.min(committed) };
    let held_by = lowest.filter(|cursor| cursor.sequence_number < covered);
    let through = held_by.as_ref().map_or(covered, |cursor| cursor.sequence_number);
    PrunablePayloads { removed_through: removed, through, blocked_by: held_by }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_is_exact_when_every_payload_is_sampled() {
        assert_eq!(sample_sequence_numbers(0, 0), [0_u64; 0]);
        assert_eq!((sample_sequence_numbers(3, 6), estimate_total_bytes(70, 3, 3, 6)), (vec![4, 5, 6], 70));
        let many = sample_sequence_numbers(10, 1_000_010);
        assert!(many.len() as u64 <= SAMPLES && many[0] == 11 && many[1] == 2_011);
        assert_eq!(estimate_total_bytes(many.len() as u64 * 7, many.len(), 10, 1_000_010), 7_000_000);
    }
}

//! Payloads of chains' events, which may be removed when they are old: the chain still has their content.
//!
//! An event stays on the line for ever with its number, hashes, signature, receipt and leaf, so every commitment and proof
//! holds without its payload. Payloads go from the oldest event on, so those that are left begin behind one number. An empty
//! text, which no JSON text is, stands for a removed payload. Only `erasures` removes an organization's payloads.

pub(crate) mod postgres;
pub(crate) mod sqlite;

use std::fmt::Debug;

use async_trait::async_trait;
use bowline_types::{StreamId, Timestamp, public_tenant};
use bowline_ves::Payload;

use crate::{CursorRecord, StoreError};

/// The payloads of a stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PayloadFacts {
    /// The last number whose payload was removed; 0 if all are there.
    pub removed: u64,
    /// When the oldest event with its payload was sequenced.
    pub oldest_at: Option<Timestamp>,
    /// Bytes of all payloads, estimated from 500 of them if there are more.
    pub bytes_about: u64,
}

/// The payloads of a stream that may be removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PayloadsDue {
    /// The last number whose payload was removed; 0 if all are there.
    pub removed: u64,
    /// The last number whose payload may be removed.
    pub through: u64,
    /// The follower that has not read an event whose payload is old enough.
    pub held_by: Option<CursorRecord>,
}

/// Events of a stream, and how many of them one call takes.
#[derive(Debug, Clone, Copy)]
pub struct PayloadRange {
    /// The stream.
    pub stream: StreamId,
    /// The number before the first event.
    pub after: u64,
    /// The last number.
    pub through: u64,
    /// Events at most.
    pub events_max: usize,
    /// Bytes of payloads; the event that exceeds it is the last.
    pub bytes_max: u64,
}

/// The payloads of a part of a range.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PayloadSum {
    /// Events with a payload.
    pub events: u64,
    /// Bytes of these payloads.
    pub bytes: u64,
    /// The last number of the part; that of the range if nothing is left of it.
    pub last: u64,
}

/// Where payloads may be removed.
#[async_trait]
pub trait PayloadStore: Debug + Send + Sync + 'static {
    /// The payloads of a stream.
    async fn payload_facts(&self, stream: StreamId) -> Result<PayloadFacts, StoreError>;

    /// The last number of a stream whose payload was removed; 0 if all are there.
    async fn payloads_removed(&self, stream: StreamId) -> Result<u64, StoreError>;

    /// The payloads of events that were sequenced before a moment, that every follower with a cursor in the stream has read,
    /// and that a commitment covers, if the stream has commitments.
    async fn payloads_due(&self, stream: StreamId, before: Timestamp) -> Result<PayloadsDue, StoreError>;

    /// Counts the payloads of a range, a part at a time.
    async fn sum_payloads(&self, range: PayloadRange) -> Result<PayloadSum, StoreError>;

    /// Removes the payloads of a range, a part at a time, each in one transaction; returns what went. A payload that is
    /// removed already is passed over, so a call may be repeated.
    ///
    /// # Errors
    /// [`StoreError::Internal`] if the stream is an organization's.
    async fn remove_payloads(&self, range: PayloadRange) -> Result<PayloadSum, StoreError>;
}

/// Payloads from which the size of all is estimated.
const SAMPLES: u64 = 500;

/// The text of an erased payload. It is neither JSON nor empty, so that a truncated column remains a fault.
pub(crate) const ERASED: &str = "~";

/// A stored payload. An organization's event without its text was tampered with, and stays what it is.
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

/// The numbers of a stream whose payloads are looked at for an estimate: all, or some at equal distances.
fn samples(removed: u64, head: u64) -> Vec<u64> {
    let kept = head.saturating_sub(removed);
    let step = kept.div_ceil(SAMPLES).max(1);
    (removed + 1..=head).step_by(usize::try_from(step).unwrap_or(usize::MAX)).collect()
}

/// The bytes of all payloads, if `sampled` of them have that many.
fn estimate(bytes: u64, sampled: usize, (removed, head): (u64, u64)) -> u64 {
    let kept = head.saturating_sub(removed);
    let all = u128::from(bytes) * u128::from(kept) / (sampled as u128).max(1);
    u64::try_from(all).unwrap_or(u64::MAX)
}

/// How far payloads may be removed: not beyond the last old event, the last commitment, or any follower.
fn due(removed: u64, old: u64, committed: u64, lowest: Option<CursorRecord>) -> PayloadsDue {
    let covered = if committed == 0 { old } else { old.min(committed) };
    let held_by = lowest.filter(|cursor| cursor.sequence_number < covered);
    let through = held_by.as_ref().map_or(covered, |cursor| cursor.sequence_number);
    PayloadsDue { removed, through, held_by }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_is_exact_while_all_are_looked_at() {
        assert_eq!(samples(0, 0), [0_u64; 0]);
        assert_eq!((samples(3, 6), estimate(70, 3, (3, 6))), (vec![4, 5, 6], 70));
        let many = samples(10, 1_000_010);
        assert!(many.len() as u64 <= SAMPLES && many[0] == 11 && many[1] == 2_011);
        assert_eq!(estimate(many.len() as u64 * 7, many.len(), (10, 1_000_010)), 7_000_000);
    }
}

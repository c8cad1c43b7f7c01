//! Terms: ranges of signature timestamps that make the network itself fence off a previous sequencer.
//!
//! The network accepts a key's timestamps only in increasing order. A term starts with a takeover transaction at a
//! multiple of `TERM_SPAN`, and its later signatures count up by one instead of following the clock. Once a takeover
//! with a higher timestamp has executed, everything that a stalled process has signed or will sign in its own term is
//! invalid. This module does no I/O.

use super::row::OutboxRowKind;

/// Timestamps per term. All nodes must agree on this number.
const TERM_SPAN: u64 = 1 << 20;

/// How far a takeover's timestamp is ahead of the clock, in microseconds. Signatures that an earlier release
/// left pending have the clock as their timestamp, so this margin invalidates them too.
const CLOCK_DIFFERENCE_MAX: u64 = 60_000_000;

/// The signing state of one term.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BridgeSigningState {
    /// The key page's version. An update resets the page's timestamps, so it ends the term.
    pub(super) page_version: u64,
    /// The highest timestamp that the key is known to have used.
    pub(super) timestamp: u64,
    /// The timestamp of the takeover, once it is signed.
    pub(super) start: Option<u64>,
}

impl BridgeSigningState {
    /// Allocates the timestamp of the next signature. Returns `None` if the term has no timestamps left.
    pub(super) fn next_timestamp(&mut self, item: OutboxRowKind, now_us: u64) -> Option<u64> {
        let next = self.timestamp.checked_add(1)?;
        if matches!(item, OutboxRowKind::Takeover(_)) {
            self.timestamp =
                next.max(now_us.saturating_add(CLOCK_DIFFERENCE_MAX)).checked_next_multiple_of(TERM_SPAN)?;
            self.start = Some(self.timestamp);
        } else if self.start.is_some() && next.is_multiple_of(TERM_SPAN) {
            return None;
        } else {
            self.timestamp = next;
        }
        Some(self.timestamp)
    }

    /// Whether a signature with this timestamp was made in this term.
    pub(super) fn contains(&self, timestamp: u64) -> bool {
        self.start.is_some_and(|start| timestamp >= start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_signer_timestamps_stay_below_takeover_timestamp_despite_clock_skew() {
        let mut old = BridgeSigningState::default();
        let timestamp = old.next_timestamp(OutboxRowKind::Takeover(0), 1 << 50).unwrap();
        let fence = BridgeSigningState { timestamp, ..BridgeSigningState::default() }
            .next_timestamp(OutboxRowKind::Takeover(0), 0)
            .unwrap();
        assert_eq!(
            std::iter::from_fn(|| old.next_timestamp(OutboxRowKind::Anchor, u64::MAX)).last(),
            Some(fence - 1)
        );
    }
}

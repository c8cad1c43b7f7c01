//! A bounded memory of hops: the oldest ones leave first, once there are too many or they take too many bytes.
//!
//! The age of a hop is measured by the monotonic clock. This file refuses to read a hop's content.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use super::hop::Hop;

/// Hops in the order in which they came.
#[derive(Debug)]
pub(super) struct Ring {
    kept: VecDeque<(Instant, Arc<Hop>)>,
    bytes: usize,
    hops_max: usize,
    bytes_max: usize,
}

impl Ring {
    /// An empty one with these limits.
    pub(super) fn new(hops_max: usize, bytes_max: usize) -> Self {
        Self { kept: VecDeque::new(), bytes: 0, hops_max, bytes_max }
    }

    /// Keeps a hop, and drops the oldest ones beyond the limits.
    pub(super) fn push(&mut self, now: Instant, hop: Arc<Hop>) {
        self.bytes += hop.bytes();
        self.kept.push_back((now, hop));
        while self.kept.len() > self.hops_max || self.bytes > self.bytes_max {
            let Some((_, oldest)) = self.kept.pop_front() else { break };
            self.bytes -= oldest.bytes();
        }
    }

    /// The hops since that moment; all of them if there is none.
    pub(super) fn since(&self, moment: Option<Instant>) -> Vec<Arc<Hop>> {
        let first = moment.map_or(0, |moment| self.kept.partition_point(|(noted, _)| *noted < moment));
        self.kept.range(first..).map(|(_, hop)| Arc::clone(hop)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::traces::tests::{HopFields, hop};

    #[test]
    fn neither_hops_nor_their_bytes_exceed_their_limits() {
        let begin = Instant::now();
        let mut ring = Ring::new(100, 20_000);
        for number in 0..1_000 {
            let problem = "x".repeat(number % 900);
            let failing = HopFields { failed: Some(&problem), ..HopFields::default() };
            ring.push(begin + Duration::from_secs(number as u64), Arc::new(hop(number as u128, failing)));
            assert!(ring.kept.len() <= 100 && ring.bytes <= 20_000);
            assert_eq!(ring.bytes, ring.kept.iter().map(|(_, hop)| hop.bytes()).sum::<usize>());
        }
        assert!(ring.kept.len() > 5);
        let last = ring.since(Some(begin + Duration::from_secs(997)));
        assert_eq!(
            last.iter().map(|hop| hop.message.id.uuid().as_u128()).collect::<Vec<_>>(),
            [997, 998, 999]
        );
        assert_eq!(ring.since(None).len(), ring.kept.len());
    }
}

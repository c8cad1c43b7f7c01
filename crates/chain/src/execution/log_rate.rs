//! How often a log line may repeat: once in ten seconds, so that a flood of refused transactions is no flood of lines.
//!
//! Suppressed lines are not counted here; the metrics have the numbers.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(10);

/// The last time of one kind of line.
#[derive(Debug, Default)]
pub(crate) struct LogRate(Mutex<Option<Instant>>);

impl LogRate {
    /// Whether the line may be written now; then the next one waits.
    pub(crate) fn admits(&self) -> bool {
        self.admits_at(Instant::now())
    }

    fn admits_at(&self, now: Instant) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let due = last.is_none_or(|last| now.saturating_duration_since(last) >= INTERVAL);
        if due {
            *last = Some(now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_repeats_after_the_interval_only() {
        let (rate, start) = (LogRate::default(), Instant::now());
        assert!(rate.admits_at(start));
        assert!(!rate.admits_at(start + INTERVAL / 2));
        assert!(rate.admits_at(start + INTERVAL));
        assert!(!rate.admits_at(start + INTERVAL));
    }
}

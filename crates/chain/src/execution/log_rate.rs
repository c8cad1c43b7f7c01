//! How often a log line may repeat: once in ten seconds, so that a flood of refused transactions is no flood of lines.
//!
//! Suppressed lines are not counted here; the metrics have the numbers.

use std::time::Duration;

use bowline_runtime::RateLimit;

/// The limit of one kind of line.
#[derive(Debug)]
pub(crate) struct LogRate(RateLimit);

impl Default for LogRate {
    fn default() -> Self {
        Self(RateLimit::once_per(Duration::from_secs(10)))
    }
}

impl LogRate {
    /// Whether the line may be written now; then the next one waits.
    pub(crate) fn admits(&self) -> bool {
        self.0.admits()
    }
}

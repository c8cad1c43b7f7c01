//! Publishes how long a follower has failed without interruption.
//!
//! An error counter cannot distinguish a past outage from a follower that is stuck now.

use metrics::{Unit, describe_gauge, gauge};
use tokio::time::Instant;

/// The consecutive failures of one follower. Dropping it resets the metric.
#[derive(Debug)]
pub struct FailureStreak {
    follower: &'static str,
    since: Option<Instant>,
}

impl FailureStreak {
    /// The name of the gauge, which has the label `follower`.
    pub const METRIC: &str = "bowline_follower_failing_seconds";

    /// Starts without a failure.
    pub fn new(follower: &'static str) -> Self {
        describe_gauge!(Self::METRIC, Unit::Seconds, "How long every pass of a follower has failed");
        let mut streak = Self { follower, since: None };
        streak.record(false);
        streak
    }

    /// Records the outcome of a pass.
    pub fn record(&mut self, has_failed: bool) {
        self.since = has_failed.then(|| self.since.unwrap_or_else(Instant::now));
        gauge!(Self::METRIC, "follower" => self.follower)
            .set(self.since.map_or(0.0, |since| since.elapsed().as_secs_f64()));
    }
}

impl Drop for FailureStreak {
    fn drop(&mut self) {
        self.record(false);
    }
}

//! The names of the queue's keys in Redis.

/// A list with one element per waiting job, due or not. Only its length is meaningful.
pub(super) const WAITING_COUNT_KEY: &str = "action_jobs";

/// The IDs of the waiting jobs that are due, scored by [`super::entry::rank`].
pub(super) const DUE_KEY: &str = "action_jobs_ranked";

/// The legacy keys in which earlier releases kept the due jobs as a list.
pub(super) const LEGACY_KEYS: [&str; 3] =
    ["action_jobs_due", "action_jobs_due_index", "action_jobs_due_marker"];

/// The list of dead letters, for operators to inspect.
pub(super) const DEAD_LETTERS_KEY: &str = "action_jobs_dlq";

pub(super) const DEAD_LETTERS_INDEX_KEY: &str = "action_jobs_dlq_index";

/// The names of the workers that have taken jobs.
pub(super) const WORKERS_KEY: &str = "action_jobs_workers";

/// A marker whose absence shows that Redis has lost its data.
pub(super) const MARKER_KEY: &str = "action_jobs_ranked_marker";

/// A key that exists while a relay is running.
pub(super) const RELAY_HEARTBEAT_KEY: &str = "action_jobs_ranked_relaying";

pub(super) fn taken_key(worker: &str) -> String {
    format!("action_jobs_ranked_taken:{worker}")
}

pub(super) fn heartbeat_key(worker: &str) -> String {
    format!("action_jobs_alive:{worker}")
}

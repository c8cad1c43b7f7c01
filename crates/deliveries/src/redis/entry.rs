//! What Redis has of a job: the rank of a due one, and the entry of a dead letter.
//!
//! An entry has at most a kibibyte, and never the job's configuration or event.

use bowline_types::Timestamp;
use serde::Serialize;
use serde_json::json;
use uuid::Uuid;

use crate::tables::{JobRecord, PRIORITY_MAX, PRIORITY_MIN};

/// Characters of an action's type that are kept.
const TYPE_CHARS_MAX: usize = 64;

/// Characters of an error that are kept.
const ERROR_CHARS_MAX: usize = 300;

/// A dead letter to be shown in Redis: its error and attempts are those of the record.
#[derive(Debug, Clone)]
pub struct BuriedJob {
    /// The job.
    pub job: JobRecord,
    /// When it was given up.
    pub failed_at: Timestamp,
}

/// The members of an entry. The scripts find `id` in its text.
#[derive(Serialize)]
struct Entry {
    id: Uuid,
    trigger_id: Uuid,
    event_id: Uuid,
    action_type: String,
    priority: i32,
    tag: u64,
    tenant_id: Uuid,
    created_at: Timestamp,
}

impl Entry {
    fn of(record: &JobRecord) -> Self {
        let job = &record.job;
        Self {
            id: job.job_id,
            trigger_id: job.owner.id,
            event_id: job.event_id.uuid(),
            action_type: cut(&job.action_type, TYPE_CHARS_MAX),
            priority: job.priority,
            tag: record.tag,
            tenant_id: job.tenant_id.uuid(),
            created_at: record.created_at,
        }
    }
}

fn cut(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).collect()
}

/// A due job's score: by tag, and the higher priority first. Redis orders equal scores by id, as the store does. Its scores are
/// doubles, which are exact for tags below 2^48.
pub(super) fn rank(record: &JobRecord) -> u64 {
    let below_highest = |priority: i32| u64::from(PRIORITY_MAX.abs_diff(priority));
    let first_of_tag = record.tag.saturating_mul(below_highest(PRIORITY_MIN) + 1);
    first_of_tag.saturating_add(below_highest(record.job.priority.clamp(PRIORITY_MIN, PRIORITY_MAX)))
}

/// An entry of the list of dead letters.
pub(super) fn buried(letter: &BuriedJob) -> String {
    let error = letter.job.last_error.as_deref().unwrap_or_default();
    json!({
        "job": Entry::of(&letter.job),
        "error": cut(error, ERROR_CHARS_MAX),
        "attempts": letter.job.attempts,
        "failed_at": letter.failed_at,
    })
    .to_string()
}

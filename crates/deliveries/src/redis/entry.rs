//! What Redis stores about a job: the rank of a due job, and the entry for a dead letter.
//!
//! An entry is at most 1 KiB, and never contains the job's configuration or event.

use bowline_types::Timestamp;
use serde::Serialize;
use serde_json::json;
use uuid::Uuid;

use crate::tables::{JobRecord, PRIORITY_MAX, PRIORITY_MIN};

/// The maximum number of characters stored for an action's type.
const TYPE_CHARS_MAX: usize = 64;

/// The maximum number of characters stored for an error.
const ERROR_CHARS_MAX: usize = 300;

/// A dead letter to list in Redis. Its error and attempt count come from the job's record.
#[derive(Debug, Clone)]
pub struct DeadLetterEntry {
    /// The job.
    pub job: JobRecord,
    /// When the job became a dead letter.
    pub failed_at: Timestamp,
}

/// The job's fields in an entry. The Lua scripts search the entry's text for `id`.
#[derive(Serialize)]
struct RedisJobEntry {
    id: Uuid,
    trigger_id: Uuid,
    event_id: Uuid,
    action_type: String,
    priority: i32,
    tag: u64,
    tenant_id: Uuid,
    created_at: Timestamp,
}

impl RedisJobEntry {
    fn from_record(record: &JobRecord) -> Self {
        let job = &record.job;
        Self {
            id: job.job_id,
            trigger_id: job.owner.id,
            event_id: job.event_id.uuid(),
            action_type: format!("{:.TYPE_CHARS_MAX$}", job.action_type),
            priority: job.priority,
            tag: record.tag,
            tenant_id: job.tenant_id.uuid(),
            created_at: record.created_at,
        }
    }
}

/// Returns a due job's score, which orders jobs by tag and then by descending priority. Redis orders equal
/// scores by ID, as the store does. Scores are doubles, which are exact for tags below 2^48.
pub(super) fn rank(record: &JobRecord) -> u64 {
    let below_highest = |priority: i32| u64::from(PRIORITY_MAX.abs_diff(priority));
    let first_of_tag = record.tag.saturating_mul(below_highest(PRIORITY_MIN) + 1);
    first_of_tag.saturating_add(below_highest(record.job.priority.clamp(PRIORITY_MIN, PRIORITY_MAX)))
}

/// Serializes an entry for the dead letter list.
pub(super) fn serialize_dead_letter(dead_letter: &DeadLetterEntry) -> String {
    let error = dead_letter.job.last_error.as_deref().unwrap_or_default();
    json!({
        "job": RedisJobEntry::from_record(&dead_letter.job),
        "error": format!("{error:.ERROR_CHARS_MAX$}"),
        "attempts": dead_letter.job.attempts,
        "failed_at": dead_letter.failed_at,
    })
    .to_string()
}

//! The audit invariants for triggers, their jobs and the processed-event records, as SQL for both engines.
//!
//! Each query selects the rows that violate an invariant. Every write maintains these invariants within one
//! transaction, so they also hold in a store that is in use.

use bowline_store::sql::{Dialect, SqlRow, by_engine, decode, sql};
use bowline_store::tables::postgres::event_ids;
use bowline_store::{StoreError, StoreSnapshot};
use bowline_types::StreamId;
use uuid::Uuid;

use super::FOLLOWER;

/// The invariant that is violated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TriggerFault {
    /// A job's ID differs from the one derived from its trigger, action and occurrence.
    JobId,
    /// A job refers to an event that is not in the event log at its sequence number.
    JobEvent,
    /// A condition or action belongs to a missing or deleted trigger.
    StrayPart,
    /// A trigger's revision is higher than the epoch that readers wait for.
    Revision,
    /// An event is marked as matched, but the matching cursor has not reached it.
    Mark,
    /// A processed-event record names a different event than the log has at its sequence number.
    MarkedEvent,
}

impl TriggerFault {
    /// The expected state.
    pub const fn expected(self) -> &'static str {
        match self {
            Self::JobId => "the id derived from the trigger, action and occurrence",
            Self::JobEvent => "a job for an event in the event log",
            Self::StrayPart => "an existing parent trigger",
            Self::Revision => "a revision up to the epoch of triggers",
            Self::Mark => "marks up to the cursor of matching",
            Self::MarkedEvent => "a mark of the event under its number",
        }
    }
}

/// A row that violates an invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TriggerViolation {
    /// The violated invariant.
    pub fault: TriggerFault,
    /// The event's stream and sequence number. `None` for faults in a trigger's parts or revision.
    pub position: Option<(StreamId, u64)>,
    /// A human-readable description of the row.
    pub subject: String,
    /// The state that was found.
    pub found: String,
}

/// A job's ID and the values from which it is derived.
#[derive(Debug, Clone, Copy)]
struct JobIdInputs {
    job_id: Uuid,
    trigger_id: Uuid,
    action_id: Uuid,
    occurrence: Uuid,
    stream: StreamId,
    sequence_number: u64,
}

impl JobIdInputs {
    /// Returns a violation if the ID differs from the derived one.
    fn validate(&self) -> Option<TriggerViolation> {
        let derived = crate::matching::job_id(self.trigger_id, self.action_id, self.occurrence);
        (derived != self.job_id).then(|| TriggerViolation {
            fault: TriggerFault::JobId,
            position: Some((self.stream, self.sequence_number)),
            subject: format!("job of trigger {}", self.trigger_id),
            found: self.job_id.to_string(),
        })
    }
}

/// The number of jobs per read.
const JOBS_PER_READ: i64 = 10_000;

/// Returns the rows that violate an invariant, up to `limit` of each kind, for one stream or for all.
/// Triggers belong to no stream, so they are checked only in the latter case.
pub(crate) async fn find_violations(
    snapshot: &mut dyn StoreSnapshot,
    of: Option<StreamId>,
    limit: usize,
) -> Result<Vec<TriggerViolation>, StoreError> {
    let mut breaks = verify_job_ids(snapshot, of, limit).await?;
    for (fault, what, select) in [
        (TriggerFault::JobEvent, "job", by_engine(jobs_without_event)),
        (TriggerFault::MarkedEvent, "mark of event", by_engine(marks_without_event)),
        (TriggerFault::Mark, "mark of event", by_engine(marks_ahead)),
    ] {
        let select = select.bind(of.map(|stream| stream.tenant_id)).bind(of.map(|stream| stream.store_id));
        for row in select.bind(limit).read_in_snapshot(snapshot).await? {
            let place: (StreamId, u64) = (row.stream()?, row.get("sequence_number")?);
            let subject = format!("{what} {}", row.get::<Uuid>("id")?);
            breaks.push(TriggerViolation {
                fault,
                position: Some(place),
                subject,
                found: format!("one of number {}", place.1),
            });
        }
    }
    if of.is_none() {
        breaks.extend(trigger_violations(snapshot, limit).await?);
    }
    Ok(breaks)
}

const MARKS: &str =
    "SELECT p.tenant_id, p.store_id, p.sequence_number, p.event_id AS id FROM processed_events p
     WHERE ($1 IS NULL OR (p.tenant_id = $1 AND p.store_id = $2))";

fn jobs_without_event(dialect: Dialect) -> String {
    format!(
        "SELECT j.stream_tenant_id AS tenant_id, j.stream_store_id AS store_id, j.sequence_number, j.job_id AS id
         FROM action_jobs j
         WHERE j.owner_kind = 'trigger' AND ($1 IS NULL OR (j.stream_tenant_id = $1 AND j.stream_store_id = $2))
           AND NOT EXISTS ({}) LIMIT $3",
        event_subquery(dialect, "j", "j.stream_tenant_id", "j.stream_store_id")
    )
}

fn marks_without_event(dialect: Dialect) -> String {
    format!("{MARKS} AND NOT EXISTS ({}) LIMIT $3", event_subquery(dialect, "p", "p.tenant_id", "p.store_id"))
}

fn marks_ahead(dialect: Dialect) -> String {
    let (join, stream) = dialect.pick(("JOIN streams s USING (stream_no)", "s"), ("", "f"));
    format!(
        "{MARKS} AND p.sequence_number > coalesce((
             SELECT f.sequence_number FROM follower_cursors f {join}
             WHERE f.follower = '{FOLLOWER}' AND {stream}.tenant_id = p.tenant_id AND {stream}.store_id = p.store_id), 0)
         LIMIT $3"
    )
}

/// Builds the subquery for the event in that stream with the ID and sequence number in `row`.
fn event_subquery(dialect: Dialect, row: &str, tenant: &str, store: &str) -> String {
    match dialect {
        Dialect::Sqlite => format!(
            "SELECT 1 FROM ves_event_ids e JOIN streams s ON s.stream_no = e.stream_no
             WHERE e.event_id = {row}.event_id AND s.tenant_id = {tenant} AND s.store_id = {store}
               AND e.position = (s.stream_no << 40) + {row}.sequence_number"
        ),
        Dialect::Postgres => format!(
            "SELECT 1 FROM {} e WHERE e.event_id = {row}.event_id AND e.tenant_id = {tenant} AND e.store_id = {store}
               AND e.sequence_number = {row}.sequence_number",
            event_ids()
        ),
    }
}

/// Verifies the IDs of all trigger jobs, a page at a time.
async fn verify_job_ids(
    snapshot: &mut dyn StoreSnapshot,
    of: Option<StreamId>,
    limit: usize,
) -> Result<Vec<TriggerViolation>, StoreError> {
    let select = by_engine(|dialect| {
        format!(
            "SELECT job_id, trigger_id, action_id, occurrence, stream_tenant_id AS tenant_id,
                 stream_store_id AS store_id, sequence_number
             FROM action_jobs WHERE {} AND owner_kind = 'trigger' ORDER BY job_id LIMIT $3",
            dialect.pick("job_id > $2", "($1::uuid IS NULL OR job_id > $1)")
        )
    });
    let mut after: Option<Uuid> = None;
    let mut breaks: Vec<TriggerViolation> = Vec::new();
    loop {
        // On SQLite, start after the empty blob, which sorts before every ID.
        let bytes = after.map_or_else(Vec::new, |id| id.as_bytes().to_vec());
        let rows =
            select.clone().bind(after).bind(bytes).bind(JOBS_PER_READ).read_in_snapshot(snapshot).await?;
        let page = decode(&rows, read_job_id_inputs)?;
        let Some(last) = page.last() else { return Ok(breaks) };
        after = Some(last.job_id);
        let selected = page.iter().filter(|job| of.is_none_or(|stream| stream == job.stream));
        breaks.extend(selected.filter_map(JobIdInputs::validate).take(limit - breaks.len()));
    }
}

fn read_job_id_inputs(row: &SqlRow) -> Result<JobIdInputs, StoreError> {
    Ok(JobIdInputs {
        job_id: row.get("job_id")?,
        trigger_id: row.get("trigger_id")?,
        action_id: row.get("action_id")?,
        occurrence: row.get("occurrence")?,
        stream: row.stream()?,
        sequence_number: row.get("sequence_number")?,
    })
}

async fn trigger_violations(
    snapshot: &mut dyn StoreSnapshot,
    limit: usize,
) -> Result<Vec<TriggerViolation>, StoreError> {
    let stray = |table: &str| {
        sql(format!(
            "SELECT p.trigger_id, 'none' AS found FROM {table} p WHERE NOT EXISTS (
                 SELECT 1 FROM triggers t WHERE t.trigger_id = p.trigger_id AND t.deleted_at IS NULL) LIMIT $1"
        ))
    };
    let revision = "SELECT trigger_id, 'revision ' || revision AS found FROM triggers
         WHERE revision > (SELECT coalesce(max(epoch), 0) FROM change_epochs WHERE kind = 'triggers') LIMIT $1";
    let mut breaks = Vec::new();
    for (fault, what, select) in [
        (TriggerFault::StrayPart, "condition of trigger", stray("trigger_conditions")),
        (TriggerFault::StrayPart, "action of trigger", stray("trigger_actions")),
        (TriggerFault::Revision, "trigger", sql(revision)),
    ] {
        for row in select.bind(limit).read_in_snapshot(snapshot).await? {
            let subject = format!("{what} {}", row.get::<Uuid>("trigger_id")?);
            breaks.push(TriggerViolation { fault, position: None, subject, found: row.get("found")? });
        }
    }
    Ok(breaks)
}

//! Rules of the audit for jobs, attempts and circuit breakers, and the search for rows that break them.
//!
//! Each condition names rows that break a rule; it judges no delivery. A rule is one that every write keeps in one
//! transaction, so that a store in use has no such row either.

use bowline_store::sql::{Dialect, Row, Statement, by_engine};
use bowline_store::{Snapshot, StoreError};
use bowline_types::StreamId;
use uuid::Uuid;

/// Which rule is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueFault {
    /// A job's state is unknown, or the rest of its row contradicts it: a waiting job with an end, a claim without a worker.
    State,
    /// A delivered job has no success on record since it was last delivered again.
    NoSuccess,
    /// An attempt belongs to no job, or its number is above its job's count.
    StrayAttempt,
    /// A job or a breaker names an owner of a kind that can't be one.
    Owner,
    /// A circuit breaker's row tells something else than its state.
    Breaker,
}

impl QueueFault {
    /// The expected state of the row, for the finding.
    pub const fn expected(self) -> &'static str {
        match self {
            Self::State => "a state consistent with the rest of the job's row",
            Self::NoSuccess => "a success among the attempts of a delivered job",
            Self::StrayAttempt => "an attempt that a job has begun",
            Self::Owner => "an owner kind of 1 to 20 lower-case letters",
            Self::Breaker => "a circuit breaker state consistent with its row",
        }
    }
}

/// A row that breaks a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueBreak {
    /// Which rule.
    pub fault: QueueFault,
    /// The job's stream and the number of its event; none of an attempt without a job, and of a breaker.
    pub place: Option<(StreamId, u64)>,
    /// Which row, for people.
    pub subject: String,
    /// The state that the row has.
    pub found: String,
}

/// Jobs `j` that break a rule.
const JOBS: [(QueueFault, &str); 2] = [
    (
        QueueFault::State,
        "j.state NOT IN ('waiting', 'running', 'succeeded', 'dead', 'cancelled', 'parked')
         OR (j.state IN ('succeeded', 'dead', 'cancelled')) <> (j.ended_at IS NOT NULL)
         OR (j.state = 'running' AND (j.worker IS NULL OR j.lease_until IS NULL OR j.claim < 1))
         OR j.attempts < 0 OR j.attempts_before < 0 OR j.attempts_before > j.attempts",
    ),
    (
        QueueFault::NoSuccess,
        "j.state = 'succeeded' AND NOT EXISTS (
             SELECT 1 FROM action_results r
             WHERE r.job_id = j.job_id AND r.status = 'success' AND r.attempt > j.attempts_before)",
    ),
];

/// Attempts `r`, with their job `j` if there is one, that break a rule.
const ATTEMPTS: &str = "j.job_id IS NULL OR r.attempt < 1 OR r.attempt > j.attempts";

/// Circuit breakers `b` that break a rule; `LARGER` is the engine's word for the larger of two.
const BREAKERS: &str = "b.state NOT IN ('closed', 'open', 'half_open') OR b.failure_count < 0 OR b.probes < 0
     OR (b.state = 'closed' AND b.opened_at IS NOT NULL)
     OR b.probes > (CASE WHEN b.state = 'half_open' THEN LARGER(b.half_open_calls_max, 1) ELSE 0 END)";

/// A job's place.
const PLACE: &str = "j.stream_tenant_id AS tenant_id, j.stream_store_id AS store_id, j.sequence_number";

/// Rows that break a rule, `limit` at most of each kind; of one stream, or of all. Breakers are of no stream.
///
/// # Errors
/// The store can't be read.
pub async fn breaks(
    snapshot: &mut dyn Snapshot,
    of: Option<StreamId>,
    limit: usize,
) -> Result<Vec<QueueBreak>, StoreError> {
    let mut breaks = Vec::new();
    let jobs = format!("SELECT j.job_id, {PLACE}, j.state, j.owner_kind FROM action_jobs j");
    let mut selects = Vec::from(JOBS.map(|(fault, rule)| (fault, in_stream(&jobs, |_| rule, of, limit))));
    selects.push((QueueFault::Owner, in_stream(&jobs, invalid_kind, of, limit)));
    for (fault, select) in selects {
        for row in &select.read_in(snapshot).await? {
            breaks.push(QueueBreak {
                fault,
                place: place(row)?,
                subject: job(row)?,
                found: found(fault, row)?,
            });
        }
    }
    let attempts = format!(
        "SELECT r.job_id, {PLACE}, r.attempt, j.attempts FROM action_results r LEFT JOIN action_jobs j USING (job_id)"
    );
    for row in &in_stream(&attempts, |_| ATTEMPTS, of, limit).read_in(snapshot).await? {
        let (number, begun): (i64, Option<i64>) = (row.get("attempt")?, row.get("attempts")?);
        let found = begun.map_or_else(|| "no job".to_owned(), |begun| format!("a job with {begun} attempts"));
        let subject = format!("attempt {number} at {}", job(row)?);
        breaks.push(QueueBreak { fault: QueueFault::StrayAttempt, place: place(row)?, subject, found });
    }
    if of.is_some() {
        return Ok(breaks);
    }
    for (fault, columns, table) in [
        (
            QueueFault::Breaker,
            "b.owner_kind || ' ' || b.trigger_id AS name, b.state",
            "circuit_breaker_state",
        ),
        (QueueFault::Breaker, "'destination ' || b.destination AS name, b.state", "destination_breakers"),
        (QueueFault::Owner, "'owner ' || b.trigger_id AS name, b.owner_kind", "circuit_breaker_state"),
    ] {
        let select = by_engine(|dialect| {
            let rule = match fault {
                QueueFault::Owner => invalid_kind(dialect).to_owned(),
                _ => BREAKERS.replace("LARGER", dialect.pick("max", "greatest")),
            };
            format!("SELECT {columns} FROM {table} b WHERE {rule} LIMIT $1")
        });
        for row in &select.bind(limit).read_in(snapshot).await? {
            let subject = format!("circuit breaker of {}", row.get::<String>("name")?);
            breaks.push(QueueBreak { fault, place: None, subject, found: found(fault, row)? });
        }
    }
    Ok(breaks)
}

/// The condition that an owner's kind can't be one.
fn invalid_kind(dialect: Dialect) -> &'static str {
    dialect.pick(
        "owner_kind GLOB '*[^a-z]*' OR length(owner_kind) NOT BETWEEN 1 AND 20",
        "owner_kind !~ '^[a-z]{1,20}$'",
    )
}

/// The rows of `select` that break `rule`, and whose job `j` is of the stream if there is one.
fn in_stream(
    select: &str,
    rule: impl Fn(Dialect) -> &'static str,
    of: Option<StreamId>,
    limit: usize,
) -> Statement {
    let select = by_engine(|dialect| {
        format!(
            "{select} WHERE ({} IS NULL OR (j.stream_tenant_id = $1 AND j.stream_store_id = $2)) AND ({}) LIMIT $3",
            dialect.pick("$1", "$1::uuid"),
            rule(dialect)
        )
    });
    select.bind(of.map(|stream| stream.tenant_id)).bind(of.map(|stream| stream.store_id)).bind(limit)
}

fn job(row: &Row) -> Result<String, StoreError> {
    Ok(format!("job {}", row.get::<Uuid>("job_id")?))
}

fn place(row: &Row) -> Result<Option<(StreamId, u64)>, StoreError> {
    row.get::<Option<u64>>("sequence_number")?.map(|number| Ok((row.stream()?, number))).transpose()
}

fn found(fault: QueueFault, row: &Row) -> Result<String, StoreError> {
    match fault {
        QueueFault::Owner => row.get("owner_kind"),
        _ => Ok(format!("the state {}", row.get::<String>("state")?)),
    }
}

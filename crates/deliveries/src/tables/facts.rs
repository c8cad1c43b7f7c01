//! Facts of the queue for operators: waiting jobs, results of deliveries, and breakers that are not closed.
//!
//! The reader may be a process beside the node, with a connection that can't write. Counts stop at a limit, so that a question
//! about a queue of millions is answered as soon as any other. Nothing here judges.

use bowline_runtime::Fact;
use bowline_store::tables::postgres::refuse;
use bowline_store::tables::sqlite::Failure;
use bowline_store::{Diagnostics, Reader, StoreError};
use bowline_types::Timestamp;

use super::{postgres, sqlite};

/// Rows that are counted at most: a larger number is shown as this one.
pub(crate) const COUNTED_MAX: u32 = 100_000;
/// Jobs of each kind whose attempts are looked at.
pub(crate) const JOBS_LOOKED_AT_MAX: u32 = 500;
/// Minutes that count as recent for deliveries.
pub(crate) const DELIVERED_MINUTES: i64 = 15;
/// Seconds that the process with a native action's subsystem gets to claim a new job.
pub(crate) const CLAIM_SECS_MAX: i64 = 10;
/// The kind of a breaker before a receiver.
pub(crate) const DESTINATION: &str = "destination";
/// Rows of every list.
pub(crate) const ROWS_MAX: u32 = 100;

/// The facts of the tables, each read by itself: if one can't be read, the other one is still told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueFacts {
    /// Jobs and their deliveries.
    pub actions: Fact<ActionFacts>,
    /// Circuit breakers that are not closed, those of owners first.
    pub open_breakers: Fact<Vec<OpenBreaker>>,
}

impl QueueFacts {
    /// Reads them.
    ///
    /// # Errors
    /// The database as a whole can't be asked.
    pub async fn of(inspector: &dyn Diagnostics) -> Result<Self, StoreError> {
        match inspector.reader().await? {
            Reader::Sqlite(file) => {
                file.run(|connection| {
                    Ok(Self {
                        actions: of_file(sqlite::facts::actions(connection)),
                        open_breakers: of_file(sqlite::facts::open_breakers(connection)),
                    })
                })
                .await
            }
            Reader::Postgres(mut connection) => Ok(Self {
                actions: of_server(postgres::facts::actions(&mut connection).await),
                open_breakers: of_server(postgres::facts::open_breakers(&mut connection).await),
            }),
        }
    }
}

/// How deliveries are doing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionFacts {
    /// Jobs that wait, counted up to 100,000.
    pub waiting: u64,
    /// Jobs in workers' hands.
    pub running: u64,
    /// Dead letters, counted up to 100,000.
    pub dead: u64,
    /// Since when the job is due that has been due longest. A running job is due again once its lease has expired.
    pub oldest_due_at: Option<Timestamp>,
    /// Jobs that are due and whose last worker could not open their action's secrets, of the first 500.
    pub secrets_unreadable: u64,
    /// Why a native action waits that a worker could not run and no other process is running.
    pub unavailable: Option<String>,
    /// Attempts of the last fifteen minutes that were looked at, by destination; those that failed most first.
    pub attempts: Vec<DestinationFacts>,
}

/// Recent attempts at one destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DestinationFacts {
    /// Host and port, or another short name.
    pub destination: String,
    /// Attempts.
    pub attempts: u64,
    /// Of them, those that failed.
    pub failed: u64,
    /// Of those, the ones whose worker could not open the action's secrets.
    pub secrets_unreadable: u64,
    /// The error of one of those.
    pub error: Option<String>,
    /// When the last attempt was made.
    pub last_at: Option<Timestamp>,
}

/// A circuit breaker that is not closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenBreaker {
    /// The kind of the owner, such as `trigger`, or `destination`.
    pub kind: String,
    /// The owner's id, or the destination.
    pub name: String,
    /// `open` or `half_open`.
    pub state: String,
    /// Failures in a row.
    pub failure_count: u64,
    /// The last one.
    pub last_failure_at: Option<Timestamp>,
}

fn of_file<T>(fact: rusqlite::Result<T>) -> Fact<T> {
    fact.map_err(|error| StoreError::from(Failure::from(error)).to_string())
}

fn of_server<T>(fact: sqlx::Result<T>) -> Fact<T> {
    fact.map_err(|error| refuse(&error).to_string())
}

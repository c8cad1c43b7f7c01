//! PostgreSQL's errors in the store's words, by SQLSTATE class (PostgreSQL manual, appendix A).
//!
//! It never calls a store unavailable where a change may have been made.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::sessions::SESSIONS_LENT;
use crate::StoreError;

/// Between two lines of the log that say the same of the pool: under load every call could write one.
const EXHAUSTED_PAUSE: Duration = Duration::from_secs(1);

static IS_OUTAGE: AtomicBool = AtomicBool::new(false);

/// During an outage, which has been logged, timeouts of the pool are a consequence and are not logged.
pub(super) fn set_outage(is_outage: bool) {
    IS_OUTAGE.store(is_outage, Ordering::Relaxed);
}

/// An error before the commit: nothing was changed.
pub fn refuse(error: &sqlx::Error) -> StoreError {
    match error {
        sqlx::Error::Io(_)
        | sqlx::Error::Tls(_)
        | sqlx::Error::Protocol(_)
        | sqlx::Error::PoolClosed
        | sqlx::Error::WorkerCrashed => StoreError::Unavailable(error.to_string()),
        sqlx::Error::PoolTimedOut => exhausted(error),
        sqlx::Error::ColumnDecode { .. } => StoreError::damaged(error),
        sqlx::Error::Database(database) => {
            let code = database.code().unwrap_or_default();
            let text = format!("{} ({code})", database.message());
            match code.as_ref() {
                // Disk full, and the quotas that behave alike.
                "53100" | "53400" => StoreError::Full(text),
                // A standby after a fail-over, or a database made read-only on purpose.
                "25006" => StoreError::ReadOnly(text),
                // A statement that this session prepared is unknown, or one that it did not prepare is there.
                "26000" | "42P05" => StoreError::Unfit(format!("{SESSIONS_LENT}; {text}")),
                // Corrupted data, and a corrupted index.
                "XX001" | "XX002" => StoreError::damaged(text),
                // Deadlock and serialization, lock and statement timeouts: try again.
                "40001" | "40P01" | "55P03" | "57014" => StoreError::Unavailable(text),
                // Connections, logins, resources, and a server that starts or stops.
                _ if ["08", "28", "3D", "53", "57"].iter().any(|class| code.starts_with(class)) => {
                    StoreError::Unavailable(text)
                }
                _ => StoreError::Internal(text),
            }
        }
        _ => StoreError::Internal(error.to_string()),
    }
}

/// No connection became free in time. An operator must act: more connections, or fewer that are held for long.
fn exhausted(error: &sqlx::Error) -> StoreError {
    static TOLD: Mutex<Option<(Instant, u64)>> = Mutex::new(None);
    let mut told = TOLD.lock().unwrap_or_else(PoisonError::into_inner);
    let untold = match told.as_mut() {
        Some((when, untold)) if when.elapsed() < EXHAUSTED_PAUSE => {
            *untold += 1;
            None
        }
        told => Some(told.map_or(0, |(_, untold)| *untold)),
    };
    if let Some(untold) = untold.filter(|_| !IS_OUTAGE.load(Ordering::Relaxed)) {
        *told = Some((Instant::now(), 0));
        tracing::error!(component = "store", cause = %error, untold, "Failed to acquire connection from pool");
    }
    StoreError::Unavailable(format!("Failed to acquire connection from pool: {error}{}", pooler_hint()))
}

const POOLER_IS_FULL: &str = "a connection was accepted but got no session; behind PgBouncer, its pool_size must exceed \
    MAX_DB_CONNECTIONS by 4 for each node, so raise it or lower MAX_DB_CONNECTIONS";

/// The time between two warnings about a pooler. For twice as long, it is named as the cause of timeouts.
const POOLER_WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// When a new connection last waited for a session.
static QUEUED_AT: Mutex<Option<Instant>> = Mutex::new(None);

pub(super) fn note_queued_session() {
    let mut queued_at = QUEUED_AT.lock().unwrap_or_else(PoisonError::into_inner);
    if queued_at.is_none_or(|at| at.elapsed() >= POOLER_WARNING_INTERVAL) {
        *queued_at = Some(Instant::now());
        tracing::warn!(
            component = "store",
            cause = POOLER_IS_FULL,
            "A new database connection is waiting for a session"
        );
    }
}

/// The likely cause of a timeout, if a connection has recently waited for a session.
pub(super) fn pooler_hint() -> String {
    let queued_at = *QUEUED_AT.lock().unwrap_or_else(PoisonError::into_inner);
    queued_at
        .filter(|at| at.elapsed() < 2 * POOLER_WARNING_INTERVAL)
        .map(|_| format!("; {POOLER_IS_FULL}"))
        .unwrap_or_default()
}

/// An error of a commit, or of a statement that is a transaction by itself.
/// If the connection broke, the outcome is unknown.
pub fn refuse_commit(error: &sqlx::Error) -> StoreError {
    match refuse(error) {
        StoreError::Unavailable(text) if !rolled_back(error) => StoreError::OutcomeUnknown(text),
        other => other,
    }
}

/// Whether the statement was never sent, or the server itself said that it failed.
fn rolled_back(error: &sqlx::Error) -> bool {
    match error {
        // `Tls` comes only before a connection is open; later faults of TLS are `Io`.
        sqlx::Error::PoolTimedOut | sqlx::Error::PoolClosed | sqlx::Error::Tls(_) => true,
        // Class 08 and a server that is going down tell of the connection, not of the transaction.
        sqlx::Error::Database(database) => {
            let code = database.code().unwrap_or_default();
            !code.starts_with("08") && !code.starts_with("57P")
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unusable_certificate_leaves_no_outcome_unknown() {
        assert!(matches!(refuse_commit(&sqlx::Error::Tls("no key".into())), StoreError::Unavailable(_)));
        let broken = sqlx::Error::Io(std::io::ErrorKind::UnexpectedEof.into());
        assert!(matches!(refuse_commit(&broken), StoreError::OutcomeUnknown(_)));
    }
}

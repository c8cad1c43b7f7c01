//! Finds the nodes that are connected to a PostgreSQL database, and their storage levels.
//!
//! A node has one session that listens for new events, but a role sees only its own sessions' statements. From
//! level 3 on, each session also holds a shared advisory lock whose key is the node's level. Every role can see
//! such locks, and they end with the session.

use std::time::Duration;

use bowline_runtime::STORAGE_LEVEL;
use sqlx::PgConnection;

use super::error::to_store_error;
use super::listen::CHANNEL;
use crate::StoreError;

/// The default application names of nodes. They identify a node that holds no lock and belongs to another role.
pub const APPLICATION_NAMES: [&str; 8] = [
    "accumen",
    "action-workers",
    "api-gateway",
    "bowline",
    "casper-sidecar",
    "caxton",
    "event-processor",
    "ponder-indexers",
];

/// The first half of the advisory lock's key; the second is the level.
const LEVEL_LOCK: i64 = 0x626c_766c;

/// The sessions of a node that has just stopped take a moment to end, and a new session briefly has no lock. The
/// check is therefore repeated for up to two seconds.
const DISCONNECT_CHECKS_MAX: u32 = 20;
const DISCONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// A node that is connected to the database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectedNode {
    /// A description of its session.
    pub name: String,
    /// Its storage level, or `None` if that is below 3.
    pub level: Option<u32>,
    /// Whether it is known to have finished opening the store.
    is_listening: bool,
}

/// The statement with which a session reports this build's level.
pub(super) fn report_level_sql() -> String {
    format!("SELECT pg_advisory_lock_shared({LEVEL_LOCK}, {STORAGE_LEVEL})")
}

pub(crate) async fn connected(connection: &mut PgConnection) -> Result<Vec<ConnectedNode>, StoreError> {
    let sql = "SELECT DISTINCT
             '`' || application_name || '` ' || CASE WHEN query LIKE 'LISTEN %'
                 THEN 'at ' || coalesce(host(client_addr), 'a local socket') || ' (PostgreSQL session ' || session.pid || ')'
                 ELSE 'of the database role ' || usename END,
             held.objid::bigint,
             coalesce(query LIKE 'LISTEN %', false)
         FROM pg_stat_activity session
         LEFT JOIN pg_locks held ON held.pid = session.pid AND locktype = 'advisory' AND classid::bigint = $3 AND objsubid = 2
         WHERE datname = current_database() AND usename IS NOT NULL AND (
             query LIKE 'LISTEN %' || $1 || '%'
             OR coalesce(state, 'disabled') = 'disabled' AND (held.pid IS NOT NULL OR application_name = ANY($2)))
         ORDER BY 1, 2";
    let query = sqlx::query_as(sql).bind(CHANNEL).bind(APPLICATION_NAMES.as_slice()).bind(LEVEL_LOCK);
    let rows: Vec<(String, Option<i64>, bool)> =
        query.fetch_all(connection).await.map_err(|error| to_store_error(&error))?;
    let nodes = rows.into_iter().map(|(name, level, is_listening)| ConnectedNode {
        name,
        level: level.and_then(|level| level.try_into().ok()),
        is_listening,
    });
    Ok(nodes.collect())
}

/// Fails while a node uses the database. A session of this level that is not listening belongs to a node that
/// is waiting for the same migration.
pub(crate) async fn require_none(connection: &mut PgConnection) -> Result<(), StoreError> {
    let mut names = Vec::new();
    for _ in 0..DISCONNECT_CHECKS_MAX {
        // A transaction otherwise keeps seeing the sessions that it saw first.
        let refresh = sqlx::raw_sql("SELECT pg_stat_clear_snapshot()");
        refresh.execute(&mut *connection).await.map_err(|error| to_store_error(&error))?;
        let nodes = connected(connection).await?.into_iter();
        names = nodes
            .filter(|node| node.is_listening || node.level != Some(STORAGE_LEVEL))
            .map(|node| node.name)
            .collect();
        if names.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(DISCONNECT_INTERVAL).await;
    }
    Err(StoreError::Unavailable(format!(
        "migrating it would break the older nodes that still use it ({}); stop them first, see docs/operations/upgrading.md",
        names.join(", ")
    )))
}

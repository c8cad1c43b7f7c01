//! Epochs: the periods of a log between restores, rewinds and promotions.
//!
//! Rows are inserted under a unique number and updated by compare-and-swap, so only one of two concurrent
//! changes succeeds.

use std::collections::BTreeMap;

use bowline_types::Timestamp;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{CONTINUITY_SINCE, CarryOverTable, ContinuityEntry, FENCE, ServerIdentity};
use crate::postgres::error::to_store_error;
use crate::{
    ChangeKind, Diagnostics, DiagnosticsReader, Engine, SnapshotConnection, StoreError, StoreSnapshot,
    TxConnection, writing,
};

/// Describes how a restore carries over the epochs of the store that it replaces.
pub const EPOCHS_TABLE: CarryOverTable = CarryOverTable {
    kind: "epoch",
    since_version: CONTINUITY_SINCE,
    change_kind: FENCE,
    sqlite: "SELECT details FROM log_epochs",
    postgres: "SELECT details FROM log_epochs",
    parse_entry: |row| Ok(serde_json::from_str::<ContinuityEpoch>(row)?.to_entry()),
};

/// Selects the epochs and change counters, on either engine. It is a single statement, so the epochs and
/// the fence come from the same snapshot.
const STATUS_SQL: &str =
    "SELECT details, -number FROM log_epochs UNION ALL SELECT kind, epoch FROM change_epochs ORDER BY 2 DESC";

/// One period of the log's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContinuityEpoch {
    /// Its position in this database's history, from 1.
    pub number: u32,
    /// Random, because numbers repeat after a restore.
    pub id: Uuid,
    /// Why it began.
    pub cause: EpochCause,
    /// How far the recording of the epoch has progressed.
    pub stage: EpochStage,
    /// When the epoch's cause was detected. From [`EpochStage::Recording`] on, it is the timestamp of the epoch's
    /// restore records.
    pub at: Timestamp,
    /// The identity of the database server at that time.
    pub server: ServerIdentity,
    /// The latest earlier epoch that was known.
    pub predecessor: Option<Uuid>,
    /// Earlier epochs that this database lacks, with their times.
    pub abandoned: BTreeMap<Uuid, Timestamp>,
    /// The sources from which restrictions, such as key revocations, were carried over.
    pub sources: Vec<String>,
    /// The number of streams that are known to have lost events.
    pub rewound_streams: u64,
    /// The operator who accepted the data loss.
    pub accepted_by: Option<String>,
    /// Whether every action call of the lost history is known, because a restore has read the whole store
    /// that it replaced.
    #[serde(default)]
    pub is_accounted_for: bool,
    /// Whether effects wait until the loss is accepted, because no source knew the lost restrictions.
    #[serde(default)]
    pub holds_effects: bool,
}

/// Why an epoch began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EpochCause {
    /// The database is new or was upgraded.
    Created,
    /// `bowline backup restore`.
    Restore,
    /// The tables were created again, as by `pg_restore`.
    Reload,
    /// The database lacks something that a node remembers.
    Rewind,
    /// A standby was promoted, and no loss is known.
    Promotion,
}

/// The steps of an epoch, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EpochStage {
    /// All nodes wait until the lost data is recovered or an operator intervenes.
    Halted,
    /// The next node that starts writes the epoch's records.
    Pending,
    /// The epoch's time is fixed, and some of its records may exist.
    Recording,
    /// Records and carry-over are complete.
    Recorded,
}

/// A database's epochs and change counters.
#[derive(Debug, Clone, Default)]
pub struct ContinuityStatus {
    /// Oldest first.
    pub epochs: Vec<ContinuityEpoch>,
    changes: BTreeMap<String, u64>,
}

impl EpochCause {
    /// The cause's name in stored records and API responses.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Restore => "restore",
            Self::Reload => "reload",
            Self::Rewind => "rewind",
            Self::Promotion => "promotion",
        }
    }

    /// Whether this cause implies data loss, after which sequence numbers may be assigned a second time.
    pub const fn is_loss(self) -> bool {
        matches!(self, Self::Restore | Self::Reload | Self::Rewind)
    }
}

impl ContinuityEpoch {
    /// Whether effects still wait for this epoch's acceptance.
    pub fn is_holding_effects(&self) -> bool {
        self.holds_effects && self.accepted_by.is_none()
    }

    /// Converts the epoch to an entry. The keys sort by epoch number.
    pub fn to_entry(&self) -> ContinuityEntry {
        ContinuityEntry::new(format!("{:010}/{}", self.number, self.id), 1 + self.stage as i64, self)
    }
}

impl ContinuityStatus {
    /// The value of a change counter.
    pub fn counter(&self, kind: ChangeKind) -> u64 {
        self.changes.get(kind.as_str()).copied().unwrap_or(0)
    }

    /// The latest epoch that began with a loss.
    pub fn last_loss(&self) -> Option<&ContinuityEpoch> {
        self.epochs.iter().rfind(|epoch| epoch.cause.is_loss())
    }

    /// The latest loss for which some action calls of the lost history are unknown.
    pub fn last_unaccounted_loss(&self) -> Option<&ContinuityEpoch> {
        self.epochs.iter().rfind(|epoch| epoch.cause.is_loss() && !epoch.is_accounted_for)
    }

    /// Whether the log is halted, so that all nodes must wait.
    pub fn is_halted(&self) -> bool {
        self.epochs.last().is_some_and(|epoch| epoch.stage == EpochStage::Halted)
    }

    /// Creates the epoch that follows the existing ones.
    pub fn next_epoch(
        &self,
        cause: EpochCause,
        stage: EpochStage,
        server: &ServerIdentity,
        at: Timestamp,
    ) -> ContinuityEpoch {
        ContinuityEpoch {
            number: self.epochs.last().map_or(1, |last| last.number + 1),
            id: Uuid::new_v4(),
            cause,
            stage,
            at,
            server: server.clone(),
            predecessor: self.epochs.last().map(|last| last.id),
            abandoned: BTreeMap::new(),
            sources: Vec::new(),
            rewound_streams: 0,
            accepted_by: None,
            is_accounted_for: false,
            holds_effects: false,
        }
    }

    fn from_rows(rows: Vec<(String, i64)>) -> Result<Self, StoreError> {
        let mut status = Self::default();
        for (text, number) in rows {
            match u64::try_from(number) {
                Ok(counter) => drop(status.changes.insert(text, counter)),
                Err(_) => status.epochs.push(decode(&text)?),
            }
        }
        Ok(status)
    }
}

/// Reads the status.
pub async fn status(store: &dyn Diagnostics) -> Result<ContinuityStatus, StoreError> {
    ContinuityStatus::from_rows(match store.reader().await? {
        DiagnosticsReader::Sqlite(file) => file.run(|connection| Ok(sqlite::status(connection)?)).await?,
        DiagnosticsReader::Postgres(mut connection) => postgres::status(&mut connection).await?,
    })
}

/// Like [`status`], for a snapshot of the current schema version.
pub async fn status_in_snapshot(snapshot: &mut dyn StoreSnapshot) -> Result<ContinuityStatus, StoreError> {
    ContinuityStatus::from_rows(match snapshot.connection() {
        SnapshotConnection::Sqlite(file) => file.run(|connection| Ok(sqlite::status(connection)?)).await?,
        SnapshotConnection::Postgres(connection) => postgres::status(connection).await?,
    })
}

/// Inserts an epoch unless another process has inserted that number first. After a loss, no running process
/// can append once this returns.
pub async fn begin(engine: &Engine, epoch: &ContinuityEpoch) -> Result<(), StoreError> {
    const INSERT: &str = "INSERT INTO log_epochs VALUES ($1, $2) ON CONFLICT DO NOTHING";
    let number = i64::from(epoch.number);
    let details = epoch.to_entry().value;
    let is_loss = epoch.cause.is_loss();
    let was_inserted = engine.transact(move |tx| {
        Box::pin(async move {
            let is_new = match tx.connection() {
                TxConnection::Sqlite(connection) => connection.execute(INSERT, (number, details))? > 0,
                TxConnection::Postgres(connection) => {
                    let inserted = sqlx::query(INSERT).bind(number).bind(details).execute(connection).await;
                    inserted.map_err(|error| to_store_error(&error))?.rows_affected() > 0
                }
            };
            if is_new && is_loss {
                // Raise the fence first, so that no process observes the new key counter without it.
                tx.raise_epoch(FENCE);
                // Appends in flight hold a lock on the agent keys' change counter. Raising it waits for them,
                // and forces later appends to read the fence.
                tx.raise_epoch(ChangeKind::AGENT_KEYS);
            }
            Ok(())
        })
    });
    was_inserted.await
}

/// Replaces an epoch that is still in the stage `from`.
pub async fn update(engine: &Engine, from: EpochStage, epoch: &ContinuityEpoch) -> Result<(), StoreError> {
    let id = epoch.id.to_string();
    let stage = serde_json::json!(from).to_string();
    let details = epoch.to_entry().value;
    match writing!(engine, update(&id, &stage, &details))? {
        true => Ok(()),
        false => Err(StoreError::Unavailable(format!("another process has changed epoch {}", epoch.id))),
    }
}

/// The time of the newest receipt.
pub async fn newest_receipt_time(engine: &Engine) -> Result<Timestamp, StoreError> {
    Ok(Timestamp::from_micros(crate::reading!(engine, newest_receipt())?.unwrap_or(0)))
}

/// Ends all sessions of the console.
pub async fn end_sessions(engine: &Engine) -> Result<(), StoreError> {
    writing!(engine, end_sessions())
}

fn decode(details: &str) -> Result<ContinuityEpoch, StoreError> {
    serde_json::from_str(details)
        .map_err(|error| StoreError::damaged(format!("a row of log_epochs: {error}")))
}

mod sqlite {
    use rusqlite::{Connection, Result};

    pub(super) fn status(connection: &Connection) -> Result<Vec<(String, i64)>> {
        connection.prepare_cached(super::STATUS_SQL)?.query_map((), |row| row.try_into())?.collect()
    }

    pub(super) fn update(connection: &Connection, id: &str, stage: &str, details: &str) -> Result<bool> {
        let sql =
            "UPDATE log_epochs SET details = ?3 WHERE details ->> 'id' = ?1 AND details -> 'stage' = ?2";
        Ok(connection.execute(sql, (id, stage, details))? > 0)
    }

    pub(super) fn newest_receipt(connection: &Connection) -> Result<Option<i64>> {
        connection.query_row("SELECT max(updated_at) FROM sequence_counters", (), |row| row.get(0))
    }

    pub(super) fn end_sessions(connection: &Connection) -> Result<()> {
        connection.execute_batch("DELETE FROM page_sessions")
    }
}

mod postgres {
    use sqlx::{PgConnection, Result};

    use super::{StoreError, to_store_error};
    use crate::postgres::pool::PostgresPool;

    pub(super) async fn status(connection: &mut PgConnection) -> Result<Vec<(String, i64)>, StoreError> {
        sqlx::query_as(super::STATUS_SQL).fetch_all(connection).await.map_err(|error| to_store_error(&error))
    }

    pub(super) async fn update(
        connection: &mut PgConnection,
        id: &str,
        stage: &str,
        details: &str,
    ) -> Result<bool> {
        let sql = "UPDATE log_epochs SET details = $3 WHERE details::json ->> 'id' = $1 AND (details::json -> 'stage')::text = $2";
        Ok(sqlx::query(sql).bind(id).bind(stage).bind(details).execute(connection).await?.rows_affected() > 0)
    }

    pub(super) async fn newest_receipt(pool: &PostgresPool) -> Result<Option<i64>> {
        sqlx::query_scalar(
            "SELECT (extract(epoch FROM max(updated_at)) * 1e6)::bigint FROM sequence_counters",
        )
        .fetch_one(pool)
        .await
    }

    pub(super) async fn end_sessions(connection: &mut PgConnection) -> Result<()> {
        sqlx::query("DELETE FROM page_sessions").execute(connection).await.map(drop)
    }
}

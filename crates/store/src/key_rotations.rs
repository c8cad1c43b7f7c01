//! Rotations of the node's own keys: the sequencer key and the secrets key.
//!
//! A rotation is one row, so it exists completely or not at all. A key has at most one successor, and a stage never moves back.
//! Every change raises [`CHANGES`]. Private keys reach this module only in encrypted form.

use crate::postgres::error::refuse;
use crate::{ChangeKind, Engine, Snapshot, SnapshotConnection, StoreError, TxConnection, reading};

/// The epoch that tells processes to read the rotations again.
pub const CHANGES: ChangeKind = ChangeKind::new("key_rotations");

/// A key that can be rotated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyKind {
    /// Signs receipts.
    Sequencer,
    /// Encrypts stored secrets.
    Secrets,
}

/// How far a rotation has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Processes fetch the new key, and still use the previous one.
    Announced = 0,
    /// Processes use the new key.
    Active = 1,
    /// The previous key no longer leads to the new one.
    Finished = 2,
}

/// The replacement of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rotation {
    /// The public key or fingerprint of the key that is replaced.
    pub previous_id: String,
    /// That of its successor.
    pub next_id: String,
    /// The stage.
    pub stage: Stage,
    /// For the sequencer key, a [`bowline_ves::KeySuccession`] as JSON.
    pub succession: Option<String>,
    /// The handover: the new key, encrypted under the previous one.
    pub sealed_next: Option<Vec<u8>>,
    /// For the secrets key, the previous key, encrypted under the new one.
    pub sealed_previous: Option<Vec<u8>>,
}

type Row = (String, String, i64, Option<String>, Option<Vec<u8>>, Option<Vec<u8>>);

impl KeyKind {
    /// The name in the database and in messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Sequencer => "sequencer",
            Self::Secrets => "secrets",
        }
    }
}

/// All rotations of one kind.
pub async fn list(engine: &Engine, kind: KeyKind) -> Result<Vec<Rotation>, StoreError> {
    Ok(reading!(engine, list(kind.as_str()))?.into_iter().map(rotation).collect())
}

/// [`list`] in a snapshot of the current schema version.
pub async fn list_in(snapshot: &mut dyn Snapshot, kind: KeyKind) -> Result<Vec<Rotation>, StoreError> {
    let rows = match snapshot.connection() {
        SnapshotConnection::Sqlite(file) => {
            file.run(move |file| Ok(sqlite::list(file, kind.as_str())?)).await?
        }
        SnapshotConnection::Postgres(connection) => {
            postgres::list(connection, kind.as_str()).await.map_err(|error| refuse(&error))?
        }
    };
    Ok(rows.into_iter().map(rotation).collect())
}

/// Inserts a rotation, or moves it to a later stage and replaces its handover. Does nothing if the key has another successor.
pub async fn put(engine: &Engine, kind: KeyKind, rotation: Rotation) -> Result<(), StoreError> {
    engine
        .transact(move |tx| {
            Box::pin(async move {
                tx.raise(CHANGES);
                match tx.connection() {
                    TxConnection::Sqlite(connection) => sqlite::put(connection, kind.as_str(), rotation)?,
                    TxConnection::Postgres(connection) => {
                        postgres::put(connection, kind.as_str(), rotation).await.map_err(|e| refuse(&e))?;
                    }
                }
                Ok(())
            })
        })
        .await
}

fn rotation((previous_id, next_id, stage, succession, sealed_next, sealed_previous): Row) -> Rotation {
    // A check constraint excludes other values.
    let stage = match stage {
        0 => Stage::Announced,
        1 => Stage::Active,
        _ => Stage::Finished,
    };
    Rotation { previous_id, next_id, stage, succession, sealed_next, sealed_previous }
}

mod sqlite {
    use rusqlite::{Connection, Result};

    use super::{Rotation, Row};

    pub(super) fn list(connection: &Connection, kind: &str) -> Result<Vec<Row>> {
        let sql =
            "SELECT previous_id, next_id, stage, succession, sealed_next, sealed_previous FROM key_rotations
             WHERE kind = ?1 ORDER BY previous_id";
        connection.prepare_cached(sql)?.query_map([kind], |row| row.try_into())?.collect()
    }

    pub(super) fn put(connection: &Connection, kind: &str, rotation: Rotation) -> Result<()> {
        let Rotation { previous_id, next_id, stage, succession, sealed_next, sealed_previous } = rotation;
        let sql = "INSERT INTO key_rotations (kind, previous_id, next_id, stage, succession, sealed_next, sealed_previous)
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)
             ON CONFLICT (kind, previous_id) DO UPDATE SET stage = excluded.stage, sealed_next = excluded.sealed_next
             WHERE next_id = excluded.next_id AND stage < excluded.stage";
        let values = (kind, previous_id, next_id, stage as i64, succession, sealed_next, sealed_previous);
        connection.execute(sql, values).map(drop)
    }
}

mod postgres {
    use sqlx::{PgConnection, PgExecutor, Result};

    use super::{Rotation, Row};

    pub(super) async fn list(executor: impl PgExecutor<'_>, kind: &str) -> Result<Vec<Row>> {
        let sql =
            "SELECT previous_id, next_id, stage, succession, sealed_next, sealed_previous FROM key_rotations
             WHERE kind = $1 ORDER BY previous_id";
        sqlx::query_as(sql).bind(kind).fetch_all(executor).await
    }

    pub(super) async fn put(connection: &mut PgConnection, kind: &str, rotation: Rotation) -> Result<()> {
        let Rotation { previous_id, next_id, stage, succession, sealed_next, sealed_previous } = rotation;
        let sql = "INSERT INTO key_rotations AS r (kind, previous_id, next_id, stage, succession, sealed_next, sealed_previous)
             VALUES ($1, $2, $3, $4, $5, $6, $7)
             ON CONFLICT (kind, previous_id) DO UPDATE SET stage = excluded.stage, sealed_next = excluded.sealed_next
             WHERE r.next_id = excluded.next_id AND r.stage < excluded.stage";
        let upsert = sqlx::query(sql).bind(kind).bind(previous_id).bind(next_id).bind(stage as i64);
        upsert.bind(succession).bind(sealed_next).bind(sealed_previous).execute(connection).await.map(drop)
    }
}

//! The consumers' table: a row for each, with its cursor and the batch under way, in native SQL on each engine.
//!
//! A batch is held by its token: a reader acknowledges it for as long as no other one has taken it over, whatever the clock
//! says. Every write is one statement that names what it expects, so no two readers move a cursor at once.

mod postgres;
mod records;
mod sqlite;

use bowline_store::tables::postgres::refuse;
use bowline_store::{
    CursorRecord, Diagnostics, Engine, Reader, Snapshot, SnapshotConnection, StoreError, SubsystemMigrations,
    migrations, reading, writing,
};
use bowline_types::{StreamId, TenantId, Timestamp};
use uuid::Uuid;

pub use self::records::{
    BatchRecord, Claim, Claimed, ConsumerKey, ConsumerRecord, CursorMove, Figures, Insertion, NewConsumer,
    Passage, Selection, TYPE_SEPARATOR,
};

/// The migrations of consumers.
pub const MIGRATIONS: SubsystemMigrations =
    SubsystemMigrations { subsystem: "consumers", migrations: migrations![45 "0045_consumers"] };

/// A consumer.
///
/// # Errors
/// The store's.
pub async fn find(
    engine: &Engine,
    key: ConsumerKey,
    now: Timestamp,
) -> Result<Option<ConsumerRecord>, StoreError> {
    reading!(engine, find(&key, now))
}

/// A tenant's consumers, ascending by name.
///
/// # Errors
/// The store's.
pub async fn list(
    engine: &Engine,
    tenant_id: TenantId,
    now: Timestamp,
) -> Result<Vec<ConsumerRecord>, StoreError> {
    reading!(engine, list(tenant_id, now))
}

/// Consumers of a stream, `limit` at most: of one tenant, or of all.
///
/// # Errors
/// The store's.
pub(crate) async fn of_stream(
    engine: &Engine,
    stream: StreamId,
    owner: Option<TenantId>,
    limit: usize,
) -> Result<Vec<ConsumerRecord>, StoreError> {
    reading!(engine, of_stream(stream, owner, limit))
}

/// The cursor of the stream's slowest consumer, which archival stays behind.
///
/// # Errors
/// The store's.
pub async fn lowest_cursor(engine: Engine, stream: StreamId) -> Result<Option<CursorRecord>, StoreError> {
    let consumers = of_stream(&engine, stream, None, usize::MAX).await?;
    Ok(consumers.into_iter().min_by_key(|consumer| consumer.acknowledged).map(|consumer| CursorRecord {
        follower: format!("consumer {}", consumer.key.name),
        stream,
        sequence_number: consumer.acknowledged,
    }))
}

/// Makes a consumer, unless there is one of that name or the tenant has `per_tenant_max`.
///
/// # Errors
/// The store's.
pub async fn insert(engine: &Engine, new: NewConsumer, per_tenant_max: u64) -> Result<Insertion, StoreError> {
    writing!(engine, insert(&new, per_tenant_max))
}

/// Deletes a consumer; `false` if there was none.
///
/// # Errors
/// The store's.
pub async fn delete(engine: &Engine, key: ConsumerKey) -> Result<bool, StoreError> {
    writing!(engine, delete(&key))
}

/// Gives a reader the batch behind the cursor. None if the cursor moved since it was read, or another reader has a batch.
///
/// # Errors
/// The store's.
pub async fn claim(engine: &Engine, claim: Claim) -> Result<Option<Claimed>, StoreError> {
    writing!(engine, claim(&claim))
}

/// Moves the cursor forward within the batch of that token, and renews the lease if the batch has more events. `false` if the
/// token holds no batch with such an event, or the cursor is there already.
///
/// # Errors
/// The store's.
pub async fn acknowledge(engine: &Engine, step: CursorMove, token: Uuid) -> Result<bool, StoreError> {
    writing!(engine, acknowledge(&step, token))
}

/// Gives the batch of that token back; `false` if the token holds none.
///
/// # Errors
/// The store's.
pub async fn give_back(engine: &Engine, key: ConsumerKey, token: Uuid) -> Result<bool, StoreError> {
    writing!(engine, give_back(&key, token))
}

/// Puts the cursor anywhere and takes the batch from its reader; `false` if there is no such consumer.
///
/// # Errors
/// The store's.
pub async fn reset(engine: &Engine, step: CursorMove) -> Result<bool, StoreError> {
    writing!(engine, reset(&step))
}

/// Moves the cursor over events that the filters don't pass; `false` if it has moved since, or a batch is under way.
///
/// # Errors
/// The store's.
pub async fn pass(engine: &Engine, passage: Passage) -> Result<bool, StoreError> {
    writing!(engine, pass(&passage))
}

/// Figures of all consumers.
///
/// # Errors
/// The store's.
pub async fn figures(engine: &Engine) -> Result<Figures, StoreError> {
    reading!(engine, figures())
}

/// Consumers whose cursor and next event are both older than `before`, `limit` at most; the one whose event has waited longest
/// comes first.
///
/// # Errors
/// The store's.
pub async fn standing(
    inspector: &dyn Diagnostics,
    before: Timestamp,
    limit: usize,
) -> Result<Vec<ConsumerRecord>, StoreError> {
    match inspector.reader().await? {
        Reader::Sqlite(file) => {
            file.run(move |connection| Ok(sqlite::standing(connection, before, limit)?)).await
        }
        Reader::Postgres(mut server) => {
            postgres::standing(&mut server, before, limit).await.map_err(|error| refuse(&error))
        }
    }
}

/// Consumers whose cursor or batch is not within their stream, `limit` at most; of one stream, or of all.
///
/// # Errors
/// The store's.
pub async fn misplaced(
    snapshot: &mut dyn Snapshot,
    of: Option<StreamId>,
    limit: usize,
) -> Result<Vec<ConsumerRecord>, StoreError> {
    match snapshot.connection() {
        SnapshotConnection::Sqlite(file) => {
            file.run(move |connection| Ok(sqlite::misplaced(connection, of, limit)?)).await
        }
        SnapshotConnection::Postgres(connection) => {
            postgres::misplaced(connection, of, limit).await.map_err(|error| refuse(&error))
        }
    }
}

//! Erasure requests and their progress.
//!
//! Several processes may work on one request. Its revision lets only one of them record each step.

use bowline_types::{EventId, StreamId, Timestamp};
use uuid::Uuid;

use super::{ErasureSubject, LegalHoldRecord, REQUEST_CHANGES, holds};
use crate::sql::{SqlRow, StatementError, by_engine, decode, sql};
use crate::{Engine, StoreError, Tx};

const COLUMNS: &str = "tenant_id, store_id, request_id, requested_at, stage, revision, details";

/// An accepted erasure request, as stored.
#[derive(Debug, Clone)]
pub struct StoredErasureRequest {
    /// Its ID.
    pub id: Uuid,
    /// The stream that it was made for.
    pub stream: StreamId,
    /// When it was accepted.
    pub requested_at: Timestamp,
    /// Its next step.
    pub stage: ErasureStage,
    /// The number of times that the request has been saved.
    pub revision: i64,
    /// JSON that the store does not interpret.
    pub details: String,
}

/// The steps of an erasure, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErasureStage {
    /// Removing the payloads and their copies.
    Payloads,
    /// Rewriting archive files.
    Archives,
    /// Rewriting the SQLite file.
    Compaction,
    /// Nothing is left to do.
    Complete,
}

impl ErasureStage {
    /// Its name in the database and in responses.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Payloads => "payloads",
            Self::Archives => "archives",
            Self::Compaction => "compaction",
            Self::Complete => "complete",
        }
    }

    /// Parses a stored stage name. A request with an unknown stage starts again from the first stage, which
    /// is safe because every step is idempotent.
    pub(super) fn from_stored_name(name: &str) -> Self {
        let later = [Self::Archives, Self::Compaction, Self::Complete];
        later.into_iter().find(|stage| stage.as_str() == name).unwrap_or(Self::Payloads)
    }
}

/// The result of [`save`].
#[derive(Debug)]
pub enum ErasureSaveOutcome {
    /// The request is durable.
    Saved,
    /// This hold covers a subject; nothing was written.
    Held(Box<LegalHoldRecord>),
    /// Another process has saved the request since it was read; nothing was written.
    Superseded,
}

/// Inserts or updates a request, atomically with the legal hold check of the subjects that it adds.
/// The subjects MUST belong to the request's tenant.
pub async fn save(
    engine: &Engine,
    request: StoredErasureRequest,
    added: Vec<ErasureSubject>,
) -> Result<ErasureSaveOutcome, StoreError> {
    engine.transact(move |tx| Box::pin(async move { write(tx, &request, &added).await })).await
}

/// Inserts a request that a restore has lost. It has passed the legal hold check once, and later holds do not stop it.
pub async fn reinstate(
    engine: &Engine,
    request: StoredErasureRequest,
    subjects: Vec<ErasureSubject>,
) -> Result<(), StoreError> {
    let saved = engine.transact(move |tx| {
        tx.raise_epoch(REQUEST_CHANGES);
        Box::pin(async move { upsert(tx, &request, &subjects).await })
    });
    saved.await.map(drop)
}

/// The request with that ID.
pub async fn request(engine: &Engine, id: Uuid) -> Result<Option<StoredErasureRequest>, StoreError> {
    let select = sql(format!("SELECT {COLUMNS} FROM erasure_requests WHERE request_id = $1"));
    select.bind(id).read_one(engine).await?.as_ref().map(request_from_row).transpose()
}

/// A page of a stream's requests, oldest first.
pub async fn requests(
    engine: &Engine,
    stream: StreamId,
    limit: usize,
    offset: u64,
) -> Result<Vec<StoredErasureRequest>, StoreError> {
    let select = sql(format!(
        "SELECT {COLUMNS} FROM erasure_requests WHERE tenant_id = $1 AND store_id = $2
         ORDER BY requested_at, request_id LIMIT $3 OFFSET $4"
    ));
    decode(&select.bind_stream(stream).bind(limit).bind(offset).read(engine).await?, request_from_row)
}

/// The incomplete requests of all tenants, oldest first.
pub async fn pending(engine: &Engine) -> Result<Vec<(Uuid, ErasureStage)>, StoreError> {
    let select =
        sql("SELECT request_id, stage FROM erasure_requests WHERE stage <> 'complete' ORDER BY requested_at");
    decode(&select.read(engine).await?, |row| {
        Ok((row.get("request_id")?, ErasureStage::from_stored_name(&row.get::<String>("stage")?)))
    })
}

async fn write(
    tx: &mut Tx<'_>,
    request: &StoredErasureRequest,
    added: &[ErasureSubject],
) -> Result<ErasureSaveOutcome, StatementError> {
    if let Some(hold) = holds::find_covering_hold(tx, request.stream.tenant_id, added).await? {
        return Ok(ErasureSaveOutcome::Held(Box::new(hold)));
    }
    let is_saved = upsert(tx, request, added).await?;
    if is_saved && !added.is_empty() {
        tx.raise_epoch(REQUEST_CHANGES);
    }
    Ok(if is_saved { ErasureSaveOutcome::Saved } else { ErasureSaveOutcome::Superseded })
}

async fn upsert(
    tx: &mut Tx<'_>,
    request: &StoredErasureRequest,
    added: &[ErasureSubject],
) -> Result<bool, StatementError> {
    let upsert = sql(format!(
        "INSERT INTO erasure_requests AS r ({COLUMNS}) VALUES ($1, $2, $3, $4, $5, $6 + 1, $7)
         ON CONFLICT (request_id) DO UPDATE SET stage = $5, revision = $6 + 1, details = $7 WHERE r.revision = $6"
    ));
    let StoredErasureRequest { id, stream, requested_at, stage, revision, details } = request;
    let upsert = upsert.bind_stream(*stream).bind(*id).bind(*requested_at).bind(stage.as_str());
    if upsert.bind(*revision).bind(details).execute(tx).await? == 0 {
        return Ok(false);
    }
    let events: Vec<_> =
        added.iter().filter_map(|subject| Some((subject.stream.store_id, subject.event?))).collect();
    let reserve = by_engine(|dialect| {
        let columns = "store_id, sequence_number, event_id, erasure_event_id";
        let events = dialect.list_table(2, columns);
        format!(
            "INSERT INTO erased_events (tenant_id, {columns}) SELECT $1, k.* FROM {events} WHERE true ON CONFLICT DO NOTHING"
        )
    });
    let reserve = reserve
        .bind(stream.tenant_id)
        .bind_each(events.iter().map(|(store_id, _)| *store_id))
        .bind_each(events.iter().map(|(_, (_, number))| *number))
        .bind_each(events.iter().map(|(_, (event_id, _))| *event_id))
        .bind_each(events.iter().map(|_| EventId::random()));
    reserve.execute(tx).await.map(|_| true)
}

fn request_from_row(row: &SqlRow) -> Result<StoredErasureRequest, StoreError> {
    Ok(StoredErasureRequest {
        id: row.get("request_id")?,
        stream: row.stream()?,
        requested_at: row.get("requested_at")?,
        stage: ErasureStage::from_stored_name(&row.get::<String>("stage")?),
        revision: row.get("revision")?,
        details: row.get("details")?,
    })
}

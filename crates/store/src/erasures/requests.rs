//! Erasure requests and their progress.
//!
//! Several processes may work on one request. Its revision lets only one of them record each step.

use bowline_types::{StreamId, Timestamp};
use uuid::Uuid;

use super::holds::decode;
use super::{Hold, REQUEST_CHANGES, Subject, postgres, sqlite};
use crate::features::{self, Feature};
use crate::postgres::error::refuse;
use crate::sqlite::pool::Failure;
use crate::{Engine, StoreError, Tx, TxConnection, reading, writing};

/// An accepted request.
#[derive(Debug, Clone)]
pub struct Request {
    /// Its ID.
    pub id: Uuid,
    /// The stream that it was made for.
    pub stream: StreamId,
    /// When it was accepted.
    pub requested_at: Timestamp,
    /// Its next step.
    pub stage: Stage,
    /// How often it has been saved.
    pub revision: i64,
    /// JSON that the store does not interpret.
    pub details: String,
}

/// The steps of an erasure, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Removing the payloads and their copies.
    Payloads,
    /// Rewriting archive files.
    Archives,
    /// Rewriting the SQLite file.
    Compaction,
    /// Nothing is left to do.
    Complete,
}

impl Stage {
    /// Its name in the database and in responses.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Payloads => "payloads",
            Self::Archives => "archives",
            Self::Compaction => "compaction",
            Self::Complete => "complete",
        }
    }

    /// Every step is idempotent, so a request with an unknown stage starts again.
    pub(super) fn stored(name: &str) -> Self {
        let later = [Self::Archives, Self::Compaction, Self::Complete];
        later.into_iter().find(|stage| stage.as_str() == name).unwrap_or(Self::Payloads)
    }
}

/// The result of [`save`].
#[derive(Debug)]
pub enum SaveOutcome {
    /// The request is durable.
    Saved,
    /// This hold covers a subject; nothing was written.
    Held(Box<Hold>),
    /// Another process has saved the request since it was read; nothing was written.
    Superseded,
}

/// Inserts or updates a request, atomically with the legal hold check of the subjects that it adds.
/// The subjects MUST belong to the request's tenant.
pub async fn save(engine: &Engine, request: Request, added: Vec<Subject>) -> Result<SaveOutcome, StoreError> {
    features::require(engine, Feature::ERASURE).await?;
    engine.transact(move |tx| Box::pin(async move { write(tx, &request, &added).await })).await
}

/// Inserts a request that a restore has lost. It has passed the legal hold check once, and later holds do not stop it.
pub async fn reinstate(engine: &Engine, request: Request, subjects: Vec<Subject>) -> Result<(), StoreError> {
    features::record(engine, Feature::ERASURE).await?;
    writing!(engine, save(&request, &subjects), REQUEST_CHANGES).map(drop)
}

/// The request with that ID.
pub async fn request(engine: &Engine, id: Uuid) -> Result<Option<Request>, StoreError> {
    reading!(engine, request(id))
}

/// A page of a stream's requests, oldest first.
pub async fn requests(
    engine: &Engine,
    stream: StreamId,
    limit: usize,
    offset: u64,
) -> Result<Vec<Request>, StoreError> {
    reading!(engine, requests(stream, limit, offset))
}

/// The incomplete requests of all tenants, oldest first.
pub async fn pending(engine: &Engine) -> Result<Vec<(Uuid, Stage)>, StoreError> {
    let rows = reading!(engine, pending())?;
    Ok(rows.into_iter().map(|(id, stage)| (id, Stage::stored(&stage))).collect())
}

async fn write(tx: &mut Tx<'_>, request: &Request, added: &[Subject]) -> Result<SaveOutcome, Failure> {
    let tenant_id = request.stream.tenant_id;
    let holds = match tx.connection() {
        TxConnection::Sqlite(connection) => sqlite::holds(connection, tenant_id)?,
        TxConnection::Postgres(connection) => {
            postgres::locked_holds(connection, tenant_id).await.map_err(|error| refuse(&error))?
        }
    };
    if let Some(hold) = decode(&holds)?.into_iter().find(|hold| hold.covers(added)) {
        return Ok(SaveOutcome::Held(Box::new(hold)));
    }
    let is_saved = match tx.connection() {
        TxConnection::Sqlite(connection) => sqlite::save(connection, request, added)?,
        TxConnection::Postgres(connection) => {
            postgres::save(connection, request, added).await.map_err(|error| refuse(&error))?
        }
    };
    if is_saved && !added.is_empty() {
        tx.raise(REQUEST_CHANGES);
    }
    Ok(if is_saved { SaveOutcome::Saved } else { SaveOutcome::Superseded })
}

//! The tables of messages about approvals: an organization's sender, news from the projection, and each person's
//! digest.
//!
//! News are written with the projection's rows, and deleted in the transaction that puts them into digests. A digest is
//! emptied in the transaction that adds the job of its message. So a crash neither loses nor repeats news.

mod postgres;
mod sqlite;

use bowline_store::tables::postgres::refuse;
use bowline_store::tables::sqlite::Failure;
use bowline_store::{ChangeKind, Diagnostics, Engine, Reader, StoreError, Tx, TxConnection, reading};
use bowline_types::{AgentId, TenantId, Timestamp};

/// The epoch of receivers: it grows when an organization's sender or any person has changed.
pub(crate) const RECEIVERS: ChangeKind = ChangeKind::new("approval_receivers");

/// News of one organization that are kept; beyond this the oldest ones are deleted.
const NEWS_MAX: u64 = 10_000;

/// A person's digest, as JSON.
#[derive(Debug, Clone)]
pub(crate) struct DigestRow {
    pub(crate) tenant_id: TenantId,
    pub(crate) person_id: AgentId,
    pub(crate) digest: String,
    pub(crate) due_at: Option<Timestamp>,
}

/// The JSON of an organization's sender, and the last event that had its news.
pub(crate) async fn sender(
    engine: &Engine,
    tenant_id: TenantId,
) -> Result<Option<(String, u64)>, StoreError> {
    reading!(engine, sender(tenant_id))
}

/// Sets an organization's sender, or ends its messages. If there was no sender before, events up to `head` make no
/// news.
pub(crate) async fn put_sender(
    engine: &Engine,
    tenant_id: TenantId,
    sender: Option<String>,
    head: u64,
) -> Result<(), StoreError> {
    let put = engine.transact(move |tx| {
        Box::pin(async move {
            let sender = sender.as_deref();
            match tx.connection() {
                TxConnection::Sqlite(connection) => sqlite::put_sender(connection, tenant_id, sender, head)?,
                TxConnection::Postgres(connection) => {
                    let put = postgres::put_sender(connection, tenant_id, sender, head).await;
                    put.map_err(|error| refuse(&error))?;
                }
            }
            tx.raise(RECEIVERS);
            Ok::<_, Failure>(())
        })
    });
    put.await
}

/// Writes the news of events up to `to`, each with its number.
pub(crate) async fn add_news(
    tx: &mut Tx<'_>,
    tenant_id: TenantId,
    to: u64,
    news: &[(u64, String)],
) -> Result<(), Failure> {
    match tx.connection() {
        TxConnection::Sqlite(connection) => Ok(sqlite::add_news(connection, tenant_id, to, news)?),
        TxConnection::Postgres(connection) => {
            let added = postgres::add_news(connection, tenant_id, to, news).await;
            Ok(added.map_err(|error| refuse(&error))?)
        }
    }
}

/// Organizations with news that no digest has.
pub(crate) async fn tenants_with_news(engine: &Engine, limit: usize) -> Result<Vec<TenantId>, StoreError> {
    reading!(engine, tenants_with_news(limit))
}

/// An organization's oldest news, with their numbers.
pub(crate) async fn news(
    engine: &Engine,
    tenant_id: TenantId,
    limit: usize,
) -> Result<Vec<(u64, String)>, StoreError> {
    reading!(engine, news(tenant_id, limit))
}

/// The digests of an organization's people.
pub(crate) async fn digests(engine: &Engine, tenant_id: TenantId) -> Result<Vec<DigestRow>, StoreError> {
    reading!(engine, digests(tenant_id))
}

/// Digests whose message is due, the longest overdue first.
pub(crate) async fn due(engine: &Engine, now: Timestamp, limit: usize) -> Result<Vec<DigestRow>, StoreError> {
    reading!(engine, due(now, limit))
}

/// Writes digests in the place of those that were there, and forgets the news of an organization up to a number.
pub(crate) async fn put_digests(
    tx: &mut Tx<'_>,
    digests: &[DigestRow],
    told: Option<(TenantId, u64)>,
) -> Result<(), Failure> {
    match tx.connection() {
        TxConnection::Sqlite(connection) => Ok(sqlite::put_digests(connection, digests, told)?),
        TxConnection::Postgres(connection) => {
            let put = postgres::put_digests(connection, digests, told).await;
            Ok(put.map_err(|error| refuse(&error))?)
        }
    }
}

/// A person by id alone, as JSON, with the organization.
pub(crate) async fn person(engine: &Engine, id: AgentId) -> Result<Option<(TenantId, String)>, StoreError> {
    reading!(engine, person(id))
}

/// How many people get messages.
pub(crate) async fn receivers(inspector: &dyn Diagnostics) -> Result<u64, StoreError> {
    match inspector.reader().await? {
        Reader::Sqlite(file) => file.run(|connection| Ok(sqlite::receivers(connection)?)).await,
        Reader::Postgres(mut server) => {
            postgres::receivers(&mut server).await.map_err(|error| refuse(&error))
        }
    }
}

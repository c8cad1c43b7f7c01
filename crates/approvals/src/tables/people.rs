//! Login lookups, the list of people, and the transaction that saves a person.
//!
//! Each function runs native SQL on the store's engine. The caller checks the rules, under the organization's lock.

mod postgres;
mod sqlite;

use bowline_store::tables::postgres::refuse;
use bowline_store::tables::sqlite::Failure;
use bowline_store::{Engine, Lease, StoreError, TxConnection, reading, writing};
use bowline_types::{AgentId, TenantId};

use super::messages::RECEIVERS;

/// A person's row to insert or replace.
#[derive(Debug)]
pub(crate) struct PersonRow {
    pub(crate) tenant_id: TenantId,
    pub(crate) id: AgentId,
    pub(crate) login: String,
    pub(crate) delegate_id: Option<AgentId>,
    pub(crate) json: String,
    /// The JSON that the row must still have; `None` for a new person.
    pub(crate) previous_json: Option<String>,
    pub(crate) ends_sessions: bool,
}

/// The organizations that have people, at the cost of one index lookup each.
pub(crate) async fn organizations(engine: &Engine) -> Result<Vec<TenantId>, StoreError> {
    reading!(engine, organizations())
}

/// The JSON of the people in these organizations whose login has one of the spellings.
pub(crate) async fn by_login(
    engine: &Engine,
    tenants: Vec<TenantId>,
    spellings: [String; 3],
) -> Result<Vec<(TenantId, String)>, StoreError> {
    reading!(engine, by_login(&tenants, &spellings))
}

/// The logins that could normalize to `key`: the key itself, and all that are not ASCII.
pub(crate) async fn similar_logins(
    engine: &Engine,
    tenant_id: TenantId,
    key: String,
) -> Result<Vec<String>, StoreError> {
    reading!(engine, similar_logins(tenant_id, &key))
}

/// The JSON of the people after a position, ordered by original login and ID.
pub(crate) async fn page(
    engine: &Engine,
    tenant_id: TenantId,
    (key, id): (String, AgentId),
    limit: usize,
) -> Result<Vec<String>, StoreError> {
    reading!(engine, page(tenant_id, (&key, id), limit))
}

/// Ends everyone's sessions. The node's own rows stay, because they mark used wallet challenges.
pub(crate) async fn end_all_sessions(engine: &Engine) -> Result<(), StoreError> {
    writing!(engine, end_sessions_except(crate::entity::NODE_AGENT))
}

/// Writes the row and, if requested, ends the person's sessions, atomically. Returns `false` if the row has changed.
pub(crate) async fn save(engine: &Engine, lease: Option<Lease>, row: PersonRow) -> Result<bool, StoreError> {
    let saved = engine.transact(move |tx| {
        Box::pin(async move {
            if let Some(lease) = &lease {
                tx.hold(lease).await?;
            }
            let is_saved = match tx.connection() {
                TxConnection::Sqlite(connection) => sqlite::save(connection, &row)?,
                TxConnection::Postgres(connection) => {
                    postgres::save(connection, &row).await.map_err(|error| refuse(&error))?
                }
            };
            if row.previous_json.is_some() {
                tx.raise(RECEIVERS);
            }
            Ok::<_, Failure>(is_saved)
        })
    });
    saved.await
}

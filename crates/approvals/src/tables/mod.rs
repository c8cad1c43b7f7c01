//! The tables of approvals: people, sessions, documents and messages, which are original, and the projection's rows.
//!
//! Rows have columns for searched fields and JSON for the rest. Each function runs native SQL on the store's engine; none
//! decides anything.

pub(crate) mod inspection;
pub(crate) mod messages;
pub(crate) mod people;
mod postgres;
pub(crate) mod repair;
pub(crate) mod retention;
mod sqlite;

use bowline_store::tables::postgres::refuse;
use bowline_store::tables::sqlite::Failure;
use bowline_store::{
    Diagnostics, Engine, Reader, Snapshot, SnapshotConnection, StoreError, SubsystemMigrations, Tx,
    TxConnection, migrations, reading, writing,
};
use bowline_types::{AgentId, TenantId, Timestamp};
use bowline_ves::Hash;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use crate::entity::Entity;

/// The migrations of approvals.
pub const MIGRATIONS: SubsystemMigrations = SubsystemMigrations {
    subsystem: "approvals",
    migrations: migrations![
        40 "0040_approval_people",
        41 "0041_approvals",
        42 "0042_approval_documents",
        43 "0043_approval_places_in_order",
        56 "0056_approval_fingerprints",
        57 "0057_approval_counts",
        58 "0058_approvals_due_in_order",
        65 "0065_approval_messages",
        66 "0066_approvals_without_cancelling",
        67 "0067_approval_places_by_number",
    ],
};

/// The kind of a row of the projection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryKind {
    /// A workflow in its newest version.
    Workflow = 0,
    /// An approval.
    Approval = 1,
}

/// A row of the projection.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) kind: EntryKind,
    pub(crate) id: Uuid,
    /// The number of the first event in the stream.
    pub(crate) first_number: u64,
    pub(crate) status: &'static str,
    pub(crate) workflow_id: Uuid,
    pub(crate) requester_id: AgentId,
    pub(crate) due_at: Option<Timestamp>,
    /// The hash of the decision, once there is one.
    pub(crate) fingerprint: Option<Hash>,
    pub(crate) body: String,
    /// Its readers; `true` for those whose decision it waits for.
    pub(crate) places: Vec<(String, bool)>,
}

/// Which rows are listed, the newest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct Listing {
    pub(crate) status: Option<String>,
    pub(crate) workflow_id: Option<Uuid>,
    pub(crate) requester_id: Option<AgentId>,
    /// Only those that this person was asked to look at: `user:ID`.
    pub(crate) assignee: Option<String>,
    /// Only those that this person requested, acted on or was asked to look at: `user:ID`.
    pub(crate) party: Option<String>,
    /// Only those that have ended.
    pub(crate) is_ended: bool,
    /// Only those that one of these may read, or with `true` waits for; all if absent.
    pub(crate) who: Option<(Vec<String>, bool)>,
    /// Only those that are submitted and have not ended.
    pub(crate) is_pending: bool,
    /// Only those whose first event has a lower number.
    pub(crate) before: Option<u64>,
    pub(crate) limit: usize,
    pub(crate) offset: u64,
}

impl Listing {
    /// The exclusive upper bound of `first_number`.
    fn upper_bound(&self) -> i64 {
        self.before.and_then(|before| i64::try_from(before).ok()).unwrap_or(i64::MAX)
    }

    /// The readers, if the list is narrowed by nothing else: their newest approvals are found by an index.
    fn of_readers_alone(&self) -> Option<(&[String], bool)> {
        let Self { status, workflow_id, requester_id, assignee, party, is_ended, who, .. } = self;
        let people = requester_id.is_some() || assignee.is_some() || party.is_some();
        let is_narrowed = people || status.is_some() || workflow_id.is_some() || *is_ended || self.is_pending;
        who.as_ref().filter(|_| !is_narrowed).map(|(who, is_awaited)| (who.as_slice(), *is_awaited))
    }
}

/// An approval on which time acts, by its place in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Due {
    pub(crate) at: Timestamp,
    pub(crate) tenant_id: TenantId,
    pub(crate) id: Uuid,
}

impl Due {
    /// The place before all approvals.
    pub(crate) const BEGINNING: Self =
        Self { at: Timestamp::from_micros(0), tenant_id: TenantId::from_bytes([0; 16]), id: Uuid::nil() };
}

/// How many approvals wait for time to act, and how many of them should have been acted on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timers {
    pub(crate) waiting: u64,
    pub(crate) missed: u64,
}

/// The JSON of a row.
pub(crate) fn parse<T: DeserializeOwned>(body: &str) -> Result<T, StoreError> {
    serde_json::from_str(body)
        .map_err(|error| StoreError::damaged(format!("cannot read an approvals row: {error}")))
}

/// An approval or a workflow, as far as the projection is. An archived approval is absent.
pub(crate) async fn find<E: Entity>(
    engine: &Engine,
    tenant_id: TenantId,
    id: Uuid,
) -> Result<Option<E>, StoreError> {
    let kind = E::KIND;
    let body: Option<String> = reading!(engine, body(tenant_id, kind, id))?;
    body.as_deref().filter(|body| retention::archived_id(body).is_none()).map(parse).transpose()
}

/// The approvals or workflows of these ids that are there, as far as the projection is.
pub(crate) async fn find_all<E: Entity>(
    engine: &Engine,
    tenant_id: TenantId,
    ids: Vec<Uuid>,
) -> Result<Vec<E>, StoreError> {
    let kind = E::KIND;
    let bodies: Vec<String> = reading!(engine, bodies(tenant_id, kind, &ids))?;
    bodies.iter().filter(|body| retention::archived_id(body).is_none()).map(|body| parse(body)).collect()
}

/// The approval whose decision has that hash.
pub(crate) async fn of_fingerprint(
    engine: &Engine,
    tenant_id: TenantId,
    fingerprint: Hash,
) -> Result<Option<Uuid>, StoreError> {
    reading!(engine, of_fingerprint(tenant_id, fingerprint))
}

/// How many approvals there are by status: those that one of these may read, or all.
pub(crate) async fn counts(
    engine: &Engine,
    tenant_id: TenantId,
    readers: Option<Vec<String>>,
) -> Result<Vec<(String, u64)>, StoreError> {
    reading!(engine, counts(tenant_id, readers.as_deref()))
}

/// The JSON of approvals or workflows, the newest first.
pub(crate) async fn list(
    engine: &Engine,
    tenant_id: TenantId,
    kind: EntryKind,
    listing: Listing,
) -> Result<Vec<String>, StoreError> {
    reading!(engine, list(tenant_id, kind, &listing))
}

/// Approvals behind a place on which time acts now, the longest overdue first. With `is_approved` they are those that are approved and
/// wait for a chain, and else those that wait for people.
pub(crate) async fn due(
    engine: &Engine,
    is_approved: bool,
    now: Timestamp,
    after: Due,
    limit: usize,
) -> Result<Vec<Due>, StoreError> {
    reading!(engine, due(is_approved, now, after, limit))
}

/// Writes rows in the place of those that were there.
pub(crate) async fn put(tx: &mut Tx<'_>, tenant_id: TenantId, entries: &[Entry]) -> Result<(), Failure> {
    match tx.connection() {
        TxConnection::Sqlite(connection) => Ok(sqlite::put(connection, tenant_id, entries)?),
        TxConnection::Postgres(connection) => {
            let written = postgres::put(connection, tenant_id, entries).await;
            Ok(written.map_err(|error| refuse(&error))?)
        }
    }
}

/// How many approvals wait for time to act, and how many since before `missed_before`.
pub(crate) async fn timers(
    inspector: &dyn Diagnostics,
    missed_before: Timestamp,
) -> Result<Timers, StoreError> {
    match inspector.reader().await? {
        Reader::Sqlite(file) => {
            file.run(move |connection| Ok(sqlite::timers(connection, missed_before)?)).await
        }
        Reader::Postgres(mut server) => {
            postgres::timers(&mut server, missed_before).await.map_err(|error| refuse(&error))
        }
    }
}

/// The JSON of published workflows and of people, each with its organization, to check that every step has enough
/// people.
#[derive(Debug, Default)]
pub(crate) struct Staffing {
    /// Published workflows.
    pub(crate) workflows: Vec<(TenantId, String)>,
    /// The names to sign in with and the roles of people who may act.
    pub(crate) people: Vec<(TenantId, String, String)>,
}

/// The workflows and people of all organizations.
pub(crate) async fn staffing(inspector: &dyn Diagnostics) -> Result<Staffing, StoreError> {
    match inspector.reader().await? {
        Reader::Sqlite(file) => file.run(|connection| Ok(sqlite::staffing(connection)?)).await,
        Reader::Postgres(mut server) => postgres::staffing(&mut server).await.map_err(|error| refuse(&error)),
    }
}

/// The JSON of a person.
pub(crate) async fn person(
    engine: &Engine,
    tenant_id: TenantId,
    id: AgentId,
) -> Result<Option<String>, StoreError> {
    reading!(engine, person(tenant_id, id))
}

/// The JSON of people behind a name, ascending by the names that they sign in with.
pub(crate) async fn people(
    engine: &Engine,
    tenant_id: TenantId,
    after: String,
    limit: usize,
) -> Result<Vec<String>, StoreError> {
    reading!(engine, people(tenant_id, &after, limit))
}

/// How many people an organization has.
pub(crate) async fn people_count(engine: &Engine, tenant_id: TenantId) -> Result<u64, StoreError> {
    reading!(engine, people_count(tenant_id))
}

/// The JSON of the people whose delegate a person is, at any time.
pub(crate) async fn delegators(
    engine: &Engine,
    tenant_id: TenantId,
    id: AgentId,
) -> Result<Vec<String>, StoreError> {
    reading!(engine, delegators(tenant_id, id))
}

/// Signs a person in until a time, and forgets sessions that have ended; `false` if that token is there already.
pub(crate) async fn add_session(
    engine: &Engine,
    token_hash: Hash,
    (tenant_id, id): (TenantId, AgentId),
    (now, expires_at): (Timestamp, Timestamp),
) -> Result<bool, StoreError> {
    writing!(engine, add_session(token_hash, tenant_id, id, now, expires_at))
}

/// The person of a session's token.
pub(crate) async fn session(
    engine: &Engine,
    token_hash: Hash,
    now: Timestamp,
) -> Result<Option<(TenantId, AgentId)>, StoreError> {
    reading!(engine, session(token_hash, now))
}

/// Ends a person's sessions, or the one of that token.
pub(crate) async fn end_sessions(
    engine: &Engine,
    tenant_id: TenantId,
    id: AgentId,
    token_hash: Option<Hash>,
) -> Result<(), StoreError> {
    writing!(engine, end_sessions(tenant_id, id, token_hash))
}

/// Keeps a document's bytes under their hash.
pub(crate) async fn add_document(
    engine: &Engine,
    tenant_id: TenantId,
    sha256: Hash,
    content: Vec<u8>,
) -> Result<(), StoreError> {
    writing!(engine, add_document(tenant_id, sha256, &content))
}

/// Deletes a document's bytes.
pub(crate) async fn delete_document(
    engine: &Engine,
    tenant_id: TenantId,
    sha256: Hash,
) -> Result<(), StoreError> {
    writing!(engine, delete_document(tenant_id, sha256))
}

/// A document's bytes.
pub(crate) async fn document(
    engine: &Engine,
    tenant_id: TenantId,
    sha256: Hash,
) -> Result<Option<Vec<u8>>, StoreError> {
    reading!(engine, document(tenant_id, sha256))
}

/// Documents whose bytes have another hash than their row says, `limit` at most: of one organization, or of all.
pub(crate) async fn damaged_documents(
    snapshot: &mut dyn Snapshot,
    of: Option<TenantId>,
    limit: usize,
) -> Result<Vec<(TenantId, Hash, Hash)>, StoreError> {
    match snapshot.connection() {
        SnapshotConnection::Sqlite(file) => {
            file.run(move |connection| Ok(sqlite::damaged_documents(connection, of, limit)?)).await
        }
        SnapshotConnection::Postgres(connection) => {
            let found = postgres::damaged_documents(connection, of, limit).await;
            found.map_err(|error| refuse(&error))
        }
    }
}

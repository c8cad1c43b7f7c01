//! The part of the contract that operators look through: facts about the store itself, and where an event is.

mod actions_records;
pub(crate) mod columns;
pub(crate) mod overdue;
pub(crate) mod postgres;
pub(crate) mod reader;
pub(crate) mod records;
pub(crate) mod sqlite;

use std::collections::BTreeSet;
use std::fmt::Debug;

use async_trait::async_trait;
use bowline_types::{EventId, StreamId, Timestamp};

use crate::StoreError;
use crate::diagnostics::reader::Reader;
use crate::diagnostics::records::{DeadLetterFacts, Scope, StoreFacts};

/// Diagnostics of a store for operators. No call changes anything.
#[async_trait]
pub trait Diagnostics: Debug + Send + Sync + 'static {
    /// A connection for facts that are a subsystem's own.
    async fn reader(&self) -> Result<Reader<'_>, StoreError>;

    /// The numbers of the migrations that the database has had; none if it holds no store.
    async fn applied_migrations(&self) -> Result<BTreeSet<i64>, StoreError> {
        match self.reader().await? {
            Reader::Sqlite(file) => {
                file.run(|connection| Ok(crate::sqlite::applied_versions(connection)?)).await
            }
            Reader::Postgres(mut connection) => {
                let applied = crate::postgres::applied_versions(&mut connection).await;
                applied.map_err(|error| crate::postgres::error::refuse(&error))
            }
        }
    }

    /// The names under which processes are connected to the database, a hundred at most; none of an embedded store, which one
    /// process has alone.
    async fn applications(&self) -> Result<Option<Vec<String>>, StoreError> {
        match self.reader().await? {
            Reader::Sqlite(_) => Ok(None),
            Reader::Postgres(mut connection) => postgres::applications(&mut connection).await.map(Some),
        }
    }

    /// The moment by the database's own clock.
    async fn database_time(&self) -> Result<Timestamp, StoreError>;

    /// Facts about its health.
    ///
    /// # Errors
    /// Only if the store as a whole can't be asked; what is missing alone is an error of its own in the facts.
    async fn diagnose(&self, scope: Scope) -> Result<StoreFacts, StoreError>;

    /// The streams that have an event of that id, a hundred at most.
    async fn streams_of_event(&self, event_id: EventId) -> Result<Vec<StreamId>, StoreError>;

    /// The events with an id from `first` to `last`, each with its stream: a hundred at most, in the order of their ids.
    async fn events_of_ids(
        &self,
        first: EventId,
        last: EventId,
    ) -> Result<Vec<(EventId, StreamId)>, StoreError> {
        match self.reader().await? {
            Reader::Sqlite(file) => {
                file.run(move |connection| Ok(sqlite::events_between(connection, first, last)?)).await
            }
            Reader::Postgres(mut connection) => postgres::events_between(&mut connection, first, last).await,
        }
    }

    /// Events of that id that were refused and kept, a hundred at most.
    async fn dead_letters_of_event(&self, event_id: EventId) -> Result<Vec<DeadLetterFacts>, StoreError>;
}

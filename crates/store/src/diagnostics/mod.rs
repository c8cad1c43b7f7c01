//! The store's diagnostic interface for operators: facts about the store itself, and lookups that locate an
//! event.

mod actions_records;
pub(crate) mod columns;
pub(crate) mod overdue;
pub(crate) mod postgres;
pub(crate) mod reader;
pub(crate) mod records;
pub(crate) mod sqlite;

use std::collections::BTreeSet;
use std::fmt::Debug;

use bowline_runtime::async_trait;
use bowline_types::{EventId, StreamId, Timestamp};

use crate::StoreError;
use crate::diagnostics::reader::DiagnosticsReader;
use crate::diagnostics::records::{DeadLetterFacts, DiagnosisScope, StoreFacts};

/// Read-only diagnostics of a store, for operators.
#[async_trait]
pub trait Diagnostics: Debug + Send + Sync + 'static {
    /// Returns a connection with which a subsystem can read facts from its own tables.
    async fn reader(&self) -> Result<DiagnosticsReader<'_>, StoreError>;

    /// The versions of the applied migrations. The set is empty if the database holds no store.
    async fn applied_migrations(&self) -> Result<BTreeSet<i64>, StoreError> {
        match self.reader().await? {
            DiagnosticsReader::Sqlite(file) => {
                file.run(|connection| Ok(crate::sqlite::applied_versions(connection)?)).await
            }
            DiagnosticsReader::Postgres(mut connection) => {
                let applied = crate::postgres::applied_versions(&mut connection).await;
                applied.map_err(|error| crate::postgres::error::to_store_error(&error))
            }
        }
    }

    /// Up to 100 application names of the processes connected to the database. Returns `None` for an embedded
    /// store, which belongs to a single process.
    async fn applications(&self) -> Result<Option<Vec<String>>, StoreError> {
        match self.reader().await? {
            DiagnosticsReader::Sqlite(_) => Ok(None),
            DiagnosticsReader::Postgres(mut connection) => {
                postgres::applications(&mut connection).await.map(Some)
            }
        }
    }

    /// The current time according to the database's clock.
    async fn database_time(&self) -> Result<Timestamp, StoreError>;

    /// Gathers facts about the store's health.
    ///
    /// # Errors
    /// Only if the store cannot be queried at all. An individual fact that cannot be read is reported as an
    /// error within the result.
    async fn diagnose(&self, scope: DiagnosisScope) -> Result<StoreFacts, StoreError>;

    /// Up to 100 streams that contain an event with this ID.
    async fn streams_of_event(&self, event_id: EventId) -> Result<Vec<StreamId>, StoreError>;

    /// Up to 100 events with IDs from `first` to `last`, each with its stream, in ID order.
    async fn events_in_id_range(
        &self,
        first: EventId,
        last: EventId,
    ) -> Result<Vec<(EventId, StreamId)>, StoreError> {
        match self.reader().await? {
            DiagnosticsReader::Sqlite(file) => {
                file.run(move |connection| Ok(sqlite::events_between(connection, first, last)?)).await
            }
            DiagnosticsReader::Postgres(mut connection) => {
                postgres::events_between(&mut connection, first, last).await
            }
        }
    }

    /// Up to 100 dead letters for events with this ID.
    async fn dead_letters_of_event(&self, event_id: EventId) -> Result<Vec<DeadLetterFacts>, StoreError>;
}

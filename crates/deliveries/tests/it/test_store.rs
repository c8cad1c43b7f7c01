//! Test databases with the tables of the job queue.

pub(crate) use bowline_conformance::{Engine, TestDatabase};
use bowline_store::Schema;

pub(crate) async fn new_database(engine: Engine) -> TestDatabase {
    TestDatabase::new(engine, schema()).await
}

/// The line's tables and the queue's.
pub(crate) fn schema() -> Schema {
    Schema::with(&[bowline_deliveries::tables::MIGRATIONS])
}

//! The contract that every store of the line keeps: one trait a subject, and all of them together.
//!
//! Each subject's trait is next to its implementation. The conformance suite in `tests/it` runs each sentence of them on
//! both engines.

use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;
use bowline_runtime::Background;

use crate::audit_log::AuditStore;
use crate::budgets::BudgetStore;
use crate::commitments::CommitmentStore;
use crate::commitments::corrections::CorrectionStore;
use crate::cursors::CursorStore;
use crate::diagnostics::Diagnostics;
use crate::events::EventStore;
use crate::keys::KeyStore;
use crate::leases::LeaseStore;
use crate::letters::DeadLetterStore;
use crate::payloads::PayloadStore;
use crate::rescans::RescanStore;
use crate::schemas::SchemaStore;
use crate::sessions::SessionStore;
use crate::sources::SourceStore;
use crate::{Changes, Engine, StoreError, Tail, WriteGate};

/// Where the line lives.
///
/// Several processes may share one PostgreSQL store; an SQLite store belongs to one process. Dropping the
/// future of a call MUST NOT leave half of its change behind.
#[async_trait]
pub trait LineStore:
    AuditStore
    + BudgetStore
    + CommitmentStore
    + CorrectionStore
    + CursorStore
    + DeadLetterStore
    + Diagnostics
    + EventStore
    + KeyStore
    + LeaseStore
    + PayloadStore
    + RescanStore
    + SchemaStore
    + SessionStore
    + SourceStore
    + Debug
    + Send
    + Sync
    + 'static
{
    /// The database under the store, for a subsystem that keeps tables of its own in it.
    fn engine(&self) -> Engine;

    /// The schema version that the store was opened with: its binary's, once the migrations are applied.
    fn schema_version(&self) -> i64;

    /// Answers if the store can be read and says that it takes writes.
    async fn ping(&self) -> Result<(), StoreError>;

    /// Answers what a write would: it makes one that changes nothing of the line. The answer may be up to a second old.
    async fn try_write(&self) -> Result<(), StoreError> {
        self.ping().await
    }

    /// What a timeout must allow for the measured distance to the database: enough round trips to connect and run a query.
    fn network_allowance(&self) -> Duration {
        Duration::ZERO
    }

    /// The wake-ups of waiters when a stream grows, also by other processes.
    fn tail(&self) -> &Tail;

    /// The epochs of cached records, as this process knows them.
    fn changes(&self) -> &Changes;

    /// Divides the cores and the time of this store's writer between bulky tenants and others.
    fn background(&self) -> &Background;

    /// The gate that stops the line's growth while this node's disk has no room; none if the store is elsewhere.
    fn gate(&self) -> Option<&WriteGate> {
        None
    }

    /// Finishes what is under way and closes the store.
    async fn close(&self);
}

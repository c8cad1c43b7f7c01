//! The contract that every event log store implements: one trait per subject, combined in one supertrait.
//!
//! Each subject's trait is defined next to its implementation. The conformance suite in `tests/it` tests
//! every documented guarantee on both engines.

use std::fmt::Debug;
use std::time::Duration;

use bowline_runtime::{BackgroundRuntime, async_trait};

use crate::audit_log::AuditStore;
use crate::budgets::BudgetStore;
use crate::commitments::CommitmentStore;
use crate::commitments::corrections::CorrectionStore;
use crate::cursors::CursorStore;
use crate::dead_letters::DeadLetterStore;
use crate::diagnostics::Diagnostics;
use crate::events::EventStore;
use crate::keys::KeyStore;
use crate::leases::LeaseStore;
use crate::payloads::PayloadStore;
use crate::rescans::RescanStore;
use crate::schemas::SchemaStore;
use crate::sessions::SessionStore;
use crate::sources::SourceStore;
use crate::{ChangeEpochs, Engine, StoreError, StreamHeadNotifier, WriteGate};

/// Storage for the event log.
///
/// Several processes may share one PostgreSQL store, but an SQLite store belongs to one process. Dropping the
/// future of a call MUST NOT leave a partial change behind.
#[async_trait]
pub trait EventLogStore:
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
    /// The underlying database, for subsystems that keep their own tables in it.
    fn engine(&self) -> Engine;

    /// The schema version that the store was opened with. Once migrations are applied, this is the binary's
    /// version.
    fn schema_version(&self) -> i64;

    /// Succeeds if the store can be read and reports that it accepts writes.
    async fn ping(&self) -> Result<(), StoreError>;

    /// Tests whether writes succeed by making one that leaves the event log unchanged. The result may be up
    /// to a second old.
    async fn try_write(&self) -> Result<(), StoreError> {
        self.ping().await
    }

    /// The time to add to a timeout for the measured network latency to the database: enough round trips to
    /// connect and run a query.
    fn network_allowance(&self) -> Duration {
        Duration::ZERO
    }

    /// Notifies waiters when a stream grows, including through appends by other processes.
    fn tail(&self) -> &StreamHeadNotifier;

    /// The epochs of cached records, as this process knows them.
    fn changes(&self) -> &ChangeEpochs;

    /// Divides the cores and this store's writer time between tenants that write in bulk and the others.
    fn background(&self) -> &BackgroundRuntime;

    /// The gate that stops the event log from growing while this node's disk is full, or `None` if the store
    /// is remote.
    fn gate(&self) -> Option<&WriteGate> {
        None
    }

    /// Finishes in-flight work and closes the store.
    async fn close(&self);
}

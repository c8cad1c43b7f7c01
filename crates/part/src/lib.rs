//! What a subsystem hands the node: one [`Part`], with everything that node, gateway, audit and doctor ask of it.
//!
//! A part is first a description with its settings: problems, migrations, routes without a state, checks, what an audit
//! looks for. [`Part::build`] makes it a [`Built`]: tasks that may run, routes that answer, figures. The node holds a
//! list of parts and walks it; it knows none of them by more than that. Parts reach each other through the ports of
//! [`Dependencies::automation`]. This crate knows no subsystem.

mod archive;
mod built;
mod carry;
mod fault;
mod look;
mod original;
mod role;

use std::fmt::Debug;

use async_trait::async_trait;
use bowline_http::openapi::Fragment;
use bowline_runtime::Checked;
use bowline_store::continuity::CarriedTable;
use bowline_store::{EncodedColumn, Migration, Snapshot, StoreError};
use bowline_types::{StoreId, StreamId};

pub use archive::{ArchiveError, Archived, BackupFiles, PendingArchive};
pub use built::{
    Built, Dependencies, FactSource, KeyFileError, KeyFiles, Neighbour, PartError, PartTasks, RouteGuard,
    Start, StoreFigures, TraceKeeper,
};
pub use carry::CarryOver;
pub use fault::Fault;
pub use look::{Answers, CheckName, Examiner, Look, names, run};
pub use original::{OriginalSetting, Treatment};
pub use role::Role;

/// A subsystem with its settings, not yet put together.
///
/// Everything but [`Self::build`] MUST answer without a node, a network and a file.
#[async_trait]
pub trait Part: Debug + Send + Sync {
    /// Its name: the one of its crate, its settings and its migrations.
    fn name(&self) -> &'static str;

    /// The role of a process in which its tasks run.
    fn role(&self) -> Role {
        Role::GATEWAY
    }

    /// Problems of its settings, each with the setting's name; empty if there are none.
    fn problems(&self) -> Vec<String> {
        Vec::new()
    }

    /// Its own migrations, ascending. Backups include what they make.
    fn migrations(&self) -> &'static [Migration] {
        &[]
    }

    /// The columns of its tables that the doctor scans for damaged records.
    fn encoded_columns(&self) -> &'static [EncodedColumn] {
        &[]
    }

    /// The rows that a restore must not undo. [`Built::carry_over`] applies them.
    fn carried_tables(&self) -> &'static [CarriedTable] {
        &[]
    }

    /// Files of the data folder that hold its keys, which a backup may take along.
    fn key_files(&self) -> &'static [&'static str] {
        &[]
    }

    /// The stores of each organization whose events the part alone writes: what a client sends for them is rejected.
    fn reserved_stores(&self) -> &'static [StoreId] {
        &[]
    }

    /// Metrics whose values it reads back for its facts ([`Dependencies::metrics`]).
    fn metrics_read(&self) -> &'static [&'static str] {
        &[]
    }

    /// The description of its routes; none if it has no routes.
    fn description(&self) -> Option<Fragment> {
        None
    }

    /// Its health checks, in the order in which an operator would go.
    fn checks(&self) -> Vec<CheckName> {
        Vec::new()
    }

    /// Names of listeners of its own that its checks ask ([`Answers::listener`]), for an operator to give their
    /// addresses.
    fn listeners(&self) -> &'static [&'static str] {
        &[]
    }

    /// Gathers the facts of its checks, and runs those that `look` wants. What can't be had is the reason why a check
    /// is skipped, never a failure of this call.
    async fn examine(&self, look: &Look<'_>) -> Vec<Checked> {
        let _ = look;
        Vec::new()
    }

    /// Faults of its own tables in one moment of a store, `limit` at most of each kind; of one stream, or of all.
    async fn audit(
        &self,
        snapshot: &mut dyn Snapshot,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<Fault>, StoreError> {
        let _ = (snapshot, of, limit);
        Ok(Vec::new())
    }

    /// Its files that cannot be rebuilt from the store, which are in the folder of its name in the data folder.
    fn backup_files(&self) -> Option<&dyn BackupFiles> {
        None
    }

    /// Puts it together, names and zeroes its metrics, and binds listeners of its own. Nothing runs yet.
    ///
    /// # Errors
    /// Settings that can't be taken, a key that can't be had, an address that can't be bound, a missing port.
    async fn build(&self, dependencies: &Dependencies<'_>) -> Result<Built, PartError>;
}

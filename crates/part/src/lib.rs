//! What a subsystem hands the node: one [`Part`], with everything that node, gateway, audit and doctor ask of it.
//!
//! A part is first a description with its settings: problems, migrations, routes without a state, checks, what an audit
//! looks for. [`Part::build`] makes it a [`Built`]: tasks that may run, routes that answer, figures. The node holds a
//! list of parts and walks it; it knows none of them by more than that. Parts that need each other's handles get them
//! through an [`Offer`], which the node passes along when it writes the list. This crate refuses to know any subsystem.

mod archive;
mod built;
mod carry;
mod fault;
mod look;
mod offer;
mod role;

use std::fmt::Debug;
use std::path::Path;

use async_trait::async_trait;
use bowline_causation::{Automation, RegistryGuard};
use bowline_http::openapi::Fragment;
use bowline_runtime::Checked;
use bowline_store::continuity::CarriedTable;
use bowline_store::{EncodedColumn, Migration, Snapshot, StoreError};
use bowline_types::{StoreId, StreamId};

pub use archive::{ArchiveError, Archived, PendingArchive};
pub use built::{
    Built, Dependencies, FactSource, KeyFileError, KeyFiles, Neighbour, PartError, PartTasks, RouteGuard,
    Start, StoreFigures, TraceKeeper,
};
pub use carry::CarryOver;
pub use fault::Fault;
pub use look::{Answers, CheckName, Examiner, Look, names, run};
pub use offer::Offer;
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

    /// Whether it keeps files that can't be made again from the store, in the folder of its name in the data folder.
    /// Backups include them.
    fn has_files(&self) -> bool {
        false
    }

    /// Files in its folder that a backup currently omits, and that therefore need no free space for a copy.
    fn unarchived_files(&self) -> &'static [&'static str] {
        &[]
    }

    /// Copies those files into `folder`, which is empty. The copy MUST show one moment, although the part goes on
    /// working. In the process that runs the part, it copies its open files; in any other process, no process has them
    /// open.
    ///
    /// # Errors
    /// The files can't be read, or the copy can't be written. The contents of `folder` are of no use then.
    async fn archive(&self, folder: &Path) -> Result<Archived, ArchiveError> {
        let _ = folder;
        Ok(Archived::Absent("it keeps no files".to_owned()))
    }

    /// Whether its files must show the same moment as the store. Other parts are copied before the store.
    fn shares_cut(&self) -> bool {
        false
    }

    /// Replaces [`Self::archive`] for a part that [shares the cut](Self::shares_cut). It MUST fix the copy's moment in a time
    /// that does not depend on the store's size. The store's snapshot opens before the part resumes.
    ///
    /// # Errors
    /// As [`Self::archive`].
    async fn begin_archive<'p>(
        &'p self,
        folder: std::path::PathBuf,
    ) -> Result<PendingArchive<'p>, ArchiveError> {
        Ok(PendingArchive { resume: None, copy: Box::pin(async move { self.archive(&folder).await }) })
    }

    /// Faults in such a copy, `limit` at most. The check may change the files, but not the records in them.
    ///
    /// # Errors
    /// The folder can't be read at all.
    async fn audit_archive(&self, folder: &Path, limit: usize) -> Result<Vec<Fault>, ArchiveError> {
        let _ = (folder, limit);
        Ok(Vec::new())
    }

    /// What the part lacks to start from a backup alone. `folder` has its files, and does not exist if the backup has none.
    ///
    /// # Errors
    /// The store can't be read.
    async fn missing_from_backup(
        &self,
        snapshot: &mut dyn Snapshot,
        folder: &Path,
    ) -> Result<Vec<Fault>, StoreError> {
        let _ = (snapshot, folder);
        Ok(Vec::new())
    }

    /// Puts it together, names and zeroes its metrics, and binds listeners of its own. Nothing runs yet.
    ///
    /// # Errors
    /// Settings that can't be taken, a key that can't be had, an address that can't be bound.
    async fn build(&self, dependencies: &Dependencies<'_>) -> Result<Built, PartError>;

    /// Builds it within a node. A part that offers or requests native actions overrides this.
    ///
    /// # Errors
    /// As [`Self::build`].
    async fn build_with(
        &self,
        dependencies: &Dependencies<'_>,
        automation: &Automation,
    ) -> Result<Built, PartError> {
        let _ = automation;
        self.build(dependencies).await
    }
}

/// [`Part::build`] for a part that overrides [`Part::build_with`]: it can reach no other part's actions.
///
/// # Errors
/// As [`Part::build`].
pub async fn build_alone(part: &dyn Part, dependencies: &Dependencies<'_>) -> Result<Built, PartError> {
    let registry = RegistryGuard(Automation::new(dependencies.line.clone()));
    part.build_with(dependencies, &registry.0).await
}

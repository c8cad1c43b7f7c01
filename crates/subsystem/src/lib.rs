//! The interface between a subsystem and the node: one [`Subsystem`], which provides everything that the node,
//! gateway, audit and doctor need.
//!
//! A [`Subsystem`] starts as a description with its settings: validation errors, migrations, stateless routes,
//! checks and audit rules. [`Subsystem::build`] turns it into a [`BuiltSubsystem`], which has runnable tasks, live routes
//! and statistics. The node holds a list of subsystems and iterates over it, and knows nothing else about
//! them. Subsystems reach each other through the ports of [`SubsystemDependencies::automation`]. This crate depends on
//! no subsystem.

mod archive;
mod built;
mod carry;
mod check_context;
mod fault;
mod original;
mod role;

use std::fmt::Debug;

use bowline_http::openapi::OpenApiFragment;
use bowline_runtime::{NamedFinding, async_trait};
use bowline_store::continuity::RestoreRule;
use bowline_store::{EncodedColumn, Migration, StoreError, StoreSnapshot};
use bowline_types::{StoreId, StreamId};

pub use archive::{BackupCopyOutcome, BackupFiles, BackupFilesError, PendingBackupCopy};
pub use built::{
    BuiltSubsystem, ExternalService, FactSource, KeyFileError, KeyFiles, RouteGuard, StoreMetricsCollector,
    SubsystemDependencies, SubsystemError, SubsystemStartFn, SubsystemTasks, TraceContextRecorder,
};
pub use carry::CarryOverHandler;
pub use check_context::{CheckContext, CheckName, HealthResponseSource, SelfDiagnostics, names, run};
pub use fault::AuditFault;
pub use original::{ReplacedProductSetting, SettingTreatment};
pub use role::ProcessRole;

/// A subsystem with its settings, before it is assembled.
///
/// Every method except [`Self::build`] MUST work without a node, a network or any file.
#[async_trait]
pub trait Subsystem: Debug + Send + Sync {
    /// The subsystem's name, which is also that of its crate, its settings and its migrations.
    fn name(&self) -> &'static str;

    /// The role of a process in which its tasks run.
    fn role(&self) -> ProcessRole {
        ProcessRole::GATEWAY
    }

    /// Validates the subsystem's settings. Each error includes the setting's name, and the list is empty if
    /// all are valid.
    fn problems(&self) -> Vec<String> {
        Vec::new()
    }

    /// The subsystem's migrations, in ascending order. Backups include the tables that they create.
    fn migrations(&self) -> &'static [Migration] {
        &[]
    }

    /// The columns of its tables that the doctor scans for damaged records.
    fn encoded_columns(&self) -> &'static [EncodedColumn] {
        &[]
    }

    /// What a restore does to each of its tables. [`BuiltSubsystem::carry_over`] applies what is carried over.
    fn restore_rules(&self) -> &'static [RestoreRule] {
        &[]
    }

    /// The files in the data directory that hold the subsystem's keys, which a backup may include.
    fn key_files(&self) -> &'static [&'static str] {
        &[]
    }

    /// The stores in each organization to which only this subsystem writes events. Client appends to them are
    /// rejected.
    fn reserved_stores(&self) -> &'static [StoreId] {
        &[]
    }

    /// The metrics that the subsystem reads for its statistics ([`SubsystemDependencies::metrics`]).
    fn metrics_read(&self) -> &'static [&'static str] {
        &[]
    }

    /// The OpenAPI fragment for the subsystem's routes, or `None` if it has no routes.
    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        None
    }

    /// The subsystem's health checks, in the order in which an operator would work through them.
    fn checks(&self) -> Vec<CheckName> {
        Vec::new()
    }

    /// The names of the subsystem's own listeners that its checks query ([`HealthResponseSource::listener`]), so that an
    /// operator can supply their addresses.
    fn listeners(&self) -> &'static [&'static str] {
        &[]
    }

    /// Gathers the facts for the subsystem's checks, and runs those that the context selects. A fact that is
    /// unavailable causes its check to be skipped with that reason; it never fails this call.
    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        let _ = context;
        Vec::new()
    }

    /// Audits the subsystem's tables in a snapshot of the store, for one stream or for all. Returns at most
    /// `limit` faults of each kind.
    async fn audit(
        &self,
        snapshot: &mut dyn StoreSnapshot,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<AuditFault>, StoreError> {
        let _ = (snapshot, of, limit);
        Ok(Vec::new())
    }

    /// The subsystem's files that cannot be rebuilt from the store. They are in a subdirectory of the data
    /// directory that has the subsystem's name.
    fn backup_files(&self) -> Option<&dyn BackupFiles> {
        None
    }

    /// Assembles the subsystem, registers its metrics, and binds its own listeners. Nothing runs yet.
    ///
    /// # Errors
    /// Fails if a setting is invalid, a key is unavailable, an address cannot be bound, or a port is missing.
    async fn build(&self, dependencies: &SubsystemDependencies<'_>)
    -> Result<BuiltSubsystem, SubsystemError>;
}

//! The state that a member's routes and tasks share, and its typed access to the registry.
//!
//! Registry values are JSON, so that the two versions of a rolling upgrade read each other's records.

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bowline_cluster::{AgentWorkload, Cluster, NodeClusterStatus, RegistryWriteCondition};
use bowline_runtime::{MetricsHandle, ShutdownSignal, async_trait};
use bowline_types::{Secret, StoreId, TenantId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::backup::DatabaseCopyRegistry;
use crate::error::Result;
use crate::keys::KeyMirror;
use crate::operations::AdminOperationTracker;
use crate::{Config, MemberEventLogState, NAME, UpgradeConfig, files};

/// The registry key and the file name of the default organization.
pub(crate) const ORGANIZATION: &str = "organization";

/// The dependencies that a clustered node provides to its coordinator.
#[derive(Debug, Clone)]
pub struct CoordinatorDependencies {
    /// Work that needs the node's schema or object store.
    pub services: Arc<dyn NodeServices>,
    /// This node's admin key.
    pub admin_key: Option<Secret>,
    /// The effective settings, with secrets masked.
    pub settings: Map<String, Value>,
    /// Asks the process to shut down gracefully and execute the installed program again.
    pub restart: ShutdownSignal,
    /// `None` on PostgreSQL, where all members share the event log.
    pub event_log: Option<Arc<MemberEventLogState>>,
    /// The store with the events about agents.
    pub agents_store: StoreId,
}

/// Work that only the composition root can do.
#[async_trait]
pub trait NodeServices: Debug + Send + Sync {
    /// Copies `path` under the release source to a local file, and fails if it exceeds `bytes_max`.
    async fn download(&self, source: &UpgradeConfig, path: &str, to: &Path, bytes_max: u64) -> Result<()>;

    /// Audits this node's event log and describes the faults. With `deep`, signatures are verified too.
    async fn audit_event_log(&self, deep: bool) -> Result<Vec<String>>;

    /// Writes a consistent, verified copy of this node's SQLite file. It drops `fixed` once the copy's point
    /// in time is pinned.
    async fn copy_database(&self, to: &Path, fixed: Option<tokio::sync::oneshot::Sender<()>>) -> Result<()>;
}

#[derive(Debug)]
pub(crate) struct CoordinatorMember {
    pub(crate) cluster: Cluster,
    pub(crate) workload: Arc<dyn AgentWorkload>,
    pub(crate) config: Config,
    pub(crate) data: PathBuf,
    pub(crate) dependencies: CoordinatorDependencies,
    pub(crate) line: bowline_event_log::EventLogHandle,
    pub(crate) metrics: MetricsHandle,
    pub(crate) keys: KeyMirror,
    pub(crate) operations: AdminOperationTracker,
    pub(crate) copies: DatabaseCopyRegistry,
}

impl CoordinatorMember {
    pub(crate) fn has_majority(&self) -> bool {
        self.cluster.standing() == NodeClusterStatus::Majority
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.data.join(NAME).join(name)
    }

    /// A record of the local replica, and the condition under which a write replaces exactly that record.
    pub(crate) fn read_registry<T: DeserializeOwned>(
        &self,
        key: &str,
    ) -> Result<(Option<T>, RegistryWriteCondition)> {
        Ok(match self.cluster.registry_get(key) {
            Some(entry) => {
                (Some(serde_json::from_slice(&entry.value)?), RegistryWriteCondition::Version(entry.version))
            }
            None => (None, RegistryWriteCondition::Absent),
        })
    }

    /// Updates a record with the result of `change`, and retries if another node wrote first. A result of
    /// `None` leaves the record unchanged.
    pub(crate) async fn update_registry<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        change: impl Fn(Option<T>) -> Result<Option<T>>,
    ) -> Result<()> {
        loop {
            let (current, expected) = self.read_registry(key)?;
            let Some(value) = change(current)?.as_ref().map(serde_json::to_vec).transpose()? else {
                return Ok(());
            };
            if Box::pin(self.cluster.registry_write(key, Some(value.into()), expected)).await?.is_some() {
                return Ok(());
            }
        }
    }

    /// Agrees on the organization that the command line uses by default, so that every node shows the same agents.
    pub(crate) async fn share_organization(&self) -> Result<()> {
        #[derive(Deserialize)]
        struct SavedCliSettings {
            tenant_id: TenantId,
        }
        let saved: Option<TenantId> =
            files::read(&self.file(ORGANIZATION))?.and_then(|text| text.parse().ok());
        let remembered = || {
            let text = files::read(&self.data.join("cli.json")).ok()??;
            Some(serde_json::from_str::<SavedCliSettings>(&text).ok()?.tenant_id)
        };
        let propose = || saved.or_else(remembered).unwrap_or_else(TenantId::random);
        self.update_registry(ORGANIZATION, |current| Ok(current.is_none().then(propose))).await?;
        match self.read_registry::<TenantId>(ORGANIZATION)?.0 {
            Some(agreed) if Some(agreed) != saved => {
                files::replace(&self.file(ORGANIZATION), &agreed.to_string())
            }
            _ => Ok(()),
        }
    }
}

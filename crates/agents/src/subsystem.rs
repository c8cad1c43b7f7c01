//! Integrates the agent subsystem into the node: settings, routes, checks, metrics, `explain` sections,
//! audit and backup.
//!
//! The agents' directory is owned by one process, so only the process with the agents role opens it; other
//! processes tell clients where to send their requests. This module contains only wiring.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bowline_causation::calls::HostedAgentDirectory;
use bowline_causation::{ActionKind, PortRegistry};
use bowline_cluster::{ClusterNode, ClusterSettings};
use bowline_event_log::EventLogHandle;
use bowline_http::openapi::OpenApiFragment;
use bowline_runtime::{NamedFinding, ShutdownSignal, async_trait, compute};
use bowline_store::{StoreError, StoreSnapshot};
use bowline_subsystem::{
    AuditFault, BackupCopyOutcome, BackupFiles, BackupFilesError, BuiltSubsystem, CheckContext, CheckName,
    FactSource, PendingBackupCopy, ProcessRole, Subsystem, SubsystemDependencies, SubsystemError,
    SubsystemTasks,
};
use bowline_types::{Secret, StoreId, StreamId};
use futures_util::FutureExt as _;
use serde_json::{Value, json};

use crate::audit;
use crate::checks::CHECKS;
use crate::cluster::{ClusterMember, MemberOptions};
use crate::config::Config;
use crate::explain::AgentExplainSections;
use crate::host::OpenError;
use crate::listener::AgentMetricsListener;
use crate::metrics::{AgentMetrics, METRICS_READ};
use crate::native::{HostStatus, SendToAgentAction};
use crate::notices::AGENTS;
use crate::routes::AgentRoutes;
use crate::services::AgentServices;
use crate::store::{StoreFault, archive_offline, faults};

const NAME: &str = "agents";

/// The file that holds the secret used to sign the node's events about its agents.
const KEY_FILE: &str = "agents.key";

/// The role of a process that hosts agents.
const ROLE: ProcessRole = ProcessRole { name: "agents", application_name: "caxton" };

/// The shutdown grace period for finishing in-flight calls, saving agent state and completing disk writes.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(25);

/// The agent subsystem and its configuration.
#[derive(Debug)]
pub struct AgentSubsystem {
    config: Config,
    dir: PathBuf,
    /// The agent host. It is set only in the process that runs agents.
    host: OnceLock<AgentServices>,
    cluster: Option<ClusterSettings>,
    member: OnceLock<ClusterMember>,
    other_host: Option<String>,
}

impl AgentSubsystem {
    /// Creates the subsystem with this configuration, storing its files in `dir`.
    pub fn new(config: Config, dir: PathBuf) -> Self {
        Self { config, dir, host: OnceLock::new(), cluster: None, member: OnceLock::new(), other_host: None }
    }

    /// Makes the node a member of a cluster. The process that hosts agents then provides the port [`ClusterNode`].
    #[must_use]
    pub fn clustered(self, settings: ClusterSettings) -> Self {
        Self { cluster: Some(settings), ..self }
    }

    /// Does not open the local agent store, and responds to requests about agents with this explanation.
    #[must_use]
    pub fn hosted_elsewhere(self, explanation: String) -> Self {
        Self { other_host: Some(explanation), ..self }
    }

    async fn open(
        &self,
        line: EventLogHandle,
        secret: Secret,
        ports: &PortRegistry,
    ) -> Result<AgentServices, OpenError> {
        let config = self.config.clone();
        let dir = self.dir.clone();
        let Some(settings) = self.cluster.clone() else {
            return AgentServices::open(config, line, dir, secret).await;
        };
        let secret_file = dir.with_file_name(KEY_FILE);
        let member =
            Box::pin(ClusterMember::open(MemberOptions { config, settings, line, dir, secret, secret_file }))
                .await?;
        let node = ClusterNode { cluster: member.cluster().clone(), workload: Arc::new(member.clone()) };
        ports.provide(Arc::new(node));
        Ok(self.member.get_or_init(|| member).host().clone())
    }
}

#[async_trait]
impl Subsystem for AgentSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn role(&self) -> ProcessRole {
        ROLE
    }

    fn problems(&self) -> Vec<String> {
        self.config.problems()
    }

    fn key_files(&self) -> &'static [&'static str] {
        &[KEY_FILE]
    }

    fn reserved_stores(&self) -> &'static [StoreId] {
        &[AGENTS]
    }

    fn metrics_read(&self) -> &'static [&'static str] {
        METRICS_READ
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        let about = "Deploy, monitor and stop WASM agents, and exchange messages with them.";
        Some(OpenApiFragment::embedded(NAME, include_str!("../openapi.json")).with_tag(NAME, about))
    }

    fn checks(&self) -> Vec<CheckName> {
        bowline_subsystem::names(CHECKS)
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        if !context.wants_any(CHECKS) {
            return Vec::new();
        }
        let node = context.responses.node(&["api", "v1", "agent-node"]).await;
        let facts = node.and_then(|node| {
            serde_json::from_value(node).map_err(|error| format!("cannot parse the response: {error}"))
        });
        bowline_subsystem::run(CHECKS, &facts, context)
    }

    async fn audit(
        &self,
        snapshot: &mut dyn StoreSnapshot,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<AuditFault>, StoreError> {
        audit::faults(snapshot, of, limit).await
    }

    fn backup_files(&self) -> Option<&dyn BackupFiles> {
        Some(self)
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        let automation = &dependencies.automation;
        let without = |state: AgentRoutes| BuiltSubsystem {
            routes: Some(state.into_router(automation)),
            ..BuiltSubsystem::default()
        };
        if !self.config.enabled {
            return Ok(without(AgentRoutes::Unset));
        }
        if !dependencies.runs_here || self.other_host.is_some() {
            automation.register_remote_work(NAME);
        }
        if !dependencies.runs_here {
            return Ok(without(AgentRoutes::Elsewhere));
        }
        if let Some(explanation) = self.other_host.as_deref() {
            return Ok(without(AgentRoutes::OtherHost(explanation.into())));
        }
        let secret = dependencies.keys.key(KEY_FILE)?;
        let opening = self.open(dependencies.line.clone(), secret, automation.ports());
        let host =
            Box::pin(opening).await.map_err(|error| SubsystemError::Setting(format!("agents: {error}")))?;
        // The subsystem is built only once, so this cannot fail.
        drop(self.host.set(host.clone()));
        tracing::info!(
            component = "agents",
            node = host.config().node.as_str(),
            agents = host.agents().len(),
            "Agent store opened"
        );
        let metrics = AgentMetrics::new(host.clone(), dependencies.metrics.clone());
        let listener = match self.config.metrics_address {
            Some(address) => Some(AgentMetricsListener::bind(address, host.clone(), metrics.clone()).await?),
            None => None,
        };
        let handler = SendToAgentAction {
            host: (*host).clone(),
            router: host.router().clone(),
            journal: automation.journal().clone(),
        };
        automation.register(ActionKind::SendToAgent, Arc::new(handler));
        let status = Arc::new(HostStatus((*host).clone()));
        automation.ports().provide::<dyn HostedAgentDirectory>(Arc::clone(&status) as _);
        automation.register_work(NAME, status);
        let automation = automation.clone();
        let stopping = ShutdownSignal::new();
        let member = self.member.get().cloned();
        let state = AgentRoutes::hosted(host.clone(), member.clone(), metrics.clone(), stopping.clone());
        Ok(BuiltSubsystem {
            routes: Some(state.into_router(&automation)),
            lifecycle_sources: vec![Arc::new(AgentExplainSections(host.clone()))],
            facts: vec![Arc::new(AgentFactSource(host.clone()))],
            grace: SHUTDOWN_GRACE,
            start: Box::new(move |SubsystemTasks { followers, .. }| {
                host.tools().connect(automation.clone());
                host.subscriber().connect(automation);
                host.start(followers);
                let shutdown = followers.shutdown().clone();
                followers.spawn("agents subscriptions", async move {
                    host.subscriber().run(&host, shutdown).await
                });
                if let Some(member) = member {
                    member.start(followers, metrics.clone());
                }
                followers.spawn("agents figures", metrics.run(followers.shutdown().clone()));
                let shutdown = followers.shutdown().clone();
                followers.spawn("agents clients", async move {
                    shutdown.begun().await;
                    stopping.begin();
                    Ok::<_, Infallible>(())
                });
                if let Some(listener) = listener {
                    listener.spawn(followers);
                }
            }),
            ..BuiltSubsystem::default()
        })
    }
}

#[async_trait]
impl BackupFiles for AgentSubsystem {
    fn needs_store_snapshot_point(&self) -> bool {
        self.host.get().is_some()
    }

    async fn begin_archive<'p>(&'p self, folder: PathBuf) -> Result<PendingBackupCopy<'p>, BackupFilesError> {
        let host =
            self.host.get().cloned().ok_or_else(|| BackupFilesError("no agents run here".to_owned()))?;
        let resume = match self.member.get() {
            Some(member) => member
                .checkpoint()
                .await
                .map_err(BackupFilesError)?
                .map(|resumed| resumed.map_err(BackupFilesError))
                .boxed(),
            None => {
                let pause = host.checkpoint().await.map_err(|fault| BackupFilesError(fault.to_string()))?;
                async move {
                    drop(pause);
                    Ok(())
                }
                .boxed()
            }
        };
        let fixed = tokio_util::sync::CancellationToken::new();
        let guard = fixed.clone().drop_guard();
        let copying =
            bowline_runtime::spawn(run_blocking(move || host.store().archive(&folder, || drop(guard))));
        fixed.cancelled().await;
        let copy = async move {
            copying
                .await
                .map_err(|error| BackupFilesError(error.to_string()))?
                .map(|()| BackupCopyOutcome::Copied)
        };
        Ok(PendingBackupCopy { resume: Some(resume), copy: copy.boxed() })
    }

    async fn archive(&self, folder: &Path) -> Result<BackupCopyOutcome, BackupFilesError> {
        let dir = self.dir.clone();
        let folder = folder.to_owned();
        let is_there = run_blocking(move || archive_offline(&dir, &folder)).await?;
        Ok(match (is_there, self.config.enabled) {
            (true, _) => BackupCopyOutcome::Copied,
            (false, true) => BackupCopyOutcome::Absent(
                "they are not in this data folder; back up the data folder of the process that hosts them"
                    .to_owned(),
            ),
            (false, false) => BackupCopyOutcome::Absent("this node hosts no WASM agents".to_owned()),
        })
    }

    async fn audit_archive(&self, folder: &Path, limit: usize) -> Result<Vec<AuditFault>, BackupFilesError> {
        let folder = folder.to_owned();
        run_blocking(move || faults(&folder, limit)).await
    }

    async fn missing_from_backup(
        &self,
        snapshot: &mut dyn StoreSnapshot,
        folder: &Path,
    ) -> Result<Vec<AuditFault>, StoreError> {
        if folder.exists() || !snapshot.streams().await?.iter().any(|trace| trace.stream.store_id == AGENTS) {
            return Ok(Vec::new());
        }
        Ok(vec![AuditFault {
            kind: NAME,
            stream: None,
            sequence_number: None,
            subject: String::new(),
            expected: "the agents' files".to_owned(),
            found: "the store has events from hosted agents, but the backup has none of their files"
                .to_owned(),
        }])
    }
}

/// Runs work on backup files on a thread that may block.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreFault> + Send + 'static,
) -> Result<T, BackupFilesError> {
    let worked = compute(work).await.map_err(|error| BackupFilesError(error.to_string()))?;
    worked.map_err(|fault| BackupFilesError(fault.to_string()))
}

/// Provides agent statistics to the node's health pages.
#[derive(Debug)]
struct AgentFactSource(AgentServices);

#[async_trait]
impl FactSource for AgentFactSource {
    fn key(&self) -> &'static str {
        NAME
    }

    fn is_public(&self) -> bool {
        true
    }

    async fn facts(&self) -> Result<Value, StoreError> {
        let metrics = self.0.metrics();
        Ok(json!({
            "agents": self.0.agents().len(),
            "instances": metrics.instances,
            "messages_waiting": metrics.mailbox_messages,
            "messages_handled": metrics.handled,
            "messages_failed": metrics.failed,
            "is_stopped": metrics.is_stopped,
        }))
    }

    fn has_failed_sync(&self) -> bool {
        self.0.store().has_failed_sync()
    }

    fn halted_work(&self) -> Vec<String> {
        let stop = self.0.metrics().is_stopped;
        let stop = stop.then(|| "agents: an emergency stop is in force".to_owned());
        let stuck =
            self.0.store().write_failure().map(|problem| format!("agents: writes are failing: {problem}"));
        stop.into_iter().chain(stuck).collect()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_openapi_is_current() {
        bowline_conformance::assert_openapi_is_current(
            "openapi.json",
            &crate::routes::routes().into_openapi(),
        );
    }
}

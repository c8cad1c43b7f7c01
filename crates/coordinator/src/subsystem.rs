//! The `Subsystem` implementation for cluster administration.
//!
//! It is built after the agents subsystem, which opens the cluster. On an unclustered node it only checks
//! that no other host has replaced this one.

use std::collections::HashMap;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use bowline_cluster::{ClusterNode, NodeClusterStatus};
use bowline_http::openapi::OpenApiFragment;
use bowline_runtime::{NamedFinding, TaskSupervisor, async_trait};
use bowline_store::StoreError;
use bowline_subsystem::{
    BackupCopyOutcome, BackupFiles, BackupFilesError, BuiltSubsystem, CheckContext, CheckName, FactSource,
    PendingBackupCopy, ProcessRole, Subsystem, SubsystemDependencies, SubsystemError,
};
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use crate::checks::CHECKS;
use crate::error::Result;
use crate::hosting::StandaloneAgentHostClaim;
use crate::member::{CoordinatorDependencies, CoordinatorMember};
use crate::model::StatusResponse;
use crate::routes::{ClusterRoutes, routes};
use crate::{Config, NAME, backup, credentials, metrics, peers, standby};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Cluster administration with its settings.
#[derive(Debug)]
pub struct CoordinatorSubsystem {
    config: Config,
    data: PathBuf,
    membership: Option<CoordinatorDependencies>,
    member: OnceLock<Arc<CoordinatorMember>>,
    claim: Option<StandaloneAgentHostClaim>,
}

impl CoordinatorSubsystem {
    /// `membership` is `None` on an unclustered node, and in a process that does not serve.
    pub fn new(config: Config, data: PathBuf, membership: Option<CoordinatorDependencies>) -> Self {
        Self { config, data, membership, member: OnceLock::new(), claim: None }
    }

    /// For an unclustered node that hosts the agents of a PostgreSQL database.
    #[must_use]
    pub fn with_host_claim(self, claim: StandaloneAgentHostClaim) -> Self {
        Self { claim: Some(claim), ..self }
    }

    fn open(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<Option<Arc<CoordinatorMember>>, SubsystemError> {
        let Some(host) = self.membership.clone() else { return Ok(None) };
        let node = dependencies.automation.ports().resolve::<ClusterNode>(NAME)?;
        let ClusterNode { cluster, workload } = ClusterNode::clone(&node);
        let member = CoordinatorMember {
            cluster,
            workload,
            config: self.config.clone(),
            data: self.data.clone(),
            dependencies: host,
            line: dependencies.line.clone(),
            metrics: dependencies.metrics.clone(),
            keys: Default::default(),
            operations: Default::default(),
            copies: Default::default(),
        };
        Ok(Some(self.member.get_or_init(|| Arc::new(member)).clone()))
    }
}

#[async_trait]
impl Subsystem for CoordinatorSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn role(&self) -> ProcessRole {
        ProcessRole { name: "agents", application_name: "caxton" }
    }

    fn problems(&self) -> Vec<String> {
        self.config.problems()
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        let about = "Membership, partitions, repairs, certificates and upgrades of a cluster.";
        Some(OpenApiFragment::embedded(NAME, include_str!("../openapi.json")).with_tag(NAME, about))
    }

    fn checks(&self) -> Vec<CheckName> {
        bowline_subsystem::names(CHECKS)
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        if !context.wants_any(CHECKS) {
            return Vec::new();
        }
        let status = context.responses.node(&["api", "v1", "cluster"]).await.and_then(|response| {
            serde_json::from_value::<StatusResponse>(response)
                .map_err(|error| format!("unexpected response: {error}"))
        });
        bowline_subsystem::run(CHECKS, &status.map(|status| status.data), context)
    }

    fn backup_files(&self) -> Option<&dyn BackupFiles> {
        Some(self)
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        let member = self.open(dependencies)?;
        metrics::declare(member.is_some());
        let routes = Some(Router::from(routes()).with_state(ClusterRoutes(member.clone())));
        let Some(member) = member else {
            let mut built = BuiltSubsystem { routes, ..BuiltSubsystem::default() };
            if let Some(claim) = self.claim.clone() {
                let engine = dependencies.line.store.engine();
                built.start =
                    Box::new(|tasks| spawn(&tasks.followers, "agents host", Box::pin(claim.watch(engine))));
            }
            return Ok(built);
        };
        // The background rounds repeat both steps, and log their errors.
        if let Ok(Some(conflict)) = Box::pin(member.record_binding()).await {
            member.cluster.shutdown().await;
            return Err(SubsystemError::Setting(conflict));
        }
        member.workload.set_log_location(member.log_location());
        let _ = Box::pin(member.apply_event_log_assignment()).await;
        if let Ok(status) = member.status() {
            metrics::record(&status);
        }
        if let Err(error) = Box::pin(sync_shared_state(&member)).await {
            tracing::warn!(component = "cluster", %error, "API keys are not shared yet; retrying");
        }
        Ok(BuiltSubsystem {
            routes,
            facts: vec![member.clone()],
            key_registry: Some(member.clone()),
            route_guard: member.dependencies.event_log.is_some().then(|| member.clone() as _),
            start: Box::new(move |tasks| start(member, &tasks.followers)),
            ..BuiltSubsystem::default()
        })
    }
}

#[async_trait]
impl BackupFiles for CoordinatorSubsystem {
    fn needs_store_snapshot_point(&self) -> bool {
        true
    }

    async fn begin_archive<'p>(&'p self, folder: PathBuf) -> Result<PendingBackupCopy<'p>, BackupFilesError> {
        let member = self.member.get().map(Arc::as_ref);
        let tickets = match member {
            Some(member) => member.begin_database_copies().await,
            None => HashMap::new(),
        };
        let copy = Box::pin(async move {
            match backup::archive(&self.data, member, &tickets, &folder).await {
                Ok(true) => Ok(BackupCopyOutcome::Copied),
                Ok(false) => Ok(BackupCopyOutcome::Unused),
                Err(error) => Err(BackupFilesError(error.to_string())),
            }
        });
        Ok(PendingBackupCopy { resume: None, copy })
    }

    async fn archive(&self, folder: &Path) -> Result<BackupCopyOutcome, BackupFilesError> {
        self.begin_archive(folder.to_owned()).await?.copy.await
    }
}

fn start(member: Arc<CoordinatorMember>, tasks: &TaskSupervisor) {
    member.cluster.serve(peers::SERVICE, Arc::new(peers::PeerService(member.clone())));
    member.cluster.serve(backup::SERVICE, Arc::new(member.copies.clone()));
    member.cluster.serve(standby::SERVICE, Arc::new(standby::RunningMemberService));
    let rounds: [(_, _, PeriodicWork); 7] = [
        ("cluster event log", POLL_INTERVAL, |member| Box::pin(member.apply_event_log_assignment())),
        ("cluster database", SLOW_POLL_INTERVAL, |member| Box::pin(enforce_database_binding(member))),
        ("cluster keys", POLL_INTERVAL, |member| Box::pin(sync_shared_state(member))),
        ("cluster plan", POLL_INTERVAL, |member| Box::pin(member.advance_plan())),
        ("cluster step", POLL_INTERVAL, |member| Box::pin(member.run_own_plan_step())),
        ("cluster metrics", POLL_INTERVAL, |member| {
            Box::pin(async { member.status().map(|status| metrics::record(&status)) })
        }),
        ("cluster files", SLOW_POLL_INTERVAL, |member| Box::pin(async { maintain_files(member) })),
    ];
    for (name, period, round) in rounds {
        spawn(tasks, name, Box::pin(run_periodically(member.clone(), name, period, round)));
    }
    let watcher = member.clone();
    spawn(tasks, "cluster readiness", Box::pin(async move { watcher.watch_database().await }));
    spawn(tasks, "cluster healing", Box::pin(async move { member.heal_partitions().await }));
}

type PeriodicWork = fn(&CoordinatorMember) -> BoxFuture<'_, Result<()>>;

fn spawn(tasks: &TaskSupervisor, name: &'static str, work: BoxFuture<'static, ()>) {
    let shutdown = tasks.shutdown().clone();
    tasks.spawn(name, async move {
        tokio::select! {
            () = work => {}
            () = shutdown.begun() => {}
        }
        Ok::<_, Infallible>(())
    });
}

/// Runs a round periodically. A persistent error is logged only once.
async fn run_periodically(
    member: Arc<CoordinatorMember>,
    task: &'static str,
    period: Duration,
    round: PeriodicWork,
) {
    let mut previous = Ok(());
    loop {
        let result = round(&member).await;
        if let Err(error) = &result
            && result != previous
        {
            tracing::warn!(component = "cluster", task, %error, "Background work failed; retrying");
        }
        previous = result;
        tokio::time::sleep(period).await;
    }
}

async fn sync_shared_state(member: &CoordinatorMember) -> Result<()> {
    member.mirror_keys().await?;
    if member.has_majority() {
        member.publish_keys().await?;
        member.share_organization().await?;
    }
    if member.cluster.is_leader() {
        member.prune_admin_keys().await?;
    }
    Ok(())
}

/// Restarts the node after a binding conflict, so that the next start fails and explains it.
async fn enforce_database_binding(member: &CoordinatorMember) -> Result<()> {
    if member.record_binding().await?.is_some() {
        member.dependencies.restart.begin();
    }
    Ok(())
}

fn maintain_files(member: &CoordinatorMember) -> Result<()> {
    member.copies.expire();
    credentials::import(&member.config, member.cluster.settings())
}

#[async_trait]
impl FactSource for CoordinatorMember {
    fn key(&self) -> &'static str {
        NAME
    }

    fn is_public(&self) -> bool {
        true
    }

    async fn facts(&self) -> Result<Value, StoreError> {
        let standing = self.cluster.standing();
        let can_queue = standing == NodeClusterStatus::Minority && self.config.queued_writes_max > 0;
        Ok(json!({
            "standing": standing, "members": self.cluster.peers().len() + 1,
            "accepts_messages": standing == NodeClusterStatus::Majority || can_queue,
        }))
    }

    fn halted_work(&self) -> Vec<String> {
        let standing = self.cluster.standing().as_str();
        (!self.has_majority())
            .then(|| format!("cluster: this node runs no agents ({standing})"))
            .into_iter()
            .collect()
    }
}

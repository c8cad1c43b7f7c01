//! Deploys the first version of an agent, and replaces it with later versions.
//!
//! A module is validated and started once in a separate instance before anything changes. An agent has at
//! most one deployment in progress, and a deployment that is interrupted by a restart resumes afterwards. If
//! a version fails, the previous one stays in place; messages are queued in the meantime, and none is lost.
//! The start and end of every deployment are recorded in the event log, because even a version that ran only
//! on trial has handled real requests.

mod admission;
mod check;
mod compile_permits;
mod dry_run;
mod registry;
mod replication;
mod rollout;
mod rules;
mod signature;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use bowline_runtime::ShutdownSignal;
use bowline_types::TenantId;
use bowline_ves::Hash;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use uuid::Uuid;

pub(crate) use self::admission::DeployRequest;
use self::compile_permits::CompilationLimiter;
pub use self::dry_run::DeploymentCheck;
use self::registry::{DeploymentHaltSignal, DeploymentRegistry};
use self::rollout::{Rollout, RolloutFailure, instance_group, switch_all};
pub use self::signature::deployment_hash;
use crate::host::{Agent, AgentHostHandle, HostError};
use crate::model::deployment::{Deployment, DeploymentRecord, DeploymentState, Strategy};
use crate::store::StoreChange;
use crate::tools::AgentToolService;

/// The maximum time that a response waits for a deployment to finish.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(5);

/// The event types of a deployment: it started, it ended with a different version running, or it ended in any
/// other way.
const BEGAN_EVENT_TYPE: &str = "agent.deployment_began";
const DEPLOYED_EVENT_TYPE: &str = "agent.deployed";
const ENDED_EVENT_TYPE: &str = "agent.deployment_ended";

/// The deployments of this node; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct DeploymentService(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    host: AgentHostHandle,
    tools: AgentToolService,
    registry: Mutex<DeploymentRegistry>,
    /// The records that are committed in the cluster's log.
    committed: Mutex<HashMap<Uuid, DeploymentRecord>>,
    compilation_limiter: CompilationLimiter,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl DeploymentService {
    /// Loads the stored deployments. Those that were in progress resume when [`Self::run`] is called.
    pub(crate) fn new(
        host: AgentHostHandle,
        tools: AgentToolService,
        mut found: Vec<DeploymentRecord>,
    ) -> Self {
        for record in found.iter_mut().filter(|record| record.state == DeploymentState::Validating) {
            record.state = DeploymentState::Failed;
            record.problem =
                Some("the node stopped while it was compiling the module; deploy it again".to_owned());
        }
        Self(Arc::new(Inner {
            host,
            tools,
            registry: Mutex::new(DeploymentRegistry::new(found)),
            committed: Mutex::default(),
            compilation_limiter: CompilationLimiter::new(
                thread::available_parallelism().map_or(2, usize::from),
            ),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        }))
    }

    /// Resumes unfinished deployments and runs until shutdown. Deployments that are still in progress then
    /// resume after the next start.
    pub(crate) async fn run(self, shutdown: ShutdownSignal) {
        if !self.0.host.store().is_replicated() {
            let open = self.registry().in_progress();
            open.into_iter()
                .filter(|record| record.state == DeploymentState::Running)
                .for_each(|record| drop(self.spawn_rollout(&self.0.host, record)));
        }
        shutdown.begun().await;
        self.0.stop.cancel();
        self.0.tasks.close();
        self.0.tasks.wait().await;
    }

    /// Rolls back a deployment. One that is in progress is halted; for a completed one, the previous version
    /// is restored.
    ///
    /// # Errors
    /// Fails if the deployment is not active, or if there is no previous version.
    pub(crate) async fn rollback(&self, id: Uuid, by: &str) -> Result<Deployment, HostError> {
        let host = self.0.host.clone();
        let halt = self.registry().halt_signal(id);
        if let Some(halt) = halt {
            halt.request(format!("{by} rolled it back"));
            halt.ended().await;
            let ended = self.get_or_error(id)?;
            // The deployment may have completed before it received the request to halt.
            if ended.state != DeploymentState::Completed {
                return Ok(ended);
            }
        }
        let done = self.registry().reopen(id)?;
        if let Err(error) = restore_previous_version(&host, &done).await {
            self.registry().put(done);
            return Err(error);
        }
        let previous = done.former;
        let problem = Some(format!("{by} rolled it back"));
        self.finish(
            &host,
            DeploymentRecord { state: DeploymentState::RolledBack, problem, ..done },
            previous,
        );
        self.get_or_error(id)
    }

    /// Rolls back the agent's deployment that is in progress. If there is none, redeploys the version that
    /// preceded the current one.
    ///
    /// # Errors
    /// Fails if there is no previous version.
    pub(crate) async fn revert(
        &self,
        agent: &Arc<Agent>,
        by: &str,
        allow_state_loss: bool,
    ) -> Result<Deployment, HostError> {
        let host = self.0.host.clone();
        check::ensure_first_instance(&host, agent)?;
        let open = self.registry().in_progress_for(agent.tenant_id(), agent.name()).map(|open| open.id);
        if let Some(open) = open {
            return Box::pin(self.rollback(open, by)).await;
        }
        let known = agent.record();
        let kept = |version: u32| known.versions.iter().find(|kept| kept.version == version);
        let former = kept(known.current).and_then(|current| current.former).and_then(kept);
        let none = || HostError::Failed("the agent has no previous version".to_owned());
        let former = former.ok_or_else(none)?;
        let record = DeploymentRecord {
            id: Uuid::new_v4(),
            tenant_id: known.tenant_id,
            agent_id: known.id,
            agent: known.name.clone(),
            version: former.version,
            former: Some(known.current),
            strategy: Strategy::Immediate,
            state: DeploymentState::Running,
            stage: 0,
            totals: None,
            problem: None,
            by: by.to_owned(),
            began_at: host.clock().now(),
            ended_at: None,
            allow_state_loss,
        };
        self.registry().begin(record.clone())?;
        let began =
            deployment_event(&host, &record, BEGAN_EVENT_TYPE, former.version, Some(former.code_hash));
        host.store().commit(vec![StoreChange::Deployment(Box::new(record.clone())), began], |_| {});
        self.start_and_wait(&host, record).await
    }

    /// Returns the deployment with this ID, restricted to `tenant` if one is given.
    pub(crate) fn get(&self, tenant: Option<TenantId>, id: Uuid) -> Option<Deployment> {
        let registry = self.registry();
        let found = registry.get(id).filter(|record| tenant.is_none_or(|tenant| tenant == record.tenant_id));
        found.map(DeploymentRecord::to_response)
    }

    /// Lists the deployments of one organization, or of all organizations, newest first.
    pub(crate) fn list(&self, tenant: Option<TenantId>, limit: usize) -> Vec<Deployment> {
        self.registry().list(tenant, limit)
    }

    /// Spawns the task that runs a deployment. The task also stops when the node shuts down.
    fn spawn_rollout(&self, host: &AgentHostHandle, record: DeploymentRecord) -> Arc<DeploymentHaltSignal> {
        let halt = self.registry().get_or_create_halt_signal(record.id);
        let agent = host.agents().get(record.agent_id);
        let retired = agent.as_ref().map(|agent| agent.retired.clone()).unwrap_or_default();
        if agent.is_some_and(|agent| !agent.is_local()) {
            halt.end();
            return halt;
        }
        let deployments = self.clone();
        let host = host.clone();
        let steps = Arc::clone(&halt);
        self.0.tasks.spawn(async move {
            tokio::select! {
                biased;
                // The agent's next owner continues the deployment.
                () = retired.cancelled() => {}
                () = Box::pin(deployments.run_rollout(&host, record, &steps)) => {}
                () = deployments.0.stop.cancelled() => {}
            }
            steps.end();
        });
        halt
    }

    /// Starts a deployment, and returns its state once it has finished or after [`RESPONSE_WAIT_MAX`].
    async fn start_and_wait(
        &self,
        host: &AgentHostHandle,
        record: DeploymentRecord,
    ) -> Result<Deployment, HostError> {
        let id = record.id;
        let is_slow = record.former.is_some()
            && matches!(record.strategy, Strategy::Canary { .. } | Strategy::Shadow { .. });
        let halt = self.spawn_rollout(host, record);
        if !is_slow {
            // After the timeout, the response shows the deployment's current state.
            drop(tokio::time::timeout(RESPONSE_WAIT_MAX, halt.ended()).await);
        }
        self.get_or_error(id)
    }

    async fn run_rollout(
        &self,
        host: &AgentHostHandle,
        record: DeploymentRecord,
        halt: &DeploymentHaltSignal,
    ) {
        let mut rollout = Rollout { host, registry: &self.0.registry, halt, record };
        let result = rollout.run().await;
        let mut record = rollout.record;
        (record.state, record.problem) = match result {
            Ok(problem) => (DeploymentState::Completed, problem),
            Err(RolloutFailure::Failed(problem)) => (DeploymentState::Failed, Some(problem)),
            Err(RolloutFailure::RolledBack(problem)) => (DeploymentState::RolledBack, Some(problem)),
        };
        let is_in_force =
            record.state == DeploymentState::Completed && !matches!(record.strategy, Strategy::Shadow { .. });
        let version = is_in_force.then_some(record.version);
        self.finish(host, record, version);
    }

    /// Records the end of a deployment in memory, on disk and in the event log. `runs` is the version that is
    /// now running, if it changed.
    fn finish(&self, host: &AgentHostHandle, mut record: DeploymentRecord, runs: Option<u32>) {
        record.ended_at = Some(host.clock().now());
        let DeploymentRecord { id, agent, version, state, problem, .. } = &record;
        tracing::info!(
            component = "agents", deployment_id = %id, agent = agent.as_str(), version, ?state,
            problem = problem.as_deref().unwrap_or_default(), "Deployment ended"
        );
        let (event_type, version) =
            runs.map_or((ENDED_EVENT_TYPE, *version), |version| (DEPLOYED_EVENT_TYPE, version));
        let known = host.agents().get(record.agent_id).map(|agent| agent.record());
        let kept = known.iter().flat_map(|known| &known.versions).find(|kept| kept.version == version);
        let ended = deployment_event(host, &record, event_type, version, kept.map(|kept| kept.code_hash));
        let mut changes = vec![StoreChange::Deployment(Box::new(record.clone())), ended];
        changes.extend(self.registry().end(record).into_iter().map(StoreChange::DeploymentGone));
        // If the disk is full, this is written later. If the node restarts before then, the deployment runs
        // again with the same outcome.
        host.store().commit(changes, |_| {});
    }

    fn get_or_error(&self, id: Uuid) -> Result<Deployment, HostError> {
        let gone = || HostError::Failed("the deployment record is no longer available".to_owned());
        self.get(None, id).ok_or_else(gone)
    }

    fn registry(&self) -> MutexGuard<'_, DeploymentRegistry> {
        self.0.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Builds the event that records the start or end of a deployment, with the version that it concerns.
fn deployment_event(
    host: &AgentHostHandle,
    record: &DeploymentRecord,
    event_type: &str,
    version: u32,
    code_hash: Option<Hash>,
) -> StoreChange {
    let payload = json!({
        "deployment_id": record.id,
        "name": record.agent,
        "version": version,
        "code_hash": code_hash.map(|hash| hash.to_string()),
        "strategy": record.strategy.as_str(),
        "state": record.state,
        "problem": record.problem,
        "by": record.by,
    });
    let agent_id = record.agent_id.to_string();
    let at = record.ended_at.unwrap_or(record.began_at);
    host.notices().notice(record.tenant_id, event_type, "agent", agent_id.as_str(), payload, at)
}

/// Restores the version that ran before a deployment.
async fn restore_previous_version(host: &AgentHostHandle, done: &DeploymentRecord) -> Result<(), HostError> {
    let agent = host.agents().get(done.agent_id).ok_or(HostError::NoSuchAgent)?;
    if agent.record().current != done.version {
        return Err(HostError::Failed(format!("version {} is no longer running", done.version)));
    }
    let none = || HostError::Failed("the agent has no earlier version".to_owned());
    Box::pin(switch_all(host, &instance_group(host, &agent), done.former.ok_or_else(none)?)).await
}

//! Deployments: how an agent's first version starts, and how each further one takes over.
//!
//! A module is checked and started once beside the agent before anything changes. An agent has one open deployment at a
//! time, and a deployment that a restart interrupts goes on afterwards. A version that fails leaves the former one in
//! place; messages wait meanwhile, and none is lost. The line has an event of each deployment's begin and end, since a
//! version that was only tried out has answered real requests, too.

mod admission;
mod check;
mod dry_run;
mod features;
mod registry;
mod replication;
mod rollout;
mod rules;
mod signature;
mod turns;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use bowline_runtime::Shutdown;
use bowline_types::TenantId;
use bowline_ves::Hash;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use uuid::Uuid;

pub(crate) use self::admission::DeployRequest;
pub use self::dry_run::DeploymentCheck;
use self::registry::{DeploymentRegistry, Halt};
use self::rollout::{Rollout, Setback, group, switch_all};
pub use self::signature::deployment_hash;
use self::turns::CompileTurns;
use crate::host::{Agent, Host, HostError};
use crate::model::deployment::{Deployment, DeploymentRecord, DeploymentState, Strategy};
use crate::store::Change;
use crate::tools::Tools;

/// The longest time that an answer waits for a deployment to end.
const ANSWER_TIME: Duration = Duration::from_secs(5);

/// The events of a deployment: its begin, its end with another version that runs, and any other end.
const BEGAN: &str = "agent.deployment_began";
const DEPLOYED: &str = "agent.deployed";
const ENDED: &str = "agent.deployment_ended";

/// The deployments of this node; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Deployments(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    host: Host,
    tools: Tools,
    registry: Mutex<DeploymentRegistry>,
    /// The records as a cluster's log has them.
    committed: Mutex<HashMap<Uuid, DeploymentRecord>>,
    turns: CompileTurns,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Deployments {
    /// The deployments that the store has. The open ones go on once [`Self::run`] is called.
    pub(crate) fn new(host: Host, tools: Tools, mut found: Vec<DeploymentRecord>) -> Self {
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
            turns: CompileTurns::new(thread::available_parallelism().map_or(2, usize::from)),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        }))
    }

    /// Continues open deployments until the shutdown. Those that are still open then go on after the next start.
    pub(crate) async fn run(self, shutdown: Shutdown) {
        if !self.0.host.store().is_replicated() {
            let open = self.registry().open();
            open.into_iter()
                .filter(|record| record.state == DeploymentState::Running)
                .for_each(|record| drop(self.begin(&self.0.host, record)));
        }
        shutdown.begun().await;
        self.0.stop.cancel();
        self.0.tasks.close();
        self.0.tasks.wait().await;
    }

    /// Takes a deployment back: an open one ends, and for one that is done the former version runs again.
    ///
    /// # Errors
    /// It is not in force, or there is no version before it.
    pub(crate) async fn rollback(&self, id: Uuid, by: &str) -> Result<Deployment, HostError> {
        let host = self.0.host.clone();
        let halt = self.registry().halt_of(id);
        if let Some(halt) = halt {
            halt.ask(format!("{by} rolled it back"));
            halt.ended().await;
            let ended = self.known(id)?;
            // It may have been done already when it was asked to end.
            if ended.state != DeploymentState::Completed {
                return Ok(ended);
            }
        }
        let done = self.registry().reopen(id)?;
        if let Err(error) = undo(&host, &done).await {
            self.registry().put(done);
            return Err(error);
        }
        let (former, problem) = (done.former, Some(format!("{by} rolled it back")));
        self.end(&host, DeploymentRecord { state: DeploymentState::RolledBack, problem, ..done }, former);
        self.known(id)
    }

    /// Takes an agent's open deployment back. Without one, the version runs again that did before the current one.
    ///
    /// # Errors
    /// There is none.
    pub(crate) async fn revert(
        &self,
        agent: &Arc<Agent>,
        by: &str,
        allow_state_loss: bool,
    ) -> Result<Deployment, HostError> {
        let host = self.0.host.clone();
        check::first(&host, agent)?;
        let open = self.registry().open_of(agent.tenant_id(), agent.name()).map(|open| open.id);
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
        let began = event(&host, &record, BEGAN, (former.version, Some(former.code_hash)));
        host.store().commit(vec![Change::Deployment(Box::new(record.clone())), began], |_| {});
        self.answer(&host, record).await
    }

    /// The deployment with this id, of that organization if one is given.
    pub(crate) fn get(&self, tenant: Option<TenantId>, id: Uuid) -> Option<Deployment> {
        let registry = self.registry();
        let found = registry.get(id).filter(|record| tenant.is_none_or(|tenant| tenant == record.tenant_id));
        found.map(DeploymentRecord::told)
    }

    /// The deployments of an organization, or of all, newest first.
    pub(crate) fn list(&self, tenant: Option<TenantId>, limit: usize) -> Vec<Deployment> {
        self.registry().list(tenant, limit)
    }

    /// Begins the steps of a deployment. They end with the node, too.
    fn begin(&self, host: &Host, record: DeploymentRecord) -> Arc<Halt> {
        let halt = self.registry().halt(record.id);
        let agent = host.agents().get(record.agent_id);
        let retired = agent.as_ref().map(|agent| agent.retired.clone()).unwrap_or_default();
        if agent.is_some_and(|agent| !agent.is_local()) {
            halt.end();
            return halt;
        }
        let (deployments, host, steps) = (self.clone(), host.clone(), Arc::clone(&halt));
        self.0.tasks.spawn(async move {
            tokio::select! {
                biased;
                // The agent's next owner continues the deployment.
                () = retired.cancelled() => {}
                () = Box::pin(deployments.carry_out(&host, record, &steps)) => {}
                () = deployments.0.stop.cancelled() => {}
            }
            steps.end();
        });
        halt
    }

    /// Begins a deployment, and answers when it has ended or after [`ANSWER_TIME`].
    async fn answer(&self, host: &Host, record: DeploymentRecord) -> Result<Deployment, HostError> {
        let id = record.id;
        let is_slow = record.former.is_some()
            && matches!(record.strategy, Strategy::Canary { .. } | Strategy::Shadow { .. });
        let halt = self.begin(host, record);
        if !is_slow {
            // After this time the answer shows the deployment as it is.
            drop(tokio::time::timeout(ANSWER_TIME, halt.ended()).await);
        }
        self.known(id)
    }

    async fn carry_out(&self, host: &Host, record: DeploymentRecord, halt: &Halt) {
        let mut rollout = Rollout { host, registry: &self.0.registry, halt, record };
        let result = rollout.run().await;
        let mut record = rollout.record;
        (record.state, record.problem) = match result {
            Ok(problem) => (DeploymentState::Completed, problem),
            Err(Setback::Failed(problem)) => (DeploymentState::Failed, Some(problem)),
            Err(Setback::TakenBack(problem)) => (DeploymentState::RolledBack, Some(problem)),
        };
        let is_in_force =
            record.state == DeploymentState::Completed && !matches!(record.strategy, Strategy::Shadow { .. });
        let version = is_in_force.then_some(record.version);
        self.end(host, record, version);
    }

    /// Notes a deployment's end in memory, on the disk and on the line. `runs` is the version that runs since then, if
    /// it is another one.
    fn end(&self, host: &Host, mut record: DeploymentRecord, runs: Option<u32>) {
        record.ended_at = Some(host.clock().now());
        let DeploymentRecord { id, agent, version, state, problem, .. } = &record;
        tracing::info!(
            component = "agents", deployment_id = %id, agent = agent.as_str(), version, ?state,
            problem = problem.as_deref().unwrap_or_default(), "Deployment ended"
        );
        let (event_type, version) = runs.map_or((ENDED, *version), |version| (DEPLOYED, version));
        let known = host.agents().get(record.agent_id).map(|agent| agent.record());
        let kept = known.iter().flat_map(|known| &known.versions).find(|kept| kept.version == version);
        let ended = event(host, &record, event_type, (version, kept.map(|kept| kept.code_hash)));
        let mut changes = vec![Change::Deployment(Box::new(record.clone())), ended];
        changes.extend(self.registry().end(record).into_iter().map(Change::DeploymentGone));
        // A full disk gets this later. After a restart before that, the deployment is carried out again, to the same
        // end.
        host.store().commit(changes, |_| {});
    }

    fn known(&self, id: Uuid) -> Result<Deployment, HostError> {
        let gone = || HostError::Failed("the deployment record is no longer available".to_owned());
        self.get(None, id).ok_or_else(gone)
    }

    fn registry(&self) -> MutexGuard<'_, DeploymentRegistry> {
        self.0.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The line's event of a deployment's begin or end, with the version that it is about.
fn event(
    host: &Host,
    record: &DeploymentRecord,
    event_type: &str,
    (version, code_hash): (u32, Option<Hash>),
) -> Change {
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
    let (agent_id, at) = (record.agent_id.to_string(), record.ended_at.unwrap_or(record.began_at));
    host.notices().notice(record.tenant_id, event_type, ("agent", agent_id.as_str()), payload, at)
}

/// Brings back the version before a deployment.
async fn undo(host: &Host, done: &DeploymentRecord) -> Result<(), HostError> {
    let agent = host.agents().get(done.agent_id).ok_or(HostError::NoSuchAgent)?;
    if agent.record().current != done.version {
        return Err(HostError::Failed(format!("version {} is no longer running", done.version)));
    }
    let none = || HostError::Failed("the agent has no earlier version".to_owned());
    Box::pin(switch_all(host, &group(host, &agent), done.former.ok_or_else(none)?)).await
}

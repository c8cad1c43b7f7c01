//! Runs upgrades, rollbacks and rolling restarts.
//!
//! The leader advances the plan in the registry, and each node performs its own step. A restart is a graceful shutdown, which
//! moves the node's agents with their state.

pub(crate) mod plan;

use std::time::Duration;

use bowline_cluster::{NodeClusterStatus, PeerHealth, RebalanceStrategy};
use bowline_runtime::STORAGE_LEVEL;

use self::plan::{ObservedMember, RolloutStep, RolloutStepState};
pub(crate) use self::plan::{RolloutPlan, RolloutPlanKind, RolloutPlanPhase};
use crate::error::{Error, Result};
use crate::member::CoordinatorMember;
use crate::peers::CoordinatorRequest;
use crate::releases;

const PLAN_KEY: &str = "plan";

impl CoordinatorMember {
    pub(crate) fn plan(&self) -> Result<Option<RolloutPlan>> {
        Ok(self.read_registry(PLAN_KEY)?.0)
    }

    pub(crate) async fn start_plan(
        &self,
        kind: RolloutPlanKind,
        subject: String,
        canary_secs: u64,
    ) -> Result<()> {
        self.cluster.barrier().await?;
        let members = self.observe_members();
        let mut plan = RolloutPlan::new(kind, subject, canary_secs, self.config.upgrade.node_secs_max);
        plan.add_steps(&members, self.line.clock.now());
        let start = |previous: Option<RolloutPlan>| {
            if previous.as_ref().is_some_and(RolloutPlan::is_active) {
                return Err(Error::conflict(
                    "an upgrade or restart is in progress; see `cluster upgrade status`",
                ));
            }
            if let Some(ObservedMember { node, .. }) = members.iter().find(|member| !member.is_healthy) {
                return Err(Error::conflict(format!("{node} is not healthy; repair or remove it first")));
            }
            if plan.steps.is_empty() {
                return Err(Error::conflict(format!("all nodes already run {}", plan.subject)));
            }
            Ok(Some(RolloutPlan {
                previous_upgrade: previous.as_ref().map(RolloutPlan::reversible_steps).unwrap_or_default(),
                ..plan.clone()
            }))
        };
        self.update_registry(PLAN_KEY, start).await
    }

    /// Cancels the plan in progress, or else reverses the last upgrade.
    pub(crate) async fn roll_back(&self) -> Result<()> {
        self.cluster.barrier().await?;
        let reverse = |mut plan: Option<RolloutPlan>| {
            match &mut plan {
                Some(plan) if plan.is_active() && plan.kind == RolloutPlanKind::Rollback => return Ok(None),
                Some(plan) if plan.is_active() && plan.canary.is_none() => {
                    plan.abort("cancelled by an operator".to_owned())
                }
                Some(plan) if !plan.reversible_steps().is_empty() => plan.roll_back(),
                Some(plan) if plan.storage_level != STORAGE_LEVEL => {
                    return Err(Error::conflict(
                        "the storage level was raised, so only a backup can undo the upgrade; see docs/operations/upgrading.md",
                    ));
                }
                _ => return Err(Error::conflict("there is no upgrade to roll back")),
            }
            Ok(plan)
        };
        self.update_registry(PLAN_KEY, reverse).await
    }

    /// Advances the plan by one round, if this node is the leader.
    pub(crate) async fn advance_plan(&self) -> Result<()> {
        if !self.cluster.is_leader() || !self.has_majority() || self.dependencies.restart.has_begun() {
            return Ok(());
        }
        let (Some(before), expected) = self.read_registry::<RolloutPlan>(PLAN_KEY)? else { return Ok(()) };
        let mut plan = before.clone();
        plan.advance(&self.probe_members(&before).await, self.line.clock.now());
        if plan == before {
            return Ok(());
        }
        let is_done =
            |step: &&RolloutStep| step.state == RolloutStepState::Done && !before.steps.contains(step);
        let finished = plan.steps.iter().find(is_done);
        // Rebalance, because a restart leaves a node without agents, and a canary without agents would prove
        // little.
        if finished.is_some()
            && matches!(plan.phase, RolloutPlanPhase::Canary | RolloutPlanPhase::Completed)
            && let Err(error) = self.workload.rebalance(RebalanceStrategy::EvenDistribution, false).await
        {
            tracing::warn!(component = "cluster", %error, "Agents were not rebalanced; run `cluster rebalance`");
        }
        if self
            .cluster
            .registry_write(PLAN_KEY, Some(serde_json::to_vec(&plan)?.into()), expected)
            .await?
            .is_none()
        {
            return Ok(());
        }
        if let Some(RolloutStep { node, to, .. }) = finished {
            self.announce(format!("Node {node} restarted with {to}")).await;
        }
        if before.problem.is_none()
            && let Some(problem) = plan.problem
        {
            self.announce(format!("Rollout stopped: {problem}")).await;
        }
        Ok(())
    }

    /// Performs one round of this node's own step in the plan.
    pub(crate) async fn run_own_plan_step(&self) -> Result<()> {
        let name = self.cluster.name();
        let running = &self.cluster.settings().version;
        if !self.has_majority() || self.dependencies.restart.has_begun() {
            return Ok(());
        }
        releases::confirm(&self.data, running)?;
        let Some(plan) = self.plan()?.filter(RolloutPlan::is_active) else { return Ok(()) };
        let Some(step) = plan.steps.iter().find(|step| step.node == name) else { return Ok(()) };
        let is_addressed =
            self.observe_members().iter().any(|member| member.node == name && member.process == step.process);
        let result = match step.state {
            RolloutStepState::Downloading => {
                let staging = tokio::time::timeout(
                    Duration::from_secs(plan.step_secs_max),
                    self.stage_release(&step.to),
                );
                staging.await.unwrap_or_else(|_| Err(Error::failed("the download timed out")))
            }
            RolloutStepState::Restarting if is_addressed => {
                let version = if plan.kind == RolloutPlanKind::Restart { running } else { &step.to };
                let Err(error) = releases::select(&self.data, running, version) else {
                    self.announce(format!("Restarting node {name} with {version}")).await;
                    self.dependencies.restart.begin();
                    return Ok(());
                };
                Err(error)
            }
            RolloutStepState::Pending | RolloutStepState::Restarting | RolloutStepState::Done => {
                return Ok(());
            }
        };
        let report = |current: Option<RolloutPlan>| {
            let Some(mut current) = current.filter(|current| current.id == plan.id && current.is_active())
            else {
                return Ok(None);
            };
            match (current.steps.iter_mut().find(|own| *own == step), &result) {
                (None, _) => return Ok(None),
                (Some(own), Ok(())) => own.set_state(RolloutStepState::Pending, self.line.clock.now()),
                (Some(_), Err(error)) => current.abort(format!("{name}: {error}")),
            }
            Ok(Some(current))
        };
        self.update_registry(PLAN_KEY, report).await
    }

    /// A restarted node counts as healthy only once it serves requests, which is after it joins the majority.
    async fn probe_members(&self, plan: &RolloutPlan) -> Vec<ObservedMember> {
        let mut members = self.observe_members();
        let restarting =
            plan.steps.iter().find(|step| plan.is_active() && step.state == RolloutStepState::Restarting);
        if let Some(member) =
            restarting.and_then(|step| members.iter_mut().find(|member| member.node == step.node))
        {
            member.is_healthy = member.is_healthy
                && self.call_peer::<()>(&member.node, &CoordinatorRequest::Probe).await.is_ok();
        }
        members
    }

    fn observe_members(&self) -> Vec<ObservedMember> {
        let view = self.cluster.view();
        let observed = view.members.into_iter().map(|member| {
            let report = member.report.as_ref();
            let is_serving = report
                .is_some_and(|report| report.standing == NodeClusterStatus::Majority && !report.is_stopping);
            ObservedMember {
                version: report.map(|report| report.version.clone()).unwrap_or_default(),
                process: report.map(|report| format!("{:x}", report.start_id)).unwrap_or_default(),
                is_healthy: member.health == PeerHealth::Alive && is_serving,
                has_failed: member.health == PeerHealth::Failed
                    || report.is_some_and(|report| report.damage.is_some()),
                is_leader: view.leader.as_ref() == Some(&member.name),
                node: member.name,
            }
        });
        observed.collect()
    }
}

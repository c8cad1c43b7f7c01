//! The replicated plan of an upgrade, a rollback or a rolling restart, and the rules that advance it.
//!
//! Advancing is a pure function of the plan and the members' reports, so any leader resumes it. At most one node restarts at a
//! time, and the leader goes last.

use bowline_runtime::STORAGE_LEVEL;
use bowline_types::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The estimate for one restart until one has been measured.
const STEP_SECS: u64 = 10;

/// What a plan does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = ClusterPlanKind)]
pub enum RolloutPlanKind {
    /// Installs a release.
    Upgrade,
    /// Restores the previous version.
    Rollback,
    /// Restarts the nodes on the same version.
    Restart,
}

/// The phase of a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = ClusterPlanPhase)]
pub enum RolloutPlanPhase {
    /// The nodes are downloading the release.
    Preparing,
    /// The first node is being upgraded and observed.
    Canary,
    /// The nodes are restarting one at a time.
    Rolling,
    /// All steps are done.
    Completed,
    /// The plan ended early.
    Failed,
}

/// The state of one node's step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = ClusterStepState)]
pub enum RolloutStepState {
    /// The node is downloading the release.
    Downloading,
    /// The node is waiting to restart.
    Pending,
    /// The node is restarting.
    Restarting,
    /// The node has restarted.
    Done,
}

/// The rollout step for one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterPlanStep)]
pub struct RolloutStep {
    /// The member's name.
    pub node: String,
    /// Its version before the step.
    pub from: String,
    /// Its version afterwards.
    pub to: String,
    /// The current state.
    pub state: RolloutStepState,
    /// Identifies the process that must restart, and afterwards its successor.
    pub process: String,
    /// When the state last changed.
    #[schema(value_type = String, format = "date-time")]
    pub since: Timestamp,
}

/// An upgrade, a rollback or a rolling restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterPlan)]
pub struct RolloutPlan {
    /// The unique ID.
    pub id: String,
    /// What the plan does.
    pub kind: RolloutPlanKind,
    /// The current phase.
    pub phase: RolloutPlanPhase,
    /// The version of an upgrade, or the reason for a restart.
    pub subject: String,
    /// One step for each node.
    pub steps: Vec<RolloutStep>,
    /// The node that was upgraded first.
    pub canary: Option<String>,
    /// How long the canary must stay healthy.
    pub canary_secs: u64,
    /// The time limit of each download and restart.
    pub step_secs_max: u64,
    /// How long the last restart took.
    pub step_secs: u64,
    /// Unhealthy nodes that block the next step.
    pub waiting_for: Vec<String>,
    /// Why it failed or was rolled back.
    pub problem: Option<String>,
    /// The steps of the previous upgrade, while it can still be rolled back.
    pub previous_upgrade: Vec<RolloutStep>,
    /// The storage level at which the plan began; 0 if that was below 5.
    #[serde(default)]
    pub storage_level: u32,
}

/// A member as the leader sees it.
#[derive(Debug, Clone, Default)]
pub(super) struct ObservedMember {
    pub(super) node: String,
    pub(super) version: String,
    pub(super) process: String,
    pub(super) is_healthy: bool,
    pub(super) has_failed: bool,
    pub(super) is_leader: bool,
}

impl RolloutStep {
    pub(super) fn set_state(&mut self, state: RolloutStepState, now: Timestamp) {
        self.state = state;
        self.since = now;
    }

    fn age_secs(&self, now: Timestamp) -> u64 {
        u64::try_from(now.micros().saturating_sub(self.since.micros())).unwrap_or(0) / 1_000_000
    }
}

impl RolloutPlan {
    pub(super) fn new(kind: RolloutPlanKind, subject: String, canary_secs: u64, step_secs_max: u64) -> Self {
        Self {
            id: uuid::Uuid::new_v4().to_string(),
            kind,
            phase: if kind == RolloutPlanKind::Upgrade {
                RolloutPlanPhase::Preparing
            } else {
                RolloutPlanPhase::Rolling
            },
            subject,
            steps: Vec::new(),
            canary: None,
            canary_secs,
            step_secs_max,
            step_secs: STEP_SECS,
            waiting_for: Vec::new(),
            problem: None,
            previous_upgrade: Vec::new(),
            storage_level: STORAGE_LEVEL,
        }
    }

    /// Whether the plan has not ended yet.
    pub fn is_active(&self) -> bool {
        !matches!(self.phase, RolloutPlanPhase::Completed | RolloutPlanPhase::Failed)
    }

    /// The steps that a rollback reverses.
    pub(super) fn reversible_steps(&self) -> Vec<RolloutStep> {
        // The releases that it replaced cannot open the data any more.
        if self.storage_level != STORAGE_LEVEL {
            return Vec::new();
        }
        if self.kind != RolloutPlanKind::Upgrade || self.canary.is_none() {
            return self.previous_upgrade.clone();
        }
        self.steps
            .iter()
            .filter(|step| matches!(step.state, RolloutStepState::Restarting | RolloutStepState::Done))
            .cloned()
            .collect()
    }

    /// Adds a step for each member that needs one.
    pub(super) fn add_steps(&mut self, members: &[ObservedMember], now: Timestamp) {
        for ObservedMember { node, version, process, .. } in members.iter().filter(|member| member.is_healthy)
        {
            let (to, state) = match self.kind {
                RolloutPlanKind::Upgrade if *version != self.subject => {
                    (self.subject.clone(), RolloutStepState::Downloading)
                }
                RolloutPlanKind::Restart => (version.clone(), RolloutStepState::Pending),
                RolloutPlanKind::Upgrade | RolloutPlanKind::Rollback => continue,
            };
            if self.steps.iter().all(|step| step.node != *node) {
                self.steps.push(RolloutStep {
                    node: node.clone(),
                    from: version.clone(),
                    to,
                    state,
                    process: process.clone(),
                    since: now,
                });
            }
        }
    }

    /// Ends the plan, and rolls back if it has changed any node's version.
    pub(super) fn abort(&mut self, problem: String) {
        if self.kind == RolloutPlanKind::Upgrade && self.canary.is_some() {
            self.roll_back();
        } else {
            self.phase = RolloutPlanPhase::Failed;
        }
        self.waiting_for.clear();
        self.problem = Some(problem);
    }

    pub(super) fn roll_back(&mut self) {
        self.steps = self.reversible_steps();
        for step in &mut self.steps {
            self.subject.clone_from(&step.to);
            std::mem::swap(&mut step.from, &mut step.to);
            // A restart in flight stays in flight, since the node may come back with either version.
            if step.state == RolloutStepState::Done {
                step.state = RolloutStepState::Pending;
            }
        }
        self.kind = RolloutPlanKind::Rollback;
        self.phase = RolloutPlanPhase::Rolling;
        self.canary = None;
        self.problem = None;
        self.previous_upgrade.clear();
    }

    pub(super) fn advance(&mut self, members: &[ObservedMember], now: Timestamp) {
        if !self.is_active() {
            return;
        }
        if self.kind == RolloutPlanKind::Upgrade {
            self.add_steps(members, now);
        }
        self.steps.retain(|step| members.iter().any(|member| member.node == step.node));
        self.waiting_for.clear();
        if let Some(problem) = members.iter().find_map(|member| self.observe(member, now)) {
            return self.abort(problem);
        }
        if self
            .steps
            .iter()
            .any(|step| matches!(step.state, RolloutStepState::Downloading | RolloutStepState::Restarting))
        {
            return;
        }
        if self.phase == RolloutPlanPhase::Canary {
            match self.steps.iter().find(|step| Some(&step.node) == self.canary.as_ref()) {
                None => return self.abort("the canary was removed".to_owned()),
                Some(step) if step.age_secs(now) < self.canary_secs => return,
                Some(_) => self.phase = RolloutPlanPhase::Rolling,
            }
        }
        self.start_next(members, now);
    }

    /// Updates a member's step, and returns a problem that ends the plan.
    fn observe(&mut self, member: &ObservedMember, now: Timestamp) -> Option<String> {
        let ObservedMember { node, version, .. } = member;
        let step = self.steps.iter_mut().find(|step| step.node == *node)?;
        let has_restarted = member.is_healthy && member.process != step.process;
        let is_late = step.age_secs(now) > self.step_secs_max;
        match (step.state, self.kind) {
            (RolloutStepState::Restarting, kind)
                if has_restarted && (*version == step.to || kind == RolloutPlanKind::Restart) =>
            {
                self.step_secs = step.age_secs(now) + 1;
                step.process.clone_from(&member.process);
                step.set_state(RolloutStepState::Done, now);
            }
            (RolloutStepState::Restarting, RolloutPlanKind::Rollback) if has_restarted && !is_late => {
                step.process.clone_from(&member.process)
            }
            (RolloutStepState::Restarting, _) if has_restarted => {
                return Some(format!("{node} did not start with {}", step.to));
            }
            (RolloutStepState::Restarting, RolloutPlanKind::Rollback) if is_late => {
                self.waiting_for.push(node.clone())
            }
            (RolloutStepState::Restarting | RolloutStepState::Downloading, _) if is_late => {
                return Some(format!("{node} did not finish within {} s", self.step_secs_max));
            }
            (RolloutStepState::Done, _)
                if self.phase == RolloutPlanPhase::Canary && (member.has_failed || has_restarted) =>
            {
                return Some(format!("the canary {node} failed or restarted"));
            }
            _ => {}
        }
        None
    }

    fn start_next(&mut self, members: &[ObservedMember], now: Timestamp) {
        let pending = self.steps.iter_mut().filter(|step| step.state == RolloutStepState::Pending);
        let pending =
            pending.filter_map(|step| Some((members.iter().find(|member| member.node == step.node)?, step)));
        let Some((next, step)) = pending.min_by_key(|(member, _)| (member.is_healthy, member.is_leader))
        else {
            self.phase = RolloutPlanPhase::Completed;
            return;
        };
        // A rollback restarts an unhealthy node first and does not wait for it, because the rollback may
        // repair it.
        if next.is_healthy || self.kind != RolloutPlanKind::Rollback {
            self.waiting_for = members
                .iter()
                .filter(|member| !member.is_healthy)
                .map(|member| member.node.clone())
                .collect();
        }
        if self.waiting_for.is_empty() {
            step.process.clone_from(&next.process);
            step.set_state(RolloutStepState::Restarting, now);
            if self.phase == RolloutPlanPhase::Preparing {
                self.phase = RolloutPlanPhase::Canary;
                self.canary = Some(next.node.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    struct RolloutSimulation {
        plan: RolloutPlan,
        members: Vec<ObservedMember>,
        secs: i64,
        restarted: Vec<String>,
    }

    impl RolloutSimulation {
        fn upgrade(nodes: usize) -> Self {
            let member = |index: usize| ObservedMember {
                node: index.to_string(),
                version: "v1".to_owned(),
                is_healthy: true,
                is_leader: index == 0,
                ..ObservedMember::default()
            };
            Self {
                plan: RolloutPlan::new(RolloutPlanKind::Upgrade, "v2".to_owned(), 10, 1_000),
                members: (0..nodes).map(member).collect(),
                secs: 0,
                restarted: Vec::new(),
            }
        }

        /// Lets a node take its next action, and then the leader.
        fn tick(&mut self, index: usize) {
            let count = self.members.len();
            let member = &mut self.members[index % count];
            let is_active = self.plan.is_active();
            let step = self.plan.steps.iter_mut().find(|step| is_active && step.node == member.node);
            match step {
                _ if !member.is_healthy => {
                    (member.is_healthy, member.process) = (true, self.secs.to_string())
                }
                Some(step) if step.state == RolloutStepState::Downloading => {
                    step.state = RolloutStepState::Pending
                }
                Some(step)
                    if step.state == RolloutStepState::Restarting && step.process == member.process =>
                {
                    member.is_healthy = false;
                    member.version = step.to.clone();
                    self.restarted.push(member.node.clone());
                }
                _ => {}
            }
            assert!(self.members.iter().filter(|member| !member.is_healthy).count() <= 1);
            self.secs += 1;
            self.plan.advance(&self.members, Timestamp::from_micros(self.secs * 1_000_000));
        }

        fn finish_with(&mut self, version: &str) {
            (0..200).for_each(|index| self.tick(index));
            assert!(
                !self.plan.is_active() && self.members.iter().all(|member| member.version == version),
                "{:?}",
                self.plan
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn nodes_restart_serially_and_abort_restores_versions(
            nodes in 1..6_usize,
            schedule in prop::collection::vec(0..60_usize, 0..80),
            is_aborted: bool,
        ) {
            let mut simulation = RolloutSimulation::upgrade(nodes);
            schedule.into_iter().for_each(|index| simulation.tick(index));
            if is_aborted {
                simulation.plan.abort("cancelled".to_owned());
                simulation.finish_with("v1");
            } else {
                simulation.finish_with("v2");
                prop_assert_eq!(&simulation.restarted[nodes - 1..], ["0"]);
            }
        }
    }

    #[test]
    fn canary_crash_rolls_back_without_touching_other_nodes() {
        let mut simulation = RolloutSimulation::upgrade(3);
        (0..12).for_each(|index| simulation.tick(index));
        assert_eq!(
            (simulation.plan.phase, simulation.members[1].version.as_str()),
            (RolloutPlanPhase::Canary, "v2")
        );
        simulation.members[1].is_healthy = false;
        simulation.finish_with("v1");
        assert_eq!(simulation.restarted, ["1", "1"]);
    }
}

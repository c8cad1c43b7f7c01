//! Observes the cluster: status, events, round trips and comparisons of replicas.
//!
//! Only verification needs a majority.

use std::time::Duration;

use bowline_cluster::{
    ClusterError, ClusterView, MemberView, NodeClusterStatus, PeerHealth, ReplicaVerification,
};
use bowline_ves::Hash;
use futures_util::future::join_all;
use sha2::{Digest as _, Sha256};

use crate::certificates::ParsedCertificate;
use crate::error::Result;
use crate::member::{CoordinatorMember, ORGANIZATION};
use crate::model::{
    AdminOperationOutcome, ClusterEventResponse, ClusterStatusReport, MemberPingResult, MemberStatus,
    NetworkPartition, NodeDiagnostics, RejectedConnection, ReplicaCheckResponse, UnresponsiveNode,
};
use crate::peers::CoordinatorRequest;

impl CoordinatorMember {
    pub(crate) fn status(&self) -> Result<ClusterStatusReport> {
        let view = self.cluster.view();
        let settings = self.cluster.settings();
        let agents = self.workload.agents_by_node();
        let mut members = Vec::new();
        for member in &view.members {
            let agents = agents.get(&member.name).copied().unwrap_or(0);
            members.push(member_status(member, &view, agents, self.database_report(&member.name)?.problem));
        }
        let rejections = view.rejections.iter().map(|record| RejectedConnection {
            peer: record.peer.clone(),
            problem: record.rejection.to_string(),
            time: record.time,
        });
        Ok(ClusterStatusReport {
            node: settings.name.clone(),
            standing: self.cluster.standing(),
            term: view.term,
            members_expected: settings.bootstrap_expect,
            members,
            partitions: partitions(&view),
            queued_writes: self.workload.queued_writes(),
            is_replay_held: self.is_replay_held(),
            disk_problem: self.cluster.disk_problem(),
            log_entries: view.log_entries,
            log_bytes: view.log_bytes,
            convergence_ms: millis(view.convergence),
            rejections: rejections.collect(),
            authority_expires_at: ParsedCertificate::read(&settings.tls.ca_cert)
                .ok()
                .map(|authority| authority.expires_at),
            default_organization: self.read_registry(ORGANIZATION)?.0,
            plan: self.plan()?,
            event_log: self.event_log_status(),
            has_managed_database: self.config.managed_database,
            time: self.line.clock.now(),
            cluster_id: view.cluster_id,
            leader: view.leader,
        })
    }

    pub(crate) fn events(&self, after: u64) -> Vec<ClusterEventResponse> {
        let events = self.cluster.events(after).into_iter();
        events
            .map(|event| ClusterEventResponse {
                sequence: event.sequence,
                time: event.time,
                level: event.level,
                text: event.text,
            })
            .collect()
    }

    pub(crate) fn diagnostics(&self) -> Result<NodeDiagnostics> {
        Ok(NodeDiagnostics {
            status: self.status()?,
            events: self.events(0),
            settings: serde_json::to_string(&self.dependencies.settings)?,
            overrides: self.config.process.overrides.iter().cloned().collect(),
            metrics: self.metrics.render(),
        })
    }

    pub(crate) fn find_member(&self, node: &str) -> Result<MemberView> {
        let found = self.cluster.view().members.into_iter().find(|member| member.name == node);
        found.ok_or_else(|| ClusterError::UnknownNode(node.chars().take(64).collect()).into())
    }

    pub(crate) async fn ping(&self, node: Option<&str>) -> Result<Vec<MemberPingResult>> {
        let nodes = match node {
            Some(node) => vec![self.find_member(node)?.name],
            None => self.member_names(),
        };
        let pings = nodes.into_iter().map(|node| async move {
            match self.cluster.ping(&node).await {
                Ok(time) => MemberPingResult { node, rtt_ms: Some(millis(time)), problem: None },
                Err(error) => MemberPingResult { node, rtt_ms: None, problem: Some(error.to_string()) },
            }
        });
        Ok(join_all(pings).await)
    }

    /// Compares the replicas, and audits each distinct event log.
    pub(crate) async fn verify(&self, deep: bool, node: Option<&str>) -> Result<AdminOperationOutcome> {
        let mut outcome = AdminOperationOutcome::from(self.cluster.verify(deep, node).await?);
        let lines = if self.unshared_store().is_some() { outcome.replicas.len() } else { 1 };
        let nodes = outcome.replicas.iter().take(lines).map(|replica| replica.node.clone()).collect();
        let (audits, silent) = self.call_peers(nodes, &CoordinatorRequest::AuditEventLog { deep }).await;
        for (node, problems) in audits {
            if let Some(replica) = outcome.replicas.iter_mut().find(|replica| replica.node == node) {
                replica.line_problems = problems;
            }
        }
        outcome.silent.extend(silent);
        Ok(outcome)
    }

    /// Compares the replicas at a common log index if there is a majority, and otherwise at each reachable
    /// node's own index.
    pub(crate) async fn compare_state(&self) -> AdminOperationOutcome {
        match self.cluster.verify(false, None).await {
            Ok(verification) => verification.into(),
            Err(_) => self.cluster.compare_state().await.into(),
        }
    }
}

impl From<ReplicaVerification> for AdminOperationOutcome {
    fn from(verification: ReplicaVerification) -> Self {
        let replicas = verification.nodes.into_iter().map(|(node, check)| {
            let all =
                check.digests.values().fold(Sha256::new(), |all, table| all.chain_update(&table.sha256));
            ReplicaCheckResponse {
                node,
                index: check.index,
                rows: check.digests.values().map(|table| table.rows).sum(),
                digest: Hash::new(all.finalize().into()).to_string(),
                tables: check.digests.into_iter().map(|(name, table)| (name, table.sha256)).collect(),
                problems: check.problems,
                line_problems: Vec::new(),
            }
        });
        let silent =
            verification.silent.into_iter().map(|(node, problem)| UnresponsiveNode { node, problem });
        Self { replicas: replicas.collect(), silent: silent.collect(), ..Self::default() }
    }
}

fn member_status(
    member: &MemberView,
    view: &ClusterView,
    agents: u64,
    database_problem: Option<String>,
) -> MemberStatus {
    let report = member.report.as_ref();
    let load = report.map(|report| &report.load);
    let role = match member {
        MemberView { is_isolated: true, .. } => "isolated",
        MemberView { name, .. } if view.leader.as_ref() == Some(name) => "leader",
        MemberView { is_voter: true, .. } => "voter",
        _ => "learner",
    };
    let others = view
        .members
        .iter()
        .filter(|other| other.name != member.name && [member.health, other.health] == [PeerHealth::Alive; 2]);
    let cut_off = others.filter(|other| report.is_some_and(|report| !report.reaches.contains(&other.name)));
    let is_serving = member.health == PeerHealth::Alive
        && report.is_some_and(|report| report.standing == NodeClusterStatus::Majority && !report.is_disk_low);
    MemberStatus {
        node: member.name.clone(),
        address: member.address.clone(),
        status: member.health,
        standing: report.map(|report| report.standing),
        role: role.to_owned(),
        is_cordoned: member.is_cordoned,
        last_seen_secs: member.last_seen.map(|time| time.as_secs()),
        rtt_ms: member.round_trip.map(millis),
        clock_offset_ms: member.clock_offset_ms,
        agents,
        version: report.map(|report| report.version.clone()),
        applied_index: report.map(|report| report.applied_index),
        cannot_reach: cut_off.map(|other| other.name.clone()).collect(),
        cpu_percent: load.map(|load| load.cpu_percent),
        memory_bytes: load.map(|load| load.memory_bytes),
        memory_limit_bytes: load.map(|load| load.memory_limit_bytes),
        mailbox_messages: load.map(|load| load.mailbox_messages),
        queued_writes: load.map(|load| load.queued_writes),
        is_disk_low: report.is_some_and(|report| report.is_disk_low),
        certificate_expires_at: report.map(|report| report.certificate_expires),
        damage: report.and_then(|report| report.damage.clone()),
        is_ready: Some(is_serving && database_problem.is_none()),
        database_problem,
    }
}

fn partitions(view: &ClusterView) -> Vec<NetworkPartition> {
    let voters = view.members.iter().filter(|member| member.is_voter).count();
    let mut sides = Vec::from([true, false].map(|is_reachable| {
        let members =
            view.members.iter().filter(|member| (member.health == PeerHealth::Alive) == is_reachable);
        NetworkPartition {
            is_majority: 2 * members.clone().filter(|member| member.is_voter).count() > voters,
            nodes: members.map(|member| member.name.clone()).collect(),
        }
    }));
    sides.retain(|side| !side.nodes.is_empty());
    sides.sort_by_key(|side| !side.is_majority);
    sides
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

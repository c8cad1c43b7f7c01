//! The `rewind` and `replication` checks: the database has not lost acknowledged data, and a failover would
//! not lose any.
//!
//! A node that has halted may not have recorded that in the database yet, so the node is asked first.

use bowline_gateway::responses::RewindStatus;
use bowline_runtime::{CheckFinding, Fact, HealthCheck, NamedFinding};
use bowline_store::continuity::{self, ReplicationStatus, epochs};
use bowline_subsystem::CheckContext;

pub(super) const CHECKS: &[HealthCheck<RewindCheckFacts>] = &[
    HealthCheck {
        name: "rewind",
        about: "the database has all acknowledged data, or its loss was accepted",
        evaluate: check_rewind,
    },
    HealthCheck {
        name: "replication",
        about: "commits wait for a standby, which a cluster must have",
        evaluate: check_replication,
    },
];

pub(super) struct RewindCheckFacts {
    status: Fact<RewindStatus>,
    replication: Fact<Option<ReplicationStatus>>,
    /// A cluster exists to survive the loss of a machine, which it cannot do with a single database server.
    needs_standby: bool,
}

pub(super) async fn examine(context: &CheckContext<'_>) -> Vec<NamedFinding> {
    if !context.wants_any(CHECKS) {
        return Vec::new();
    }
    let response = context.responses.node(&["api", "v1", "rewinds"]).await;
    let mut status =
        response.and_then(|json| serde_json::from_value(json).map_err(|error| error.to_string()));
    let replication = match context.inspector {
        Ok(store) => {
            if status.is_err() {
                status = epochs::status(store.as_ref())
                    .await
                    .map(RewindStatus::from)
                    .map_err(|error| error.to_string());
            }
            continuity::replication_status(store.as_ref()).await.map_err(|error| error.to_string())
        }
        Err(reason) => Err(reason.clone()),
    };
    let cluster = context.responses.node(&["api", "v1", "cluster"]).await;
    let needs_standby =
        cluster.is_ok_and(|json| json["data"].is_object() && json["data"]["has_managed_database"] != true);
    bowline_subsystem::run(CHECKS, &RewindCheckFacts { status, replication, needs_standby }, context)
}

fn check_rewind(facts: &RewindCheckFacts) -> CheckFinding {
    let status = match &facts.status {
        Ok(status) => status,
        Err(reason) => return CheckFinding::skipped(reason),
    };
    if status.is_halted {
        CheckFinding::fail(
            "the database has lost acknowledged data, so nothing is signed or delivered",
            "see `bowline rewind status`; reconnect the server that has the data, or run `bowline rewind accept`",
        )
    } else if let Some(epoch) = status.epochs.iter().find(|epoch| epoch.holds_effects) {
        CheckFinding::warn(
            format!(
                "deliveries and calls wait, because later revocations and erasures are unknown after the {} at {}",
                epoch.cause, epoch.at
            ),
            "follow `After a restore` in docs/operations/backups.md, then run `bowline rewind accept`",
        )
    } else if let Some(epoch) = status.epochs.iter().find(|epoch| epoch.needs_acceptance) {
        let unknown =
            if epoch.sources.is_empty() { ", and later revocations and erasures are unknown" } else { "" };
        CheckFinding::warn(
            format!("a {} at {} may have removed acknowledged data{unknown}", epoch.cause, epoch.at),
            "follow `After a restore` in docs/operations/backups.md, then run `bowline rewind accept`",
        )
    } else if let Some(problem) = &status.problem {
        CheckFinding::warn(
            format!("rewind detection is impaired: {problem}"),
            "resolve the cause; the node retries automatically",
        )
    } else {
        CheckFinding::ok("no loss of data is unaccepted")
    }
}

fn check_replication(facts: &RewindCheckFacts) -> CheckFinding {
    match &facts.replication {
        Err(reason) => CheckFinding::skipped(reason),
        Ok(Some(ReplicationStatus { standbys: 0, is_synchronous: true })) => CheckFinding::fail(
            "commits wait for a synchronous standby, but none is connected, so every write is stalled",
            "start the standby; if it is lost, clear synchronous_standby_names on the primary until you have replaced it",
        ),
        Ok(Some(ReplicationStatus { standbys: 0, .. })) if facts.needs_standby => CheckFinding::warn(
            "the cluster's database has no standby, so losing its machine loses every write since the last backup",
            "add a synchronous standby (docs/operations/deployment.md); if a provider replicates the database, set cluster.managed_database",
        ),
        Ok(None | Some(ReplicationStatus { standbys: 0, .. })) => {
            CheckFinding::not_applicable("no standby is connected")
        }
        Ok(Some(ReplicationStatus { is_synchronous: true, .. })) => {
            CheckFinding::ok("commits wait for a standby")
        }
        Ok(Some(ReplicationStatus { standbys, .. })) => CheckFinding::warn(
            "every standby is asynchronous, so a failover can lose acknowledged data",
            "set synchronous_standby_names on the primary, and leave synchronous_commit on",
        )
        .with_evidence("standbys", standbys),
    }
}

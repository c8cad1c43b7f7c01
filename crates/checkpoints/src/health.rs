//! The log's status, its doctor check, its metrics and its entry in `/ready`.
//!
//! All come from the database, so every node reports the same, whichever one signs.

use std::sync::atomic::Ordering;

use bowline_event_log::authorship::is_node_store;
use bowline_runtime::{CheckFinding, Fact, HealthCheck, async_trait};
use bowline_store::StoreError;
use bowline_subsystem::FactSource;
use bowline_types::public_tenant;
use metrics::{Unit, describe_gauge, gauge};
use serde_json::{Value, json};

use crate::log::CheckpointLogService;
use crate::responses::{CheckpointStatus, WitnessStatus};
use crate::tables::{CheckpointLogRow, CheckpointLogState};

const ENTRIES: &str = "bowline_checkpoint_log_entries";
const STOPPED: &str = "bowline_checkpoint_log_stopped";
const FAILING: &str = "bowline_checkpoint_witnesses_failing";

const LAG_SECS_MAX: u64 = 300;

pub(crate) const CHECKS: &[HealthCheck<Fact<CheckpointStatus>>] = &[HealthCheck {
    name: "checkpoints",
    about: "the checkpoint log grows, and its witnesses cosign",
    evaluate,
}];

pub(crate) fn declare_metrics() {
    for (name, help) in [
        (ENTRIES, "Entries in the checkpoint log"),
        (STOPPED, "1 while the checkpoint log cannot sign new checkpoints"),
        (FAILING, "Witnesses whose last request failed or timed out"),
    ] {
        describe_gauge!(name, Unit::Count, help);
        gauge!(name).set(0.0);
    }
}

impl CheckpointLogService {
    pub(crate) fn set_metrics(&self, row: &CheckpointLogRow) {
        gauge!(ENTRIES).set(row.state.size as f64);
        let is_stopped = problem(&row.state).is_some();
        self.is_stopped.store(is_stopped, Ordering::Relaxed);
        gauge!(STOPPED).set(f64::from(is_stopped));
        gauge!(FAILING)
            .set(self.witnesses(row).iter().filter(|witness| witness.problem.is_some()).count() as f64);
    }

    pub(crate) async fn status(&self) -> Result<CheckpointStatus, StoreError> {
        let row = self.tables.read().await?;
        let now = self.line.clock.now();
        let waiting = match self.tables.lagging_streams(None, 1).await?.pop() {
            Some((stream, position)) => self.chain(stream, position, 1).await?.pop(),
            None => None,
        };
        let lag_micros = waiting.map_or(0, |record| now.micros() - record.commitment.committed_at.micros());
        let mut uncovered = self.line.store.streams().await?;
        uncovered.retain(|head| {
            head.head > head.committed
                && !is_node_store(head.stream.store_id)
                && head.stream.tenant_id != public_tenant()
        });
        Ok(CheckpointStatus {
            origin: Some(self.origin.clone()),
            keys: self.verifier_keys(false).await?.iter().map(ToString::to_string).collect(),
            size: row.state.signed_size(),
            witnessed_size: self.witnessed_checkpoint(&row).map(|checkpoint| checkpoint.head().size),
            quorum: self.config.quorum(),
            witnesses: self.witnesses(&row),
            problem: problem(&row.state),
            lag_secs: u64::try_from(lag_micros / 1_000_000).unwrap_or(0),
            uncovered_streams: uncovered.len() as u64,
        })
    }

    fn witnesses(&self, row: &CheckpointLogRow) -> Vec<WitnessStatus> {
        let status = |witness: &crate::WitnessConfig| {
            let name = witness.key.name().to_owned();
            let key = witness.key.to_string();
            let result = row.witnesses.get(&key).cloned().unwrap_or_default();
            WitnessStatus {
                name,
                key,
                size: result.size,
                cosigned_at: result.cosigned_at,
                problem: result.problem,
            }
        };
        self.config.witnesses.iter().map(status).collect()
    }
}

#[async_trait]
impl FactSource for CheckpointLogService {
    fn key(&self) -> &'static str {
        crate::subsystem::NAME
    }

    fn is_public(&self) -> bool {
        false
    }

    async fn facts(&self) -> Result<Value, StoreError> {
        Ok(json!({ "is_stopped": self.is_stopped.load(Ordering::Relaxed) }))
    }

    /// Omits the cause, which may name a witness or a stream, because `/ready` is unauthenticated.
    fn halted_work(&self) -> Vec<String> {
        if !self.is_stopped.load(Ordering::Relaxed) {
            return Vec::new();
        }
        vec!["checkpoints: the log has stopped; see `bowline checkpoints status`".to_owned()]
    }
}

fn problem(state: &CheckpointLogState) -> Option<String> {
    match state.required {
        _ if state.is_forked => Some(
            "the database contradicts a checkpoint that was signed earlier; set a new checkpoints.origin"
                .to_owned(),
        ),
        Some(required) => Some(format!(
            "the database has {} of the {} entries that were signed; start the other nodes, or run `bowline checkpoints recover`",
            state.size, required.size
        )),
        None => state.problem.clone(),
    }
}

fn evaluate(facts: &Fact<CheckpointStatus>) -> CheckFinding {
    let status = match facts {
        Err(reason) => return CheckFinding::skipped(reason),
        Ok(CheckpointStatus { origin: None, .. }) => {
            return CheckFinding::not_applicable("checkpoints.origin is not set");
        }
        Ok(status) => status,
    };
    let failing = status
        .witnesses
        .iter()
        .filter_map(|witness| Some(format!("{}: {}", witness.name, witness.problem.as_ref()?)));
    let failing: Vec<_> = failing.collect();
    let finding = if let Some(problem) = &status.problem {
        let fix =
            "see After a restore in docs/guides/witnesses.md; as a last resort, set a new checkpoints.origin";
        CheckFinding::fail(format!("the log has stopped: {problem}"), fix)
    } else if status.lag_secs > LAG_SECS_MAX {
        CheckFinding::warn(
            format!("a commitment from {} s ago is not in the log yet", status.lag_secs),
            "check that a gateway has checkpoints.origin",
        )
    } else if !failing.is_empty() {
        CheckFinding::warn(
            format!("witnesses do not cosign: {}", failing.join("; ")),
            "contact their operators; events are not affected",
        )
    } else if status.uncovered_streams > 0 {
        let count = status.uncovered_streams;
        CheckFinding::ok(format!(
            "the log is current; streams with uncommitted events, which it does not cover: {count}"
        ))
    } else {
        CheckFinding::ok("the log is current")
    };
    finding.with_evidence("entries", status.size).with_evidence("uncovered_streams", status.uncovered_streams)
}

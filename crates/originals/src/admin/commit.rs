//! `ves-commit-and-anchor`: commits a range of a stream, and anchors it on the chain configured in the
//! environment.
//!
//! It runs its own anchoring process on the database, under the lease that all such processes share. If a
//! node holds the lease, that node is notified and does the work. Without a chain, the commitment is still
//! created and valid, but the exit code is 1 because it was not anchored.

use std::sync::Arc;
use std::time::Duration;

use bowline_anchor::{
    AnchorDependencies, AnchorError, AnchorHandle, AnchorOutcome, AnchorProgress, AnchorService, LEASE,
};
use bowline_commands::operate::direct::DirectlyOpenedStore;
use bowline_event_log::{CommitError, CommitRange, CommitmentService};
use bowline_runtime::{Clock, ShutdownSignal, SystemClock};
use bowline_store::CommitmentOrigin;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::{BatchId, EvmHash};
use bowline_ves::Commitment;
use clap::Args;
use serde_json::{Value, json};

use super::{DatabaseArgs, StreamArgs, store_failure};

/// `ves-commit-and-anchor`.
#[derive(Debug, Args)]
#[command(after_help = "\
The chain is that of the environment: L2_RPC_URL, L2_CHAIN_ID, SET_REGISTRY_ADDRESS and SEQUENCER_PRIVATE_KEY.
Exit 0: a block has the anchor; 1: it is committed, and not in a block yet, which the answer explains.")]
pub(super) struct Options {
    #[command(flatten)]
    stream: StreamArgs,
    /// First sequence number [default: the one after the last commitment]
    #[arg(long, value_name = "SEQ")]
    sequence_start: Option<u64>,
    /// Last sequence number [default: the head, limited by --max-events]
    #[arg(long, value_name = "SEQ")]
    sequence_end: Option<u64>,
    /// Maximum number of events in the commitment
    #[arg(long, value_name = "COUNT", default_value_t = 1_024, value_parser = clap::value_parser!(u64).range(1..=1 << 20))]
    max_events: u64,
    /// Seconds to wait for the anchor to be included in a block
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(0..=3_600))]
    wait_secs: u64,
}

pub(super) async fn run(
    database: &DatabaseArgs,
    direct: &DirectlyOpenedStore,
    options: Options,
) -> CommandResult {
    let anchors = OneShotAnchorer::new(database, direct)?;
    let stream = options.stream.stream();
    let commitments =
        CommitmentService::new(Arc::clone(&direct.store), Arc::new(SystemClock), options.max_events);
    let range = CommitRange { sequence_start: options.sequence_start, sequence_end: options.sequence_end };
    let committed = commitments.commit(stream, range, CommitmentOrigin::Client).await;
    let commitment = committed.map_err(commit_failure)?.commitment;
    let wait = Duration::from_secs(options.wait_secs);
    let outcome = anchors.anchor(direct, commitment.batch_id, wait).await;
    report(database, &commitment, &outcome)
}

/// An anchoring process, and its handle.
struct OneShotAnchorer {
    service: AnchorService,
    handle: AnchorHandle,
}

impl OneShotAnchorer {
    fn new(database: &DatabaseArgs, direct: &DirectlyOpenedStore) -> Result<Self, CommandError> {
        let mut config = database.config()?.anchor;
        let problems = config.problems();
        if !problems.is_empty() {
            return Err(CommandError::usage(problems.join("; ")).with_hint(
                "set L2_RPC_URL, SET_REGISTRY_ADDRESS and SEQUENCER_PRIVATE_KEY, or none of them",
            ));
        }
        // This is an interactive command, so do not wait to batch pending commitments.
        config.interval_secs = 0;
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let dependencies = AnchorDependencies { store: Arc::clone(&direct.store), clock, observer: None };
        let (service, handle) = AnchorService::build(&config, dependencies).map_err(CommandError::usage)?;
        Ok(Self { service, handle })
    }

    /// Runs the anchoring process until the commitment is in a block or `wait` has elapsed.
    async fn anchor(
        self,
        direct: &DirectlyOpenedStore,
        batch_id: BatchId,
        wait: Duration,
    ) -> Result<AnchorOutcome, AnchorError> {
        if !self.handle.is_configured() {
            return Err(AnchorError::NotConfigured);
        }
        let held = direct.store.lease(LEASE).await?.filter(|lease| lease.expires_at > SystemClock.now());
        if let Some(lease) = held {
            output::print_message(&format!(
                "process {} anchors for this database; notifying it and waiting",
                lease.holder
            ));
        }
        let shutdown = ShutdownSignal::new();
        let working = bowline_runtime::spawn(self.service.run(shutdown.clone()));
        let outcome = self.handle.anchor(batch_id, wait).await;
        shutdown.begin();
        // Wait for the service to release its lease, so that the next process need not wait for it to expire.
        if let Ok(Err(error)) = working.await {
            return Err(AnchorError::Store(error));
        }
        outcome
    }
}

/// The anchor's state.
struct AnchorState {
    status: &'static str,
    chain_id: Option<u64>,
    tx_hash: Option<EvmHash>,
    block_number: Option<u64>,
}

impl AnchorState {
    fn from_outcome(anchored: &AnchorOutcome) -> Self {
        let status = anchored.progress.as_str();
        match (&anchored.record.anchor, &anchored.send) {
            (Some(mark), _) => Self {
                status,
                chain_id: Some(mark.chain_id),
                tx_hash: mark.tx_hash,
                block_number: mark.block_number,
            },
            (None, Some(send)) => Self {
                status,
                chain_id: Some(send.target.chain_id),
                tx_hash: match send.mined {
                    Some(mined) => mined.tx_hash,
                    None => send.transactions.last().map(|transaction| transaction.tx_hash),
                },
                block_number: send.mined.map(|mined| mined.block_number).filter(|number| *number > 0),
            },
            (None, None) => Self { status, chain_id: None, tx_hash: None, block_number: None },
        }
    }

    fn fields(&self) -> impl Iterator<Item = (&'static str, String)> {
        let fields = [
            ("anchor", Some(self.status.to_owned())),
            ("chain", self.chain_id.map(|id| id.to_string())),
            ("transaction", self.tx_hash.map(|hash| hash.to_string())),
            ("block", self.block_number.map(|number| number.to_string())),
        ];
        fields.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }
}

fn report(
    database: &DatabaseArgs,
    commitment: &Commitment,
    outcome: &Result<AnchorOutcome, AnchorError>,
) -> CommandResult {
    let found = outcome.as_ref().map(AnchorState::from_outcome);
    if database.json {
        let mut answer = commitment.to_json();
        add_anchor_fields(&mut answer, &found);
        output::line(&answer.to_string())?;
    } else {
        let fields = [
            ("batch", commitment.batch_id.to_string()),
            ("events", format!("{} to {}", commitment.sequence_start, commitment.sequence_end)),
            ("merkle root", commitment.merkle_root.to_string()),
            ("state root", commitment.new_state_root.to_string()),
        ];
        let anchor: Vec<(&str, String)> = match &found {
            Ok(state) => state.fields().collect(),
            Err(error) => vec![("anchored", format!("no ({})", error.code()))],
        };
        output::fields(fields.into_iter().chain(anchor))?;
    }
    match outcome {
        Ok(anchored) => Ok(exit_code_for(anchored.progress)),
        Err(error) => {
            output::print_message(&format!(
                "{}: the commitment was created and is valid, but is not anchored: {error}",
                error.code()
            ));
            if let Some((_, fix)) = error.code_and_fix() {
                output::print_message(&format!("next: {fix}"));
            }
            Ok(CommandExitCode::No)
        }
    }
}

fn exit_code_for(progress: AnchorProgress) -> CommandExitCode {
    match progress {
        AnchorProgress::AlreadyAnchored | AnchorProgress::Anchored => CommandExitCode::Done,
        AnchorProgress::Mined => {
            output::print_message(
                "included in a block; the next anchoring process will mark it once it is final",
            );
            CommandExitCode::Done
        }
        AnchorProgress::Sent | AnchorProgress::Pending => {
            output::print_message("not in a block yet; the next anchoring process will continue with it");
            output::print_message(
                "next: see `bowline anchors status`, or run this again with the same range",
            );
            CommandExitCode::No
        }
    }
}

fn add_anchor_fields(answer: &mut Value, found: &Result<AnchorState, &AnchorError>) {
    match found {
        Ok(state) => {
            let is_final = matches!(state.status, "anchored" | "already_anchored");
            answer["anchored"] = json!(is_final);
            answer["status"] = json!(state.status);
            answer["chain_id"] = json!(state.chain_id);
            answer["chain_tx_hash"] = json!(state.tx_hash);
            answer["chain_block_number"] = json!(state.block_number);
        }
        Err(error) => {
            let code = error.code();
            answer["anchored"] = json!(false);
            answer["anchor_error"] = json!({
                "code": code.as_str(), "numeric_code": code.number(), "message": error.to_string(),
            });
            if let Some((word, fix)) = error.code_and_fix() {
                answer["anchor_error"]["details"] = json!({ "code": word, "fix": fix });
            }
        }
    }
}

fn commit_failure(error: CommitError) -> CommandError {
    match error {
        CommitError::Store(error) => store_failure(error),
        error => CommandError::negative_result(format!("{}: {error}", error.code())),
    }
}

//! `bowline verify anchor FILE`: verifies an export, then compares each of its commitments with the contract
//! on a chain.
//!
//! It does not contact the node that created the export. The offline check proves that the file is intact,
//! and the chain proves that its commitments existed at a time that the node's operator cannot change
//! afterwards.

use bowline_anchor::verify::{
    AnchorComparison, AnchorVerificationSource, AnchorVerifyError, ComparedCommitment, OnChainStatus, compare,
};
use bowline_anchor::{AnchorContractError, AnchorContractKind, Config};
use bowline_evm::EvmRpcClient;
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::EvmAddress;
use bowline_ves::ExportReport;
use clap::Args;
use serde_json::{Value, json};

use super::export;
use crate::chains::endpoint;

#[derive(Debug, Args)]
#[command(after_help = "\
Exits with code 1 if the file is invalid or the contract lacks any of its commitments.
A commitment with fewer confirmations than --confirmations produces a warning.
Compare the contract and chain id with the operator's, obtained over another channel.")]
pub(crate) struct Options {
    #[command(flatten)]
    export: export::Options,
    #[command(flatten)]
    unpinned: super::report::UnpinnedArgs,
    /// The chain's JSON-RPC endpoints, comma-separated
    #[arg(long, env = "L2_RPC_URL", value_name = "URL", hide_env_values = true)]
    rpc_url: Option<String>,
    /// The contract
    #[arg(long, env = "SET_REGISTRY_ADDRESS", value_name = "ADDRESS")]
    contract: Option<EvmAddress>,
    /// Fail unless the chain has this id
    #[arg(long, env = "L2_CHAIN_ID", value_name = "ID")]
    chain_id: Option<u64>,
    /// Number of blocks after a commitment's block required for finality
    #[arg(long, value_name = "COUNT", default_value_t = Config::default().finality_confirmations)]
    confirmations: u64,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let contract = options.contract.ok_or_else(|| {
        CommandError::usage("no contract specified")
            .with_hint("pass its address with --contract, or set SET_REGISTRY_ADDRESS")
    })?;
    let rpc = endpoint::connect(options.rpc_url.as_deref())?;
    let mut policy = options.export.policy();
    policy.list_all = true;
    let (export, mut verified) =
        tokio::task::block_in_place(|| export::check(context, options.export.file(), &mut policy))?;
    // Remove the duplicate list, because the comparison already includes the commitments.
    verified.details.as_object_mut().map(|details| details.remove("commitments"));
    let report = export.summary;
    let source = AnchorVerificationSource {
        chain_id: options.chain_id,
        contract,
        confirmations: options.confirmations,
    };
    let comparison = until_interrupted(compare_with_chain(&rpc, source, &report)).await?;
    let outcome = options.unpinned.outcome(&verified, &policy, "--sequencer-key");
    outcome.print_caveats(context)?;
    match context.is_json() {
        true => output::line(&to_json(&comparison, outcome.to_json()).to_string())?,
        false => print(&comparison, &report)?,
    }
    evaluate_comparison(&comparison).and(outcome.finish())
}

/// Compares a verified export with the chain.
pub async fn compare_with_chain(
    rpc: &EvmRpcClient,
    source: AnchorVerificationSource,
    report: &ExportReport,
) -> Result<AnchorComparison, CommandError> {
    compare(rpc, source, report).await.map_err(|error| to_failure(error, report))
}

fn to_failure(error: AnchorVerifyError, report: &ExportReport) -> CommandError {
    let text = error.to_string();
    match error {
        AnchorVerifyError::NoCommitments => {
            let tenant = report.stream.tenant_id;
            let store = report.stream.store_id;
            CommandError::usage(text).with_hint(format!(
                "commit with `bowline commitments create --tenant {tenant} --store {store}`, wait until it is anchored, \
                 and export again; an export includes only commitments whose events it contains, so --from and --to may \
                 exclude them"
            ))
        }
        AnchorVerifyError::WrongChain { found, .. } => CommandError::usage(text)
            .with_hint(format!("specify an endpoint for the chain with --rpc-url, or pass --chain-id {found} if that is the intended chain")),
        AnchorVerifyError::Moved(_) => CommandError::new(CommandExitCode::Unreachable, text).with_hint("try again"),
        AnchorVerifyError::Registry(AnchorContractError::Rpc(error)) => endpoint::to_failure(&error),
        AnchorVerifyError::Registry(_) => CommandError::usage(text)
            .with_hint("check --contract (SET_REGISTRY_ADDRESS), and that --rpc-url points to the contract's chain"),
    }
}

fn evaluate_comparison(comparison: &AnchorComparison) -> CommandResult {
    let missing = comparison.rows.iter().filter(|row| row.status == OnChainStatus::Missing);
    let count = comparison.count(OnChainStatus::Missing);
    if let Some(first) = missing.clone().next() {
        let what = |row: &ComparedCommitment| {
            let start = row.commitment.sequence_start;
            let end = row.commitment.sequence_end;
            format!("{} {} over {start} to {end}", kind_of(row), row.commitment.batch_id)
        };
        let problem = first.problem.as_deref().unwrap_or("the contract does not have it");
        let others = match count as u64 - 1 {
            0 => String::new(),
            others => format!(", and {}", output::pluralize(others, "more is missing", "more are missing")),
        };
        return Err(CommandError::negative_result(format!("{} is not on the chain: {problem}{others}", what(first))).with_hint(
            "ask the operator: `bowline anchors status` shows whether it is still pending; if it is reported as \
             anchored, or the chain has a different history, do not trust the export",
        ));
    }
    if let Some(problem) = comparison.head.as_ref().and_then(|head| head.problem.as_ref()) {
        return Err(CommandError::negative_result(format!("the contract contradicts itself: {problem}"))
            .with_hint("try another endpoint; if the result is the same, do not trust the contract"));
    }
    if !comparison.code_is_known {
        output::print_message(
            "warning: the contract's code is not that of this release's BowlineAnchor: trust its responses only if you trust its author",
        );
    }
    let replaced = comparison.rows.iter().filter(|row| row.corrected_by.is_some()).count();
    if replaced > 0 {
        output::print_message(&format!(
            "warning: {} replaced by corrections: the chain proves their events only as of the corrections; `bowline \
             verify export` reports the original errors",
            output::pluralize(replaced as u64, "commitment is", "commitments are")
        ));
    }
    let unconfirmed = comparison.count(OnChainStatus::Unconfirmed);
    if unconfirmed > 0 {
        let (are, them) = if unconfirmed == 1 { ("is", "it") } else { ("are", "them") };
        output::print_message(&format!(
            "warning: {unconfirmed} of {} {are} on the chain but not known to have {} on top, so a reorganization could remove {them}",
            comparison.rows.len(),
            output::pluralize(comparison.confirmations_needed, "block", "blocks")
        ));
    }
    Ok(CommandExitCode::Done)
}

fn kind_of(row: &ComparedCommitment) -> &'static str {
    if row.commitment.corrects.is_some() { "correction" } else { "commitment" }
}

fn print(comparison: &AnchorComparison, report: &ExportReport) -> Result<(), CommandError> {
    let dash = || "-".to_owned();
    let rows = comparison.rows.iter().map(|row| {
        [
            output::range(row.commitment.sequence_start, row.commitment.sequence_end),
            kind_of(row).to_owned(),
            row.status.as_str().to_owned(),
            row.location.and_then(|place| place.block_number).map_or_else(dash, |block| block.to_string()),
            row.location.and_then(|place| place.block_time).map_or_else(dash, |time| time.to_string()),
            row.confirmations.map_or_else(dash, |count| count.to_string()),
            row.commitment.batch_id.to_string(),
        ]
    });
    output::table(["events", "what", "on the chain", "block", "time", "confirmations", "id"], rows)?;
    output::line("")?;
    let standings =
        [OnChainStatus::Final, OnChainStatus::Unconfirmed, OnChainStatus::Replaced, OnChainStatus::Missing];
    let counts = standings.map(|status| (status, comparison.count(status)));
    let counts: Vec<String> = counts
        .into_iter()
        .filter(|(_, count)| *count > 0)
        .map(|(status, count)| format!("{count} {}", status.as_str()))
        .collect();
    output::fields([
        ("stream", report.stream.to_string()),
        (
            "the file",
            format!("valid: {}, checked offline", output::pluralize(report.event_count, "event", "events")),
        ),
        ("commitments", counts.join(", ")),
        (
            "on the chain",
            format!(
                "{} of {}, by their commitments",
                comparison.anchored_events(),
                output::pluralize(report.event_count, "event", "events")
            ),
        ),
        ("contract", format!("{} on chain {}", comparison.target.contract, comparison.target.chain_id)),
        ("kind", describe_contract_kind(comparison.kind).to_owned()),
        ("code", describe_contract_code(comparison).to_owned()),
        (
            "checked at",
            format!(
                "block {} of {} ({})",
                comparison.block_number, comparison.block_time, comparison.block_hash
            ),
        ),
        ("stream's end there", describe_contract_head(comparison)),
    ])
}

fn describe_contract_kind(kind: AnchorContractKind) -> &'static str {
    match kind {
        AnchorContractKind::Bowline => {
            "BowlineAnchor: one history per stream, which every commitment extends"
        }
        AnchorContractKind::Original => {
            "the original's: Merkle roots by id, without ordering or block numbers"
        }
    }
}

fn describe_contract_code(comparison: &AnchorComparison) -> &'static str {
    match comparison.code_is_known {
        true => "that of this release",
        false => "not that of this release's BowlineAnchor",
    }
}

fn describe_contract_head(comparison: &AnchorComparison) -> String {
    let Some(head) = &comparison.head else { return "not recorded by the contract".to_owned() };
    if head.head.length == 0 {
        return "none: the contract has no commitments for this stream".to_owned();
    }
    let end = format!("event {}, state root {}", head.head.end, head.head.state_root);
    match head.extra_on_chain {
        Some(0) => format!("{end}: matches the file"),
        Some(count) => {
            format!(
                "{end}: {} after those of the file",
                output::pluralize(count, "commitment", "commitments")
            )
        }
        None if head.is_ahead => format!("{end}: beyond the file's commitments"),
        None => end,
    }
}

pub fn to_json(comparison: &AnchorComparison, export: Value) -> Value {
    let row = |row: &ComparedCommitment| {
        json!({
            "batch_id": row.commitment.batch_id, "sequence_start": row.commitment.sequence_start,
            "sequence_end": row.commitment.sequence_end, "corrects": row.commitment.corrects,
            "corrected_by": row.corrected_by, "merkle_root": row.commitment.merkle_root,
            "new_state_root": row.commitment.new_state_root, "standing": row.status.as_str(),
            "block_number": row.location.and_then(|place| place.block_number),
            "block_time": row.location.and_then(|place| place.block_time), "confirmations": row.confirmations,
            "problem": row.problem,
        })
    };
    json!({
        "anchored": comparison.is_consistent(),
        "chain_id": comparison.target.chain_id,
        "contract": comparison.target.contract,
        "contract_kind": comparison.kind,
        "contract_code_is_known": comparison.code_is_known,
        "block_number": comparison.block_number,
        "block_hash": comparison.block_hash,
        "block_time": comparison.block_time,
        "confirmations_needed": comparison.confirmations_needed,
        "final": comparison.count(OnChainStatus::Final),
        "unconfirmed": comparison.count(OnChainStatus::Unconfirmed),
        "replaced": comparison.count(OnChainStatus::Replaced),
        "missing": comparison.count(OnChainStatus::Missing),
        "anchored_event_count": comparison.anchored_events(),
        "commitments": comparison.rows.iter().map(row).collect::<Vec<_>>(),
        "head": comparison.head.as_ref().map(|head| json!({
            "state_root": head.head.state_root, "sequence_end": head.head.end, "length": head.head.length,
            "block_number": head.head.block_number, "commitments_beyond": head.extra_on_chain, "is_ahead": head.is_ahead,
            "problem": head.problem,
        })),
        "export": export,
    })
}

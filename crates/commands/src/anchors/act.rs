//! `bowline anchors send`, `retry`, `verify` and `switch`: requests to the anchoring process.
//!
//! Each makes one call. Retrying every stream needs `--all`, and changing the contract needs `--yes`.

use bowline_anchor::responses::{
    AnchorContract, AnchorResponse, AnchorVerificationResponse, UnblockedStreams,
};
use bowline_client::{Call, answers};
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::StreamId;
use clap::Args;
use serde_json::json;

use super::{CommitmentArg, PATH};

#[derive(Debug, Args)]
pub(crate) struct RetryOptions {
    #[command(flatten)]
    stream: StreamArgs,
    /// Every stream that was set aside
    #[arg(long, conflicts_with_all = ["tenant", "store"])]
    all: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SwitchOptions {
    /// Confirm re-anchoring everything in the new contract
    #[arg(long, required = true)]
    yes: bool,
}

pub(super) async fn send(context: &CommandContext, commitment_arg: CommitmentArg) -> CommandResult {
    let call = Call::post(&["api", "v1", "ves", "anchor"], &json!({ "batch_id": commitment_arg.batch_id }))?;
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    let sent: AnchorResponse = answers::parse(&text)?;
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let fields = [
        ("batch", Some(sent.batch_id.to_string())),
        ("status", Some(sent.status.clone())),
        ("events", Some(output::range(sent.sequence_start, sent.sequence_end))),
        ("chain", sent.chain_id.map(|id| id.to_string())),
        ("transaction", sent.chain_tx_hash.map(|hash| hash.to_string())),
        ("block", sent.chain_block_number.map(|number| number.to_string())),
        ("anchored at", sent.anchored_at.map(|at| at.to_string())),
    ];
    output::fields(fields.into_iter().filter_map(|(name, value)| Some((name, value?))))?;
    match sent.status.as_str() {
        "mined" => output::print_message(&format!(
            "will be marked final once it has {} on top",
            output::pluralize(sent.confirmations_needed, "block", "blocks")
        )),
        "sent" => {
            output::print_message("not in a block yet; the node keeps retrying, see `bowline anchors status`")
        }
        "pending" => {
            output::print_message("waiting for another process to pick it up; see `bowline anchors status`")
        }
        _ => {}
    }
    Ok(CommandExitCode::Done)
}

pub(super) async fn retry(context: &CommandContext, options: RetryOptions) -> CommandResult {
    let body = match options.all {
        true => json!({}),
        false => {
            let StreamId { tenant_id, store_id } = context.stream(options.stream)?;
            json!({ "tenant_id": tenant_id, "store_id": store_id })
        }
    };
    let call = Call::post(&[&PATH[..], &["retry"]].concat(), &body)?;
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    let UnblockedStreams { unblocked } = answers::parse(&text)?;
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    output::line(&format!(
        "{} set aside; retrying now",
        output::pluralize(unblocked, "stream was", "streams were")
    ))?;
    if unblocked > 0 {
        output::print_message("next: check with `bowline anchors status` that they are not set aside again");
    }
    Ok(CommandExitCode::Done)
}

pub(super) async fn verify(context: &CommandContext, commitment_arg: CommitmentArg) -> CommandResult {
    let id = commitment_arg.batch_id.to_string();
    let call = Call::get(&["api", "v1", "ves", "anchor", &id, "verify"]);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    let found: AnchorVerificationResponse = answers::parse(&text)?;
    if context.is_json() {
        output::line(&text)?;
    } else {
        let number = |number: Option<u64>| number.map(|number| number.to_string());
        let fields = [
            ("batch", Some(found.batch_id.to_string())),
            ("on the chain", Some(if found.anchored_on_chain { "yes" } else { "no" }.to_owned())),
            ("marked here", Some(if found.is_anchored { "anchored" } else { "not yet" }.to_owned())),
            ("chain", Some(found.chain_id.to_string())),
            ("contract", Some(found.contract.to_string())),
            ("block", number(found.block_number)),
            ("blocks on top", number(found.confirmations)),
            ("last block", Some(found.head_block.to_string())),
        ];
        output::fields(fields.into_iter().filter_map(|(name, value)| Some((name, value?))))?;
    }
    match (found.anchored_on_chain, found.is_anchored) {
        (true, _) => Ok(CommandExitCode::Done),
        (false, false) => {
            output::print_message("next: `bowline anchors send` anchors it now");
            Ok(CommandExitCode::No)
        }
        (false, true) => Err(CommandError::negative_result(
            "the node has marked it as anchored, but it is not on the chain",
        )
        .with_hint("the node will resend it within ANCHOR_RECONCILE_SECS; see `bowline anchors status`")),
    }
}

pub(super) async fn switch(
    context: &CommandContext,
    SwitchOptions { yes: _ }: SwitchOptions,
) -> CommandResult {
    let call = Call::post(&[&PATH[..], &["switch"]].concat(), &json!({}))?;
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    let AnchorContract { chain_id, contract } = answers::parse(&text)?;
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    output::line(&format!("anchors go to {contract} on chain {chain_id} from now on"))?;
    output::print_message("next: `bowline anchors status` shows how many are still to be sent there");
    Ok(CommandExitCode::Done)
}

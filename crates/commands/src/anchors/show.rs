//! `bowline anchors show`: one commitment with every transaction that was sent for it.
//!
//! It shows the node's records; `verify` checks them.

use bowline_anchor::responses::{AnchorAttempt, AnchorHistory};
use bowline_client::{Call, answers};
use bowline_gateway::responses::CommitmentResponse;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::{output, response};

use super::amounts::{abbreviate_hash, format_gwei};
use super::{CommitmentArg, PATH};

pub(super) async fn run(context: &CommandContext, one: CommitmentArg) -> CommandResult {
    let call = Call::get(&[&PATH[..], &[&one.batch_id.to_string()]].concat());
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    let history: AnchorHistory = answers::parse(&text)?;
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let is_open = history.state == "pending";
    output::fields(fields(response::read(&history.commitment)?, history.state))?;
    if !history.attempts.is_empty() {
        output::line("")?;
        let header = ["sent at", "state", "by", "nonce", "with", "block", "gas", "transaction", ""];
        output::table(header, history.attempts.iter().map(attempt_row))?;
    }
    if is_open {
        output::print_message(
            "next: `bowline anchors send` anchors it now; `bowline anchors status` shows the problem",
        );
    }
    Ok(CommandExitCode::Done)
}

fn fields(commitment: CommitmentResponse, state: String) -> Vec<(&'static str, String)> {
    let mut fields = vec![
        ("batch", commitment.batch_id.to_string()),
        ("stream", format!("{}/{}", commitment.tenant_id, commitment.store_id)),
        ("position", commitment.chain_position.to_string()),
        ("events", output::range(commitment.sequence_start, commitment.sequence_end)),
        ("committed at", commitment.committed_at),
        ("state", state),
    ];
    let marks = [
        ("chain", commitment.chain_id.map(|id| id.to_string())),
        ("block", commitment.chain_block_number.map(|number| number.to_string())),
        ("transaction", commitment.chain_tx_hash),
        ("anchored at", commitment.anchored_at),
    ];
    fields.extend(marks.into_iter().filter_map(|(name, value)| Some((name, value?))));
    fields
}

fn attempt_row(one: &AnchorAttempt) -> [String; 9] {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let gas = one.gas_used.map(|gas| match &one.gas_price_wei {
        Some(price) => format!("{gas} at {}", format_gwei(price)),
        None => gas.to_string(),
    });
    let more = match one.transactions.len() {
        0 | 1 => String::new(),
        tries => format!("{tries} transactions "),
    };
    let note = match &one.reason {
        Some(reason) => format!("{more}{reason}"),
        None => format!("{more}to {}", one.contract),
    };
    [
        one.created_at.to_string(),
        one.state.clone(),
        one.origin.clone(),
        or_dash(one.nonce.map(|nonce| nonce.to_string())),
        one.commitments.to_string(),
        or_dash(one.block_number.map(|number| number.to_string())),
        or_dash(gas),
        or_dash(one.tx_hash.as_ref().map(abbreviate_hash)),
        note,
    ]
}

//! `bowline chain replay`: re-executes a node's blocks locally, and compares roots, gas and receipts.
//!
//! It fetches blocks as a follower does, while the node keeps running. It stops at the first difference and
//! reports both values. Its state is kept in a temporary folder, which is removed at the end.

use bowline_chain::{Account, BlockRecheck, Height, RecheckError, RecheckSummary};
use bowline_terminal::args::parse_url;
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress};
use clap::Args;
use reqwest::Url;
use serde_json::json;

#[derive(Debug, Args)]
#[command(after_help = "\
Replay starts from the newest snapshot before --from, so later blocks take less work. To replay old data, start a node
on a copy of the data folder (from `bowline backup restore` or `tar`).")]
pub(crate) struct Options {
    /// The first block to compare
    #[arg(long, value_name = "HEIGHT", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    from: Height,
    /// The last block to compare [default: the node's latest]
    #[arg(long, value_name = "HEIGHT")]
    to: Option<Height>,
    /// The node's address for chain peers (its chain.api_address setting)
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8080", value_parser = parse_url)]
    node: Url,
    /// A key allowed to produce blocks; may be repeated [default: any key]
    #[arg(long = "sequencer", value_name = "HEX")]
    sequencers: Vec<Account>,
    /// Number of execution threads
    #[arg(long, value_name = "COUNT", default_value_t = 4)]
    workers: usize,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let Options { from, to, node, sequencers, workers } = options;
    let folder = tempfile::tempdir().map_err(|error| {
        CommandError::usage(format!("cannot create temporary storage for the state: {error}"))
            .with_hint("set TMPDIR")
    })?;
    let is_pinned = !sequencers.is_empty();
    let dir = folder.path().to_owned();
    let recheck = BlockRecheck { url: node.to_string(), dir, from, to, sequencers, workers: workers.max(1) };
    let bar = progress::count(context.quiet(), Some(0));
    bar.set_message("blocks");
    let work = async {
        let mut report_progress = |height: Height, last: Height| {
            bar.set_length(last);
            bar.set_position(height);
        };
        Box::pin(recheck.run(&mut report_progress)).await.map_err(to_failure)
    };
    let done = until_interrupted(work).await;
    bar.finish_and_clear();
    report(context, &done?, is_pinned)?;
    Ok(CommandExitCode::Done)
}

fn report(context: &CommandContext, done: &RecheckSummary, is_pinned: bool) -> Result<(), CommandError> {
    let last = &done.last.header;
    if context.is_json() {
        return output::line(
            &json!({
                "equal": true, "from": done.from, "to": last.height, "base": done.base,
                "state_root": last.state_root.to_string(),
                "transactions": done.transactions, "gas_used": done.gas_used, "sequencers": done.sequencers,
            })
            .to_string(),
        );
    }
    output::fields([
        ("blocks", format!("{}: equal", output::range(done.from, last.height))),
        ("started from", format!("the state of block {}", done.base)),
        ("transactions", done.transactions.to_string()),
        ("state root", last.state_root.to_string()),
        ("made by", done.sequencers.iter().map(Account::to_string).collect::<Vec<_>>().join(", ")),
    ])?;
    if !is_pinned {
        output::print_message("note: specify the keys allowed to produce blocks with --sequencer");
    }
    Ok(())
}

fn to_failure(error: RecheckError) -> CommandError {
    let text = error.to_string();
    match error {
        RecheckError::Diverged(_) | RecheckError::Faulty(_) => CommandError::negative_result(text),
        RecheckError::Node(_) => CommandError::new(CommandExitCode::Unreachable, text)
            .with_hint("--node must be the node's chain.api_address, not its main address"),
        RecheckError::Range(_) => CommandError::usage(text),
        RecheckError::Execution(_)
        | RecheckError::State(_)
        | RecheckError::Snapshot(_)
        | RecheckError::Build(_)
        | RecheckError::Broken(_) => CommandError::new(CommandExitCode::Unreachable, text),
    }
}

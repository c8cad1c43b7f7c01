//! The demo of the event log, which needs no optional subsystem.
//!
//! It starts its own node on an embedded store, signs real events and sends them through the public HTTP API. It then commits
//! them, proves one, exports all, verifies the export offline and shows that a tampered copy is detected. `--anchor` runs
//! the same steps, and adds its own to the report.

use std::path::PathBuf;

use bowline_commands::operate::serve::stop_signal;
use bowline_event_log::AutoCommit;
use bowline_node::Config;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::output;
use bowline_types::{StoreId, StreamId, TenantId};
use serde_json::{Value, json};

use crate::evidence::{self, DemoEvidence};
use crate::feed::{self, FeedSummary};
use crate::own_node::InProcessDemoNode;
use crate::sources::{self, DemoEventSource};
use crate::{BUILD_NOTE, Options, SERVE_PORT, data_folder, invoked_command, run_unless_interrupted};

/// A stream that was filled, committed and verified.
pub(crate) struct EventLogDemoResult {
    pub(crate) stream: StreamId,
    data: PathBuf,
    fed: FeedSummary,
    pub(crate) evidence: DemoEvidence,
}

/// What `--anchor` adds to the report.
pub(crate) struct AnchorReport {
    pub(crate) json: Value,
    pub(crate) lines: [(&'static str, String); 3],
    /// The arguments of `verify anchor`, if the chain is still running when the report is read.
    pub(crate) verify_arguments: Option<String>,
}

pub(crate) async fn run(context: &CommandContext, options: &Options) -> CommandResult {
    let mut stop = Box::pin(stop_signal()?);
    let node = InProcessDemoNode::start(node_config(options, data_folder(context, None))).await?;
    let demo = async { report(context, &append_and_verify(context, options, &node).await?, None) };
    let result = run_unless_interrupted(&mut stop, demo).await;
    node.finish(result, options.serve, stop).await
}

pub(crate) fn node_config(options: &Options, data: PathBuf) -> Config {
    let mut config = Config { data, ..Config::default() };
    config.api.port = options.port.unwrap_or(if options.serve { SERVE_PORT } else { 0 });
    // The demo's client requests the commitment itself, right after the last event.
    config.line.commitments.auto = AutoCommit::Unclaimed;
    config.line.commitments.age_secs = 3_600;
    config.line.commitments.events = u64::MAX;
    config
}

pub(crate) async fn append_and_verify(
    context: &CommandContext,
    options: &Options,
    node: &InProcessDemoNode,
) -> Result<EventLogDemoResult, CommandError> {
    let client = node.client()?;
    let stream = StreamId::new(TenantId::random(), StoreId::random());
    let sources = match &options.input {
        Some(path) => vec![sources::read_json_lines(path)?],
        None => real_sources()?,
    };
    let fed = feed::run(context, &client, stream, sources, options.repeat).await?;
    let evidence = evidence::gather(context, &client, stream, node.data(), fed.accepted).await?;
    Ok(EventLogDemoResult { stream, data: node.data().to_owned(), fed, evidence })
}

/// Returns the recording embedded in the binary and, if the working directory is a git repository, its
/// commits.
fn real_sources() -> Result<Vec<DemoEventSource>, CommandError> {
    let mut sources = vec![sources::casper()?];
    match sources::commits() {
        Ok(commits) => sources.push(commits),
        Err(reason) => output::print_message(&format!("Skipping git commits: {reason}.")),
    }
    Ok(sources)
}

/// Prints the result, and the commands to try next.
pub(crate) fn report(
    context: &CommandContext,
    result: &EventLogDemoResult,
    anchor: Option<AnchorReport>,
) -> Result<(), CommandError> {
    let EventLogDemoResult { stream, data, fed, evidence } = result;
    if context.is_json() {
        return output::line(
            &json!({
                "tenant_id": stream.tenant_id,
                "store_id": stream.store_id,
                "events": fed.accepted,
                "rejected": fed.rejected,
                "events_per_sec": fed.events_per_sec(),
                "debug_build": cfg!(debug_assertions),
                "head_sequence": evidence.head,
                "merkle_root": evidence.merkle_root,
                "state_root": evidence.state_root,
                "proved_sequence": evidence.proved_sequence,
                "proof_valid": true,
                "export": evidence.export,
                "tampered_event": evidence.tampered_sequence,
                "tampering_caught": evidence.tamper_error,
                "anchor": anchor.map(|anchor| anchor.json),
            })
            .to_string(),
        );
    }
    let rejected = if fed.rejected > 0 { format!(", {} rejected", fed.rejected) } else { String::new() };
    let mut shown = vec![
        ("stream", stream.to_string()),
        ("events", format!("{} accepted{rejected}, from {}", fed.accepted, fed.sources)),
        (
            "speed",
            format!(
                "{:.0} events/s, signed, sent, verified, ordered and durable{BUILD_NOTE}",
                fed.events_per_sec()
            ),
        ),
        ("head sequence", evidence.head.to_string()),
        ("merkle root", evidence.merkle_root.clone()),
        ("state root", evidence.state_root.clone()),
        ("proof", format!("event {} is under the root: checked offline", evidence.proved_sequence)),
        ("export", format!("{}: verified offline", evidence.export)),
        (
            "tampered copy",
            format!("event {} changed; caught: {}", evidence.tampered_sequence, evidence.tamper_error),
        ),
    ];
    shown.extend(anchor.iter().flat_map(|anchor| anchor.lines.clone()));
    output::fields(shown)?;
    let data = data.display();
    let tenant = stream.tenant_id;
    let store = stream.store_id;
    let bowline = invoked_command();
    let against = match anchor.and_then(|anchor| anchor.verify_arguments) {
        Some(arguments) => {
            format!("  {bowline} --data {data} verify anchor {} {arguments}\n", evidence.export)
        }
        None => String::new(),
    };
    output::print_message(&format!(
        "\nNext:\n  {bowline} --data {data} verify export {}\n{against}  {bowline} serve --data {data} &\n  \
         {bowline} --data {data} head\n  \
         {bowline} --data {data} tail --tenant {tenant} --store {store} --no-follow\n  \
         echo '{{\"hello\":\"line\"}}' | {bowline} --data {data} append",
        evidence.export
    ));
    Ok(())
}

//! `bowline demo --casper`: ingests events from a Casper node's stream, and serves them to clients.
//!
//! The Casper node is a mock that replays a recording of a real one. The demo calls the sidecar's own
//! addresses, as an existing client would, and compares the served events with the recording byte for byte.

use std::net::SocketAddr;
use std::time::Duration;

use bowline_casper::responses::CasperStatus;
use bowline_client::{Call, Client};
use bowline_commands::operate::serve::stop_signal;
use bowline_node::Config;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress};
use bowline_types::StreamId;
use futures_util::StreamExt as _;
use reqwest::Url;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::casper_node::{DemoCasperNode, NETWORK};
use crate::evidence::{self, DemoEvidence};
use crate::own_node::InProcessDemoNode;
use crate::{Options, SERVE_PORT, data_folder, invoked_command, run_unless_interrupted};

/// The conventional ports of REST, the event stream and JSON-RPC.
const PORTS: [u16; 3] = [18_888, 19_999, 7_777];
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The sidecar's `/block` response.
#[derive(Deserialize)]
struct SidecarBlockResponse {
    hash: String,
    header: SidecarBlockHeader,
}

#[derive(Deserialize)]
struct SidecarBlockHeader {
    height: u64,
}

pub(super) async fn run(context: &CommandContext, options: &Options) -> CommandResult {
    let mut stop = Box::pin(stop_signal()?);
    let casper = DemoCasperNode::start().await?;
    output::print_message(&format!(
        "A node is replaying a recording of the network {NETWORK} on http://{}.",
        casper.address
    ));
    let addresses = addresses(options.serve)?;
    let node = InProcessDemoNode::start(settings(context, options, &casper, addresses)?).await?;
    let result =
        run_unless_interrupted(&mut stop, run_demo(context, options, &node, &casper, addresses)).await;
    node.finish(result, options.serve, stop).await
}

/// Returns the sidecar's listen addresses: the conventional ports if it keeps running, and free ones
/// otherwise.
fn addresses(keeps_running: bool) -> Result<[SocketAddr; 3], CommandError> {
    let mut addresses = PORTS.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    if !keeps_running {
        for address in &mut addresses {
            *address = super::ports::reserve()?;
        }
    }
    Ok(addresses)
}

fn settings(
    context: &CommandContext,
    options: &Options,
    casper: &DemoCasperNode,
    [rest, events, rpc]: [SocketAddr; 3],
) -> Result<Config, CommandError> {
    let mut config = Config { data: data_folder(context, Some("demo-casper")), ..Config::default() };
    config.api.port = options.port.unwrap_or(if options.serve { SERVE_PORT } else { 0 });
    let port = casper.address.port();
    let sidecar = json!({
        "network": NETWORK, "rest_address": rest, "sse_address": events, "rpc_address": rpc,
        // The recording has no binary port, and the default one may belong to a real node. Nothing can listen on port 0.
        "nodes": [{ "host": "127.0.0.1", "sse_port": port, "rest_port": port, "binary_port": 0 }],
    });
    config.casper =
        serde_json::from_value(sidecar).map_err(|error| CommandError::usage(error.to_string()))?;
    Ok(config)
}

async fn with_timeout<T>(
    problem: &str,
    work: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    timeout(WAIT_MAX, work).await.map_err(|_| {
        CommandError::new(CommandExitCode::Unreachable, format!("{problem} after {} s", WAIT_MAX.as_secs()))
            .with_hint("run the demo again with RUST_LOG=info")
    })?
}

async fn run_demo(
    context: &CommandContext,
    options: &Options,
    node: &InProcessDemoNode,
    casper: &DemoCasperNode,
    addresses: [SocketAddr; 3],
) -> Result<(), CommandError> {
    let client = node.client()?;
    let events = recorded_event_data(&casper.recording);
    let bar = progress::count(context.quiet(), Some(events.len() as u64));
    bar.set_message("receiving the node's events");
    let stream = with_timeout("not all events are in the event log", async {
        loop {
            let status: CasperStatus = client.json(&Call::get(&["api", "v1", "casper", "status"])).await?;
            let count = status.events;
            bar.set_position(count);
            if count >= events.len() as u64 {
                return Ok::<_, CommandError>(StreamId::new(status.tenant_id, status.store_id));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
    .await?;
    bar.finish_and_clear();
    let [rest, sse, rpc] = addresses;
    let block = with_timeout("the newest block is not served", newest_block(rest, &casper.recording)).await?;
    let from_line = rpc_returns_block(rpc, &block.hash).await?;
    let heard =
        with_timeout("the event stream has sent nothing", read_stream_events(sse, events.len())).await?;
    if heard != events {
        return Err(CommandError::negative_result(
            "the events served differ from those ingested, which is a bug",
        ));
    }
    let evidence = evidence::gather(context, &client, stream, node.data(), events.len() as u64).await?;
    let seen =
        CasperDemoResult { stream, block, rpc_block_matches: from_line, events: heard.len(), evidence };
    seen.print(context, options, node, addresses)
}

/// The data of each event in a recording.
fn recorded_event_data(recording: &str) -> Vec<String> {
    let events = bowline_wire::sse::SseParser::new(recording.len()).push(recording.as_bytes());
    events.into_iter().flatten().filter(|event| event.id.is_some()).map(|event| event.data).collect()
}

fn client_of(address: SocketAddr) -> Result<Client, CommandError> {
    let url =
        Url::parse(&format!("http://{address}/")).map_err(|error| CommandError::usage(error.to_string()))?;
    Ok(Client::new(url, None)?)
}

/// Waits until the index has the recording's highest block, and returns it.
async fn newest_block(rest: SocketAddr, recording: &str) -> Result<SidecarBlockResponse, CommandError> {
    let last = recording.matches("{\"BlockAdded\"").count().saturating_sub(1) as u64;
    let client = client_of(rest)?;
    loop {
        match client.json::<SidecarBlockResponse>(&Call::get(&["block"])).await {
            Ok(block) if block.header.height == last => return Ok(block),
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Whether JSON-RPC returns the same block. The mock node has no binary port, so the response comes from the
/// event log.
async fn rpc_returns_block(rpc: SocketAddr, hash: &str) -> Result<bool, CommandError> {
    let call =
        json!({ "jsonrpc": "2.0", "id": 1, "method": "chain_get_block", "params": [{ "Hash": hash }] });
    let answer: Value = client_of(rpc)?.json(&Call::post(&["rpc"], &call)?).await?;
    Ok(answer["result"]["block_with_signatures"]["block"]["Version2"]["hash"] == hash)
}

/// Reads the data of the first `count` events from the sidecar's stream.
async fn read_stream_events(sse: SocketAddr, count: usize) -> Result<Vec<String>, CommandError> {
    let call = Call::get(&["events"]).query("start_from", Some(1));
    let mut messages = client_of(sse)?.open(&call).await?.messages();
    let mut received = Vec::with_capacity(count);
    while received.len() < count {
        let Some(message) = messages.next().await else { break };
        let message = message?;
        // Only the API version message has no ID.
        if !message.id.is_empty() {
            received.push(message.data);
        }
    }
    Ok(received)
}

/// The demo's result.
struct CasperDemoResult {
    stream: StreamId,
    block: SidecarBlockResponse,
    /// Whether JSON-RPC returned the same block.
    rpc_block_matches: bool,
    /// The number of events that were served exactly as ingested.
    events: usize,
    evidence: DemoEvidence,
}

impl CasperDemoResult {
    fn print(
        self,
        context: &CommandContext,
        options: &Options,
        node: &InProcessDemoNode,
        [rest, sse, rpc]: [SocketAddr; 3],
    ) -> Result<(), CommandError> {
        let Self { stream, block, rpc_block_matches: from_line, events, evidence } = self;
        let height = block.header.height;
        let hash = block.hash;
        if !from_line {
            return Err(CommandError::negative_result(
                "JSON-RPC and REST returned different blocks, which is a bug",
            ));
        }
        if context.is_json() {
            let seen = json!({
                "network": NETWORK, "tenant_id": stream.tenant_id, "store_id": stream.store_id, "events": events,
                "height": height, "block_hash": hash, "merkle_root": evidence.merkle_root,
                "proved_sequence": evidence.proved_sequence, "export": evidence.export,
                "tampering_caught": evidence.tamper_error,
            });
            return output::line(&seen.to_string());
        }
        output::fields([
            ("network", NETWORK.to_owned()),
            ("events", format!("{events}, each served as received, byte for byte")),
            ("REST", format!("the newest block is {height}, {hash}")),
            ("JSON-RPC", "the same block, without querying a Casper node".to_owned()),
            (
                "proof",
                format!("event {} is under the root {}", evidence.proved_sequence, evidence.merkle_root),
            ),
            ("export", format!("{}: verified offline", evidence.export)),
            ("tampered copy", format!("caught: {}", evidence.tamper_error)),
        ])?;
        let bowline = invoked_command();
        let data = node.data().display();
        let more = match options.serve {
            true => format!(
                "  curl -s http://{rest}/transfers\n  curl -N http://{sse}/events?start_from=1\n  curl -s http://{rpc}/rpc -H \
                 'content-type: application/json' -d '{{\"jsonrpc\":\"2.0\",\"id\":1,\"method\":\"chain_get_block\"}}'\n  \
                 {bowline} --data {data} --url {} casper status",
                node.url()
            ),
            false => {
                format!(
                    "  {bowline} --data {data} verify export {}\n  {bowline} demo --casper --serve",
                    evidence.export
                )
            }
        };
        output::print_message(&format!("\nNext:\n{more}"));
        Ok(())
    }
}

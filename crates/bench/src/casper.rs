//! `bowline-bench casper` benchmarks the sidecar against a Casper node that sends as fast as it is read.
//!
//! It starts the node under test itself, because the settings must name the Casper node's ports. Events are
//! replayed from a recorded network, with new hashes and heights in each round. It then measures REST
//! lookups, JSON-RPC calls, event log ingestion with and without concurrent network events, and event stream
//! readers, of which every tenth records latency.

mod load;
mod recording;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bowline_client::{ApiKey, Call, Client, Url};
use bowline_test_servers::{CASPER_NETWORK, FakeCasperNode};
use bowline_types::StreamId;
use clap::Args;
use serde_json::{Value, json};

use crate::process::{API_KEY, BenchmarkedNodeProcess, free_ports};
use crate::settings::BenchSettings;
use crate::shown;
use load::ThroughputAndLatency;
use recording::RecordedNetworkReplay;

const POLL: Duration = Duration::from_millis(20);
const START_TIME_MAX: Duration = Duration::from_secs(30);
const INTAKE_TIME_MAX: Duration = Duration::from_secs(1_200);
/// Events per second while the readers are measured.
const LIVE_PER_SEC: u64 = 200;

/// `bowline-bench casper`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The node executable to measure
    #[arg(long, value_name = "FILE")]
    binary: PathBuf,
    /// Events that the Casper node sends at once
    #[arg(long, value_name = "COUNT", default_value_t = 100_000)]
    events: usize,
    /// Number of blocks available for lookups; any not covered by the events are sent separately
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    blocks: usize,
    /// Number of event stream readers
    #[arg(long, value_name = "COUNT", default_value_t = 1_000)]
    subscribers: usize,
    /// The duration of each other measurement, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 8)]
    seconds: u64,
}

pub(crate) async fn run(settings: &BenchSettings, options: Options) -> Result<()> {
    let recording = RecordedNetworkReplay::new(options.events, options.blocks);
    let with_blocks = options.events + recording.blocks_only_count;
    let casper = FakeCasperNode::start(move |index| Some(recording.event(index))).await;
    let scratch = tempfile::Builder::new().prefix("bowline-casper-").tempdir()?;
    let [main, rest, events, rpc] = free_ports()?;
    let yaml = format!(
        "casper:\n  network: {CASPER_NETWORK}\n  rest_address: 127.0.0.1:{rest}\n  sse_address: 127.0.0.1:{events}\n  \
         rpc_address: 127.0.0.1:{rpc}\n  rpc_calls_per_sec: 0\n  requests_per_sec: 0\n  subscribers_max: {}\n  gap_secs_min: 3600\n  nodes:\n{}",
        options.subscribers.max(1),
        casper.config_entry()
    );
    let node = BenchmarkedNodeProcess::start(&options.binary, scratch.path(), main, &yaml)?;
    let url = format!("http://127.0.0.1:{main}");
    let client = |port: u16| {
        let url = Url::parse(&format!("http://127.0.0.1:{port}"))?;
        anyhow::Ok(Client::new(url, Some(ApiKey::new(API_KEY)))?)
    };
    let main = client(main)?;
    let rest = client(rest)?;
    let rpc = client(rpc)?;
    let stream = wait_until_connected(&main).await?;

    let began = Instant::now();
    casper.released_count.send_replace(options.events);
    wait_until_written(&main, stream, options.events / 2).await?;
    let half_mib = node.memory_mib().unwrap_or_default();
    wait_until_written(&main, stream, options.events).await?;
    let taken_per_sec = options.events as f64 / began.elapsed().as_secs_f64();
    let rss_mib = node.memory_mib().unwrap_or_default();

    casper.released_count.send_replace(with_blocks);
    wait_until_written(&main, stream, with_blocks).await?;
    let heights = wait_until_indexed(&rest, options.blocks).await?;
    let seconds = Duration::from_secs(options.seconds);
    let lookups = load::measure_calls(&rest, seconds, |index| {
        // The multiplier is coprime to the length of the runs that nodes write, so adjacent blocks are not
        // requested together.
        let height = index.wrapping_mul(7_919) % heights;
        Ok(Call::get(&["block", &height.to_string()]))
    })
    .await?;
    let block = json!({"jsonrpc": "2.0", "id": 1, "method": "chain_get_block", "params": [{"Height": 5}]});
    let cached = load::measure_calls(&rpc, seconds, |_| Ok(Call::post(&["rpc"], &block)?)).await?;
    // Responses for unknown deploys are not cached, so each call reaches the Casper node.
    let uncached = load::measure_calls(&rpc, seconds, |index| {
        let params = json!({ "deploy_hash": format!("{index:064x}") });
        let call = json!({"jsonrpc": "2.0", "id": 1, "method": "info_get_deploy", "params": params});
        Ok(Call::post(&["rpc"], &call)?)
    })
    .await?;
    let (line_per_sec, concurrent_per_sec) = compare_ingest_rates(&url, &casper, options.seconds).await?;
    let reader_rate =
        load::measure_readers(events, &casper, options.subscribers, LIVE_PER_SEC, seconds).await?;

    let results = json!({
        "events": options.events, "events_per_sec": taken_per_sec, "half_mib": half_mib, "rss_mib": rss_mib,
        "uncached_per_sec": uncached.per_sec, "line_per_sec": line_per_sec, "beside_per_sec": concurrent_per_sec,
        "rest_per_sec": lookups.per_sec, "rest_p99_ms": lookups.p99_ms, "blocks": heights,
        "rpc_per_sec": cached.per_sec, "rpc_p99_ms": cached.p99_ms,
        "subscribers": options.subscribers, "heard_per_sec": reader_rate.per_sec, "heard_p99_ms": reader_rate.p99_ms,
    });
    if settings.is_json() {
        return shown::print_line(&results.to_string());
    }
    let rate = |ThroughputAndLatency { per_sec, p99_ms }: ThroughputAndLatency| {
        format!("{per_sec:.0}/s, p99 {p99_ms:.1} ms")
    };
    let memory = format!("{half_mib} MiB after half of them, {rss_mib} MiB after all");
    shown::print_line(&format!("events in       {taken_per_sec:.0}/s of {}, {memory}", options.events))?;
    shown::print_line(&format!("REST look-ups   {}", rate(lookups)))?;
    shown::print_line(&format!("cached RPC      {}", rate(cached)))?;
    shown::print_line(&format!("uncached RPC    {}", rate(uncached)))?;
    shown::print_line(&format!(
        "the event log        {line_per_sec:.0}/s, {concurrent_per_sec:.0}/s beside the network"
    ))?;
    shown::print_line(&format!("{} readers   {}", options.subscribers, rate(reader_rate)))
}

/// Waits until the network's stream has this many events.
async fn wait_until_written(main: &Client, stream: StreamId, events: usize) -> Result<()> {
    let head = Call::get(&["api", "v1", "ves", "head"]).stream(stream);
    let began = Instant::now();
    while main.json::<Value>(&head).await?["head_sequence"].as_u64() < Some(events as u64) {
        if began.elapsed() > INTAKE_TIME_MAX {
            bail!("the node has not taken {events} events within {INTAKE_TIME_MAX:?}");
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// Waits until `blocks` blocks are indexed, and returns the highest height.
async fn wait_until_indexed(rest: &Client, blocks: usize) -> Result<u64> {
    let began = Instant::now();
    loop {
        let newest: Value = rest.json(&Call::get(&["block"])).await?;
        let height = newest["header"]["height"].as_u64().context("the newest block has no height")?;
        if height + 1 >= blocks as u64 {
            return Ok(height);
        }
        if began.elapsed() > INTAKE_TIME_MAX {
            bail!("block {height} is the newest one after {INTAKE_TIME_MAX:?}");
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Measures the event log's mean ingestion rate without and with network events. The windows alternate in
/// ABBA order, so that store growth and machine speed drift affect both equally.
async fn compare_ingest_rates(url: &str, casper: &FakeCasperNode, seconds: u64) -> Result<(f64, f64)> {
    const HAS_NETWORK_EVENTS: [bool; 8] = [false, true, true, false, true, false, false, true];
    let mut alone = 0.0;
    let mut concurrent = 0.0;
    for has_network_events in HAS_NETWORK_EVENTS {
        let window = measure_ingest_rate(url, seconds.div_ceil(2));
        match has_network_events {
            true => concurrent += load::with_network_events(casper, LIVE_PER_SEC, window).await?,
            false => alone += window.await?,
        }
    }
    let windows = (HAS_NETWORK_EVENTS.len() / 2) as f64;
    Ok((alone / windows, concurrent / windows))
}

/// Measures the events per second that the same node ingests from ordinary clients.
async fn measure_ingest_rate(url: &str, seconds: u64) -> Result<f64> {
    let program = std::env::current_exe().context("this program has no path")?;
    let mut command = tokio::process::Command::new(program);
    command.args(["ingest", "--url", url, "--api-key", API_KEY, "--output", "json", "--quiet"]);
    let output = command.args(["--seconds", &seconds.to_string()]).kill_on_drop(true).output().await?;
    if !output.status.success() {
        bail!("the event log can't be measured: {}", String::from_utf8_lossy(&output.stderr));
    }
    let results: Value = serde_json::from_slice(&output.stdout)?;
    results["events_per_sec"].as_f64().context("the event log's figures have no rate")
}

/// Waits until the sidecar is connected to the Casper node, and returns its stream.
async fn wait_until_connected(main: &Client) -> Result<StreamId> {
    let since = Instant::now();
    loop {
        let status = main.json::<Value>(&Call::get(&["api", "v1", "casper", "status"])).await;
        if let Ok(status) = &status
            && status["nodes"][0]["state"] == "connected"
        {
            let id = |name: &str| status[name].as_str().unwrap_or_default();
            return Ok(StreamId { tenant_id: id("tenant_id").parse()?, store_id: id("store_id").parse()? });
        }
        if since.elapsed() > START_TIME_MAX {
            bail!("the sidecar does not follow its node: {status:?}");
        }
        tokio::time::sleep(POLL).await;
    }
}

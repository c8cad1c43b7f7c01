//! `bowline-bench commit` benchmarks a large commitment: the time to create it, proof latency, proofs
//! verified per second on one core, and node startup time on such a store.
//!
//! It fills a temporary store without a server, and deletes it afterward. The events are valid except for the
//! agent signatures, which are not verified here.

use std::hint::black_box;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bowline_event_log::{
    CommitRange, CommittedEventProof, EventLogDependencies, EventLogHandle, EventLogService,
};
use bowline_node::{Config, open_store};
use bowline_runtime::{Clock, SystemClock};
use bowline_store::{ChangeKind, CommitmentOrigin, EventLogStore, PreparedBatch, VerifiedBatch};
use bowline_types::{AgentId, EventId, StoreId, StreamId, TenantId};
use bowline_ves::{
    Draft, SecretKey, SequencerSigner, VerifiedEvent, event_signing_hash, payload_plain_hash, sign_envelope,
    tree_depth, verify_proofs,
};
use clap::Args;
use hdrhistogram::Histogram;
use serde_json::json;

use crate::settings::BenchSettings;
use crate::{bodies, restart, shown};

/// Events per append while filling the store.
const FILL_EVENTS: u64 = 1_000;
/// Number of proofs requested, spread evenly over the commitment.
const PROOFS: u64 = 1_000;
/// Number of consecutive proofs verified together, as when auditing a range.
const CONSECUTIVE_PROOFS: u64 = 100_000;
const VERIFY_TIME: Duration = Duration::from_secs(2);

/// `bowline-bench commit`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Number of events in the commitment
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1 << 31))]
    events: u64,
    /// The node executable [default: `bowline` next to this program]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

pub(crate) async fn run(settings: &BenchSettings, options: Options) -> Result<()> {
    let node = node_binary(options.binary)?;
    let scratch = tempfile::Builder::new().prefix("bowline-bench-").tempdir()?;
    let mut config = Config::default();
    config.line.limits.commitment_events_max = options.events;
    let (store, _) = open_store(&config.store, scratch.path().join("bowline.db"), true).await?;
    let signer = bodies::signer()?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let dependencies = EventLogDependencies {
        store: Arc::clone(&store),
        signer: Arc::clone(&signer),
        clock: Arc::clone(&clock),
        payloads: None,
    };
    let (_service, line) = EventLogService::build(&config.line, dependencies);
    let stream = StreamId::new(TenantId::random(), StoreId::random());
    fill(settings, store.as_ref(), &signer, stream, options.events).await?;

    let began = Instant::now();
    let range = CommitRange { sequence_start: Some(1), sequence_end: Some(options.events) };
    line.commitments.commit(stream, range, CommitmentOrigin::Client).await?;
    let commit_secs = began.elapsed().as_secs_f64();
    let (mut proofs, latency) = prove(&line, stream, options.events).await?;
    let verified_per_sec = verify_rate(&proofs)?;
    // Sorting by hash gives a random order.
    proofs.sort_by_key(|response| response.proof.leaf_hash);
    let random_per_sec = batch_verify_rate(&proofs)?;
    let range: Vec<u64> = (1..=options.events.min(CONSECUTIVE_PROOFS)).collect();
    let consecutive_per_sec = batch_verify_rate(&line.commitments.prove_all(stream, &range).await?)?;
    let hashed_per_sec = hash_rate(tree_depth(options.events));
    drop(line);
    store.close().await;
    let start = restart::measure(&node, scratch.path())?;

    let millis = |quantile: f64| latency.value_at_quantile(quantile) as f64 / 1_000.0;
    if settings.is_json() {
        let line = json!({
            "events": options.events, "commit_seconds": commit_secs, "proof_p50_ms": millis(0.5),
            "proof_p99_ms": millis(0.99), "proofs_verified_per_sec": verified_per_sec.round(),
            "random_verified_per_sec": random_per_sec.round(),
            "consecutive_verified_per_sec": consecutive_per_sec.round(),
            "paths_hashed_per_sec": hashed_per_sec.round(), "first_ready_ms": start.first_ready_ms,
            "ready_ms": start.ready_ms, "idle_mib": start.idle_mib, "idle_anonymous_mib": start.idle_anonymous_mib,
        });
        return shown::print_line(&line.to_string());
    }
    shown::print_table(
        [
            "events",
            "commit s",
            "proof p50 ms",
            "proof p99 ms",
            "verified/s",
            "together",
            "in a row",
            "ready ms",
            "idle MiB",
        ],
        [[
            options.events.to_string(),
            format!("{commit_secs:.3}"),
            format!("{:.3}", millis(0.5)),
            format!("{:.3}", millis(0.99)),
            format!("{verified_per_sec:.0}"),
            format!("{random_per_sec:.0}"),
            format!("{consecutive_per_sec:.0}"),
            format!("{:.1}", start.ready_ms),
            format!("{:.1}", start.idle_mib),
        ]],
    )
}

/// Appends `events` events to a stream in large batches.
pub(crate) async fn fill(
    settings: &BenchSettings,
    store: &dyn EventLogStore,
    signer: &Arc<SequencerSigner>,
    stream: StreamId,
    events: u64,
) -> Result<()> {
    let key = SecretKey::random()?;
    let draft = Draft {
        stream,
        event_id: EventId::random(),
        source_agent_id: AgentId::random(),
        agent_key_id: 1,
        entity_type: "order".to_owned(),
        entity_id: String::new(),
        event_type: "order.created".to_owned(),
        created_at: SystemClock.now().to_string(),
        payload: bodies::payload(1, 200).into(),
        command_id: None,
        base_version: None,
    };
    let template = Draft { entity_id: "order".to_owned(), ..draft };
    let template = sign_envelope(template, &key)?;
    let first_id = u128::from_be_bytes(*template.event_id.as_bytes());
    let bar = shown::progress_bar(settings, events, "events");
    let write = async |prepared: Option<PreparedBatch>| match prepared {
        Some(prepared) => store.write(prepared).await.map(drop),
        None => Ok(()),
    };
    let mut before = None;
    for start in (0..events).step_by(FILL_EVENTS as usize) {
        let event = |number: u64| {
            let mut envelope = template.clone();
            // Ascending IDs are faster to write, and no result depends on them.
            envelope.event_id = EventId::from_bytes(first_id.wrapping_add(number.into()).to_be_bytes());
            envelope.entity_id = format!("order-{number}");
            let signing_hash = event_signing_hash(&envelope);
            VerifiedEvent { envelope, signing_hash, created_at: SystemClock.now() }
        };
        let events = (start..events.min(start + FILL_EVENTS)).map(event).collect();
        let batch = VerifiedBatch { events, keys_epoch: store.changes().epoch(ChangeKind::AGENT_KEYS) };
        let next = store.prepare(batch, Arc::clone(signer), SystemClock.now());
        let (written, prepared) = tokio::join!(write(before.take()), next);
        written?;
        before = Some(prepared);
        bar.set_position(start);
    }
    write(before).await?;
    bar.finish_and_clear();
    Ok(())
}

async fn prove(
    line: &EventLogHandle,
    stream: StreamId,
    events: u64,
) -> Result<(Vec<CommittedEventProof>, Histogram<u64>)> {
    let mut latency = Histogram::new(3)?;
    let mut proofs = Vec::new();
    for number in (1..=events).step_by((events / PROOFS).max(1) as usize) {
        let began = Instant::now();
        proofs.push(line.commitments.prove(stream, number, None).await?);
        latency.saturating_record(u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
    Ok((proofs, latency))
}

fn verify_rate(proofs: &[CommittedEventProof]) -> Result<f64> {
    let began = Instant::now();
    let mut count = 0_u64;
    while began.elapsed() < VERIFY_TIME {
        for response in proofs {
            response.proof.verify(&response.commitment.merkle_root)?;
        }
        count += proofs.len() as u64;
    }
    Ok(count as f64 / began.elapsed().as_secs_f64())
}

/// Like `verify_rate`, but verifies all proofs in one call. Nothing is cached between calls.
fn batch_verify_rate(responses: &[CommittedEventProof]) -> Result<f64> {
    let proofs: Vec<_> =
        responses.iter().map(|response| (&response.proof, &response.commitment.merkle_root)).collect();
    let began = Instant::now();
    let mut count = 0_u64;
    while began.elapsed() < VERIFY_TIME {
        verify_proofs(black_box(&proofs)).into_iter().collect::<Result<(), _>>()?;
        count += proofs.len() as u64;
    }
    Ok(count as f64 / began.elapsed().as_secs_f64())
}

/// Returns the upper bound on [`verify_rate`]: the number of Merkle paths of length `depth` that can be
/// hashed per second, counting only their sequential SHA-256 blocks, two per tree node.
fn hash_rate(depth: u32) -> f64 {
    const BLOCKS: usize = 1_024;
    let bytes = vec![0_u8; 64 * BLOCKS];
    let began = Instant::now();
    let mut blocks = 0;
    while began.elapsed() < VERIFY_TIME {
        black_box(payload_plain_hash(black_box(&bytes), None));
        blocks += BLOCKS;
    }
    blocks as f64 / f64::from(2 * depth.max(1)) / began.elapsed().as_secs_f64()
}

/// Returns the given node binary, or the one next to this executable.
pub(crate) fn node_binary(named: Option<PathBuf>) -> Result<PathBuf> {
    let binary = match named {
        Some(named) => named,
        None => std::env::current_exe()?.with_file_name("bowline"),
    };
    ensure!(binary.is_file(), "{} is not there: name the node's program with --binary", binary.display());
    Ok(binary)
}

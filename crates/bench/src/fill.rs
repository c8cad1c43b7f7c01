//! `bowline-bench fill` populates a store without a server. Typical events are written in groups, as a node
//! does, with signing, sequencing and writing pipelined.
//!
//! The events are valid. Their agent keys are registered and their receipts are signed with the data
//! directory's key, so the node can keep using the store.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bowline_event_log::own_key_id;
use bowline_node::{Config, DataFolder, open_store};
use bowline_runtime::{Clock as _, SystemClock};
use bowline_store::{AppendOutcome, ChangeKind, EventLogStore, PreparedBatch, VerifiedBatch};
use bowline_types::Secret;
use bowline_ves::{Rejection, SequencerSigner, VerifiedEvent};
use clap::Args;
use serde_json::json;
use tokio::sync::mpsc;

use crate::bodies::IngestWorkload;
use crate::settings::BenchSettings;
use crate::shown;

/// Events per write, equal to a node's full group commit.
const GROUP_EVENTS: u64 = 1_024;
const PAYLOAD_BYTES: usize = 200;
/// Capacities of the queues before sequencing and before writing.
const SIGNED_GROUPS_MAX: usize = 8;
const PREPARED_GROUPS_MAX: usize = 1;
/// Interval between progress lines when no progress bar is shown.
const PROGRESS_PERIOD: Duration = Duration::from_secs(10);

/// `bowline-bench fill`.
#[derive(Debug, Args)]
#[command(after_help = "The events go to a fresh tenant and stay there: use a store that is made for it.")]
pub(crate) struct Options {
    /// The data folder of a stopped node, or a new one
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The PostgreSQL database to write into, instead of an embedded store
    #[arg(long, env = "DATABASE_URL", value_name = "URL", hide_env_values = true)]
    database_url: Option<String>,
    /// Events to write
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    events: u64,
}

pub(crate) async fn run(settings: &BenchSettings, options: Options) -> Result<()> {
    let mut config = Config::default();
    config.store.url = options.database_url.map(Secret::new);
    let folder = DataFolder::open(&options.data).context("stop the node that uses the folder")?;
    let (store, _) = open_store(&config.store, folder.database(), true).await?;
    let signer = sequencer(&folder, &config, store.as_ref()).await?;
    let workload = IngestWorkload::new(1, GROUP_EVENTS, PAYLOAD_BYTES)?;
    for agent in &workload.agents {
        let name = (workload.tenant_id, agent.agent_id);
        own_key_id(store.as_ref(), name, agent.key.public().to_bytes(), SystemClock.now()).await?;
    }

    let began = Instant::now();
    let mut reported_at = Instant::now();
    let mut written = 0;
    let bar = shown::progress_bar(settings, options.events, "events");
    let mut groups = prepare(Arc::clone(&store), signer, sign(workload, options.events));
    while let Some(group) = groups.recv().await {
        let report = store.write(group?).await?;
        let is_new = |outcome: &AppendOutcome| matches!(outcome, AppendOutcome::Accepted(_));
        ensure!(report.outcomes.iter().all(is_new), "the store refused an event");
        written += report.outcomes.len() as u64;
        bar.set_position(written);
        if bar.is_hidden() && !settings.quiet() && reported_at.elapsed() >= PROGRESS_PERIOD {
            reported_at = Instant::now();
            shown::print_status(&format!("{written} of {} events written", options.events));
        }
    }
    bar.finish_and_clear();
    ensure!(written == options.events, "only {written} events were signed; the reason is above");
    let seconds = began.elapsed().as_secs_f64();
    store.close().await;
    let events_per_sec = written as f64 / seconds;
    if settings.is_json() {
        let line = json!({ "events": written, "seconds": seconds, "events_per_sec": events_per_sec.round() });
        return shown::print_line(&line.to_string());
    }
    shown::print_table(
        ["events", "seconds", "events/s"],
        [[written.to_string(), format!("{seconds:.1}"), format!("{events_per_sec:.0}")]],
    )
}

/// Loads and registers the sequencer key of the data directory's node.
pub(crate) async fn sequencer(
    folder: &DataFolder,
    config: &Config,
    store: &dyn EventLogStore,
) -> Result<Arc<SequencerSigner>> {
    let (sequencer_id, key) = folder.sequencer(&config.sequencer)?;
    let public_key = key.public().to_bytes();
    let record = store.register_sequencer_key(sequencer_id, public_key, SystemClock.now()).await?;
    Ok(Arc::new(SequencerSigner { sequencer_id, key_version: record.key_version, key }))
}

/// Signs `events` events in groups, with one thread per core. Groups arrive in any order.
fn sign(workload: IngestWorkload, events: u64) -> mpsc::Receiver<Result<Vec<VerifiedEvent>, Rejection>> {
    let (signed, groups) = mpsc::channel(SIGNED_GROUPS_MAX);
    let workload = Arc::new(workload);
    let next = Arc::new(AtomicU64::new(0));
    for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
        let workload = Arc::clone(&workload);
        let next = Arc::clone(&next);
        let signed = signed.clone();
        tokio::task::spawn_blocking(move || {
            loop {
                let index = next.fetch_add(1, Ordering::Relaxed);
                let left = events.saturating_sub(index * GROUP_EVENTS);
                if left == 0 {
                    return;
                }
                let group = workload.events(index).map(|mut group| {
                    group.truncate(left as usize);
                    group
                });
                // The receiver is dropped after an error.
                if signed.blocking_send(group).is_err() {
                    return;
                }
            }
        });
    }
    groups
}

/// Assigns sequence numbers and receipts to the groups, which must be written in the returned order.
fn prepare(
    store: Arc<dyn EventLogStore>,
    signer: Arc<SequencerSigner>,
    mut signed: mpsc::Receiver<Result<Vec<VerifiedEvent>, Rejection>>,
) -> mpsc::Receiver<Result<PreparedBatch, Rejection>> {
    let (prepared, groups) = mpsc::channel(PREPARED_GROUPS_MAX);
    tokio::spawn(async move {
        while let Some(events) = signed.recv().await {
            let group = match events {
                Ok(events) => {
                    let keys_epoch = store.changes().epoch(ChangeKind::AGENT_KEYS);
                    let batch = VerifiedBatch { events, keys_epoch };
                    Ok(store.prepare(batch, Arc::clone(&signer), SystemClock.now()).await)
                }
                Err(rejection) => Err(rejection),
            };
            if prepared.send(group).await.is_err() {
                return;
            }
        }
    });
    groups
}

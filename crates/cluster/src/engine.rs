//! One consensus instance with its log and tasks, and the compaction of that log.
//!
//! The log is purged only up to what is applied and synced. A leader also keeps the entries that a live
//! member still needs, up to a multiple of the configured limits, so that they are not purged during a
//! snapshot transfer.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _};
use openraft::{Config, Instant as _, SnapshotPolicy};
use tokio_util::sync::CancellationToken;

use crate::apply::RaftStateMachineAdapter;
use crate::codec::corruption_error;
use crate::log::{LogSize, RaftLogStore};
use crate::net::raft::RaftPeerLinkFactory;
use crate::node::LocalMember;
use crate::reversion::CommittedLogIdFile;
use crate::types::{MemberId, Raft, RaftNodeMetrics, Vote};
use crate::{ClusterSettings, blocking, lock};

const COMPACTION_INTERVAL: Duration = Duration::from_millis(250);
/// The state is synced for a purge at most once per this many compaction intervals.
const INTERVALS_PER_SNAPSHOT: u64 = 4;
const CATCH_UP_LOG_FACTOR: u64 = 16;

pub(crate) struct ConsensusEngine {
    pub(crate) id: MemberId,
    pub(crate) raft: Raft,
    pub(crate) log: RaftLogStore,
    pub(crate) commit_mark: Arc<CommittedLogIdFile>,
    pub(crate) started: Instant,
    /// Held during a membership change.
    pub(crate) changing: tokio::sync::Mutex<()>,
    /// Held while a snapshot arrives.
    pub(crate) receiving: tokio::sync::Mutex<()>,
    stop: CancellationToken,
}

impl ConsensusEngine {
    pub(crate) fn metrics<T>(&self, read: impl FnOnce(&RaftNodeMetrics) -> T) -> T {
        read(&self.raft.metrics().borrow_watched())
    }

    /// Returns the leader, provided that within `age_max` this follower has heard from it, or a majority has
    /// confirmed this node as the leader.
    pub(crate) fn leader(&self, age_max: Duration) -> Option<String> {
        self.metrics(|metrics| {
            let contact = if metrics.state.is_leader() {
                metrics.last_quorum_acked
            } else {
                metrics.last_leader_contact
            };
            let is_alone = metrics.membership_config.voter_ids().eq([self.id]);
            let is_recent = is_alone || contact.is_some_and(|time| time.into_inner().elapsed() < age_max);
            if !is_recent {
                return None;
            }
            metrics.membership_config.get_node(&metrics.current_leader?).cloned()
        })
    }
}

impl LocalMember {
    /// Starts the consensus instance. Runs on the consensus thread, with `transition` held. A node that
    /// bootstraps a cluster passes the first vote of its new log.
    pub(crate) async fn start_engine(self: &Arc<Self>, vote: Option<Vote>) -> io::Result<()> {
        let dir = self.settings.dir.clone();
        let faults = self.replica.faults.clone();
        let log = blocking(move || RaftLogStore::open(&dir, faults)).await?;
        let engine = match Box::pin(self.build_engine(log.clone(), vote)).await {
            Ok(engine) => Arc::new(engine),
            Err(error) => {
                log.close().await;
                return Err(error);
            }
        };
        *lock(&self.engine) = Some(engine.clone());
        let tasks: [BoxFuture<'static, ()>; 6] = [
            Box::pin(self.clone().raise_level(engine.clone())),
            Box::pin(self.clone().maintain_session(engine.clone())),
            Box::pin(self.clone().send_proposals(engine.clone())),
            Box::pin(self.clone().expire_sessions(engine.clone())),
            Box::pin(self.clone().reconcile_voters(engine.clone())),
            Box::pin(self.clone().compact_log(engine.clone())),
        ];
        tasks.into_iter().for_each(|task| self.spawn_essential(&engine.stop, task));
        Ok(())
    }

    async fn build_engine(
        self: &Arc<Self>,
        mut log: RaftLogStore,
        vote: Option<Vote>,
    ) -> io::Result<ConsensusEngine> {
        if let Some(vote) = vote {
            log.save_vote(&vote).await?;
        }
        let applied = self.replica.applied_index();
        if applied > 0 && log.read_vote().await?.is_none() {
            return Err(corruption_error("the cluster log is missing"));
        }
        if log.get_log_state().await?.last_purged_log_id.is_some_and(|purged| purged.index > applied) {
            return Err(corruption_error("the agents' store is older than the cluster log"));
        }
        let id = self.id();
        let stop = CancellationToken::new();
        let config = Arc::new(config(&self.settings).validate().map_err(io::Error::other)?);
        let dir = self.settings.dir.clone();
        let commit_mark = Arc::new(
            self.applier.run(move |worker| CommittedLogIdFile::open(&dir, id, worker.state.applied)).await?,
        );
        // If the majority has lost these entries, no leader will ever let this member apply them.
        if let Some(committed) =
            commit_mark.last().filter(|committed| applied > 0 && committed.index > applied)
        {
            let entries = log.try_get_log_entries(applied + 1..=committed.index).await?;
            if entries.last().is_some_and(|last| last.log_id == committed) {
                self.applier.run(|worker| worker.apply(entries)).await?;
            }
        }
        let machine = RaftStateMachineAdapter {
            applier: self.applier.clone(),
            dir: self.settings.dir.clone(),
            commit_mark: commit_mark.clone(),
            stop: stop.clone(),
        };
        let raft =
            Raft::new(id, config, RaftPeerLinkFactory { node: self.clone(), id }, log.clone(), machine)
                .await
                .map_err(corruption_error)?;
        Ok(ConsensusEngine {
            id,
            raft,
            log,
            commit_mark,
            started: Instant::now(),
            changing: Default::default(),
            receiving: Default::default(),
            stop,
        })
    }

    pub(crate) async fn stop_engine(&self) {
        let Some(engine) = lock(&self.engine).take() else { return };
        engine.stop.cancel();
        self.replica.session.end();
        let _ = engine.raft.shutdown().await;
        engine.log.close().await;
        let abandoned = self.applier.run(|worker| {
            worker.machine.abandon_session();
            Ok(())
        });
        // The job fails only if the state machine is already gone.
        let _ = abandoned.await;
    }

    async fn compact_log(self: Arc<Self>, engine: Arc<ConsensusEngine>) {
        let limit = |factor: u64| LogSize {
            entries: self.settings.log_entries_max.saturating_mul(factor),
            bytes: self.settings.log_bytes_max.saturating_mul(factor),
        };
        for interval in 0_u64.. {
            tokio::time::sleep(COMPACTION_INTERVAL).await;
            let Some(excess) = engine.log.purge_index_for_limit(limit(1)) else { continue };
            let metrics = engine.metrics(Clone::clone);
            let live = metrics.replication.iter().flatten().filter(|(id, _)| {
                let peer = metrics.membership_config.get_node(id).and_then(|name| self.peers.get(name));
                peer.is_some_and(|peer| {
                    peer.last_report_matches(|report| report.damage.is_none() && !report.is_disk_low)
                })
            });
            let unneeded = live.map(|(_, matched)| matched.map_or(0, |id| id.index)).fold(excess, u64::min);
            let target =
                unneeded.max(engine.log.purge_index_for_limit(limit(CATCH_UP_LOG_FACTOR)).unwrap_or(0));
            let durable = metrics.snapshot.min(metrics.last_applied).map_or(0, |id| id.index);
            // An error means that consensus has stopped, which the supervisor handles.
            if durable < target && interval.is_multiple_of(INTERVALS_PER_SNAPSHOT) {
                let _ = engine.raft.trigger().snapshot().await;
            }
            let _ = engine.raft.trigger().purge_log(target.min(durable)).await;
        }
    }
}

fn config(settings: &ClusterSettings) -> Config {
    let election = settings.election_timeout.as_millis() as u64;
    Config {
        cluster_name: "bowline".to_owned(),
        heartbeat_interval: settings.heartbeat_interval.as_millis() as u64,
        // A follower first waits for `election_timeout_max`, which is the leader's lease, and then for a
        // random time in this range.
        election_timeout_min: election * 2 / 5,
        election_timeout_max: election,
        // A returning member must not depose a healthy leader.
        enable_pre_vote: Some(true),
        // A leader that reaches only a minority must stop sending heartbeats, or those followers would never
        // vote for another node.
        quorum_loss_probe_interval: Some(election * 2),
        // The buffer holds index ranges, not entries. A slow state machine must not delay heartbeats.
        enable_unbounded_state_machine_buffer: Some(true),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        install_snapshot_timeout: 6 * 3_600_000,
        max_payload_entries: 2_048,
        backoff: Some("25ms 50ms ...250ms".to_owned()),
        ..Config::default()
    }
}

//! The apply thread, which owns the state machine and the cluster's state.
//!
//! Both change in one transaction. The state is synced every second, and before `openraft` learns of a
//! snapshot, so the log is never purged beyond what is on disk. After an error nothing more is applied.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{io, mem};

use bowline_runtime::BlockingTask;
use bowline_types::Timestamp;
use openraft::EntryPayload;
use tokio::sync::RwLock;

use super::{ApplyJob, FrozenState, SnapshotData};
use crate::codec::corruption_error;
use crate::replica::SharedReplicaState;
use crate::state::{ClusterStateRow, MemberSession, ReplicatedClusterState, StateEffect};
use crate::types::{
    ClusterCommandOutcome, LogId, MemberId, RaftLogEntry, RaftSnapshot, SnapshotMeta, Vote, entry_size,
};
use crate::{
    ClusterEventLevel, CommittedInput, ReplicaCheck, StateMachine, StateMachineBatch, StateMachineInput, lock,
};

const SYNC_INTERVAL: Duration = Duration::from_secs(1);
const BATCH_BYTES_MAX: usize = 2 << 20;
const CHECKPOINTS_MAX: usize = 16;

type ReplicaDigestTask = io::Result<BlockingTask<io::Result<ReplicaCheck>>>;

pub(crate) struct ApplyWorker {
    pub(crate) machine: Box<dyn StateMachine>,
    pub(crate) state: ReplicatedClusterState,
    name: String,
    replica: Arc<SharedReplicaState>,
    inputs: Vec<CommittedInput>,
    unsynced_since: Option<Instant>,
    readers: Arc<RwLock<()>>,
    checkpoints: VecDeque<(u64, Option<ReplicaDigestTask>)>,
}

impl ApplyWorker {
    pub(super) fn new(
        name: String,
        machine: Box<dyn StateMachine>,
        replica: Arc<SharedReplicaState>,
    ) -> Self {
        Self {
            machine,
            state: ReplicatedClusterState::default(),
            name,
            replica,
            inputs: Vec::new(),
            unsynced_since: None,
            readers: Arc::default(),
            checkpoints: VecDeque::new(),
        }
    }

    pub(super) fn serve(mut self, jobs: &Receiver<Option<ApplyJob>>) {
        let served = catch_unwind(AssertUnwindSafe(|| {
            loop {
                match jobs.recv_timeout(SYNC_INTERVAL) {
                    Ok(Some(job)) => job(&mut self),
                    Err(RecvTimeoutError::Timeout) => drop(self.run_unless_faulted(Self::sync)),
                    Ok(None) | Err(RecvTimeoutError::Disconnected) => {
                        return self.run_unless_faulted(Self::sync);
                    }
                }
            }
        }));
        if served.is_err() {
            self.replica.faults.set_fatal("the state machine panicked".to_owned());
        }
    }

    /// Runs a job unless a fault has been recorded. If the job fails, its error is recorded as a fault.
    pub(super) fn run_unless_faulted<T>(
        &mut self,
        job: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        self.replica.faults.require_none()?;
        job(self).inspect_err(|error| self.replica.faults.record(error))
    }

    /// Reads the stored state, and returns the ID of its cluster.
    pub(crate) fn load(&mut self) -> io::Result<Option<String>> {
        self.state = ReplicatedClusterState::from_rows(&self.machine.rows()?)?;
        self.replica.check_level(self.state.storage_level)?;
        self.inputs.clear();
        self.unsynced_since = None;
        lock(&self.replica.retired).clone_from(&self.state.retired);
        // An empty registry during a rebuild would look like the deletion of every key.
        if self.state.applied.is_some() {
            lock(&self.replica.registry).clone_from(&self.state.registry);
            self.replica.registry_index.send_replace(self.state.index());
        }
        self.publish_progress();
        Ok(self.state.applied.map(|_| self.state.cluster_id.clone()))
    }

    /// Makes the current data the first state of a new cluster, and returns the vote for its log. The founding entry is in
    /// no log, so every other member has to start from a snapshot, which includes the adopted data.
    pub(crate) fn bootstrap(&mut self, cluster_id: String, id: MemberId, now: Timestamp) -> io::Result<Vote> {
        let vote = Vote::new(self.state.applied.map_or(0, |last| last.leader_id.term) + 1, id);
        self.state.cluster_id = cluster_id;
        self.state.time_micros = now.micros();
        self.state.hosts.clear();
        self.state.raise_level(self.replica.supported_level);
        let payload = EntryPayload::Membership(BTreeMap::from([(id, self.name.clone())]).into());
        self.apply(vec![RaftLogEntry {
            log_id: LogId::new(vote.leader_id, self.state.index() + 1),
            payload,
        }])?;
        self.sync()?;
        Ok(vote)
    }

    pub(crate) fn apply(&mut self, entries: Vec<RaftLogEntry>) -> io::Result<Vec<ClusterCommandOutcome>> {
        let mut outcomes = Vec::with_capacity(entries.len());
        let mut effects = Vec::new();
        let mut bytes = 0;
        for entry in entries {
            if bytes >= BATCH_BYTES_MAX {
                self.flush(false)?;
                bytes = 0;
            }
            bytes += entry_size(&entry);
            outcomes.push(self.state.apply(entry, &mut effects));
            self.replica.check_level(self.state.storage_level)?;
            effects.drain(..).try_for_each(|effect| self.add(effect))?;
        }
        self.flush(false)?;
        Ok(outcomes)
    }

    pub(super) fn snapshot(&mut self) -> io::Result<RaftSnapshot> {
        self.sync()?;
        let meta =
            SnapshotMeta { last_log_id: self.state.applied, last_membership: self.state.membership.clone() };
        Ok(RaftSnapshot { meta, snapshot: SnapshotData::Live(self.freeze()?) })
    }

    pub(super) fn install(&mut self, folder: &Path, expected: Option<LogId>) -> io::Result<()> {
        self.replica.session.end();
        drop(self.readers.blocking_write());
        self.machine.install(folder)?;
        self.load()?;
        if self.state.applied != expected {
            return Err(corruption_error("the installed snapshot is not at the announced log index"));
        }
        self.replica.events.publish(
            ClusterEventLevel::Info,
            format!("Installed a snapshot at log index {}", self.state.index()),
        );
        Ok(())
    }

    pub(crate) fn reset(&mut self) -> io::Result<()> {
        self.replica.session.end();
        drop(self.readers.blocking_write());
        self.machine.reset()?;
        self.load().map(|_| self.replica.faults.clear_damage())
    }

    pub(crate) fn expect_checkpoint(&mut self, id: u64) {
        self.checkpoints.truncate(CHECKPOINTS_MAX - 1);
        self.checkpoints.push_front((id, None));
    }

    /// Returns the table digests at a checkpoint or, without one, those of the current state. They are
    /// computed on another thread.
    pub(crate) fn digests(&mut self, checkpoint: Option<u64>) -> ReplicaDigestTask {
        if let Some(id) = checkpoint {
            let digests =
                self.checkpoints.iter_mut().find(|slot| slot.0 == id).and_then(|slot| slot.1.take());
            return digests.ok_or_else(|| io::Error::other("it missed the checkpoint; try again"))?;
        }
        let index = self.state.index();
        let frozen = self.freeze()?;
        let own = ReplicatedClusterState::from_rows(&self.machine.rows()?)?.digest()?;
        Ok(bowline_runtime::spawn_blocking(move || {
            let mut digests = frozen.view.digests()?;
            drop(frozen);
            digests.insert("cluster".to_owned(), own);
            Ok(ReplicaCheck { index, digests, problems: Vec::new() })
        }))
    }

    fn add(&mut self, effect: StateEffect) -> io::Result<()> {
        let input = match effect {
            StateEffect::Command { session, payload } => StateMachineInput::Command { session, payload },
            StateEffect::Hosts { resigned } => {
                let local = self.replica.session.observe(self.own_session());
                StateMachineInput::Hosts { hosts: self.state.host_statuses(), resigned, local }
            }
            StateEffect::Checkpoint(id) => {
                if let Some(position) = self.checkpoints.iter().position(|slot| slot.0 == id) {
                    self.flush(false)?;
                    self.checkpoints[position].1 = Some(self.digests(None));
                }
                return Ok(());
            }
        };
        let time = Timestamp::from_micros(self.state.time_micros);
        self.inputs.push(CommittedInput { index: self.state.index(), time, input });
        Ok(())
    }

    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.unsynced_since.map_or(Ok(()), |_| self.flush(true))
    }

    fn flush(&mut self, must_sync: bool) -> io::Result<()> {
        let changed = mem::take(&mut self.state.changed);
        let rows = changed.iter().map(|row| self.state.encode_row(row)).collect::<io::Result<_>>()?;
        let since = self.unsynced_since.unwrap_or_else(Instant::now);
        // A restarted node reads the registry before it reaches a majority, and must not forget a revoked key.
        let has_registry = changed.iter().any(|row| matches!(row, ClusterStateRow::Registry(_)));
        let sync = must_sync
            || has_registry
            || changed.contains(&ClusterStateRow::Level)
            || since.elapsed() >= SYNC_INTERVAL;
        self.machine.apply(StateMachineBatch { inputs: mem::take(&mut self.inputs), rows, sync })?;
        self.unsynced_since = (!sync).then_some(since);
        let mut registry = lock(&self.replica.registry);
        for row in changed {
            match row {
                ClusterStateRow::Registry(key) => match self.state.registry.get(&key) {
                    Some(entry) => drop(registry.insert(key, entry.clone())),
                    None => drop(registry.remove(&key)),
                },
                ClusterStateRow::Membership => self.publish_membership(),
                ClusterStateRow::Progress
                | ClusterStateRow::Outcomes
                | ClusterStateRow::Chunk(..)
                | ClusterStateRow::Level => {}
            }
        }
        drop(registry);
        if has_registry {
            self.replica.registry_index.send_replace(self.state.index());
        }
        self.publish_progress();
        Ok(())
    }

    fn publish_membership(&self) {
        lock(&self.replica.retired).clone_from(&self.state.retired);
        let before = &self.replica.hosts();
        let after = &self.state.hosts;
        for (hosts, others, verb) in [(after, before, "joined"), (before, after, "left")] {
            for name in hosts.keys().filter(|name| !others.contains_key(*name)) {
                self.replica
                    .events
                    .publish(ClusterEventLevel::Info, format!("Node {name} {verb} the cluster"));
            }
        }
    }

    fn publish_progress(&self) {
        if self.state.applied.is_some() {
            lock(&self.replica.hosts).clone_from(&self.state.hosts);
        }
        if let Some(session) = self.own_session() {
            self.replica.session.confirm(session);
        }
        self.replica.storage_level.store(self.state.storage_level, Ordering::Relaxed);
        self.replica.time_micros.store(self.state.time_micros, Ordering::Relaxed);
        self.replica.applied.send_replace(self.state.index());
    }

    fn own_session(&self) -> Option<MemberSession> {
        self.state.hosts.get(&self.name)?.session
    }

    fn freeze(&mut self) -> io::Result<FrozenState> {
        let reader = self.readers.clone().try_read_owned().map_err(io::Error::other)?;
        Ok(FrozenState { view: self.machine.freeze()?, _reader: reader })
    }
}

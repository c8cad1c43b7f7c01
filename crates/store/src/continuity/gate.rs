//! Tracks what this process has acknowledged, and stops it from using a database that lacks any of it.
//!
//! An append consults only in-memory state. That state is bounded: a physical rewind loses a suffix of the
//! commits, so the latest [`AcknowledgedEventPosition`]s reveal it however many streams there are. The gate does nothing until a
//! node arms it.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bowline_types::{StreamId, Timestamp};
use sqlx::{PgConnection, Row as _};
use tokio::sync::watch;

use super::epochs::ContinuityStatus;
use super::{AcknowledgedEventPosition, FENCE, marks};
use crate::events::sequencing::SequencedBatch;
use crate::{AppendReport, StoreError};

/// The number of recent commits compared on every check. More than one is needed because responses can arrive
/// out of order.
const LATEST_MARKS_MAX: usize = 32;

/// The maximum number of streams whose marks are waiting for a sync. It is reached only while the ledger
/// cannot be written.
const UNSYNCED_MAX: usize = 100_000;

/// How long a response waits for the restriction that it acknowledges, such as a revocation, to be copied to
/// the ledger.
const COPY_WAIT_MAX: Duration = Duration::from_secs(2);

/// Rejects store calls once the database is found to lack something that this process acknowledged.
#[derive(Debug, Default)]
pub struct ContinuityGate {
    state: Mutex<AcknowledgedState>,
    /// The number of alarms raised since the gate was last open.
    alarms: watch::Sender<u64>,
    /// The number of requests to copy the restrictions to the ledger. `copied` holds the last request that
    /// was served.
    copy_requests: watch::Sender<u64>,
    copied: watch::Sender<u64>,
    /// Set if the server does not reveal its timeline.
    pub(super) lacks_timeline: AtomicBool,
}

#[derive(Debug, Default)]
struct AcknowledgedState {
    /// The [`FENCE`] at startup; `None` until the gate is armed.
    fence: Option<u64>,
    restored_at: Option<Timestamp>,
    unaccounted_until: Option<Timestamp>,
    holds_effects: bool,
    /// Two generations of a cache. The older one is dropped when the newer one is full.
    recent: [HashMap<StreamId, AcknowledgedEventPosition>; 2],
    latest: VecDeque<AcknowledgedEventPosition>,
    unsynced: HashMap<StreamId, AcknowledgedEventPosition>,
    /// The server process and database that last had the latest marks.
    verified_server: String,
    problems: HashMap<&'static str, Option<String>>,
}

impl ContinuityGate {
    /// The maximum number of streams in one generation of the cache that appends consult.
    pub const RECENT_MAX: usize = 14_000;

    /// Arms the gate. `marks` are the acknowledgement marks from earlier runs of the node, oldest first.
    pub fn arm(&self, fence: u64, marks: Vec<AcknowledgedEventPosition>) {
        let mut memory = self.lock_state();
        memory.fence = Some(fence);
        for mark in marks {
            memory.cache(mark);
            memory.push_latest(mark);
        }
    }

    /// Sets the time of the latest restore, which is the earliest time that a new receipt may have.
    pub fn set_restored_at(&self, at: Timestamp) {
        self.lock_state().restored_at = Some(at);
    }

    /// Reads the times of the latest loss, and of the latest loss with unknown action calls, from a
    /// database's epochs.
    pub fn record_losses(&self, status: &ContinuityStatus) {
        if let Some(loss) = status.last_loss() {
            self.set_restored_at(loss.at);
        }
        self.lock_state().unaccounted_until = status.last_unaccounted_loss().map(|loss| loss.at);
        self.record_acceptance(status);
    }

    /// Reads from a database's epochs whether effects wait for `bowline rewind accept`.
    pub fn record_acceptance(&self, status: &ContinuityStatus) {
        self.lock_state().holds_effects =
            status.epochs.iter().any(super::ContinuityEpoch::is_holding_effects);
    }

    /// Whether effects wait for `bowline rewind accept`.
    pub fn holds_effects(&self) -> bool {
        self.lock_state().holds_effects
    }

    /// Makes every call fail with [`StoreError::Rewound`].
    pub fn close(&self) {
        self.alarms.send_modify(|alarms| *alarms += 1);
    }

    /// Opens the gate, unless it was closed again after [`Self::alarms`] had this value.
    pub fn reopen(&self, seen: u64) {
        self.alarms.send_if_modified(|alarms| *alarms == seen && std::mem::take(alarms) > 0);
    }

    /// Records or clears the reason why one of the node's tasks is failing. Returns whether the reason is
    /// new.
    pub fn set_problem(&self, task: &'static str, problem: Option<String>) -> bool {
        let previous = self.lock_state().problems.insert(task, problem.clone()).flatten();
        problem.is_some() && problem != previous
    }

    /// Forgets the marks that [`Self::unsynced_marks`] returned, once they are durable.
    pub fn mark_synced(&self, marks: &[AcknowledgedEventPosition]) {
        let mut memory = self.lock_state();
        for mark in marks {
            if memory.unsynced.get(&mark.stream) == Some(mark) {
                memory.unsynced.remove(&mark.stream);
            }
        }
    }

    /// Waits until the committed restrictions have been copied to the ledger, because a failover loses
    /// exactly the newest ones. Call it before acknowledging a restriction. The restriction is in effect
    /// either way, so a failed copy is only reported to `bowline doctor`.
    pub async fn wait_until_copied(&self) {
        let mut ticket = 0;
        let mut copied = self.copied.subscribe();
        self.copy_requests.send_modify(|requests| {
            *requests += 1;
            ticket = *requests;
        });
        if self.copy_requests.receiver_count() > 0 {
            tokio::time::timeout(COPY_WAIT_MAX, copied.wait_for(|served| *served >= ticket)).await.ok();
        }
    }

    /// Watches the copy requests made by [`Self::wait_until_copied`]. The task that copies restrictions uses it.
    pub fn copy_requests(&self) -> watch::Receiver<u64> {
        self.copy_requests.subscribe()
    }

    /// Releases the waiters of all copy requests up to and including `request`.
    pub fn set_copied(&self, request: u64) {
        self.copied.send_replace(request);
    }

    /// Returns the marks that have not been written to the ledger yet.
    pub fn unsynced_marks(&self) -> Vec<AcknowledgedEventPosition> {
        self.lock_state().unsynced.values().copied().collect()
    }

    /// The marks of the latest commits. Call this before reading the database that they are compared with.
    pub fn latest_marks(&self) -> Vec<AcknowledgedEventPosition> {
        self.lock_state().latest.iter().copied().collect()
    }

    /// Watches the number of alarms, which is 0 while the gate is open.
    pub fn alarms(&self) -> watch::Receiver<u64> {
        self.alarms.subscribe()
    }

    /// Whether calls are rejected.
    pub fn is_closed(&self) -> bool {
        *self.alarms.borrow() > 0
    }

    /// The time of the latest restore or accepted rewind.
    pub fn restored_at(&self) -> Option<Timestamp> {
        self.lock_state().restored_at
    }

    /// The time of the latest loss for which some action calls are unknown. Work that was pending before that
    /// time may already have been done.
    pub fn unaccounted_until(&self) -> Option<Timestamp> {
        self.lock_state().unaccounted_until
    }

    /// Returns a failure reason recorded with [`Self::set_problem`], if any.
    pub fn problem(&self) -> Option<String> {
        self.lock_state().problems.values().flatten().min().cloned()
    }

    /// The highest [`FENCE`] under which this process may append.
    pub fn fence(&self) -> u64 {
        self.lock_state().fence.unwrap_or(i64::MAX.unsigned_abs())
    }

    pub(crate) fn ensure_open(&self) -> Result<(), StoreError> {
        if self.is_closed() { Err(StoreError::Rewound) } else { Ok(()) }
    }

    pub(crate) fn receipt_time(&self, now: Timestamp) -> Timestamp {
        self.restored_at().map_or(now, |at| at.max(now))
    }

    /// Returns a mark whose sequence number the batch would assign again. Unless the stream counters are
    /// locked, this can also mean that the batch lost a race.
    pub(crate) fn find_reused_mark(&self, sequenced: &SequencedBatch) -> Option<AcknowledgedEventPosition> {
        let memory = self.lock_state();
        sequenced.rows.chunk_by(|a, b| a.receipt.stream == b.receipt.stream).find_map(|run| {
            memory.cached(run[0].receipt.stream).filter(|mark| mark.number >= run[0].receipt.sequence_number)
        })
    }

    /// Closes the gate if a batch reuses a sequence number. The caller MUST have locked the stream counters.
    pub(crate) fn admit(&self, sequenced: &SequencedBatch) -> Result<(), StoreError> {
        if let Some(mark) = self.find_reused_mark(sequenced) {
            self.lock_state().push_latest(mark);
            self.close();
        }
        self.ensure_open()
    }

    /// Remembers one transaction's marks. Call it only after the outermost commit.
    pub(crate) fn acknowledge(&self, marks: impl IntoIterator<Item = AcknowledgedEventPosition>) {
        let mut memory = self.lock_state();
        let mut last = None;
        if memory.fence.is_none() {
            return;
        }
        for mark in marks {
            if memory.advance_mark(mark) {
                last = Some(mark);
            }
        }
        if let Some(mark) = last {
            memory.push_latest(mark);
        }
    }

    /// Remembers an append. A replay counts too: after `OUTCOME_UNKNOWN`, it is the event's only acknowledgement.
    pub(crate) fn acknowledge_report(&self, report: &AppendReport) {
        self.acknowledge_replays(AcknowledgedEventPosition::from_replays(report));
        self.acknowledge(AcknowledgedEventPosition::from_new_events(report));
    }

    fn acknowledge_replays(&self, marks: impl IntoIterator<Item = AcknowledgedEventPosition>) {
        for mark in marks {
            let mut memory = self.lock_state();
            // Old events must not displace the latest commits.
            let is_recent = memory.latest.get(LATEST_MARKS_MAX - 1).is_none_or(|oldest| oldest.at <= mark.at);
            if memory.fence.is_some() && memory.advance_mark(mark) && is_recent {
                memory.push_latest(mark);
            }
        }
    }

    /// Keeps a new connection out of the pool if it leads to a server that has lost data, so that no job is claimed there.
    pub(crate) async fn verify_new_connection(&self, connection: &mut PgConnection) -> sqlx::Result<()> {
        if self.lock_state().fence.is_none() {
            return Ok(());
        }
        let sql = "SELECT pg_postmaster_start_time() || ' ' || oid, pg_is_in_recovery(), to_regclass('log_epochs') IS NULL
             FROM pg_database WHERE datname = current_database()";
        let row = sqlx::raw_sql(sql).fetch_one(&mut *connection).await?;
        let server: String = row.try_get(0)?;
        let is_standby: bool = row.try_get(1)?;
        let lacks_tables: bool = row.try_get(2)?;
        if is_standby {
            // Promoting the standby would make this session writable without a check, so keep it read-only
            // until the pool replaces it.
            return sqlx::raw_sql("SET default_transaction_read_only = on")
                .execute(connection)
                .await
                .map(drop);
        }
        if lacks_tables || self.lock_state().verified_server == server {
            return Ok(());
        }
        let fence =
            sqlx::query_scalar("SELECT epoch FROM change_epochs WHERE kind = $1").bind(FENCE.as_str());
        let fence: Option<i64> = fence.fetch_optional(&mut *connection).await?;
        let lost = marks::find_lost_on_postgres(connection, self.latest_marks()).await?;
        if lost.is_empty() && fence.map_or(0, i64::unsigned_abs) == self.fence() {
            self.lock_state().verified_server = server;
            return Ok(());
        }
        self.close();
        // On an error, the pool would log it and retry immediately. Waiting here instead ends with the pool's
        // own timeout.
        self.alarms().wait_for(|alarms| *alarms == 0).await.ok();
        Err(sqlx::Error::Protocol(StoreError::Rewound.to_string()))
    }

    fn lock_state(&self) -> MutexGuard<'_, AcknowledgedState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AcknowledgedState {
    fn cached(&self, stream: StreamId) -> Option<AcknowledgedEventPosition> {
        self.recent.iter().find_map(|generation| generation.get(&stream)).copied()
    }

    /// Returns false if the stream already has a later mark.
    fn advance_mark(&mut self, mark: AcknowledgedEventPosition) -> bool {
        if self.cached(mark.stream).is_some_and(|known| known.number >= mark.number) {
            return false;
        }
        self.cache(mark);
        if self.unsynced.len() >= UNSYNCED_MAX {
            // The newest marks matter most, because any rewind loses them first.
            self.unsynced.clear();
        }
        self.unsynced.insert(mark.stream, mark);
        true
    }

    fn cache(&mut self, mark: AcknowledgedEventPosition) {
        if self.recent[0].len() >= ContinuityGate::RECENT_MAX {
            self.recent[1] = std::mem::take(&mut self.recent[0]);
        }
        self.recent[0].insert(mark.stream, mark);
    }

    fn push_latest(&mut self, mark: AcknowledgedEventPosition) {
        self.latest.retain(|known| known.stream != mark.stream);
        self.latest.truncate(LATEST_MARKS_MAX - 1);
        self.latest.push_front(mark);
    }
}

#[cfg(test)]
mod tests {
    use bowline_types::{StoreId, TenantId};

    use super::*;

    fn mark(store: u128, number: u64) -> AcknowledgedEventPosition {
        let stream = StreamId::new(TenantId::NIL, StoreId::from_bytes(store.to_be_bytes()));
        AcknowledgedEventPosition { stream, number, at: Timestamp::from_micros(0), receipt_hash: None }
    }

    #[test]
    fn memory_is_bounded_at_a_million_streams_even_if_nothing_is_synced() {
        let gate = ContinuityGate::default();
        gate.arm(0, Vec::new());
        for batch in 0..1_000 {
            gate.acknowledge((0..1_000).map(|store| mark(batch * 1_000 + store, 1)));
        }
        assert_eq!((gate.latest_marks().len(), gate.latest_marks()[0]), (LATEST_MARKS_MAX, mark(999_999, 1)));
        let memory = gate.lock_state();
        let slots: usize = memory.recent.iter().chain([&memory.unsynced]).map(HashMap::capacity).sum();
        assert!(slots * size_of::<(StreamId, AcknowledgedEventPosition)>() < 20 << 20, "{slots}");
    }

    #[test]
    fn stream_position_acknowledged_during_a_sync_stays_unsynced() {
        let gate = ContinuityGate::default();
        gate.arm(0, Vec::new());
        gate.acknowledge([mark(1, 1), mark(2, 1)]);
        let syncing = gate.unsynced_marks();
        gate.acknowledge([mark(1, 3), mark(1, 2)]);
        gate.mark_synced(&syncing);
        assert_eq!(gate.unsynced_marks(), [mark(1, 3)]);
    }

    #[test]
    fn replays_of_old_events_do_not_displace_the_latest_commits() {
        let gate = ContinuityGate::default();
        let at = |micros, mark| AcknowledgedEventPosition { at: Timestamp::from_micros(micros), ..mark };
        gate.arm(0, (0..32).map(|store| at(10, mark(store, 1))).collect());
        let latest = gate.latest_marks();
        gate.acknowledge_replays((100..200).map(|store| at(9, mark(store, 1))));
        assert_eq!((gate.latest_marks(), gate.unsynced_marks().len()), (latest, 100));
        gate.acknowledge_replays([at(11, mark(0, 2))]);
        assert_eq!(gate.latest_marks()[0], at(11, mark(0, 2)));
    }

    #[test]
    fn continuity_gate_reopens_only_for_its_latest_closure() {
        let gate = ContinuityGate::default();
        gate.close();
        gate.close();
        gate.reopen(1);
        assert!(gate.is_closed());
        gate.reopen(2);
        assert!(!gate.is_closed());
    }
}

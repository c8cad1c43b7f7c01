//! Watches a running node's database, and keeps its ledger current.
//!
//! Checking, syncing marks and copying restrictions are separate loops, so that neither a slow database nor a
//! large table delays the others. A failed check never opens the continuity [`ContinuityGate`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_event_log::EventLogHandle;
use bowline_runtime::ShutdownSignal;
use bowline_store::continuity::epochs::{self, ContinuityStatus, EpochCause, EpochStage};
use bowline_store::continuity::{
    self, AcknowledgedEventPosition, ContinuityGate, ContinuityLedger, DatabaseServerState, FENCE, inbox,
    marks,
};
use bowline_store::{EventLogStore, StoreError};
use bowline_subsystem::CarryOverHandler;
use tokio::time::{sleep, timeout};

use super::{DatabaseContinuity, counters, record, recover, tables};
use crate::metrics::REWIND_HALTED;

const INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a check, which would otherwise hang on a connection to a server that has vanished.
const READ_TIME_MAX: Duration = Duration::from_secs(15);
/// The time limit for the final copy of the restrictions at shutdown.
const LAST_COPY_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct ContinuityMonitor {
    continuity: DatabaseContinuity,
    line: EventLogHandle,
    carriers: Vec<Arc<dyn CarryOverHandler>>,
    restart: ShutdownSignal,
    /// Set once a loss is confirmed. From then on, only a restart opens the gate.
    is_halted: bool,
    /// Whether this node's ledger has been copied to the inbox.
    has_published: bool,
}

/// Copies restriction tables to the ledger when their change counter changes.
struct CarryOverTableCopier {
    store: Arc<dyn EventLogStore>,
    ledger: ContinuityLedger,
    copied: BTreeMap<&'static str, u64>,
}

impl ContinuityMonitor {
    pub(super) fn new(
        continuity: DatabaseContinuity,
        line: EventLogHandle,
        carriers: Vec<Arc<dyn CarryOverHandler>>,
        restart: ShutdownSignal,
    ) -> Self {
        let mut watch = Self { continuity, line, carriers, restart, is_halted: false, has_published: false };
        if watch.line.store.engine().continuity().is_closed() {
            watch.halt();
        }
        watch
    }

    /// Writes the remaining marks to the ledger. Await it after the event log has stopped.
    pub(crate) fn final_sync(&self) -> impl Future<Output = ()> + use<> {
        let ledger = self.continuity.ledger.clone();
        let engine = self.line.store.engine();
        async move {
            record_task_result(engine.continuity(), "marks", sync_marks(&ledger, engine.continuity()).await)
        }
    }

    pub(crate) async fn run(mut self, shutdown: ShutdownSignal) -> Result<(), StoreError> {
        let ledger = self.continuity.ledger.clone();
        let engine = self.line.store.engine();
        let gate = engine.continuity();
        let mut copier = CarryOverTableCopier {
            store: Arc::clone(&self.line.store),
            ledger: ledger.clone(),
            copied: BTreeMap::new(),
        };
        let syncing = async {
            loop {
                sleep(INTERVAL).await;
                record_task_result(gate, "marks", sync_marks(&ledger, gate).await);
            }
        };
        tokio::select! {
            () = shutdown.begun() => {}
            () = Box::pin(self.run_check_loop(gate)) => {}
            () = Box::pin(copier.run_copy_loop(gate)) => {}
            () = syncing => {}
        }
        if self.record_change_counters() {
            record_task_result(gate, "checks", self.continuity.save_baseline().await);
        }
        if let Ok(copied) = timeout(LAST_COPY_TIME_MAX, Box::pin(copier.copy_changed())).await {
            record_task_result(gate, "restrictions", copied);
        }
        Ok(())
    }

    async fn run_check_loop(&mut self, gate: &ContinuityGate) {
        let mut alarms = gate.alarms();
        let mut fence = self.line.store.changes().watch_kind(FENCE);
        loop {
            tokio::select! {
                () = sleep(INTERVAL) => {}
                _ = alarms.changed(), if !self.is_halted => {}
                _ = fence.changed() => {}
            }
            let seen = *alarms.borrow_and_update();
            if !self.restart.has_begun() {
                let saved = if self.record_change_counters() {
                    self.continuity.save_baseline().await
                } else {
                    Ok(())
                };
                record_task_result(gate, "checks", Box::pin(self.check(gate, seen)).await.and(saved));
            }
        }
    }

    /// Records the current change counters, and returns whether any has increased.
    ///
    /// Once any node has halted, the counters belong to a history that may be discarded. Recording one would
    /// make the recovered data look like a loss.
    fn record_change_counters(&mut self) -> bool {
        let changes = self.line.store.changes();
        let observed: Vec<_> =
            counters().filter(|kind| *kind != FENCE).map(|kind| (kind, changes.epoch(kind))).collect();
        // A fence change is received before the counter changes that accompany it, so the fence is read after
        // the counters.
        let engine = self.line.store.engine();
        if engine.continuity().is_closed() || changes.epoch(FENCE) > engine.continuity().fence() {
            return false;
        }
        let mut has_increased = false;
        for (kind, counter) in observed {
            let known = self.continuity.baseline.counters.entry(kind.as_str().to_owned()).or_default();
            has_increased |= counter > *known;
            *known = counter.max(*known);
        }
        has_increased
    }

    async fn check(&mut self, gate: &ContinuityGate, alarms: u64) -> Result<(), StoreError> {
        let store =
            if alarms > 0 { self.line.store.engine().bypassing_gate() } else { Arc::clone(&self.line.store) };
        let read = async {
            let server = continuity::server_state(&store.engine()).await?;
            let lost = marks::find_lost(store.as_ref(), gate.latest_marks()).await?;
            Ok::<_, StoreError>((server, lost, epochs::status(store.as_ref()).await?))
        };
        let timed_out = |_| StoreError::Unavailable("the check timed out".to_owned());
        let (server, lost, status) = timeout(READ_TIME_MAX, read).await.map_err(timed_out)??;
        let latest = status.epochs.last();
        let is_reloaded = latest.is_some_and(|epoch| server.identity.is_reload_of(&epoch.server));
        let is_known = latest.map(|epoch| epoch.id) == self.continuity.baseline.epoch;
        let has_loss = !lost.is_empty() || self.continuity.baseline.is_ahead_of(&status);
        if server.is_standby {
            if !self.is_halted {
                gate.reopen(alarms);
            }
        } else if server.is_loading && (is_reloaded || latest.is_none()) {
            self.halt();
        } else if is_reloaded
            || (!is_known && !status.is_halted() && self.continuity.has_missed_loss(&status).await?)
        {
            self.request_restart(gate);
        } else if has_loss || status.is_halted() {
            self.halt();
            self.continuity.baseline.is_halted |= has_loss;
            let saved =
                self.continuity.save_baseline().await.and(sync_marks(&self.continuity.ledger, gate).await);
            return self.publish(&status, &server, has_loss.then_some(lost)).await.and(saved);
        } else if self.is_halted || status.counter(FENCE) != gate.fence() {
            self.request_restart(gate);
        } else {
            gate.reopen(alarms);
            gate.record_acceptance(&status);
            if !is_known || latest.is_some_and(|epoch| server.identity.is_promotion_of(&epoch.server)) {
                Box::pin(self.record_promotion(&server)).await?;
            }
        }
        Ok(())
    }

    fn halt(&mut self) {
        if !std::mem::replace(&mut self.is_halted, true) {
            self.line.store.engine().continuity().close();
            metrics::gauge!(REWIND_HALTED).set(1.0);
            tracing::error!(
                component = "node",
                "The database has lost acknowledged data; the node has halted. See `bowline rewind status`"
            );
        }
    }

    fn request_restart(&self, gate: &ContinuityGate) {
        gate.close();
        tracing::warn!(component = "node", "The database's history has changed; the node restarts");
        self.restart.begin();
    }

    /// Halts all other nodes, and copies this node's ledger to the inbox. `lost` is `None` if only another
    /// node has detected a loss.
    async fn publish(
        &mut self,
        status: &ContinuityStatus,
        server: &DatabaseServerState,
        lost: Option<Vec<AcknowledgedEventPosition>>,
    ) -> Result<(), StoreError> {
        if self.has_published && status.is_halted() {
            return Ok(());
        }
        let store = self.line.store.engine().bypassing_gate();
        let engine = store.engine();
        let is_ahead = lost.is_some();
        let mut after = String::new();
        if !status.is_halted() {
            epochs::begin(
                &engine,
                &status.next_epoch(
                    EpochCause::Rewind,
                    EpochStage::Halted,
                    &server.identity,
                    self.line.clock.now(),
                ),
            )
            .await?;
        }
        let mut page = lost;
        while let Some(lost) = page {
            inbox::merge(
                &engine,
                marks::KIND,
                lost.iter().map(AcknowledgedEventPosition::to_entry).collect(),
            )
            .await?;
            page = self.continuity.lost_marks(store.as_ref(), &mut after).await?;
        }
        self.continuity.publish_restrictions(&engine, status, is_ahead).await?;
        self.has_published = true;
        Ok(())
    }

    /// Records a standby promotion. No data is known to be lost, so requests are served in the meantime.
    async fn record_promotion(&mut self, server: &DatabaseServerState) -> Result<(), StoreError> {
        let engine = self.line.store.engine();
        let _lock = continuity::lock_epochs(&engine).await?;
        let status = epochs::status(self.line.store.as_ref()).await?;
        let is_due = status.epochs.last().is_some_and(|epoch| server.identity.is_promotion_of(&epoch.server));
        if is_due && status.counter(FENCE) == engine.continuity().fence() {
            epochs::begin(
                &engine,
                &status.next_epoch(
                    EpochCause::Promotion,
                    EpochStage::Pending,
                    &server.identity,
                    self.line.clock.now(),
                ),
            )
            .await?;
        }
        self.continuity.publish_restrictions(&engine, &status, false).await?;
        let status = Box::pin(record::complete_epoch(&self.line, &self.carriers)).await?;
        Box::pin(recover(&self.carriers)).await?;
        self.continuity.adopt_baseline(&status).await
    }
}

impl CarryOverTableCopier {
    async fn run_copy_loop(&mut self, gate: &ContinuityGate) {
        let mut changes = self.store.changes().watch();
        let mut requests = gate.copy_requests();
        loop {
            let started = Instant::now();
            let request = *requests.borrow_and_update();
            let copied = self.copy_changed().await;
            gate.set_copied(request);
            // A copy reads whole tables, so copying takes at most a tenth of the time unless a response is
            // waiting for it.
            let backoff = if copied.is_ok() {
                (started.elapsed() * 9).clamp(INTERVAL / 10, INTERVAL * 60)
            } else {
                INTERVAL
            };
            record_task_result(gate, "restrictions", copied);
            let next = async {
                sleep(backoff).await;
                timeout(INTERVAL, changes.changed()).await.ok();
            };
            tokio::select! {
                () = next => {}
                _ = requests.changed() => {}
            }
        }
    }

    async fn copy_changed(&mut self) -> Result<(), StoreError> {
        let mut result = Ok(());
        for table in tables() {
            let counter = self.store.changes().epoch(table.change_kind);
            if self.copied.get(table.kind) != Some(&counter) {
                let copied = self.ledger.copy_table(self.store.as_ref(), table).await;
                if copied.is_ok() {
                    self.copied.insert(table.kind, counter);
                }
                result = result.and(copied);
            }
        }
        result
    }
}

async fn sync_marks(ledger: &ContinuityLedger, gate: &ContinuityGate) -> Result<(), StoreError> {
    let unsynced = gate.unsynced_marks();
    if !unsynced.is_empty() {
        ledger.merge(marks::KIND, unsynced.iter().map(AcknowledgedEventPosition::to_entry).collect()).await?;
        gate.mark_synced(&unsynced);
    }
    Ok(())
}

/// Records a loop's error for `doctor`. Database outages are left out because the store reports them.
fn record_task_result(gate: &ContinuityGate, task: &'static str, result: Result<(), StoreError>) {
    let is_outage =
        |error: &StoreError| task != "marks" && error.retryable() && !matches!(error, StoreError::Full(_));
    let problem = result.err().filter(|error| !is_outage(error)).map(|error| error.to_string());
    if gate.set_problem(task, problem.clone()) {
        tracing::warn!(component = "node", task, problem, "Rewind detection is impaired; retrying");
    }
}

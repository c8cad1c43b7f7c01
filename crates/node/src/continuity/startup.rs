//! Compares the ledger with the database at startup, and begins an epoch if data is missing.
//!
//! The first step runs before the node loads its keys, and the second after its subsystems are built. Each is
//! idempotent and holds the database lock, so nodes can start concurrently, and any of them can complete the
//! work of one that crashed.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bowline_causation::restores;
use bowline_event_log::EventLogHandle;
use bowline_runtime::{Clock, ShutdownSignal};
use bowline_store::continuity::epochs::{self, ContinuityStatus, EpochCause, EpochStage};
use bowline_store::continuity::{
    self, AcknowledgedEventPosition, ContinuityEntry, ContinuityEpoch, ContinuityGate, ContinuityLedger,
    DatabaseServerState, FENCE, inbox, late_losses, marks,
};
use bowline_store::{EventLogStore, StoreError};
use bowline_subsystem::CarryOverHandler;
use uuid::Uuid;

use super::keys::KeyCarryOver;
use super::{
    BASELINE_KIND, ContinuityMonitor, DatabaseBaseline, DatabaseContinuity, RESTORE_MARKER_KIND,
    StoreTakeoverReasons, apply_inbox, record, recover,
};
use crate::{DataFolderError, Error};

const LOADING_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The state between the two startup steps.
#[derive(Debug)]
pub(crate) struct ContinuityStartup {
    continuity: DatabaseContinuity,
    status: ContinuityStatus,
    is_standby: bool,
    /// Whether the second step has anything to record or apply.
    has_work: bool,
}

impl DatabaseContinuity {
    /// Opens the ledger without changing anything. Returns a [`StoreTakeoverReasons`] if the node's keys must be
    /// checked before the first step.
    pub(crate) async fn open(
        data: &Path,
        store: Arc<dyn EventLogStore>,
        clock: Arc<dyn Clock>,
    ) -> Result<(Self, Option<StoreTakeoverReasons>), Error> {
        let (ledger, memory) = open_ledger(&data.join(super::FOLDER)).await?;
        let continuity = Self { store, clock, ledger, baseline: memory };
        let (status, server) = continuity.wait_until_loaded().await?;
        let arrival = continuity.detect_first_start(&status, &server).await?;
        Ok((continuity, arrival))
    }

    /// Runs the first startup step, which includes the carry-over of keys.
    pub(crate) async fn start(
        mut self,
        data: &Path,
        arrival: Option<StoreTakeoverReasons>,
    ) -> Result<ContinuityStartup, Error> {
        if arrival.is_some_and(|arrival| arrival.is_restored && arrival.is_later_installation) {
            self = self.set_aside_continuity_folder(data).await?;
        }
        let (mut status, server) = self.wait_until_loaded().await?;
        let has_work = !server.is_standby && !self.is_unchanged(&status, &server).await?;
        if has_work {
            let _lock = continuity::lock_epochs(&self.store.engine()).await?;
            status = Box::pin(self.reconcile(&server)).await?;
        }
        Ok(ContinuityStartup { continuity: self, status, is_standby: server.is_standby, has_work })
    }

    /// Moves the continuity folder aside. It holds another installation's checkpoint log, which would
    /// otherwise replace the restored one.
    async fn set_aside_continuity_folder(self, data: &Path) -> Result<Self, DataFolderError> {
        let Self { store, clock, ledger, .. } = self;
        drop(ledger);
        let folder = data.join(super::FOLDER);
        crate::data::set_aside(&folder, clock.now())?;
        let (ledger, memory) = open_ledger(&folder).await?;
        Ok(Self { store, clock, ledger, baseline: memory })
    }

    async fn wait_until_loaded(&self) -> Result<(ContinuityStatus, DatabaseServerState), StoreError> {
        loop {
            let server = continuity::server_state(&self.store.engine()).await?;
            let status = epochs::status(self.store.as_ref()).await?;
            if !server.is_loading
                || status.epochs.last().is_some_and(|epoch| !server.identity.is_reload_of(&epoch.server))
            {
                return Ok((status, server));
            }
            tracing::warn!(component = "node", "A dump is being loaded or was loaded only in part; waiting");
            tokio::time::sleep(LOADING_POLL_INTERVAL).await;
        }
    }

    async fn is_unchanged(
        &self,
        status: &ContinuityStatus,
        server: &DatabaseServerState,
    ) -> Result<bool, StoreError> {
        let is_same = |epoch: &ContinuityEpoch| {
            epoch.stage == EpochStage::Recorded
                && !server.identity.is_reload_of(&epoch.server)
                && !server.identity.is_promotion_of(&epoch.server)
                && self.baseline.epoch.is_none_or(|known| known == epoch.id)
        };
        Ok(status.epochs.last().is_some_and(is_same)
            && !self.baseline.is_ahead_of(status)
            && inbox::kinds(&self.store.engine()).await?.is_empty()
            && self.lost_marks(self.store.as_ref(), &mut String::new()).await?.is_none())
    }

    /// Copies this node's ledger to the inbox, and begins an epoch if one is needed. The caller holds the
    /// lock.
    async fn reconcile(&self, server: &DatabaseServerState) -> Result<ContinuityStatus, StoreError> {
        let engine = self.store.engine();
        let status = epochs::status(self.store.as_ref()).await?;
        let latest = status.epochs.last();
        let is_restored = inbox::page(&engine, RESTORE_MARKER_KIND, &mut String::new()).await?.is_some();
        let is_noted_reload = inbox::page(&engine, inbox::RELOADED, &mut String::new()).await?.is_some();
        let is_reloaded =
            is_noted_reload || latest.is_some_and(|epoch| server.identity.is_reload_of(&epoch.server));
        let is_open =
            latest.is_some_and(|epoch| epoch.cause.is_loss() && epoch.stage != EpochStage::Recorded);
        let is_settled = !(is_restored || is_reloaded || is_open);
        let is_late = is_settled && self.has_missed_loss(&status).await?;
        if is_settled && inbox::page(&engine, marks::KIND, &mut String::new()).await?.is_some() {
            // These marks were left by a crash or a slow node, and would distort the next record.
            inbox::clear(&engine, marks::KIND).await?;
        }
        let has_loss =
            self.publish_lost_marks(is_late).await? || (!is_late && self.baseline.is_ahead_of(&status));
        self.publish_restrictions(&engine, &status, has_loss || is_restored).await?;
        let next = match latest {
            _ if is_restored => Some((EpochCause::Restore, EpochStage::Pending)),
            _ if is_reloaded => Some((EpochCause::Reload, EpochStage::Pending)),
            _ if is_open => None,
            _ if has_loss && self.baseline.is_halted && !is_late => {
                Some((EpochCause::Rewind, EpochStage::Halted))
            }
            _ if has_loss => Some((EpochCause::Rewind, EpochStage::Pending)),
            None => Some((EpochCause::Created, EpochStage::Recorded)),
            Some(epoch) => server
                .identity
                .is_promotion_of(&epoch.server)
                .then_some((EpochCause::Promotion, EpochStage::Pending)),
        };
        if let Some((cause, stage)) = next {
            epochs::begin(&engine, &status.next_epoch(cause, stage, &server.identity, self.clock.now()))
                .await?;
        }
        if is_restored {
            inbox::clear(&engine, RESTORE_MARKER_KIND).await?;
        }
        if is_noted_reload {
            inbox::clear(&engine, inbox::RELOADED).await?;
        }
        apply_inbox(&engine, &KeyCarryOver(Arc::clone(&self.store))).await?;
        epochs::status(self.store.as_ref()).await
    }

    /// Copies the ledger's lost marks to the inbox, and returns whether there were any.
    ///
    /// A node that was down while a loss was recorded (`is_late`) omits the marks that a restore record
    /// supersedes, and adds their streams to that loss.
    async fn publish_lost_marks(&self, is_late: bool) -> Result<bool, StoreError> {
        let store = self.store.as_ref();
        let mut after = String::new();
        let mut has_any = false;
        let mut uncounted: BTreeMap<Uuid, BTreeSet<String>> = BTreeMap::new();
        while let Some(mut lost) = self.lost_marks(store, &mut after).await? {
            let mut tenants: Vec<_> =
                if is_late { lost.iter().map(|mark| mark.stream.tenant_id).collect() } else { Vec::new() };
            tenants.dedup();
            for tenant_id in tenants {
                let omit_superseded = |record: &restores::RestoreRecord| {
                    let is_superseded = |mark: &mut AcknowledgedEventPosition| {
                        mark.stream.tenant_id == tenant_id
                            && record.supersedes(mark.stream.store_id, mark.number, mark.at)
                    };
                    for AcknowledgedEventPosition { stream, .. } in lost.extract_if(.., is_superseded) {
                        if record.survivor(stream.store_id).is_some_and(|known| known.lost_through.is_none())
                        {
                            uncounted.entry(record.epoch).or_default().insert(stream.to_string());
                        }
                    }
                    false
                };
                restores::find(store, tenant_id, omit_superseded).await?;
            }
            has_any |= !lost.is_empty();
            inbox::merge(
                &store.engine(),
                marks::KIND,
                lost.iter().map(AcknowledgedEventPosition::to_entry).collect(),
            )
            .await?;
        }
        for (epoch, streams) in uncounted {
            late_losses::add(&store.engine(), epoch, streams).await?;
        }
        Ok(has_any)
    }

    async fn forget_lost_marks(&self) -> Result<(), StoreError> {
        let mut after = String::new();
        while let Some(lost) = self.lost_marks(self.store.as_ref(), &mut after).await? {
            self.ledger.remove(marks::KIND, lost.iter().map(|mark| mark.to_entry().key).collect()).await?;
        }
        Ok(())
    }
}

impl ContinuityStartup {
    /// Whether the database is a read-only standby.
    pub(crate) fn is_standby(&self) -> bool {
        self.is_standby
    }

    /// Returns the latest loss, ignoring halted epochs because their data may still be recovered.
    #[cfg(feature = "chain")]
    pub(crate) fn accepted_loss(&self) -> Option<&ContinuityEpoch> {
        self.status.epochs.iter().rfind(|epoch| epoch.cause.is_loss() && epoch.stage != EpochStage::Halted)
    }

    /// Runs the second startup step. The event log's tasks MUST be running, and no other task or request may
    /// be.
    pub(crate) async fn finish(
        self,
        line: EventLogHandle,
        carriers: Vec<Arc<dyn CarryOverHandler>>,
        restart: ShutdownSignal,
    ) -> Result<ContinuityMonitor, StoreError> {
        let Self { mut continuity, mut status, is_standby, has_work } = self;
        let engine = line.store.engine();
        let fence = status.counter(FENCE);
        let gate = engine.continuity();
        let is_unrecorded = status.last_loss().is_some_and(|epoch| epoch.stage != EpochStage::Recorded);
        let mut is_halted =
            status.is_halted() || (is_standby && (is_unrecorded || continuity.baseline.is_halted));
        if has_work && !is_halted {
            continuity.forget_lost_marks().await?;
        }
        let newest = continuity.ledger.newest(marks::KIND, ContinuityGate::RECENT_MAX).await?;
        gate.arm(fence, newest.iter().rev().map(ContinuityEntry::parse).collect::<Result<_, _>>()?);
        if has_work && !is_halted {
            let _lock = continuity::lock_epochs(&engine).await?;
            match Box::pin(record::complete_epoch(&line, &carriers)).await {
                Err(StoreError::Rewound) => is_halted = true,
                completed => status = completed?,
            }
        }
        gate.record_losses(&status);
        if !is_halted && !is_standby {
            match Box::pin(recover(&carriers)).await {
                Err(StoreError::Rewound) => is_halted = true,
                recovered => recovered?,
            }
        }
        if is_halted {
            gate.close();
        } else if !is_standby
            && (has_work || continuity.baseline.epoch.is_none() || continuity.baseline.is_halted)
        {
            continuity.adopt_baseline(&status).await?;
        }
        Ok(ContinuityMonitor::new(continuity, line, carriers, restart))
    }
}

async fn open_ledger(folder: &Path) -> Result<(ContinuityLedger, DatabaseBaseline), DataFolderError> {
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
    created.map_err(|cause| DataFolderError::Io { path: folder.to_owned(), cause })?;
    let opened = async {
        let ledger = ContinuityLedger::open(&folder.join(super::LEDGER_FILE))?;
        let memory = ledger
            .get(BASELINE_KIND, BASELINE_KIND.to_owned())
            .await?
            .as_ref()
            .map(ContinuityEntry::parse)
            .transpose()?;
        Ok((ledger, memory.unwrap_or_default()))
    };
    opened.await.map_err(|error| {
        let cause = match error {
            StoreError::Full(_) => std::io::ErrorKind::StorageFull.into(),
            other => std::io::Error::other(format!(
                "{other}; to start without what this node remembers of its database, move this folder away"
            )),
        };
        DataFolderError::Io { path: folder.to_owned(), cause }
    })
}

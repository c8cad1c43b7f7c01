//! Scheduled backups: the node that holds a lease creates one whenever the newest is too old, and then prunes its earlier ones.
//!
//! The destination is the only state, so restarts and takeovers neither skip a backup nor add one. Nothing is pruned unless a new
//! backup is complete.

use std::sync::Arc;
use std::time::Duration;

use bowline_gateway::BackupService as _;
use bowline_projection::{LeaderElection, LeaderTask};
use bowline_runtime::{Backoff, ShutdownSignal, TaskError, async_trait};
use bowline_store::continuity::epochs;
use bowline_store::{Lease, StoreError};
use metrics::gauge;
use uuid::Uuid;

use super::{BackgroundBackups, BackupError, BackupPruneScope, BackupStorageLocation, newest, prune};
use crate::config::Config;
use crate::metrics::BACKUP_OVERDUE;

const LEASE_TTL: Duration = Duration::from_secs(30);
const CHECK_PERIOD: Duration = Duration::from_secs(60);
const WORK_POLL_PERIOD: Duration = Duration::from_millis(250);
/// Each attempt pauses the agents, so a lasting fault is retried rarely.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(1_800));
const HOUR_MICROS: u64 = 3_600_000_000;

/// The schedule of one node.
#[derive(Debug)]
pub(crate) struct BackupSchedule {
    backups: BackgroundBackups,
    line: bowline_event_log::EventLogHandle,
    interval_hours: u32,
    keep: usize,
}

impl BackupSchedule {
    /// Creates the schedule, or returns `None` if the settings do not enable scheduled backups.
    pub(crate) fn new(
        config: &Config,
        backups: Option<BackgroundBackups>,
        line: &bowline_event_log::EventLogHandle,
    ) -> Option<Self> {
        if config.backup.interval_hours == 0 {
            return None;
        }
        let backups = backups?.scheduled();
        Some(Self {
            backups,
            line: line.clone(),
            interval_hours: config.backup.interval_hours,
            keep: config.backup.keep,
        })
    }

    pub(crate) async fn run(mut self, shutdown: ShutdownSignal) -> Result<(), TaskError> {
        let store = Arc::clone(&self.line.store);
        let clock = Arc::clone(&self.line.clock);
        LeaderElection::new(store, clock, "backup/schedule", Uuid::new_v4(), LEASE_TTL)
            .run(&mut self, &shutdown)
            .await;
        Ok(())
    }

    /// Creates a backup if one is due. Returns whether the destination is up to date afterwards.
    async fn activate(&self) -> Result<bool, BackupError> {
        let destination = self.backups.destination()?;
        if self.is_current(&destination).await? {
            return Ok(true);
        }
        gauge!(BACKUP_OVERDUE).set(1.0);
        if self.backups.begin(None).is_err() {
            return Ok(false);
        }
        // The backup's thread logs its own failure.
        while self.backups.current_operation().is_some_and(|work| work.ended_at.is_none()) {
            tokio::time::sleep(WORK_POLL_PERIOD).await;
        }
        let is_done = self.backups.current_operation().is_some_and(|work| work.state == "done");
        if is_done && self.keep > 0 {
            let scope = BackupPruneScope::Scheduled(self.installation().await?);
            prune(&destination, self.keep, scope, self.line.clock.now()).await?;
        }
        Ok(is_done)
    }

    async fn installation(&self) -> Result<Option<Uuid>, StoreError> {
        Ok(epochs::status(self.line.store.as_ref()).await?.epochs.first().map(|epoch| epoch.id))
    }

    async fn is_current(&self, destination: &BackupStorageLocation) -> Result<bool, BackupError> {
        let Some(manifest) = newest(destination).await? else { return Ok(false) };
        let age_micros =
            u64::try_from(self.line.clock.now().micros() - manifest.created_at.micros()).unwrap_or_default();
        Ok(age_micros / HOUR_MICROS < u64::from(self.interval_hours))
    }
}

#[async_trait]
impl LeaderTask for BackupSchedule {
    async fn lead(&mut self, _lease: &Lease) {
        let mut backoff = BACKOFF;
        loop {
            let is_current = self.activate().await.unwrap_or_else(|error| {
                tracing::error!(component = "backup", %error, "The destination of scheduled backups cannot be used");
                false
            });
            gauge!(BACKUP_OVERDUE).set(f64::from(u8::from(!is_current)));
            if is_current {
                backoff.reset();
            }
            tokio::time::sleep(if is_current { CHECK_PERIOD } else { backoff.next_delay() }).await;
        }
    }

    async fn on_standby(&mut self) {
        gauge!(BACKUP_OVERDUE).set(0.0);
    }

    fn on_lease_error(&mut self, error: &StoreError) {
        if !error.is_known_outage() {
            tracing::warn!(component = "backup", %error, "The lease of scheduled backups cannot be acquired");
        }
    }
}

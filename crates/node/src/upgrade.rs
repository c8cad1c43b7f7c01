//! Opens a node's store, and raises its storage level if it is below this binary's.
//!
//! Only a restore undoes that, so nothing is changed while a node of a lower level runs, or before a backup
//! exists. A rollout that has reached this binary by mistake can therefore still return to the previous one.

use std::sync::{Arc, Once};

use bowline_runtime::{Clock as _, STORAGE_LEVEL, SystemClock};
use bowline_store::storage_level::{self, UpgradeLock};
use bowline_store::{AppliedMigration, EventLogStore, StoreError};

use crate::backup::{self, finish_interrupted_restores};
use crate::store::{MigrationScope, open_with_scope, retry_until_available};
use crate::{
    BackupDestinationOptions, BackupError, BackupId, BackupSource, BackupStorageLocation, Config,
    CreateBackupOptions, DataFolder, StoreOpenError, SubsystemFileSource, open_store, subsystem_list,
};

/// Receives what the operator must be told about an upgrade.
pub type UpgradeNoticeCallback<'a> = &'a (dyn Fn(&str) + Sync);

/// Like [`open_store`], but also raises the storage level if `migrate` is set. `data` is the data folder, if the
/// caller has locked it; an upgrade otherwise locks it.
///
/// # Errors
/// As [`open_store`]; or a node of a lower level is running, or the backup failed.
pub async fn open_and_upgrade_store(
    config: &Config,
    data: Option<&DataFolder>,
    migrate: bool,
    notify: UpgradeNoticeCallback<'_>,
) -> Result<(Arc<dyn EventLogStore>, Vec<AppliedMigration>), StoreOpenError> {
    match open_store(&config.store, DataFolder::database_in(&config.data), migrate).await {
        Err(StoreOpenError { cause: StoreError::NeedsMigration { found, .. }, .. }) if migrate => {
            Box::pin(Upgrade { config, level: storage_level::of_schema(found), notify }.run(data)).await
        }
        opened => opened,
    }
}

struct Upgrade<'a> {
    config: &'a Config,
    /// The level that the store has.
    level: u32,
    notify: UpgradeNoticeCallback<'a>,
}

impl Upgrade<'_> {
    async fn run(
        &self,
        data: Option<&DataFolder>,
    ) -> Result<(Arc<dyn EventLogStore>, Vec<AppliedMigration>), StoreOpenError> {
        let store = &self.config.store;
        let database = DataFolder::database_in(&self.config.data);
        #[cfg(feature = "agents")]
        bowline_coordinator::require_stopped_predecessors(&self.config.cluster, &self.config.data)
            .await
            .map_err(|error| self.refusal(&error, "stop every member, then start each with this release"))?;
        let _lock = match &store.url {
            None => None,
            Some(url) => {
                // Nodes that are replaced together stop at different times, so the older ones are awaited.
                let notice = Once::new();
                let acquire = || async {
                    Box::pin(UpgradeLock::acquire(url.reveal())).await.map_err(|cause| {
                        notice.call_once(|| (self.notify)(&format!("The upgrade is waiting: {cause}")));
                        StoreOpenError {
                            remedy: Some("stop every node, then start each with this release".to_owned()),
                            ..StoreOpenError::new(store, cause)
                        }
                    })
                };
                let Some(lock) = retry_until_available(store, acquire).await? else {
                    return open_store(store, database, true).await;
                };
                Some(lock)
            }
        };
        let backup = self.back_up_unless_declared(data).await?;
        let opened = open_with_scope(store, database, MigrationScope::AnyLevel).await;
        // On PostgreSQL, a failed migration changes nothing, and a node that is restarted repeatedly would
        // fill the destination with equal backups.
        if let (Err(error), Some((destination, id)), Some(_)) = (&opened, &backup, &store.url)
            && !error.cause.retryable()
            && backup::remove(destination, id).await.is_ok()
        {
            (self.notify)(&format!(
                "The migration failed and changed nothing, so the backup {id} was deleted"
            ));
        }
        opened
    }

    async fn back_up_unless_declared(
        &self,
        data: Option<&DataFolder>,
    ) -> Result<Option<(BackupStorageLocation, BackupId)>, StoreOpenError> {
        let raising = format!("Raising the storage level from {} to {STORAGE_LEVEL}", self.level);
        let folder = std::path::absolute(&self.config.data).unwrap_or_else(|_| self.config.data.clone());
        let restore = format!("bowline backup restore --replace --no-migrate --data {}", folder.display());
        if self.config.backup.taken_for_level == STORAGE_LEVEL {
            (self.notify)(&format!(
                "{raising} without a new backup. To return to the previous release, stop all nodes, restore your own \
                 backup with this binary and the node's settings, and start the previous binary: \
                 `{restore} --destination DESTINATION ID`"
            ));
            return Ok(None);
        }
        let options = self.config.backup.destination().unwrap_or_else(|| BackupDestinationOptions {
            location: folder.join(DataFolder::UPGRADE_BACKUPS_FOLDER).display().to_string(),
            ..BackupDestinationOptions::default()
        });
        let location = &options.location;
        (self.notify)(&format!("Writing a backup to {location} before the upgrade"));
        let (destination, id) = Box::pin(self.back_up(data, &options)).await.map_err(|error| {
            let remedy = format!(
                "fix that, or set backup.destination; if you already have a backup, set BOWLINE_BACKUP_TAKEN_FOR_LEVEL={STORAGE_LEVEL}"
            );
            self.refusal(&format!("its backup failed: {error}"), &remedy)
        })?;
        (self.notify)(&format!(
            "{raising}. Erasure does not change the backup {id}, so delete it when you no longer need it. To return to the \
             previous release, stop all nodes, run this with this binary and the node's settings, and start the previous \
             binary: `{restore} --destination {location} {id}`"
        ));
        Ok(Some((destination, id)))
    }

    async fn back_up(
        &self,
        data: Option<&DataFolder>,
        options: &BackupDestinationOptions,
    ) -> Result<(BackupStorageLocation, BackupId), BackupError> {
        let config = self.config;
        let locked;
        let data = match data {
            Some(data) => data,
            None => {
                locked = DataFolder::open(&config.data)?;
                &locked
            }
        };
        // The subsystems' files must belong to the store that is backed up.
        finish_interrupted_restores::<BackupError>(data, config.store.url.as_ref()).await?;
        let recipients = config.backup.recipients.clone();
        let parts = Arc::new(subsystem_list::configured_subsystems(config));
        let backup = CreateBackupOptions {
            source: match &config.store.url {
                Some(url) => BackupSource::Postgres(url.clone()),
                None => BackupSource::Sqlite(data.database()),
            },
            data: config.data.clone(),
            has_clear_keys: false,
            is_scheduled: false,
            files: Some(SubsystemFileSource::Own { parts, data: config.data.clone() }),
            recipients,
            now: SystemClock.now(),
        };
        let destination = BackupStorageLocation::open(options)?;
        let manifest = Box::pin(backup::create_backup(&destination, &backup, &mut |_, _| {})).await?;
        if let Some(incomplete) = manifest.parts.iter().find(|part| part.absent.is_some()) {
            (self.notify)(&format!("The files of `{}` are {}", incomplete.part, incomplete.description()));
        }
        Ok((destination, manifest.id))
    }

    fn refusal(&self, problem: &dyn std::fmt::Display, remedy: &str) -> StoreOpenError {
        let cause = StoreError::Unfit(format!(
            "it has storage level {}, and was not raised to {STORAGE_LEVEL}, because {problem}",
            self.level
        ));
        StoreOpenError { remedy: Some(remedy.to_owned()), ..StoreOpenError::new(&self.config.store, cause) }
    }
}

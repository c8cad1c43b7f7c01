//! The store's file, as used by its single writer. A group of changes is one transaction with one `fsync`.
//!
//! Changes that can safely be repeated after a crash are deferred to the next group. When the store is idle,
//! a second `fsync` saves the allocator's state, so that startup after a crash does not have to read the
//! whole file. After a failed write, the file is reopened, and its commit number shows whether the group was
//! written. After a failed sync, the file stays closed. How long a failed group is retried is up to the
//! caller.

use std::collections::HashSet;
use std::fs;
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};
use std::time::{Duration, Instant};

use bowline_cluster::Cluster;
use bowline_runtime::Clock;
use bowline_types::{AgentId, TenantId};
use hdrhistogram::Histogram;
use redb::{Database, DatabaseError, ReadTransaction, ReadableDatabase, ReadableTableMetadata};

use super::encoding::RecordDecodeError;
use super::indexes::{EncodedChange, StoreIndexes};
use super::job::StoreWriteJob;
use super::quarantine::stop_owners;
use super::records::{
    AgentStoreMetrics, LoadedAgentRecords, ReplicaView, StoreFault, StoreSettings, StoreWriteOutcome,
};
use super::tables::{self, AgentStoreTables, StartupDamage};
use crate::model::MessageId;

/// The longest write that the histogram resolves, in microseconds.
const COMMIT_MICROS_MAX: u64 = 600_000_000;

/// Opens a database. Tests replace it to simulate a full disk.
pub(super) type DatabaseOpener = Box<dyn Fn(&Path) -> Result<Database, DatabaseError> + Send>;

/// The state that the writer shares with readers.
pub(super) struct StoreFile {
    pub(super) path: PathBuf,
    /// `None` after closing, and while the file cannot be reopened. The writer also takes the read lock; only
    /// opening and closing take the write lock.
    pub(super) database: RwLock<Option<Database>>,
    /// The reason that writes are failing, if they are.
    write_failure: Mutex<Option<String>>,
    /// Set when the store closes, so that the writer no longer waits for a full disk.
    pub(super) is_closing: AtomicBool,
    writing_since: Mutex<Option<Instant>>,
    damaged: AtomicU64,
    metrics: Mutex<AgentStoreMetrics>,
    /// Set once a member has opened its cluster.
    pub(super) cluster: OnceLock<Cluster>,
    /// The log index of the last input that a member applied.
    pub(super) applied_index: AtomicU64,
    view: Mutex<Arc<ReplicaView>>,
}

impl StoreFile {
    pub(super) fn new(path: PathBuf) -> Result<Self, StoreFault> {
        let commits = Histogram::new_with_bounds(1, COMMIT_MICROS_MAX, 2);
        let commits = commits.map_err(|error| StoreFault::Internal(error.to_string()))?;
        let store_metrics = AgentStoreMetrics {
            messages: 0,
            dead_letters: 0,
            dead_letters_evicted: 0,
            tenant_near_eviction: None,
            notices: 0,
            damaged: 0,
            file_bytes: 0,
            commits,
        };
        Ok(Self {
            path,
            database: RwLock::new(None),
            write_failure: Mutex::new(None),
            is_closing: AtomicBool::new(false),
            writing_since: Mutex::default(),
            damaged: AtomicU64::new(0),
            metrics: Mutex::new(store_metrics),
            cluster: OnceLock::new(),
            applied_index: AtomicU64::new(0),
            view: Mutex::default(),
        })
    }

    /// Runs `work` in a read transaction that sees the latest committed write.
    pub(super) fn read<T>(
        &self,
        work: impl FnOnce(&ReadTransaction) -> Result<T, redb::Error>,
    ) -> Result<T, StoreFault> {
        let database = self.database.read().unwrap_or_else(PoisonError::into_inner);
        let Some(database) = database.as_ref() else {
            return Err(self.write_failure().map_or(StoreFault::Closed, StoreFault::Stuck));
        };
        let read =
            database.begin_read().map_err(redb::Error::from).and_then(|transaction| work(&transaction));
        read.map_err(|problem| self.fault(&problem))
    }

    /// Returns the reason that writes are failing, if they are.
    pub(super) fn write_failure(&self) -> Option<String> {
        self.sync_failure()
            .or_else(|| self.write_failure.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }

    pub(super) fn sync_failure(&self) -> Option<String> {
        bowline_durable::sync_failure(self.path.parent()?)
    }

    /// When the write in flight began.
    pub(super) fn writing_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.writing_since.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_write_failure(&self, problem: Option<String>) {
        *self.write_failure.lock().unwrap_or_else(PoisonError::into_inner) = problem;
    }

    /// Records a damaged record that a reader has found.
    pub(super) fn record_damage(&self, table: &'static str, problem: &RecordDecodeError) -> StoreFault {
        self.damaged.fetch_add(1, Ordering::Relaxed);
        tracing::error!(component = "agents", table, %problem, "A record is damaged");
        self.report_damage(StoreFault::Damaged { table, problem: problem.to_string() })
    }

    /// Takes a member out of service, so that its agents continue on intact replicas.
    pub(super) fn report_damage(&self, fault: StoreFault) -> StoreFault {
        if let Some(cluster) = self.cluster.get() {
            cluster.report_damage(fault.to_string());
        }
        fault
    }

    pub(super) fn clear_damage(&self) {
        self.damaged.store(0, Ordering::Relaxed);
    }

    pub(super) fn publish(&self, view: ReplicaView) {
        *self.view.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(view);
    }

    pub(super) fn view(&self) -> Arc<ReplicaView> {
        Arc::clone(&self.view.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn record_write_latency(&self, began: Instant) {
        self.lock_metrics()
            .commits
            .saturating_record(u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX));
    }

    pub(super) fn report_evictions(&self, indexes: &mut StoreIndexes) {
        {
            let mut metrics = self.lock_metrics();
            let tenant = indexes.dead_letters.tenant_near_eviction(metrics.dead_letters);
            metrics.tenant_near_eviction = tenant.map(|tenant| TenantId::new(uuid::Uuid::from_u128(tenant)));
        }
        for (tenant, count) in mem::take(&mut indexes.dead_letters.evicted) {
            self.lock_metrics().dead_letters_evicted += count;
            let tenant_id = uuid::Uuid::from_u128(tenant);
            tracing::error!(component = "agents", %tenant_id, count, "Dead letters evicted at agents.dead_letters_max");
        }
    }

    pub(super) fn is_near_eviction(&self, tenant_id: TenantId) -> bool {
        self.lock_metrics().tenant_near_eviction == Some(tenant_id)
    }

    pub(super) fn metrics(&self) -> AgentStoreMetrics {
        AgentStoreMetrics {
            damaged: self.damaged.load(Ordering::Relaxed),
            file_bytes: fs::metadata(&self.path).map_or(0, |file| file.len()),
            ..self.lock_metrics().clone()
        }
    }

    fn lock_metrics(&self) -> MutexGuard<'_, AgentStoreMetrics> {
        self.metrics.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fault(&self, problem: &redb::Error) -> StoreFault {
        let problem = match problem {
            redb::Error::DatabaseAlreadyOpen => "another process has it open".to_owned(),
            other => other.to_string(),
        };
        StoreFault::File { path: self.path.clone(), problem }
    }

    pub(super) fn set_database(&self, database: Option<Database>) {
        *self.database.write().unwrap_or_else(PoisonError::into_inner) = database;
    }
}

/// The file's writer.
pub(super) struct StoreWriteEngine {
    file: Arc<StoreFile>,
    opener: DatabaseOpener,
    settings: StoreSettings,
    clock: Arc<dyn Clock>,
    indexes: StoreIndexes,
    /// The commit number of the latest write.
    commit: u64,
    /// Deferred changes, which are written with the next group.
    deferred: Vec<EncodedChange>,
    /// The duplicates that the last group skipped, by job.
    written: Vec<StoreWriteOutcome>,
    /// Whether the last write failed, so that the file must be reopened.
    is_broken: bool,
    /// Whether the allocator's state is saved, so that startup after a crash would be quick.
    is_allocator_state_saved: bool,
    last_write: Instant,
}

impl StoreWriteEngine {
    /// Opens the file and loads its records.
    pub(super) fn open(
        file: Arc<StoreFile>,
        opener: DatabaseOpener,
        settings: StoreSettings,
        clock: Arc<dyn Clock>,
        died_with: &HashSet<(AgentId, MessageId)>,
    ) -> Result<(Self, LoadedAgentRecords), StoreFault> {
        let pages = tables::page_damage(&file.path).map_err(|problem| file.fault(&problem))?;
        let damages = StartupDamage { pages, ..StartupDamage::default() };
        let database = opener(&file.path).map_err(|problem| file.fault(&redb::Error::from(problem)))?;
        let found = tables::get_or_init_format(&database).map_err(|problem| file.fault(&problem))?;
        if found == tables::REPLICA_FORMAT {
            return Err(StoreFault::Clustered(file.path.clone()));
        }
        if found > tables::FORMAT {
            return Err(StoreFault::Format { path: file.path.clone(), found, known: tables::FORMAT });
        }
        let (indexes, commit, found) =
            load(&database, &file, settings, died_with, damages).map_err(|problem| file.fault(&problem))?;
        file.set_database(Some(database));
        let engine = Self {
            file,
            opener,
            settings,
            clock,
            indexes,
            commit,
            deferred: Vec::new(),
            written: Vec::new(),
            is_broken: false,
            is_allocator_state_saved: true,
            last_write: Instant::now(),
        };
        Ok((engine, found))
    }

    /// Whether these changes can be deferred, because no caller needs to wait until they are on disk.
    pub(super) fn can_defer(&self, changes: &[EncodedChange]) -> bool {
        self.indexes.can_defer(changes)
    }

    /// Defers changes to the next group, and returns the total number of deferred changes.
    pub(super) fn defer(&mut self, changes: Vec<EncodedChange>) -> usize {
        self.deferred.extend(changes);
        self.deferred.len()
    }

    /// Returns the time since the last write, if deferred changes or the allocator's state still have to be
    /// written.
    pub(super) fn time_since_unflushed_write(&self) -> Option<Duration> {
        (!self.is_allocator_state_saved || !self.deferred.is_empty()).then(|| self.last_write.elapsed())
    }

    /// Writes a group together with all deferred changes. After an error, the caller MUST call
    /// [`Self::recover`] before the next write.
    pub(super) fn write(&mut self, jobs: &[StoreWriteJob], is_idle_write: bool) -> Result<(), String> {
        let file = Arc::clone(&self.file);
        let database = file.database.read().unwrap_or_else(PoisonError::into_inner);
        let Some(database) = database.as_ref() else { return Err("the file is not open".to_owned()) };
        let began = Instant::now();
        *file.writing_since() = Some(began);
        let applied = self.apply(database, jobs, is_idle_write);
        *file.writing_since() = None;
        self.is_broken = applied.is_err();
        applied.map_err(|problem| problem.to_string())?;
        self.commit += 1;
        self.file.report_evictions(&mut self.indexes);
        self.deferred.clear();
        self.is_allocator_state_saved = is_idle_write;
        self.last_write = Instant::now();
        file.record_write_latency(began);
        Ok(())
    }

    fn apply(
        &mut self,
        database: &Database,
        jobs: &[StoreWriteJob],
        is_idle_write: bool,
    ) -> Result<(), redb::Error> {
        let now = self.clock.now();
        let mut transaction = database.begin_write()?;
        transaction.set_quick_repair(is_idle_write);
        self.written.clear();
        {
            let mut tables = AgentStoreTables::open(&transaction)?;
            self.indexes.begin(&mut tables, now)?;
            for entry in &self.deferred {
                self.indexes.apply(&mut tables, entry, &mut StoreWriteOutcome::default())?;
            }
            for job in jobs {
                let mut written = StoreWriteOutcome::default();
                for entry in &job.changes {
                    self.indexes.apply(&mut tables, entry, &mut written)?;
                }
                self.written.push(written);
            }
            self.indexes.end(&mut tables, now)?;
            tables.meta.insert("commit", self.commit + 1)?;
            update_record_counts(&tables, &self.file)?;
        }
        transaction.commit()?;
        Ok(())
    }

    /// Takes the duplicates that the last group skipped, by job.
    pub(super) fn take_written(&mut self) -> Vec<StoreWriteOutcome> {
        mem::take(&mut self.written)
    }

    /// Reopens the file if the last write failed. Returns true if that write was committed after all.
    pub(super) fn recover(&mut self) -> Result<bool, String> {
        if !self.is_broken {
            return Ok(false);
        }
        let file = Arc::clone(&self.file);
        // Readers are blocked until the file has been reopened.
        let mut open = file.database.write().unwrap_or_else(PoisonError::into_inner);
        // The file must be closed before it can be opened again.
        *open = None;
        let database = (self.opener)(&self.file.path).map_err(|problem| problem.to_string())?;
        let (indexes, commit) = reload(&database, self.settings).map_err(|problem| problem.to_string())?;
        *open = Some(database);
        let is_written = commit > self.commit;
        if is_written {
            self.file.report_evictions(&mut self.indexes);
            self.deferred.clear();
        }
        self.indexes = indexes;
        self.commit = commit;
        self.is_broken = false;
        self.is_allocator_state_saved = false;
        Ok(is_written)
    }

    /// Checks whether the disk has space for a group, by writing and removing a file of twice its size.
    pub(super) fn probe_disk_space(&self, jobs: &[StoreWriteJob]) -> Result<(), String> {
        const PROBE_BYTES_MIN: usize = 1 << 20;
        let records =
            jobs.iter().flat_map(|job| &job.changes).chain(&self.deferred).map(|entry| entry.record.len());
        let filler = vec![0_u8; PROBE_BYTES_MIN + 2 * records.sum::<usize>()];
        let path = self.file.path.with_extension("room");
        let written = bowline_durable::write_file(&path, &filler);
        drop(fs::remove_file(&path));
        written.map_err(|problem| problem.to_string())
    }

    /// Writes the deferred changes and closes the file.
    pub(super) fn close(&mut self) {
        if !self.deferred.is_empty()
            && let Err(problem) = self.write(&[], true)
        {
            tracing::warn!(
                component = "agents",
                problem,
                "Some handled messages will be redelivered after the next start"
            );
        }
        self.file.set_database(None);
    }
}

/// Loads a file that was just opened, and quarantines damaged records.
fn load(
    database: &Database,
    file: &StoreFile,
    settings: StoreSettings,
    died_with: &HashSet<(AgentId, MessageId)>,
    mut damages: StartupDamage,
) -> Result<(StoreIndexes, u64, LoadedAgentRecords), redb::Error> {
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    let loaded = {
        let mut tables = AgentStoreTables::open(&transaction)?;
        tables.scan(&mut damages)?;
        let mut found = tables.load_records(&mut damages)?;
        let take = |message, attempts| found.messages.push((Arc::new(message), attempts));
        let indexes = StoreIndexes::load(&mut tables, settings, died_with, &mut damages, take)?;
        tables.quarantine_records(&damages)?;
        stop_owners(&damages, &mut tables, &mut found)?;
        update_record_counts(&tables, file)?;
        (indexes, tables.commit_number()?, found)
    };
    transaction.commit()?;
    file.damaged.fetch_add(damages.count(), Ordering::Relaxed);
    Ok(loaded)
}

/// Reloads the indexes without writing, because the disk may be full.
fn reload(database: &Database, settings: StoreSettings) -> Result<(StoreIndexes, u64), redb::Error> {
    let transaction = database.begin_write()?;
    let loaded = {
        let mut tables = AgentStoreTables::open(&transaction)?;
        let mut damages = StartupDamage::default();
        let indexes = StoreIndexes::load(&mut tables, settings, &HashSet::new(), &mut damages, |_, _| {})?;
        if damages.count() > 0 {
            return Err(redb::Error::Corrupted("a queued message is damaged; restart the node".to_owned()));
        }
        (indexes, tables.commit_number()?)
    };
    transaction.abort()?;
    Ok(loaded)
}

/// Updates the record counts in the store's metrics.
pub(super) fn update_record_counts(
    tables: &AgentStoreTables<'_>,
    file: &StoreFile,
) -> Result<(), redb::Error> {
    let messages = tables.messages.len()?;
    let letters = tables.dead_letters.len()?;
    let notices = tables.notices.len()?;
    let mut store_metrics = file.lock_metrics();
    store_metrics.messages = messages;
    store_metrics.dead_letters = letters;
    store_metrics.notices = notices;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_histogram_distinguishes_slow_and_fast_writes() {
        let file = StoreFile::new(PathBuf::from("none")).unwrap();
        [200, 90_000].into_iter().for_each(|micros| file.lock_metrics().commits.saturating_record(micros));
        let commits = file.metrics().commits;
        assert!(commits.min() < 300 && commits.max() >= 90_000);
    }
}

//! The handle through which the rest of the crate reads and writes the store.
//!
//! Reads go to the local file. Changes go to the writer's thread, or in a cluster to the proposer. This file does not apply the
//! replicated log; `replica` does.

use std::collections::HashSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bowline_cluster::Cluster;
use bowline_runtime::{Clock, OpaqueArc};
use bowline_types::{AgentId, Timestamp};
use bowline_ves::Hash;
use tokio::sync::oneshot;

use super::code::{CODE_FOLDER, CodeFolder, io_fault};
use super::command::PlacementFence;
use super::copy::{self, copy_file};
use super::crash_journal::CrashJournal;
use super::encoding::{encode_change, read_dead_letter, read_json, unseal_record};
use super::engine::{DatabaseOpener, StoreFile, StoreWriteEngine};
use super::indexes::EncodedChange;
use super::job::{JobCompletion, StoreWriteJob};
use super::private;
use super::proposer::WriteProposer;
use super::records::{
    AgentDeadLetterRecord, AgentStoreMetrics, DeadLetterRecordFilter, DeadLetterRecordPage,
    LoadedAgentRecords, NoticeRecord, ReplicaView, StoreChange, StoreFault, StoreSettings, StoreWriteOutcome,
};
use super::tables::{self, DEAD_LETTER_TIMES, DEAD_LETTERS, FILE, KEYS, NOTICES, STATES};
use super::writer::StoreWriterHandle;
use crate::model::MessageId;

/// The total size of the records after which a page of dead letters ends, in bytes.
const DEAD_LETTER_PAGE_BYTES_MAX: usize = 64 << 20;

/// Keys with their values.
pub(crate) type KeyValuePairs = Vec<(Vec<u8>, Vec<u8>)>;

/// The store of this node's agents. Clones are cheap and share one file.
#[derive(Clone)]
pub(crate) struct AgentStore(pub(super) OpaqueArc<Inner>);

pub(super) struct Inner {
    pub(super) sink: ChangeSink,
    pub(super) file: Arc<StoreFile>,
    pub(super) code: CodeFolder,
    pub(super) crash_journal: CrashJournal,
}

/// The destination of changes: the local writer thread or, in a cluster, the proposer.
pub(super) enum ChangeSink {
    File(StoreWriterHandle),
    Log(Arc<WriteProposer>),
}

impl fmt::Debug for AgentStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Store({})", self.0.file.path.display())
    }
}

impl AgentStore {
    /// Opens or creates the store in `dir`, and loads its records. This blocks the calling thread.
    pub(crate) fn open(
        dir: &Path,
        settings: StoreSettings,
        clock: Arc<dyn Clock>,
    ) -> Result<(Self, LoadedAgentRecords), StoreFault> {
        Self::open_with(dir, settings, clock, Box::new(tables::open_database))
    }

    pub(super) fn open_with(
        dir: &Path,
        settings: StoreSettings,
        clock: Arc<dyn Clock>,
        opener: DatabaseOpener,
    ) -> Result<(Self, LoadedAgentRecords), StoreFault> {
        let (code, crash_journal, file) = Self::open_folder(dir)?;
        // redb would initialize a truncated file as a new one. Stored modules show that the store was in use.
        if file.path.metadata().is_ok_and(|file| file.len() == 0)
            && dir.join(CODE_FOLDER).read_dir().map_err(io_fault(dir))?.next().is_some()
        {
            let problem = "it is empty: restore a backup, or remove it to start without agents".to_owned();
            return Err(StoreFault::File { path: file.path.clone(), problem });
        }
        let now = clock.now();
        let (engine, found) =
            StoreWriteEngine::open(Arc::clone(&file), opener, settings, clock, &crash_journal.all())?;
        // Without this, a new file may be missing after a power failure.
        bowline_durable::sync_folder(dir).map_err(io_fault(dir))?;
        // The journal is cleared only after the increased attempt counts are on disk.
        crash_journal.clear().map_err(io_fault(dir))?;
        // A damaged record may reference code that is still needed, so nothing is removed in that case.
        if file.metrics().damaged == 0 && !found.switches.agents_stopped {
            remove_unreferenced_code(&code, &found, now);
        }
        let writer = StoreWriterHandle::start(engine, Arc::clone(&file))?;
        Ok((Self(OpaqueArc::new(Inner { sink: ChangeSink::File(writer), file, code, crash_journal })), found))
    }

    pub(super) fn open_folder(dir: &Path) -> Result<(CodeFolder, CrashJournal, Arc<StoreFile>), StoreFault> {
        let code = CodeFolder::open(dir.join(CODE_FOLDER))?;
        private::make_private(dir);
        let crash_journal = CrashJournal::open(&dir.join("in-hand")).map_err(io_fault(dir))?;
        Ok((code, crash_journal, Arc::new(StoreFile::new(dir.join(FILE))?)))
    }

    /// Starts proposing a replica's changes to its cluster.
    pub(crate) fn connect(&self, cluster: Cluster) {
        self.0.file.cluster.get_or_init(|| cluster);
        if let ChangeSink::Log(proposer) = &self.0.sink {
            proposer.flush();
        }
    }

    /// Whether more messages could evict the organization's dead letters.
    pub(crate) fn is_near_eviction(&self, tenant_id: bowline_types::TenantId) -> bool {
        self.0.file.is_near_eviction(tenant_id)
    }

    pub(crate) fn is_replicated(&self) -> bool {
        matches!(self.0.sink, ChangeSink::Log(_))
    }

    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        self.0.file.cluster.get()
    }

    pub(crate) fn view(&self) -> Arc<ReplicaView> {
        self.0.file.view()
    }

    /// The index of the last log entry that this member has applied. Another member that has applied this
    /// index has every change that this one has.
    pub(crate) fn applied_index(&self) -> u64 {
        self.0.file.applied_index.load(Ordering::Acquire)
    }

    /// Writes changes atomically. `then` runs on the writer's thread, after the callbacks of all earlier
    /// calls. It receives true once the changes are on disk, and false only if the store closes first. While
    /// the disk is full, the write waits.
    ///
    /// Changes that can safely be repeated after a crash are deferred to the next write, and `then` does not
    /// wait for it. These are the removal of a message that is not `exactly_once`, and attempt counts.
    pub(crate) fn commit(&self, changes: Vec<StoreChange>, then: impl FnOnce(bool) + Send + 'static) {
        self.commit_as(None, changes, then);
    }

    /// Like [`Self::commit`], for the changes of an agent. A cluster rejects them once the agent has been
    /// reassigned.
    pub(crate) fn commit_as(
        &self,
        fence: Option<PlacementFence>,
        changes: Vec<StoreChange>,
        then: impl FnOnce(bool) + Send + 'static,
    ) {
        self.commit_with_outcome(fence, changes, move |written| then(written.is_some()));
    }

    /// Like [`Self::commit`], but `then` receives the messages that were skipped because their IDs had
    /// already been accepted. `None` means that the store has closed, or that the agent is no longer on this
    /// node.
    pub(crate) fn commit_with_outcome(
        &self,
        fence: Option<PlacementFence>,
        changes: Vec<StoreChange>,
        then: impl FnOnce(Option<StoreWriteOutcome>) + Send + 'static,
    ) {
        self.submit(fence, changes, false, JobCompletion::new(move |result| then(result.ok())));
    }

    /// Like [`Self::commit_with_outcome`], for callers that await the result. While the disk is not writable, this returns
    /// an error and writes nothing.
    pub(crate) async fn write(&self, changes: Vec<StoreChange>) -> Result<StoreWriteOutcome, StoreFault> {
        if let Some(problem) = self.0.file.write_failure() {
            return Err(StoreFault::Stuck(problem));
        }
        let (sender, receiver) = oneshot::channel();
        // The receiver may be gone.
        self.submit(None, changes, true, JobCompletion::new(move |result| drop(sender.send(result))));
        receiver.await.unwrap_or(Err(StoreFault::Closed))
    }

    /// Encodes the changes on the caller's thread, to take load off the single writer thread.
    fn submit(
        &self,
        fence: Option<PlacementFence>,
        changes: Vec<StoreChange>,
        is_awaited: bool,
        completion: JobCompletion,
    ) {
        let entry = |change| encode_change(&change).map(|record| EncodedChange { change, record });
        match changes.into_iter().map(entry).collect::<serde_json::Result<Vec<EncodedChange>>>() {
            Ok(changes) => match &self.0.sink {
                ChangeSink::File(writer) => writer.send(StoreWriteJob { changes, is_awaited, completion }),
                ChangeSink::Log(proposer) => proposer.submit(fence, changes, completion),
            },
            Err(problem) => {
                tracing::error!(component = "agents", %problem, "A record cannot be encoded and was not written");
                completion.complete(Err(StoreFault::Internal(problem.to_string())));
            }
        }
    }

    /// Returns the reason that writes are failing, if they are.
    pub(crate) fn write_failure(&self) -> Option<String> {
        self.0.file.write_failure().or_else(|| match &self.0.sink {
            ChangeSink::File(writer) => writer.is_closed().then(|| "it is closed".to_owned()),
            ChangeSink::Log(_) => self.cluster()?.disk_problem(),
        })
    }

    pub(crate) fn has_failed_sync(&self) -> bool {
        self.0.file.sync_failure().is_some()
    }

    /// When the write in flight began.
    pub(crate) fn writing_since(&self) -> Option<Instant> {
        *self.0.file.writing_since()
    }

    /// Reads an agent's keys and values from disk, sorted by key.
    pub(crate) fn keys(&self, agent: AgentId) -> Result<KeyValuePairs, StoreFault> {
        let id: u128 = agent.uuid().as_u128();
        let first: &[u8] = &[];
        self.0.file.read(|file| {
            let mut keys = Vec::new();
            for row in file.open_table(KEYS)?.range((id, first)..(id.saturating_add(1), first))? {
                let (key, record) = row?;
                match unseal_record(record.value()) {
                    Ok(value) => keys.push((key.value().1.to_vec(), value.to_vec())),
                    Err(problem) => return Ok(Err(self.0.file.record_damage("keys", &problem))),
                }
            }
            Ok(Ok(keys))
        })?
    }

    /// Reads from disk the state that an agent exported when it was unloaded.
    pub(crate) fn state(&self, agent: AgentId) -> Result<Option<Vec<u8>>, StoreFault> {
        self.0.file.read(|file| {
            let Some(record) = file.open_table(STATES)?.get(agent.uuid().as_u128())? else {
                return Ok(Ok(None));
            };
            let state = unseal_record(record.value()).map(<[u8]>::to_vec);
            Ok(state.map_err(|problem| self.0.file.record_damage("states", &problem)).map(Some))
        })?
    }

    /// Reads a page of dead letters from disk, newest first. Large dead letters may end a page before its
    /// limit.
    pub(crate) fn dead_letters(
        &self,
        query: DeadLetterRecordFilter,
    ) -> Result<DeadLetterRecordPage, StoreFault> {
        let key = |(died_at, message): (Timestamp, MessageId)| (died_at.micros(), message.uuid().as_u128());
        let before = query.before.map_or((i64::MAX, u128::MAX), key);
        let tenant = query.tenant_id.map(|id| id.uuid().as_u128());
        let agent = query.agent.map(|id| id.uuid().as_u128());
        // The address is at the end of the record, so it can be compared without decoding the message.
        let address = query.address.as_ref().map(serde_json::to_vec).transpose();
        let address = address.map_err(|error| StoreFault::Internal(error.to_string()))?;
        self.0.file.read(|file| {
            let mut letters = Vec::new();
            let mut bytes = 0;
            for row in file.open_table(DEAD_LETTERS)?.range(..before)?.rev() {
                let (_, row) = row?;
                let (of_tenant, of_agent, record) = row.value();
                let has_address = address.as_ref().is_some_and(|address| record.ends_with(address));
                if tenant.is_some_and(|id| id != of_tenant)
                    || agent.is_some_and(|id| id != of_agent && !has_address)
                {
                    continue;
                }
                if letters.len() >= query.limit || bytes >= DEAD_LETTER_PAGE_BYTES_MAX {
                    return Ok(Ok(DeadLetterRecordPage { dead_letters: letters, is_last: false }));
                }
                bytes += record.len();
                match read_dead_letter(record) {
                    Ok(letter) => letters.push(letter),
                    Err(problem) => return Ok(Err(self.0.file.record_damage("letters", &problem))),
                }
            }
            Ok(Ok(DeadLetterRecordPage { dead_letters: letters, is_last: true }))
        })?
    }

    /// Reads a message's dead letter from disk.
    pub(crate) fn dead_letter(&self, id: MessageId) -> Result<Option<AgentDeadLetterRecord>, StoreFault> {
        let id = id.uuid().as_u128();
        self.0.file.read(|file| {
            let Some(died_at) = file.open_table(DEAD_LETTER_TIMES)?.get(id)? else { return Ok(Ok(None)) };
            let Some(row) = file.open_table(DEAD_LETTERS)?.get((died_at.value(), id))? else {
                return Ok(Ok(None));
            };
            let (_, _, record) = row.value();
            Ok(read_dead_letter(record)
                .map_err(|problem| self.0.file.record_damage("letters", &problem))
                .map(Some))
        })?
    }

    /// Reads from disk the notices that have not been appended to the event log yet, each with its number,
    /// oldest first.
    pub(crate) fn notices(&self, limit: usize) -> Result<Vec<(u64, NoticeRecord)>, StoreFault> {
        self.0.file.read(|file| {
            let mut notices = Vec::new();
            for row in file.open_table(NOTICES)?.range(self.view().notice_cursor..)? {
                if notices.len() >= limit {
                    break;
                }
                let (number, record) = row?;
                match read_json(record.value()) {
                    Ok(notice) => notices.push((number.value(), notice)),
                    Err(problem) => return Ok(Err(self.0.file.record_damage("notices", &problem))),
                }
            }
            Ok(Ok(notices))
        })?
    }

    /// Stores a module's code durably. This blocks the calling thread.
    pub(crate) fn put_code(&self, code: &[u8]) -> Result<Hash, StoreFault> {
        self.0.code.put(code)
    }

    /// Reads a module's code from disk and verifies its hash.
    pub(crate) fn code(&self, hash: &Hash) -> Result<Vec<u8>, StoreFault> {
        self.0.code.get(hash).map_err(|fault| match fault {
            StoreFault::NoCode(_) | StoreFault::DamagedCode(_) if self.view().modules.contains(hash) => {
                self.0.file.report_damage(fault)
            }
            other => other,
        })
    }

    /// Copies a snapshot of the file, and the modules' code, into an empty directory while writes continue.
    /// `on_snapshot` runs as soon as the snapshot is established. This blocks the calling thread.
    pub(crate) fn archive(&self, folder: &Path, on_snapshot: impl FnOnce()) -> Result<(), StoreFault> {
        let file = &self.0.file;
        // The copy aborts in these cases, because the writer must wait for readers before it can close or
        // reopen the file.
        let halted = || match file.is_closing.load(Ordering::Acquire) {
            true => Some(StoreFault::Closed),
            false => file.write_failure().map(StoreFault::Stuck),
        };
        file.read(|from| {
            on_snapshot();
            Ok(copy_file(from, &folder.join(FILE), &halted))
        })??;
        if self.is_replicated() {
            copy::detach_from_cluster(&folder.join(FILE)).map_err(|error| copy::fault(folder, error))?;
        }
        self.0.code.copy(&folder.join(CODE_FOLDER))
    }

    /// Returns the record counts and write latencies.
    pub(crate) fn metrics(&self) -> AgentStoreMetrics {
        self.0.file.metrics()
    }

    /// Writes all earlier changes and closes the file. Later changes are rejected.
    pub(crate) async fn close(&self) {
        if let ChangeSink::File(writer) = &self.0.sink {
            writer.close().await;
        }
    }

    /// The file in which each thread records the message that it is handling.
    pub(crate) fn crash_journal(&self) -> &CrashJournal {
        &self.0.crash_journal
    }
}

/// Removes the code that no agent references.
fn remove_unreferenced_code(code: &CodeFolder, found: &LoadedAgentRecords, now: Timestamp) {
    let versions = found.agents.iter().flat_map(|agent| &agent.versions);
    let named: HashSet<Hash> = versions.map(|version| version.code_hash).collect();
    if let Err(error) = code.sweep(&named, now) {
        tracing::warn!(component = "agents", %error, "Failed to remove unused agent code");
    }
}

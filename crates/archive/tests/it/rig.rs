//! A test fixture with an event log of one stream and an in-memory archive.
//!
//! The archive can be made unreachable, or made to lose or truncate writes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bowline_archive::{Archiver, Config};
use bowline_conformance::TestDatabase;
use bowline_conformance::events::{agent_key, append_at, at, draft, new_stream, signed, signer};
use bowline_event_log::{CommitRange, EventLogDependencies, EventLogHandle, EventLogService, own_key_id};
use bowline_runtime::{ManualClock, ShutdownSignal, TaskSupervisor, async_trait};
use bowline_store::CommitmentOrigin;
use bowline_store::archive::{self, ArchivalPolicy, ArchiveFileStore, FileRevision};
use bowline_types::{CommandId, StreamId};
use bowline_ves::{Draft, VerifiedEvent};

pub(crate) const EVENTS: u64 = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ArchiveFault {
    Unreachable,
    LosesWrites,
    TruncatesWrites,
}

#[derive(Debug, Default)]
pub(crate) struct InMemoryArchive {
    pub(crate) contents: Mutex<BTreeMap<String, Vec<u8>>>,
    pub(crate) fault: Mutex<Option<ArchiveFault>>,
    /// If set, the next download stalls until the archiver has lost its lease in this database, and then fails.
    pub(crate) revokes_lease: Mutex<Option<Arc<TestDatabase>>>,
}

#[async_trait]
impl ArchiveFileStore for InMemoryArchive {
    fn extension(&self) -> &'static str {
        "gz"
    }

    async fn revision(&self, _: &str) -> Result<FileRevision, String> {
        Ok(FileRevision::Unknown)
    }

    async fn delete_previous_versions(&self, _: &str) -> Result<(), String> {
        Ok(())
    }

    async fn put(&self, name: &str, mut content: Vec<u8>, _: FileRevision) -> Result<(), String> {
        match *self.fault.lock().unwrap() {
            Some(ArchiveFault::Unreachable) => return Err("unreachable".to_owned()),
            Some(ArchiveFault::LosesWrites) => return Ok(()),
            Some(ArchiveFault::TruncatesWrites) => content.truncate(content.len() - 1),
            None => {}
        }
        self.contents.lock().unwrap().insert(name.to_owned(), content);
        Ok(())
    }

    async fn get(&self, name: &str) -> Result<Vec<u8>, String> {
        let database = self.revokes_lease.lock().unwrap().take();
        if let Some(database) = database {
            database.execute("UPDATE leases SET epoch = epoch + 1").await;
            return Err("timed out".to_owned());
        }
        let is_reachable = *self.fault.lock().unwrap() != Some(ArchiveFault::Unreachable);
        if !is_reachable {
            return Err("missing".to_owned());
        }
        self.contents.lock().unwrap().get(name).cloned().ok_or("missing".to_owned())
    }

    async fn probe(&self, name: &str) -> Result<(), String> {
        self.get(name).await.map(drop)
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, String> {
        let contents = self.contents.lock().unwrap();
        let below = contents
            .keys()
            .filter_map(|name| name.strip_prefix(folder)?.split('/').find(|part| !part.is_empty()));
        Ok(below.map(str::to_owned).collect())
    }
}

pub(crate) struct ArchiveFixture {
    pub(crate) line: EventLogHandle,
    pub(crate) stream: StreamId,
    pub(crate) events: Vec<VerifiedEvent>,
    pub(crate) files: Arc<InMemoryArchive>,
    pub(crate) archiver: Archiver,
    _tasks: TaskSupervisor,
}

impl ArchiveFixture {
    /// Event `n` is `100 - n` seconds old, and a segment has 7 events.
    pub(crate) async fn new(database: &TestDatabase, committed: u64) -> Self {
        let store = database.open().await;
        let stream = new_stream();
        let signer = signer();
        store
            .register_sequencer_key(signer.sequencer_id, signer.key.public().to_bytes(), at(0))
            .await
            .unwrap();
        let agent = (stream.tenant_id, draft(stream).source_agent_id);
        own_key_id(store.as_ref(), agent, agent_key().public().to_bytes(), at(0)).await.unwrap();
        let mut events = Vec::new();
        for n in 1..=EVENTS {
            let event = signed(Draft {
                entity_type: format!("kind-{}", n % 2),
                entity_id: format!("id-{}", n * n % 5 + n / 17),
                event_type: format!("type-{}", n % 11 % 4),
                payload: format!(r#"{{"n": {n}}}"#).into(),
                command_id: Some(CommandId::random()),
                ..draft(stream)
            });
            append_at(&store, vec![event.clone()], at(n.cast_signed())).await;
            events.push(event);
        }
        let files = Arc::new(InMemoryArchive::default());
        archive::attach(&store.engine(), Arc::clone(&files) as _);
        let dependencies =
            EventLogDependencies { store, signer, clock: Arc::new(ManualClock::at(at(100))), payloads: None };
        let (service, line) = EventLogService::build(&bowline_event_log::Config::default(), dependencies);
        let tasks = TaskSupervisor::new(ShutdownSignal::new());
        service.spawn(&tasks);
        let archiver =
            Archiver::new(line.clone(), Config { segment_events: 7, ..Config::default() }, Vec::new());
        let rig = Self { line, stream, events, files, archiver, _tasks: tasks };
        rig.commit(committed).await;
        rig.set_policy(Some(0), None).await;
        rig
    }

    pub(crate) async fn commit(&self, end: u64) {
        let range = CommitRange { sequence_start: None, sequence_end: Some(end) };
        self.line.commitments.commit(self.stream, range, CommitmentOrigin::Client).await.unwrap();
    }

    pub(crate) async fn set_policy(&self, keep_secs: Option<u64>, keep_bytes: Option<u64>) {
        archive::set_policy(&self.line.store.engine(), self.stream, ArchivalPolicy { keep_secs, keep_bytes })
            .await
            .unwrap();
    }

    /// Archives all events that are due, and returns the last archived sequence number.
    pub(crate) async fn run(&self) -> u64 {
        while self.archiver.archive_next_segment(self.stream).await.unwrap().is_some() {}
        archive::stream(&self.line.store.engine(), self.stream).await.unwrap().archived_through
    }

    pub(crate) fn set_fault(&self, fault: Option<ArchiveFault>) {
        *self.files.fault.lock().unwrap() = fault;
    }
}

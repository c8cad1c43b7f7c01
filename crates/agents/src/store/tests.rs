//! Tests of the store, including crash recovery. A crash is simulated by copying the files while the store is
//! open, and then opening the copy.
//!
//! Tests wait for a state, never for a fixed time.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bowline_conformance::wait_until_described as until;
use bowline_runtime::ManualClock;
use bowline_types::{AgentId, EventId, TenantId, Timestamp};
use bowline_ves::Hash;
use redb::backends::FileBackend;
use redb::{Builder, ReadTransaction, ReadableDatabase as _, StorageBackend, TableHandle as _};
use tempfile::TempDir;
use tokio::sync::oneshot;

use super::crash_journal::ATTEMPTS_PER_CRASH;
use super::records::StoreWriteOutcome;
use super::tables::FILE;
use super::*;
use crate::model::{
    AgentState, DeliveryGuarantee, FailureReason, KeyValueChange, Manifest, Message, MessageContent,
    MessageId, MessageParty, MessagePriority, Performative,
};

const DAY: Duration = Duration::from_secs(86_400);

const SETTINGS: StoreSettings = StoreSettings { id_retention: DAY, dead_letters_max: 3 };

fn day(day: i64) -> Timestamp {
    Timestamp::from_micros(day * 86_400_000_000)
}

fn open(dir: &Path) -> (AgentStore, LoadedAgentRecords) {
    AgentStore::open(dir, SETTINGS, Arc::new(ManualClock::default())).unwrap()
}

/// Copies the files in the state in which a killed process would leave them.
fn copy_as_if_killed(store: &AgentStore, dir: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    let _no_write = store.0.file.database.write().unwrap();
    for file in ["agents.redb", "in-hand"] {
        fs::copy(dir.join(file), copy.path().join(file)).unwrap();
    }
    copy
}

async fn commit_and_wait(store: &AgentStore, changes: Vec<StoreChange>) -> bool {
    let (sender, receiver) = oneshot::channel();
    store.commit(changes, move |is_written| {
        let _ = sender.send(is_written);
    });
    receiver.await.unwrap()
}

fn message_of(agent: AgentId, delivery: DeliveryGuarantee, content: &str) -> Arc<Message> {
    Arc::new(Message {
        id: MessageId::random(),
        tenant_id: TenantId::NIL,
        conversation_id: "c".parse().unwrap(),
        performative: Performative::Request,
        sender: MessageParty::Client("web".into()),
        receiver: MessageParty::Agent(agent),
        content: MessageContent::of(&content).unwrap(),
        reply_with: None,
        in_reply_to: None,
        reply_by: None,
        protocol: None,
        language: None,
        ontology: None,
        delivery,
        priority: MessagePriority::Normal,
        created_at: day(0),
        cause: None,
        depth: 0,
        is_audited: false,
    })
}

pub(super) fn message(agent: AgentId) -> Arc<Message> {
    message_of(agent, DeliveryGuarantee::AtLeastOnce, "hello")
}

pub(super) fn record(id: AgentId, position: u64) -> StoreChange {
    let version = VersionRecord {
        version: 1,
        code_hash: Hash::ZERO,
        code_bytes: 7,
        manifest: Manifest::default(),
        deployed_at: day(0),
        deployed_by: "web".to_owned(),
        signer: None,
        former: None,
    };
    StoreChange::Agent(Box::new(AgentRecord {
        id,
        tenant_id: TenantId::NIL,
        name: format!("agent-{position}").parse().unwrap(),
        state: AgentState::Loaded,
        reason: None,
        created_at: day(0),
        created_by: "web".to_owned(),
        current: 1,
        versions: vec![version],
        position,
        last_lines: Vec::new(),
        is_passive: false,
        has_unsaved_state: false,
    }))
}

fn dead_letter_change(message: &Arc<Message>, died_at: i64) -> StoreChange {
    StoreChange::DeadLetter(Box::new(AgentDeadLetterRecord {
        address: None,
        message: Arc::clone(message),
        reason: FailureReason::HandlerFailed,
        problem: "trap".to_owned(),
        attempts: 3,
        dead_lettered_at: day(died_at),
    }))
}

fn tool_call_record(agent: AgentId, cause: &Arc<Message>) -> ToolCallRecord {
    let id = "call".to_owned();
    let tool = "search".to_owned();
    ToolCallRecord { agent, id, tool, cause: Arc::clone(cause) }
}

fn key(agent: AgentId, key: &str, value: Option<&str>) -> StoreChange {
    let change = KeyValueChange { key: key.into(), value: value.map(|value| value.as_bytes().into()) };
    StoreChange::Key { agent, change }
}

#[tokio::test]
async fn crash_preserves_acknowledged_writes_and_exactly_once_removals() {
    let dir = tempfile::tempdir().unwrap();
    let agent = AgentId::random();
    let (store, _) = open(dir.path());
    let mut messages = Vec::new();
    for _ in 0..20 {
        let message = message_of(agent, DeliveryGuarantee::ExactlyOnce, "hello");
        store.write(vec![StoreChange::Message(Arc::clone(&message))]).await.unwrap();
        messages.push(message);
    }
    let handled = messages.remove(5);
    let caused = message(AgentId::random());
    let effects = vec![
        StoreChange::MessageGone(agent, handled.id),
        key(agent, "seen", Some("1")),
        StoreChange::Message(Arc::clone(&caused)),
    ];
    assert!(commit_and_wait(&store, effects).await);
    messages.push(caused);

    let copy = copy_as_if_killed(&store, dir.path());
    let (after, found) = open(copy.path());
    let found: Vec<Arc<Message>> = found.messages.into_iter().map(|(message, _)| message).collect();
    assert_eq!(found, messages);
    assert_eq!(after.keys(agent).unwrap(), [(b"seen".to_vec(), b"1".to_vec())]);
}

#[tokio::test]
async fn callbacks_run_in_order_and_drop_flushes_changes() {
    let dir = tempfile::tempdir().unwrap();
    let agent = AgentId::random();
    let (store, _) = open(dir.path());
    let (sender, receiver) = mpsc::channel();
    for number in 0..300 {
        let message = message(agent);
        let sender = sender.clone();
        let changes = match number % 3 {
            0 => vec![StoreChange::Message(Arc::clone(&message))],
            1 => vec![StoreChange::MessageGone(agent, message.id)],
            _ => Vec::new(),
        };
        store.commit(changes, move |is_written| sender.send((number, is_written)).unwrap());
    }
    drop(sender);
    let expected: Vec<(i32, bool)> = (0..300).map(|number| (number, true)).collect();
    assert_eq!(receiver.into_iter().collect::<Vec<_>>(), expected);

    let last = message(agent);
    store.write(vec![StoreChange::Message(Arc::clone(&last))]).await.unwrap();
    assert!(commit_and_wait(&store, vec![StoreChange::MessageGone(agent, last.id)]).await);
    drop(store);
    let (_, found) = open(dir.path());
    assert_eq!(found.messages.len(), 100);
    assert!(found.messages.iter().all(|(message, _)| message.id != last.id));
}

#[tokio::test]
async fn panicking_callback_does_not_stop_the_writer() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    store.commit(vec![record(AgentId::random(), 0)], |_| panic!("by design"));
    assert!(commit_and_wait(&store, vec![record(AgentId::random(), 1)]).await);
}

#[tokio::test]
async fn duplicates_are_detected_after_handling_and_crash() {
    let dir = tempfile::tempdir().unwrap();
    let agent = AgentId::random();
    let (store, _) = open(dir.path());
    let one = message(agent);
    let again = || vec![StoreChange::Message(Arc::clone(&one)), StoreChange::TimerGone { agent, id: 1 }];
    assert_eq!(store.write(again()).await.unwrap(), StoreWriteOutcome::default());
    assert_eq!(store.write(again()).await.unwrap().duplicates, [one.id]);
    assert!(commit_and_wait(&store, vec![StoreChange::MessageGone(agent, one.id)]).await);

    let copy = copy_as_if_killed(&store, dir.path());
    let clock = Arc::new(ManualClock::default());
    let (after, _) = AgentStore::open(copy.path(), SETTINGS, clock.clone()).unwrap();
    assert_eq!(after.write(again()).await.unwrap().duplicates, [one.id]);
    let elsewhere = Arc::new(Message { tenant_id: TenantId::random(), ..Message::clone(&one) });
    assert_eq!(after.write(vec![StoreChange::Message(elsewhere)]).await.unwrap().duplicates, []);
    clock.set(day(2));
    assert_eq!(after.write(again()).await.unwrap().duplicates, []);
}

#[tokio::test]
async fn message_that_crashes_process_twice_exhausts_its_attempts() {
    let dir = tempfile::tempdir().unwrap();
    let agent = AgentId::random();
    let (store, _) = open(dir.path());
    let deadly = message(agent);
    let other = message(agent);
    let changes = [&deadly, &other].map(|message| StoreChange::Message(Arc::clone(message)));
    store.write(changes.into()).await.unwrap();
    store.crash_journal().set(0, Some((agent, other.id)));
    store.crash_journal().set(0, None);
    store.crash_journal().set(3, Some((agent, deadly.id)));

    let first = copy_as_if_killed(&store, dir.path());
    let (store, found) = open(first.path());
    let attempts = |found: LoadedAgentRecords| {
        found.messages.into_iter().map(|(_, attempts)| attempts).collect::<Vec<_>>()
    };
    assert_eq!(attempts(found), [ATTEMPTS_PER_CRASH, 0]);
    assert_eq!(store.crash_journal().slot(3), None);
    store.crash_journal().set(1, Some((agent, deadly.id)));
    let second = copy_as_if_killed(&store, first.path());
    assert_eq!(attempts(open(second.path()).1), [2 * ATTEMPTS_PER_CRASH, 0]);
}

#[tokio::test]
async fn damaged_message_is_quarantined_and_stops_all_agents() {
    let dir = tempfile::tempdir().unwrap();
    let agent = AgentId::random();
    let (store, _) = open(dir.path());
    let messages =
        ["one", "needle", "three"].map(|content| message_of(agent, DeliveryGuarantee::AtLeastOnce, content));
    let mut changes = vec![record(agent, 0)];
    changes.extend(messages.iter().map(|message| StoreChange::Message(Arc::clone(message))));
    store.write(changes).await.unwrap();
    // When the store is idle, it saves the allocator's state with a second commit.
    until("the store comes to rest", async || store.metrics().commits.len() == 2).await;

    let copy = copy_as_if_killed(&store, dir.path());
    let file = copy.path().join("agents.redb");
    let mut bytes = fs::read(&file).unwrap();
    let places: Vec<usize> = (0..bytes.len() - 6).filter(|at| bytes[*at..].starts_with(b"needle")).collect();
    assert!(!places.is_empty());
    places.into_iter().for_each(|at| bytes[at] ^= 1);
    fs::write(&file, bytes).unwrap();

    let (after, found) = open(copy.path());
    let ids: Vec<MessageId> = found.messages.iter().map(|(message, _)| message.id).collect();
    assert_eq!(ids, [messages[0].id, messages[2].id]);
    assert_eq!((found.agents.len(), after.metrics().damaged), (1, 1));
    drop(after);
    assert!(open(copy.path()).1.switches.agents_stopped, "the stop survives a restart");
}

#[tokio::test]
async fn listing_unfinished_work_fails_on_damaged_record() {
    const DAMAGED: &[u8] = b"a record without its checksum";
    for name in ["messages", "tool_calls", "letters"] {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open(dir.path());
        assert_eq!(store.unfinished(|_| Some(())), Ok(Vec::new()));

        let write = store.0.file.database.read().unwrap().as_ref().unwrap().begin_write().unwrap();
        let inserted = match name {
            "messages" => write.open_table(tables::MESSAGES).unwrap().insert(0, DAMAGED).map(drop),
            "tool_calls" => {
                write.open_table(tables::TOOL_CALLS).unwrap().insert((0, "id"), DAMAGED).map(drop)
            }
            _ => write.open_table(tables::DEAD_LETTERS).unwrap().insert((0, 0), (0, 0, DAMAGED)).map(drop),
        };
        inserted.unwrap();
        write.commit().unwrap();

        let read = store.unfinished(|_| Some(()));
        assert!(matches!(read, Err(StoreFault::Damaged { table, .. }) if table == name), "{name}: {read:?}");
        assert_eq!(store.metrics().damaged, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn online_backup_is_consistent_and_damage_is_detected() {
    const WRITES: u64 = 200;
    let dir = tempfile::tempdir().unwrap();
    let copy = tempfile::tempdir().unwrap();
    let agent = AgentId::random();
    let (store, _) = open(dir.path());
    let code_hash = store.put_code(b"module").unwrap();
    let StoreChange::Agent(mut known) = record(agent, 0) else { panic!("another change") };
    known.versions[0].code_hash = code_hash;
    store
        .write(vec![StoreChange::Agent(known), StoreChange::State { agent, state: Some(vec![7]) }])
        .await
        .unwrap();
    let writer = store.clone();
    let writing = tokio::spawn(async move {
        for number in 1..=WRITES {
            let changes =
                vec![StoreChange::Message(message(agent)), key(agent, "count", Some(&number.to_string()))];
            writer.write(changes).await.unwrap();
        }
    });
    until("some are written", async || store.metrics().messages > 20).await;
    let own = store.clone();
    let folder = copy.path().to_owned();
    tokio::task::spawn_blocking(move || own.archive(&folder, || ())).await.unwrap().unwrap();
    writing.await.unwrap();

    assert_eq!(faults(copy.path(), 9), Ok(Vec::new()));
    let names = |file: &ReadTransaction| {
        file.list_tables().unwrap().map(|table| table.name().to_owned()).collect::<Vec<String>>()
    };
    let file = tables::open_database(&copy.path().join(FILE)).unwrap();
    let copied = names(&file.begin_read().unwrap());
    assert_eq!(copied, store.0.file.read(|file| Ok(names(file))).unwrap(), "a table is not copied");
    drop(file);
    let (copied, found) = open(copy.path());
    assert_eq!((found.agents.len(), copied.state(agent).unwrap()), (1, Some(vec![7])));
    let count = found.messages.len().to_string();
    assert_eq!(copied.keys(agent).unwrap(), [(b"count".to_vec(), count.into_bytes())]);
    copied.close().await;

    fs::write(copy.path().join("code").join(format!("{code_hash}.wasm")), "Module").unwrap();
    let damaged = faults(copy.path(), 9).unwrap();
    assert!(damaged.len() == 1 && damaged[0].subject.contains(&code_hash.to_string()), "{damaged:?}");
    fs::write(copy.path().join(FILE), "nothing of it").unwrap();
    assert_eq!(faults(copy.path(), 9).unwrap()[0].subject, FILE);
}

#[tokio::test]
async fn removing_agent_deletes_its_data_except_dead_letters() {
    let dir = tempfile::tempdir().unwrap();
    let gone = AgentId::random();
    let stays = AgentId::random();
    let (store, _) = open(dir.path());
    for (position, agent) in [(1, gone), (0, stays)] {
        let message = message(agent);
        let changes = vec![
            record(agent, position),
            StoreChange::Message(Arc::clone(&message)),
            StoreChange::Attempts { agent, message: message.id, count: 1 },
            key(agent, "", Some("")),
            key(agent, "a", Some("1")),
            StoreChange::State { agent, state: Some(vec![7]) },
            StoreChange::Timer(TimerRecord {
                causal_root: None,
                slot: None,
                agent,
                id: u64::MAX,
                due_at: day(3),
            }),
            StoreChange::ToolCall(Box::new(tool_call_record(agent, &message))),
            dead_letter_change(&message, 1),
        ];
        store.write(changes).await.unwrap();
    }
    store.write(vec![key(stays, "", None), StoreChange::AgentGone(gone)]).await.unwrap();

    let copy = copy_as_if_killed(&store, dir.path());
    let (after, found) = open(copy.path());
    assert_eq!(found.agents.iter().map(|agent| agent.id).collect::<Vec<_>>(), [stays]);
    assert_eq!(found.messages.len(), 1);
    assert_eq!(
        found.timers,
        [TimerRecord { causal_root: None, slot: None, agent: stays, id: u64::MAX, due_at: day(3) }]
    );
    assert_eq!(found.tool_calls, [tool_call_record(stays, &found.messages[0].0)]);
    assert_eq!((after.keys(gone).unwrap(), after.state(gone).unwrap()), (Vec::new(), None));
    assert_eq!(after.keys(stays).unwrap(), [(b"a".to_vec(), b"1".to_vec())]);
    assert_eq!(after.state(stays).unwrap(), Some(vec![7]));
    let to =
        |agent| DeadLetterRecordFilter { agent: Some(agent), limit: 9, ..DeadLetterRecordFilter::default() };
    let letters = |agent| after.dead_letters(to(agent)).unwrap().dead_letters.len();
    assert_eq!((letters(gone), letters(stays)), (1, 1));
}

#[tokio::test]
async fn dead_letters_are_paginated_and_oldest_are_evicted() {
    let dir = tempfile::tempdir().unwrap();
    let agent = AgentId::random();
    let (store, _) = open(dir.path());
    let messages: Vec<Arc<Message>> = (0..5).map(|_| message(agent)).collect();
    store
        .write((1..).zip(&messages).map(|(died_at, message)| dead_letter_change(message, died_at)).collect())
        .await
        .unwrap();
    let page = |before, tenant_id| {
        let page = store
            .dead_letters(DeadLetterRecordFilter {
                tenant_id,
                agent: Some(agent),
                address: None,
                before,
                limit: 2,
            })
            .unwrap();
        let letters = page.dead_letters.iter().map(|letter| (letter.dead_lettered_at, letter.message.id));
        (letters.collect::<Vec<_>>(), page.is_last)
    };
    let [newest, second, third] =
        [(5, 4), (4, 3), (3, 2)].map(|(died_at, at): (i64, usize)| (day(died_at), messages[at].id));
    assert_eq!(page(None, Some(TenantId::NIL)), (vec![newest, second], false));
    assert_eq!(page(Some(second), None), (vec![third], true));
    assert_eq!(page(None, Some(TenantId::random())), (Vec::new(), true));

    store.write(vec![StoreChange::DeadLetterGone(messages[4].id)]).await.unwrap();
    // The cursor of a deleted dead letter still leads to the next page.
    assert_eq!(page(Some(newest), None), (vec![second, third], true));
    assert_eq!(store.dead_letter(messages[4].id).unwrap(), None);
    assert_eq!(store.dead_letter(messages[3].id).unwrap().unwrap().message, messages[3]);
    assert_eq!(store.metrics().dead_letters, 2);
}

#[tokio::test]
async fn pending_agent_events_breaker_state_and_stop_flag_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    let notices = ["a", "b", "c"].map(|name| NoticeRecord {
        tenant_id: TenantId::NIL,
        event_id: EventId::random(),
        entity_type: "agent".to_owned(),
        entity_id: name.to_owned(),
        event_type: "agent.stopped".to_owned(),
        created_at: day(1),
        payload: "{}".to_owned(),
    });
    let switches =
        OperatorSwitches { breaker: BreakerSwitch::Ramp { since: day(1), secs: 9 }, agents_stopped: true };
    let mut changes: Vec<StoreChange> =
        notices.iter().map(|notice| StoreChange::Notice(Box::new(notice.clone()))).collect();
    changes.push(StoreChange::Switches(switches.clone()));
    store.write(changes).await.unwrap();
    let (first, _) = store.notices(1).unwrap().remove(0);
    assert!(commit_and_wait(&store, vec![StoreChange::NoticeGone(first)]).await);
    store.close().await;
    assert_eq!(store.write(Vec::new()).await, Err(StoreFault::Closed));
    assert!(!commit_and_wait(&store, Vec::new()).await);

    let (after, found) = open(dir.path());
    let left: Vec<NoticeRecord> = after.notices(9).unwrap().into_iter().map(|(_, notice)| notice).collect();
    assert_eq!(left, notices[1..]);
    assert_eq!(found.switches, switches);
}

#[tokio::test]
async fn last_handle_can_be_dropped_on_writer_thread() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    let (leave, left) = mpsc::channel::<()>();
    let (sender, receiver) = oneshot::channel();
    let last = store.clone();
    store.commit(vec![record(AgentId::random(), 0)], move |_| {
        left.recv().unwrap();
        drop(last);
        sender.send(()).unwrap();
    });
    drop(store);
    leave.send(()).unwrap();
    receiver.await.unwrap();
    let reopened = || AgentStore::open(dir.path(), SETTINGS, Arc::new(ManualClock::default()));
    until("the file is closed", async || reopened().is_ok_and(|(_, found)| found.agents.len() == 1)).await;
}

/// A disk that, once full, accepts writes only to space that is already allocated.
#[derive(Debug, Default)]
struct FillableDisk {
    is_full: AtomicBool,
    used: AtomicU64,
}

#[derive(Debug)]
struct FillableDiskBackend(FileBackend, Arc<FillableDisk>);

impl StorageBackend for FillableDiskBackend {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let end = offset + data.len() as u64;
        if self.1.is_full.load(Ordering::SeqCst) && end > self.1.used.load(Ordering::SeqCst) {
            return Err(ErrorKind::StorageFull.into());
        }
        self.1.used.fetch_max(end, Ordering::SeqCst);
        self.0.write(offset, data)
    }
}

#[tokio::test]
async fn a_full_disk_acknowledges_nothing_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let agent = AgentId::random();
    let disk = Arc::new(FillableDisk::default());
    let same = Arc::clone(&disk);
    let opener = move |path: &Path| {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path).unwrap();
        Builder::new()
            .create_with_backend(FillableDiskBackend(FileBackend::new(file).unwrap(), Arc::clone(&same)))
    };
    let clock = Arc::new(ManualClock::default());
    let (store, _) = AgentStore::open_with(dir.path(), SETTINGS, clock, Box::new(opener)).unwrap();
    let large = || message_of(agent, DeliveryGuarantee::AtLeastOnce, &"x".repeat(8 << 20));
    // The later messages need more space than the file has allocated after the first one.
    let refused = large();
    let waits = [large(), large(), large(), large()];

    disk.is_full.store(true, Ordering::SeqCst);
    let answer = store.write(vec![StoreChange::Message(Arc::clone(&refused))]).await;
    assert!(matches!(answer, Err(StoreFault::Stuck(_))), "{answer:?}");
    disk.is_full.store(false, Ordering::SeqCst);
    until("the store writes again", async || store.write_failure().is_none()).await;

    disk.is_full.store(true, Ordering::SeqCst);
    let (sender, mut receiver) = oneshot::channel();
    let changes = waits.iter().cloned().map(StoreChange::Message).collect();
    store.commit(changes, move |is_written| sender.send(is_written).unwrap());
    until("the disk refuses", async || store.write_failure().is_some()).await;
    assert!(receiver.try_recv().is_err());
    assert!(matches!(store.write(Vec::new()).await, Err(StoreFault::Stuck(_))));
    until("agents can still start", async || store.keys(agent) == Ok(Vec::new())).await;

    disk.is_full.store(false, Ordering::SeqCst);
    assert!(receiver.await.unwrap());
    until("the store writes again", async || store.write_failure().is_none()).await;
    assert_eq!(store.write(vec![StoreChange::Message(Arc::clone(&refused))]).await.unwrap().duplicates, []);
    drop(store);
    let (_, found) = open(dir.path());
    let ids: Vec<MessageId> = found.messages.iter().map(|(message, _)| message.id).collect();
    assert_eq!(ids, waits.iter().chain([&refused]).map(|message| message.id).collect::<Vec<_>>());
}

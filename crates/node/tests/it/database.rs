//! Test databases, and a fixture that fills a store with representative data.
//!
//! On PostgreSQL, each test has its own database, which is dropped at the end. Without a server, the tests
//! fail with instructions for getting one.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use bowline_conformance::{TestDatabase, TestEngine};
use bowline_store::{
    AgentKeyRecord, AgentKeyStatus, CommitmentInsertOutcome, CommitmentOrigin, CursorRecord, EventLogStore,
    TILE_HEIGHT, VerifiedBatch,
};
use bowline_types::{AgentId, BatchId, CommandId, EventId, StoreId, StreamId, TenantId, Timestamp};
use bowline_ves::{
    Commitment, Draft, Hash, SecretKey, SequencerSigner, Tree, VerifiedEvent, sign_envelope, verify,
};
use futures_util::future::LocalBoxFuture;
use uuid::Uuid;

/// The time limit of a whole test, in seconds.
const TEST_SECS_MAX: u64 = 300;

pub(crate) fn run(test: impl Future<Output = ()>) {
    run_boxed(Box::pin(test));
}

/// This is not generic, so that the runtime's code is compiled once and not for every test.
fn run_boxed(test: LocalBoxFuture<'_, ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let in_time =
        runtime.block_on(async { tokio::time::timeout(Duration::from_secs(TEST_SECS_MAX), test).await });
    in_time.expect("the test took too long");
}

pub(crate) fn run_on<T: Future<Output = ()>>(engine: TestEngine, test: impl FnOnce(TestEngine) -> T) {
    run(test(engine));
}

/// A database without tables, into which a backup can be restored.
pub(crate) async fn new_database(engine: TestEngine) -> TestDatabase {
    TestDatabase::unmigrated(engine, bowline_node::schema()).await
}

/// The content that [`populate_store`] has put into a store.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FixtureStreams {
    /// 12 events of three entities; commitments over 1 to 5 and 6 to 10; a follower at 12.
    pub(crate) small: StreamId,
    /// 600 events of one entity under one commitment.
    pub(crate) large: StreamId,
}

/// Signs and appends as a node does.
#[derive(Debug)]
pub(crate) struct FixtureEventWriter {
    agent: SecretKey,
    agent_id: AgentId,
    signer: Arc<SequencerSigner>,
}

impl FixtureEventWriter {
    pub(crate) async fn new(store: &dyn EventLogStore, tenants: &[TenantId]) -> Self {
        let agent = SecretKey::from_seed([7; 32]);
        let agent_id = AgentId::from_bytes([2; 16]);
        for tenant_id in tenants {
            let key = AgentKeyRecord {
                tenant_id: *tenant_id,
                agent_id,
                key_id: 1,
                public_key: agent.public().to_bytes(),
                status: AgentKeyStatus::Active,
                valid_from: None,
                valid_to: None,
                created_at: at(0),
                revoked_at: None,
                revoked_reason: None,
            };
            store.register_agent_key(key).await.unwrap();
        }
        let sequencer_id = Uuid::from_u128(33);
        let key = SecretKey::from_seed([9; 32]);
        let record =
            store.register_sequencer_key(sequencer_id, key.public().to_bytes(), at(0)).await.unwrap();
        Self {
            agent,
            agent_id,
            signer: Arc::new(SequencerSigner { sequencer_id, key_version: record.key_version, key }),
        }
    }

    fn event(&self, stream: StreamId, entity: u64, event_type: &str, payload: &str) -> VerifiedEvent {
        let draft = Draft {
            stream,
            event_id: EventId::random(),
            source_agent_id: self.agent_id,
            agent_key_id: 1,
            entity_type: "order".to_owned(),
            entity_id: format!("o-{entity}"),
            event_type: event_type.to_owned(),
            created_at: "2025-06-01T12:00:00Z".to_owned(),
            payload: payload.into(),
            command_id: Some(CommandId::random()),
            base_version: None,
        };
        verify(sign_envelope(draft, &self.agent).unwrap(), Ok(&self.agent.public())).unwrap()
    }

    pub(crate) async fn append_generated(
        &self,
        store: &dyn EventLogStore,
        stream: StreamId,
        count: u64,
        entities: u64,
    ) {
        for chunk in (0..count).collect::<Vec<_>>().chunks(100) {
            let event = |n: &u64| self.event(stream, n % entities, "order.placed", &format!("{{\"n\":{n}}}"));
            let now = at(i64::try_from(chunk[0]).unwrap());
            self.append(store, chunk.iter().map(event).collect(), now).await;
        }
    }

    /// Writes events of these types with these payloads.
    pub(crate) async fn write(&self, store: &dyn EventLogStore, stream: StreamId, events: &[(&str, &str)]) {
        let event = |(event_type, payload): &(&str, &str)| self.event(stream, 0, event_type, payload);
        self.append(store, events.iter().map(event).collect(), at(0)).await;
    }

    async fn append(&self, store: &dyn EventLogStore, events: Vec<VerifiedEvent>, now: Timestamp) {
        let batch = VerifiedBatch { events, keys_epoch: u64::MAX >> 1 };
        store.append(batch, Arc::clone(&self.signer), now).await.unwrap();
    }
}

pub(crate) async fn commit(store: &dyn EventLogStore, stream: StreamId, start: u64, end: u64) {
    let tree = Tree::new(store.leaves(stream, start, end).await.unwrap());
    let last = store.last_commitment(stream).await.unwrap();
    let prev = last.map_or(Hash::ZERO, |last| last.commitment.new_state_root);
    let sealed = Commitment::seal(BatchId::random(), stream, &tree, start, end, prev, at(0)).unwrap();
    let inserted = store.insert_commitment(sealed, tree.upper(TILE_HEIGHT), CommitmentOrigin::Client).await;
    assert_eq!(inserted.unwrap(), CommitmentInsertOutcome::Inserted);
}

/// Fills an empty store and closes it.
pub(crate) async fn populate_store(database: &TestDatabase) -> FixtureStreams {
    let store = database.open().await;
    let [small, large] =
        [1, 2].map(|n| StreamId::new(TenantId::from_bytes([n; 16]), StoreId::from_bytes([n; 16])));
    let writer = FixtureEventWriter::new(store.as_ref(), &[small.tenant_id, large.tenant_id]).await;
    for _ in 0..4 {
        writer.append_generated(store.as_ref(), small, 3, 3).await;
    }
    writer.append_generated(store.as_ref(), large, 600, 1).await;
    commit(store.as_ref(), small, 1, 5).await;
    commit(store.as_ref(), small, 6, 10).await;
    commit(store.as_ref(), large, 1, 600).await;
    let cursor = CursorRecord { follower: "reader".to_owned(), stream: small, sequence_number: 12 };
    store.advance_cursor(cursor).await.unwrap();
    store.close().await;
    FixtureStreams { small, large }
}

/// Returns a time relative to the start of the test clock.
pub(crate) fn at(seconds: i64) -> Timestamp {
    Timestamp::from_micros((1_750_000_000 + seconds) * 1_000_000)
}

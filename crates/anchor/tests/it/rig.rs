//! Test fixture with a store of commitments, a chain with a contract, and an anchoring process. The process
//! can be dropped at any point to simulate a kill.

use std::sync::Arc;
use std::time::Duration;

use bowline_anchor::tables::{AnchorFilter, AnchorRow, AnchorSendState, AnchorStore};
use bowline_anchor::{AnchorDependencies, AnchorHandle, AnchorService, AnchorStageObserver, Config};
use bowline_event_log::{CommitRange, CommitmentService};
use bowline_runtime::{ShutdownSignal, SystemClock};
use bowline_store::{
    CommitmentOrigin, CommitmentRecord, EventLogStore, SqliteConfig, SqliteStore, VerifiedBatch,
};
use bowline_types::{AgentId, EventId, Secret, StoreId, StreamId, TenantId, Timestamp};
use bowline_ves::{Draft, SecretKey, SequencerSigner, VerifiedEvent, event_signing_hash, sign_envelope};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use uuid::Uuid;

use crate::support::{AnchorContractFixture, KEYS, poll_until_some};

/// The components of an anchoring test.
pub(crate) struct AnchorFixture {
    pub(crate) chain: AnchorContractFixture,
    pub(crate) store: Arc<dyn EventLogStore>,
    pub(crate) config: Config,
    _folder: Option<TempDir>,
}

/// A running anchoring process.
pub(crate) struct RunningAnchorService {
    pub(crate) handle: AnchorHandle,
    task: JoinHandle<()>,
}

impl RunningAnchorService {
    /// Aborts the process, like `kill -9`.
    pub(crate) async fn kill(mut self) {
        self.task.abort();
        drop((&mut self.task).await);
    }
}

impl Drop for RunningAnchorService {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl AnchorFixture {
    /// Creates a fixture with a `BowlineAnchor` contract, finality after one confirmation, and short delays.
    pub(crate) async fn new() -> AnchorFixture {
        Self::with_chain(AnchorContractFixture::bowline().await).await
    }

    pub(crate) async fn with_chain(chain: AnchorContractFixture) -> AnchorFixture {
        let folder = tempfile::tempdir().unwrap();
        let (store, _) = SqliteStore::open(SqliteConfig::new(folder.path().join("line.db"))).await.unwrap();
        AnchorFixture { _folder: Some(folder), ..Self::with_store(chain, Arc::new(store)) }
    }

    /// Creates a fixture on a store that the test has opened.
    pub(crate) fn with_store(chain: AnchorContractFixture, store: Arc<dyn EventLogStore>) -> AnchorFixture {
        let config = Config {
            rpc_url: Some(Secret::new(chain.anvil.url())),
            contract: Some(chain.contract.to_string()),
            private_key: Some(Secret::new(KEYS[1])),
            chain_id: 31_337,
            interval_secs: 0,
            finality_confirmations: 1,
            finality_poll_secs: 0,
            reconcile_secs: 0,
            call_secs_max: 5,
            breaker_open_secs: 1,
            poll_ms: 20,
            ..Config::default()
        };
        AnchorFixture { chain, store, config, _folder: None }
    }

    /// Appends `count` commitments of two events each to a stream.
    pub(crate) async fn commit(&self, stream: StreamId, count: usize) -> Vec<CommitmentRecord> {
        let commitments = self.commitments();
        let mut records = Vec::new();
        for _ in 0..count {
            self.append(stream, 2).await;
            let range = CommitRange::default();
            records.push(commitments.commit(stream, range, CommitmentOrigin::Client).await.unwrap());
        }
        records
    }

    pub(crate) fn commitments(&self) -> CommitmentService {
        CommitmentService::new(self.line(), Arc::new(SystemClock), 1_000)
    }

    async fn append(&self, stream: StreamId, count: usize) {
        let events = (0..count).map(|_| event(stream)).collect();
        let key = SecretKey::from_seed([1; 32]);
        let signer = SequencerSigner { sequencer_id: Uuid::from_u128(33), key_version: 1, key };
        let batch = VerifiedBatch { events, keys_epoch: u64::MAX };
        self.store.append(batch, Arc::new(signer), Timestamp::from_micros(0)).await.unwrap();
    }

    pub(crate) fn line(&self) -> Arc<dyn EventLogStore> {
        Arc::clone(&self.store)
    }

    pub(crate) fn start(&self) -> RunningAnchorService {
        self.start_with(&self.config, None)
    }

    pub(crate) fn start_with(
        &self,
        config: &Config,
        observer: Option<Arc<dyn AnchorStageObserver>>,
    ) -> RunningAnchorService {
        self.start_with_dependencies(config, AnchorDependencies { observer, ..self.dependencies() })
    }

    pub(crate) fn start_with_dependencies(
        &self,
        config: &Config,
        dependencies: AnchorDependencies,
    ) -> RunningAnchorService {
        let (service, handle) = AnchorService::build(config, dependencies).unwrap();
        let task = tokio::spawn(async move {
            service.run(ShutdownSignal::new()).await.unwrap();
        });
        RunningAnchorService { handle, task }
    }

    pub(crate) fn tables(&self) -> Arc<dyn AnchorStore> {
        bowline_anchor::tables::open(&self.store.engine())
    }

    pub(crate) fn dependencies(&self) -> AnchorDependencies {
        AnchorDependencies { store: self.line(), clock: Arc::new(SystemClock), observer: None }
    }

    pub(crate) async fn rows(&self, stream: StreamId) -> Vec<AnchorRow> {
        self.tables().anchor_rows(AnchorFilter { stream, after: 0, limit: 20_000 }).await.unwrap()
    }

    /// Mines blocks until all of a stream's commitments are final.
    pub(crate) async fn mine_until_anchored(&self, stream: StreamId) -> Vec<AnchorRow> {
        poll_until_some(|| async {
            self.chain.anvil.mine(1).await;
            let rows = self.rows(stream).await;
            rows.iter().all(|row| row.commitment.anchor.is_some()).then_some(rows)
        })
        .await
    }

    /// Waits until all of the stream's commitments are in sends with the given state.
    pub(crate) async fn wait_for_send_state(&self, stream: StreamId, state: AnchorSendState) {
        poll_until_some(|| async {
            let rows = self.rows(stream).await;
            let there = rows.iter().all(|row| row.send.as_ref().is_some_and(|send| send.state == state));
            (there && !rows.is_empty()).then_some(())
        })
        .await;
    }

    /// Waits until the process reports a problem with `code`, and returns its message and fix.
    pub(crate) async fn wait_for_problem(&self, running: &RunningAnchorService, code: &str) -> String {
        let found = tokio::time::timeout(Duration::from_secs(60), async {
            loop {
                let problem = running.handle.status().await.unwrap().trouble;
                if let Some(problem) = problem.filter(|problem| problem.code == code) {
                    return format!("{} {}", problem.message, problem.fix);
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
        match found.await {
            Ok(text) => text,
            Err(_) => panic!("no {code}: {:?}", running.handle.status().await.unwrap().trouble),
        }
    }

    /// Returns the number of the stream's commitments in the contract.
    pub(crate) async fn on_chain_count(&self, stream: StreamId) -> u64 {
        let head = bowline_anchor::abi::BowlineAnchor::headCall {
            streamId: crate::support::to_b256(bowline_ves::stream_hash(stream)),
        };
        self.chain.view(&head).await.length
    }
}

pub(crate) fn new_stream() -> StreamId {
    StreamId::new(TenantId::random(), StoreId::random())
}

fn event(stream: StreamId) -> VerifiedEvent {
    let draft = Draft {
        stream,
        event_id: EventId::random(),
        source_agent_id: AgentId::from_bytes([2; 16]),
        agent_key_id: 1,
        entity_type: "order".to_owned(),
        entity_id: "o-1".to_owned(),
        event_type: "order.placed".to_owned(),
        created_at: "2025-06-01T12:00:00Z".to_owned(),
        payload: "{}".into(),
        command_id: None,
        base_version: None,
    };
    let envelope = sign_envelope(draft, &SecretKey::from_seed([7; 32])).unwrap();
    let created_at = envelope.created_at_timestamp().unwrap();
    VerifiedEvent { signing_hash: event_signing_hash(&envelope), envelope, created_at }
}

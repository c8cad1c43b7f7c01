//! The test fixture: a store, a chain with registries, and an indexer between them. Dropping the indexer at
//! any moment simulates a killed process.

use std::collections::HashSet;
use std::sync::Arc;

use bowline_indexer::{
    ChainIndexingStatus, Config, IndexedChainConfig, IndexerDependencies, IndexerHandle, IndexerService,
    RegistryAddresses, audit,
};
use bowline_runtime::{ShutdownSignal, SystemClock};
use bowline_store::{
    AgentKeyFilter, DatabaseSchema, EventLogStore, ReadQuery, SnapshotSourceRows, SourceInconsistency,
    SqliteConfig, SqliteSnapshot, SqliteStore, StoreSnapshot, StoredEvent,
};
use bowline_types::{Secret, chain_agent, chain_source, chain_stream};
use bowline_ves::{AgentPublicKey, SecretKey, SequencerSigner, verify};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use uuid::Uuid;

use crate::registries::DeployedRegistries;
use bowline_test_servers::{Anvil, parse_quantity, poll_until_some};

pub(crate) const CHAIN: u64 = 31_337;

/// The components of a test.
pub(crate) struct IndexerFixture {
    pub(crate) anvil: Anvil,
    pub(crate) deployed: DeployedRegistries,
    pub(crate) store: Arc<dyn EventLogStore>,
    pub(crate) config: Config,
    folder: TempDir,
}

/// A running indexer.
pub(crate) struct RunningIndexer {
    pub(crate) handle: IndexerHandle,
    task: JoinHandle<()>,
}

impl RunningIndexer {
    pub(crate) fn status(&self) -> ChainIndexingStatus {
        self.handle.status().remove(0)
    }

    /// Aborts the indexer, as `kill -9` would.
    pub(crate) async fn kill(mut self) {
        self.task.abort();
        drop((&mut self.task).await);
    }

    /// Waits until the status satisfies the predicate, and returns it.
    pub(crate) async fn wait_for_status(
        &self,
        predicate: impl Fn(&ChainIndexingStatus) -> bool,
    ) -> ChainIndexingStatus {
        poll_until_some(|| async {
            let status = self.status();
            predicate(&status).then_some(status)
        })
        .await
    }

    /// Waits until `block` is indexed.
    pub(crate) async fn wait_for_block(&self, block: u64) {
        self.wait_for_status(|status| status.block >= Some(block)).await;
    }
}

impl Drop for RunningIndexer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl IndexerFixture {
    pub(crate) async fn new() -> IndexerFixture {
        let folder = tempfile::tempdir().unwrap();
        let (store, _) = SqliteStore::open(SqliteConfig::new(folder.path().join("line.db"))).await.unwrap();
        Self::with_store(Arc::new(store), folder).await
    }

    pub(crate) async fn with_store(store: Arc<dyn EventLogStore>, folder: TempDir) -> IndexerFixture {
        let anvil = Anvil::start(&[]);
        let deployed = DeployedRegistries::deploy(&anvil).await;
        let config = config(anvil.url(), &deployed);
        IndexerFixture { anvil, deployed, store, config, folder }
    }

    pub(crate) fn start(&self) -> RunningIndexer {
        start(&self.config, &self.store, 1)
    }

    /// Returns the fixture's settings with different endpoints.
    pub(crate) fn config_with_endpoints(&self, urls: &str) -> Config {
        let mut config = self.config.clone();
        config.chains[0].rpc_urls = Secret::new(urls);
        config
    }

    /// Registers each ID in a block of its own.
    pub(crate) async fn register(&self, ids: std::ops::Range<u64>) {
        for id in ids {
            self.deployed.register(&self.anvil, id).await;
        }
    }

    /// Waits until the event log has exactly the chain's logs, once each and in order.
    pub(crate) async fn wait_until_settled(&self, running: &RunningIndexer) -> Vec<StoredEvent> {
        let last = self.anvil.height().await;
        running.wait_for_block(last).await;
        poll_until_some(|| async {
            (self.unretracted_logs().await == self.chain_logs().await).then_some(())
        })
        .await;
        self.events().await
    }

    pub(crate) async fn events(&self) -> Vec<StoredEvent> {
        read_verified_stream(&self.store, CHAIN).await
    }

    /// Returns the block number, log index, block hash and transaction hash of each unretracted log.
    pub(crate) async fn unretracted_logs(&self) -> Vec<(u64, u64, String, String)> {
        unretracted_logs_in(&self.events().await)
    }

    /// The audit's findings about the chain.
    pub(crate) async fn audit_findings(&self) -> Vec<SourceInconsistency> {
        let file = self.folder.path().join("line.db");
        audit_snapshot(&mut SqliteSnapshot::open(file, &DatabaseSchema::default()).await.unwrap()).await
    }

    /// Returns the logs that the chain itself reports.
    pub(crate) async fn chain_logs(&self) -> Vec<(u64, u64, String, String)> {
        let DeployedRegistries { identity, reputation, validation, .. } = self.deployed;
        let filter =
            json!({"address": [identity, reputation, validation], "fromBlock": "0x0", "toBlock": "latest"});
        let logs = self.anvil.call("eth_getLogs", json!([filter])).await;
        let text = |log: &Value, key: &str| log[key].as_str().unwrap().to_owned();
        let log = |log: &Value| {
            let place = (parse_quantity(&log["blockNumber"]), parse_quantity(&log["logIndex"]));
            (place.0, place.1, text(log, "blockHash"), text(log, "transactionHash"))
        };
        logs.as_array().unwrap().iter().map(log).collect()
    }
}

/// The audit's findings about the chain in a store.
pub(crate) async fn audit_snapshot(snapshot: &mut dyn StoreSnapshot) -> Vec<SourceInconsistency> {
    let traces = snapshot.sources().await.unwrap();
    assert!(traces.iter().any(|trace| trace.source == chain_source(CHAIN).as_str()));
    let mut breaks: Vec<_> = traces.iter().flat_map(SnapshotSourceRows::inconsistencies).collect();
    breaks.extend(audit::find_inconsistencies(snapshot, None, 9).await.unwrap());
    breaks
}

/// Returns settings with intervals and timeouts short enough for tests.
pub(crate) fn config(urls: &str, deployed: &DeployedRegistries) -> Config {
    let registries = RegistryAddresses {
        identity: Some(deployed.identity.to_string()),
        reputation: Some(deployed.reputation.to_string()),
        validation: Some(deployed.validation.to_string()),
    };
    let chain = IndexedChainConfig {
        chain_id: CHAIN,
        name: Some("Test Chain".to_owned()),
        rpc_urls: Secret::new(urls),
        registries,
        requests_per_sec: 0,
        poll_ms: 20,
        ..IndexedChainConfig::default()
    };
    Config { chains: vec![chain], lease_secs: 1, call_secs_max: 5, breaker_open_secs: 1, ..Config::default() }
}

/// Starts an indexer with the key of that seed.
pub(crate) fn start(config: &Config, store: &Arc<dyn EventLogStore>, seed: u8) -> RunningIndexer {
    let signer = SequencerSigner {
        sequencer_id: Uuid::from_u128(33),
        key_version: 1,
        key: SecretKey::from_seed([9; 32]),
    };
    let dependencies = IndexerDependencies {
        store: Arc::clone(store),
        clock: Arc::new(SystemClock),
        signer: Arc::new(signer),
        key: Arc::new(SecretKey::from_seed([seed; 32])),
    };
    let (service, handle) = IndexerService::build(config, dependencies).unwrap();
    let task = tokio::spawn(async move {
        service.run(ShutdownSignal::new()).await.unwrap();
    });
    RunningIndexer { handle, task }
}

pub(crate) fn payload(event: &StoredEvent) -> Value {
    serde_json::from_str(event.envelope.payload.text()).unwrap()
}

pub(crate) fn unretracted_logs_in(events: &[StoredEvent]) -> Vec<(u64, u64, String, String)> {
    let taken_back: HashSet<String> =
        events.iter().filter_map(|event| payload(event)["retracts"].as_str().map(str::to_owned)).collect();
    let stands = |event: &&StoredEvent| {
        event.envelope.event_type != "Retracted" && !taken_back.contains(&event.envelope.event_id.to_string())
    };
    let text = |payload: &Value, key: &str| payload[key].as_str().unwrap().to_owned();
    let log = |event: &StoredEvent| {
        let payload = payload(event);
        let place = (payload["block_number"].as_u64().unwrap(), payload["log_index"].as_u64().unwrap());
        (place.0, place.1, text(&payload, "block_hash"), text(&payload, "transaction_hash"))
    };
    events.iter().filter(stands).map(log).collect()
}

/// Reads a chain's stream, and asserts that its sequence numbers have no gaps and that every signature
/// verifies.
pub(crate) async fn read_verified_stream(store: &Arc<dyn EventLogStore>, chain: u64) -> Vec<StoredEvent> {
    let stream = chain_stream(chain);
    let keys =
        store.agent_keys(AgentKeyFilter::new(stream.tenant_id, Some(chain_agent(chain)), 100)).await.unwrap();
    let mut query = ReadQuery::from(stream, 1, 1_000);
    let mut events = Vec::new();
    loop {
        let page = store.read(query.clone()).await.unwrap();
        events.extend(page.events);
        let Some(next) = page.next else { break };
        query.from = next;
    }
    for (event, expected) in events.iter().zip(1..) {
        assert_eq!(event.receipt.sequence_number, expected);
        let key = keys.iter().find(|key| key.key_id == event.envelope.agent_key_id).unwrap();
        let key = AgentPublicKey::from_bytes(&key.public_key).unwrap();
        verify(event.envelope.clone(), Ok(&key)).unwrap();
    }
    events
}

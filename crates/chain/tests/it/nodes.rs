//! Runs complete nodes of one chain in a single process. Each has its own event log, directory and key, and
//! they communicate over HTTP.
//!
//! A node can be stopped and restarted on its existing files. Dropping it without [`RunningNode::stop`] simulates
//! a crash, and nothing is flushed.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bowline_chain::{
    Account, ChainHandle, ChainNode, ChainNodeBuildError, ChainNodeDependencies, Config, Height,
    SignedTransaction, StateError, Transaction, TransactionAction, sync,
};
use bowline_conformance::events::signer;
use bowline_conformance::within_deadline;
use bowline_event_log::{EventLogDependencies, EventLogHandle, EventLogService};
use bowline_http::{HttpServer, ServerLimits};
use bowline_runtime::{Clock, ShutdownSignal, SystemClock};
use bowline_store::{EventLogStore, SqliteConfig, SqliteStore};
use bowline_ves::SecretKey;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::JoinHandle;

/// The sender's initial balance of fee tokens.
pub(crate) const INITIAL_BALANCE: u64 = 1_000_000_000_000;

/// The gas limit of a [`transfer`], which is also its maximum fee.
pub(crate) const GAS_LIMIT: u64 = 50_000;

/// Returns the key of the account that holds all tokens at genesis.
pub(crate) fn sender() -> SecretKey {
    SecretKey::from_seed([90; 32])
}

pub(crate) fn account_of(key: &SecretKey) -> Account {
    Account(key.public().to_bytes())
}

/// The account that receives transfers.
pub(crate) const RECEIVER: Account = Account([91; 32]);

pub(crate) fn node_key(number: u8) -> SecretKey {
    SecretKey::from_seed([number; 32])
}

/// Returns the configuration of a small chain on which nodes 1 to 3 may produce blocks, with `changes`
/// applied.
pub(crate) fn config(changes: Value) -> Config {
    let keys: Vec<Account> = (1..=3).map(|number| account_of(&node_key(number))).collect();
    let mut tree = json!({
        "id": "test",
        "block_time_ms": 100,
        "heartbeat_secs": 3_600,
        "sequencers": keys,
        "genesis": [{"account": account_of(&sender()), "balance": INITIAL_BALANCE}],
        "execution": {"workers": 2, "memory_mib": 16},
        "pool": {"memory_mib": 16},
        "state": {"cache_mib": 8},
        "wasm": {"cache_mib": 16},
        "snapshots": {"every": 0},
    });
    for (name, value) in changes.as_object().unwrap() {
        tree[name] = value.clone();
    }
    serde_json::from_value(tree).unwrap()
}

/// Signs a transaction from the sender.
pub(crate) fn signed(nonce: u64, gas_limit: u64, action: TransactionAction) -> SignedTransaction {
    let transaction = Transaction {
        chain: "test".parse().unwrap(),
        sender: account_of(&sender()),
        nonce,
        gas_limit,
        gas_price: 1,
        valid_until: 0,
        action,
    };
    SignedTransaction::sign(transaction, &sender())
}

/// Returns a transfer to the receiver.
pub(crate) fn transfer(nonce: u64, amount: u64) -> SignedTransaction {
    signed(nonce, GAS_LIMIT, TransactionAction::Transfer { to: RECEIVER, amount })
}

/// Returns an account's balance on the given node.
pub(crate) fn balance(handle: &ChainHandle, account: &Account) -> u64 {
    bowline_chain::execution::account(&handle.state().view(), account).unwrap().balance
}

pub(crate) fn height(handle: &ChainHandle) -> Height {
    handle.state().view().height()
}

/// Creates an event log over `store`. Its background tasks are not started, because the chain writes directly
/// to the store.
pub(crate) fn line(store: &Arc<dyn EventLogStore>, clock: Arc<dyn Clock>) -> EventLogHandle {
    let dependencies =
        EventLogDependencies { store: Arc::clone(store), signer: signer(), clock, payloads: None };
    EventLogService::build(&bowline_event_log::Config::default(), dependencies).1
}

/// A node's store, directory, key and clock.
pub(crate) struct ChainNodeFixture {
    pub(crate) store: Arc<dyn EventLogStore>,
    pub(crate) dir: TempDir,
    pub(crate) key: u8,
    pub(crate) clock: Arc<dyn Clock>,
}

impl ChainNodeFixture {
    pub(crate) fn new(store: Arc<dyn EventLogStore>, key: u8) -> Self {
        Self { store, dir: tempfile::tempdir().unwrap(), key, clock: Arc::new(SystemClock) }
    }

    /// Creates a node's environment with an SQLite store in its own directory.
    pub(crate) async fn embedded(key: u8) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let schema = bowline_store::DatabaseSchema::with(&[bowline_chain::MIGRATIONS]);
        let (store, _) =
            SqliteStore::open(SqliteConfig { schema, ..SqliteConfig::new(dir.path().join("line.db")) })
                .await
                .unwrap();
        Self { store: Arc::new(store), dir, key, clock: Arc::new(SystemClock) }
    }

    pub(crate) fn chain_dir(&self) -> &Path {
        self.dir.path()
    }

    /// Opens the node, waiting until any previous instance has released its files.
    pub(crate) async fn open(&self, config: &Config) -> (ChainNode, ChainHandle) {
        let dependencies = ChainNodeDependencies {
            line: line(&self.store, Arc::clone(&self.clock)),
            key: Arc::new(node_key(self.key)),
            dir: self.chain_dir().to_owned(),
        };
        within_deadline(async {
            loop {
                match ChainNode::build(config, dependencies.clone()).await {
                    Err(ChainNodeBuildError::State(StateError::Locked) | ChainNodeBuildError::Pool(_)) => {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                    built => return built.unwrap(),
                }
            }
        })
        .await
    }

    /// Opens and runs the node, serving its routes on `server` if given.
    pub(crate) async fn start(&self, config: &Config, server: Option<HttpServer>) -> RunningNode {
        self.start_after(config, server, async {}).await
    }

    /// Serves other nodes immediately, but produces or follows blocks only after `gate` completes.
    pub(crate) async fn start_after(
        &self,
        config: &Config,
        server: Option<HttpServer>,
        gate: impl Future<Output = ()>,
    ) -> RunningNode {
        let (node, handle) = self.open(config).await;
        let shutdown = ShutdownSignal::new();
        let mut tasks = Vec::new();
        if let Some(server) = server {
            let routes = sync::routes(handle.clone(), server.stopping());
            let serving = server.with_router(routes).run(shutdown.clone(), Duration::from_secs(5));
            tasks.push(tokio::spawn(async move { serving.await.unwrap() }));
        }
        gate.await;
        tasks.insert(0, tokio::spawn(node.run(shutdown.clone())));
        RunningNode { handle, shutdown, tasks }
    }
}

/// A running node.
pub(crate) struct RunningNode {
    pub(crate) handle: ChainHandle,
    shutdown: ShutdownSignal,
    tasks: Vec<JoinHandle<()>>,
}

impl RunningNode {
    /// Shuts the node down gracefully.
    pub(crate) async fn stop(self) {
        self.shutdown.begin();
        for task in self.tasks {
            within_deadline(task).await.unwrap();
        }
    }
}

/// Binds a listener to a free port, or to the address of a previous node.
pub(crate) async fn listen(address: Option<SocketAddr>) -> HttpServer {
    // Only a quarter of the connections can be open, because these routes run without the usual middleware.
    let limits = ServerLimits { header_secs_max: 5, slow_reader_secs_max: 5, connections_max: 1_024 };
    let address = address.unwrap_or_else(|| SocketAddr::from(([127, 0, 0, 1], 0)));
    within_deadline(async {
        loop {
            match HttpServer::bind(address, limits).await {
                Err(_) if address.port() != 0 => tokio::time::sleep(Duration::from_millis(5)).await,
                bound => return bound.unwrap(),
            }
        }
    })
    .await
}

pub(crate) fn url(server: &HttpServer) -> String {
    format!("http://{}", server.address())
}

//! Tests the bridge against a simulated network. Everything must be written exactly once, regardless of
//! network faults and process crashes.
//!
//! Blocks are built by hand with the operations that each test needs.

mod budget;
mod failover;
mod network_faults;

use std::path::Path;
use std::sync::{Arc, Mutex};

use bowline_accumulate::simulator::{
    AccumulateSimulator, FaultKind, Options, SimulatedIdentity, SimulatorFault,
};
use bowline_accumulate::{
    AccountUrl, AccumulateClient, AuthOperation, ClientTimeouts, DataEntry, EnvelopeSignature, KeyPageSigner,
    TransactionBody, TransactionDraft, TransactionEnvelope,
};
use bowline_chain::bridge::{
    BlockSource, Bridge, BridgeStatusSnapshot, CommittedBlock, Config, CreditsConfig, StagerConfig,
    SubmitterConfig,
};
use bowline_chain::{
    Account, Address, Block, BridgeOperation, BridgeOperationScope, Header, Height, Receipt, SignedHeader,
    SignedTransaction, Transaction, TransactionAction, receipts_root, transactions_root,
};
use bowline_conformance::wait_for_some as until;
use bowline_runtime::{Clock, ShutdownSignal, SystemClock, async_trait};
use bowline_types::Secret;
use bowline_ves::{Hash, SecretKey};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::JoinHandle;

/// Committed blocks starting at height 1, and the last final height if not all blocks are final.
#[derive(Default)]
struct TestBlockSource(Mutex<Vec<CommittedBlock>>, Mutex<Option<Height>>);

#[async_trait]
impl BlockSource for TestBlockSource {
    fn tip(&self) -> Height {
        self.1.lock().unwrap().unwrap_or(self.executed_height())
    }

    fn executed_height(&self) -> Height {
        self.0.lock().unwrap().len() as u64
    }

    async fn block(&self, height: Height) -> Result<Option<CommittedBlock>, String> {
        Ok(self.0.lock().unwrap().get(height as usize - 1).cloned())
    }

    /// Grants a scope only to the one contract whose binding the bridge's key has signed.
    async fn scope(&self, contract: &Address, key_hash: &Hash) -> Result<BridgeOperationScope, String> {
        let is_signed = *contract == address("counter.acme")
            && *key_hash == bowline_accumulate::key_hash(&key("accumen.acme").public());
        let rule = json!({ "target": "acc://*", "bytes_max": 1_000, "per_block_max": 1_000 });
        let scope = json!({
            "write_data": [rule],
            "send_tokens": [{ "from": "acc://*", "to": "acc://*", "amount_max": 1_000, "per_block_max": 1_000 }],
            "update_auth": [{ "target": "acc://*", "per_block_max": 1_000 }],
        });
        Ok(if is_signed { serde_json::from_value(scope).unwrap() } else { BridgeOperationScope::default() })
    }
}

impl TestBlockSource {
    /// Adds a block with one transaction for each list of operations.
    fn add(&self, operations: &[&[BridgeOperation]]) {
        self.add_from((self.executed_height() + 1) * 1_000, operations);
    }

    /// Like `add`, with consecutive nonces starting at `nonce`. Equal nonces produce equal transactions.
    fn add_from(&self, nonce: u64, operations: &[&[BridgeOperation]]) {
        let height = self.executed_height() + 1;
        let previous =
            self.0.lock().unwrap().last().map_or(Hash::ZERO, |last| last.block.header.header.hash());
        let key = SecretKey::from_seed([1; 32]);
        let mut transactions = Vec::new();
        let mut receipts = Vec::new();
        for (index, operations) in (0..).zip(operations) {
            let transaction = Transaction {
                chain: "test".parse().unwrap(),
                sender: Account([0; 32]),
                nonce: nonce + u64::from(index),
                gas_limit: 1,
                gas_price: 1,
                valid_until: 0,
                action: TransactionAction::Call {
                    contract: address("counter.acme"),
                    entry: "increment".to_owned(),
                    input: Vec::new(),
                    value: 0,
                },
            };
            let signed = SignedTransaction::sign(transaction, &key);
            receipts.push(Receipt {
                id: signed.id(),
                index,
                gas_used: 5,
                fee: 5,
                outcome: Ok(Vec::new()),
                events: Vec::new(),
                operations: operations.to_vec(),
            });
            transactions.push(signed);
        }
        let header = Header {
            chain: "test".parse().unwrap(),
            height,
            previous,
            transactions_root: transactions_root(&transactions),
            receipts_root: receipts_root(&receipts),
            state_root: Hash::ZERO,
            schedule: 1,
            time_ns: 0,
            epoch: 1,
            sequencer: Account([0; 32]),
            transactions: transactions.len() as u32,
            gas_used: 0,
        };
        let block = Block { header: SignedHeader::sign(header, &key), transactions };
        self.0.lock().unwrap().push(CommittedBlock { block, receipts });
    }
}

fn address(name: &str) -> Address {
    format!("acc://{name}").parse().unwrap()
}

fn url(name: &str) -> AccountUrl {
    format!("acc://{name}").parse().unwrap()
}

/// Returns a contract operation that writes `text` to an account.
fn write(account: &str, text: &str) -> BridgeOperation {
    BridgeOperation::WriteData {
        contract: address("counter.acme"),
        account: address(account),
        data: text.as_bytes().to_vec(),
    }
}

fn pay(amount: u64) -> BridgeOperation {
    let from = address("accumen.acme/tokens");
    let to = address("bob.acme/tokens");
    BridgeOperation::SendTokens { contract: address("counter.acme"), from, to, amount }
}

fn signer(identity: &str) -> KeyPageSigner {
    KeyPageSigner::new(url(&format!("{identity}/book/1")), key(identity))
}

fn key(of: &str) -> SecretKey {
    SecretKey::from_seed([of.len() as u8; 32])
}

/// A simulated network with the identities `accumen.acme`, whose key the bridge holds, and `bob.acme`. Each
/// has a data account named `data`.
struct BridgeFixture {
    simulator: AccumulateSimulator,
    blocks: Arc<TestBlockSource>,
    dir: TempDir,
    client: AccumulateClient,
    clock: Arc<dyn Clock>,
}

impl BridgeFixture {
    async fn start(acme: u64, credits: u64) -> Self {
        let identity =
            |name: &str| SimulatedIdentity { url: url(name), public_key: key(name).public(), acme, credits };
        let identities = vec![identity("accumen.acme"), identity("bob.acme")];
        let options = Options { block_ms: 0, identities, ..Options::default() };
        let simulator = AccumulateSimulator::start(options).await.unwrap();
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let client =
            AccumulateClient::new(&[Secret::new(simulator.endpoint())], ClientTimeouts::default(), &clock)
                .unwrap();
        let fixture = Self { simulator, blocks: Arc::default(), dir: TempDir::new().unwrap(), client, clock };
        for name in ["accumen.acme", "bob.acme"] {
            fixture
                .submit_as(
                    name,
                    name,
                    TransactionBody::CreateDataAccount { url: url(&format!("{name}/data")) },
                    1,
                )
                .await;
        }
        fixture
    }

    /// Submits a transaction from an identity to one of its own accounts.
    async fn submit_as(&self, identity: &str, account: &str, body: TransactionBody, timestamp: u64) {
        let draft = TransactionDraft { principal: url(account), memo: String::new(), body };
        let signature = signer(identity).sign(&draft, 1, timestamp).unwrap();
        self.client.submit(&draft.envelope(&signature)).await.unwrap();
    }

    /// Returns the transactions on an account that the bridge's key page has signed, whether or not they were
    /// executed.
    async fn signed_for(&self, account: &str) -> Vec<Hash> {
        let entries = self.client.signatures(&url("accumen.acme/book/1"), 0).await.unwrap();
        let signatures = entries.into_iter().filter_map(|entry| entry.signature);
        signatures
            .filter(|found| found.principal == Some(url(account)))
            .map(|found| found.transaction)
            .collect()
    }

    /// Waits for the bridge to sign a transaction on an account, then cosigns the latest one as `bob.acme`.
    async fn cosign(&self, account: &str) {
        let hash = until("the bridge has signed", async || self.signed_for(account).await.pop()).await;
        let query = json!({"method": "query", "params": {"scope": format!("acc://{hash}@unknown")}});
        let request = reqwest::Client::builder().no_proxy().build().unwrap().post(self.simulator.endpoint());
        let mut found: Value = request.json(&query).send().await.unwrap().json().await.unwrap();
        let transaction =
            vec![serde_json::from_value(found["result"]["message"]["transaction"].take()).unwrap()];
        let signatures = vec![EnvelopeSignature::Ed25519(signer("bob.acme").cosign(hash, 1, 2))];
        self.client.submit(&TransactionEnvelope { signatures, transaction }).await.unwrap();
    }

    /// The amounts that `accumen.acme` has paid, in order.
    fn payments(&self) -> Vec<u128> {
        let history = self.simulator.history(&url("accumen.acme/tokens")).into_iter();
        history
            .filter_map(|sent| match sent.body {
                TransactionBody::SendTokens { to } => Some(to[0].amount),
                _ => None,
            })
            .collect()
    }

    fn config(&self) -> Config {
        let seed = key("accumen.acme").seed();
        Config {
            enable_bridge: true,
            endpoints: vec![Secret::new(self.simulator.endpoint())],
            key_page: Some(url("accumen.acme/book/1")),
            private_key: Some(Secret::new(hex::encode(seed))),
            anchor_every_blocks: 2,
            breaker_open_secs: 0,
            stager: StagerConfig { flush_interval_ms: 1, ..StagerConfig::default() },
            submitter: SubmitterConfig {
                backoff_min_ms: 1,
                backoff_max_ms: 20,
                ..SubmitterConfig::default()
            },
            credits: CreditsConfig { min_buffer: 0, ..CreditsConfig::default() },
            ..Config::default()
        }
    }

    /// Starts a bridge in `dir`, waiting until no other bridge has it open.
    async fn run(&self, config: &Config, dir: &Path) -> RunningBridge {
        let open = async || {
            let clock = Arc::clone(&self.clock);
            let source: Arc<dyn BlockSource> = self.blocks.clone();
            Bridge::new(config.clone(), dir, "test".parse().unwrap(), source, clock).ok()
        };
        let bridge = Arc::new(until("the bridge's file is free", open).await);
        let shutdown = ShutdownSignal::new();
        let runs = Arc::clone(&bridge);
        let task = tokio::spawn(async move { runs.run(&shutdown).await });
        RunningBridge { bridge, task }
    }

    async fn run_default(&self) -> RunningBridge {
        self.run(&self.config(), self.dir.path()).await
    }

    /// Returns the texts written to an account, in order.
    fn written_texts(&self, account: &str) -> Vec<String> {
        let mut texts = Vec::new();
        for transaction in self.simulator.history(&url(account)) {
            if let TransactionBody::WriteData { entry: DataEntry::DoubleHash { data } } = transaction.body {
                texts.extend(data.into_iter().map(|part| String::from_utf8(part).unwrap()));
            }
        }
        texts
    }

    fn inject_fault(&self, kind: FaultKind, count: u32) {
        self.simulator.inject_fault(SimulatorFault { kind, count, method: None, delay_ms: 20, status: None });
    }
}

struct RunningBridge {
    bridge: Arc<Bridge>,
    task: JoinHandle<()>,
}

impl RunningBridge {
    /// Waits until every block is read and nothing is left to do.
    async fn wait_until_idle(&self, fixture: &BridgeFixture) -> BridgeStatusSnapshot {
        until("everything is written", async || {
            // The statistics are not an atomic snapshot, and until it takes over, a bridge reports the cursor
            // of its previous term.
            let before = self.bridge.stats().await;
            let stats = self.bridge.stats().await;
            let is_idle = stats.staged + stats.pending + stats.submitting == 0;
            (before == stats && stats.submitted > 0 && stats.height >= fixture.blocks.tip() && is_idle)
                .then_some(stats)
        })
        .await
    }

    async fn wait_for_stats(
        &self,
        what: &str,
        fits: impl Fn(&BridgeStatusSnapshot) -> bool,
    ) -> BridgeStatusSnapshot {
        until(what, async || Some(self.bridge.stats().await).filter(&fits)).await
    }

    /// Aborts the bridge immediately, as if the process were killed.
    async fn kill(self) {
        self.task.abort();
        assert!(self.task.await.unwrap_err().is_cancelled());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bridge_writes_block_header_metadata_and_operations() {
    let fixture = BridgeFixture::start(100, 10_000).await;
    let data = "accumen.acme/data";
    fixture.blocks.add(&[&[write(data, "one"), write(data, "two")], &[]]);
    fixture.blocks.add(&[&[write(data, "three")]]);
    let running = fixture.run_default().await;
    let stats = running.wait_until_idle(&fixture).await;
    assert_eq!(fixture.written_texts(data), ["one", "two", "three"]);
    let metadata = fixture.written_texts("accumen.acme/metadata");
    let mut places: Vec<(u64, u64)> = metadata
        .iter()
        .map(|text| serde_json::from_str::<Value>(text).unwrap()["l1"].take())
        .map(|l1| (l1["blockHeight"].as_u64().unwrap(), l1["txIndex"].as_u64().unwrap()))
        .collect();
    places.sort_unstable();
    assert_eq!(places, [(1, 0), (1, 1), (2, 0)]);
    let anchors = fixture.written_texts("accumen.acme/anchors");
    let anchor: Value = serde_json::from_str(anchors.last().unwrap()).unwrap();
    let header = fixture.blocks.0.lock().unwrap()[1].block.header.clone();
    assert_eq!(anchor["headerHash"], header.header.hash().to_string());
    assert_eq!(anchor["verification"]["signedHeader"], hex::encode(header.encode()));
    let last_anchor = stats.last_anchor.clone().unwrap();
    assert_eq!(last_anchor.height, 2);
    // Expect two operations and one metadata entry.
    let network_ids = running.bridge.network_transaction_ids(1, 0).await.unwrap();
    assert_eq!(
        network_ids.iter().filter(|id| id.ends_with("@accumen.acme/data")).count(),
        2,
        "{network_ids:?}"
    );
    assert_eq!(network_ids.len(), 3);
    assert!(stats.enabled && stats.connected && stats.failed == 0, "{stats:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bridge_submits_token_transfer_and_account_authority_update() {
    let fixture = BridgeFixture::start(100, 10_000).await;
    let contract = address("counter.acme");
    let theirs = url("bob.acme/tokens");
    let before = fixture.simulator.balance(&theirs).unwrap();
    let from = address("accumen.acme/tokens");
    let to = address("bob.acme/tokens");
    let account = address("accumen.acme/data");
    let authority = address("bob.acme/book");
    fixture.blocks.add(&[&[
        BridgeOperation::SendTokens { contract: contract.clone(), from, to, amount: 7 },
        BridgeOperation::UpdateAuth { contract, account, authority },
    ]]);
    let running = fixture.run_default().await;
    fixture.cosign("accumen.acme/data").await;
    let stats = running.wait_until_idle(&fixture).await;
    assert_eq!(
        (stats.impossible, stats.failed, fixture.simulator.balance(&theirs)),
        (0, 0, Some(before + 7))
    );
    let books = [url("accumen.acme/book"), url("bob.acme/book")];
    let account = fixture.client.account(&url("accumen.acme/data")).await.unwrap().unwrap();
    assert!(account.authorities.iter().map(|authority| &authority.url).eq(&books), "{account:?}");
    let operations = books.map(|authority| AuthOperation::AddAuthority { authority }).into();
    let last = fixture.simulator.history(&url("accumen.acme/data")).pop().unwrap();
    assert_eq!(last.body, TransactionBody::UpdateAccountAuth { operations });
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_flushed_on_full_batch_or_timeout() {
    let fixture = BridgeFixture::start(100, 10_000).await;
    let data = "accumen.acme/data";
    for text in ["1", "2", "3"] {
        fixture.blocks.add(&[&[write(data, text)]]);
    }
    let within = |flush_interval_ms| Config {
        stager: StagerConfig { batch_size: 2, flush_interval_ms },
        write_metadata: false,
        anchor_every_blocks: 0,
        ..fixture.config()
    };
    let patient = fixture.run(&within(3_600_000), fixture.dir.path()).await;
    let has_one_left = |stats: &BridgeStatusSnapshot| {
        (stats.height, stats.staged, stats.pending + stats.submitting) == (2, 1, 0)
    };
    patient.wait_for_stats("a full batch is written", has_one_left).await;
    assert_eq!(fixture.written_texts(data), ["1", "2"]);
    patient.kill().await;
    fixture.run(&within(20), fixture.dir.path()).await.wait_until_idle(&fixture).await;
    assert_eq!(fixture.written_texts(data), ["1", "2", "3"]);
}

/// Anyone can deploy a contract and bind it to other people's accounts.
#[tokio::test(flavor = "multi_thread")]
async fn bridge_ignores_contracts_without_signed_binding() {
    let fixture = BridgeFixture::start(100, 10_000).await;
    let data = "accumen.acme/data";
    let unbound_write = BridgeOperation::WriteData {
        contract: address("stranger.acme"),
        account: address(data),
        data: b"theirs".to_vec(),
    };
    fixture.blocks.add(&[&[unbound_write, write(data, "ours")]]);
    let running = fixture.run_default().await;
    let stats = running.wait_until_idle(&fixture).await;
    assert_eq!(fixture.written_texts(data), ["ours"]);
    assert_eq!((stats.impossible, stats.failed), (1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_after_submission_causes_no_duplicate_write() {
    let fixture = BridgeFixture::start(100, 10_000).await;
    let data = "accumen.acme/data";
    fixture.blocks.add(&[&[write(data, "before")]]);
    let running = fixture.run_default().await;
    running.wait_until_idle(&fixture).await;
    // The network executes submissions, but its responses are lost.
    fixture.inject_fault(FaultKind::Lost, u32::MAX);
    fixture.blocks.add(&[&[write(data, "once")], &[write(data, "then")]]);
    until("the write is executed", async || (fixture.written_texts(data).len() == 2).then_some(())).await;
    running.kill().await;
    fixture.simulator.clear_faults();
    let again = fixture.run_default().await;
    let stats = again.wait_until_idle(&fixture).await;
    assert_eq!(fixture.written_texts(data), ["before", "once", "then"]);
    assert_eq!(stats.failed, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn second_node_resumes_where_first_stopped() {
    let fixture = BridgeFixture::start(100, 10_000).await;
    let data = "accumen.acme/data";
    for number in 1..=5 {
        fixture.blocks.add(&[&[write(data, &number.to_string())]]);
    }
    let first = fixture.run_default().await;
    first.wait_until_idle(&fixture).await;
    first.kill().await;
    fixture.blocks.add(&[&[write(data, "6")]]);
    // The second node has the chain but none of the first node's files.
    let other_dir = TempDir::new().unwrap();
    let second = fixture.run(&fixture.config(), other_dir.path()).await;
    second.wait_until_idle(&fixture).await;
    assert_eq!(fixture.written_texts(data), ["1", "2", "3", "4", "5", "6"]);
    assert_eq!(fixture.written_texts("accumen.acme/metadata").len(), 6);
    second.kill().await;
    // The first node returns with state that is behind the second's.
    fixture.blocks.add(&[&[write(data, "7")]]);
    let back = fixture.run_default().await;
    back.wait_until_idle(&fixture).await;
    assert_eq!(fixture.written_texts(data), ["1", "2", "3", "4", "5", "6", "7"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn bridge_buys_credits_when_balance_is_below_the_minimum() {
    let fixture = BridgeFixture::start(1_000, 100).await;
    let credits = CreditsConfig { min_buffer: 500, target: 2_000, ..CreditsConfig::default() };
    let running = fixture.run(&Config { credits, ..fixture.config() }, fixture.dir.path()).await;
    let page = url("accumen.acme/book/1");
    let bought = async || fixture.simulator.credit_units(&page).filter(|units| *units > 190_000);
    let units = until("credits are bought", bought).await;
    assert!(units <= 200_000, "{units}");
    running.wait_for_stats("the credits are shown", |stats| stats.credits.is_some()).await;
}

#[tokio::test]
async fn disabled_bridge_creates_no_files() {
    let fixture = BridgeFixture::start(1, 100).await;
    fixture.blocks.add(&[&[write("accumen.acme/data", "never")]]);
    let off_because = Some("no key page".to_owned());
    let config = Config { enable_bridge: false, off_because: off_because.clone(), ..fixture.config() };
    let running = fixture.run(&config, fixture.dir.path()).await;
    let stats = running.bridge.stats().await;
    assert_eq!((stats.enabled, stats.last_error), (false, off_because));
    assert_eq!(std::fs::read_dir(fixture.dir.path()).unwrap().count(), 0);
    assert!(!running.task.is_finished());
}

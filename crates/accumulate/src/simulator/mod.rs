//! An in-memory network that implements the protocol's JSON-RPC v3, for tests and experiments.
//!
//! It checks signatures, keys, versions, timestamps, authorities, credits and tokens, and data accounts must
//! exist before a write. `POST /simulate/fault` makes the next requests fail, and `POST /simulate/identity`
//! creates an identity with tokens and credits. It has one partition, no consensus and no files: its state is
//! lost when the process ends.

mod faults;
mod ledger;
mod records;
mod rpc;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{Json, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use bowline_types::json_value;
use bowline_ves::{AgentPublicKey, Hash};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::broadcast;
use tokio::task::JoinHandle;

use crate::error::NetworkRejection;
use crate::status::AccumulateStatus;
use crate::transaction::AccumulateTransaction;
use crate::url::AccountUrl;
use ledger::{SimulatedAccountKind, SimulatedLedger};

pub use faults::{FaultKind, SimulatorFault};

/// How many blocks a slow stream reader may lag before it misses some.
const BLOCKS_BEHIND_MAX: usize = 64;

/// The simulator's settings.
#[derive(Debug, Clone)]
pub struct Options {
    /// The listen address; port 0 selects a free port.
    pub address: SocketAddr,
    /// The block interval in milliseconds. With 0, each submission produces a block immediately.
    pub block_ms: u64,
    /// The price of ACME, in units of 10⁻⁴ US dollars.
    pub oracle: u64,
    /// Identities that exist from the start.
    pub identities: Vec<SimulatedIdentity>,
}

impl Default for Options {
    fn default() -> Self {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        Self { address, block_ms: 1_000, oracle: 5_000, identities: Vec::new() }
    }
}

/// An identity with the key book `book`, the key page `book/1` with one key, and the token account `tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SimulatedIdentity {
    /// Its URL, such as `acc://accumen.acme`.
    pub url: AccountUrl,
    /// The key of `book/1`.
    #[serde(with = "crate::wire::key")]
    pub public_key: AgentPublicKey,
    /// ACME in `tokens`.
    #[serde(default)]
    pub acme: u64,
    /// Credits of `book/1`.
    #[serde(default)]
    pub credits: u64,
}

/// A running simulator, which stops when dropped.
#[derive(Debug)]
pub struct AccumulateSimulator {
    shared: Arc<SimulatorState>,
    address: SocketAddr,
    tasks: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
struct SimulatorState {
    ledger: Mutex<SimulatedLedger>,
    faults: faults::PendingFaults,
    /// The height of each new block.
    blocks: broadcast::Sender<u64>,
    block_ms: u64,
}

/// Runs a simulator until the process ends.
///
/// # Errors
/// The address is in use, or an identity is invalid.
pub async fn serve(options: Options) -> io::Result<()> {
    let simulator = AccumulateSimulator::start(options).await?;
    tracing::info!(component = "accumulate", address = %simulator.address, "The simulator is listening");
    std::future::pending().await
}

impl AccumulateSimulator {
    /// Binds the address and starts serving.
    ///
    /// # Errors
    /// The address is in use, or an identity is invalid.
    pub async fn start(options: Options) -> io::Result<Self> {
        let Options { address, block_ms, oracle, identities } = options;
        let (blocks, _) = broadcast::channel(BLOCKS_BEHIND_MAX);
        let ledger = Mutex::new(SimulatedLedger::new(oracle));
        let shared =
            Arc::new(SimulatorState { ledger, faults: faults::PendingFaults::default(), blocks, block_ms });
        for identity in &identities {
            shared.create(identity).map_err(io::Error::other)?;
        }
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        let routes = axum::Router::new()
            .route("/v3", post(handle_rpc).get(stream))
            .route("/v3/ws", get(stream))
            .route("/v3/status", get(status))
            .route("/health", get(health))
            .route("/simulate/fault", post(handle_inject_fault))
            .route("/simulate/identity", post(create_identity))
            .with_state(Arc::clone(&shared));
        let server = async move {
            if let Err(problem) = axum::serve(listener, routes).await {
                tracing::error!(component = "accumulate", error = %problem, "The simulator stopped");
            }
        };
        let mut tasks = vec![bowline_runtime::spawn(server)];
        if block_ms > 0 {
            tasks.push(bowline_runtime::spawn(produce_blocks(Arc::clone(&shared))));
        }
        Ok(Self { shared, address, tasks })
    }

    /// The URL of its API.
    pub fn endpoint(&self) -> String {
        format!("http://{}/v3", self.address)
    }

    /// Injects a fault; ignored if 100 are pending.
    pub fn inject_fault(&self, fault: SimulatorFault) {
        self.shared.faults.add(fault);
    }

    /// Clears all pending faults.
    pub fn clear_faults(&self) {
        self.shared.faults.clear();
    }

    /// Replaces the keys of a key page. Like every page update, this raises the version and resets the keys' timestamps.
    pub fn set_keys(&self, page: &AccountUrl, keys: &[AgentPublicKey]) {
        if let Some(page) = self.shared.ledger().page(page) {
            page.version += 1;
            page.keys = keys.iter().map(|key| (crate::key_hash(key), 0)).collect();
        }
    }

    /// The transactions that changed an account, in their order.
    pub fn history(&self, account: &AccountUrl) -> Vec<AccumulateTransaction> {
        let ledger = self.shared.ledger();
        let hashes = ledger.accounts.get(account).map(|account| account.history.clone()).unwrap_or_default();
        let transaction =
            |hash: Hash| ledger.transactions.get(&hash).map(|executed| executed.transaction.clone());
        hashes.into_iter().filter_map(transaction).collect()
    }

    /// The credits of a key page, in hundredths.
    pub fn credit_units(&self, page: &AccountUrl) -> Option<u64> {
        match &self.shared.ledger().accounts.get(page)?.kind {
            SimulatedAccountKind::KeyPage(page) => Some(page.credits),
            _ => None,
        }
    }

    /// The balance of a token account, in the token's smallest unit.
    pub fn balance(&self, account: &AccountUrl) -> Option<u128> {
        self.shared.ledger().balance(account)
    }
}

impl Drop for AccumulateSimulator {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl SimulatorState {
    fn ledger(&self) -> MutexGuard<'_, SimulatedLedger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn create(&self, identity: &SimulatedIdentity) -> Result<(), NetworkRejection> {
        let SimulatedIdentity { url, public_key, acme, credits } = identity;
        self.ledger().create_identity(url, public_key, *acme, *credits)
    }

    fn produce_block(&self) {
        let height = self.ledger().produce_block();
        // An error means that no stream is open.
        self.blocks.send(height).ok();
    }

    fn produce_block_if_due(&self) {
        if self.block_ms == 0 {
            self.produce_block();
        }
    }
}

async fn produce_blocks(shared: Arc<SimulatorState>) {
    let mut due = tokio::time::interval(Duration::from_millis(shared.block_ms));
    loop {
        due.tick().await;
        shared.produce_block();
    }
}

async fn handle_rpc(State(shared): State<Arc<SimulatorState>>, body: Bytes) -> Response {
    let respond = |text: String| ([(header::CONTENT_TYPE, "application/json")], text).into_response();
    let request = match rpc::SimulatorRpcRequest::parse(&body) {
        Ok(request) => request,
        Err(error) => return respond(rpc::response(None, Err(rpc::RpcCallFailure::Request(error)))),
    };
    let id = request.id;
    let fault = shared.faults.take(&request.method);
    let outcome = match fault.as_ref().map(|fault| fault.kind) {
        Some(FaultKind::Away) => return StatusCode::SERVICE_UNAVAILABLE.into_response(),
        Some(FaultKind::Wrong) => Ok(json!({"recordType": "riddle"})),
        Some(FaultKind::Reject) => {
            let status = fault.and_then(|fault| fault.status).unwrap_or(AccumulateStatus::BAD_REQUEST);
            Err(NetworkRejection { status, message: "refused on command".to_owned() }.into())
        }
        Some(FaultKind::Slow) => {
            let delay_ms = fault.map_or(0, |fault| fault.delay_ms);
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            rpc::call(&shared, request)
        }
        Some(FaultKind::Lost) => {
            drop(rpc::call(&shared, request));
            return StatusCode::SERVICE_UNAVAILABLE.into_response();
        }
        None => rpc::call(&shared, request),
    };
    respond(rpc::response(id, outcome))
}

async fn stream(State(shared): State<Arc<SimulatorState>>, upgrade: WebSocketUpgrade) -> Response {
    upgrade.on_upgrade(move |socket| stream_blocks(socket, shared))
}

/// Confirms the subscription, then announces each block.
async fn stream_blocks(mut socket: WebSocket, shared: Arc<SimulatorState>) {
    let mut blocks = shared.blocks.subscribe();
    let Some(Ok(Message::Text(subscription))) = socket.recv().await else { return };
    let subscription = json_value(&subscription).unwrap_or_default();
    let mut next = json!({"id": subscription["id"], "message": {"type": "subscribeResponse"}});
    while socket.send(Message::Text(next.to_string().into())).await.is_ok() {
        let height = loop {
            tokio::select! {
                block = blocks.recv() => match block {
                    Ok(height) => break height,
                    Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => return,
                },
                said = socket.recv() => match said {
                    Some(Ok(_)) => {}
                    Some(Err(_)) | None => return,
                },
            }
        };
        let event = json!({"eventType": "block", "partition": "Simulator", "index": height});
        next = json!({"id": subscription["id"], "message": {"type": "event", "value": [event]}});
    }
}

async fn status(State(shared): State<Arc<SimulatorState>>) -> Json<Value> {
    let height = shared.ledger().height;
    Json(json!({"ok": true, "version": "simulator", "lastBlock": {"height": height}}))
}

async fn health() -> Json<Value> {
    Json(json!({"status": "ok"}))
}

async fn handle_inject_fault(
    State(shared): State<Arc<SimulatorState>>,
    Json(fault): Json<SimulatorFault>,
) -> StatusCode {
    if shared.faults.add(fault) { StatusCode::NO_CONTENT } else { StatusCode::TOO_MANY_REQUESTS }
}

async fn create_identity(
    State(shared): State<Arc<SimulatorState>>,
    Json(identity): Json<SimulatedIdentity>,
) -> Response {
    match shared.create(&identity) {
        Ok(()) => StatusCode::CREATED.into_response(),
        Err(rejection) => (StatusCode::CONFLICT, rejection.message).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;

    use super::*;

    #[tokio::test]
    async fn request_must_be_a_json_object() {
        let simulator = AccumulateSimulator::start(Options::default()).await.unwrap();
        for (body, code) in [
            (r#"{"id":1,"method":"network-status"}"#, Value::Null),
            (r#"[1,"network-status",null]"#, json!(-32_600)),
            ("{", json!(-32_700)),
        ] {
            let response = handle_rpc(State(Arc::clone(&simulator.shared)), Bytes::from(body)).await;
            let response = to_bytes(response.into_body(), 10_000).await.unwrap();
            let response: Value = serde_json::from_slice(&response).unwrap();
            assert_eq!(response["error"]["code"], code, "{body}");
        }
    }
}

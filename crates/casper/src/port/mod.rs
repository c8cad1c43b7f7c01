//! The binary ports of a network's nodes, as one source of the network's state.
//!
//! A read is asked of the nodes in the order of the settings until one has a value; equal reads under way are asked once. A
//! transaction is sent once: if the answer to it is lost, its outcome is looked up. What an answer means to a caller, and how
//! long it holds, is not decided here.

mod message;
mod node;
pub(crate) mod payloads;

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bowline_runtime::{BreakerPolicy, CircuitBreaker, Clock};
use casper_binary_port::{
    Command, ErrorCode, GetRequest, GlobalStateEntityQualifier, GlobalStateRequest, InformationRequest,
    RecordId,
};
use casper_types::bytesrepr;
use casper_types::{GlobalStateIdentifier, Transaction, TransactionHash};
use casper_types_7::Key;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, WeakShared};
use metrics::counter;

pub(crate) use message::Answer;
use message::{Request, describe};
use node::{Node, NodeLimits, Unanswered};
use payloads::{Payload, StateItem};

use crate::config::{Config, NodeConfig};
use crate::metrics::original::Fault;
use crate::metrics::{ANSWERED, PORT_REQUESTS, REFUSED, UNANSWERED};

/// Pauses before the nodes are asked again, if all that answered had too many requests.
const THROTTLED_PAUSES: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_millis(300), Duration::from_millis(900)];
/// Pauses before a transaction is looked up whose answer was lost.
const LOOK_UP_PAUSES: [Duration; 4] =
    [Duration::ZERO, Duration::from_millis(500), Duration::from_secs(1), Duration::from_secs(2)];

/// Why a node is not asked.
const FOREIGN: &str = "it is on another network or runs a version before 2.0";

/// Why there is no value.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum PortError {
    /// The nodes refuse, with this error of the first of them.
    #[error("the node rejected the request with error {0}: {text}", text = describe(*.0))]
    Refused(u16),
    /// No node answers.
    #[error("no node responded: {causes}")]
    Away { causes: String },
    /// A transaction was sent, its answer was lost, and no node knows it.
    #[error(
        "the response to the transaction was lost ({cause}), and no node reports it yet; look it up by its hash"
    )]
    Lost { cause: String },
    /// The answer has another form than this version expects.
    #[error("cannot decode the node's response: {0}")]
    Unreadable(String),
    /// The payload, given in hex unless it is large, may contain a variant from a later protocol version.
    #[error("cannot decode the node's response: {cause}")]
    Undecodable { cause: String, response_type: Option<u8>, payload: Option<String> },
    /// The request can't be written.
    #[error("cannot encode the request: {0}")]
    Request(String),
}

impl From<bytesrepr::Error> for PortError {
    fn from(error: bytesrepr::Error) -> Self {
        Self::Request(error.to_string())
    }
}

impl PortError {
    /// The error of a transaction: throttling counts as unavailability, not as a refusal of the transaction.
    fn of_transaction(self) -> Self {
        match self {
            Self::Refused(code) if is_throttled(code) => Self::Away { causes: describe(code) },
            error => error,
        }
    }
}

type Asked = BoxFuture<'static, Result<Answer, PortError>>;

/// The nodes' ports; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Port {
    nodes: Arc<[Node]>,
    /// The reads under way.
    asked: Arc<Mutex<HashMap<Request, WeakShared<Asked>>>>,
}

impl Port {
    /// The ports of the nodes in the settings.
    pub(crate) fn new(config: &Config, clock: &Arc<dyn Clock>) -> Self {
        let limits = NodeLimits {
            connections_max: config.port_connections_max,
            requests_per_sec: config.port_requests_per_sec,
            message_bytes_max: config.port_message_mib_max << 20,
        };
        let node = |node: &NodeConfig| {
            let name = node.port_name();
            let breaker =
                CircuitBreaker::new(format!("casper:{name}"), BreakerPolicy::default(), Arc::clone(clock));
            Node::new(name, breaker, limits)
        };
        Self { nodes: config.nodes.iter().map(node).collect(), asked: Arc::default() }
    }

    /// Notes whether the node at that place in the settings is of another network: such a node is asked nothing.
    pub(crate) fn set_foreign(&self, index: usize, is_foreign: bool) {
        if let Some(node) = self.nodes.get(index) {
            node.is_foreign.store(is_foreign, Ordering::Relaxed);
        }
    }

    /// Why each node gave no answer last; none if it answered, or was not asked yet.
    pub(crate) fn problems(&self) -> Vec<Option<String>> {
        let problem = |node: &Node| node.problem.lock().unwrap_or_else(PoisonError::into_inner).clone();
        self.nodes.iter().map(problem).collect()
    }

    /// Information of a node; none if no node has it.
    pub(crate) async fn information<A>(&self, request: InformationRequest) -> Result<Option<A>, PortError>
    where
        A: Payload,
    {
        self.information_of_any_type(request).await?.value()
    }

    /// Information whose type depends on what the node has.
    pub(crate) async fn information_of_any_type(
        &self,
        request: InformationRequest,
    ) -> Result<Answer, PortError> {
        self.get(request.try_into()?).await
    }

    /// Reads an entity of the global state; at the latest block if `at` is none.
    pub(crate) async fn state<A>(
        &self,
        at: Option<GlobalStateIdentifier>,
        qualifier: GlobalStateEntityQualifier,
    ) -> Result<Option<A>, PortError>
    where
        A: Payload,
    {
        self.get(GetRequest::State(Box::new(GlobalStateRequest::new(at, qualifier)))).await?.value()
    }

    /// The value under a key, or at the end of a path of named keys from there.
    pub(crate) async fn item(
        &self,
        at: Option<GlobalStateIdentifier>,
        key: Key,
        path: Vec<String>,
    ) -> Result<Option<StateItem>, PortError> {
        self.ask(Request::item(at, key, path)?).await?.value()
    }

    /// A record of a node's storage.
    pub(crate) async fn record(&self, id: RecordId, key: Vec<u8>) -> Result<Answer, PortError> {
        self.get(GetRequest::Record { record_type_tag: id.into(), key }).await
    }

    /// The answer of the first node that has a value, or else the first refusal.
    pub(crate) async fn get(&self, request: GetRequest) -> Result<Answer, PortError> {
        self.ask(Request::new(&Command::Get(request))?).await
    }

    /// The outcome of a transaction that no block gets.
    pub(crate) async fn execute<A>(&self, transaction: Transaction) -> Result<Option<A>, PortError>
    where
        A: Payload,
    {
        self.ask(Request::new(&Command::TrySpeculativeExec { transaction })?).await?.value()
    }

    async fn ask(&self, request: Request) -> Result<Answer, PortError> {
        let under_way = {
            let mut asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
            asked.retain(|_, under_way| under_way.upgrade().is_some());
            match asked.get(&request).and_then(WeakShared::upgrade) {
                Some(under_way) => under_way,
                None => {
                    let under_way = read(Arc::clone(&self.nodes), request.clone()).boxed().shared();
                    asked.extend(under_way.downgrade().map(|under_way| (request, under_way)));
                    under_way
                }
            }
        };
        under_way.await
    }

    /// Sends a transaction. It is accepted then; whether it is executed, a block tells.
    pub(crate) async fn submit(&self, transaction: Transaction) -> Result<(), PortError> {
        let hash = transaction.hash();
        let request = Request::new(&Command::TryAcceptTransaction { transaction })?;
        let mut pauses = THROTTLED_PAUSES.into_iter();
        loop {
            let outcome = self.submit_once(&request, hash).await;
            match pause_after(&outcome, &mut pauses) {
                // A node that has too many requests did not take it.
                Some(pause) => tokio::time::sleep(pause).await,
                None => return outcome.map_err(PortError::of_transaction),
            }
        }
    }

    /// Sends a transaction to one node after the other, until one may have it.
    async fn submit_once(&self, request: &Request, hash: TransactionHash) -> Result<(), PortError> {
        let (mut throttled, mut causes) = (None, Causes::default());
        for node in self.nodes.iter() {
            if node.is_foreign.load(Ordering::Relaxed) {
                causes.add(node, FOREIGN);
                continue;
            }
            let Ok(pass) = node.breaker.try_pass() else {
                causes.add(node, "its circuit breaker is open");
                continue;
            };
            match node.write(request).await {
                Ok(answer) => {
                    pass.succeed();
                    note(node, Ok(&answer));
                    match answer.refusal() {
                        None => return Ok(()),
                        Some(code) if is_throttled(code) => throttled = Some(code),
                        Some(code) => return Err(PortError::Refused(code)),
                    }
                }
                // The pass goes without an outcome: this says nothing of the node.
                Err(Unanswered::Busy) => causes.add(node, Unanswered::Busy),
                Err(unanswered) => {
                    pass.fail();
                    note(node, Err(&unanswered));
                    match unanswered {
                        Unanswered::Unclear(cause) => return self.look_up(hash, cause).await,
                        unsent => causes.add(node, unsent),
                    }
                }
            }
        }
        Err(throttled.map_or_else(|| causes.into(), PortError::Refused))
    }

    /// Whether a node has a transaction whose answer was lost.
    async fn look_up(&self, hash: TransactionHash, cause: String) -> Result<(), PortError> {
        for pause in LOOK_UP_PAUSES {
            tokio::time::sleep(pause).await;
            let request = InformationRequest::Transaction { hash, with_finalized_approvals: false };
            if self.information_of_any_type(request).await.is_ok_and(|answer| answer.has_value()) {
                return Ok(());
            }
        }
        Err(PortError::Lost { cause })
    }
}

/// Asks the nodes, and again after a pause while they have too many requests.
async fn read(nodes: Arc<[Node]>, request: Request) -> Result<Answer, PortError> {
    let mut pauses = THROTTLED_PAUSES.into_iter();
    loop {
        let answer = read_once(&nodes, &request).await;
        match pause_after(&answer, &mut pauses) {
            Some(pause) => tokio::time::sleep(pause).await,
            None => return answer,
        }
    }
}

/// The pause after which the nodes are asked again, if they had too many requests; none after the last pause.
fn pause_after<T>(
    outcome: &Result<T, PortError>,
    pauses: &mut impl Iterator<Item = Duration>,
) -> Option<Duration> {
    match outcome {
        Err(PortError::Refused(code)) if is_throttled(*code) => pauses.next(),
        _ => None,
    }
}

async fn read_once(nodes: &[Node], request: &Request) -> Result<Answer, PortError> {
    let (mut first, mut causes) = (None::<Answer>, Causes::default());
    for node in nodes {
        if node.is_foreign.load(Ordering::Relaxed) {
            causes.add(node, FOREIGN);
            continue;
        }
        let Ok(pass) = node.breaker.try_pass() else {
            causes.add(node, "its circuit breaker is open");
            continue;
        };
        match node.read(request).await {
            Ok(answer) => {
                pass.succeed();
                note(node, Ok(&answer));
                if answer.has_value() {
                    return Ok(answer);
                }
                // Another node may have what this one lacks, throttles or does not serve.
                match &first {
                    Some(known) if !known.refusal().is_some_and(is_throttled) => {}
                    _ => first = Some(answer),
                }
            }
            // Neither is the node's fault, so neither counts towards its circuit breaker.
            Err(cause @ (Unanswered::Busy | Unanswered::TooLarge)) => causes.add(node, cause),
            Err(unanswered) => {
                pass.fail();
                note(node, Err(&unanswered));
                tracing::debug!(component = "casper", node = node.name, %unanswered, "Node gave no answer");
                causes.add(node, unanswered);
            }
        }
    }
    match first {
        None => Err(causes.into()),
        Some(answer) => answer.refusal().map_or(Ok(answer), |code| Err(PortError::Refused(code))),
    }
}

fn is_throttled(code: u16) -> bool {
    code == ErrorCode::RequestThrottled as u16
}

/// Counts a request by its outcome, and keeps the reason if there was no answer.
fn note(node: &Node, outcome: Result<&Answer, &Unanswered>) {
    let (outcome, problem) = match outcome {
        Ok(answer) if answer.refusal().is_some() => (REFUSED, None),
        Ok(_) => (ANSWERED, None),
        Err(unanswered) => (UNANSWERED, Some(unanswered.to_string())),
    };
    if problem.is_some() {
        Fault::Unanswered.count();
    }
    *node.problem.lock().unwrap_or_else(PoisonError::into_inner) = problem;
    counter!(PORT_REQUESTS, "node" => node.name.clone(), "outcome" => outcome).increment(1);
}

/// Why each node gave no answer.
#[derive(Default)]
struct Causes(Vec<String>);

impl Causes {
    fn add(&mut self, node: &Node, cause: impl std::fmt::Display) {
        self.0.push(format!("{}: {cause}", node.name));
    }
}

impl From<Causes> for PortError {
    fn from(Causes(causes): Causes) -> Self {
        Self::Away { causes: causes.join("; ") }
    }
}

#[cfg(test)]
mod tests;

//! A test reputation registry on a development node, which emits any feedback that it is given. It is the
//! event source of the triggers demo. Nothing is signed here, because a development node signs for its own
//! accounts.

use std::time::{Duration, Instant};

use alloy_primitives::{B256, Bytes, U256};
use alloy_sol_types::{SolCall as _, sol};
use bowline_terminal::exit::{CommandError, CommandExitCode};
use bowline_types::{EvmAddress, LiteralValue, json_value};
use bowline_wire::http_client;
use serde_json::{Value, json};

const REGISTRY: &str = include_str!("../../../../contracts/artifacts/test/ERC8004Reputation.json");

/// The timeout of one call, during which a development node may mine a block.
const CALL_TIME_MAX: Duration = Duration::from_secs(120);

/// How long to wait for a transaction to be mined.
const MINING_TIME_MAX: Duration = Duration::from_secs(60);

/// The polling interval for a transaction's receipt.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The gas limit of one feedback transaction, with a margin.
const GAS: u64 = 500_000;

#[allow(clippy::too_many_arguments, reason = "an event has as many fields as it has")]
mod abi {
    use super::sol;

    sol!("../../contracts/test/ERC8004Reputation.sol");

    pub(super) use ERC8004Reputation::{Feedback, giveCall};
}

/// A mined transaction.
#[derive(Debug, Clone)]
pub(super) struct MinedDevTransaction {
    pub(super) transaction: String,
    pub(super) block: u64,
    /// The address of the contract that it created, if any.
    contract: Option<String>,
}

/// A JSON-RPC client for a development node, which signs transactions for its first account.
#[derive(Debug)]
pub(super) struct DevNodeRpcClient {
    url: String,
    http: reqwest::Client,
}

impl DevNodeRpcClient {
    pub(super) fn new(url: &str) -> Result<Self, CommandError> {
        let http = http_client::builder().no_proxy().timeout(CALL_TIME_MAX).build();
        let http = http.map_err(|error| CommandError::usage(format!("cannot start the client: {error}")))?;
        Ok(Self { url: url.to_owned(), http })
    }

    /// Calls a JSON-RPC method.
    ///
    /// # Errors
    /// Fails if the node is unreachable or returns an error.
    pub(super) async fn call(&self, method: &str, params: Value) -> Result<Value, CommandError> {
        let unreachable = |error: reqwest::Error| {
            CommandError::new(
                CommandExitCode::Unreachable,
                format!("the development node: {}", error.without_url()),
            )
            .with_hint("start one with `anvil` and pass its address with --rpc-url")
        };
        let body = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        let LiteralValue(answer) = self
            .http
            .post(&self.url)
            .json(&body)
            .send()
            .await
            .map_err(unreachable)?
            .json()
            .await
            .map_err(unreachable)?;
        match answer.get("result") {
            Some(result) => Ok(result.clone()),
            None => Err(CommandError::negative_result(format!("{method}: {}", answer["error"]))),
        }
    }

    /// Sends a transaction from the first account, and returns its hash.
    pub(super) async fn send(&self, mut transaction: Value) -> Result<String, CommandError> {
        let accounts = self.call("eth_accounts", json!([])).await?;
        transaction["from"] = accounts[0].clone();
        let hash = self.call("eth_sendTransaction", json!([transaction])).await?;
        Ok(hash.as_str().unwrap_or_default().to_owned())
    }

    /// Waits until a transaction is mined, and fails if it reverted.
    pub(super) async fn wait_until_mined(&self, hash: &str) -> Result<MinedDevTransaction, CommandError> {
        let since = Instant::now();
        loop {
            let receipt = self.call("eth_getTransactionReceipt", json!([hash])).await?;
            if !receipt.is_null() {
                if receipt["status"] != "0x1" {
                    return Err(CommandError::negative_result(format!(
                        "transaction {hash} failed on the development node"
                    )));
                }
                let block = receipt["blockNumber"].as_str().and_then(parse_quantity);
                let block = block.ok_or_else(|| CommandError::negative_result("a receipt has no block"))?;
                let contract = receipt["contractAddress"].as_str().map(str::to_owned);
                return Ok(MinedDevTransaction { transaction: hash.to_owned(), block, contract });
            }
            if since.elapsed() > MINING_TIME_MAX {
                return Err(CommandError::negative_result("the development node is not mining blocks"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Deploys a registry.
    pub(super) async fn deploy_registry(&self) -> Result<EvmAddress, CommandError> {
        let artifact = json_value(REGISTRY)
            .map_err(|error| CommandError::negative_result(format!("the artifact: {error}")))?;
        let code = artifact["bytecode"].as_str().unwrap_or_default();
        let code = format!("0x{}", code.trim_start_matches("0x"));
        let hash = self.send(json!({ "data": code })).await?;
        let contract = self.wait_until_mined(&hash).await?.contract.unwrap_or_default();
        contract.parse().map_err(|_| CommandError::negative_result("the registry has no address"))
    }

    /// Submits feedback for an agent with a score out of 100, and waits until it is mined.
    pub(super) async fn give_feedback(
        &self,
        registry: EvmAddress,
        agent: u64,
        index: u64,
        score: u8,
    ) -> Result<MinedDevTransaction, CommandError> {
        let f = abi::Feedback {
            agentId: U256::from(agent),
            index,
            value: i128::from(score),
            decimals: 0,
            tag1: "quality".to_owned(),
            tag2: "demo".to_owned(),
            endpoint: "https://agent.example/mcp".to_owned(),
            uri: String::new(),
            hash: B256::ZERO,
        };
        let data = Bytes::from(abi::giveCall { f }.abi_encode());
        let hash = self
            .send(json!({ "to": registry.to_string(), "data": data, "gas": format!("{GAS:#x}") }))
            .await?;
        self.wait_until_mined(&hash).await
    }

    /// Returns the latest block number.
    pub(super) async fn height(&self) -> Result<u64, CommandError> {
        let height = self.call("eth_blockNumber", json!([])).await?;
        height
            .as_str()
            .and_then(parse_quantity)
            .ok_or_else(|| CommandError::negative_result("the chain has no height"))
    }
}

/// Parses a JSON-RPC hex quantity.
fn parse_quantity(text: &str) -> Option<u64> {
    u64::from_str_radix(text.trim_start_matches("0x"), 16).ok()
}

//! Deploys the demo's anchor contract on an EVM development node, and proves that it contains the demo's
//! commitments.
//!
//! Everything is signed with a well-known development key, so only a local chain with the development chain
//! ID is accepted. On any other chain, anyone could take over the demo's contract.

use std::time::Duration;

use bowline_anchor::deploy::{AnchorDeploymentParams, DeployedContract, deploy};
use bowline_anchor::verify::{AnchorComparison, AnchorVerificationSource};
use bowline_anchor::{AnchorWallet, Config};
use bowline_client::{Call, Client, answers};
use bowline_commands::chains::endpoint;
use bowline_commands::operate::serve::stop_signal;
use bowline_commands::verify;
use bowline_evm::EvmRpcClient;
use bowline_gateway::responses::CommitmentResponse;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::{Secret, StreamId};
use bowline_ves::ExportReport;
use bowline_wire::http_client;
use serde_json::{Value, json};

use super::dev_node::{DEV_CHAIN_ID, EvmDevNode};
use crate::event_log::{self, AnchorReport};
use crate::own_node::InProcessDemoNode;
use crate::{Options, data_folder, run_unless_interrupted};

/// The publicly documented private key of a development node's first account.
const DEV_KEY: &str = "ac0974bec39a17e36ba4a6b4d238ff944bacb478cbed5efcae784d7bf4f2ff80";

/// The number of confirmations after which the demo treats an anchor as final.
const CONFIRMATIONS: u64 = 3;

/// The maximum time for each of: starting the chain, deploying, anchoring.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The polling interval for the anchoring state.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The maximum fee, in wei per unit of gas.
const FEE_CAP: u128 = 500_000_000_000;

/// Runs the demo of the event log on a node that anchors its commitments.
pub(super) async fn run(context: &CommandContext, options: &Options) -> CommandResult {
    let mut stop = Box::pin(stop_signal()?);
    let started = async { DevChain::start(options.dev_node().await?).await };
    let chain = run_unless_interrupted(&mut stop, started).await?;
    let mut config = event_log::node_config(options, data_folder(context, Some("demo-anchor")));
    config.anchor = chain.settings();
    let node = InProcessDemoNode::start(config).await?;
    let demo = async {
        let result = event_log::append_and_verify(context, options, &node).await?;
        let anchored = chain.prove(&node.client()?, result.stream, &result.evidence.verified).await?;
        let anchor = AnchorReport {
            json: anchored.to_json(),
            lines: anchored.report_lines(&chain),
            verify_arguments: (chain.outlives_demo() || options.serve).then(|| chain.verify_anchor_args()),
        };
        event_log::report(context, &result, Some(anchor))
    };
    let result = run_unless_interrupted(&mut stop, demo).await;
    node.finish(result, options.serve, stop).await
}

/// A development chain with a deployed anchor contract.
#[derive(Debug)]
pub(crate) struct DevChain {
    node: EvmDevNode,
    rpc: EvmRpcClient,
    http: reqwest::Client,
    deployed: DeployedContract,
}

impl DevChain {
    /// Deploys the anchor contract on a development node.
    pub(crate) async fn start(node: EvmDevNode) -> Result<Self, CommandError> {
        let rpc = endpoint::connect(Some(node.url()))?;
        let wallet = AnchorWallet::new(&Secret::new(DEV_KEY)).map_err(CommandError::usage)?;
        let account = wallet.address();
        let deployment = AnchorDeploymentParams {
            chain_id: DEV_CHAIN_ID,
            owner: account,
            committer: account,
            fee_cap: FEE_CAP,
        };
        let deployed = deploy(&rpc, &wallet, deployment, WAIT_MAX).await.map_err(|error| {
            CommandError::new(CommandExitCode::Unreachable, format!("the demo's contract: {error}"))
                .with_hint(format!(
                    "the demo requires a development node with the chain id {DEV_CHAIN_ID}, such as anvil"
                ))
        })?;
        let http = http_client::builder().no_proxy().timeout(WAIT_MAX).build();
        let http = http.map_err(|error| CommandError::usage(format!("cannot start the client: {error}")))?;
        output::print_message(&format!(
            "{node} (chain {DEV_CHAIN_ID}) and deployed contract {} with the published key of its first account.",
            deployed.contract
        ));
        Ok(Self { node, rpc, http, deployed })
    }

    /// Returns settings that make a node anchor to this contract without delay.
    pub(crate) fn settings(&self) -> Config {
        Config {
            rpc_url: Some(Secret::new(self.node.url())),
            contract: Some(self.deployed.contract.to_string()),
            private_key: Some(Secret::new(DEV_KEY)),
            chain_id: DEV_CHAIN_ID,
            interval_secs: 1,
            batch_threshold: 1,
            finality_confirmations: CONFIRMATIONS,
            finality_poll_secs: 1,
            poll_ms: 200,
            ..Config::default()
        }
    }

    /// Waits until the stream's commitments are final, and compares the verified export with the contract.
    pub(super) async fn prove(
        &self,
        client: &Client,
        stream: StreamId,
        export: &ExportReport,
    ) -> Result<DemoAnchorResult, CommandError> {
        let transaction = tokio::time::timeout(WAIT_MAX, self.until_final(client, stream)).await;
        let transaction = transaction.map_err(|_| {
            let secs = WAIT_MAX.as_secs();
            CommandError::new(
                CommandExitCode::Unreachable,
                format!("the commitments are not final after {secs} s"),
            )
            .with_hint("run the demo again; if the problem persists, check the development node's log")
        })??;
        let source = AnchorVerificationSource {
            chain_id: Some(DEV_CHAIN_ID),
            contract: self.deployed.contract,
            confirmations: CONFIRMATIONS,
        };
        let comparison = verify::anchor::compare_with_chain(&self.rpc, source, export).await?;
        if !comparison.is_consistent() {
            return Err(CommandError::negative_result(
                "the contract does not have the export's commitments, which is a bug",
            ));
        }
        Ok(DemoAnchorResult { comparison, transaction })
    }

    /// Waits until all of the stream's commitments are final, and returns the transaction hash of the last
    /// one.
    async fn until_final(&self, client: &Client, stream: StreamId) -> Result<Option<String>, CommandError> {
        let call = Call::get(&["api", "v1", "ves", "commitments"]).stream(stream).query("all", Some(true));
        loop {
            let page: answers::Commitments = client.json(&call).await?;
            let listed = page.commitments.iter().map(|raw| answers::parse::<CommitmentResponse>(raw.get()));
            let mut listed = listed.collect::<Result<Vec<_>, _>>()?;
            if listed.iter().all(|commitment| commitment.is_anchored) {
                return Ok(listed.pop().and_then(|last| last.chain_tx_hash));
            }
            self.mine().await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Requests another block. Errors are ignored, because a node that mines on its own may reject the call.
    pub(crate) async fn mine(&self) {
        let body = json!({ "jsonrpc": "2.0", "id": 1, "method": "evm_mine", "params": [] });
        drop(self.http.post(self.node.url()).json(&body).send().await);
    }

    /// Whether the chain outlives the demo.
    pub(super) fn outlives_demo(&self) -> bool {
        !self.node.is_started_by_demo()
    }

    /// The options of `verify anchor` that name the contract.
    pub(super) fn verify_anchor_args(&self) -> String {
        let contract = self.deployed.contract;
        format!(
            "--rpc-url {} --chain-id {DEV_CHAIN_ID} --contract {contract} --confirmations {CONFIRMATIONS}",
            self.node.url()
        )
    }
}

/// The demo's commitments on the chain.
#[derive(Debug)]
pub(super) struct DemoAnchorResult {
    comparison: AnchorComparison,
    transaction: Option<String>,
}

impl DemoAnchorResult {
    /// Returns the report lines for the contract, the anchor and the comparison.
    pub(super) fn report_lines(&self, chain: &DevChain) -> [(&'static str, String); 3] {
        let AnchorComparison { rows, block_number, .. } = &self.comparison;
        let last = rows.last();
        let block = last.and_then(|row| row.location?.block_number).unwrap_or_default();
        let on_top = last.and_then(|row| row.confirmations).unwrap_or_default();
        let on_top = output::pluralize(on_top, "block", "blocks");
        let transaction = self.transaction.as_deref().unwrap_or("unknown");
        let deployed = &chain.deployed;
        [
            (
                "contract",
                format!(
                    "{} on chain {DEV_CHAIN_ID}, deployed with {} gas",
                    deployed.contract, deployed.gas_used
                ),
            ),
            ("anchor", format!("transaction {transaction} in block {block}, {on_top} on top of it")),
            (
                "chain",
                format!(
                    "the export matches the contract at block {block_number}: {} of {} final",
                    rows.len(),
                    output::pluralize(rows.len() as u64, "commitment", "commitments")
                ),
            ),
        ]
    }

    /// Returns the report as JSON.
    pub(super) fn to_json(&self) -> Value {
        json!({ "transaction": self.transaction, "verified": verify::anchor::to_json(&self.comparison, Value::Null) })
    }
}

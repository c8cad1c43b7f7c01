//! `bowline anchors deploy-contract`: deploys a new `BowlineAnchor` on a chain.
//!
//! It shows the cost first, and sends nothing until the user confirms or passes `--yes`. The private key
//! comes from a file or the environment, never from the command line, where other users of the machine could
//! read it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bowline_anchor::deploy::{AnchorDeploymentParams, AnchorDeploymentPlan, DeployError, DeployedContract};
use bowline_anchor::{AnchorWallet, Config};
use bowline_terminal::confirm::prompt_yes_no;
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::{EvmAddress, Secret};
use clap::Args;
use serde_json::json;

use crate::chains::endpoint;
use crate::verify::read_document;

/// The environment variable of the private key.
const KEY_VARIABLE: &str = "SEQUENCER_PRIVATE_KEY";

/// The number of wei in one gwei.
const WEI_PER_GWEI: u128 = 1_000_000_000;

#[derive(Debug, Args)]
#[command(after_help = "\
The private key is read from --private-key-file or from SEQUENCER_PRIVATE_KEY.
Nothing is sent if the chain's id differs from --chain-id.")]
pub(crate) struct Options {
    /// The chain's JSON-RPC endpoints, comma-separated
    #[arg(long, env = "L2_RPC_URL", value_name = "URL", hide_env_values = true)]
    rpc_url: Option<String>,
    /// The chain's id
    #[arg(long, env = "L2_CHAIN_ID", value_name = "ID", default_value_t = Config::default().chain_id)]
    chain_id: u64,
    /// A file with the private key of the account that pays, 64 hex digits
    #[arg(long, value_name = "FILE")]
    private_key_file: Option<PathBuf>,
    /// The account that decides which accounts may commit [default: the account that pays]
    #[arg(long, value_name = "ADDRESS")]
    owner: Option<EvmAddress>,
    /// The account that nodes will anchor with [default: the account that pays]
    #[arg(long, value_name = "ADDRESS")]
    committer: Option<EvmAddress>,
    /// The maximum fee per unit of gas, in gwei
    #[arg(long, env = "ANCHOR_FEE_GWEI_MAX", value_name = "GWEI", default_value_t = Config::default().fee_gwei_max)]
    fee_gwei_max: u64,
    /// Seconds to wait for the transaction to be included in a block
    #[arg(long, value_name = "SECONDS", default_value_t = 180, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    wait: u64,
    /// Do not ask before sending
    #[arg(long, short)]
    yes: bool,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let wallet = load_wallet(options.private_key_file.as_deref())?;
    let rpc = endpoint::connect(options.rpc_url.as_deref())?;
    let sender = wallet.address();
    let deployment = AnchorDeploymentParams {
        chain_id: options.chain_id,
        owner: options.owner.unwrap_or(sender),
        committer: options.committer.unwrap_or(sender),
        fee_cap: u128::from(options.fee_gwei_max) * WEI_PER_GWEI,
    };
    let plan = until_interrupted(async {
        AnchorDeploymentPlan::estimate(&rpc, sender, deployment).await.map_err(to_failure)
    })
    .await?;
    print_plan(&plan);
    if !options.yes {
        until_interrupted(prompt_yes_no("Send it?", "nothing was sent")).await?;
    }
    let sent = plan.send(&rpc, &wallet).await.map_err(to_failure)?;
    output::print_message(&format!(
        "sent transaction {}, waiting for it to be included in a block",
        sent.tx_hash()
    ));
    let wait = Duration::from_secs(options.wait);
    let deployed =
        until_interrupted(async { sent.wait_until_mined(&rpc, wait).await.map_err(to_failure) }).await?;
    report(context, &options, deployment, &deployed)?;
    Ok(CommandExitCode::Done)
}

fn load_wallet(file: Option<&Path>) -> Result<AnchorWallet, CommandError> {
    let next = "pass --private-key-file, or set SEQUENCER_PRIVATE_KEY";
    let (key, from) = match file {
        Some(path) => (read_document(path)?, path.display().to_string()),
        None => {
            let key = std::env::var(KEY_VARIABLE).ok().filter(|key| !key.trim().is_empty());
            let key = key.ok_or_else(|| CommandError::usage("no private key specified").with_hint(next))?;
            (key, KEY_VARIABLE.to_owned())
        }
    };
    AnchorWallet::new(&Secret::new(key))
        .map_err(|problem| CommandError::usage(format!("{from}: {problem}")).with_hint(next))
}

fn print_plan(plan: &AnchorDeploymentPlan) {
    let AnchorDeploymentParams { chain_id, owner, committer, .. } = plan.deployment();
    output::print_message(&format!(
        "A new BowlineAnchor on chain {chain_id}:\n  owner      {owner}\n  committer  {committer}\n  paid by    {}, which has {} \
         ether\n  gas        {} for {} bytes\n  cost       about {} ether, at most {} ether",
        plan.sender(),
        plan.balance_ether(),
        plan.gas(),
        plan.bytes(),
        plan.cost_ether(),
        plan.cost_max_ether()
    ));
}

fn report(
    context: &CommandContext,
    options: &Options,
    deployment: AnchorDeploymentParams,
    deployed: &DeployedContract,
) -> Result<(), CommandError> {
    let AnchorDeploymentParams { chain_id, owner, committer, .. } = deployment;
    if context.is_json() {
        return output::line(
            &json!({
                "chain_id": chain_id, "contract": deployed.contract, "owner": owner, "committer": committer,
                "tx_hash": deployed.tx_hash, "block_number": deployed.block_number, "gas_used": deployed.gas_used,
                "cost_ether": deployed.cost_ether(),
            })
            .to_string(),
        );
    }
    output::fields([
        ("contract", deployed.contract.to_string()),
        ("chain", chain_id.to_string()),
        ("transaction", deployed.tx_hash.to_string()),
        ("block", deployed.block_number.to_string()),
        ("gas", deployed.gas_used.to_string()),
        ("cost", deployed.cost_ether().map_or_else(|| "-".to_owned(), |cost| format!("{cost} ether"))),
    ])?;
    let urls = endpoint::redact_urls(options.rpc_url.as_deref().unwrap_or_default());
    output::print_message(&format!(
        "\nTo anchor to this contract, set\n  L2_RPC_URL={urls}\n  L2_CHAIN_ID={chain_id}\n  SET_REGISTRY_ADDRESS={}\n  \
         SEQUENCER_PRIVATE_KEY=(the key of {committer})",
        deployed.contract
    ));
    Ok(())
}

fn to_failure(error: DeployError) -> CommandError {
    let text = error.to_string();
    match error {
        DeployError::WrongChain { found, .. } => CommandError::usage(text).with_hint(format!(
            "pass --chain-id {found} if that is the intended chain, or use another --rpc-url"
        )),
        DeployError::NoBaseFee => CommandError::negative_result(text).with_hint("use a chain with EIP-1559"),
        DeployError::AboveCap(_) => CommandError::negative_result(text)
            .with_hint("wait until gas is cheaper, or raise --fee-gwei-max"),
        DeployError::Funds { account, .. } => {
            CommandError::negative_result(text).with_hint(format!("send ether to {account}"))
        }
        DeployError::Unsignable(_) => CommandError::usage(text),
        DeployError::Broadcast { tx_hash, .. } | DeployError::NotMined { tx_hash, .. } => {
            CommandError::new(CommandExitCode::Unreachable, text).with_hint(format!(
                "look up {tx_hash} on the chain before retrying: it may still create the contract"
            ))
        }
        DeployError::Reverted(_) => CommandError::negative_result(text)
            .with_hint("look up the transaction on the chain to find the cause"),
        DeployError::NotAsAsked { .. } => {
            CommandError::negative_result(text).with_hint("do not use that contract; try again")
        }
        DeployError::Rpc(error) => endpoint::to_failure(&error),
    }
}

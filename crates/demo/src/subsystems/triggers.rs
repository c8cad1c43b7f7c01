//! `bowline demo --triggers`: an EVM log becomes an event in the event log, the event matches a trigger, and
//! a signed webhook arrives.
//!
//! Two agents are rated in a reputation registry on a development node, one of them below the trigger's
//! threshold. Then `outage` shows an endpoint failing and recovering. Everything shown comes from the public
//! API, and the webhook must have a valid signature.

use std::time::{Duration, Instant};

use bowline_client::{Call, Client};
use bowline_commands::operate::serve::stop_signal;
use bowline_indexer::IndexedChainConfig;
use bowline_indexer::responses::{ChainEvent, ChainIndexingState, IndexedChain, IndexerStatusResponse};
use bowline_node::Config;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::response::{ApiResponseEnvelope, VerbatimJson, to_plain_text};
use bowline_terminal::{output, progress};
use bowline_triggers::responses::{
    Delivery, DeliveryPage, DryRunResult, Explanation, QueueStats, TriggerResponse,
};
use bowline_types::{EvmAddress, TenantId};
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;

use super::dev_node::{DEV_CHAIN_ID, EvmDevNode};
use super::outage::EndpointOutageResult;
use super::receiver::{DemoWebhookReceiver, ReceivedDemoWebhook};
use super::reputation::{DevNodeRpcClient, MinedDevTransaction};
use super::triggers_report::TriggersDemoReport;
use crate::own_node::InProcessDemoNode;
use crate::{Options, SERVE_PORT, data_folder, run_unless_interrupted};

/// Scores below this value fire the trigger.
const THRESHOLD: u8 = 50;

/// The two ratings: agent and score. The second one matches.
const RATINGS: [(u64, u8); 2] = [(399, 92), (398, 35)];

/// The maximum time for each stage of the demo.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(context: &CommandContext, options: &Options) -> CommandResult {
    let mut stop = Box::pin(stop_signal()?);
    let prepared = async {
        let dev_node = options.dev_node().await?;
        Ok((TriggersDemoChain::prepare(&dev_node).await?, dev_node))
    };
    let (chain, dev_node) = run_unless_interrupted(&mut stop, prepared).await?;
    output::print_message(&format!(
        "{dev_node} (chain {DEV_CHAIN_ID}) and deployed a reputation registry: {}.",
        chain.registry
    ));
    let receivers = [DemoWebhookReceiver::start().await?, DemoWebhookReceiver::start().await?];
    let node = InProcessDemoNode::start(chain.settings(context, options, &receivers)?).await?;
    let result =
        run_unless_interrupted(&mut stop, run_demo(context, options, &node, &chain, &receivers)).await;
    let left = node.finish(result, options.serve, stop).await;
    // Keep the development node alive until here, because with `--serve` the node continues to index it.
    drop(dev_node);
    left
}

/// The development node with a registry on it.
#[derive(Debug)]
pub(super) struct TriggersDemoChain {
    pub(super) rpc: DevNodeRpcClient,
    pub(super) url: String,
    pub(super) registry: EvmAddress,
    first_block: u64,
    pub(super) is_started_by_demo: bool,
}

impl TriggersDemoChain {
    async fn prepare(node: &EvmDevNode) -> Result<Self, CommandError> {
        let rpc = DevNodeRpcClient::new(node.url())?;
        let id = rpc.call("eth_chainId", json!([])).await?;
        if id != format!("{DEV_CHAIN_ID:#x}") {
            return Err(CommandError::new(
                CommandExitCode::Unreachable,
                format!("the chain has the id {id}, not {DEV_CHAIN_ID}"),
            )
            .with_hint("the demo requires a development node, such as anvil, with its default chain id"));
        }
        let first_block = rpc.height().await? + 1;
        let registry = rpc.deploy_registry().await?;
        Ok(Self {
            rpc,
            url: node.url().to_owned(),
            registry,
            first_block,
            is_started_by_demo: node.is_started_by_demo(),
        })
    }

    /// Returns settings for a node that indexes this chain, and may deliver to the receivers but to no other
    /// local address.
    fn settings(
        &self,
        context: &CommandContext,
        options: &Options,
        receivers: &[DemoWebhookReceiver],
    ) -> Result<Config, CommandError> {
        let zero = EvmAddress::default().to_string();
        let chain = json!({
            "chain_id": DEV_CHAIN_ID, "rpc_urls": self.url, "start_block": self.first_block,
            "poll_ms": 100, "requests_per_sec": 0,
            "registries": { "identity": zero, "reputation": self.registry.to_string(), "validation": zero },
        });
        let chain: IndexedChainConfig =
            serde_json::from_value(chain).map_err(|error| CommandError::usage(error.to_string()))?;
        let data = data_folder(context, Some("demo-triggers"));
        let mut config = Config { data, ..Config::default() };
        config.api.port = options.port.unwrap_or(if options.serve { SERVE_PORT } else { 0 });
        config.indexer.chains = vec![chain];
        config.triggers.delivery.allow = receivers.iter().map(DemoWebhookReceiver::host_and_port).collect();
        Ok(config)
    }
}

/// A rating and its outcome.
#[derive(Debug)]
pub(super) struct DemoRating {
    pub(super) score: u8,
    pub(super) mined: MinedDevTransaction,
    /// When its transaction was mined.
    pub(super) at: Instant,
    /// The resulting event in the event log.
    pub(super) event: ChainEvent,
    /// The result of a dry run: whether the event fires the trigger, and why.
    pub(super) explanation: Explanation,
}

async fn run_demo(
    context: &CommandContext,
    options: &Options,
    node: &InProcessDemoNode,
    chain: &TriggersDemoChain,
    [receiver, failing]: &[DemoWebhookReceiver; 2],
) -> Result<(), CommandError> {
    let client = node.client()?;
    let organization = TenantId::random();
    let bar = progress::count(context.quiet(), None);
    let as_organization = |call: Call| call.header("x-organization-id", organization);
    bar.set_message("creating the trigger");
    let created: ApiResponseEnvelope<VerbatimJson<TriggerResponse>> =
        client.json(&as_organization(create_trigger_request(receiver)?)).await?;
    let trigger = created.data;
    let trigger_id = trigger.view.id.to_string();

    bar.set_message("waiting for the indexer");
    with_timeout("the indexer is not live", until_live(&client)).await?;
    with_timeout(
        "the trigger has not been loaded",
        until_metric_reaches(&client, |metrics| metrics.loaded, 1),
    )
    .await?;
    bar.set_message("rating two agents");
    let mut given = Vec::new();
    for (index, (agent, score)) in (1_u32..).zip(RATINGS) {
        let mined = chain.rpc.give_feedback(chain.registry, agent, index.into(), score).await?;
        given.push((score, mined, Instant::now()));
        // Wait for each event separately, so that the demo shows the path of an ordinary event, not that of a
        // new stream's first one.
        let matched = until_metric_reaches(&client, |metrics| metrics.events_matched, index);
        with_timeout("an event has not been matched", matched).await?;
    }
    bar.set_message("waiting for the webhook");
    let first = with_timeout("no webhook has arrived", async { Ok(receiver.wait_for_first().await) }).await?;
    let mut ratings = Vec::new();
    for (score, mined, at) in given {
        let event =
            with_timeout("an event is not in the event log", wait_for_indexed_event(&client, &mined)).await?;
        let dry_run_body = json!({ "event_id": event.id });
        let call = Call::post(&["api", "v1", "triggers", &trigger_id, "dry-run"], &dry_run_body)?;
        let dry_run: ApiResponseEnvelope<DryRunResult> = client.json(&as_organization(call)).await?;
        ratings.push(DemoRating { score, mined, at, event, explanation: dry_run.data.explanation });
    }
    bar.set_message("finishing deliveries");
    let deliveries = with_timeout("a delivery has not finished", async {
        until_drained(&client).await?;
        wait_for_deliveries(&client, &as_organization, &trigger_id).await
    })
    .await?;
    bar.set_message("another receiver fails, and recovers");
    let outage = EndpointOutageResult::run_scenario(&client, organization, chain, failing).await?;
    bar.finish_and_clear();
    let received = receiver.received();
    check_outcome(&ratings, &first, &received, &deliveries)?;
    let trigger = &trigger;
    let ratings = &ratings;
    let received = &received;
    let report = TriggersDemoReport { chain, organization, trigger, ratings, received, outage: &outage };
    report.print(context, options, node, &deliveries)
}

/// Builds the request that creates the trigger.
fn create_trigger_request(receiver: &DemoWebhookReceiver) -> Result<Call, CommandError> {
    let body = json!({
        "name": format!("scores below {THRESHOLD}"),
        "chain_id": DEV_CHAIN_ID,
        "registry": "reputation",
        "conditions": [
            { "condition_type": "score_threshold", "field": "score", "operator": "<", "value": THRESHOLD },
        ],
        "actions": [{ "action_type": "rest", "config": {
            "method": "POST", "url": receiver.url(), "signing_secrets": [receiver.secret()],
        } }],
    });
    Ok(Call::post(&["api", "v1", "triggers"], &body)?)
}

pub(super) async fn with_timeout<T>(
    problem: &str,
    work: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    timeout(WAIT_MAX, work).await.map_err(|_| {
        CommandError::new(CommandExitCode::Unreachable, format!("{problem} after {} s", WAIT_MAX.as_secs())).with_hint(
            "run the demo again with RUST_LOG=info; if the problem persists, check the development node's log",
        )
    })?
}

async fn until_live(client: &Client) -> Result<(), CommandError> {
    loop {
        let status: ApiResponseEnvelope<IndexerStatusResponse> =
            client.json(&Call::get(&["api", "v1", "indexer", "status"])).await?;
        if matches!(status.data.chains.first(), Some(IndexedChain::Here(chain)) if chain.state == ChainIndexingState::Live)
        {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[derive(Deserialize)]
struct DetailedHealthFields {
    /// Null while the store is unavailable.
    deliveries: Option<DemoTriggerMetrics>,
}

#[derive(Deserialize)]
struct DemoTriggerMetrics {
    loaded: u64,
    events_matched: u64,
}

/// Waits until a trigger metric reaches `count`.
async fn until_metric_reaches(
    client: &Client,
    metric: fn(&DemoTriggerMetrics) -> u64,
    count: u32,
) -> Result<(), CommandError> {
    loop {
        let node: DetailedHealthFields = client.json(&Call::get(&["health", "detailed"])).await?;
        if node.deliveries.is_some_and(|metrics| metric(&metrics) >= u64::from(count)) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits for the event that a transaction's log produced.
async fn wait_for_indexed_event(
    client: &Client,
    mined: &MinedDevTransaction,
) -> Result<ChainEvent, CommandError> {
    loop {
        let call = Call::get(&["api", "v1", "events"]).query("chainId", Some(DEV_CHAIN_ID));
        let page: ApiResponseEnvelope<Vec<ChainEvent>> = client.json(&call).await?;
        let hash = json!(mined.transaction);
        if let Some(event) =
            page.data.into_iter().find(|event| event.payload.get("transaction_hash") == Some(&hash))
        {
            return Ok(event);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until no job is queued or running.
async fn until_drained(client: &Client) -> Result<(), CommandError> {
    loop {
        let stats: ApiResponseEnvelope<QueueStats> =
            client.json(&Call::get(&["api", "v1", "queue", "stats"])).await?;
        if stats.data.waiting == 0 && stats.data.running == 0 {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until all of the trigger's deliveries have ended, and returns them with their attempts.
async fn wait_for_deliveries(
    client: &Client,
    as_organization: &impl Fn(Call) -> Call,
    trigger_id: &str,
) -> Result<Vec<VerbatimJson<Delivery>>, CommandError> {
    loop {
        let call = Call::get(&["api", "v1", "deliveries"]).query("trigger_id", Some(trigger_id));
        let DeliveryPage { data: found, .. } = client.json(&as_organization(call)).await?;
        if found.is_empty() || found.iter().any(|delivery| delivery.ended_at.is_none()) {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        let mut deliveries = Vec::new();
        for delivery in &found {
            let id = delivery.id.to_string();
            let one: ApiResponseEnvelope<VerbatimJson<Delivery>> =
                client.json(&as_organization(Call::get(&["api", "v1", "deliveries", &id]))).await?;
            deliveries.push(one.data);
        }
        return Ok(deliveries);
    }
}

/// Checks the expected outcome: exactly one match, and one validly signed webhook for that event.
fn check_outcome(
    ratings: &[DemoRating],
    first: &ReceivedDemoWebhook,
    received: &[ReceivedDemoWebhook],
    deliveries: &[VerbatimJson<Delivery>],
) -> Result<(), CommandError> {
    let wrong = |problem: String| Err(CommandError::negative_result(format!("{problem}, which is a bug")));
    if let Err(problem) = &first.signature {
        return wrong(format!("the webhook's signature is invalid: {problem}"));
    }
    let fires: Vec<&DemoRating> = ratings.iter().filter(|rated| rated.explanation.would_fire).collect();
    let ([matched], [delivery], [_]) = (fires.as_slice(), deliveries, received) else {
        return wrong(format!(
            "expected one of each, but found: matching events {}, deliveries {}, webhooks {}",
            fires.len(),
            deliveries.len(),
            received.len()
        ));
    };
    if matched.score >= THRESHOLD || first.body["score"] != matched.score {
        return wrong(format!("the webhook has score {}", first.body["score"]));
    }
    if delivery.event_id.to_string() != matched.event.id.to_string()
        || to_plain_text(&delivery.id) != first.id
    {
        return wrong("the delivery and the webhook refer to different events".to_owned());
    }
    Ok(())
}

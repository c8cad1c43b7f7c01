//! `bowline demo --agents`: agents bid for work, one of them crashes and is restarted, and their messages are
//! verified offline.
//!
//! The examples are deployed through the API like any other agent. Their manifests set `audit`, so each of
//! their messages becomes a signed event of the organization. Verification reads only the exported file and
//! does not trust the node.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_agents::Performative;
use bowline_agents::responses::{
    AgentMessageResponse, ConversationDetails, Deployment, DeploymentState, HostedAgentResponse,
    MessageHopResponse,
};
use bowline_client::answers::{Event, Head, Page, Streams};
use bowline_client::{Call, Client};
use bowline_commands::operate::serve::stop_signal;
use bowline_node::Config;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::or_dash;
use bowline_types::{TenantId, json_value};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::evidence::{self, DemoEvidence};
use crate::own_node::InProcessDemoNode;
use crate::{Options, SERVE_PORT, data_folder, invoked_command, run_unless_interrupted};

/// The examples that are deployed.
const MANAGER: &[u8] = include_bytes!("../../../agents/modules/manager.wasm");
const BIDDER: &[u8] = include_bytes!("../../../agents/modules/bidder.wasm");
const CRASHER: &[u8] = include_bytes!("../../../agents/modules/crasher.wasm");

/// The conversation IDs. In `BIDDING_CONVERSATION`, a parcel is awarded to the cheapest bidder; in `CRASH_CONVERSATION`, an agent crashes.
const BIDDING_CONVERSATION: &str = "parcel-7";
const CRASH_CONVERSATION: &str = "crash-1";

const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An organization with agents on the demo's node.
struct DemoAgentOrganization {
    client: Client,
    id: TenantId,
}

/// The demo's result.
struct AgentsDemoResult {
    organization: TenantId,
    /// The manager's reply, with the winner and its result.
    awarded: AgentMessageResponse,
    /// The hops of the two conversations, in chronological order.
    bidding: Vec<MessageHopResponse>,
    crash: Vec<MessageHopResponse>,
    /// The final state of the agent that crashed.
    crasher: HostedAgentResponse,
    /// The number of events in each of the two conversations.
    event_counts: [usize; 2],
    evidence: DemoEvidence,
}

pub(super) async fn run(context: &CommandContext, options: &Options) -> CommandResult {
    let mut stop = Box::pin(stop_signal()?);
    let mut config = Config { data: data_folder(context, Some("demo-agents")), ..Config::default() };
    config.api.port = options.port.unwrap_or(if options.serve { SERVE_PORT } else { 0 });
    config.agents.enabled = true;
    let node = InProcessDemoNode::start(config).await?;
    let result = run_unless_interrupted(&mut stop, Box::pin(run_demo(context, options, &node))).await;
    node.finish(result, options.serve, stop).await
}

async fn run_demo(
    context: &CommandContext,
    options: &Options,
    node: &InProcessDemoNode,
) -> Result<(), CommandError> {
    let organization = DemoAgentOrganization { client: node.client()?, id: TenantId::random() };
    organization.deploy("manager", MANAGER, json!({})).await?;
    let bids = json!({ "capabilities": ["deliver"], "scaling": { "instances": 3 } });
    organization.deploy("bidder", BIDDER, bids).await?;
    organization.deploy("crasher", CRASHER, json!({})).await?;

    let task = json!({ "capability": "deliver", "content": { "parcel": 7 }, "within_ms": 300 });
    let awarded = organization.invoke("manager", BIDDING_CONVERSATION, &task).await?;
    require_performative(&awarded, Performative::Inform)?;
    require_performative(
        &organization.invoke("crasher", CRASH_CONVERSATION, &json!({ "how": "panic" })).await?,
        Performative::Failure,
    )?;
    require_performative(
        &organization.invoke("crasher", CRASH_CONVERSATION, &json!({ "hello": "again" })).await?,
        Performative::Inform,
    )?;
    let crasher = organization.request_json(Call::get(&["api", "v1", "agents", "crasher"])).await?;
    let [net, crash] = [
        organization.conversation_hops(BIDDING_CONVERSATION).await?,
        organization.conversation_hops(CRASH_CONVERSATION).await?,
    ];

    let (head, event_counts) =
        timeout(WAIT_MAX, Box::pin(organization.wait_for_logged_events())).await.map_err(|_| {
            CommandError::new(CommandExitCode::Unreachable, "the messages were not written to the event log")
        })??;
    let proving =
        evidence::gather(context, &organization.client, head.stream(), node.data(), head.head_sequence);
    let evidence = Box::pin(proving).await?;
    let organization = organization.id;
    let result =
        AgentsDemoResult { organization, awarded, bidding: net, crash, crasher, event_counts, evidence };
    result.print(context, options, node)
}

/// Fails unless a reply has the expected performative.
fn require_performative(message: &AgentMessageResponse, purpose: Performative) -> Result<(), CommandError> {
    match message.performative == purpose {
        true => Ok(()),
        false => Err(CommandError::negative_result(format!(
            "{} returned {}, which is a bug: {}",
            or_dash(&message.sender),
            or_dash(&message.performative),
            message.content.as_str()
        ))),
    }
}

impl DemoAgentOrganization {
    async fn request_json<T: DeserializeOwned + 'static>(&self, call: Call) -> Result<T, CommandError> {
        Ok(self.client.json(&call.header("x-organization-id", self.id)).await?)
    }

    /// Deploys an example with auditing enabled, and waits until it accepts messages.
    async fn deploy(&self, name: &str, module: &[u8], mut manifest: Value) -> Result<(), CommandError> {
        manifest["audit"] = json!(true);
        let body = json!({ "name": name, "module": STANDARD.encode(module), "manifest": manifest });
        let mut deployment: Deployment =
            self.request_json(Call::post(&["api", "v1", "agents"], &body)?).await?;
        let id = or_dash(&deployment.deployment_id);
        while matches!(deployment.state, DeploymentState::Validating | DeploymentState::Running) {
            sleep(POLL_INTERVAL).await;
            deployment = self.request_json(Call::get(&["api", "v1", "agent-deployments", &id])).await?;
        }
        match deployment.state == DeploymentState::Completed {
            true => Ok(()),
            false => Err(CommandError::negative_result(format!(
                "{name} is not deployed: {}",
                or_dash(&deployment.problem)
            ))),
        }
    }

    /// Sends an agent a request, and returns its final reply.
    async fn invoke(
        &self,
        agent: &str,
        conversation: &str,
        content: &Value,
    ) -> Result<AgentMessageResponse, CommandError> {
        let body = json!({ "content": content, "conversation_id": conversation });
        self.request_json(Call::post(&["api", "v1", "agents", agent, "invoke"], &body)?).await
    }

    /// Fetches the hops of a conversation, in chronological order.
    async fn conversation_hops(&self, conversation: &str) -> Result<Vec<MessageHopResponse>, CommandError> {
        let found: ConversationDetails =
            self.request_json(Call::get(&["api", "v1", "conversations", conversation])).await?;
        Ok(found.hops)
    }

    /// Waits until the final reply is in the event log, and with it all earlier messages. Returns the
    /// stream's head, and the number of events in each conversation.
    async fn wait_for_logged_events(&self) -> Result<(Head, [usize; 2]), CommandError> {
        loop {
            // The organization is new, so its only stream is that of its agents.
            let streams: Streams = self.client.json(&Call::get(&["api", "v1", "ves", "streams"])).await?;
            if let Some(head) = streams.data.into_iter().find(|head| head.tenant_id == self.id) {
                let crash = self.events(&head, CRASH_CONVERSATION).await?;
                let mut payloads = crash.iter().filter_map(|event| event.payload.as_ref());
                if payloads.any(|raw| payload(raw.get())["performative"] == "inform") {
                    let net = self.events(&head, BIDDING_CONVERSATION).await?;
                    return Ok((head, [net.len(), crash.len()]));
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The events of a conversation.
    async fn events(&self, head: &Head, conversation: &str) -> Result<Vec<Event>, CommandError> {
        let call = Call::get(&["api", "v1", "ves", "events"]).stream(head.stream());
        let call = call.query("entity_type", Some("conversation")).query("entity_id", Some(conversation));
        Ok(self.client.json::<Page>(&call).await?.events)
    }
}

impl AgentsDemoResult {
    /// The bidders and their prices.
    fn offers(&self) -> Vec<(String, String)> {
        let offers = self.bidding.iter().filter(|step| step.performative == Performative::Propose);
        offers.map(|step| (or_dash(&step.sender), or_dash(&payload(step.content.as_str())["cost"]))).collect()
    }

    fn to_json(&self) -> Value {
        let offers = self.offers().into_iter().map(|(agent, cost)| json!({ "agent": agent, "cost": cost }));
        json!({
            "organization_id": self.organization,
            "proposals": offers.collect::<Vec<_>>(),
            "winner": payload(self.awarded.content.as_str())["agent"],
            "crashes": self.crasher.crashes,
            "restarts": self.crasher.restarts,
            "trace": self.crash,
            "proven_messages": self.event_counts.iter().sum::<usize>(),
            "export": self.evidence.export,
            "tampering_caught": self.evidence.tamper_error,
        })
    }

    fn print(
        &self,
        context: &CommandContext,
        options: &Options,
        node: &InProcessDemoNode,
    ) -> Result<(), CommandError> {
        if context.is_json() {
            return output::line(&self.to_json().to_string());
        }
        for steps in [&self.bidding, &self.crash] {
            output::table(["from", "to", "purpose", "outcome"], steps.iter().map(step_row))?;
            output::line("")?;
        }
        let Self { awarded, crasher, event_counts: [net, crash], evidence, .. } = self;
        let offers: Vec<String> =
            self.offers().into_iter().map(|(agent, cost)| format!("{agent} for {cost}")).collect();
        let winner = or_dash(&payload(awarded.content.as_str())["agent"]);
        let restarts = or_dash(&crasher.restarts);
        output::fields([
            ("contract net", format!("{winner} has the parcel; offers: {}", offers.join(", "))),
            ("crash", format!("crasher panicked, was restarted ({restarts}), and answered the next message")),
            (
                "proof",
                format!(
                    "{net} events of {BIDDING_CONVERSATION}, {crash} of {CRASH_CONVERSATION}: verified offline, {}",
                    evidence.export
                ),
            ),
            (
                "tampered copy",
                format!("event {}; caught: {}", evidence.tampered_sequence, evidence.tamper_error),
            ),
        ])?;
        self.print_next_steps(options, node);
        Ok(())
    }

    fn print_next_steps(&self, options: &Options, node: &InProcessDemoNode) {
        let bowline = invoked_command();
        let organization = self.organization;
        let more = match options.serve {
            true => {
                let command_prefix =
                    format!("{bowline} --data {} --url {}", node.data().display(), node.url());
                format!(
                    "{command_prefix} agent --organization {organization} list\n  \
                     {command_prefix} agent --organization {organization} logs crasher\n  \
                     {command_prefix} message --organization {organization} trace --conversation {BIDDING_CONVERSATION}"
                )
            }
            false => format!("{bowline} demo --agents --serve"),
        };
        output::print_message(&format!(
            "\nNext:\n  {bowline} --data {} verify export {}\n  {more}",
            node.data().display(),
            self.evidence.export
        ));
    }
}

/// Parses a message's content or an event's payload as untyped JSON.
fn payload(json: &str) -> Value {
    json_value(json).unwrap_or_default()
}

/// Formats a message's sender, receiver, performative and outcome.
fn step_row(step: &MessageHopResponse) -> [String; 4] {
    let [from, to, purpose, outcome] =
        [or_dash(&step.sender), or_dash(&step.receiver), or_dash(&step.performative), or_dash(&step.outcome)];
    match &step.problem {
        None => [from, to, purpose, outcome],
        Some(problem) => [from, to, purpose, format!("{outcome}: {problem}")],
    }
}

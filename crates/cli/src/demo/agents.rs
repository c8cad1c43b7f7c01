//! `bowline demo --agents`: agents bid for work, one of them crashes and is restarted, and their messages are verified
//! without the node.
//!
//! The examples are deployed over the API, like any agents. Their manifests set `audit`, so each of their messages is a
//! signed event of the organization. The verification reads only the exported file and trusts no answer of the node.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_client::answers::{Head, Streams};
use bowline_client::{Call, Client};
use bowline_node::Config;
use bowline_types::TenantId;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::evidence::{self, Evidence};
use super::own_node::OwnNode;
use super::told::text;
use super::{Options, SERVE_PORT, called, data_folder, unless_stopped};
use crate::operate::serve::stop_signal;
use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::output;

/// The examples that are deployed.
const MANAGER: &[u8] = include_bytes!("../../../agents/modules/manager.wasm");
const BIDDER: &[u8] = include_bytes!("../../../agents/modules/bidder.wasm");
const CRASHER: &[u8] = include_bytes!("../../../agents/modules/crasher.wasm");

/// The conversation in which a parcel is given to the cheapest bidder, and the one with the agent that crashes.
const NET: &str = "parcel-7";
const CRASH: &str = "crash-1";

const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

/// An organization with agents on the demo's node.
struct Organization {
    client: Client,
    id: TenantId,
}

/// The demo's result.
struct Shown {
    organization: TenantId,
    /// The manager's answer: the winner and its result.
    awarded: Value,
    /// The steps of both conversations, by time.
    net: Vec<Value>,
    crash: Vec<Value>,
    /// The agent that crashed, as it is afterwards.
    crasher: Value,
    /// Events of the two conversations.
    told: [usize; 2],
    evidence: Evidence,
}

pub(super) async fn run(context: &Context, options: &Options) -> Outcome {
    let mut stop = Box::pin(stop_signal()?);
    let mut config = Config { data: data_folder(context, Some("demo-agents")), ..Config::default() };
    config.api.port = options.port.unwrap_or(if options.serve { SERVE_PORT } else { 0 });
    config.agents.enabled = true;
    let node = OwnNode::start(config).await?;
    let shown = unless_stopped(&mut stop, Box::pin(show(context, options, &node))).await;
    node.leave(shown, options.serve, stop).await
}

async fn show(context: &Context, options: &Options, node: &OwnNode) -> Result<(), Failure> {
    let organization = Organization { client: node.client()?, id: TenantId::random() };
    organization.deploy("manager", MANAGER, json!({})).await?;
    let bids = json!({ "capabilities": ["deliver"], "scaling": { "instances": 3 } });
    organization.deploy("bidder", BIDDER, bids).await?;
    organization.deploy("crasher", CRASHER, json!({})).await?;

    let task = json!({ "capability": "deliver", "content": { "parcel": 7 }, "within_ms": 300 });
    let awarded = organization.invoke("manager", NET, &task).await?;
    demand(&awarded, "inform")?;
    demand(&organization.invoke("crasher", CRASH, &json!({ "how": "panic" })).await?, "failure")?;
    demand(&organization.invoke("crasher", CRASH, &json!({ "hello": "again" })).await?, "inform")?;
    let crasher = organization.ask(Call::get(&["api", "v1", "agents", "crasher"])).await?;
    let [net, crash] = [organization.steps(NET).await?, organization.steps(CRASH).await?];

    let (head, told) = timeout(WAIT_MAX, Box::pin(organization.told()))
        .await
        .map_err(|_| Failure::new(Exit::Unreachable, "the messages were not written to the line"))??;
    let proving =
        evidence::gather(context, &organization.client, head.stream(), node.data(), head.head_sequence);
    let evidence = Box::pin(proving).await?;
    let organization = organization.id;
    let shown = Shown { organization, awarded, net, crash, crasher, told, evidence };
    shown.print(context, options, node)
}

/// Refuses an answer with an unexpected purpose.
fn demand(message: &Value, purpose: &str) -> Result<(), Failure> {
    match message["performative"] == purpose {
        true => Ok(()),
        false => Err(Failure::no(format!(
            "{} returned {}, which is a bug: {}",
            text(&message["sender"]),
            text(&message["performative"]),
            message["content"]
        ))),
    }
}

impl Organization {
    async fn ask(&self, call: Call) -> Result<Value, Failure> {
        Ok(self.client.json(&call.header("x-organization-id", self.id)).await?)
    }

    /// Deploys an example whose messages are events, and waits until it takes messages.
    async fn deploy(&self, name: &str, module: &[u8], mut manifest: Value) -> Result<(), Failure> {
        manifest["audit"] = json!(true);
        let body = json!({ "name": name, "module": STANDARD.encode(module), "manifest": manifest });
        let mut deployment = self.ask(Call::post(&["api", "v1", "agents"], &body)?).await?;
        let id = text(&deployment["deployment_id"]);
        while matches!(deployment["state"].as_str(), Some("validating" | "running")) {
            sleep(POLL).await;
            deployment = self.ask(Call::get(&["api", "v1", "agent-deployments", &id])).await?;
        }
        match deployment["state"] == "completed" {
            true => Ok(()),
            false => Err(Failure::no(format!("{name} is not deployed: {}", text(&deployment["problem"])))),
        }
    }

    /// Sends an agent a request, and returns its last answer.
    async fn invoke(&self, agent: &str, conversation: &str, content: &Value) -> Result<Value, Failure> {
        let body = json!({ "content": content, "conversation_id": conversation });
        self.ask(Call::post(&["api", "v1", "agents", agent, "invoke"], &body)?).await
    }

    /// The hops of a conversation, by time.
    async fn steps(&self, conversation: &str) -> Result<Vec<Value>, Failure> {
        let mut found = self.ask(Call::get(&["api", "v1", "conversations", conversation])).await?;
        match found["hops"].take() {
            Value::Array(steps) => Ok(steps),
            other => Err(Failure::no(format!("the node returned no conversation steps: {other}"))),
        }
    }

    /// Waits until the last answer is on the line, after all earlier messages. Returns the stream's head, and the
    /// number of events of both conversations.
    async fn told(&self) -> Result<(Head, [usize; 2]), Failure> {
        loop {
            // The organization is new, so its only stream is that of its agents.
            let streams: Streams = self.client.json(&Call::get(&["api", "v1", "ves", "streams"])).await?;
            if let Some(head) = streams.data.into_iter().find(|head| head.tenant_id == self.id) {
                let crash = self.events(&head, CRASH).await?;
                if crash.iter().any(|event| event["payload"]["performative"] == "inform") {
                    let net = self.events(&head, NET).await?;
                    return Ok((head, [net.len(), crash.len()]));
                }
            }
            sleep(POLL).await;
        }
    }

    /// The events of a conversation.
    async fn events(&self, head: &Head, conversation: &str) -> Result<Vec<Value>, Failure> {
        let call = Call::get(&["api", "v1", "ves", "events"]).stream(head.stream());
        let call = call.query("entity_type", Some("conversation")).query("entity_id", Some(conversation));
        let mut page: Value = self.client.json(&call).await?;
        match page["events"].take() {
            Value::Array(events) => Ok(events),
            other => Err(Failure::no(format!("the node returned no events: {other}"))),
        }
    }
}

impl Shown {
    /// The bidders and their prices.
    fn offers(&self) -> Vec<(String, String)> {
        let offers = self.net.iter().filter(|step| step["performative"] == "propose");
        offers.map(|step| (text(&step["sender"]), text(&step["content"]["cost"]))).collect()
    }

    fn to_json(&self) -> Value {
        let offers = self.offers().into_iter().map(|(agent, cost)| json!({ "agent": agent, "cost": cost }));
        json!({
            "organization_id": self.organization,
            "proposals": offers.collect::<Vec<_>>(),
            "winner": self.awarded["content"]["agent"],
            "crashes": self.crasher["crashes"],
            "restarts": self.crasher["restarts"],
            "trace": self.crash,
            "proven_messages": self.told.iter().sum::<usize>(),
            "export": self.evidence.export,
            "tampering_caught": self.evidence.caught,
        })
    }

    fn print(&self, context: &Context, options: &Options, node: &OwnNode) -> Result<(), Failure> {
        if context.is_json() {
            return output::line(&self.to_json().to_string());
        }
        for steps in [&self.net, &self.crash] {
            output::table(["from", "to", "purpose", "outcome"], steps.iter().map(step_row))?;
            output::line("")?;
        }
        let Self { awarded, crasher, told: [net, crash], evidence, .. } = self;
        let offers: Vec<String> =
            self.offers().into_iter().map(|(agent, cost)| format!("{agent} for {cost}")).collect();
        let (winner, restarts) = (text(&awarded["content"]["agent"]), text(&crasher["restarts"]));
        output::fields([
            ("contract net", format!("{winner} has the parcel; offers: {}", offers.join(", "))),
            ("crash", format!("crasher panicked, was restarted ({restarts}), and answered the next message")),
            (
                "proof",
                format!("{net} events of {NET}, {crash} of {CRASH}: verified offline, {}", evidence.export),
            ),
            ("tampered copy", format!("event {}; caught: {}", evidence.tampered_sequence, evidence.caught)),
        ])?;
        self.talk_of_more(options, node);
        Ok(())
    }

    fn talk_of_more(&self, options: &Options, node: &OwnNode) {
        let (bowline, organization) = (called(), self.organization);
        let more = match options.serve {
            true => {
                let ask = format!("{bowline} --data {} --url {}", node.data().display(), node.url());
                format!(
                    "{ask} agent --organization {organization} list\n  \
                     {ask} agent --organization {organization} logs crasher\n  \
                     {ask} message --organization {organization} trace --conversation {NET}"
                )
            }
            false => format!("{bowline} demo --agents --serve"),
        };
        output::talk(&format!("\nNext:\n  {bowline} verify export {}\n  {more}", self.evidence.export));
    }
}

/// Sender, receiver, purpose and outcome of a message.
fn step_row(step: &Value) -> [String; 4] {
    let [from, to, purpose, outcome] =
        ["sender", "receiver", "performative", "outcome"].map(|member| text(&step[member]));
    match &step["problem"] {
        Value::Null => [from, to, purpose, outcome],
        problem => [from, to, purpose, format!("{outcome}: {}", text(problem))],
    }
}

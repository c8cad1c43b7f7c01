//! `bowline demo --cluster`: runs a cluster of three processes through a crash and a network partition, and
//! counts the messages that arrive.
//!
//! The client uses only the public API. It retries each message under the same ID until a node acknowledges
//! it, and the demo fails unless the agents have counted exactly the acknowledged messages.

use std::path::Path;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_agents::responses::{AgentMessageResponse, Deployment, HostedAgentResponse, MessageSentResponse};
use bowline_client::{Call, answers};
use bowline_commands::operate::serve::stop_signal;
use bowline_coordinator::certificates::NodeCertificateAuthority;
use bowline_coordinator::responses::{ClusterStatusReport, MemberStatus, NodeClusterStatus, PeerHealth};
use bowline_runtime::{Clock as _, SystemClock};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::local::create_file;
use bowline_terminal::output;
use bowline_terminal::response::{self, ApiResponseEnvelope};
use bowline_types::TenantId;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use uuid::Uuid;

use super::network::PartitionableNetwork;
use super::node_process::{DemoNodeProcess, DemoNodeSettings};
use super::ports;
use crate::{Options, data_folder, invoked_command, run_unless_interrupted};

const COUNTER_MODULE: &[u8] = include_bytes!("../../../agents/modules/counter.wasm");
const AGENTS: [&str; 3] = ["counter-1", "counter-2", "counter-3"];
const MESSAGES_PER_STAGE: usize = 30;
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

struct ClusterDemo<'c> {
    context: &'c CommandContext,
    network: PartitionableNetwork,
    settings: Vec<DemoNodeSettings>,
    nodes: Vec<DemoNodeProcess>,
    organization: TenantId,
    acknowledged: u64,
    queued: u64,
}

pub(super) async fn run(context: &CommandContext, options: &Options) -> CommandResult {
    let mut stop = Box::pin(stop_signal()?);
    let mut demo = ClusterDemo {
        context,
        network: PartitionableNetwork::default(),
        settings: Vec::new(),
        nodes: Vec::new(),
        organization: TenantId::NIL,
        acknowledged: 0,
        queued: 0,
    };
    let story = async {
        demo.start(&data_folder(context, Some("demo-cluster"))).await?;
        demo.deploy().await?;
        demo.crash().await?;
        demo.partition().await?;
        demo.verify_counts().await
    };
    run_unless_interrupted(&mut stop, Box::pin(story)).await?;
    let bowline = invoked_command();
    let node = &demo.nodes[0];
    if options.serve {
        let command_prefix = format!("{bowline} --data {} --url {}", node.data().display(), node.url());
        output::print_message(&format!(
            "\nThe cluster runs until Ctrl-C. Next:\n  {command_prefix} cluster members\n  {command_prefix} cluster watch\n  {command_prefix} agent list"
        ));
        output::print_message(&format!("Console: {}console", node.url()));
        stop.await;
    } else {
        output::print_message(&format!("\nNext:\n  {bowline} demo --cluster --serve"));
    }
    Ok(CommandExitCode::Done)
}

impl ClusterDemo<'_> {
    async fn start(&mut self, folder: &Path) -> Result<(), CommandError> {
        let authority =
            NodeCertificateAuthority::create("Demo CA", SystemClock.now(), Duration::from_secs(365 * 86_400))
                .map_err(|error| CommandError::usage(error.to_string()))?;
        create_file(&folder.join("ca.crt"), authority.certificate.as_bytes())?;
        create_file(&folder.join("ca.key"), authority.key.as_bytes())?;
        let mut seeds = Vec::new();
        for number in 1..=3 {
            let (bind, advertise) = self
                .network
                .attach(number, ports::reserve()?.port())
                .await
                .map_err(|error| CommandError::usage(error.to_string()))?;
            let name = format!("node-{number}");
            let cluster = json!({
                "enabled": true, "node": name, "bootstrap": number == 1, "seeds": seeds, "bind_address": bind,
                "advertise_address": advertise, "ca_cert": folder.join("ca.crt"),
            });
            let settings = DemoNodeSettings {
                folder: folder.join(name),
                settings: json!({ "agents": { "agents_max": 100 }, "cluster": cluster }),
            };
            self.nodes.push(settings.start().await?);
            self.settings.push(settings);
            seeds.push(advertise);
        }
        let status = self.until_all_members_ready().await?;
        self.organization = status
            .default_organization
            .ok_or_else(|| CommandError::negative_result("the cluster has no default organization"))?;
        self.print_stage("cluster", "3 nodes joined over mutual TLS")
    }

    async fn deploy(&mut self) -> Result<(), CommandError> {
        for (number, name) in (1..).zip(AGENTS) {
            let call = Call::post(
                &["api", "v1", "agents"],
                &json!({ "name": name, "module": STANDARD.encode(COUNTER_MODULE) }),
            )?;
            self.retry_until(0, call.query("node", Some(format!("node-{number}"))), |_: &Deployment| true)
                .await?;
        }
        self.send(0).await?;
        self.print_stage(
            "agents",
            &format!("one counter on each node; {} messages acknowledged", self.acknowledged),
        )
    }

    async fn crash(&mut self) -> Result<(), CommandError> {
        self.nodes.remove(0).kill().await?;
        let killed = Instant::now();
        self.send(0).await?;
        self.until_status(0, |status| status.members.first().is_some_and(|first| first.agents == 0)).await?;
        self.print_stage("kill -9", &format!("node-1 died; the others accepted {MESSAGES_PER_STAGE} messages, and took over its agent after {:.1} s", killed.elapsed().as_secs_f64()))?;
        self.nodes.insert(0, self.settings[0].start().await?);
        self.until_all_members_ready().await?;
        self.print_stage("restart", "node-1 caught up")
    }

    async fn partition(&mut self) -> Result<(), CommandError> {
        self.network.partition(&[3]);
        self.until_status(2, |status| status.standing == NodeClusterStatus::Minority).await?;
        self.send(2).await?;
        self.send(1).await?;
        self.print_stage(
            "partition",
            &format!(
                "node-3 was cut off and queued {} messages; the majority accepted {MESSAGES_PER_STAGE}",
                self.queued
            ),
        )?;
        self.network.partition(&[]);
        self.until_status(2, |status| status.queued_writes == 0).await?;
        self.until_all_members_ready().await?;
        self.print_stage("healing", "node-3 reconnected and replayed its queue")
    }

    async fn verify_counts(&self) -> Result<(), CommandError> {
        let mut counted = 0;
        let started = Instant::now();
        while counted < self.acknowledged && started.elapsed() < WAIT_MAX {
            counted = 0;
            for agent in AGENTS {
                self.retry_until(
                    0,
                    Call::get(&["api", "v1", "agents", agent]),
                    |agent: &HostedAgentResponse| agent.mailbox.messages == 0,
                )
                .await?;
                let query = Call::post(
                    &["api", "v1", "agents", agent, "invoke"],
                    &json!({ "performative": "query-ref" }),
                )?;
                let reply = self.retry_until(0, query, |_: &AgentMessageResponse| true).await?;
                counted += answers::parse::<Value>(reply.content.as_str())?["total"].as_u64().unwrap_or(0);
            }
        }
        let Self { acknowledged, queued, .. } = *self;
        if counted != acknowledged {
            return Err(CommandError::negative_result(format!(
                "{acknowledged} messages were acknowledged, but the agents counted {counted}"
            )));
        }
        if self.context.is_json() {
            return output::line(
                &json!({ "acknowledged": acknowledged, "queued": queued, "counted": counted }).to_string(),
            );
        }
        self.print_stage(
            "count",
            &format!(
                "{acknowledged} acknowledged, {counted} counted by the agents: none lost, none duplicated"
            ),
        )
    }

    async fn send(&mut self, node: usize) -> Result<(), CommandError> {
        for agent in AGENTS.iter().cycle().take(MESSAGES_PER_STAGE) {
            let message = json!({ "to": agent, "performative": "inform", "delivery": "exactly_once", "message_id": Uuid::new_v4() });
            let response = self
                .retry_until(
                    node,
                    Call::post(&["api", "v1", "messages"], &message)?,
                    |_: &MessageSentResponse| true,
                )
                .await?;
            self.acknowledged += 1;
            self.queued += u64::from(response.status == "queued");
        }
        Ok(())
    }

    async fn until_all_members_ready(&self) -> Result<ClusterStatusReport, CommandError> {
        let is_ready = |member: &MemberStatus| {
            member.status == PeerHealth::Alive
                && member.standing == Some(NodeClusterStatus::Majority)
                && member.role != "learner"
        };
        self.until_status(0, |status| status.members.len() == 3 && status.members.iter().all(is_ready)).await
    }

    async fn until_status(
        &self,
        node: usize,
        holds: impl Fn(&ClusterStatusReport) -> bool,
    ) -> Result<ClusterStatusReport, CommandError> {
        Ok(self
            .retry_until(
                node,
                Call::get(&["api", "v1", "cluster"]),
                |response: &ApiResponseEnvelope<ClusterStatusReport>| holds(&response.data),
            )
            .await?
            .data)
    }

    /// Repeats a call until it succeeds with the wanted response.
    async fn retry_until<T: DeserializeOwned>(
        &self,
        node: usize,
        call: Call,
        holds: impl Fn(&T) -> bool,
    ) -> Result<T, CommandError> {
        let call = if self.organization == TenantId::NIL {
            call
        } else {
            call.header("x-organization-id", self.organization)
        };
        let client = self.nodes[node].client()?;
        let started = Instant::now();
        loop {
            let document = client.json::<Value>(&call).await;
            if let Ok(document) = &document {
                let typed: T = response::read(document)?;
                if holds(&typed) {
                    return Ok(typed);
                }
            }
            if started.elapsed() >= WAIT_MAX {
                return Err(CommandError::negative_result(format!(
                    "the cluster did not reach the expected state: {}",
                    document?
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn print_stage(&self, stage: &str, text: &str) -> Result<(), CommandError> {
        if self.context.is_json() { Ok(()) } else { output::line(&format!("{stage:<11}{text}")) }
    }
}

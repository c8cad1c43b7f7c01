//! `bowline demo --story`: the purchase example, from an order to a contract call and its proof.
//!
//! Every step runs this binary with the command that a user would type. The demo only adds a webhook receiver and the secrets.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use bowline_client::{Call, answers};
use bowline_commands::operate::serve::stop_signal;
use bowline_files::StructuredDocument;
use bowline_node::Config;
use bowline_stories::StoryView;
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::local::SavedStreamDefaults;
use bowline_terminal::output;
use bowline_terminal::response::VerbatimJson;
use serde_json::{Value, json};
use tokio::process::Command;

use super::receiver::DemoWebhookReceiver;
use crate::own_node::InProcessDemoNode;
use crate::{Options, SERVE_PORT, data_folder, invoked_command, run_unless_interrupted};

const SETTINGS: &str = include_str!("../../../../examples/purchase/node.yaml");
const PURCHASE: &str = include_str!("../../../../examples/purchase/purchase.yaml");
const AGENT: &[u8] = include_bytes!("../../../agents/modules/tool-caller.wasm");
const CONTRACT: &[u8] = include_bytes!("../../../chain/contracts/erc20.wasm");
const BUNDLE: &str = "purchase.proof.json";
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs commands against the demo's node, in its data folder.
struct DemoCommandRunner<'a> {
    context: &'a CommandContext,
    node: &'a InProcessDemoNode,
    receiver: DemoWebhookReceiver,
    /// The reviewer's password, which every command gets on standard input.
    password: String,
}

pub(super) async fn run(context: &CommandContext, options: &Options) -> CommandResult {
    let mut stop = Box::pin(stop_signal()?);
    let receiver = DemoWebhookReceiver::start().await?;
    let mut config: Config = StructuredDocument::new(Path::new("node.yaml"), SETTINGS.to_owned()).parse()?;
    config.data = data_folder(context, Some("demo-story"));
    config.api.port = options.port.unwrap_or(if options.serve { SERVE_PORT } else { 0 });
    config.triggers.delivery.allow = vec![receiver.host_and_port()];
    let node = InProcessDemoNode::start(config).await?;
    let password = uuid::Uuid::new_v4().to_string();
    let result = run_unless_interrupted(
        &mut stop,
        Box::pin(run_demo(DemoCommandRunner { context, node: &node, receiver, password })),
    )
    .await;
    node.finish(result, options.serve, stop).await
}

async fn run_demo(shell: DemoCommandRunner<'_>) -> Result<(), CommandError> {
    shell.write("tool-caller.wasm", AGENT)?;
    shell.write("erc20.wasm", CONTRACT)?;
    let file =
        PURCHASE.replace("../../crates/agents/modules/", "").replace("../../crates/chain/contracts/", "");
    shell.write("purchase.yaml", file)?;
    SavedStreamDefaults::load_or_create(shell.node.data(), StreamArgs::default())?;
    shell.run_and_print("approvals add-person reviewer --roles FINANCE --password-stdin").await?;
    shell.run_and_print("apply -f purchase.yaml").await?;
    shell.print("\n$ TOKEN=$(bowline approvals sign-in reviewer)")?;
    let token = shell.run("approvals sign-in reviewer").await?;
    let (_, rejected) = shell.order("A-1", "reject", token.trim(), "action.rejected").await?;
    let (id, approved) = shell.order("A-2", "approve", token.trim(), "delivery.succeeded").await?;
    let counter = shell.run_and_print("chain call acc://credits.acme totalSupply --query").await?;
    let counter =
        counter.split_whitespace().last().and_then(|count| count.trim_matches('"').parse::<u64>().ok());

    let keys: answers::SequencerKeys =
        shell.node.client()?.json(&Call::get(&["api", "v1", "sequencer", "keys"])).await?;
    let key = keys.keys.first().map_or("", |key| key.public_key.as_str());
    shell.run_and_print(&format!("prove {id} --out {BUNDLE}")).await?;
    shell.run_and_print(&format!("verify bundle {BUNDLE} --sequencer-key {key}")).await?;
    let bundle = shell.node.data().join(BUNDLE);
    let genuine = fs::read_to_string(&bundle)
        .map_err(|error| CommandError::usage(format!("cannot read {BUNDLE}: {error}")))?;
    let tampered = shell.write("tampered.proof.json", genuine.replace("Berlin", "Munich"))?;
    let verdict =
        shell.output(&format!("verify bundle tampered.proof.json --sequencer-key {key}"), "").await?;
    if verdict.status.code() != Some(CommandExitCode::No as i32) {
        return Err(CommandError::negative_result("a tampered bundle was not rejected, which is a bug"));
    }
    let caught = String::from_utf8_lossy(&[verdict.stdout, verdict.stderr].concat()).trim().to_owned();
    let webhooks = shell.receiver.received().len();
    if shell.context.is_json() {
        let result = json!({
            "approved": approved, "rejected": rejected, "counter": counter, "webhooks": webhooks, "sequencer_key": key,
            "bundle": bundle.display().to_string(), "tampered": tampered.display().to_string(), "tampering_caught": caught,
        });
        return output::line(&result.to_string());
    }
    output::line(&format!(
        "\nWebhooks received: {webhooks}\nA copy with another city in the order fails:\n{caught}"
    ))?;
    output::print_message(&format!(
        "\nNext:\n  {} verify bundle {} --sequencer-key {key}",
        invoked_command(),
        bundle.display()
    ));
    Ok(())
}

impl DemoCommandRunner<'_> {
    /// Appends an order, submits the reviewer's decision on it, and waits for its last event. Returns the
    /// order's event ID and its story (the chain of events that it caused).
    async fn order(
        &self,
        name: &str,
        decision: &str,
        token: &str,
        last_event: &str,
    ) -> Result<(String, VerbatimJson<StoryView>), CommandError> {
        let order = json!({ "id": name, "amount": 700, "customer": { "country": "DE", "city": "Berlin" } });
        self.write("order.json", format!("{order}\n"))?;
        let append = "append order.json --event-type order.created --entity-type order --entity-id-field id";
        self.print(&format!("\n$ echo '{order}' > order.json\n$ bowline {append}"))?;
        let appended: Value = answers::parse(&self.run(&format!("{append} --output json")).await?)?;
        let id = appended["events"][0]["event_id"].as_str().unwrap_or_default();
        let (started, _) = self.until_step(id, "approval.started").await?;
        let submitted = async {
            while !self.run_as("approvals inbox --output json", token).await?.contains(&started) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok::<(), CommandError>(())
        };
        let late = |_| {
            CommandError::new(
                CommandExitCode::Unreachable,
                format!("the request {started} was not submitted"),
            )
        };
        tokio::time::timeout(WAIT_MAX, submitted).await.map_err(late)??;
        let decide = format!("approvals {decision} {started}");
        self.print(&format!("\n$ BOWLINE_API_KEY=$TOKEN bowline {decide}"))?;
        self.print(self.run_as(&decide, token).await?.trim_end())?;
        let (_, story) = self.until_step(id, last_event).await?;
        self.run_and_print(&format!("explain {id}")).await?;
        Ok((id.to_owned(), story))
    }

    /// Waits for the first step with this event type. Returns that step's entity ID and the story that
    /// contains it.
    async fn until_step(
        &self,
        id: &str,
        event_type: &str,
    ) -> Result<(String, VerbatimJson<StoryView>), CommandError> {
        let client = self.node.client()?;
        let mut call = Call::get(&["api", "v1", "stories", id]);
        if let Some(saved) = SavedStreamDefaults::load(self.node.data())? {
            call = call.header("x-organization-id", saved.tenant_id);
        }
        let poll = async {
            loop {
                let story: VerbatimJson<StoryView> = client.json(&call).await?;
                if let Some(step) = story.steps.iter().find(|step| step.event_type == event_type) {
                    return Ok((step.entity_id.clone(), story));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let late = |_| {
            CommandError::new(
                CommandExitCode::Unreachable,
                format!("the story of {id} did not reach {event_type}"),
            )
        };
        tokio::time::timeout(WAIT_MAX, poll).await.map_err(late)?
    }

    async fn run_and_print(&self, command: &str) -> Result<String, CommandError> {
        self.print(&format!("\n$ bowline {command}"))?;
        let stdout = self.run(command).await?;
        self.print(stdout.trim_end())?;
        Ok(stdout)
    }

    async fn run(&self, command: &str) -> Result<String, CommandError> {
        self.run_as(command, "").await
    }

    /// Runs a command with `api_key`, and returns its standard output. An empty key selects the
    /// administrator's.
    async fn run_as(&self, command: &str, api_key: &str) -> Result<String, CommandError> {
        let Output { status, stdout, stderr } = self.output(command, api_key).await?;
        match status.success() {
            true => Ok(String::from_utf8_lossy(&stdout).into_owned()),
            false => Err(CommandError::negative_result(format!(
                "`bowline {command}` failed: {}",
                String::from_utf8_lossy(&stderr).trim()
            ))),
        }
    }

    async fn output(&self, command: &str, api_key: &str) -> Result<Output, CommandError> {
        let failed =
            |error: std::io::Error| CommandError::usage(format!("cannot run `bowline {command}`: {error}"));
        let mut process = Command::new(std::env::current_exe().map_err(failed)?);
        process.args(command.split(' ')).current_dir(self.node.data()).env_clear().envs([
            ("BOWLINE_URL", self.node.url().as_str()),
            ("BOWLINE_DATA", "."),
            ("WEBHOOK_URL", self.receiver.url().as_str()),
            ("WEBHOOK_SECRET", self.receiver.secret()),
        ]);
        // Without a key, the command uses the administrator's from the data folder.
        if !api_key.is_empty() {
            process.env("BOWLINE_API_KEY", api_key);
        }
        let (stdin, mut writer) = std::io::pipe().map_err(failed)?;
        writeln!(writer, "{}", self.password).map_err(failed)?;
        drop(writer);
        process.stdin(stdin).kill_on_drop(true).output().await.map_err(failed)
    }

    fn print(&self, text: &str) -> Result<(), CommandError> {
        if self.context.is_json() || text.is_empty() {
            return Ok(());
        }
        output::line(text)?;
        output::flush()
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<PathBuf, CommandError> {
        let path = self.node.data().join(name);
        fs::write(&path, content)
            .map_err(|error| CommandError::usage(format!("cannot write {}: {error}", path.display())))?;
        Ok(path)
    }
}

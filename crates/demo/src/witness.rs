//! `bowline demo --witness`: an operator replaces an invoice and signs everything again, and a supplier's
//! witness detects it.
//!
//! The operator needs no special tool. They restore an earlier copy of the whole data folder and remove the
//! witness from the settings, because the node would otherwise consult the witness and stop. Each step runs
//! this binary with the command that a user would type.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bowline_checkpoints::WitnessConfig;
use bowline_checkpoints::responses::CheckpointStatus;
use bowline_client::{Call, answers};
use bowline_commands::operate::serve::stop_signal;
use bowline_commands::witness::{MonitoredNodeClient, bind, serve_on};
use bowline_node::Config;
use bowline_runtime::ShutdownSignal;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_tlog::NoteKey;
use bowline_types::{StoreId, StreamId, TenantId};
use bowline_witness::{LogMonitor, Witness, WitnessAlarm, WitnessFolder};
use serde_json::json;
use tokio::process::Command;

use super::own_node::InProcessDemoNode;
use super::{Options, data_folder, invoked_command, run_unless_interrupted};

const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

struct WitnessDemo<'a> {
    context: &'a CommandContext,
    folder: PathBuf,
    config: Config,
    stream: StreamId,
}

pub(super) async fn run(context: &CommandContext, options: &Options) -> CommandResult {
    let mut stop = Box::pin(stop_signal()?);
    let shutdown = ShutdownSignal::new();
    let result = run_unless_interrupted(&mut stop, Box::pin(run_demo(context, options, &shutdown))).await;
    shutdown.begin();
    result.map(|()| CommandExitCode::Done)
}

async fn run_demo(
    context: &CommandContext,
    options: &Options,
    shutdown: &ShutdownSignal,
) -> Result<(), CommandError> {
    let folder = data_folder(context, Some("demo-witness"));
    let supplier = WitnessFolder::open(&folder.join("supplier/witness"), Some("supplier.example/witness"))?;
    let server = bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await?;
    let mut config = Config { data: folder.join("shop"), ..Config::default() };
    config.api.port = options.port.unwrap_or(0);
    config.checkpoints.origin = Some("shop.example/log".to_owned());
    config.checkpoints.interval_ms = 100;
    config.checkpoints.witnesses =
        vec![WitnessConfig { key: supplier.key().clone(), url: format!("http://{}", server.address()) }];
    let mut demo =
        WitnessDemo { context, folder, config, stream: StreamId::new(TenantId::random(), StoreId::random()) };

    let node = InProcessDemoNode::start(demo.config.clone()).await?;
    demo.config.api.port = node.url().port().unwrap_or_default();
    let (log_keys, sequencer_key) = with_timeout("the log's key", keys(&node)).await?;
    let log_key = log_keys[0].to_string();
    let source = Box::new(MonitoredNodeClient(node.client()?));
    let monitor = Arc::new(LogMonitor::new(supplier.clone(), log_keys.clone(), vec![demo.stream], source)?);
    bowline_runtime::spawn(serve_on(
        server,
        Witness { folder: supplier.clone(), log_keys, monitor: Some(Arc::clone(&monitor)) },
        shutdown.clone(),
    ));
    demo.print("The shop runs a log, and its supplier a witness. The supplier keeps this policy:")?;
    demo.write("policy.txt", &demo.run_expecting(CommandExitCode::Done, "checkpoints policy").await?)?;
    node.finish(Ok(()), false, async {}).await?;
    copy_folder(&demo.config.data, &demo.folder.join("earlier")).map_err(write_failure)?;

    let verify = |file: &str| format!("verify export {file} --sequencer-key {sequencer_key}");
    demo.print("\nThe shop records an invoice of 700, and the supplier verifies it.")?;
    let node = demo.commit_invoice(700, "--witnessed --out genuine.ndjson").await?;
    demo.run_expecting(CommandExitCode::Done, &format!("{} --policy policy.txt", verify("genuine.ndjson")))
        .await?;
    node.finish(Ok(()), false, async {}).await?;

    demo.print("\nThe shop goes back to an earlier copy of its data, stops asking the witness, and records 70. Its own key signs that, too.")?;
    demo.config.checkpoints.witnesses.clear();
    fs::remove_dir_all(&demo.config.data)
        .and_then(|()| fs::rename(demo.folder.join("earlier"), &demo.config.data))
        .map_err(write_failure)?;
    let node = demo.commit_invoice(70, "--checkpoint --out rewritten.ndjson").await?;
    demo.run_expecting(CommandExitCode::Done, &verify("rewritten.ndjson")).await?;
    demo.print("\nBut that history lacks the cosignature, and the supplier's monitor keeps both of the shop's signed checkpoints.")?;
    let caught = demo
        .run_expecting(CommandExitCode::No, &format!("{} --policy policy.txt", verify("rewritten.ndjson")))
        .await?;
    let alarm = with_timeout("the witness's alarm", first_alarm(&supplier, &monitor)).await?;
    demo.run_expecting(CommandExitCode::No, "witness status --data supplier").await?;
    demo.print("\nAnyone who has the log's key can verify that evidence.")?;
    demo.run_expecting(
        CommandExitCode::Done,
        &format!("witness verify supplier/witness/alarms/{} --log {log_key}", alarm.id),
    )
    .await?;
    node.finish(Ok(()), false, async {}).await?;
    if context.is_json() {
        return output::line(
            &json!({ "folder": demo.folder, "rewriting_caught": caught.trim(), "alarm": alarm }).to_string(),
        );
    }
    output::print_message(&format!(
        "\nNext:\n  {} witness status --data {}",
        invoked_command(),
        demo.folder.join("supplier").display()
    ));
    Ok(())
}

impl WitnessDemo<'_> {
    /// Starts the node, commits one invoice, and exports it with these options.
    async fn commit_invoice(&self, amount: u64, export: &str) -> Result<InProcessDemoNode, CommandError> {
        let node = InProcessDemoNode::start(self.config.clone()).await?;
        let stream = format!("--tenant {} --store {}", self.stream.tenant_id, self.stream.store_id);
        self.write("invoice.json", &format!("{}\n", json!({ "invoice": "A-1", "amount": amount })))?;
        for command in [
            "append invoice.json --event-type invoice.received",
            "commitments create",
            &format!("export {export}"),
        ] {
            self.run_expecting(CommandExitCode::Done, &format!("{command} {stream}")).await?;
        }
        Ok(node)
    }

    /// Runs and prints a command that must exit with `exit`. Returns its standard output, or its standard
    /// error if that is empty.
    async fn run_expecting(&self, exit: CommandExitCode, command: &str) -> Result<String, CommandError> {
        let failed =
            |error: std::io::Error| CommandError::usage(format!("cannot run `bowline {command}`: {error}"));
        let mut process = Command::new(std::env::current_exe().map_err(failed)?);
        process.args(command.split(' ')).current_dir(&self.folder).env_clear().kill_on_drop(true);
        process
            .env("BOWLINE_URL", format!("http://127.0.0.1:{}", self.config.api.port))
            .env("BOWLINE_DATA", "shop");
        let ended = process.output().await.map_err(failed)?;
        let text =
            String::from_utf8_lossy(if ended.stdout.is_empty() { &ended.stderr } else { &ended.stdout })
                .into_owned();
        if ended.status.code() != Some(exit as i32) {
            return Err(CommandError::negative_result(format!(
                "`bowline {command}` ended unexpectedly: {}",
                String::from_utf8_lossy(&ended.stderr).trim()
            )));
        }
        self.print(&format!("\n$ bowline {command}\n{}", text.trim_end())).map(|()| text)
    }

    fn print(&self, text: &str) -> Result<(), CommandError> {
        if self.context.is_json() { Ok(()) } else { output::line(text).and_then(|()| output::flush()) }
    }

    fn write(&self, name: &str, content: &str) -> Result<(), CommandError> {
        fs::write(self.folder.join(name), content).map_err(write_failure)
    }
}

/// The keys of the log and of the sequencer.
async fn keys(node: &InProcessDemoNode) -> Result<(Vec<NoteKey>, String), CommandError> {
    let client = node.client()?;
    let mut sequencer: answers::SequencerKeys =
        client.json(&Call::get(&["api", "v1", "sequencer", "keys"])).await?;
    loop {
        let status: CheckpointStatus =
            client.json(&Call::get(&["api", "v1", "checkpoints", "status"])).await?;
        if let Some(key) = status.keys.first().and_then(|key| key.parse().ok()) {
            return Ok((vec![key], sequencer.keys.pop().map(|key| key.public_key).unwrap_or_default()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Lets the monitor poll the node until it raises an alarm.
async fn first_alarm(witness: &WitnessFolder, monitor: &LogMonitor) -> Result<WitnessAlarm, CommandError> {
    let mut polling = Box::pin(monitor.run(POLL_INTERVAL, WAIT_MAX));
    loop {
        if let Some(alarm) = witness.alarms().await?.pop() {
            return Ok(alarm);
        }
        tokio::time::timeout(POLL_INTERVAL, &mut polling).await.ok();
    }
}

async fn with_timeout<T>(
    what: &str,
    work: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    tokio::time::timeout(WAIT_MAX, work).await.map_err(|_| {
        CommandError::new(CommandExitCode::Unreachable, format!("timed out waiting for {what}"))
    })?
}

fn copy_folder(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir(to)?;
    fs::set_permissions(to, from.metadata()?.permissions())?;
    for entry in fs::read_dir(from)? {
        let (source, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        if source.is_dir() {
            copy_folder(&source, &to.join(name))?;
        } else if name != "bowline.ballast" {
            fs::copy(&source, to.join(name))?;
        }
    }
    Ok(())
}

fn write_failure(error: std::io::Error) -> CommandError {
    CommandError::usage(format!("cannot write the demo's folder: {error}"))
}

//! `bowline checkpoints`: the operator's side of the checkpoint log, and the options that add a checkpoint to a proof.
//!
//! Every command uses the HTTP API. The counterparty's side is `bowline witness`.

use std::fs::File;
use std::io::BufRead as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bowline_checkpoints::MONITOR_STORE;
use bowline_checkpoints::responses::{CheckpointRecovery, CheckpointStatus};
use bowline_client::{Call, Client, answers};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::or_dash;
use bowline_tlog::NoteKey;
use bowline_types::{AgentId, Code, TenantId};
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::witness::parse_log_key;

/// The number of records per recovery request.
const PAGE_RECORDS: usize = 512;
/// How long to wait for the log to resume after a recovery. This exceeds the node's timeout for a witness.
const RESUME_WAIT: Duration = Duration::from_secs(25);
/// How long to wait for the log to resume after a loss is accepted. This exceeds a restarted node's wait for
/// the log's lease, or for the entries of other nodes.
const ACCEPT_WAIT: Duration = Duration::from_secs(20);
/// The maximum length of a line in an export. It is far above any record or checkpoint, and bounds the memory
/// of a page.
const LINE_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Show the log's size, keys and witnesses
    Status,
    /// Print the latest checkpoint
    Show,
    /// Print a witness policy with the log's keys and the configured quorum, for `bowline verify`
    Policy,
    /// Create an API key that can monitor a tenant's streams, but cannot read their events
    MonitorKey {
        /// The tenant [default: the saved one]
        #[arg(long, value_name = "UUID")]
        tenant: Option<TenantId>,
    },
    /// Add a second key to the log; both sign until you finish
    RotateKey {
        /// Retire the previous key, once all witnesses and verifiers have the new one
        #[arg(long)]
        finish: bool,
    },
    /// Give the log the entries that a restore has lost
    Recover {
        /// The output of `bowline witness export`
        file: PathBuf,
        /// The log's key that signed the file, if the restore has lost it; take it from your own records
        #[arg(long, value_name = "KEY", value_parser = |text: &str| parse_log_key(text).map(Box::new))]
        log_key: Option<Box<NoteKey>>,
    },
}

// The options of commands that can add a checkpoint to their file.
#[derive(Debug, Clone, Copy, Args)]
#[group(skip)]
pub(crate) struct CheckpointArgs {
    /// Add a checkpoint that the node's log has signed
    #[arg(long, conflicts_with = "witnessed")]
    checkpoint: bool,
    /// Add a checkpoint that the quorum of witnesses has also cosigned
    #[arg(long)]
    witnessed: bool,
    /// Seconds to wait for that checkpoint
    #[arg(long, value_name = "SECS", default_value_t = 60)]
    timeout: u64,
}

#[derive(Deserialize)]
struct WitnessExportHeader {
    checkpoint: String,
}

impl CheckpointArgs {
    pub(crate) fn is_requested(self) -> bool {
        self.checkpoint || self.witnessed
    }

    pub(crate) fn add_to(self, call: Call) -> Call {
        call.query(
            "checkpoint",
            self.is_requested().then_some(if self.witnessed { "witnessed" } else { "signed" }),
        )
    }

    /// Repeats a request while its checkpoint is not ready.
    pub(crate) async fn retry_until_ready<T>(
        self,
        request: impl AsyncFn() -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        let started = Instant::now();
        loop {
            let result = request().await;
            let is_pending = result
                .as_ref()
                .is_err_and(|failure| failure.code.as_deref() == Some(Code::ServiceUnavailable.as_str()));
            if !(is_pending && self.is_requested()) {
                return result;
            }
            if started.elapsed().as_secs() >= self.timeout {
                return result.map_err(|failure| {
                    failure.with_hint("try again once the cause is resolved, or wait longer with --timeout")
                });
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    let path = |name| ["api", "v1", "checkpoints", name];
    let call = match &command {
        Command::Status | Command::Policy => Call::get(&path("status")),
        Command::Show => Call::get(&path("checkpoint")),
        Command::RotateKey { finish } => Call::post(&path("rotate-key"), &json!({ "finish": finish }))?,
        Command::MonitorKey { tenant } => {
            let body = json!({ "tenantId": context.tenant(*tenant)?, "storeIds": [MONITOR_STORE], "readOnly": true });
            Call::post(&["api", "v1", "agents", &AgentId::random().to_string(), "api-keys"], &body)?
        }
        Command::Recover { file, log_key } => {
            return Box::pin(recover(context, file, log_key.as_deref())).await;
        }
    };
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    match command {
        Command::Policy => output::raw(format_witness_policy(&parse_enabled_status(&text)?).as_bytes())?,
        Command::Show if context.is_json() => output::line(&json!({ "checkpoint": text }).to_string())?,
        Command::Show => output::raw(text.as_bytes())?,
        _ if context.is_json() => output::line(&text)?,
        Command::MonitorKey { .. } => {
            output::line(answers::parse::<answers::MadeApiKey>(&text)?.api_key.reveal())?;
            output::print_message("give this key to the monitor's operator; it cannot be shown again");
        }
        _ => show(&parse_enabled_status(&text)?)?,
    }
    Ok(CommandExitCode::Done)
}

/// Warns if the checkpoint log is still stopped after a data loss was accepted. Errors are ignored, because the
/// loss has been accepted either way.
pub(crate) async fn warn_if_stopped(context: &CommandContext) {
    let Ok(client) = context.client() else { return };
    if let Ok(Some(problem)) = wait_for_stop_reason(&client, ACCEPT_WAIT).await {
        output::print_message(&format!(
            "warning: the checkpoint log is still stopped: {}",
            output::sanitize(&problem, usize::MAX)
        ));
    }
}

/// Returns the reason why the log is stopped, if it has not resumed within `wait`.
async fn wait_for_stop_reason(client: &Client, wait: Duration) -> Result<Option<String>, CommandError> {
    let started = Instant::now();
    loop {
        let status: CheckpointStatus =
            client.retried(&Call::get(&["api", "v1", "checkpoints", "status"])).await?;
        if status.problem.is_none() || started.elapsed() >= wait {
            return Ok(status.problem);
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

fn parse_enabled_status(text: &str) -> Result<CheckpointStatus, CommandError> {
    let status: CheckpointStatus = answers::parse(text)?;
    match (&status.origin, status.keys.is_empty()) {
        (None, _) => Err(CommandError::negative_result("this node has no checkpoint log")
            .with_hint("set checkpoints.origin, such as shop.example/log")),
        (_, true) => {
            Err(CommandError::new(CommandExitCode::Unreachable, "the checkpoint log has not started yet")
                .with_hint("try again, or read the node's log"))
        }
        _ => Ok(status),
    }
}

fn format_witness_policy(status: &CheckpointStatus) -> String {
    let mut lines: Vec<_> = status.keys.iter().map(|key| format!("log {key}")).collect();
    let names: Vec<_> = (1..=status.witnesses.len()).map(|number| format!("w{number}")).collect();
    lines.extend(
        names.iter().zip(&status.witnesses).map(|(name, witness)| format!("witness {name} {}", witness.key)),
    );
    lines.push(match status.quorum {
        0 => "quorum none\n".to_owned(),
        quorum => format!("group witnesses {quorum} {}\nquorum witnesses\n", names.join(" ")),
    });
    lines.join("\n")
}

fn show(status: &CheckpointStatus) -> Result<(), CommandError> {
    let mut fields = vec![("origin", or_dash(&status.origin))];
    fields.extend(status.keys.iter().map(|key| ("key", key.clone())));
    fields.push(("entries", status.size.to_string()));
    if status.quorum > 0 {
        let size = status
            .witnessed_size
            .map_or_else(|| "no checkpoint".to_owned(), |size| output::pluralize(size, "entry", "entries"));
        fields.push(("witnessed", format!("{size}, with a quorum of {}", status.quorum)));
    }
    for witness in &status.witnesses {
        let last =
            witness.size.zip(witness.cosigned_at).map(|(size, at)| format!("cosigned size {size} at {at}"));
        let problem = witness
            .problem
            .as_ref()
            .map(|problem| format!("; {}", output::sanitize(problem, usize::MAX)))
            .unwrap_or_default();
        fields.push((
            "witness",
            format!("{}: {}{problem}", witness.name, last.as_deref().unwrap_or("has not cosigned yet")),
        ));
    }
    if status.uncovered_streams > 0 {
        let streams = output::pluralize(status.uncovered_streams, "stream", "streams");
        fields.push(("not covered", format!("uncommitted events in {streams}; see line.commitments.auto")));
    }
    fields.extend(status.problem.clone().map(|problem| ("stopped", problem)));
    output::fields(fields)
}

async fn recover(context: &CommandContext, file: &Path, log_key: Option<&NoteKey>) -> CommandResult {
    context.reject_curl()?;
    let unreadable = |error: &dyn std::fmt::Display| {
        CommandError::usage(format!("cannot read {}: {error}", file.display()))
            .with_hint("create it with `bowline witness export --out FILE`")
    };
    let source = File::open(file).map_err(|error| unreadable(&error))?;
    let mut lines = bowline_files::JsonLinesReader::with_line_limit(source, LINE_BYTES_MAX).lines();
    let header = lines.next().transpose().map_err(|error| unreadable(&error))?.unwrap_or_default();
    let WitnessExportHeader { checkpoint } =
        serde_json::from_str(&header).map_err(|error| unreadable(&error))?;
    let client = context.client()?;
    let send = async |from: u64, records: &[Box<RawValue>]| {
        let body = json!({ "checkpoint": checkpoint, "from": from, "records": records, "log_key": log_key });
        Ok::<CheckpointRecovery, CommandError>(
            client.retried(&Call::post(&["api", "v1", "checkpoints", "recover"], &body)?).await?,
        )
    };
    let mut progress = send(0, &[]).await.map_err(|failure| {
        if log_key.is_none() && failure.code.as_deref() == Some(Code::InvalidFieldValue.as_str()) {
            return failure.with_hint("if the log got a new key after the backup, name it with --log-key");
        }
        failure
    })?;
    let mut from = progress.size;
    for known in lines.by_ref().take(from as usize) {
        known.map_err(|error| unreadable(&error))?;
    }
    while let Some(required) = progress.required_size {
        let record = |line: std::io::Result<String>| {
            RawValue::from_string(line.map_err(|error| unreadable(&error))?)
                .map_err(|error| unreadable(&error))
        };
        let page = lines.by_ref().take(PAGE_RECORDS).map(record).collect::<Result<Vec<_>, _>>()?;
        if page.is_empty() {
            return Err(CommandError::negative_result(format!(
                "the file does not lead to the signed tree of {required} entries; the log still has {}",
                progress.size
            ))
            .with_hint(
                "use a complete and newer export, and send it to one node instead of a load balancer",
            ));
        }
        progress = send(from, &page).await?;
        from += page.len() as u64;
    }
    if let Some(problem) = wait_for_stop_reason(&client, RESUME_WAIT).await? {
        let next = match log_key {
            Some(_) => {
                "the lost key cannot sign: run `bowline checkpoints rotate-key`, and give the new key to every witness"
            }
            None => {
                "start every witness and have its alarms accepted, or use the export of a monitor that has seen more; as a last resort, set a new checkpoints.origin"
            }
        };
        let problem = output::sanitize(&problem, usize::MAX);
        return Err(CommandError::negative_result(format!(
            "the file's entries were recovered, but the log is still stopped: {problem}"
        ))
        .with_hint(next));
    }
    output::line(&match context.is_json() {
        true => json!(progress).to_string(),
        false => format!("the log has all of the file's entries, and {} in total", progress.size),
    })?;
    Ok(CommandExitCode::Done)
}

//! `bowline consumers follow`: runs a command for each of a consumer's events, in order, and acknowledges
//! those that succeed.
//!
//! The command receives the event as one line of JSON on standard input. The first failure stops the reader,
//! which releases the rest of the batch, so only `bowline consumers reset` can skip an event. Requests to an
//! unreachable server are retried.

use std::io::ErrorKind;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bowline_client::answers::Event;
use bowline_client::{ApiError, Call, Client, answers};
use bowline_consumers::responses::ConsumerBatch;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, response};
use bowline_types::Code;
use clap::Args;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use uuid::Uuid;

use super::{BatchArgs, ConsumerArgs};
use crate::operate::serve::stop_signal;

/// The long-poll timeout of one request, in seconds. The server may use a shorter one.
const WAIT_SECS: u64 = 20;

const BACKOFF_INITIAL: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    consumer: ConsumerArgs,
    #[command(flatten)]
    batch: BatchArgs,
    /// The command and its arguments; BOWLINE_SEQUENCE_NUMBER and BOWLINE_EVENT_TYPE are set for it
    #[arg(value_name = "COMMAND", last = true, required = true)]
    command: Vec<String>,
}

/// A consumer reader, with the token of the batch that it has leased.
struct ConsumerFollower<'a> {
    context: &'a CommandContext,
    client: Client,
    options: Options,
    token: Option<Uuid>,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let stop = stop_signal()?;
    let mut follower = ConsumerFollower { context, client: context.client()?, options, token: None };
    let ended = tokio::select! {
        failure = follower.follow() => Err(failure),
        // A stop signal is the normal way to end, so print nothing.
        () = stop => Ok(CommandExitCode::Interrupted),
    };
    follower.release_batch().await;
    ended
}

impl ConsumerFollower<'_> {
    /// Processes batches until an error occurs.
    async fn follow(&mut self) -> CommandError {
        loop {
            if let Err(failure) = self.process_batch().await {
                return failure;
            }
        }
    }

    async fn process_batch(&mut self) -> Result<(), CommandError> {
        let Options { consumer, batch, .. } = &self.options;
        let text = self.send_with_retries(&batch.call(self.context, consumer, WAIT_SECS)?).await?;
        let batch: ConsumerBatch = response::data(&text)?;
        let Some(token) = batch.token else { return Ok(()) };
        self.token = Some(token);
        for raw in &batch.events {
            let event: Event = answers::parse(raw.get())?;
            let number = event.sequence_number;
            let status = run_command_for_event(&self.options.command, &event, raw.get()).await?;
            if !status.success() {
                let name = &self.options.consumer.name;
                let cause = format!("the command failed for event {number}: {status}");
                let skip = format!(
                    "start again, or skip it with `bowline consumers reset {name} --to {}`",
                    number + 1
                );
                return Err(CommandError::negative_result(cause).with_hint(skip));
            }
            if !self.acknowledge(token, number).await? {
                output::print_message(
                    "another reader has taken the batch over; a longer --lease prevents that",
                );
                break;
            }
        }
        self.token = None;
        Ok(())
    }

    /// Acknowledges an event. Returns `false` if the lease has been lost to another reader.
    async fn acknowledge(&self, token: Uuid, number: u64) -> Result<bool, CommandError> {
        let consumer = &self.options.consumer;
        let body = json!({ "token": token, "sequence_number": number });
        let call = consumer.with_tenant(self.context, Call::post(&consumer.path(&["ack"]), &body)?);
        match self.send_with_retries(&call).await {
            Ok(_) => Ok(true),
            Err(ApiError::Refused { code, .. }) if code == Code::ConsumerLeaseLost.as_str() => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Releases the batch, so that the next reader need not wait for the lease to expire.
    async fn release_batch(&self) {
        let consumer = &self.options.consumer;
        let Some(token) = self.token else { return };
        let Ok(call) = Call::post(&consumer.path(&["nack"]), &json!({ "token": token })) else { return };
        // Ignore errors, because the lease expires anyway.
        drop(self.client.text(&consumer.with_tenant(self.context, call)).await);
    }

    /// Sends a request, retrying with exponential backoff for as long as the error is retryable.
    async fn send_with_retries(&self, call: &Call) -> Result<String, ApiError> {
        let mut backoff = BACKOFF_INITIAL;
        loop {
            match self.client.text(call).await {
                Err(error) if error.retryable() => {
                    output::print_message(&format!(
                        "{}; trying again",
                        CommandError::from(error.clone()).cause
                    ));
                    tokio::time::sleep(error.retry_after().unwrap_or(backoff)).await;
                    backoff = (2 * backoff).min(BACKOFF_MAX);
                }
                result => return result,
            }
        }
    }
}

/// Runs the command for an event, and waits for it to exit.
async fn run_command_for_event(
    command: &[String],
    event: &Event,
    raw: &str,
) -> Result<ExitStatus, CommandError> {
    let [program, arguments @ ..] = command else { return Err(CommandError::usage("no command specified")) };
    let failed = |problem: std::io::Error| CommandError::usage(format!("cannot run {program}: {problem}"));
    let mut child = tokio::process::Command::new(program)
        .args(arguments)
        .env("BOWLINE_SEQUENCE_NUMBER", event.sequence_number.to_string())
        .env("BOWLINE_EVENT_TYPE", &event.event_type)
        .stdin(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        match stdin.write_all(format!("{raw}\n").as_bytes()).await {
            // A command may end without reading its input.
            Err(error) if error.kind() != ErrorKind::BrokenPipe => return Err(failed(error)),
            _ => {}
        }
    }
    child.wait().await.map_err(failed)
}

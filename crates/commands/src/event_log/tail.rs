//! `bowline tail`: prints the end of a stream and follows new events, one per line.
//!
//! After a broken connection it resumes from the last printed event, and prints nothing twice. A gap in the
//! sequence numbers is an error, because the output must be contiguous.

use std::time::Duration;

use bowline_client::answers::{Event, Head, RawPage};
use bowline_client::{ApiError, Call, Client, answers};
use bowline_runtime::Backoff;
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::{CommandContext, interrupt};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output::{self, sanitize};
use bowline_types::StreamId;
use clap::Args;
use futures_util::StreamExt as _;
use serde::Deserialize;

use crate::event_log::encryption::{DecryptArgs, PayloadDecryptor};
use crate::event_log::events;

/// The number of events shown if neither `--from` nor `--last` is given.
const LAST_DEFAULT: u64 = 10;
const PAGE_EVENTS: u64 = 500;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) stream: StreamArgs,
    #[command(flatten)]
    pub(crate) events: EventArgs,
    #[command(flatten)]
    pub(crate) keys: DecryptArgs,
}

// Which events of the stream are printed.
#[derive(Debug, Args)]
pub(crate) struct EventArgs {
    /// Begin with this sequence number
    #[arg(long, value_name = "SEQ", conflicts_with = "last")]
    from: Option<u64>,
    /// Begin with the last COUNT events of any type [default: 10]
    #[arg(long, value_name = "COUNT")]
    last: Option<u64>,
    /// Wait for further events; this is the default
    #[arg(long, short)]
    follow: bool,
    /// Stop at the head
    #[arg(long, conflicts_with = "follow")]
    no_follow: bool,
    /// Only events of this type; with --no-follow, starts at the first event unless --from or --last is given
    #[arg(long, value_name = "TYPE")]
    event_type: Option<String>,
}

pub(crate) async fn run(
    context: &CommandContext,
    Options { stream, events: options, keys }: Options,
) -> CommandResult {
    let client = context.client()?;
    let stream = context.stream(stream)?;
    let mut tail = StreamTailReader {
        client: &client,
        stream,
        next: options.from.unwrap_or(1).max(1),
        event_type: options.event_type,
        json: context.is_json(),
        decryptor: keys.load()?,
        printed: 0,
    };
    let call = if options.no_follow { tail.page_call() } else { tail.follow_call() };
    if context.print_if_curl(&client, &call) {
        return Ok(CommandExitCode::Done);
    }
    let work = async {
        let is_whole = options.no_follow && tail.event_type.is_some() && options.last.is_none();
        if options.from.is_none() && !is_whole {
            tail.next = tail.start_of_last_events(options.last.unwrap_or(LAST_DEFAULT)).await?;
        }
        if !options.no_follow {
            return tail.follow().await.map(|()| CommandExitCode::Done);
        }
        let first = tail.next;
        tail.read_to_head().await?;
        if tail.printed > 0 {
            return Ok(CommandExitCode::Done);
        }
        output::print_message(&format!(
            "no matching events at or after number {first}; `bowline head` lists the streams"
        ));
        Ok(CommandExitCode::No)
    };
    tokio::select! {
        result = work => result,
        // Ctrl-C is the normal way to stop following, so print nothing and use the usual exit code for an
        // interrupt.
        () = interrupt() => Ok(CommandExitCode::Interrupted),
    }
}

/// The reason why a connection ended.
enum TailConnectionError {
    /// A transient error, after which the command reconnects.
    Broke(String),
    /// A permanent error, which ends the command.
    Failed(CommandError),
}

impl From<CommandError> for TailConnectionError {
    fn from(failure: CommandError) -> Self {
        Self::Failed(failure)
    }
}

impl From<ApiError> for TailConnectionError {
    fn from(error: ApiError) -> Self {
        match error.retryable() {
            true => Self::Broke(CommandError::from(error).cause),
            false => Self::Failed(error.into()),
        }
    }
}

/// The error message that the server sends before it closes a connection.
#[derive(Deserialize)]
struct StreamCloseMessage {
    code: String,
    #[serde(default)]
    message: String,
}

/// A reader's position in a stream.
struct StreamTailReader<'a> {
    client: &'a Client,
    stream: StreamId,
    /// The sequence number of the next event to print.
    next: u64,
    event_type: Option<String>,
    json: bool,
    decryptor: PayloadDecryptor,
    /// The number of events printed.
    printed: u64,
}

impl StreamTailReader<'_> {
    async fn start_of_last_events(&self, count: u64) -> Result<u64, CommandError> {
        let call = Call::get(&["api", "v1", "ves", "head"]).stream(self.stream);
        let head: Head = self.client.json(&call).await?;
        Ok(head.head_sequence.saturating_sub(count) + 1)
    }

    fn page_call(&self) -> Call {
        Call::get(&["api", "v1", "ves", "events"])
            .stream(self.stream)
            .query("from", Some(self.next))
            .query("limit", Some(PAGE_EVENTS))
            .query("event_type", self.event_type.as_ref())
    }

    fn follow_call(&self) -> Call {
        Call::get(&["api", "v1", "ves", "stream"])
            .stream(self.stream)
            .query("from", Some(self.next))
            .header("accept", "text/event-stream")
    }

    async fn read_to_head(&mut self) -> Result<(), CommandError> {
        loop {
            let page: RawPage = answers::parse(&self.client.text(&self.page_call()).await?)?;
            for event in &page.events {
                self.print(event.get())?;
                self.printed += 1;
            }
            match page.next {
                Some(next) if next > self.next => self.next = next,
                _ => return output::flush(),
            }
        }
    }

    async fn follow(&mut self) -> Result<(), CommandError> {
        let mut connected = false;
        let mut backoff = BACKOFF;
        loop {
            let before = self.next;
            let cause = match self.read_stream(&mut connected).await {
                TailConnectionError::Failed(failure) => return Err(failure),
                // Fail if the server has never responded; otherwise reconnect.
                TailConnectionError::Broke(cause) if !connected => {
                    return Err(CommandError::new(CommandExitCode::Unreachable, cause).with_hint(
                        "start a node with `bowline serve`, or set --url to a running node's address",
                    ));
                }
                TailConnectionError::Broke(cause) => cause,
            };
            if self.next > before {
                backoff.reset();
            }
            let pause = backoff.next_delay();
            let seconds = pause.as_secs_f64();
            output::print_message(&format!("{cause}; resuming at event {} in {seconds:.1} s", self.next));
            tokio::time::sleep(pause).await;
        }
    }

    /// Prints the events of one connection, until it ends.
    async fn read_stream(&mut self, connected: &mut bool) -> TailConnectionError {
        match self.try_read_stream(connected).await {
            Ok(()) => TailConnectionError::Broke("the server closed the connection".to_owned()),
            Err(end) => end,
        }
    }

    async fn try_read_stream(&mut self, connected: &mut bool) -> Result<(), TailConnectionError> {
        let incoming = self.client.open(&self.follow_call()).await?;
        *connected = true;
        let mut messages = incoming.messages();
        while let Some(message) = messages.next().await {
            let message = message?;
            match message.kind.as_str() {
                "event" => self.accept(&message.id, &message.data)?,
                "error" => return Err(TailConnectionError::Broke(describe_close_message(&message.data))),
                // Newer servers may send other kinds of message.
                _ => {}
            }
        }
        Ok(())
    }

    /// Prints an event if it is the next one; skips events that were printed before.
    fn accept(&mut self, id: &str, data: &str) -> Result<(), TailConnectionError> {
        let number: u64 = id.parse().map_err(|_| {
            TailConnectionError::Failed(
                ApiError::Unexpected { problem: format!("event id `{}`", sanitize(id, 40)) }.into(),
            )
        })?;
        if number < self.next {
            return Ok(());
        }
        if number > self.next {
            let gap = format!("the server skipped from event {} to {number}", self.next);
            return Err(TailConnectionError::Failed(
                CommandError::negative_result(gap)
                    .with_hint("export the stream and check it with `bowline verify export`"),
            ));
        }
        self.next = number + 1;
        self.print(data)?;
        Ok(output::flush()?)
    }

    fn print(&self, data: &str) -> Result<(), CommandError> {
        if let Some(wanted) = &self.event_type
            && *wanted != answers::parse::<Event>(data)?.event_type
        {
            return Ok(());
        }
        let data = self.decryptor.decrypt_event(data)?;
        match self.json {
            true => output::line(&one_line(&data)),
            false => output::line(&events::format_event_line(&data)?),
        }
    }
}

fn describe_close_message(data: &str) -> String {
    match serde_json::from_str(data) {
        Ok(StreamCloseMessage { code, message }) => {
            sanitize(&format!("the server closed the connection: {code} {message}"), 200)
        }
        Err(_) => sanitize(&format!("the server closed the connection: {data}"), 200),
    }
}

/// Replaces line breaks with spaces. This is safe because JSON allows them only between tokens.
pub(super) fn one_line(json: &str) -> std::borrow::Cow<'_, str> {
    if json.contains(['\n', '\r']) { json.replace(['\n', '\r'], " ").into() } else { json.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tail(client: &Client, next: u64) -> StreamTailReader<'_> {
        let stream = "64527dd3-a654-4410-9327-e58a1492ce77";
        let stream = StreamId::new(stream.parse().unwrap(), stream.parse().unwrap());
        StreamTailReader {
            client,
            stream,
            next,
            event_type: Some("none".to_owned()),
            json: true,
            decryptor: PayloadDecryptor::default(),
            printed: 0,
        }
    }

    #[test]
    fn duplicates_are_skipped_and_gaps_are_errors() {
        let client = Client::new("http://127.0.0.1:1".parse().unwrap(), None).unwrap();
        let mut tail = tail(&client, 5);
        let data = r#"{"sequence_number":5,"sequenced_at":"t","event_id":"64527dd3-a654-4410-9327-e58a1492ce77",
                       "event_type":"a","entity_type":"e","entity_id":"i","payload":1}"#;
        assert!(tail.accept("4", "not even looked at").is_ok());
        assert!(tail.accept("5", data).is_ok());
        assert_eq!(tail.next, 6);
        let Err(TailConnectionError::Failed(failure)) = tail.accept("8", data) else {
            panic!("the gap went unnoticed")
        };
        assert_eq!(
            (failure.exit, failure.cause.as_str()),
            (CommandExitCode::No, "the server skipped from event 6 to 8")
        );
    }

    #[test]
    fn server_close_message_is_reported_and_escaped() {
        assert_eq!(
            describe_close_message(r#"{"code":"SERVICE_UNAVAILABLE","message":"draining"}"#),
            "the server closed the connection: SERVICE_UNAVAILABLE draining"
        );
        assert!(describe_close_message("\u{1b}[2J").ends_with("\\u{1b}[2J"));
    }
}

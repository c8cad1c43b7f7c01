//! `bowline chain events`: prints contract events block by block, and then follows new ones.
//!
//! A broken connection is resumed after the last complete block, so no event is missed. Events of an
//! incomplete block arrive again and are deduplicated. If the chain rolls back past printed events, the
//! command says so.

use std::time::Duration;

use bowline_chain::responses::{
    ChainHeaderResponse, ChainReceiptResponse, ChainStreamMessage, ContractEventResponse, ContractLogEntry,
    GetLogsResponse,
};
use bowline_chain::{Account, Address, Height};
use bowline_client::{ApiError, Call, Client, answers};
use bowline_terminal::context::{CommandContext, interrupt};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::VerbatimJson;
use clap::Args;
use futures_util::StreamExt as _;
use serde_json::json;

use super::formatting::event_line;
use super::keys::AccountRef;
use super::rpc::ChainRpcClient;

const BACKOFF_INITIAL: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The page size, in receipts.
const PAGE_RECEIPTS: usize = 1_000;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Only events from this contract
    #[arg(long, value_name = "ADDRESS")]
    contract: Option<Address>,
    /// Only events of this type
    #[arg(long, value_name = "TYPE")]
    event_type: Option<String>,
    /// Only events from this account's transactions: 64 hex digits, or a local account name
    #[arg(long, value_name = "ACCOUNT", value_parser = AccountRef::parse)]
    sender: Option<AccountRef>,
    /// Start at this block [default: the next one, or the first with --no-follow]
    #[arg(long, value_name = "HEIGHT")]
    from: Option<Height>,
    /// Stop at the latest block
    #[arg(long)]
    no_follow: bool,
}

/// The event filter and the current position in the stream.
struct ChainEventReader {
    contract: Option<Address>,
    event_type: Option<String>,
    sender: Option<Account>,
    from: Option<Height>,
    json: bool,
    /// The height and index of the last printed receipt.
    last_printed: Option<(Height, u32)>,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let Options { contract, event_type, sender, from, no_follow } = options;
    let sender = sender.map(|sender| sender.account(context)).transpose()?;
    let mut request =
        ChainEventReader { contract, event_type, sender, from, json: context.is_json(), last_printed: None };
    let client = context.client()?;
    if !no_follow && context.print_if_curl(&client, &request.stream_request()) {
        return Ok(CommandExitCode::Done);
    }
    let work = async {
        match no_follow {
            true => request.list(context).await,
            false => request.follow(&client).await,
        }
    };
    tokio::select! {
        result = work => result,
        // Ctrl-C is the normal way to stop following, so print nothing.
        () = interrupt() => Ok(CommandExitCode::Interrupted),
    }
}

impl ChainEventReader {
    fn stream_request(&self) -> Call {
        Call::get(&["api", "v1", "chain", "events"])
            .query("contract", self.contract.as_ref())
            .query("eventType", self.event_type.as_ref())
            .query("sender", self.sender)
            .query("from", self.from)
    }

    /// Prints the existing events.
    async fn list(&self, context: &CommandContext) -> CommandResult {
        let rpc = ChainRpcClient::from_context(context)?;
        let mut request = json!({
            "contract": self.contract, "eventType": self.event_type, "sender": self.sender, "fromHeight": self.from,
            "limit": PAGE_RECEIPTS,
        });
        if rpc.print_if_curl(context, "getLogs", request.clone())? {
            return Ok(CommandExitCode::Done);
        }
        loop {
            let page: GetLogsResponse<VerbatimJson<ContractLogEntry>> =
                rpc.call("getLogs", request.clone()).await?;
            for log in &page.logs {
                if self.json {
                    output::line(&log.document.to_string())?;
                    continue;
                }
                self.print(log.height, &log.tx_hash, &log.event)?;
            }
            let Some(next) = page.next else { return Ok(CommandExitCode::Done) };
            request["cursor"] = next.into();
        }
    }

    /// Prints each event as it arrives, reconnecting with exponential backoff.
    async fn follow(&mut self, client: &Client) -> CommandResult {
        if self.from.is_none() {
            // Fix the starting height now, so that nothing is missed if the connection breaks before the
            // first block.
            let last: ChainHeaderResponse =
                ChainRpcClient::from_client(client.clone()).call("getBlockHeader", json!({})).await?;
            self.from = Some(last.height + 1);
        }
        let mut backoff = BACKOFF_INITIAL;
        loop {
            let before = self.from;
            match self.read_connection(client).await {
                Ok(()) => output::print_message("the connection closed; trying again"),
                Err(EventStreamError::Broke(problem)) => {
                    output::print_message(&format!("{problem}; trying again"))
                }
                Err(EventStreamError::Failed(failure)) => return Err(failure),
            }
            backoff = if self.from == before { (2 * backoff).min(BACKOFF_MAX) } else { BACKOFF_INITIAL };
            tokio::time::sleep(backoff).await;
        }
    }

    /// Reads from one connection until it ends.
    async fn read_connection(&mut self, client: &Client) -> Result<(), EventStreamError> {
        let mut messages = client.open(&self.stream_request()).await?.messages();
        while let Some(message) = messages.next().await {
            let message = message?;
            if message.kind == "error" {
                let answers::Message { message } = answers::parse(&message.data)?;
                return Err(EventStreamError::Broke(output::sanitize(&message, 1_000)));
            }
            match answers::parse::<ChainStreamMessage>(&message.data)? {
                ChainStreamMessage::Receipt(receipt) => self.receive(&receipt)?,
                ChainStreamMessage::Block(header) => self.from = Some(header.height + 1),
                ChainStreamMessage::Reverted { height } => {
                    output::print_message(&format!(
                        "the chain rolled back to block {height}; later events are no longer valid"
                    ));
                    self.from = Some(height + 1);
                    self.last_printed = None;
                }
            }
        }
        Ok(())
    }

    fn receive(&mut self, receipt: &ChainReceiptResponse) -> Result<(), CommandError> {
        let place = (receipt.height, receipt.index);
        if self.last_printed.is_some_and(|printed| printed >= place) {
            return Ok(());
        }
        let hash = receipt.hash.as_str();
        for event in receipt.events.iter().filter(|event| self.matches_filter(event)) {
            match self.json {
                true => {
                    let mut event_json = json!(event);
                    event_json["height"] = receipt.height.into();
                    event_json["txHash"] = hash.into();
                    output::line(&event_json.to_string())?;
                }
                false => self.print(receipt.height, hash, event)?,
            }
        }
        output::flush()?;
        self.last_printed = Some(place);
        Ok(())
    }

    /// Whether an event matches the filter. The stream selects whole transactions, which may also contain
    /// other events.
    fn matches_filter(&self, event: &ContractEventResponse) -> bool {
        self.contract.as_ref().is_none_or(|contract| contract.as_str() == event.contract)
            && self.event_type.as_ref().is_none_or(|event_type| *event_type == event.event_type)
    }

    fn print(&self, height: Height, hash: &str, event: &ContractEventResponse) -> Result<(), CommandError> {
        let short: String = hash.chars().take(8).collect();
        output::line(&output::sanitize(&format!("{height}  {short}  {}", event_line(event)), 1_000))
    }
}

/// The reason why a connection ended.
enum EventStreamError {
    /// A transient error, after which the command reconnects.
    Broke(String),
    /// A permanent error, which ends the command.
    Failed(CommandError),
}

impl From<CommandError> for EventStreamError {
    fn from(failure: CommandError) -> Self {
        Self::Failed(failure)
    }
}

impl From<ApiError> for EventStreamError {
    fn from(error: ApiError) -> Self {
        match error.retryable() {
            true => Self::Broke(CommandError::from(error).cause),
            false => Self::Failed(error.into()),
        }
    }
}

//! Follows the sidecar's event stream while an operator has it switched on.
//!
//! A stream that ends is opened again, after pauses that grow to half a minute. Events of the pause are not replayed: a task that
//! waits for a deploy hears that the stream is open again, and asks the chain. Only results of deploys are read.

use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{Backoff, Shutdown};
use bowline_ves::Hash;
use bowline_wire::sse;
use metrics::counter;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::client::{Casper, Switches};
use crate::metrics::SSE_RECEIVED;

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
const OPEN_TIME_MAX: Duration = Duration::from_secs(10);
/// A sidecar sends a comment at least every fifteen seconds.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Bytes of an event that is read; those of deploys are far below, and longer ones are passed over.
const EVENT_BYTES_MAX: usize = 8 << 20;

/// News from the chain.
#[derive(Debug, Clone)]
pub(crate) enum Heard {
    /// The stream is open again: earlier results must be asked for.
    Opened,
    /// A deploy was executed.
    Processed {
        deploy: Hash,
        block: Hash,
        /// The result, as the node's JSON.
        result: Arc<str>,
    },
}

#[derive(Deserialize)]
struct Event<'e> {
    #[serde(rename = "TransactionProcessed", borrow)]
    processed: Processed<'e>,
}

#[derive(Deserialize)]
struct Processed<'e> {
    transaction_hash: Kinds,
    block_hash: Hash,
    #[serde(borrow)]
    execution_result: &'e RawValue,
}

/// A transaction's hash, by its kind.
#[derive(Deserialize)]
struct Kinds {
    #[serde(rename = "Deploy")]
    deploy: Option<Hash>,
}

impl Heard {
    /// The deploy's result in an event, if the event has one.
    pub(super) fn of(data: &str) -> Option<Self> {
        // Others have up to tens of megabytes, and are no news here. Nodes also call executed deploys expired, so that is none.
        if !data.starts_with("{\"TransactionProcessed\"") {
            return None;
        }
        let Event { processed } = serde_json::from_str(data).ok()?;
        let Processed { transaction_hash, block_hash, execution_result } = processed;
        let result = Arc::from(execution_result.get());
        Some(Self::Processed { deploy: transaction_hash.deploy?, block: block_hash, result })
    }
}

impl Casper {
    /// Follows the events until the shutdown begins.
    pub(crate) async fn follow(self, shutdown: Shutdown) {
        self.announce();
        tokio::select! {
            () = self.listen_while_wanted() => {}
            () = shutdown.begun() => {}
        }
    }

    async fn listen_while_wanted(&self) {
        let mut switches = self.watch_switches();
        loop {
            if !self.switches().follows() {
                tracing::info!(component = "approvals", "SSE is disabled, the polling fallback is active");
            }
            // The sender is this value's own, so neither wait ends without a change.
            drop(switches.wait_for(|now: &Switches| now.follows()).await);
            tracing::info!(component = "approvals", "Starting SSE listener");
            tokio::select! {
                () = self.listen() => {}
                () = async { drop(switches.wait_for(|now: &Switches| !now.follows()).await) } => {}
            }
            self.set_connected(false);
            tracing::info!(component = "approvals", "SSE listener stopped");
        }
    }

    async fn listen(&self) {
        let (mut backoff, mut attempt) = (BACKOFF, 0_u64);
        loop {
            let mut was_open = false;
            let problem = tokio::select! {
                problem = self.read_stream(&mut was_open) => problem,
                () = self.asked_anew() => "an operator requested a reconnect".to_owned(),
            };
            self.set_connected(false);
            if was_open {
                (backoff, attempt) = (BACKOFF, 0);
            }
            attempt += 1;
            tracing::warn!(component = "approvals", problem, "SSE connection error");
            let pause = backoff.next_delay();
            let delay_secs = pause.as_secs();
            tracing::info!(component = "approvals", delay_secs, attempt, "Scheduling SSE reconnect");
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.asked_anew() => {}
            }
        }
    }

    /// Reads one stream to its end, and says why it ended.
    async fn read_stream(&self, was_open: &mut bool) -> String {
        let opened = self.http().get(&self.config().sidecar_sse_url).send();
        let mut response = match tokio::time::timeout(OPEN_TIME_MAX, opened).await {
            Ok(Ok(response)) if response.status().is_success() => response,
            Ok(Ok(response)) => return format!("HTTP status {}", response.status()),
            Ok(Err(error)) => return error.without_url().to_string(),
            Err(_) => return format!("no response within {} s", OPEN_TIME_MAX.as_secs()),
        };
        tracing::info!(component = "approvals", "SSE connection established");
        *was_open = true;
        self.set_connected(true);
        self.tell(Heard::Opened);
        let mut parser = sse::Parser::new(EVENT_BYTES_MAX);
        loop {
            let events = match tokio::time::timeout(SILENCE_MAX, response.chunk()).await {
                Ok(Ok(Some(chunk))) => parser.push(&chunk),
                Ok(Ok(None)) => return "the sidecar ended the stream".to_owned(),
                Ok(Err(error)) => return error.without_url().to_string(),
                Err(_) => return format!("the sidecar was silent for {} s", SILENCE_MAX.as_secs()),
            };
            for event in events {
                match event {
                    Ok(event) => self.take(event.data.trim_start()),
                    Err(_) => counter!(SSE_RECEIVED).increment(1),
                }
            }
        }
    }

    fn take(&self, data: &str) {
        if data.starts_with("{\"ApiVersion\"") {
            return;
        }
        counter!(SSE_RECEIVED).increment(1);
        if let Some(heard) = Heard::of(data) {
            self.tell(heard);
        }
    }
}

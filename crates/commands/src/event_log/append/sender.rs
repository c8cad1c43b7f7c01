//! Sends signed lines in batches, one request at a time, and counts the outcomes.
//!
//! A request that gets no response or a retryable error is sent again with the same bytes. The server accepts
//! each event ID only once, so nothing is duplicated. After `bowline_client::ATTEMPTS_MAX` attempts, the
//! error names the lines whose outcome is unknown.

use std::collections::VecDeque;
use std::time::Instant;

use bowline_client::answers::{self, IngestReceipts, Ingested, Rejection};
use bowline_client::{Call, Client, Retries};
use bowline_terminal::exit::{CommandError, CommandExitCode};
use bowline_types::EventId;
use bytes::Bytes;
use indicatif::ProgressBar;
use serde::Serialize;
use tokio::sync::mpsc;

use super::reader::{AppendReaderItem, SignedLine};
use super::{register_agent_key, report_retry, update_progress};

/// The maximum size of the events in one request: the server's default body limit, minus space for the other
/// fields.
const BATCH_BYTES_MAX: usize = (10 << 20) - (64 << 10);
/// The maximum number of rejected lines, and of events, to list. Further ones are only counted.
const LISTED_MAX: usize = 1_000;

/// A line that did not become an event.
#[derive(Debug, Clone, Serialize)]
pub(super) struct RejectedLine {
    pub(super) line: u64,
    pub(super) event_id: Option<String>,
    pub(super) reason: String,
    pub(super) message: String,
}

/// A line that was appended as an event.
#[derive(Debug, Clone, Serialize)]
pub(super) struct AppendedLine {
    pub(super) line: u64,
    pub(super) event_id: EventId,
    pub(super) sequence_number: u64,
}

/// The source of the events, which determines the advice given after a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AppendEventOrigin {
    /// Lines that are signed here.
    Lines,
    /// Lines that are also encrypted here, so that a second run produces different events.
    EncryptedLines,
    /// An export, which is safe to import again. `first` is the sequence number of its first event.
    Export { first: u64 },
}

/// The outcomes so far.
#[derive(Debug)]
pub(super) struct AppendTally {
    pub(super) origin: AppendEventOrigin,
    pub(super) accepted: u64,
    /// The number of events that an earlier run or attempt had already appended.
    pub(super) replayed: u64,
    pub(super) rejected: u64,
    pub(super) rejections: Vec<RejectedLine>,
    /// The first `LISTED_MAX` events, including replayed ones.
    pub(super) events: Vec<AppendedLine>,
    pub(super) head_sequence: Option<u64>,
    /// The first and last line number of the request in flight.
    unconfirmed: Option<(u64, u64)>,
    started: Instant,
    last_response_at: Option<Instant>,
}

impl AppendTally {
    pub(super) fn new(origin: AppendEventOrigin) -> Self {
        Self {
            origin,
            accepted: 0,
            replayed: 0,
            rejected: 0,
            rejections: Vec::new(),
            events: Vec::new(),
            head_sequence: None,
            unconfirmed: None,
            started: Instant::now(),
            last_response_at: None,
        }
    }

    pub(super) fn events_per_sec(&self) -> f64 {
        let seconds = self.last_response_at.map_or(0.0, |last| (last - self.started).as_secs_f64());
        if seconds > 0.0 { (self.accepted + self.replayed) as f64 / seconds } else { 0.0 }
    }

    /// Adds the lines with an unknown outcome to a failure.
    pub(super) fn with_unconfirmed(&self, mut failure: CommandError) -> CommandError {
        let Some((first, last)) = self.unconfirmed else { return failure };
        let lines = if first == last { format!("line {first}") } else { format!("lines {first} to {last}") };
        failure.cause.push_str(&format!("; {lines} may have been appended, and no later line was sent"));
        let step = failure.hint.take().map(|step| format!("{step}; then ")).unwrap_or_default();
        failure.with_hint(match self.origin {
            AppendEventOrigin::Lines | AppendEventOrigin::EncryptedLines => {
                format!("{step}compare `bowline tail --no-follow` with line {first} and append the rest")
            }
            AppendEventOrigin::Export { .. } => {
                format!("{step}import the file again: events that are on the line count as replayed")
            }
        })
    }

    fn reject(&mut self, line: RejectedLine) {
        self.rejected += 1;
        if self.rejections.len() < LISTED_MAX {
            self.rejections.push(line);
        }
    }

    fn record_response(&mut self, batch: &[SignedLine], answer: Ingested, receipts: IngestReceipts) {
        self.last_response_at = Some(Instant::now());
        self.accepted += answer.events_accepted;
        self.replayed += (batch.len() as u64)
            .saturating_sub(answer.events_accepted.saturating_add(answer.events_rejected));
        self.head_sequence = answer.head_sequence.or(self.head_sequence);
        let remaining_slots = LISTED_MAX.saturating_sub(self.events.len());
        self.events.extend(receipts.receipts.into_iter().take(remaining_slots).map(|receipt| {
            let line = batch.iter().find(|line| line.event_id == receipt.event_id);
            AppendedLine {
                line: line.map_or(0, |line| line.line),
                event_id: receipt.event_id,
                sequence_number: receipt.sequence_number,
            }
        }));
        let listed = answer.rejections.unwrap_or_default();
        // Rejections that the server counts without listing them.
        self.rejected += answer.events_rejected.saturating_sub(listed.len() as u64);
        for rejection in listed {
            self.reject(locate_rejection(rejection, batch));
        }
    }
}

/// Finds the input line of a rejection, by batch index or else by event ID.
fn locate_rejection(rejection: Rejection, batch: &[SignedLine]) -> RejectedLine {
    let by_index = rejection.index.and_then(|index| batch.get(index));
    let line = by_index.or_else(|| {
        let id = rejection.event_id.as_deref()?;
        batch.iter().find(|line| line.event_id.to_string() == id)
    });
    RejectedLine {
        line: line.map_or(0, |line| line.line),
        event_id: rejection.event_id,
        reason: rejection.reason,
        message: rejection.message,
    }
}

/// Sends batches of events to the server.
pub(super) struct AppendBatchSender<'a> {
    pub(super) client: &'a Client,
    /// The maximum number of events per request.
    pub(super) batch: usize,
    pub(super) bar: &'a ProgressBar,
    pub(super) caused_by: Option<EventId>,
}

impl AppendBatchSender<'_> {
    /// Sends everything that is received, until the reader ends.
    pub(super) async fn send_all(
        &self,
        mut items: mpsc::Receiver<AppendReaderItem>,
        tally: &mut AppendTally,
    ) -> Result<(), CommandError> {
        let mut waiting = VecDeque::new();
        let mut received = Vec::new();
        let mut broken = None;
        loop {
            if broken.is_some() && waiting.is_empty() {
                break;
            }
            if broken.is_none() {
                // Block for more lines only if none are waiting. Waiting lines hold the reader's memory
                // budget, so blocking could deadlock.
                if waiting.is_empty() && items.recv_many(&mut received, self.batch).await == 0 {
                    break;
                }
                // Add the lines that accumulated during the previous request, without waiting for a full
                // batch.
                while waiting.len() + received.len() < self.batch
                    && let Ok(item) = items.try_recv()
                {
                    received.push(item);
                }
            }
            for item in received.drain(..) {
                match item {
                    AppendReaderItem::Event(line) => waiting.push_back(line),
                    AppendReaderItem::Rejected(line) => tally.reject(line),
                    AppendReaderItem::AgentKey(call) => {
                        register_agent_key(self.client, &call, self.bar).await?
                    }
                    AppendReaderItem::Broken(failure) => broken = Some(failure),
                }
            }
            let batch = take_batch(&mut waiting);
            if !batch.is_empty() {
                self.send(batch, tally).await?;
            }
            update_progress(self.bar, tally);
        }
        broken.map_or(Ok(()), Err)
    }

    async fn send(&self, batch: Vec<SignedLine>, tally: &mut AppendTally) -> Result<(), CommandError> {
        let (Some(first), Some(last)) = (batch.first(), batch.last()) else { return Ok(()) };
        let call = Call::ingest(request_body(&batch, first, self.caused_by));
        tally.unconfirmed = Some((first.line, last.line));
        let mut retries = Retries::default();
        let (answer, receipts) = match self.send_with_retries(&call, &mut retries).await {
            Ok(answer) => answer,
            // A rejected retry does not reveal whether an earlier attempt was stored.
            Err(mut failure) if failure.exit != CommandExitCode::Unreachable && retries.attempts() == 1 => {
                tally.unconfirmed = None;
                failure.cause.push_str(&format!("; nothing from line {} on was appended", first.line));
                return Err(failure);
            }
            Err(failure) => return Err(failure),
        };
        tally.unconfirmed = None;
        self.bar.set_position(last.offset);
        tally.record_response(&batch, answer, receipts);
        Ok(())
    }

    async fn send_with_retries(
        &self,
        call: &Call,
        retries: &mut Retries,
    ) -> Result<(Ingested, IngestReceipts), CommandError> {
        loop {
            let error = match self.client.text(call).await {
                Ok(text) => return Ok((answers::parse(&text)?, answers::parse(&text)?)),
                Err(error) => error,
            };
            let Some(backoff) = retries.pause_after(&error) else {
                let mut failure = CommandError::from(error);
                if retries.attempts() > 1 {
                    failure.cause.push_str(&format!(" (after {} attempts)", retries.attempts()));
                }
                return Err(failure);
            };
            report_retry(self.bar, &error, backoff);
            tokio::time::sleep(backoff).await;
        }
    }
}

/// Builds the request body. All events belong to the same agent as `first`.
fn request_body(batch: &[SignedLine], first: &SignedLine, caused_by: Option<EventId>) -> Bytes {
    let bytes = batch.iter().map(|line| line.json.len() + 1).sum::<usize>();
    let mut body = String::with_capacity(bytes + 80);
    body.push_str(&format!("{{\"agentId\":\"{}\",\"events\":[", first.agent_id));
    for (index, line) in batch.iter().enumerate() {
        if index > 0 {
            body.push(',');
        }
        body.push_str(&line.json);
    }
    body.push(']');
    body.extend(caused_by.map(|cause| format!(",\"causedBy\":\"{cause}\"")));
    body.push('}');
    body.into()
}

/// Removes the leading lines that share an agent and fit in one request, and always at least one.
fn take_batch(waiting: &mut VecDeque<SignedLine>) -> Vec<SignedLine> {
    let agent_id = waiting.front().map(|line| line.agent_id);
    let mut bytes = 0;
    let fit = waiting.iter().take_while(|line| {
        bytes += line.json.len() + 1;
        bytes <= BATCH_BYTES_MAX && Some(line.agent_id) == agent_id
    });
    let count = fit.count().max(1).min(waiting.len());
    waiting.drain(..count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_summary_reports_rejections_without_details_and_unconfirmed_input_lines() {
        let mut tally = AppendTally::new(AppendEventOrigin::Lines);
        tally.unconfirmed = Some((3, 9));
        let failure = tally.with_unconfirmed(CommandError::usage("x").with_hint("y"));
        assert!(
            failure.cause.contains("lines 3 to 9") && failure.hint.unwrap().starts_with("y; then compare")
        );
        let answer = r#"{"eventsAccepted":0,"eventsRejected":2,"headSequence":5,"receipts":[
                {"eventId":"64527dd3-a654-4410-9327-e58a1492ce77","sequenceNumber":5,"sequencerId":"x"}]}"#;
        tally.record_response(&[], answers::parse(answer).unwrap(), answers::parse(answer).unwrap());
        assert_eq!((tally.rejected, tally.rejections.len(), tally.head_sequence), (2, 0, Some(5)));
        assert_eq!(tally.events[0].sequence_number, 5);
    }
}

//! Appending signed events, in batches that are sent again until the server answers.
//!
//! The server takes an event id once, so a batch may be repeated. Nothing is signed here: `bowline_ves::sign_envelope` does that.

use bowline_ves::{Envelope, Receipt};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::answers::Rejection;
use crate::{ApiError, Call, Client};

/// Events in one request.
const BATCH_EVENTS_MAX: usize = 1_000;

/// The outcome of an append: each event has a receipt or a rejection.
#[derive(Debug, Default)]
pub struct Appended {
    /// The receipts, also of events that were on the line before.
    pub receipts: Vec<Receipt>,
    /// The rejections; each `index` is the event's among those that were given.
    pub rejections: Vec<Rejection>,
}

#[derive(Deserialize)]
struct Answer {
    #[serde(default)]
    receipts: Vec<Box<RawValue>>,
    #[serde(default)]
    rejections: Vec<Rejection>,
}

impl Client {
    /// Appends signed events of one agent and one stream, in their order.
    ///
    /// # Errors
    /// The last failure of a batch, with the pauses of [`Retries`](crate::Retries) between its attempts. Some of the events may be on
    /// the line then: append the same ones again to find out.
    pub async fn append(&self, events: &[Envelope]) -> Result<Appended, ApiError> {
        self.append_batches(events, "").await
    }

    /// Like [`append`](Self::append), and the events join the story of the event or call with the ID `cause`.
    ///
    /// # Errors
    /// Those of [`append`](Self::append).
    pub async fn append_caused_by(&self, events: &[Envelope], cause: &str) -> Result<Appended, ApiError> {
        self.append_batches(events, &format!(",\"causedBy\":{}", serde_json::Value::from(cause))).await
    }

    /// `members` is JSON text that continues each request's object.
    async fn append_batches(&self, events: &[Envelope], members: &str) -> Result<Appended, ApiError> {
        let mut appended = Appended::default();
        for (number, batch) in events.chunks(BATCH_EVENTS_MAX).enumerate() {
            let Some(first) = batch.first() else { continue };
            let texts: Vec<String> = batch.iter().map(Envelope::to_json).collect();
            let body = format!(
                "{{\"agentId\":\"{}\",\"events\":[{}]{members}}}",
                first.source_agent_id,
                texts.join(",")
            );
            let answer: Answer = self.retried(&Call::ingest(body.into())).await?;
            for receipt in answer.receipts {
                let receipt = Receipt::parse(receipt.get())
                    .map_err(|error| ApiError::Unexpected { problem: error.to_string() })?;
                appended.receipts.push(receipt);
            }
            let before = number * BATCH_EVENTS_MAX;
            appended.rejections.extend(answer.rejections.into_iter().map(|rejection| Rejection {
                index: rejection.index.map(|index| before + index),
                ..rejection
            }));
        }
        Ok(appended)
    }
}

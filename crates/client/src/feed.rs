//! Following a stream: its events from a number on, and then new ones as they come.
//!
//! A broken connection is resumed behind the last event, so that each event comes once. A number that is left out is an error.

use bowline_types::StreamId;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;

use crate::{ApiError, Call, Client, Message, Retries};

/// An event of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Followed {
    /// Its number.
    pub sequence_number: u64,
    /// Its JSON as the server wrote it, for [`answers::Event`](crate::answers::Event) or `bowline_ves::Envelope::parse_stored`.
    pub json: String,
}

/// The events of a stream, one after the other.
pub struct Feed {
    client: Client,
    stream: StreamId,
    /// The number of the last event.
    last: u64,
    retries: Retries,
    /// The open connection, if there is one.
    messages: Option<BoxStream<'static, Result<Message, ApiError>>>,
}

impl Client {
    /// The events of a stream behind a number; 0 for all of them. Keep the number of the last one that you processed, and begin
    /// with it after a restart.
    pub fn follow(&self, stream: StreamId, after: u64) -> Feed {
        Feed { client: self.clone(), stream, last: after, retries: Retries::default(), messages: None }
    }
}

impl Feed {
    /// Waits for the next event.
    ///
    /// # Errors
    /// The server refuses the request or leaves out a number; or the last of [`ATTEMPTS_MAX`](crate::ATTEMPTS_MAX) failures
    /// without an event between them.
    pub async fn next(&mut self) -> Result<Followed, ApiError> {
        loop {
            let error = match self.receive().await {
                Ok(event) => {
                    self.retries = Retries::default();
                    return Ok(event);
                }
                Err(error) => error,
            };
            self.messages = None;
            let Some(pause) = self.retries.pause_after(&error) else { return Err(error) };
            tokio::time::sleep(pause).await;
        }
    }

    async fn receive(&mut self) -> Result<Followed, ApiError> {
        if self.messages.is_none() {
            let call = Call::get(&["api", "v1", "ves", "stream"]).stream(self.stream);
            let call = call.header("accept", "text/event-stream");
            let call = if self.last > 0 { call.header("last-event-id", self.last) } else { call };
            self.messages = Some(self.client.open(&call).await?.messages().boxed());
        }
        let ended = || ApiError::Broken { problem: "the server closed the connection".to_owned() };
        let messages = self.messages.as_mut().ok_or_else(ended)?;
        while let Some(message) = messages.next().await {
            let Message { kind, id, data } = message?;
            match kind.as_str() {
                "event" => {
                    let number: u64 = id.parse().map_err(|_| ApiError::Unexpected {
                        problem: format!("event id `{id}` is not a number"),
                    })?;
                    if number > self.last + 1 {
                        let problem = format!("the events between {} and {number} are missing", self.last);
                        return Err(ApiError::Unexpected { problem });
                    }
                    if number == self.last + 1 {
                        self.last = number;
                        return Ok(Followed { sequence_number: number, json: data });
                    }
                }
                "error" => {
                    let problem = format!("the server closed the connection: {data}");
                    return Err(ApiError::Broken { problem });
                }
                // A later server may send more kinds.
                _ => {}
            }
        }
        Err(ended())
    }
}

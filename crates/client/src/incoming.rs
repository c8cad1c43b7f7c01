//! A successful answer whose body is still to be read: an export, or an endless event stream.
//!
//! Each chunk goes to the caller and none is kept. A body that breaks off is an error, never a short body.

use bowline_wire::sse;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use reqwest::Response;

use crate::ApiError;

/// A body that arrives in chunks.
#[derive(Debug)]
pub struct Incoming {
    response: Response,
    /// The server's address, for errors.
    url: String,
}

/// One message of an event stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Its kind; `message` if the server names none.
    pub kind: String,
    /// Its position, to resume from with `Last-Event-ID`; empty if the server names none.
    pub id: String,
    /// Its text.
    pub data: String,
}

impl Incoming {
    pub(crate) fn new(response: Response, url: &str) -> Self {
        Self { response, url: url.to_owned() }
    }

    pub(crate) fn status(&self) -> u16 {
        self.response.status().as_u16()
    }

    /// A header of the answer, if it is there and is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.response.headers().get(name)?.to_str().ok()
    }

    /// The whole body.
    ///
    /// # Errors
    /// The connection broke, or the body is not UTF-8 or is larger than 64 MiB.
    pub async fn text(self) -> Result<String, ApiError> {
        crate::client::read(self).await
    }

    /// The next bytes; none at the end of the body.
    ///
    /// # Errors
    /// [`ApiError::Unreachable`] if the connection breaks before the end.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, ApiError> {
        self.response.chunk().await.map_err(|error| match ApiError::unreachable(&self.url, &error) {
            ApiError::Unreachable { url, problem } => ApiError::Unreachable {
                url,
                problem: format!("the response was cut off ({problem}); the node's log may have the cause"),
            },
            other => other,
        })
    }

    /// The messages of a `text/event-stream`, until the server ends it.
    ///
    /// # Errors
    /// An item is [`ApiError::Broken`] if the connection broke, or if the body is no event stream.
    pub fn messages(self) -> impl Stream<Item = Result<Message, ApiError>> + Send + Unpin {
        // The server's payload limit is configurable, so the client imposes none.
        let mut parser = sse::Parser::new(usize::MAX);
        self.response.bytes_stream().flat_map(move |chunk| {
            stream::iter(match chunk {
                Ok(chunk) => parser.push(&chunk).into_iter().map(message).collect(),
                Err(error) => vec![Err(ApiError::Broken { problem: error.to_string() })],
            })
        })
    }
}

fn message(event: Result<sse::Event, sse::InvalidEvent>) -> Result<Message, ApiError> {
    let event = event.map_err(|error| ApiError::Broken { problem: error.to_string() })?;
    let kind = if event.kind.is_empty() { "message".to_owned() } else { event.kind };
    Ok(Message { kind, id: event.last_id, data: event.data })
}

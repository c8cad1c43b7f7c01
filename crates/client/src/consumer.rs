//! Consumers: named cursors that the server keeps, read in batches by any number of programs.
//!
//! A batch that is not acknowledged comes again. Nothing is acknowledged by itself.

use bowline_types::StreamId;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::{ApiError, Call, Client};

/// Seconds for which one request waits for an event.
const WAIT_SECS: u64 = 20;

/// Seconds after which another reader may take a batch over.
const LEASE_SECS: u64 = 60;

/// A named cursor in a stream.
#[derive(Debug, Clone)]
pub struct Consumer {
    client: Client,
    stream: StreamId,
    name: String,
}

/// Events that this reader alone has, for a minute.
#[derive(Debug, Deserialize)]
pub struct Batch {
    /// The batch's name; none if it has no events.
    pub token: Option<String>,
    /// The events, ascending by number, as the server wrote them.
    pub events: Vec<Box<RawValue>>,
    /// The number of the last of them.
    pub last_sequence: Option<u64>,
}

#[derive(Deserialize)]
struct Answer<T> {
    data: T,
}

impl Client {
    /// The consumer of that name, which the server makes if it is not there; it gets events of these types, or of every type if
    /// none is given.
    ///
    /// # Errors
    /// The server refuses it, or can't be reached.
    pub async fn consumer(
        &self,
        stream: StreamId,
        name: &str,
        event_types: &[&str],
    ) -> Result<Consumer, ApiError> {
        let body = json!({
            "name": name, "tenant_id": stream.tenant_id, "store_id": stream.store_id, "event_types": event_types,
        });
        self.retried::<IgnoredAny>(&Call::post(&["api", "v1", "consumers"], &body)?).await?;
        Ok(Consumer { client: self.clone(), stream, name: name.to_owned() })
    }
}

impl Consumer {
    /// The next batch; without events if none comes within 20 seconds.
    ///
    /// # Errors
    /// The server refuses the request, or can't be reached.
    pub async fn next(&self) -> Result<Batch, ApiError> {
        self.act("next", json!({ "wait_secs": WAIT_SECS, "lease_secs": LEASE_SECS })).await
    }

    /// Says that the event of that number is done, and all before it.
    ///
    /// # Errors
    /// The lease ended, and another reader may have the batch; or the server can't be reached.
    pub async fn acknowledge(&self, batch: &Batch, sequence_number: u64) -> Result<(), ApiError> {
        let body = json!({ "token": batch.token, "sequence_number": sequence_number });
        self.act::<IgnoredAny>("ack", body).await.map(drop)
    }

    /// Lets the next reader have what is not acknowledged at once.
    ///
    /// # Errors
    /// The server refuses the request, or can't be reached.
    pub async fn give_back(&self, batch: &Batch) -> Result<(), ApiError> {
        self.act::<IgnoredAny>("nack", json!({ "token": batch.token })).await.map(drop)
    }

    async fn act<T: DeserializeOwned + 'static>(&self, action: &str, body: Value) -> Result<T, ApiError> {
        let call = Call::post(&["api", "v1", "consumers", &self.name, action], &body)?;
        let call = call.query("tenant_id", Some(self.stream.tenant_id));
        Ok(self.client.retried::<Answer<T>>(&call).await?.data)
    }
}

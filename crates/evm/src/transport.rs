//! JSON-RPC over HTTP with a bound on the size of an answer. Messages omit the endpoint's address, whose path often
//! is the key to an account.

use std::fmt;
use std::task::{Context, Poll};

use alloy_json_rpc::{ErrorPayload, Id, RequestPacket, Response, ResponsePacket, ResponsePayload, RpcError};
use alloy_transport::{TransportError, TransportErrorKind, TransportFut};
use bowline_types::check_json;
use reqwest::{Client, Url};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::refusals::mentions_range_limit;

/// An answer beyond the size limit: the caller must ask for less at once.
#[derive(Debug, thiserror::Error)]
#[error("the response is longer than {0} bytes")]
pub(super) struct TooLong(usize);

/// An HTTP status that is no answer.
#[derive(Debug, thiserror::Error)]
#[error("HTTP status {0}")]
pub(super) struct BadStatus(pub(super) reqwest::StatusCode);

/// A range limit reported with an unusual status or outside a JSON-RPC error. The body is omitted because it may repeat the address.
#[derive(Debug, thiserror::Error)]
#[error("the endpoint reports a range limit (HTTP status {0})")]
pub(super) struct RangeLimit(reqwest::StatusCode);

/// The connection stands, and no answer came.
#[derive(Debug, thiserror::Error)]
#[error("timed out")]
pub(super) struct TimedOut;

/// One endpoint.
#[derive(Clone)]
pub(super) struct BoundedHttp {
    client: Client,
    url: Url,
    /// Bytes of one answer at most.
    answer_bytes_max: usize,
}

impl fmt::Debug for BoundedHttp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BoundedHttp").field("host", &self.url.host_str()).finish_non_exhaustive()
    }
}

impl BoundedHttp {
    pub(super) fn new(client: Client, url: Url, answer_bytes_max: usize) -> Self {
        Self { client, url, answer_bytes_max }
    }

    async fn ask(self, request: RequestPacket) -> Result<ResponsePacket, TransportError> {
        let sent = self.client.post(self.url).json(&request).send().await;
        let mut response = sent.map_err(|error| failed(&error))?;
        let status = response.status();
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| failed(&error))? {
            if body.len() + chunk.len() > self.answer_bytes_max {
                return Err(TransportErrorKind::custom(TooLong(self.answer_bytes_max)));
            }
            body.extend_from_slice(&chunk);
        }
        if status == reqwest::StatusCode::PAYLOAD_TOO_LARGE {
            return Err(TransportErrorKind::custom(TooLong(self.answer_bytes_max)));
        }
        // Some endpoints send a proper refusal with an error status, but these statuses concern the endpoint itself.
        let is_its_own = matches!(status.as_u16(), 401..=404 | 429) || status.is_server_error();
        match answer(&body) {
            Ok(packet) if !is_its_own => Ok(packet),
            _ if mentions_range_limit(&body) => Err(TransportErrorKind::custom(RangeLimit(status))),
            // A body may repeat the address.
            Err(error) if status.is_success() => Err(RpcError::deser_err(error, String::new())),
            _ => Err(TransportErrorKind::custom(BadStatus(status))),
        }
    }
}

impl tower::Service<RequestPacket> for BoundedHttp {
    type Response = ResponsePacket;
    type Error = TransportError;
    type Future = TransportFut<'static>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: RequestPacket) -> Self::Future {
        Box::pin(self.clone().ask(request))
    }
}

/// An answer as endpoints write it: some put `"error": null` beside a result.
#[derive(Deserialize)]
struct Answer {
    id: Option<Id>,
    #[serde(default, deserialize_with = "present")]
    result: Option<Box<RawValue>>,
    error: Option<ErrorPayload>,
}

/// A value that is there, also if it is `null`.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::deserialize(deserializer).map(Some)
}

/// The answer to a request, of which there is one at a time.
fn answer(body: &[u8]) -> serde_json::Result<ResponsePacket> {
    let Answer { id, result, error } = serde_json::from_slice(body)?;
    let payload = match (error, result) {
        (Some(error), _) => {
            // The data of a refusal is made into values later.
            let data = error.data.as_deref().map_or("", RawValue::get);
            check_json(data.as_bytes()).map_err(serde::de::Error::custom)?;
            ResponsePayload::Failure(error)
        }
        (None, Some(result)) => ResponsePayload::Success(result),
        (None, None) => {
            return Err(serde::de::Error::custom("the response has neither a result nor an error"));
        }
    };
    Ok(ResponsePacket::Single(Response { id: id.unwrap_or(Id::None), payload }))
}

/// The innermost cause, without the address.
fn failed(error: &reqwest::Error) -> TransportError {
    if error.is_timeout() && !error.is_connect() {
        return TransportErrorKind::custom(TimedOut);
    }
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let text = match std::ptr::addr_eq(cause, error) {
        true => "the request failed".to_owned(),
        false => cause.to_string(),
    };
    TransportErrorKind::custom_str(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_that_is_null_is_none() {
        let read = |body: &str| match answer(body.as_bytes()) {
            Ok(ResponsePacket::Single(Response { payload: ResponsePayload::Success(result), .. })) => {
                result.get().to_owned()
            }
            Ok(ResponsePacket::Single(Response { payload: ResponsePayload::Failure(error), .. })) => {
                error.code.to_string()
            }
            other => format!("{other:?}"),
        };
        assert_eq!(read(r#"{"jsonrpc":"2.0","id":1,"result":[1],"error":null}"#), "[1]");
        assert_eq!(read(r#"{"id":1,"error":null,"result":null}"#), "null");
        assert_eq!(read(r#"{"id":1,"result":null,"error":{"code":-32005,"message":"limit"}}"#), "-32005");
        assert!(read(r#"{"id":1,"error":null}"#).contains("neither"));
    }
}

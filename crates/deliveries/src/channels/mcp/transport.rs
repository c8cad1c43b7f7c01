//! Streamable HTTP with a look at each message of the server before the library makes values of it.
//!
//! A tenant chooses the server. The library's own client parses an answer of 16 MiB as it comes, whose values may take gigabytes.

use std::collections::HashMap;
use std::sync::Arc;

use bowline_types::check_json;
use futures_util::stream::{BoxStream, Stream, StreamExt as _};
use reqwest::header::{ACCEPT, AsHeaderName, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER};
use reqwest::{Response, StatusCode};
use rmcp::model::{ClientJsonRpcMessage, JsonRpcMessage, ServerJsonRpcMessage};
use rmcp::transport::streamable_http_client::{
    HttpStatusError, SseError, StreamableHttpClient, StreamableHttpError, StreamableHttpPostResponse,
};
use sse_stream::{Sse, SseStream};

use crate::outcome::snippet;

/// Bytes of the answer to one message, and of one event of the server's own stream.
const ANSWER_BYTES_MAX: usize = 4 << 20;

const SESSION: &str = "mcp-session-id";
const EVENTS: &str = "text/event-stream";
const JSON: &str = "application/json";

type Error = StreamableHttpError<reqwest::Error>;
type Headers = HashMap<HeaderName, HeaderValue>;
type Events = BoxStream<'static, Result<Sse, SseError>>;

/// A client that hands on only messages which pass [`check_json`].
#[derive(Debug, Clone)]
pub(super) struct CheckingClient(pub(super) reqwest::Client);

impl StreamableHttpClient for CheckingClient {
    type Error = reqwest::Error;

    async fn post_message(
        &self,
        uri: Arc<str>,
        message: ClientJsonRpcMessage,
        session: Option<Arc<str>>,
        token: Option<String>,
        headers: Headers,
    ) -> Result<StreamableHttpPostResponse, Error> {
        let mut request = self.0.post(&*uri).header(ACCEPT, format!("{EVENTS}, {JSON}"));
        request = request.headers(headers.into_iter().collect()).json(&message);
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
        if let Some(session) = &session {
            request = request.header(SESSION, &**session);
        }
        let response = request.send().await?;
        let is_question = matches!(message, JsonRpcMessage::Request(_));
        match response.status() {
            StatusCode::NOT_FOUND if session.is_some() => Err(Error::SessionExpired),
            StatusCode::ACCEPTED | StatusCode::NO_CONTENT => Ok(StreamableHttpPostResponse::Accepted),
            status if !status.is_success() => refusal(response).await,
            _ if is_question => answer(response).await,
            _ => Ok(StreamableHttpPostResponse::Accepted),
        }
    }

    async fn delete_session(
        &self,
        uri: Arc<str>,
        session: Arc<str>,
        token: Option<String>,
        headers: Headers,
    ) -> Result<(), Error> {
        self.0.delete_session(uri, session, token, headers).await
    }

    async fn get_stream(
        &self,
        uri: Arc<str>,
        session: Option<Arc<str>>,
        last_event: Option<String>,
        token: Option<String>,
        headers: Headers,
    ) -> Result<Events, Error> {
        let events = self.0.get_stream_with_max_sse_event_size(
            uri,
            session,
            last_event,
            token,
            headers,
            ANSWER_BYTES_MAX,
        );
        Ok(checked(events.await?))
    }
}

/// The message, or the stream of messages, of a successful answer.
async fn answer(response: Response) -> Result<StreamableHttpPostResponse, Error> {
    let session = header(&response, SESSION);
    match header(&response, CONTENT_TYPE) {
        Some(kind) if kind.starts_with(EVENTS) => {
            let mut bytes = 0;
            let body = response.bytes_stream().map(move |piece| {
                let piece = piece?;
                bytes += piece.len();
                if bytes > ANSWER_BYTES_MAX { Err(too_large()) } else { Ok(piece) }
            });
            Ok(StreamableHttpPostResponse::Sse(checked(SseStream::from_bytes_stream(body)), session))
        }
        Some(kind) if kind.starts_with(JSON) => {
            Ok(StreamableHttpPostResponse::Json(parsed(&body(response).await?)?, session))
        }
        kind => Err(Error::UnexpectedContentType(kind)),
    }
}

/// An answer with another status: JSON-RPC's error if it has one, unless the status is about credentials or rates.
async fn refusal(response: Response) -> Result<StreamableHttpPostResponse, Error> {
    let (status, session) = (response.status(), header(&response, SESSION));
    let by_status = HttpStatusError::new(status.as_u16(), header(&response, RETRY_AFTER));
    if matches!(status.as_u16(), 401 | 403 | 429) {
        return Err(by_status.into());
    }
    let body = body(response).await.unwrap_or_default();
    match parsed(&body) {
        Ok(error @ JsonRpcMessage::Error(_)) => Ok(StreamableHttpPostResponse::Json(error, session)),
        _ if status.is_server_error() => Err(by_status.into()),
        // The text may name the versions that the server speaks.
        _ => Err(unexpected(format!("HTTP {status}: {}", snippet(&body).unwrap_or_default()))),
    }
}

async fn body(mut response: Response) -> Result<Vec<u8>, Error> {
    let mut body = Vec::new();
    while let Some(piece) = response.chunk().await? {
        if body.len() + piece.len() > ANSWER_BYTES_MAX {
            return Err(too_large());
        }
        body.extend_from_slice(&piece);
    }
    Ok(body)
}

fn parsed(body: &[u8]) -> Result<ServerJsonRpcMessage, Error> {
    check_json(body).map_err(unexpected)?;
    serde_json::from_slice(body).map_err(unexpected)
}

fn checked(events: impl Stream<Item = Result<Sse, SseError>> + Send + 'static) -> Events {
    let check = |event: Result<Sse, SseError>| {
        let event = event?;
        let data = event.data.as_deref().unwrap_or_default();
        check_json(data.as_bytes()).map_err(|unfit| SseError::Body(unfit.into()))?;
        Ok(event)
    };
    events.map(check).boxed()
}

fn header(response: &Response, name: impl AsHeaderName) -> Option<String> {
    Some(response.headers().get(name)?.to_str().ok()?.to_owned())
}

fn unexpected(problem: impl ToString) -> Error {
    Error::UnexpectedServerResponse(problem.to_string().into())
}

const fn too_large() -> Error {
    Error::ResponseBodyTooLarge { max_size: ANSWER_BYTES_MAX }
}

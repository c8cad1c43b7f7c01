//! Tests the client against a local server that sends canned responses byte for byte and records the
//! requests. The CLI's tests, which use this client, cover a real node's responses.

// Clippy allows unwraps only in test functions, and the server is a shared helper.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod encryption;
mod server;

use std::time::Duration;

use bowline_client::answers::Head;
use bowline_client::{ApiError, ApiKey, Call, Client, Message, Retries};
use futures_util::StreamExt as _;
use server::CannedResponseServer;

const KEY: &str = "bk_live_4711";

fn client(server: &CannedResponseServer) -> Client {
    Client::new(server.url(), Some(ApiKey::new(KEY))).unwrap()
}

fn head() -> Call {
    Call::get(&["api", "v1", "ves", "head"])
}

#[tokio::test]
async fn error_response_exposes_code_request_id_and_remedy() {
    let body =
        r#"{"error":{"code":"EVENT_NOT_FOUND","message":"no such event","request_id":"r-7","details":null}}"#;
    let server =
        CannedResponseServer::with_responses([server::http_response("404 Not Found", "", body)]).await;
    let error = client(&server).text(&head()).await.unwrap_err();
    let ApiError::Refused { status, code, message, request_id, .. } = &error else { panic!("{error:?}") };
    assert_eq!((*status, code.as_str(), message.as_str()), (404, "EVENT_NOT_FOUND", "no such event"));
    assert_eq!(request_id.as_deref(), Some("r-7"));
    assert!(!error.retryable() && error.remedy().contains("bowline events list"), "{}", error.remedy());
    assert_eq!(error.to_string(), "the server returned 404 EVENT_NOT_FOUND: no such event (request r-7)");
}

#[tokio::test]
async fn retry_honors_retry_after_and_repeats_the_request() {
    let busy = r#"{"error":{"code":"RATE_LIMITED","message":"too many","request_id":"r-8"}}"#;
    let id = "64527dd3-a654-4410-9327-e58a1492ce77";
    let found =
        format!(r#"{{"tenant_id":"{id}","store_id":"{id}","head_sequence":9,"updated_at":null,"later":1}}"#);
    let server = CannedResponseServer::with_responses([
        server::http_response("429 Too Many Requests", "Retry-After: 7\r\n", busy),
        server::http_response(
            "503 Service Unavailable",
            "Retry-After: Wed, 21 Oct 2026 07:28:00 GMT\r\n",
            "draining",
        ),
        server::http_response("200 OK", "", &found),
    ])
    .await;
    let client = client(&server);
    let call = head();
    let mut retries = Retries::default();
    let mut pauses = Vec::new();
    let answer: Head = loop {
        match client.json(&call).await {
            Ok(answer) => break answer,
            // Record the backoff delay instead of sleeping, so that the test can check its length.
            Err(error) => pauses.push(retries.pause_after(&error).unwrap()),
        }
    };
    // A date in `Retry-After` is not supported, so the second delay is the client's own backoff.
    assert_eq!(pauses, [Duration::from_secs(7), Duration::from_millis(400)]);
    assert_eq!((answer.head_sequence, retries.attempts()), (9, 3));
    let requests = server.requests();
    assert!(requests.len() == 3 && requests.iter().all(|request| *request == requests[0]), "{requests:?}");
    assert!(requests[0].starts_with("GET /line/api/v1/ves/head HTTP/1.1\r\n"), "{}", requests[0]);
    assert!(requests[0].contains(&format!("authorization: ApiKey {KEY}\r\n")), "{}", requests[0]);
}

#[tokio::test]
async fn non_json_responses_produce_clear_errors() {
    let server = CannedResponseServer::with_responses([
        server::http_response("200 OK", "Content-Type: text/html\r\n", "<html>another service</html>"),
        server::http_response("502 Bad Gateway", "", "upstream is gone\n"),
    ])
    .await;
    let client = client(&server);
    let error = client.json::<Head>(&head()).await.unwrap_err();
    assert!(matches!(error, ApiError::Unexpected { .. }) && !error.retryable(), "{error:?}");
    assert_eq!(error.to_string(), "invalid response from the server: expected value at line 1 column 1");
    assert!(error.remedy().contains("is a Bowline server"), "{}", error.remedy());
    let error = client.json::<Head>(&head()).await.unwrap_err();
    assert_eq!(
        (error.status(), error.to_string().as_str()),
        (Some(502), "the server returned 502: upstream is gone")
    );
}

#[tokio::test]
async fn truncated_response_is_a_retryable_error() {
    let whole = server::http_response("200 OK", "", &"x".repeat(1_000));
    let server = CannedResponseServer::with_responses([whole[..whole.len() - 10].to_owned()]).await;
    let error = client(&server).text(&head()).await.unwrap_err();
    assert!(matches!(error, ApiError::Unreachable { .. }) && error.retryable(), "{error:?}");
}

#[tokio::test]
async fn an_event_stream_is_read_message_by_message() {
    let body = ": heartbeat\n\nid: 4\nevent: event\ndata: {\"a\":1}\n\ndata: plain\n\n";
    let server = CannedResponseServer::with_responses([server::http_response(
        "200 OK",
        "Content-Type: text/event-stream\r\n",
        body,
    )])
    .await;
    let incoming = client(&server).open(&head().header("accept", "text/event-stream")).await.unwrap();
    let messages: Vec<Message> = incoming.messages().map(Result::unwrap).collect().await;
    let received =
        messages.iter().map(|message| (message.kind.as_str(), message.id.as_str(), message.data.as_str()));
    assert_eq!(received.collect::<Vec<_>>(), [("event", "4", "{\"a\":1}"), ("message", "4", "plain")]);
}

#[tokio::test]
async fn no_key_is_ever_printed() {
    let server = CannedResponseServer::with_responses([server::http_response(
        "401 Unauthorized",
        "",
        r#"{"error":"no","code":"bad_auth"}"#,
    )])
    .await;
    let client = client(&server);
    let call = Call::post(&["x"], &serde_json::json!({ "token": KEY })).unwrap();
    let error = client.text(&call).await.unwrap_err();
    let created_key = format!(r#"{{"apiKey":"{KEY}","keyHashPrefix":"ab","permissions":"read"}}"#);
    let created_key: bowline_client::answers::MadeApiKey =
        bowline_client::answers::parse(&created_key).unwrap();
    let printed = format!("{client:?} {call:?} {error:?} {error} {created_key:?} {:?}", ApiKey::new(KEY));
    assert!(!printed.contains("4711"), "{printed}");
    let line = client.curl(&head());
    assert!(line.contains("$BOWLINE_API_KEY") && !line.contains("4711"), "{line}");
    assert_eq!(created_key.api_key.reveal(), KEY);
    let broken = Client::new(server.url(), Some(ApiKey::new("two\nlines-4711"))).unwrap();
    let error = broken.text(&head()).await.unwrap_err();
    assert!(matches!(error, ApiError::Unsendable { .. }) && !format!("{error:?} {error}").contains("4711"));
}

#[tokio::test]
async fn refused_connection_is_reported_as_unreachable() {
    let client = Client::new(server::unused_port_url().await, None).unwrap();
    let error = client.text(&head()).await.unwrap_err();
    assert!(matches!(error, ApiError::Unreachable { .. }) && error.retryable(), "{error:?}");
    assert!(error.remedy().contains("bowline serve"));
}

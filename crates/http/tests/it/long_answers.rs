//! Tests streamed responses, which are produced at the client's pace, within the tenant's memory share and
//! rate limit. Unread responses use plain sockets.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::routing::{get, post};
use bowline_http::{ApiError, RawBody, ResponseChunk, ResponseChunkSource, StreamingClient};
use bowline_types::Code;
use reqwest::Method;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::listener::{ADMIN_KEY, ListenerSetup, RESPONSE_TIMEOUT, TestListener, TestResponse, read_status};

const CHUNK_BYTES: usize = 600_000;

/// Counts the chunks produced so far across all responses.
type ProducedChunkCounter = Arc<AtomicUsize>;

/// A source that yields `left` chunks, followed by an error if `fails` is set.
struct CountingChunkSource {
    remaining: usize,
    produced: ProducedChunkCounter,
    fails: bool,
}

impl ResponseChunkSource for CountingChunkSource {
    async fn next(&mut self) -> Result<ResponseChunk, ApiError> {
        if self.remaining == 0 {
            return Err(ApiError::new(Code::InternalError, "no further piece"));
        }
        self.produced.fetch_add(1, Ordering::SeqCst);
        self.remaining -= 1;
        Ok(ResponseChunk { bytes: vec![b'x'; CHUNK_BYTES], is_last: self.remaining == 0 && !self.fails })
    }
}

async fn streaming_body(
    produced: ProducedChunkCounter,
    reader: StreamingClient,
    left: usize,
    fails: bool,
) -> Result<Body, ApiError> {
    reader.into_streaming_body(CountingChunkSource { remaining: left, produced, fails }).await
}

async fn serve(setup: ListenerSetup) -> (TestListener, ProducedChunkCounter) {
    let produced = ProducedChunkCounter::default();
    let routes = Router::new()
        .route(
            "/endless",
            get(async |State(produced): State<ProducedChunkCounter>, reader: StreamingClient| {
                streaming_body(produced, reader, usize::MAX, false).await
            }),
        )
        .route(
            "/four",
            get(async |State(produced): State<ProducedChunkCounter>, reader: StreamingClient| {
                streaming_body(produced, reader, 4, false).await
            }),
        )
        .route(
            "/broken",
            get(async |State(produced): State<ProducedChunkCounter>, reader: StreamingClient| {
                streaming_body(produced, reader, 1, true).await
            }),
        )
        .route(
            "/nothing",
            get(async |State(produced): State<ProducedChunkCounter>, reader: StreamingClient| {
                streaming_body(produced, reader, 0, true).await
            }),
        )
        .route("/body", get(async |_: StreamingClient, RawBody(body): RawBody| body.len().to_string()))
        .route("/sent", post(async |_: StreamingClient, RawBody(body): RawBody| body.len().to_string()))
        .with_state(Arc::clone(&produced));
    (setup.serve(routes).await, produced)
}

async fn get_with_key(listener: &TestListener, path: &str, key: &str) -> TestResponse {
    listener.send(listener.request(Method::GET, path).header("x-api-key", key)).await
}

#[tokio::test]
async fn chunks_are_produced_at_the_clients_pace() {
    let (listener, produced) = serve(ListenerSetup::new().await).await;
    let (_unread, _) = listener.request_without_reading_body("GET /endless", ADMIN_KEY).await;
    for _ in 0..50 {
        assert_eq!(listener.get("/four").await.text.len(), 4 * CHUNK_BYTES);
    }
    // The kernel buffers a few megabytes of the unread response.
    let unread = produced.load(Ordering::SeqCst) - 200;
    assert!(unread < 20, "{unread} pieces were made for a client that reads nothing");
}

#[tokio::test]
async fn early_error_sets_status_and_late_error_truncates() {
    let (listener, _) = serve(ListenerSetup::new().await).await;
    assert_eq!(listener.get("/nothing").await.error(), (500, "INTERNAL_ERROR".to_owned()));
    let broken =
        listener.request(Method::GET, "/broken").header("x-api-key", ADMIN_KEY).send().await.unwrap();
    assert_eq!(broken.status(), 200);
    assert!(broken.bytes().await.is_err(), "an answer without its end looks whole");
}

#[tokio::test]
async fn unread_responses_exhaust_only_their_tenants_memory() {
    let mut setup = ListenerSetup::new().await;
    setup.limits.body_bytes_max = 4 << 20;
    setup.limits.bytes_in_flight_max = 8 << 20;
    let greedy = setup.create_read_only_key().await;
    let other = setup.create_read_only_key().await;
    let (listener, _) = serve(setup).await;
    let mut held = Vec::new();
    loop {
        let (stream, status) = listener.request_without_reading_body("GET /endless", greedy.reveal()).await;
        if status != "200" {
            break;
        }
        held.push(stream);
        assert!(held.len() < 12, "unread answers hold more than all memory");
    }
    let refused = get_with_key(&listener, "/four", greedy.reveal()).await;
    assert_eq!(refused.error(), (503, "SERVICE_UNAVAILABLE".to_owned()));
    // The tenant released no memory while the request waited.
    let retry_after: u64 = refused.header("retry-after").parse().unwrap();
    assert!((1..=30).contains(&retry_after), "{retry_after}");
    assert!(refused.json()["error"]["details"]["tenant_id"].is_string(), "{refused:?}");
    assert_eq!(get_with_key(&listener, "/four", other.reveal()).await.text.len(), 4 * CHUNK_BYTES);
    assert_eq!(listener.get("/four").await.text.len(), 4 * CHUNK_BYTES);
    drop(held);
    let free_again = async { while get_with_key(&listener, "/four", greedy.reveal()).await.status != 200 {} };
    timeout(RESPONSE_TIMEOUT, free_again).await.expect("closed answers hold nothing");
}

#[tokio::test]
async fn unfinished_bodies_exhaust_only_their_tenants_memory() {
    let mut setup = ListenerSetup::new().await;
    setup.limits.body_bytes_max = 4 << 20;
    setup.limits.bytes_in_flight_max = 8 << 20;
    let greedy = setup.create_read_only_key().await;
    let other = setup.create_read_only_key().await;
    let (listener, _) = serve(setup).await;
    let head = format!(
        "POST /sent HTTP/1.1\r\nhost: here\r\nx-api-key: {}\r\ncontent-length: 4000000\r\n\r\n",
        greedy.reveal()
    );
    let mut answered = Vec::new();
    for _ in 0..5 {
        let mut stream = TcpStream::connect(listener.address).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        // The node may reject the request before reading the whole body.
        drop(
            timeout(RESPONSE_TIMEOUT, stream.write_all(&vec![b' '; 3_900_000]))
                .await
                .expect("the body is taken"),
        );
        answered.push(stream);
    }
    assert_eq!(read_status(answered.last_mut().unwrap()).await, "503");
    let request = listener.request(Method::POST, "/sent").header("x-api-key", other.reveal());
    assert_eq!(listener.send(request.body(vec![b' '; 500_000])).await.text, "500000");
}

#[tokio::test]
async fn each_additional_mebibyte_costs_one_rate_limit_unit() {
    let mut setup = ListenerSetup::new().await;
    setup.config.rate_limits.per_minute = 10;
    let key = setup.create_read_only_key().await;
    let (listener, _) = serve(setup).await;
    let remaining = async |path: &str| {
        let answer = get_with_key(&listener, path, key.reveal()).await;
        answer.header("x-ratelimit-remaining").parse::<u64>().unwrap()
    };
    assert_eq!(remaining("/body").await, 9);
    // Three chunks are read before the last one, which costs one extra unit.
    assert_eq!(remaining("/four").await, 8);
    assert_eq!(remaining("/body").await, 6);
}

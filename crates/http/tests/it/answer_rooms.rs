//! Tests buffered responses. Their memory is reserved before they are built, and one tenant cannot use all of
//! it. The responses are larger than the kernel's socket buffers, so an unread one keeps its memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::extract::State;
use axum::routing::get;
use bowline_http::{ApiError, ApiKeySecret, PathParams, Principal, ResponseBudget};
use futures_util::future::join_all;
use reqwest::Method;
use tokio::time::timeout;

use crate::listener::{ListenerSetup, RESPONSE_TIMEOUT, TestListener, TestResponse};

const LARGE_BYTES: usize = 8 << 20;

/// Enough requests to exceed one tenant's share. Seven eighths of the memory are available to tenants.
const CONCURRENT_REQUESTS: usize = 12;
const MEMORY_BYTES: usize = 64 << 20;

/// Counts the responses that were built.
type BuiltResponseCounter = Arc<AtomicUsize>;

async fn reserved(
    State(built): State<BuiltResponseCounter>,
    _: Principal,
    budget: ResponseBudget,
    PathParams(bytes): PathParams<usize>,
) -> Result<Vec<u8>, ApiError> {
    budget.reserve(bytes).await?;
    built.fetch_add(1, Ordering::SeqCst);
    Ok(vec![b'x'; bytes])
}

async fn unreserved(_: Principal, PathParams(bytes): PathParams<usize>) -> Vec<u8> {
    vec![b'x'; bytes]
}

async fn serve() -> (TestListener, BuiltResponseCounter, [ApiKeySecret; 2]) {
    let mut setup = ListenerSetup::new().await;
    setup.limits.body_bytes_max = 1 << 20;
    setup.limits.bytes_in_flight_max = MEMORY_BYTES;
    let keys = [setup.create_read_only_key().await, setup.create_read_only_key().await];
    let built = BuiltResponseCounter::default();
    let routes = Router::new()
        .route("/reserved/{bytes}", get(reserved))
        .route("/unreserved/{bytes}", get(unreserved).post(unreserved))
        .with_state(Arc::clone(&built));
    (setup.serve(routes).await, built, keys)
}

async fn get_with_key(listener: &TestListener, path: &str, key: &ApiKeySecret) -> TestResponse {
    listener.send(listener.request(Method::GET, path).header("x-api-key", key.reveal())).await
}

#[tokio::test]
async fn concurrent_responses_stay_within_the_tenant_memory_share() {
    let (listener, built, [greedy, other]) = serve().await;
    let request_line = format!("GET /reserved/{LARGE_BYTES}");
    let unread = join_all(
        (0..CONCURRENT_REQUESTS)
            .map(|_| listener.request_without_reading_body(&request_line, greedy.reveal())),
    )
    .await;
    let succeeded = unread.iter().filter(|(_, status)| status == "200").count();
    assert!(unread.iter().all(|(_, status)| status == "200" || status == "503"), "{unread:?}");
    assert_eq!(built.load(Ordering::SeqCst), succeeded, "an answer was made without memory for it");
    assert!((1..=MEMORY_BYTES * 2 / 3 / LARGE_BYTES).contains(&succeeded), "{succeeded}");
    // However many requests one tenant sends, memory stays available for other tenants' ordinary requests.
    for _ in 0..20 {
        assert_eq!(get_with_key(&listener, "/reserved/500000", &other).await.text.len(), 500_000);
    }
    drop(unread);
    let free_again = async {
        while get_with_key(&listener, &format!("/reserved/{LARGE_BYTES}"), &greedy).await.status != 200 {}
    };
    timeout(RESPONSE_TIMEOUT, free_again).await.expect("closed answers hold nothing");
}

#[tokio::test]
async fn without_memory_reads_are_rejected_but_writes_respond() {
    let (listener, _, [greedy, other]) = serve().await;
    let path = format!("/unreserved/{LARGE_BYTES}");
    let mut unread = Vec::new();
    loop {
        let (stream, status) =
            listener.request_without_reading_body(&format!("GET {path}"), greedy.reveal()).await;
        if status != "200" {
            assert_eq!(status, "503");
            break;
        }
        unread.push(stream);
        assert!(unread.len() * LARGE_BYTES < MEMORY_BYTES, "unread answers hold all memory");
    }
    let refused = get_with_key(&listener, &path, &greedy).await;
    assert_eq!(refused.error(), (503, "SERVICE_UNAVAILABLE".to_owned()));
    assert!(
        refused.json()["error"]["details"]["bytes_held"].as_u64() >= Some(LARGE_BYTES as u64),
        "{refused:?}"
    );
    let changed = listener.request_without_reading_body(&format!("POST {path}"), greedy.reveal()).await;
    assert_eq!(changed.1, "200");
    assert_eq!(get_with_key(&listener, "/unreserved/500000", &other).await.text.len(), 500_000);
}

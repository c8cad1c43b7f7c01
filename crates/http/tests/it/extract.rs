//! Tests which queries, paths and bodies the extractors reject, and with which error code. The routes echo
//! their arguments, so any error comes from an extractor.

use std::io::Write as _;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::routing::{MethodRouter, delete, get, post};
use bowline_http::{
    ApiError, JsonBody, PageQuery, PathParams, Principal, QueryStringParams, RawBody, StreamQuery,
};
use bowline_types::StreamId;
use flate2::Compression;
use flate2::write::GzEncoder;
use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::listener::{ADMIN_KEY, ListenerSetup, RESPONSE_TIMEOUT};

#[derive(Debug, Deserialize)]
struct StrictQuery {
    limit: Option<usize>,
}

#[derive(Debug, Deserialize)]
struct NameBody {
    name: String,
}

fn routes() -> Router {
    Router::new()
        .route(
            "/strict",
            get(async |QueryStringParams(query): QueryStringParams<StrictQuery>| {
                query.limit.unwrap_or(0).to_string()
            }),
        )
        .route(
            "/stream",
            get(async |QueryStringParams(query): QueryStringParams<StreamQuery>| query.stream().to_string()),
        )
        .route(
            "/page",
            get(async |QueryStringParams(page): QueryStringParams<PageQuery>| {
                page.bounds().map(|_| page.list(vec![json!(1), json!(2)], 3))
            }),
        )
        .route("/number/{number}", get(async |PathParams(number): PathParams<u64>| number.to_string()))
        .route("/named", post(async |JsonBody(named): JsonBody<NameBody>| named.name))
        .route("/raw", post(async |RawBody(bytes): RawBody| bytes.len().to_string()))
}

const INVALID: &str = "INVALID_FIELD_VALUE";

#[tokio::test]
async fn query_accepts_camel_and_snake_case_and_rejects_unknown_parameters() {
    let listener = ListenerSetup::new().await.serve(routes()).await;
    assert_eq!(listener.get("/strict?limit=7").await.text, "7");
    let refused = listener.get("/strict?limits=7").await;
    assert_eq!(refused.error(), (400, INVALID.to_owned()));
    assert!(refused.text.contains("limits"), "{refused:?}");
    let stream: StreamId = StreamId::new(
        "00000000-0000-4000-8000-000000000001".parse().unwrap(),
        "00000000-0000-4000-8000-000000000002".parse().unwrap(),
    );
    let query = format!("/stream?tenant_id={}&store_id={}", stream.tenant_id, stream.store_id);
    assert_eq!(listener.get(&query).await.text, stream.to_string());
    let other = query.replace("tenant_id", "tenantId").replace("store_id", "storeId");
    assert_eq!(listener.get(&other).await.text, stream.to_string());
    let unknown = listener.get(&format!("{query}&stor_id=1")).await;
    assert_eq!(unknown.error(), (400, INVALID.to_owned()));
    assert!(unknown.text.contains("did you mean `store_id`?"), "{unknown:?}");
    assert_eq!(listener.get("/stream?tenant_id=1").await.error(), (400, INVALID.to_owned()));
}

#[tokio::test]
async fn mistyped_path_parameter_gets_a_json_error() {
    let listener = ListenerSetup::new().await.serve(routes()).await;
    assert_eq!(listener.get("/number/12").await.text, "12");
    assert_eq!(listener.get("/number/twelve").await.error(), (400, INVALID.to_owned()));
}

#[tokio::test]
async fn pagination_validates_limit_and_reports_has_more() {
    let listener = ListenerSetup::new().await.serve(routes()).await;
    let pagination = json!({ "total": 3, "limit": 20, "offset": 0, "has_more": true });
    let page = json!({ "data": [1, 2], "pagination": pagination, "next": 2 });
    assert_eq!(listener.get("/page").await.json(), page);
    for last in ["/page?cursor=1&limit=100", "/page?offset=1"] {
        let page = listener.get(last).await.json();
        assert_eq!((&page["pagination"]["has_more"], &page["next"]), (&json!(false), &Value::Null), "{last}");
    }
    for limit in ["0", "101", "-1", "x"] {
        let refused = listener.get(&format!("/page?limit={limit}")).await;
        assert_eq!(refused.error(), (400, INVALID.to_owned()), "{limit}");
        assert!(refused.text.contains("limit: "), "{refused:?}");
    }
}

#[tokio::test]
async fn body_is_size_limited_and_errors_name_the_field() {
    let mut setup = ListenerSetup::new().await;
    setup.limits.body_bytes_max = 64;
    let listener = setup.serve(routes()).await;
    let post = |path: &str, body: String| {
        let request = listener.request(Method::POST, path).body(body);
        let listener = &listener;
        async move { listener.send(request).await }
    };
    assert_eq!(post("/named", r#"{"name":"n"}"#.to_owned()).await.text, "n");
    let refused = post("/named", r#"{"nmae":"n"}"#.to_owned()).await;
    assert_eq!(refused.error(), (400, "INVALID_REQUEST_BODY".to_owned()));
    let message: Value = refused.json()["error"]["message"].clone();
    assert!(message.as_str().unwrap().contains("`name`"), "{message}");
    let refused = post("/named", r#"{"name":1}"#.to_owned()).await;
    assert!(refused.text.contains("the body: name: "), "{refused:?}");
    assert_eq!(post("/raw", "x".repeat(64)).await.text, "64");
    for path in ["/raw", "/named"] {
        assert_eq!(post(path, "x".repeat(65)).await.error(), (413, "PAYLOAD_TOO_LARGE".to_owned()));
    }
    // Without a declared length, the body is counted as it arrives.
    let chunks = (0..65).map(|_| Ok::<_, std::io::Error>("x"));
    let body = reqwest::Body::wrap_stream(futures_util::stream::iter(chunks));
    let counted = listener.send(listener.request(Method::POST, "/raw").body(body)).await;
    assert_eq!(counted.error(), (413, "PAYLOAD_TOO_LARGE".to_owned()));
}

#[tokio::test]
async fn client_still_sending_receives_size_limit_error() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let listener = ListenerSetup::new().await.serve(routes()).await;
    let request = listener.request(Method::POST, "/raw").build().unwrap();
    let address = request.url().socket_addrs(|| None).unwrap()[0];
    let body = vec![b'x'; 20 << 20];
    let head = format!("POST /raw HTTP/1.1\r\nhost: {address}\r\ncontent-length: {}\r\n\r\n", body.len());
    let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
    socket.write_all(head.as_bytes()).await.unwrap();
    socket.write_all(&body).await.unwrap();
    let mut status = [0; 12];
    socket.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 413");
}

#[tokio::test]
async fn unexpected_body_is_rejected_after_authentication() {
    let all = delete(async |_: Principal| "gone").get(async |_: Principal| "listed");
    let listener = ListenerSetup::new().await.serve(Router::new().route("/all", all)).await;
    let send_request = async |method: &Method, key: &str, body: String| {
        let request = listener.request(method.clone(), "/all").header("x-api-key", key).body(body);
        listener.send(request).await
    };
    let filter = r#"{"tenantId":"00000000-0000-4000-8000-000000000001"}"#;
    for (method, expected) in [(Method::DELETE, "gone"), (Method::GET, "listed")] {
        for nothing in ["", "{}", " { } "] {
            assert_eq!(
                send_request(&method, ADMIN_KEY, nothing.to_owned()).await.text,
                expected,
                "{nothing:?}"
            );
        }
        let refused = send_request(&method, ADMIN_KEY, filter.to_owned()).await;
        assert_eq!(refused.error(), (400, "INVALID_REQUEST_BODY".to_owned()));
        let large = send_request(&method, ADMIN_KEY, "x".repeat(2_000)).await;
        assert_eq!(
            (large.error(), large.header("connection")),
            ((413, "PAYLOAD_TOO_LARGE".to_owned()), "close")
        );
        assert_eq!(send_request(&method, "ss_unknown", filter.to_owned()).await.status.as_u16(), 401);
    }
}

fn gzip(text: &str) -> Vec<u8> {
    let mut packer = GzEncoder::new(Vec::new(), Compression::default());
    packer.write_all(text.as_bytes()).unwrap();
    packer.finish().unwrap()
}

#[tokio::test]
async fn gzip_body_is_limited_by_decompressed_size() {
    let mut setup = ListenerSetup::new().await;
    setup.limits.body_bytes_max = 64;
    let listener = setup.serve(routes()).await;
    let post = |path: &str, coding: &str, body: Vec<u8>| {
        let request = listener.request(Method::POST, path).header("content-encoding", coding).body(body);
        let listener = &listener;
        async move { listener.send(request).await }
    };
    assert_eq!(post("/named", "gzip", gzip(r#"{"name":"n"}"#)).await.text, "n");
    assert_eq!(post("/named", "identity", br#"{"name":"n"}"#.to_vec()).await.text, "n");
    assert_eq!(post("/raw", "gzip", gzip(&"x".repeat(64))).await.text, "64");
    let oversized = post("/raw", "gzip", gzip(&"x".repeat(65))).await;
    assert_eq!(oversized.error(), (413, "PAYLOAD_TOO_LARGE".to_owned()));
    assert_eq!(
        post("/raw", "gzip", b"no gzip".to_vec()).await.error(),
        (400, "INVALID_REQUEST_BODY".to_owned())
    );
    assert_eq!(post("/raw", "br", b"x".to_vec()).await.error(), (415, "UNSUPPORTED_ENCODING".to_owned()));
    let two = [gzip("one"), gzip("two")].concat();
    let mut cut = gzip("one");
    assert_eq!(post("/raw", "gzip", two).await.text, "6");
    cut.pop();
    assert_eq!(post("/raw", "gzip", cut).await.error(), (400, "INVALID_REQUEST_BODY".to_owned()));
}

#[tokio::test]
async fn body_padded_with_empty_gzip_streams_is_rejected() {
    let listener = ListenerSetup::new().await.serve(routes()).await;
    let empty = gzip("");
    let body = empty.repeat((1 << 20) / empty.len() + 100);
    let request = listener.request(Method::POST, "/raw").header("content-encoding", "gzip").body(body);
    let refused = listener.send(request).await;
    assert_eq!(refused.error(), (400, "INVALID_REQUEST_BODY".to_owned()));
    assert!(refused.text.contains("padding"), "{refused:?}");
}

/// Holds the parsed body until the test signals it to continue.
async fn hold(State(proceed): State<watch::Sender<bool>>, JsonBody(values): JsonBody<Value>) -> String {
    proceed.subscribe().wait_for(|goes_on| *goes_on).await.unwrap();
    values.as_array().map_or(0, Vec::len).to_string()
}

/// Like `hold`, but the body may be empty.
async fn hold_or_empty(proceed: State<watch::Sender<bool>>, request: Request) -> Result<String, ApiError> {
    let body = JsonBody::<Value>::or_empty(request, &()).await?;
    Ok(hold(proceed, body).await)
}

#[tokio::test]
async fn parsed_body_holds_memory_until_the_response() {
    assert_parsed_values_are_charged_until_response(post(hold)).await;
}

#[tokio::test]
async fn parsed_optional_body_also_holds_memory() {
    assert_parsed_values_are_charged_until_response(post(hold_or_empty)).await;
}

async fn assert_parsed_values_are_charged_until_response(holding: MethodRouter<watch::Sender<bool>>) {
    let mut setup = ListenerSetup::new().await;
    // The total budget is then twice the maximum body size.
    setup.limits.body_bytes_max = 1 << 20;
    setup.limits.bytes_in_flight_max = 0;
    let proceed = watch::Sender::new(false);
    let routes = Router::new().route("/hold", holding).with_state(proceed.clone());
    let listener = Arc::new(setup.serve(routes).await);
    // 70 KB of text takes 7 MB of memory when parsed.
    let body = format!("[{}]", vec!["{\"\":1}"; 8_000].join(","));
    let send = |body: String| {
        let listener = Arc::clone(&listener);
        async move { listener.send(listener.request(Method::POST, "/hold").body(body)).await }
    };
    let first = tokio::spawn(send(body.clone()));
    let is_held = async {
        while proceed.receiver_count() == 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, is_held).await.unwrap();
    assert_eq!(send(body.clone()).await.error(), (503, "SERVICE_UNAVAILABLE".to_owned()));
    proceed.send_replace(true);
    assert_eq!(first.await.unwrap().text, "8000");
    assert_eq!(send(body).await.text, "8000");
}

/// Holds the body's rejection until the test signals it to continue.
async fn hold_rejection(
    State(proceed): State<watch::Sender<bool>>,
    body: Result<JsonBody<Value>, ApiError>,
) -> Result<(), ApiError> {
    proceed.subscribe().wait_for(|goes_on| *goes_on).await.unwrap();
    body.map(drop)
}

#[tokio::test]
async fn rejected_body_holds_no_memory() {
    let mut setup = ListenerSetup::new().await;
    setup.limits.body_bytes_max = 1 << 20;
    setup.limits.bytes_in_flight_max = 0;
    let proceed = watch::Sender::new(false);
    let holding = Router::new().route("/hold", post(hold_rejection)).with_state(proceed.clone());
    let listener = setup.serve(routes().merge(holding)).await;
    // As objects, these 60 KB would take 42 MB.
    let refused = listener.send(listener.request(Method::POST, "/hold").body("{".repeat(60_000)));
    let other = async {
        while proceed.receiver_count() == 0 {
            tokio::task::yield_now().await;
        }
        let answer = listener.send(listener.request(Method::POST, "/raw").body("x".repeat(60_000))).await;
        proceed.send_replace(true);
        answer
    };
    let (refused, other) =
        tokio::time::timeout(RESPONSE_TIMEOUT, async { tokio::join!(refused, other) }).await.unwrap();
    assert_eq!((refused.error(), other.text.as_str()), ((413, "PAYLOAD_TOO_LARGE".to_owned()), "60000"));
}

//! Access control tests: the bootstrap key works in every header format, API keys and tokens are limited to
//! their scopes, and only documented public paths respond without a credential.
//!
//! The list of paths comes from the node's own OpenAPI document, so new paths are covered automatically.

use std::sync::Arc;

use bowline_http::{TokenClaims, sign_token};
use bowline_types::{AgentId, Secret, StoreId, TenantId};
use serde_json::{Value, json};

use crate::author::{INGEST_PATH, TestEventAuthor, TestIngestResponse};
use crate::casper::{listener_api, recorded_node};
use crate::client::{TestApiClient, TestHttpResponse};
use crate::node::ADMIN_KEY;
use crate::site::TestEnvironment;

/// Paths that respond without a credential. Those in [`LOCAL_ONLY_PATHS`] do so only for local callers.
const PUBLIC_PATHS: [&str; 8] = [
    "/health",
    "/api/v1/health",
    "/ready",
    "/sso",
    "/status",
    "/metrics",
    "/health/counters",
    "/api/v1/sequencer/keys",
];

/// The metrics endpoints, which are open to local callers and to administrators.
const LOCAL_ONLY_PATHS: [&str; 2] = ["/metrics", "/health/counters"];

/// The paths of the indexer's status listener, which is public by design. It is read-only and reports only
/// statistics.
const INDEXER_PUBLIC_PATHS: [&str; 3] = ["/health", "/ready", "/status"];

const JWT_SECRET: &str = "a secret of at least thirty-two bytes";

/// Asserts that the response is an authentication error, which has its own body format.
fn assert_auth_error(answer: &TestHttpResponse, status: u16, code: &str) {
    assert_eq!((answer.status, &answer.body()["code"]), (status, &json!(code)), "{}", answer.text);
    assert!(answer.body()["error"].is_string(), "{}", answer.text);
    assert_eq!(answer.headers.contains_key("www-authenticate"), status == 401);
}

pub(crate) async fn non_public_paths_reject_unauthenticated_requests(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let anonymous = node.api().without_key();
    let description = anonymous.get("/openapi.json").await.json();
    let mut walked = 0;
    for (path, methods) in description["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let concrete_path = path.replace("{sequence_number}", "1").replace(['{', '}'], "");
            let answer = anonymous.request(&method.to_uppercase(), &concrete_path, "{}").await;
            let public = PUBLIC_PATHS.contains(&path.as_str());
            walked += 1;
            // Single sign-on is off by default.
            if path.starts_with("/sso-") {
                answer.assert_error(404, "RESOURCE_NOT_FOUND");
                continue;
            }
            // A webhook sender authenticates with the inbound source's secret instead of a credential.
            if path.starts_with("/api/v1/inbound/") {
                match method.as_str() {
                    "options" => answer.assert_error(400, "INVALID_REQUEST_BODY"),
                    _ => answer.assert_error(401, "INVALID_TOKEN"),
                };
                continue;
            }
            assert_eq!(answer.status == 401, !public, "{method} {path}: {}", answer.text);
            if public {
                assert_eq!(answer.status, 200, "{method} {path}: {}", answer.text);
            } else {
                assert_auth_error(&answer, 401, "missing_auth");
                let wrong = anonymous
                    .with_key("a-wrong-key")
                    .request(&method.to_uppercase(), &concrete_path, "{}")
                    .await;
                assert_auth_error(&wrong, 401, "invalid_api_key");
            }
            let described = operation["security"] == json!([{}]);
            assert_eq!(described, public && !LOCAL_ONLY_PATHS.contains(&path.as_str()), "{method} {path}");
        }
    }
    assert!(walked >= 20, "{walked}");
    for (proxy, path) in [("x-forwarded-for", LOCAL_ONLY_PATHS[0]), ("forwarded", LOCAL_ONLY_PATHS[1])] {
        assert_auth_error(
            &anonymous.with_only_header(proxy, "203.0.113.7").get(path).await,
            401,
            "missing_auth",
        );
    }
}

pub(crate) async fn secondary_listeners_expose_only_public_paths(site: Arc<TestEnvironment>) {
    let spec = site.node_spec("data").env("INDEXER_STATUS_ADDRESS", "127.0.0.1:0").env("LOG_FORMAT", "json");
    let node = spec.start().await;
    let log = node.stderr_log();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let log_entries: Vec<Value> = lines
        .filter(|line| line.to_string().contains("The indexer's status listener is listening"))
        .collect();
    let [line] = &log_entries[..] else { panic!("{log_entries:?}") };
    let address = line["address"].as_str().or(line["fields"]["address"].as_str()).unwrap();
    let listener_api = TestApiClient::new(&format!("http://{address}"));
    let document = serde_json::from_str(include_str!("../../../indexer/openapi-status.json")).unwrap();
    let described = bowline_http::openapi::operations(&document);
    for operation in &described {
        let answer = listener_api.request(&operation.method, &operation.path, "").await;
        let public = INDEXER_PUBLIC_PATHS.contains(&operation.path.as_str());
        assert_eq!(answer.status, if public { 200 } else { 401 }, "{operation:?}: {}", answer.text);
        assert_eq!(operation.is_public, public, "{operation:?}");
    }
    assert_eq!(described.len(), INDEXER_PUBLIC_PATHS.len(), "{described:?}");
    // Nothing else is served there, including the main listener's paths and other methods.
    for (method, path, status) in
        [("GET", "/metrics", 404), ("GET", "/openapi.json", 404), ("POST", "/status", 405)]
    {
        assert_eq!(listener_api.request(method, path, "").await.status, status, "{method} {path}");
    }
}

/// The sidecar's listeners are also public by design. Each serves only its own paths, and only the network's
/// metrics are exposed.
pub(crate) async fn sidecar_listeners_expose_only_network_data(site: Arc<TestEnvironment>) {
    let network = recorded_node().await;
    let settings = format!(
        "casper:\n  network: casper-net-1\n  rest_address: 127.0.0.1:0\n  sse_address: 127.0.0.1:0\n  \
         admin_address: 127.0.0.1:0\n  rpc_address: 127.0.0.1:0\n  speculative_address: 127.0.0.1:0\n  nodes:\n{}",
        network.config_entry()
    );
    let node = site.node_spec("data").config(&settings).start().await;
    let paths_of_node = ["/api/v1/ves/streams", "/health/detailed", "/openapi.json"];
    for (name, elsewhere) in [
        ("casper rest", 400),
        ("casper events", 404),
        ("casper admin", 404),
        ("casper rpc", 404),
        ("casper speculative rpc", 404),
    ] {
        let listener_api = listener_api(&node, name).await;
        for path in paths_of_node {
            assert_eq!((name, path, listener_api.get(path).await.status), (name, path, elsewhere));
        }
        let metrics = listener_api.get("/metrics").await;
        assert_eq!(metrics.status == 200, name == "casper admin", "{name}: {}", metrics.text);
        let lines = metrics.text.lines().filter(|line| metrics.status == 200 && line.starts_with("bowline_"));
        let other_metrics: Vec<&str> = lines.filter(|line| !line.starts_with("bowline_casper_")).collect();
        assert!(other_metrics.is_empty(), "{other_metrics:?}");
    }
}

pub(crate) async fn bootstrap_key_works_in_every_header_format(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").without_env("BOOTSTRAP_ADMIN_API_KEY").start().await;
    let generated_key = std::fs::read_to_string(node.data().join("admin.key")).unwrap();
    let given = site.node_spec("given").start().await;
    for (node, key) in [(&node, generated_key.trim()), (&given, ADMIN_KEY)] {
        let api = node.api().without_key();
        let spellings = [
            ("x-api-key", key.to_owned()),
            ("authorization", key.to_owned()),
            ("authorization", format!("ApiKey {key}")),
            ("authorization", format!("Bearer {key}")),
            ("authorization", format!("bearer  {key} ")),
        ];
        for (name, value) in spellings {
            assert_eq!(
                api.with_only_header(name, &value).get("/api/v1/ves/streams").await.json()["count"],
                0,
                "{name}: {value}"
            );
        }
        for (name, value) in [("x-api-key", format!("{key}x")), ("authorization", format!("Basic {key}"))] {
            assert_auth_error(
                &api.with_only_header(name, &value).get("/api/v1/ves/streams").await,
                401,
                "invalid_api_key",
            );
        }
    }
    assert!(!given.data().join("admin.key").exists(), "a key that is given is not written down");
}

async fn create_api_key(api: &TestApiClient, agent_id: AgentId, request: Value) -> TestHttpResponse {
    api.post(&format!("/api/v1/agents/{agent_id}/api-keys"), request.to_string()).await
}

pub(crate) async fn api_keys_stay_within_their_scope(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    author.append_events(&api, 1).await;
    let tenant = author.stream.tenant_id;
    let store = author.stream.store_id;
    let create_key = async |request: Value| {
        let answer = create_api_key(&api, author.agent_id, request).await.json();
        assert!(answer["apiKey"].as_str().unwrap().starts_with("ss_"));
        api.with_key(answer["apiKey"].as_str().unwrap())
    };
    let insufficient = "insufficient_permissions";
    let body = author.ingest_body(&author.events(1));

    let reader = create_key(json!({"tenantId": tenant, "readOnly": true})).await;
    assert_eq!(author.head(&reader).await["head_sequence"], 1);
    assert_auth_error(&reader.post(INGEST_PATH, body.clone()).await, 403, insufficient);
    assert_auth_error(&author.commit(&reader, None, None).await, 403, insufficient);
    assert_auth_error(&author.register(&reader).await, 403, insufficient);

    let writer = create_key(json!({"tenantId": tenant, "storeIds": [store]})).await;
    assert_eq!(TestIngestResponse::from_response(&writer.post(INGEST_PATH, body).await).events_accepted, 1);
    let elsewhere = author.in_other_store();
    assert_auth_error(
        &writer.post(INGEST_PATH, elsewhere.ingest_body(&elsewhere.events(1))).await,
        403,
        "store_access_denied",
    );
    // An agent's signing key is valid in all stores, so an administrator of a single store cannot manage
    // signing keys.
    let of_store = create_key(json!({"tenantId": tenant, "storeIds": [store], "admin": true})).await;
    assert_auth_error(&author.register(&of_store).await, 403, "store_access_denied");
    let revoke = json!({ "tenantId": tenant }).to_string();
    let key = format!("/api/v1/agents/{}/keys/1", author.agent_id);
    assert_auth_error(
        &of_store.post(&format!("{key}/revoke"), revoke.clone()).await,
        403,
        "store_access_denied",
    );
    assert_auth_error(&of_store.request("PATCH", &key, revoke).await, 403, "store_access_denied");
    let rotation = json!({"tenantId": tenant, "agentId": author.agent_id, "publicKey": author.key.public()});
    let rotated = of_store.post("/api/v1/agents/keys/rotate", rotation.to_string()).await;
    assert_auth_error(&rotated, 403, "store_access_denied");
    for path in ["head", "events", "stream", "export", "commitments", "proofs/1"] {
        assert_auth_error(&writer.get(&elsewhere.path(path, "")).await, 403, "store_access_denied");
    }
    let stranger = TestEventAuthor::registered(&api).await;
    stranger.append_events(&api, 1).await;
    let batch = stranger.commit(&api, None, None).await.json();
    assert_auth_error(&writer.get(&stranger.path("events", "")).await, 403, insufficient);
    let hidden =
        writer.get(&format!("/api/v1/ves/commitments/{}", batch["batch_id"].as_str().unwrap())).await;
    hidden.assert_error(404, "BATCH_NOT_FOUND");
    let streams = writer.get("/api/v1/ves/streams").await.json();
    assert_eq!((&streams["count"], &streams["data"][0]["store_id"]), (&json!(1), &json!(store)));
    // The API key is bound to its agent, even if another agent has a registered signing key.
    let other = TestEventAuthor::for_stream(author.stream);
    other.register(&api).await.json();
    assert_auth_error(
        &writer.post(INGEST_PATH, other.ingest_body(&other.events(1))).await,
        403,
        insufficient,
    );

    let admin = create_key(json!({"tenantId": tenant, "admin": true})).await;
    other.register(&admin).await.json();
    assert_auth_error(&stranger.register(&admin).await, 403, insufficient);
    assert_auth_error(
        &create_api_key(&admin, author.agent_id, json!({"tenantId": TenantId::random()})).await,
        403,
        insufficient,
    );
    assert_auth_error(
        &create_api_key(&writer, author.agent_id, json!({"tenantId": tenant})).await,
        403,
        insufficient,
    );
    let nobodys = create_api_key(&api, author.agent_id, json!({})).await;
    assert_eq!((nobodys.status, nobodys.header("x-error-code")), (400, "INVALID_FIELD_VALUE"));
}

pub(crate) async fn jwt_claims_are_validated_and_enforced(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").env("JWT_SECRET", JWT_SECRET).start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    let now = i64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap();
    let claims = TokenClaims {
        sub: author.stream.tenant_id.to_string(),
        iss: "stateset-sequencer".to_owned(),
        aud: "stateset-api".to_owned(),
        exp: now + 600,
        nbf: Some(now - 600),
        iat: Some(now - 600),
        jti: None,
        stores: author.stream.store_id.to_string(),
        agent: None,
        perms: "read,write".to_owned(),
    };
    let bearing = |secret: &str, claims: &TokenClaims| {
        let token = sign_token(&Secret::new(secret), claims).unwrap();
        api.with_only_header("authorization", &format!("Bearer {token}"))
    };
    let with = |claims: TokenClaims| bearing(JWT_SECRET, &claims);
    let right = with(claims.clone());
    assert_eq!(author.ingest(&right, &author.events(2)).await.events_accepted, 2);
    assert_eq!(author.read(&right, 10).await.len(), 2);
    assert_auth_error(
        &right.get(&author.in_other_store().path("head", "")).await,
        403,
        "store_access_denied",
    );
    assert_auth_error(&author.register(&right).await, 403, "insufficient_permissions");

    let get_head = async |api: TestApiClient| api.get(&author.path("head", "")).await;
    assert_auth_error(
        &get_head(with(TokenClaims { exp: now - 1, ..claims.clone() })).await,
        401,
        "token_expired",
    );
    let invalid = [
        bearing("another secret of thirty-two bytes!!", &claims),
        with(TokenClaims { aud: "somebody".to_owned(), ..claims.clone() }),
        with(TokenClaims { nbf: Some(now + 600), ..claims.clone() }),
        with(TokenClaims { sub: TenantId::NIL.to_string(), ..claims.clone() }),
        with(TokenClaims { perms: "read,root".to_owned(), ..claims.clone() }),
    ];
    for api in invalid {
        assert_auth_error(&get_head(api).await, 401, "invalid_jwt");
    }
    let forbidden = [
        with(TokenClaims { sub: TenantId::random().to_string(), ..claims.clone() }),
        with(TokenClaims { perms: String::new(), ..claims.clone() }),
    ];
    for api in forbidden {
        assert_auth_error(&get_head(api).await, 403, "insufficient_permissions");
    }
    let other_store = with(TokenClaims { stores: StoreId::random().to_string(), ..claims.clone() });
    assert_auth_error(&get_head(other_store).await, 403, "store_access_denied");
    let bound = with(TokenClaims { agent: Some(AgentId::random().to_string()), ..claims.clone() });
    assert_auth_error(
        &bound.post(INGEST_PATH, author.ingest_body(&author.events(1))).await,
        403,
        "insufficient_permissions",
    );

    let without = site.node_spec("without").start().await;
    let token = right.get("/health").await;
    assert_eq!(token.status, 200);
    let header = format!("Bearer {}", sign_token(&Secret::new(JWT_SECRET), &claims).unwrap());
    let answer = without.api().with_only_header("authorization", &header).get("/api/v1/ves/streams").await;
    assert_auth_error(&answer, 401, "invalid_jwt");
}

pub(crate) async fn disabled_authentication_gives_local_callers_full_access(site: Arc<TestEnvironment>) {
    let open = site.node_spec("data").without_env("BOOTSTRAP_ADMIN_API_KEY").env("AUTH_MODE", "disabled");
    let node = open.start().await;
    let anyone = node.api().without_key();
    let author = TestEventAuthor::registered(&anyone).await;
    author.append_events(&anyone, 2).await;
    for api in
        [&anyone, &anyone.with_key("whatever"), &anyone.with_only_header("authorization", "Bearer a.b.c")]
    {
        assert_eq!(author.head(api).await["head_sequence"], 2);
        assert_eq!(author.read(api, 10).await.len(), 2);
        assert_eq!(api.get("/metrics").await.status, 200);
    }
    author.commit(&anyone, None, None).await.json();

    // A page from another site can reach the node through the local browser, but must still be rejected.
    let path = format!("/api/v1/agents/{}/api-keys", author.agent_id);
    let request = json!({"tenantId": author.stream.tenant_id, "admin": true}).to_string();
    for (name, value) in [
        ("origin", "https://evil.example"),
        ("host", "rebound.example"),
        ("content-type", "text/plain"),
        ("sec-fetch-site", "cross-site"),
    ] {
        assert_auth_error(
            &anyone.with_only_header(name, value).post(&path, request.clone()).await,
            403,
            "foreign_page",
        );
    }
    let own = node.address().trim_start_matches("http://").to_owned();
    let own_page = anyone
        .with_only_header("origin", &format!("http://{own}"))
        .with_header("sec-fetch-site", "same-origin");
    own_page.post(&path, request.clone()).await.json();
    // The runbooks use `curl -d`, which sends a form content type.
    anyone
        .with_only_header("content-type", "application/x-www-form-urlencoded")
        .post(&path, request)
        .await
        .json();

    // With authentication disabled, the node refuses to start on a non-loopback address.
    for address in ["0.0.0.0", "::"] {
        let refused = site
            .node_spec("reachable")
            .env("AUTH_MODE", "disabled")
            .env("HOST", address)
            .expect_startup_failure()
            .await;
        let stderr = &refused.assert_exit_code(2).stderr;
        assert!(stderr.contains("api.auth.mode") && stderr.contains(address), "{stderr}");
    }
}

//! Tests authentication and rate limits on the routes of a fake subsystem that has its own state. Each test
//! checks an error's status, code and headers, as a client would.

use axum::Router;
use axum::extract::State;
use axum::routing::{get, post};
use bowline_http::{
    AccessControl, ApiError, ApiKeySecret, AuthMode, ClientAddress, OrganizationPrincipal,
    PerEventRateLimitedPrincipal, Principal, SessionOrLinkRequest,
};
use bowline_store::{ApiKeyRecord, EventLogStore, Permission};
use bowline_types::{TenantId, Timestamp};
use reqwest::Method;
use serde_json::json;

use crate::listener::{ADMIN_KEY, ListenerSetup, TestListener, TestResponse};

/// Route state that the extractors do not know about.
#[derive(Debug, Clone)]
struct RouteState(&'static str);

async fn who(State(RouteState(word)): State<RouteState>, principal: Principal) -> Result<String, ApiError> {
    principal.require(Permission::Read)?;
    Ok(format!("{word} {}", principal.tenant_id))
}

async fn require_global_admin(principal: Principal) -> Result<&'static str, ApiError> {
    principal.require_global_admin().map(|()| "all")
}

async fn organization(member: OrganizationPrincipal) -> Result<String, ApiError> {
    Ok(member.require_single_organization(Permission::Read)?.to_string())
}

async fn charge_events(payer: PerEventRateLimitedPrincipal, body: String) -> Result<&'static str, ApiError> {
    payer.charge(body.len()).await.map(|()| "paid")
}

fn routes() -> Router {
    Router::new()
        .route("/who", get(who))
        .route("/everything", get(require_global_admin))
        .route("/organization", get(organization))
        .route("/pay", post(charge_events))
        .route("/limits", get(async |access: AccessControl| access.limits().request_secs_max.to_string()))
        .with_state(RouteState("own"))
}

/// Creates a tenant with a read-write API key and an optional rate limit.
async fn create_tenant_key(store: &dyn EventLogStore, rate_limit: Option<u32>) -> (TenantId, String) {
    let tenant_id = TenantId::random();
    let key = ApiKeySecret::generate(tenant_id).unwrap();
    let record = ApiKeyRecord {
        key_hash: key.hash(),
        tenant_id,
        agent_id: None,
        permissions: vec![Permission::Read, Permission::Write],
        store_ids: Vec::new(),
        active: true,
        expires_at: None,
        revoked_at: None,
        rate_limit,
        ancestors: Vec::new(),
        created_at: Timestamp::from_micros(1_700_000_000_000_000),
    };
    store.put_api_key(record).await.unwrap();
    (tenant_id, key.reveal().to_owned())
}

async fn get_with(listener: &TestListener, path: &str, key: &str) -> TestResponse {
    listener.send(listener.request(Method::GET, path).header("x-api-key", key)).await
}

fn assert_rejected(response: &TestResponse, status: u16, expected_code: &str) {
    assert_eq!(
        (response.status.as_u16(), &response.json()["code"]),
        (status, &json!(expected_code)),
        "{response:?}"
    );
}

#[tokio::test]
async fn routes_get_the_credentials_principal_and_reject_invalid_credentials() {
    let setup = ListenerSetup::new().await;
    let (tenant_id, key) = create_tenant_key(setup.store.as_ref(), None).await;
    let listener = setup.serve(routes()).await;
    assert_eq!(get_with(&listener, "/who", &key).await.text, format!("own {tenant_id}"));
    assert_eq!(get_with(&listener, "/organization", &key).await.text, tenant_id.to_string());
    assert_eq!(get_with(&listener, "/everything", ADMIN_KEY).await.text, "all");
    assert_rejected(&get_with(&listener, "/everything", &key).await, 403, "insufficient_permissions");
    assert_rejected(&get_with(&listener, "/who", "ss_unknown").await, 401, "invalid_api_key");
    let anonymous = listener.send(listener.request(Method::GET, "/who")).await;
    assert_rejected(&anonymous, 401, "missing_auth");
    assert_eq!(anonymous.header("www-authenticate"), "ApiKey, Bearer");
    assert_eq!(listener.get("/limits").await.text, "30");
}

#[tokio::test]
async fn route_without_the_middleware_rejects_everyone() {
    let mut setup = ListenerSetup::new().await;
    // This holds even with authentication disabled.
    setup.config.auth.mode = AuthMode::Disabled;
    let listener = setup.serve_with(|_| routes()).await;
    for path in ["/who", "/everything", "/organization", "/limits"] {
        let answer = listener.get(path).await;
        assert_eq!(
            (answer.status.as_u16(), answer.header("x-error-code")),
            (500, "INTERNAL_ERROR"),
            "{path}"
        );
    }
    let paid =
        listener.send(listener.request(Method::POST, "/pay").header("x-api-key", ADMIN_KEY).body("x")).await;
    assert_eq!(paid.status.as_u16(), 500);
}

#[tokio::test]
async fn administrator_address_must_be_on_the_allowlist() {
    let mut setup = ListenerSetup::new().await;
    setup.config.administrators = serde_json::from_value(json!("192.0.2.0/24")).unwrap();
    setup.config.proxies = serde_json::from_value(json!("127.0.0.1")).unwrap();
    let listener = setup.serve(routes()).await;
    for path in ["/everything", "/who", "/organization"] {
        assert_rejected(&listener.get(path).await, 403, "ADMIN_IP_DENIED");
    }
    let request = listener.request(Method::GET, "/everything").header("x-api-key", ADMIN_KEY);
    let forwarded = listener.send(request.header("x-forwarded-for", "192.0.2.7")).await;
    assert_eq!(forwarded.text, "all");
}

#[tokio::test]
async fn rate_limit_counts_events_and_sets_retry_after() {
    let mut setup = ListenerSetup::new().await;
    setup.config.rate_limits.per_minute = 10;
    let (_, narrow) = create_tenant_key(setup.store.as_ref(), Some(2)).await;
    let (_, wide) = create_tenant_key(setup.store.as_ref(), None).await;
    let listener = setup.serve(routes()).await;
    for remaining in ["1", "0"] {
        let answer = get_with(&listener, "/who", &narrow).await;
        assert_eq!((answer.status.as_u16(), answer.header("x-ratelimit-remaining")), (200, remaining));
        assert_eq!(answer.header("x-ratelimit-limit"), "2");
    }
    let later = get_with(&listener, "/who", &narrow).await;
    assert_rejected(&later, 429, "rate_limited");
    let seconds: u64 = later.header("retry-after").parse().unwrap();
    assert!((1..=61).contains(&seconds), "{seconds}");
    let pay = |events: usize| {
        let request = listener.request(Method::POST, "/pay").header("x-api-key", &wide);
        let listener = &listener;
        async move { listener.send(request.body("x".repeat(events))).await }
    };
    assert_eq!(pay(11).await.error(), (413, "BATCH_TOO_LARGE".to_owned()));
    assert_eq!(pay(8).await.text, "paid");
    assert_eq!(pay(3).await.error(), (429, "RATE_LIMIT_EXCEEDED".to_owned()));
    assert_eq!(pay(2).await.header("x-ratelimit-remaining"), "0");
    // The administrator key is not rate-limited.
    assert_eq!(listener.get("/who").await.header("x-ratelimit-limit"), "");
}

#[tokio::test]
async fn guest_requests_count_against_the_tenant_rate_limit() {
    let mut setup = ListenerSetup::new().await;
    setup.config.rate_limits.per_minute = 2;
    let tenant_id = TenantId::random();
    let handler =
        move |request: SessionOrLinkRequest| async move { request.admit(tenant_id).await.map(|()| "in") };
    let listener = setup.serve(Router::new().route("/link", get(handler))).await;
    let send_request = || listener.send(listener.request(Method::GET, "/link"));
    assert_eq!((send_request().await.text, send_request().await.text), ("in".to_owned(), "in".to_owned()));
    assert_eq!(send_request().await.error(), (429, "RATE_LIMIT_EXCEEDED".to_owned()));
}

#[tokio::test]
async fn client_address_is_forwarded_only_by_trusted_proxies() {
    let routes = || Router::new().route("/from", get(async |from: ClientAddress| from.0.to_string()));
    for (proxies, seen) in [("", "127.0.0.1"), ("127.0.0.1", "192.0.2.9")] {
        let mut setup = ListenerSetup::new().await;
        setup.config.proxies = serde_json::from_value(json!(proxies)).unwrap();
        let listener = setup.serve(routes()).await;
        let request = listener.request(Method::GET, "/from").header("x-forwarded-for", "192.0.2.9");
        assert_eq!(listener.send(request).await.text, seen);
    }
}

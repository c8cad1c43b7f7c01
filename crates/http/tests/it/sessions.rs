//! Tests browser sessions. A cookie with its CSRF token has the permissions of the underlying credential. The
//! session ends with that credential, on timeout or on sign-out.

use std::sync::Arc;

use axum::Router;
use axum::http::HeaderMap;
use axum::routing::{get, post};
use bowline_http::{
    AccessControl, ApiError, BrowserSessionCookie, NewBrowserSession, Principal, TokenClaims, sign_token,
};
use bowline_store::{BrowserSessionRecord, DescendantKeyPolicy, EventLogStore, SessionLimits};
use bowline_types::{Secret, TenantId, Timestamp};
use bowline_ves::Hash;
use reqwest::{Method, RequestBuilder};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::listener::{ADMIN_KEY, ListenerSetup, TestListener, TestResponse};

const JWT_SECRET: &str = "a secret of at least thirty-two bytes";

async fn who(principal: Principal) -> String {
    principal.tenant_id.to_string()
}

/// Starts a session and returns its `Set-Cookie` value as the body.
async fn begin(access: AccessControl, _: Principal, headers: HeaderMap) -> Result<String, ApiError> {
    let begun = access.begin_session(&headers).await?;
    Ok(begun.unwrap().cookie().set_cookie_header(&headers, NewBrowserSession::LIFETIME))
}

async fn end(access: AccessControl, headers: HeaderMap) -> Result<(), ApiError> {
    access.end_session(&headers).await
}

fn routes() -> Router {
    Router::new().route("/who", get(who)).route("/session", post(begin).delete(end))
}

/// Builds a request as the console would, with the cookie and the CSRF token derived from it.
fn browser_request(listener: &TestListener, method: Method, path: &str, cookie: &str) -> RequestBuilder {
    let cookie = BrowserSessionCookie::new(cookie);
    let kept = format!("bowline_{}={}", cookie.csrf_token(), cookie.value());
    listener.request(method, path).header("cookie", kept).header("x-csrf-token", cookie.csrf_token())
}

async fn sign_in(listener: &TestListener, key: &str) -> String {
    let request = listener.request(Method::POST, "/session").header("authorization", format!("Bearer {key}"));
    let kept = listener.send(request).await;
    assert_eq!(kept.status.as_u16(), 200, "{kept:?}");
    kept.text.split([';', '=']).nth(1).unwrap().to_owned()
}

async fn who_is(listener: &TestListener, cookie: &str) -> TestResponse {
    listener.send(browser_request(listener, Method::GET, "/who", cookie)).await
}

fn assert_rejected(response: &TestResponse, status: u16, expected_code: &str) {
    assert_eq!(
        (response.status.as_u16(), &response.json()["code"]),
        (status, &json!(expected_code)),
        "{response:?}"
    );
}

#[tokio::test]
async fn session_inherits_key_permissions_and_ends_with_it() {
    let setup = ListenerSetup::new().await;
    let key = setup.create_read_only_key().await;
    let store = Arc::clone(&setup.store);
    let listener = setup.serve(routes()).await;
    let cookie = sign_in(&listener, key.reveal()).await;
    assert!(!cookie.contains(key.reveal()));
    let tenant_id = store.api_key(key.hash()).await.unwrap().unwrap().tenant_id;
    assert_eq!(who_is(&listener, &cookie).await.text, tenant_id.to_string());

    // Simulate a cross-site request, to which the browser adds the cookie but no token.
    let kept = format!("bowline_{}={cookie}", BrowserSessionCookie::new(&cookie).csrf_token());
    let cross_site = listener.send(listener.request(Method::GET, "/who").header("cookie", kept)).await;
    assert_rejected(&cross_site, 401, "missing_auth");
    assert_rejected(&who_is(&listener, "of-nobody").await, 401, "session_ended");
    let again = listener.send(browser_request(&listener, Method::POST, "/session", &cookie)).await;
    assert_eq!(again.error(), (400, "MISSING_REQUIRED_FIELD".to_owned()));

    store.revoke_api_key(key.hash(), DescendantKeyPolicy::Revoke, Timestamp::from_micros(0)).await.unwrap();
    assert_rejected(&who_is(&listener, &cookie).await, 401, "invalid_api_key");
}

#[tokio::test]
async fn session_can_be_backed_by_a_token() {
    let mut setup = ListenerSetup::new().await;
    setup.config.auth.jwt_secret = Some(Secret::new(JWT_SECRET));
    let listener = setup.serve(routes()).await;
    let tenant_id = TenantId::random().to_string();
    let token = |exp| {
        let claims = TokenClaims {
            sub: tenant_id.clone(),
            iss: "stateset-sequencer".to_owned(),
            aud: "stateset-api".to_owned(),
            exp,
            nbf: None,
            iat: None,
            jti: None,
            stores: String::new(),
            agent: None,
            perms: "read".to_owned(),
        };
        sign_token(&Secret::new(JWT_SECRET), &claims).unwrap()
    };
    let cookie = sign_in(&listener, &token(i64::from(u32::MAX))).await;
    assert_eq!(who_is(&listener, &cookie).await.text, tenant_id);
    let (secret, _) = cookie.split_once('.').unwrap();
    let exchanged = format!("{secret}.{}", token(i64::from(u32::MAX) + 1));
    assert_rejected(&who_is(&listener, &exchanged).await, 401, "session_ended");
}

#[tokio::test]
async fn session_ends_on_sign_out_or_timeout() {
    let setup = ListenerSetup::new().await;
    let store = Arc::clone(&setup.store);
    let credential_hash = setup.create_read_only_key().await.hash();
    let listener = setup.serve(routes()).await;
    let cookie = sign_in(&listener, ADMIN_KEY).await;
    assert_eq!(who_is(&listener, &cookie).await.text, TenantId::NIL.to_string());
    let ended = listener.send(browser_request(&listener, Method::DELETE, "/session", &cookie)).await;
    assert_eq!(ended.status.as_u16(), 200);
    assert_rejected(&who_is(&listener, &cookie).await, 401, "session_ended");

    let now = i64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_micros()).unwrap();
    let ago = |minutes: i64| Timestamp::from_micros(now - minutes * 60_000_000);
    for (value, begun, used, is_open) in
        [("fresh", 700, 50, true), ("unused", 70, 62, false), ("old", 721, 0, false)]
    {
        insert_session(store.as_ref(), value, credential_hash, ago(begun), ago(used)).await;
        assert_eq!(
            who_is(&listener, value).await.status.as_u16(),
            if is_open { 200 } else { 401 },
            "{value}"
        );
    }
    // Using the session records the time, which keeps it open for another hour.
    let used = store.browser_session(hash_of("fresh")).await.unwrap().unwrap().last_used_at;
    assert!(used.micros() >= now, "{used}");
}

fn hash_of(cookie: &str) -> Hash {
    Hash::new(Sha256::digest(cookie.as_bytes()).into())
}

async fn insert_session(
    store: &dyn EventLogStore,
    cookie: &str,
    credential_hash: Hash,
    begun_at: Timestamp,
    used_at: Timestamp,
) {
    let session = BrowserSessionRecord {
        cookie_hash: hash_of(cookie),
        credential_hash,
        started_at: begun_at,
        last_used_at: used_at,
    };
    let limits = SessionLimits { idle_cutoff: Timestamp::from_micros(0), sessions_max: 10 };
    store.create_browser_session(session, limits).await.unwrap();
}

#[tokio::test]
async fn sessions_are_capped_and_obey_the_address_allowlist() {
    let mut setup = ListenerSetup::new().await;
    setup.config.administrators = serde_json::from_value(json!("192.0.2.0/24")).unwrap();
    setup.config.proxies = serde_json::from_value(json!("127.0.0.1")).unwrap();
    let key = setup.create_read_only_key().await;
    let listener = setup.serve(routes()).await;
    let first = sign_in(&listener, key.reveal()).await;
    for _ in 0..19 {
        sign_in(&listener, key.reveal()).await;
    }
    assert_eq!(who_is(&listener, &first).await.status.as_u16(), 200);
    sign_in(&listener, key.reveal()).await;
    assert_rejected(&who_is(&listener, &first).await, 401, "session_ended");

    let from =
        |request: RequestBuilder, address: &str| listener.send(request.header("x-forwarded-for", address));
    let begin = listener.request(Method::POST, "/session").header("x-api-key", ADMIN_KEY);
    let kept = from(begin, "192.0.2.7").await.text;
    let cookie = kept.split([';', '=']).nth(1).unwrap();
    let build_request = || browser_request(&listener, Method::GET, "/who", cookie);
    assert_eq!(from(build_request(), "192.0.2.7").await.status.as_u16(), 200);
    assert_rejected(&from(build_request(), "198.51.100.7").await, 403, "ADMIN_IP_DENIED");
}

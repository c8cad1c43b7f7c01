//! End-to-end test of a purchase with three approvers. One of them is away, a deadline passes, the node is
//! killed, and the proof is verified offline.
//!
//! libfaketime lets the test control the node's clock, so days can pass instantly.

use std::sync::Arc;

use bowline_approvals::STORE_ID;
use bowline_types::{StreamId, TenantId, Timestamp};
use bowline_ves::Draft;
use serde_json::{Value, json};

use crate::author::{TestEventAuthor, sequencer_keys};
use crate::casper::listener_api;
use crate::client::TestApiClient;
use crate::commands::CliUser;
use crate::node::{ADMIN_KEY, Node};
use crate::site::{TestEnvironment, from_xtask, until};

pub(crate) const SETTINGS: &str = "approvals:\n  address: 127.0.0.1:0\n";
pub(crate) const PASSWORD: &str = "correct horse battery";
const DAY_SECS: i64 = 86_400;

/// A name that would be interpreted as a formula in a spreadsheet and as an element in HTML.
const HOSTILE_NAME: &str = "=1+1<script>alert(1)</script>";

/// An organization on a node's approvals listener.
pub(crate) struct ApprovalsTestOrganization {
    pub(crate) listener_api: TestApiClient,
    pub(crate) organization: TenantId,
}

impl ApprovalsTestOrganization {
    pub(crate) async fn new(node: &Node, organization: TenantId) -> Self {
        Self { listener_api: listener_api(node, "approvals").await, organization }
    }

    /// Returns a client for the node's administrator, who authenticates with an API key.
    pub(crate) fn admin_api(&self) -> TestApiClient {
        self.listener_api.with_key(ADMIN_KEY).with_header("x-organization-id", &self.organization.to_string())
    }

    pub(crate) async fn add_user(&self, login: &str, name: &str, roles: &[&str]) -> Value {
        let person = json!({ "login": login, "name": name, "roles": roles, "password": PASSWORD });
        let created = self.admin_api().post("/api/v1/users", person.to_string()).await;
        assert_eq!(created.status, 201, "{}", created.text);
        created.body()["data"]["id"].clone()
    }

    pub(crate) async fn sign_in_token(&self, login: &str) -> String {
        let given = json!({ "organizationId": self.organization, "login": login, "password": PASSWORD });
        let answer = self.listener_api.post("/api/v1/auth/login", given.to_string()).await.json();
        answer["data"]["token"].as_str().unwrap().to_owned()
    }

    pub(crate) async fn user_api(&self, login: &str) -> TestApiClient {
        self.listener_api
            .with_only_header("authorization", &format!("Bearer {}", self.sign_in_token(login).await))
    }
}

/// Performs a transition and returns the response's status and body.
pub(crate) async fn decide(who: &TestApiClient, id: &str, to_state: u8) -> (u16, Value) {
    let path = format!("/api/v1/workflow-instances/{id}/transition");
    let answer = who.post(&path, json!({ "toState": to_state }).to_string()).await;
    (answer.status, answer.body())
}

/// Returns a purchase workflow that requires `quorum` approvals.
pub(crate) fn purchase_workflow(quorum: u32) -> Value {
    json!({
        "name": "Purchase",
        "states": [
            {"id": 0, "name": "Draft", "isInitial": true},
            {"id": 1, "name": "Pending"},
            {"id": 10, "name": "Approved", "isTerminal": true},
            {"id": 11, "name": "Rejected", "isTerminal": true, "outcome": "rejected"},
        ],
        "transitions": [
            {"fromState": 0, "toState": 1, "name": "Submit", "requiredRoles": ["REQUESTER"]},
            {"fromState": 1, "toState": 10, "name": "Approve", "requiredRoles": ["APPROVER"], "quorum": quorum},
            {"fromState": 1, "toState": 11, "name": "Reject", "requiredRoles": ["APPROVER"]},
        ],
    })
}

pub(crate) async fn a_purchase_is_approved_and_proven(site: Arc<TestEnvironment>) {
    let clock = site.write("clock", "+0");
    let spec = site
        .node_spec("data")
        .env("LD_PRELOAD", &from_xtask("BOWLINE_TEST_FAKETIME"))
        .env("FAKETIME_TIMESTAMP_FILE", clock.to_str().unwrap())
        .env("FAKETIME_NO_CACHE", "1")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
        .config(SETTINGS);
    let mut node = spec.start().await;
    let org = ApprovalsTestOrganization::new(&node, TenantId::random()).await;
    org.add_user("ann", HOSTILE_NAME, &["REQUESTER"]).await;
    for name in ["bob", "cat", "dan"] {
        org.add_user(name, name, &["APPROVER"]).await;
    }
    let eve = org.add_user("eve", "eve", &[]).await;
    let published = org.admin_api().post("/api/v1/workflows", purchase_workflow(3).to_string()).await;
    assert_eq!(published.status, 201, "{}", published.text);

    let ann = org.user_api("ann").await;
    let request =
        json!({ "templateId": published.body()["data"]["id"], "title": "A printer", "data": {"amount": 7} });
    // Use the path from the legacy backend's runbook.
    let started = ann.post("/api/workflow-instances", request.to_string()).await;
    assert_eq!(
        (started.status, started.header("x-content-type-options")),
        (201, "nosniff"),
        "{}",
        started.text
    );
    assert!(started.header("content-type").starts_with("application/json"));
    let id = started.body()["data"]["id"].as_str().unwrap().to_owned();
    assert_eq!(decide(&ann, &id, 1).await.0, 200);
    let (status, refused) = decide(&ann, &id, 10).await;
    assert_eq!(
        (status, &refused["success"], &refused["error"]["code"]),
        (403, &json!(false), &json!("FORBIDDEN"))
    );

    site.write("clock", format!("{:+}", 8 * DAY_SECS));
    let status_of = async |org: &ApprovalsTestOrganization| {
        let path = format!("/api/v1/workflow-instances/{id}");
        org.admin_api().get(&path).await.json()["data"]["status"].clone()
    };
    until(async || status_of(&org).await == "ESCALATED").await;

    // Bob is away and delegates to Eve.
    let bob = org.user_api("bob").await;
    let now: Timestamp =
        org.listener_api.get("/health").await.json()["timestamp"].as_str().unwrap().parse().unwrap();
    let back = Timestamp::from_micros(now.micros() + DAY_SECS * 1_000_000);
    let delegation = json!({ "userId": eve, "until": back }).to_string();
    assert_eq!(bob.request("PUT", "/api/v1/users/me/delegate", delegation).await.status, 200);
    let eve = org.user_api("eve").await;
    until(async || !eve.get("/api/v1/workflow-instances/my-assigned").await.json()["data"][0].is_null())
        .await;
    assert_eq!(decide(&eve, &id, 10).await.0, 200);
    assert_eq!(decide(&bob, &id, 10).await.0, 409, "bob was stood in for");

    // Kill the node between an event and its follow-up processing.
    let cat = org.user_api("cat").await;
    assert_eq!(decide(&cat, &id, 10).await.0, 200);
    node.kill();
    site.expire_leases().await;
    let mut node = node.restart().await;
    let org = ApprovalsTestOrganization::new(&node, org.organization).await;
    let cat = org.user_api("cat").await;
    assert_eq!(decide(&cat, &id, 10).await.0, 409, "cat is counted");
    let token = org.sign_in_token("dan").await;
    let dan = CliUser::with_key(&site, &node, &token);
    let approvals = format!("approvals --approvals-url {}", org.listener_api.address());
    until(async || dan.run_json(&format!("{approvals} inbox")).await.to_string().contains(&id)).await;
    let approved = dan.run_json(&format!("{approvals} approve {id} --comment fine")).await;
    assert_eq!(approved["data"]["status"], "APPROVED", "{approved}");

    until(async || audit_trail(&org).await.iter().any(|line| line["eventType"] == "approval.approved")).await;
    assert_approval_history_is_provable(&site, &node, &dan, &approvals, &id).await;
    assert_audit_trail_complete_and_escaped(&org).await;
    assert_clients_cannot_write_approvals_stream(&node, &org).await;
    let lines = audit_trail(&org).await.len();
    node.kill();
    site.assert_store_verifies("data", lines).await;
}

async fn assert_approval_history_is_provable(
    site: &TestEnvironment,
    node: &Node,
    dan: &CliUser,
    approvals: &str,
    id: &str,
) {
    dan.run(&format!("{approvals} proof {id} --out approval.json")).await.assert_exit_code(0);
    let keys = sequencer_keys(&node.api()).await;
    let key = keys.values().next().unwrap();
    let verify = format!("verify approval approval.json --sequencer-key {key}");
    let proven = dan.run_json(&verify).await;
    let steps = proven["steps"].as_array().unwrap();
    // The steps are the start, the submission, the escalation and three votes.
    assert_eq!((&proven["status"], steps.len()), (&json!("APPROVED"), 6), "{proven}");
    assert_eq!((&steps[3]["actor"], &steps[3]["on_behalf_of"]), (&json!("eve"), &json!("bob")));
    dan.run(&verify).await.assert_exit_code(0);

    let text = std::fs::read_to_string(site.path("approval.json")).unwrap();
    site.write("changed.json", text.replace("A printer", "A car"));
    let changed = dan.run(&verify.replace("approval.json", "changed.json")).await;
    assert!(changed.assert_exit_code(1).stderr.contains("event 1 of the proof"), "{changed:?}");
    site.write("offer.txt", "of another approval");
    dan.run(&format!("{verify} --document offer.txt")).await.assert_exit_code(1);
}

/// Returns the organization's audit trail so far.
async fn audit_trail(org: &ApprovalsTestOrganization) -> Vec<Value> {
    let trail = org.admin_api().get("/api/v1/audit?limit=100").await.json();
    trail["data"].as_array().unwrap().clone()
}

/// Checks that the audit trail has every step, sign-in and grant, and that its CSV export escapes formulas.
async fn assert_audit_trail_complete_and_escaped(org: &ApprovalsTestOrganization) {
    let lines = audit_trail(org).await;
    let of = |kind: &str| lines.iter().filter(|line| line["entityType"] == kind).count();
    assert_eq!((of("approval"), of("workflow")), (6, 1), "{lines:?}");
    let signed_in = lines.iter().filter(|line| line["told"] == "signed in").count();
    for expected_entry in
        ["added eve with no role", "added dan with the roles APPROVER", "has eve stand in until"]
    {
        assert!(
            lines.iter().any(|line| line["told"].as_str().unwrap().starts_with(expected_entry)),
            "{expected_entry}: {lines:?}"
        );
    }
    let mut feed = org.admin_api().follow("/api/v1/audit/stream?after=1", None).await;
    assert_eq!(feed.next().await.unwrap().event, "connected");
    let second = feed.next().await.unwrap();
    assert_eq!((second.event.as_str(), second.id), ("audit", Some(2)));

    let csv = org.admin_api().get("/api/v1/audit/export").await;
    assert_eq!((csv.status, csv.text.lines().count()), (200, lines.len() + 1), "{}", csv.text);
    assert!(csv.header("content-type").starts_with("text/csv"));
    assert!(csv.text.contains(&format!("\"'{HOSTILE_NAME}\"")), "{}", csv.text);
    let dan = org.user_api("dan").await;
    assert_eq!(dan.get("/api/v1/audit").await.status, 403);
    let after = audit_trail(org).await.iter().filter(|line| line["told"] == "signed in").count();
    assert_eq!(after, signed_in + 1);
}

/// Checks that clients cannot write to the approvals stream with any key.
async fn assert_clients_cannot_write_approvals_stream(node: &Node, org: &ApprovalsTestOrganization) {
    let stream = StreamId::new(org.organization, STORE_ID);
    let forger = TestEventAuthor::for_stream(stream);
    forger.register(&node.api()).await;
    let event = forger.sign(Draft { event_type: "approval.transition".to_owned(), ..forger.draft("{}") });
    let ingested = forger.ingest(&node.api(), &[event]).await;
    assert_eq!(ingested.events_accepted, 0, "{ingested:?}");
}

/// The paths that need no credential: sign-in, health and metrics.
const PUBLIC_PATHS: [&str; 15] = [
    "/api/v1/auth/accept",
    "/api/v1/auth/login",
    "/api/v1/auth/nonce",
    "/api/v1/auth/openid",
    "/api/v1/auth/openid/finish",
    "/api/v1/auth/passkey",
    "/api/v1/auth/passkey/challenge",
    "/api/v1/auth/wallet",
    "/api/v1/health",
    "/api/v1/health/live",
    "/api/v1/health/ready",
    "/health",
    "/live",
    "/metrics",
    "/ready",
];

/// Checks that every non-public path under `base` rejects an unauthenticated request. The paths come from the
/// listener's own OpenAPI document, so new ones are covered automatically.
async fn assert_paths_reject_unauthenticated_requests(
    listener_api: &TestApiClient,
    base: &str,
    description: &Value,
) {
    // Appear to be a remote client, because local programs are allowed to reconnect the chain's event stream.
    let remote_client = listener_api.with_only_header("x-forwarded-for", "203.0.113.7");
    let mut open = Vec::new();
    let mut refused = 0;
    for (path, methods) in description["paths"].as_object().unwrap() {
        if methods.as_object().unwrap().values().any(|operation| operation["security"] == json!([{}])) {
            open.push(path.as_str());
            continue;
        }
        // The admin routes exist only on the approvals listener itself.
        if !base.is_empty() && path.starts_with("/admin/") {
            continue;
        }
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
            let concrete_path = format!("{base}{}", path.replace(['{', '}'], ""));
            let answer = remote_client.request(method, &concrete_path, "{}").await;
            let expected = if methods[method.to_lowercase()].is_null() { 405 } else { 401 };
            assert_eq!(answer.status, expected, "{method} {path}: {}", answer.text);
            if answer.status == 401 {
                assert_eq!(answer.body()["success"], false, "{method} {path}");
            }
        }
        refused += 1;
    }
    assert_eq!((open.as_slice(), refused >= 50), (&PUBLIC_PATHS[..], true), "{refused}");
}

pub(crate) async fn approvals_reject_unauthenticated_and_untrusted_callers(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(SETTINGS).start().await;
    let org = ApprovalsTestOrganization::new(&node, TenantId::random()).await;
    for path in ["/health", "/live", "/ready", "/metrics"] {
        assert_eq!(org.listener_api.get(path).await.status, 200, "{path}");
    }
    let metrics = org.listener_api.get("/metrics").await.text;
    let is_own =
        |line: &str| ["#", "bowline_approvals_", "cewce_"].iter().any(|start| line.starts_with(start));
    assert!(metrics.contains("bowline_approvals_events_total") && metrics.lines().all(is_own), "{metrics}");
    let description = org.listener_api.get("/openapi.json").await.json();
    assert_paths_reject_unauthenticated_requests(&org.listener_api, "", &description).await;
    assert_paths_reject_unauthenticated_requests(&node.api(), "/approvals", &description).await;
    assert_eq!(org.listener_api.get("/api/v1/ves/streams").await.status, 404);

    org.add_user("ann", "Ann", &[]).await;
    let given = json!({ "organizationId": org.organization, "login": "ann", "password": "a wrong password" });
    let mut statuses = Vec::new();
    for _ in 0..11 {
        statuses.push(org.listener_api.post("/api/v1/auth/login", given.to_string()).await.status);
    }
    assert_eq!(
        (statuses[..10].iter().all(|status| *status == 401), statuses[10]),
        (true, 429),
        "{statuses:?}"
    );
    let stranger = ApprovalsTestOrganization {
        listener_api: org.listener_api.clone(),
        organization: TenantId::random(),
    };
    let one =
        format!("/api/v1/users/{}", stranger.add_user("ann", "Ann", &["ADMIN"]).await.as_str().unwrap());
    assert_eq!(org.admin_api().get(&one).await.status, 404, "another organization's");
    let ann = stranger.user_api("ann").await;
    assert_eq!(ann.post("/api/v1/auth/logout", "").await.status, 200);
    assert_eq!(ann.get("/api/v1/auth/me").await.status, 401);
}

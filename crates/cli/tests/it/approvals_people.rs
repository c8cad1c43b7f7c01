//! Tests how users join the approvals listener: by invitation, through a real OpenID provider, and with a
//! signing key that the node does not have.

use std::process::Stdio;
use std::sync::Arc;

use bowline_types::TenantId;
use reqwest::Url;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::approvals::{ApprovalsTestOrganization, PASSWORD, SETTINGS, decide, purchase_workflow};
use crate::client::TestApiClient;
use crate::commands::CliUser;
use crate::node::ADMIN_KEY;
use crate::receiver::TestWebhookReceiver;
use crate::site::{TestEnvironment, from_xtask, until, within_deadline};

/// The secret that signs webhooks.
const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

const REDIRECT_URL: &str = "https://app.example/console";

pub(crate) async fn approver_signs_decision_with_own_key(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(SETTINGS).start().await;
    let org = ApprovalsTestOrganization::new(&node, TenantId::random()).await;
    let key = CliUser::new(&site, &node)
        .run("approvals key bob.json")
        .await
        .assert_exit_code(0)
        .stdout
        .trim()
        .to_owned();
    let bob = json!({ "login": "bob", "name": "Bob", "roles": ["APPROVER"], "publicKey": key });
    let created = org.admin_api().post("/api/v1/users", bob.to_string()).await;
    assert_eq!(
        (created.status, &created.body()["data"]["holdsOwnKey"]),
        (201, &json!(true)),
        "{}",
        created.text
    );
    let invite = format!("/api/v1/users/{}/invite", created.body()["data"]["id"].as_str().unwrap());
    let invited = org.admin_api().post(&invite, "").await.json();
    let accepted = json!({ "invitation": invited["data"]["invitation"], "password": PASSWORD }).to_string();
    assert_eq!(org.listener_api.post("/api/v1/auth/accept", accepted.clone()).await.status, 200);
    assert_eq!(org.listener_api.post("/api/v1/auth/accept", accepted).await.status, 401, "it is used");

    org.add_user("ann", "Ann", &["REQUESTER"]).await;
    let published = org.admin_api().post("/api/v1/workflows", purchase_workflow(1).to_string()).await;
    let ann = org.user_api("ann").await;
    let request = json!({ "templateId": published.body()["data"]["id"], "title": "A printer" });
    let started = ann.post("/api/v1/workflow-instances", request.to_string()).await;
    let id = started.body()["data"]["id"].as_str().unwrap().to_owned();
    assert_eq!(decide(&ann, &id, 1).await.0, 200);

    let bob = CliUser::with_key(&site, &node, &org.sign_in_token("bob").await);
    let approvals = format!("approvals --approvals-url {}", org.listener_api.address());
    let unsigned = bob.run(&format!("{approvals} approve {id}")).await;
    assert!(unsigned.code != Some(0) && unsigned.stderr.contains("SIGNATURE_REQUIRED"), "{unsigned:?}");
    let approved =
        bob.run_json(&format!("{approvals} --signing-key bob.json approve {id} --comment fine")).await;
    assert_eq!(approved["data"]["status"], "APPROVED", "{approved}");
    bob.run(&format!("{approvals} proof {id} --out approval.json")).await.assert_exit_code(0);
    let proven = bob.run_json("verify approval approval.json").await;
    assert_eq!(proven["steps"][2]["key"], json!(format!("0x{key}")), "{proven}");
}

pub(crate) async fn person_creates_request_with_cli(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(SETTINGS).start().await;
    let org = ApprovalsTestOrganization::new(&node, TenantId::random()).await;
    let anyone = CliUser::new(&site, &node);
    let key = anyone.run("approvals key ann.json").await.assert_exit_code(0).stdout.trim().to_owned();
    let ann = json!({ "login": "ann", "name": "Ann", "roles": ["REQUESTER"], "publicKey": key, "password": PASSWORD });
    assert_eq!(org.admin_api().post("/api/v1/users", ann.to_string()).await.status, 201);
    org.add_user("bob", "Bob", &["APPROVER"]).await;
    org.add_user("dan", "Dan", &["SENIOR_APPROVER"]).await;
    let approvals = format!("approvals --approvals-url {}", org.listener_api.address());
    site.write("purchase.json", &anyone.run("workflows example").await.assert_exit_code(0).stdout);
    let operator = CliUser::with_key(&site, &node, ADMIN_KEY);
    let publish = format!(
        "workflows --approvals-url {} --organization {} publish purchase.json",
        org.listener_api.address(),
        org.organization
    );
    let workflow = operator.run_json(&publish).await["data"]["id"].as_str().unwrap().to_owned();

    site.write("offer.txt", "700");
    let ann = CliUser::with_key(&site, &node, &org.sign_in_token("ann").await);
    let own = format!("{approvals} --signing-key ann.json");
    let unknown = ann.run(&format!("{own} request Nothing --title Printer")).await;
    assert!(unknown.assert_exit_code(1).stderr.contains("no workflow has the name Nothing"), "{unknown:?}");
    let request =
        format!("{own} request {workflow} --title Printer --values {{\"amount\":7}} --document offer.txt");
    let requested = ann.run_json(&request).await["data"].clone();
    assert_eq!((&requested["status"], &requested["data"]["amount"]), (&json!("PENDING_APPROVAL"), &json!(7)));
    assert_eq!(requested["documents"]["offer.txt"]["bytes"], 3, "{requested}");
    let id = requested["id"].as_str().unwrap();
    ann.run(&format!("{own} comment {id} soon")).await.assert_exit_code(0);

    let bob = CliUser::with_key(&site, &node, &org.sign_in_token("bob").await);
    let early = bob.run(&format!("{approvals} withdraw {id}")).await;
    assert!(early.code != Some(0) && early.stderr.contains("no pending vote"), "{early:?}");
    assert_eq!(
        bob.run_json(&format!("{approvals} approve {id} --to 10")).await["data"]["status"],
        "APPROVED"
    );
    ann.run(&format!("{own} proof {id} --out approval.json")).await.assert_exit_code(0);
    let steps = ann.run_json("verify approval approval.json").await["steps"].clone();
    let of_ann = steps.as_array().unwrap().iter().filter(|step| step["key"] == json!(format!("0x{key}")));
    assert_eq!(of_ann.count(), 4, "begun, a document, submitted, and a comment: {steps}");
}

/// `oidc-provider` from npm, with a simulated browser that signs in as `ann`. The process is killed on drop.
pub(crate) struct TestOpenIdProvider {
    addresses: ChildStdin,
    lines: Lines<BufReader<ChildStdout>>,
    _process: Child,
}

impl TestOpenIdProvider {
    pub(crate) fn start() -> Self {
        let mut command = Command::new("node");
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/openid_provider.mjs"));
        command.env("MODULES", from_xtask("BOWLINE_TEST_NPM")).env("REDIRECT_URL", REDIRECT_URL);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn().unwrap();
        let addresses = process.stdin.take().unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        Self { addresses, lines, _process: process }
    }

    /// Returns a node configuration for this provider, whose address is the first one that it prints.
    pub(crate) async fn settings(&mut self) -> String {
        let issuer = self.next_url().await;
        format!(
            "{SETTINGS}  openid:\n    issuer: {issuer}\n    client_id: bowline\n    client_secret: k7+Zp/qw=\n    \
             redirect_url: {REDIRECT_URL}\n"
        )
    }

    /// Returns the next URL that the provider prints, skipping its other output.
    pub(crate) async fn next_url(&mut self) -> String {
        loop {
            let line =
                within_deadline(self.lines.next_line()).await.unwrap().expect("the provider has ended");
            if line.starts_with("http") {
                return line;
            }
        }
    }

    /// Rotates the signing key, and sets `algorithm`, `method`, `secret`, `claims` or `inIdToken`.
    pub(crate) async fn configure(&mut self, options: &Value) {
        self.addresses.write_all(format!("{options}\n").as_bytes()).await.unwrap();
        self.next_url().await;
    }

    /// Signs in at `address` and returns the code and state from the redirect.
    pub(crate) async fn sign_in_at(&mut self, address: &str) -> Value {
        self.addresses.write_all(format!("{address}\n").as_bytes()).await.unwrap();
        let back = Url::parse(&self.next_url().await).unwrap();
        let of = |wanted: &str| back.query_pairs().find(|(name, _)| name == wanted).unwrap().1.into_owned();
        json!({ "code": of("code"), "state": of("state") })
    }
}

pub(crate) async fn people_sign_in_through_openid_provider(site: Arc<TestEnvironment>) {
    let mut provider = TestOpenIdProvider::start();
    let node = site.node_spec("data").config(&provider.settings().await).start().await;
    let org = ApprovalsTestOrganization::new(&node, TenantId::random()).await;
    let begin = async |invitation: &Value| {
        let request = json!({ "organizationId": org.organization, "invitation": invitation });
        org.listener_api.post("/api/v1/auth/openid", request.to_string()).await.json()["data"].clone()
    };
    let finish = async |back: &Value| {
        let answer = org.listener_api.post("/api/v1/auth/openid/finish", back.to_string()).await;
        (answer.status, answer.body())
    };
    let started = begin(&Value::Null).await;
    let back = provider.sign_in_at(started["url"].as_str().unwrap()).await;
    assert_eq!(back["state"], started["state"]);
    assert_eq!(finish(&back).await.0, 401, "nobody here is known by that account");

    let ann = json!({ "login": "ann", "name": "Ann" }).to_string();
    let ann = org.admin_api().post("/api/v1/users", ann).await.body()["data"]["id"].clone();
    let invite = format!("/api/v1/users/{}/invite", ann.as_str().unwrap());
    let invitation = org.admin_api().post(&invite, "").await.json()["data"]["invitation"].clone();
    for invitation in [&invitation, &Value::Null] {
        let started = begin(invitation).await;
        let back = provider.sign_in_at(started["url"].as_str().unwrap()).await;
        let (status, signed_in) = finish(&back).await;
        assert_eq!((status, &signed_in["data"]["userId"]), (200, &ann), "{signed_in}");
        assert_eq!(finish(&back).await.0, 401, "a code is good once");
        let token = signed_in["data"]["token"].as_str().unwrap();
        let me = org.listener_api.with_only_header("authorization", &format!("Bearer {token}"));
        assert_eq!(me.get("/api/v1/auth/me").await.json()["data"]["name"], "Ann");
    }
    let trail = org.admin_api().get("/api/v1/audit?limit=100").await.json();
    let last = trail["data"].as_array().unwrap().last().unwrap().clone();
    assert_eq!((&last["told"], &last["method"]), (&json!("signed in"), &json!("open_id")), "{last}");
}

pub(crate) async fn approval_is_assigned_and_delegated_and_its_transitions_reach_a_webhook(
    site: Arc<TestEnvironment>,
) {
    let endpoint = from_xtask("BOWLINE_TEST_S3_URL");
    let bucket = format!("d{}", TenantId::random().uuid().simple());
    let s3 = TestApiClient::new(&endpoint);
    assert_eq!(s3.try_request("PUT", &format!("/{bucket}"), String::new()).await.unwrap().status, 200);
    let settings = format!(
        "{SETTINGS}  documents:\n    location: s3://{bucket}/papers\n    endpoint: {endpoint}\n    region: us-east-1\n\
         triggers:\n  delivery:\n    allow: [127.0.0.1]\n"
    );
    let spec = site.node_spec("data").config(&settings).env("AWS_ACCESS_KEY_ID", "tests");
    let node = spec.env("AWS_SECRET_ACCESS_KEY", "tests").start().await;
    let org = ApprovalsTestOrganization::new(&node, TenantId::random()).await;
    let receiver = TestWebhookReceiver::start().await;
    let hook = json!({
        "name": "steps of approvals",
        "registry": "line",
        "conditions": [{ "condition_type": "event_type_equals", "value": "approval.transition" }],
        "actions": [{ "action_type": "rest", "config": { "url": receiver.url("/hook"), "signing_secrets": [SECRET] } }],
    });
    let api = node.api().with_header("x-organization-id", &org.organization.to_string());
    let created = api.post("/api/v1/triggers", hook.to_string()).await;
    assert_eq!(created.status, 201, "{}", created.text);

    org.add_user("ann", "Ann", &["REQUESTER"]).await;
    let bob_id = org.add_user("bob", "Bob", &["APPROVER"]).await;
    let bob_id = bob_id.as_str().unwrap();
    let eve_id = org.add_user("eve", "Eve", &[]).await;
    let eve_id = eve_id.as_str().unwrap();
    let published = org.admin_api().post("/api/v1/workflows", purchase_workflow(1).to_string()).await;
    let workflow = format!("/api/v1/workflows/{}", published.body()["data"]["id"].as_str().unwrap());
    let renamed =
        org.admin_api().request("PATCH", &workflow, r#"{"name":"Buying","status":"PUBLISHED"}"#).await.json();
    assert_eq!(
        (&renamed["data"]["name"], &renamed["data"]["version"]),
        (&json!("Buying"), &json!(2)),
        "{renamed}"
    );
    let ann = org.user_api("ann").await;
    let request = json!({ "templateId": published.body()["data"]["id"], "title": "A printer" });
    let started = ann.post("/api/v1/workflow-instances", request.to_string()).await;
    let id = started.body()["data"]["id"].as_str().unwrap().to_owned();
    let path = format!("/api/v1/workflow-instances/{id}");
    let submitted = ann.post(&format!("{path}/submit"), "{}").await;
    assert_eq!(submitted.status, 200, "{}", submitted.text);
    let put = ann.post(&format!("{path}/documents?name=offer.txt"), "700").await;
    let sha256 = put.body()["data"]["documents"]["offer.txt"]["sha256"].as_str().unwrap().to_owned();
    assert_eq!(ann.get(&format!("{path}/documents/{sha256}")).await.text, "700");
    // The S3 server lists object names for anyone, but serves content only to signed requests.
    let object = format!("papers/{}/{}", org.organization, sha256.trim_start_matches("0x"));
    let listed = s3.get(&format!("/{bucket}?list-type=2")).await.text;
    assert!(listed.contains(&format!("<Key>{object}</Key>")), "{listed}");
    let refused = ann.post(&format!("{path}/customer/confirm"), "{}").await;
    assert_eq!((refused.status, &refused.body()["error"]["code"]), (403, &json!("FORBIDDEN")));

    let approvals = format!("approvals --approvals-url {}", org.listener_api.address());
    let people = format!("people --approvals-url {}", org.listener_api.address());
    let by_command = async |login: &str| CliUser::with_key(&site, &node, &org.sign_in_token(login).await);
    let bob = by_command("bob").await;
    assert!(bob.run_json(&people).await.to_string().contains(eve_id));
    bob.run(&people).await.assert_exit_code(0);
    let operator = CliUser::with_key(&site, &node, ADMIN_KEY);
    let give = async |roles: Value| {
        let change = json!({ "roles": roles }).to_string();
        org.admin_api().request("PATCH", &format!("/api/v1/users/{bob_id}"), change).await.json();
    };
    let is_stuck = async || operator.run("doctor --check approvals_stuck").await.code == Some(1);
    give(json!([])).await;
    until(async || is_stuck().await).await;
    give(json!(["APPROVER"])).await;
    assert!(!is_stuck().await);
    let assigned = bob.run_json(&format!("{approvals} assign {id} eve")).await;
    assert_eq!(assigned["data"]["assignees"][0]["name"], "Eve", "{assigned}");
    bob.run(&format!("{approvals} assign {id} nobody")).await.assert_exit_code(1);
    let explanation = operator.run_json(&format!("explain {id}")).await;
    let last =
        explanation["chapters"].as_array().unwrap().iter().rfind(|chapter| chapter["name"] == "approval");
    let last = last.unwrap();
    assert_eq!(last["status"], "pending", "{explanation}");
    assert!(
        last["told"].as_str().unwrap().ends_with("in state `Pending` for APPROVER, Eve"),
        "{explanation}"
    );

    let listed = async |filter: &str| {
        let list = org.admin_api().get(&format!("/api/v1/workflow-instances?{filter}")).await.json();
        list["data"].as_array().unwrap().len()
    };
    for filter in ["assignedTo", "customerId"] {
        until(async || listed(&format!("{filter}={eve_id}")).await == 1).await;
        assert_eq!(listed(&format!("{filter}={}", TenantId::random())).await, 0, "{filter}");
    }

    let delegate_command = format!("{people} delegate Eve --until 2999-01-01T00:00:00Z");
    assert_eq!(bob.run_json(&delegate_command).await["data"]["userId"], eve_id);
    let eve = org.user_api("eve").await;
    let confirmed = eve.post(&format!("{path}/transition"), r#"{"toState":10,"comment":"fine"}"#).await;
    assert_eq!(confirmed.body()["data"]["status"], "APPROVED", "{}", confirmed.text);
    assert!(bob.run_json(&format!("{people} delegate")).await["data"]["userId"].is_null());
    let calls = receiver.until_received(2).await;
    assert!(calls.iter().all(|call| call.body.contains(&id)), "{calls:?}");
}

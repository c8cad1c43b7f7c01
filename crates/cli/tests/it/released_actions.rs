//! Starts the current binary on the calls, deliveries, passkey, witness and imported history that a release recorded, and
//! on their backup.
//!
//! Every request that reaches the receiver or the MCP server is a payment, and its `order` names the call or delivery.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bowline_conformance::{free_port, wait_for_some};
use bowline_ves::SecretKey;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::client::TestApiClient;
use crate::commands::CliUser;
use crate::node::{Node, RunningCommand, bowline};
use crate::receiver::TestWebhookReceiver;
use crate::released_data::{changed_reads, missing_or_changed_values, until_no_findings};
use crate::released_node::{FIXTURES, load_dump, output_of, read_json, read_text, releases};
use crate::released_node::{items, members};
use crate::site::{TestEnvironment, until};
use crate::storage_levels::run_offline;

on_both! {
    released_actions {
        calls_left_pending_by_earlier_releases_resume_and_are_sent_once,
        restored_release_backup_does_not_resend_calls,
    }
}

const APPROVALS: &str = "/approvals/api/v1";
/// The ID of the approved state in the recorded workflow.
const APPROVED: u32 = 10;
/// The release whose recording has only the calls that are named after a state. The later ones also have prepared requests,
/// an MCP server, a send log, open deliveries and an import.
const BASIC_RELEASE: &str = "45a44443";
/// The further calls of those recordings that are open and may be sent.
const SENDABLE_CALLS: [&str; 5] =
    ["mcp_awaiting_approval", "mcp_queued", "queued", "running_idempotent", "waiting_prepared"];
/// Calls that a recording has in its send log. The first is not in its database, and the second is not in its backup.
const LOST_CALLS: [&str; 2] = ["lost", "sent_after_backup"];

/// The recorded `actions` folder for one store of one release.
struct ReleasedActionsRecording {
    site: Arc<TestEnvironment>,
    folder: PathBuf,
    context: Value,
    receiver: TestWebhookReceiver,
    witness_port: u16,
    forwarder: Option<RecordedPortForwarder>,
}

/// Forwards connections from the recorded receiver's port, which is signed into each prepared request, to a test's receiver.
struct RecordedPortForwarder {
    _task: JoinSet<()>,
    /// Makes the tests of one recording wait for each other without a deadline.
    _lock: File,
}

async fn calls_left_pending_by_earlier_releases_resume_and_are_sent_once(site: Arc<TestEnvironment>) {
    for folder in recordings(&site) {
        let recording = ReleasedActionsRecording::new(&site, folder).await;
        recording.assert_proofs_keep_their_verdicts().await;
        recording.extract("data.tar.gz");
        recording.extract("witness.tar.gz");
        load_dump(&site, &recording.folder).await;
        // The recorded node was killed.
        site.expire_leases().await;

        // Without a worker, nothing is sent to the recorded address.
        let node = recording.start("gateway,triggers").await;
        let api = recording.api(&node);
        let operator = recording.operator(&node);
        until_no_findings(async || changed_reads(&recording.folder, &operator, |_| api.clone()).await).await;
        recording.assert_idempotency_keys_return_recorded_calls(&api).await;
        crate::backups::stop(node).await;

        recording.redirect_actions().await;
        let node = recording.start("all").await;
        let api = recording.api(&node);
        let _witness = recording.start_witness(&node).await;
        recording.until_state(&api, "waiting", "succeeded").await;
        recording.until_state(&api, "running", "unknown").await;
        recording.approve_with_passkey(&api, "awaiting_approval").await;
        recording.until_state(&api, "awaiting_approval", "succeeded").await;
        api.post(&format!("{}/retry", recording.call_path("failed")), "{}").await.json();
        recording.until_state(&api, "failed", "succeeded").await;
        assert_eq!(api.post(&format!("{}/retry", recording.call_path("unknown")), "{}").await.status, 400);

        let mut expected = vec!["awaiting_approval", "failed", "waiting"];
        if !recording.is_basic() {
            recording.finish_further_calls(&api).await;
            recording.finish_deliveries(&api).await;
            recording.assert_imported_stream_continues(&node).await;
            recording.assert_audit_lists_each_call_once(&node).await;
            expected.extend(SENDABLE_CALLS);
            expected.extend(members(&recording.context["jobs"]).map(|(name, _)| name.as_str()));
        }

        recording.assert_witnessed(&node, "awaiting_approval").await;
        assert_eq!(recording.payments(), once_each(&expected));
    }
}

/// Any open call may have been sent after the backup was taken, so only an idempotent one may be sent after the restore.
async fn restored_release_backup_does_not_resend_calls(site: Arc<TestEnvironment>) {
    for folder in recordings(&site) {
        let recording = ReleasedActionsRecording::new(&site, folder).await;
        recording.extract("backup.tar.gz");
        site.start_unmigrated().await;
        run_offline(&site, "data", "backup restore --destination backup").await.assert_exit_code(0);
        recording.redirect_actions().await;
        if !recording.is_basic() {
            recording.keep_send_log();
        }

        let node = recording.start("all").await;
        let api = recording.api(&node);
        recording.assert_idempotency_keys_return_recorded_calls(&api).await;
        recording.approve_with_passkey(&api, "awaiting_approval").await;
        recording.operator(&node).run_json("rewind accept --yes").await;
        for name in ["awaiting_approval", "running", "waiting"] {
            recording.until_state(&api, name, "unknown").await;
        }
        recording.until_state(&api, "succeeded", "succeeded").await;

        let mut expected = Vec::new();
        if !recording.is_basic() {
            for name in LOST_CALLS.into_iter().chain(["waiting_prepared"]) {
                recording.until_state(&api, name, "unknown").await;
            }
            // The backup lacks the queued calls too, but the send log does not have them, so repeating them sends them.
            expected = vec!["mcp_queued", "queued", "running_idempotent"];
            for name in &expected {
                recording.until_state(&api, name, "succeeded").await;
            }
        }
        let mut payments = recording.payments();
        // A restore may repeat a trigger's deliveries.
        payments.retain(|name, _| recording.context["jobs"].get(name).is_none());
        assert_eq!(payments, once_each(&expected));
    }
}

/// The other tests show that these files verify and that this data opens. This one shows which formats they cover.
#[test]
fn the_recording_of_7220a733_has_the_formats_of_that_release() {
    for store in ["sqlite", "postgres"] {
        let store = Path::new(FIXTURES).join("7220a733").join(store);
        for node in [store.clone(), store.join("actions"), store.join("cluster")] {
            let mut tar = Command::new("tar");
            tar.arg("xzOf").arg(node.join("backup.tar.gz")).args(["--wildcards", "backup/*/manifest.json"]);
            let manifest: Value = output_of(&mut tar).parse().unwrap();
            assert_eq!(manifest["schema_version"], 95, "{node:?}");
        }

        let proofs = store.join("actions/proofs");
        let export = read_text(&proofs.join("export-erased.ndjson"));
        assert!(export.starts_with(r#"{"bowline_export":5,"#) && export.contains(r#"{"erasure_proof":"#));
        assert!(read_text(&proofs.join("audit.jsonl")).starts_with(r#"{"bowline_audit":1,"#));
        let bundle = |name: &str, member: &str| {
            let bundle = read_json(&proofs.join(format!("bundle-{name}.json")));
            assert_eq!(bundle["format"], "bowline-proof-bundle/4", "{name}");
            assert_eq!(items(&bundle[member]).count(), 1, "{name}");
            bundle
        };
        bundle("erased", "erasure_proofs");
        for (name, protocol) in [("succeeded", "http"), ("mcp_succeeded", "mcp")] {
            let bundle = bundle(name, "definitions");
            let request = &bundle["events"][0]["event"]["payload"]["details"]["request"];
            assert_eq!((&request["format"], &request["protocol"]), (&json!(1), &json!(protocol)));
            assert!(request["content"]["body"][0].as_str().unwrap().contains(name), "{request}");
        }
    }
}

fn once_each(names: &[&str]) -> BTreeMap<String, usize> {
    names.iter().map(|name| ((*name).to_owned(), 1)).collect()
}

fn recordings(site: &TestEnvironment) -> Vec<PathBuf> {
    let store = if site.database_url().is_some() { "postgres" } else { "sqlite" };
    let mut folders: Vec<_> = releases().iter().map(|release| release.join(store).join("actions")).collect();
    folders.retain(|folder| folder.exists());
    assert!(!folders.is_empty());
    folders
}

impl ReleasedActionsRecording {
    async fn new(site: &Arc<TestEnvironment>, folder: PathBuf) -> Self {
        let previous = ["data", "backup", "witness", "mcp-calls.jsonl"];
        output_of(Command::new("rm").arg("-rf").args(previous).current_dir(site.path("")));
        site.write("mcp-calls.jsonl", "");
        let mut recording = Self {
            site: Arc::clone(site),
            context: read_json(&folder.join("context.json")),
            folder,
            receiver: TestWebhookReceiver::start().await,
            witness_port: free_port(),
            forwarder: None,
        };
        if !recording.is_basic() {
            site.write("mcp-server.sh", read_text(&recording.folder.join("mcp-server.sh")));
            recording.forwarder = Some(RecordedPortForwarder::start(&recording).await);
        }
        recording
    }

    fn is_basic(&self) -> bool {
        self.folder.starts_with(Path::new(FIXTURES).join(BASIC_RELEASE))
    }

    /// The host and port to which the node may send.
    fn receiver_address(&self) -> String {
        match self.forwarder {
            Some(_) => format!("127.0.0.1:{}", self.context["receiver_port"]),
            None => self.receiver.url("").replace("http://", ""),
        }
    }

    fn extract(&self, archive: &str) {
        output_of(
            Command::new("tar").arg("xzf").arg(self.folder.join(archive)).current_dir(self.site.path("")),
        );
    }

    /// Adds the recorded send log to the data folder, as if only the database had been lost.
    fn keep_send_log(&self) {
        let mut tar = Command::new("tar");
        tar.arg("xzf")
            .arg(self.folder.join("data.tar.gz"))
            .args(["--wildcards", "data/continuity/calls.db*"]);
        output_of(tar.current_dir(self.site.path("")));
    }

    /// Points the stored actions at this test's receiver, unless their port is forwarded. Their hashes are left
    /// unchanged, because a new hash would cancel their calls.
    async fn redirect_actions(&self) {
        if self.forwarder.is_some() {
            return;
        }
        let recorded = format!("http://127.0.0.1:{}/", self.context["receiver_port"]);
        let own = self.receiver.url("/");
        let sql = format!("UPDATE named_actions SET details = replace(details, '{recorded}', '{own}')");
        self.site.execute_on_store("data", &sql).await;
    }

    async fn start(&self, roles: &str) -> Node {
        let settings = read_text(&self.folder.join("settings.template"))
            .replace("${API_PORT}", "0")
            .replace("127.0.0.1:${RECEIVER_PORT}", &self.receiver_address())
            .replace("${WITNESS_PORT}", &self.witness_port.to_string());
        let spec = self.site.node_spec("data").without_env("BOOTSTRAP_ADMIN_API_KEY").config(&settings);
        // The MCP server's command line is relative to the node's working directory.
        let folder = self.site.path("").display().to_string();
        let wrapper = ["/bin/sh", "-c", r#"cd "$0" && exec "$@""#, &folder].map(str::to_owned);
        let node = spec.with_wrapper(wrapper.to_vec()).env("BOWLINE_ROLES", roles).start().await;
        until(async || node.api().get("/ready").await.status == 200).await;
        node
    }

    async fn start_witness(&self, node: &Node) -> RunningCommand {
        let tenant = self.context_string("/tenant_id");
        let command = format!(
            "witness --data witness --listen 127.0.0.1:{} --log {} --url {} --api-key {} --interval 1s \
             --monitor {tenant}/approvals --monitor {tenant}/journal",
            self.witness_port,
            self.context_string("/witness/log_key"),
            node.address(),
            self.context_string("/witness/api_key"),
        );
        let mut witness = RunningCommand::start(&self.site.path(""), &command.split(' ').collect::<Vec<_>>());
        assert!(witness.next_line().await.contains(self.context_string("/witness/key")));
        witness
    }

    async fn assert_proofs_keep_their_verdicts(&self) {
        for (name, verification) in members(&self.context["verifications"]) {
            let report = run(&self.folder, verification["command"].as_str().unwrap(), 0).await;
            assert_eq!(
                missing_or_changed_values(&verification["report"], &report, "", &[]),
                [""; 0],
                "{name}"
            );
        }
        let files = "proofs/approval-superseded.json proofs/restore-records.json";
        let command =
            format!("verify files {files} --sequencer-key {}", self.context_string("/sequencer_key"));
        assert_eq!(run(&self.folder, &command, 1).await["error"]["kind"], "superseded");
    }

    async fn assert_idempotency_keys_return_recorded_calls(&self, api: &TestApiClient) {
        for (name, call) in members(&self.context["calls"]) {
            let repeated = match call["action"].as_str() {
                Some(action) => {
                    let path = format!("/api/v1/actions/{action}/calls");
                    api.post(&path, call["request"].to_string()).await.body()["data"].take()
                }
                None => call_tool(api, &call["mcp_request"]).await,
            };
            assert_eq!(repeated["id"], call["id"], "{name}: {repeated}");
        }
    }

    /// Completes the calls that the basic recording lacks.
    async fn finish_further_calls(&self, api: &TestApiClient) {
        self.approve_with_passkey(api, "mcp_awaiting_approval").await;
        for name in SENDABLE_CALLS {
            self.until_state(api, name, "succeeded").await;
        }
        // The receiver deduplicates this call, which was in flight, only if its key is unchanged.
        let received = self.receiver.received();
        let resent = received.iter().find(|request| request.json()["order"] == "running_idempotent").unwrap();
        assert_eq!(resent.header("idempotency-key"), self.context_string("/calls/running_idempotent/id"));
        // Repeating its key has made this call again.
        self.until_state(api, "lost", "unknown").await;
    }

    /// Releases the parked job and the dead letter, and waits until every job has been delivered.
    async fn finish_deliveries(&self, api: &TestApiClient) {
        let path =
            |name: &str| format!("/api/v1/deliveries/{}", self.context_string(&format!("/jobs/{name}")));
        let state = async |name: &str| api.get(&path(name)).await.json()["data"]["state"].take();
        until(async || state("job_blocked").await == "succeeded").await;
        assert_eq!([state("job_parked").await, state("job_dead").await], ["parked", "dead"]);
        let trigger = format!("/api/v1/triggers/{}", self.context_string("/triggers/disabled"));
        api.request("PUT", &trigger, r#"{"enabled":true}"#).await.json();
        api.post(&format!("{}/redeliver", path("job_dead")), "{}").await.json();

        for (name, _) in members(&self.context["jobs"]) {
            println!("Waiting for the delivery `{name}`");
            until(async || state(name).await == "succeeded").await;
        }
        // The job `job_triggered` succeeds as soon as it has made its call.
        for open in ["waiting", "running"] {
            let calls = format!("/api/v1/calls?state={open}");
            until(async || api.get(&calls).await.json()["data"] == json!([])).await;
        }
        let received = self.receiver.received();
        let position =
            |name: &str| received.iter().position(|request| request.json()["order"] == name).unwrap();
        assert!(position("job_backoff") < position("job_ordered"));
        let resent = &received[position("job_running")];
        assert_eq!(resent.header("idempotency-key"), self.context_string("/jobs/job_running"));
    }

    /// The imported API key keeps its rights, the imported schema applies, and the stream continues after its four events.
    async fn assert_imported_stream_continues(&self, node: &Node) {
        let tenant = self.context_string("/tenant_id");
        let store = self.context_string("/store_id");
        let operator = self.operator(node);
        let append = format!("append --tenant {tenant} --store {store} --event-type order.created");
        operator.run_with_stdin("{}", &append).await.assert_exit_code(1);
        operator.run_with_stdin(r#"{"id":"order-5"}"#, &append).await.assert_exit_code(0);

        let reader = node.api().with_key(self.context_string("/imported_api_key"));
        let head = |store: &str| format!("/api/v1/ves/head?tenant_id={tenant}&store_id={store}");
        assert_eq!(reader.get(&head(store)).await.json()["head_sequence"], 5);
        assert_eq!(reader.get(&head(tenant)).await.status, 403);
    }

    /// Asserts that a new audit file, whose calls began in the release and ended in this build, verifies.
    async fn assert_audit_lists_each_call_once(&self, node: &Node) {
        let operator = self.operator(node);
        let write = format!("audit --organization {} --out audit.jsonl", self.context_string("/tenant_id"));
        operator.run(&write).await.assert_exit_code(0);
        let verify =
            format!("verify audit audit.jsonl --sequencer-key {}", self.context_string("/sequencer_key"));
        let report = operator.run_json(&verify).await;
        for name in
            SENDABLE_CALLS.into_iter().chain(["awaiting_approval", "failed", "job_triggered", "waiting"])
        {
            let calls = items(&report["calls"]).filter(|call| call["arguments"]["order"] == name);
            let outcomes: Vec<_> = calls.map(|call| &call["outcome"]).collect();
            assert_eq!(outcomes, ["succeeded"], "{name}");
        }
    }

    /// Asserts that a new bundle satisfies the release's policy and passkey, and that the witness's only
    /// alarm is the recorded restore.
    async fn assert_witnessed(&self, node: &Node, name: &str) {
        let operator = self.operator(node);
        let id = self.context_string(&format!("/calls/{name}/id"));
        let tenant = self.context_string("/tenant_id");
        operator
            .run(&format!("prove {id} --tenant {tenant} --witnessed --out {id}.json"))
            .await
            .assert_exit_code(0);
        self.site.write("policy.txt", read_text(&self.folder.join("proofs/policy.txt")));
        let verify = format!(
            "verify bundle {id}.json --policy policy.txt --sequencer-key {} --passkey {}",
            self.context_string("/sequencer_key"),
            self.context_string("/passkey/fingerprint")
        );
        operator.run_json(&verify).await;

        let status = run(&self.site.path(""), "witness --data witness status", 0).await;
        let kinds: Vec<_> = items(&status["alarms"]).map(|alarm| &alarm["kind"]).collect();
        assert_eq!(kinds, ["restore"]);
    }

    async fn approve_with_passkey(&self, api: &TestApiClient, name: &str) {
        let credentials = json!({
            "organizationId": self.context_string("/tenant_id"),
            "login": self.context_string("/passkey/login"),
            "password": self.context_string("/passkey/password"),
        });
        let session =
            api.without_key().post(&format!("{APPROVALS}/auth/login"), credentials.to_string()).await.json();
        let person = api.with_key(session["data"]["token"].as_str().unwrap());
        let id = self.context_string(&format!("/calls/{name}/approval_id"));
        let path = format!("{APPROVALS}/workflow-instances/{id}/transition");

        let mut decision = json!({"toState": APPROVED});
        let unsigned = person.post(&path, decision.to_string()).await;
        assert_eq!(unsigned.status, 428, "the enrolment was lost: {unsigned:?}");
        let challenge =
            person.post(&format!("{path}/challenge"), decision.to_string()).await.json()["data"].take();
        decision["passkey"] = json!({
            "nonce": challenge["nonce"],
            "expiresAt": challenge["expiresAt"],
            "assertion": self.passkey_assertion(&challenge["challenge"]),
        });
        person.post(&path, decision.to_string()).await.json();
    }

    fn passkey_assertion(&self, challenge: &Value) -> Value {
        let domain = self.context_string("/passkey/domain");
        let client_data =
            json!({"type": "webauthn.get", "challenge": challenge, "origin": format!("https://{domain}")})
                .to_string();
        // The user is present and verified, and the signature counter is 0.
        let authenticator_data = [&Sha256::digest(domain)[..], &[5, 0, 0, 0, 0]].concat();
        let key = SecretKey::from_seed(self.context_string("/passkey/seed").as_bytes().try_into().unwrap());
        let signature = key.sign(&[&authenticator_data[..], &Sha256::digest(&client_data)[..]].concat());
        json!({
            "credentialId": self.context_string("/passkey/credential_id"),
            "authenticatorData": URL_SAFE_NO_PAD.encode(authenticator_data),
            "clientDataJson": URL_SAFE_NO_PAD.encode(client_data),
            "signature": URL_SAFE_NO_PAD.encode(signature.as_bytes()),
        })
    }

    async fn until_state(&self, api: &TestApiClient, name: &str, state: &str) {
        println!("Waiting for the call `{name}` to be {state}");
        until(async || api.get(&self.call_path(name)).await.json()["data"]["state"] == state).await;
    }

    /// Counts how often the receiver or the MCP server got each order. Every request must carry the recorded credential.
    fn payments(&self) -> BTreeMap<String, usize> {
        let mut payments = BTreeMap::new();
        for request in self.receiver.received() {
            assert_eq!(request.header("authorization"), self.context_string("/receiver_credential"));
            *payments.entry(request.json()["order"].as_str().unwrap().to_owned()).or_default() += 1;
        }
        for line in read_text(&self.site.path("mcp-calls.jsonl")).lines() {
            let call: Value = line.parse().unwrap();
            assert_eq!(call["token"], self.context_string("/mcp_token"));
            let order = call["request"]["params"]["arguments"]["order"].as_str().unwrap();
            *payments.entry(order.to_owned()).or_default() += 1;
        }
        payments
    }

    fn call_path(&self, name: &str) -> String {
        format!("/api/v1/calls/{}", self.context_string(&format!("/calls/{name}/id")))
    }

    fn api(&self, node: &Node) -> TestApiClient {
        node.api()
            .with_key(self.context_string("/admin_key"))
            .with_header("x-organization-id", self.context_string("/tenant_id"))
    }

    fn operator(&self, node: &Node) -> CliUser {
        CliUser::with_key(&self.site, node, self.context_string("/admin_key"))
    }

    /// A string from `context.json`.
    fn context_string(&self, pointer: &str) -> &str {
        self.context.pointer(pointer).and_then(Value::as_str).unwrap_or_else(|| panic!("no {pointer}"))
    }
}

impl RecordedPortForwarder {
    /// Returns once it listens, so a node never sends to a port that belongs to another process.
    async fn start(recording: &ReleasedActionsRecording) -> Self {
        let lock = File::open(recording.folder.join("context.json")).unwrap();
        let lock = tokio::task::spawn_blocking(move || lock.lock().map(|()| lock)).await.unwrap().unwrap();
        let recorded = format!("127.0.0.1:{}", recording.context["receiver_port"]);
        let what = format!("the recorded receiver's address {recorded} to be free");
        let listener = wait_for_some(&what, async || TcpListener::bind(&recorded).await.ok()).await;

        let receiver = recording.receiver.url("").replace("http://", "");
        let mut task = JoinSet::new();
        task.spawn(async move {
            while let Ok((mut incoming, _)) = listener.accept().await {
                let mut outgoing = TcpStream::connect(&receiver).await.unwrap();
                tokio::spawn(
                    async move { tokio::io::copy_bidirectional(&mut incoming, &mut outgoing).await },
                );
            }
        });
        Self { _task: task, _lock: lock }
    }
}

/// Sends a `tools/call` request to the node's MCP server, and returns the call.
async fn call_tool(api: &TestApiClient, request: &Value) -> Value {
    let client = api.with_header("accept", "application/json, text/event-stream");
    let client = client.with_header("content-type", "application/json");
    let events = client.post("/api/v1/mcp", request.to_string()).await.text;
    let data = events.lines().rev().find_map(|line| line.strip_prefix("data: "));
    let mut response: Value = data.unwrap_or_else(|| panic!("{events}")).parse().unwrap();
    response["result"]["structuredContent"].take()
}

/// Runs a command that needs no node, and returns its JSON output.
async fn run(folder: &Path, command: &str, exit_code: i32) -> Value {
    let words: Vec<_> = command.split(' ').chain(["--output", "json"]).collect();
    bowline(folder, &words).await.json(exit_code)
}

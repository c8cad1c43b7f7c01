//! Tests the project that `bowline init` creates with each of its callers: the README, the CLI, the three
//! clients, the MCP SDKs and LangGraph.
//!
//! The scripts are in `tests/callers`. Each test ends by comparing what the receiver accepted with what was
//! permitted.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bowline_client::{ActionRequest, ApiKey, CallState, Client, Url, WaitError};
use bowline_conformance::free_port;
use bowline_types::{AgentId, StoreId, StreamId, TenantId};
use serde_json::{Value, json};
use tokio::process::Command;

use crate::author::TestEventAuthor;
use crate::clients::{copy_typescript_package, run};
use crate::node::{ADMIN_KEY, BINARY, FinishedCommand, Node, bowline, bowline_with_env};
use crate::receiver::TestWebhookReceiver;
use crate::site::{TestEnvironment, from_xtask, until};

mod external {
    tests! {
        Sqlite: action_clients {
            readme_refund_example_runs_verbatim,
            exit_codes_follow_the_outcome,
            the_rust_client_calls_actions,
            the_python_clients_call_actions,
            the_python_mcp_sdk_calls_actions,
            the_typescript_client_and_mcp_sdk_call_actions,
            a_killed_langgraph_agent_refunds_once,
            an_mcp_action_sends_each_call_once,
        }
    }
}

pub(crate) const CALLER_SCRIPTS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/callers");
const SETTINGS: &str = include_str!("../../../../examples/refund/node.yaml");
/// The file that `bowline init` wrote in version 0.4.0, with the `secrets` that the changelog asks for. The README test
/// runs the current file.
const RELEASED_FILE: &str = include_str!("../callers/released-refund.yaml");
const PASSWORD: &str = "at least twelve characters";
const PAY_KEY: &str = "the-payment-providers-key";
/// Runs the MCP server `$1`, and appends each message to the file `$2` before the server gets it.
const MCP_RECORDER: &str = r#"while IFS= read -r line; do
    printf '%s\n' "$line" >> "$2"
    printf '%s\n' "$line"
done | node "$1" stdio"#;

/// A node with the released refund project, a reviewer and an agent's `write` key.
pub(crate) struct RefundTestProject {
    site: Arc<TestEnvironment>,
    node: Node,
    organization: TenantId,
    pub(crate) receiver: TestWebhookReceiver,
    pub(crate) agent_key: String,
    pub(crate) reviewer_token: String,
}

impl RefundTestProject {
    pub(crate) async fn start(site: &Arc<TestEnvironment>, settings: &str) -> Self {
        bowline(&site.path(""), &["init", "refunds"]).await.assert_exit_code(0);
        site.write("refunds/bowline.yaml", RELEASED_FILE);
        let mut project = Self {
            site: Arc::clone(site),
            node: site.node_spec("node").config(settings).start().await,
            organization: TenantId::random(),
            receiver: TestWebhookReceiver::start().await,
            agent_key: String::new(),
            reviewer_token: String::new(),
        };
        project
            .run_as_admin("approvals add-person reviewer --roles FINANCE --password-stdin")
            .await
            .assert_exit_code(0);
        project.run_as_admin("apply -f refunds/bowline.yaml").await.assert_exit_code(0);
        project.reviewer_token =
            json_string(&project.run_as_admin("approvals sign-in reviewer").await.json(0)["data"]["token"]);
        let create =
            format!("api-keys create --tenant {} --agent {}", project.organization, AgentId::random());
        project.agent_key = json_string(&project.run_as_admin(&create).await.json(0)["apiKey"]);
        project
    }

    pub(crate) async fn run_as_admin(&self, line: &str) -> FinishedCommand {
        self.run(ADMIN_KEY, line).await
    }

    pub(crate) async fn run(&self, key: &str, line: &str) -> FinishedCommand {
        let url = self.receiver.url("");
        let organization = self.organization.to_string();
        let environment = [
            ("BOWLINE_URL", self.node.address()),
            ("BOWLINE_API_KEY", key),
            ("BOWLINE_ORGANIZATION", &organization),
            ("BOWLINE_OUTPUT", "json"),
            ("PAY_URL", &url),
            ("PAY_KEY", PAY_KEY),
            ("WEBHOOK_URL", &url),
            ("WEBHOOK_SECRET", crate::apply::SECRET),
        ];
        let words: Vec<_> = line.split_whitespace().collect();
        let stdin = if line.contains("reviewer") { PASSWORD } else { "" };
        let ended = bowline_with_env(&self.site.path(""), &environment, &words, stdin).await;
        assert!(!format!("{ended:?}").contains(PAY_KEY), "{ended:?}");
        ended
    }

    pub(crate) fn client(&self, key: &str) -> Client {
        let client = Client::new(Url::parse(self.node.address()).unwrap(), Some(ApiKey::new(key))).unwrap();
        client.with_organization(self.organization).unwrap()
    }

    /// Waits for a request in the reviewer's inbox.
    pub(crate) async fn wait_for_approval_request(&self) -> bowline_client::Approval {
        let reviewer = self.client(&self.reviewer_token);
        until(async || !reviewer.approval_inbox(None).await.unwrap().data.is_empty()).await;
        reviewer.approval_inbox(None).await.unwrap().data.remove(0)
    }

    pub(crate) async fn script(&self, interpreter: &str, script: impl AsRef<Path>) {
        let mut command = Command::new(interpreter);
        command.arg(Path::new(CALLER_SCRIPTS_DIR).join(script)).envs([
            ("URL", self.node.address()),
            ("ADMIN_KEY", ADMIN_KEY),
            ("AGENT_KEY", &self.agent_key),
            ("REVIEWER_TOKEN", &self.reviewer_token),
            ("ORGANIZATION", &self.organization.to_string()),
            ("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/python/src")),
            ("PYTHONDONTWRITEBYTECODE", "1"),
            ("LANGSMITH_TRACING_V2", "false"),
        ]);
        run(&self.site, command, "").await;
    }

    /// Returns the order IDs of the requests that the receiver accepted.
    fn refunded_order_ids(&self) -> Vec<String> {
        let accepted = self.receiver.received().into_iter().filter(|request| request.response_status == 200);
        accepted
            .map(|request| json_string(&serde_json::from_str::<Value>(&request.body).unwrap()["order"]))
            .collect()
    }
}

pub(crate) fn json_string(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

pub(crate) async fn readme_refund_example_runs_verbatim(site: Arc<TestEnvironment>) {
    let (_, section) = include_str!("../../../../README.md").split_once("\n## An approved refund\n").unwrap();
    let mut blocks = section.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    assert!(blocks.next().unwrap().starts_with("cargo build "));
    let block = blocks.next().unwrap();
    let (_, in_project) = block.split_once('\n').unwrap();
    assert!(include_str!("../../../../examples/refund/README.md").contains(in_project));
    let port = free_port().to_string();
    let python = from_xtask("BOWLINE_TEST_PYTHON");
    let [binaries, python] = [BINARY, &python].map(|program| Path::new(program).parent().unwrap().display());
    let mut shell = Command::new(from_xtask("BOWLINE_TEST_BASH"));
    shell.args(["-ec", &format!("trap 'kill $(jobs -p)' EXIT\n{block}")]).env_clear().envs([
        ("PATH", format!("{binaries}:{python}:/usr/bin:/bin")),
        ("BOWLINE_URL", format!("http://127.0.0.1:{port}")),
        ("PORT", port),
        ("PAY_PORT", free_port().to_string()),
    ]);
    let printed = run(&site, shell, "").await;
    assert_eq!(printed.matches("refunded 140 for order o-17").count(), 1, "{printed}");
    assert!(
        bowline(&site.path(""), &["init", "refunds"])
            .await
            .assert_exit_code(2)
            .stderr
            .contains("already exists")
    );
}

pub(crate) async fn exit_codes_follow_the_outcome(site: Arc<TestEnvironment>) {
    let project = RefundTestProject::start(&site, SETTINGS).await;
    let expect = async |line: &str, exit: i32, state: &str| {
        let call = project.run_as_admin(line).await.json(exit)["data"].take();
        assert_eq!(call["state"], state, "{line}: {call}");
        json_string(&call["id"])
    };
    let small = r#"actions call refund {"order":"small","amount":1} --key small"#;
    project.receiver.queue_statuses(&[400]);
    let id = expect(&format!("{small} --wait"), 1, "failed").await;
    expect(small, 1, "failed").await;
    expect(&format!("calls show {id}"), 0, "failed").await;
    expect(&format!("calls retry {id} --wait"), 0, "succeeded").await;
    project.run_as_admin(&format!("calls cancel {id}")).await.assert_exit_code(1);

    let id =
        expect(r#"actions call refund {"order":"large","amount":500} --key large"#, 0, "awaiting_approval")
            .await;
    expect(&format!("calls wait {id} --timeout 1"), 1, "awaiting_approval").await;
    expect(&format!("calls cancel {id}"), 0, "cancelled").await;
    expect(&format!("calls wait {id}"), 1, "cancelled").await;
    assert!(
        project
            .run_as_admin("calls list --state cancelled --output wide")
            .await
            .assert_exit_code(0)
            .stdout
            .contains(&id)
    );
    project
        .run_as_admin(r#"actions call refund {"order":"invalid"} --key invalid"#)
        .await
        .assert_exit_code(2);

    let file = std::fs::read_to_string(site.path("refunds/bowline.yaml")).unwrap();
    site.write("refunds/bowline.yaml", file.replace("idempotent: true", "idempotent: false"));
    project.run_as_admin("apply -f refunds/bowline.yaml").await.assert_exit_code(0);
    project.receiver.queue_statuses(&[500]);
    let id = expect(&format!("{small}-2 --wait"), 1, "unknown").await;
    expect(&format!("calls resolve {id} --as failed --reason checked"), 0, "failed").await;

    for line in ["actions list --output table", "actions show refund --output table"] {
        assert!(project.run_as_admin(line).await.assert_exit_code(0).stdout.contains("client:*"));
    }
    project.run_as_admin("actions delete refund").await.assert_exit_code(2);
    project.run_as_admin("actions delete refund --yes").await.assert_exit_code(0);
    project.run_as_admin("actions show refund").await.assert_exit_code(1);
    assert_eq!(project.refunded_order_ids(), ["small"]);
}

pub(crate) async fn the_rust_client_calls_actions(site: Arc<TestEnvironment>) {
    let project = RefundTestProject::start(&site, SETTINGS).await;
    let [admin, agent, reviewer] =
        [ADMIN_KEY, &project.agent_key, &project.reviewer_token].map(|key| project.client(key));
    let refund = |order: &str| ActionRequest::new(json!({ "order": order, "amount": 140 }), order);
    let minute = Duration::from_secs(60);

    let call = agent.call_action("refund", &refund("approved")).await.unwrap();
    assert!(matches!(agent.wait_for_call(&call.id, Duration::ZERO).await, Err(WaitError::Timeout(_))));
    project.receiver.queue_statuses(&[400]);
    reviewer.approve(&project.wait_for_approval_request().await, None).await.unwrap();
    assert!(matches!(agent.wait_for_call(&call.id, minute).await, Err(WaitError::Failed(_))));
    until(async || agent.stories(Some("needs_attention"), None).await.unwrap().data.len() == 1).await;
    agent.retry_call(&call.id).await.unwrap();
    assert_eq!(agent.wait_for_call(&call.id, minute).await.unwrap().result, Some(json!("seen")));

    let author = TestEventAuthor::for_stream(StreamId::new(project.organization, StoreId::random()));
    author.register(&project.node.api()).await;
    let note = bowline_ves::sign_envelope(author.draft("{}"), &author.key).unwrap();
    let note_id = note.event_id.to_string();
    admin.append_caused_by(&[note], &call.id).await.unwrap();
    assert_eq!(agent.story(&note_id, Duration::ZERO).await.unwrap().id, call.story_id);
    bowline_verify::bundle::verify(&agent.prove(&call.id).await.unwrap(), &[]).unwrap();

    let second = agent.call_action("refund", &refund("cancelled").caused_by(note_id)).await.unwrap();
    let second = agent.cancel_call(&second.id, "a duplicate").await.unwrap();
    assert_eq!((second.state, second.story_id), (CallState::Cancelled, call.story_id));
    assert_eq!(project.refunded_order_ids(), ["approved"]);
}

pub(crate) async fn the_python_clients_call_actions(site: Arc<TestEnvironment>) {
    let project = RefundTestProject::start(&site, SETTINGS).await;
    project.receiver.queue_statuses(&[400]);
    project.script(&from_xtask("BOWLINE_TEST_PYTHON"), "python_client.py").await;
    assert_eq!(project.refunded_order_ids(), ["retried", "approved", "small"]);
}

pub(crate) async fn the_python_mcp_sdk_calls_actions(site: Arc<TestEnvironment>) {
    let project = RefundTestProject::start(&site, SETTINGS).await;
    project.script(&from_xtask("BOWLINE_TEST_PYTHON"), "mcp_sdk.py").await;
    assert_eq!(project.refunded_order_ids(), ["approved"]);
}

pub(crate) async fn the_typescript_client_and_mcp_sdk_call_actions(site: Arc<TestEnvironment>) {
    let folder = copy_typescript_package(&site);
    let mut compiler = Command::new("node");
    compiler.arg(folder.join("node_modules/typescript/bin/tsc")).arg("-p").arg(&folder);
    run(&site, compiler, "").await;
    std::fs::copy(format!("{CALLER_SCRIPTS_DIR}/typescript.mjs"), folder.join("caller.mjs")).unwrap();
    let project = RefundTestProject::start(&site, SETTINGS).await;
    project.receiver.queue_statuses(&[400]);
    project.script("node", folder.join("caller.mjs")).await;
    assert_eq!(project.refunded_order_ids(), ["retried", "approved"]);
}

pub(crate) async fn a_killed_langgraph_agent_refunds_once(site: Arc<TestEnvironment>) {
    let python = from_xtask("BOWLINE_TEST_LANGGRAPH");
    let project = RefundTestProject::start(&site, SETTINGS).await;
    project.script(&python, "graph.py").await;
    assert_eq!(project.refunded_order_ids(), ["approved"]);
}

pub(crate) async fn an_mcp_action_sends_each_call_once(site: Arc<TestEnvironment>) {
    let server = from_xtask("BOWLINE_TEST_NPM") + "/@modelcontextprotocol/server-everything/dist/index.js";
    let recorder = site.write("recorder.sh", MCP_RECORDER);
    let log = site.write("messages.jsonl", "");
    let delivery = json!({
        "allow": ["127.0.0.1"], "mcp_stdio_allowed": true, "mcp_commands": [["sh", recorder, server, log]],
        "mcp_path": std::env::var("PATH").unwrap(),
    });
    let settings = format!("approvals: {{enabled: true}}\ntriggers: {{delivery: {delivery}}}\n");
    let project = RefundTestProject::start(&site, &settings).await;
    let action = json!({
        "name": "sum", "action_type": "mcp", "secrets": {}, "callers": ["client:*"],
        "config": {"command": "sh", "args": [recorder, server, log], "tool_name": "get-sum", "max_attempts": 3, "timeout_ms": 60_000},
        "approval": {"workflow": "Refund", "when": {"field": "a", "op": "gt", "value": 100}},
    });
    site.write("sum.json", json!({ "actions": [action] }).to_string());
    project.run_as_admin("apply -f sum.json").await.assert_exit_code(0);
    let received = || -> Vec<Value> {
        let lines = std::fs::read_to_string(&log).unwrap();
        let messages = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        messages
            .filter(|message| message["method"] == "tools/call")
            .map(|call| {
                json!([call["params"]["_meta"]["bowline/idempotency-key"], call["params"]["arguments"]])
            })
            .collect()
    };
    let expect = async |line: &str, exit: i32, state: &str| {
        let call = project.run(&project.agent_key, line).await.json(exit)["data"].take();
        assert_eq!(call["state"], state, "{line}: {call}");
        call
    };

    // The tool reports an error for anything but numbers.
    let invalid = r#"actions call sum {"a":1,"b":"two"} --key invalid --wait"#;
    let unknown = json_string(&expect(invalid, 1, "unknown").await["id"]);
    let retry = project.client(&project.agent_key).retry_call(&unknown).await.unwrap_err();
    assert!(retry.to_string().contains("would not deduplicate"), "{retry}");

    let large = r#"actions call sum {"a":140,"b":2} --key large"#;
    let approved = json_string(&expect(large, 0, "awaiting_approval").await["id"]);
    let request = project.wait_for_approval_request().await;
    assert_eq!(received().len(), 1);
    project.client(&project.reviewer_token).approve(&request, None).await.unwrap();
    let call = expect(&format!("{large} --wait"), 0, "succeeded").await;
    assert!(call["result"].to_string().contains("142"), "{call}");

    assert_eq!(expect(large, 0, "succeeded").await["attempts"], 1);
    assert_eq!(expect(invalid, 1, "unknown").await["attempts"], 1);
    assert_eq!(received(), [json!([unknown, {"a": 1, "b": "two"}]), json!([approved, {"a": 140, "b": 2}])]);
}

//! End-to-end tests of the agent lifecycle: deployment, invocation, logs, proofs, upgrades, signing, metrics
//! and isolation between organizations.
//!
//! User actions go through the CLI, and messages from programs go through the API.

use std::sync::Arc;

use bowline_ves::SecretKey;
use serde_json::{Value, json};

use crate::agents_node::{AgentTestOrganization, copy_modules_to_site, increment_message, settings};
use crate::casper::listener_api;
use crate::commands::CliUser;
use crate::node::{ADMIN_KEY, RunningCommand};
use crate::receiver::TestWebhookReceiver;
use crate::runbook::metric;
use crate::site::{TestEnvironment, until, within_deadline};

pub(crate) async fn user_deploys_invokes_inspects_and_proves_agent(site: Arc<TestEnvironment>) {
    let mut node = site.node_spec("data").config(&settings(&json!({}))).start().await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    copy_modules_to_site(&site, &["echo", "crasher"]);
    site.write("audited.toml", "audit = true\n");
    let deployed = person.run_json("agent deploy echo.wasm --manifest audited.toml").await;
    assert_eq!((&deployed["state"], &deployed["version"]), (&json!("completed"), &json!(1)));
    person.run("agent deploy crasher.wasm").await.assert_exit_code(0);
    let answer = person.run(r#"agent invoke echo {"parcel":7}"#).await;
    assert_eq!(answer.assert_exit_code(0).stdout, "{\"parcel\":7}\n");
    let failed = person.run(r#"agent invoke crasher {"how":"panic"}"#).await;
    assert!(failed.assert_exit_code(1).stderr.contains("handler_failed"), "{failed:?}");
    let log = person.run("agent logs crasher").await;
    assert!(log.assert_exit_code(0).stdout.contains("the crasher is told to panic"), "{log:?}");
    let listed = person.run("agent list").await;
    let rows: Vec<Vec<&str>> =
        listed.assert_exit_code(0).stdout.lines().map(|line| line.split_whitespace().collect()).collect();
    assert!(rows.iter().any(|row| row.starts_with(&["echo", "running"])), "{listed:?}");

    let explanation = person.run("explain echo").await;
    assert!(explanation.assert_exit_code(0).stdout.contains("running"), "{explanation:?}");
    let last = person.run_json("message list").await["data"][0]["message_id"].clone();
    let explanation = person.run_json(&format!("explain {}", last.as_str().unwrap())).await;
    assert!(
        explanation["data"].as_array().unwrap().iter().any(|hop| hop["message_id"] == last),
        "{explanation}"
    );

    // Agent lifecycle changes and the audited conversation are recorded as the organization's events: the
    // start and end of two deployments, a request and its reply.
    let line = async || person.run_json("head").await["data"][0].clone();
    until(async || line().await["head_sequence"] == 6).await;
    let stream = line().await;
    assert_eq!(stream["name"], "agents");
    assert!(person.run("head").await.assert_exit_code(0).stdout.contains("agents"));
    let [tenant, store] = ["tenant_id", "store_id"].map(|member| stream[member].as_str().unwrap());
    assert_agent_events_are_provable(&site, &person, &format!("--tenant {tenant} --store {store}")).await;
    node.terminate();
    assert!(node.wait_for_exit().await.success());
    site.assert_store_verifies("data", 6).await;
}

async fn assert_agent_events_are_provable(site: &TestEnvironment, person: &CliUser, stream: &str) {
    let listed = person.run_json(&format!("events list {stream}")).await;
    let events = listed["events"].as_array().unwrap();
    let types: Vec<&str> = events.iter().map(|event| event["event_type"].as_str().unwrap()).collect();
    let deployment = ["agent.deployment_began", "agent.deployed"];
    assert_eq!(types, [deployment, deployment, ["agent.message"; 2]].concat());
    let committed = person.run_json(&format!("commitments create {stream}")).await;
    let root = committed["merkle_root"].as_str().unwrap();
    for (number, told, otherwise) in
        [(2, "\"version\":1", "\"version\":2"), (5, "\"parcel\":7", "\"parcel\":8")]
    {
        let file = format!("proof-{number}.json");
        person.run(&format!("commitments proof {number} {stream} --out {file}")).await.assert_exit_code(0);
        let event = person.run(&format!("events show {number} {stream} --output json")).await;
        let event = &event.assert_exit_code(0).stdout;
        let verify = format!("verify proof {file} --event event.json --root {root}");
        site.write("event.json", event);
        assert_eq!(person.run_json(&verify).await["event_checked"], true);
        assert!(event.contains(told), "{event}");
        site.write("event.json", event.replace(told, otherwise));
        person.run(&verify).await.assert_exit_code(1);
    }
    let keys = person.run_json("keys sequencer").await;
    let key = keys["keys"][0]["public_key"].as_str().unwrap();
    person.run(&format!("export {stream} --out agents.ndjson")).await.assert_exit_code(0);
    let verified = person.run_json(&format!("verify export agents.ndjson --sequencer-key {key}")).await;
    assert_eq!(verified["event_count"], 6);
}

pub(crate) async fn agents_bid_for_work_and_use_tools(site: Arc<TestEnvironment>) {
    let seer = TestWebhookReceiver::start().await;
    let tools_allow = settings(&json!({ "tools_allow": ["127.0.0.0/8"] }));
    let node = site.node_spec("data").config(&tools_allow).start().await;
    let team = AgentTestOrganization::create(&node);
    for (name, cost) in [("quick", "8"), ("cheap", "3"), ("dear", "50")] {
        let manifest = json!({ "capabilities": ["deliver"], "environment": { "COST": cost } });
        team.deploy("bidder", name, json!({ "manifest": manifest })).await;
    }
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let ours = format!("--organization {}", team.organization());
    let task =
        person.run_json(&format!(r#"agent tasks create deliver {{"parcel":7}} --proposals 3 {ours}"#)).await;
    let show = format!("agent tasks show {} {ours}", task["task_id"].as_str().unwrap());
    until(async || person.run_json(&show).await["state"] == "completed").await;
    let task = person.run_json(&show).await;
    assert_eq!((&task["winner"], &task["answer"]["task"]), (&json!("cheap"), &json!({ "parcel": 7 })));

    // An agent can run the same bidding process itself.
    team.deploy("manager", "manager", json!({})).await;
    let work = json!({ "capability": "deliver", "content": { "parcel": 8 }, "within_ms": 500 });
    let done = json!({ "agent": "cheap", "result": { "done": true, "task": { "parcel": 8 } } });
    assert_eq!(team.invoke_for_reply("manager", &work).await["content"], done);

    let tools = json!({ "seer": { "kind": "http", "url": seer.url("/ask") } });
    team.deploy("tool-caller", "asker", json!({ "manifest": { "tools": tools } })).await;
    let city = json!({ "city": "Oslo" });
    let reply = team.invoke_for_reply("asker", &json!({ "tool": "seer", "arguments": city })).await;
    assert_eq!((&reply["performative"], &reply["content"]), (&json!("inform"), &json!("seen")));
    assert_eq!(seer.received().iter().map(|asked| asked.json()).collect::<Vec<_>>(), [city]);
    assert_eq!(team.invoke_for_reply("asker", &json!({ "tool": "oracle" })).await["performative"], "refuse");
}

pub(crate) async fn upgrades_lose_no_messages_and_bad_canary_rolls_back(site: Arc<TestEnvironment>) {
    const MESSAGES: u64 = 300;
    let node = site.node_spec("data").config(&settings(&json!({}))).start().await;
    let team = AgentTestOrganization::create(&node);
    team.deploy("counter", "counter", json!({})).await;
    let sender = team.clone();
    let sending = tokio::spawn(async move {
        for _ in 0..MESSAGES {
            let sent = sender.send(&increment_message("counter", "exactly_once")).await;
            assert_eq!(sent.status, 202, "{}", sent.text);
        }
    });
    for version in 2..=4 {
        let manifest = json!({ "environment": { "VERSION": version.to_string() } });
        let deployed = team.deploy("counter", "counter", json!({ "manifest": manifest })).await;
        assert_eq!((&deployed["state"], &deployed["version"]), (&json!("completed"), &json!(version)));
    }
    within_deadline(sending).await.unwrap();
    // The agent's memory and stored keys survived every upgrade and the rollback.
    assert_eq!(team.post_change("agents/counter/rollback", json!({})).await["version"], 3);
    assert_eq!(team.counter_values("counter").await, [MESSAGES; 2]);

    // A canary that panics receives all conversations. The previous version answers each of them, and the
    // canary is soon rolled back.
    team.deploy("echo", "echo", json!({})).await;
    let canary =
        json!({ "stages": [{ "percent": 100, "secs": 60 }], "rollback_on": { "error_percent": 1.0 } });
    let started = team.deploy("crasher", "echo", json!({ "strategy": { "canary": canary } })).await;
    let deployment = format!("/api/v1/agent-deployments/{}", started["deployment_id"].as_str().unwrap());
    let audited = team.api.get("/api/v1/audit-log?subject=echo").await.json();
    assert_eq!(audited["data"][0]["action"], "agent.deployment_began");
    let panic = json!({ "how": "panic" });
    until(async || {
        assert_eq!(team.invoke_for_reply("echo", &panic).await["content"], panic);
        team.api.get(&deployment).await.json()["state"] == "rolled_back"
    })
    .await;
    assert_eq!(team.agent("echo").await["version"], 1);

    // A rollback skips versions that were rolled back, and cancels a deployment in progress first.
    team.deploy("echo", "echo", json!({})).await;
    let started = team.deploy("crasher", "echo", json!({ "strategy": { "canary": canary } })).await;
    assert_eq!(team.post_change("agents/echo/rollback", json!({})).await["version"], 3);
    let deployment = format!("/api/v1/agent-deployments/{}", started["deployment_id"].as_str().unwrap());
    assert_eq!(team.api.get(&deployment).await.json()["state"], "rolled_back");
    assert_eq!(team.post_change("agents/echo/rollback", json!({})).await["version"], 1);
}

pub(crate) async fn organizations_do_not_see_each_others_agents(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(&settings(&json!({}))).start().await;
    let [ours, theirs] = [AgentTestOrganization::create(&node), AgentTestOrganization::create(&node)];
    for team in [&ours, &theirs] {
        team.deploy("echo", "echo", json!({ "manifest": { "capabilities": ["say"] } })).await;
    }
    let answer = ours.invoke_for_reply("echo", &json!("secret")).await;
    let stranger = theirs.admin_api().await;
    let own = stranger.get("/api/v1/agents").await.json();
    let names: Vec<&Value> =
        own["data"].as_array().unwrap().iter().map(|agent| &agent["tenant_id"]).collect();
    assert_eq!(names, [theirs.organization()]);

    let ours_id = ours.agent("echo").await["agent_id"].as_str().unwrap().to_owned();
    for (method, rest) in [
        ("GET", ""),
        ("GET", "/logs"),
        ("POST", "/invoke"),
        ("GET", "/messages"),
        ("GET", "/profile"),
        ("POST", "/suspend"),
        ("POST", "/resume"),
        ("POST", "/restart"),
        ("POST", "/stop"),
        ("POST", "/rollback"),
        ("PUT", ""),
        ("DELETE", ""),
    ] {
        let answer = stranger.request(method, &format!("/api/v1/agents/{ours_id}{rest}"), "{}").await;
        answer.assert_error(404, "AGENT_NOT_FOUND");
    }
    let message = json!({ "to": ours_id, "performative": "inform" }).to_string();
    stranger.post("/api/v1/messages", message).await.assert_error(404, "AGENT_NOT_FOUND");
    let conversation = answer["conversation_id"].as_str().unwrap();
    assert_eq!(stranger.get(&format!("/api/v1/conversations/{conversation}")).await.status, 404);
    let trace = format!("/api/v1/messages/{}", answer["message_id"].as_str().unwrap());
    for path in ["/api/v1/messages", "/api/v1/conversations", trace.as_str()] {
        let listed = stranger.get(path).await.json().to_string();
        assert!(!listed.contains(conversation), "{path}: {listed}");
    }
    assert_eq!(stranger.get("/api/v1/agent-node").await.status, 403);
    let disguised = stranger.with_header("x-organization-id", ours.organization());
    assert_eq!(disguised.get("/api/v1/agents").await.status, 403);

    // A broadcast to all agents with a capability also stays within the organization.
    let all = json!({ "capability": "say", "selection": "broadcast", "performative": "inform" }).to_string();
    assert_eq!(stranger.post("/api/v1/messages", all).await.body()["delivered_to"], json!(["echo"]));
    until(async || theirs.agent("echo").await["messages_handled"] == 1).await;
    assert_eq!(ours.agent("echo").await["messages_handled"], 1, "the question alone");
}

pub(crate) async fn only_modules_signed_by_deployer_run(site: Arc<TestEnvironment>) {
    let [deployer, stranger] = [5, 6].map(|number| [number; 32]);
    let public_key = hex::encode(SecretKey::from_seed(deployer).public().to_bytes());
    let strict = settings(&json!({ "require_signed": true, "deployers": [public_key] }));
    let node = site.node_spec("data").config(&strict).start().await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    copy_modules_to_site(&site, &["echo"]);
    site.write("manifest.toml", "priority = \"high\"\n");
    site.write("deployer.key", hex::encode(deployer));
    site.write("stranger.key", hex::encode(stranger));
    let signed = "agent deploy echo.wasm --manifest manifest.toml --signing-key deployer.key";
    for line in ["agent deploy echo.wasm", &signed.replace("deployer", "stranger")] {
        let refused = person.run(line).await;
        assert!(refused.assert_exit_code(2).stderr.contains("INVALID_SIGNATURE"), "{refused:?}");
    }
    person.run("agent show echo").await.assert_exit_code(1);
    person.run(signed).await.assert_exit_code(0);
    assert_eq!(person.run_json("agent show echo").await["versions"][0]["signer"], public_key);
    assert_eq!(person.run("agent invoke echo 7").await.assert_exit_code(0).stdout, "7\n");
}

pub(crate) async fn message_stream_prints_one_agents_messages_live(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(&settings(&json!({}))).start().await;
    let team = AgentTestOrganization::create(&node);
    team.deploy("echo", "echo", json!({})).await;
    let common = ["--url", node.address(), "--api-key", ADMIN_KEY, "--output", "json"];
    let line = ["message", "stream", "--sender", "echo", "--organization", team.organization()];
    let mut stream = RunningCommand::start(&site.path(""), &[&common[..], &line].concat());
    // The stream shows only messages handled after it started, so keep sending until one appears.
    let seven = json!(7);
    let first = {
        let mut first = Box::pin(stream.next_line());
        loop {
            tokio::select! { line = &mut first => break line, _ = team.invoke_for_reply("echo", &seven) => {} }
        }
    };
    let hop: Value = serde_json::from_str(&first).unwrap();
    assert_eq!(
        (&hop["sender"], &hop["content"], &hop["outcome"]),
        (&json!("echo"), &seven, &json!("answered"))
    );
    assert_eq!(stream.interrupt().await, Some(130));
}

pub(crate) async fn caxton_runbook_metrics_exist_and_update(site: Arc<TestEnvironment>) {
    let config = settings(&json!({ "metrics_address": "127.0.0.1:0" }));
    let node = site.node_spec("data").config(&config).start().await;
    let metrics = listener_api(&node, "agents metrics").await;
    let fetch_metrics = async || metrics.get("/metrics").await.text;
    until(async || metric(&fetch_metrics().await, "caxton_system_memory_available_bytes") > Some(0.0)).await;
    let fresh = fetch_metrics().await;
    for name in ["caxton_cluster_nodes_alive", "caxton_cluster_nodes_total"] {
        assert_eq!(metric(&fresh, name), Some(1.0), "{name} in\n{fresh}");
    }
    for name in [
        "caxton_agents_unregistered_total",
        "caxton_task_success_rate",
        "caxton_isolation_violations_total",
        "caxton_recovery_time_seconds",
        "caxton_recovered_agents",
        "caxton_recovery_attempts",
        "caxton_data_loss_events",
        "caxton_checkpoint_size_bytes",
    ] {
        assert!(metric(&fresh, name).is_some(), "{name} in\n{fresh}");
    }
    // A single node has no peers, so these metrics are zero.
    for name in ["nodes_failed", "gossip_latency_ms", "convergence_time_ms"] {
        assert_eq!(metric(&fresh, &format!("caxton_cluster_{name}")), Some(0.0), "{name} in\n{fresh}");
    }
    let moving = [
        "caxton_cluster_agents_total",
        "caxton_agent_message_latency_p99",
        "caxton_agent_crashes_total",
        "caxton_agent_memory_used_bytes",
    ];
    for name in moving {
        assert_eq!(metric(&fresh, name), Some(0.0), "{name} in\n{fresh}");
    }
    let team = AgentTestOrganization::create(&node);
    team.deploy("crasher", "crasher", json!({})).await;
    team.invoke_for_reply("crasher", &json!({ "how": "panic" })).await;
    assert_eq!(team.invoke_for_reply("crasher", &json!(7)).await["content"], 7);
    until(async || {
        let text = fetch_metrics().await;
        let has_moved = |name: &&str| metric(&text, name).is_some_and(|value| value > 0.0);
        moving.iter().all(has_moved) && metric(&text, "caxton_system_cpu_usage_percent") > Some(0.0)
    })
    .await;
}

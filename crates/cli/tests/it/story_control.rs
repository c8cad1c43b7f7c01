//! The status, list, cancellation and retry of stories; joined events; named actions of hosted agents.
//!
//! The whole-product test covers them on several nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use bowline_ves::Draft;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::agents_node::AgentTestOrganization;
use crate::author::TestEventAuthor;
use crate::client::{TestApiClient, TestHttpResponse};
use crate::node::{FinishedCommand, Node, bowline_with_env};
use crate::receiver::TestWebhookReceiver;
use crate::site::{TestEnvironment, until};

on_both! {
    story_control {
        failed_work_is_listed_with_its_fix,
        joined_events_are_proven_and_survive_the_erasure_of_their_cause,
        cancelling_ends_approvals_and_blocks_actions_and_tools,
        agents_wait_for_approvals_across_a_crash,
        commands_accept_id_prefixes,
    }
    chain_payments { story_reports_rejected_bridge_write_as_problem, }
}

struct StoryTestOrganization {
    site: Arc<TestEnvironment>,
    node: Node,
    author: TestEventAuthor,
    receiver: TestWebhookReceiver,
    key: String,
}

impl StoryTestOrganization {
    /// Creates an organization with the workflow `Review` and the action `refund`, which needs approval for
    /// amounts above 100.
    async fn start(site: &Arc<TestEnvironment>, has_agents: bool) -> Self {
        let settings = json!({
            "approvals": { "enabled": true }, "agents": { "enabled": has_agents, "tools_allow": ["127.0.0.1"] },
            "triggers": { "delivery": { "allow": ["127.0.0.1"], "poll_ms": 100 } },
        });
        let node = site.node_spec("data").config(&settings.to_string()).start().await;
        let author = TestEventAuthor::registered(&node.api()).await;
        let team = AgentTestOrganization {
            api: node.api().with_header("x-organization-id", &author.stream.tenant_id.to_string()),
        };
        let key = team.admin_api().await.key().to_owned();
        let org =
            Self { site: Arc::clone(site), node, author, receiver: TestWebhookReceiver::start().await, key };
        let end = |id: u8, name: &str| json!({ "id": id, "name": name, "isTerminal": true, "outcome": name });
        let step = |to: u8| json!({ "fromState": 0, "toState": to, "name": format!("To {to}"), "requiredRoles": ["APPROVER"] });
        let states = json!([{ "id": 0, "name": "Review", "isInitial": true }, end(10, "approved"), end(11, "rejected")]);
        let refund = json!({
            "name": "refund", "action_type": "rest", "config": { "url": org.receiver.url("/refunds") },
            "input_schema": { "type": "object", "properties": { "amount": { "type": "number" } }, "additionalProperties": false },
            "approval": { "workflow": "Review", "when": { "field": "amount", "op": "gt", "value": 100 } },
            "secrets": {}, "callers": ["client:*", "agent:clerk"],
        });
        let person = json!({ "login": "reviewer", "password": "test-only-password", "name": "Reviewer", "roles": ["APPROVER"] });
        org.post("/approvals/api/v1/users", person).await;
        let workflow = json!({ "name": "Review", "states": states, "transitions": [step(10), step(11)] });
        site.write("setup.json", json!({ "workflows": [workflow], "actions": [refund] }).to_string());
        org.run("apply -f setup.json").await.assert_exit_code(0);
        org
    }

    fn api(&self) -> TestApiClient {
        self.node.api().with_key(&self.key)
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        let response = self.api().post(path, body.to_string()).await;
        assert!(response.status < 300, "{path}: {}", response.text);
        response.body()
    }

    async fn run(&self, command: &str) -> FinishedCommand {
        let environment = [("BOWLINE_URL", self.node.address()), ("BOWLINE_API_KEY", &self.key)];
        bowline_with_env(&self.site.path(""), &environment, &Vec::from_iter(command.split(' ')), "").await
    }

    async fn create_trigger(&self, event_type: &str, action_type: &str, config: Value) {
        let conditions = json!([{ "condition_type": "event_type_equals", "value": event_type }]);
        let actions = json!([{ "action_type": action_type, "config": config }]);
        self.post(
            "/api/v1/triggers",
            json!({ "name": event_type, "registry": "line", "conditions": conditions, "actions": actions }),
        )
        .await;
    }

    /// Deploys an agent that calls the tool named in a `task` event.
    async fn deploy_tool_calling_agent(&self) -> AgentTestOrganization {
        let manifest = json!({
            "actions": { "refund": { "use": "refund" } }, "events": ["task"], "scaling": { "instances": 2 },
            "tools": { "notify": { "kind": "http", "url": self.receiver.url("/notes") } },
        });
        let team = AgentTestOrganization { api: self.api() };
        team.deploy("tool-caller", "clerk", json!({ "manifest": manifest })).await;
        team
    }

    async fn ingest(&self, api: &TestApiClient, draft: Draft, cause: Option<&str>) -> TestHttpResponse {
        let mut body: Value =
            serde_json::from_str(&self.author.ingest_body(&[self.author.sign(draft)])).unwrap();
        body["causedBy"] = json!(cause);
        api.post("/api/v1/ves/events/ingest", body.to_string()).await
    }

    async fn append(&self, event_type: &str, payload: Value, cause: Option<&str>) -> String {
        let draft = Draft { event_type: event_type.to_owned(), ..self.author.draft(&payload.to_string()) };
        let id = draft.event_id.to_string();
        assert_eq!(self.ingest(&self.node.api(), draft, cause).await.json()["eventsAccepted"], 1);
        id
    }

    async fn refund(&self, amount: u32, cause: Option<&str>) -> String {
        let request = json!({ "arguments": { "amount": amount }, "idempotency_key": amount.to_string(), "caused_by": cause });
        let response = self.post("/api/v1/actions/refund/calls", request).await;
        json_string(&response.get("data").unwrap_or(&response)["id"])
    }

    async fn story(&self, id: &str) -> Value {
        self.api().get(&format!("/api/v1/stories/{id}")).await.json()
    }

    async fn wait_for_story(&self, id: &str) -> Value {
        self.story(&format!("{id}?wait=20")).await
    }

    /// Lists stories one per page, so that every cursor is exercised.
    async fn list(&self, filter: &str) -> Vec<Value> {
        let mut stories = Vec::new();
        let mut cursor = String::new();
        loop {
            let page = self.api().get(&format!("/api/v1/stories?limit=1{filter}{cursor}")).await.json();
            stories.extend_from_slice(page["data"].as_array().unwrap());
            let Some(next) = page["next"].as_str() else { return stories };
            cursor = format!("&cursor={next}");
        }
    }

    async fn ids(&self, filter: &str) -> Vec<String> {
        self.list(filter).await.iter().map(|story| json_string(&story["id"])).collect()
    }

    async fn decide(&self, story: &str, decision: Value) {
        let login = json!({ "login": "reviewer", "password": "test-only-password", "organizationId": self.author.stream.tenant_id });
        let api = self.node.api().without_key();
        let session = api.post("/approvals/api/v1/auth/login", login.to_string()).await.json();
        let request = json_string(&steps(&self.story(story).await, "approval.started")[0]["entity_id"]);
        let person = api
            .with_only_header("authorization", &format!("Bearer {}", json_string(&session["data"]["token"])));
        person
            .post(&format!("/approvals/api/v1/workflow-instances/{request}/transition"), decision.to_string())
            .await
            .json();
    }

    async fn key_with(&self, mut members: Value) -> TestApiClient {
        members["tenantId"] = json!(self.author.stream.tenant_id);
        let path = format!("/api/v1/agents/{}/api-keys", self.author.draft("{}").source_agent_id);
        self.api()
            .with_key(&json_string(&self.node.api().post(&path, members.to_string()).await.json()["apiKey"]))
    }
}

fn json_string(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string")).to_owned()
}

fn steps<'a>(story: &'a Value, event_type: &str) -> Vec<&'a Value> {
    story["steps"].as_array().unwrap().iter().filter(|step| step["event_type"] == event_type).collect()
}

fn task(amount: u32) -> Value {
    json!({ "tool": "refund", "arguments": { "amount": amount } })
}

pub(crate) async fn commands_accept_id_prefixes(site: Arc<TestEnvironment>) {
    let org = StoryTestOrganization::start(&site, true).await;
    let data = async |line: &str| org.run(&format!("{line} --output json")).await.json(0)["data"].take();

    org.run("people add maria --roles REQUESTER").await.assert_exit_code(0);
    org.run("people add sam --roles SENIOR_APPROVER").await.assert_exit_code(0);
    org.run("people update maria --department Finance").await.assert_exit_code(0);
    let people = data("people").await;
    assert!(people.to_string().contains("Finance"), "{people}");
    assert_eq!(people, data("people list").await);

    let person = json_string(&people[0]["id"]);
    assert_eq!(data(&format!("people update {person:.8} --department Sales")).await["id"], person);

    site.write("example.yaml", org.run("workflows example").await.assert_exit_code(0).stdout.clone());
    for verb in ["check", "publish", "update"] {
        org.run(&format!("workflows {verb} example.yaml")).await.assert_exit_code(0);
    }
    assert_eq!(data("workflows list").await.as_array().unwrap().len(), 2);

    let call = org.refund(500, None).await;
    until(async || data("approvals list").await[0]["id"].is_string()).await;
    let request = json_string(&data("approvals list").await[0]["id"]);
    assert_eq!(data(&format!("approvals show {request:.8}")).await["id"], request);
    org.run(&format!("approvals proof {request:.8} --out request.json")).await.assert_exit_code(0);
    assert_eq!(data(&format!("calls cancel {call:.8}")).await["id"], call);
    assert!(org.run("calls show 00000000").await.assert_exit_code(1).stderr.contains("no call has an ID"));
    let story = json_string(&data(&format!("calls show {call}")).await["story_id"]);
    assert!(org.run(&format!("stories show {story:.8}")).await.assert_exit_code(0).stdout.contains(&story));
    assert!(org.run(&format!("stories show {call:.8}")).await.assert_exit_code(0).stdout.contains(&story));
    assert!(
        org.run("stories show deadbeef")
            .await
            .assert_exit_code(1)
            .stderr
            .contains("no event, call or delivery")
    );
    org.run(&format!("prove {call:.8} --out call.json")).await.assert_exit_code(0);
    assert_eq!(data(&format!("calls list --story {story:.8}")).await[0]["id"], call);
    let stories = org.run("stories list --output wide").await;
    assert!(stories.assert_exit_code(0).stdout.contains("call of refund: cancelled"), "{stories:?}");

    // The first short ID also parses as a sequence number that the stream lacks, and the second as the first
    // event's sequence number.
    let ids = ["12345678-a654-4410-9327-e58a1492ce77", "00000001-a654-4410-9327-e58a1492ce77"];
    for id in ids {
        let draft = Draft { event_id: id.parse().unwrap(), ..org.author.draft("{}") };
        assert_eq!(org.ingest(&org.node.api(), draft, None).await.json()["eventsAccepted"], 1);
    }
    let stream = format!("--tenant {} --store {}", org.author.stream.tenant_id, org.author.stream.store_id);
    assert!(org.run(&format!("explain 12345678 {stream}")).await.assert_exit_code(0).stdout.contains(ids[0]));
    assert!(org.run(&format!("explain 00000001 {stream}")).await.assert_exit_code(2).stderr.contains(ids[1]));

    org.deploy_tool_calling_agent().await;
    org.receiver.set_status(400);
    org.create_trigger("order", "rest", json!({ "url": org.receiver.url("/orders"), "max_attempts": 1 }))
        .await;
    org.append("order", json!({}), None).await;
    org.append("task", json!({ "tool": "absent" }), None).await;
    until(async || data("dead-letters list --kind deliveries").await[0]["id"].is_string()).await;
    until(async || data("dead-letters list --kind agents").await[0]["agent"] == "clerk").await;
    assert_eq!(data("agent dead-letters list").await[0]["agent"], "clerk");
    let admin = org.node.api();
    let listed = admin.get("/api/v1/agent-dead-letters").await.json();
    assert_eq!(listed["data"][0]["agent"], "clerk", "{listed}");
    org.run("dead-letters list --kind agents --status pending").await.assert_exit_code(2);

    let dead = data("dead-letters list --kind deliveries").await[0].take();
    let delivery = json_string(&dead["id"]);
    let trigger = json_string(&dead["trigger_id"]);
    assert_eq!(data(&format!("deliveries show {delivery:.8}")).await["id"], delivery);
    assert!(org.run(&format!("explain {delivery:.8}")).await.assert_exit_code(0).stdout.contains("order"));
    let misdirected = org.run(&format!("dead-letters show {delivery}")).await;
    assert!(misdirected.assert_exit_code(1).stderr.contains("bowline deliveries"), "{misdirected:?}");
    let misdirected = org.run(&format!("dead-letters retry {delivery:.8}")).await;
    assert!(misdirected.assert_exit_code(1).stderr.contains("bowline deliveries"), "{misdirected:?}");
    assert_eq!(data(&format!("deliveries show {delivery:.13}")).await["id"], delivery);
    assert_eq!(data(&format!("deliveries list --trigger {trigger:.8}")).await[0]["id"], delivery);
    assert!(
        org.run(&format!("triggers show {trigger:.8}")).await.assert_exit_code(0).stdout.contains(&trigger)
    );
    let event = json_string(&dead["event_id"]);
    assert_eq!(data(&format!("deliveries list --event {event:.8}")).await[0]["id"], delivery);
    org.run(&format!("triggers dry-run {trigger:.8} --event {event:.8}")).await.assert_exit_code(0);
    org.run("deliveries list --event deadbeef").await.assert_exit_code(1);
    assert!(
        org.run("explain 87654321").await.assert_exit_code(1).stderr.contains("no event, call or delivery")
    );
    let details = org.run(&format!("deliveries show {delivery:.8}")).await;
    let is_response = |line: &str| line.starts_with("last response") && line.ends_with("seen");
    assert!(details.assert_exit_code(0).stdout.lines().any(is_response), "{details:?}");

    org.receiver.set_status(429);
    let throttled = org.refund(5, None).await;
    let advice = format!("bowline deliveries retry --now {throttled}");
    until(async || org.run(&format!("calls retry {throttled:.8}")).await.stderr.contains(&advice)).await;

    // About one ID in 43 begins with eight decimal digits, which also parse as a sequence number.
    for amount in 501.. {
        let call = org.refund(amount, None).await;
        if call[..8].bytes().all(|byte| byte.is_ascii_digit()) {
            org.run(&format!("explain {call:.8}")).await.assert_exit_code(0);
            org.run(&format!("prove {call:.8} --out decimal.json")).await.assert_exit_code(0);
            break;
        }
    }
}

pub(crate) async fn failed_work_is_listed_with_its_fix(site: Arc<TestEnvironment>) {
    let org = StoryTestOrganization::start(&site, true).await;
    org.deploy_tool_calling_agent().await;
    org.create_trigger("order", "rest", json!({ "url": org.receiver.url("/orders"), "max_attempts": 1 }))
        .await;
    org.receiver.set_status(500);
    let unknown = org.refund(1, None).await;
    org.run(&format!("stories wait {unknown}")).await.assert_exit_code(1);
    org.receiver.set_status(400);
    let order = org.append("order", json!({}), None).await;
    org.append("task", json!({ "tool": "absent" }), None).await;
    let stranger = TestEventAuthor::for_stream(org.author.stream);
    stranger.ingest(&org.node.api(), &stranger.events(1)).await;
    let failed = org.refund(2, Some(&order)).await;
    let problems = async || -> Vec<Value> {
        org.list("&status=needs_attention")
            .await
            .iter()
            .flat_map(|story| story["problems"].as_array().unwrap().clone())
            .collect()
    };
    until(async || problems().await.len() == 5).await;
    let kinds: BTreeSet<_> = problems().await.iter().map(|problem| json_string(&problem["kind"])).collect();
    assert_eq!(Vec::from_iter(kinds), ["agent_message", "call", "delivery", "event"]);
    assert_eq!(org.ids("&status=needs_attention&event_type=order").await, [order.as_str()]);
    assert_eq!(
        org.run("stories list --status needs_attention")
            .await
            .assert_exit_code(0)
            .stdout
            .matches("fix: bowline")
            .count(),
        5
    );
    let outsider = AgentTestOrganization::create(&org.node).admin_api().await;
    for (api, count) in [(org.node.api(), 4), (outsider, 0)] {
        assert_eq!(
            api.get("/api/v1/stories?status=needs_attention").await.json()["data"].as_array().unwrap().len(),
            count
        );
    }
    for query in ["status=done", "cursor=x", "limit=0"] {
        assert_eq!(org.api().get(&format!("/api/v1/stories?{query}")).await.status, 400);
    }

    org.receiver.set_status(200);
    stranger.register(&org.node.api()).await;
    for (id, retried) in [(&order, json!([failed])), (&unknown, json!([]))] {
        assert_eq!(org.run(&format!("stories retry {id} --output json")).await.json(0)["retried"], retried);
    }
    for problem in problems().await {
        let fix = json_string(&problem["fix"])
            .replace("<succeeded|failed>", "succeeded")
            .replace("delete", "delete --yes");
        let words = Vec::from_iter(fix.split(' ').skip(1));
        let environment = [("BOWLINE_URL", org.node.address()), ("BOWLINE_API_KEY", crate::node::ADMIN_KEY)];
        bowline_with_env(&site.path(""), &environment, &words, "").await.assert_exit_code(0);
    }
    org.run(&format!("stories wait {order}")).await.assert_exit_code(0);
    assert_eq!(json!(problems().await), json!([]));
    assert_eq!(org.ids("").await.len(), 3);
}

pub(crate) async fn joined_events_are_proven_and_survive_the_erasure_of_their_cause(
    site: Arc<TestEnvironment>,
) {
    let org = StoryTestOrganization::start(&site, false).await;
    let stream = format!("--tenant {} --store {}", org.author.stream.tenant_id, org.author.stream.store_id);
    let order = org.append("order", json!({}), None).await;
    let call = org.refund(7, Some(&order)).await;
    assert_eq!(org.wait_for_story(&call).await["status"], "idle");
    site.write("note.json", r#"{"text":"kept"}"#);
    let command = format!(
        "append note.json {stream} --caused-by {call} --output json --api-key {}",
        crate::node::ADMIN_KEY
    );
    let note = json_string(&org.run(&command).await.json(0)["events"][0]["event_id"]);
    assert!(org.run(&format!("explain {call}")).await.assert_exit_code(0).stdout.contains(&note));

    // A replay, a rejected event and a cause from another organization must not add a step.
    let admin = org.node.api();
    let old = org.author.draft("{}");
    for cause in [None, Some(order.as_str())] {
        org.ingest(&admin, old.clone(), cause).await.json();
    }
    org.ingest(&admin, Draft { base_version: Some(99), ..org.author.draft("{}") }, Some(&order)).await.json();
    let other = TestEventAuthor::registered(&admin).await;
    let foreign = other.draft("{}");
    other.ingest(&admin, &[other.sign(foreign.clone())]).await;
    for cause in [Uuid::new_v4().to_string(), foreign.event_id.to_string()] {
        org.ingest(&admin, org.author.draft("{}"), Some(&cause))
            .await
            .assert_error(400, "INVALID_FIELD_VALUE");
    }
    let limited = org.key_with(json!({ "storeIds": [org.author.stream.store_id] })).await;
    assert_eq!(org.ingest(&limited, org.author.draft("{}"), Some(&order)).await.status, 403);
    assert_eq!(org.ids("").await, [order.as_str()]);

    for (erased, has_note) in [(&order, true), (&note, false)] {
        org.run(&format!("events erase {erased} {stream} --reason requested --yes"))
            .await
            .assert_exit_code(0);
        for subject in [&order, &call, &note] {
            let bundle = org.run(&format!("prove {subject}")).await.json(0);
            assert_eq!(bundle["format"], "bowline-proof-bundle/4");
            assert_eq!(bundle["events"].as_array().unwrap().len(), 5);
            assert_eq!(["kept", "amount"].map(|word| bundle.to_string().contains(word)), [has_note, false]);
        }
    }
}

pub(crate) async fn cancelling_ends_approvals_and_blocks_actions_and_tools(site: Arc<TestEnvironment>) {
    let org = StoryTestOrganization::start(&site, true).await;
    org.deploy_tool_calling_agent().await;
    org.create_trigger("order", "start_approval", json!({ "workflow": "Review", "title": "Order" })).await;
    let order = org.append("order", json!({}), None).await;
    org.append("task", task(500), Some(&order)).await;
    until(async || steps(&org.story(&order).await, "approval.started").len() == 2).await;
    until(async || org.ids("&status=awaiting_approval").await == [order.as_str()]).await;
    org.run(&format!("stories wait {order} --timeout 1")).await.assert_exit_code(1);
    org.post("/api/v1/agents/clerk/suspend", json!({})).await;
    org.append("task", json!({ "tool": "notify" }), Some(&order)).await;
    until(async || steps(&org.story(&order).await, "agent.message_issued").len() == 2).await;
    until(async || org.ids("&status=running").await == [order.as_str()]).await;

    let path = format!("/api/v1/stories/{order}/cancel");
    assert_eq!(org.key_with(json!({})).await.post(&path, "{}").await.status, 403);
    assert_eq!(
        AgentTestOrganization::create(&org.node).admin_api().await.post(&path, "{}").await.status,
        404
    );
    org.run(&format!("stories cancel {order} --reason duplicate")).await.assert_exit_code(0);
    org.post("/api/v1/agents/clerk/resume", json!({})).await;
    let late = org.append("order", json!({}), Some(&order)).await;
    until(async || org.story(&late).await.to_string().contains("STORY_CANCELLED: its story was cancelled"))
        .await;
    until(async || steps(&org.story(&order).await, "approval.cancelled").len() == 2).await;
    let story = org.wait_for_story(&order).await;
    assert_eq!(
        org.post(&path, json!({})).await,
        json!({ "id": order, "status": "cancelled", "in_flight": [] }),
        "{story}"
    );
    assert_eq!((steps(&story, "approval.started").len(), org.receiver.count()), (2, 0));
    assert_eq!(org.ids("&status=cancelled").await, [order.as_str()]);
    assert!(org.ids("&status=needs_attention").await.is_empty());
    org.api()
        .post(&format!("/api/v1/stories/{order}/retry"), "{}")
        .await
        .assert_error(400, "INVALID_FIELD_VALUE");
    org.run(&format!("prove {order}")).await.assert_exit_code(0);
}

pub(crate) async fn agents_wait_for_approvals_across_a_crash(site: Arc<TestEnvironment>) {
    let mut org = StoryTestOrganization::start(&site, true).await;
    let team = org.deploy_tool_calling_agent().await;
    let mut tasks = Vec::new();
    // Submit more tasks than an agent may have in flight.
    for amount in 101..113 {
        tasks.push(org.append("task", task(amount), None).await);
    }
    until(async || org.ids("&status=awaiting_approval").await.len() == tasks.len()).await;
    team.deploy(
        "tool-caller",
        "stranger",
        json!({ "manifest": { "actions": { "refund": { "use": "refund" } } } }),
    )
    .await;
    for (agent, performative) in [("clerk", "inform"), ("clerk-2", "inform"), ("stranger", "failure")] {
        let reply = team.invoke_for_reply(agent, &task(5)).await;
        assert_eq!(reply["performative"], performative, "{reply}");
    }
    org.node.kill();
    site.expire_leases().await;
    org.node = org.node.restart().await;
    org.decide(&tasks[0], json!({ "toState": 11, "comment": "no receipt" })).await;
    let rejected = org.wait_for_story(&tasks[0]).await;
    assert!(rejected["problems"].to_string().contains("rejected: no receipt"), "{rejected}");

    org.post("/api/v1/agents/clerk/suspend", json!({})).await;
    org.decide(&tasks[1], json!({ "toState": 10 })).await;
    org.run(&format!("stories wait {} --timeout 2", tasks[1])).await.assert_exit_code(1);
    assert_eq!(org.receiver.count(), 2);
    org.post("/api/v1/agents/clerk/resume", json!({})).await;
    assert_eq!(org.wait_for_story(&tasks[1]).await["status"], "idle");
    assert_eq!(org.api().request("DELETE", "/api/v1/agents/clerk?force=true", "").await.status, 204);
    until(async || !steps(&org.story(&tasks[2]).await, "action.cancelled").is_empty()).await;
    assert_eq!(
        Vec::from_iter(org.receiver.received().iter().map(|request| request.json()["amount"].clone())),
        [5, 5, 102]
    );
}

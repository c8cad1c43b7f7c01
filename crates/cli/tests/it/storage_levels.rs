//! Tests the feature gate through the API and the CLI: rejections during an upgrade, the status, and
//! rollbacks.
//!
//! An old node is simulated by what the database sees of it: a session that listens for events and reports no
//! level. An old binary is simulated by its schema. `mixed_releases` repeats the procedure with a real
//! binary.

use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use bowline_store::{LineStore, PostgresConfig, PostgresStore, SqliteConfig, SqliteStore, StoreError};
use serde_json::{Value, json};
use sqlx::{Connection, Executor as _, PgConnection};

use crate::agents_node::{AgentTestOrganization, read_agent_module};
use crate::approvals::{ApprovalsTestOrganization, decide, purchase_workflow};
use crate::author::{INGEST_PATH, TestEventAuthor};
use crate::backups::stop;
use crate::client::{TestApiClient, TestHttpResponse};
use crate::cluster_nodes::TestCluster;
use crate::commands::CliUser;
use crate::erasure::stream_flags;
use crate::node::{ADMIN_KEY, FinishedCommand, bowline_with_env};
use crate::released_node::{FIXTURES, ReleasedStoreRecording};
use crate::site::{TestEnvironment, until};

on_both! {
    feature_levels {
        a_rollback_is_possible_until_a_feature_is_used,
        a_finalized_database_rejects_the_previous_release_even_after_a_restore,
        features_of_agents_and_the_chain_prevent_a_rollback,
        a_cluster_is_finalized_only_with_every_member,
    }
}

mod external {
    tests! { Postgres:
        feature_levels {
            every_feature_is_rejected_while_an_old_node_is_connected,
            nodes_using_other_database_roles_are_detected,
        }
    }

    on_both! {
        feature_levels {
            released_data_keeps_the_level_of_its_release,
        }
    }
}

const LISTEN_SQL: &str = r#"LISTEN "bowline_tail";LISTEN "bowline_changes";"#;
const SCHEMA_0_3: i64 = 84;
const SCHEMA_0_4: i64 = 91;
pub(crate) const STATUS: &str = "/api/v1/upgrade";
pub(crate) const FINALIZE: &str = "/api/v1/upgrade/finalize";

/// Runs a command on the database of the node with this data folder, without contacting a node.
pub(crate) async fn run_offline(site: &TestEnvironment, data: &str, line: &str) -> FinishedCommand {
    let url = site.database_url();
    let environment = Vec::from_iter(url.as_deref().map(|url| ("DATABASE_URL", url)));
    let words: Vec<_> = line.split(' ').chain(["--data", data, "--output", "json"]).collect();
    bowline_with_env(&site.path(""), &environment, &words, "").await
}

/// A trigger that matches if the field is `DE`.
pub(crate) fn trigger(field: &str, action: Value) -> Value {
    let condition = json!({"condition_type": "field_match", "field": field, "operator": "eq", "value": "DE"});
    json!({"name": field, "registry": "line", "conditions": [condition], "actions": [action]})
}

pub(crate) fn append_action() -> Value {
    json!({"action_type": "append_event", "config": {"event_type": "seen", "entity_type": "order", "entity_id": "1"}})
}

pub(crate) fn assert_gated(response: &TestHttpResponse, node: &str) {
    assert!(response.assert_error(503, "SERVICE_UNAVAILABLE").contains(node), "{}", response.text);
    assert_eq!(response.body()["error"]["details"]["reason"], "upgrade_incomplete");
}

pub(crate) async fn connect_as_old_node(site: &TestEnvironment, name: &str) -> PgConnection {
    let url = format!("{}&application_name={name}", site.database_url().unwrap());
    let mut session = PgConnection::connect(&url).await.unwrap();
    session.execute(LISTEN_SQL).await.unwrap();
    session
}

/// Makes the session of an old node report a level, as nodes do from version 0.4.0 on.
async fn report_level(session: &mut PgConnection, level: i32) {
    let lock = sqlx::query("SELECT pg_advisory_lock_shared(x'626c766c'::int, $1)");
    lock.bind(level).execute(&mut *session).await.unwrap();
    // A node is recognized by the last statement of its listening session.
    session.execute(LISTEN_SQL).await.unwrap();
}

/// Returns whether a binary with this schema version can open the store.
async fn release_can_open_store(site: &TestEnvironment, schema_version: i64) -> bool {
    let schema = bowline_node::schema().up_to(schema_version);
    let opened: Result<Box<dyn LineStore>, _> = match site.database_url() {
        Some(url) => PostgresStore::open(PostgresConfig { schema, ..PostgresConfig::new(url) })
            .await
            .map(|open| Box::new(open.0) as _),
        None => SqliteStore::open(SqliteConfig { schema, ..SqliteConfig::new(site.path("data/bowline.db")) })
            .await
            .map(|open| Box::new(open.0) as _),
    };
    match opened {
        Ok(store) => store.close().await,
        Err(StoreError::NewerSchema { .. }) => return false,
        Err(error) => panic!("{error}"),
    }
    true
}

async fn put_policy(api: &TestApiClient) -> TestHttpResponse {
    let author = TestEventAuthor::new();
    let policy = json!({"tenantId": author.stream.tenant_id});
    api.request("PUT", &format!("/api/v1/agents/{}/policy", author.agent_id), policy.to_string()).await
}

fn possible_rollback_targets(status: &Value) -> Vec<&str> {
    let targets = status["rollback"].as_array().unwrap().iter().filter(|target| target["possible"] == true);
    targets.map(|target| target["release"].as_str().unwrap()).collect()
}

/// Returns a request for each way to use a feature through the main API, as the feature, the path and the
/// body.
fn gated_requests(author: &TestEventAuthor) -> Vec<(&'static str, &'static str, Value)> {
    let webhook = |name: &str, value: Value| json!({"action_type": "rest", "config": {"url": crate::site::closed_url(), name: value}});
    let plain = webhook("method", json!("POST"));
    let vectors: Value =
        serde_json::from_str(include_str!("../../../../clients/stateset-vectors.json")).unwrap();
    let version_2 = bowline_ves::sign_envelope_v2(author.draft("{}"), &author.key).unwrap().to_json();
    let schema = json!({"tenantId": author.stream.tenant_id, "eventType": "long", "schemaJson": {"pattern": "^.{0,1000}$"}});
    let code = base64::engine::general_purpose::STANDARD.encode(read_agent_module("echo"));
    vec![
        ("nested_fields", "/api/v1/triggers", trigger("customer.country", plain.clone())),
        ("nested_fields", "/api/v1/triggers", trigger("/customer/country", plain)),
        ("native_actions", "/api/v1/triggers", trigger("a", append_action())),
        ("native_actions", "/api/v1/triggers", trigger("b", webhook("record_outcome", json!(true)))),
        (
            "native_actions",
            "/api/v1/agents",
            json!({"name": "echo", "module": code, "manifest": {"events": ["order.*"]}}),
        ),
        (
            "ordered_deliveries",
            "/api/v1/triggers",
            trigger("c", webhook("ordering_key_template", json!("{{ c }}"))),
        ),
        ("hybrid_keys", "/api/v1/agents/keys", vectors["registration"].clone()),
        ("event_formats", INGEST_PATH, author.ingest_body(&[version_2]).parse().unwrap()),
        ("large_patterns", "/api/v1/schemas", schema),
    ]
}

/// Like `gated_requests`, but for approvals. First performs the setup steps, which every release can read.
async fn gated_approval_requests(org: &ApprovalsTestOrganization) -> Vec<(&'static str, String, Value)> {
    org.add_user("requester", "Requester", &["REQUESTER"]).await;
    org.add_user("approver", "Approver", &["APPROVER"]).await;
    let requester = org.user_api("requester").await;
    let mut workflow = purchase_workflow(1);
    let published = org.admin_api().post("/api/v1/workflows", workflow.to_string()).await.body();
    let request = json!({"templateId": published["data"]["id"], "title": "Desk", "data": {"amount": 5}});
    let started = requester.post("/api/v1/workflow-instances", request.to_string()).await.body();
    let id = started["data"]["id"].as_str().unwrap();
    assert_eq!(decide(&requester, id, 1).await.0, 200);
    workflow["name"] = json!("Strict");
    workflow["distinctApprovers"] = json!(true);
    [
        ("/api/v1/workflows".to_owned(), workflow),
        (
            "/api/v1/users".to_owned(),
            json!({"login": "clerk", "name": "Clerk", "roles": [], "department": "Finance"}),
        ),
        (format!("/api/v1/workflow-instances/{id}/cancel"), json!({"reason": "Duplicate"})),
    ]
    .map(|(path, body)| ("approval_extensions", path, body))
    .into()
}

async fn every_feature_is_rejected_while_an_old_node_is_connected(site: Arc<TestEnvironment>) {
    let settings = json!({
        "archive": {"destination": site.shared_folder("archive"), "interval_secs": 0}, "agents": {"enabled": true},
        "approvals": {"address": "127.0.0.1:0"}, "triggers": {"delivery": {"allow": ["127.0.0.1"]}},
    });
    let old = connect_as_old_node(&site, "old-gateway").await;
    let node = site.node_spec("data").config(&settings.to_string()).start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let tenant = author.stream.tenant_id;
    let stream = stream_flags(&author);
    let api = node.api().with_header("x-organization-id", &tenant.to_string());
    let org = ApprovalsTestOrganization::new(&node, tenant).await;
    author.append_events(&api, 3).await;
    site.write("secret", "the-token-of-the-source");
    let commands = [
        ("archive", format!("archive policy --keep 0s {stream}")),
        ("erasure", format!("holds place 1 --reason case {stream}")),
        ("erasure", format!("events erase 2 --reason request --yes {stream}")),
        ("key_rotation", "keys rotate-sequencer".to_owned()),
        ("key_rotation", "keys rotate-secrets".to_owned()),
        (
            "inbound_sources",
            format!("inbound set shop cloudevents --secret-file secret --organization {tenant}"),
        ),
    ];
    let mut requests: Vec<_> = gated_requests(&author)
        .into_iter()
        .map(|(feature, path, body)| (api.clone(), (feature, path.to_owned(), body)))
        .collect();
    requests
        .extend(gated_approval_requests(&org).await.into_iter().map(|request| (org.admin_api(), request)));

    let names = |text: &str, feature: &str| {
        text.contains(&format!("`{feature}`")) && text.contains("`old-gateway` at 127.0.0.1")
    };
    for (api, (feature, path, body)) in &requests {
        let response = api.post(path, body.to_string()).await;
        assert!(response.status == 503 && names(&response.text, feature), "{path}: {response:?}");
    }
    for (feature, command) in &commands {
        let ended = person.run(command).await;
        assert!(ended.code != Some(0) && names(&ended.stderr, feature), "{command}: {ended:?}");
    }
    assert_gated(&put_policy(&api).await, "old-gateway");
    assert_gated(&api.post(FINALIZE, "").await, "old-gateway");
    let status = person.run_json("upgrade status").await;
    assert_eq!(
        (&status["features"], possible_rollback_targets(&status)),
        (&json!([]), vec!["0.4.0", "0.3.0", "612256ba"])
    );
    assert_eq!(
        (&status["nodes"][0]["level"], &status["nodes"][1]["level"]),
        (&status["supported_level"], &Value::Null)
    );
    assert_eq!(author.head(&api).await["head_sequence"], 3);

    old.close().await.unwrap();
    for (api, (_, path, body)) in &requests {
        let response = api.post(path, body.to_string()).await;
        assert!(response.status < 300, "{path}: {response:?}");
    }
    for (_, command) in &commands {
        person.run_json(command).await;
    }
    let status = person.run_json("upgrade status").await;
    assert_eq!(
        (status["features"].as_array().unwrap().len(), possible_rollback_targets(&status)),
        (11, vec!["0.4.0", "0.3.0"]),
        "{status}"
    );
}

async fn nodes_using_other_database_roles_are_detected(site: Arc<TestEnvironment>) {
    let mut url = reqwest::Url::parse(&site.database_url().unwrap()).unwrap();
    let role = format!("role_{}", &url.path()[1..]);
    site.execute(&format!(
        "CREATE ROLE {role} LOGIN PASSWORD 'test' IN ROLE pg_read_all_data, pg_write_all_data"
    ))
    .await;
    url.set_username(&role).and(url.set_password(Some("test"))).unwrap();
    let node = site.node_spec("data").env("DATABASE_URL", url.as_str()).start().await;
    let _upgraded = site.node_spec("other").start().await;
    let _unrelated = PgConnection::connect(&site.database_url().unwrap()).await.unwrap();
    let old = connect_as_old_node(&site, "action-workers").await;
    assert_gated(&put_policy(&node.api()).await, "`action-workers` of the database role");
    old.close().await.unwrap();
    until(async || put_policy(&node.api()).await.status == 200).await;
}

async fn a_rollback_is_possible_until_a_feature_is_used(site: Arc<TestEnvironment>) {
    let roll_back = async |arguments: &str| {
        run_offline(&site, "data", &format!("upgrade rollback --to {arguments}")).await
    };
    let spec = site.node_spec("data");
    let node = spec.start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    author.append_events(&node.api(), 2).await;
    assert!(roll_back("612256ba").await.assert_exit_code(1).stderr.contains("NODES_CONNECTED"));
    stop(node).await;
    site.execute_on_store("data", "INSERT INTO chain_abandoned VALUES ('test', 1, 1, 1)").await;
    until(async || roll_back("612256ba").await.assert_exit_code(1).stderr.contains("WORK_UNFINISHED")).await;
    site.execute_on_store("data", "DELETE FROM chain_abandoned").await;
    let later: Value = (76..=bowline_node::schema().version()).collect();
    for (arguments, removed) in
        [("612256ba --dry-run", &later), ("612256ba", &later), ("612256ba", &json!([]))]
    {
        assert_eq!(&roll_back(arguments).await.json(0)["removed_migrations"], removed);
    }
    // The backup before the next upgrade must not be confused by the tables that the rollback left.
    assert_eq!(
        run_offline(&site, "data", "backup create --destination backup").await.json(0)["schema_version"],
        75
    );
    run_offline(&site, "data", "backup restore --replace --destination backup").await.assert_exit_code(0);
    roll_back("612256ba").await.assert_exit_code(0);

    let node = spec.start().await;
    assert_eq!(author.read(&node.api(), 10).await.len(), 2);
    assert_eq!(node.api().get(STATUS).await.json()["level"], 1);
    put_policy(&node.api()).await.json();
    stop(node).await;
    assert_eq!(
        possible_rollback_targets(&run_offline(&site, "data", "upgrade status").await.json(0)),
        ["0.4.0", "0.3.0"]
    );
    assert!(roll_back("612256ba").await.assert_exit_code(1).stderr.contains("agent_policies"));
    until(async || roll_back("5031aad3").await.code == Some(0)).await;
    assert!(release_can_open_store(&site, SCHEMA_0_3).await);
    assert!(roll_back("612256ba").await.assert_exit_code(1).stderr.contains("FEATURES_USED"));
}

async fn a_finalized_database_rejects_the_previous_release_even_after_a_restore(site: Arc<TestEnvironment>) {
    let spec = site.node_spec("data");
    stop(spec.start().await).await;
    assert!(
        !release_can_open_store(&site, SCHEMA_0_3).await,
        "it would use features without raising the level"
    );
    until(async || run_offline(&site, "data", "upgrade rollback --to 0.3.0").await.code == Some(0)).await;
    stop(spec.start().await).await;
    assert!(release_can_open_store(&site, SCHEMA_0_3).await);
    assert!(release_can_open_store(&site, SCHEMA_0_4).await);
    let node = spec.start().await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    person.run("upgrade finalize").await.assert_exit_code(2);
    person.run("upgrade status --config missing.yaml").await.assert_exit_code(2);
    let status = person.run_json("upgrade finalize --yes").await;
    assert_eq!((&status["level"], possible_rollback_targets(&status).len()), (&status["supported_level"], 0));
    stop(node).await;
    for command in ["backup create --destination backup", "backup restore --replace --destination backup"] {
        run_offline(&site, "data", command).await.assert_exit_code(0);
        for (release, schema_version) in [("0.3.0", SCHEMA_0_3), ("0.4.0", SCHEMA_0_4)] {
            assert!(!release_can_open_store(&site, schema_version).await);
            let rollback = run_offline(&site, "data", &format!("upgrade rollback --to {release}")).await;
            assert!(rollback.assert_exit_code(1).stderr.contains("finalized"));
        }
    }
    assert_eq!(spec.start().await.api().get("/ready").await.status, 200);
}

async fn features_of_agents_and_the_chain_prevent_a_rollback(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config("{agents: {enabled: true}, chain: {id: test}}").start().await;
    let features = async || node.api().get(STATUS).await.json()["features"].take();
    let team = AgentTestOrganization::create(&node);
    team.deploy("echo", "plain", json!({})).await;
    until(async || features().await == json!(["chain_rules_2"])).await;
    team.deploy("echo", "exposed", json!({"manifest": {"mcp": {"description": "Echoes"}}})).await;
    assert_eq!(features().await, json!(["agent_extensions", "chain_rules_2"]));
}

async fn a_cluster_is_finalized_only_with_every_member(site: Arc<TestEnvironment>) {
    let mut cluster = TestCluster::start_with_size(&site, 3).await;
    assert_eq!(possible_rollback_targets(&cluster.api(1).get(STATUS).await.json()), ["0.4.0", "0.3.0"]);
    cluster.stop(3).await;
    assert_gated(&cluster.api(2).post(FINALIZE, "").await, "node-3");
    assert_eq!(cluster.api(2).get(STATUS).await.json()["level"], 2);
    cluster.start(3, "").await;
    cluster.until_healthy().await;
    let status = cluster.api(2).post(FINALIZE, "").await.json();
    assert_eq!(status["members"][2], json!({"name": "node-3", "level": status["supported_level"]}));
    cluster.kill(3);
    assert!(
        possible_rollback_targets(&run_offline(&site, "node-3", "upgrade status").await.json(0)).is_empty()
    );
    let downgrade = cluster.api(1).post("/api/v1/cluster/upgrade", r#"{"version":"v0.4.0"}"#).await;
    assert!(downgrade.assert_error(409, "AGENT_STATE_CONFLICT").contains("feature level"), "{downgrade:?}");
}

async fn released_data_keeps_the_level_of_its_release(site: Arc<TestEnvironment>) {
    for (release, level) in [("612256ba", 1), ("5031aad3", 2), ("45a44443", 3)] {
        let recording = ReleasedStoreRecording::unpack(&site, &Path::new(FIXTURES).join(release)).await;
        assert_eq!(run_offline(&site, "data", "upgrade status").await.json(0)["level"], level);
        let mut old =
            if site.database_url().is_some() { Some(connect_as_old_node(&site, "old").await) } else { None };
        if let Some(session) = old.as_mut()
            && level >= 3
        {
            report_level(session, level).await;
        }
        let node = recording.start("gateway,sidecar,chain,agents,indexer,triggers").await;
        let api = recording.api(&node, "API_PORT");
        let status = api.get(STATUS).await.json();
        assert_eq!(
            (&status["level"], status["features"].to_string().contains("unrecorded")),
            (&json!(level), level == 2)
        );
        if old.is_some() {
            // The features of the previous release stay available while its nodes are replaced.
            assert_eq!(put_policy(&api).await.status, if level == 1 { 503 } else { 200 });
            assert_gated(&api.post(FINALIZE, "").await, "`old`");
        }
        stop(node).await;
        until(async || {
            run_offline(&site, "data", &format!("upgrade rollback --to {release}")).await.code == Some(0)
        })
        .await;
    }
}

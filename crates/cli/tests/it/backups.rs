//! Tests backups as an operator uses them: created while a node is under load, restored with the CLI, and
//! then served by a node. They are stored in a directory and in a bucket on a real S3 server.
//!
//! A backup must contain everything that was acknowledged before it began, and the restored store must pass
//! `verify store`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use uuid::Uuid;

use crate::agents_node::{AgentTestOrganization, increment_message, settings};
use crate::author::{TestEventAuthor, assert_gapless_and_unique};
use crate::client::TestApiClient;
use crate::load::WriteLoad;
use crate::node::{FinishedCommand, Node, bowline_with_env};
use crate::site::{TestEnvironment, from_xtask, until, within_deadline};

/// Runs backup commands for one store, with its data directory, database and backup destination.
struct BackupOperator {
    site: Arc<TestEnvironment>,
    data: String,
    database: Vec<String>,
    destination: Vec<String>,
}

impl BackupOperator {
    fn new(site: &Arc<TestEnvironment>, data: &str, destination: &[&str]) -> Self {
        Self {
            site: Arc::clone(site),
            data: site.path(data).to_str().unwrap().to_owned(),
            database: site.database_url().map_or_else(Vec::new, |url| vec!["--database-url".to_owned(), url]),
            destination: destination.iter().map(|&word| word.to_owned()).collect(),
        }
    }

    async fn run(&self, words: &[&str], more: &[&[String]]) -> FinishedCommand {
        let mut line: Vec<&str> = words.to_vec();
        line.extend(["--data", &self.data, "--output", "json"]);
        line.extend(more.iter().copied().flatten().map(String::as_str));
        let secrets = [("AWS_ACCESS_KEY_ID", "tests"), ("AWS_SECRET_ACCESS_KEY", "tests")];
        bowline_with_env(&self.site.path(""), &secrets, &line, "").await
    }

    async fn create_backup(&self) -> Value {
        self.run(&["backup", "create"], &[&self.destination, &self.database]).await.json(0)
    }

    async fn restore(&self, flags: &[&str]) -> FinishedCommand {
        let words: Vec<&str> = ["backup", "restore"].into_iter().chain(flags.iter().copied()).collect();
        self.run(&words, &[&self.destination, &self.database]).await
    }

    async fn verify_backup(&self) -> FinishedCommand {
        let scratch =
            Vec::from_iter(self.site.database_url().map(|url| format!("--scratch-database-url={url}")));
        self.run(&["backup", "verify"], &[&self.destination, &scratch]).await
    }

    async fn verify_store(&self) -> FinishedCommand {
        self.run(&["verify", "store"], &[&self.database]).await
    }
}

/// Shuts a node down gracefully.
pub(crate) async fn stop(mut node: Node) {
    node.terminate();
    assert!(node.wait_for_exit().await.success());
}

pub(crate) async fn backup_under_load_restores_and_accepts_appends(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    let before = author.append_events(&api, 50).await;
    let load = WriteLoad::start(&api, &author, 3);
    load.until_acknowledged(10).await;
    let backups = site.path("backups");
    let operator = BackupOperator::new(&site, "data", &["--destination", backups.to_str().unwrap()]);
    let created = operator.create_backup().await;
    let head = created["events"].as_u64().unwrap();
    assert!(head >= 50 + 10 * 5, "{created}");
    assert_eq!(created["has_keys"], true);
    assert_eq!(operator.verify_store().await.json(0)["clean"], true, "beside a running node");
    let in_use = operator.restore(&["--replace"]).await;
    assert!(in_use.assert_exit_code(2).stderr.contains("stop the node"), "{in_use:?}");
    stop(node).await;
    drop(load.finish().await);

    // Restore into an empty data directory. The database is the same, and its old tables are moved aside.
    let fresh = BackupOperator { data: site.path("fresh").to_str().unwrap().to_owned(), ..operator };
    let mut flags = vec!["--identity", "data/recovery.key"];
    flags.extend(site.database_url().map(|_| "--replace"));
    let restored = fresh.restore(&flags).await.json(0);
    assert_eq!(restored["restored"]["events"], head, "{restored}");
    assert_eq!(restored["old_store"].is_string(), site.database_url().is_some());
    assert_eq!(restored["revocations"]["carried_over"], site.database_url().is_some(), "{restored}");
    let verified = fresh.verify_store().await.json(0);
    assert_eq!((&verified["events"], &verified["findings"]), (&json!(head), &json!([])));
    let node = site.node_spec("fresh").start().await;
    let api = node.api();
    let stored = author.read(&api, 1_000).await;
    assert_gapless_and_unique(&stored);
    assert_eq!(stored.len() as u64, head);
    for event in &before {
        let id = serde_json::from_str::<Value>(event).unwrap()["event_id"].as_str().unwrap().to_owned();
        assert!(stored.iter().any(|stored| stored.event_id.to_string() == id), "lost: {id}");
    }
    let next = author.ingest(&api, &author.events(3)).await;
    assert_eq!((next.sequence_start, next.sequence_end), (Some(head + 1), Some(head + 3)));
    stop(node).await;
    assert_eq!(fresh.verify_store().await.json(0)["events"], head + 4, "with the restore record");
}

pub(crate) async fn s3_backups_behave_like_directory_backups(site: Arc<TestEnvironment>) {
    let endpoint = from_xtask("BOWLINE_TEST_S3_URL");
    let bucket = format!("b{}", Uuid::new_v4().simple());
    let s3 = TestApiClient::new(&endpoint);
    assert_eq!(s3.try_request("PUT", &format!("/{bucket}"), String::new()).await.unwrap().status, 200);
    let node = site.node_spec("data").start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    author.append_events(&node.api(), 20).await;
    author.commit(&node.api(), None, None).await.json();
    let place = format!("s3://{bucket}/line/backups");
    let operator = BackupOperator::new(
        &site,
        "data",
        &["--destination", &place, "--endpoint", &endpoint, "--region", "us-east-1"],
    );
    operator.create_backup().await;
    author.append_events(&node.api(), 5).await;
    let newest = operator.create_backup().await;
    let listed = operator.run(&["backup", "list"], &[&operator.destination]).await.json(0);
    let listed: Vec<_> =
        listed["backups"].as_array().unwrap().iter().map(|backup| backup["events"].clone()).collect();
    assert_eq!(listed, [20, 25]);
    assert_eq!(operator.verify_backup().await.json(0)["intact"], true);
    stop(node).await;
    assert!(operator.restore(&[]).await.assert_exit_code(2).stderr.contains("--replace"));
    assert_eq!(operator.restore(&["--replace"]).await.json(0)["restored"]["id"], newest["id"]);
    assert_eq!(operator.verify_store().await.json(0)["events"], 25);

    let id = newest["id"].as_str().unwrap();
    let largest = if site.database_url().is_some() { "ves_events.copy.gz" } else { "bowline.db.gz" };
    let object = format!("/{bucket}/line/backups/{id}/{largest}");
    assert_eq!(s3.try_request("PUT", &object, "nothing of it".to_owned()).await.unwrap().status, 200);
    let damaged = operator.verify_backup().await;
    assert!(damaged.assert_exit_code(1).stderr.contains(largest), "{damaged:?}");
    operator.restore(&["--replace"]).await.assert_exit_code(1);
    assert_eq!(operator.verify_store().await.json(0)["events"], 25, "the store is as it was");
    let pruned = operator.run(&["backup", "prune", "--keep", "1"], &[&operator.destination]).await.json(0);
    assert_eq!(pruned["removed"].as_array().unwrap().len(), 1, "{pruned}");
    operator
        .run(&["backup", "verify", "20250101T000000000Z-00000000"], &[&operator.destination])
        .await
        .assert_exit_code(1);
}

/// Starts a backup or verification job on the node and waits for it to finish. Returns the node's backup
/// list.
pub(crate) async fn run_backup_job(api: &TestApiClient, path: &str) -> Value {
    let started = api.post(path, "").await;
    assert_eq!((started.status, &started.body()["state"]), (202, &json!("running")), "{}", started.text);
    let list = async || api.get("/api/v1/backups").await.json();
    until(async || list().await["work"]["state"] != "running").await;
    list().await
}

pub(crate) async fn an_administrator_makes_and_verifies_a_backup_over_the_api(site: Arc<TestEnvironment>) {
    let backups = site.path("backups");
    let settings = format!("backup:\n  destination: {}\n", backups.display());
    let node = site.node_spec("data").config(&settings).start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    author.append_events(&api, 3).await;
    assert_eq!(api.get("/api/v1/backups").await.json()["data"], json!([]));
    api.post("/api/v1/backups", r#"{"destination":"/etc"}"#).await.assert_error(400, "INVALID_REQUEST_BODY");
    let created = run_backup_job(&api, "/api/v1/backups").await;
    let backup = &created["data"][0];
    assert_eq!((&backup["events"], &backup["has_keys"]), (&json!(3), &json!(true)), "{created}");
    let id = backup["id"].as_str().unwrap();
    assert_eq!(
        (&created["work"]["state"], &created["work"]["backup_id"]),
        (&json!("done"), &json!(id)),
        "{created}"
    );

    let verify = format!("/api/v1/backups/{id}/verify");
    assert_eq!(run_backup_job(&api, &verify).await["work"]["state"], "done");
    let largest = if site.database_url().is_some() { "ves_events.copy.gz" } else { "bowline.db.gz" };
    std::fs::write(backups.join(id).join(largest), "nothing of it").unwrap();
    let damaged = run_backup_job(&api, &verify).await["work"].take();
    assert_eq!(damaged["state"], "failed", "{damaged}");
    assert!(damaged["outcome"].as_str().unwrap().contains(largest), "{damaged}");
    api.post("/api/v1/backups/of-nobody/verify", "").await.assert_error(400, "INVALID_FIELD_VALUE");
}

/// Sends durable messages to counter agents and tracks them.
#[derive(Debug, Clone, Default)]
struct DurableMessageSender {
    /// The messages that the node has acknowledged.
    acknowledged: Arc<Mutex<Vec<Value>>>,
    is_stopped: Arc<AtomicBool>,
}

impl DurableMessageSender {
    const AGENTS: [&str; 2] = ["busy", "waiting"];

    async fn send(self, team: AgentTestOrganization) {
        for agent in Self::AGENTS.into_iter().cycle() {
            if self.is_stopped.load(Ordering::Relaxed) {
                return;
            }
            let message = increment_message(agent, "exactly_once");
            assert_eq!(team.send(&message).await.status, 202);
            self.acknowledged.lock().unwrap().push(message);
        }
    }

    fn acknowledged_messages(&self) -> Vec<Value> {
        self.acknowledged.lock().unwrap().clone()
    }
}

pub(crate) async fn backup_includes_agent_state_and_mailboxes(site: Arc<TestEnvironment>) {
    let backups = site.path("backups");
    let mut config: Value = serde_json::from_str(&settings(&json!({}))).unwrap();
    config["backup"] = json!({ "destination": backups });
    let node = site.node_spec("data").config(&config.to_string()).start().await;
    let team = AgentTestOrganization::create(&node);
    let messages = DurableMessageSender::default();
    for agent in DurableMessageSender::AGENTS {
        let resources = json!({ "mailbox": 100_000, "mailbox_mib": 64 });
        team.deploy("counter", agent, json!({ "manifest": { "resources": resources } })).await;
    }
    team.invoke_for_reply("waiting", &json!({ "add": 7 })).await;
    team.post_change("agents/waiting/suspend", json!({})).await;
    let senders: Vec<_> = (0..3).map(|_| tokio::spawn(messages.clone().send(team.clone()))).collect();
    until(async || messages.acknowledged_messages().len() >= 100).await;
    let before = messages.acknowledged_messages();
    let operator = BackupOperator::new(&site, "data", &["--destination", backups.to_str().unwrap()]);
    let created = operator.create_backup().await;
    let paused_ms = created["parts"][0]["paused_ms"].as_u64().unwrap();
    assert_eq!(created["parts"], json!([{ "part": "agents", "paused_ms": paused_ms }]), "{created}");
    let second = run_backup_job(&node.api(), "/api/v1/backups").await["work"].take();
    assert!(second["outcome"].as_str().unwrap().contains("agents: in the backup"), "{second}");
    messages.is_stopped.store(true, Ordering::Relaxed);
    for sender in senders {
        within_deadline(sender).await.unwrap();
    }
    assert_eq!(operator.verify_backup().await.json(0)["findings_in_files"], json!([]));
    assert_eq!(operator.verify_store().await.json(0)["clean"], true, "beside a running node");
    stop(node).await;

    let fresh = BackupOperator { data: site.path("fresh").to_str().unwrap().to_owned(), ..operator };
    let mut words = vec![created["id"].as_str().unwrap(), "--identity", "data/recovery.key"];
    words.extend(site.database_url().is_some().then_some("--replace"));
    let restored = fresh.restore(&words).await.json(0);
    assert_eq!(restored["parts"], json!([{ "part": "agents", "old_files": null }]), "{restored}");
    let node = site.node_spec("fresh").config(&config.to_string()).start().await;
    let team = team.reconnect(&node);
    team.post_change("agents/waiting/resume", json!({})).await;
    for agent in DurableMessageSender::AGENTS {
        team.until_idle(agent).await;
        let promised = before.iter().filter(|message| message["to"] == agent).count() as u64;
        let promised = promised + if agent == "waiting" { 7 } else { 0 };
        let [count, total] = team.counter_values(agent).await;
        assert_eq!(count, total, "the memory and the keys of {agent} are of different moments");
        assert!(total >= promised, "{agent} has counted {total} of {promised}");
    }
    for message in &before {
        assert_eq!(team.send(message).await.body()["status"], "duplicate", "{message} was lost");
    }
}

pub(crate) async fn verify_store_exit_code_reports_corruption(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    author.append_events(&node.api(), 5).await;
    let operator = BackupOperator::new(&site, "data", &[]);
    operator.verify_store().await.assert_exit_code(0);
    site.execute("UPDATE ves_events SET entity_id = 'another' WHERE sequence_number = 3").await;
    let verified = operator.verify_store().await;
    let report = verified.json(1);
    let found =
        &report["findings"].as_array().unwrap().iter().find(|found| found["kind"] == "signing_hash").unwrap();
    assert_eq!((&found["sequence_number"], &found["stream"]), (&json!(3), &json!(author.stream.to_string())));
    assert!(verified.stderr.contains("the store has"), "{verified:?}");
    let elsewhere = ["verify", "store", "nowhere"];
    assert_eq!(bowline_with_env(&site.path(""), &[], &elsewhere, "").await.code, Some(2));
}

#[tokio::test]
async fn an_ignored_aws_profile_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let bucket = crate::receiver::TestWebhookReceiver::start().await;
    bucket.set_status(403);
    // With static keys, the client contacts nothing but the endpoint.
    let environment =
        [("AWS_PROFILE", "backups"), ("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "key")];
    let arguments = ["backup", "list", "--destination", "s3://backups", "--endpoint", &bucket.url("")];
    let ended = crate::node::bowline_with_env(folder.path(), &environment, &arguments, "").await;
    assert!(ended.stderr.contains("AWS_PROFILE is ignored"), "{ended:?}");
}

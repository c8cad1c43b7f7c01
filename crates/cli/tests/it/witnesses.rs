//! Tests the checkpoint log with real witnesses: witnessed proofs, outages, key rotations and restores.
//!
//! Each witness is a process with a monitor. The rules for individual alarms are tested in `bowline-witness`.

use std::fs;
use std::sync::Arc;

use bowline_causation::names::JOURNAL_STORE;
use bowline_types::{StoreId, StreamId, TenantId};
use serde_json::{Value, json};

use crate::author::TestEventAuthor;
use crate::backups::stop;
use crate::commands::CliUser;
use crate::erasure::{erase_command, stream_flags};
use crate::node::{ADMIN_KEY, Node, RunningCommand, bowline};
use crate::shop::PurchaseExampleFixture;
use crate::site::{TestEnvironment, closed_port, until};

on_both! {
    witnesses {
        proofs_carry_a_checkpoint_that_cannot_be_stripped,
        an_outage_and_key_rotations_lose_nothing,
        the_log_survives_restores,
        monitor_status_shows_stream_heads_and_warns_of_unknown_streams,
    }
}

mod one_engine {
    mod sqlite {
        tests! { Sqlite: witnesses { the_demo_catches_a_rewritten_history, } }
    }

    mod postgres {
        tests! { Postgres: witnesses { nodes_share_one_log, } }
    }
}

pub(crate) const LOG_ORIGIN: &str = "shop.example/log";

/// A counterparty that runs a witness, with its key and listen address.
pub(crate) struct WitnessOperator {
    site: Arc<TestEnvironment>,
    pub(crate) key: String,
    pub(crate) address: String,
}

impl WitnessOperator {
    pub(crate) async fn new(site: &Arc<TestEnvironment>) -> Self {
        let status = bowline(
            &site.path(""),
            &["witness", "--name", "supplier.example/w1", "status", "--data", "supplier", "--output", "json"],
        )
        .await;
        Self {
            site: Arc::clone(site),
            key: status.json(0)["key"].as_str().unwrap().to_owned(),
            address: format!("127.0.0.1:{}", closed_port()),
        }
    }

    pub(crate) fn settings(&self) -> String {
        settings(&self.key, &self.address)
    }

    /// Starts the witness with the log's current keys, and with a monitor of the author's stream.
    pub(crate) async fn start(&self, node: &Node, author: &TestEventAuthor) -> RunningCommand {
        let operator = admin(&self.site, node);
        let credential =
            operator.run(&format!("checkpoints monitor-key --tenant {}", author.stream.tenant_id)).await;
        let credential = credential.assert_exit_code(0).stdout.trim();
        assert_eq!(node.api().with_key(credential).get(&author.path("events", "")).await.status, 403);
        let logs: String = log_keys(&operator).await.iter().map(|key| format!(" --log {key}")).collect();
        let stream = format!("{}/{}", author.stream.tenant_id, author.stream.store_id);
        self.serve(&format!("--monitor {stream} --url {} --api-key {credential}{logs}", node.address())).await
    }

    /// Starts the witness with these options.
    pub(crate) async fn serve(&self, options: &str) -> RunningCommand {
        let command = format!("witness --data supplier --listen {} --interval 1s {options}", self.address);
        let mut running =
            RunningCommand::start(&self.site.path(""), &command.split_whitespace().collect::<Vec<_>>());
        assert!(running.next_line().await.contains(&self.key));
        running
    }

    pub(crate) async fn run(&self, command: &str) -> Value {
        let command = format!("witness {command} --data supplier --output json");
        serde_json::from_str(
            &bowline(&self.site.path(""), &command.split(' ').collect::<Vec<_>>()).await.stdout,
        )
        .unwrap()
    }

    pub(crate) async fn alarms(&self) -> Vec<Value> {
        self.run("status").await["alarms"].as_array().unwrap().clone()
    }
}

pub(crate) fn settings(key: &str, address: &str) -> String {
    let witnesses = json!([{ "key": key, "url": format!("http://{address}") }]);
    format!("checkpoints: {}\n", json!({ "origin": LOG_ORIGIN, "interval_ms": 100, "witnesses": witnesses }))
}

pub(crate) fn admin(site: &TestEnvironment, node: &Node) -> CliUser {
    CliUser::with_key(site, node, ADMIN_KEY)
}

pub(crate) async fn log_keys(operator: &CliUser) -> Vec<String> {
    until(async || operator.run_json("checkpoints status").await["keys"] != json!([])).await;
    serde_json::from_value(operator.run_json("checkpoints status").await["keys"].take()).unwrap()
}

async fn save_policy(site: &TestEnvironment, operator: &CliUser) {
    site.write("policy", &operator.run("checkpoints policy").await.assert_exit_code(0).stdout);
}

pub(crate) async fn commit(node: &Node, author: &TestEventAuthor) {
    author.append_events(&node.api(), 2).await;
    author.commit(&node.api(), None, None).await.json();
}

/// Exports the stream with a witnessed checkpoint, and returns that checkpoint as the verifier reports it.
pub(crate) async fn export_witnessed_checkpoint(
    site: &TestEnvironment,
    node: &Node,
    author: &TestEventAuthor,
) -> Value {
    let operator = admin(site, node);
    if !site.path("policy").exists() {
        save_policy(site, &operator).await;
    }
    fs::remove_file(site.path("export")).ok();
    operator
        .run(&format!("export --witnessed --out export {}", stream_flags(author)))
        .await
        .assert_exit_code(0);
    operator.run_json("verify export export --policy policy").await["checkpoint"].take()
}

async fn proofs_carry_a_checkpoint_that_cannot_be_stripped(site: Arc<TestEnvironment>) {
    let supplier = WitnessOperator::new(&site).await;
    let archive = json!({ "destination": site.shared_folder("archive"), "interval_secs": 0 });
    let shop = PurchaseExampleFixture::start_with(
        &site,
        "",
        &format!("{}archive: {archive}\n", supplier.settings()),
    )
    .await;
    let node = &shop.node;
    let author = &shop.author;
    let operator = admin(&site, &shop.node);
    let _witness = supplier.start(node, author).await;
    let order = shop.append_order().await;
    let approval = shop.until_step(&order, "approval.started").await;
    shop.decide(&approval, true).await;
    shop.until_step(&order, "delivery.succeeded").await;
    save_policy(&site, &operator).await;
    let verify = async |kind: &str, text: String| {
        site.write("file", text);
        operator.run(&format!("verify {kind} file --policy policy")).await
    };

    for (kind, command) in
        [("bundle", format!("prove {order}")), ("approval", format!("approvals proof {approval}"))]
    {
        let proof = async |option: &str| {
            let name = format!("{kind}{option}");
            shop.run(&format!("{command} --out {name} {option}").split_whitespace().collect::<Vec<_>>())
                .await
                .assert_exit_code(0);
            fs::read_to_string(site.path(&name)).unwrap()
        };
        let plain = proof("").await;
        let genuine = proof("--witnessed").await;
        assert!(
            verify(kind, genuine.clone())
                .await
                .assert_exit_code(0)
                .stdout
                .contains("cosigned by supplier.example/w1")
        );
        let evidence = serde_json::from_str::<Value>(&genuine).unwrap()["checkpoint"].take();
        assert!(evidence.to_string().len() <= 2_000 * evidence["inclusions"].as_array().unwrap().len());
        let cosignature = format!("{}\\n", evidence["note"].as_str().unwrap().lines().last().unwrap());
        let hash = evidence["inclusions"][0]["path"][0].as_str().unwrap();
        for (file, problem) in [
            (plain, "checkpoint"),
            (genuine.replace(&cosignature, ""), "quorum"),
            (genuine.replace(hash, &format!("{}=", "A".repeat(43))), "not the one in the checkpoint"),
        ] {
            let rejected = verify(kind, file).await;
            assert!(rejected.assert_exit_code(1).stderr.contains(problem), "{rejected:?}");
        }
    }

    let commit = async || {
        shop.append("note.added", json!({})).await;
        author.commit(&node.api(), None, None).await.json();
    };
    commit().await;
    let archival = format!("archive policy --keep 0s {}", stream_flags(author));
    until(async || operator.run_json(&archival).await["ready_events"] != 0).await;
    operator.run_json("archive run").await;
    operator.run_json(&erase_command(author, "1")).await;
    commit().await;
    assert_eq!(
        export_witnessed_checkpoint(&site, node, author).await["witnesses"][0]["name"],
        "supplier.example/w1"
    );
    let export = fs::read_to_string(site.path("export")).unwrap();
    let is_added = |line: &&str| line.starts_with(r#"{"checkpoint""#) || line.starts_with(r#"{"inclusion""#);
    verify("export", export.lines().filter(|line| !is_added(line)).map(|line| format!("{line}\n")).collect())
        .await
        .assert_exit_code(1);
    verify("export", node.api().get(&author.path("export", "")).await.text).await.assert_exit_code(1);
    site.write(
        "policy",
        fs::read_to_string(site.path("policy"))
            .unwrap()
            .replace(&log_keys(&operator).await[0], &other_log_key()),
    );
    assert!(verify("export", export).await.assert_exit_code(1).stderr.contains("no trusted key"));
    assert_eq!(supplier.alarms().await, [] as [Value; 0]);
}

pub(crate) fn other_log_key() -> String {
    let key = bowline_ves::SecretKey::random().unwrap().public();
    bowline_tlog::NoteKey::new(LOG_ORIGIN, bowline_tlog::KeyKind::Log, key).unwrap().to_string()
}

async fn an_outage_and_key_rotations_lose_nothing(site: Arc<TestEnvironment>) {
    let supplier = WitnessOperator::new(&site).await;
    let settings = supplier.settings() + "line: {commitments: {events: 3}}";
    let mut node = site.node_spec("data").config(&settings).start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    // With witnesses, a stream is committed without being asked.
    let unclaimed = author.in_other_store();
    unclaimed.append_events(&node.api(), 3).await;
    until(async || unclaimed.head(&node.api()).await["committed_sequence"] == 3).await;
    let operator = admin(&site, &node);
    commit(&node, &author).await;
    until(async || operator.run("doctor --check checkpoints").await.stdout.contains("unreachable")).await;
    until(async || node.api().get("/metrics").await.text.contains("bowline_checkpoint_witnesses_failing 1"))
        .await;
    let late =
        operator.run(&format!("export --witnessed --timeout 1 --out late {}", stream_flags(&author))).await;
    assert!(
        late.code != Some(0) && late.stderr.contains("too few witnesses") && !site.path("late").exists(),
        "{late:?}"
    );

    let witness = supplier.start(&node, &author).await;
    let first = export_witnessed_checkpoint(&site, &node, &author).await;
    for rotation in [
        "checkpoints rotate-key",
        "keys rotate-secrets",
        "keys rotate-secrets --finish --yes",
        "keys rotate-sequencer",
    ] {
        operator.run_json(rotation).await;
    }
    commit(&node, &author).await;
    assert!(
        export_witnessed_checkpoint(&site, &node, &author).await["size"].as_u64() > first["size"].as_u64()
    );

    drop(witness);
    node.kill();
    let node = node.restart().await;
    let operator = admin(&site, &node);
    until(async || operator.run("doctor --check checkpoints").await.stdout.contains("quorum of witnesses"))
        .await;
    let _witness = supplier.start(&node, &author).await;
    let keys = log_keys(&operator).await;
    assert_eq!(operator.run_json("checkpoints rotate-key --finish").await["keys"], json!([keys[1]]));
    fs::rename(site.path("policy"), site.path("old-policy")).unwrap();
    commit(&node, &author).await;
    export_witnessed_checkpoint(&site, &node, &author).await;
    operator.run("verify export export --policy old-policy").await.assert_exit_code(1);
    assert_eq!(supplier.alarms().await, [] as [Value; 0]);
}

async fn the_log_survives_restores(site: Arc<TestEnvironment>) {
    let supplier = WitnessOperator::new(&site).await;
    let spec = site.node_spec("data").config(&supplier.settings());
    let database = site.database_url().map_or_else(String::new, |url| format!("--database-url {url}"));
    let mut node = spec.start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    commit(&node, &author).await;
    let mut witness = supplier.start(&node, &author).await;
    let mut size = export_witnessed_checkpoint(&site, &node, &author).await["size"].as_u64();
    admin(&site, &node).run_json(&format!("backup create --destination backups {database}")).await;

    for (earlier, source) in ["the replaced store", "the node's copy", "the monitor"].into_iter().enumerate()
    {
        commit(&node, &author).await;
        export_witnessed_checkpoint(&site, &node, &author).await;
        assert_eq!(supplier.alarms().await.len(), earlier);
        let operator = admin(&site, &node);
        drop(witness);
        stop(node).await;
        if source != "the node's copy" {
            fs::remove_dir_all(site.path("data/continuity")).unwrap();
        }
        if source != "the replaced store" {
            site.start_unmigrated().await;
            for name in ["bowline.db", "bowline.db-wal", "bowline.db-shm"] {
                fs::remove_file(site.path("data").join(name)).ok();
            }
        }
        operator.run_json(&format!("backup restore --replace --destination backups {database}")).await;
        node = spec.start().await;
        let operator = admin(&site, &node);
        if source == "the monitor" {
            until(async || operator.run("doctor --check checkpoints").await.stdout.contains("has stopped"))
                .await;
            supplier.run("export --out entries").await;
            let unconfirmed = operator.run("checkpoints recover entries").await;
            assert!(
                unconfirmed.assert_exit_code(1).stderr.contains("every witness must confirm"),
                "{unconfirmed:?}"
            );
        }
        witness = supplier.start(&node, &author).await;
        if source == "the monitor" {
            operator.run_json("checkpoints recover entries").await;
        }
        commit(&node, &author).await;
        let is_reported =
            |alarm: &Value| alarm["message"].as_str().unwrap().contains("lost its committed events 3 to");
        until(async || supplier.alarms().await.get(earlier).is_some_and(is_reported)).await;
        let alarms = supplier.alarms().await;
        assert!(alarms.len() == earlier + 1 && alarms[earlier]["kind"] == "restore", "{source}: {alarms:?}");
        supplier.run(&format!("accept {}", earlier + 1)).await;
        let new_size = export_witnessed_checkpoint(&site, &node, &author).await["size"].as_u64();
        assert!(new_size > size, "{source}");
        size = new_size;
    }
}

async fn monitor_status_shows_stream_heads_and_warns_of_unknown_streams(site: Arc<TestEnvironment>) {
    let supplier = WitnessOperator::new(&site).await;
    let shop = PurchaseExampleFixture::start_with(&site, "", &supplier.settings()).await;
    let operator = admin(&site, &shop.node);
    let tenant = shop.author.stream.tenant_id;
    let order = shop.append_order().await;
    let approval = shop.until_step(&order, "approval.started").await;
    shop.decide(&approval, true).await;
    shop.until_step(&order, "delivery.succeeded").await;
    let journal = TestEventAuthor::for_stream(StreamId::new(tenant, JOURNAL_STORE));
    let commitment = journal.commit(&shop.node.api(), None, None).await.json();

    let key = operator.run_json(&format!("checkpoints monitor-key --tenant {tenant}")).await["apiKey"].take();
    let mistyped = StoreId::random();
    let options = format!(
        "--log {} --url {} --api-key {} --monitor {tenant}/journal --monitor {tenant}/{mistyped}",
        log_keys(&operator).await[0],
        shop.node.address(),
        key.as_str().unwrap()
    );
    let witness = supplier.serve(&options).await;
    let stream = async |store: StoreId| {
        let status = supplier.run("status").await;
        let mut streams = status["streams"].as_array().unwrap().iter();
        streams.find(|stream| stream["store_id"] == json!(store)).cloned().unwrap_or_default()
    };
    until(async || {
        let head = stream(JOURNAL_STORE).await;
        head["state_root"].is_string() && head["warning"].is_null()
    })
    .await;
    let head = stream(JOURNAL_STORE).await;
    assert_eq!(head["tenant_id"], json!(tenant));
    assert_eq!(head["sequence_number"], commitment["sequence_end"]);
    assert_eq!(head["state_root"], commitment["new_state_root"]);
    let text = bowline(&site.path(""), &["witness", "status", "--data", "supplier"]).await;
    for expected in [head["state_root"].as_str().unwrap(), "(journal)", "check the IDs in --monitor"] {
        assert!(text.assert_exit_code(0).stdout.contains(expected), "{text:?}");
    }
    assert!(stream(mistyped).await["state_root"].is_null());

    drop(witness);
    let stranger = TenantId::random();
    let _witness = supplier.serve(&format!("{options} --monitor {stranger}/approvals")).await;
    until(async || stream(mistyped).await["warning"].to_string().contains(&stranger.to_string())).await;
}

async fn nodes_share_one_log(site: Arc<TestEnvironment>) {
    let supplier = WitnessOperator::new(&site).await;
    let spec =
        |name| site.node_spec(name).env("BOWLINE_SECRETS_KEY", &"07".repeat(32)).config(&supplier.settings());
    let mut first = spec("first").start().await;
    let keys = log_keys(&admin(&site, &first)).await;
    let second = spec("second").start().await;
    let author = TestEventAuthor::registered(&first.api()).await;
    let _witness = supplier.start(&second, &author).await;
    commit(&first, &author).await;
    commit(&second, &author).await;
    export_witnessed_checkpoint(&site, &second, &author).await;
    first.kill();
    commit(&second, &author).await;
    export_witnessed_checkpoint(&site, &second, &author).await;
    assert_eq!(log_keys(&admin(&site, &second)).await, keys);
    assert_eq!(supplier.alarms().await, [] as [Value; 0]);
}

async fn the_demo_catches_a_rewritten_history(site: Arc<TestEnvironment>) {
    let shown =
        bowline(&site.path(""), &["demo", "--witness", "--data", "data", "--output", "json"]).await.json(0);
    assert!(
        shown["rewriting_caught"].as_str().unwrap().contains("quorum") && shown["alarm"]["kind"] == "fork",
        "{shown}"
    );
    let evidence = shown["alarm"]["evidence"].as_str().unwrap();
    assert_eq!(fs::read_dir(site.path(evidence)).unwrap().count(), 2);

    let policy = fs::read_to_string(site.path(shown["folder"].as_str().unwrap()).join("policy.txt")).unwrap();
    let key = policy.split_whitespace().nth(1).unwrap();
    let verify = async |folder: &str, key: &str| {
        bowline(&site.path(""), &["witness", "verify", folder, "--log", key, "--output", "json"]).await
    };
    assert_eq!(verify(evidence, key).await.json(0)["fork"]["kind"], "checkpoints");
    verify(evidence, &other_log_key()).await.assert_exit_code(1);
    verify("missing", key).await.assert_exit_code(2);
}

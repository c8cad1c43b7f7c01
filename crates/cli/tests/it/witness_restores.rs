//! The checkpoint log across backups, key rotations and restores, and against witnesses that are ahead or that lie.
//!
//! A real witness cosigns only a log that extends the earlier one, so its cosignature shows that the log has survived.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use bowline_tlog::{KeyKind, NoteKey};
use bowline_types::StreamId;
use bowline_ves::SecretKey;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;

use crate::author::TestEventAuthor;
use crate::backups::stop;
use crate::commands::CliUser;
use crate::node::{Node, RunningCommand};
use crate::site::{TestEnvironment, until};
use crate::witnesses::{LOG_ORIGIN, WitnessOperator, admin, log_keys};

on_both! {
    witness_restores {
        log_survives_in_place_restore_of_early_backup,
        log_survives_in_place_restore_of_late_backup,
        log_survives_empty_folder_restore_of_early_backup,
        log_survives_empty_folder_restore_of_late_backup,
        rewind_accept_continues_an_unwitnessed_log,
        a_lost_secrets_key_needs_a_new_log_key,
        checkpoint_log_recovers_after_restoring_a_backup_that_predates_it,
        a_rolled_back_node_signs_no_fork,
        false_unsigned_witness_claim_blocks_checkpoints_only_until_another_confirms,
    }
}

/// Every ordering of a backup (`B`), its restore (`R`), a rotation of the log's key (`L`) and a rotation of
/// the node's keys (`N`).
const EARLY_BACKUP_ORDERINGS: [&str; 6] = ["BNLR", "BLNR", "BLRN", "BNRL", "BRLN", "BRNL"];
const LATE_BACKUP_ORDERINGS: [&str; 6] = ["LBNR", "NBLR", "LBRN", "NBRL", "LNBR", "NLBR"];

#[derive(Debug, Clone, Copy, PartialEq)]
enum RestoreScenario {
    /// The data folder and the store are still there.
    InPlace,
    /// Only the backup is left.
    EmptyFolder,
}

/// One node that keeps its settings across restores.
struct RestoreTestDeployment {
    site: Arc<TestEnvironment>,
    settings: String,
    node: Option<Node>,
    operator: CliUser,
    author: TestEventAuthor,
}

/// A monitor whose owner follows the guide: it trusts each key that the log has had, and accepts the alarms about a loss.
struct CounterpartyMonitor {
    witness_operator: WitnessOperator,
    credential: String,
    log_keys: BTreeSet<String>,
    process: Option<RunningCommand>,
}

impl RestoreTestDeployment {
    async fn start(site: &Arc<TestEnvironment>, settings: String) -> Self {
        let node = site.node_spec("data").config(&settings).start().await;
        let author = TestEventAuthor::registered(&node.api()).await;
        Self { site: Arc::clone(site), settings, operator: admin(site, &node), node: Some(node), author }
    }

    fn node(&self) -> &Node {
        self.node.as_ref().unwrap()
    }

    async fn restart(&mut self) {
        self.stop().await;
        let node = self.site.node_spec("data").config(&self.settings).start().await;
        self.operator = admin(&self.site, &node);
        self.node = Some(node);
    }

    async fn stop(&mut self) {
        if let Some(node) = self.node.take() {
            stop(node).await;
        }
    }

    async fn backup(&self, command: &str) -> Value {
        let database =
            self.site.database_url().map_or_else(String::new, |url| format!("--database-url {url}"));
        self.operator
            .run_json(&format!("backup {command} --destination backups --config data.yaml {database}"))
            .await
    }

    /// Stops the node and restores the only backup. Returns the warnings about the log.
    async fn restore(&mut self, target: RestoreScenario) -> String {
        self.stop().await;
        if target == RestoreScenario::EmptyFolder {
            fs::remove_dir_all(self.site.path("data")).unwrap();
            self.site.start_unmigrated().await;
        }
        let restored = self.backup("restore --replace").await;
        restored["checkpoint_log"].as_array().unwrap().iter().map(Value::to_string).collect()
    }

    async fn status(&self) -> Value {
        self.node().api().get("/api/v1/checkpoints/status").await.json()
    }

    async fn size(&self) -> u64 {
        self.status().await["size"].as_u64().unwrap()
    }

    /// Commits two events, and returns the commitment's ID.
    async fn commit(&self) -> Value {
        let api = self.node().api();
        self.author.append_events(&api, 2).await;
        self.author.commit(&api, None, None).await.json()["batch_id"].take()
    }

    /// Commits two events, and waits until the log has signed them.
    async fn commit_and_wait_for_signature(&self) {
        let batch_id = self.commit().await;
        until(async || self.covers("size", &batch_id).await).await;
    }

    /// Returns whether the commitment's log index is below the size in the status field `member`.
    async fn covers(&self, member: &str, batch_id: &Value) -> bool {
        let StreamId { tenant_id, store_id } = self.author.stream;
        let path = format!("/api/v1/checkpoints/statements?tenant_id={tenant_id}&store_id={store_id}");
        let statements = self.node().api().get(&path).await.json();
        let size = self.status().await[member].as_u64();
        statements["data"].as_array().unwrap().iter().any(|entry| {
            entry["statement"]["commitment"]["commitment"]["batch_id"] == *batch_id
                && entry["index"].as_u64() < size
        })
    }

    async fn until_stopped(&self, reason: &str) {
        until(async || self.status().await["problem"].to_string().contains(reason)).await;
    }
}

impl CounterpartyMonitor {
    async fn start(witness_operator: WitnessOperator, deployment: &RestoreTestDeployment) -> Self {
        let command = format!("checkpoints monitor-key --tenant {}", deployment.author.stream.tenant_id);
        let credential = deployment.operator.run_json(&command).await["apiKey"].as_str().unwrap().to_owned();
        let mut counterparty =
            Self { witness_operator, credential, log_keys: BTreeSet::new(), process: None };
        counterparty.restart(deployment).await;
        counterparty
    }

    /// Restarts the monitor with the node's current address and keys.
    async fn restart(&mut self, deployment: &RestoreTestDeployment) {
        if let Some(process) = self.process.take() {
            process.interrupt().await;
        }
        self.log_keys.extend(log_keys(&deployment.operator).await);
        let logs: String = self.log_keys.iter().map(|key| format!(" --log {key}")).collect();
        let stream = format!("{}/{}", deployment.author.stream.tenant_id, deployment.author.stream.store_id);
        let options = format!(
            "--monitor {stream} --url {} --api-key {}{logs}",
            deployment.node().address(),
            self.credential
        );
        self.process = Some(self.witness_operator.serve(&options).await);
    }

    async fn accept_alarms(&self, expected: &[&str]) {
        for alarm in self.witness_operator.alarms().await.iter().filter(|alarm| alarm["is_accepted"] == false)
        {
            assert!(expected.contains(&alarm["kind"].as_str().unwrap()), "{alarm}");
            self.witness_operator.run(&format!("accept {}", alarm["id"])).await;
        }
    }

    /// Commits two events, and waits until the monitor has cosigned them.
    async fn commit_and_wait_for_cosignature(
        &self,
        deployment: &RestoreTestDeployment,
        expected_alarms: &[&str],
    ) {
        let batch_id = deployment.commit().await;
        until(async || {
            // Reading the alarms starts a process, so they are polled only if one can block the cosignature.
            if !expected_alarms.is_empty() {
                self.accept_alarms(expected_alarms).await;
            }
            deployment.covers("witnessed_size", &batch_id).await
        })
        .await;
        if expected_alarms.is_empty() {
            self.accept_alarms(&[]).await;
        }
    }

    /// Recovers the node's log from the monitor's entries.
    async fn recover(&self, deployment: &RestoreTestDeployment, options: &str) {
        self.witness_operator.run("export --out entries").await;
        let command = format!("checkpoints recover entries {options}");
        let accepting = until(async || {
            self.accept_alarms(&["rollback", "restore"]).await;
            false
        });
        tokio::select! {
            _ = deployment.operator.run_json(&command) => {}
            () = accepting => {}
        }
    }
}

fn settings(witnesses: Value) -> String {
    let section =
        json!({ "origin": LOG_ORIGIN, "interval_ms": 100, "commit_secs": 0, "witnesses": witnesses });
    format!("checkpoints: {section}\n")
}

fn witness_setting(witness_operator: &WitnessOperator) -> Value {
    json!({ "key": witness_operator.key, "url": format!("http://{}", witness_operator.address) })
}

async fn start_monitored(site: &Arc<TestEnvironment>) -> (RestoreTestDeployment, CounterpartyMonitor) {
    let witness_operator = WitnessOperator::new(site).await;
    let deployment =
        RestoreTestDeployment::start(site, settings(json!([witness_setting(&witness_operator)]))).await;
    let monitor = CounterpartyMonitor::start(witness_operator, &deployment).await;
    monitor.commit_and_wait_for_cosignature(&deployment, &[]).await;
    (deployment, monitor)
}

/// Runs the orderings one after another on one log, which grows after every step.
async fn run_orderings(site: Arc<TestEnvironment>, orders: [&str; 6], target: RestoreScenario) {
    let (mut deployment, mut monitor) = start_monitored(&site).await;
    for order in orders {
        for step in order.chars() {
            eprintln!("step {step} of {order}");
            let mut expected_alarms: &[&str] = &[];
            match step {
                'B' => {
                    fs::remove_dir_all(site.path("backups")).ok();
                    deployment.backup("create --include-keys").await;
                }
                'L' => {
                    deployment.operator.run_json("checkpoints rotate-key").await;
                    monitor.restart(&deployment).await;
                    deployment.operator.run_json("checkpoints rotate-key --finish").await;
                }
                'N' => {
                    for kind in ["secrets", "sequencer"] {
                        deployment.operator.run_json(&format!("keys rotate-{kind}")).await;
                        deployment.operator.run_json(&format!("keys rotate-{kind} --finish --yes")).await;
                    }
                }
                _ => {
                    restore_and_recover(&mut deployment, &mut monitor, target).await;
                    expected_alarms = if target == RestoreScenario::InPlace {
                        &["restore"]
                    } else {
                        &["restore", "rollback"]
                    };
                }
            }
            monitor.commit_and_wait_for_cosignature(&deployment, expected_alarms).await;
        }
    }
}

async fn restore_and_recover(
    deployment: &mut RestoreTestDeployment,
    monitor: &mut CounterpartyMonitor,
    target: RestoreScenario,
) {
    let keys = log_keys(&deployment.operator).await;
    let warnings = deployment.restore(target).await;
    deployment.restart().await;
    monitor.restart(deployment).await;
    match target {
        RestoreScenario::InPlace => {
            assert_eq!(warnings, "");
            assert_eq!(log_keys(&deployment.operator).await, keys);
        }
        RestoreScenario::EmptyFolder => {
            assert!(warnings.contains("bowline checkpoints recover"), "{warnings}");
            deployment.until_stopped("bowline checkpoints recover").await;
            let mut options = String::new();
            if log_keys(&deployment.operator).await != keys {
                options = format!("--log-key {}", keys[0]);
            }
            monitor.recover(deployment, &options).await;
        }
    }
}

async fn log_survives_in_place_restore_of_early_backup(site: Arc<TestEnvironment>) {
    Box::pin(run_orderings(site, EARLY_BACKUP_ORDERINGS, RestoreScenario::InPlace)).await;
}

async fn log_survives_in_place_restore_of_late_backup(site: Arc<TestEnvironment>) {
    Box::pin(run_orderings(site, LATE_BACKUP_ORDERINGS, RestoreScenario::InPlace)).await;
}

async fn log_survives_empty_folder_restore_of_early_backup(site: Arc<TestEnvironment>) {
    Box::pin(run_orderings(site, EARLY_BACKUP_ORDERINGS, RestoreScenario::EmptyFolder)).await;
}

async fn log_survives_empty_folder_restore_of_late_backup(site: Arc<TestEnvironment>) {
    Box::pin(run_orderings(site, LATE_BACKUP_ORDERINGS, RestoreScenario::EmptyFolder)).await;
}

async fn rewind_accept_continues_an_unwitnessed_log(site: Arc<TestEnvironment>) {
    let mut deployment = RestoreTestDeployment::start(&site, settings(json!([]))).await;
    let keys = log_keys(&deployment.operator).await;
    deployment.backup("create --include-keys").await;

    // A freshly restored store has no more information than the backup, whether or not a node has run on it.
    for (target, starts) in [
        (RestoreScenario::EmptyFolder, false),
        (RestoreScenario::InPlace, true),
        (RestoreScenario::InPlace, true),
    ] {
        let warnings = deployment.restore(target).await;
        assert!(warnings.contains("bowline rewind accept"), "{warnings}");
        if starts {
            deployment.restart().await;
            deployment.until_stopped("bowline rewind accept").await;
        }
    }
    deployment.commit().await;
    assert_eq!(deployment.size().await, 0);
    let is_listed = async || deployment.node().api().get("/ready").await.text.contains("the log has stopped");
    until(async || is_listed().await).await;
    assert_eq!(deployment.operator.run("rewind accept").await.assert_exit_code(0).stderr, "");
    until(async || !is_listed().await).await;
    deployment.commit_and_wait_for_signature().await;
    assert_eq!(log_keys(&deployment.operator).await, keys);
}

async fn a_lost_secrets_key_needs_a_new_log_key(site: Arc<TestEnvironment>) {
    let mut deployment = RestoreTestDeployment::start(&site, settings(json!([]))).await;
    deployment.commit_and_wait_for_signature().await;
    deployment.backup("create --include-keys").await;
    deployment.operator.run_json("keys rotate-secrets").await;
    deployment.operator.run_json("checkpoints rotate-key").await;
    deployment.stop().await;
    fs::remove_file(site.path("data/rotated.key")).unwrap();

    let warnings = deployment.restore(RestoreScenario::InPlace).await;
    assert!(warnings.contains("bowline checkpoints rotate-key"), "{warnings}");
    deployment.restart().await;
    deployment.until_stopped("bowline checkpoints rotate-key").await;
    assert_ne!(deployment.operator.run("checkpoints rotate-key --finish").await.code, Some(0));
    deployment.operator.run_json("checkpoints rotate-key").await;
    deployment.commit_and_wait_for_signature().await;
    deployment.operator.run_json("checkpoints rotate-key --finish").await;
    assert_eq!(log_keys(&deployment.operator).await.len(), 1);
}

async fn checkpoint_log_recovers_after_restoring_a_backup_that_predates_it(site: Arc<TestEnvironment>) {
    let witness_operator = WitnessOperator::new(&site).await;
    let mut deployment = RestoreTestDeployment::start(&site, "checkpoints: {}\n".to_owned()).await;
    let command = format!("checkpoints monitor-key --tenant {}", deployment.author.stream.tenant_id);
    let credential = deployment.operator.run_json(&command).await["apiKey"].as_str().unwrap().to_owned();
    deployment.backup("create --include-keys").await;
    deployment.operator.run_json("keys rotate-secrets").await;
    deployment.settings = settings(json!([witness_setting(&witness_operator)]));
    deployment.restart().await;
    let mut monitor =
        CounterpartyMonitor { witness_operator, credential, log_keys: BTreeSet::new(), process: None };
    monitor.restart(&deployment).await;

    // The first restore finds a log without entries.
    for target in [RestoreScenario::InPlace, RestoreScenario::InPlace, RestoreScenario::EmptyFolder] {
        restore_and_recover(&mut deployment, &mut monitor, target).await;
        monitor.commit_and_wait_for_cosignature(&deployment, &["restore", "rollback"]).await;
    }
}

async fn a_rolled_back_node_signs_no_fork(site: Arc<TestEnvironment>) {
    let (mut deployment, mut monitor) = start_monitored(&site).await;
    deployment.backup("create --include-keys").await;
    let restored_size = deployment.size().await;
    for is_witness_late in [false, true] {
        monitor.commit_and_wait_for_cosignature(&deployment, &["restore", "rollback"]).await;
        let size = deployment.size().await;
        deployment.restore(RestoreScenario::EmptyFolder).await;
        // Without the continuity entry that the restore writes, a SQLite store looks like a data folder that
        // was copied back.
        site.execute_on_store("data", "DELETE FROM continuity_entries").await;
        if is_witness_late {
            monitor.process = None;
        }
        deployment.restart().await;
        if is_witness_late {
            until(async || deployment.status().await.to_string().contains("unreachable")).await;
        } else {
            deployment.commit().await;
            deployment.until_stopped("entries that were signed").await;
        }
        monitor.restart(&deployment).await;
        deployment.until_stopped(&format!("{restored_size} of the {size} entries")).await;
        deployment.commit().await;
        let is_rollback = |alarm: &Value| alarm["kind"] == "rollback" && alarm["is_accepted"] == false;
        until(async || monitor.witness_operator.alarms().await.iter().any(is_rollback)).await;
        assert_eq!(deployment.size().await, restored_size);
        monitor.recover(&deployment, "").await;
    }
    monitor.commit_and_wait_for_cosignature(&deployment, &["restore", "rollback"]).await;
}

async fn false_unsigned_witness_claim_blocks_checkpoints_only_until_another_confirms(
    site: Arc<TestEnvironment>,
) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let key =
        NoteKey::new("liar.example/w", KeyKind::Witness, SecretKey::random().unwrap().public()).unwrap();
    let liar = json!({ "key": key, "url": format!("http://{}", listener.local_addr().unwrap()) });
    tokio::spawn(claim_999_entries(listener));

    let mut deployment = RestoreTestDeployment::start(&site, settings(json!([liar]))).await;
    deployment.commit_and_wait_for_signature().await;
    deployment.backup("create --include-keys").await;
    deployment.restore(RestoreScenario::InPlace).await;
    deployment.restart().await;
    deployment.commit_and_wait_for_signature().await;

    // With no other information, the false claim stops the log until another witness outweighs it.
    deployment.restore(RestoreScenario::EmptyFolder).await;
    deployment.restart().await;
    deployment.until_stopped("liar.example/w").await;
    let accepted = deployment.operator.run("rewind accept").await;
    assert!(accepted.assert_exit_code(0).stderr.contains("still stopped"), "{accepted:?}");
    let witness_operator = WitnessOperator::new(&site).await;
    let _witness =
        witness_operator.serve(&format!("--log {}", log_keys(&deployment.operator).await[0])).await;
    deployment.settings = settings(json!([liar, witness_setting(&witness_operator)]));
    deployment.restart().await;
    deployment.commit_and_wait_for_signature().await;
}

async fn claim_999_entries(listener: TcpListener) {
    const RESPONSE: &[u8] = b"HTTP/1.1 409 Conflict\r\nconnection: close\r\ncontent-length: 4\r\n\r\n999\n";
    while let Ok((mut connection, _)) = listener.accept().await {
        tokio::spawn(async move {
            connection.readable().await?;
            connection.write_all(RESPONSE).await?;
            // Closing with an unread request would reset the connection.
            tokio::io::copy(&mut connection, &mut tokio::io::sink()).await
        });
    }
}

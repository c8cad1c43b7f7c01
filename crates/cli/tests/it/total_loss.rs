//! Recovery with only a backup and the secrets key, after the nodes have run on an empty store; and dumps that `pg_restore` loads.
//!
//! `deployments` runs the same procedure on every shipped deployment.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use serde_json::{Value, json};
use uuid::Uuid;

use crate::agents_node::AgentTestOrganization;
use crate::author::{INGEST_PATH, TestEventAuthor};
use crate::backup_history::{run_store_command, unpack_backup};
use crate::backups::stop;
use crate::chain_node::{self, rpc_call};
use crate::commands::CliUser;
use crate::node::{ADMIN_KEY, Node, NodeLaunchSpec};
use crate::released_node::{output_of, releases};
use crate::site::{TestEnvironment, closed_url, from_xtask, until};
use crate::triggers_api::ALLOW_LOOPBACK_SETTINGS;
use crate::witnesses::log_keys;

on_both! {
    total_loss {
        a_restore_replaces_the_keys_of_the_empty_installation,
        a_restored_store_is_not_served_without_its_keys,
        list_commands_require_organization_if_none_is_saved,
    }
}

mod external {
    tests! { Postgres:
        total_loss {
            loading_a_dump_restores_its_keys,
            newer_tables_left_after_loading_an_older_dump_are_set_aside,
        }
    }
}

const SECRETS_KEY: &str = "0101010101010101010101010101010101010101010101010101010101010101";

fn spec(site: &TestEnvironment, name: &str) -> NodeLaunchSpec {
    let mut settings: Value = serde_json::from_str(&chain_node::settings(&json!({}))).unwrap();
    settings["checkpoints"] = json!({ "origin": "shop.example/log", "interval_ms": 100 });
    site.node_spec(name).config(&settings.to_string()).env("BOWLINE_SECRETS_KEY", SECRETS_KEY)
}

/// Returns the public keys and accounts that identify a node to others.
async fn identity(site: &TestEnvironment, node: &Node) -> Value {
    chain_node::until_first_block(&node.api()).await;
    let operator = CliUser::with_key(site, node, ADMIN_KEY);
    let account = format!("chain organization-account --organization {}", Uuid::from_u128(7));
    json!({
        "sequencer": operator.run_json("keys sequencer").await["keys"],
        "chain": rpc_call(&node.api(), "status", json!({})).await.unwrap()["account"],
        "organization": operator.run_json(&account).await["data"]["account"],
        "log": log_keys(&operator).await,
    })
}

/// Stops the only node, and destroys its folder and the database.
async fn destroy_node_and_database(site: &TestEnvironment, node: Node) {
    let data = node.data().to_owned();
    stop(node).await;
    fs::remove_dir_all(data).unwrap();
    site.start_unmigrated().await;
}

async fn create_backup(site: &TestEnvironment, options: &str) -> String {
    let created =
        run_store_command(site, format!("backup create --destination backups {options}").trim_end()).await;
    created.json(0)["id"].as_str().unwrap().to_owned()
}

fn postgres_program(site: &TestEnvironment, name: &str) -> Command {
    let mut command = Command::new(Path::new(&from_xtask("BOWLINE_TEST_PG_BINDIR")).join(name));
    command.current_dir(site.path("")).args(["--no-owner", "--dbname", &site.database_url().unwrap()]);
    command
}

fn dump(site: &TestEnvironment) {
    output_of(postgres_program(site, "pg_dump").args(["--format=custom", "--file=dump"]));
}

async fn a_restore_replaces_the_keys_of_the_empty_installation(site: Arc<TestEnvironment>) {
    let is_shared = site.database_url().is_some();
    let node = spec(&site, "data").start().await;
    let expected = identity(&site, &node).await;
    let id = create_backup(&site, "").await;
    fs::copy(site.path("data/recovery.key"), site.path("saved.key")).unwrap();
    destroy_node_and_database(&site, node).await;

    let names = if is_shared { vec!["other", "data"] } else { vec!["data"] };
    for name in &names {
        let node = spec(&site, name).start().await;
        assert_ne!(identity(&site, &node).await["chain"], expected["chain"]);
        stop(node).await;
    }
    create_backup(&site, "--include-keys").await;
    let unnamed = run_store_command(&site, "backup restore --replace --destination backups").await;
    assert!(unnamed.assert_exit_code(2).stderr.contains(&id), "{unnamed:?}");
    run_store_command(
        &site,
        &format!("backup restore {id} --replace --destination backups --identity saved.key"),
    )
    .await
    .assert_exit_code(0);

    // The second node starts only after the restore was accepted.
    for name in names {
        let node = spec(&site, name).start().await;
        assert_eq!(identity(&site, &node).await, expected, "{name}");
        let operator = CliUser::with_key(&site, &node, ADMIN_KEY);
        operator.run_json("rewind accept --yes").await;
        let author = TestEventAuthor::registered(&node.api()).await;
        let size = async || operator.run_json("checkpoints status").await["size"].as_u64().unwrap();
        let before = size().await;
        author.append_events(&node.api(), 1).await;
        author.commit(&node.api(), None, None).await.json();
        until(async || size().await > before).await;
        stop(node).await;
    }
}

/// An earlier release's backup can lack the saved organization ID, so list commands must ask for
/// `--organization`.
async fn list_commands_require_organization_if_none_is_saved(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    assert_eq!(node.api().post(INGEST_PATH, author.ingest_body(&author.events(1))).await.status, 200);
    let operator = CliUser::with_key(&site, &node, ADMIN_KEY);
    for command in ["calls list --state unknown", "actions list"] {
        let refused = operator.run(command).await;
        assert!(refused.assert_exit_code(2).stderr.contains("--organization"), "{refused:?}");
        operator.run(&format!("{command} --organization {}", Uuid::from_u128(7))).await.assert_exit_code(0);
    }
}

async fn a_restored_store_is_not_served_without_its_keys(site: Arc<TestEnvironment>) {
    // The secrets key is generated, and is lost with the folder.
    let spec = site.node_spec("data").env("VES_SEQUENCER_SIGNING_KEY", &"02".repeat(32));
    let node = spec.start().await;
    create_backup(&site, "").await;
    destroy_node_and_database(&site, node).await;
    let refused = run_store_command(&site, "backup restore --destination backups").await;
    assert!(refused.assert_exit_code(2).stderr.contains("recovery.key"), "{refused:?}");
    site.write("lost-keys.yaml", "backup: {accept_new_keys: true}");
    run_store_command(&site, "backup restore --replace --destination backups --config lost-keys.yaml")
        .await
        .assert_exit_code(0);

    let rejected = spec.try_start().await.unwrap_err();
    assert!(rejected.assert_exit_code(2).stderr.contains("does not have: secrets.key"), "{rejected:?}");
    let spec = spec.without_env("VES_SEQUENCER_SIGNING_KEY");
    let rejected = spec.try_start().await.unwrap_err();
    assert!(rejected.assert_exit_code(2).stderr.contains("secrets.key, sequencer.key"), "{rejected:?}");
    assert!(!site.path("data/sequencer.key").exists());

    stop(spec.clone().env("BOWLINE_ACCEPT_NEW_KEYS", "true").start().await).await;
    stop(spec.start().await).await;

    site.write("data/continuity/ledger.db", [0xff; 4_096]);
    let restored = run_store_command(&site, "backup restore --replace --destination backups").await.json(0);
    assert!(restored["checkpoint_log"].to_string().contains("ledger cannot be read"), "{restored}");
}

async fn loading_a_dump_restores_its_keys(site: Arc<TestEnvironment>) {
    let node = spec(&site, "data").start().await;
    let expected = identity(&site, &node).await;
    dump(&site);
    destroy_node_and_database(&site, node).await;
    let node = spec(&site, "data").start().await;
    identity(&site, &node).await;
    stop(node).await;
    output_of(postgres_program(&site, "pg_restore").args(["--clean", "--if-exists", "dump"]));

    let rejected =
        spec(&site, "data").env("BOWLINE_SECRETS_KEY", &"03".repeat(32)).try_start().await.unwrap_err();
    assert!(
        rejected.assert_exit_code(2).stderr.contains("does not have: BOWLINE_SECRETS_KEY"),
        "{rejected:?}"
    );
    let node = spec(&site, "data").start().await;
    assert_eq!(identity(&site, &node).await, expected);
}

async fn newer_tables_left_after_loading_an_older_dump_are_set_aside(site: Arc<TestEnvironment>) {
    let action = json!({ "action_type": "rest", "config": { "url": closed_url() }, "secrets": {}, "callers": ["client:*"] });
    // Select the releases that have neither named actions nor epochs.
    for release in releases().iter().filter(|release| !release.join("postgres/actions").exists()) {
        site.start_unmigrated().await;
        fs::remove_dir_all(site.path("data")).ok();
        unpack_backup(&site, release);
        run_store_command(&site, "backup restore --destination backup --no-migrate")
            .await
            .assert_exit_code(0);
        // A dump made by that release would not contain the tables that the restore leaves for the next
        // release.
        site.execute("DROP TABLE IF EXISTS continuity_entries, log_epochs, released_holds").await;
        dump(&site);

        // Without a worker, nothing is sent.
        let spec = site.node_spec("data").config(&format!("roles: gateway\n{ALLOW_LOOPBACK_SETTINGS}"));
        let node = spec.start().await;
        let team = AgentTestOrganization::create(&node);
        team.api.request("PUT", "/api/v1/actions/pay", action.to_string()).await.json();
        let called = team
            .api
            .post("/api/v1/actions/pay/calls", r#"{"arguments":{},"idempotency_key":"a"}"#)
            .await
            .body();
        let id = called["data"]["id"].as_str().unwrap();
        stop(node).await;
        let loaded = postgres_program(&site, "pg_restore").args(["--clean", "dump"]).output().unwrap();
        if release.ends_with("125fd1f8") {
            // A later release has a view with the same name as one of this release's tables.
            assert!(!loaded.status.success());
            assert!(
                spec.try_start()
                    .await
                    .unwrap_err()
                    .assert_exit_code(2)
                    .stderr
                    .contains("only a part of the database")
            );
            continue;
        }
        assert!(loaded.status.success(), "{loaded:?}");

        let node = spec.start().await;
        let lost = team.reconnect(&node).api.get(&format!("/api/v1/calls/{id}")).await;
        assert_eq!(lost.status, 404, "{release:?}: {}", lost.text);
        let operator = CliUser::with_key(&site, &node, ADMIN_KEY);
        assert_eq!(operator.run_json("rewind status").await["epochs"][0]["cause"], "reload");
        stop(node).await;
    }
}

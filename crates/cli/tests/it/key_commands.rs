//! `bowline keys` and `bowline api-keys` from the command line, including the flag names of the original
//! admin tool.

use std::sync::Arc;

use bowline_types::AgentId;
use bowline_ves::SecretKey;
use serde_json::{Value, json};

use crate::commands::CliUser;
use crate::site::TestEnvironment;

fn only_item(list: &Value) -> &Value {
    assert_eq!(list["data"].as_array().unwrap().len(), 1, "{list}");
    &list["data"][0]
}

pub(crate) async fn cli_rotates_and_revokes_agent_keys(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").without_env("BOOTSTRAP_ADMIN_API_KEY");
    let node = node.config("api:\n  require_proof_of_possession: true\n").start().await;
    let person = CliUser::new(&site, &node);
    // Both `append` and `keys register --name` register the key with a proof of possession.
    person.run_with_stdin("1\n", "append").await.assert_exit_code(0);
    let registered = person.run_json("keys register --name default").await;
    assert_eq!((&registered["keyId"], &registered["success"]), (&json!(1), &json!(true)));
    person.run("keys register --name till-2").await.assert_exit_code(0);
    let bare = format!(
        "keys register --agent {} --public-key {}",
        AgentId::random(),
        SecretKey::random().unwrap().public()
    );
    assert!(person.run(&bare).await.assert_exit_code(2).stderr.contains("proofOfPossession"));

    let agent = registered["agentId"].as_str().unwrap().to_owned();
    let rotated = person.run_json("keys rotate --name default --overlap-secs 60").await;
    assert_eq!((&rotated["keyId"], &rotated["retired"][0]["key_id"]), (&json!(2), &json!(1)), "{rotated}");
    person.run_with_stdin("2\n", "append").await.assert_exit_code(0);
    let events = person.run_json("events list").await;
    let keys: Vec<_> =
        events["events"].as_array().unwrap().iter().map(|event| &event["agent_key_id"]).collect();
    assert_eq!(keys, [&json!(1), &json!(2)]);
    person.run("keys rotate --name default --revoke-old").await.assert_exit_code(0);
    person.run_with_stdin("3\n", "append").await.assert_exit_code(0);
    let revoked = person.run_json(&format!("keys list --agent {agent} --status revoked")).await;
    assert_eq!(revoked["data"].as_array().unwrap().len(), 2, "{revoked}");
    let shown = person.run_json(&format!("keys show --agent {agent} --key-id 2")).await;
    assert_eq!((&shown["status"], &shown["revoked_reason"]), (&json!("revoked"), &json!("rotated")));
    assert!(
        person
            .run(&format!("keys show --agent {agent} --key-id 3"))
            .await
            .assert_exit_code(0)
            .stdout
            .contains("active")
    );

    let one_key = format!("--agent {agent} --key-id 3");
    person.run(&format!("keys validity {one_key} --valid-to 2020-01-01T00:00:00Z")).await.assert_exit_code(0);
    assert!(
        person.run_with_stdin("4\n", "append").await.assert_exit_code(1).stdout.contains("not valid after")
    );
    let open = person.run_json(&format!("keys validity {one_key} --valid-to none")).await;
    assert_eq!(open["key"]["valid_to"], Value::Null);
    person.run_with_stdin("4\n", "append").await.assert_exit_code(0);
    person.run(&format!("keys revoke {one_key} --reason stolen")).await.assert_exit_code(0);
    let refused = person.run_with_stdin("5\n", "append").await;
    assert!(refused.assert_exit_code(1).stderr.contains("revoked"), "{refused:?}");
    assert!(refused.stderr.contains("bowline keys rotate"), "{refused:?}");
    assert!(
        person
            .run(&format!("keys validity {one_key} --valid-to none"))
            .await
            .assert_exit_code(1)
            .stderr
            .contains("revoked")
    );
    person.run(&format!("keys revoke --agent {agent} --key-id 9")).await.assert_exit_code(1);
    person.run("keys rotate --name nobody").await.assert_exit_code(2);
    assert!(
        person
            .run(&format!("keys revoke {one_key} --curl"))
            .await
            .assert_exit_code(0)
            .stderr
            .contains("-X POST")
    );
}

pub(crate) async fn cli_accepts_original_admin_tool_flags(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").without_env("BOOTSTRAP_ADMIN_API_KEY").start().await;
    let person = CliUser::new(&site, &node);
    let tenant = bowline_types::TenantId::random();
    let agent = AgentId::random();
    let whose = format!("--tenant {tenant} --agent {agent}");
    let public = || SecretKey::random().unwrap().public();
    person
        .run(&format!("keys register {whose} --key-id 1 --public-key {}", public()))
        .await
        .assert_exit_code(0);
    let rotate = |id: u32, more: &str| {
        format!("keys rotate {whose} --new-key-id {id} --public-key {}{more}", public())
    };
    let first = person.run_json(&rotate(2, "")).await;
    assert_eq!((&first["keyId"], &first["retired"][0]["status"]), (&json!(2), &json!("active")));
    let second = person.run_json(&rotate(5, " --revoke-old")).await;
    assert_eq!(second["retired"].as_array().unwrap().len(), 2, "{second}");
    let listed = person.run_json(&format!("keys list --tenant {tenant}")).await;
    let statuses: Vec<_> =
        listed["data"].as_array().unwrap().iter().map(|key| key["status"].clone()).collect();
    assert_eq!(statuses, ["revoked", "revoked", "active"]);
    let table = person.run(&format!("keys list {whose}")).await;
    assert_eq!(table.assert_exit_code(0).stdout.lines().count(), 4);
    assert!(table.stdout.lines().all(|line| line.chars().count() <= 200));
    person.run(&rotate(5, "")).await.assert_exit_code(1);
    person.run(&rotate(6, " --revoke-old --overlap-secs 5")).await.assert_exit_code(2);
}

pub(crate) async fn cli_creates_and_revokes_api_keys(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").without_env("BOOTSTRAP_ADMIN_API_KEY").start().await;
    let person = CliUser::new(&site, &node);
    person.run_with_stdin("1\n", "append").await.assert_exit_code(0);
    let agent = AgentId::random();
    let created = person
        .run_json(&format!("api-keys create --agent {agent} --read-only --expires-at 2999-01-01T00:00:00Z"))
        .await;
    let key = created["apiKey"].as_str().unwrap();
    let prefix = created["keyHashPrefix"].as_str().unwrap();
    person.run(&format!("head --api-key {key}")).await.assert_exit_code(0);
    person.run(&format!("api-keys list --api-key {key}")).await.assert_exit_code(4);
    let listed = person.run_json("api-keys list").await;
    assert_eq!(only_item(&listed)["key_prefix"], prefix);
    assert_eq!(
        only_item(&person.run_json(&format!("api-keys list --agent {agent}")).await)["status"],
        "active"
    );
    for line in ["api-keys list".to_owned(), format!("api-keys show {prefix}")] {
        let shown = person.run(&line).await;
        assert!(
            shown.assert_exit_code(0).stdout.contains(prefix) && !shown.stdout.contains(key),
            "{shown:?}"
        );
    }
    assert!(
        person
            .run(&format!("api-keys create --agent {agent}"))
            .await
            .assert_exit_code(0)
            .stdout
            .contains("ss_")
    );
    person.run(&format!("api-keys revoke {prefix}")).await.assert_exit_code(0);
    assert_eq!(person.run_json(&format!("api-keys show {prefix}")).await["status"], "revoked");
    person.run(&format!("head --api-key {key}")).await.assert_exit_code(4);
    person.run("api-keys revoke 0123456789abcdef").await.assert_exit_code(1);
    person.run("api-keys revoke 0123").await.assert_exit_code(2);
}

//! Cluster administration on real processes: API keys, upgrades, backups and the demo.
//!
//! `procedures::clustering` runs the remaining commands, from the runbook.

use std::cell::Cell;
use std::sync::Arc;

use serde_json::{Value, json};
use uuid::Uuid;

use crate::agents_node::{AgentTestOrganization, copy_modules_to_site};
use crate::author::TestEventAuthor;
use crate::client::{TestApiClient, TestHttpResponse};
use crate::cluster_nodes::{TestCluster, assert_total, send_exactly_once};
use crate::node::bowline;
use crate::site::{TestEnvironment, from_xtask, until};

async fn create_key(api: &TestApiClient, tenant: &str) -> TestHttpResponse {
    api.post(
        &format!("/api/v1/agents/{}/api-keys", Uuid::from_u128(1)),
        json!({ "tenantId": tenant, "admin": true }).to_string(),
    )
    .await
}

async fn revoke(api: &TestApiClient, key: &Value) -> TestHttpResponse {
    let [prefix, tenant] = ["keyHashPrefix", "tenantId"].map(|member| key[member].as_str().unwrap());
    api.request("DELETE", &format!("/api/v1/api-keys/{prefix}?tenant_id={tenant}"), "").await
}

fn with_key(cluster: &TestCluster, node: u8, key: &Value) -> TestApiClient {
    cluster.api(node).with_key(key["apiKey"].as_str().unwrap())
}

async fn assert_everywhere(cluster: &TestCluster, key: &Value, status: u16) {
    for node in cluster.nodes.keys() {
        assert_eq!(with_key(cluster, *node, key).get("/api/v1/api-keys").await.status, status, "node-{node}");
    }
}

pub(crate) async fn existing_and_new_api_keys_and_their_revocations_apply_on_every_node(
    site: Arc<TestEnvironment>,
) {
    let mut cluster = TestCluster::new(&site).await;
    cluster.start(1, "--bootstrap").await;
    assert!(cluster.nodes[&1].stderr_log().contains("unclustered"), "there is no authority yet");
    copy_modules_to_site(&site, &["counter"]);
    cluster.caxton(1, "deploy counter.wasm").await.assert_exit_code(0);
    cluster.caxton(1, "agent invoke counter").await.assert_exit_code(0);
    let adopted = create_key(&cluster.api(1), &Uuid::new_v4().to_string()).await.json();
    let members_of = async |cluster: &TestCluster| {
        let mut members = std::collections::BTreeSet::new();
        for command in [
            "cluster status",
            "cluster members",
            "cluster ping",
            "cluster compare-state",
            "cluster detect-partition",
            "resources",
            "memory stats",
        ] {
            let printed: Value = serde_json::from_str(
                &cluster.caxton(1, &format!("{command} --output json")).await.assert_exit_code(0).stdout,
            )
            .unwrap();
            members.extend(printed.as_object().unwrap().keys().map(|member| format!("{command}: {member}")));
        }
        members
    };
    let unclustered = members_of(&cluster).await;
    cluster.stop(1).await;
    cluster.form(3).await;
    assert_eq!(unclustered.difference(&members_of(&cluster).await).next(), None);
    assert_everywhere(&cluster, &adopted, 200).await;
    assert!(
        cluster.caxton(3, "agent invoke counter").await.assert_exit_code(0).stdout.contains(r#""total":2"#)
    );

    let team = cluster.default_organization(1).await;
    let parent = create_key(&cluster.api(2), team.organization()).await.json();
    let child = create_key(&with_key(&cluster, 3, &parent), team.organization()).await.json();
    assert_everywhere(&cluster, &child, 200).await;
    assert_eq!(revoke(&team.api, &parent).await.json()["made_revoked"], 1);
    assert_everywhere(&cluster, &child, 401).await;

    let stolen = create_key(&team.api, team.organization()).await.json();
    cluster.partition(&[3]);
    until(async || cluster.status(3).await["standing"] == "minority").await;
    assert_eq!(create_key(&cluster.api(3), team.organization()).await.status, 503);
    assert_eq!(revoke(&cluster.api(3), &adopted).await.status, 503);
    for sender in
        [AgentTestOrganization { api: with_key(&cluster, 3, &stolen) }, cluster.default_organization(3).await]
    {
        assert_eq!(send_exactly_once(&[sender], "counter").await["status"], "queued");
    }
    until(async || revoke(&team.api, &stolen).await.status == 200).await;
    cluster.partition(&[]);
    until(async || cluster.status(3).await["queued_writes"] == 0).await;
    cluster.until_healthy().await;
    assert_total(&team, "counter", 3).await;
    assert_everywhere(&cluster, &stolen, 401).await;
    assert_everywhere(&cluster, &adopted, 200).await;

    let foreign_admin = cluster.api(1).with_key(cluster.api(3).key());
    assert_eq!(foreign_admin.get("/api/v1/cluster").await.status, 200);
    cluster.caxton(1, "cluster leave --node node-3").await.assert_exit_code(0);
    assert_eq!(foreign_admin.get("/api/v1/cluster").await.status, 401);
    until(async || cluster.api(3).get("/ready").await.status == 503).await;
    assert_eq!(cluster.api(2).get("/ready").await.status, 200);
    bowline(&site.path(""), &["api-keys", "list", "--data", "node-2", "--url", cluster.api(2).address()])
        .await
        .assert_exit_code(0);
    assert!(cluster.api(1).get("/api/v1/audit-log").await.text.contains("cluster.node_removed"));
}

pub(crate) async fn five_nodes_upgrade_under_load_and_lose_nothing(site: Arc<TestEnvironment>) {
    let mut cluster = TestCluster::new(&site).await;
    cluster.write_release("next");
    let sign = "cluster upgrade sign next --into releases --output json";
    cluster.caxton(1, &format!("{sign} --version v6.6.6 --key stranger.key")).await.assert_exit_code(0);
    let signed = cluster.caxton(1, &format!("{sign} --version v9.0.0 --key release.key")).await.json(0);
    for (setting, member) in [("source", "source"), ("keys", "public_key")] {
        cluster.overrides.push(format!("cluster.upgrade.{setting}={}", signed[member].as_str().unwrap()));
    }
    site.write("other", "#!/bin/sh\necho 99\n");
    let sign_other = "cluster upgrade sign other --into releases --version v8.0.0 --key release.key";
    cluster.caxton(1, sign_other).await.assert_exit_code(0);
    cluster.form(5).await;
    let rejected = cluster.caxton(2, "cluster upgrade start --version v8.0.0").await;
    assert!(rejected.assert_exit_code(1).stdout.contains("storage level"), "{rejected:?}");
    let rejected = cluster.caxton(2, "cluster upgrade start --version v6.6.6").await;
    assert!(rejected.assert_exit_code(1).stdout.contains("no valid signature"), "{rejected:?}");

    let teams = [cluster.default_organization(1).await, cluster.default_organization(4).await];
    teams[0].deploy("counter", "counter", json!({})).await;
    let is_finished = Cell::new(false);
    let mut acknowledged = 0;
    let load = async {
        while !is_finished.get() {
            send_exactly_once(&teams, "counter").await;
            acknowledged += 1;
        }
    };
    let upgrade = async {
        cluster
            .caxton(2, "cluster upgrade start --version v9.0.0 --canary-duration 1s")
            .await
            .assert_exit_code(0);
        for wanted in 1..=5 {
            until(async || {
                let status = cluster.status(3).await;
                status["plan"]["steps"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter(|step| step["state"] == "done")
                    .count()
                    >= wanted
            })
            .await;
        }
        is_finished.set(true);
    };
    tokio::join!(load, upgrade);
    assert_total(&teams[0], "counter", acknowledged).await;

    // Simulate a supervisor, which restarts the originally installed program.
    cluster.kill(5);
    cluster.start(5, "").await;
    cluster.until_healthy().await;
    let status = cluster.status(5).await;
    assert_eq!(status["plan"]["phase"], "completed");
    assert!(
        status["members"].as_array().unwrap().iter().all(|member| member["version"] == "v9.0.0"),
        "{status}"
    );
    cluster.caxton(5, "cluster verify").await.assert_exit_code(0);

    cluster.caxton(5, "cluster upgrade rollback").await.assert_exit_code(0);
    until(async || {
        let members = cluster.status(3).await["members"].take();
        let installed = concat!("v", env!("CARGO_PKG_VERSION"));
        members.as_array().is_some_and(|members| members.iter().all(|member| member["version"] == installed))
    })
    .await;
    cluster.until_healthy().await;
    assert_total(&teams[0], "counter", acknowledged).await;
}

pub(crate) async fn a_backup_restores_to_a_cluster_of_another_size(site: Arc<TestEnvironment>) {
    let mut cluster = TestCluster::start_with_size(&site, 3).await;
    let teams = [cluster.default_organization(1).await];
    teams[0].deploy("counter", "counter", json!({})).await;
    send_exactly_once(&teams, "counter").await;
    let key = create_key(&teams[0].api, teams[0].organization()).await.json();
    cluster.caxton(1, "cluster choose-log --node node-2").await.assert_exit_code(0);
    let author = TestEventAuthor::registered(&cluster.api(2)).await;
    author.append_events(&cluster.api(2), 4).await;
    let previous_id = cluster.status(1).await["cluster_id"].take();
    cluster.stop(3).await;
    let owner = teams[0].agent("counter").await["node"].take();
    cluster.caxton(1, &format!("cluster leave --node {}", owner.as_str().unwrap())).await.assert_exit_code(1);
    assert_eq!(teams[0].agent("counter").await["node"], owner, "a rejected removal moves nothing");
    let created = cluster.caxton(1, "backup create --destination backups --output json").await;
    assert!(created.assert_exit_code(0).stderr.contains("node-3 did not provide"), "{created:?}");
    cluster.nodes.clear();

    let restore =
        format!("backup restore --destination backups --id {}", created.json(0)["id"].as_str().unwrap());
    assert!(
        cluster
            .caxton(4, &format!("{restore} --node node-3"))
            .await
            .assert_exit_code(2)
            .stderr
            .contains("no line of")
    );
    cluster
        .caxton(4, &format!("{restore} --node node-2 --identity node-1/recovery.key"))
        .await
        .assert_exit_code(0);
    // The backup has node-1's keys, and node-2's store.
    let founder = cluster.spec(4, "--bootstrap").env("BOWLINE_ACCEPT_NEW_KEYS", "true");
    cluster.nodes.insert(4, founder.start().await);
    cluster.join(5, 4).await;
    cluster.until_healthy().await;
    assert_ne!(cluster.status(5).await["cluster_id"], previous_id);
    assert_total(&cluster.default_organization(5).await, "counter", 1).await;
    assert_everywhere(&cluster, &key, 200).await;
    assert_eq!(author.read(&cluster.api(4), 10).await.len(), 4);

    // After the majority is lost, the surviving node bootstraps a new cluster from its own replica.
    cluster.kill(5);
    until(async || cluster.status(4).await["standing"] == "minority").await;
    assert_eq!(
        send_exactly_once(&[cluster.default_organization(4).await], "counter").await["status"],
        "queued"
    );
    assert!(
        cluster
            .caxton(4, "cluster detect-partition")
            .await
            .assert_exit_code(0)
            .stdout
            .contains("may be down")
    );
    assert!(
        cluster
            .caxton(4, "emergency stop --cluster")
            .await
            .assert_exit_code(1)
            .stderr
            .contains("no response from node-5")
    );
    let created = cluster.caxton(4, "backup create --destination backups").await;
    let (_, id) = created.assert_exit_code(0).stderr.rsplit_once("its id is ").unwrap();
    cluster.caxton(4, &format!("backup restore --id {id}")).await.assert_exit_code(0);
    assert!(cluster.caxton(4, "cluster start").await.assert_exit_code(1).stderr.contains("--force"));
    cluster.caxton(4, "cluster start --force --verify").await.assert_exit_code(0);
    assert_total(&cluster.default_organization(4).await, "counter", 2).await;
}

pub(crate) async fn a_release_from_a_bucket_is_installed_and_rolled_back(site: Arc<TestEnvironment>) {
    let endpoint = from_xtask("BOWLINE_TEST_S3_URL");
    let bucket = format!("b{}", Uuid::new_v4().simple());
    let s3 = TestApiClient::new(&endpoint);
    assert_eq!(s3.request("PUT", &format!("/{bucket}"), "").await.status, 200);
    let mut cluster = TestCluster::new(&site).await;
    cluster.write_release("next");
    let signed = cluster
        .caxton(1, "cluster upgrade sign next --into releases --version v9.0.0 --key key -o json")
        .await
        .json(0);
    let program = signed["file"].as_str().unwrap();
    for file in [program, &format!("{program}.sig")] {
        assert_eq!(
            s3.request("PUT", &format!("/{bucket}/{file}"), std::fs::read(site.path(file)).unwrap())
                .await
                .status,
            200
        );
    }
    cluster.overrides.extend([
        format!("cluster.upgrade.source=s3://{bucket}/releases"),
        format!("cluster.upgrade.endpoint={endpoint}"),
        format!("cluster.upgrade.keys={}", signed["public_key"].as_str().unwrap()),
    ]);
    cluster.caxton(1, "security init-ca --output etc/certs").await.assert_exit_code(0);
    let _node = cluster
        .spec(1, "--bootstrap")
        .env("AWS_ACCESS_KEY_ID", "test")
        .env("AWS_SECRET_ACCESS_KEY", "test")
        .start()
        .await;
    let version = async || cluster.status(1).await["members"][0]["version"].take();
    let installed = version().await;
    cluster
        .caxton(1, "cluster upgrade start --version v9.0.0 --canary-duration 0s --wait")
        .await
        .assert_exit_code(0);
    assert_eq!(version().await, "v9.0.0");
    cluster.caxton(1, "cluster upgrade rollback").await.assert_exit_code(0);
    assert_eq!(version().await, installed);
}

pub(crate) async fn the_cluster_demo_counts_every_message(site: Arc<TestEnvironment>) {
    let result =
        bowline(&site.path(""), &["demo", "--cluster", "--data", "data", "--output", "json"]).await.json(0);
    assert_eq!((&result["acknowledged"], &result["counted"]), (&json!(120), &json!(120)));
    assert!(result["queued"].as_u64().unwrap() >= 30, "{result}");
}

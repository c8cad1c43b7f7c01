//! Starts the current binary on the cluster that a release recorded, and on that cluster's backup.
//!
//! The members get a new certificate authority and the test's addresses, so the recording neither expires nor contacts old ports.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use serde_json::json;

use crate::agents_node::AgentTestOrganization;
use crate::cluster_nodes::{TestCluster, assert_total};
use crate::released_node::items;
use crate::released_node::{current_path, load_dump, output_of, read_json, releases};
use crate::site::{TestEnvironment, until};

pub(crate) async fn a_released_cluster_resumes_its_work(site: Arc<TestEnvironment>) {
    let mut cluster = prepare(&site).await;
    for folder in recordings(&site) {
        reset(&site, &mut cluster).await;
        output_of(extract(&site, &folder.join("data.tar.gz")).arg("--transform=s,/data,,"));
        load_dump(&site, &folder).await;
        for node in 1..=3 {
            let path = cluster.data(node).join("cluster/member.json");
            let mut identity = read_json(&path);
            let peers = (1..=3).filter(|peer| *peer != node);
            identity["member"]["peers"] =
                peers.map(|peer| (format!("node-{peer}"), json!(cluster.addresses[&peer].cluster))).collect();
            std::fs::write(path, identity.to_string()).unwrap();
            cluster.start(node, "").await;
        }
        cluster.until_healthy().await;
        let team = recorded_organization(&cluster, 3, &folder).await;
        for read in items(&read_json(&folder.join("responses.json.gz"))) {
            let has_evidence =
                |text: String| items(&read["evidence"]).all(|part| text.contains(part.as_str().unwrap()));
            until(async || {
                has_evidence(
                    team.api.get(&current_path(read["request"]["path"].as_str().unwrap())).await.text,
                )
            })
            .await;
        }
        // This total comes from a message that a member queued while it was in a minority.
        assert_total(&team, "tally", 1_000).await;
        resume_agents(&team).await;
        cluster.caxton(1, "cluster verify --deep").await.assert_exit_code(0);
    }
}

pub(crate) async fn the_backup_of_a_released_cluster_restores(site: Arc<TestEnvironment>) {
    let mut cluster = prepare(&site).await;
    for folder in recordings(&site) {
        reset(&site, &mut cluster).await;
        output_of(&mut extract(&site, &folder.join("backup.tar.gz")));
        crate::storage_levels::run_offline(&site, "node-1", "backup restore --destination backup")
            .await
            .assert_exit_code(0);
        cluster.start(1, "--bootstrap").await;
        cluster.until_healthy().await;
        resume_agents(&recorded_organization(&cluster, 1, &folder).await).await;
    }
}

fn recordings(site: &TestEnvironment) -> Vec<PathBuf> {
    let store = if site.database_url().is_some() { "postgres" } else { "sqlite" };
    let folders: Vec<_> = releases()
        .iter()
        .map(|release| release.join(store).join("cluster"))
        .filter(|folder| folder.exists())
        .collect();
    assert!(!folders.is_empty());
    folders
}

async fn prepare(site: &Arc<TestEnvironment>) -> TestCluster {
    let cluster = TestCluster::new(site).await;
    cluster.caxton(1, "security init-ca --output etc/certs").await.assert_exit_code(0);
    cluster
}

async fn reset(site: &TestEnvironment, cluster: &mut TestCluster) {
    cluster.nodes.clear();
    output_of(
        Command::new("rm").args(["-rf", "node-1", "node-2", "node-3", "backup"]).current_dir(site.path("")),
    );
    site.start_unmigrated().await;
}

fn extract(site: &TestEnvironment, archive: &Path) -> Command {
    let mut tar = Command::new("tar");
    tar.arg("xzf").arg(archive).current_dir(site.path(""));
    tar
}

/// Waits until the node accepts the API key that the cluster shared, and returns the recorded organization.
async fn recorded_organization(cluster: &TestCluster, node: u8, folder: &Path) -> AgentTestOrganization {
    let context = read_json(&folder.join("context.json"));
    let client = cluster.api(node).with_key(context["api_key"].as_str().unwrap());
    until(async || client.get("/api/v1/agents/counter").await.status == 200).await;
    AgentTestOrganization {
        api: cluster.api(node).with_header("x-organization-id", context["tenant_id"].as_str().unwrap()),
    }
}

/// Resumes the recorded agents. The counter has two queued messages, and the manager has an overdue timer.
async fn resume_agents(team: &AgentTestOrganization) {
    for agent in ["counter", "manager"] {
        until(async || team.api.post(&format!("/api/v1/agents/{agent}/resume"), "{}").await.status == 200)
            .await;
    }
    assert_total(team, "counter", 117).await;
    until(async || team.api.get("/api/v1/messages").await.text.contains("accept-proposal")).await;
}

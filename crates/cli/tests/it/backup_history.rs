//! Backups and exports of earlier releases, rollbacks, and backups that are imperfect.
//!
//! The data of the releases comes from `fixtures/`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::author::TestEventAuthor;
use crate::backups::stop;
use crate::node::{FinishedCommand, bowline, bowline_with_env};
use crate::released_node::{output_of, read_json, read_text, releases};
use crate::site::TestEnvironment;

/// Runs a command with JSON output on the site's store. `backup verify` uses that database as scratch space.
pub(crate) async fn run_store_command(site: &TestEnvironment, line: &str) -> FinishedCommand {
    let url = site.database_url();
    let environment: Vec<_> = url.iter().map(|url| ("DATABASE_URL", url.as_str())).collect();
    let mut words: Vec<_> = line.split(' ').chain(["--output", "json"]).collect();
    if let Some(url) = &url
        && line.starts_with("backup verify")
    {
        words.extend(["--scratch-database-url", url]);
    }
    bowline_with_env(&site.path(""), &environment, &words, "").await
}

/// Changes the manifest of a backup in the folder `backup`.
pub(crate) fn edit_manifest(site: &TestEnvironment, created: &Value, edit: impl FnOnce(&mut Value)) {
    let path = site.path("backup").join(created["id"].as_str().unwrap()).join("manifest.json");
    let mut manifest = read_json(&path);
    edit(&mut manifest);
    fs::write(path, manifest.to_string()).unwrap();
}

/// Replaces the folder `backup` with that of a release, and returns the store's folder in `fixtures/`.
pub(crate) fn unpack_backup(site: &TestEnvironment, release: &Path) -> PathBuf {
    let folder = release.join(if site.database_url().is_some() { "postgres" } else { "sqlite" });
    if site.path("backup").exists() {
        fs::remove_dir_all(site.path("backup")).unwrap();
    }
    output_of(Command::new("tar").arg("xzf").arg(folder.join("backup.tar.gz")).current_dir(site.path("")));
    if folder.join("archive.tar.gz").exists() {
        output_of(
            Command::new("tar").arg("xzf").arg(folder.join("archive.tar.gz")).current_dir(site.path("")),
        );
    }
    folder
}

/// Verifies the store and returns its number of local and archived events.
async fn event_count(site: &TestEnvironment) -> u64 {
    let report = site.verify_store("data").await.json(0);
    report["events"].as_u64().unwrap() + report["archived_events"].as_u64().unwrap()
}

fn duplicate_keys(folder: &Path) -> u64 {
    read_json(&folder.join("context.json"))["accepted_edge_cases"]["payload_with_duplicate_key"]
        .as_bool()
        .unwrap()
        .into()
}

pub(crate) async fn every_released_backup_verifies_and_restores(site: Arc<TestEnvironment>) {
    site.write("archive.yaml", format!("archive: {{destination: {:?}}}", site.shared_folder("archive")));
    for release in releases() {
        let folder = unpack_backup(&site, &release);
        let verified = run_store_command(&site, "backup verify --destination backup --config archive.yaml")
            .await
            .json(0);
        assert_eq!(verified["store"]["warnings_total"], duplicate_keys(&folder), "{verified}");
        if release.ends_with("45a44443") && site.database_url().is_none() {
            let words = ["backup", "verify", "--destination", "backup", "--config", "archive.yaml"];
            let printed = bowline(&site.path(""), &words).await;
            assert!(
                printed.assert_exit_code(0).stderr.contains("the backup has schema version 91"),
                "{printed:?}"
            );
        }
        run_store_command(&site, "backup restore --destination backup --data data --replace")
            .await
            .assert_exit_code(0);
        assert_eq!(event_count(&site).await, verified["backup"]["events"]);
    }
}

pub(crate) async fn every_released_export_verifies(site: Arc<TestEnvironment>) {
    for folder in releases().iter().flat_map(|release| [release.join("sqlite"), release.join("postgres")]) {
        bowline(&folder, &["verify", "export", "export.ndjson", "--unpinned"]).await.assert_exit_code(0);
        let verified =
            bowline(&folder, &["verify", "export", "export-edge-cases.ndjson", "--unpinned"]).await;
        assert_eq!(
            verified.assert_exit_code(0).stdout.contains("duplicate key"),
            duplicate_keys(&folder) > 0,
            "{verified:?}"
        );
        let key = read_json(&folder.join("context.json"))["sequencer_key"].take();
        for line in read_text(&folder.join("export-edge-cases.ndjson"))
            .lines()
            .filter_map(|line| line.strip_prefix(r#"{"event":"#))
        {
            site.write("event.json", line.replace(r#"},"receipt":"#, r#","receipt":"#));
            run_store_command(
                &site,
                &format!("verify receipt event.json --sequencer-key {}", key.as_str().unwrap()),
            )
            .await
            .assert_exit_code(0);
        }
    }
}

pub(crate) async fn a_rollback_restores_the_old_schema_and_can_be_upgraded_again(site: Arc<TestEnvironment>) {
    let version = async || {
        let info = run_store_command(&site, "migrate info --data data").await.json(0);
        let applied = info["migrations"].as_array().unwrap().iter().filter(|one| one["applied"] == true);
        applied.map(|one| one["version"].as_i64().unwrap()).max()
    };
    for release in releases() {
        unpack_backup(&site, &release);
        let restore = "backup restore --destination backup --data data --replace --no-migrate";
        let old = run_store_command(&site, restore).await.json(0)["restored"]["schema_version"].as_i64();
        let created =
            run_store_command(&site, "backup create --destination backup --data data").await.json(0);
        assert_eq!(
            (version().await, created["schema_version"].as_i64()),
            (old, old),
            "a backup does not migrate"
        );
        run_store_command(&site, "migrate --data data").await.assert_exit_code(0);
        site.execute_on_store("data", "UPDATE api_keys SET active = false").await;

        let restored = run_store_command(&site, restore).await.json(0);
        assert!(restored["revocations"]["api_keys_revoked"].as_u64() > Some(0), "{restored}");
        assert_eq!((version().await, &restored["restored"]["id"]), (old, &created["id"]));
        run_store_command(&site, "migrate --data data").await.assert_exit_code(0);
        assert_eq!(event_count(&site).await, created["events"]);
    }
}

pub(crate) async fn backup_with_integrity_findings_is_restored_only_with_accept_findings(
    site: Arc<TestEnvironment>,
) {
    let node = site.node_spec("data").start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    let event = author.event(r#"{"price":19.989999999999998}"#);
    assert_eq!(author.ingest(&node.api(), &[event]).await.sequence_end, Some(1));
    stop(node).await;
    site.execute_on_store("data", "UPDATE ves_events SET entity_id = 'another'").await;
    let created = run_store_command(&site, "backup create --destination backup --data data --include-keys")
        .await
        .json(0);
    let restore = "backup restore --destination backup --data fresh --replace";
    let rejected = run_store_command(&site, restore).await;
    assert!(rejected.stderr.contains("--accept-findings"), "{rejected:?}");
    assert_eq!(rejected.json(1)["findings"][0]["kind"], "signing_hash");

    edit_manifest(&site, &created, |manifest| manifest["streams"][0]["head"] = json!(2));
    site.write(&format!("backup/{}/sequencer.key.gz", created["id"].as_str().unwrap()), "damaged");
    let restored = run_store_command(&site, &format!("{restore} --accept-findings")).await.json(0);
    for finding in ["is not at 2", "signing_hash", "sequencer.key.gz"] {
        assert!(restored["findings"].to_string().contains(finding), "{restored}");
    }
    assert!(!site.path("fresh/sequencer.key").exists());
    assert_eq!(site.verify_store("fresh").await.json(1)["events"], 1);

    edit_manifest(&site, &created, |manifest| manifest["format_version"] = json!(99));
    let newer = run_store_command(&site, &format!("{restore} --accept-findings")).await;
    assert!(newer.assert_exit_code(1).stderr.contains("upgrade bowline"), "{newer:?}");
}

pub(crate) async fn a_rejected_restore_places_no_keys_and_a_differing_key_is_reported(
    site: Arc<TestEnvironment>,
) {
    site.node_spec("data").start().await.kill();
    let created = run_store_command(&site, "backup create --include-keys --destination backup").await.json(0);
    site.write(&format!("backup/{}/secrets.key.gz", created["id"].as_str().unwrap()), "damaged");
    let restore = "backup restore --destination backup --data fresh";
    assert!(run_store_command(&site, restore).await.assert_exit_code(1).stderr.contains("--accept-findings"));
    assert!(!site.path("fresh/sequencer.key").exists());
    site.write("fresh/sequencer.key", "another node's");
    let restored = run_store_command(&site, &format!("{restore} --accept-findings")).await;
    assert!(
        restored.assert_exit_code(0).stderr.contains("sequencer.key was kept and differs"),
        "{restored:?}"
    );
}

pub(crate) async fn a_lost_data_folder_gets_its_default_stream_back(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    assert_eq!(author.ingest(&node.api(), &[author.event("{}")]).await.sequence_end, Some(1));
    stop(node).await;
    let defaults = format!("{}\n", json!(author.stream));
    site.write("data/cli.json", &defaults);
    run_store_command(&site, "backup create --include-keys --destination with").await.assert_exit_code(0);
    fs::remove_file(site.path("data/cli.json")).unwrap();
    run_store_command(&site, "backup create --include-keys --destination without").await.assert_exit_code(0);

    let restored = run_store_command(&site, "backup restore --replace --destination with --data fresh").await;
    assert!(!restored.assert_exit_code(0).stderr.contains("cli.json"), "{restored:?}");
    assert_eq!(fs::read_to_string(site.path("fresh/cli.json")).ok(), Some(defaults));

    let restored =
        run_store_command(&site, "backup restore --replace --destination without --data bare").await;
    assert!(restored.assert_exit_code(0).stderr.contains("no default organization"), "{restored:?}");

    fs::create_dir(site.path("other")).unwrap();
    site.write("other/cli.json", "{}");
    let restored = run_store_command(&site, "backup restore --replace --destination with --data other").await;
    assert!(restored.assert_exit_code(0).stderr.contains("cli.json was kept and differs"), "{restored:?}");
}

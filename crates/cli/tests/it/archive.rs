//! Archival through the command line: folders, buckets, outages, backups, crashes and the contract chain.
//!
//! `crates/archive/tests` compares the reads in detail.

use std::fs;
use std::sync::Arc;

use serde_json::{Value, json};
use uuid::Uuid;

use crate::author::{Author, assert_dense};
use crate::backups::stop;
use crate::chain_node::{self, Wallet};
use crate::client::Api;
use crate::commands::Person;
use crate::encryption::{IDENTITY, RECIPIENT};
use crate::node::{ADMIN_KEY, Node};
use crate::site::{TestSite, from_xtask, until};

on_both! {
    archive {
        archived_events_are_read_proven_and_backed_up,
        archival_survives_kills,
        a_chain_runs_and_rebuilds_with_archived_blocks,
    }
}

mod external {
    on_both! {
        archive {
            a_bucket_has_encrypted_files,
        }
    }
}

fn settings(site: &TestSite, interval_secs: u64) -> Value {
    json!({ "archive": { "destination": site.shared_folder("archive"), "interval_secs": interval_secs, "segment_events": 8 } })
}

fn policy(author: &Author) -> String {
    format!(
        "archive policy --keep 0s --tenant {} --store {}",
        author.stream.tenant_id, author.stream.store_id
    )
}

async fn committed(node: &Node, count: u64) -> (Author, Vec<String>) {
    let author = Author::known_to(&node.api()).await;
    let events = author.grow(&node.api(), count).await;
    author.commit(&node.api(), None, None).await.json();
    (author, events)
}

async fn archived(node: &Node) -> u64 {
    node.api().get("/api/v1/archive/streams").await.json()["data"][0]["archived_through"].as_u64().unwrap()
}

async fn archived_events_are_read_proven_and_backed_up(site: Arc<TestSite>) {
    let settings = settings(&site, 0).to_string();
    let node = site.node("data").config(&settings).start().await;
    let (api, person) = (node.api(), Person::with_key(&site, &node, ADMIN_KEY));
    let (author, events) = committed(&node, 30).await;
    let observe = async || {
        let mut seen = vec![author.ingest(&api, &events).await.receipts().concat()];
        for path in [author.path("events", "&limit=20"), author.path("proofs/5", "")] {
            seen.push(api.get(&path).await.json().to_string());
        }
        let export = api.get(&author.path("export", "&to=30")).await.text;
        site.write("export.ndjson", &export);
        seen.extend(export.lines().skip(1).take(32).map(str::to_owned));
        seen
    };
    let before = observe().await;
    assert_eq!(person.asks(&format!("{} --dry-run", policy(&author))).await["ready_events"], 29);
    assert_eq!(person.asks("archive run").await["events"], 0);
    let (tenant, store) = (author.stream.tenant_id, author.stream.store_id);
    person.asks(&format!("consumers create billing --tenant {tenant} --store {store}")).await;
    assert_eq!(person.asks(&policy(&author)).await["held_by"], "consumer billing");
    person.types(&format!("consumers delete billing --tenant {tenant} --yes")).await.must(0);
    assert_eq!(person.asks("archive run --dry-run").await["events"], 29);
    assert_eq!(person.asks("archive run").await["events"], 29);
    site.assert_clean("data", 1).await;
    let database = site.database_url().map_or_else(String::new, |url| format!("--database-url {url}"));
    person.asks(&format!("backup create --destination backups {database}")).await;
    site.write("node.yaml", &settings);
    let verify_backup = format!(
        "backup verify --destination backups --config node.yaml {}",
        database.replace("--", "--scratch-")
    );

    fs::rename(site.path("archive"), site.path("unmounted")).unwrap();
    for path in ["events", "export"] {
        api.get(&author.path(path, "")).await.refused(503, "ARCHIVE_UNAVAILABLE");
    }
    Author::known_to(&api).await.grow(&api, 1).await;
    api.get(&author.path("events", "&from=30")).await.json();
    person.types("doctor --check archive").await.must(2);
    person.types("archive verify").await.must(1);
    assert!(person.types(&verify_backup).await.must(1).stderr.contains("archived events are unavailable"));

    fs::rename(site.path("unmounted"), site.path("archive")).unwrap();
    assert_eq!(observe().await, before);
    for command in ["verify export export.ndjson", "archive verify", &verify_backup] {
        person.types(command).await.must(0);
    }
    person.types(&format!("doctor --check archive --check sequence_gaps {database}")).await.must(0);
    stop(node).await;
    person.asks(&format!("backup restore --replace --destination backups {database}")).await;
    let node = site.node("data").config(&settings).start().await;
    assert_eq!(author.ingest(&node.api(), &events).await.receipts().concat(), before[0]);
    site.execute_past("data", "DELETE FROM archive_segments WHERE sequence_start = 9").await;
    assert_eq!(site.verify_store("data").await.json(1)["findings"][0]["kind"], "archive");
}

async fn archival_survives_kills(site: Arc<TestSite>) {
    let mut node = site.node("data").config(&settings(&site, 1).to_string()).start().await;
    let (author, events) = committed(&node, 97).await;
    let receipts = author.ingest(&node.api(), &events).await.receipts().concat();
    Person::with_key(&site, &node, ADMIN_KEY).asks(&policy(&author)).await;
    let folder = site.path(&format!("archive/{}/{}", author.stream.tenant_id, author.stream.store_id));
    let files = || fs::read_dir(&folder).map_or(0, Iterator::count);
    for count in [1, 3, 5, 7, 9] {
        until(async || files() >= count).await;
        node.kill();
        site.leases_run_out().await;
        node = node.again().await;
    }
    until(async || archived(&node).await == 96).await;
    assert_eq!(files(), 12);
    assert_dense(&author.read(&node.api(), 13).await);
    assert_eq!(author.ingest(&node.api(), &events).await.receipts().concat(), receipts);
    assert_eq!(Person::with_key(&site, &node, ADMIN_KEY).asks("archive verify").await["files"], 12);
    site.assert_clean("data", 1).await;
}

async fn a_chain_runs_and_rebuilds_with_archived_blocks(site: Arc<TestSite>) {
    let mut config: Value = serde_json::from_str(&chain_node::settings(&json!({}))).unwrap();
    config["archive"] = settings(&site, 0)["archive"].take();
    let spec = site.node("data").config(&config.to_string());
    let node = chain_node::begun(&spec).await;
    let (wallet, person) =
        (Wallet::with_counter(&node.api()).await, Person::with_key(&site, &node, ADMIN_KEY));
    for _ in 0..5 {
        wallet.does(chain_node::increment()).await;
    }
    let chain = Author::of(bowline_types::source_stream(&"accumen/test".parse().unwrap()));
    chain.commit(&node.api(), None, None).await.json();
    assert_eq!(person.asks(&policy(&chain)).await["held_by"], "a newer chain snapshot");
    person.asks("chain snapshots create").await;
    person.asks("archive run").await;
    assert!(archived(&node).await > 8);
    stop(node).await;
    site.verify_store("data").await.must(0);

    fs::rename(site.path("archive"), site.path("unmounted")).unwrap();
    let node = chain_node::begun(&spec).await;
    wallet.at(&node).does(chain_node::increment()).await;
    let head = chain_node::head(&node.api()).await;
    stop(node).await;

    fs::rename(site.path("unmounted"), site.path("archive")).unwrap();
    fs::remove_dir_all(site.path("data/chain")).unwrap();
    let node = chain_node::begun(&spec).await;
    chain_node::assert_root(&node.api(), &head).await;
    assert_eq!(chain_node::count(&node.api()).await, 6);
}

async fn a_bucket_has_encrypted_files(site: Arc<TestSite>) {
    let (endpoint, bucket) = (from_xtask("BOWLINE_TEST_S3_URL"), format!("/b{}", Uuid::new_v4().simple()));
    let s3 = Api::new(&endpoint);
    assert_eq!(s3.try_ask("PUT", &bucket, String::new()).await.unwrap().status, 200);
    let mut archive =
        json!({ "destination": format!("s3:/{bucket}/old"), "endpoint": endpoint, "region": "us-east-1" });
    let spec = |archive: &Value| {
        let spec = site.node("data").config(&json!({ "archive": archive }).to_string());
        spec.env("AWS_ACCESS_KEY_ID", "tests").env("AWS_SECRET_ACCESS_KEY", "tests")
    };
    let without_identity = archive.clone();
    archive["recipients"] = json!([RECIPIENT]);
    assert!(spec(&archive).refused().await.stderr.contains("archive.identity_file"));
    archive["identity_file"] = json!(site.write("identity.txt", IDENTITY));
    let node = spec(&archive).start().await;
    let (person, (author, _)) = (Person::with_key(&site, &node, ADMIN_KEY), committed(&node, 10).await);
    person.asks(&policy(&author)).await;
    assert_eq!(person.asks("archive run").await["events"], 9);
    assert_eq!(author.read(&node.api(), 4).await.len(), 10);
    stop(node).await;
    let node = spec(&without_identity).start().await;
    node.api().get(&author.path("events", "")).await.refused(503, "ARCHIVE_UNAVAILABLE");
    node.until_said("the file is encrypted").await;
}

//! Archival through the command line: folders, buckets, outages, backups, crashes and the contract chain.
//!
//! `crates/archive/tests` compares the reads in detail.

use std::fs;
use std::sync::Arc;

use serde_json::{Value, json};
use uuid::Uuid;

use crate::author::{TestEventAuthor, assert_gapless_and_unique};
use crate::backups::stop;
use crate::chain_node::{self, TestWallet};
use crate::client::TestApiClient;
use crate::commands::CliUser;
use crate::encryption::{IDENTITY, RECIPIENT};
use crate::erasure::{erase_command, stream_flags};
use crate::evm::Anvil;
use crate::node::{ADMIN_KEY, Node, NodeLaunchSpec};
use crate::registry::TestReputationRegistry;
use crate::site::{TestEnvironment, from_xtask, until};

on_both! {
    archive {
        archived_events_are_read_proven_and_backed_up,
        archival_survives_kills,
        damaged_rows_are_named_and_stop_only_their_streams,
        storage_that_does_not_respond_is_named,
        resequenced_archived_event_fails_store_verification,
        erasures_lost_by_restore_are_reported_and_repeatable,
        erasures_of_archived_events_are_reapplied_after_a_restore,
        files_that_a_restore_left_behind_are_reported,
        a_late_consumer_lags_and_reads_from_the_archive,
        a_chain_runs_and_rebuilds_with_archived_blocks,
    }
}

mod external {
    on_both! {
        archive {
            archive_files_in_bucket_are_encrypted,
            an_evm_chain_is_indexed_and_reorged_after_archival,
        }
    }
}

fn settings(site: &TestEnvironment, interval_secs: u64) -> Value {
    json!({ "archive": { "destination": site.shared_folder("archive"), "interval_secs": interval_secs, "segment_events": 8 } })
}

fn archive_policy_command(author: &TestEventAuthor) -> String {
    format!(
        "archive policy --keep 0s --tenant {} --store {}",
        author.stream.tenant_id, author.stream.store_id
    )
}

async fn append_and_commit(node: &Node, count: u64) -> (TestEventAuthor, Vec<String>) {
    let author = TestEventAuthor::registered(&node.api()).await;
    let events = author.append_events(&node.api(), count).await;
    author.commit(&node.api(), None, None).await.json();
    (author, events)
}

async fn archived_through(node: &Node) -> u64 {
    node.api().get("/api/v1/archive/streams").await.json()["data"][0]["archived_through"].as_u64().unwrap()
}

/// A node that is unaware of the archive would accept a resent event. The test simulates this by hiding the
/// archived ID.
async fn resequenced_archived_event_fails_store_verification(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(&settings(&site, 0).to_string()).start().await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let (author, events) = append_and_commit(&node, 20).await;
    until(async || person.run_json(&archive_policy_command(&author)).await["ready_events"] == 19).await;
    person.run_json("archive run").await;
    site.verify_store("data").await.assert_exit_code(0);
    let (table, first, columns) = match site.database_url() {
        Some(_) => ("archive_event_ids", "ordinal = 0", "*"),
        None => ("ves_id_entries", "sequence_number = 1", "2, event_id, stream_no, sequence_number"),
    };
    site.execute_on_store(
        "data",
        &format!(
            "CREATE TABLE hidden AS SELECT * FROM {table} WHERE {first}; DELETE FROM {table} WHERE {first}"
        ),
    )
    .await;
    assert_eq!(author.ingest(&node.api(), &events[..1]).await.sequence_start, Some(21));
    site.execute_on_store(
        "data",
        &format!("INSERT INTO {table} SELECT {columns} FROM hidden; DROP TABLE hidden"),
    )
    .await;
    let report = site.verify_store("data").await.json(1).to_string();
    assert!(report.contains("2 events, 1 the first and 21 the last"), "{report}");
}

async fn damaged_rows_are_named_and_stop_only_their_streams(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(&settings(&site, 0).to_string()).start().await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    // Only the two long streams have an event 20.
    for count in [25, 23, 9, 9] {
        let (author, _) = append_and_commit(&node, count).await;
        until(async || person.run_json(&archive_policy_command(&author)).await["ready_events"] == count - 1)
            .await;
    }
    site.execute_on_store("data", "UPDATE ves_events SET entity_id = 'other' WHERE sequence_number = 20")
        .await;

    let failed = person.run("archive run").await;
    assert_ne!(failed.code, Some(0));
    let ranges = ["events 17 to 24", "events 17 to 22"];
    let summary = ["DATABASE_ERROR", "this run archived 48 events", "bowline verify store"];
    for part in ranges.into_iter().chain(summary) {
        assert!(failed.stderr.contains(part), "{part}: {}", failed.stderr);
    }
    assert_eq!(person.run_json("archive run --dry-run").await["events"], 14);
    node.until_logged("An administrator's request failed").await;
}

async fn storage_that_does_not_respond_is_named(site: Arc<TestEnvironment>) {
    // The kernel accepts the connections, and nothing reads them.
    let storage = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", storage.local_addr().unwrap());
    let settings = json!({ "archive": {
        "destination": "s3://bucket/old", "endpoint": endpoint, "region": "us-east-1", "interval_secs": 0,
    } });
    let spec = site.node_spec("data").config(&settings.to_string());
    let node = spec.env("AWS_ACCESS_KEY_ID", "tests").env("AWS_SECRET_ACCESS_KEY", "tests").start().await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let (author, _) = append_and_commit(&node, 10).await;
    until(async || person.run_json(&archive_policy_command(&author)).await["ready_events"] == 9).await;

    let failed = person.run("archive run").await;
    assert_eq!(failed.code, Some(3), "{}", failed.stderr);
    for part in ["ARCHIVE_UNAVAILABLE", "the storage did not respond", "this run archived 0 events"] {
        assert!(failed.stderr.contains(part), "{part}: {}", failed.stderr);
    }
    assert_eq!(archived_through(&node).await, 0);
}

async fn archived_events_are_read_proven_and_backed_up(site: Arc<TestEnvironment>) {
    let settings = settings(&site, 0).to_string();
    let node = site.node_spec("data").config(&settings).start().await;
    let api = node.api();
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let (author, events) = append_and_commit(&node, 30).await;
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
    assert_eq!(
        person.run_json(&format!("{} --dry-run", archive_policy_command(&author))).await["ready_events"],
        29
    );
    assert_eq!(person.run_json("archive run").await["events"], 0);
    let tenant = author.stream.tenant_id;
    let store = author.stream.store_id;
    person.run_json(&format!("consumers create billing --tenant {tenant} --store {store}")).await;
    assert_eq!(person.run_json(&archive_policy_command(&author)).await["held_by"], "consumer billing");
    person.run(&format!("consumers delete billing --tenant {tenant} --yes")).await.assert_exit_code(0);
    assert_eq!(person.run_json("archive run --dry-run").await["events"], 29);
    assert_eq!(person.run_json("archive run").await["events"], 29);
    site.assert_store_verifies("data", 1).await;
    let database = site.database_url().map_or_else(String::new, |url| format!("--database-url {url}"));
    person.run_json(&format!("backup create --destination backups {database}")).await;
    site.write("node.yaml", &settings);
    let verify_backup = format!(
        "backup verify --destination backups --config node.yaml {}",
        database.replace("--", "--scratch-")
    );

    fs::rename(site.path("archive"), site.path("unmounted")).unwrap();
    for path in ["events", "export"] {
        api.get(&author.path(path, "")).await.assert_error(503, "ARCHIVE_UNAVAILABLE");
    }
    TestEventAuthor::registered(&api).await.append_events(&api, 1).await;
    api.get(&author.path("events", "&from=30")).await.json();
    person.run("doctor --check archive").await.assert_exit_code(2);
    person.run("archive verify").await.assert_exit_code(1);
    assert!(
        person
            .run(&verify_backup)
            .await
            .assert_exit_code(1)
            .stderr
            .contains("archived events are unavailable")
    );

    fs::rename(site.path("unmounted"), site.path("archive")).unwrap();
    assert_eq!(observe().await, before);
    for command in ["verify export export.ndjson", "archive verify", &verify_backup] {
        person.run(command).await.assert_exit_code(0);
    }
    person.run(&format!("doctor --check archive --check sequence_gaps {database}")).await.assert_exit_code(0);
    stop(node).await;
    person.run_json(&format!("backup restore --replace --destination backups {database}")).await;
    let node = site.node_spec("data").config(&settings).start().await;
    assert_eq!(author.ingest(&node.api(), &events).await.receipts().concat(), before[0]);
    site.execute_on_store("data", "DELETE FROM archive_segments WHERE sequence_start = 9").await;
    assert_eq!(site.verify_store("data").await.json(1)["findings"][0]["kind"], "archive");
}

async fn archival_survives_kills(site: Arc<TestEnvironment>) {
    let mut node = site.node_spec("data").config(&settings(&site, 1).to_string()).start().await;
    let (author, events) = append_and_commit(&node, 97).await;
    let receipts = author.ingest(&node.api(), &events).await.receipts().concat();
    CliUser::with_key(&site, &node, ADMIN_KEY).run_json(&archive_policy_command(&author)).await;
    let folder = site.path(&format!("archive/{}/{}", author.stream.tenant_id, author.stream.store_id));
    let files = || fs::read_dir(&folder).map_or(0, Iterator::count);
    for count in [1, 3, 5, 7, 9] {
        until(async || files() >= count).await;
        node.kill();
        site.expire_leases().await;
        node = node.restart().await;
    }
    until(async || archived_through(&node).await == 96).await;
    assert_eq!(files(), 12);
    assert_gapless_and_unique(&author.read(&node.api(), 13).await);
    assert_eq!(author.ingest(&node.api(), &events).await.receipts().concat(), receipts);
    assert_eq!(CliUser::with_key(&site, &node, ADMIN_KEY).run_json("archive verify").await["files"], 12);
    site.assert_store_verifies("data", 1).await;
}

/// Backs up the store, runs `commands`, and returns a node on the restored backup, with nothing to carry over.
async fn run_then_restore_backup(
    site: &TestEnvironment,
    node: Node,
    spec: &NodeLaunchSpec,
    commands: &[&str],
) -> Node {
    let person = CliUser::with_key(site, &node, ADMIN_KEY);
    let database = site.database_url().map_or_else(String::new, |url| format!("--database-url {url}"));
    person.run_json(&format!("backup create --destination backups {database}")).await;
    for command in commands {
        person.run_json(command).await;
    }
    stop(node).await;
    person.run_json(&format!("backup restore --replace --destination backups {database}")).await;
    fs::remove_dir_all(site.path("data/continuity")).unwrap();
    site.execute_on_store("data", "DELETE FROM continuity_entries WHERE kind <> 'restored'").await;
    spec.start().await
}

async fn erasures_lost_by_restore_are_reported_and_repeatable(site: Arc<TestEnvironment>) {
    let spec = site.node_spec("data").config(&settings(&site, 0).to_string());
    let node = spec.start().await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let (author, _) = append_and_commit(&node, 9).await;
    let pin = person.run_json("keys sequencer").await["keys"][0]["public_key"].take();
    person.run_json(&archive_policy_command(&author)).await;
    assert_eq!(person.run_json("archive run").await["events"], 8);
    let node = run_then_restore_backup(
        &site,
        node,
        &spec,
        &[&erase_command(&author, "2"), "keys rotate-sequencer", &erase_command(&author, "5")],
    )
    .await;
    let api = node.api();
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);

    assert!(
        person
            .run("archive verify")
            .await
            .assert_exit_code(1)
            .stdout
            .contains("erase these events again: 2, 5")
    );
    assert_eq!(api.get(&author.path("export", "&to=4")).await.status, 200);
    api.get(&author.path("export", "")).await.assert_error(503, "ARCHIVE_UNAVAILABLE");
    let proof = person.run(&format!("prove 5 --out bundle.json {}", stream_flags(&author))).await;
    assert!(proof.assert_exit_code(3).stderr.contains("bowline archive verify"), "{proof:?}");
    person.run(&erase_command(&author, "2 --wait 0")).await.assert_exit_code(1);
    node.until_logged("Erasure is not complete").await;
    assert!(
        person.run("doctor --check erasures").await.assert_exit_code(1).stdout.contains("event 5 of stream")
    );

    person.run_json(&erase_command(&author, "5")).await;
    until(async || api.get("/api/v1/erasures/health").await.json()["pending"] == 0).await;
    person.run_json("archive verify").await;
    site.write("export.ndjson", api.get(&author.path("export", "")).await.text);
    let report = person
        .run_json(&format!("verify export export.ndjson --sequencer-key {}", pin.as_str().unwrap()))
        .await;
    assert_eq!(report["erasure_count"], 2);
}

async fn erasures_of_archived_events_are_reapplied_after_a_restore(site: Arc<TestEnvironment>) {
    let spec = site.node_spec("data").config(&settings(&site, 0).to_string());
    let node = spec.start().await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let (author, _) = append_and_commit(&node, 9).await;
    let pin = person.run_json("keys sequencer").await["keys"][0]["public_key"].take();
    let database = site.database_url().map_or_else(String::new, |url| format!("--database-url {url}"));
    let create = format!("backup create --destination backups {database}");
    for command in [
        &archive_policy_command(&author),
        "archive run",
        &create,
        &erase_command(&author, "2"),
        "keys rotate-sequencer",
        &erase_command(&author, "5"),
    ] {
        person.run_json(command).await;
    }
    stop(node).await;
    person.run_json(&format!("backup restore --replace --destination backups {database}")).await;
    let node = spec.start().await;
    let api = node.api();
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    until(async || api.get("/api/v1/erasures/health").await.json()["pending"] == 0).await;
    person.run_json("archive verify").await;
    site.write("export.ndjson", api.get(&author.path("export", "")).await.text);
    let report = person
        .run_json(&format!("verify export export.ndjson --sequencer-key {}", pin.as_str().unwrap()))
        .await;
    assert_eq!(report["erasure_count"], 2);
}

async fn files_that_a_restore_left_behind_are_reported(site: Arc<TestEnvironment>) {
    let spec = site.node_spec("data").config(&settings(&site, 0).to_string());
    let node = spec.start().await;
    let (author, _) = append_and_commit(&node, 17).await;
    let node =
        run_then_restore_backup(&site, node, &spec, &[&archive_policy_command(&author), "archive run"]).await;
    let api = node.api();
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let files = person.run_json("archive verify").await["unreferenced_files"].take();
    let [first, second]: [String; 2] = serde_json::from_value(files).unwrap();
    for (cursor, page) in
        [("", json!({ "data": [first], "next": first })), (&first, json!({ "data": [second], "next": null }))]
    {
        assert_eq!(
            api.get(&format!("/api/v1/archive/unreferenced-files?limit=1&cursor={cursor}")).await.json(),
            page
        );
    }
    let remains = async |number: &str| {
        person.run_json(&erase_command(&author, number)).await["data"][0]["events"][0]["remains"].take()
    };
    assert_eq!(remains("9").await, format!("possibly in the unreferenced archive file {second}"));
    assert_eq!(remains("17").await, Value::Null);
    assert!(person.run(&format!("events erasures {}", stream_flags(&author))).await.stderr.contains(&second));
    let rolled_back = person.run(&erase_command(&author, "--entity-type customer --entity-id later")).await;
    assert!(
        [&first, &second].iter().all(|file| rolled_back.assert_exit_code(1).stderr.contains(*file)),
        "{rolled_back:?}"
    );
    fs::rename(site.path("archive"), site.path("unmounted")).unwrap();
    assert!(remains("1").await.to_string().contains("could not be listed"));

    // Archive files for the same ranges get the same names, so the existing files are replaced.
    fs::rename(site.path("unmounted"), site.path("archive")).unwrap();
    person.run_json(&archive_policy_command(&author)).await;
    person.run_json("archive run").await;
    assert_eq!(person.run_json("archive verify").await["unreferenced_files"], json!([]));
}

async fn a_late_consumer_lags_and_reads_from_the_archive(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(&settings(&site, 0).to_string()).start().await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let (author, _) = append_and_commit(&node, 20).await;
    person.run_json(&archive_policy_command(&author)).await;
    assert_eq!(person.run_json("archive run").await["events"], 19);
    let tenant = author.stream.tenant_id;
    let store = author.stream.store_id;
    person.run_json(&format!("consumers create late --tenant {tenant} --store {store}")).await;
    let api = node.api();
    let list = format!("/api/v1/consumers?tenant_id={tenant}");
    until(async || api.get(&list).await.json()["data"][0]["lag_secs"].as_u64() > Some(0)).await;

    let next = format!("consumers next late --tenant {tenant} --max 100");
    fs::rename(site.path("archive"), site.path("unmounted")).unwrap();
    api.post(&format!("/api/v1/consumers/late/next?tenant_id={tenant}"), "{}")
        .await
        .assert_error(503, "ARCHIVE_UNAVAILABLE");
    fs::rename(site.path("unmounted"), site.path("archive")).unwrap();
    let batch = person.run_json(&next).await;
    let numbers =
        batch["data"]["events"].as_array().unwrap().iter().map(|event| event["sequence_number"].as_u64());
    assert!(numbers.eq((1..=20).map(Some)), "{batch}");
}

async fn an_evm_chain_is_indexed_and_reorged_after_archival(site: Arc<TestEnvironment>) {
    let chain = Anvil::start(&[]);
    let registry = TestReputationRegistry::deploy(&chain).await;
    let mut config = settings(&site, 0);
    config["indexer"] = json!({ "chains": [registry.chain_settings()] });
    let spec = site.node_spec("data").config(&config.to_string());
    let node = spec.start().await;
    let evm = TestEventAuthor::for_stream(bowline_types::chain_stream(31337));
    let until_head = async |node: &Node, head: u64| {
        until(async || evm.head(&node.api()).await["head_sequence"] == head).await;
    };
    let listed = async |node: &Node, filter: &str| {
        let api = node.api().with_header("x-organization-id", &Uuid::from_u128(7).to_string());
        api.get(&format!("/api/v1/events?chainId=31337&limit=100{filter}")).await.json()["data"].take()
    };
    let observe =
        async |node: &Node| [listed(node, "").await, listed(node, "&eventType=NewFeedback&agentId=1").await];
    for number in 1..=12 {
        registry.give_feedback(number % 2, 5_000, "quality").await;
        until_head(&node, number).await;
    }
    evm.commit(&node.api(), None, None).await.json();
    let before = observe(&node).await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    assert_eq!(before.each_ref().map(|events| events.as_array().unwrap().len()), [12, 6]);
    until(async || {
        person.run_json(&archive_policy_command(&evm)).await["held_by"] == "the end of the reorg window"
    })
    .await;
    // This shortens the window, which otherwise takes 1,024 blocks to pass.
    site.execute_on_store("data", "DELETE FROM source_blocks WHERE head < 9").await;
    until(async || person.run_json(&archive_policy_command(&evm)).await["ready_events"] == 9).await;
    assert_eq!(person.run_json("archive run").await["events"], 9);
    assert_eq!(observe(&node).await, before);
    stop(node).await;

    fs::rename(site.path("archive"), site.path("unmounted")).unwrap();
    let node = spec.start().await;
    chain.call("anvil_reorg", json!([2, []])).await;
    registry.give_feedback(1, 5_000, "quality").await;
    until_head(&node, 15).await;
    fs::rename(site.path("unmounted"), site.path("archive")).unwrap();
    let events = listed(&node, "&eventType=NewFeedback").await;
    let events = events.as_array().unwrap();
    assert_eq!((events.len(), events.iter().filter(|event| event["retracted"] == true).count()), (13, 2));
    site.verify_store("data").await.assert_exit_code(0);
}

async fn a_chain_runs_and_rebuilds_with_archived_blocks(site: Arc<TestEnvironment>) {
    let mut config: Value = serde_json::from_str(&chain_node::settings(&json!({}))).unwrap();
    config["archive"] = settings(&site, 0)["archive"].take();
    let spec = site.node_spec("data").config(&config.to_string());
    let node = chain_node::start_chain_node(&spec).await;
    let wallet = TestWallet::with_counter(&node.api()).await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    for _ in 0..5 {
        wallet.execute(chain_node::increment()).await;
    }
    let chain = TestEventAuthor::for_stream(bowline_types::source_stream(&"accumen/test".parse().unwrap()));
    chain.commit(&node.api(), None, None).await.json();
    assert_eq!(person.run_json(&archive_policy_command(&chain)).await["held_by"], "a newer chain snapshot");
    person.run_json("chain snapshots create").await;
    person.run_json("archive run").await;
    assert!(archived_through(&node).await > 8);
    stop(node).await;
    site.verify_store("data").await.assert_exit_code(0);

    fs::rename(site.path("archive"), site.path("unmounted")).unwrap();
    let node = chain_node::start_chain_node(&spec).await;
    wallet.connected_to(&node).execute(chain_node::increment()).await;
    let head = chain_node::head(&node.api()).await;
    stop(node).await;

    fs::rename(site.path("unmounted"), site.path("archive")).unwrap();
    fs::remove_dir_all(site.path("data/chain")).unwrap();
    let node = chain_node::start_chain_node(&spec).await;
    chain_node::assert_root(&node.api(), &head).await;
    assert_eq!(chain_node::counter_value(&node.api()).await, 6);
}

async fn archive_files_in_bucket_are_encrypted(site: Arc<TestEnvironment>) {
    let endpoint = from_xtask("BOWLINE_TEST_S3_URL");
    let bucket = format!("/b{}", Uuid::new_v4().simple());
    let s3 = TestApiClient::new(&endpoint);
    assert_eq!(s3.try_request("PUT", &bucket, String::new()).await.unwrap().status, 200);
    let mut archive =
        json!({ "destination": format!("s3:/{bucket}/old"), "endpoint": endpoint, "region": "us-east-1" });
    let spec = |archive: &Value| {
        let spec = site.node_spec("data").config(&json!({ "archive": archive }).to_string());
        spec.env("AWS_ACCESS_KEY_ID", "tests").env("AWS_SECRET_ACCESS_KEY", "tests")
    };
    let without_identity = archive.clone();
    archive["recipients"] = json!([RECIPIENT]);
    assert!(spec(&archive).expect_startup_failure().await.stderr.contains("archive.identity_file"));
    archive["identity_file"] = json!(site.write("identity.txt", IDENTITY));
    let node = spec(&archive).start().await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let (author, _) = append_and_commit(&node, 10).await;
    person.run_json(&archive_policy_command(&author)).await;
    assert_eq!(person.run_json("archive run").await["events"], 9);
    assert_eq!(author.read(&node.api(), 4).await.len(), 10);
    let stray = format!("{}/{}/1-2-0.ndjson.gz", author.stream.tenant_id, author.stream.store_id);
    assert_eq!(s3.try_request("PUT", &format!("{bucket}/old/{stray}"), "x").await.unwrap().status, 200);
    assert_eq!(person.run_json("archive verify").await["unreferenced_files"], json!([stray]));
    stop(node).await;
    let node = spec(&without_identity).start().await;
    node.api().get(&author.path("events", "")).await.assert_error(503, "ARCHIVE_UNAVAILABLE");
    node.until_logged("the file is encrypted").await;
}

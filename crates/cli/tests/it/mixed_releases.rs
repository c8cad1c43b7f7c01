//! Rolling upgrades and rollbacks with the real binary of an earlier release, under traffic.
//!
//! Only `cargo xtask soak` selects these tests, because it has to build that binary. The tests without a cluster also work with
//! release 612256ba.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::author::{Author, assert_dense};
use crate::backups::stop;
use crate::cluster_nodes::{TestCluster, assert_total, deliver};
use crate::commands::Person;
use crate::erasure::flags;
use crate::feature_levels::{FINALIZE, STATUS, append_action, assert_gated, offline, trigger};
use crate::node::{ADMIN_KEY, BINARY, Node, Spec};
use crate::receiver::Receiver;
use crate::site::{TestSite, soak_secs, until};

mod external {
    on_both! {
        mixed_releases {
            a_single_node_rolls_back_until_it_is_finalized,
            a_cluster_is_upgraded_one_member_at_a_time,
        }
    }

    tests! { Postgres:
        mixed_releases {
            two_releases_share_a_database,
        }
    }
}

fn previous_binary() -> PathBuf {
    std::env::var_os("BOWLINE_SOAK_PREVIOUS").expect("run `cargo xtask soak --filter mixed_releases`").into()
}

/// The same node with the previous binary. The shell drops the current binary's path from the command line.
fn previous(spec: &Spec) -> Spec {
    spec.clone().under(
        ["/bin/sh", "-c", r#"shift; exec "$0" "$@""#, previous_binary().to_str().unwrap()]
            .map(str::to_owned)
            .into(),
    )
}

/// Whether to continue the traffic: for at least ten rounds, and for a part of the soak's time.
fn continues(started: Instant, rounds: u64) -> bool {
    rounds < 10 || started.elapsed() < Duration::from_secs(soak_secs().unwrap() / 4)
}

async fn oldest_rollback_target(node: &Node) -> String {
    let status = node.api().get(STATUS).await.json();
    let oldest = status["rollback"].as_array().unwrap().iter().rfind(|target| target["possible"] == true);
    oldest.unwrap()["release"].as_str().unwrap().to_owned()
}

async fn a_single_node_rolls_back_until_it_is_finalized(site: Arc<TestSite>) {
    site.start_unmigrated().await;
    let (spec, author) = (site.node("data"), Author::new());
    for _ in 0..2 {
        let old = previous(&spec).start().await;
        author.register(&old.api()).await.json();
        author.grow(&old.api(), 2).await;
        stop(old).await;
        let new = spec.start().await;
        author.grow(&new.api(), 2).await;
        let rollback = format!("upgrade rollback --to {}", oldest_rollback_target(&new).await);
        stop(new).await;
        until(async || offline(&site, "data", &rollback).await.code == Some(0)).await;
    }
    let new = spec.start().await;
    new.api().post(FINALIZE, "").await.json();
    stop(new).await;
    assert!(previous(&spec).refused().await.must(2).stderr.contains("schema version"));
    site.assert_clean("data", 8).await;
}

async fn two_releases_share_a_database(site: Arc<TestSite>) {
    site.start_unmigrated().await;
    let mut settings =
        json!({"triggers": {"secrets_key": "07".repeat(32), "delivery": {"allow": ["127.0.0.1"]}}});
    let old_spec =
        previous(&site.node("old").env("DB_APPLICATION_NAME", "old-node").config(&settings.to_string()));
    let old = old_spec.start().await;
    settings["archive"] = json!({"destination": site.shared_folder("archive"), "interval_secs": 0});
    let new = site.node("data").config(&settings.to_string()).start().await;
    let (author, receiver) = (Author::known_to(&old.api()).await, Receiver::start().await);
    let api = new.api().and("x-organization-id", &author.stream.tenant_id.to_string());
    let webhook = json!({"action_type": "rest", "config": {"url": receiver.url("/")}});
    let create = async |field, action| api.post("/api/v1/triggers", trigger(field, action).to_string()).await;
    let is_oldest = oldest_rollback_target(&new).await == "612256ba";
    if is_oldest {
        assert_gated(&create("customer.country", webhook.clone()).await, "old-node");
        assert_gated(&create("country", append_action()).await, "old-node");
    }
    assert_eq!(create(if is_oldest { "country" } else { "customer.country" }, webhook).await.status, 201);

    let (started, mut events, apis) = (Instant::now(), Vec::new(), [old.api(), new.api()]);
    while continues(started, events.len() as u64) {
        let event = [author.event(r#"{"country":"DE","customer":{"country":"DE"}}"#)];
        for (offset, accepted) in [(0, 1), (1, 0)] {
            assert_eq!(
                author.ingest(&apis[(events.len() + offset) % 2], &event).await.events_accepted,
                accepted
            );
        }
        events.extend(event);
        receiver.until_received(events.len()).await;
    }
    author.commit(&api, None, None).await.json();
    let (person, policy) =
        (Person::with_key(&site, &new, ADMIN_KEY), format!("archive policy --keep 0s {}", flags(&author)));
    assert_eq!(person.types(&policy).await.stderr.contains("old-node"), is_oldest);
    assert_gated(&api.post(FINALIZE, "").await, "old-node");
    assert_eq!(author.read(&old.api(), 100).await.len(), events.len());

    stop(old).await;
    until(async || person.asks(&policy).await["ready_events"] == events.len() - 1).await;
    person.asks("archive run").await;
    api.post(FINALIZE, "").await.json();
    assert!(old_spec.refused().await.must(2).stderr.contains("schema version"));
    assert_eq!(author.ingest(&api, &events[..1]).await.head_sequence, events.len() as u64);
    assert_dense(&author.read(&api, 100).await);
    assert_eq!(receiver.count(), events.len());
    site.verify_store("data").await.must(0);
}

async fn a_cluster_is_upgraded_one_member_at_a_time(site: Arc<TestSite>) {
    site.start_unmigrated().await;
    let mut cluster = TestCluster::new(&site).await;
    let install = |is_new: bool| {
        std::fs::remove_file(site.path("programs/caxton")).unwrap();
        symlink(if is_new { BINARY.into() } else { previous_binary() }, site.path("programs/caxton"))
            .unwrap();
    };
    install(false);
    cluster.form(3).await;
    let mut teams = vec![cluster.team(1).await, cluster.team(2).await, cluster.team(3).await];
    teams[0].deploy("counter", "counter", json!({})).await;
    let mut total = 0;
    for (member, is_new) in [(1, true), (2, true), (2, false), (3, true), (2, true)] {
        if member != 1 {
            assert_gated(&cluster.api(1).post(FINALIZE, "").await, "reports no level");
        }
        cluster.stop(member).await;
        install(is_new);
        cluster.start(member, "").await;
        let (started, before) = (Instant::now(), total);
        while continues(started, total - before) {
            teams.rotate_left(1);
            deliver(&teams, "counter").await;
            total += 1;
        }
        cluster.until_healthy().await;
        assert_total(&teams[0], "counter", total).await;
        // An old member compares its replica, but cannot audit a database with a newer schema.
        let verified = cluster.caxton(1, "cluster verify").await;
        assert_eq!(verified.stdout.matches(" is consistent").count(), 3, "{verified:?}");
    }
    let level = cluster.api(1).post(FINALIZE, "").await.json()["level"].take();
    until(async || cluster.api(3).get(STATUS).await.json()["level"] == level).await;
    cluster.stop(3).await;

    // The database would reject the old binary first, so it gets one that it accepts.
    install(false);
    site.execute_past(
        "node-3",
        "UPDATE schema_migrations SET name = replace(name, '_raised_from_', '_min_')",
    )
    .await;
    let restart = cluster.spec(3, "").refused().await;
    assert!(restart.stderr.contains("written by a newer version"), "{restart:?}");
    let join = cluster.spec(4, &format!("--join {}", cluster.addresses[&1].cluster)).refused().await;
    assert!(join.stderr.contains("which node-4 does not support"), "{join:?}");
    install(true);
    cluster.start(3, "").await;
    cluster.until_healthy().await;
    assert_total(&cluster.team(3).await, "counter", total).await;
    cluster.caxton(1, "cluster verify").await.must(0);
}

//! Tests the upgrade to this binary's storage level: what prevents it, and how it is undone.
//!
//! An old binary is simulated by its schema. An old node is simulated by what others see of it: a PostgreSQL session
//! that listens for events, or a cluster port that rejects the handshake.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use bowline_runtime::STORAGE_LEVEL;
use bowline_store::{EventLogStore, PostgresConfig, PostgresStore, SqliteConfig, SqliteStore, StoreError};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use sqlx::{Connection, Executor as _, PgConnection};

use crate::author::TestEventAuthor;
use crate::backups::stop;
use crate::cluster_nodes::TestCluster;
use crate::node::{FinishedCommand, bowline_with_env};
use crate::released_node::{FIXTURES, ReleasedStoreRecording};
use crate::site::TestEnvironment;

on_both! {
    storage_levels {
        the_level_is_raised_only_with_a_backup,
    };
    Sqlite: storage_levels {
        a_member_is_not_upgraded_while_an_old_member_runs,
    }
}

mod external {
    tests! { Postgres:
        storage_levels {
            the_level_is_not_raised_while_an_old_node_is_connected,
        }
    }

    on_both! {
        storage_levels {
            the_printed_command_undoes_the_upgrade_of_released_data,
        }
    }
}

/// The schema version of the last release at the previous level.
const PREVIOUS_SCHEMA: i64 = 95;
const LISTEN_SQL: &str = r#"LISTEN "bowline_tail";LISTEN "bowline_changes";"#;

/// Runs a command on the database of the node with this data folder, without contacting a node.
pub(crate) async fn run_offline(site: &TestEnvironment, data: &str, line: &str) -> FinishedCommand {
    run_with_database(site, &format!("{line} --data {data} --output json")).await
}

async fn run_with_database(site: &TestEnvironment, line: &str) -> FinishedCommand {
    let url = site.database_url();
    let environment = Vec::from_iter(url.as_deref().map(|url| ("DATABASE_URL", url)));
    bowline_with_env(&site.path(""), &environment, &Vec::from_iter(line.split(' ')), "").await
}

async fn previous_release_opens(site: &TestEnvironment, data: &str) -> bool {
    let schema = bowline_node::schema().up_to(PREVIOUS_SCHEMA);
    let opened: Result<Box<dyn EventLogStore>, _> = match site.database_url() {
        Some(url) => PostgresStore::open(PostgresConfig { schema, ..PostgresConfig::new(url) })
            .await
            .map(|open| Box::new(open.0) as _),
        None => SqliteStore::open(SqliteConfig {
            schema,
            ..SqliteConfig::new(site.path(data).join("bowline.db"))
        })
        .await
        .map(|open| Box::new(open.0) as _),
    };
    match opened {
        Ok(store) => store.close().await,
        Err(StoreError::NewerSchema { .. }) => return false,
        Err(error) => panic!("{error}"),
    }
    true
}

/// Makes the store of a stopped node look as the previous release left it.
async fn lower_level(site: &TestEnvironment, data: &str) {
    site.execute_on_store(data, &format!("DELETE FROM schema_migrations WHERE version > {PREVIOUS_SCHEMA}"))
        .await;
    for column in ["author_key", "authored_at", "is_author_revoked"] {
        site.execute_on_store(data, &format!("ALTER TABLE triggers DROP COLUMN {column}")).await;
    }
}

async fn assert_nothing_changed(site: &TestEnvironment, data: &str) {
    assert!(previous_release_opens(site, data).await);
    assert!(!site.path(data).join("pre-upgrade").exists());
}

async fn the_printed_command_undoes_the_upgrade_of_released_data(site: Arc<TestEnvironment>) {
    let recording = ReleasedStoreRecording::unpack(&site, &Path::new(FIXTURES).join("7220a733")).await;
    assert_eq!(run_offline(&site, "data", "upgrade status").await.json(0)["level"], 4);
    let node = recording.start("gateway").await;
    let api = recording.api(&node, "API_PORT");
    assert_eq!(api.get("/api/v1/upgrade").await.json()["level"], STORAGE_LEVEL);
    let log = node.stderr_log();
    stop(node).await;
    assert!(!previous_release_opens(&site, "data").await);

    let (_, rest) = log.split_once("start the previous binary: `bowline ").expect(&log);
    let restore = rest.split_once('`').unwrap().0;
    run_with_database(&site, restore).await.assert_exit_code(0);
    assert!(previous_release_opens(&site, "data").await);
    assert_eq!(run_offline(&site, "data", "upgrade status").await.json(0)["level"], 4);
}

async fn the_level_is_raised_only_with_a_backup(site: Arc<TestEnvironment>) {
    let spec = site.node_spec("data");
    let node = spec.start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    author.append_events(&node.api(), 2).await;
    stop(node).await;
    assert!(!site.path("data/pre-upgrade").exists(), "a new store needs no backup");
    lower_level(&site, "data").await;

    let not_a_folder = site.write("file", "").join("backups");
    let spec = spec.config(&serde_json::json!({"backup": {"destination": not_a_folder}}).to_string());
    // A declaration for another level must not outlive its upgrade.
    for spec in [spec.clone(), spec.clone().env("BOWLINE_BACKUP_TAKEN_FOR_LEVEL", "4")] {
        let refusal = spec.expect_startup_failure().await.stderr;
        assert!(refusal.contains("its backup failed"), "{refusal}");
        assert_nothing_changed(&site, "data").await;
    }

    let node = spec.env("BOWLINE_BACKUP_TAKEN_FOR_LEVEL", &STORAGE_LEVEL.to_string()).start().await;
    assert!(node.stderr_log().contains("bowline backup restore --replace --no-migrate"));
    assert_eq!(author.read(&node.api(), 10).await.len(), 2);
    stop(node).await;
    assert!(!previous_release_opens(&site, "data").await);
}

async fn the_level_is_not_raised_while_an_old_node_is_connected(site: Arc<TestEnvironment>) {
    stop(site.node_spec("data").start().await).await;
    lower_level(&site, "data").await;
    let url = site.database_url().unwrap();
    let mut old = PgConnection::connect(&format!("{url}&application_name=action-workers")).await.unwrap();
    old.execute(LISTEN_SQL).await.unwrap();
    let _unrelated = PgConnection::connect(&url).await.unwrap();

    // Another role cannot see the session's statements.
    let mut other_role = reqwest::Url::parse(&url).unwrap();
    let role = format!("role_{}", &other_role.path()[1..]);
    site.execute(&format!(
        "CREATE ROLE {role} LOGIN PASSWORD 'test' IN ROLE pg_read_all_data, pg_write_all_data"
    ))
    .await;
    other_role.set_username(&role).and(other_role.set_password(Some("test"))).unwrap();
    for (url, name) in [
        (url.as_str(), "`action-workers` at"),
        (other_role.as_str(), "`action-workers` of the database role"),
    ] {
        site.node_spec("data").env("DATABASE_URL", url).terminate_when_logged(name).await;
        assert_nothing_changed(&site, "data").await;
    }

    old.close().await.unwrap();
    let specs = [site.node_spec("data"), site.node_spec("other")];
    let _nodes = futures_util::future::join_all(specs.iter().map(|spec| spec.start())).await;
    assert!(!previous_release_opens(&site, "data").await);
    let backups = ["data", "other"].iter().filter(|data| site.path(data).join("pre-upgrade").exists());
    assert_eq!(backups.count(), 1, "nodes that start together write one backup");
}

/// Accepts one connection, and rejects its handshake as every earlier release does.
fn reject_as_old_member(address: SocketAddr, certificate: &Path) -> JoinHandle<()> {
    /// A frame of four bytes: `Err`, `Refused`, `Version` and an empty message.
    const REJECTION: [u8; 8] = [0, 0, 0, 4, 1, 4, 0, 0];

    let chain = CertificateDer::pem_file_iter(certificate).unwrap().map(Result::unwrap).collect();
    let key = PrivateKeyDer::from_pem_file(certificate).unwrap();
    let config = rustls::ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key).unwrap();
    let listener = TcpListener::bind(address).unwrap();
    std::thread::spawn(move || {
        let connection = rustls::ServerConnection::new(Arc::new(config)).unwrap();
        let mut stream = rustls::StreamOwned::new(connection, listener.accept().unwrap().0);
        let mut first_frame = [0; 5];
        stream.read_exact(&mut first_frame).unwrap();
        assert_ne!(first_frame, [0, 0, 0, 1, 1], "earlier releases accept version 1");
        stream.write_all(&REJECTION).unwrap();
        // Wait for the caller to close the connection, so that it receives the whole reply.
        drop(stream.read_to_end(&mut Vec::new()));
    })
}

async fn a_member_is_not_upgraded_while_an_old_member_runs(site: Arc<TestEnvironment>) {
    let mut cluster = TestCluster::start_with_size(&site, 2).await;
    for node in [2, 1] {
        cluster.stop(node).await;
        lower_level(&site, &format!("node-{node}")).await;
    }
    let old = reject_as_old_member(cluster.addresses[&2].bind, &cluster.data(2).join("tls/node.pem"));
    let refusal = cluster.spec(1, "").expect_startup_failure().await.stderr;
    assert!(refusal.contains("a release of another level still runs"), "{refusal}");
    old.join().unwrap();
    assert_nothing_changed(&site, "node-1").await;

    for node in [1, 2] {
        cluster.start(node, "").await;
    }
    cluster.until_healthy().await;
    assert!(site.path("node-2/pre-upgrade").exists());
}

//! Nodes on a database that a later release migrates.
//!
//! The later release is represented by the rows that it adds to `schema_migrations`.

use std::sync::Arc;

use bowline_store::{EventLogStore, PostgresConfig, PostgresStore};
use serde_json::json;
use sqlx::{Connection, PgConnection};

use crate::author::{INGEST_PATH, TestEventAuthor};
use crate::doctor::DoctorRunner;
use crate::site::{TestEnvironment, until};

/// Records a migration that requires binaries to know `versions_ahead` more versions than this one does.
async fn migrate(site: &TestEnvironment, versions_ahead: i64) {
    let minimum = bowline_node::schema().version() + versions_ahead;
    let sql = format!(
        "INSERT INTO schema_migrations VALUES (9000, '9000_later_min_{minimum}', '2031-01-01T00:00:00Z')"
    );
    site.execute_on_store("data", &sql).await;
}

pub(crate) async fn a_node_runs_on_the_expanded_schema_of_the_next_release(site: Arc<TestEnvironment>) {
    let mut node = site.node_spec("data").start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    migrate(&site, 0).await;
    author.append_events(&node.api(), 1).await;
    node.kill();
    let node = node.restart().await;
    author.append_events(&node.api(), 1).await;
    assert_eq!(author.head(&node.api()).await["head_sequence"], 2);
    assert_eq!(
        DoctorRunner::new(&site, &node, site.database_url()).run_check("migrations").await["status"],
        "warn"
    );
}

/// The manual rollback from version 0.3.0 deleted the records of migrations 76 to 84 and left their tables.
pub(crate) async fn a_rolled_back_database_can_be_upgraded_again(site: Arc<TestEnvironment>) {
    let mut node = site.node_spec("data").start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    author.append_events(&node.api(), 1).await;
    node.kill();
    site.execute_on_store("data", "DELETE FROM schema_migrations WHERE version BETWEEN 76 AND 84").await;
    let node = node.restart().await;
    assert_eq!(author.head(&node.api()).await["head_sequence"], 1);
    assert_eq!(
        DoctorRunner::new(&site, &node, site.database_url()).run_check("migrations").await["status"],
        "ok"
    );
}

pub(crate) async fn a_node_that_cannot_use_the_schema_releases_its_leases(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config("census: {enabled: true}").start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    let mut database = PgConnection::connect(&site.database_url().unwrap()).await.unwrap();
    let mut held_leases = async || -> i64 {
        sqlx::query_scalar("SELECT count(holder) FROM leases").fetch_one(&mut database).await.unwrap()
    };
    until(async || held_leases().await > 0).await;

    migrate(&site, 1).await;
    until(async || api.get("/ready").await.status == 503).await;
    assert_eq!(api.get("/ready").await.body()["failing"], json!(["database", "schema"]));
    until(async || held_leases().await == 0).await;
    api.post(INGEST_PATH, author.ingest_body(&author.events(1)))
        .await
        .assert_error(503, "SERVICE_UNAVAILABLE");
    DoctorRunner::new(&site, &node, site.database_url()).assert_check_fails("ready", "upgrading.md").await;
    assert_eq!(node.logged_errors().len(), 1, "{}", node.stderr_log());

    site.execute("DELETE FROM schema_migrations WHERE version = 9000").await;
    until(async || api.get("/ready").await.status == 200 && held_leases().await > 0).await;
    author.append_events(&api, 1).await;

    // An unreadable schema is treated as unusable.
    site.execute("ALTER TABLE schema_migrations RENAME COLUMN name TO unreadable").await;
    until(async || api.get("/ready").await.status == 503 && held_leases().await == 0).await;
}

pub(crate) async fn only_compatible_migrations_run_while_a_node_is_connected(site: Arc<TestEnvironment>) {
    let open = async |names: &[&'static str]| {
        let migrations = (9_000..).zip(names).map(|(version, name)| bowline_store::Migration {
            version,
            name,
            sqlite: "",
            postgres: "SELECT 1",
        });
        let later = bowline_store::SubsystemMigrations {
            subsystem: "line",
            migrations: Vec::leak(migrations.collect()),
        };
        let schema = bowline_store::DatabaseSchema::with(&[later]);
        let (store, applied) = PostgresStore::open(PostgresConfig {
            schema,
            ..PostgresConfig::new(site.database_url().unwrap())
        })
        .await?;
        store.close().await;
        Ok::<_, bowline_store::StoreError>(applied.len())
    };
    let mut node = site.node_spec("data").start().await;
    assert_eq!(open(&["9000_expand_min_75"]).await.unwrap(), 1);
    let error = open(&["9000_expand_min_75", "9001_rename"]).await.unwrap_err();
    assert!(error.to_string().contains("stop them first"), "{error}");
    assert_eq!(node.api().get("/ready").await.status, 200);
    node.kill();
    assert_eq!(open(&["9000_expand_min_75", "9001_rename"]).await.unwrap(), 1);
}

pub(crate) async fn a_sql_ascii_database_stores_any_text(site: Arc<TestEnvironment>) {
    let mut url = reqwest::Url::parse(&site.database_url().unwrap()).unwrap();
    let name = format!("{}_ascii", &url.path()[1..]);
    site.execute(&format!("CREATE DATABASE {name} TEMPLATE template0 ENCODING 'SQL_ASCII' LOCALE 'C'")).await;
    url.set_path(&name);
    let mut node = site.node_spec("data").env("DATABASE_URL", url.as_str()).start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    let payload = r#"{"note":"Größe 日本 🎉 \u00e9"}"#;
    assert_eq!(author.ingest(&api, &[author.event(payload)]).await.events_accepted, 1);
    assert!(api.get(&author.path("events", "")).await.text.contains(payload));
    node.kill();
    site.execute(&format!("DROP DATABASE {name} WITH (FORCE)")).await;
}

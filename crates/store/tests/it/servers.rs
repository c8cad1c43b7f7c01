//! Tests of the requirements on a PostgreSQL server and its proxies: failovers, encodings, connection poolers
//! and slow migrations.
//!
//! The tests use a real PgBouncer, which `cargo xtask test` installs.

use std::process::Stdio;
use std::sync::Arc;

use bowline_store::{
    DatabaseSchema, EventLogStore, Migration, PostgresConfig, PostgresInspector, PostgresSnapshot,
    PostgresStore, StoreError, SubsystemMigrations,
};
use sqlx::{AssertSqlSafe, PgConnection};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::support::{TestDatabase, TestEngine, run, wait_until_true, within_deadline};
use bowline_conformance::events::{
    append, append_new_events, at, freshly_verified, new_events, new_stream, read_whole_stream, signer,
    summarize_outcomes,
};
use bowline_conformance::free_port;

async fn open(config: PostgresConfig) -> Arc<dyn EventLogStore> {
    Arc::new(PostgresStore::open(config).await.unwrap().0)
}

async fn execute(connection: &mut PgConnection, sql: &str) {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(connection).await.unwrap();
}

/// Simulates a proxy that keeps connections open during a failover. Old connections reach a read-only server,
/// and new ones reach its successor.
#[test]
fn writes_reach_the_new_primary_after_failover() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let name = database.name().to_owned();
        let mut operator = database.connect().await;
        let store = open(database.postgres_config()).await;
        let stream = new_stream();
        append_new_events(&store, stream, 1).await;
        // Make every pooled connection read-only.
        execute(&mut operator, &format!("ALTER DATABASE {name} SET default_transaction_read_only = on"))
            .await;
        let others = "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity
                      WHERE datname = current_database() AND pid <> pg_backend_pid()";
        execute(&mut operator, others).await;
        wait_until_true(async || matches!(store.ping().await, Err(StoreError::ReadOnly(_)))).await;
        wait_until_true(async || matches!(store.try_write().await, Err(StoreError::ReadOnly(_)))).await;
        let readers = (0..6).map(|_| {
            let store = Arc::clone(&store);
            tokio::spawn(async move { read_whole_stream(&store, stream).await.len() })
        });
        for reader in readers.collect::<Vec<_>>() {
            assert_eq!(reader.await.unwrap(), 1, "readers go on");
        }

        execute(&mut operator, &format!("ALTER DATABASE {name} RESET default_transaction_read_only")).await;
        // Old connections are discarded at most four times per second.
        let write = async || store.append(freshly_verified(new_events(stream, 1)), signer(), at(0)).await;
        wait_until_true(async || match write().await {
            Ok(_) => true,
            Err(StoreError::ReadOnly(_)) => false,
            Err(error) => panic!("{error}"),
        })
        .await;
        for _ in 0..40 {
            write().await.unwrap();
        }
        store.ping().await.unwrap();
        wait_until_true(async || store.try_write().await.is_ok()).await;
        // Notifications of other processes' writes arrive again.
        let mut woken = store.tail().watch(stream);
        let other = open(database.postgres_config()).await;
        let head = other.head(stream).await.unwrap().unwrap().head;
        wait_until_true(async || store.tail().listening().borrow().is_listening).await;
        append(&other, new_events(stream, 1)).await;
        within_deadline(woken.wait_for(|notified_head| *notified_head > head)).await.unwrap();
    });
}

/// A database that responds but rejects every write must be detectable by a health check.
#[test]
fn write_probe_fails_when_tables_reject_rows() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let store = open(database.postgres_config()).await;
        store.try_write().await.unwrap();
        database.execute("ALTER TABLE rate_budgets ADD CHECK (version < 0) NOT VALID").await;
        wait_until_true(async || store.try_write().await.is_err()).await;
        store.ping().await.unwrap();
    });
}

#[test]
fn database_without_utf8_encoding_is_rejected() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let latin = format!("{}_latin", database.name());
        let sql = format!("CREATE DATABASE {latin} TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'");
        database.execute(&sql).await;
        let url = database.postgres_config().url.replace(database.name(), &latin);
        let refused =
            PostgresStore::open(PostgresConfig { url, ..database.postgres_config() }).await.unwrap_err();
        database.execute(&format!("DROP DATABASE {latin} WITH (FORCE)")).await;
        assert!(matches!(&refused, StoreError::Unfit(text) if text.contains("LATIN1")), "{refused}");
        assert!(!refused.retryable() && refused.to_string().contains("ENCODING 'UTF8'"), "{refused}");
    });
}

#[test]
fn migration_is_exempt_from_statement_timeout() {
    const SLOW: SubsystemMigrations = SubsystemMigrations {
        subsystem: "slow",
        migrations: &[Migration {
            version: 9_000,
            name: "9000_slow",
            sqlite: "",
            postgres: "SELECT pg_sleep(1); CREATE TABLE slow (id int)",
        }],
    };
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let config = PostgresConfig {
            statement_ms_max: 300,
            lock_ms_max: 300,
            schema: DatabaseSchema::with(&[SLOW]),
            ..database.postgres_config()
        };
        // The second store waits just as long for the first one's migration lock.
        let starts = [config.clone(), config].map(|config| tokio::spawn(PostgresStore::open(config)));
        for start in starts {
            let (store, _) = start.await.unwrap().unwrap();
            let cut = sqlx::query("SELECT pg_sleep(5)").execute(store.pool().unwrap()).await.unwrap_err();
            assert!(cut.to_string().contains("statement timeout"), "{cut}");
        }
    });
}

/// A PgBouncer process in front of the test's database.
struct PgBouncerProcess {
    _process: Child,
    _folder: TempDir,
    port: u16,
}

impl PgBouncerProcess {
    async fn start(database: &TestDatabase, pool_mode: &str) -> Self {
        let program = bowline_conformance::from_xtask("BOWLINE_TEST_PGBOUNCER");
        let account = bowline_conformance::from_xtask("BOWLINE_TEST_PG_USER");
        let port = free_port();
        let url = database.postgres_config().url;
        let server_port = url.rsplit_once(':').unwrap().1.split('/').next().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let settings = folder.path().join("pgbouncer.ini");
        let text = format!(
            "[databases]\n* = host=127.0.0.1 port={server_port} user=bowline\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nauth_type = any\nunix_socket_dir =\npool_mode = {pool_mode}\n"
        );
        std::fs::write(&settings, text).unwrap();
        let mut command = Command::new(program);
        if !account.is_empty() {
            // PgBouncer refuses to run as root.
            let owned =
                Command::new("chown").args(["-R", &account]).arg(folder.path()).status().await.unwrap();
            assert!(owned.success());
            command.args(["-u", &account]);
        }
        let process = command.arg(&settings).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
        let process = process.spawn().unwrap();
        wait_until_true(async || tokio::net::TcpStream::connect(("127.0.0.1", port)).await.is_ok()).await;
        Self { _process: process, _folder: folder, port }
    }

    fn config_for(&self, database: &TestDatabase) -> PostgresConfig {
        let url = format!("postgres://bowline@127.0.0.1:{}/{}", self.port, database.name());
        PostgresConfig { url, ..database.postgres_config() }
    }
}

#[test]
fn session_pooling_works_and_transaction_pooling_is_rejected() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        database.start_unmigrated().await;
        let lending = PgBouncerProcess::start(&database, "transaction").await;
        let refused = PostgresStore::open(lending.config_for(&database)).await.unwrap_err();
        assert!(
            matches!(&refused, StoreError::Unfit(text) if text.contains("pool_mode = session")),
            "{refused}"
        );
        assert!(!refused.retryable());
        // If a transaction pooler passes the startup check by giving the first two connections different
        // sessions, the first prepared statement reveals it.
        let unknown =
            sqlx::raw_sql("EXECUTE prepared_elsewhere").execute(&mut database.connect().await).await;
        let mapped_error = bowline_store::tables::postgres::to_store_error(&unknown.unwrap_err());
        assert!(
            matches!(&mapped_error, StoreError::Unfit(text) if text.contains("pool_mode = session")),
            "{mapped_error}"
        );

        let keeping = PgBouncerProcess::start(&database, "session").await;
        let config = keeping.config_for(&database);
        let store = open(config.clone()).await;
        let stream = new_stream();
        assert_eq!(
            summarize_outcomes(&append(&store, new_events(stream, 2)).await),
            ["accepted 1", "accepted 2"]
        );
        // Notifications from a process that bypasses the pooler arrive through the pooler.
        wait_until_true(async || store.tail().listening().borrow().is_listening).await;
        let mut woken = store.tail().watch(stream);
        append_new_events(&database.open().await, stream, 1).await;
        within_deadline(woken.wait_for(|head| *head >= 3)).await.unwrap();
        let inspector = PostgresInspector::connect(&config.url, DatabaseSchema::default()).await.unwrap();
        inspector.database_time().await.unwrap();
        drop(inspector);
        PostgresSnapshot::open(&config.url, "a backup", &DatabaseSchema::default()).await.unwrap();
        within_deadline(store.close()).await;
    });
}

#[test]
fn error_names_exhausted_pooler_as_the_cause() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let pooler = PgBouncerProcess::start(&database, "session\ndefault_pool_size = 4").await;
        let config =
            PostgresConfig { connections_max: 12, acquire_ms_max: 3_000, ..pooler.config_for(&database) };
        let engine = open(config).await.engine();
        let sleep = || bowline_store::sql::sql("SELECT pg_sleep(4)").read(&engine);
        let results = futures_util::future::join_all((0..8).map(|_| sleep())).await;
        let error = results.into_iter().find_map(Result::err).unwrap().to_string();
        assert!(error.contains("pool_size"), "{error}");
    });
}

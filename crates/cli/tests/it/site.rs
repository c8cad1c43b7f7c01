//! The environment of one test's nodes: a temporary folder and, on PostgreSQL, a dedicated database.
//!
//! [`run`] gives a test its site and a deadline, and removes the site even if the test fails. It never skips
//! a test. If the PostgreSQL server or a required program is missing, the test fails and explains how to get
//! it.
//!
//! Unlike a `TestDatabase`, a site has several node processes, each of which creates its own SQLite file.

use std::fs::Permissions;
use std::future::Future;
use std::os::unix::fs::PermissionsExt as _;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bowline_conformance::PostgresTestDatabase;
pub(crate) use bowline_conformance::{TestEngine, from_xtask, wait_until_mut as until, within_deadline};
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use tempfile::TempDir;

use crate::node::{FinishedCommand, NodeLaunchSpec, bowline};

/// The timeout for a whole test, in seconds. It allows for a busy machine.
const TEST_SECS_MAX: u64 = 600;
/// The timeout for a test under `cargo xtask soak`, in seconds.
const SOAK_SECS_MAX: u64 = 4 * 3_600;
/// The timeout for a lock on a SQLite file on a busy machine, in seconds.
const LOCK_SECS_MAX: u64 = 60;

type BoxedTest<'t> = Box<dyn FnOnce(Arc<TestEnvironment>) -> LocalBoxFuture<'static, ()> + 't>;

/// The folder and the database of one test.
#[derive(Debug)]
pub(crate) struct TestEnvironment {
    folder: TempDir,
    database: Option<PostgresTestDatabase>,
}

/// Runs a test on a new site.
pub(crate) fn run<F, T>(engine: TestEngine, test: F)
where
    F: FnOnce(Arc<TestEnvironment>) -> T,
    T: Future<Output = ()> + 'static,
{
    run_boxed(engine, Box::new(|site| Box::pin(test(site))));
}

/// This is not generic, so that the runtime's code is compiled once and not for every test.
fn run_boxed(engine: TestEngine, test: BoxedTest<'_>) {
    // Only the first installation of a TLS crypto provider in a process succeeds, and that provider remains
    // in use.
    drop(rustls::crypto::ring::default_provider().install_default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let site = Arc::new(TestEnvironment::new(engine).await);
        let ended = AssertUnwindSafe(run_with_timeout(test(Arc::clone(&site)))).catch_unwind().await;
        site.remove().await;
        if let Err(failure) = ended {
            std::panic::resume_unwind(failure);
        }
    });
}

async fn run_with_timeout(test: impl Future<Output = ()>) {
    // Pin the test here, so that its nodes are dropped during this function's panic and print their output.
    tokio::pin!(test);
    let secs_max = if soak_secs().is_some() { SOAK_SECS_MAX } else { TEST_SECS_MAX };
    tokio::select! {
        () = &mut test => {}
        () = tokio::time::sleep(Duration::from_secs(secs_max)) => panic!("the test took {secs_max} s"),
    }
}

/// Returns how long an open-ended test should run in a soak, or `None` in an ordinary run.
pub(crate) fn soak_secs() -> Option<u64> {
    let given = std::env::var("BOWLINE_SOAK_SECS").ok()?;
    Some(given.parse().expect("BOWLINE_SOAK_SECS is a number of seconds"))
}

/// Returns the binary that nodes run in a soak, if it overrides the one built with the tests.
pub(crate) fn soak_binary() -> Option<String> {
    std::env::var("BOWLINE_SOAK_BINARY").ok()
}

impl TestEnvironment {
    async fn new(engine: TestEngine) -> Self {
        let database = match engine {
            TestEngine::Sqlite => None,
            TestEngine::Postgres => Some(PostgresTestDatabase::migrated(&bowline_node::schema()).await),
        };
        Self { folder: tempfile::tempdir().unwrap(), database }
    }

    async fn remove(&self) {
        if let Some(database) = &self.database {
            database.remove().await;
        }
    }

    /// Drops the schema, for tests of a first start. A PostgreSQL database otherwise starts out migrated.
    pub(crate) async fn start_unmigrated(&self) {
        if let Some(database) = &self.database {
            database.drop_schema().await;
        }
    }

    /// Returns the spec of a node whose data folder is `name`. It uses the site's database if there is one.
    pub(crate) fn node_spec(&self, name: &str) -> NodeLaunchSpec {
        let spec = NodeLaunchSpec::new(self.path(name));
        match &self.database {
            None => spec,
            Some(database) => spec
                .env("DATABASE_URL", &database.url())
                // Keep the pool small, because many tests share one server.
                .env("MAX_DB_CONNECTIONS", "6"),
        }
    }

    /// Asserts that `bowline verify store` finds no faults and exactly `events` events in a stopped node's
    /// store.
    pub(crate) async fn assert_store_verifies(&self, name: &str, events: usize) {
        let report = self.verify_store(name).await.json(0);
        assert_eq!((&report["clean"], &report["findings_total"]), (&true.into(), &0.into()), "{report}");
        assert_eq!(report["events"], events, "{report}");
    }

    /// Runs `verify store` on the store of the node whose data folder is `name`.
    pub(crate) async fn verify_store(&self, name: &str) -> FinishedCommand {
        let url = self.database_url();
        let mut words = vec!["verify", "store", "--output", "json"];
        match &url {
            None => words.push(name),
            Some(url) => words.extend(["--database-url", url]),
        }
        bowline(self.folder.path(), &words).await
    }

    /// Returns the URL of the site's database, or `None` on SQLite.
    pub(crate) fn database_url(&self) -> Option<String> {
        self.database.as_ref().map(PostgresTestDatabase::url)
    }

    /// Runs SQL directly on the store of the node whose data folder is `node`, bypassing the node. The SQL
    /// must be valid on both engines.
    pub(crate) async fn execute_on_store(&self, node: &str, sql: &str) {
        match &self.database {
            Some(database) => database.execute(sql).await,
            None => {
                let connection = rusqlite::Connection::open(self.path(node).join("bowline.db")).unwrap();
                connection.busy_timeout(Duration::from_secs(LOCK_SECS_MAX)).unwrap();
                connection.execute_batch(sql).unwrap();
            }
        }
    }

    /// Runs SQL directly on the site's PostgreSQL database, bypassing its nodes.
    pub(crate) async fn execute(&self, sql: &str) {
        self.database.as_ref().unwrap().execute(sql).await;
    }

    /// Blocks the appends of the node whose data folder is `node`, until the returned guard is dropped.
    pub(crate) async fn block_appends(&self, node: &str) -> Box<dyn std::any::Any> {
        let Some(database) = &self.database else {
            let connection = rusqlite::Connection::open(self.path(node).join("bowline.db")).unwrap();
            connection.execute_batch("BEGIN IMMEDIATE").unwrap();
            return Box::new(connection);
        };
        let mut connection = database.connect().await;
        sqlx::raw_sql("BEGIN; LOCK ves_events IN SHARE MODE").execute(&mut connection).await.unwrap();
        Box::new(connection)
    }

    /// Expires all leases immediately. On PostgreSQL, the next process would otherwise wait for the leases of
    /// a killed one.
    pub(crate) async fn expire_leases(&self) {
        if self.database.is_some() {
            self.execute("UPDATE leases SET expires_at = clock_timestamp()").await;
        }
    }

    /// Returns a path inside the site's folder.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Creates a subfolder of the site's folder that other accounts can access.
    pub(crate) fn shared_folder(&self, name: &str) -> PathBuf {
        let path = self.path(name);
        std::fs::create_dir(&path).unwrap();
        std::fs::set_permissions(self.folder.path(), Permissions::from_mode(0o711)).unwrap();
        path
    }

    /// Writes a file into the site's folder.
    pub(crate) fn write(&self, name: &str, text: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path(name);
        std::fs::write(&path, text).unwrap();
        path
    }
}

impl TestEnvironment {
    /// Zeroes the hash in `column` of the original (non-correcting) commitment that begins at `start`. It
    /// writes directly to the store of the node `data`.
    pub(crate) async fn damage_commitment(&self, start: u64, column: &str) {
        let damage = |hash: &str| {
            format!(
                "UPDATE ves_commitments SET {column} = {hash} WHERE sequence_start = {start} AND corrects IS NULL"
            )
        };
        match &self.database {
            None => {
                let connection = rusqlite::Connection::open(self.path("data").join("bowline.db")).unwrap();
                connection.busy_timeout(Duration::from_secs(LOCK_SECS_MAX)).unwrap();
                assert_eq!(connection.execute(&damage("zeroblob(32)"), ()).unwrap(), 1);
            }
            Some(database) => {
                database.execute(&damage("decode(repeat('00', 32), 'hex')")).await;
            }
        }
    }
}

/// A loopback port that is reserved for this process and has no listener. Every call returns the same port.
pub(crate) fn closed_port() -> u16 {
    static PORT: std::sync::LazyLock<u16> = std::sync::LazyLock::new(bowline_conformance::free_port);
    *PORT
}

/// `http://127.0.0.1:PORT` for [`closed_port`].
pub(crate) fn closed_url() -> String {
    format!("http://127.0.0.1:{}", closed_port())
}

//! Where the nodes of one test live: a folder, and for PostgreSQL a database of its own.
//!
//! [`run`] gives a test its site and a deadline, and removes the site even if the test fails. It never skips:
//! without a PostgreSQL server or a program that they need, tests fail and say how to get it.
//!
//! Unlike a `TestDatabase`, a site has several node processes, each of which creates its own SQLite file.

use std::fs::Permissions;
use std::future::Future;
use std::os::unix::fs::PermissionsExt as _;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_conformance::ServerDatabase;
pub(crate) use bowline_conformance::{Engine, from_xtask};
use futures_util::FutureExt as _;
use tempfile::TempDir;

use crate::node::{Ended, Spec, bowline};

/// Seconds that a whole test may take on a machine that has other things to do.
const TEST_SECS_MAX: u64 = 600;
/// Seconds that one may take when `cargo xtask soak` runs it.
const SOAK_SECS_MAX: u64 = 4 * 3_600;
/// Seconds that a state which must come may take on such a machine.
const STATE_SECS_MAX: u64 = 60;
/// The shortest and the longest pause between two questions for a state.
const PAUSES: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(100)];

/// The folder and the database of one test.
#[derive(Debug)]
pub(crate) struct TestSite {
    folder: TempDir,
    database: Option<ServerDatabase>,
}

/// Runs a test on a site of its own.
pub(crate) fn run<F, T>(engine: Engine, test: F)
where
    F: FnOnce(Arc<TestSite>) -> T,
    T: Future<Output = ()>,
{
    // A second installation is refused, and the first one serves.
    drop(rustls::crypto::ring::default_provider().install_default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let site = Arc::new(TestSite::new(engine).await);
        let ended = AssertUnwindSafe(in_time(test(Arc::clone(&site)))).catch_unwind().await;
        site.remove().await;
        if let Err(failure) = ended {
            std::panic::resume_unwind(failure);
        }
    });
}

async fn in_time(test: impl Future<Output = ()>) {
    // Pinned here, so that the test's nodes are dropped while this function panics, and say what they said.
    tokio::pin!(test);
    let secs_max = if soak_secs().is_some() { SOAK_SECS_MAX } else { TEST_SECS_MAX };
    tokio::select! {
        () = &mut test => {}
        () = tokio::time::sleep(Duration::from_secs(secs_max)) => panic!("the test took {secs_max} s"),
    }
}

/// What must be there soon.
pub(crate) async fn soon<T>(what: impl Future<Output = T>) -> T {
    let deadline = Duration::from_secs(STATE_SECS_MAX);
    tokio::time::timeout(deadline, what).await.expect("what must come soon did not come")
}

/// Asks again and again until the answer is yes. The longer it takes, the longer are the pauses: each question costs a node time
/// that the other tests need.
pub(crate) async fn until(mut ask: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    soon(async {
        while !ask().await {
            let [shortest, longest] = PAUSES;
            tokio::time::sleep((began.elapsed() / 10).clamp(shortest, longest)).await;
        }
    })
    .await;
}

/// How long a test that can go on for as long as one likes is to do so; none in an ordinary run.
pub(crate) fn soak_secs() -> Option<u64> {
    let given = std::env::var("BOWLINE_SOAK_SECS").ok()?;
    Some(given.parse().expect("BOWLINE_SOAK_SECS is a number of seconds"))
}

/// The program of the nodes in a soak, if it is not the one that was built with the tests.
pub(crate) fn soak_binary() -> Option<String> {
    std::env::var("BOWLINE_SOAK_BINARY").ok()
}

impl TestSite {
    async fn new(engine: Engine) -> Self {
        let database = match engine {
            Engine::Sqlite => None,
            Engine::Postgres => Some(ServerDatabase::migrated(&bowline_node::schema()).await),
        };
        Self { folder: tempfile::tempdir().unwrap(), database }
    }

    async fn remove(&self) {
        if let Some(database) = &self.database {
            database.remove().await;
        }
    }

    /// For tests of a first start: a PostgreSQL database otherwise starts out migrated.
    pub(crate) async fn start_unmigrated(&self) {
        if let Some(database) = &self.database {
            database.drop_schema().await;
        }
    }

    /// A node with its data folder in the folder of that name, on the site's database if there is one.
    pub(crate) fn node(&self, name: &str) -> Spec {
        let spec = Spec::new(self.path(name));
        match &self.database {
            None => spec,
            Some(database) => spec
                .env("DATABASE_URL", &database.url())
                // Few connections, since many tests share one server.
                .env("MAX_DB_CONNECTIONS", "6"),
        }
    }

    /// `bowline verify store` on what a node that has ended left behind: no fault, and so many events.
    pub(crate) async fn assert_clean(&self, name: &str, events: usize) {
        let report = self.verify_store(name).await.json(0);
        assert_eq!((&report["clean"], &report["findings_total"]), (&true.into(), &0.into()), "{report}");
        assert_eq!(report["events"], events, "{report}");
    }

    /// Runs `verify store` on the store of the node with that folder.
    pub(crate) async fn verify_store(&self, name: &str) -> Ended {
        let url = self.database_url();
        let mut words = vec!["verify", "store", "--output", "json"];
        match &url {
            None => words.push(name),
            Some(url) => words.extend(["--database-url", url]),
        }
        bowline(self.folder.path(), &words).await
    }

    /// The URL of the site's database; none on SQLite.
    pub(crate) fn database_url(&self) -> Option<String> {
        self.database.as_ref().map(ServerDatabase::url)
    }

    /// Runs statements that both engines understand, past the node that has its data in the folder of that name.
    pub(crate) async fn execute_past(&self, node: &str, sql: &str) {
        match &self.database {
            Some(database) => database.execute(sql).await,
            None => {
                let connection = rusqlite::Connection::open(self.path(node).join("bowline.db")).unwrap();
                connection.busy_timeout(Duration::from_secs(STATE_SECS_MAX)).unwrap();
                connection.execute_batch(sql).unwrap();
            }
        }
    }

    /// Runs statements on the site's database, past its nodes.
    pub(crate) async fn execute(&self, sql: &str) {
        self.database.as_ref().unwrap().execute(sql).await;
    }

    /// Makes the appends of the node with that folder wait until the result is dropped.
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

    /// Lets the leases of a process that was killed run out at once: on a server, the next process would wait for them.
    pub(crate) async fn leases_run_out(&self) {
        if self.database.is_some() {
            self.execute("UPDATE leases SET expires_at = clock_timestamp()").await;
        }
    }

    /// A place in the site's folder.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// A new folder in the site's folder, which others may reach.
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

impl TestSite {
    /// Writes another hash into the commitment that begins there and corrects none, past the node `data`.
    pub(crate) async fn damage_commitment(&self, start: u64, column: &str) {
        let damage = |hash: &str| {
            format!(
                "UPDATE ves_commitments SET {column} = {hash} WHERE sequence_start = {start} AND corrects IS NULL"
            )
        };
        match &self.database {
            None => {
                let connection = rusqlite::Connection::open(self.path("data").join("bowline.db")).unwrap();
                connection.busy_timeout(Duration::from_secs(STATE_SECS_MAX)).unwrap();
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

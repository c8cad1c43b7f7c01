//! The shared store: PostgreSQL 14 or newer, for several processes that share one event log.
//!
//! A stream's row in `sequence_counters` serializes its writers, and the writer that holds the row lock sees
//! every earlier event. `growth` notifies other processes that a stream has grown, and `listen` receives
//! their notifications.

pub(crate) mod cached_connection;
pub(crate) mod cancelled_waits;
mod catalog;
mod compaction;
pub(crate) mod copy;
pub(crate) mod error;
pub(crate) mod growth;
pub(crate) mod guard;
mod leftovers;
mod libpq;
pub(crate) mod listen;
pub(crate) mod nodes;
mod passfile;
pub(crate) mod pool;
pub(crate) mod reading;
mod relay;
pub(crate) mod rows;
mod schema;
pub(crate) mod sessions;

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bowline_runtime::{BackgroundRuntime, OpaqueArc, async_trait};
use bowline_types::StreamId;
use sqlx::postgres::PgPoolOptions;
use sqlx::{Connection, PgPool};
use tokio::task::JoinHandle;
use uuid::Uuid;

use self::cached_connection::CachedConnectionSlot;
use self::error::{to_commit_error, to_store_error};
use self::growth::StreamGrowthNotifier;
pub(crate) use self::guard::BREAKER;
use self::guard::DatabaseAvailabilityGuard;
use self::schema::{LeaseHolders, SchemaChangeWatcher, migrate};
pub(crate) use self::schema::{applied_versions, history};
use self::sessions::PostgresSessionFactory;
use crate::archive::SegmentReader;
use crate::continuity::ContinuityGate;
use crate::events::postgres::append::AppendContention;
use crate::events::prepared::UnwrittenBatches;
use crate::metrics::{DB_POOL_CONNECTIONS, DB_POOL_IDLE, DB_POOL_MAX, count_error, declare};
use crate::migrations::{AppliedMigration, DatabaseSchema};
use crate::{ChangeEpochs, Engine, EventLogStore, StoreError, StreamHeadNotifier};

/// The key of the advisory lock for migrations. It is arbitrary, but no other user of the database may use
/// it.
pub(crate) const MIGRATION_LOCK: i64 = 0x626f_776c_696e_6501;

/// The database to connect to, and one process's limits on it.
#[derive(Debug, Clone)]
pub struct PostgresConfig {
    /// `postgres://user:password@host:port/database?sslmode=…`.
    pub url: String,
    /// The maximum number of connections.
    pub connections_max: u32,
    /// Milliseconds to wait for a free connection before the store counts as unavailable.
    pub acquire_ms_max: u64,
    /// Milliseconds that one statement may run.
    pub statement_ms_max: u64,
    /// Milliseconds that one statement may wait for a lock.
    pub lock_ms_max: u64,
    /// The name in `pg_stat_activity`.
    pub application_name: String,
    /// Whether missing migrations are applied.
    pub migrate: bool,
    /// The expected schema.
    pub schema: DatabaseSchema,
}

impl PostgresConfig {
    /// The default configuration for this database, with only the event log's tables.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            connections_max: 10,
            acquire_ms_max: 3_000,
            statement_ms_max: 30_000,
            lock_ms_max: 10_000,
            application_name: "bowline".to_owned(),
            migrate: true,
            schema: DatabaseSchema::default(),
        }
    }

    fn sessions(&self) -> Result<PostgresSessionFactory, StoreError> {
        PostgresSessionFactory::new(
            &self.url,
            &self.application_name,
            self.statement_ms_max,
            self.lock_ms_max,
        )
    }
}

/// The numbers of rows written by this process at which it runs `ANALYZE`. Autovacuum runs only once per
/// minute, and until then the planner cannot tell a new table's indexes apart.
const ANALYZE_AT_ROWS: [u64; 3] = [200, 2_000, 20_000];

/// Analyzes only the columns used to find events. The planner has no use for statistics on payloads, hashes
/// and signatures, which take longest to sort.
const ANALYZE: &str = "ANALYZE ves_events (tenant_id, store_id, sequence_number, event_id, command_id, entity_type, entity_id, \
    event_type, sequenced_at)";

/// How long a trial write's result is reused, so that the health endpoints, which any client can call, cost
/// at most one commit per second.
const TRIAL_WRITE_AGE_MAX: Duration = Duration::from_secs(1);

/// How long closing the store waits for statements that are still running.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(5);

/// The shared store; cheap to clone.
#[derive(Debug, Clone)]
pub struct PostgresStore(OpaqueArc<PostgresStoreState>);

impl Deref for PostgresStore {
    type Target = PostgresStoreState;

    fn deref(&self) -> &PostgresStoreState {
        &self.0
    }
}

/// The state that the clones of a [`PostgresStore`] share.
#[derive(Debug, Clone)]
pub struct PostgresStoreState {
    pool: pool::PostgresPool,
    rows_written: Arc<AtomicU64>,
    pub(crate) contention: Arc<AppendContention>,
    /// The batches that have been sequenced but not yet written.
    pub(crate) unwritten: UnwrittenBatches,
    /// The connection on which appends read.
    pub(crate) append_read_slot: CachedConnectionSlot,
    /// The connection on which appends write.
    pub(crate) append_write_slot: CachedConnectionSlot,
    growth: StreamGrowthNotifier,
    pub(crate) archive: Arc<SegmentReader>,
    pub(crate) continuity: Arc<ContinuityGate>,
    /// Whether this is the view of [`PostgresStore::bypassing_gate`].
    is_bypass: bool,
    pub(crate) tail: StreamHeadNotifier,
    background: BackgroundRuntime,
    pub(crate) changes: ChangeEpochs,
    guard: DatabaseAvailabilityGuard,
    pub(crate) schema: DatabaseSchema,
    pub(crate) lease_holders: LeaseHolders,
    pub(crate) sessions: Arc<PostgresSessionFactory>,
    background_tasks: Arc<StoreBackgroundTasks>,
    trial_write: Arc<WriteProbeState>,
}

/// The state of the trial writes that test whether the database accepts writes.
#[derive(Debug)]
struct WriteProbeState {
    /// The name of this process's row in `rate_budgets`, where expired rows are cleaned up.
    name: String,
    last: tokio::sync::Mutex<Option<(Instant, Result<(), StoreError>)>>,
}

/// The tasks that run as long as the store does.
#[derive(Debug)]
struct StoreBackgroundTasks {
    /// Listens for other processes' writes.
    listener: JoinHandle<()>,
    /// Probes the database to detect outages and recovery.
    availability_watch: JoinHandle<()>,
    /// Makes the pool reload its certificates.
    certificate_renewal: JoinHandle<()>,
    /// Notices migrations by other processes.
    schema_watch: JoinHandle<()>,
}

impl StoreBackgroundTasks {
    fn abort(&self) {
        self.listener.abort();
        self.availability_watch.abort();
        self.certificate_renewal.abort();
        self.schema_watch.abort();
    }
}

impl Drop for StoreBackgroundTasks {
    fn drop(&mut self) {
        // The listener holds the pool, and with it every connection.
        self.abort();
    }
}

impl PostgresStore {
    /// Connects and applies pending migrations.
    ///
    /// # Errors
    /// The database is unreachable, or its schema is newer or older than `config` allows.
    pub async fn open(config: PostgresConfig) -> Result<(Self, Vec<AppliedMigration>), StoreError> {
        declare();
        let sessions = config.sessions()?;
        let acquire_time_max = Duration::from_millis(config.acquire_ms_max);
        sessions.check_server(acquire_time_max).await?;
        let applied = migrate(&sessions, &config.schema, config.migrate).await?;
        let guard = DatabaseAvailabilityGuard::new();
        let settled = sessions.clone();
        let opened_by = guard.clone();
        let used_by = guard.clone();
        let continuity = Arc::<ContinuityGate>::default();
        let inspector = Arc::clone(&continuity);
        let pool = PgPoolOptions::new()
            .max_connections(config.connections_max.max(2))
            .acquire_timeout(acquire_time_max + sessions.network_allowance())
            .after_connect(move |connection, _| {
                let sessions = settled.clone();
                let guard = opened_by.clone();
                let gate = Arc::clone(&inspector);
                Box::pin(async move {
                    sessions.run_first_statement(reading::enable_client_check(connection)).await;
                    sessions.configure_session(connection).await?;
                    gate.verify_new_connection(connection).await?;
                    guard.detect_write_recovery(connection).await
                })
            })
            // A connection that was used just now needs no ping to show that it is alive.
            .test_before_acquire(false)
            .before_acquire(move |connection, used| {
                let is_current = used_by.may_use(used.age);
                let is_suspect = used_by.needs_ping(used.idle_for);
                Box::pin(async move {
                    if !is_current {
                        return Ok(false);
                    }
                    if is_suspect {
                        connection.ping().await?;
                    }
                    Ok(true)
                })
            })
            .connect_with(sessions.options())
            .await
            .map_err(|e| to_store_error(&e))?;
        metrics::gauge!(DB_POOL_MAX).set(f64::from(config.connections_max.max(2)));
        let tail = StreamHeadNotifier::default();
        let changes = ChangeEpochs::default();
        crate::changes::postgres::load(&pool, &changes).await.map_err(|e| to_store_error(&e))?;
        let listener = bowline_runtime::spawn(listen::listen(
            pool.clone(),
            tail.clone(),
            changes.clone(),
            guard.clone(),
        ));
        let renewal = bowline_runtime::spawn(sessions.clone().renew_certificates(pool.clone()));
        let watch = bowline_runtime::spawn(guard.clone().watch(sessions.clone()));
        let sessions = Arc::new(sessions);
        let lease_holders = LeaseHolders::default();
        let schema_watch = SchemaChangeWatcher {
            schema: config.schema.clone(),
            pool: pool.clone(),
            guard: guard.clone(),
            lease_holders: Arc::clone(&lease_holders),
        };
        let schema_watch = bowline_runtime::spawn(schema_watch.run());
        let companions = Arc::new(StoreBackgroundTasks {
            listener,
            availability_watch: watch,
            certificate_renewal: renewal,
            schema_watch,
        });
        let rows_written = Arc::default();
        let contention = Arc::default();
        let schema = config.schema;
        let trial = Arc::new(WriteProbeState {
            name: format!("trial write {}", Uuid::new_v4()),
            last: Default::default(),
        });
        let unwritten = UnwrittenBatches::default();
        let growth = StreamGrowthNotifier::default();
        let state = PostgresStoreState {
            pool: pool::PostgresPool(pool),
            rows_written,
            contention,
            unwritten,
            append_read_slot: CachedConnectionSlot::new(guard.clone()),
            append_write_slot: CachedConnectionSlot::new(guard.clone()),
            growth,
            archive: Arc::default(),
            continuity,
            is_bypass: false,
            tail,
            background: BackgroundRuntime::default(),
            changes,
            guard,
            schema,
            lease_holders,
            sessions,
            background_tasks: companions,
            trial_write: trial,
        };
        Ok((Self(OpaqueArc::new(state)), applied))
    }

    /// Returns the connection pool, unless the database is known to be unavailable.
    ///
    /// # Errors
    /// [`StoreError::BreakerOpen`], immediately, while the database does not respond.
    pub fn connections(&self) -> Result<&pool::PostgresPool, StoreError> {
        if !self.is_bypass {
            self.continuity.ensure_open().and_then(|()| self.guard.check()).map_err(count_error)?;
        }
        Ok(&self.pool)
    }

    /// A view with its own connection, which is opened on first use and therefore leads to the current server.
    pub(crate) fn bypassing_gate(&self) -> Self {
        let sessions = Arc::clone(&self.sessions);
        let pool = PgPoolOptions::new()
            .max_connections(1)
            .acquire_timeout(self.pool.0.options().get_acquire_timeout())
            .idle_timeout(None)
            .max_lifetime(None)
            .after_connect(move |connection, _| {
                let sessions = Arc::clone(&sessions);
                Box::pin(async move { sessions.configure_session(connection).await })
            })
            .connect_lazy_with(self.sessions.options());
        let shared = PostgresStoreState::clone(self);
        Self(OpaqueArc::new(PostgresStoreState { pool: pool::PostgresPool(pool), is_bypass: true, ..shared }))
    }

    /// The sqlx pool behind [`Self::connections`]. Using it from another crate is slow to compile.
    ///
    /// # Errors
    /// The same errors as [`Self::connections`].
    pub fn pool(&self) -> Result<&PgPool, StoreError> {
        Ok(&self.connections()?.0)
    }

    /// Updates the metrics and returns `result` unchanged. An error that an outage would explain triggers a
    /// probe of the database.
    ///
    /// # Errors
    /// The error in `result`.
    pub fn observe_result<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        metrics::gauge!(DB_POOL_CONNECTIONS).set(f64::from(self.pool.0.size()));
        let idle =
            self.pool.0.num_idle() + self.append_read_slot.idle_count() + self.append_write_slot.idle_count();
        metrics::gauge!(DB_POOL_IDLE).set(idle as f64);
        match &result {
            Err(StoreError::Unavailable(_) | StoreError::BreakerOpen) => self.guard.report_suspected_outage(),
            Err(StoreError::ReadOnly(_)) => self.guard.report_rejected_write(),
            Err(StoreError::OutcomeUnknown(_)) => {
                self.guard.retire_connections();
                self.guard.report_suspected_outage();
            }
            _ => {}
        }
        result.map_err(count_error)
    }

    /// Checks that the server responds and reports that it accepts writes.
    async fn check_writable(&self) -> Result<(), StoreError> {
        let sql = "SELECT current_setting('transaction_read_only') = 'on'";
        let result = sqlx::query_scalar(sql).fetch_one(self.pool()?).await;
        self.observe_result(match result {
            Ok(false) => Ok(()),
            Ok(true) => Err(StoreError::ReadOnly("transaction_read_only is on".to_owned())),
            Err(error) => Err(to_store_error(&error)),
        })
    }

    /// Commits a placeholder row to test that writes succeed.
    async fn run_trial_write(&self) -> Result<(), StoreError> {
        let written = sqlx::query(
            "INSERT INTO rate_budgets AS b VALUES ($1, 1, '', now() + interval '1 minute')
             ON CONFLICT (name) DO UPDATE SET version = b.version + 1, expires_at = excluded.expires_at",
        );
        let written = written.bind(&self.trial_write.name).execute(self.pool()?).await;
        self.observe_result(written.map(drop).map_err(|e| to_commit_error(&e)))
    }
}

impl PostgresStore {
    /// Wakes the followers of streams that have grown, in this process and in others.
    pub(crate) fn wake_followers(&self, heads: &HashMap<StreamId, u64>) {
        for (stream, head) in heads {
            self.tail.advance(*stream, *head);
        }
        self.growth.announce(&self.pool.0, heads.iter().map(|(stream, head)| (*stream, *head)));
    }

    /// Counts written rows, and analyzes the table in the background at each early growth threshold. A
    /// failure affects only performance.
    pub(crate) fn analyze_if_due(&self, rows: u64) {
        let before = self.rows_written.fetch_add(rows, Ordering::Relaxed);
        if ANALYZE_AT_ROWS.iter().any(|at| (before..before + rows).contains(at)) {
            let pool = self.pool.0.clone();
            bowline_runtime::spawn(async move {
                if let Err(error) = sqlx::query(ANALYZE).execute(&pool).await {
                    tracing::debug!(component = "store", %error, "Failed to analyze a table");
                }
            });
        }
    }
}

#[async_trait]
impl EventLogStore for PostgresStore {
    fn engine(&self) -> Engine {
        Engine::Postgres(self.clone())
    }

    fn schema_version(&self) -> i64 {
        self.schema.version()
    }

    async fn ping(&self) -> Result<(), StoreError> {
        match self.check_writable().await {
            // The connection may predate a failover. It has been retired, so the retry gets a new one.
            Err(StoreError::ReadOnly(_)) => self.check_writable().await,
            answer => answer,
        }
    }

    async fn try_write(&self) -> Result<(), StoreError> {
        self.continuity.ensure_open()?;
        let mut last = self.trial_write.last.lock().await;
        if let Some((at, answer)) = &*last
            && at.elapsed() < TRIAL_WRITE_AGE_MAX
        {
            return answer.clone();
        }
        let answer = match self.run_trial_write().await {
            Err(StoreError::ReadOnly(_)) => self.run_trial_write().await,
            answer => answer,
        };
        *last = Some((Instant::now(), answer.clone()));
        answer
    }

    fn network_allowance(&self) -> Duration {
        self.sessions.network_allowance()
    }

    fn background(&self) -> &BackgroundRuntime {
        &self.background
    }

    fn tail(&self) -> &StreamHeadNotifier {
        &self.tail
    }

    fn changes(&self) -> &ChangeEpochs {
        &self.changes
    }

    async fn close(&self) {
        self.background_tasks.abort();
        // Closing the pool waits for every connection to be returned, and a connection to an unresponsive
        // server never is.
        if tokio::time::timeout(CLOSE_TIME_MAX, self.pool.0.close()).await.is_err() {
            self.sessions.close_all();
        }
    }
}

//! A projection that counts events: its table, its writes, and the controls that tests use.
//! Its table is registered like a subsystem's, and written in native SQL on each engine.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bowline_conformance::TestDatabase;
use bowline_projection::{
    PoisonEventPolicy, Projection, ProjectionEffects, ProjectionError, ProjectionKind, Projector,
    ProjectorSettings, effects,
};
use bowline_runtime::{ShutdownSignal, SystemClock, async_trait};
use bowline_store::tables::postgres::to_store_error;
use bowline_store::{
    DatabaseSchema, DeadLetterLimits, Engine, EventLogStore, Migration, StoreError, StoredEvent,
    SubsystemMigrations, TxConnection,
};
use bowline_types::StreamId;
use tokio::task::JoinHandle;

pub(crate) const NAME: &str = "tally";

const MIGRATIONS: SubsystemMigrations = SubsystemMigrations {
    subsystem: NAME,
    migrations: &[Migration {
        version: 9_001,
        name: "9001_tally",
        sqlite: "CREATE TABLE tally (stream TEXT PRIMARY KEY, events INTEGER NOT NULL) STRICT",
        postgres: "CREATE TABLE tally (stream text PRIMARY KEY, events bigint NOT NULL)",
    }],
};

/// Returns the schema with the event log's tables and the tally table.
pub(crate) fn schema() -> DatabaseSchema {
    DatabaseSchema::with(&[MIGRATIONS])
}

/// A projection that counts events and rejects those that a test selects.
#[derive(Debug, Clone, Default)]
pub(crate) struct TallyProjection {
    pub(crate) is_original: bool,
    pub(crate) supports_prefetch: bool,
    /// How many pages had been projected at each reset.
    pub(crate) resets: Arc<Mutex<Vec<usize>>>,
    /// Streams whose pages fail.
    pub(crate) failing_streams: Arc<Mutex<HashSet<StreamId>>>,
    /// The sequence numbers that the projection rejects permanently.
    pub(crate) poison: Arc<Mutex<HashSet<u64>>>,
    /// The stream of each projected page, in order.
    pub(crate) projected_streams: Arc<Mutex<Vec<StreamId>>>,
}

#[async_trait]
impl Projection for TallyProjection {
    fn name(&self) -> &'static str {
        NAME
    }

    fn kind(&self) -> ProjectionKind {
        if self.is_original { ProjectionKind::Original } else { ProjectionKind::Rebuildable(clear) }
    }

    fn supports_prefetch(&self) -> bool {
        self.supports_prefetch
    }

    async fn reset(&mut self, _: &dyn EventLogStore) -> Result<(), ProjectionError> {
        self.resets.lock().unwrap().push(self.projected_streams.lock().unwrap().len());
        Ok(())
    }

    async fn project(
        &mut self,
        stream: StreamId,
        events: &[StoredEvent],
    ) -> Result<ProjectionEffects, ProjectionError> {
        self.projected_streams.lock().unwrap().push(stream);
        if self.failing_streams.lock().unwrap().contains(&stream) {
            return Err(ProjectionError::Retry("by design".to_owned()));
        }
        let numbers = events.iter().map(|event| event.receipt.sequence_number);
        if let Some(sequence_number) = numbers.into_iter().find(|n| self.poison.lock().unwrap().contains(n)) {
            return Err(ProjectionError::Poison { sequence_number, problem: "bitter".to_owned() });
        }
        let count = events.len() as i64;
        Ok(effects(move |tx| {
            Box::pin(async move {
                let name = stream.to_string();
                match tx.connection() {
                    TxConnection::Sqlite(connection) => {
                        let sql = "INSERT INTO tally VALUES (?1, ?2)
                            ON CONFLICT (stream) DO UPDATE SET events = events + excluded.events";
                        connection.execute(sql, (name, count))?;
                    }
                    TxConnection::Postgres(connection) => {
                        let sql = "INSERT INTO tally AS t VALUES ($1, $2)
                            ON CONFLICT (stream) DO UPDATE SET events = t.events + excluded.events";
                        let write = sqlx::query(sql).bind(name).bind(count).execute(connection).await;
                        write.map_err(|error| to_store_error(&error))?;
                    }
                }
                Ok(())
            })
        }))
    }
}

fn clear() -> ProjectionEffects {
    effects(|tx| {
        Box::pin(async move {
            match tx.connection() {
                TxConnection::Sqlite(connection) => connection.execute_batch("DELETE FROM tally")?,
                TxConnection::Postgres(connection) => {
                    let cleared = sqlx::query("DELETE FROM tally").execute(connection).await;
                    cleared.map_err(|error| to_store_error(&error))?;
                }
            }
            Ok(())
        })
    })
}

/// How many events of a stream the table counts.
pub(crate) async fn stored_count(store: &Arc<dyn EventLogStore>, stream: StreamId) -> u64 {
    let name = stream.to_string();
    let found = match store.engine() {
        Engine::Sqlite(file) => {
            let read = file.with_reader(move |connection| {
                let sql = "SELECT coalesce(sum(events), 0) FROM tally WHERE stream = ?1";
                Ok(connection.query_row(sql, [name], |row| row.get::<_, i64>(0))?)
            });
            read.await.unwrap()
        }
        Engine::Postgres(server) => {
            let sql = "SELECT coalesce(sum(events), 0)::bigint FROM tally WHERE stream = $1";
            sqlx::query_scalar(sql).bind(name).fetch_one(server.pool().unwrap()).await.unwrap()
        }
    };
    found.unsigned_abs()
}

/// A running projector.
pub(crate) struct RunningProjector {
    shutdown: ShutdownSignal,
    ended: JoinHandle<()>,
}

impl RunningProjector {
    pub(crate) fn start(store: &Arc<dyn EventLogStore>, tally: &TallyProjection) -> Self {
        Self::spawn(projector(store, tally))
    }

    pub(crate) fn spawn(projector: Projector<TallyProjection>) -> Self {
        let shutdown = ShutdownSignal::new();
        Self { ended: tokio::spawn(projector.run(shutdown.clone())), shutdown }
    }

    pub(crate) async fn stop(self) {
        self.shutdown.begin();
        bowline_conformance::within_deadline(self.ended).await.unwrap();
    }

    /// Aborts the projector at its current await point.
    pub(crate) async fn kill(self) {
        self.ended.abort();
        assert!(self.ended.await.unwrap_err().is_cancelled());
    }
}

pub(crate) fn projector(
    store: &Arc<dyn EventLogStore>,
    tally: &TallyProjection,
) -> Projector<TallyProjection> {
    let settings =
        ProjectorSettings { poll: Duration::from_millis(10), lease_ttl: Duration::from_millis(300) };
    Projector::new(tally.clone(), Arc::clone(store), Arc::new(SystemClock), settings)
}

/// Returns a policy that dead-letters an event after three attempts.
pub(crate) fn poison_policy() -> PoisonEventPolicy {
    PoisonEventPolicy::after_attempts(
        3,
        DeadLetterLimits {
            stream_max: 100,
            tenant_max: 100,
            tenant_min: 0,
            total_max: 100,
            bytes_max: 1 << 20,
            retries_max: 5,
        },
        |_, _| {},
    )
}

pub(crate) async fn open_store(database: &TestDatabase) -> Arc<dyn EventLogStore> {
    database.open().await
}

pub(crate) async fn cursor(store: &Arc<dyn EventLogStore>, stream: StreamId) -> Result<u64, StoreError> {
    store.cursor(NAME, stream).await
}

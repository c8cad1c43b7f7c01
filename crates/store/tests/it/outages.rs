//! Tests of failures specific to a database server: unavailability, slowness and broken connections. They
//! also count round trips.
//!
//! The tests use a real PostgreSQL server and terminate its connections.

use std::sync::Arc;
use std::time::Duration;

use bowline_conformance::free_port;
use bowline_store::{ChangeKind, EventLogStore, PostgresConfig, PostgresStore, ReadQuery, StoreError};
use bowline_types::StreamId;
use sqlx::{Connection, PgConnection};
use tracing::instrument::WithSubscriber;
use uuid::Uuid;

use crate::support::{CapturedLog, TestDatabase, TestEngine, run, wait_until_true, within_deadline};
use bowline_conformance::events::{
    append, append_new_events, at, draft, freshly_verified, new_events, new_stream, read_whole_stream,
    signed, signer, summarize_outcomes,
};

async fn open(config: PostgresConfig) -> Arc<dyn EventLogStore> {
    Arc::new(PostgresStore::open(config).await.unwrap().0)
}

/// Counts this database's other connections that match the condition.
async fn count_connections(connection: &mut PgConnection, condition: &str) -> i64 {
    let sql = format!(
        "SELECT count(*) FROM pg_stat_activity
         WHERE datname = current_database() AND pid <> pg_backend_pid() AND {condition}"
    );
    sqlx::query_scalar(sqlx::AssertSqlSafe(sql)).fetch_one(connection).await.unwrap()
}

/// Waits until a connection matches the condition.
async fn wait_for_connection(database: &TestDatabase, condition: &str) {
    wait_until_true(async || count_connections(&mut database.connect().await, condition).await > 0).await;
}

/// Terminates every connection that matches the condition, and waits until they are closed.
async fn terminate(database: &TestDatabase, condition: &str) {
    database
        .execute(&format!(
            "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity
             WHERE datname = current_database() AND pid <> pg_backend_pid() AND {condition}"
        ))
        .await;
}

#[test]
fn unreachable_server_is_reported_as_unavailable() {
    run(TestEngine::Sqlite, |_| async {
        let url = format!("postgres://nobody@127.0.0.1:{}/none", free_port());
        let config = PostgresConfig::new(url.as_str());
        let error = within_deadline(Box::pin(PostgresStore::open(config))).await.unwrap_err();
        assert!(
            matches!(error, StoreError::Unavailable(_) | StoreError::BreakerOpen) && error.retryable(),
            "{error}"
        );
    });
}

#[test]
fn database_settings_do_not_weaken_store_guarantees() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        database.start_unmigrated().await;
        let name = database.name();
        for setting in [
            "synchronous_commit = off",
            "default_transaction_isolation = 'serializable'",
            "jit = on",
            "timezone = 'Asia/Kolkata'",
            "bytea_output = 'escape'",
            "datestyle = 'SQL, DMY'",
        ] {
            database.execute(&format!("ALTER DATABASE {name} SET {setting}")).await;
        }
        let store = open(database.postgres_config()).await;
        let recorder = "
            CREATE TABLE seen (durable text, isolation text, jit text);
            CREATE FUNCTION look() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                INSERT INTO seen VALUES
                    (current_setting('synchronous_commit'), current_setting('transaction_isolation'), current_setting('jit'));
                RETURN NULL; END $$;
            CREATE TRIGGER look AFTER INSERT ON ves_events FOR EACH STATEMENT EXECUTE FUNCTION look()";
        database.execute(recorder).await;
        let stream = new_stream();
        let receipts = append_new_events(&store, stream, 3).await;
        let stored = read_whole_stream(&store, stream).await;
        assert!(stored.iter().filter_map(|event| event.receipt.to_signed()).eq(receipts));
        let seen: (String, String, String) =
            sqlx::query_as("SELECT * FROM seen").fetch_one(&mut database.connect().await).await.unwrap();
        assert_eq!(seen, ("on".to_owned(), "read committed".to_owned(), "off".to_owned()));
    });
}

#[test]
fn concurrent_startups_migrate_only_once() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        database.start_unmigrated().await;
        let starts: Vec<_> = (0..4)
            .map(|_| {
                let database = Arc::clone(&database);
                tokio::spawn(async move { database.try_open(true).await.unwrap().1.len() })
            })
            .collect();
        let mut applied = Vec::new();
        for start in starts {
            applied.push(start.await.unwrap());
        }
        applied.sort_unstable();
        assert!(applied[..3] == [0, 0, 0] && applied[3] > 0, "{applied:?}");
    });
}

#[test]
fn stream_lock_timeout_returns_unavailable_without_writing() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let store = open(PostgresConfig { lock_ms_max: 100, ..database.postgres_config() }).await;
        let stream = new_stream();
        let other_stream = new_stream();
        append_new_events(&store, stream, 1).await;
        let batch = new_events(stream, 2);

        let mut holder = database.connect().await;
        let mut lock = holder.begin().await.unwrap();
        sqlx::raw_sql("SELECT * FROM sequence_counters FOR UPDATE").execute(&mut *lock).await.unwrap();
        let refused = within_deadline(store.append(freshly_verified(batch.clone()), signer(), at(0))).await;
        assert!(matches!(refused, Err(StoreError::Unavailable(_) | StoreError::BreakerOpen)), "{refused:?}");
        // Neither other streams nor readers wait.
        append_new_events(&store, other_stream, 1).await;
        assert_eq!(read_whole_stream(&store, stream).await.len(), 1);
        lock.rollback().await.unwrap();
        assert_eq!(summarize_outcomes(&append(&store, batch).await), ["accepted 2", "accepted 3"]);
    });
}

#[test]
fn concurrent_stream_creation_does_not_deadlock() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let store = open(database.postgres_config()).await;
        let mut streams = [new_stream(), new_stream(), new_stream()];
        streams.sort();
        let [first, middle, last] = streams;
        let append_to = |streams: Vec<StreamId>| {
            let store = Arc::clone(&store);
            let batch = streams.into_iter().map(|s| signed(draft(s))).collect();
            tokio::spawn(async move { summarize_outcomes(&append(&store, batch).await) })
        };
        let waiting =
            async || count_connections(&mut database.connect().await, "wait_event_type = 'Lock'").await;

        // Another transaction is creating the middle stream, so this append creates the first one and then waits.
        let mut holder = database.connect().await;
        let mut transaction = holder.begin().await.unwrap();
        for table in ["streams (tenant_id, store_id, created_at)", "sequence_counters"] {
            let counter = if table == "sequence_counters" { "0, " } else { "" };
            let tenant = middle.tenant_id;
            let id = middle.store_id;
            let sql = format!("INSERT INTO {table} VALUES ('{tenant}', '{id}', {counter}now())");
            sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut *transaction).await.unwrap();
        }
        let wide = append_to(vec![first, middle, last]);
        wait_until_true(async || waiting().await == 1).await;
        // This append creates the last stream; the next one finds it and needs the first one.
        assert_eq!(append_to(vec![last]).await.unwrap(), ["accepted 1"]);
        let narrow = append_to(vec![first, last]);
        wait_until_true(async || waiting().await == 2).await;
        transaction.rollback().await.unwrap();

        // Either may be the first to write.
        let both = (within_deadline(wide).await.unwrap(), within_deadline(narrow).await.unwrap());
        let wide_first = (["accepted 1", "accepted 1", "accepted 2"], ["accepted 2", "accepted 3"]);
        let narrow_first = (["accepted 2", "accepted 1", "accepted 3"], ["accepted 1", "accepted 2"]);
        let is = |order: ([&str; 3], [&str; 2])| both.0 == order.0 && both.1 == order.1;
        assert!(is(wide_first) || is(narrow_first), "{both:?}");
    });
}

#[test]
fn exhausted_pool_returns_unavailable() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let config = PostgresConfig { connections_max: 2, acquire_ms_max: 200, ..database.postgres_config() };
        let store = open(config).await;
        let stream = new_stream();
        append_new_events(&store, stream, 1).await;
        let mut holder = database.connect().await;
        let mut lock = holder.begin().await.unwrap();
        sqlx::raw_sql("SELECT * FROM sequence_counters FOR UPDATE").execute(&mut *lock).await.unwrap();

        // One connection is the listener, and the other waits for the lock.
        let appender = Arc::clone(&store);
        let batch = new_events(stream, 1);
        let waiting = tokio::spawn(async move { append(&appender, batch).await });
        wait_for_connection(&database, "wait_event_type = 'Lock'").await;
        let refused = within_deadline(store.ping()).await;
        assert!(matches!(refused, Err(StoreError::Unavailable(_) | StoreError::BreakerOpen)), "{refused:?}");
        lock.rollback().await.unwrap();
        assert_eq!(summarize_outcomes(&within_deadline(waiting).await.unwrap()), ["accepted 2"]);
        store.ping().await.unwrap();
    });
}

/// If a batch cannot be prepared in advance because the previous one holds the only connection, it is
/// prepared when it is written.
#[test]
fn batch_survives_pool_exhaustion_by_previous_batch() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let config = PostgresConfig { connections_max: 2, acquire_ms_max: 200, ..database.postgres_config() };
        let store = open(config).await;
        let stream = new_stream();
        append_new_events(&store, stream, 1).await;
        wait_until_true(async || store.tail().listening().borrow().is_listening).await;
        let prepare = async || store.prepare(freshly_verified(new_events(stream, 1)), signer(), at(0)).await;
        let first = prepare().await;
        let mut holder = database.connect().await;
        let mut lock = holder.begin().await.unwrap();
        sqlx::raw_sql("SELECT * FROM sequence_counters FOR UPDATE").execute(&mut *lock).await.unwrap();
        let writer = Arc::clone(&store);
        let waiting = tokio::spawn(async move { writer.write(first).await });
        wait_for_connection(&database, "wait_event_type = 'Lock'").await;
        let second = prepare().await;
        lock.rollback().await.unwrap();
        assert_eq!(summarize_outcomes(&within_deadline(waiting).await.unwrap().unwrap()), ["accepted 2"]);
        assert!(second.is_outdated());
        assert_eq!(summarize_outcomes(&store.write(second).await.unwrap()), ["accepted 3"]);
    });
}

#[test]
fn cancelled_read_is_interrupted() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let store = open(PostgresConfig { lock_ms_max: 60_000, ..database.postgres_config() }).await;
        let stream = new_stream();
        append_new_events(&store, stream, 1).await;
        let mut holder = database.connect().await;
        let mut lock = holder.begin().await.unwrap();
        sqlx::raw_sql("LOCK TABLE ves_events IN ACCESS EXCLUSIVE MODE").execute(&mut *lock).await.unwrap();
        let waiting = "wait_event_type = 'Lock'";
        tokio::select! {
            read = store.read(ReadQuery::from(stream, 1, 10)) => panic!("{read:?}"),
            () = wait_for_connection(&database, waiting) => {}
        }
        wait_until_true(async || count_connections(&mut database.connect().await, waiting).await == 0).await;
        lock.rollback().await.unwrap();
        assert_eq!(read_whole_stream(&store, stream).await.len(), 1);
    });
}

#[test]
fn append_round_trips_are_independent_of_batch_size() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let store = open(database.postgres_config()).await;
        let streams = [new_stream(), new_stream()];
        for stream in streams {
            append_new_events(&store, stream, 1).await;
        }
        let mut statements = Vec::new();
        for size in [1, 300] {
            let batch = streams.iter().flat_map(|stream| new_events(*stream, size)).collect();
            let log = CapturedLog::for_target("sqlx::query");
            append(&store, batch).with_subscriber(log.clone()).await;
            // Count only the relevant statements, because a new connection runs setup statements too.
            statements.push(log.lines().iter().filter(|line| line.contains("sequence_counters")).count());
        }
        // One statement reads the existing state, and one writes.
        assert_eq!(statements, [2, 2]);
    });
}

#[test]
fn connection_loss_before_append_write_changes_nothing() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let store = open(database.postgres_config()).await;
        let stream = new_stream();
        append_new_events(&store, stream, 1).await;
        let batch = new_events(stream, 2);

        let mut holder = database.connect().await;
        let mut lock = holder.begin().await.unwrap();
        sqlx::raw_sql("LOCK TABLE ves_events IN ACCESS EXCLUSIVE MODE").execute(&mut *lock).await.unwrap();
        let appender = Arc::clone(&store);
        let sent = batch.clone();
        let append_task =
            tokio::spawn(async move { appender.append(freshly_verified(sent), signer(), at(0)).await });
        let waiting = "wait_event_type = 'Lock' AND query LIKE '%sequence_counters%'";
        wait_for_connection(&database, waiting).await;
        terminate(&database, waiting).await;
        let broken = within_deadline(append_task).await.unwrap();
        assert!(matches!(broken, Err(StoreError::Unavailable(_) | StoreError::BreakerOpen)), "{broken:?}");
        lock.rollback().await.unwrap();

        assert_eq!(read_whole_stream(&store, stream).await.len(), 1);
        assert_eq!(summarize_outcomes(&append(&store, batch).await), ["accepted 2", "accepted 3"]);
    });
}

#[test]
fn broken_commit_has_unknown_outcome_until_retried() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let store = open(database.postgres_config()).await;
        let stream = new_stream();
        append_new_events(&store, stream, 1).await;
        // A deferred trigger delays the commit itself.
        let slow_commit = "
            CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql AS
                'BEGIN PERFORM pg_sleep(20); RETURN NULL; END';
            CREATE CONSTRAINT TRIGGER linger AFTER INSERT ON ves_events DEFERRABLE INITIALLY DEFERRED
                FOR EACH ROW EXECUTE FUNCTION linger()";
        database.execute(slow_commit).await;
        let batch = new_events(stream, 1);
        let appender = Arc::clone(&store);
        let sent = batch.clone();
        let append_task =
            tokio::spawn(async move { appender.append(freshly_verified(sent), signer(), at(0)).await });
        let committing = "wait_event = 'PgSleep'";
        wait_for_connection(&database, committing).await;
        terminate(&database, committing).await;
        let broken = within_deadline(append_task).await.unwrap();
        assert!(matches!(broken, Err(StoreError::OutcomeUnknown(_))), "{broken:?}");
        assert!(broken.unwrap_err().retryable());

        database.execute("DROP TRIGGER linger ON ves_events").await;
        assert_eq!(summarize_outcomes(&append(&store, batch).await), ["accepted 2"]);
        assert_eq!(read_whole_stream(&store, stream).await.len(), 2);
    });
}

/// A single statement has no separate commit, so it may have been committed.
#[test]
fn connection_loss_during_autocommit_has_unknown_outcome() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let store = open(database.postgres_config()).await;
        let slow = "
            CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql AS
                'BEGIN PERFORM pg_sleep(20); RETURN NEW; END';
            CREATE TRIGGER linger BEFORE INSERT ON sequencer_keys FOR EACH ROW EXECUTE FUNCTION linger()";
        database.execute(slow).await;
        let registrar = Arc::clone(&store);
        let sequencer = uuid::Uuid::nil();
        let task =
            tokio::spawn(async move { registrar.register_sequencer_key(sequencer, [1; 32], at(0)).await });
        wait_for_connection(&database, "wait_event = 'PgSleep'").await;
        terminate(&database, "wait_event = 'PgSleep'").await;
        let broken = within_deadline(task).await.unwrap();
        assert!(matches!(broken, Err(StoreError::OutcomeUnknown(_))), "{broken:?}");

        database.execute("DROP TRIGGER linger ON sequencer_keys").await;
        store.register_sequencer_key(sequencer, [1; 32], at(0)).await.unwrap();
        assert_eq!(store.sequencer_keys().await.unwrap().len(), 1);
    });
}

#[test]
fn listener_reconnects_after_a_broken_connection() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let [writer, reader] = database.open_two().await;
        let stream = new_stream();
        let listening = "query LIKE 'LISTEN%'";
        for round in 1..=2 {
            wait_until_true(async || count_connections(&mut database.connect().await, listening).await == 2)
                .await;
            let mut woken = reader.tail().watch(stream);
            terminate(&database, listening).await;
            // Notifications may have been lost, so all waiters are woken.
            within_deadline(woken.changed()).await.unwrap();
            wait_until_true(async || count_connections(&mut database.connect().await, listening).await == 2)
                .await;
            append_new_events(&writer, stream, 1).await;
            within_deadline(woken.wait_for(|head| *head >= round)).await.unwrap();
        }
    });
}

#[test]
fn dropped_store_releases_its_connections() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let store =
            open(PostgresConfig { application_name: "dropped".to_owned(), ..database.postgres_config() })
                .await;
        append_new_events(&store, new_stream(), 1).await;
        let its_own = "application_name = 'dropped'";
        wait_for_connection(&database, its_own).await;
        drop(store);
        wait_until_true(async || count_connections(&mut database.connect().await, its_own).await == 0).await;
    });
}

/// A transaction whose caller is cancelled during `BEGIN` is rolled back. Otherwise the next users of its
/// connection would get results for their statements, but none would be committed.
#[test]
fn cancelled_begin_leaves_no_open_transaction() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let store =
            open(PostgresConfig { application_name: "dropping".to_owned(), ..database.postgres_config() })
                .await;
        let engine = store.engine();
        let mut dropped = 0;
        for round in 0..300_u64 {
            let step = engine.transact(|tx| {
                Box::pin(async move {
                    tx.raise_epoch(ChangeKind::SCHEMAS);
                    Ok(())
                })
            });
            // The timeouts range from zero to about the duration of the whole transaction.
            dropped +=
                u32::from(tokio::time::timeout(Duration::from_micros(10 * round), step).await.is_err());
        }
        assert!(dropped >= 10, "nearly every transaction came to its end");
        let open = "application_name = 'dropping' AND state LIKE 'idle in transaction%'";
        wait_until_true(async || count_connections(&mut database.connect().await, open).await == 0).await;
        // Later writes on every connection are committed, so another connection sees them.
        for holder in 0..12_u128 {
            let name = format!("lease {holder}");
            let ttl = Duration::from_secs(60);
            store.acquire_lease(&name, Uuid::from_u128(holder), ttl, at(0)).await.unwrap().unwrap();
        }
        let there: i64 = sqlx::query_scalar("SELECT count(*) FROM leases WHERE name LIKE 'lease %'")
            .fetch_one(&mut database.connect().await)
            .await
            .unwrap();
        assert_eq!(there, 12);
    });
}

#[test]
fn append_connections_return_to_the_pool() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let config = PostgresConfig { connections_max: 5, ..database.postgres_config() };
        let postgres = PostgresStore::open(config).await.unwrap().0;
        let store: Arc<dyn EventLogStore> = Arc::new(postgres.clone());
        let stream = new_stream();
        for _ in 0..20 {
            append_new_events(&store, stream, 1).await;
        }
        // Take every connection except the listener's.
        let mut taken = Vec::new();
        for _ in 0..4 {
            taken.push(postgres.pool().unwrap().acquire().await.unwrap());
        }
        // One free connection is enough to read and write.
        drop(taken.pop());
        assert_eq!(summarize_outcomes(&append(&store, new_events(stream, 1)).await), ["accepted 21"]);
    });
}

#[test]
fn store_can_outlive_its_runtime_after_an_append() {
    run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let config = database.postgres_config();
        let elsewhere = std::thread::spawn(move || {
            let runtime = tokio::runtime::Runtime::new().unwrap();
            let store = runtime.block_on(open(config));
            let stream = new_stream();
            for _ in 0..3 {
                runtime.block_on(append_new_events(&store, stream, 1));
            }
            drop(runtime);
            drop(store);
        });
        wait_until_true(async || elsewhere.is_finished()).await;
        assert!(elsewhere.join().is_ok());
    });
}

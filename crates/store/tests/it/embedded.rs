//! Tests specific to the embedded store: its file, its write-ahead log, and its disk write gate.
//!
//! The binary's tests cover real disks that fill up or fail.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::channel;

use bowline_runtime::background;
use bowline_store::tables::sqlite::StatementError;
use bowline_store::{
    DiskSpaceState, EventLogStore, ReadQuery, SqliteConfig, SqliteStore, StoreError, TxConnection,
};
use futures_util::FutureExt;

use crate::support::{TestDatabase, TestEngine, run, within_deadline};
use bowline_conformance::events::{
    append, append_new_events, at, freshly_verified, new_events, new_stream, read_whole_stream, signer,
};

async fn open(config: SqliteConfig) -> Arc<dyn EventLogStore> {
    Arc::new(SqliteStore::open(config).await.unwrap().0)
}

#[test]
fn a_closed_store_is_one_file_that_can_be_copied() {
    run(TestEngine::Sqlite, |database: Arc<TestDatabase>| async move {
        let config = database.sqlite_config();
        let copy = config.path.with_file_name("copy.db");
        let store = open(config.clone()).await;
        let stream = new_stream();
        append(&store, new_events(stream, 500)).await;
        let reads: Vec<_> = (0..8)
            .map(|_| {
                let store = Arc::clone(&store);
                tokio::spawn(async move { store.read(ReadQuery::from(stream, 1, 500)).await })
            })
            .collect();
        tokio::task::yield_now().await;
        within_deadline(store.close()).await;
        for read in reads {
            match read.await.unwrap() {
                Ok(page) => assert_eq!(page.events.len(), 500),
                Err(error) => assert!(matches!(error, StoreError::Unavailable(_)), "{error}"),
            }
        }
        assert!(!config.path.with_file_name("bowline.db-wal").exists(), "the log was not folded in");
        std::fs::copy(&config.path, &copy).unwrap();
        let copied = open(SqliteConfig { migrate: false, ..SqliteConfig::new(copy) }).await;
        assert_eq!(read_whole_stream(&copied, stream).await.len(), 500);
    });
}

#[test]
fn a_statement_with_a_bound_limit_is_compiled_once() {
    fn recompile_count(connection: &mut rusqlite::Connection) -> Result<i32, StatementError> {
        let mut statement = connection.prepare("SELECT version FROM schema_migrations LIMIT ?1")?;
        for limit in 1..4 {
            statement.query_row([limit], |_| Ok(()))?;
        }
        Ok(statement.get_status(rusqlite::StatementStatus::RePrepare))
    }
    run(TestEngine::Sqlite, |database: Arc<TestDatabase>| async move {
        let (store, _) = SqliteStore::open(database.sqlite_config()).await.unwrap();
        assert_eq!(store.with_reader(recompile_count).await.unwrap(), 0);
        assert_eq!(store.with_writer(recompile_count).await.unwrap(), 0);
    });
}

#[test]
fn database_files_are_not_world_readable() {
    run(TestEngine::Sqlite, |database: Arc<TestDatabase>| async move {
        let config = database.sqlite_config();
        let file = |suffix: &str| PathBuf::from(format!("{}{suffix}", config.path.display()));
        let mode = |suffix: &str| std::fs::metadata(file(suffix)).unwrap().permissions().mode() & 0o777;
        let modes = || ["", "-wal", "-shm"].map(mode);
        let store = open(config.clone()).await;
        append(&store, new_events(new_stream(), 1)).await;
        assert_eq!(modes(), [0o600; 3]);
        within_deadline(store.close()).await;

        // An earlier build left the files world-readable, which is corrected. A group permission that an
        // operator set is kept.
        for (given, kept) in [(0o644, 0o600), (0o640, 0o640)] {
            std::fs::set_permissions(file(""), Permissions::from_mode(given)).unwrap();
            let store = open(config.clone()).await;
            append(&store, new_events(new_stream(), 1)).await;
            assert_eq!(modes(), [kept; 3], "{given:o}");
            within_deadline(store.close()).await;
        }
        let copy = config.path.with_file_name("copy.db");
        bowline_store::copy_sqlite(&config.path, &copy, &mut |_, _| ()).unwrap();
        assert_eq!(std::fs::metadata(&copy).unwrap().permissions().mode() & 0o777, 0o600);
    });
}

/// The writer thread completes a submitted append even if the caller is dropped, so followers must still be
/// notified.
#[test]
fn cancelled_append_still_wakes_waiting_readers() {
    run(TestEngine::Sqlite, |database: Arc<TestDatabase>| async move {
        let store = open(database.sqlite_config()).await;
        let stream = new_stream();
        let mut woken = store.tail().watch(stream);
        drop(store.append(freshly_verified(new_events(stream, 3)), signer(), at(0)).now_or_never());
        assert_eq!(*within_deadline(woken.wait_for(|head| *head >= 3)).await.unwrap(), 3);
        assert_eq!(read_whole_stream(&store, stream).await.len(), 3);
    });
}

#[test]
fn cancelled_read_is_interrupted() {
    run(TestEngine::Sqlite, |database: Arc<TestDatabase>| async move {
        let (store, _) =
            SqliteStore::open(SqliteConfig { readers: 1, ..database.sqlite_config() }).await.unwrap();
        let (begun, started_rx) = tokio::sync::oneshot::channel();
        let endless =
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
        let counting = store.with_reader(move |connection| {
            begun.send(()).unwrap();
            Ok(connection.query_row(endless, (), |row| row.get::<_, i64>(0))?)
        });
        tokio::select! {
            counted = counting => panic!("{counted:?}"),
            begun = within_deadline(started_rx) => begun.unwrap(),
        }
        // The only read connection is free again.
        within_deadline(store.ping()).await.unwrap();
    });
}

#[test]
fn background_reads_do_not_exhaust_connections() {
    run(TestEngine::Sqlite, |database| async move {
        let (store, _) =
            SqliteStore::open(SqliteConfig { readers: 2, ..database.sqlite_config() }).await.unwrap();
        store.background().start(|| {}, 5).unwrap();
        let (started_tx, mut started_rx) = tokio::sync::mpsc::unbounded_channel();
        let mut releases = Vec::new();
        let mut reads = Vec::new();
        for _ in 0..3 {
            let store = store.clone();
            let started_tx = started_tx.clone();
            let (release, released) = channel::<()>();
            releases.push(release);
            reads.push(tokio::spawn(store.background().clone().movable(async move {
                background::move_task(true).await;
                let mut read = Box::pin(store.with_reader(move |_| Ok(released.recv().is_err())));
                assert!((&mut read).now_or_never().is_none());
                started_tx.send(()).unwrap();
                read.await
            })));
            within_deadline(started_rx.recv()).await.unwrap();
        }
        within_deadline(store.with_reader(|_| Ok(()))).await.unwrap();
        drop(releases);
        for read in reads {
            assert!(within_deadline(read).await.unwrap().unwrap());
        }
    });
}

#[test]
fn database_file_passes_integrity_checks() {
    run(TestEngine::Sqlite, |database: Arc<TestDatabase>| async move {
        let store = open(database.sqlite_config()).await;
        append_new_events(&store, new_stream(), 1).await;
        let connection = rusqlite::Connection::open(database.sqlite_config().path).unwrap();
        let mode: String = connection.pragma_query_value(None, "journal_mode", |row| row.get(0)).unwrap();
        assert_eq!(mode, "wal");
        let checked: String =
            connection.pragma_query_value(None, "integrity_check", |row| row.get(0)).unwrap();
        assert_eq!(checked, "ok");
        let strays = connection.prepare("PRAGMA foreign_key_check").unwrap().exists(()).unwrap();
        assert!(!strays);
    });
}

#[test]
fn unopenable_file_gives_a_descriptive_error() {
    run(TestEngine::Sqlite, |database: Arc<TestDatabase>| async move {
        let file = database.sqlite_config().path;
        let missing = file.with_file_name("missing").join("line.db");
        let error = SqliteStore::open(SqliteConfig::new(missing)).await.unwrap_err();
        assert!(matches!(&error, StoreError::Unavailable(text) if text.contains("missing")), "{error}");

        std::fs::write(&file, "this is a text, and no database at all".repeat(200)).unwrap();
        let error = SqliteStore::open(SqliteConfig::new(file)).await.unwrap_err();
        assert!(matches!(error, StoreError::Unfit(_)), "{error}");
        assert!(!error.retryable());
    });
}

/// A bug in one write does not affect other writes.
#[test]
fn a_write_that_panics_is_rolled_back_and_the_next_ones_succeed() {
    run(TestEngine::Sqlite, |database: Arc<TestDatabase>| async move {
        let store = open(database.sqlite_config()).await;
        let stream = new_stream();
        append_new_events(&store, stream, 1).await;
        let engine = store.engine();
        for _ in 0..3 {
            let broken = engine.transact(|tx| {
                Box::pin(async move {
                    let TxConnection::Sqlite(connection) = tx.connection() else { panic!("another engine") };
                    connection.execute("DELETE FROM change_epochs", ())?;
                    let is_reached = connection.execute("DELETE FROM ves_events", ())? > 0;
                    assert!(!is_reached, "by design");
                    Ok(())
                })
            });
            let broken = within_deadline(broken).await;
            assert!(
                matches!(&broken, Err(StoreError::Internal(text)) if text.contains("by design")),
                "{broken:?}"
            );
            within_deadline(store.ping()).await.unwrap();
            within_deadline(store.try_write()).await.unwrap();
        }
        append_new_events(&store, stream, 2).await;
        assert_eq!(read_whole_stream(&store, stream).await.len(), 3);
        within_deadline(store.close()).await;
        assert!(store.ping().await.is_err() && store.try_write().await.is_err());
    });
}

/// The node monitors the disk, and the store decides which calls a closed gate permits.
#[test]
fn low_disk_space_rejects_appends_but_allows_other_calls() {
    run(TestEngine::Sqlite, |database: Arc<TestDatabase>| async move {
        let store = open(database.sqlite_config()).await;
        let stream = new_stream();
        append_new_events(&store, stream, 2).await;
        let gate = store.gate().unwrap();
        let batch = new_events(stream, 1);
        for disk_space in [DiskSpaceState::Low, DiskSpaceState::Full] {
            assert!(gate.set(disk_space) && !gate.set(disk_space));
            let refused = store.append(freshly_verified(batch.clone()), signer(), at(0)).await;
            assert!(matches!(refused, Err(StoreError::Full(_))), "{refused:?}");
            assert_eq!(read_whole_stream(&store, stream).await.len(), 2);
            store
                .register_sequencer_key(uuid::Uuid::from_u128(disk_space as u128), [1; 32], at(0))
                .await
                .unwrap();
            store.ping().await.unwrap();
        }
        gate.set(DiskSpaceState::Enough);
        append(&store, batch).await;
        assert_eq!(read_whole_stream(&store, stream).await.len(), 3);
    });
}

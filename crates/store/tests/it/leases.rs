//! Tests that a lease has one holder at a time, and that no write succeeds under a lease that another process
//! has taken over.
//!
//! Each test runs on both engines and uses only the store traits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bowline_store::tables::postgres::to_store_error;
use bowline_store::{ChangeKind, EventLogStore, Lease, StoreError, TxConnection};
use uuid::Uuid;

use crate::support::{TestDatabase, TestEngine, wait_until_true, within_deadline};
use bowline_conformance::events::at;

const NAME: &str = "anchors";
const LONG_TTL: Duration = Duration::from_secs(60);

async fn acquire(store: &Arc<dyn EventLogStore>, holder: u128, ttl: Duration) -> Option<Lease> {
    store.acquire_lease(NAME, Uuid::from_u128(holder), ttl, at(0)).await.unwrap()
}

fn name_holder_and_epoch(lease: &Lease) -> (&str, u128, u64) {
    (&lease.name, lease.holder.as_u128(), lease.epoch)
}

/// Returns whether a write under the lease succeeds.
async fn can_write(store: &Arc<dyn EventLogStore>, lease: &Lease) -> bool {
    match write(store, lease).await {
        Ok(()) => true,
        Err(StoreError::LeaseLost(name)) => {
            assert_eq!(name, lease.name);
            false
        }
        Err(other) => panic!("{other}"),
    }
}

async fn write(store: &Arc<dyn EventLogStore>, lease: &Lease) -> Result<(), StoreError> {
    let lease = lease.clone();
    store
        .engine()
        .transact(move |tx| {
            Box::pin(async move {
                tx.raise_epoch(ChangeKind::SCHEMAS);
                tx.hold_lease(&lease).await
            })
        })
        .await
}

/// Waits until the lease has expired by the PostgreSQL server's clock.
///
/// It returns immediately on SQLite, where the caller supplies the time and only one process uses the file,
/// so another process's lease never counts.
async fn wait_until_expired(database: &TestDatabase, lease: &Lease) {
    if database.engine() == TestEngine::Sqlite {
        return;
    }
    let mut connection = database.connect().await;
    within_deadline(async {
        let mut is_expired = false;
        while !is_expired {
            let query =
                sqlx::query_scalar("SELECT clock_timestamp() > $1").bind(lease.expires_at.to_chrono());
            is_expired = query.fetch_one(&mut connection).await.unwrap();
        }
    })
    .await;
}

pub(crate) async fn lease_epoch_increases_when_the_holder_changes(database: Arc<TestDatabase>) {
    let stores = database.open_two().await;
    assert_eq!(stores[0].lease(NAME).await.unwrap(), None);
    let first = acquire(&stores[0], 1, LONG_TTL).await.unwrap();
    assert_eq!(name_holder_and_epoch(&first), (NAME, 1, 1));
    assert_eq!(stores[1].lease(NAME).await.unwrap().as_ref(), Some(&first));
    let longer = acquire(&stores[0], 1, LONG_TTL * 2).await.unwrap();
    assert_eq!(name_holder_and_epoch(&longer), name_holder_and_epoch(&first));
    assert!(longer.expires_at > first.expires_at);
    assert!(can_write(&stores[0], &first).await);

    stores[0].release_lease(&first).await.unwrap();
    assert_eq!(stores[1].lease(NAME).await.unwrap(), None);
    assert!(!can_write(&stores[0], &first).await);
    let second = acquire(&stores[1], 2, LONG_TTL).await.unwrap();
    assert_eq!(name_holder_and_epoch(&second), (NAME, 2, 2));
    // Releasing a lease that another process holds by now changes nothing.
    stores[0].release_lease(&first).await.unwrap();
    assert_eq!(stores[0].lease(NAME).await.unwrap().as_ref(), Some(&second));
    assert!(!can_write(&stores[0], &first).await && can_write(&stores[1], &second).await);
    // Leases with different names are independent.
    let other = stores[0].acquire_lease("other", Uuid::from_u128(1), LONG_TTL, at(0)).await.unwrap().unwrap();
    assert_eq!(name_holder_and_epoch(&other), ("other", 1, 1));
}

pub(crate) async fn held_lease_excludes_other_holders(database: Arc<TestDatabase>) {
    let stores = database.open_two().await;
    let first = acquire(&stores[0], 1, LONG_TTL).await.unwrap();
    match (database.engine(), acquire(&stores[1], 2, LONG_TTL).await) {
        (TestEngine::Postgres, None) => assert!(can_write(&stores[0], &first).await),
        // Only one process can use an SQLite file, so the earlier holder must have exited.
        (TestEngine::Sqlite, Some(second)) => {
            assert_eq!(name_holder_and_epoch(&second), (NAME, 2, 2));
            assert_eq!(second.expires_at, bowline_types::Timestamp::from_micros(at(60).micros()));
            assert!(!can_write(&stores[0], &first).await);
        }
        (engine, taken) => panic!("{engine:?}: {taken:?}"),
    }
}

pub(crate) async fn expired_lease_remains_valid_until_taken_over(database: Arc<TestDatabase>) {
    let stores = database.open_two().await;
    let first = acquire(&stores[0], 1, Duration::from_millis(1)).await.unwrap();
    wait_until_expired(&database, &first).await;
    assert_eq!(stores[1].lease(NAME).await.unwrap().as_ref(), Some(&first));
    assert!(can_write(&stores[0], &first).await);
    let second = acquire(&stores[1], 2, LONG_TTL).await.unwrap();
    assert_eq!(name_holder_and_epoch(&second), (NAME, 2, 2));
    assert!(!can_write(&stores[0], &first).await && can_write(&stores[1], &second).await);
}

/// Records the lease's epoch in a fenced write, and returns whether it succeeded. Rows are numbered in the
/// order in which the writes hold the lease.
async fn try_record_epoch(store: &Arc<dyn EventLogStore>, lease: &Lease) -> bool {
    let lease = lease.clone();
    let engine = store.engine();
    let written = engine.transact(move |tx| {
        Box::pin(async move {
            tx.hold_lease(&lease).await?;
            let epoch = i64::try_from(lease.epoch).unwrap();
            match tx.connection() {
                TxConnection::Sqlite(connection) => {
                    connection.execute("INSERT INTO written (epoch) VALUES (?1)", [epoch])?;
                }
                TxConnection::Postgres(connection) => {
                    let insert = sqlx::query("INSERT INTO written (epoch) VALUES ($1)").bind(epoch);
                    insert.execute(connection).await.map_err(|error| to_store_error(&error))?;
                }
            }
            Ok(())
        })
    });
    match written.await {
        Ok(()) => true,
        Err(StoreError::LeaseLost(_)) => false,
        Err(other) => panic!("{other}"),
    }
}

/// Returns the recorded epochs in write order.
async fn recorded_epochs(database: &TestDatabase) -> Vec<u64> {
    let all = "SELECT epoch FROM written ORDER BY number";
    let epochs: Vec<i64> = match database.engine() {
        TestEngine::Sqlite => {
            let connection = rusqlite::Connection::open(database.sqlite_config().path).unwrap();
            let mut statement = connection.prepare(all).unwrap();
            statement.query_map((), |row| row.get(0)).unwrap().map(Result::unwrap).collect()
        }
        TestEngine::Postgres => {
            sqlx::query_scalar(all).fetch_all(&mut database.connect().await).await.unwrap()
        }
    };
    epochs.into_iter().map(i64::unsigned_abs).collect()
}

/// Two holders take the lease from each other as fast as possible. Each alternates between writing
/// immediately and writing after the other has taken over.
///
/// No epoch may have two holders, a rejected write must leave nothing behind, and no write of an older epoch
/// may follow one of a newer epoch.
pub(crate) async fn competing_lease_holders_are_fenced(database: Arc<TestDatabase>) {
    let stores = database.open_two().await;
    let number = match database.engine() {
        TestEngine::Sqlite => "INTEGER PRIMARY KEY AUTOINCREMENT",
        TestEngine::Postgres => "bigserial PRIMARY KEY",
    };
    database.execute(&format!("CREATE TABLE written (number {number}, epoch bigint NOT NULL)")).await;
    let has_ended = Arc::new(AtomicBool::new(false));
    let tasks = [0, 1].map(|user: usize| {
        let store = Arc::clone(&stores[user]);
        let has_ended = Arc::clone(&has_ended);
        tokio::spawn(async move {
            let mut epochs = Vec::new();
            for round in 0..40 {
                let lease = within_deadline(async {
                    loop {
                        if let Some(lease) = acquire(&store, user as u128 + 1, Duration::from_millis(3)).await
                        {
                            break lease;
                        }
                        tokio::task::yield_now().await;
                    }
                });
                let lease = lease.await;
                if round % 2 == 1 {
                    wait_until_true(async || {
                        let present = store.lease(NAME).await.unwrap();
                        has_ended.load(Ordering::SeqCst)
                            || present.is_none_or(|present| present.epoch > lease.epoch)
                    })
                    .await;
                }
                let written = try_record_epoch(&store, &lease).await;
                epochs.push((lease.epoch, written));
            }
            has_ended.store(true, Ordering::SeqCst);
            epochs
        })
    });
    let mut taken = Vec::new();
    for task in tasks {
        let epochs = task.await.unwrap();
        assert!(epochs.is_sorted_by_key(|(epoch, _)| *epoch), "{epochs:?}");
        taken.push(epochs);
    }
    let other = |epoch: &u64| taken[1].iter().any(|(of_other, _)| of_other == epoch);
    assert!(!taken[0].iter().any(|(epoch, _)| other(epoch)), "both held one epoch");
    let left = recorded_epochs(&database).await;
    assert!(left.is_sorted(), "an older epoch wrote after a newer one: {left:?}");
    let mut written: Vec<u64> =
        taken.iter().flatten().filter(|(_, written)| *written).map(|(epoch, _)| *epoch).collect();
    written.sort_unstable();
    assert_eq!(left, written);
    assert!(taken.iter().all(|epochs| epochs.iter().any(|(_, written)| *written)), "one never wrote");
    assert!(taken.iter().flatten().any(|(_, written)| !written), "none wrote under a lease that it had lost");
}

/// On PostgreSQL, a write locks its lease until it ends. On SQLite, all writes are serialized anyway.
pub(crate) async fn lease_takeover_waits_for_in_flight_write(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let first = acquire(&store, 1, Duration::from_millis(1)).await.unwrap();
    if database.engine() == TestEngine::Postgres {
        wait_until_expired(&database, &first).await;
        let mut writer = database.connect().await;
        let under = "BEGIN; SELECT FROM leases WHERE name = 'anchors' AND epoch = 1 FOR SHARE";
        sqlx::raw_sql(under).execute(&mut writer).await.unwrap();
        // Other writes of the holder do not wait for it.
        within_deadline(write(&store, &first)).await.unwrap();
        let taker = Arc::clone(&store);
        let taken = tokio::spawn(async move { acquire(&taker, 2, LONG_TTL).await });
        let waits = "SELECT count(*) > 0 FROM pg_stat_activity
                     WHERE datname = current_database() AND wait_event_type = 'Lock' AND query LIKE '%leases%'";
        wait_until_true(async || {
            sqlx::query_scalar(waits).fetch_one(&mut database.connect().await).await.unwrap()
        })
        .await;
        assert!(!taken.is_finished());
        sqlx::raw_sql("COMMIT").execute(&mut writer).await.unwrap();
        assert_eq!(name_holder_and_epoch(&within_deadline(taken).await.unwrap().unwrap()), (NAME, 2, 2));
    } else {
        assert_eq!(name_holder_and_epoch(&acquire(&store, 2, LONG_TTL).await.unwrap()), (NAME, 2, 2));
    }
    assert!(!can_write(&store, &first).await);
}

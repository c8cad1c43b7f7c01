//! Group commit on SQLite: transactions that are waiting at the same time share one commit, each within its
//! own savepoint.
//!
//! One caller at a time writes the waiting transactions, so the writer's queue holds only one group and other
//! writes wait for at most one group. Results are sent only after the commit, because each transaction sees
//! the writes of the earlier ones.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rusqlite::Connection;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{TxResultWithChangeEpochs, commit_on_sqlite};
use crate::metrics::count_error;
use crate::sqlite::SqliteStore;
use crate::sqlite::pool::{StatementError, TypeErasedOutput, catch_panic, to_write_error};
use crate::{ChangeEpochs, StoreError};

/// The time after which a group accepts no more transactions. It is about as long as a few commits.
const GROUP_TIME_MAX: Duration = Duration::from_millis(4);

/// A transaction's statements.
pub(super) type GroupedTxWork = Box<
    dyn FnOnce(&mut Connection) -> Result<TxResultWithChangeEpochs<TypeErasedOutput>, StatementError> + Send,
>;

type GroupedTxResultSender = oneshot::Sender<Result<TypeErasedOutput, StoreError>>;

/// The transactions that are waiting to join a group.
#[derive(Default)]
pub(crate) struct GroupCommit {
    /// One entry per caller.
    waiting: Mutex<VecDeque<(GroupedTxWork, GroupedTxResultSender)>>,
    leader_lock: tokio::sync::Mutex<()>,
}

impl std::fmt::Debug for GroupCommit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupCommit").finish_non_exhaustive()
    }
}

/// Runs `work` in the next group that has capacity, unless the caller has been cancelled by then.
pub(super) async fn commit(store: &SqliteStore, work: GroupedTxWork) -> Result<TypeErasedOutput, StoreError> {
    let (reply, mut result_receiver) = oneshot::channel();
    store.groups.lock_waiting().push_back((work, reply));
    let _guard = tokio::select! {
        biased;
        Ok(done) = &mut result_receiver => return done,
        guard = store.groups.leader_lock.lock() => guard,
    };
    loop {
        let groups = Arc::clone(&store.groups);
        let change_epochs = store.changes.clone();
        let written =
            store.with_writer(move |connection| groups.write_group(connection, &change_epochs)).await;
        if let Ok(done) = result_receiver.try_recv() {
            return done;
        }
        if let Err(error) = written {
            // Close the channel while still holding the lock, so that the next group skips this failed
            // transaction.
            result_receiver.close();
            return Err(error);
        }
    }
}

impl GroupCommit {
    /// Locks the queue, after dropping leading transactions whose callers are no longer waiting.
    fn lock_waiting(&self) -> MutexGuard<'_, VecDeque<(GroupedTxWork, GroupedTxResultSender)>> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        while waiting.front().is_some_and(|(_, reply)| reply.is_closed()) {
            waiting.pop_front();
        }
        waiting
    }

    /// Writes one group and sends each caller its result.
    fn write_group(
        &self,
        connection: &mut Connection,
        change_epochs: &ChangeEpochs,
    ) -> Result<(), StatementError> {
        let mut replies = Vec::new();
        match commit_on_sqlite(connection, change_epochs, |connection| {
            self.run_waiting_transactions(connection, &mut replies)
        }) {
            Ok(results) => {
                replies.into_iter().zip(results).for_each(|(reply, result)| drop(reply.send(result)));
                Ok(())
            }
            Err(failure) => {
                let error = to_write_error(failure);
                replies.into_iter().for_each(|reply| drop(reply.send(Err(error.clone()))));
                Err(error.into())
            }
        }
    }

    /// Runs waiting transactions, and returns their results in the order of `replies`.
    fn run_waiting_transactions(
        &self,
        connection: &mut Connection,
        replies: &mut Vec<GroupedTxResultSender>,
    ) -> Result<TxResultWithChangeEpochs<Vec<Result<TypeErasedOutput, StoreError>>>, StatementError> {
        let began = Instant::now();
        let mut results = Vec::new();
        let mut raised = Vec::new();
        while replies.is_empty() || began.elapsed() < GROUP_TIME_MAX {
            let Some((work, reply)) = self.lock_waiting().pop_front() else { break };
            replies.push(reply);
            connection.prepare_cached("SAVEPOINT member")?.execute(())?;
            match catch_panic(|| work(connection)).map_err(to_write_error) {
                Ok((answer, epochs)) => {
                    results.push(Ok(answer));
                    raised.extend(epochs);
                }
                // A disk error fails the whole group, and so does a failure after which SQLite has rolled
                // back automatically.
                Err(error @ (StoreError::Full(_) | StoreError::OutcomeUnknown(_))) => {
                    return Err(error.into());
                }
                Err(error) if connection.is_autocommit() => {
                    return Err(StoreError::Unavailable(format!("a group was rolled back: {error}")).into());
                }
                Err(error) => {
                    connection.execute_batch("ROLLBACK TO member")?;
                    results.push(Err(count_error(error)));
                }
            }
            connection.prepare_cached("RELEASE member")?.execute(())?;
        }
        Ok((results, raised))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::future::{BoxFuture, join_all};

    use super::*;
    use crate::sqlite::execution::{DiskLatency, SqliteExecutionMode};
    use crate::{ChangeKind, Engine, SqliteConfig, TxConnection};

    /// Makes each call to the writer take one second on the paused clock.
    #[derive(Debug)]
    struct SlowDisk;

    impl DiskLatency for SlowDisk {
        fn elapse(&self) -> BoxFuture<'static, ()> {
            Box::pin(tokio::time::sleep(Duration::from_secs(1)))
        }
    }

    async fn open(folder: &tempfile::TempDir) -> SqliteStore {
        let execution = SqliteExecutionMode::Tasks(Arc::new(SlowDisk));
        let config = SqliteConfig { execution, ..SqliteConfig::new(folder.path().join("test.db")) };
        let store = SqliteStore::open(config).await.unwrap().0;
        let sql = "CREATE TABLE numbers (number INTEGER PRIMARY KEY, other REFERENCES numbers DEFERRABLE INITIALLY DEFERRED)";
        store.with_writer(|connection| Ok(connection.execute_batch(sql)?)).await.unwrap();
        store
    }

    /// Inserts a number, and then runs `sql`.
    fn insert(store: &SqliteStore, number: u32, sql: &'static str) -> BoxFuture<'static, Option<u32>> {
        let engine = Engine::Sqlite(store.clone());
        Box::pin(async move {
            let done = engine.transact_grouped(move |tx| {
                Box::pin(async move {
                    tx.raise_epoch(ChangeKind::API_KEYS);
                    let TxConnection::Sqlite(connection) = tx.connection() else { panic!("another engine") };
                    connection.execute("INSERT INTO numbers (number) VALUES (?1)", [number])?;
                    assert_ne!(sql, "panic");
                    connection.execute_batch(sql)?;
                    Ok(number)
                })
            });
            done.await.ok()
        })
    }

    /// The stored numbers, and the epoch that the process knows.
    async fn state(store: &SqliteStore) -> (Vec<u32>, u64) {
        let read = store.with_reader(|connection| {
            let mut statement = connection.prepare("SELECT number FROM numbers ORDER BY number")?;
            Ok(statement.query_map((), |row| row.get(0))?.collect::<Result<_, _>>()?)
        });
        (read.await.unwrap(), store.changes.epoch(ChangeKind::API_KEYS))
    }

    #[tokio::test(start_paused = true)]
    async fn grouped_transactions_share_commit_but_fail_independently() {
        let folder = tempfile::tempdir().unwrap();
        let store = open(&folder).await;
        let began = Instant::now();
        let all = (1..).zip(["", "no SQL", "", "panic", ""]).map(|(number, sql)| insert(&store, number, sql));
        assert_eq!(join_all(all).await, [Some(1), None, Some(3), None, Some(5)]);
        assert_eq!(began.elapsed().as_secs(), 1);
        assert_eq!(state(&store).await, (vec![1, 3, 5], 3));
    }

    #[tokio::test(start_paused = true)]
    async fn rolled_back_group_acknowledges_no_transaction() {
        let folder = tempfile::tempdir().unwrap();
        let store = open(&folder).await;
        // The first statement rolls back the group's transaction, and the second makes its commit fail.
        for sql in ["INSERT OR ROLLBACK INTO numbers VALUES (1, 1)", "INSERT INTO numbers VALUES (7, 8)"] {
            assert_eq!(join_all([insert(&store, 1, ""), insert(&store, 2, sql)]).await, [None, None]);
            assert_eq!(state(&store).await, (vec![], 0));
        }
        assert_eq!(insert(&store, 1, "").await, Some(1));
        crate::EventLogStore::close(&store).await;
        assert_eq!(join_all([insert(&store, 2, ""), insert(&store, 3, "")]).await, [None, None]);
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_callers_write_nothing_and_block_nobody() {
        let folder = tempfile::tempdir().unwrap();
        let store = open(&folder).await;
        let mut all = [1, 2, 3, 4].map(|number| insert(&store, number, ""));
        assert!(all.iter_mut().all(|one| one.now_or_never().is_none()));
        let [first, second, third, fourth] = all;
        drop((first, third));
        assert_eq!(join_all([second, fourth]).await, [Some(2), Some(4)]);
        assert_eq!(state(&store).await, (vec![2, 4], 2));
    }
}

//! The engines as subsystems use them: each keeps its own tables in the line's database, and one transaction may hold
//! writes of several owners.
//!
//! A subsystem writes its statements with [`crate::sql`], and composes them over [`Tx`]: "insert these jobs, move that
//! cursor, remember this state" is one sequence of calls on either engine. [`Engine::transact`] commits all of it or
//! nothing. This module refuses to know a table, and to build SQL.

mod grouped;

use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use bowline_runtime::background;
use bowline_types::EngineKind;
use futures_util::future::BoxFuture;
use rusqlite::Connection;
use sqlx::PgConnection;

pub(crate) use self::grouped::GroupCommit;
use crate::cursors::CursorStep;
use crate::metrics::count_error;
use crate::postgres::PostgresStore;
use crate::postgres::cancelled_waits::replicated;
use crate::postgres::error::{refuse, refuse_commit};
use crate::sql::sql;
use crate::sqlite::SqliteStore;
use crate::sqlite::pool::{Answer, Failure, typed};
use crate::{ChangeKind, Changes, Lease, StoreError, Tail, changes, cursors, leases};

/// The database under the line; cheap to clone.
#[derive(Debug, Clone)]
pub enum Engine {
    /// One file, one process.
    Sqlite(SqliteStore),
    /// A server, several processes.
    Postgres(PostgresStore),
}

/// The future of a transaction's work, over its [`Tx`].
pub type TxWork<'t, T> = Pin<Box<dyn Future<Output = Result<T, Failure>> + Send + 't>>;

/// A transaction under way, on either engine.
#[derive(Debug)]
pub struct Tx<'c> {
    connection: TxConnection<'c>,
    raised: Vec<ChangeKind>,
}

/// The connection of a transaction: which engine's SQL it takes.
#[derive(Debug)]
pub enum TxConnection<'c> {
    /// The writer's connection. Statements answer at once; a future over it never waits.
    Sqlite(&'c mut Connection),
    /// A connection of the pool.
    Postgres(&'c mut PgConnection),
}

impl Tx<'_> {
    /// The connection, to run the engine's own statements on.
    pub fn connection(&mut self) -> TxConnection<'_> {
        match &mut self.connection {
            TxConnection::Sqlite(connection) => TxConnection::Sqlite(connection),
            TxConnection::Postgres(connection) => TxConnection::Postgres(connection),
        }
    }

    /// Refuses what was begun under a lease that another process holds by now, and keeps the lease from being taken
    /// until the transaction ends.
    ///
    /// # Errors
    /// [`StoreError::LeaseLost`].
    pub async fn hold(&mut self, lease: &Lease) -> Result<(), Failure> {
        match &mut self.connection {
            TxConnection::Sqlite(connection) => leases::sqlite::check(connection, lease),
            TxConnection::Postgres(connection) => Ok(leases::postgres::share(connection, lease).await?),
        }
    }

    /// Moves a follower's cursor from `from` to `to`, which is behind it.
    ///
    /// # Errors
    /// [`StoreError::CursorMoved`] if the cursor is not at `from`: another process was faster.
    pub async fn move_cursor(&mut self, step: &CursorStep) -> Result<(), Failure> {
        match &mut self.connection {
            TxConnection::Sqlite(connection) => cursors::sqlite::step(connection, step),
            TxConnection::Postgres(connection) => Ok(cursors::postgres::step(connection, step).await?),
        }
    }

    /// Moves several cursors, each named once, without waiting for a lock; says of each whether it moved. One that did not is
    /// elsewhere, locked or new: [`Self::move_cursor`] decides about it.
    ///
    /// # Errors
    /// The store's.
    pub async fn try_move_cursors(&mut self, steps: &[CursorStep]) -> Result<Vec<bool>, Failure> {
        match &mut self.connection {
            TxConnection::Sqlite(connection) => {
                let step = |step: &CursorStep| match cursors::sqlite::step(connection, step) {
                    Err(Failure::Store(StoreError::CursorMoved { .. })) => Ok(false),
                    stepped => stepped.map(|()| true),
                };
                steps.iter().map(step).collect()
            }
            TxConnection::Postgres(connection) => {
                Ok(cursors::postgres::step_unlocked(connection, steps).await.map_err(|e| refuse(&e))?)
            }
        }
    }

    /// Forgets all cursors of a follower, which then reads the line from its beginning.
    ///
    /// # Errors
    /// The store's.
    pub async fn forget_cursors(&mut self, follower: &str) -> Result<(), Failure> {
        sql("DELETE FROM follower_cursors WHERE follower = $1").bind(follower).execute(self).await.map(drop)
    }

    /// Raises the epoch of that kind when the transaction commits. The epoch's row is locked from then until the end
    /// of the commit, so it is the transaction's last statement.
    pub fn raise(&mut self, kind: ChangeKind) {
        if !self.raised.contains(&kind) {
            self.raised.push(kind);
        }
    }
}

impl Engine {
    /// Which engine it is.
    pub const fn kind(&self) -> EngineKind {
        match self {
            Self::Sqlite(_) => EngineKind::Sqlite,
            Self::Postgres(_) => EngineKind::Postgres,
        }
    }

    /// The engine's name, `sqlite` or `postgres`.
    pub const fn name(&self) -> &'static str {
        self.kind().as_str()
    }

    /// Seconds since the oldest statement began that a server is working on or that waits for a lock, whichever process sent
    /// it. 0 on SQLite, where a process knows its own alone.
    ///
    /// # Errors
    /// The database does not answer.
    pub async fn oldest_statement_secs(&self) -> Result<f64, StoreError> {
        let Self::Postgres(store) = self else { return Ok(0.0) };
        let sql = "SELECT coalesce(max(extract(epoch FROM clock_timestamp() - query_start)), 0)::float8
             FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()
             AND backend_type = 'client backend' AND state = 'active'";
        let asked = sqlx::query_scalar(sql).fetch_one(store.pool()?).await;
        store.counted(asked.map_err(|error| refuse(&error)))
    }

    /// The followers' wake-up when a stream grows, also by other processes.
    pub const fn tail(&self) -> &Tail {
        match self {
            Self::Sqlite(store) => &store.tail,
            Self::Postgres(store) => &store.tail,
        }
    }

    /// The epochs of cached records.
    pub const fn changes(&self) -> &Changes {
        match self {
            Self::Sqlite(store) => &store.changes,
            Self::Postgres(store) => &store.changes,
        }
    }

    /// Refuses what grows with the line while the disk has no room for it.
    ///
    /// # Errors
    /// [`StoreError::Full`]; never where the disk is a server's.
    pub fn check_room(&self) -> Result<(), StoreError> {
        match self {
            Self::Sqlite(store) => store.gate.pass().map_err(count_error),
            Self::Postgres(_) => Ok(()),
        }
    }

    /// Runs `work` in one transaction that writes, and commits it if `work` succeeds.
    ///
    /// `work` MUST await nothing but statements of its transaction: on SQLite it runs on the writer's thread, where a
    /// future that has to wait is refused and rolled back.
    ///
    /// # Errors
    /// Those of `work`, after which nothing is changed; [`StoreError::OutcomeUnknown`] if the commit broke off.
    pub async fn transact<T, F>(&self, work: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: for<'t> FnOnce(&'t mut Tx<'_>) -> TxWork<'t, T> + Send + 'static,
    {
        typed(self.transact_erased(erase(work)).await?)
    }

    /// As [`Self::transact`], for transactions of which hundreds may wait at a time. On SQLite they share commits, and other
    /// writes go between their groups; PostgreSQL groups commits by itself. A bulky tenant's work keeps its own turns.
    ///
    /// # Errors
    /// The same. A failure of the disk or of the commit is that of the whole group.
    pub async fn transact_grouped<T, F>(&self, work: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: for<'t> FnOnce(&'t mut Tx<'_>) -> TxWork<'t, T> + Send + 'static,
    {
        typed(self.transact_grouped_erased(erase(work)).await?)
    }

    #[inline(never)]
    fn transact_erased(&self, work: ErasedWork) -> BoxFuture<'_, Result<Answer, StoreError>> {
        match self {
            Self::Sqlite(store) => {
                let heard = store.changes.clone();
                let write = move |connection: &mut Connection| write_on_sqlite(connection, work);
                Box::pin(store.with_writer(move |connection| commit_on_sqlite(connection, &heard, write)))
            }
            Self::Postgres(store) => Box::pin(async { store.counted(on_postgres(store, work).await) }),
        }
    }

    #[inline(never)]
    fn transact_grouped_erased(&self, work: ErasedWork) -> BoxFuture<'_, Result<Answer, StoreError>> {
        match self {
            Self::Sqlite(store) if !background::is_current() => Box::pin(grouped::commit(
                store,
                Box::new(move |connection| write_on_sqlite(connection, work)),
            )),
            Self::Sqlite(_) | Self::Postgres(_) => self.transact_erased(work),
        }
    }
}

/// A transaction's work without its types, so that all callers share one compiled copy of the transaction code.
type ErasedWork = Box<dyn for<'t> FnOnce(&'t mut Tx<'_>) -> TxWork<'t, Answer> + Send>;

fn erase<T, F>(work: F) -> ErasedWork
where
    T: Send + 'static,
    F: for<'t> FnOnce(&'t mut Tx<'_>) -> TxWork<'t, T> + Send + 'static,
{
    Box::new(move |tx| erase_result(work(tx)))
}

fn erase_result<T: Send + 'static>(work: TxWork<'_, T>) -> TxWork<'_, Answer> {
    Box::pin(async move { Ok(Box::new(work.await?) as Answer) })
}

fn commit_on_sqlite<T>(
    connection: &mut Connection,
    heard: &Changes,
    write: impl FnOnce(&mut Connection) -> Result<Written<T>, Failure>,
) -> Result<T, Failure> {
    connection.execute_batch("BEGIN IMMEDIATE")?;
    let written = write(connection).and_then(|written| {
        connection.execute_batch("COMMIT")?;
        Ok(written)
    });
    match written {
        Ok((done, raised)) => {
            for (kind, epoch) in raised {
                heard.observe(kind, epoch);
            }
            Ok(done)
        }
        Err(failure) => {
            // After some failures SQLite has rolled back by itself, and has nothing left to roll back.
            if !connection.is_autocommit()
                && let Err(error) = connection.execute_batch("ROLLBACK")
            {
                tracing::warn!(component = "store", %error, "Transaction not rolled back");
            }
            Err(failure)
        }
    }
}

type Written<T> = (T, Vec<(ChangeKind, u64)>);

fn write_on_sqlite<T, F>(connection: &mut Connection, work: F) -> Result<Written<T>, Failure>
where
    F: for<'t> FnOnce(&'t mut Tx<'_>) -> TxWork<'t, T>,
{
    let mut tx = Tx { connection: TxConnection::Sqlite(connection), raised: Vec::new() };
    let polled = pin!(work(&mut tx)).poll(&mut Context::from_waker(Waker::noop()));
    let Poll::Ready(done) = polled else {
        let text = "a transaction awaited something other than its own statements";
        return Err(StoreError::Internal(text.to_owned()).into());
    };
    let (done, kinds) = (done?, tx.raised);
    let mut raised = Vec::with_capacity(kinds.len());
    for kind in kinds {
        raised.push((kind, changes::sqlite::bump(connection, kind)?));
    }
    Ok((done, raised))
}

async fn on_postgres<T, F>(store: &PostgresStore, work: F) -> Result<T, StoreError>
where
    F: for<'t> FnOnce(&'t mut Tx<'_>) -> TxWork<'t, T>,
{
    let mut transaction = store.pool()?.begin().await.map_err(|e| refuse(&e))?;
    let mut tx = Tx { connection: TxConnection::Postgres(&mut transaction), raised: Vec::new() };
    let done = work(&mut tx).await?;
    let kinds = tx.raised;
    let mut raised = Vec::with_capacity(kinds.len());
    for kind in kinds {
        let epoch = changes::postgres::bump(&mut transaction, kind).await.map_err(|e| refuse(&e))?;
        raised.push((kind, epoch));
    }
    replicated(transaction.commit()).await.map_err(|e| refuse_commit(&e))?;
    for (kind, epoch) in raised {
        store.changes.observe(kind, epoch);
    }
    Ok(done)
}

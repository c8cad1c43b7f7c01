//! The writer thread and the pool of read connections.
//!
//! A call's future may be dropped at any time. A write that was already submitted still runs to completion,
//! and a read is interrupted so that its connection can serve the next caller. A panic fails only the work
//! that caused it: its transaction is rolled back, and the thread continues with the next job.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockWriteGuard};
use std::time::{Duration, Instant};

use bowline_runtime::{BackgroundRuntime, background};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use metrics::gauge;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags, ffi};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::execution::{DiskLatency, SqliteExecutionMode};
use super::wal::{WriteConnection, keep_wal_on_close};
use crate::metrics::{DB_POOL_CONNECTIONS, DB_POOL_IDLE, DB_POOL_MAX, count_damage, count_error};
use crate::{DiskSpaceState, StoreError, WriteGate};

/// The capacity of the writer's queue. Further callers wait for a free slot.
const WRITES_QUEUED_MAX: usize = 64;

/// How long a background write waits for its permit before it joins the queue anyway, so that a long backlog
/// cannot delay a lease for long.
const PERMIT_WAIT_MAX: Duration = Duration::from_secs(1);

/// The maximum number of read connections. Each costs a few file handles and a few megabytes.
const READERS_MAX: u32 = 256;

/// The period after opening the store during which reads are serialized. Each of a node's tasks begins with a
/// short read, and opening another connection takes longer than all of those reads.
const STARTUP_PERIOD: Duration = Duration::from_millis(100);

/// How long a read waits for its permit during the startup period.
const STARTUP_PERMIT_WAIT_MAX: Duration = Duration::from_millis(5);

/// The number of prepared statements that a connection caches.
const STATEMENTS_MAX: usize = 64;

/// The number of SQLite virtual machine instructions between checks for a cancelled read, which take about
/// 0.1 ms to run.
const INSTRUCTIONS_PER_CANCEL_CHECK: i32 = 10_000;

/// Why a statement failed: an SQLite error or a store error.
#[derive(Debug)]
pub enum StatementError {
    /// SQLite's error.
    Sqlite(rusqlite::Error),
    /// The store's error.
    Store(StoreError),
}

impl From<rusqlite::Error> for StatementError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sqlite(error)
    }
}

impl From<StoreError> for StatementError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<StatementError> for StoreError {
    fn from(failure: StatementError) -> Self {
        match failure {
            StatementError::Sqlite(error) => to_store_error(&error),
            StatementError::Store(error) => error,
        }
    }
}

/// Maps an SQLite error to a store error.
pub(crate) fn to_store_error(error: &rusqlite::Error) -> StoreError {
    if let rusqlite::Error::FromSqlConversionFailure(..)
    | rusqlite::Error::IntegralValueOutOfRange(..)
    | rusqlite::Error::InvalidColumnType(..)
    | rusqlite::Error::Utf8Error(..) = error
    {
        return StoreError::damaged(error);
    }
    // A full disk also prevents the write-ahead log's index from growing, which SQLite reports as an I/O
    // error.
    let code = error.sqlite_error().map(|failed| failed.extended_code);
    if code == Some(ffi::SQLITE_IOERR_SHMSIZE) {
        return StoreError::Full(error.to_string());
    }
    match error.sqlite_error_code() {
        Some(ErrorCode::DiskFull) => StoreError::Full(error.to_string()),
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => {
            count_damage();
            StoreError::Unfit(format!("its file is damaged or is not a database: {error}"))
        }
        Some(ErrorCode::ReadOnly) => StoreError::Unfit(format!("its file is not writable: {error}")),
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked | ErrorCode::CannotOpen) => {
            StoreError::Unavailable(error.to_string())
        }
        _ => StoreError::Internal(error.to_string()),
    }
}

/// The store's error for a failed write.
/// After an I/O error the outcome is unknown: the commit may have reached the disk.
pub(crate) fn to_write_error(failure: StatementError) -> StoreError {
    match failure {
        StatementError::Sqlite(error) if error.sqlite_error_code() == Some(ErrorCode::SystemIoFailure) => {
            match to_store_error(&error) {
                StoreError::Internal(text) => StoreError::OutcomeUnknown(text),
                other => other,
            }
        }
        other => other.into(),
    }
}

/// A caller's work with its result type erased, so that hundreds of callers share one compiled copy of the
/// submission code.
type TypeErasedSqliteCall =
    Box<dyn FnOnce(&mut Connection) -> Result<TypeErasedOutput, StatementError> + Send>;
pub(crate) type TypeErasedOutput = Box<dyn Any + Send>;

fn erase_call<T: Send + 'static>(
    work: impl FnOnce(&mut Connection) -> Result<T, StatementError> + Send + 'static,
) -> TypeErasedSqliteCall {
    Box::new(move |connection| Ok(Box::new(work(connection)?)))
}

pub(crate) fn downcast_output<T: 'static>(output: TypeErasedOutput) -> Result<T, StoreError> {
    let output = output.downcast().map_err(|_| StoreError::Internal("unexpected result type".to_owned()))?;
    Ok(*output)
}

type WriterJob = Box<dyn FnOnce(&mut WriteConnection) + Send>;

/// The only connection that writes, on a thread of its own.
#[derive(Debug, Clone)]
pub(crate) struct SqliteWriter {
    queue: mpsc::Sender<WriterMessage>,
    gate: WriteGate,
    pub(super) background: BackgroundRuntime,
    /// Allows only one background write in the queue at a time, so that other writes usually wait for at most
    /// one of them.
    background_permits: Arc<Semaphore>,
}

enum WriterMessage {
    Work(WriterJob),
    Stop(oneshot::Sender<()>),
}

impl SqliteWriter {
    pub(super) fn start(
        connection: WriteConnection,
        gate: WriteGate,
        execution: SqliteExecutionMode,
    ) -> Result<Self, StoreError> {
        gauge!(DB_POOL_MAX).increment(1.0);
        gauge!(DB_POOL_CONNECTIONS).increment(1.0);
        let (queue, inbox) = mpsc::channel(WRITES_QUEUED_MAX);
        let writing = SqliteWriterLoop { connection, inbox };
        match execution {
            SqliteExecutionMode::Threads => {
                std::thread::Builder::new()
                    .name("sqlite-writer".to_owned())
                    .spawn(move || writing.serve_on_thread())
                    .map_err(|e| StoreError::Internal(format!("the writer's thread did not start: {e}")))?;
            }
            SqliteExecutionMode::Tasks(latency) => {
                drop(bowline_runtime::spawn(writing.serve_in_task(latency)))
            }
        }
        Ok(Self {
            queue,
            gate,
            background: BackgroundRuntime::default(),
            background_permits: Arc::new(Semaphore::new(1)),
        })
    }

    /// Runs `work` after all previously submitted work.
    pub(crate) async fn run<T, F>(&self, work: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Connection) -> Result<T, StatementError> + Send + 'static,
    {
        downcast_output(self.run_erased(erase_call(work)).await?)
    }

    /// The future is boxed so that each calling crate does not compile it again.
    #[inline(never)]
    fn run_erased(&self, work: TypeErasedSqliteCall) -> BoxFuture<'_, Result<TypeErasedOutput, StoreError>> {
        self.submit(work).boxed()
    }

    async fn submit(&self, work: TypeErasedSqliteCall) -> Result<TypeErasedOutput, StoreError> {
        let is_background = background::is_current();
        let permit = match is_background {
            true => timeout(PERMIT_WAIT_MAX, self.acquire_background_permit()).await.ok(),
            false => None,
        };
        let (reply, answer) = oneshot::channel();
        let gate = self.gate.clone();
        let throttle = is_background.then(|| self.background.clone());
        let work: WriterJob = Box::new(move |connection| {
            let began = Instant::now();
            let result = connection
                .writable()
                .and_then(|open| run_with_panic_rollback(open, work).map_err(to_write_error));
            if let Some(background) = throttle {
                background.record_bulk_write(began.elapsed());
            }
            if let Err(StoreError::Full(problem)) = &result
                && gate.set(DiskSpaceState::Full)
            {
                tracing::error!(component = "store", %problem, "Disk full; events are rejected until space is freed");
            }
            if let Err(error @ StoreError::OutcomeUnknown(_)) = &result {
                connection.report_failed_write(error);
            }
            drop(reply.send(result));
            drop(permit);
        });
        let gone = || count_error(StoreError::Unavailable("it is closed".to_owned()));
        self.queue.send(WriterMessage::Work(work)).await.map_err(|_| gone())?;
        answer.await.map_err(|_| gone())?.map_err(count_error)
    }

    /// Acquires the permit for background writes, then waits out the delay that throttles background work.
    async fn acquire_background_permit(&self) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.background_permits).acquire_owned().await.ok();
        self.background.wait_for_bulk_write_delay().await;
        permit
    }

    /// Succeeds if writes are accepted. After a disk error, this also retries the recovery.
    pub(crate) async fn ping(&self) -> Result<(), StoreError> {
        self.run(|connection| Ok(connection.execute_batch("BEGIN IMMEDIATE; ROLLBACK")?)).await
    }

    /// Finishes all submitted work, then closes the file.
    pub(crate) async fn stop(&self) {
        let (done, stopped) = oneshot::channel();
        if self.queue.send(WriterMessage::Stop(done)).await.is_ok() {
            drop(stopped.await);
        }
    }
}

/// Runs `work` and catches a panic, so that it affects neither the thread nor other callers' work.
fn run_with_panic_rollback(
    connection: &mut Connection,
    work: TypeErasedSqliteCall,
) -> Result<TypeErasedOutput, StatementError> {
    let panic = match catch_unwind(AssertUnwindSafe(|| work(connection))) {
        Ok(done) => return done,
        Err(panic) => panic,
    };
    // The transaction is the only thing that a panic can leave half done.
    if !connection.is_autocommit() {
        connection.execute_batch("ROLLBACK")?;
    }
    Err(panic_to_error(&*panic))
}

/// Like [`run_with_panic_rollback`], for work whose caller performs the rollback.
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> Result<T, StatementError>) -> Result<T, StatementError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| Err(panic_to_error(&*panic)))
}

fn panic_to_error(panic: &(dyn Any + Send)) -> StatementError {
    let cause = panic.downcast_ref::<String>().map(String::as_str);
    let cause = cause.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
    StoreError::Internal(format!("a write panicked and was rolled back: {cause}")).into()
}

/// The write connection and its queue of requests.
struct SqliteWriterLoop {
    connection: WriteConnection,
    inbox: mpsc::Receiver<WriterMessage>,
}

impl SqliteWriterLoop {
    fn serve_on_thread(mut self) {
        while let Some(message) = self.inbox.blocking_recv() {
            match message {
                WriterMessage::Work(work) => work(&mut self.connection),
                WriterMessage::Stop(done) => return self.close(done),
            }
            self.connection.maintain();
        }
        self.connection.close();
    }

    async fn serve_in_task(mut self, latency: Arc<dyn DiskLatency>) {
        while let Some(message) = self.inbox.recv().await {
            latency.elapse().await;
            match message {
                WriterMessage::Work(work) => work(&mut self.connection),
                WriterMessage::Stop(done) => return self.close(done),
            }
            #[cfg(debug_assertions)]
            if crate::defects::is_planted(crate::defects::Defect::AcknowledgeBeforeCommit)
                && let Ok(connection) = self.connection.writable()
                && !connection.is_autocommit()
            {
                latency.elapse().await;
                drop(connection.execute_batch("COMMIT"));
            }
            self.connection.maintain();
        }
        self.connection.close();
    }

    fn close(self, done: oneshot::Sender<()>) {
        self.connection.close();
        done.send(()).ok();
    }
}

/// The pool of read connections, which are opened on demand.
#[derive(Debug, Clone)]
pub(crate) struct SqliteReaderPool {
    path: PathBuf,
    execution: SqliteExecutionMode,
    count: u32,
    permits: Arc<Semaphore>,
    /// Limits background work to half of the connections, so that other reads do not wait behind its slow
    /// threads.
    background_share: Arc<Semaphore>,
    idle: Arc<Mutex<Vec<Connection>>>,
    /// Every read holds this lock in shared mode, and a recovery holds it exclusively.
    access: Arc<RwLock<()>>,
    opened_at: Instant,
    startup_permits: Arc<Semaphore>,
}

impl SqliteReaderPool {
    pub(crate) fn new(path: PathBuf, count: usize, execution: SqliteExecutionMode) -> Self {
        let count = u32::try_from(count).unwrap_or(u32::MAX).clamp(1, READERS_MAX);
        gauge!(DB_POOL_MAX).increment(f64::from(count));
        Self {
            path,
            execution,
            count,
            permits: Arc::new(Semaphore::new(count as usize)),
            background_share: Arc::new(Semaphore::new(count.div_ceil(2) as usize)),
            idle: Arc::default(),
            access: Arc::default(),
            opened_at: Instant::now(),
            startup_permits: Arc::new(Semaphore::new(1)),
        }
    }

    /// Waits for the reads in flight and closes every connection. New reads wait until the guard is dropped.
    pub(super) fn suspend(&self) -> RwLockWriteGuard<'_, ()> {
        let exclusive = self.access.write().unwrap_or_else(PoisonError::into_inner);
        let closed = self.idle.lock().unwrap_or_else(PoisonError::into_inner).drain(..).count();
        gauge!(DB_POOL_IDLE).decrement(closed as f64);
        gauge!(DB_POOL_CONNECTIONS).decrement(closed as f64);
        exclusive
    }

    /// Runs `work` with exclusive use of one connection.
    pub(crate) async fn run<T, F>(&self, work: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Connection) -> Result<T, StatementError> + Send + 'static,
    {
        downcast_output(self.run_erased(erase_call(work)).await?)
    }

    /// The future is boxed so that each calling crate does not compile it again.
    #[inline(never)]
    fn run_erased(&self, work: TypeErasedSqliteCall) -> BoxFuture<'_, Result<TypeErasedOutput, StoreError>> {
        self.submit(work).boxed()
    }

    async fn submit(&self, work: TypeErasedSqliteCall) -> Result<TypeErasedOutput, StoreError> {
        let closed = |_| count_error(StoreError::Unavailable("it is closed".to_owned()));
        let share = match background::is_current() {
            true => Some(Arc::clone(&self.background_share).acquire_owned().await.map_err(closed)?),
            false => None,
        };
        let startup_permit = match self.opened_at.elapsed() < STARTUP_PERIOD {
            true => {
                timeout(STARTUP_PERMIT_WAIT_MAX, Arc::clone(&self.startup_permits).acquire_owned()).await.ok()
            }
            false => None,
        };
        let permit = Arc::clone(&self.permits).acquire_owned().await.map_err(closed)?;
        let path = self.path.clone();
        let idle = Arc::clone(&self.idle);
        let access = Arc::clone(&self.access);
        let caller = ReadCancellationGuard::default();
        let is_cancelled = Arc::clone(&caller.is_cancelled);
        let read = move || {
            let _shared = access.read().unwrap_or_else(PoisonError::into_inner);
            if is_cancelled.load(Ordering::Relaxed) {
                return Err(StoreError::Unavailable("the caller cancelled the request".to_owned()));
            }
            let taken = idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
            let mut connection = match taken {
                Some(connection) => {
                    gauge!(DB_POOL_IDLE).decrement(1.0);
                    connection
                }
                None => open_reader(&path)?,
            };
            let check_cancelled = Some(move || is_cancelled.load(Ordering::Relaxed));
            connection
                .progress_handler(INSTRUCTIONS_PER_CANCEL_CHECK, check_cancelled)
                .map_err(|e| to_store_error(&e))?;
            let result = work(&mut connection);
            connection.progress_handler(0, None::<fn() -> bool>).map_err(|e| to_store_error(&e))?;
            idle.lock().unwrap_or_else(PoisonError::into_inner).push(connection);
            gauge!(DB_POOL_IDLE).increment(1.0);
            drop((permit, startup_permit, share));
            result.map_err(StoreError::from)
        };
        let joined = self.execution.run(read).await;
        drop(caller);
        joined.map_err(|e| StoreError::Internal(e.to_string())).and_then(|result| result).map_err(count_error)
    }

    /// Waits for the reads in flight, then closes every connection.
    pub(crate) async fn close(&self) {
        let all = self.permits.acquire_many(self.count).await;
        self.permits.close();
        drop(all);
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

/// Signals, when it is dropped, that the caller of a read is no longer waiting.
#[derive(Debug, Default)]
struct ReadCancellationGuard {
    is_cancelled: Arc<AtomicBool>,
}

impl Drop for ReadCancellationGuard {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }
}

/// Makes a connection compile each statement only once. By default SQLite plans with the bound values, and so
/// recompiles a statement for each value of a `LIMIT ?`. With this setting, a statement that needs a partial
/// index must spell out the index's condition.
pub(super) fn disable_statement_replanning(connection: &Connection) -> Result<(), StoreError> {
    connection.set_prepared_statement_cache_capacity(STATEMENTS_MAX);
    connection
        .set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)
        .map(drop)
        .map_err(|e| to_store_error(&e))
}

fn open_reader(path: &std::path::Path) -> Result<Connection, StoreError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags).map_err(|e| to_store_error(&e))?;
    keep_wal_on_close(&connection, true)?;
    connection
        .execute_batch("PRAGMA query_only = ON; PRAGMA busy_timeout = 10000; PRAGMA cache_size = -4096;")
        .map_err(|e| to_store_error(&e))?;
    disable_statement_replanning(&connection)?;
    gauge!(DB_POOL_CONNECTIONS).increment(1.0);
    Ok(connection)
}

//! Hands jobs to workers through Redis: the sorted set `action_jobs_ranked` holds the due jobs, in the order of claims. The list
//! `action_jobs` is for operators: its length is the number of all jobs that wait, and any process keeps it so.
//!
//! Redis only carries ids. A worker has a job when the store says so, so an entry that is there twice, or whose job was
//! cancelled, does no harm; [`relay_once`] hands over again the jobs that Redis loses. An unavailable Redis costs a
//! refusal, never a wait.

mod connection;
mod direct;
mod entry;
mod relay;
mod scripts;
mod waiter;

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bowline_runtime::{BreakerPolicy, CircuitBreaker, SystemClock};
use bowline_types::Secret;
use redis::aio::ConnectionManager;
use redis::io::tcp::TcpSettings;
use redis::{AsyncCommands, Client, ErrorKind, IntoConnectionInfo, RedisResult, ServerErrorKind};
use tokio::sync::watch;
use uuid::Uuid;

use crate::tables::JobRecord;

use self::connection::{Connections, is_from_replica};
pub use self::entry::BuriedJob;
pub use self::relay::{RelayError, Relayed, relay_once};
use self::scripts::Scripts;
use self::waiter::CHANNEL;
pub use self::waiter::QueueWaiter;

/// As long as jobs wait, whether they are due or not; what is in it means nothing.
const SHOWN: &str = "action_jobs";
/// The ids of waiting jobs that are due, by [`entry::rank`].
const DUE: &str = "action_jobs_ranked";
/// Where earlier versions kept those, in a list.
const FORMER: [&str; 3] = ["action_jobs_due", "action_jobs_due_index", "action_jobs_due_marker"];
/// Dead letters, for operators to see.
const LETTERS: &str = "action_jobs_dlq";
const LETTERS_INDEX: &str = "action_jobs_dlq_index";
/// Names of workers that took something.
const WORKERS: &str = "action_jobs_workers";
/// There as long as Redis has lost nothing.
const MARKER: &str = "action_jobs_ranked_marker";
/// There as long as a relay runs.
const RELAYING: &str = "action_jobs_ranked_relaying";

/// Dead letters that are shown in Redis at most: the newest ones.
const LETTERS_MAX: u64 = 10_000;

/// Jobs that one command gets at most, so that it is over soon.
const PUSHED_MAX: usize = 1_000;

/// The same of dead letters, for each of which their list may be searched.
const BURIED_MAX: usize = 100;

/// The breaker's name in the metrics.
const BREAKER: &str = "redis";

/// A Redis that is back is used again within some seconds.
const POLICY: BreakerPolicy = BreakerPolicy {
    failures_max: 2,
    failures_ms: u64::MAX,
    open_ms: 200,
    open_ms_max: 5_000,
    jitter_percent: 20,
    successes_min: 1,
    probe_ms_max: 10_000,
};

/// Which Redis, and how long to wait for it.
#[derive(Debug, Clone)]
pub struct RedisConfig {
    /// `redis://user:password@host:port/database`, or `rediss://` for TLS.
    pub url: Secret,
    /// Milliseconds that a connection or an answer may take.
    pub timeout_ms_max: u64,
    /// Milliseconds without a sign after which a worker counts as dead.
    pub heartbeat_ms_max: u64,
}

impl RedisConfig {
    /// That Redis, with the defaults.
    pub fn at(url: impl Into<String>) -> Self {
        Self { url: Secret::new(url), timeout_ms_max: 2_000, heartbeat_ms_max: 30_000 }
    }
}

/// Why a call of Redis failed. Every call may be repeated.
#[derive(Debug, Clone, thiserror::Error)]
pub enum QueueError {
    /// It did not answer; whether it did what it was asked is not known.
    #[error("Redis is unavailable: {0}")]
    Away(String),
    /// It did not answer a moment ago and was not asked: its circuit breaker is open, and probes go on.
    #[error("Redis is unavailable: its circuit breaker is open until a probe succeeds")]
    BreakerOpen,
    /// It answered, and did not do it.
    #[error("Redis returned an error: {0}")]
    Refused(String),
}

impl QueueError {
    /// Whether Redis was not asked, since it was known to be unavailable: the call that found out has logged it.
    pub fn is_known_absence(&self) -> bool {
        matches!(self, Self::BreakerOpen)
    }
}

/// How many jobs Redis has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RedisDepth {
    /// Jobs that wait.
    pub waiting: u64,
    /// Dead letters that are shown.
    pub dead: u64,
}

/// The queue in Redis; cheap to clone.
#[derive(Debug, Clone)]
pub struct RedisQueue(Arc<RedisLink>);

/// The connection, and the state of this process.
#[derive(Debug)]
struct RedisLink {
    connections: Mutex<Connections>,
    breaker: CircuitBreaker,
    scripts: Scripts,
    heartbeat_ms: u64,
    timeout: Duration,
    heard: watch::Receiver<u64>,
    /// Workers whose last take got no answer: they do not hold the jobs that it took.
    unanswered: Mutex<HashSet<String>>,
    /// Whether the last call of [`RedisQueue::show_waiting`] failed.
    shows_old: AtomicBool,
    rounds: relay::RelayProgress,
}

/// All calls of a process share one connection. Without `TCP_NODELAY` each would wait until the one before is acknowledged.
fn client_of(url: &str) -> RedisResult<Client> {
    Client::open(url.into_connection_info()?.set_tcp_settings(TcpSettings::default().set_nodelay(true)))
}

fn taken(worker: &str) -> String {
    format!("action_jobs_ranked_taken:{worker}")
}

fn alive(worker: &str) -> String {
    format!("action_jobs_alive:{worker}")
}

fn texts(ids: &[Uuid]) -> Vec<String> {
    ids.iter().map(Uuid::to_string).collect()
}

/// The ids among members of a key; others are none of ours.
fn parsed(members: &[String]) -> Vec<Uuid> {
    members.iter().filter_map(|member| member.parse().ok()).collect()
}

impl RedisQueue {
    /// The queue at that address; Redis is first asked when it is needed.
    ///
    /// # Errors
    /// The URL is none of Redis.
    pub async fn connect(config: RedisConfig) -> Result<Self, QueueError> {
        // TLS takes the process's provider; a second installation is refused and changes nothing.
        drop(rustls::crypto::ring::default_provider().install_default());
        // The client's own words may hold the URL, and with it a password.
        let no_url = |error: redis::RedisError| QueueError::Refused(format!("the URL: {}", error.category()));
        let client = client_of(config.url.reveal()).map_err(no_url)?;
        let timeout = Duration::from_millis(config.timeout_ms_max.max(1));
        let (hears, heard) = watch::channel(0);
        let connections = Mutex::new(Connections::open(client, hears, timeout).map_err(no_url)?);
        Ok(Self(Arc::new(RedisLink {
            connections,
            breaker: CircuitBreaker::new(BREAKER, POLICY, Arc::new(SystemClock)),
            scripts: Scripts::new(),
            heartbeat_ms: config.heartbeat_ms_max.max(1),
            timeout: timeout * 2,
            heard,
            unanswered: Mutex::default(),
            shows_old: AtomicBool::new(false),
            rounds: relay::RelayProgress::default(),
        })))
    }

    /// Answers if Redis does.
    ///
    /// # Errors
    /// It does not.
    pub async fn ping(&self) -> Result<(), QueueError> {
        self.call(async |connection| redis::cmd("PING").exec_async(connection).await).await
    }

    /// A waiter for new jobs.
    pub fn waiter(&self) -> QueueWaiter {
        QueueWaiter(self.0.heard.clone())
    }

    /// Puts jobs among the due ones, each to its place, and wakes the workers. Returns how many were not there before.
    ///
    /// # Errors
    /// Redis did not do all of it.
    pub async fn push(&self, jobs: &[JobRecord]) -> Result<u64, QueueError> {
        let mut pushed = 0;
        for jobs in jobs.chunks(PUSHED_MAX) {
            let ranked: Vec<_> = jobs.iter().map(|job| (entry::rank(job), job.job_id.to_string())).collect();
            let mut commands = redis::pipe();
            commands.zadd_multiple(DUE, &ranked).publish(CHANNEL, jobs.len()).ignore();
            let (added,): (u64,) =
                self.call(async |connection| commands.query_async(connection).await).await?;
            pushed += added;
        }
        Ok(pushed)
    }

    /// Takes the first due jobs, `limit` at most, without waiting for any.
    ///
    /// # Errors
    /// Redis is unavailable; the jobs that it may have given are given again later.
    pub async fn take(&self, worker: &str, limit: usize) -> Result<Vec<Uuid>, QueueError> {
        if limit == 0 {
            return Ok(Vec::new());
        }
        if self.unanswered().contains(worker) {
            self.give_back(worker).await?;
            self.unanswered().remove(worker);
        }
        let mut script = self.0.scripts.take.key(DUE);
        script.key(taken(worker)).key(alive(worker)).key(WORKERS);
        script.arg(worker).arg(limit).arg(self.0.heartbeat_ms);
        let ids = self.call(async |connection| script.invoke_async::<Vec<String>>(connection).await).await;
        let ids = ids.inspect_err(|error| {
            if !error.is_known_absence() {
                self.unanswered().insert(worker.to_owned());
            }
        })?;
        Ok(parsed(&ids))
    }

    fn unanswered(&self) -> std::sync::MutexGuard<'_, HashSet<String>> {
        self.0.unanswered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets all that a worker took: the store has its claims, or they wait no more.
    ///
    /// # Errors
    /// Redis is unavailable: the next call forgets them, or they come back and do no harm.
    pub async fn settle(&self, worker: &str) -> Result<(), QueueError> {
        self.call(async |connection| connection.del(taken(worker)).await).await
    }

    /// Puts back what a worker took and did not settle.
    ///
    /// # Errors
    /// Redis is unavailable.
    pub async fn give_back(&self, worker: &str) -> Result<u64, QueueError> {
        self.return_taken(worker, "1").await
    }

    /// Puts back what workers took that show no sign of life; returns how many jobs.
    ///
    /// # Errors
    /// Redis is unavailable.
    pub async fn return_taken_of_dead_workers(&self) -> Result<u64, QueueError> {
        let workers = self.workers().await?;
        let mut returned = 0;
        for worker in workers {
            returned += self.return_taken(&worker, "0").await?;
        }
        Ok(returned)
    }

    async fn return_taken(&self, worker: &str, even_alive: &str) -> Result<u64, QueueError> {
        let mut script = self.0.scripts.give_back.key(DUE);
        script.key(taken(worker)).key(alive(worker)).key(WORKERS);
        script.arg(worker).arg(CHANNEL).arg(even_alive);
        self.call(async |connection| script.invoke_async(connection).await).await
    }

    /// Shows dead letters.
    ///
    /// # Errors
    /// Redis is unavailable: the relay shows them later.
    pub async fn bury(&self, letters: &[BuriedJob]) -> Result<(), QueueError> {
        let entries: Vec<_> =
            letters.iter().map(|letter| (letter.job.job_id, entry::buried(letter))).collect();
        self.show(&entries).await
    }

    async fn show(&self, letters: &[(Uuid, String)]) -> Result<(), QueueError> {
        for letters in letters.chunks(BURIED_MAX) {
            let mut script = self.0.scripts.bury.key(LETTERS);
            script.key(LETTERS_INDEX).arg(LETTERS_MAX);
            for (job_id, entry) in letters {
                script.arg(job_id.to_string()).arg(entry);
            }
            self.call(async |connection| script.invoke_async::<i64>(connection).await).await?;
        }
        Ok(())
    }

    /// Shows dead letters no more.
    ///
    /// # Errors
    /// Redis is unavailable: the relay repairs it later.
    pub async fn unbury(&self, jobs: &[Uuid]) -> Result<(), QueueError> {
        for jobs in jobs.chunks(BURIED_MAX) {
            let mut script = self.0.scripts.unbury.key(LETTERS);
            script.key(LETTERS_INDEX).arg(texts(jobs));
            self.call(async |connection| script.invoke_async::<i64>(connection).await).await?;
        }
        Ok(())
    }

    /// Makes `action_jobs` as long as jobs wait; the log says once when that fails.
    pub async fn show_waiting(&self, waiting: u64) {
        let mut script = self.0.scripts.show.key(SHOWN);
        script.arg(waiting);
        let shown = self.call(async |connection| script.invoke_async::<i64>(connection).await).await;
        let was_old = self.0.shows_old.swap(shown.is_err(), Ordering::Relaxed);
        if let Err(error) = shown
            && !was_old
        {
            tracing::warn!(component = "triggers", %error, "The length of action_jobs in Redis is old, retrying");
        }
    }

    /// How many due jobs and dead letters there are.
    ///
    /// # Errors
    /// Redis is unavailable.
    pub async fn depth(&self) -> Result<RedisDepth, QueueError> {
        let (waiting, dead) = self
            .call(async |connection| redis::pipe().zcard(DUE).llen(LETTERS).query_async(connection).await)
            .await?;
        Ok(RedisDepth { waiting, dead })
    }

    /// The memory that Redis uses, bytes.
    ///
    /// # Errors
    /// Redis is unavailable, or does not tell.
    pub async fn memory_bytes(&self) -> Result<u64, QueueError> {
        let text: String = self
            .call(async |connection| redis::cmd("INFO").arg("memory").query_async(connection).await)
            .await?;
        let used = text.lines().find_map(|line| line.strip_prefix("used_memory:"));
        let used = used.and_then(|used| used.trim().parse().ok());
        used.ok_or_else(|| QueueError::Refused("it does not report its memory usage".to_owned()))
    }

    /// Whether Redis has lost what it held: the mark that it gets with its first job is not there.
    ///
    /// # Errors
    /// Redis is unavailable.
    pub async fn was_lost(&self) -> Result<bool, QueueError> {
        self.call(async |connection| connection.exists(MARKER).await).await.map(|there: bool| !there)
    }

    /// Marks an empty Redis, and removes the rest of what it held. True for the one process that did it: what was
    /// handed over is to be taken back now.
    ///
    /// # Errors
    /// Redis is unavailable.
    pub async fn start_over(&self) -> Result<bool, QueueError> {
        let mut script = self.0.scripts.start_over.key(MARKER);
        script.key(DUE).key(LETTERS).key(LETTERS_INDEX).key(&FORMER);
        self.call(async |connection| script.invoke_async(connection).await).await
    }

    /// Deletes every key of the queue. Unless the store takes back what it handed over, the relay does so later.
    ///
    /// # Errors
    /// Redis is unavailable.
    pub async fn purge(&self) -> Result<(), QueueError> {
        let workers = self.workers().await?;
        let mut keys: Vec<String> =
            [SHOWN, DUE, LETTERS, LETTERS_INDEX, WORKERS, MARKER, RELAYING].map(str::to_owned).to_vec();
        keys.extend(FORMER.map(str::to_owned));
        keys.extend(workers.iter().flat_map(|worker| [taken(worker), alive(worker)]));
        self.call(async |connection| connection.del(keys).await).await
    }

    /// The workers that took something and are not known to be dead.
    async fn workers(&self) -> Result<Vec<String>, QueueError> {
        self.call(async |connection| connection.smembers(WORKERS).await).await
    }

    /// Which of these are neither among the due ones nor in a worker's hands.
    async fn missing(&self, jobs: &[Uuid]) -> Result<Vec<Uuid>, QueueError> {
        if jobs.is_empty() {
            return Ok(Vec::new());
        }
        let mut script = self.0.scripts.missing.key(DUE);
        for worker in self.workers().await? {
            script.key(taken(&worker));
        }
        script.arg(texts(jobs));
        let missing: Vec<String> =
            self.call(async |connection| script.invoke_async(connection).await).await?;
        Ok(parsed(&missing))
    }

    /// A page of the due jobs, in their order.
    async fn due(&self, offset: usize, limit: usize) -> Result<Vec<Uuid>, QueueError> {
        let (first, last) = (offset as isize, (offset + limit) as isize - 1);
        let members: Vec<String> =
            self.call(async |connection| connection.zrange(DUE, first, last).await).await?;
        Ok(parsed(&members))
    }

    /// Removes one or more jobs from the due ones; returns how many were there.
    async fn remove(&self, jobs: &[Uuid]) -> Result<u64, QueueError> {
        self.call(async |connection| connection.zrem(DUE, texts(jobs)).await).await
    }

    /// Shows these dead letters and no others, the oldest one first.
    async fn show_all(&self, letters: &[(Uuid, String)]) -> Result<(), QueueError> {
        self.call(async |connection| connection.del::<_, ()>(&[LETTERS, LETTERS_INDEX]).await).await?;
        self.show(letters).await
    }

    /// Asks Redis, unless it is known to be unavailable.
    async fn call<T>(
        &self,
        ask: impl AsyncFnOnce(&mut ConnectionManager) -> RedisResult<T>,
    ) -> Result<T, QueueError> {
        let pass = self.0.breaker.try_pass().map_err(|_| QueueError::BreakerOpen)?;
        let connections = || self.0.connections.lock().unwrap_or_else(PoisonError::into_inner);
        let mut connection = connections().commands.clone();
        let error = match tokio::time::timeout(self.0.timeout, ask(&mut connection)).await {
            Ok(Ok(answer)) => {
                pass.succeed();
                return Ok(answer);
            }
            Ok(Err(error)) => error,
            Err(_) => {
                connections().reopen();
                pass.fail();
                return Err(QueueError::Away("timed out".to_owned()));
            }
        };
        match error.kind() {
            _ if is_from_replica(&error) || error.is_timeout() => {
                connections().reopen();
                pass.fail();
                Err(QueueError::Away(error.to_string()))
            }
            ErrorKind::Server(ServerErrorKind::BusyLoading)
            | ErrorKind::Io
            | ErrorKind::ClusterConnectionNotFound => {
                pass.fail();
                Err(QueueError::Away(error.to_string()))
            }
            ErrorKind::Server(_) | ErrorKind::Extension => {
                pass.succeed();
                Err(QueueError::Refused(error.to_string()))
            }
            _ => {
                pass.fail();
                Err(QueueError::Refused(error.to_string()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_sent_at_once() {
        assert!(client_of("redis://there/2").unwrap().get_connection_info().tcp_settings().nodelay());
    }
}

//! Keeps callers from waiting for an unavailable database: every call is refused at once, while one background task probes
//! until the database answers.
//!
//! A call that fails only raises a suspicion, for it may have failed by a lock or a long statement of its own.
//! What decides is a fresh connection, made by the task alone: that a server answers on it, even with a refusal
//! that is not about the server itself, means that it is there.
//!
//! After a fail-over old connections may still lead to the server that was the primary. One that answers so, or an outage,
//! retires all that are as old: each is closed instead of being used again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_runtime::{BreakerPolicy, BreakerState, CircuitBreaker, SystemClock};
use sqlx::Connection;
use tokio::sync::{Notify, watch};

use super::sessions::Sessions;
use crate::StoreError;

/// The breaker's name in the metrics.
pub(crate) const BREAKER: &str = "store";

/// The maximum time until a new connection answers.
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);

/// Pause before the next suspicion is looked into.
const SUSPICION_PAUSE: Duration = Duration::from_millis(100);

/// A connection that has been idle for less is taken without asking whether it lives, unless something went wrong meanwhile.
const TRUSTED_IDLE: Duration = Duration::from_secs(1);

/// Between two retirements: a database that is read-only on purpose refuses every write, and readers go on beside them.
const RETIREMENT_PAUSE: Duration = Duration::from_millis(250);

/// Two fresh connections in a row must fail; what comes back is served within a second or so.
const POLICY: BreakerPolicy = BreakerPolicy {
    failures_max: 2,
    failures_ms: u64::MAX,
    open_ms: 200,
    open_ms_max: 1_000,
    jitter_percent: 20,
    successes_min: 1,
    probe_ms_max: 5_000,
};

/// Whether the database is there; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Guard {
    breaker: CircuitBreaker,
    suspicion: Arc<Notify>,
    retirement: Arc<watch::Sender<Retirement>>,
}

/// Which connections are not used again.
#[derive(Debug, Clone, Copy, Default)]
struct Retirement {
    /// Those that were made before this moment.
    made_before: Option<Instant>,
    /// When a connection was last found to be unusable.
    found_at: Option<Instant>,
    /// When a call last failed in a way that an unavailable database would explain.
    suspected_at: Option<Instant>,
}

impl Retirement {
    /// Retires the connections found unusable since the last time, if the pause since then is over; returns whether it did.
    fn advance(&mut self) -> bool {
        let is_due = self.found_at > self.made_before
            && self.made_before.is_none_or(|last| last.elapsed() >= RETIREMENT_PAUSE);
        if is_due {
            self.made_before = self.found_at;
        }
        is_due
    }
}

impl Guard {
    pub(crate) fn new() -> Self {
        let breaker = CircuitBreaker::new(BREAKER, POLICY, Arc::new(SystemClock));
        Self { breaker, suspicion: Arc::default(), retirement: Arc::default() }
    }

    /// Retires every connection that there is now.
    pub(crate) fn retire_connections(&self) {
        self.retirement.send_if_modified(|retirement| {
            retirement.found_at = Some(Instant::now());
            retirement.advance()
        });
    }

    /// Whether a connection that was idle for that time must be pinged before its next use.
    /// It must after any failure since its last use: a server that ended one session may have ended all of them.
    pub(crate) fn is_suspect(&self, idle_for: Duration) -> bool {
        let suspected_at = self.retirement.borrow().suspected_at;
        idle_for >= TRUSTED_IDLE || suspected_at.is_some_and(|at| idle_for >= at.elapsed())
    }

    /// Whether a connection of that age may be used.
    pub(crate) fn may_use(&self, age: Duration) -> bool {
        self.retirement.send_if_modified(Retirement::advance);
        self.retirement.borrow().made_before.is_none_or(|at| age < at.elapsed())
    }

    /// Resolves when connections are retired after this call.
    pub(crate) fn retirement(&self) -> impl Future<Output = ()> + use<> {
        let mut retired = self.retirement.subscribe();
        // The sender lives as long as this guard.
        async move { drop(retired.changed().await) }
    }

    /// Refuses at once while the database is unavailable.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        match self.breaker.passes() {
            true => Ok(()),
            false => Err(StoreError::BreakerOpen),
        }
    }

    /// Reports a failure that an unavailable database would explain.
    pub(crate) fn suspect(&self) {
        self.retirement.send_if_modified(|retirement| {
            retirement.suspected_at = Some(Instant::now());
            false
        });
        self.suspicion.notify_one();
    }

    /// Looks after every suspicion, and probes until the database answers.
    pub(crate) async fn watch(self, sessions: Sessions) {
        loop {
            self.suspicion.notified().await;
            self.settle(&sessions).await;
            // While the pool is overloaded, every call may raise a suspicion.
            tokio::time::sleep(SUSPICION_PAUSE).await;
        }
    }

    /// Probes until the database answers and the breaker is closed.
    async fn settle(&self, sessions: &Sessions) {
        loop {
            let pass = match self.breaker.try_pass() {
                Ok(pass) => pass,
                Err(wait_ms) => {
                    tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                    continue;
                }
            };
            match probe(sessions).await {
                Ok(()) => pass.succeed(),
                Err(cause) => {
                    self.retire_connections();
                    let was_closed = self.breaker.state() == BreakerState::Closed;
                    pass.fail();
                    if was_closed && self.breaker.state() == BreakerState::Open {
                        tracing::warn!(component = "store", %cause, "Database does not answer, calls are refused until it does");
                    }
                    continue;
                }
            }
            if self.breaker.state() == BreakerState::Closed {
                return;
            }
        }
    }
}

async fn probe(sessions: &Sessions) -> Result<(), String> {
    let ask = async {
        let mut connection = sessions.connect().await?;
        sqlx::query("SELECT 1").execute(&mut connection).await?;
        connection.close().await
    };
    match tokio::time::timeout(PROBE_TIME_MAX, ask).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(sqlx::Error::Database(answer))) => {
            // Class 57P: the server shuts down, has crashed, or is starting and accepts no connections yet.
            let away = answer.code().is_some_and(|code| code.starts_with("57P"));
            if away { Err(answer.to_string()) } else { Ok(()) }
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no answer within {} s", PROBE_TIME_MAX.as_secs())),
    }
}

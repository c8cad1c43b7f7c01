//! Browser sessions: a user presents an API key or token once, and the browser keeps a cookie instead.
//!
//! A session has no permissions of its own. Each request is treated as if it carried the original credential,
//! so the session expires with the credential, counts against its rate limit and is subject to the same
//! address restrictions. Sessions live in the store, so every process sees them and signing out takes effect
//! everywhere. A process falls back to its cached copy only while the store is unavailable.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bowline_runtime::Clock;
use bowline_store::{BrowserSessionRecord, EventLogStore, SessionLimits, StoreError};
use bowline_types::{Code, Secret, Timestamp};
use bowline_ves::Hash;
use quick_cache::unsync::Cache;

use super::cookie::BrowserSessionCookie;
use super::keys;
use crate::error::ApiError;

/// The absolute session lifetime, after which the user must sign in again regardless of activity.
const LIFETIME: Duration = Duration::from_secs(12 * 3_600);

/// The maximum number of concurrent sessions per credential. Starting another one ends the least recently
/// used.
const SESSIONS_MAX: u32 = 20;

/// The minimum interval between writes of a session's last-use time. A tenth of the idle timeout applies
/// instead if that is shorter.
const LAST_USE_WRITE_INTERVAL: Duration = Duration::from_secs(60);

/// The number of sessions that a process caches for use while the store is unavailable.
const CACHED_SESSIONS_MAX: usize = 1_000;

/// The longest token that fits in a cookie, given that browsers store 4,096 bytes per cookie.
const TOKEN_CHARS_MAX: usize = 3_500;

/// A newly created session.
#[derive(Debug, Clone)]
pub struct NewBrowserSession {
    cookie: Secret,
    /// When the session expires, unless it ends earlier.
    pub ends_at: Timestamp,
}

impl NewBrowserSession {
    /// How long a session lasts at most.
    pub const LIFETIME: Duration = LIFETIME;

    /// The cookie to send to the browser.
    pub fn cookie(&self) -> BrowserSessionCookie<'_> {
        BrowserSessionCookie::new(self.cookie.reveal())
    }
}

/// Manages all browser sessions.
#[derive(Debug)]
pub(super) struct BrowserSessionStore {
    store: Arc<dyn EventLogStore>,
    clock: Arc<dyn Clock>,
    /// The idle timeout.
    idle_max: Duration,
    cache: Mutex<Cache<Hash, BrowserSessionRecord>>,
}

impl BrowserSessionStore {
    /// Sessions in this store, each of which ends after `idle_max` without a request.
    pub(super) fn new(store: Arc<dyn EventLogStore>, clock: Arc<dyn Clock>, idle_max: Duration) -> Self {
        Self { store, clock, idle_max, cache: Mutex::new(Cache::new(CACHED_SESSIONS_MAX)) }
    }

    /// Starts a session for an authorized credential. A token or identity is embedded in the cookie, but no
    /// part of an API key is.
    pub(super) async fn begin(
        &self,
        credential: &str,
        is_token: bool,
    ) -> Result<NewBrowserSession, ApiError> {
        if is_token && credential.len() > TOKEN_CHARS_MAX {
            let problem =
                format!("has more than {TOKEN_CHARS_MAX} characters, too many for a browser cookie");
            return Err(ApiError::field("token", problem));
        }
        let secret = random_secret()?;
        let value = if is_token { format!("{secret}.{credential}") } else { secret };
        let now = self.clock.now();
        let session = BrowserSessionRecord {
            cookie_hash: keys::hash(&value),
            credential_hash: keys::hash(credential),
            started_at: now,
            last_used_at: now,
        };
        let unused_since = Timestamp::from_micros(now.micros().saturating_sub(micros(self.idle_max)));
        let limits = SessionLimits { idle_cutoff: unused_since, sessions_max: SESSIONS_MAX };
        self.store.create_browser_session(session, limits).await.map_err(unknown_outcome_as_unavailable)?;
        let ends_at = Timestamp::from_micros(now.micros().saturating_add(micros(LIFETIME)));
        Ok(NewBrowserSession { cookie: Secret::new(value), ends_at })
    }

    /// Looks up a cookie's session and marks it as used.
    pub(super) async fn find(
        &self,
        cookie: BrowserSessionCookie<'_>,
    ) -> Result<BrowserSessionRecord, ApiError> {
        let hash = keys::hash(cookie.value());
        let now = self.clock.now();
        let found = match self.store.browser_session(hash).await {
            Ok(found) => found.filter(|session| self.is_active(session, now)),
            // Fall back to the cache, because an operator may need this session to diagnose the outage.
            Err(error) => Some(self.find_cached(cookie).ok_or(error)?),
        };
        let Some(session) = found else {
            self.lock_cache().remove(&hash);
            let message = "the session is unknown or has ended: sign in again";
            return Err(ApiError::auth(Code::TokenExpired, "session_ended", message));
        };
        self.cache_session(BrowserSessionRecord { last_used_at: now, ..session });
        if elapsed(session.last_used_at, now) >= micros(LAST_USE_WRITE_INTERVAL.min(self.idle_max / 10))
            && let Err(error) = self.store.touch_browser_session(hash, now).await
        {
            // The next request retries the write. If there is none, the session expires slightly early.
            tracing::debug!(component = "api", %error, "Failed to record a session's last use");
        }
        Ok(session)
    }

    /// Looks up a cookie's session in this process's cache, without reading the store.
    pub(super) fn find_cached(&self, cookie: BrowserSessionCookie<'_>) -> Option<BrowserSessionRecord> {
        let known = self.lock_cache().get(&keys::hash(cookie.value())).copied();
        known.filter(|session| self.is_active(session, self.clock.now()))
    }

    /// Ends a session for every process.
    pub(super) async fn end(&self, cookie: BrowserSessionCookie<'_>) -> Result<(), ApiError> {
        let hash = keys::hash(cookie.value());
        let ended = self.store.delete_browser_session(hash).await;
        // Clear the cache last, because a concurrent request could otherwise cache the session again.
        self.lock_cache().remove(&hash);
        Ok(ended.map_err(unknown_outcome_as_unavailable)?)
    }

    fn is_active(&self, session: &BrowserSessionRecord, now: Timestamp) -> bool {
        elapsed(session.last_used_at, now) <= micros(self.idle_max)
            && elapsed(session.started_at, now) <= micros(LIFETIME)
    }

    fn cache_session(&self, session: BrowserSessionRecord) {
        let mut remembered = self.lock_cache();
        if remembered.len() >= CACHED_SESSIONS_MAX && !remembered.contains_key(&session.cookie_hash) {
            // Expired sessions are evicted first. An active session that is evicted is cached again on its
            // next request.
            remembered.retain(|_, known| self.is_active(known, session.last_used_at));
        }
        remembered.insert(session.cookie_hash, session);
    }

    fn lock_cache(&self) -> MutexGuard<'_, Cache<Hash, BrowserSessionRecord>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// 32 random bytes in base64url.
pub(super) fn random_secret() -> Result<String, ApiError> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| ApiError::new(Code::InternalError, error.to_string()))?;
    Ok(URL_SAFE_NO_PAD.encode(random))
}

pub(super) fn micros(time: Duration) -> i64 {
    i64::try_from(time.as_micros()).unwrap_or(i64::MAX)
}

/// The microseconds between two timestamps, or zero if the clock was set back.
fn elapsed(since: Timestamp, now: Timestamp) -> i64 {
    now.micros().saturating_sub(since.micros()).max(0)
}

/// Reports an unknown outcome as unavailability. Starting or ending a session without confirmation is
/// harmless, because the user simply retries.
fn unknown_outcome_as_unavailable(error: StoreError) -> StoreError {
    match error {
        StoreError::OutcomeUnknown(cause) => StoreError::Unavailable(cause),
        error => error,
    }
}

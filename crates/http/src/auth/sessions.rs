//! Sessions of pages: a person gives an API key or a token once, and the browser keeps a cookie in its place.
//!
//! A session has no right of its own: each request is judged as if it brought the credential, so the session ends with the credential,
//! counts for its rate limit and comes from the same addresses. The store has the sessions, so each process knows them, and none does
//! once the person has signed out. Only while the store is unavailable a process goes by what it read last.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bowline_runtime::Clock;
use bowline_store::{LineStore, PageSession, SessionLimits, StoreError};
use bowline_types::{Code, Secret, Timestamp};
use bowline_ves::Hash;
use quick_cache::unsync::Cache;

use super::cookie::PageCookie;
use super::keys;
use crate::error::ApiError;

/// Time after which a person signs in again, however much the session is used.
const LIFETIME: Duration = Duration::from_secs(12 * 3_600);

/// Sessions of one credential at a time. One more ends the one that was unused for longest.
const SESSIONS_MAX: u32 = 20;

/// Time between two notes of a session's use, or a tenth of the time that it may be unused.
const USE_NOTED: Duration = Duration::from_secs(60);

/// Sessions that a process remembers for the time in which the store is unavailable.
const REMEMBERED_MAX: usize = 1_000;

/// Characters of a token that fit into a cookie: browsers keep 4,096 bytes of it.
const TOKEN_CHARS_MAX: usize = 3_500;

/// A session that has just begun.
#[derive(Debug, Clone)]
pub struct BegunSession {
    cookie: Secret,
    /// Its last moment, if it does not end before.
    pub ends_at: Timestamp,
}

impl BegunSession {
    /// How long a session lasts at most.
    pub const LIFETIME: Duration = LIFETIME;

    /// What the browser keeps.
    pub fn cookie(&self) -> PageCookie<'_> {
        PageCookie::new(self.cookie.reveal())
    }
}

/// The sessions of all pages.
#[derive(Debug)]
pub(super) struct Sessions {
    store: Arc<dyn LineStore>,
    clock: Arc<dyn Clock>,
    /// Time that a session may be unused.
    idle_max: Duration,
    remembered: Mutex<Cache<Hash, PageSession>>,
}

impl Sessions {
    /// Sessions in this store, each of which ends after `idle_max` without a request.
    pub(super) fn new(store: Arc<dyn LineStore>, clock: Arc<dyn Clock>, idle_max: Duration) -> Self {
        Self { store, clock, idle_max, remembered: Mutex::new(Cache::new(REMEMBERED_MAX)) }
    }

    /// Begins a session with an admitted credential. Of an API key the cookie has nothing; a token or an identity is a part of it.
    pub(super) async fn begin(&self, credential: &str, is_token: bool) -> Result<BegunSession, ApiError> {
        if is_token && credential.len() > TOKEN_CHARS_MAX {
            let problem =
                format!("has more than {TOKEN_CHARS_MAX} characters, too many for a browser cookie");
            return Err(ApiError::field("token", problem));
        }
        let secret = random_secret()?;
        let value = if is_token { format!("{secret}.{credential}") } else { secret };
        let now = self.clock.now();
        let session = PageSession {
            cookie_hash: keys::hash(&value),
            credential_hash: keys::hash(credential),
            begun_at: now,
            used_at: now,
        };
        let unused_since = Timestamp::from_micros(now.micros().saturating_sub(micros(self.idle_max)));
        let limits = SessionLimits { unused_since, sessions_max: SESSIONS_MAX };
        self.store.begin_page_session(session, limits).await.map_err(nothing_done)?;
        let ends_at = Timestamp::from_micros(now.micros().saturating_add(micros(LIFETIME)));
        Ok(BegunSession { cookie: Secret::new(value), ends_at })
    }

    /// The session of a cookie, which is in use with this.
    pub(super) async fn find(&self, cookie: PageCookie<'_>) -> Result<PageSession, ApiError> {
        let (hash, now) = (keys::hash(cookie.value()), self.clock.now());
        let found = match self.store.page_session(hash).await {
            Ok(found) => found.filter(|session| self.is_open(session, now)),
            // An operator looks for the cause of an outage with this very session.
            Err(error) => Some(self.recall(cookie).ok_or(error)?),
        };
        let Some(session) = found else {
            self.remembered().remove(&hash);
            let message = "the session is unknown or has ended: sign in again";
            return Err(ApiError::auth(Code::TokenExpired, "session_ended", message));
        };
        self.remember(PageSession { used_at: now, ..session });
        if elapsed(session.used_at, now) >= micros(USE_NOTED.min(self.idle_max / 10))
            && let Err(error) = self.store.use_page_session(hash, now).await
        {
            // The next request notes it; without any the session ends a little early.
            tracing::debug!(component = "api", %error, "Use of a session is not noted");
        }
        Ok(session)
    }

    /// The session of a cookie as this process knows it, without the store.
    pub(super) fn recall(&self, cookie: PageCookie<'_>) -> Option<PageSession> {
        let known = self.remembered().get(&keys::hash(cookie.value())).copied();
        known.filter(|session| self.is_open(session, self.clock.now()))
    }

    /// Ends a session for every process.
    pub(super) async fn end(&self, cookie: PageCookie<'_>) -> Result<(), ApiError> {
        let hash = keys::hash(cookie.value());
        let ended = self.store.end_page_session(hash).await;
        // Last, since a request of the same moment remembers it again.
        self.remembered().remove(&hash);
        Ok(ended.map_err(nothing_done)?)
    }

    fn is_open(&self, session: &PageSession, now: Timestamp) -> bool {
        elapsed(session.used_at, now) <= micros(self.idle_max)
            && elapsed(session.begun_at, now) <= micros(LIFETIME)
    }

    fn remember(&self, session: PageSession) {
        let mut remembered = self.remembered();
        if remembered.len() >= REMEMBERED_MAX && !remembered.contains_key(&session.cookie_hash) {
            // Ended sessions are evicted first. An evicted open one is remembered again with its next request.
            remembered.retain(|_, known| self.is_open(known, session.used_at));
        }
        remembered.insert(session.cookie_hash, session);
    }

    fn remembered(&self) -> MutexGuard<'_, Cache<Hash, PageSession>> {
        self.remembered.lock().unwrap_or_else(PoisonError::into_inner)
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

/// Microseconds between two moments; none if the clock was set back.
fn elapsed(since: Timestamp, now: Timestamp) -> i64 {
    now.micros().saturating_sub(since.micros()).max(0)
}

/// A session that began or ended without an answer is harmless: the person tries again.
fn nothing_done(error: StoreError) -> StoreError {
    match error {
        StoreError::OutcomeUnknown(cause) => StoreError::Unavailable(cause),
        error => error,
    }
}

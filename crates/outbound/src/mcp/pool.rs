//! Keeps the sessions of named actions open between calls, so that a program starts once and keeps its state.
//!
//! The actions of one organization with the same server and credentials share a session. A call holds its own reference, so
//! removing a session from the pool never interrupts another call: the session ends with its last user.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use bowline_types::TenantId;
use tokio::time::Instant;

use super::server::{McpServerId, McpServerLocation, McpServerSettings};
use super::session::McpSession;
use crate::guard::GuardedClient;
use crate::outcome::{AttemptFailure, FailureCode};

/// The maximum number of sessions per organization. Opening another closes the organization's least recently
/// used one.
const SESSIONS_PER_TENANT_MAX: usize = 64;

const IDLE_TIME_MAX: Duration = Duration::from_secs(3_600);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

type SessionsByTenant = Mutex<HashMap<TenantId, HashMap<McpServerId, SessionPoolEntry>>>;

/// The open sessions of this process.
#[derive(Default)]
pub struct McpSessionPool {
    entries: Arc<SessionsByTenant>,
    idle_check: std::sync::OnceLock<()>,
}

struct SessionPoolEntry {
    slot: McpSessionSlot,
    used_at: Instant,
}

/// Holds one server's session. It is locked during the handshake, so that concurrent calls start only one
/// program.
#[derive(Clone, Default)]
pub(super) struct McpSessionSlot(Arc<tokio::sync::Mutex<Option<Arc<McpSession>>>>);

/// A session for one call.
pub(super) struct McpSessionCheckout {
    pub(super) session: Arc<McpSession>,
    pub(super) is_reused: bool,
}

impl McpSessionPool {
    pub(super) fn slot(&self, tenant_id: TenantId, server: &McpServerSettings) -> McpSessionSlot {
        self.idle_check
            .get_or_init(|| drop(bowline_runtime::spawn(close_idle(Arc::downgrade(&self.entries)))));
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let own = entries.entry(tenant_id).or_default();
        if own.len() >= SESSIONS_PER_TENANT_MAX
            && !own.contains_key(&server.id)
            && let Some(oldest) = own.iter().min_by_key(|(_, entry)| entry.used_at).map(|(id, _)| *id)
        {
            own.remove(&oldest);
        }
        let used_at = Instant::now();
        let entry = own
            .entry(server.id)
            .or_insert_with(|| SessionPoolEntry { slot: McpSessionSlot::default(), used_at });
        entry.used_at = used_at;
        entry.slot.clone()
    }
}

impl fmt::Debug for McpSessionPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("McpSessions").finish_non_exhaustive()
    }
}

impl McpSessionSlot {
    /// Returns the open session, or opens a new one.
    pub(super) async fn checkout(
        &self,
        server: &McpServerSettings,
        http: &GuardedClient,
        time_max: Duration,
    ) -> Result<McpSessionCheckout, AttemptFailure> {
        let mut slot = self.0.lock().await;
        if let Some(session) = slot.as_ref().filter(|session| !session.is_closed()) {
            session.renew(server.token(http).await?);
            return Ok(McpSessionCheckout { session: Arc::clone(session), is_reused: true });
        }
        let opened = McpSession::open(server, http, time_max).await;
        let session = Arc::new(opened.map_err(|failure| with_startup_advice(server, failure))?);
        *slot = Some(Arc::clone(&session));
        Ok(McpSessionCheckout { session, is_reused: false })
    }

    /// Removes this session, so that no further call uses it.
    pub(super) fn discard(&self, session: &Arc<McpSession>) {
        // Waiting for another call's handshake could delay this call's result beyond its time limit.
        match self.0.try_lock() {
            Ok(mut slot) => drop(slot.take_if(|current| Arc::ptr_eq(current, session))),
            Err(_) => {
                let slot = self.clone();
                let session = Arc::clone(session);
                bowline_runtime::spawn(async move {
                    slot.0.lock().await.take_if(|current| Arc::ptr_eq(current, &session));
                });
            }
        }
    }
}

/// Says where to find out why a program exited during its handshake. Its output is not included here, because
/// callers read a call's error, and only administrators may see what the program writes.
fn with_startup_advice(server: &McpServerSettings, mut failure: AttemptFailure) -> AttemptFailure {
    if matches!(server.location, McpServerLocation::Program(_)) && failure.code == FailureCode::ConnectionLost
    {
        failure.message =
            "the program exited at startup; `bowline apply --dry-run` of its file shows why".to_owned();
    }
    failure
}

/// Periodically closes idle sessions, until the pool is dropped.
async fn close_idle(entries: Weak<SessionsByTenant>) {
    loop {
        tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        let Some(entries) = entries.upgrade() else { return };
        entries.lock().unwrap_or_else(PoisonError::into_inner).retain(|_, own| {
            own.retain(|_, entry| entry.used_at.elapsed() < IDLE_TIME_MAX);
            !own.is_empty()
        });
    }
}

//! Serializes the changes to an organization's people, across requests and processes.
//!
//! A change checks its rules, appends its audit event and writes its row under one lock, so a request that loses a race leaves no
//! event. The lock is a mutex within a process and, on PostgreSQL, also a lease that fences the write. The event comes first: a
//! crash can leave an event without its change, but never an unrecorded change.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bowline_store::{Engine, Lease};
use bowline_types::{AgentId, TenantId, Timestamp};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use uuid::Uuid;

use super::{ApprovalService, serialize_payload};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::entity::NODE_AGENT;
use crate::people::{ADMIN, Person};
use crate::personnel::PersonEventPayload;
use crate::tables::people::PersonRow;
use crate::tables::{self, parse};

/// How long the lock stays held after its process crashes. `WAIT_MAX` is longer, so that requests outlast it.
const LEASE_TTL: Duration = Duration::from_secs(10);
const WAIT_MAX: Duration = Duration::from_secs(15);
const LEASE_POLL: Duration = Duration::from_millis(10);

/// This process's mutexes, one for each organization with a change in flight.
#[derive(Debug, Default)]
pub(super) struct PeopleLocks(Mutex<HashMap<TenantId, Arc<AsyncMutex<()>>>>);

/// The lock of one organization; released on drop.
pub(super) struct PeopleLock {
    service: ApprovalService,
    tenant_id: TenantId,
    lease: Option<Lease>,
    guard: Option<OwnedMutexGuard<()>>,
    /// The row that [`Self::load`] read. The lease may expire, so the write also compares it.
    loaded: Option<String>,
}

impl PeopleLocks {
    fn mutex_for(&self, tenant_id: TenantId) -> Arc<AsyncMutex<()>> {
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(tenant_id).or_default())
    }
}

impl ApprovalService {
    pub(super) async fn lock_people(&self, tenant_id: TenantId) -> Result<PeopleLock, ApprovalApiError> {
        let locked = async {
            let guard = Some(self.0.people_locks.mutex_for(tenant_id).lock_owned().await);
            let mut lock = PeopleLock { service: self.clone(), tenant_id, lease: None, guard, loaded: None };
            while matches!(self.0.engine, Engine::Postgres(_)) && lock.lease.is_none() {
                lock = uncancellable(lock.try_lease()).await?;
            }
            Ok(lock)
        };
        tokio::time::timeout(WAIT_MAX, locked).await.map_err(|_| lock_contention_error())?
    }

    /// Takes the lock, and checks that the caller was not deactivated or demoted while waiting for it.
    pub(super) async fn lock_people_as(&self, caller: &Caller) -> Result<PeopleLock, ApprovalApiError> {
        let lock = self.lock_people(caller.tenant_id).await?;
        if caller.actor.id != NODE_AGENT {
            let person = self.person(caller.tenant_id, caller.actor.id).await?;
            let was_admin = caller.actor.roles.contains(ADMIN);
            if !person.is_some_and(|person| person.is_active && (!was_admin || person.roles.contains(ADMIN)))
            {
                return Err(ApprovalApiError::forbidden(
                    "your access changed while this request was in flight",
                ));
            }
        }
        Ok(lock)
    }
}

impl PeopleLock {
    /// Reads the person whom [`Self::save`] will replace.
    pub(super) async fn load(&mut self, id: AgentId) -> Result<Person, ApprovalApiError> {
        self.loaded = tables::person(&self.service.0.engine, self.tenant_id, id).await?;
        Ok(parse(self.loaded.as_deref().ok_or_else(|| ApprovalApiError::not_found("person"))?)?)
    }

    /// Appends the audit event and writes the person. Deactivation and new credentials end the person's sessions.
    pub(super) async fn save(
        mut self,
        person: &Person,
        event: Option<PersonEventPayload>,
    ) -> Result<(), ApprovalApiError> {
        let previous: Option<Person> = self.loaded.as_deref().map(parse).transpose()?;
        // `changed_at` must exceed that of every earlier state, including states lost in a restore, even if clocks
        // differ.
        let earlier = person.changed_at.max(self.service.restored_at());
        let changed_at =
            Some(self.service.now()).max(earlier.map(|at| Timestamp::from_micros(at.micros() + 1)));
        let person = &Person { changed_at, ..person.clone() };
        let row = PersonRow {
            tenant_id: self.tenant_id,
            id: person.id,
            login: person.login.clone(),
            delegate_id: person.delegation().map(|delegate| delegate.id),
            json: serialize_payload(person),
            previous_json: self.loaded.take(),
            ends_sessions: previous
                .is_some_and(|previous| !person.is_active_with_same_credentials(&previous)),
        };
        // A client that disconnects between the audit event and the write must not leave the event without its change.
        uncancellable(self.commit(row, event)).await
    }

    async fn commit(self, row: PersonRow, event: Option<PersonEventPayload>) -> Result<(), ApprovalApiError> {
        if let Some(event) = event {
            self.service.record_person_event(self.tenant_id, event).await?;
        }
        let is_saved = tables::people::save(&self.service.0.engine, self.lease.clone(), row).await?;
        self.service.0.engine.continuity().wait_until_copied().await;
        is_saved.then_some(()).ok_or_else(lock_contention_error)
    }

    /// Requests the lease once, and backs off if another process holds it.
    async fn try_lease(mut self) -> Result<Self, ApprovalApiError> {
        let name = format!("approvals/people/{}", self.tenant_id);
        self.lease = self
            .service
            .0
            .line
            .store
            .acquire_lease(&name, Uuid::new_v4(), LEASE_TTL, self.service.now())
            .await?;
        if self.lease.is_none() {
            tokio::time::sleep(LEASE_POLL).await;
        }
        Ok(self)
    }
}

impl Drop for PeopleLock {
    fn drop(&mut self) {
        let (Some(lease), Ok(runtime)) = (self.lease.take(), tokio::runtime::Handle::try_current()) else {
            return;
        };
        let store = Arc::clone(&self.service.0.line.store);
        let guard = self.guard.take();
        runtime.spawn(async move {
            if let Err(error) = store.release_lease(&lease).await {
                tracing::warn!(component = "approvals", %error, lease = lease.name, "Lease was not released and will expire");
            }
            drop(guard);
        });
    }
}

/// Runs `work` to its end even if the client disconnects.
async fn uncancellable<T: Send + 'static>(
    work: impl Future<Output = Result<T, ApprovalApiError>> + Send + 'static,
) -> Result<T, ApprovalApiError> {
    bowline_runtime::spawn(work)
        .await
        .map_err(|error| ApprovalApiError::new(500, "INTERNAL_ERROR", error.to_string()))?
}

fn lock_contention_error() -> ApprovalApiError {
    ApprovalApiError::new(409, "BUSY", "other requests are changing this organization's people; try again")
}

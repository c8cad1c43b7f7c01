//! Decides which deliveries must avoid an organization's protected destinations.
//!
//! Being able to run a program or reach a private address is a privilege in itself. Once an action that
//! requires approval uses such a destination, only actions that an administrator wrote may reach it. Through
//! [`crate::JobOwners`], named actions supply their definitions and triggers supply their authors.
//! `guard::protected` compares the destinations.

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bowline_outbound::destination::ActionDestination;
use bowline_outbound::guard::ProtectedDestinations;
use bowline_runtime::async_trait;
use bowline_store::{Diagnostics, StoreError};
use bowline_types::TenantId;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use uuid::Uuid;

use crate::DeliveryService;
use crate::actions::masked_destination;
use crate::dispatch::CALL_OWNER;
use crate::service::DeliveryContext;
use crate::tables::ActionRecord;

/// The maximum number of organizations in the cache. The cache is cleared when it is full.
const CACHED_MAX: usize = 10_000;

/// How long a result with an unreadable action is cached. It must expire, because a repair or a new key does
/// not advance the epoch.
const INCOMPLETE_TTL: Duration = Duration::from_secs(5);

/// Who is responsible for an owner's actions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActionAuthor {
    /// An administrator wrote or adopted them.
    Administrator,
    /// No author is recorded for this revision, for example after an upgrade. The actions may reach protected
    /// destinations.
    Unknown,
    /// A credential without the `admin` permission wrote them.
    Writer,
}

/// The author of an owner at one revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobOwnerAuthorRevision {
    /// The author.
    pub author: ActionAuthor,
    /// The revision, as in [`crate::JobOwners::revision`].
    pub revision: u64,
}

/// A named action that requires approval, or whose stored definition is corrupt and may require it.
#[derive(Debug, Clone)]
pub struct ApprovalRequiredAction {
    /// Its organization.
    pub tenant_id: TenantId,
    /// Its name, or its ID if its definition is corrupt.
    pub name: String,
    /// The stored action, or `None` if its definition is corrupt.
    pub record: Option<ActionRecord>,
}

/// Reads the protecting actions of all organizations, for the `doctor` command.
pub type ReadApprovalRequiredActionsFn =
    for<'a> fn(&'a dyn Diagnostics) -> BoxFuture<'a, Result<Vec<ApprovalRequiredAction>, StoreError>>;

/// A trigger or an endpoint that reaches a protected destination, and that no administrator wrote or adopted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnauthorizedDestinationSender {
    /// `trigger` or `endpoint`.
    pub kind: &'static str,
    /// Its ID.
    pub id: Uuid,
    /// Its name.
    pub name: String,
    /// Whether its deliveries fail. Those of an unknown author are still sent.
    pub is_blocked: bool,
}

/// Lets named actions find the other job owners that send to the same destinations.
#[async_trait]
pub trait DestinationSenderLookup: Debug + Send + Sync {
    /// Returns the owners that reach this action's destination without an administrator's consent. The action
    /// need not be stored.
    async fn unadopted_owners(
        &self,
        action: ApprovalRequiredAction,
    ) -> Result<Vec<UnauthorizedDestinationSender>, StoreError>;
}

/// A cache of the protected destinations of recently active organizations.
#[derive(Debug, Default)]
pub(crate) struct ProtectedDestinationCache(Mutex<HashMap<TenantId, CachedProtectedDestinations>>);

#[derive(Debug)]
struct CachedProtectedDestinations {
    /// The revision of the named actions, taken before they were read.
    epoch: u64,
    read_at: Instant,
    destinations: Arc<ProtectedDestinations>,
}

impl DeliveryService {
    /// Reads an organization's protected destinations, including those that another node has only just
    /// defined.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn protected_destinations(
        &self,
        tenant_id: TenantId,
    ) -> Result<ProtectedDestinations, StoreError> {
        self.0.read_protection(tenant_id).await
    }

    /// The destinations that these actions protect.
    pub fn protected_by(&self, actions: Vec<ApprovalRequiredAction>) -> ProtectedDestinations {
        self.0.protected_by(actions)
    }

    /// Returns the destination of a stored action, if it has one. If its secrets cannot be decrypted, the
    /// masked settings are used.
    pub fn destination_of(&self, tenant_id: TenantId, action: &ActionRecord) -> Option<ActionDestination> {
        self.0.actions.decrypt_destination(tenant_id, action).unwrap_or_else(|_| masked_destination(action))
    }
}

impl DeliveryContext {
    /// An organization's protected destinations, or `None` if this process cannot reach any.
    pub(crate) async fn cached_protection(
        &self,
        tenant_id: TenantId,
    ) -> Result<Option<Arc<ProtectedDestinations>>, StoreError> {
        let Some(named) = self.owners.get(&CALL_OWNER) else { return Ok(None) };
        if self.actions.reaches_only_public(tenant_id) {
            return Ok(None);
        }
        // Taken before the read, so that a change during the read invalidates the entry.
        let epoch = named.revision();
        let destinations = match self.protection.get(tenant_id, epoch) {
            Some(destinations) => destinations,
            None => {
                let destinations = Arc::new(self.read_protection(tenant_id).await?);
                self.protection.insert(tenant_id, epoch, Arc::clone(&destinations));
                destinations
            }
        };
        Ok((!destinations.is_empty()).then_some(destinations))
    }

    pub(crate) async fn read_protection(
        &self,
        tenant_id: TenantId,
    ) -> Result<ProtectedDestinations, StoreError> {
        let actions = match self.owners.get(&CALL_OWNER) {
            Some(named) => named.protecting_actions(tenant_id).await?,
            None => Vec::new(),
        };
        Ok(self.protected_by(actions))
    }

    fn protected_by(&self, actions: Vec<ApprovalRequiredAction>) -> ProtectedDestinations {
        let mut protected = ProtectedDestinations::default();
        for ApprovalRequiredAction { tenant_id, name, record } in actions {
            match record.map(|record| self.actions.decrypt_destination(tenant_id, &record)) {
                Some(Ok(Some(destination))) => protected.add(name, destination),
                Some(Ok(None)) => {}
                Some(Err(_)) | None => protected.add_unreadable(name),
            }
        }
        protected
    }
}

impl ProtectedDestinationCache {
    fn get(&self, tenant_id: TenantId, epoch: u64) -> Option<Arc<ProtectedDestinations>> {
        let entries = self.entries();
        let cached = entries.get(&tenant_id)?;
        let is_expired = !cached.destinations.is_complete() && cached.read_at.elapsed() >= INCOMPLETE_TTL;
        (cached.epoch == epoch && !is_expired).then(|| Arc::clone(&cached.destinations))
    }

    fn insert(&self, tenant_id: TenantId, epoch: u64, destinations: Arc<ProtectedDestinations>) {
        let mut entries = self.entries();
        if entries.len() >= CACHED_MAX {
            entries.clear();
        }
        entries
            .insert(tenant_id, CachedProtectedDestinations { epoch, read_at: Instant::now(), destinations });
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<TenantId, CachedProtectedDestinations>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

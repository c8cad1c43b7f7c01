//! The owners of jobs. Each job refers to its owner and to one of the owner's actions.
//!
//! Workers do not depend on any subsystem. They get an owner's actions and breaker settings from the
//! [`JobOwners`] for its kind. A subsystem implements that trait over its own tables, and `node` registers
//! it. The jobs of a deleted owner are cancelled. Jobs of a kind that this process does not know are left to
//! other processes.

mod cache;

use std::fmt;
use std::sync::Arc;

use bowline_outbound::owner::OwnerKind;
use bowline_runtime::async_trait;
use bowline_store::StoreError;
use bowline_types::{TenantId, Timestamp};
use serde_json::Value;
use uuid::Uuid;

pub(crate) use self::cache::{JobOwnerCache, PreparedJobOwner};
use crate::protection::{ActionAuthor, ApprovalRequiredAction, JobOwnerAuthorRevision};
use crate::tables::{ActionRecord, BreakerSettings, NewJob};

/// What deliveries need to know about an owner.
#[derive(Debug, Clone)]
pub struct JobOwnerRecord {
    /// Its organization.
    pub tenant_id: TenantId,
    /// Its display name, available to templates as `KIND_name`.
    pub name: String,
    /// Whether its jobs are delivered. The jobs of a disabled owner are parked or keep waiting.
    pub is_enabled: bool,
    /// The settings of the circuit breaker that guards its deliveries.
    pub breaker: BreakerSettings,
    /// Its actions, with their secrets encrypted.
    pub actions: Vec<ActionRecord>,
}

/// Which owners changed.
#[derive(Debug, Clone, Default)]
pub struct JobOwnerChanges {
    /// The owners that were written or deleted after the requested revision.
    pub changed: Vec<Uuid>,
    /// The revision up to which `changed` is complete. It is below [`JobOwners::revision`] only if a further
    /// call returns the rest.
    pub revision: u64,
}

/// Provides the owners of one kind. It is implemented by the subsystem that manages them.
///
/// Workers cache what [`Self::owner`] returns until [`Self::changes`] lists the owner. An implementation MUST
/// increase [`Self::revision`] on every change to an action or to breaker settings, and MUST NOT serve
/// [`Self::owner`] from a copy that is older than the revision that it has reported.
#[async_trait]
pub trait JobOwners: fmt::Debug + Send + Sync + 'static {
    /// Returns the kind of these owners.
    fn kind(&self) -> OwnerKind;

    /// Returns an owner, or `None` if it was deleted.
    async fn owner(&self, id: Uuid) -> Result<Option<JobOwnerRecord>, StoreError>;

    /// Returns the user-facing noun for this owner, for kinds that cover several sorts of owner. Derived
    /// events record it.
    async fn noun(&self, _id: Uuid) -> Result<String, StoreError> {
        Ok(self.kind().to_string())
    }

    /// Returns who wrote an owner's actions. A kind that non-administrators can write MUST implement this,
    /// and MUST increase [`Self::revision`] whenever the result changes.
    async fn authorship(&self, _id: Uuid) -> Result<JobOwnerAuthorRevision, StoreError> {
        Ok(JobOwnerAuthorRevision { author: ActionAuthor::Administrator, revision: 0 })
    }

    /// Returns an organization's named actions that make their destinations protected. Actions whose stored
    /// definition is corrupt MUST be included.
    async fn protecting_actions(
        &self,
        _tenant_id: TenantId,
    ) -> Result<Vec<ApprovalRequiredAction>, StoreError> {
        Ok(Vec::new())
    }

    /// Returns the latest revision of the owners that this process knows of. It costs no round trip.
    fn revision(&self) -> u64;

    /// Returns the owners that changed after revision `after`.
    async fn changes(&self, after: u64) -> Result<JobOwnerChanges, StoreError>;

    /// Loads the text of an event that a job only refers to, as a JSON object. Returns `None` if the event is
    /// missing. Owners whose jobs always contain the text need not implement this.
    async fn event(&self, _job: &NewJob) -> Result<Option<Arc<str>>, StoreError> {
        Ok(None)
    }

    /// Returns the text to send in place of the job's own, if it contains a secret for the recipient. Only
    /// the worker that makes an attempt requests it, so no route exposes it.
    async fn confidential_event(&self, _job: &NewJob) -> Result<Option<String>, StoreError> {
        Ok(None)
    }

    /// Returns a job's event as it was signed, as a JSON object. Webhooks include it in addition to the
    /// event's fields. Returns `None` if there is no event that an organization signed.
    async fn signed_event(&self, _job: &NewJob) -> Result<Option<String>, StoreError> {
        Ok(None)
    }

    /// Returns the original payload of a job's event as JSON, or `None` if it is encrypted or was removed.
    async fn payload(&self, _job: &NewJob) -> Result<Option<String>, StoreError> {
        Ok(None)
    }

    /// Disables an action whose receiver is permanently gone, so that it sends nothing more. Returns `false`
    /// if the owner does not support this or the action is already disabled.
    async fn disable_action(&self, _id: Uuid, _action_id: Uuid, _now: Timestamp) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// Returns a made-up event for test sends, as a JSON object in the format of this kind's jobs.
    fn example_event(&self) -> Value;
}

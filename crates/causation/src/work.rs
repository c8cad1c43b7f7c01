//! Unfinished and failed work, as each subsystem reports it for the status of stories.
//!
//! It is read from the subsystems' own stores on request. Nothing here is signed, and nothing is authorized by it.

use bowline_runtime::async_trait;
use bowline_store::StoreError;
use bowline_types::{EventId, StreamId, TenantId, Timestamp};
use bowline_ves::Envelope;
use uuid::Uuid;

/// A position in a list of work: a time, and an ID that breaks ties.
pub type WorkListPosition = (Timestamp, Uuid);

/// An item of unfinished or failed work in a story: a delivery, call, message or bridge write.
#[derive(Debug, Clone)]
pub struct StoryWorkItem {
    /// The kind of work, such as `delivery`.
    pub kind: &'static str,
    /// Its ID in its subsystem.
    pub id: String,
    /// Its position in a list of work.
    pub list_position: WorkListPosition,
    /// The organization, or `None` if the work belongs to the node.
    pub tenant_id: Option<TenantId>,
    /// The step that it belongs to.
    pub event: Option<(StreamId, EventId)>,
    /// The call that the work is waiting for. While that call is open, only the call's state counts.
    pub call_id: Option<Uuid>,
    /// Its state.
    pub state: WorkState,
}

/// The state of [`StoryWorkItem`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkState {
    /// It is queued or in flight.
    Running,
    /// A person has yet to decide.
    AwaitingApproval,
    /// An operator must act.
    Failed {
        /// What went wrong.
        message: String,
        /// The command that retries or settles it.
        fix: String,
    },
    /// The work does not affect its story's status.
    Settled,
}

/// A subsystem whose work is bounded, but not indexed by event.
#[async_trait]
pub trait StoryWorkItemSource: Send + Sync {
    /// Whether this source can have work for the step. The source is not queried for a story without such a
    /// step.
    fn concerns(&self, step: &Envelope) -> bool;

    /// The work of one organization, or all work.
    async fn work(&self, tenant_id: Option<TenantId>) -> Result<Vec<StoryWorkItem>, StoreError>;
}

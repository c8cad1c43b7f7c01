//! The stored records of triggers: rules, condition state, and the output of a matching step.
//!
//! The store keeps conditions as text and does not interpret them.

use bowline_deliveries::tables::{ActionRecord, BreakerSettings, NewJob};
use bowline_store::Lease;
use bowline_types::{EventId, StreamId, TenantId, Timestamp};
use uuid::Uuid;

use super::{TriggerAuthorKey, WatchChanges};

/// The cancellation reason for the jobs of a deleted trigger.
pub(crate) const TRIGGER_DELETED: &str = "its trigger was deleted";

/// How long a deletion is remembered so that every process learns of it: one week, in microseconds.
pub(crate) const TOMBSTONE_RETENTION_MICROS: i64 = 7 * 24 * 60 * 60 * 1_000_000;

/// The maximum number of expired tombstones that one deletion purges.
pub(crate) const PURGED_TOMBSTONES_MAX: i64 = 100;

/// An organization's rule: which events it matches and which actions then run. It is written and read as a
/// whole.
#[derive(Debug, Clone, PartialEq)]
pub struct TriggerRecord {
    /// The trigger's ID.
    pub trigger_id: Uuid,
    /// The owner.
    pub tenant_id: TenantId,
    /// The display name.
    pub name: String,
    /// The description.
    pub description: Option<String>,
    /// The chain filter. `None` matches every chain.
    pub chain_id: Option<u64>,
    /// The registry filter. `None` matches every registry.
    pub registry: Option<String>,
    /// Whether the trigger is enabled.
    pub enabled: bool,
    /// Whether any condition is stateful.
    pub is_stateful: bool,
    /// How its circuit breaker behaves.
    pub breaker: BreakerSettings,
    /// Conditions that must all hold. An empty list matches every event.
    pub conditions: Vec<ConditionRecord>,
    /// The actions, in no order.
    pub actions: Vec<ActionRecord>,
    /// When it was created. Earlier events never match.
    pub created_at: Timestamp,
    /// When it was last changed.
    pub updated_at: Timestamp,
    /// The revision, assigned by the store. It increases with every change to any trigger in the store, so a
    /// reader can ask for all changes after a given revision.
    pub revision: u64,
    /// `None` if the node, or a credential other than an API key, wrote its actions.
    pub author: Option<TriggerAuthorKey>,
}

impl TriggerRecord {
    /// Whether its deliveries wait for an administrator to adopt it.
    pub fn is_author_revoked(&self) -> bool {
        self.author.as_ref().is_some_and(|author| author.is_revoked)
    }

    /// Whether its jobs are sent. Otherwise they are parked.
    pub fn delivers(&self) -> bool {
        self.enabled && !self.is_author_revoked()
    }

    /// Whether this is an endpoint, which is a trigger whose only action has the trigger's own ID. A job for
    /// an endpoint therefore has the same ID whichever triggers lead to it.
    pub fn is_endpoint(&self) -> bool {
        matches!(self.actions.as_slice(), [action] if action.action_id == self.trigger_id)
    }

    /// The approximate total size of its strings, in bytes.
    pub(crate) fn text_bytes(&self) -> usize {
        let text = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        let conditions = self.conditions.iter().map(|one| text(&one.value) + text(&one.config));
        let actions =
            self.actions.iter().map(|one| one.config.len() + one.sealed.as_ref().map_or(0, Vec::len));
        conditions.sum::<usize>() + actions.sum::<usize>()
    }
}

/// A condition as the user supplied it. The store does not interpret it.
#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct ConditionRecord {
    /// The condition's ID.
    pub condition_id: Uuid,
    /// The condition type, such as `agent_id_equals`.
    pub condition_type: String,
    /// The field.
    pub field: Option<String>,
    /// The operator.
    pub operator: Option<String>,
    /// The value, as JSON text.
    pub value: Option<String>,
    /// The remaining settings, as the JSON text of an object.
    pub config: Option<String>,
}

/// Which triggers to list.
#[derive(Debug, Clone, Copy, Default)]
pub struct TriggerFilter {
    /// Lists only this organization's triggers.
    pub tenant_id: Option<TenantId>,
    /// Lists only enabled, or only disabled, triggers.
    pub enabled: Option<bool>,
    /// Lists only triggers on this chain.
    pub chain_id: Option<u64>,
    /// Lists only endpoints, or only ordinary triggers.
    pub is_endpoint: Option<bool>,
    /// The number of triggers to skip.
    pub offset: u64,
    /// The maximum number of triggers to return.
    pub limit: usize,
}

/// The approximate total size of the triggers returned by one read of changes.
pub(crate) const CHANGES_BYTES_MAX: usize = 8 << 20;

/// The size at which a listing of a trigger's state stops. A single window can hold thousands of times.
pub(crate) const STATE_BYTES_MAX: usize = 1 << 20;

/// A trigger's size and its organization's quotas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TriggerQuota {
    /// The memory that the trigger takes in a matching process, in bytes.
    pub bytes: u64,
    /// The maximum number of triggers for the organization.
    pub triggers_max: u64,
    /// The maximum total memory of the organization's triggers, in bytes.
    pub bytes_max: u64,
}

impl TriggerQuota {
    /// Returns the quota error, if any, given that the organization has `others` other triggers totalling
    /// `bytes`.
    pub(crate) fn check_exceeded(self, is_new: bool, others: u64, bytes: u64) -> Option<PutTriggerOutcome> {
        if is_new && others >= self.triggers_max {
            return Some(PutTriggerOutcome::TooMany { max: self.triggers_max });
        }
        let is_too_large = bytes.saturating_add(self.bytes) > self.bytes_max;
        is_too_large.then_some(PutTriggerOutcome::TooLarge { max: self.bytes_max })
    }
}

/// The result of a change of a trigger.
#[derive(Debug, Clone, PartialEq)]
pub enum PutTriggerOutcome {
    /// The trigger was written with this new revision.
    Written(u64),
    /// The trigger does not exist or belongs to another organization.
    Absent,
    /// The trigger was modified concurrently and now has this revision.
    Changed(u64),
    /// The organization has reached its limit on the number of triggers.
    TooMany {
        /// The limit.
        max: u64,
    },
    /// The organization's triggers would exceed their memory limit.
    TooLarge {
        /// The limit, in bytes.
        max: u64,
    },
}

/// A change to a trigger, for readers that cache all triggers.
#[derive(Debug, Clone, PartialEq)]
pub enum TriggerChange {
    /// The trigger was created or updated.
    Put(Box<TriggerRecord>),
    /// The trigger was deleted.
    Deleted {
        /// The trigger's ID.
        trigger_id: Uuid,
        /// The revision of its deletion.
        revision: u64,
    },
}

impl TriggerChange {
    /// The change's revision.
    pub fn revision(&self) -> u64 {
        match self {
            Self::Put(record) => record.revision,
            Self::Deleted { revision, .. } => *revision,
        }
    }
}

/// The key of one condition's state for one subject in a stream.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConditionStateKey {
    /// The trigger.
    pub trigger_id: Uuid,
    /// Its condition.
    pub condition_id: Uuid,
    /// The stream of the events. Only the one process that is matching it writes this state.
    pub stream: StreamId,
    /// The agent, as text; empty for events without one.
    pub subject: String,
}

/// A notification to a receiver that a reorg retracted an event that was delivered to it.
#[derive(Debug, Clone, PartialEq)]
pub struct RetractionJob {
    /// The job that delivers the retraction.
    pub job: NewJob,
    /// The job that delivered the original event. The retraction is sent only if that job was started, and
    /// that job is requeued if the event reappears.
    pub original_job_id: Uuid,
}

/// A matching step: all the effects of events `from + 1 ..= to` of a stream.
#[derive(Debug, Clone)]
pub struct MatchCommit {
    /// The follower whose cursor moves.
    pub follower: &'static str,
    /// The stream.
    pub stream: StreamId,
    /// The cursor position before the step, which must equal the stored position.
    pub from: u64,
    /// The cursor position after the step.
    pub to: u64,
    /// The new condition state as JSON text. `None` deletes the state.
    pub state: Vec<(ConditionStateKey, Option<String>)>,
    /// The jobs to enqueue. A job whose ID already exists is ignored, unless it was cancelled by a
    /// retraction, in which case it is requeued.
    pub jobs: Vec<NewJob>,
    /// Occurrences that a reorg has retracted. Those of their jobs that no worker has started are cancelled.
    /// This is applied before `jobs`.
    pub retracted: Vec<Uuid>,
    /// The notifications to receivers about those retractions.
    pub retractions: Vec<RetractionJob>,
    /// The changes of the stream's watches.
    pub watch_changes: WatchChanges,
    /// One record per processed event.
    pub processed: Vec<ProcessedEvent>,
    /// The name of the process that matched them.
    pub processor: String,
    /// The lagging organization for which this step catches up. Its own position moves from `from` to `to`,
    /// and only its jobs are cancelled. `None` for a normal step, which covers all organizations that are not
    /// lagging.
    pub lagging_tenant: Option<TenantId>,
    /// The lane's lease, required while any organization is lagging. Without it, a step could miss an
    /// organization that another process has rejoined to the cursor.
    pub lease: Option<Lease>,
}

/// The record that an event was matched, kept for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessedEvent {
    /// The event.
    pub event_id: EventId,
    /// The event's sequence number.
    pub sequence_number: u64,
    /// When it was matched.
    pub processed_at: Timestamp,
    /// How long matching took, in microseconds.
    pub duration_us: u64,
    /// The number of triggers that matched.
    pub triggers_matched: u32,
    /// The number of jobs created.
    pub actions_enqueued: u32,
    /// Why it was set aside, if it was.
    pub problem: Option<String>,
}

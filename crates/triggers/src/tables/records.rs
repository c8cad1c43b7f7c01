//! What a store keeps of triggers: the rules, what they remember, and what a step of matching writes.
//!
//! The store keeps conditions as texts, and does not interpret them.

use bowline_deliveries::tables::{ActionRecord, BreakerSettings, NewJob};
use bowline_store::Lease;
use bowline_types::{EventId, StreamId, TenantId, Timestamp};
use uuid::Uuid;

use super::Watching;

/// Why a job is cancelled whose trigger is gone.
pub(crate) const TRIGGER_DELETED: &str = "its trigger was deleted";

/// Microseconds that a deletion is remembered, so that every process hears of it: a week.
pub(crate) const DELETED_KEPT: i64 = 7 * 24 * 60 * 60 * 1_000_000;

/// Deleted triggers that one deletion forgets at most.
pub(crate) const FORGOTTEN_MAX: i64 = 100;

/// A rule of an organization: which events it matches, and what is done then. Written and read as a whole.
#[derive(Debug, Clone, PartialEq)]
pub struct TriggerRecord {
    /// Its name for machines.
    pub trigger_id: Uuid,
    /// The owner.
    pub tenant_id: TenantId,
    /// Its name for people.
    pub name: String,
    /// Its purpose, in words.
    pub description: Option<String>,
    /// Only events of that chain; of every chain if absent.
    pub chain_id: Option<u64>,
    /// Only events of that registry; of every registry if absent.
    pub registry: Option<String>,
    /// Whether it is matched.
    pub enabled: bool,
    /// Whether a condition remembers something.
    pub is_stateful: bool,
    /// How its circuit breaker behaves.
    pub breaker: BreakerSettings,
    /// All must hold; none matches every event.
    pub conditions: Vec<ConditionRecord>,
    /// The actions, in no order.
    pub actions: Vec<ActionRecord>,
    /// When it was made; earlier events never match.
    pub created_at: Timestamp,
    /// When it was last changed.
    pub updated_at: Timestamp,
    /// Grows with every change of any trigger of the store: a reader that knows all up to a revision asks for what
    /// came after it. Given by the store.
    pub revision: u64,
}

impl TriggerRecord {
    /// Whether it is an endpoint: a trigger whose only action has the trigger's own id. So a job for an endpoint has one id,
    /// whichever triggers lead to it.
    pub fn is_endpoint(&self) -> bool {
        matches!(self.actions.as_slice(), [action] if action.action_id == self.trigger_id)
    }

    /// Bytes of its texts, about.
    pub(crate) fn text_bytes(&self) -> usize {
        let text = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        let conditions = self.conditions.iter().map(|one| text(&one.value) + text(&one.config));
        let actions =
            self.actions.iter().map(|one| one.config.len() + one.sealed.as_ref().map_or(0, Vec::len));
        conditions.sum::<usize>() + actions.sum::<usize>()
    }
}

/// A condition as it was given; what it means is not the store's business.
#[derive(Debug, Clone, PartialEq)]
pub struct ConditionRecord {
    /// Its name.
    pub condition_id: Uuid,
    /// `agent_id_equals` and so on.
    pub condition_type: String,
    /// The field.
    pub field: Option<String>,
    /// The operator.
    pub operator: Option<String>,
    /// The value, as JSON text.
    pub value: Option<String>,
    /// Everything else, as JSON text of an object.
    pub config: Option<String>,
}

/// Which triggers to list.
#[derive(Debug, Clone, Copy, Default)]
pub struct TriggerFilter {
    /// Only of that organization.
    pub tenant_id: Option<TenantId>,
    /// Only those that are, or are not, matched.
    pub enabled: Option<bool>,
    /// Only of that chain.
    pub chain_id: Option<u64>,
    /// Only endpoints, or only those that are none.
    pub is_endpoint: Option<bool>,
    /// How many to leave out first.
    pub offset: u64,
    /// How many at most.
    pub limit: usize,
}

/// Bytes of triggers that are read at a time, about.
pub(crate) const CHANGES_BYTES_MAX: usize = 8 << 20;

/// Bytes of state after which a trigger's memory is listed no further: a window has thousands of times.
pub(crate) const STATE_BYTES_MAX: usize = 1 << 20;

/// The memory that a trigger takes, and what all of its organization may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TriggerRoom {
    /// Bytes of memory that the trigger takes in a process that matches.
    pub bytes: u64,
    /// Triggers of its organization.
    pub triggers_max: u64,
    /// Bytes that these take.
    pub bytes_max: u64,
}

impl TriggerRoom {
    /// Why a trigger has no room beside so many others of its organization, which take so many bytes.
    pub(crate) fn refusal(self, is_new: bool, others: u64, bytes: u64) -> Option<PutTrigger> {
        if is_new && others >= self.triggers_max {
            return Some(PutTrigger::TooMany { max: self.triggers_max });
        }
        let is_too_large = bytes.saturating_add(self.bytes) > self.bytes_max;
        is_too_large.then_some(PutTrigger::TooLarge { max: self.bytes_max })
    }
}

/// The result of a change of a trigger.
#[derive(Debug, Clone, PartialEq)]
pub enum PutTrigger {
    /// It is written; with its new revision.
    Written(u64),
    /// It is not there, or not that organization's.
    Absent,
    /// Another call changed it since; with its present revision.
    Changed(u64),
    /// The organization has as many as it may have.
    TooMany {
        /// How many those are.
        max: u64,
    },
    /// The organization's triggers would take more memory than they may.
    TooLarge {
        /// Bytes that they may take.
        max: u64,
    },
}

/// A trigger's change, as a reader that keeps all of them sees it.
#[derive(Debug, Clone, PartialEq)]
pub enum TriggerChange {
    /// It is there, and like this.
    Put(Box<TriggerRecord>),
    /// It is gone.
    Deleted {
        /// Which.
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

/// The state of one condition of a trigger for one subject of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StateKey {
    /// The trigger.
    pub trigger_id: Uuid,
    /// Its condition.
    pub condition_id: Uuid,
    /// The stream of the events: one process at a time matches it, and only that process writes this.
    pub stream: StreamId,
    /// The agent, as text; empty for events without one.
    pub subject: String,
}

/// The word to a receiver that a chain took back what it was told.
#[derive(Debug, Clone, PartialEq)]
pub struct Retraction {
    /// The job that says so.
    pub job: NewJob,
    /// The job that told it: only if it was begun the receiver hears more, and it waits again if the event comes back.
    pub told: Uuid,
}

/// A step of matching: everything that comes of the events `from + 1 ..= to` of a stream.
#[derive(Debug, Clone)]
pub struct MatchCommit {
    /// The follower whose cursor moves.
    pub follower: &'static str,
    /// The stream.
    pub stream: StreamId,
    /// The cursor before, which must be the stored one.
    pub from: u64,
    /// The cursor afterwards.
    pub to: u64,
    /// The new state, as JSON text; none deletes it.
    pub state: Vec<(StateKey, Option<String>)>,
    /// Jobs. One whose id is there already changes nothing, unless it was cancelled by a retraction: then it waits
    /// again.
    pub jobs: Vec<NewJob>,
    /// Occurrences that the chain has taken back: their jobs that no worker has begun are cancelled. Applied before
    /// `jobs`.
    pub retracted: Vec<Uuid>,
    /// The messages to receivers about it.
    pub retractions: Vec<Retraction>,
    /// The changes of the stream's watches.
    pub watching: Watching,
    /// A row an event.
    pub processed: Vec<ProcessedEvent>,
    /// The name of the process that matched them.
    pub processor: String,
    /// The organization whose matching alone this is, behind the stream's cursor: its own place moves from `from` to
    /// `to`, and only its jobs are cancelled. None for all that are not behind.
    pub behind: Option<TenantId>,
    /// The lane's lease, needed while an organization is behind: a step without it would miss an organization that another
    /// process has taken back.
    pub lease: Option<Lease>,
}

/// That an event was matched, for operators to see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessedEvent {
    /// The event.
    pub event_id: EventId,
    /// Its number.
    pub sequence_number: u64,
    /// When.
    pub processed_at: Timestamp,
    /// Microseconds that it took.
    pub duration_us: u64,
    /// Triggers that matched.
    pub triggers_matched: u32,
    /// Jobs that came of it.
    pub actions_enqueued: u32,
    /// Why it was set aside, if it was.
    pub problem: Option<String>,
}

//! Rules of the audit for triggers, their jobs and the marks of matching, as SQL conditions for both engines.
//!
//! Each condition names rows that break a rule. A rule is one that every write keeps in one transaction, so that a store in
//! use has no such row either.

use bowline_types::StreamId;
use uuid::Uuid;

/// Which rule is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TriggerFault {
    /// A trigger's job has another id than trigger, action and occurrence make.
    JobId,
    /// A trigger's job is of an event that the line does not have under its number.
    JobEvent,
    /// A condition or an action is of no trigger, or of one that was deleted.
    StrayPart,
    /// A trigger's revision is higher than the epoch that readers wait for.
    Revision,
    /// An event is marked as matched that matching's cursor has not come to.
    Mark,
    /// A mark names another event than the line has under its number.
    MarkedEvent,
}

impl TriggerFault {
    /// The expected state.
    pub const fn expected(self) -> &'static str {
        match self {
            Self::JobId => "the id derived from the trigger, action and occurrence",
            Self::JobEvent => "a job for an event on the line",
            Self::StrayPart => "an existing parent trigger",
            Self::Revision => "a revision up to the epoch of triggers",
            Self::Mark => "marks up to the cursor of matching",
            Self::MarkedEvent => "a mark of the event under its number",
        }
    }
}

/// A row that breaks a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TriggerBreak {
    /// Which rule.
    pub fault: TriggerFault,
    /// The stream and the number of the event; none of a part and a revision.
    pub place: Option<(StreamId, u64)>,
    /// Which row, for people.
    pub subject: String,
    /// The state that was found.
    pub found: String,
}

/// The names that a job's id is made of.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JobNames {
    pub(crate) job_id: Uuid,
    pub(crate) trigger_id: Uuid,
    pub(crate) action_id: Uuid,
    pub(crate) occurrence: Uuid,
    pub(crate) stream: StreamId,
    pub(crate) sequence_number: u64,
}

impl JobNames {
    /// The break, if the id is another one.
    pub(crate) fn judge(&self) -> Option<TriggerBreak> {
        let made = crate::matching::job_id(self.trigger_id, self.action_id, self.occurrence);
        (made != self.job_id).then(|| TriggerBreak {
            fault: TriggerFault::JobId,
            place: Some((self.stream, self.sequence_number)),
            subject: format!("job of trigger {}", self.trigger_id),
            found: self.job_id.to_string(),
        })
    }
}

/// Jobs that are read at a time.
pub(crate) const JOBS_AT_ONCE: i64 = 10_000;

//! The owners of jobs: a job names its owner and one of the owner's actions.
//!
//! Workers know no subsystem. They ask the [`JobOwners`] of the owner's kind for the actions and the breaker's settings;
//! a subsystem implements that trait over its own tables and `node` registers it. An owner that is gone cancels its
//! jobs; a kind that this process does not know leaves them to other processes.

mod cache;

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use bowline_store::StoreError;
use bowline_types::{TenantId, Timestamp};
use serde_json::Value;
use uuid::Uuid;

use crate::protection::{Author, Authorship, ProtectingAction};
use crate::tables::{ActionRecord, BreakerSettings, NewJob};

pub(crate) use self::cache::{OwnerCache, ReadyOwner};

/// The member of a webhook's body that is the event as it was signed. An event's fields MUST NOT have this name.
pub const SIGNED_EVENT: &str = "signed_event";

/// A kind of owners: a word such as `trigger`. Headers and template fields are named after it. A row may name one that this
/// binary has no part for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct OwnerKind {
    /// The word, and zeros behind it.
    letters: [u8; Self::BYTES_MAX],
}

impl OwnerKind {
    /// Bytes of a word at most.
    const BYTES_MAX: usize = 20;

    /// The kind of that word: 1 to 20 lower-case letters.
    ///
    /// # Panics
    /// On any other word; a constant is refused by the compiler.
    pub const fn new(word: &'static str) -> Self {
        assert!(Self::is_word(word.as_bytes()), "a kind has 1 to 20 lower-case letters");
        Self::of(word.as_bytes())
    }

    /// The kind of that word; none if it can't be one.
    pub const fn parse(word: &str) -> Option<Self> {
        if Self::is_word(word.as_bytes()) { Some(Self::of(word.as_bytes())) } else { None }
    }

    const fn is_word(bytes: &[u8]) -> bool {
        let mut index = 0;
        while index < bytes.len() {
            if !bytes[index].is_ascii_lowercase() {
                return false;
            }
            index += 1;
        }
        !bytes.is_empty() && bytes.len() <= Self::BYTES_MAX
    }

    const fn of(bytes: &[u8]) -> Self {
        let (mut letters, mut index) = ([0; Self::BYTES_MAX], 0);
        while index < bytes.len() {
            letters[index] = bytes[index];
            index += 1;
        }
        Self { letters }
    }

    /// The word.
    pub fn as_str(&self) -> &str {
        let end = self.letters.iter().position(|letter| *letter == 0).unwrap_or(Self::BYTES_MAX);
        std::str::from_utf8(&self.letters[..end]).unwrap_or_default()
    }
}

impl fmt::Debug for OwnerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OwnerKind({})", self.as_str())
    }
}

impl fmt::Display for OwnerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The owner of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct JobOwner {
    /// Which subsystem knows it.
    pub kind: OwnerKind,
    /// Its id there.
    pub id: Uuid,
}

/// An owner as far as deliveries go.
#[derive(Debug, Clone)]
pub struct OwnerRecord {
    /// Its organization.
    pub tenant_id: TenantId,
    /// Its name for people; templates name it `KIND_name`.
    pub name: String,
    /// Whether its jobs are delivered; those of a disabled one are parked, or wait.
    pub is_enabled: bool,
    /// When the breaker before its deliveries opens and closes.
    pub breaker: BreakerSettings,
    /// Its actions, with their secrets sealed.
    pub actions: Vec<ActionRecord>,
}

/// Which owners changed.
#[derive(Debug, Clone, Default)]
pub struct OwnerChanges {
    /// Those that were written or deleted after the revision that was asked for.
    pub changed: Vec<Uuid>,
    /// Every change up to this revision is among them; below [`JobOwners::revision`] only if another call has the rest.
    pub revision: u64,
}

/// The owners of one kind, as the subsystem that has them answers.
///
/// Workers keep what [`Self::owner`] returns until [`Self::changes`] names the owner. An implementation MUST raise
/// [`Self::revision`] with every change of an action or a breaker's settings, and MUST NOT answer [`Self::owner`] from a
/// copy that is older than the revision it told.
#[async_trait]
pub trait JobOwners: fmt::Debug + Send + Sync + 'static {
    /// The kind.
    fn kind(&self) -> OwnerKind;

    /// One owner; none if it was deleted.
    async fn owner(&self, id: Uuid) -> Result<Option<OwnerRecord>, StoreError>;

    /// What users call this owner, where one kind has several sorts. Derived events record it.
    async fn noun(&self, _id: Uuid) -> Result<String, StoreError> {
        Ok(self.kind().to_string())
    }

    /// Who wrote an owner's actions. A kind that others than administrators can write MUST implement it, and MUST raise
    /// [`Self::revision`] whenever the result changes.
    async fn authorship(&self, _id: Uuid) -> Result<Authorship, StoreError> {
        Ok(Authorship { author: Author::Administrator, revision: 0 })
    }

    /// The named actions that protect their destinations in an organization. Damaged ones MUST be included.
    async fn protecting_actions(&self, _tenant_id: TenantId) -> Result<Vec<ProtectingAction>, StoreError> {
        Ok(Vec::new())
    }

    /// The revision up to which this process knows that owners changed. It costs no round trip.
    fn revision(&self) -> u64;

    /// The owners that changed after that revision.
    async fn changes(&self, after: u64) -> Result<OwnerChanges, StoreError>;

    /// The text of an event that a job only names, as JSON of an object; none if the event is not there. Owners whose jobs
    /// all have the text have nothing to tell.
    async fn event(&self, _job: &NewJob) -> Result<Option<Arc<str>>, StoreError> {
        Ok(None)
    }

    /// The text to send in place of the job's, if it has a secret for the recipient. Only the worker that makes an attempt
    /// asks for it, so no route shows it.
    async fn confidential_event(&self, _job: &NewJob) -> Result<Option<String>, StoreError> {
        Ok(None)
    }

    /// The event of a job as it was signed, as JSON of an object, which webhooks carry beside its fields; none if there is no
    /// event that an organization signed.
    async fn signed_event(&self, _job: &NewJob) -> Result<Option<String>, StoreError> {
        Ok(None)
    }

    /// The JSON of the unchanged payload of a job's event; none if it is encrypted or removed.
    async fn payload(&self, _job: &NewJob) -> Result<Option<String>, StoreError> {
        Ok(None)
    }

    /// Disables an action, so that nothing more is sent by it: its receiver is gone for good. False if the owner can't, or if
    /// it is disabled already.
    async fn disable_action(&self, _id: Uuid, _action_id: Uuid, _now: Timestamp) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// An event of this kind's jobs that never happened, for test sends: a JSON object.
    fn example_event(&self) -> Value;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_is_a_word_of_lower_case_letters() {
        let longest = "a".repeat(OwnerKind::BYTES_MAX);
        for word in ["trigger", "a", &longest] {
            assert_eq!(OwnerKind::parse(word).unwrap().as_str(), word);
        }
        for word in ["", "Trigger", "a b", "a1", "a\0", &(longest + "a")] {
            assert_eq!(OwnerKind::parse(word), None, "{word:?}");
        }
        assert!(OwnerKind::new("agent") < OwnerKind::new("agents"));
    }
}

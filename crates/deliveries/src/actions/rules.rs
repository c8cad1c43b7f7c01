//! The operations on an action for subsystems that have some: check it, seal its secrets, show it.
//! Sending it is not among these: workers do that.

use std::fmt::{self, Debug};

use bowline_types::{TenantId, Timestamp};
use serde_json::{Map, Value};
use uuid::Uuid;

use crate::FieldProblem;
use crate::tables::ActionRecord;

/// An action's settings as the store keeps them.
#[derive(Debug, Clone, PartialEq)]
pub struct SealedConfig {
    /// JSON text of an object without secrets.
    pub config: String,
    /// The secrets, encrypted.
    pub sealed: Option<Vec<u8>>,
}

/// The names that templates of an action may use.
#[derive(Debug, Clone, Copy)]
pub enum TemplateNames<'a> {
    /// Every name: events of an operator's own contract have fields of their own.
    Any,
    /// Every name, in an action that was already accepted. Limits on new templates do not apply.
    Stored,
    /// These, and those that every job has: `job_id` and `event_id`.
    These(&'a [&'a str]),
}

/// Template names that every job has.
const NAMES_OF_JOBS: [&str; 2] = ["job_id", "event_id"];

impl TemplateNames<'_> {
    pub(crate) fn has(&self, name: &str) -> bool {
        match self {
            Self::Any | Self::Stored => true,
            Self::These(names) => names.contains(&name) || NAMES_OF_JOBS.contains(&name),
        }
    }
}

/// The context in which an action is checked and sealed.
#[derive(Debug, Clone, Copy)]
pub struct ActionScope<'a> {
    /// The organization: it decides which addresses deliveries may reach, and its secrets open for no other one.
    pub tenant_id: TenantId,
    /// The fields of the events that set the action off.
    pub names: TemplateNames<'a>,
}

/// A new signing secret of an action.
#[derive(Clone, Copy)]
pub struct SecretRotation<'a> {
    /// The secret, which signs from now on.
    pub secret: &'a str,
    /// The time.
    pub now: Timestamp,
    /// The secrets before it sign until then.
    pub old_until: Timestamp,
}

impl fmt::Debug for SecretRotation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretRotation").field("old_until", &self.old_until).finish_non_exhaustive()
    }
}

/// The rules of actions.
pub trait ActionRules: Debug + Send + Sync + 'static {
    /// Whether this process's settings name a mail server.
    fn has_mail_server(&self) -> bool {
        false
    }

    /// Problems of an action. Each names its field's path: `action_type`, `config` or below `config`.
    /// `before` is the action that these settings replace: a masked secret stands for the one of `before`.
    fn check(
        &self,
        scope: ActionScope<'_>,
        action_type: &str,
        config: &Value,
        before: Option<&ActionRecord>,
    ) -> Vec<FieldProblem>;

    /// Splits settings that passed [`Self::check`] into a readable and an encrypted part, which is bound to the
    /// organization and the action's id.
    ///
    /// # Errors
    /// Why the secrets can't be encrypted, for people.
    fn seal(
        &self,
        scope: ActionScope<'_>,
        action_id: Uuid,
        config: &Value,
        before: Option<&ActionRecord>,
    ) -> Result<SealedConfig, String>;

    /// The settings of a webhook with one more signing secret, before the others.
    ///
    /// # Errors
    /// Why the action's secrets can't be opened or encrypted, for people.
    fn with_secret(
        &self,
        tenant_id: TenantId,
        action: &ActionRecord,
        rotation: SecretRotation<'_>,
    ) -> Result<SealedConfig, String>;

    /// The settings as they are shown: every secret is replaced by a mask.
    fn masked(&self, action: &ActionRecord) -> Value;

    /// The names of the settings, including secret ones, in which `config` differs from a stored action.
    fn changed_settings(
        &self,
        _tenant_id: TenantId,
        config: &Map<String, Value>,
        stored: &ActionRecord,
    ) -> Vec<String> {
        differing(self.masked(stored).as_object().unwrap_or(&Map::new()), config)
    }
}

pub(super) fn differing(old: &Map<String, Value>, new: &Map<String, Value>) -> Vec<String> {
    let added = new.keys().filter(|name| !old.contains_key(*name));
    old.keys().filter(|name| old.get(*name) != new.get(*name)).chain(added).cloned().collect()
}

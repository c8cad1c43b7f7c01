//! People of an organization: their stored data, and the fields that an administrator may set.
//!
//! A person signs events with a key of their own. The node holds it, sealed, unless the person brings a public key and keeps the
//! secret one. Nothing here shows a password, its hash or a key.

use bowline_types::{AgentId, Timestamp};
use bowline_ves::{AgentPublicKey, Hash};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::definition::{Problem, is_role, problem_of_name};
use crate::instance::Named;
use crate::messages::Mailbox;
use crate::record::{Absent, Roles};
use crate::wallet::wallet_key;

/// The role of an organization's administrators.
pub(crate) const ADMIN: &str = "ADMIN";
/// The role that may read every approval.
pub(crate) const AUDITOR: &str = "AUDITOR";
/// The role that API keys have in transitions.
pub(crate) const MACHINE: &str = "MACHINE";

const ROLES_MAX: usize = 32;
const PASSWORD_CHARS_MIN: usize = 12;
const PASSWORD_CHARS_MAX: usize = 1_000;

/// A person's delegate, and the end of the delegation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Delegate {
    /// The person who stands in.
    #[schema(value_type = String, format = "uuid")]
    pub(crate) id: AgentId,
    /// The last moment of it.
    #[schema(value_type = String, format = "date-time")]
    pub(crate) until: Timestamp,
}

/// An invitation to choose a password; only the hash of its token is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Invitation {
    pub(crate) token: Hash,
    pub(crate) until: Timestamp,
}

/// A person, as a row has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Person {
    pub(crate) id: AgentId,
    /// The name to sign in with, in lower case.
    pub(crate) login: String,
    pub(crate) name: String,
    pub(crate) roles: Roles,
    pub(crate) is_active: bool,
    /// None for a person who can't sign in yet.
    pub(crate) password: Option<String>,
    pub(crate) public_key: AgentPublicKey,
    pub(crate) key_id: u32,
    /// The signing key as the node holds it; none if only the person has it.
    pub(crate) sealed_key: Option<String>,
    pub(crate) delegate: Option<Delegate>,
    /// The open invitation to choose a password.
    #[serde(default)]
    pub(crate) invitation: Option<Invitation>,
    /// The person's address and topics for messages, if they are set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mailbox: Option<Mailbox>,
    pub(crate) created_at: Timestamp,
}

impl Person {
    /// Whether the person signs in with a Casper wallet, which can also sign decisions.
    pub(crate) fn has_wallet(&self) -> bool {
        wallet_key(&self.login).is_ok()
    }

    /// The person by name.
    pub(crate) fn named(&self) -> Named {
        Named { id: self.id, name: self.name.clone() }
    }

    /// The person's delegate now.
    pub(crate) fn delegate_at(&self, now: Timestamp) -> Option<AgentId> {
        self.delegate.filter(|delegate| delegate.until > now).map(|delegate| delegate.id)
    }

    /// The person as the absent one of an event.
    pub(crate) fn absent(self) -> Absent {
        Absent { id: self.id, name: self.name, roles: self.roles }
    }
}

/// A person to be made.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewPerson {
    /// The name to sign in with; capital letters don't count.
    pub login: String,
    /// The name for people.
    pub name: String,
    /// The roles.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub roles: Roles,
    /// The password; the person can't sign in without one.
    pub password: Option<String>,
    /// The person's own key; the node makes and holds one if it is absent.
    #[schema(value_type = Option<String>)]
    pub public_key: Option<AgentPublicKey>,
}

/// An administrator's change of a person; absent fields stay.
#[derive(Debug, Clone, Default, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PersonChange {
    /// The name for people.
    pub name: Option<String>,
    /// The roles.
    #[schema(value_type = Option<Vec<String>>)]
    pub roles: Option<Roles>,
    /// Whether the person may sign in and act.
    pub is_active: Option<bool>,
    /// The password. All sessions of the person end.
    pub password: Option<String>,
}

/// The spelling of a name to sign in with.
pub(crate) fn login_of(text: &str) -> String {
    text.trim().to_lowercase()
}

/// Problems of a name, roles and a password.
pub(crate) fn problems(name: Option<&str>, roles: Option<&Roles>, password: Option<&str>) -> Vec<Problem> {
    let mut problems = Vec::new();
    if let Some(problem) = name.and_then(problem_of_name) {
        problems.push(Problem::new("name", problem));
    }
    if roles.is_some_and(|roles| roles.len() > ROLES_MAX || !roles.iter().all(|role| is_role(role))) {
        problems
            .push(Problem::new("roles", format!("takes {ROLES_MAX} roles at most, each of A-Z, 0-9 and _")));
    }
    let fits = |password: &str| (PASSWORD_CHARS_MIN..=PASSWORD_CHARS_MAX).contains(&password.chars().count());
    if password.is_some_and(|password| !fits(password)) {
        let message = format!("takes {PASSWORD_CHARS_MIN} to {PASSWORD_CHARS_MAX} characters");
        problems.push(Problem::new("password", message));
    }
    problems
}

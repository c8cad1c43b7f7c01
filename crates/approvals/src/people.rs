//! The people of an organization: their stored data, and the fields that an administrator may set.
//!
//! Each person signs events with their own key. The node stores it encrypted, unless the person supplies a
//! public key and keeps the private key. Nothing here exposes a password, its hash or a key.

use bowline_types::{AgentId, Timestamp};
use bowline_ves::{AgentPublicKey, Hash};
pub(crate) use bowline_workflow::{ADMIN, MACHINE};
use serde::{Deserialize, Deserializer, Serialize};
use unicode_normalization::UnicodeNormalization as _;
use utoipa::ToSchema;

use crate::definition::{Problem, hash_of, is_role, problem_of_name};
use crate::instance::{Candidate, Named};
use crate::messages::NotificationPreferences;
use crate::migration::ImportedPersonState;
use crate::passkeys::PersonPasskeys;
use crate::record::{Absent, Affiliation, Roles};
use crate::wallet::wallet_key;

/// The role that may read every approval.
pub(crate) const AUDITOR: &str = "AUDITOR";

const ROLES_MAX: usize = 32;
const PASSWORD_CHARS_MIN: usize = 12;
const PASSWORD_CHARS_MAX: usize = 1_000;

/// A person's delegate, and the period of the delegation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Delegate {
    /// The delegate.
    #[schema(value_type = String, format = "uuid")]
    pub(crate) id: AgentId,
    /// When it starts; absent if it started immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = "date-time")]
    pub(crate) from: Option<Timestamp>,
    /// When the delegation ends.
    #[schema(value_type = String, format = "date-time")]
    pub(crate) until: Timestamp,
}

impl Delegate {
    /// Whether both delegations are in effect at some moment from `now` on.
    pub(crate) fn overlaps(self, other: Self, now: Timestamp) -> bool {
        self.from.max(other.from).unwrap_or(now).max(now) < self.until.min(other.until)
    }
}

/// An invitation to choose a password; only the hash of its token is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredInvitation {
    pub(crate) token: Hash,
    pub(crate) until: Timestamp,
}

/// A person, as stored in the database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Person {
    pub(crate) id: AgentId,
    /// The login name, in lowercase.
    pub(crate) login: String,
    pub(crate) name: String,
    pub(crate) roles: Roles,
    pub(crate) is_active: bool,
    /// The password hash, or `None` for a person who cannot sign in yet.
    pub(crate) password: Option<String>,
    pub(crate) public_key: AgentPublicKey,
    pub(crate) key_id: u32,
    /// The encrypted signing key, or `None` if only the person has it.
    pub(crate) sealed_key: Option<String>,
    pub(crate) delegate: Option<Delegate>,
    /// A delegation with a start date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) scheduled_delegate: Option<Delegate>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) manager_id: Option<AgentId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) department: Option<String>,
    /// The login before an OpenID identity replaced it, which keeps the person's position in lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) original_login: Option<String>,
    /// The pending invitation to choose a password.
    #[serde(default)]
    pub(crate) invitation: Option<StoredInvitation>,
    /// The person's address and topics for messages, if they are set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mailbox: Option<NotificationPreferences>,
    /// The address from an administrator or the OpenID provider. The person can choose another in `mailbox`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) email: Option<String>,
    #[serde(default, skip_serializing_if = "PersonPasskeys::is_unused")]
    pub(crate) passkeys: PersonPasskeys,
    /// Set if the person was imported from CEWCE.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<Box<ImportedPersonState>>,
    pub(crate) created_at: Timestamp,
    /// The time of the last change, which orders the person's states across restores. Absent until this
    /// release first changes the person.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) changed_at: Option<Timestamp>,
}

impl Person {
    /// Whether the person signs in with a Casper wallet, which can also sign decisions.
    pub(crate) fn has_wallet(&self) -> bool {
        wallet_key(&self.login).is_ok()
    }

    /// A digest of the fields that administrators edit. Its 48 bits fit in a JavaScript number.
    pub(crate) fn version(&self) -> u64 {
        let profile = (&self.name, &self.roles, self.is_active, self.manager_id, &self.department);
        let hash = self.email.as_ref().map_or_else(|| hash_of(&profile), |email| hash_of(&(profile, email)));
        hash.as_bytes()[..6].iter().fold(0, |version, byte| (version << 8) | u64::from(*byte))
    }

    /// Returns the person's ID and name.
    pub(crate) fn id_and_name(&self) -> Named {
        Named { id: self.id, name: self.name.clone() }
    }

    /// Returns the delegate who represents the person at `now`.
    pub(crate) fn delegate_at(&self, now: Timestamp) -> Option<AgentId> {
        let is_in_effect =
            |delegate: &Delegate| (delegate.from.unwrap_or(now)..delegate.until).contains(&now);
        self.delegation().filter(is_in_effect).map(|delegate| delegate.id)
    }

    /// The person's delegation, whether past, current or scheduled.
    pub(crate) fn delegation(&self) -> Option<Delegate> {
        self.delegate.or(self.scheduled_delegate)
    }

    /// The person's manager and department, in the form that routing rules compare.
    pub(crate) fn affiliation(&self) -> Affiliation {
        Affiliation { manager: self.manager_id, department: self.department.as_deref().map(case_folded) }
    }

    /// Whether the person is active and has the same credentials as in an earlier state.
    pub(crate) fn is_active_with_same_credentials(&self, earlier: &Self) -> bool {
        self.is_active
            && self.login == earlier.login
            && self.password == earlier.password
            && self.passkeys.revocation_count() <= earlier.passkeys.revocation_count()
    }

    /// The key by which people are listed. It never changes.
    pub(crate) fn sort_key(&self) -> &str {
        self.original_login.as_deref().unwrap_or(&self.login)
    }

    /// Converts the person into the form in which an event records an absent person.
    pub(crate) fn into_absent(self) -> Absent {
        Absent { id: self.id, name: self.name, roles: self.roles }
    }
}

impl Candidate for Person {
    fn id(&self) -> AgentId {
        self.id
    }

    fn is_active(&self) -> bool {
        self.is_active
    }

    fn roles(&self) -> &Roles {
        &self.roles
    }

    fn affiliation(&self) -> Affiliation {
        self.affiliation()
    }

    fn has_wallet(&self) -> bool {
        self.has_wallet()
    }
}

/// A person to create.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewPerson {
    /// The login name, which is case-insensitive.
    pub login: String,
    /// The display name.
    pub name: String,
    /// The roles.
    #[serde(default)]
    pub roles: Roles,
    /// The password; the person can't sign in without one.
    pub password: Option<String>,
    /// The person's own public key. If it is absent, the node generates and holds a key.
    pub public_key: Option<AgentPublicKey>,
}

/// An administrator's update to a person. Absent fields are left unchanged.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PersonChange {
    /// The display name.
    pub name: Option<String>,
    /// The roles.
    pub roles: Option<Roles>,
    /// Whether the person may sign in and act.
    pub is_active: Option<bool>,
    /// The new password. Setting it ends all of the person's sessions.
    pub password: Option<String>,
}

/// A change of manager, department and address: `None` keeps a value, and `Some(None)` clears it.
#[derive(Debug, Clone, Default)]
pub struct AffiliationChange {
    /// The manager.
    pub manager_id: Option<Option<AgentId>>,
    /// The department.
    pub department: Option<Option<String>>,
    /// The email address.
    pub email: Option<Option<String>>,
}

/// Deserializes a member for which `null` differs from absence.
pub(crate) fn deserialize_nullable<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    value: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(value).map(Some)
}

/// The form in which logins and other names are compared: trimmed, lowercase and in NFC.
pub fn normalized(text: &str) -> String {
    text.trim().to_lowercase().nfc().collect()
}

/// Like [`normalized`], but also equates letters that match only in upper case, such as `ß` and `ss`.
pub(crate) fn case_folded(text: &str) -> String {
    normalized(&normalized(text).to_uppercase())
}

/// The spellings under which a typed login may be stored, best match first. Earlier releases did not normalize logins.
pub(crate) fn login_spellings(typed: &str) -> [String; 3] {
    let login = normalized(typed);
    let decomposed = login.nfd().collect();
    [typed.trim().to_lowercase(), login, decomposed]
}

/// A key that is equal for logins that differ only in Unicode form, character width or invisible characters.
pub(crate) fn lookalike_key(login: &str) -> String {
    let is_invisible = |c: &char| {
        matches!(c, '\u{ad}' | '\u{34f}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}')
            || matches!(c, '\u{2060}'..='\u{206f}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}')
    };
    normalized(&login.chars().filter(|c| !is_invisible(c)).nfkc().collect::<String>())
}

/// Validates a name, roles and a password, and returns the problems found.
pub(crate) fn problems(name: Option<&str>, roles: Option<&Roles>, password: Option<&str>) -> Vec<Problem> {
    let mut problems = Vec::new();
    if let Some(problem) = name.and_then(problem_of_name) {
        problems.push(Problem::new("name", problem));
    }
    if roles.is_some_and(|roles| roles.len() > ROLES_MAX || !roles.iter().all(|role| is_role(role))) {
        problems.push(Problem::new(
            "roles",
            format!("must have at most {ROLES_MAX} roles made of A-Z, 0-9 and _"),
        ));
    }
    let fits = |password: &str| (PASSWORD_CHARS_MIN..=PASSWORD_CHARS_MAX).contains(&password.chars().count());
    if password.is_some_and(|password| !fits(password)) {
        let message = format!("must have {PASSWORD_CHARS_MIN} to {PASSWORD_CHARS_MAX} characters");
        problems.push(Problem::new("password", message));
    }
    problems
}

#[cfg(test)]
mod tests {
    #[test]
    fn departments_match_in_any_case() {
        assert_eq!(
            ["Außendienst", " AUSSENDIENST", "AUẞENDIENST"].map(super::case_folded),
            ["aussendienst"; 3]
        );
    }
}

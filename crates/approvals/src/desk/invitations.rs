//! Invitations: a new person chooses a password that the administrator never knows.
//!
//! An invitation is for one person and works once. It also replaces a forgotten password.

use std::net::IpAddr;

use bowline_store::StoreError;
use bowline_types::{AgentId, Secret, TenantId, Timestamp};

use super::passkeys::{owner_of, user_handle};
use super::{Desk, SignedIn};
use crate::caller::Caller;
use crate::passwords::{hash_of_token, random_text};
use crate::people::{Invitation, Person, problems};
use crate::personnel::{Deed, PersonRecord};
use crate::record::Method;
use crate::refusal::Refusal;

/// The prefix of invitations; the person's id and a secret follow.
const PREFIX: &str = "bwi_";
/// How long one is good.
const DAYS: i64 = 7;
const DAY_MICROS: i64 = 86_400_000_000;

/// The person in an invitation.
pub(super) fn invited(token: &str) -> Option<(TenantId, AgentId)> {
    let (person, _secret) = token.strip_prefix(PREFIX)?.split_once('.')?;
    owner_of(person)
}

impl Person {
    /// Whether an invitation is the person's last one, and not too old.
    pub(super) fn is_invited_by(&self, token: &str, now: Timestamp) -> bool {
        let hash = hash_of_token(token);
        self.is_active
            && self.invitation.is_some_and(|invitation| invitation.token == hash && invitation.until > now)
    }
}

impl Desk {
    /// Invites a person to choose a password; an earlier invitation is good no more.
    ///
    /// # Errors
    /// The caller is no administrator, there is no such person, or the store failed.
    pub async fn invite(&self, by: &Caller, id: AgentId) -> Result<(Secret, Timestamp), Refusal> {
        by.require_admin()?;
        let mut lock = self.lock_people_as(by).await?;
        let mut person = lock.load(id).await?;
        if !person.is_active {
            return Err(Refusal::not_found("person"));
        }
        let until = Timestamp::from_micros(self.now().micros().saturating_add(DAYS * DAY_MICROS));
        let token = format!("{PREFIX}{}.{}", user_handle(by.tenant_id, id), random_text()?);
        person.invitation = Some(Invitation { token: hash_of_token(&token), until });
        lock.save(&person, Some(PersonRecord::new(&by.actor, person.named(), Deed::Invited { until })))
            .await?;
        Ok((Secret::new(token), until))
    }

    /// The person of an invitation of that organization, while it is good.
    pub(super) async fn invited_person(
        &self,
        tenant_id: TenantId,
        token: &str,
    ) -> Result<Option<Person>, StoreError> {
        let now = self.now();
        let Some((_, id)) = invited(token).filter(|(organization, _)| *organization == tenant_id) else {
            return Ok(None);
        };
        Ok(self.person(tenant_id, id).await?.filter(|person| person.is_invited_by(token, now)))
    }

    /// Takes an invitation: the person has that password from now on, and is signed in.
    ///
    /// # Errors
    /// The invitation is unknown, used or too old, the password does not fit, or there were too many attempts.
    pub async fn accept(&self, token: &str, password: &str, address: IpAddr) -> Result<SignedIn, Refusal> {
        let unknown =
            || Refusal::unauthorized("the invitation is unknown, used or expired; ask for a new one");
        let (tenant_id, id) = invited(token).ok_or_else(unknown)?;
        self.admit(&format!("{tenant_id}|{id}"), address)?;
        let problems = problems(None, None, Some(password));
        if !problems.is_empty() {
            return Err(Refusal::invalid(&problems));
        }
        // Checked twice, so that an invalid token costs neither a hash nor the lock.
        self.invited_person(tenant_id, token).await?.ok_or_else(unknown)?;
        let hash = self.0.passwords.hash(password).await?;
        let mut lock = self.lock_people(tenant_id).await?;
        let mut person = lock.load(id).await?;
        if !person.is_invited_by(token, self.now()) {
            return Err(unknown());
        }
        let who = Self::signed_in(tenant_id, person.clone(), Method::Password);
        Self::save_own_password(lock, &who, &mut person, hash).await?;
        self.open_session(tenant_id, person, Method::Password).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invitation_names_its_person_and_other_texts_name_nobody() {
        let ids = user_handle(TenantId::from_bytes([7; 16]), AgentId::from_bytes([7; 16]));
        let person = Some((TenantId::from_bytes([7; 16]), AgentId::from_bytes([7; 16])));
        assert_eq!(invited(&format!("bwi_{ids}.secret")), person);
        for other in ["", "bwi_", "bwi_x.y", "bws_x", &format!("bwi_{ids}")] {
            assert_eq!(invited(other), None, "{other}");
        }
    }
}

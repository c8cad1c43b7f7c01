//! Sessions: people sign in and out, and a request with a session's token is that person's.
//!
//! A token's prefix names the method of sign-in. It can't be changed, since the whole token is hashed.

use std::net::IpAddr;
use std::time::Duration;

use bowline_store::StoreError;
use bowline_types::{AgentId, Secret, TenantId, Timestamp};

use super::{Desk, busy};
use crate::caller::{Caller, Signer};
use crate::definition::problem_of_name;
use crate::metrics;
use crate::passwords::{hash_of_token, method_of_token, new_token};
use crate::people::{Person, PersonChange, login_of};
use crate::personnel::Deed;
use crate::record::{Absent, Actor, Method};
use crate::refusal::Refusal;
use crate::tables::{self, parse};

const HOUR_MICROS: i64 = 3_600_000_000;

/// The answer to a successful sign-in.
#[derive(Debug, Clone)]
pub struct SignedIn {
    /// The token for further requests; no later answer has it.
    pub token: Secret,
    /// When it ends.
    pub expires_at: Timestamp,
    /// The person.
    pub person: AgentId,
}

impl Desk {
    /// Signs a person in.
    ///
    /// # Errors
    /// The name or the password is wrong, there were too many attempts, or the store failed.
    pub async fn sign_in(
        &self,
        tenant_id: TenantId,
        (login, password): (&str, &str),
        address: IpAddr,
    ) -> Result<SignedIn, Refusal> {
        let login = login_of(login);
        let wrong = || {
            metrics::count_sign_in("refused");
            Refusal::unauthorized("the organization, the name or the password is wrong")
        };
        // No person has such a name, and it may be too long to count attempts under.
        if problem_of_name(&login).is_some() {
            return Err(wrong());
        }
        let name = format!("{tenant_id}/{login}");
        self.admit(&name, address)?;
        let kept = tables::person_of_login(&self.0.engine, tenant_id, login).await?;
        let person: Option<Person> = kept.as_deref().map(parse).transpose()?;
        let person = person.filter(|person| person.is_active);
        let known = person.as_ref().and_then(|person| person.password.as_deref());
        let is_right = self.0.passwords.is_right(password, known).await?;
        let Some(person) = person.filter(|_| is_right) else { return Err(wrong()) };
        self.0.attempts.forget(&name, address);
        self.open_session(tenant_id, person, Method::Password).await
    }

    /// Opens a session for a person whom that method has identified.
    pub(super) async fn open_session(
        &self,
        tenant_id: TenantId,
        person: Person,
        method: Method,
    ) -> Result<SignedIn, Refusal> {
        let who = Self::signed_in(tenant_id, person.clone(), method);
        self.tell(&who, person.named(), Deed::SignedIn).await?;
        let (token, now) = (new_token(method)?, self.now());
        let hours = i64::try_from(self.0.config.session_hours).unwrap_or(i64::MAX);
        let expires_at =
            Timestamp::from_micros(now.micros().saturating_add(hours.saturating_mul(HOUR_MICROS)));
        let hash = hash_of_token(token.reveal());
        if !tables::add_session(&self.0.engine, hash, (tenant_id, person.id), (now, expires_at)).await? {
            return Err(busy());
        }
        // A change of the person ends the sessions that are there, and may have come before this one was.
        let after = self.person(tenant_id, person.id).await?;
        let is_same = |after: &Person| (&after.login, &after.password) == (&person.login, &person.password);
        if after.is_none_or(|after| !after.is_active || !is_same(&after)) {
            tables::end_sessions(&self.0.engine, tenant_id, person.id, Some(hash)).await?;
            metrics::count_sign_in("refused");
            return Err(Refusal::unauthorized("the person was changed at this moment: sign in again"));
        }
        metrics::count_sign_in("done");
        Ok(SignedIn { token, expires_at, person: person.id })
    }

    /// How long a person stays signed in.
    pub(crate) fn session_time(&self) -> Duration {
        Duration::from_secs(self.0.config.session_hours.saturating_mul(3_600))
    }

    /// Counts an attempt to sign in.
    pub(super) fn admit(&self, name: &str, address: IpAddr) -> Result<(), Refusal> {
        self.0.attempts.admit(name, address, self.0.config.sign_ins_max).map_err(|seconds| {
            metrics::count_sign_in("limited");
            Refusal::too_many("too many attempts to sign in; wait", seconds)
        })
    }

    /// Ends the session of a token.
    pub(crate) async fn sign_out(&self, caller: &Caller, token: &str) -> Result<(), StoreError> {
        let hash = Some(hash_of_token(token));
        tables::end_sessions(&self.0.engine, caller.tenant_id, caller.actor.id, hash).await
    }

    /// Changes the caller's password. It needs the present one, and a stolen session can't be used to guess it: attempts count.
    pub(crate) async fn change_password(
        &self,
        caller: &Caller,
        current: &str,
        new: String,
        address: IpAddr,
    ) -> Result<(), Refusal> {
        let name = format!("{}|{}", caller.tenant_id, caller.actor.id);
        self.admit(&name, address)?;
        let person = self.person(caller.tenant_id, caller.actor.id).await?;
        let kept = person.and_then(|person| person.password);
        if !self.0.passwords.is_right(current, kept.as_deref()).await? {
            return Err(Refusal::unauthorized("the present password is wrong"));
        }
        self.0.attempts.forget(&name, address);
        let change = PersonChange { password: Some(new), ..PersonChange::default() };
        self.change_person(caller, caller.actor.id, change).await
    }

    /// The person of a session's token.
    ///
    /// # Errors
    /// The session is unknown or has ended.
    pub async fn caller(&self, token: &str) -> Result<Caller, Refusal> {
        let ended = || Refusal::unauthorized("the session is unknown or has ended: sign in again");
        let now = self.now();
        let found = tables::session(&self.0.engine, hash_of_token(token), now).await?;
        let (tenant_id, id) = found.ok_or_else(ended)?;
        let person = self.person(tenant_id, id).await?.filter(|person| person.is_active).ok_or_else(ended)?;
        let absent = self.absent(tenant_id, id, now).await?;
        Ok(Caller { absent, ..Self::signed_in(tenant_id, person, method_of_token(token)) })
    }

    /// The absent people whom a person represents.
    pub(super) async fn absent(
        &self,
        tenant_id: TenantId,
        id: AgentId,
        now: Timestamp,
    ) -> Result<Vec<Absent>, StoreError> {
        let delegators = tables::delegators(&self.0.engine, tenant_id, id).await?;
        let people =
            delegators.iter().map(|person| parse::<Person>(person)).collect::<Result<Vec<_>, _>>()?;
        let is_absent = |person: &Person| person.is_active && person.delegate_at(now) == Some(id);
        Ok(people.into_iter().filter(is_absent).map(Person::absent).collect())
    }

    /// A person with that method of sign-in, as a caller who represents no absent person.
    pub(super) fn signed_in(tenant_id: TenantId, person: Person, method: Method) -> Caller {
        let Person { id, name, roles, public_key: key, key_id, sealed_key, .. } = person;
        let (signer, method) = match sealed_key {
            Some(sealed) => (Signer::Held { sealed, key_id }, method),
            None => (Signer::Own { key_id }, Method::OwnKey),
        };
        let actor = Actor { id, name, roles, key, method };
        Caller { tenant_id, actor, absent: Vec::new(), has_admin_key: false, signer }
    }
}

//! People: administrators add and change them, and a delegate may act for an absent person.
//!
//! A change is written only over the row that it was decided on, so no concurrent change is lost. Each change is on the audit
//! trail before it takes effect.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bowline_store::StoreError;
use bowline_types::{AgentId, EventId, TenantId, Timestamp};
use bowline_ves::SecretKey;

use super::{Desk, RACES_MAX, Statement, busy, payload, place_of_key};
use crate::caller::Caller;
use crate::definition::{Problem, problem_of_name};
use crate::instance::Named;
use crate::metrics;
use crate::people::{Delegate, MACHINE, NewPerson, Person, PersonChange, login_of, problems};
use crate::personnel::{Deed, PERSON, PersonRecord};
use crate::record::{Method, Roles};
use crate::refusal::Refusal;
use crate::tables::{self, parse};
use crate::wallet::{has_form_of_key, wallet_key};

/// People that are read at a time.
const PEOPLE_AT_ONCE: usize = 1_000;

/// The most people of one organization: the check of a workflow's steps reads all of them.
const PEOPLE_MAX: u64 = 10_000;

/// The most people whom one person stands in for: each request of that person reads them, and checks every transition
/// for each.
const STOOD_IN_FOR_MAX: usize = 20;

/// Why a text can't be a name to sign in with, if that is so. One in the form of a wallet's key must be a key that can sign.
fn problem_of_login(login: &str) -> Option<String> {
    problem_of_name(login).or_else(|| wallet_key(login).err().filter(|_| has_form_of_key(login)))
}

impl Desk {
    /// An operator of the node as a caller: may do everything in an organization except decide approvals.
    pub fn operator(&self, tenant_id: TenantId) -> Caller {
        let name = "the node's administrator".to_owned();
        let roles = Roles::from([MACHINE.to_owned()]);
        Caller { has_admin_key: true, ..self.node(tenant_id, Method::ApiKey, name, roles) }
    }

    /// Writes a change of a person into the audit trail. The node always signs it.
    pub(super) async fn tell(&self, by: &Caller, person: Named, deed: Deed) -> Result<(), Refusal> {
        let node = self.node(by.tenant_id, Method::Node, "the node".to_owned(), Roles::new());
        let event_type = deed.event_type();
        let record = PersonRecord { actor: by.actor.clone(), person, deed };
        let statement = Statement {
            entity_type: PERSON,
            id: record.person.id.uuid(),
            event_type,
            payload: payload(&record),
            base_version: None,
        };
        self.write(&node, EventId::random(), statement).await?.ok_or_else(busy)?;
        metrics::count(event_type);
        Ok(())
    }

    /// Makes a person, with a signing key that the node holds if the person brings none.
    ///
    /// # Errors
    /// A field has an invalid value, the name to sign in with is taken, or the store failed.
    pub async fn add_person(&self, by: &Caller, new: NewPerson) -> Result<AgentId, Refusal> {
        let tenant_id = by.tenant_id;
        let mut problems = problems(Some(&new.name), Some(&new.roles), new.password.as_deref());
        let login = login_of(&new.login);
        problems.extend(problem_of_login(&login).map(|problem| Problem::new("login", problem)));
        if !problems.is_empty() {
            return Err(Refusal::invalid(&problems));
        }
        let taken = || Refusal::new(409, "DUPLICATE_ENTRY", "another person signs in with that name");
        if tables::person_of_login(&self.0.engine, tenant_id, login.clone()).await?.is_some() {
            return Err(taken());
        }
        if tables::people_count(&self.0.engine, tenant_id).await? >= PEOPLE_MAX {
            let message = format!("the organization has {PEOPLE_MAX} people already, which is its limit");
            return Err(Refusal::new(409, "TOO_MANY_PEOPLE", message));
        }
        let id = AgentId::random();
        let (public_key, sealed_key) = match new.public_key {
            Some(key) => (key, None),
            None => {
                let failed = |error: String| Refusal::new(500, "SIGNING_UNAVAILABLE", error);
                let key = SecretKey::random().map_err(|error| failed(error.to_string()))?;
                let sealed = self.0.sealer.seal(&key.seed(), &place_of_key(tenant_id, id));
                let sealed = sealed.map_err(|error| failed(error.to_string()))?;
                (key.public(), Some(STANDARD_NO_PAD.encode(sealed)))
            }
        };
        let password = match &new.password {
            Some(password) => Some(self.0.passwords.hash(password).await?),
            None => None,
        };
        let person = Person {
            id,
            login: login.clone(),
            name: new.name,
            roles: new.roles,
            is_active: true,
            password,
            public_key,
            key_id: self.register(tenant_id, id, &public_key.to_bytes()).await?,
            sealed_key,
            delegate: None,
            invitation: None,
            mailbox: None,
            created_at: self.now(),
        };
        self.tell(by, person.named(), Deed::Added { roles: person.roles.clone() }).await?;
        match tables::add_person(&self.0.engine, tenant_id, id, login, payload(&person)).await? {
            true => Ok(id),
            false => Err(taken()),
        }
    }

    pub(crate) async fn person(
        &self,
        tenant_id: TenantId,
        id: AgentId,
    ) -> Result<Option<Person>, StoreError> {
        let kept = tables::person(&self.0.engine, tenant_id, id).await?;
        kept.as_deref().map(parse).transpose()
    }

    /// People behind a name to sign in with, ascending by it.
    pub(crate) async fn people(
        &self,
        tenant_id: TenantId,
        after: String,
        limit: usize,
    ) -> Result<Vec<Person>, StoreError> {
        let people = tables::people(&self.0.engine, tenant_id, after, limit).await?;
        people.iter().map(|person| parse(person)).collect()
    }

    /// Everyone who may act.
    pub(super) async fn active_people(&self, tenant_id: TenantId) -> Result<Vec<Person>, StoreError> {
        self.of_active_people(tenant_id, Some).await
    }

    /// The result of `part` for each person who may act. Only these results are kept while the next page is read.
    async fn of_active_people<T: Send>(
        &self,
        tenant_id: TenantId,
        part: impl Fn(Person) -> Option<T> + Send,
    ) -> Result<Vec<T>, StoreError> {
        let (mut parts, mut after) = (Vec::new(), String::new());
        loop {
            let people = self.people(tenant_id, after, PEOPLE_AT_ONCE).await?;
            let Some(last) = people.last().map(|person| person.login.clone()) else { return Ok(parts) };
            parts.extend(people.into_iter().filter(|person| person.is_active).filter_map(&part));
            after = last;
        }
    }

    /// The roles of each person who may act and passes the filter.
    pub(crate) async fn staff(
        &self,
        tenant_id: TenantId,
        is_meant: fn(&Person) -> bool,
    ) -> Result<Vec<Roles>, StoreError> {
        self.of_active_people(tenant_id, |person| is_meant(&person).then_some(person.roles)).await
    }

    /// Changes a person as `change` says.
    pub(super) async fn change(
        &self,
        tenant_id: TenantId,
        id: AgentId,
        change: impl Fn(&mut Person) + Send,
    ) -> Result<Person, Refusal> {
        for _ in 0..RACES_MAX {
            let before = tables::person(&self.0.engine, tenant_id, id).await?;
            let before = before.ok_or_else(|| Refusal::not_found("person"))?;
            let mut person: Person = parse(&before)?;
            change(&mut person);
            let after = payload(&person);
            let columns = (person.login.clone(), person.delegate.map(|delegate| delegate.id));
            if tables::change_person(&self.0.engine, (tenant_id, id), columns, before, after).await? {
                return Ok(person);
            }
        }
        Err(busy())
    }

    /// Applies an administrator's change to a person. Deactivation and a new password end the person's sessions and open
    /// invitation.
    ///
    /// # Errors
    /// There is no such person, a field has no right value, or the store failed.
    pub async fn change_person(&self, by: &Caller, id: AgentId, new: PersonChange) -> Result<(), Refusal> {
        let tenant_id = by.tenant_id;
        let problems = problems(new.name.as_deref(), new.roles.as_ref(), new.password.as_deref());
        if !problems.is_empty() {
            return Err(Refusal::invalid(&problems));
        }
        let password = match &new.password {
            Some(password) => Some(self.0.passwords.hash(password).await?),
            None => None,
        };
        let person = self.person(tenant_id, id).await?.ok_or_else(|| Refusal::not_found("person"))?;
        let deed = Deed::Changed {
            name: new.name.clone(),
            roles: new.roles.clone(),
            is_active: new.is_active,
            has_new_password: new.password.is_some(),
        };
        self.tell(by, person.named(), deed).await?;
        let ends_sessions = new.password.is_some() || new.is_active == Some(false);
        let changed = self.change(tenant_id, id, |person| {
            person.name = new.name.clone().unwrap_or_else(|| person.name.clone());
            person.roles = new.roles.clone().unwrap_or_else(|| person.roles.clone());
            person.is_active = new.is_active.unwrap_or(person.is_active);
            person.password = password.clone().or_else(|| person.password.clone());
            person.invitation = person.invitation.filter(|_| !ends_sessions);
        });
        changed.await?;
        if ends_sessions {
            tables::end_sessions(&self.0.engine, tenant_id, id, None).await?;
        }
        Ok(())
    }

    /// Sets a person's delegate until a time, or removes the delegate if `delegate` is absent.
    ///
    /// # Errors
    /// There is no such person, or the delegate is absent, too.
    pub async fn delegate(
        &self,
        caller: &Caller,
        delegate: Option<(AgentId, Timestamp)>,
    ) -> Result<(), Refusal> {
        let (tenant_id, now) = (caller.tenant_id, self.now());
        let mut deed = Deed::Back;
        if let Some((to, until)) = delegate {
            if to == caller.actor.id || until <= now {
                return Err(Refusal::field("until", "takes another person, and a time to come"));
            }
            let found = self.person(tenant_id, to).await?.filter(|person| person.is_active);
            let found = found.ok_or_else(|| Refusal::not_found("person"))?;
            // Delegation is not transitive, so a chain of delegates would have no effect: refuse it now.
            if found.delegate_at(now).is_some() {
                let message = format!("{} has a delegate, too: name another person", found.name);
                return Err(Refusal::new(409, "DELEGATE_AWAY", message));
            }
            let stood_in_for = self.absent(tenant_id, to, now).await?;
            let others = stood_in_for.iter().filter(|absent| absent.id != caller.actor.id).count();
            if others >= STOOD_IN_FOR_MAX {
                let message =
                    format!("{} stands in for {others} people already: name another person", found.name);
                return Err(Refusal::new(409, "DELEGATE_BUSY", message));
            }
            deed = Deed::StoodInFor { by: found.named(), until };
        }
        if self.person(tenant_id, caller.actor.id).await?.is_none() {
            return Err(Refusal::not_found("person"));
        }
        let own = Named { id: caller.actor.id, name: caller.actor.name.clone() };
        self.tell(caller, own, deed).await?;
        let delegate = delegate.map(|(id, until)| Delegate { id, until });
        self.change(tenant_id, caller.actor.id, |person| person.delegate = delegate).await.map(drop)
    }
}

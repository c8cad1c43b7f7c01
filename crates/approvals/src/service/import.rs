//! Bulk import of people from a CSV roster.
//!
//! The import validates every row first, and then makes the same changes that an administrator would make one at a
//! time. An invalid file changes nothing, and people who are not listed are left alone. A request stops after a time
//! limit; sending the same file again resumes the import, because only differences are written.

mod matching;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use bowline_runtime::compute;
use bowline_types::{AgentId, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::ToSchema;

use self::matching::StoredPeopleIndex;
use super::ApprovalService;
use super::people::{PEOPLE_MAX, login_problem};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::definition::{Problem, problem_of_name};
use crate::people::{
    ADMIN, AffiliationChange, NewPerson, Person, PersonChange, lookalike_key, normalized, problems,
};
use crate::roster::{PeopleRoster, RosterRow};
use crate::tables::{self, parse};
use crate::wallet::wallet_key;

const WRITE_TIME_MAX: Duration = Duration::from_secs(10);
const PROBLEMS_MAX: usize = 100;

/// What an import changes.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = PeopleImport)]
pub struct PeopleImportReport {
    /// The logins of new people.
    pub created: Vec<String>,
    /// The logins of people who change.
    pub updated: Vec<String>,
    /// The logins in `created` and `updated` that gain the role `ADMIN`.
    pub promoted: Vec<String>,
    /// The logins in `updated` that are deactivated.
    pub deactivated: Vec<String>,
    /// The logins in `updated` that were deactivated, and can sign in again.
    #[serde(default)]
    #[schema(required = true)]
    pub reactivated: Vec<String>,
    /// The roles that stored people gain, by login.
    #[serde(default)]
    #[schema(required = true)]
    pub added_roles: BTreeMap<String, Vec<String>>,
    /// The roles that they lose, by login.
    #[serde(default)]
    #[schema(required = true)]
    pub removed_roles: BTreeMap<String, Vec<String>>,
    /// The logins of the people who are sent an invitation.
    #[serde(default)]
    #[schema(required = true)]
    pub invited: Vec<String>,
    /// The number of other rows, including those of inactive people who were never added.
    pub unchanged: usize,
    /// The column headings that the import does not recognize.
    pub ignored_columns: Vec<String>,
    /// The number of writes that are left. Send the file again until it is 0. A dry run reports 0.
    pub remaining: usize,
}

impl PeopleImportReport {
    fn add_access_changes(&mut self, row: &RosterRow, stored: Option<&Person>) {
        let login = || row.login.clone();
        let had_admin_role = stored.is_some_and(|person| person.roles.contains(ADMIN));
        if !had_admin_role && row.roles.as_ref().is_some_and(|roles| roles.contains(ADMIN)) {
            self.promoted.push(login());
        }
        let Some(person) = stored else { return };
        match (person.is_active, row.is_active) {
            (true, Some(false)) => self.deactivated.push(login()),
            (false, Some(true)) => self.reactivated.push(login()),
            _ => {}
        }
        let roles = row.roles.as_ref().unwrap_or(&person.roles);
        for (list, changed) in
            [(&mut self.added_roles, roles - &person.roles), (&mut self.removed_roles, &person.roles - roles)]
        {
            if !changed.is_empty() {
                list.insert(login(), Vec::from_iter(changed));
            }
        }
    }
}

/// Options for importing people.
#[derive(Debug, Clone, Copy, Default)]
pub struct ImportOptions {
    /// Only validate the file, and report what would change.
    pub is_dry_run: bool,
    /// Mail an invitation to each listed person who has an address and no way to sign in.
    pub invites: bool,
}

/// A row that differs from the stored person, or whose person is invited.
struct RosterChange {
    row: RosterRow,
    stored: Option<Person>,
    has_new_profile: bool,
    is_invited: bool,
    /// The new manager: `None` if unchanged, `Some(None)` if removed.
    manager: Option<Option<PersonRef>>,
}

/// A reference to a stored person or to one that the import creates. Stored people are referenced by ID, because a
/// login that was replaced by an OpenID login can be reused.
#[derive(Clone, PartialEq, Eq, Hash)]
enum PersonRef {
    Stored(AgentId),
    New(String),
}

/// An index of the people as they will be after the import, used to resolve managers.
#[derive(Default)]
struct ManagerIndex {
    /// Indexes by login, address and name, in lookup order. `None` marks an ambiguous key.
    keys: [HashMap<String, Option<PersonRef>>; 3],
    active: HashSet<PersonRef>,
}

impl ApprovalService {
    /// Creates and updates the people of a CSV file.
    ///
    /// # Errors
    /// The caller is not an administrator, or the file is invalid, in which case nothing was changed.
    pub async fn import_people(
        &self,
        by: &Caller,
        file: Vec<u8>,
        is_dry_run: bool,
    ) -> Result<PeopleImportReport, ApprovalApiError> {
        self.import_people_with(by, file, ImportOptions { is_dry_run, invites: false }).await
    }

    /// Like [`Self::import_people`], and can also invite them.
    ///
    /// # Errors
    /// Also `NO_SENDER`, if invitations cannot be mailed.
    pub async fn import_people_with(
        &self,
        by: &Caller,
        file: Vec<u8>,
        ImportOptions { is_dry_run, invites }: ImportOptions,
    ) -> Result<PeopleImportReport, ApprovalApiError> {
        by.require_admin()?;
        if invites {
            self.require_invitation_mail(by.tenant_id).await?;
        }
        let stored = tables::people(&self.0.engine, by.tenant_id, String::new(), u32::MAX as usize).await?;
        let service = self.clone();
        let caller = by.clone();
        let planned = compute(move || {
            let people = stored.iter().map(|row| parse(row)).collect::<Result<Vec<Person>, _>>()?;
            let roster = PeopleRoster::parse(&file, 5 * PEOPLE_MAX as usize)
                .map_err(|problem| ApprovalApiError::invalid(&[problem]))?;
            service.plan_import(&caller, roster, &people, invites)
        });
        let (mut report, changes) = planned
            .await
            .map_err(|error| ApprovalApiError::new(500, "INTERNAL_ERROR", error.to_string()))??;
        if !is_dry_run {
            report.remaining = Box::pin(self.write_import(by, changes)).await?;
        }
        Ok(report)
    }

    fn plan_import(
        &self,
        by: &Caller,
        roster: PeopleRoster,
        people: &[Person],
        invites: bool,
    ) -> Result<(PeopleImportReport, Vec<RosterChange>), ApprovalApiError> {
        let PeopleRoster { rows, ignored_columns, mut problems } = roster;
        let rows = StoredPeopleIndex::new(people).match_rows(rows, &mut problems);
        let mut seen = HashMap::new();
        let directory = ManagerIndex::after_import(people, &rows);
        let mut report = PeopleImportReport { ignored_columns, ..PeopleImportReport::default() };
        let mut changes = Vec::new();
        for (stored, mut row) in rows {
            if let Some(earlier) = seen.insert(PersonRef::of(stored, &row), row.number) {
                problems.push(row.problem("login", format!("repeats row {earlier}")));
            }
            if stored.is_none() && row.is_active == Some(false) {
                report.unchanged += 1;
                continue;
            }
            row.login = stored.map_or(row.login.clone(), |person| person.sort_key().to_owned());
            problems.extend(self.row_problems(by, &row, stored));
            let manager = directory
                .new_manager(&row, stored)
                .map_err(|problem| problems.push(problem))
                .unwrap_or_default();
            let has_new_profile = stored.is_none_or(|person| profile_differs(&row, person));
            report.add_access_changes(&row, stored);
            let is_invited = invites && needs_invitation(&row, stored, self.now());
            if is_invited {
                report.invited.push(row.login.clone());
            }
            match stored {
                None => report.created.push(row.login.clone()),
                Some(_) if has_new_profile || manager.is_some() => report.updated.push(row.login.clone()),
                Some(_) => report.unchanged += 1,
            }
            if has_new_profile || manager.is_some() || is_invited {
                changes.push(RosterChange {
                    row,
                    stored: stored.cloned(),
                    has_new_profile,
                    is_invited,
                    manager,
                });
            }
        }
        if (people.len() + report.created.len()) as u64 > PEOPLE_MAX {
            problems.push(Problem::new("file", format!("an organization can have {PEOPLE_MAX} people")));
        }
        problems.truncate(PROBLEMS_MAX);
        ApprovalApiError::require_no_problems(&problems).map(|()| (report, changes))
    }

    fn row_problems(&self, by: &Caller, row: &RosterRow, stored: Option<&Person>) -> Vec<Problem> {
        // Validate only the values that change, because a stored value may not satisfy the rules for new
        // ones.
        let name = row.name.as_deref().filter(|name| stored.is_none_or(|person| person.name != *name));
        let mut found = problems(name, row.roles.as_ref(), None);
        if stored.is_none() {
            found.extend(login_problem(&row.login).map(|problem| Problem::new("login", problem)));
        }
        found.extend(
            row.department
                .iter()
                .flatten()
                .filter_map(|name| Some(Problem::new("department", problem_of_name(name)?))),
        );
        if let Some(Some(email)) =
            row.email.as_ref().filter(|email| stored.is_none_or(|person| person.email != **email))
        {
            found.extend(self.address_problems(by.tenant_id, email));
        }
        let is_demoted =
            row.is_active == Some(false) || row.roles.as_ref().is_some_and(|roles| !roles.contains(ADMIN));
        if is_demoted && stored.is_some_and(|person| person.id == by.actor.id) {
            found.push(Problem::new("roles", "would end your own rights in the middle of the import"));
        }
        found.into_iter().map(|problem| row.problem(&problem.path, problem.message)).collect()
    }

    /// Writes the changes until the time limit, and returns the number of writes that remain. Managers are set after
    /// the profiles, when all of them exist and are active.
    async fn write_import(&self, by: &Caller, changes: Vec<RosterChange>) -> Result<usize, ApprovalApiError> {
        let mut created = HashMap::new();
        let deadline = Instant::now() + WRITE_TIME_MAX;
        let mut remaining: usize = changes.iter().map(RosterChange::write_count).sum();
        for RosterChange { row, stored, .. } in changes.iter().filter(|change| change.has_new_profile) {
            let RosterRow { login, name, roles, is_active, email, department, .. } = row.clone();
            let affiliation = AffiliationChange { manager_id: None, department, email };
            if let Some(person) = stored {
                let affiliation = AffiliationChange {
                    department: affiliation.department.filter(|new| *new != person.department),
                    ..affiliation
                };
                let name = name.filter(|name| *name != person.name);
                let roles = roles.filter(|new| *new != person.roles);
                let is_active = is_active.filter(|new| *new != person.is_active);
                let change = PersonChange { name, roles, is_active, password: None };
                self.change_affiliated_person(by, person.id, change, affiliation, None).await?;
            } else {
                let name = name.unwrap_or_else(|| login.clone());
                let roles = roles.unwrap_or_default();
                let new = NewPerson { login, name, roles, password: None, public_key: None };
                created.insert(
                    PersonRef::of(None, row),
                    self.add_affiliated_person(by, new, affiliation).await?,
                );
            }
            remaining -= 1;
            if Instant::now() >= deadline {
                return Ok(remaining);
            }
        }
        let id_of = |person: &PersonRef| match person {
            PersonRef::Stored(id) => Ok(*id),
            PersonRef::New(_) => {
                created.get(person).copied().ok_or_else(|| ApprovalApiError::not_found("person"))
            }
        };
        for RosterChange { row, stored, manager, .. } in &changes {
            let Some(manager) = manager else { continue };
            let id = id_of(&PersonRef::of(stored.as_ref(), row))?;
            let change = AffiliationChange {
                manager_id: Some(manager.as_ref().map(id_of).transpose()?),
                ..AffiliationChange::default()
            };
            self.change_affiliated_person(by, id, PersonChange::default(), change, None).await?;
            remaining -= 1;
            if Instant::now() >= deadline {
                return Ok(remaining);
            }
        }
        // Sending an invitation changes its person's row, so it must not race with the writes above.
        for RosterChange { row, stored, .. } in changes.iter().filter(|change| change.is_invited) {
            let id = id_of(&PersonRef::of(stored.as_ref(), row))?;
            Box::pin(self.mail_invitation(by, id)).await?;
            remaining -= 1;
            if Instant::now() >= deadline {
                break;
            }
        }
        Ok(remaining)
    }
}

impl RosterChange {
    fn write_count(&self) -> usize {
        usize::from(self.has_new_profile) + usize::from(self.manager.is_some()) + usize::from(self.is_invited)
    }
}

impl PersonRef {
    fn of(stored: Option<&Person>, row: &RosterRow) -> Self {
        stored.map_or_else(|| Self::New(lookalike_key(&row.login)), |person| Self::Stored(person.id))
    }
}

impl ManagerIndex {
    fn after_import(people: &[Person], rows: &[(Option<&Person>, RosterRow)]) -> Self {
        let mut directory = Self::default();
        let listed: HashSet<_> = rows.iter().filter_map(|(stored, _)| Some((*stored)?.id)).collect();
        let unlisted = RosterRow::default();
        let others = people
            .iter()
            .filter(|person| !listed.contains(&person.id))
            .map(|person| (Some(person), &unlisted));
        for (stored, row) in rows.iter().map(|(stored, row)| (*stored, row)).chain(others) {
            let key = PersonRef::of(stored, row);
            let login = stored.map_or(&*row.login, Person::sort_key).to_owned();
            let email = row.email.as_ref().or(stored.map(|person| &person.email)).and_then(Option::as_ref);
            let name = row.name.as_ref().or(stored.map(|person| &person.name));
            for (index, text) in directory.keys.iter_mut().zip([Some(&login), email, name]) {
                if let Some(text) = text {
                    index
                        .entry(normalized(text))
                        .and_modify(|found| *found = None)
                        .or_insert_with(|| Some(key.clone()));
                }
            }
            if row.is_active.unwrap_or(stored.is_none_or(|person| person.is_active)) {
                directory.active.insert(key);
            }
        }
        directory
    }

    /// Resolves the row's manager. Returns `None` if it is unchanged, and `Some(None)` if it is removed.
    fn new_manager(
        &self,
        row: &RosterRow,
        stored: Option<&Person>,
    ) -> Result<Option<Option<PersonRef>>, Problem> {
        let current = stored.and_then(|person| person.manager_id).map(PersonRef::Stored);
        let text = match &row.manager {
            None => return Ok(None),
            Some(None) => return Ok(current.map(|_| None)),
            Some(Some(text)) => normalized(text),
        };
        match self.keys.iter().find_map(|index| index.get(&text)) {
            Some(Some(key)) if Some(key) == current.as_ref() => Ok(None),
            Some(Some(key)) if *key != PersonRef::of(stored, row) && self.active.contains(key) => {
                Ok(Some(Some(key.clone())))
            }
            // The manager of someone who has left has often left too.
            _ if row.is_active == Some(false) => Ok(None),
            Some(Some(_)) => Err(row.problem("manager", "must be another active person")),
            Some(None) => Err(row.problem("manager", "matches several people; use the manager's login")),
            None => Err(row.problem(
                "manager",
                "is not the login, address or name of anyone in the file or the organization",
            )),
        }
    }
}

fn needs_invitation(row: &RosterRow, stored: Option<&Person>, now: Timestamp) -> bool {
    let Some(person) = stored else {
        return matches!(row.email, Some(Some(_))) && wallet_key(&row.login).is_err();
    };
    let has_address = match &row.email {
        Some(email) if *email != person.email => email.is_some(),
        _ => person.mailbox.is_some(),
    };
    has_address && row.is_active.unwrap_or(person.is_active) && person.needs_invitation(now)
}

fn profile_differs(row: &RosterRow, person: &Person) -> bool {
    row.name.as_ref().is_some_and(|name| *name != person.name)
        || row.email.as_ref().is_some_and(|email| *email != person.email)
        || row.roles.as_ref().is_some_and(|roles| *roles != person.roles)
        || row.department.as_ref().is_some_and(|department| *department != person.department)
        || row.is_active.is_some_and(|is_active| is_active != person.is_active)
}

//! Preserves rejections and the restrictions on people across a restore, and ends sessions and invitations.
//!
//! A person keeps only the access that both the restored and the later state allow. A replaced password or
//! login stays replaced, and the later passkeys apply.

use bowline_runtime::async_trait;
use bowline_store::continuity::{CarryOverTable, ContinuityEntry, LastingChange};
use bowline_store::{Engine, StoreError};
use bowline_subsystem::CarryOverHandler;
use bowline_types::{AgentId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};

use super::refusals::REFUSALS;
use super::{ApprovalService, serialize_payload};
use crate::passkeys::PersonPasskeys;
use crate::people::{Delegate, Person, login_spellings};
use crate::personnel::{PersonActivity, PersonActivityDetails, PersonEventPayload};
use crate::record::{Method, Roles};
use crate::tables::messages::RECIPIENTS_EPOCH;
use crate::tables::people::PersonRow;
use crate::tables::{self, parse};

pub(crate) const CARRIED_TABLES: &[CarryOverTable] = &[PEOPLE, REFUSALS];

const PEOPLE: CarryOverTable = CarryOverTable {
    kind: "person",
    since_version: 40,
    change_kind: RECIPIENTS_EPOCH,
    sqlite: "SELECT json_array(hex(tenant_id), person) FROM approval_people",
    postgres: "SELECT json_build_array(tenant_id, person)::text FROM approval_people",
    parse_entry: |row| {
        let (tenant_id, person): (TenantId, String) = serde_json::from_str(row)?;
        let access: PersonAccess = serde_json::from_str(&person)?;
        let version = access.changed_at.map_or(ContinuityEntry::UNVERSIONED, Timestamp::micros);
        Ok(ContinuityEntry::new(format!("{tenant_id}/{}", access.id), version, (tenant_id, access)))
    },
};

/// The fields of [`Person`] that decide what the person may do.
#[derive(Debug, Serialize, Deserialize)]
struct PersonAccess {
    id: AgentId,
    login: String,
    password: Option<String>,
    is_active: bool,
    roles: Roles,
    delegate: Option<Delegate>,
    scheduled_delegate: Option<Delegate>,
    manager_id: Option<AgentId>,
    department: Option<String>,
    #[serde(default, skip_serializing_if = "PersonPasskeys::is_unused")]
    passkeys: PersonPasskeys,
    changed_at: Option<Timestamp>,
}

#[derive(Debug)]
pub(crate) struct ApprovalRestoreHandler {
    pub(crate) engine: Engine,
    /// The service that signs the audit trail's events. A process without approvals has none, but still applies the
    /// restrictions.
    pub(crate) service: Option<ApprovalService>,
}

impl ApprovalService {
    /// The time of the latest restore or accepted rewind.
    pub(crate) fn restored_at(&self) -> Option<Timestamp> {
        self.0.engine.continuity().restored_at()
    }
}

impl PersonAccess {
    fn restrict(self, mut person: Person) -> Person {
        let later = self.delegate.or(self.scheduled_delegate);
        let shortened = |restored: Delegate| {
            let later = later.filter(|later| later.id == restored.id && later.from <= restored.from)?;
            Some(Delegate { until: restored.until.min(later.until), ..restored })
        };
        person.delegate = person.delegate.and_then(shortened);
        person.scheduled_delegate = person.scheduled_delegate.and_then(shortened);
        person.is_active &= self.is_active;
        person.roles.retain(|role| self.roles.contains(role));
        person.manager_id = person.manager_id.filter(|id| Some(*id) == self.manager_id);
        person.department = person.department.filter(|name| Some(name) == self.department.as_ref());
        if person.password != self.password {
            // Earlier releases do not store the time of a change, so it is unknown which of the two passwords
            // is the newer one.
            person.password = if self.changed_at.is_some() { self.password } else { None };
        }
        if person.login != self.login && person.original_login.is_none() {
            person.original_login = Some(std::mem::replace(&mut person.login, self.login));
        }
        // Enrolling a passkey is also a restriction, because a password alone is then not enough to decide.
        if !self.passkeys.is_unused() {
            person.passkeys = self.passkeys;
        }
        Person { changed_at: self.changed_at, ..person }
    }
}

#[async_trait]
impl CarryOverHandler for ApprovalRestoreHandler {
    fn tables(&self) -> &'static [CarryOverTable] {
        CARRIED_TABLES
    }

    async fn apply(&self, kind: &str, entry: &ContinuityEntry) -> Result<(), StoreError> {
        if kind == REFUSALS.kind {
            let Some(change) = LastingChange::if_lost(&self.engine, REFUSALS, entry).await? else {
                return Ok(());
            };
            return change.save(&self.engine, REFUSALS).await;
        }
        let (tenant_id, later): (TenantId, PersonAccess) = entry.parse()?;
        let Some(row) = tables::person(&self.engine, tenant_id, later.id).await? else { return Ok(()) };
        // A person whose row is corrupt cannot act, and `bowline doctor` reports the row.
        let Ok(restored) = parse::<Person>(&row) else { return Ok(()) };
        if restored.changed_at.is_some() && restored.changed_at >= later.changed_at {
            return Ok(());
        }
        let mut person = later.restrict(restored.clone());
        if person.login != restored.login
            && !tables::people::by_login(&self.engine, vec![tenant_id], login_spellings(&person.login))
                .await?
                .is_empty()
        {
            person.login = restored.login.clone();
            person.original_login = None;
            person.is_active = false;
        }
        if person == restored {
            return Ok(());
        }
        self.append_audit_event(tenant_id, &restored, &person).await?;
        self.save(tenant_id, row, &person).await
    }

    async fn end_sessions(&self) -> Result<(), StoreError> {
        for tenant_id in tables::people::organizations(&self.engine).await? {
            for row in tables::people(&self.engine, tenant_id, String::new(), u32::MAX as usize).await? {
                if let Ok(person @ Person { invitation: Some(_), .. }) = parse(&row) {
                    self.save(tenant_id, row, &Person { invitation: None, ..person }).await?;
                }
            }
        }
        tables::people::end_all_sessions(&self.engine).await
    }
}

impl ApprovalRestoreHandler {
    async fn append_audit_event(
        &self,
        tenant_id: TenantId,
        before: &Person,
        after: &Person,
    ) -> Result<(), StoreError> {
        let Some(service) = &self.service else { return Ok(()) };
        let node = service.node_caller(
            tenant_id,
            Method::Node,
            "the node, after a restore".to_owned(),
            Roles::new(),
        );
        let roles = (after.roles != before.roles).then(|| after.roles.clone());
        let is_active = (after.is_active != before.is_active).then_some(false);
        let has_new_password = after.password != before.password;
        let details = PersonActivityDetails {
            manager: (after.manager_id != before.manager_id).then_some(None),
            department: (after.department != before.department).then_some(None),
            ..PersonActivityDetails::default()
        };
        let mut records = Vec::new();
        if roles.is_some()
            || is_active.is_some()
            || has_new_password
            || details != PersonActivityDetails::default()
        {
            let activity = PersonActivity::Changed { name: None, roles, is_active, has_new_password };
            records.push(PersonEventPayload {
                details,
                ..PersonEventPayload::new(&node.actor, after.id_and_name(), activity)
            });
        }
        if before.delegation().is_some() && after.delegation().is_none() {
            records.push(PersonEventPayload::new(&node.actor, after.id_and_name(), PersonActivity::Back));
        }
        for record in records {
            let recorded = service.record_person_event(tenant_id, record).await;
            recorded.map_err(|refusal| StoreError::Unavailable(refusal.message().to_owned()))?;
        }
        Ok(())
    }

    async fn save(
        &self,
        tenant_id: TenantId,
        previous_json: String,
        person: &Person,
    ) -> Result<(), StoreError> {
        let row = PersonRow {
            tenant_id,
            id: person.id,
            login: person.login.clone(),
            delegate_id: person.delegation().map(|delegate| delegate.id),
            json: serialize_payload(person),
            previous_json: Some(previous_json),
            ends_sessions: true,
        };
        match tables::people::save(&self.engine, None, row).await? {
            true => Ok(()),
            false => Err(StoreError::Unavailable(format!(
                "person {} was changed during the carry-over",
                person.id
            ))),
        }
    }
}

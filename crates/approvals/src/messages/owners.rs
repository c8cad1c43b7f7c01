//! Makes people the owners of the delivery jobs that send their notifications. The deliveries subsystem looks
//! up a person's delivery action here.
//!
//! If a person has disabled notifications or has been deactivated, there is no owner, and their jobs end. The
//! only thing that this module writes is the token of an invitation that is being sent.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bowline_deliveries::tables::{BreakerSettings, NewJob};
use bowline_deliveries::{JobOwnerChanges, JobOwnerRecord, JobOwners, OwnerKind};
use bowline_runtime::async_trait;
use bowline_store::{Engine, EventLogStore, StoreError};
use bowline_types::{AgentId, EventId, TenantId};
use serde_json::Value;
use uuid::Uuid;

use super::{
    ApprovalNotice, DigestRecipient, NoticeKind, NotificationDigest, NotificationSender, NotificationTopic,
};
use crate::people::Person;
use crate::service::issue_mailed_invitation;
use crate::tables::messages::{self, RECIPIENTS_EPOCH};
use crate::tables::parse;

/// The owner kind of jobs that belong to a person.
pub(crate) const PERSON: OwnerKind = OwnerKind::new("person");

/// Looks up the people in a store as job owners.
#[derive(Debug)]
pub(crate) struct NotificationJobOwnerLookup {
    engine: Engine,
    /// The people that the deliveries subsystem has looked up. After a change, any of them may be stale.
    looked_up: Mutex<BTreeSet<Uuid>>,
}

impl NotificationJobOwnerLookup {
    pub(crate) fn new(store: &Arc<dyn EventLogStore>) -> Self {
        Self { engine: store.engine(), looked_up: Mutex::default() }
    }

    fn lock_looked_up(&self) -> MutexGuard<'_, BTreeSet<Uuid>> {
        self.looked_up.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl JobOwners for NotificationJobOwnerLookup {
    fn kind(&self) -> OwnerKind {
        PERSON
    }

    async fn owner(&self, id: Uuid) -> Result<Option<JobOwnerRecord>, StoreError> {
        // Record the person before reading the rows, so that a concurrent change reports them as changed.
        self.lock_looked_up().insert(id);
        let Some((tenant_id, kept)) = messages::person(&self.engine, AgentId::new(id)).await? else {
            return Ok(None);
        };
        let Person { name, mailbox, is_active, .. } = parse(&kept)?;
        let sender = messages::sender(&self.engine, tenant_id).await?;
        if !is_active {
            return Ok(None);
        }
        let (Some(mailbox), Some((sender, _))) = (mailbox, sender) else {
            return Ok(None);
        };
        let actions = vec![parse::<NotificationSender>(&sender)?.delivery_action_for(&mailbox.email)];
        let breaker = BreakerSettings::default();
        Ok(Some(JobOwnerRecord { tenant_id, name, is_enabled: true, breaker, actions }))
    }

    async fn confidential_event(&self, job: &NewJob) -> Result<Option<String>, StoreError> {
        issue_mailed_invitation(&self.engine, job).await
    }

    fn revision(&self) -> u64 {
        self.engine.changes().epoch(RECIPIENTS_EPOCH)
    }

    async fn changes(&self, _after: u64) -> Result<JobOwnerChanges, StoreError> {
        let revision = self.revision();
        Ok(JobOwnerChanges { changed: self.lock_looked_up().iter().copied().collect(), revision })
    }

    fn example_event(&self) -> Value {
        let notice = ApprovalNotice {
            number: 1,
            event_id: EventId::new(Uuid::nil()),
            approval_id: Uuid::nil(),
            topic: NotificationTopic::Waiting,
            told: "A printer is awaiting a decision in the state Pending".to_owned(),
            kind: NoticeKind::Request,
        };
        let digest = NotificationDigest { notices: vec![notice], ..NotificationDigest::default() };
        let console_url = Some("https://bowline.example/console".to_owned());
        digest.message(&DigestRecipient {
            tenant_id: TenantId::NIL,
            name: "Ann",
            email: "ann@mail.example",
            console_url,
            readable: &[],
            warnings: HashMap::new(),
        })
    }
}

//! Notifies people of approvals that are waiting for them, and of decisions on their requests.
//!
//! The organization configures the sender, and each person has an address. The projection writes pending notifications
//! ([`ApprovalNotification`]). One process adds them to people's digests, and creates a delivery job for each digest that is due. Each
//! of these steps is one transaction, so a crash never duplicates a message. Addresses are never written to the event
//! log.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bowline_deliveries::tables::{NewJob, insert, lock_tags};
use bowline_deliveries::{ActionSettingsProcessor, JobOwner};
use bowline_projection::LeaderTask;
use bowline_runtime::{async_trait, compute};
use bowline_store::tables::sqlite::StatementError;
use bowline_store::{Lease, StoreError};
use bowline_types::{AgentId, TenantId, Timestamp};
use uuid::Uuid;

use super::{ApprovalRowFilter, ApprovalService, serialize_payload, stuck_reason};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::entity::approvals_stream;
use crate::instance::{Instance, Named, of_person};
use crate::messages::{
    ApprovalNotification, DigestRecipient, NewNotificationSender, NoticeKind, NotificationDigest,
    NotificationPreferences, NotificationSender, NotificationSenderResponse, NotificationTopic, PERSON,
};
use crate::metrics;
use crate::people::Person;
use crate::personnel::PersonActivity;
use crate::record::Method;
use crate::tables::messages::{self, DigestRow};
use crate::tables::{self, ApprovalListQuery, ApprovalRowKind, parse_row};

/// The batch sizes for organizations, for due digests, and for one organization's pending notifications.
const TENANT_BATCH_SIZE: usize = 100;
const DIGEST_BATCH_SIZE: usize = 100;
const NOTIFICATION_BATCH_SIZE: usize = 500;

/// The maximum number of blocked requests reported after a change to people, newest first.
const BLOCKED_MAX: usize = 100;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A recipient of notifications, with their current roles and the absent people whom they represent.
struct NotificationRecipient {
    caller: Caller,
    /// The caller's access keys, computed once because every notification's audience is compared with them.
    access_keys: HashSet<String>,
    mailbox: NotificationPreferences,
}

impl NotificationRecipient {
    fn should_be_notified(&self, notification: &ApprovalNotification) -> bool {
        let own = of_person(self.caller.actor.id);
        if notification.notice.kind.is_personal() {
            return notification.audience.contains(&own);
        }
        let is_meant = match notification.notice.topic {
            // A decision is reported only to the request's author, not to the author's delegate.
            NotificationTopic::Decided => notification.audience.contains(&own),
            _ => notification.audience.iter().any(|place| self.access_keys.contains(place)),
        };
        is_meant
            && notification.actor_id != self.caller.actor.id
            && self.mailbox.about.contains(&notification.notice.topic)
    }
}

/// Returns those of an organization's people who have a mailbox.
fn notification_recipients(
    tenant_id: TenantId,
    people: Vec<Person>,
    now: Timestamp,
) -> Vec<NotificationRecipient> {
    let mut absent: HashMap<AgentId, Vec<Person>> = HashMap::new();
    for person in &people {
        if let Some(delegate) = person.delegate_at(now) {
            absent.entry(delegate).or_default().push(person.clone());
        }
    }
    let reader = |mut person: Person| {
        let mailbox = person.mailbox.take()?;
        let absent = absent.remove(&person.id).unwrap_or_default();
        let caller =
            ApprovalService::signed_in_caller(tenant_id, person, Method::Password).with_delegators(absent);
        let places = caller.access_keys().into_iter().collect();
        Some(NotificationRecipient { caller, access_keys: places, mailbox })
    };
    people.into_iter().filter_map(reader).collect()
}

/// Parses a digest. A corrupt digest is logged and replaced with an empty one, so that its person still gets later
/// notifications.
fn digest_or_empty(row: &DigestRow) -> NotificationDigest {
    parse_row("approval_digests", row.person_id, &row.digest).unwrap_or_default()
}

impl ApprovalService {
    /// Sets the rules that validate the delivery actions for notifications. Until this is called, no organization can
    /// configure a sender.
    pub fn set_action_rules(&self, rules: Arc<dyn ActionSettingsProcessor>) {
        // A process has only one delivery subsystem, so a second call is ignored.
        drop(self.0.action_rules.set(rules));
    }

    pub(super) fn action_rules(&self) -> Result<&dyn ActionSettingsProcessor, ApprovalApiError> {
        let rules = self.0.action_rules.get().map(AsRef::as_ref);
        rules.ok_or_else(|| {
            ApprovalApiError::new(
                409,
                "NO_DELIVERIES",
                "this node cannot send notifications because deliveries are not enabled",
            )
        })
    }

    pub(super) async fn sender(&self, tenant_id: TenantId) -> Result<Option<NotificationSender>, StoreError> {
        let kept = messages::sender(&self.0.engine, tenant_id).await?;
        kept.map(|(sender, _)| parse_row("approval_senders", tenant_id, &sender)).transpose()
    }

    /// Returns the organization's sender without its secrets, or `None` if it has none.
    pub(crate) async fn masked_sender(
        &self,
        caller: &Caller,
    ) -> Result<Option<NotificationSenderResponse>, ApprovalApiError> {
        caller.require_admin()?;
        Ok(self.sender(caller.tenant_id).await?.as_ref().map(NotificationSender::to_response))
    }

    /// Sets the organization's sender, or disables its notifications if `new` is `None`.
    ///
    /// # Errors
    /// The caller is not an administrator, the sender's delivery action is invalid, or the store failed.
    pub async fn set_sender(
        &self,
        caller: &Caller,
        new: Option<NewNotificationSender>,
    ) -> Result<(), ApprovalApiError> {
        caller.require_admin()?;
        let tenant_id = caller.tenant_id;
        let _lock = self.lock_people_as(caller).await?;
        let sender = match new {
            Some(new) => {
                let before = self.sender(tenant_id).await?;
                let result = NotificationSender::new(self.action_rules()?, tenant_id, new, before.as_ref());
                Some(result.map_err(|problems| ApprovalApiError::invalid(&problems))?)
            }
            None => None,
        };
        let action_type = sender.as_ref().map(|sender| sender.action_type.clone());
        let own = Named { id: caller.actor.id, name: caller.actor.name.clone() };
        self.record_person_activity(caller, own, PersonActivity::SetSender { action_type }).await?;
        let head = self.0.line.reader.head(approvals_stream(tenant_id)).await?.map_or(0, |head| head.head);
        let sender = sender.as_ref().map(serialize_payload);
        Ok(messages::put_sender(&self.0.engine, tenant_id, sender, head).await?)
    }

    /// Sets the caller's notification address and topics, or unsubscribes them if `mailbox` is `None`.
    ///
    /// # Errors
    /// The organization has no sender, the address is invalid, the caller is not a person, or the store failed.
    pub async fn set_notification_preferences(
        &self,
        caller: &Caller,
        mailbox: Option<NotificationPreferences>,
    ) -> Result<(), ApprovalApiError> {
        let mut lock = self.lock_people_as(caller).await?;
        if let Some(mailbox) = &mailbox {
            let problems = mailbox.problems(self.action_rules()?, caller.tenant_id);
            if !problems.is_empty() {
                return Err(ApprovalApiError::invalid(&problems));
            }
            if self.sender(caller.tenant_id).await?.is_none() {
                let message =
                    "the organization has no notification sender; an administrator must configure one";
                return Err(ApprovalApiError::new(409, "NO_SENDER", message));
            }
        }
        let person = Person { mailbox, ..lock.load(caller.actor.id).await? };
        lock.save(&person, None).await
    }

    /// Updates digests, creates delivery jobs for those that are due, and returns the number of jobs. If a lease is
    /// given, writes succeed only while it is held.
    ///
    /// # Errors
    /// The last failure for an organization or a person. The others have still been processed.
    pub async fn send_notifications(&self, lease: Option<&Lease>) -> Result<usize, ApprovalApiError> {
        let mut sent = 0;
        let mut failure = None;
        // Rows that fail stay at the front of their queue. Each loop skips past them, so that they cannot starve the
        // other rows.
        let mut failed_tenants = 0;
        loop {
            let offset = failed_tenants;
            let page =
                messages::tenants_with_notifications(&self.0.engine, offset..offset + TENANT_BATCH_SIZE)
                    .await?;
            let is_last = page.len() < TENANT_BATCH_SIZE;
            for tenant_id in page {
                if let Err(refusal) = Box::pin(self.distribute_notifications(lease, tenant_id)).await {
                    failed_tenants += 1;
                    failure = Some(refusal);
                }
            }
            if is_last || failed_tenants == offset {
                break;
            }
        }
        let mut failed_digests = 0;
        loop {
            let offset = failed_digests;
            let page =
                messages::due_digests(&self.0.engine, self.now(), offset..offset + DIGEST_BATCH_SIZE).await?;
            let is_last = page.len() < DIGEST_BATCH_SIZE;
            for due in page {
                match Box::pin(self.send_digest(lease, due)).await {
                    Ok(is_sent) => sent += usize::from(is_sent),
                    Err(refusal) => {
                        failed_digests += 1;
                        failure = Some(refusal);
                    }
                }
            }
            if is_last || failed_digests == offset {
                break;
            }
        }
        failure.map_or(Ok(sent), Err)
    }

    /// Moves a batch of an organization's pending notifications into the digests of their recipients.
    async fn distribute_notifications(
        &self,
        lease: Option<&Lease>,
        tenant_id: TenantId,
    ) -> Result<(), ApprovalApiError> {
        let engine = &self.0.engine;
        let now = self.now();
        let notifications =
            messages::pending_notifications(engine, tenant_id, NOTIFICATION_BATCH_SIZE).await?;
        let Some(last) = notifications.last().map(|(number, _)| *number) else { return Ok(()) };
        // A corrupt notification has no known audience. It is logged, and deleted with the rest of its batch.
        let mut notifications: Vec<ApprovalNotification> = notifications
            .iter()
            .filter_map(|(number, text)| {
                parse_row("approval_news", format!("{tenant_id}/{number}"), text).ok()
            })
            .collect();
        let mut people = Vec::new();
        let mut is_anyone_damaged = false;
        for (id, json) in tables::people::all(engine, tenant_id).await? {
            match parse_row::<Person>("approval_people", id, &json) {
                Ok(person) if person.is_active => people.push(person),
                Ok(_) => {}
                Err(_) => is_anyone_damaged = true,
            }
        }
        // If a person's row is unreadable, it is unknown whether a request still has an approver.
        if !is_anyone_damaged {
            notifications.extend(
                Box::pin(self.blocked_request_notifications(tenant_id, &notifications, people.clone()))
                    .await?,
            );
        }
        let readers = notification_recipients(tenant_id, people, now);
        let mut digests: HashMap<AgentId, NotificationDigest> = HashMap::new();
        for row in messages::digests(engine, tenant_id).await? {
            digests.insert(row.person_id, digest_or_empty(&row));
        }
        let mut changed: BTreeMap<AgentId, NotificationDigest> = BTreeMap::new();
        for notifications in notifications {
            for reader in readers.iter().filter(|reader| reader.should_be_notified(&notifications)) {
                let id = reader.caller.actor.id;
                let digest = changed.entry(id).or_insert_with(|| digests.remove(&id).unwrap_or_default());
                digest.add(notifications.notice.clone());
            }
        }
        let row = |(person_id, digest): (AgentId, NotificationDigest)| DigestRow {
            tenant_id,
            person_id,
            digest: serialize_payload(&digest),
            due_at: digest.due_at(now),
        };
        let rows = changed.into_iter().map(row).collect();
        Ok(self.write_digests(lease, rows, Some((tenant_id, last)), None).await?)
    }

    /// Returns notifications for the requests that these events have left without an approver.
    async fn blocked_request_notifications(
        &self,
        tenant_id: TenantId,
        notifications: &[ApprovalNotification],
        people: Vec<Person>,
    ) -> Result<Vec<ApprovalNotification>, StoreError> {
        let causes = notifications.iter().filter(|notifications| notifications.may_block).cloned();
        let (of_people, of_requests): (Vec<_>, Vec<_>) =
            causes.partition(|notifications| notifications.notice.kind.is_personal());
        let mut blocked = Vec::new();
        if let Some(cause) = of_people.last() {
            let listing = ApprovalListQuery { limit: BLOCKED_MAX, ..ApprovalListQuery::default() };
            let filter = ApprovalRowFilter { is_blocked: true, ..ApprovalRowFilter::default() };
            for found in self.instances(&self.operator(tenant_id), listing, filter).await?.items {
                blocked.extend(
                    found.blocked_reason.map(|reason| cause.for_blocked_request(&found.instance, &reason)),
                );
            }
        }
        let causes: HashMap<_, _> = of_requests
            .into_iter()
            .map(|notifications| (notifications.notice.approval_id, notifications))
            .collect();
        let ids = causes.keys().copied().collect();
        let rows = tables::find_all(&self.0.engine, tenant_id, ApprovalRowKind::Approval, ids).await?;
        let mut requests: Vec<Instance> = self.entities(tenant_id, rows).await?;
        let checked = compute(move || {
            let open = requests.iter_mut().filter(|request| request.outcome().is_none());
            blocked.extend(open.filter_map(|request| {
                let reason = stuck_reason(request, &people)?;
                Some(causes.get(&request.id)?.for_blocked_request(request, &reason))
            }));
            blocked
        });
        checked.await.map_err(|error| StoreError::Internal(error.to_string()))
    }

    /// Enqueues a digest's message and empties the digest. Returns `false` if nothing in it is still relevant to the
    /// person.
    async fn send_digest(&self, lease: Option<&Lease>, due: DigestRow) -> Result<bool, ApprovalApiError> {
        let digest = digest_or_empty(&due);
        let DigestRow { tenant_id, person_id, .. } = due;
        let sent_at = digest.sent_at;
        let is_urgent = digest.is_urgent();
        let job = self.build_digest_job(tenant_id, person_id, digest).await?;
        let is_sent = job.is_some();
        // An urgent message does not restart the interval between messages. Otherwise, the urgent notice
        // about a new passkey would delay the notifications about the requests that the person added it for.
        let sent_at = if is_sent && !is_urgent { Some(self.now()) } else { sent_at };
        let emptied = serialize_payload(&NotificationDigest { sent_at, ..NotificationDigest::default() });
        let row = DigestRow { tenant_id, person_id, digest: emptied, due_at: None };
        self.write_digests(lease, vec![row], None, job).await?;
        if is_sent {
            metrics::count_message();
        }
        Ok(is_sent)
    }

    /// Builds the job that delivers a digest. Returns `None` if the person can no longer be notified, or all of the
    /// digest's notices are outdated.
    async fn build_digest_job(
        &self,
        tenant_id: TenantId,
        person_id: AgentId,
        mut digest: NotificationDigest,
    ) -> Result<Option<NewJob>, ApprovalApiError> {
        let person = self.person(tenant_id, person_id).await?.filter(|person| person.is_active);
        let Some((mut person, sender)) = person.zip(self.sender(tenant_id).await?) else { return Ok(None) };
        let Some(mailbox) = person.mailbox.take() else { return Ok(None) };
        let Some(last) = digest.notices.iter().max_by_key(|notice| notice.number).cloned() else {
            return Ok(None);
        };
        let caller = self.caller_with_delegations(tenant_id, person, Method::Password).await?;
        let ids = digest.notices.iter().map(|notice| notice.approval_id).collect();
        let rows = tables::find_all(&self.0.engine, tenant_id, ApprovalRowKind::Approval, ids).await?;
        let mut readable: Vec<Instance> = self.entities(tenant_id, rows).await?;
        for index in (0..digest.notices.len()).rev() {
            let id = digest.notices[index].approval_id;
            if !readable.iter().any(|request| request.id == id)
                && self.missing_approval_error(tenant_id, id).await.status() == 410
            {
                digest.notices.remove(index);
            }
        }
        readable.retain(|request| caller.may_read(request));
        digest.notices.retain(|notice| {
            let request = readable.iter().find(|request| request.id == notice.approval_id);
            match notice.kind {
                NoticeKind::Request => {
                    notice.topic == NotificationTopic::Decided
                        || request.is_some_and(|request| caller.has_pending_task_on(request))
                }
                NoticeKind::Update => request.is_some(),
                NoticeKind::Account | NoticeKind::Security => true,
            }
        });
        if digest.notices.is_empty() {
            return Ok(None);
        }
        let mut warnings = HashMap::new();
        for request in &readable {
            warnings.insert(request.id, self.call_warnings(tenant_id, request).await);
        }
        let action = sender.delivery_action_for(&mailbox.email);
        // The job ID derives from the latest notice, so a retry creates no second message.
        let job_id = Uuid::new_v5(&person_id.uuid(), &last.number.to_be_bytes());
        let name = &caller.actor.name;
        let email = &mailbox.email;
        let console_url = self.0.config.console_url();
        let message = digest.message(&DigestRecipient {
            tenant_id,
            name,
            email,
            console_url,
            readable: &readable,
            warnings,
        });
        Ok(Some(NewJob {
            job_id,
            tenant_id,
            owner: JobOwner { kind: PERSON, id: person_id.uuid() },
            action_id: action.action_id,
            action_type: action.action_type,
            priority: 0,
            stream: approvals_stream(tenant_id),
            sequence_number: last.number,
            event_id: last.event_id,
            occurrence: job_id,
            event: message.to_string().into(),
        }))
    }

    /// Writes digests, deletes the pending notifications up to the sequence number in `notified_through`,
    /// and enqueues the job, all in one transaction.
    pub(super) async fn write_digests(
        &self,
        lease: Option<&Lease>,
        rows: Vec<DigestRow>,
        notified_through: Option<(TenantId, u64)>,
        job: Option<NewJob>,
    ) -> Result<(), StoreError> {
        let lease = lease.cloned();
        let jobs = Vec::from_iter(job);
        let now = self.now();
        let written = self.0.engine.transact(move |tx| {
            Box::pin(async move {
                if let Some(lease) = &lease {
                    tx.hold_lease(lease).await?;
                }
                let tags = lock_tags(tx, &jobs).await?;
                messages::put_digests(tx, &rows, notified_through).await?;
                if !jobs.is_empty() {
                    insert(tx, tags, &jobs, now).await?;
                }
                Ok::<_, StatementError>(())
            })
        });
        written.await
    }
}

/// The background task that sends notifications. A lease keeps it to one process at a time.
#[derive(Debug)]
pub(crate) struct NotificationTask(pub(crate) ApprovalService);

#[async_trait]
impl LeaderTask for NotificationTask {
    async fn lead(&mut self, lease: &Lease) {
        loop {
            match self.0.send_notifications(Some(lease)).await {
                // More digests may be due than one round handles.
                Ok(sent) if sent > 0 => continue,
                Ok(_) => {}
                Err(refusal) => {
                    let problem = refusal.message();
                    tracing::warn!(
                        component = "approvals",
                        problem,
                        "Failed to send notifications, retrying"
                    );
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn on_lease_error(&mut self, error: &StoreError) {
        if !error.is_known_outage() {
            tracing::warn!(component = "approvals", %error, "Failed to acquire the lease for notifications");
        }
    }
}

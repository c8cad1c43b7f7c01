//! Decides who is notified of an event, and with what text. This module does no I/O.
//!
//! Notifications are stored, so new fields need defaults.

use std::collections::BTreeSet;

use bowline_store::StoredEvent;
use bowline_types::{AgentId, EventId, parse_foreign};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::NotificationTopic;
use super::digest::{format_to_minute, one_line};
use crate::definition::Outcome;
use crate::entity::NODE_AGENT;
use crate::instance::{Instance, of_person, of_role};
use crate::people::ADMIN;
use crate::personnel::{PERSON, PersonActivity, PersonEventPayload};
use crate::record::{Action, Record};

const TITLE_CHARS_MAX: usize = 80;
const COMMENT_CHARS_MAX: usize = 200;

/// One sentence of a message.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ApprovalNotice {
    /// The sequence number of the event that caused the notice, in the organization's stream.
    pub(crate) number: u64,
    pub(crate) event_id: EventId,
    /// The approval's ID or, for a notice about a person, the event's ID.
    pub(crate) approval_id: Uuid,
    pub(crate) topic: NotificationTopic,
    /// A human-readable description of the event.
    pub(crate) told: String,
    #[serde(default)]
    pub(crate) kind: NoticeKind,
}

/// Determines when a notice is still worth sending.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NoticeKind {
    /// Sent while the request is waiting for the person, or if the notice reports the decision.
    #[default]
    Request,
    /// Sent while the person may read the request.
    Update,
    /// Always sent, regardless of the topics that the person chose.
    Account,
    /// Like `Account`, but also bypasses the minimum interval between messages.
    Security,
}

impl NoticeKind {
    /// Whether the notice is about a person rather than a request.
    pub(crate) fn is_personal(self) -> bool {
        matches!(self, Self::Account | Self::Security)
    }
}

/// A notice together with its recipients.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ApprovalNotification {
    pub(crate) notice: ApprovalNotice,
    /// The recipients, as `user:ID` and `role:NAME` entries.
    pub(crate) audience: BTreeSet<String>,
    /// The person who caused the event, and therefore is not notified.
    pub(crate) actor_id: AgentId,
    /// Whether the event may have left its request without an approver. For an event about a person, this
    /// applies to any request.
    #[serde(default)]
    pub(crate) may_block: bool,
}

impl ApprovalNotification {
    /// Builds the notification for an event. `instance` is the approval after the event. Returns `None` if
    /// the event changes nothing for other people.
    pub(crate) fn from_approval_event(instance: &Instance, event: &StoredEvent) -> Option<Self> {
        let Record { actor, seen, action, .. } =
            parse_foreign(event.envelope.payload.text().as_bytes()).ok()?;
        let state = instance.here()?;
        let title = one_line(&instance.title, TITLE_CHARS_MAX);
        let by = &actor.name;
        let has_left = instance.visit != seen.visit;
        let has_moved = has_left && (!instance.is_draft() || instance.is_reviewed_as_draft());
        let requester = || BTreeSet::from([of_person(instance.requester.id)]);
        let quoted = |text: &str| format!(": \"{}\"", one_line(text, COMMENT_CHARS_MAX));
        let review_request_text = || format!("{by} asked you to review {title}");
        let mut kind = NoticeKind::Request;
        let (topic, audience, description) = match (&action, instance.outcome()) {
            (Action::Assign { person, .. }, _) => {
                (NotificationTopic::Asked, BTreeSet::from([of_person(*person)]), review_request_text())
            }
            (Action::AssignRole { role }, _) => {
                (NotificationTopic::Asked, BTreeSet::from([of_role(role)]), review_request_text())
            }
            (Action::Reassign { approvers, .. }, _) => {
                let audience = approvers.iter().map(|person| of_person(person.id)).collect();
                (NotificationTopic::Waiting, audience, format!("{by} reassigned {title} to you"))
            }
            (Action::Comment { text }, _) => {
                kind = NoticeKind::Update;
                (
                    NotificationTopic::Waiting,
                    &instance.awaited() | &requester(),
                    format!("{by} commented on {title}{}", quoted(text)),
                )
            }
            (Action::Transition { comment, .. }, None) if has_left && instance.is_draft() => {
                kind = NoticeKind::Update;
                let reason = comment.as_deref().map(quoted).unwrap_or_default();
                (
                    NotificationTopic::Waiting,
                    instance.awaited(),
                    format!("{by} asked for changes to {title}{reason}"),
                )
            }
            (Action::Breach | Action::Escalate { .. }, None) => {
                let description =
                    format!("{title} is overdue and awaiting a decision in the state {}", state.name);
                (NotificationTopic::Late, instance.awaited(), description)
            }
            (_, Some(outcome)) if has_moved => (
                NotificationTopic::Decided,
                requester(),
                format!("{title}, which you requested, was {} by {by}", outcome_verb(outcome)),
            ),
            (_, None) if has_moved || matches!(action, Action::Reroute { .. }) => (
                NotificationTopic::Waiting,
                instance.awaited(),
                format!("{title} is awaiting a decision in the state {}", state.name),
            ),
            _ => return None,
        };
        let may_block = kind == NoticeKind::Request && topic != NotificationTopic::Decided;
        let number = event.receipt.sequence_number;
        let event_id = event.envelope.event_id;
        let notice =
            ApprovalNotice { number, event_id, approval_id: instance.id, topic, told: description, kind };
        (may_block || !audience.is_empty()).then_some(Self {
            notice,
            audience,
            actor_id: actor.id,
            may_block,
        })
    }

    /// Builds the notification for an event about a person: a delegation, a change of passkeys, or a change
    /// that may block requests.
    pub(crate) fn from_person_event(event: &StoredEvent) -> Option<Self> {
        let text = (event.envelope.entity_type == PERSON).then(|| event.envelope.payload.text())?;
        let PersonEventPayload { actor, person, deed: activity, details } =
            parse_foreign(text.as_bytes()).ok()?;
        let kind = match activity {
            PersonActivity::StoodInFor { .. } | PersonActivity::Changed { .. } => NoticeKind::Account,
            _ => NoticeKind::Security,
        };
        let (reader, description) = match &activity {
            PersonActivity::StoodInFor { by, until } => {
                let from =
                    details.from.map(|from| format!(" from {}", format_to_minute(from))).unwrap_or_default();
                (
                    Some(by.id),
                    format!("You decide for {}{from} until {}", person.name, format_to_minute(*until)),
                )
            }
            PersonActivity::PasskeyEnrolled { .. } => {
                (Some(person.id), "A passkey was added to your account".to_owned())
            }
            PersonActivity::PasskeyRevoked { .. } => {
                (Some(person.id), format!("{} revoked one of your passkeys", actor.name))
            }
            PersonActivity::PasskeysReset { effective_at } => {
                let at = format_to_minute(*effective_at);
                (
                    Some(person.id),
                    format!(
                        "{} is resetting your passkeys at {at}. Unless you asked for that, sign in and cancel it",
                        actor.name
                    ),
                )
            }
            PersonActivity::Changed { roles, is_active, .. }
                if roles.is_some()
                    || *is_active == Some(false)
                    || details.manager.is_some()
                    || details.department.is_some() =>
            {
                (None, String::new())
            }
            _ => return None,
        };
        let number = event.receipt.sequence_number;
        let event_id = event.envelope.event_id;
        let notice = ApprovalNotice {
            number,
            event_id,
            approval_id: event_id.uuid(),
            topic: NotificationTopic::Waiting,
            told: description,
            kind,
        };
        // Anyone who has the password can act as the person, so people are also notified of their own
        // changes.
        Some(Self {
            notice,
            audience: reader.map(of_person).into_iter().collect(),
            actor_id: NODE_AGENT,
            may_block: reader.is_none(),
        })
    }

    /// Builds the notification that tells the administrators and the requester that this event has blocked a
    /// request.
    pub(crate) fn for_blocked_request(&self, instance: &Instance, reason: &str) -> Self {
        let description = format!(
            "Nobody can approve {}: {}",
            one_line(&instance.title, TITLE_CHARS_MAX),
            one_line(reason, COMMENT_CHARS_MAX)
        );
        let notice = ApprovalNotice {
            approval_id: instance.id,
            topic: NotificationTopic::Waiting,
            told: description,
            kind: NoticeKind::Update,
            ..self.notice.clone()
        };
        let audience = BTreeSet::from([of_role(ADMIN), of_person(instance.requester.id)]);
        Self { notice, audience, actor_id: NODE_AGENT, may_block: false }
    }
}

fn outcome_verb(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Approved => "approved",
        Outcome::Rejected => "rejected",
        Outcome::Cancelled => "cancelled",
        Outcome::Expired => "closed as expired",
        Outcome::Undetermined => "closed",
    }
}

//! Messages to people about approvals: their topics, their texts, and the delivery action that carries them.
//!
//! A message has no link and no token, so its reader must sign in to decide. This file refuses to store or send
//! anything.

mod owners;

use std::collections::BTreeSet;

use bowline_deliveries::tables::ActionRecord;
use bowline_deliveries::{
    ActionRules, ActionScope, FieldProblem, SealedConfig, TemplateNames, reseal_action,
};
use bowline_runtime::{RotatingKey, SealError};
use bowline_store::StoredEvent;
use bowline_types::{AgentId, EventId, TenantId, Timestamp, parse_foreign};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use utoipa::ToSchema;
use uuid::Uuid;

pub(crate) use self::owners::{PERSON, PeopleOwners};
use crate::definition::{Outcome, Problem};
use crate::instance::{Instance, of_person, of_role};
use crate::record::{Action, Record};

/// Approvals that one message names at most; further ones are counted.
const NOTICES_MAX: usize = 20;
/// The pause between two messages to a person. News during the pause go into the next message.
const PAUSE_MICROS: i64 = 900_000_000;
const TITLE_CHARS_MAX: usize = 80;

/// The type of actions whose receiver is the person.
const EMAIL: &str = "email";
/// Its setting for receivers.
const TO: &str = "to";
/// A receiver with which settings are checked.
const EXAMPLE: &str = "person@mail.example";
/// Its templates, where an organization has none of its own.
const TEMPLATES: [(&str, &str); 2] = [("subject_template", "{{ subject }}"), ("body_template", "{{ text }}")];
/// The fields of a message, which templates may name.
const NAMES: [&str; 6] = ["to", "name", "subject", "text", "count", "approvals"];

/// A notification topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = MessageTopic)]
pub enum Topic {
    /// An approval is awaiting the person's decision.
    Waiting,
    /// The person was assigned to an approval, directly or through a role.
    Asked,
    /// An approval awaiting the person is overdue or was escalated.
    Late,
    /// One of the person's requests was decided.
    Decided,
}

/// A person's notification address and topics.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Mailbox {
    /// The email address.
    pub email: String,
    /// The topics; all if absent.
    #[serde(default = "every_topic")]
    pub about: BTreeSet<Topic>,
}

fn every_topic() -> BTreeSet<Topic> {
    BTreeSet::from([Topic::Waiting, Topic::Asked, Topic::Late, Topic::Decided])
}

/// The delivery action to use for an organization's notifications.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewSender {
    /// `email`, or another action type such as `rest`.
    #[serde(alias = "action_type")]
    pub action_type: String,
    /// The action's settings. Omit the email recipient, which is always the person being notified.
    #[serde(default)]
    pub config: Map<String, Value>,
}

/// The sender of an organization's messages, as its row has it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Sender {
    action_id: Uuid,
    pub(crate) action_type: String,
    /// The settings without secrets.
    config: Map<String, Value>,
    sealed: Option<Vec<u8>>,
}

/// An organization's notification sender, without secrets.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = MessageSender)]
pub(crate) struct ShownSender {
    /// `email`, or another action type.
    action_type: String,
    /// The action's settings, secrets masked.
    config: Map<String, Value>,
}

impl Sender {
    /// Checks settings, and seals their secrets. A masked secret stands for the one of `before`.
    pub(crate) fn new(
        rules: &dyn ActionRules,
        tenant_id: TenantId,
        new: NewSender,
        before: Option<&Self>,
    ) -> Result<Self, Vec<Problem>> {
        let NewSender { action_type, mut config } = new;
        // A person's notifications must not act with the organization's rights.
        if bowline_causation::ActionKind::parse(&action_type).is_some()
            || config.contains_key("record_outcome")
        {
            return Err(vec![Problem::new(
                "actionType",
                "native actions and `record_outcome` are available only in triggers",
            )]);
        }
        let is_email = action_type == EMAIL;
        if is_email && config.contains_key(TO) {
            return Err(vec![Problem::new(
                "config.to",
                "is not allowed: each person sets their own address",
            )]);
        }
        if is_email {
            for (name, template) in TEMPLATES {
                config.entry(name).or_insert_with(|| Value::from(template));
            }
            config.insert(TO.to_owned(), json!([EXAMPLE]));
        }
        let before = before.filter(|before| before.action_type == action_type);
        let before = before.map(|before| before.action_to(EXAMPLE));
        let scope = ActionScope { tenant_id, names: TemplateNames::These(&NAMES) };
        let config = Value::Object(config);
        let problems = rules.check(scope, &action_type, &config, before.as_ref());
        if !problems.is_empty() {
            return Err(problems.into_iter().map(problem).collect());
        }
        let action_id = before.as_ref().map_or_else(Uuid::new_v4, |before| before.action_id);
        let unreadable = |problem: String| vec![Problem::new("config", problem)];
        let SealedConfig { config, sealed } =
            rules.seal(scope, action_id, &config, before.as_ref()).map_err(unreadable)?;
        let config: Result<Map<String, Value>, _> = parse_foreign(config.as_bytes());
        let mut config = config.map_err(|error| unreadable(error.to_string()))?;
        if is_email {
            config.remove(TO);
        }
        Ok(Self { action_id, action_type, config, sealed })
    }

    /// The sender with its secrets under the current key; `None` if they already are.
    pub(crate) fn resealed(self, key: &RotatingKey, tenant_id: TenantId) -> Result<Option<Self>, SealError> {
        let Some(sealed) = &self.sealed else { return Ok(None) };
        let sealed = reseal_action(key, tenant_id, self.action_id, sealed)?;
        Ok(sealed.map(|sealed| Self { sealed: Some(sealed), ..self }))
    }

    /// The action that carries a message to that address.
    pub(crate) fn action_to(&self, email: &str) -> ActionRecord {
        let mut config = self.config.clone();
        if self.action_type == EMAIL {
            config.insert(TO.to_owned(), json!([email]));
        }
        ActionRecord {
            action_id: self.action_id,
            action_type: self.action_type.clone(),
            priority: 0,
            config: Value::Object(config).to_string(),
            sealed: self.sealed.clone(),
        }
    }

    /// The settings as an administrator may see them.
    pub(crate) fn shown(&self) -> ShownSender {
        ShownSender { action_type: self.action_type.clone(), config: self.config.clone() }
    }
}

fn problem(FieldProblem { field, problem }: FieldProblem) -> Problem {
    Problem::new(field, problem)
}

impl Mailbox {
    /// Problems of the address.
    pub(crate) fn problems(&self, rules: &dyn ActionRules, tenant_id: TenantId) -> Vec<Problem> {
        let scope = ActionScope { tenant_id, names: TemplateNames::These(&NAMES) };
        let mut config: Map<String, Value> =
            TEMPLATES.into_iter().map(|(name, template)| (name.to_owned(), Value::from(template))).collect();
        config.insert(TO.to_owned(), json!([self.email]));
        let problems = rules.check(scope, EMAIL, &Value::Object(config), None);
        problems.into_iter().map(|found| Problem::new("email", found.problem)).collect()
    }
}

/// A piece of news about one approval.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Notice {
    /// The number of the event that caused it, in the organization's stream.
    pub(crate) number: u64,
    pub(crate) event_id: EventId,
    pub(crate) approval_id: Uuid,
    pub(crate) topic: Topic,
    /// The event, in words.
    pub(crate) told: String,
}

/// A notice with the people that it is for.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct News {
    pub(crate) notice: Notice,
    /// `user:ID` and `role:NAME`.
    pub(crate) audience: BTreeSet<String>,
    /// The person who caused it, and needs no message.
    pub(crate) actor_id: AgentId,
}

impl News {
    /// The news of an event. `instance` is the approval after it. `None` if the event changes nothing for other people.
    pub(crate) fn of(instance: &Instance, event: &StoredEvent) -> Option<Self> {
        let Record { actor, seen, action, .. } =
            parse_foreign(event.envelope.payload.text().as_bytes()).ok()?;
        let state = instance.here()?;
        let title: String = instance.title.chars().take(TITLE_CHARS_MAX).collect();
        let has_moved =
            instance.visit != seen.visit && (!instance.is_draft() || instance.is_reviewed_as_draft());
        let (topic, audience, told) = match (&action, instance.outcome()) {
            (Action::Assign { person, .. }, _) => {
                (Topic::Asked, BTreeSet::from([of_person(*person)]), asked(&actor.name, &title))
            }
            (Action::AssignRole { role }, _) => {
                (Topic::Asked, BTreeSet::from([of_role(role)]), asked(&actor.name, &title))
            }
            (Action::Reassign { approvers, .. }, _) => {
                let audience = approvers.iter().map(|person| of_person(person.id)).collect();
                (Topic::Waiting, audience, format!("{} reassigned {title} to you", actor.name))
            }
            (Action::Breach | Action::Escalate { .. }, None) => {
                let told = format!("{title} is overdue and awaiting a decision in the state {}", state.name);
                (Topic::Late, instance.awaited(), told)
            }
            (_, Some(outcome)) if has_moved => {
                let outcome = match outcome {
                    Outcome::Approved => "approved",
                    Outcome::Rejected => "rejected",
                    Outcome::Cancelled => "cancelled",
                    Outcome::Expired => "closed as expired",
                    Outcome::Undetermined => "closed",
                };
                let told = format!("{title}, which you requested, was {outcome} by {}", actor.name);
                (Topic::Decided, BTreeSet::from([of_person(instance.requester.id)]), told)
            }
            (_, None) if has_moved || matches!(action, Action::Reroute { .. }) => {
                let told = format!("{title} is awaiting a decision in the state {}", state.name);
                (Topic::Waiting, instance.awaited(), told)
            }
            _ => return None,
        };
        let (number, event_id) = (event.receipt.sequence_number, event.envelope.event_id);
        let notice = Notice { number, event_id, approval_id: instance.id, topic, told };
        (!audience.is_empty()).then_some(Self { notice, audience, actor_id: actor.id })
    }
}

fn asked(by: &str, title: &str) -> String {
    format!("{by} asked you to review {title}")
}

/// The content of a person's next message.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Digest {
    pub(crate) notices: Vec<Notice>,
    /// Notices for which there was no room.
    pub(crate) more: u64,
    /// When the last message was made.
    pub(crate) sent_at: Option<Timestamp>,
}

impl Digest {
    /// Adds a notice, in the place of an earlier one about the same approval.
    pub(crate) fn add(&mut self, notice: Notice) {
        self.notices.retain(|known| known.approval_id != notice.approval_id);
        if self.notices.len() < NOTICES_MAX {
            self.notices.push(notice);
        } else {
            self.more += 1;
        }
    }

    /// The time for its message: now, or at the end of the pause after the last one.
    pub(crate) fn due_at(&self, now: Timestamp) -> Option<Timestamp> {
        let rested =
            self.sent_at.map(|sent| Timestamp::from_micros(sent.micros().saturating_add(PAUSE_MICROS)));
        (!self.notices.is_empty()).then(|| rested.map_or(now, |rested| rested.max(now)))
    }

    /// The fields of its message to a person.
    pub(crate) fn message(&self, name: &str, email: &str) -> Value {
        let count = self.notices.len() as u64 + self.more;
        let subject = match self.notices.as_slice() {
            [only] if self.more == 0 => only.told.clone(),
            _ => format!("Updates on {count} approvals"),
        };
        let mut lines: Vec<String> =
            self.notices.iter().map(|notice| format!("- {}.", notice.told)).collect();
        if self.more > 0 {
            lines.push(format!("- and {} more.", self.more));
        }
        let text = format!(
            "{name},\n\n{}\n\nSign in to review them, or run `bowline approvals inbox`. You subscribed to these \
             notifications; to unsubscribe, run `bowline approvals messages --off`.\n",
            lines.join("\n")
        );
        let approvals = self.notices.iter();
        let approvals = approvals
            .map(|notice| json!({ "id": notice.approval_id, "about": notice.topic, "told": notice.told }));
        json!({
            "to": email,
            "name": name,
            "subject": subject,
            "text": text,
            "count": count,
            "approvals": approvals.collect::<Vec<_>>(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notice(number: u64, approval: u128) -> Notice {
        let (event_id, approval_id) = (EventId::random(), Uuid::from_u128(approval));
        Notice { number, event_id, approval_id, topic: Topic::Waiting, told: format!("{approval} waits") }
    }

    #[test]
    fn a_message_names_few_approvals_and_counts_the_others() {
        let now = Timestamp::from_micros(0);
        let mut digest = Digest::default();
        assert_eq!(digest.due_at(now), None, "there is nothing to tell");
        digest.add(notice(1, 1));
        digest.add(notice(2, 1));
        assert_eq!((digest.notices.len(), digest.due_at(now)), (1, Some(now)), "one line for one approval");
        assert_eq!(digest.message("Ann", "ann@x.example")["subject"], "1 waits");
        for approval in 2..=30 {
            digest.add(notice(approval, approval.into()));
        }
        digest.sent_at = Some(now);
        assert_eq!(digest.due_at(now), Some(Timestamp::from_micros(PAUSE_MICROS)));
        let message = digest.message("Ann", "ann@x.example");
        assert_eq!((&message["count"], &message["subject"]), (&json!(30), &json!("Updates on 30 approvals")));
        let text = message["text"].as_str().unwrap();
        assert!(
            text.contains("- 20 waits.") && !text.contains("- 21 waits.") && text.contains("and 10 more")
        );
    }
}

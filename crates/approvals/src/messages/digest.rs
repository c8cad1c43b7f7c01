//! A person's next message: the notices that it collects, and its text. It has no I/O.
//!
//! A link has no token and decides nothing, so its reader must sign in. People's text is kept on one line, so that it cannot
//! pass for a field or a link of the message.

use bowline_types::{TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::news::{Notice, NoticeKind};
use crate::instance::Instance;

/// Approvals that one message names at most; further ones are counted.
const NOTICES_MAX: usize = 20;
/// Those of which the text has the fields and a link. More would exceed a chat message.
const DETAILED_MAX: usize = 3;
const FIELDS_MAX: usize = 4;
const FIELD_CHARS_MAX: usize = 60;
/// The pause between two messages to a person. News during the pause go into the next message.
const PAUSE_MICROS: i64 = 900_000_000;

/// The content of a person's next message.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Digest {
    pub(crate) notices: Vec<Notice>,
    /// Notices that did not fit.
    pub(crate) more: u64,
    /// When the last message was made.
    pub(crate) sent_at: Option<Timestamp>,
}

/// The reader of a message, and what they may see.
pub(crate) struct Recipient<'r> {
    pub(crate) tenant_id: TenantId,
    pub(crate) name: &'r str,
    pub(crate) email: &'r str,
    pub(crate) console_url: Option<String>,
    pub(crate) readable: &'r [Instance],
}

impl Digest {
    /// Adds a notice, in the place of an earlier one about the same approval.
    pub(crate) fn add(&mut self, notice: Notice) {
        self.notices.retain(|known| known.approval_id != notice.approval_id);
        if notice.kind.is_personal() {
            // A flood of requests must not hide a reset of passkeys.
            self.notices.insert(0, notice);
        } else {
            self.notices.push(notice);
        }
        self.more += self.notices.len().saturating_sub(NOTICES_MAX) as u64;
        self.notices.truncate(NOTICES_MAX);
    }

    /// The time for its message: now, or at the end of the pause after the last one.
    pub(crate) fn due_at(&self, now: Timestamp) -> Option<Timestamp> {
        let is_urgent = self.notices.iter().any(|notice| notice.kind == NoticeKind::Security);
        let rested = self
            .sent_at
            .filter(|_| !is_urgent)
            .map(|sent| Timestamp::from_micros(sent.micros().saturating_add(PAUSE_MICROS)));
        (!self.notices.is_empty()).then(|| rested.map_or(now, |rested| rested.max(now)))
    }

    /// The fields of its message to a person.
    pub(crate) fn message(&self, to: &Recipient<'_>) -> Value {
        let count = self.notices.len() as u64 + self.more;
        let subject = match self.notices.as_slice() {
            [only] if self.more == 0 => only.told.clone(),
            _ => format!("Updates on {count} approvals"),
        };
        let link =
            |page: String| Some(format!("{}#/{page}organization={}", to.console_url.as_ref()?, to.tenant_id));
        let (mut lines, mut approvals, inbox) = (Vec::new(), Vec::new(), link("approvals?".to_owned()));
        for notice in &self.notices {
            lines.push(format!("- {}.", notice.told));
            if notice.kind.is_personal() {
                continue;
            }
            let (id, request) =
                (notice.approval_id, to.readable.iter().find(|request| request.id == notice.approval_id));
            let (facts, link) = (request.map(facts).unwrap_or_default(), link(format!("approval?id={id}&")));
            if approvals.len() < DETAILED_MAX {
                lines.extend(facts.iter().chain(&link).map(|line| format!("  {line}")));
            }
            approvals.push(json!({
                "id": id, "about": notice.topic, "told": notice.told, "link": link, "facts": facts,
                "amount": request.and_then(Instance::amount), "requester": request.map(|request| &request.requester.name),
                "dueAt": request.and_then(Instance::due_at),
            }));
        }
        if self.more > 0 {
            lines.push(format!("- and {} more.", self.more));
        }
        let review = match &inbox {
            Some(inbox) => format!("Your inbox: {inbox}\n"),
            None => "Sign in to review them, or run `bowline approvals inbox`. ".to_owned(),
        };
        let text = format!(
            "{},\n\n{}\n\n{review}To unsubscribe, open Notifications in the console, or run `bowline approvals messages --off`.\n",
            to.name,
            lines.join("\n")
        );
        json!({ "to": to.email, "name": to.name, "subject": subject, "text": text, "count": count, "approvals": approvals, "link": inbox })
    }
}

/// The amount, the requester, the deadline and the first fields.
fn facts(request: &Instance) -> Vec<String> {
    let amount = request.amount();
    let fields = request.summary().into_iter().filter(|line| {
        !line.name.starts_with(bowline_causation::call::CALL_MEMBER)
            && (amount.is_none() || !["amount", "currency"].contains(&line.name.as_str()))
    });
    // Quotes keep a member that is named like a line above from passing for it.
    let fields: Vec<_> = fields
        .take(FIELDS_MAX)
        .map(|line| {
            format!(
                "{} = \"{}\"",
                one_line(&line.label, FIELD_CHARS_MAX),
                one_line(&line.value, FIELD_CHARS_MAX)
            )
        })
        .collect();
    let own = [
        amount.map(|amount| format!("Amount: {amount}")),
        Some(format!("Requested by: {}", one_line(&request.requester.name, FIELD_CHARS_MAX))),
        request.due_at().map(|at| format!("Due: {}", minute(at))),
        (!fields.is_empty()).then(|| format!("Fields: {}", fields.join(", "))),
    ];
    own.into_iter().flatten().collect()
}

pub(super) fn minute(at: Timestamp) -> String {
    at.to_chrono().format("%Y-%m-%d %H:%M UTC").to_string()
}

/// Text without line breaks and direction controls, shortened visibly.
pub(super) fn one_line(text: &str, chars_max: usize) -> String {
    let is_control = |letter: char| {
        letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let mut letters = text.chars().map(|letter| if is_control(letter) { ' ' } else { letter });
    let start: String = letters.by_ref().take(chars_max).collect();
    if letters.next().is_some() { format!("{start}…") } else { start }
}

#[cfg(test)]
mod tests {
    use bowline_types::EventId;
    use uuid::Uuid;

    use super::*;
    use crate::Topic;

    fn notice(number: u64, approval: u128) -> Notice {
        let (event_id, approval_id, told) =
            (EventId::random(), Uuid::from_u128(approval), format!("{approval} waits"));
        Notice { number, event_id, approval_id, topic: Topic::Waiting, told, kind: NoticeKind::Request }
    }

    #[test]
    fn a_message_names_few_approvals_and_counts_the_others() {
        let now = Timestamp::from_micros(0);
        let ann = Recipient {
            tenant_id: TenantId::NIL,
            name: "Ann",
            email: "ann@x.example",
            console_url: None,
            readable: &[],
        };
        let mut digest = Digest::default();
        assert_eq!(digest.due_at(now), None, "there is nothing to tell");
        digest.add(notice(1, 1));
        digest.add(notice(2, 1));
        assert_eq!((digest.notices.len(), digest.due_at(now)), (1, Some(now)), "one line for one approval");
        assert_eq!(digest.message(&ann)["subject"], "1 waits");
        for approval in 2..=30 {
            digest.add(notice(approval, approval.into()));
        }
        digest.sent_at = Some(now);
        assert_eq!(digest.due_at(now), Some(Timestamp::from_micros(PAUSE_MICROS)));
        let message = digest.message(&ann);
        assert_eq!((&message["count"], &message["subject"]), (&json!(30), &json!("Updates on 30 approvals")));
        let text = message["text"].as_str().unwrap();
        assert!(
            text.contains("- 20 waits.") && !text.contains("- 21 waits.") && text.contains("and 10 more")
        );
        digest.add(Notice { kind: NoticeKind::Account, ..notice(31, 31) });
        assert_eq!(
            (digest.notices[0].number, digest.more),
            (31, 11),
            "a notice about the account always fits"
        );
    }
}

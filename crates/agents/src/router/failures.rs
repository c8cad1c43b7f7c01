//! Tells senders about failed messages: the router sends a `failure` for a message that was not sent, not handled or
//! not answered.
//!
//! A failure is as durable as its message, and never causes another failure. If the sender has no room for it, it is
//! dropped and counted. This file refuses to decide whether a message has failed.

use std::sync::Arc;
use std::time::Instant;

use serde::Serialize;

use super::addressing::Receivers;
use super::network::Directory as _;
use super::{Origin, Routed, Router, ids, reservation, rules};
use crate::model::{Content, Draft, FailureReason, Message, Party, SendError};
use crate::store::Change;

/// Timed-out messages that are handled at a time.
const OVERDUE_AT_ONCE: usize = 256;

/// The content of a failure.
#[derive(Serialize)]
struct Problem<'p> {
    reason: FailureReason,
    problem: &'p str,
}

impl Router {
    /// The `failure` for a message's sender; None if the sender does not wait for an answer.
    pub(crate) fn fail(&self, message: &Arc<Message>, reason: FailureReason, problem: &str) -> Vec<Routed> {
        if !rules::is_answer_awaited(message) {
            return Vec::new();
        }
        let failure = Message {
            receiver: message.sender.clone(),
            in_reply_to: Some(message.reply_key()),
            cause: Some(message.id),
            depth: message.depth.saturating_add(1),
            ..self.failure(Message::clone(message), reason, problem)
        };
        self.reserve_failure(failure).into_iter().collect()
    }

    /// The `failure` for the agent whose draft could not be sent. `None` if the agent was handling a failure, so that
    /// failures never form a loop.
    pub(crate) fn refused(&self, origin: &Origin, draft: &Draft, error: &SendError) -> Option<Routed> {
        if origin.cause.as_ref().is_some_and(|cause| rules::is_failure_of_the_router(cause)) {
            return None;
        }
        let depth = origin.cause.as_ref().map_or(0, |cause| cause.depth.saturating_add(1));
        let in_reply_to = draft.reply_with.clone().or_else(|| draft.message_id.map(|id| id.to_string()));
        let refused = super::compose(origin, draft.clone(), depth, self.0.clock.now());
        let failure = Message {
            receiver: origin.sender.clone(),
            in_reply_to,
            ..self.failure(refused, error.reason, &error.problem)
        };
        self.reserve_failure(failure)
    }

    /// Tells the senders of messages whose answers did not come in time. True if there may be more of them.
    pub(super) fn time_out(&self) -> bool {
        let overdue = self.0.expected.overdue(Instant::now(), OVERDUE_AT_ONCE);
        for message in &overdue {
            let problem = match message.reply_by {
                Some(reply_by) => format!("no answer came by {reply_by}"),
                None => "no answer came in time".to_owned(),
            };
            self.tell(self.fail(message, FailureReason::Timeout, &problem));
        }
        overdue.len() == OVERDUE_AT_ONCE
    }

    /// Delivers failures, the durable ones once they are on the disk.
    fn tell(&self, failures: Vec<Routed>) {
        let (durable, others): (Vec<_>, Vec<_>) =
            failures.into_iter().partition(|failure| failure.message.delivery.is_durable());
        self.release(others);
        if !durable.is_empty() {
            let changes =
                durable.iter().map(|failure| Change::Message(Arc::clone(&failure.message))).collect();
            let router = self.clone();
            self.0.store.commit(changes, move |is_written| {
                if is_written {
                    router.release(durable);
                }
            });
        }
    }

    /// A message with a failure as its content, in the conversation of the one that failed.
    fn failure(&self, failed: Message, reason: FailureReason, problem: &str) -> Message {
        Message {
            id: ids::message_id(),
            performative: rules::told_as(reason),
            sender: Party::Router,
            content: Content::of(&Problem { reason, problem }).unwrap_or_else(|_| Content::null()),
            reply_with: None,
            reply_by: None,
            language: None,
            ontology: None,
            created_at: self.0.clock.now(),
            ..failed
        }
    }

    fn reserve_failure(&self, failure: Message) -> Option<Routed> {
        let receivers = match &failure.receiver {
            Party::Agent(id) => Receivers::Agent(self.0.network.agent(failure.tenant_id, *id)?),
            Party::Client(_) => Receivers::Client(failure.receiver.clone()),
            Party::Tool(_) | Party::Router => return None,
        };
        match reservation::reserve(&self.0.network, receivers, failure) {
            Ok(routed) => routed.into_iter().next(),
            Err(error) => {
                tracing::debug!(
                    component = "agents",
                    problem = error.problem,
                    "Failure not told to its sender"
                );
                self.0.counts.refused(error.reason);
                None
            }
        }
    }
}

//! Dead letters are messages that could not be delivered or handled. They are kept until an operator replays
//! or purges them.
//!
//! A replay removes the dead letter and adds the new message in one write, so the message is neither lost nor
//! duplicated. Dead letters are replayed in the order in which they were created. They are never replayed
//! automatically.

use std::collections::HashSet;
use std::sync::Arc;

use bowline_runtime::compute;
use bowline_types::Timestamp;

use super::addressing::ResolvedReceivers;
use super::network::AgentDirectory as _;
use super::{AgentMessageRouter, MessageOrigin, RoutedMessage, reservation};
use crate::model::{FailureReason, Message, MessageId, MessageParty, ReceiverSelection, SendError};
use crate::store::{
    AgentDeadLetterRecord, AgentStore, DeadLetterAddress, DeadLetterRecordFilter, StoreChange, StoreFault,
};

/// The maximum number of dead letters that one request may name.
const REQUEST_IDS_MAX: usize = 10_000;

/// The number of dead letters that are read per batch.
const READ_BATCH_SIZE: usize = 100;

/// The number of dead letters that are removed per write.
const PURGE_BATCH_SIZE: usize = 1_000;

impl AgentMessageRouter {
    /// Creates the dead letter for a message. The caller writes it together with the removal of the message.
    /// `address` defaults to the receiver's name.
    pub(crate) fn dead_letter(
        &self,
        message: Arc<Message>,
        SendError { reason, problem }: SendError,
        attempts: u32,
        address: Option<DeadLetterAddress>,
    ) -> StoreChange {
        let address = address.or_else(|| {
            let agent = self.0.network.agent(message.tenant_id, message.receiver.agent()?)?;
            Some(DeadLetterAddress::Name(agent.name().to_string()))
        });
        self.0.counts.record_dead_letter(reason);
        let died_at = self.0.clock.now();
        StoreChange::DeadLetter(Box::new(AgentDeadLetterRecord {
            message,
            reason,
            problem,
            attempts,
            dead_lettered_at: died_at,
            address,
        }))
    }

    /// Replays the dead letters in `ids`, or all that match the query if `ids` is empty, and returns how many
    /// were replayed. A dead letter is kept if its agent is not accepting messages. If that applies to all of
    /// them, an error is returned.
    pub(crate) async fn replay(
        &self,
        letters: DeadLetterRecordFilter,
        ids: Vec<MessageId>,
    ) -> Result<u64, SendError> {
        self.0.network.0.check_accepting_messages()?;
        let router = self.clone();
        // This runs in a separate task, because a stored message must reach its mailbox even if the operator
        // disconnects.
        bowline_runtime::spawn(async move { router.replay_all(letters, ids).await })
            .await
            .map_err(|_| shutting_down_error())?
    }

    /// Purges the dead letters in `ids`, or all that match the query if `ids` is empty, and returns how many
    /// were purged.
    pub(crate) async fn purge(
        &self,
        letters: DeadLetterRecordFilter,
        ids: Vec<MessageId>,
    ) -> Result<u64, SendError> {
        let found = self.find_dead_letters(letters, ids).await?;
        for ids in found.chunks(PURGE_BATCH_SIZE) {
            let gone = ids.iter().map(|id| StoreChange::DeadLetterGone(*id)).collect();
            self.0.store.write(gone).await.map_err(store_read_error)?;
        }
        Ok(found.len() as u64)
    }

    async fn replay_all(
        self,
        letters: DeadLetterRecordFilter,
        ids: Vec<MessageId>,
    ) -> Result<u64, SendError> {
        let mut replayed = 0;
        let mut closed = HashSet::new();
        let mut refused = None;
        for ids in self.find_dead_letters(letters, ids).await?.chunks(READ_BATCH_SIZE) {
            let mut routed = Vec::new();
            let mut gone = Vec::new();
            for id in ids.iter().copied() {
                let Some(letter) = self.read_store(move |store| store.dead_letter(id)).await? else {
                    continue;
                };
                // Later dead letters must not overtake one that their agent has rejected.
                if letter.message.receiver.agent().is_some_and(|agent| closed.contains(&agent)) {
                    continue;
                }
                match self.route_replayed_message(&letter, &mut gone) {
                    Ok(messages) => {
                        routed.extend(messages);
                        replayed += 1;
                        gone.push(StoreChange::DeadLetterGone(id));
                    }
                    Err(error) => {
                        closed.extend(letter.message.receiver.agent());
                        refused.get_or_insert(error);
                    }
                }
            }
            if !gone.is_empty() {
                self.persist_and_deliver(routed, gone).await?;
            }
        }
        match refused {
            Some(error) if replayed == 0 => Err(error),
            _ => Ok(replayed),
        }
    }

    /// Creates a new message from a dead letter and reserves its slot. Replies refer to the original message.
    /// The new message has no deadline, because the original one has passed.
    fn route_replayed_message(
        &self,
        letter: &AgentDeadLetterRecord,
        changes: &mut Vec<StoreChange>,
    ) -> Result<Vec<RoutedMessage>, SendError> {
        let dead = &*letter.message;
        let network = &self.0.network;
        if matches!(dead.receiver, MessageParty::Client(_)) {
            let problem = "a failed run is not repeated, because its earlier calls may have taken effect; send a new request and purge the dead letter";
            return Err(SendError::new(FailureReason::NotAllowed, problem));
        }
        let missing = |problem| SendError::new(FailureReason::AgentNotFound, problem);
        let agent = dead.receiver.agent().and_then(|id| network.agent(dead.tenant_id, id));
        let receivers = match (agent, &letter.address) {
            (Some(agent), _) => ResolvedReceivers::Agent(agent),
            (None, Some(DeadLetterAddress::Name(name))) => {
                let agent = network.find(dead.tenant_id, name);
                ResolvedReceivers::Agent(agent.ok_or_else(|| missing(format!("there is no agent `{name}`")))?)
            }
            (None, Some(DeadLetterAddress::Capability(capability, selection))) => {
                let origin =
                    MessageOrigin { tenant_id: dead.tenant_id, sender: dead.sender.clone(), cause: None };
                let includes_subscribers =
                    *selection == ReceiverSelection::Broadcast && !dead.performative.expects_reply();
                self.0.addressing.capable_agents(
                    network,
                    &origin,
                    capability,
                    *selection,
                    includes_subscribers,
                )?
            }
            (None, None) => {
                return Err(missing("the agent was removed, so its dead letter can only be purged".into()));
            }
        };
        let message = Message {
            // The ID is derived, so that concurrent replays of a durable message are deduplicated.
            id: dead.id.of_copy(&letter.dead_lettered_at.micros().to_le_bytes()),
            reply_with: Some(dead.reply_key()),
            reply_by: None,
            created_at: self.0.clock.now(),
            ..dead.clone()
        };
        let mut missed = Vec::new();
        let routed = reservation::reserve(network, receivers, message, &mut missed)?;
        self.dead_letter_missed_copies(missed, changes);
        Ok(routed)
    }

    /// Returns the IDs of the selected dead letters, oldest first. Those in `named` are included only if they
    /// also match the query.
    async fn find_dead_letters(
        &self,
        mut query: DeadLetterRecordFilter,
        named: Vec<MessageId>,
    ) -> Result<Vec<MessageId>, SendError> {
        if named.len() > REQUEST_IDS_MAX {
            let problem = format!("specify at most {REQUEST_IDS_MAX} dead letters");
            return Err(SendError::new(FailureReason::InvalidMessage, problem));
        }
        let mut found: Vec<(Timestamp, MessageId)> = Vec::new();
        for id in named.iter().copied() {
            let letter = self.read_store(move |store| store.dead_letter(id)).await?;
            found.extend(
                letter
                    .filter(|letter| matches_filter(&query, letter))
                    .map(|letter| (letter.dead_lettered_at, id)),
            );
        }
        while named.is_empty() && found.len() < query.limit {
            let page = DeadLetterRecordFilter {
                limit: READ_BATCH_SIZE.min(query.limit - found.len()),
                ..query.clone()
            };
            let page = self.read_store(move |store| store.dead_letters(page)).await?;
            found.extend(page.dead_letters.iter().map(|letter| (letter.dead_lettered_at, letter.message.id)));
            if page.is_last {
                break;
            }
            let Some(last) = page.dead_letters.last() else { break };
            query.before = Some((last.dead_lettered_at, last.message.id));
        }
        found.sort_unstable();
        found.dedup();
        Ok(found.into_iter().map(|(_, id)| id).collect())
    }

    /// Reads from the store on a thread that may block.
    async fn read_store<T: Send + 'static>(
        &self,
        read: impl FnOnce(&AgentStore) -> Result<T, StoreFault> + Send + 'static,
    ) -> Result<T, SendError> {
        let store = self.0.store.clone();
        compute(move || read(&store)).await.map_err(|_| shutting_down_error())?.map_err(store_read_error)
    }
}

/// Whether a dead letter matches a query.
fn matches_filter(query: &DeadLetterRecordFilter, letter: &AgentDeadLetterRecord) -> bool {
    query.tenant_id.is_none_or(|tenant_id| letter.message.tenant_id == tenant_id)
        && (query.agent.is_none_or(|agent| letter.message.receiver.agent() == Some(agent))
            || (query.address.is_some() && query.address == letter.address))
}

fn shutting_down_error() -> SendError {
    SendError::new(FailureReason::Unavailable, "the node is shutting down")
}

fn store_read_error(fault: StoreFault) -> SendError {
    SendError::new(FailureReason::Unavailable, fault.to_string())
}

//! Follows links from an event to its causes and to its effects, and stops loops.
//!
//! Everything is seen from one organization: only its own streams and public ones are read. An index entry counts only if
//! the signed link agrees with it.

use bowline_store::{ReadQuery, StoreError, StoredEvent};
use bowline_types::{EventId, StreamId, TenantId, public_tenant};
use bowline_ves::Hash;
use serde::Deserialize;

use crate::{ActionError, CausedBy, EventRef, Initiator, Journal, Link, names};

/// Actions in one chain of causes.
const DEPTH_MAX: usize = 16;
/// Actions of one trigger or agent in a chain. It is low because a loop that branches grows exponentially.
const REPEATS_MAX: usize = 4;
/// Events on the path to the first cause, including the steps of approvals.
const PATH_EVENTS_MAX: usize = 10_000;

/// What led to an action.
#[derive(Debug, Clone)]
pub struct Provenance {
    /// The member for the events that result.
    pub caused_by: CausedBy,
    /// The stream of the first cause.
    pub origin: Option<StreamId>,
}

#[derive(Deserialize)]
struct Called {
    emitted: Vec<EventRef>,
}

impl Journal {
    /// Traces the cause of an action that is about to run.
    ///
    /// # Errors
    /// [`ActionError::Loop`] with the chain of initiators, if it is too long; or the cause cannot be read.
    pub async fn trace(
        &self,
        tenant_id: TenantId,
        cause: Option<(StreamId, EventId)>,
        via: Initiator,
    ) -> Result<Provenance, ActionError> {
        let mut path = Vec::new();
        if let Some((stream, event_id)) = cause {
            let missing = || {
                ActionError::Rejected(format!("its cause, event {event_id}, is not in this node's database"))
            };
            let event = self.line().store.event(stream, event_id).await?.ok_or_else(missing)?;
            if event.envelope.payload.is_removed() && stream.tenant_id != public_tenant() {
                return Err(ActionError::Rejected(format!("its cause, event {event_id}, has been erased")));
            }
            path = self.path_to(tenant_id, event).await?;
        }
        let earlier = path.iter().filter_map(|event| CausedBy::of(&event.envelope)?.via);
        check_depth(&earlier.collect::<Vec<_>>(), &via)?;
        Ok(Provenance {
            caused_by: CausedBy { event: path.last().map(EventRef::of), via: Some(via) },
            origin: path.first().map(|event| event.envelope.stream),
        })
    }

    /// The events from the first cause to this one.
    ///
    /// # Errors
    /// The store failed, or a cause is missing or differs from the link to it.
    pub async fn path_to(
        &self,
        tenant_id: TenantId,
        event: StoredEvent,
    ) -> Result<Vec<StoredEvent>, StoreError> {
        let mut path = vec![event];
        while let Some(effect) = path.last()
            && let Some(link) = Link::of(&effect.envelope)
        {
            let causes = self.causes(tenant_id, effect, &link).await?;
            if causes.is_empty() && matches!(link, Link::Transaction(_)) {
                // Another account sent the transaction.
                break;
            }
            let is_linked = causes.last().is_some_and(|cause| Link::joins(&cause.envelope, &effect.envelope));
            if !is_linked || path.len() > PATH_EVENTS_MAX {
                let event_id = effect.envelope.event_id;
                return Err(StoreError::damaged(format!("the cause of event {event_id} cannot be traced")));
            }
            path.extend(causes.into_iter().rev());
        }
        path.reverse();
        Ok(path)
    }

    /// An event's direct effects. If there are more than `limit`, at least that many are returned.
    ///
    /// # Errors
    /// The store failed, or the journal is damaged.
    pub async fn effects(
        &self,
        tenant_id: TenantId,
        cause: &StoredEvent,
        limit: usize,
    ) -> Result<Vec<StoredEvent>, StoreError> {
        let (store, envelope) = (&self.line().store, &cause.envelope);
        let mut found = self.listed(tenant_id, envelope.event_id.to_string(), limit).await?;
        match (envelope.stream.store_id, envelope.entity_type.as_str(), envelope.event_type.as_str()) {
            (names::APPROVALS_STORE, names::APPROVAL, _) => {
                for (entity_type, limit) in [(names::APPROVAL_OUTCOME, limit), (names::APPROVAL, 1)] {
                    let query =
                        Self::entity_query(envelope.stream, entity_type, envelope.entity_id.clone(), limit);
                    found.extend(
                        store
                            .read(ReadQuery { from: cause.receipt.sequence_number + 1, ..query })
                            .await?
                            .events,
                    );
                }
            }
            (names::JOURNAL_STORE, _, names::MESSAGE_ISSUED) => {
                let (stream, id) =
                    (StreamId::new(tenant_id, names::AGENTS_STORE), EventRef::of(cause).conversation_id());
                found.extend(
                    store.read(Self::entity_query(stream, names::CONVERSATION, id, limit)).await?.events,
                );
            }
            (names::JOURNAL_STORE, _, names::CONTRACT_CALLED) => {
                for emitted in Self::payload::<Called>(cause)?.emitted {
                    found.extend(store.event(emitted.stream(), emitted.event_id).await?);
                }
            }
            _ => {}
        }
        found.retain(|effect| Link::joins(envelope, &effect.envelope));
        Ok(found)
    }

    /// The organization's latest journal event about a transaction: its result, or else its signing.
    ///
    /// # Errors
    /// The store failed, or the journal is damaged.
    pub async fn of_transaction(
        &self,
        tenant_id: TenantId,
        hash: Hash,
    ) -> Result<Option<StoredEvent>, StoreError> {
        let Some(signed) = self.listed(tenant_id, hash.to_string(), 1).await?.pop() else { return Ok(None) };
        Ok(Some(self.effects(tenant_id, &signed, 1).await?.pop().unwrap_or(signed)))
    }

    /// The cause, or all earlier steps of an approval, oldest first.
    async fn causes(
        &self,
        tenant_id: TenantId,
        effect: &StoredEvent,
        link: &Link,
    ) -> Result<Vec<StoredEvent>, StoreError> {
        let store = &self.line().store;
        Ok(match link {
            Link::Event(named) if ![tenant_id, public_tenant()].contains(&named.tenant_id) => Vec::new(),
            Link::Event(named) => Vec::from_iter(store.event(named.stream(), named.event_id).await?),
            Link::Transaction(hash) => Vec::from_iter(self.of_transaction(tenant_id, *hash).await?),
            Link::PreviousStep => {
                let (stream, id) = (effect.envelope.stream, effect.envelope.entity_id.clone());
                let query = Self::entity_query(stream, names::APPROVAL, id, PATH_EVENTS_MAX);
                store.read(ReadQuery { to: Some(effect.receipt.sequence_number - 1), ..query }).await?.events
            }
        })
    }
}

fn check_depth(earlier: &[Initiator], next: &Initiator) -> Result<(), ActionError> {
    let is_next = |initiator: &Initiator| initiator.id == next.id;
    let (problem, shown_from) = if earlier.iter().filter(|initiator| is_next(initiator)).count()
        >= REPEATS_MAX
    {
        (format!("stopped a loop after {REPEATS_MAX} rounds"), earlier.iter().rposition(is_next).unwrap_or(0))
    } else if earlier.len() >= DEPTH_MAX {
        (format!("stopped a chain of more than {DEPTH_MAX} actions"), 0)
    } else {
        return Ok(());
    };
    let chain: Vec<String> = earlier[shown_from..].iter().chain([next]).map(Initiator::to_string).collect();
    Err(ActionError::Loop(format!("{problem}: {}", chain.join(" -> "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cycle_of_any_length_is_stopped_and_shown() {
        for length in 1..=20 {
            let initiator = |step: usize| Initiator {
                kind: "trigger".to_owned(),
                id: uuid::Uuid::from_u128((step % length) as u128),
                name: (step % length).to_string(),
            };
            let chain: Vec<_> = (0..=DEPTH_MAX).map(initiator).collect();
            let stopped = (0..=DEPTH_MAX)
                .find_map(|depth| Some((depth, check_depth(&chain[..depth], &chain[depth]).err()?)));
            let (depth, error) = stopped.unwrap();
            assert_eq!(depth, (4 * length).min(16));
            assert!(error.to_string().contains(&format!(": trigger `0` -> {}", chain[1])), "{error}");
        }
    }
}

//! Batches that get their numbers and receipts while earlier ones are still being written.
//!
//! Signing takes longer than writing, so the two happen at the same time, on two cores. A batch is decided from what the store
//! holds and from the effects of the batches that are prepared but not written yet. When its own turn to be written comes, the
//! decision must still stand: all that it relied on is written, and no stream has moved. If not, the batch is decided again.
//! Its effects are others then, so what was decided behind it falls too: it is prepared again, or that would go on for ever.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use bowline_types::{CommandId, EventId, StreamId, Timestamp};
use bowline_ves::{SequencerSigner, VerifiedEvent};

use crate::StoreError;
use crate::events::records::VerifiedBatch;
use crate::events::sequencing::{Counter, EntityKey, Known, Sequenced, Source, entity_key, sequence};

/// Events that are ready to be written: mostly they have their numbers and receipts already.
#[derive(Debug)]
pub struct PreparedBatch {
    pub(crate) events: Arc<Vec<VerifiedEvent>>,
    pub(crate) keys_epoch: u64,
    pub(crate) signer: Arc<SequencerSigner>,
    pub(crate) now: Timestamp,
    pub(crate) source: Source,
    pub(crate) plan: Plan,
}

impl PreparedBatch {
    /// The events, in the order in which they are written.
    pub fn events(&self) -> &Arc<Vec<VerifiedEvent>> {
        &self.events
    }

    /// Whether the batch would be decided ahead if it were prepared again. To be asked when all batches that were prepared
    /// before it are written or given up.
    pub fn is_outdated(&self) -> bool {
        match &self.plan {
            Plan::Decided(decision) => !decision.has_its_ground(),
            Plan::Open { has_waited, .. } => *has_waited,
            Plan::Failed(_) => false,
        }
    }

    /// The batch as it was before it was prepared.
    pub fn into_batch(self) -> VerifiedBatch {
        VerifiedBatch { events: Arc::unwrap_or_clone(self.events), keys_epoch: self.keys_epoch }
    }
}

/// The known facts of a batch before it is written.
#[derive(Debug)]
pub(crate) enum Plan {
    /// It has its numbers and receipts, if the decision still stands.
    Decided(Decision),
    /// It is decided when it is written.
    Open {
        /// Keeps the batches behind it from being decided without it.
        _effects: Arc<Effects>,
        /// Whether that is so because of a batch that was not written yet.
        has_waited: bool,
    },
    /// The store could not be read, so it is not written either.
    Failed(StoreError),
}

/// A decision that was made ahead.
#[derive(Debug)]
pub(crate) struct Decision {
    pub(crate) sequenced: Sequenced,
    /// The counters of the batch's streams before it.
    pub(crate) before: HashMap<StreamId, Counter>,
    /// Whether each batch is written whose effects it expects. These effects themselves end with that batch.
    relies_on: Vec<Arc<AtomicBool>>,
    effects: Arc<Effects>,
}

impl Decision {
    /// Whether all batches that it relied on are written. The streams' counters are for the store to compare.
    pub(crate) fn has_its_ground(&self) -> bool {
        self.relies_on.iter().all(|is_written| is_written.load(Ordering::Acquire))
    }

    /// To be called when the batch is durable, before the next one is written.
    pub(crate) fn written(&self) {
        self.effects.is_written.store(true, Ordering::Release);
    }
}

/// The state of the store once a batch is written.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    counters: HashMap<StreamId, Counter>,
    entity_versions: HashMap<EntityKey, u64>,
    events: HashSet<(StreamId, EventId)>,
    commands: HashSet<(StreamId, CommandId)>,
    /// Streams of which it is not known what they will hold.
    open: HashSet<StreamId>,
    is_written: Arc<AtomicBool>,
}

impl Effects {
    /// Takes the entities' versions out of the decision: its rows have them, too.
    fn of(batch: &[VerifiedEvent], sequenced: &mut Sequenced) -> Self {
        let accepted = || sequenced.rows.iter().map(|row| &batch[row.index]);
        Self {
            counters: sequenced.counters.clone(),
            entity_versions: std::mem::take(&mut sequenced.entity_versions),
            events: accepted().map(|event| (event.envelope.stream, event.envelope.event_id)).collect(),
            commands: accepted().filter_map(command).collect(),
            ..Self::default()
        }
    }

    /// Whether an event of the batch repeats an id or a command of these, or is of a stream that is open.
    fn meet(&self, batch: &[VerifiedEvent]) -> bool {
        batch.iter().any(|event| {
            self.open.contains(&event.envelope.stream)
                || self.events.contains(&(event.envelope.stream, event.envelope.event_id))
                || command(event).is_some_and(|command| self.commands.contains(&command))
        })
    }

    /// Adds to what the store holds what it will hold then.
    fn apply(&self, batch: &[VerifiedEvent], known: &mut Known) {
        for event in batch {
            let stream = event.envelope.stream;
            let Some(counter) = self.counters.get(&stream) else { continue };
            let found = known.counters.entry(stream).or_insert(*counter);
            if counter.current > found.current {
                *found = *counter;
            }
            let entity = entity_key(event);
            if let Some(version) = self.entity_versions.get(&entity) {
                let found = known.entity_versions.entry(entity).or_insert(*version);
                *found = (*found).max(*version);
            }
        }
    }
}

fn command(event: &VerifiedEvent) -> Option<(StreamId, CommandId)> {
    event.envelope.command_id.map(|command| (event.envelope.stream, command))
}

/// The effects of the batches that are prepared and not written yet, oldest first; cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Unwritten(Arc<Mutex<Vec<Weak<Effects>>>>);

impl Unwritten {
    /// The effects that a batch has to expect; none if they are not known, or if it repeats an event or a command among them,
    /// whose receipt only the store will have. It is asked before the store is read, so that nothing is written in between
    /// unseen.
    pub(crate) fn before(&self, batch: &[VerifiedEvent]) -> Option<Vec<Arc<Effects>>> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // A batch that was written or given up has no effects to expect.
        let earlier: Vec<Arc<Effects>> = all
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|effects| !effects.is_written.load(Ordering::Acquire))
            .collect();
        drop(all);
        (!earlier.iter().any(|effects| effects.meet(batch))).then_some(earlier)
    }

    /// Leaves a batch to be decided when it is written.
    pub(crate) fn leave_open(&self, batch: &[VerifiedEvent], has_waited: bool) -> Plan {
        let open = batch.iter().map(|event| event.envelope.stream).collect();
        let effects = Arc::new(Effects { open, ..Effects::default() });
        self.add(&effects);
        Plan::Open { _effects: effects, has_waited }
    }

    /// Decides and signs a batch, given what the store holds and which effects it has to expect.
    pub(crate) fn decide(
        &self,
        batch: &[VerifiedEvent],
        mut known: Known,
        earlier: Vec<Arc<Effects>>,
        signer: &SequencerSigner,
        now: Timestamp,
    ) -> Result<Decision, StoreError> {
        earlier.iter().for_each(|effects| effects.apply(batch, &mut known));
        let before = known.counters.clone();
        let mut sequenced = sequence(batch, known, signer, now, &Source::Client)?;
        let effects = Arc::new(Effects::of(batch, &mut sequenced));
        self.add(&effects);
        let relies_on = earlier.iter().map(|effects| Arc::clone(&effects.is_written)).collect();
        Ok(Decision { sequenced, before, relies_on, effects })
    }

    fn add(&self, effects: &Arc<Effects>) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|earlier| earlier.strong_count() > 0);
        all.push(Arc::downgrade(effects));
    }
}

#[cfg(test)]
mod tests {
    use bowline_types::{AgentId, StoreId, TenantId};
    use bowline_ves::{Draft, SecretKey, sign_events};
    use uuid::Uuid;

    use super::*;

    #[test]
    fn the_effects_of_a_batch_end_with_it() {
        let stream = StreamId::new(TenantId::random(), StoreId::random());
        let key = SecretKey::from_seed([1; 32]);
        let signer = SequencerSigner { sequencer_id: Uuid::nil(), key_version: 1, key };
        let (unwritten, mut last) = (Unwritten::default(), None);
        for _ in 0..20 {
            let draft = Draft {
                stream,
                event_id: EventId::random(),
                source_agent_id: AgentId::from_bytes([2; 16]),
                agent_key_id: 1,
                entity_type: "order".to_owned(),
                entity_id: "o-1".to_owned(),
                event_type: "order.placed".to_owned(),
                created_at: "2025-06-01T12:00:00Z".to_owned(),
                payload: "{}".into(),
                command_id: None,
                base_version: None,
            };
            let batch = sign_events(vec![draft], &signer.key).unwrap();
            let earlier = unwritten.before(&batch).unwrap();
            assert!(earlier.len() <= 1, "those that were given up are expected");
            let now = Timestamp::from_micros(0);
            let decision = unwritten.decide(&batch, Known::default(), earlier, &signer, now).unwrap();
            // The batch before it is given up once this one relies on it.
            drop(last.replace(decision));
        }
        assert!(last.is_some_and(|decision| !decision.has_its_ground()));
        assert!(unwritten.0.lock().unwrap().len() <= 2);
    }
}

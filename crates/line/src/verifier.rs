//! Verification, before any lock and outside of any transaction: hashes, key, signature.
//!
//! Small batches are verified on the calling thread, larger ones on all cores, so that the threads that serve connections are
//! never blocked for long. Tenants take turns at the cores, a part of a batch at a time; beside another tenant, a batch has one core.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bowline_runtime::{Clock, RecentTenants};
use bowline_store::StoreError;
use bowline_types::Timestamp;
use bowline_ves::{Envelope, KeyObjection, Rejected, Rejection, VerifiedEvent, verify_all};
use metrics::counter;
use rayon::prelude::*;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::keys::{KeyName, KeyRing, RingKey};
use crate::metrics::{EVENTS_VERIFIED, count_rejection};
use crate::turnstile::Turnstile;

/// Largest batch that the calling thread verifies: about 150 µs.
const INLINE_EVENTS_MAX: usize = 4;

/// Events of one turn at the cores: a few milliseconds for one core.
const TURN_EVENTS_MAX: usize = 128;

/// Turns at a time for each core: one is worked on while the next ones arrive.
const TURNS_PER_CORE: usize = 2;

/// Events whose verifications share a last step: from about eight on its cost hardly matters.
const CHUNK_EVENTS_MIN: usize = 8;
const CHUNK_EVENTS_MAX: usize = 64;

/// The verification result of one envelope.
pub type Judged = Result<VerifiedEvent, Rejection>;

/// The verification result of a batch.
#[derive(Debug, Clone)]
pub struct Verdicts {
    /// One an envelope, in their order.
    pub judged: Vec<Judged>,
    /// The epoch of the agent keys that were used. It goes with the events to the append, which refuses them if keys
    /// have changed since.
    pub keys_epoch: u64,
}

/// The same, with a rejected envelope given back.
pub(crate) type Examined = Result<VerifiedEvent, Box<Rejected>>;

/// Verifies envelopes against the registered keys; cheap to clone.
#[derive(Debug, Clone)]
pub struct Verifier {
    keys: KeyRing,
    clock: Arc<dyn Clock>,
    grace: Duration,
    turns: Turnstile,
    recent: Arc<Mutex<RecentTenants>>,
}

/// The keys of a batch, and the time at which they are judged.
struct Keys {
    found: HashMap<KeyName, Option<Arc<RingKey>>>,
    now: Timestamp,
    grace: Duration,
}

impl Verifier {
    /// `grace` is the time after a key's last moment in which events that were made before it may arrive.
    pub(crate) fn new(keys: KeyRing, clock: Arc<dyn Clock>, grace: Duration) -> Self {
        let turns = Turnstile::new(TURNS_PER_CORE * rayon::current_num_threads());
        Self { keys, clock, grace, turns, recent: Arc::default() }
    }

    /// The time after a key's last moment in which events that were made before it may arrive.
    pub fn grace(&self) -> Duration {
        self.grace
    }

    /// Judges each envelope, in order.
    ///
    /// # Errors
    /// A key look-up failed; no envelope is judged then.
    pub async fn verify(&self, envelopes: Vec<Envelope>) -> Result<Verdicts, StoreError> {
        let (examined, keys_epoch) = self.examine(envelopes).await?;
        let judged = examined.into_iter().map(|one| one.map_err(|rejected| rejected.rejection)).collect();
        Ok(Verdicts { judged, keys_epoch })
    }

    /// Judges each envelope, in order, and gives rejected ones back; with the keys' epoch as in [`Verdicts`].
    ///
    /// # Errors
    /// A key look-up failed; no envelope is judged then.
    pub(crate) async fn examine(&self, envelopes: Vec<Envelope>) -> Result<(Vec<Examined>, u64), StoreError> {
        if let Some(first) = envelopes.first() {
            self.recent().note(first.stream.tenant_id);
        }
        let keys_epoch = self.keys.epoch();
        let keys = self.resolve(&envelopes).await?;
        let judged = if envelopes.len() <= INLINE_EVENTS_MAX {
            judge(envelopes, &keys)
        } else if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
            // The answer of another thread would come at any moment; here the runtime decides the order.
            judge_on_all_cores(envelopes, &keys)
        } else {
            self.judge_in_turns(envelopes, Arc::new(keys)).await?
        };
        let verified = judged.iter().filter(|j| j.is_ok()).count();
        counter!(EVENTS_VERIFIED).increment(verified as u64);
        judged
            .iter()
            .filter_map(|j| j.as_ref().err())
            .for_each(|rejected| count_rejection(&rejected.rejection));
        Ok((judged, keys_epoch))
    }

    async fn judge_in_turns(
        &self,
        envelopes: Vec<Envelope>,
        keys: Arc<Keys>,
    ) -> Result<Vec<Examined>, StoreError> {
        let Some(tenant_id) = envelopes.first().map(|envelope| envelope.stream.tenant_id) else {
            return Ok(Vec::new());
        };
        let mut judged = Vec::with_capacity(envelopes.len());
        let mut envelopes = envelopes.into_iter();
        while envelopes.len() > 0 {
            let part: Vec<Envelope> = envelopes.by_ref().take(TURN_EVENTS_MAX).collect();
            let (keys, (answer, verdict)) = (Arc::clone(&keys), tokio::sync::oneshot::channel());
            let turn = self.turns.pass(tenant_id).await;
            let has_neighbour = self.recent().has_neighbour(tenant_id);
            let job = move || {
                // A panic that leaves this closure would end the process; caught, it fails one request.
                let work =
                    || if has_neighbour { judge(part, &keys) } else { judge_on_all_cores(part, &keys) };
                if let Ok(judged) = std::panic::catch_unwind(AssertUnwindSafe(work)) {
                    drop(answer.send(judged));
                }
                drop(turn);
            };
            match has_neighbour {
                // A thread of the request's own runtime, which may be the background.
                true => drop(tokio::task::spawn_blocking(job)),
                false => rayon::spawn(job),
            }
            let part = verdict.await;
            judged.extend(part.map_err(|_| StoreError::Internal("a verification panicked".to_owned()))?);
        }
        Ok(judged)
    }

    fn recent(&self) -> MutexGuard<'_, RecentTenants> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn resolve(&self, envelopes: &[Envelope]) -> Result<Keys, StoreError> {
        let mut found = HashMap::new();
        for envelope in envelopes {
            if let Entry::Vacant(entry) = found.entry(key_name(envelope)) {
                let key = self.keys.find(*entry.key()).await?;
                entry.insert(key);
            }
        }
        Ok(Keys { found, now: self.clock.now(), grace: self.grace })
    }
}

fn key_name(envelope: &Envelope) -> KeyName {
    (envelope.stream.tenant_id, envelope.source_agent_id, envelope.agent_key_id)
}

fn judge_on_all_cores(envelopes: Vec<Envelope>, keys: &Keys) -> Vec<Examined> {
    // A few chunks for each core, so that no core waits long for the others.
    let chunk =
        (envelopes.len() / (4 * rayon::current_num_threads())).clamp(CHUNK_EVENTS_MIN, CHUNK_EVENTS_MAX);
    envelopes.into_par_iter().chunks(chunk).flat_map_iter(|chunk| judge(chunk, keys)).collect()
}

fn judge(envelopes: Vec<Envelope>, keys: &Keys) -> Vec<Examined> {
    let key = |envelope: &Envelope| {
        let name = key_name(envelope);
        match keys.found.get(&name) {
            Some(Some(key)) => {
                // An event with an unreadable time is refused for that, before its key is used.
                let made = || envelope.created_at_timestamp().ok();
                key.objection(keys.now, keys.grace, made).map_or(Ok(key.as_ref()), Err)
            }
            Some(None) | None => {
                let text = format!("key {} of agent {} is not registered", name.2, name.1);
                Err(KeyObjection::NotRegistered(text))
            }
        }
    };
    verify_all(envelopes, key)
}

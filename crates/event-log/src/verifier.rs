//! Verifies an event's hashes, key and signature, before any lock is taken and outside any transaction.
//!
//! Small batches are verified on the calling thread and larger ones on all cores, so that the threads that
//! serve connections are never blocked for long. Tenants share the cores fairly, one part of a batch at a
//! time. While another tenant is active, a batch uses only one core.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bowline_runtime::{Clock, FairSemaphore, RecentTenants};
use bowline_store::StoreError;
use bowline_store::key_bundles::{self, MlDsaSignatureRecord, MlDsaSignatures};
use bowline_types::{TenantId, Timestamp};
use bowline_ves::{
    Envelope, KeyObjection, MlDsaSignature, Rejected, Rejection, VerifiedEvent, event_signing_hash,
    verify_all,
};
use metrics::counter;
use rayon::prelude::*;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::config::{Config, SecurityProfile};
use crate::keys::{AgentKeyCache, AgentKeyCacheKey, CachedAgentKey};
use crate::metrics::{EVENTS_VERIFIED, count_rejection};
use crate::policy;

/// Largest batch that the calling thread verifies: about 150 µs.
const INLINE_EVENTS_MAX: usize = 4;

/// The number of events verified per permit, which takes one core a few milliseconds.
const EVENTS_PER_PERMIT_MAX: usize = 128;

/// The number of permits per core, so that one part is processed while the next ones arrive.
const PERMITS_PER_CORE: usize = 2;

/// Bounds on the size of a chunk, whose signature verifications share their final step. From about eight
/// events, the cost of that step is negligible.
const CHUNK_EVENTS_MIN: usize = 8;
const CHUNK_EVENTS_MAX: usize = 64;

/// The verification result of one envelope.
pub type VerificationResult = Result<VerifiedEvent, Rejection>;

/// The verification result of a batch.
#[derive(Debug, Clone)]
pub struct BatchVerification {
    /// One result per envelope, in input order.
    pub results: Vec<VerificationResult>,
    /// The epoch of the agent keys that were used. It is passed to the append with the events, and the append
    /// rejects them if keys have changed since.
    pub keys_epoch: u64,
}

/// Like [`VerificationResult`], but a rejection includes the envelope.
pub(crate) type DetailedVerificationResult = Result<VerifiedEvent, Box<Rejected>>;

/// Who signed a batch.
#[derive(Debug, Clone)]
pub(crate) enum BatchSigner {
    /// The node itself, to which no policy applies.
    Node,
    /// A client, with the ML-DSA signatures of its hybrid events.
    Client(Arc<MlDsaSignatures>),
}

impl BatchSigner {
    pub(crate) fn ml_dsa_signature(&self, envelope: &Envelope) -> Option<&MlDsaSignature> {
        match self {
            Self::Client(signatures) if envelope.is_hybrid() => signatures.get(&event_signing_hash(envelope)),
            Self::Client(_) | Self::Node => None,
        }
    }
}

/// Verifies envelopes against the registered keys; cheap to clone.
#[derive(Debug, Clone)]
pub struct EventVerifier {
    keys: AgentKeyCache,
    clock: Arc<dyn Clock>,
    grace: Duration,
    requires_version_2: bool,
    security_profile: SecurityProfile,
    permits: FairSemaphore<TenantId>,
    recent: Arc<Mutex<RecentTenants>>,
}

/// The keys of a batch, and the time at which their validity is checked.
struct BatchVerificationKeys {
    found: HashMap<AgentKeyCacheKey, Option<Arc<CachedAgentKey>>>,
    now: Timestamp,
    grace: Duration,
    origin: BatchSigner,
    requires_version_2: bool,
    security_profile: SecurityProfile,
}

impl BatchVerificationKeys {
    /// Runs the checks that come after Ed25519 signature verification.
    fn check_after_signature(
        &self,
        VerifiedEvent { envelope, signing_hash, .. }: &VerifiedEvent,
    ) -> Result<(), Rejection> {
        let Some(Some(key)) = self.found.get(&key_name(envelope)) else {
            return Err(Rejection::InvalidSignature);
        };
        if let Some(ml_dsa) = &key.ml_dsa
            && !self.origin.ml_dsa_signature(envelope).is_some_and(|half| ml_dsa.verify(signing_hash, half))
        {
            return Err(Rejection::InvalidSignature);
        }
        match self.origin {
            BatchSigner::Node => Ok(()),
            BatchSigner::Client(_) if self.requires_version_2 && !envelope.signs_controls() => {
                Err(Rejection::UnsupportedVersion { found: 1 })
            }
            BatchSigner::Client(_) if key.importing_stores.contains(&envelope.stream.store_id) => {
                let problem =
                    "the import of this stream is incomplete, and its next sequence numbers are taken";
                Err(Rejection::policy_violation(problem.to_owned()))
            }
            BatchSigner::Client(_) => {
                policy::check_profile(self.security_profile, envelope)?;
                key.policy.as_ref().map_or(Ok(()), |rules| policy::check(rules, envelope))
            }
        }
    }
}

impl EventVerifier {
    pub(crate) fn new(keys: AgentKeyCache, clock: Arc<dyn Clock>, config: &Config) -> Self {
        let grace = Duration::from_secs(config.agent_key_grace_secs);
        let requires_version_2 = config.require_signed_execution_controls;
        let permits = FairSemaphore::new(PERMITS_PER_CORE * rayon::current_num_threads());
        let security_profile = config.security_profile;
        Self { keys, clock, grace, requires_version_2, security_profile, permits, recent: Arc::default() }
    }

    /// The algorithms that clients must use.
    pub fn security_profile(&self) -> SecurityProfile {
        self.security_profile
    }

    /// The grace period after a key expires, during which events created before the expiry are still
    /// accepted.
    pub fn grace(&self) -> Duration {
        self.grace
    }

    /// Verifies each envelope, and returns the results in the same order.
    ///
    /// # Errors
    /// A key lookup failed. No envelope is verified in that case.
    pub async fn verify(&self, envelopes: Vec<Envelope>) -> Result<BatchVerification, StoreError> {
        let (examined, keys_epoch) = self.verify_detailed(envelopes, &BatchSigner::Node).await?;
        let results = examined.into_iter().map(|one| one.map_err(|rejected| rejected.rejection)).collect();
        Ok(BatchVerification { results, keys_epoch })
    }

    /// Like [`Self::verify`], but rejections include their envelopes. Also returns the key epoch, as in
    /// [`BatchVerification`].
    ///
    /// # Errors
    /// A key lookup failed. No envelope is verified in that case.
    pub(crate) async fn verify_detailed(
        &self,
        envelopes: Vec<Envelope>,
        origin: &BatchSigner,
    ) -> Result<(Vec<DetailedVerificationResult>, u64), StoreError> {
        if let Some(first) = envelopes.first() {
            self.recent().record_request(first.stream.tenant_id);
        }
        let keys_epoch = self.keys.epoch();
        let keys = self.load_batch_keys(&envelopes, origin).await?;
        let mut results = if envelopes.len() <= INLINE_EVENTS_MAX {
            verify_chunk(envelopes, &keys)
        } else if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
            // A result from another thread could arrive at any time. Blocking here keeps the order of tasks
            // under the control of the single-threaded runtime.
            verify_on_all_cores(envelopes, &keys)
        } else {
            self.verify_with_permits(envelopes, Arc::new(keys)).await?
        };
        self.exempt_replays_from_policy(&mut results).await?;
        let verified = results.iter().filter(|j| j.is_ok()).count();
        counter!(EVENTS_VERIFIED).increment(verified as u64);
        results
            .iter()
            .filter_map(|j| j.as_ref().err())
            .for_each(|rejected| count_rejection(&rejected.rejection));
        Ok((results, keys_epoch))
    }

    /// Checks only the keys of events that this process has just signed with `public_key`.
    pub(crate) async fn check_own_keys(
        &self,
        mut results: Vec<VerificationResult>,
        public_key: [u8; 32],
    ) -> Result<BatchVerification, StoreError> {
        // Read the epoch before the keys, so that the append detects a later key change.
        let keys_epoch = self.keys.epoch();
        for verdict in &mut results {
            let Ok(event) = verdict else { continue };
            let name = key_name(&event.envelope);
            let rejection_reason = match self.keys.find(name).await? {
                Some(key) if key.is_plain_key(public_key) => {
                    key.rejection_reason(self.clock.now(), self.grace, || Some(event.created_at))
                }
                Some(_) | None => {
                    let text = format!("key {} of agent {} is not this node's key", name.2, name.1);
                    Some(KeyObjection::NotRegistered(text))
                }
            };
            if let Some(rejection_reason) = rejection_reason {
                let rejection = Rejection::AgentKeyInvalid(rejection_reason);
                count_rejection(&rejection);
                *verdict = Err(rejection);
            }
        }
        Ok(BatchVerification { results, keys_epoch })
    }

    /// Stores the ML-DSA signatures of verified events. This precedes the append, so no stored event lacks its signature.
    pub(crate) async fn store_signatures(
        &self,
        events: &[VerifiedEvent],
        origin: &BatchSigner,
    ) -> Result<(), StoreError> {
        let record = |event: &VerifiedEvent| {
            let signature = origin.ml_dsa_signature(&event.envelope)?.clone();
            Some(MlDsaSignatureRecord {
                stream: event.envelope.stream,
                signing_hash: event.signing_hash,
                signature,
            })
        };
        let records: Vec<_> = events.iter().filter_map(record).collect();
        if records.is_empty() {
            return Ok(());
        }
        key_bundles::insert_signatures(&self.keys.store.engine(), records).await
    }

    /// Reverses policy rejections of events that are already stored, so that a replay still gets its receipt
    /// after a policy change.
    async fn exempt_replays_from_policy(
        &self,
        results: &mut [DetailedVerificationResult],
    ) -> Result<(), StoreError> {
        for outcome in results {
            if let Err(rejected) = outcome
                && rejected.rejection.is_by_policy()
                && let envelope = &rejected.envelope
                && let Some(stored) = self.keys.store.event(envelope.stream, envelope.event_id).await?
                && stored.signing_hash == event_signing_hash(envelope)
                && let Ok(created_at) = envelope.created_at_timestamp()
            {
                *outcome = Ok(VerifiedEvent {
                    envelope: envelope.clone(),
                    signing_hash: stored.signing_hash,
                    created_at,
                });
            }
        }
        Ok(())
    }

    async fn verify_with_permits(
        &self,
        envelopes: Vec<Envelope>,
        keys: Arc<BatchVerificationKeys>,
    ) -> Result<Vec<DetailedVerificationResult>, StoreError> {
        let Some(tenant_id) = envelopes.first().map(|envelope| envelope.stream.tenant_id) else {
            return Ok(Vec::new());
        };
        let mut results = Vec::with_capacity(envelopes.len());
        let mut envelopes = envelopes.into_iter();
        while envelopes.len() > 0 {
            let part: Vec<Envelope> = envelopes.by_ref().take(EVENTS_PER_PERMIT_MAX).collect();
            let keys = Arc::clone(&keys);
            let (answer, verdict) = tokio::sync::oneshot::channel();
            let permit = self.permits.acquire(tenant_id).await;
            let has_other_tenant = self.recent().has_other_active_tenant(tenant_id);
            let job = move || {
                // An uncaught panic in this closure would abort the process. Catching it fails only one
                // request.
                let work = || {
                    if has_other_tenant {
                        verify_chunk(part, &keys)
                    } else {
                        verify_on_all_cores(part, &keys)
                    }
                };
                if let Ok(results) = std::panic::catch_unwind(AssertUnwindSafe(work)) {
                    drop(answer.send(results));
                }
                drop(permit);
            };
            match has_other_tenant {
                // Use a thread of the request's own runtime, which may be the background runtime.
                true => drop(bowline_runtime::spawn_blocking(job)),
                false => rayon::spawn(job),
            }
            let part = verdict.await;
            results.extend(part.map_err(|_| StoreError::Internal("a verification panicked".to_owned()))?);
        }
        Ok(results)
    }

    fn recent(&self) -> MutexGuard<'_, RecentTenants> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn load_batch_keys(
        &self,
        envelopes: &[Envelope],
        origin: &BatchSigner,
    ) -> Result<BatchVerificationKeys, StoreError> {
        let mut found = HashMap::new();
        for envelope in envelopes {
            if let Entry::Vacant(entry) = found.entry(key_name(envelope)) {
                let key = self.keys.find(*entry.key()).await?;
                entry.insert(key);
            }
        }
        Ok(BatchVerificationKeys {
            found,
            now: self.clock.now(),
            grace: self.grace,
            origin: origin.clone(),
            requires_version_2: self.requires_version_2,
            security_profile: self.security_profile,
        })
    }
}

fn key_name(envelope: &Envelope) -> AgentKeyCacheKey {
    (envelope.stream.tenant_id, envelope.source_agent_id, envelope.agent_key_id)
}

fn verify_on_all_cores(
    envelopes: Vec<Envelope>,
    keys: &BatchVerificationKeys,
) -> Vec<DetailedVerificationResult> {
    // A few chunks for each core, so that no core waits long for the others.
    let chunk =
        (envelopes.len() / (4 * rayon::current_num_threads())).clamp(CHUNK_EVENTS_MIN, CHUNK_EVENTS_MAX);
    envelopes.into_par_iter().chunks(chunk).flat_map_iter(|chunk| verify_chunk(chunk, keys)).collect()
}

fn verify_chunk(envelopes: Vec<Envelope>, keys: &BatchVerificationKeys) -> Vec<DetailedVerificationResult> {
    let key = |envelope: &Envelope| {
        let name = key_name(envelope);
        match keys.found.get(&name) {
            Some(Some(key)) => {
                // An event with an unparsable time is rejected for that reason before its key is used.
                let created_at = || envelope.created_at_timestamp().ok();
                key.rejection_reason(keys.now, keys.grace, created_at).map_or(Ok(key.as_ref()), Err)
            }
            Some(None) | None => {
                let text = format!("key {} of agent {} is not registered", name.2, name.1);
                Err(KeyObjection::NotRegistered(text))
            }
        }
    };
    let admit = |event: VerifiedEvent| match keys.check_after_signature(&event) {
        Ok(()) => Ok(event),
        Err(rejection) => Err(Box::new(Rejected { envelope: event.envelope, rejection })),
    };
    verify_all(envelopes, key).into_iter().map(|verified| verified.and_then(admit)).collect()
}

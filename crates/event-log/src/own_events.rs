//! The only writer of the events that the node signs itself.
//!
//! It checks that the key is registered and valid, but does not verify a signature that it has just made. An
//! append that races with a change of agent keys is retried here, so no caller has a retry loop. Sources that
//! store their position together with their events, such as the indexer and the chain, use the store
//! directly.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bowline_runtime::Clock;
use bowline_store::{AppendOutcome, EventLogStore, StoreError, StoredEvent, StoredReceipt, VerifiedBatch};
use bowline_types::{AgentId, TenantId};
use bowline_ves::{Draft, Envelope, Hash, Rejection, SecretKey, VerifiedEvent, sign_events};

use crate::appender::{AppendError, EventAppender};
use crate::intake::EventIntake;
use crate::own_key::{NodeAgentKeyError, own_key_id};
use crate::verifier::{BatchVerification, EventVerifier};

/// The maximum number of attempts at an append while agent keys change concurrently.
const ATTEMPTS_MAX: usize = 16;

/// The number of signatures made between yields to other tasks. They take about a millisecond.
const SIGNATURES_PER_YIELD: usize = 32;

type NodeKeyIdCache = HashMap<(TenantId, AgentId, [u8; 32]), u32>;

/// Appends the node's own events.
#[derive(Debug)]
pub struct NodeEventWriter {
    store: Arc<dyn EventLogStore>,
    clock: Arc<dyn Clock>,
    verifier: EventVerifier,
    appender: EventAppender,
    intake: EventIntake,
    key_ids: Mutex<NodeKeyIdCache>,
}

/// The outcome of appending one draft.
#[derive(Debug, Clone)]
pub enum NodeEventOutcome {
    /// The event was appended and is durable.
    Appended(Box<AppendedEvent>),
    /// Its stream already has an event with its ID, possibly with other content.
    Exists,
    /// The draft was rejected and nothing was stored.
    Rejected(Rejection),
}

/// An event as stored in the event log.
#[derive(Debug, Clone)]
pub struct AppendedEvent {
    /// The envelope as it was signed.
    pub envelope: Envelope,
    /// The hash that was signed.
    pub signing_hash: Hash,
    /// The event's sequence number and sequencing time.
    pub receipt: StoredReceipt,
}

impl NodeEventWriter {
    pub(crate) fn new(
        store: Arc<dyn EventLogStore>,
        clock: Arc<dyn Clock>,
        verifier: EventVerifier,
        appender: EventAppender,
        intake: EventIntake,
    ) -> Self {
        Self { store, clock, verifier, appender, intake, key_ids: Mutex::default() }
    }

    /// Returns the key ID under which this key is registered for an agent, registering it on first use. IDs
    /// never change, so they are cached; [`Self::append`] notices a later revocation.
    ///
    /// # Errors
    /// See [`NodeAgentKeyError`].
    pub async fn key_id(
        &self,
        tenant_id: TenantId,
        agent_id: AgentId,
        key: &SecretKey,
    ) -> Result<u32, NodeAgentKeyError> {
        let public_key = key.public().to_bytes();
        let name = (tenant_id, agent_id, public_key);
        if let Some(known) = self.key_ids().get(&name) {
            return Ok(*known);
        }
        let key_id =
            own_key_id(self.store.as_ref(), (tenant_id, agent_id), public_key, self.clock.now()).await?;
        self.key_ids().insert(name, key_id);
        Ok(key_id)
    }

    /// Signs drafts and appends them in their order. Returns one outcome for each.
    ///
    /// # Errors
    /// No draft has a known outcome. Appending the same IDs again is safe.
    pub async fn append(
        &self,
        key: &SecretKey,
        drafts: Vec<Draft>,
    ) -> Result<Vec<NodeEventOutcome>, AppendError> {
        let mut signed = Vec::with_capacity(drafts.len());
        for draft in drafts {
            // One at a time, so that an invalid draft does not reject the others.
            match sign_events(vec![draft], key) {
                Ok(events) => signed.extend(events.into_iter().map(Ok)),
                Err(rejection) => signed.push(Err(rejection)),
            }
            if signed.len() % SIGNATURES_PER_YIELD == 0 {
                tokio::task::yield_now().await;
            }
        }
        let public_key = key.public().to_bytes();
        let attempt = || async {
            let verdicts = self.verifier.check_own_keys(signed.clone(), public_key).await?;
            self.append_accepted(verdicts).await
        };
        let outcomes = Box::pin(retry_on_key_change(attempt)).await?;
        Ok(signed
            .into_iter()
            .zip(outcomes)
            .map(|(event, outcome)| NodeEventOutcome::from_append(event, outcome))
            .collect())
    }

    /// Like [`Self::append`], for a single draft.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub async fn append_one(&self, key: &SecretKey, draft: Draft) -> Result<NodeEventOutcome, AppendError> {
        single_outcome(self.append(key, vec![draft]).await?)
    }

    /// Verifies and appends an event that may have been signed elsewhere, such as a person's decision.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub async fn append_signed(&self, envelope: &Envelope) -> Result<AppendOutcome, AppendError> {
        let attempt = || async {
            let verdicts = self.verifier.verify(vec![envelope.clone()]).await?;
            self.append_accepted(verdicts).await
        };
        single_outcome(Box::pin(retry_on_key_change(attempt)).await?)
    }

    /// Appends an event whose content comes from a user. Like a client's, it is validated and can become a dead letter.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub async fn append_validated(&self, envelope: &Envelope) -> Result<AppendOutcome, AppendError> {
        let attempt = || self.intake.submit(vec![envelope.clone()]);
        single_outcome(Box::pin(retry_on_key_change(attempt)).await?.outcomes)
    }

    /// Appends the events that passed verification. Returns an outcome for every event, including those that
    /// failed it.
    async fn append_accepted(&self, verdicts: BatchVerification) -> Result<Vec<AppendOutcome>, AppendError> {
        let mut events = Vec::new();
        let mut rejections = Vec::new();
        for verdict in verdicts.results {
            match verdict {
                Ok(event) => {
                    events.push(event);
                    rejections.push(None);
                }
                Err(rejection) => rejections.push(Some(rejection)),
            }
        }
        let mut appended = Vec::new().into_iter();
        if !events.is_empty() {
            let batch = VerifiedBatch { events, keys_epoch: verdicts.keys_epoch };
            appended = self.appender.append(batch).await?.outcomes.into_iter();
        }
        let outcomes = rejections.into_iter().map(|rejection| match rejection {
            Some(rejection) => Ok(AppendOutcome::Rejected(rejection)),
            None => appended.next().ok_or_else(missing_outcome_error),
        });
        outcomes.collect()
    }

    fn key_ids(&self) -> MutexGuard<'_, NodeKeyIdCache> {
        self.key_ids.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl NodeEventOutcome {
    fn from_append(signed: Result<VerifiedEvent, Rejection>, outcome: AppendOutcome) -> Self {
        match (signed, outcome) {
            (_, AppendOutcome::Replayed(_) | AppendOutcome::Rejected(Rejection::DuplicateEventId)) => {
                Self::Exists
            }
            (Err(rejection), _) | (_, AppendOutcome::Rejected(rejection)) => Self::Rejected(rejection),
            (Ok(VerifiedEvent { envelope, signing_hash, .. }), AppendOutcome::Accepted(receipt)) => {
                Self::Appended(Box::new(AppendedEvent { envelope, signing_hash, receipt: receipt.into() }))
            }
        }
    }
}

impl AsRef<Envelope> for AppendedEvent {
    fn as_ref(&self) -> &Envelope {
        &self.envelope
    }
}

impl From<StoredEvent> for AppendedEvent {
    fn from(StoredEvent { envelope, signing_hash, receipt, .. }: StoredEvent) -> Self {
        Self { envelope, signing_hash, receipt }
    }
}

impl From<AppendError> for StoreError {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::Store(error) => error,
            other @ (AppendError::Overloaded { .. } | AppendError::Draining) => {
                Self::Unavailable(other.to_string())
            }
        }
    }
}

/// Retries an append that failed because an agent key changed. The store rejects a batch if any agent key
/// has changed since the batch was checked, so each attempt must check the keys again.
async fn retry_on_key_change<T, F>(attempt: impl Fn() -> F) -> Result<T, AppendError>
where
    F: Future<Output = Result<T, AppendError>>,
{
    for _ in 1..ATTEMPTS_MAX {
        match attempt().await {
            Err(AppendError::Store(StoreError::KeysChanged { .. })) => {}
            result => return result,
        }
    }
    attempt().await
}

fn single_outcome<T>(mut outcomes: Vec<T>) -> Result<T, AppendError> {
    outcomes.pop().ok_or_else(missing_outcome_error)
}

fn missing_outcome_error() -> AppendError {
    StoreError::Internal("an append returned no outcome".to_owned()).into()
}

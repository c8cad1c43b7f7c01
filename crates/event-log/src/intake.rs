//! The entry point for envelopes into the event log. Each is verified and appended, or kept as a dead letter
//! if a client or an operator can fix the cause of its rejection.
//!
//! All envelopes pass through here, so they are validated the same way whatever their origin. This module
//! does not check permission to write to a stream, which is the caller's responsibility.

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;

use bowline_runtime::async_trait;
use bowline_store::key_bundles::MlDsaSignatures;
use bowline_store::{AppendOutcome, StoreError, VerifiedBatch};
use bowline_types::StreamId;
use bowline_ves::{Envelope, Rejected, VerifiedEvent};

use crate::appender::{AppendError, EventAppender};
use crate::dead_letter_buffer::DeadLetterBuffer;
use crate::dead_letters::{self, dead_letter_reason};
use crate::metrics::count_rejection;
use crate::verifier::{BatchSigner, DetailedVerificationResult, EventVerifier};

/// A further condition on verified events, such as the schema of their payloads.
#[async_trait]
pub trait PayloadValidator: Debug + Send + Sync + 'static {
    /// Validates each event, and returns the results in the same order.
    ///
    /// # Errors
    /// A rule could not be looked up. No event is validated in that case.
    async fn check(
        &self,
        events: Vec<VerifiedEvent>,
    ) -> Result<Vec<Result<VerifiedEvent, Box<Rejected>>>, StoreError>;
}

/// Verifies and appends envelopes. Cheap to clone.
#[derive(Debug, Clone)]
pub struct EventIntake {
    verifier: EventVerifier,
    payloads: Option<Arc<dyn PayloadValidator>>,
    appender: EventAppender,
    dead_letter_buffer: DeadLetterBuffer,
}

/// The result of submitting a batch of envelopes to the [`EventIntake`].
#[derive(Debug, Clone)]
pub struct IntakeReport {
    /// One outcome per envelope, in input order.
    pub outcomes: Vec<AppendOutcome>,
    /// The heads of the streams that the envelopes name, after the append.
    pub heads: HashMap<StreamId, u64>,
}

impl EventIntake {
    pub(crate) fn new(
        verifier: EventVerifier,
        payloads: Option<Arc<dyn PayloadValidator>>,
        appender: EventAppender,
        dead_letter_buffer: DeadLetterBuffer,
    ) -> Self {
        Self { verifier, payloads, appender, dead_letter_buffer }
    }

    /// Verifies the envelopes and appends the valid ones in order. Rejected envelopes with a fixable cause
    /// are stored as dead letters asynchronously, without delaying the response.
    ///
    /// # Errors
    /// See [`AppendError`]. On an error, no envelope has a known outcome and no dead letter is kept.
    pub async fn submit(&self, envelopes: Vec<Envelope>) -> Result<IntakeReport, AppendError> {
        self.submit_from(envelopes, &BatchSigner::Node).await
    }

    /// Like [`Self::submit`], for events that a client signed. They may have hybrid signatures, and agent
    /// policies apply to them.
    ///
    /// # Errors
    /// See [`AppendError`].
    pub async fn submit_from_client(
        &self,
        envelopes: Vec<Envelope>,
        signatures: MlDsaSignatures,
    ) -> Result<IntakeReport, AppendError> {
        self.submit_from(envelopes, &BatchSigner::Client(Arc::new(signatures))).await
    }

    async fn submit_from(
        &self,
        envelopes: Vec<Envelope>,
        origin: &BatchSigner,
    ) -> Result<IntakeReport, AppendError> {
        let (report, rejected) = self.verify_and_append(envelopes, origin).await?;
        for (index, envelope) in rejected {
            if let Some(AppendOutcome::Rejected(rejection)) = report.outcomes.get(index) {
                let ml_dsa = origin.ml_dsa_signature(&envelope).cloned();
                dead_letters::buffer_if_fixable(&self.dead_letter_buffer, envelope, ml_dsa, rejection);
            }
        }
        Ok(report)
    }

    /// Like [`Self::submit_from_client`], but creates no dead letters. Used for events that already are dead
    /// letters.
    ///
    /// # Errors
    /// See [`AppendError`].
    pub(crate) async fn resubmit(
        &self,
        envelopes: Vec<Envelope>,
        signatures: MlDsaSignatures,
    ) -> Result<IntakeReport, AppendError> {
        self.verify_and_append(envelopes, &BatchSigner::Client(Arc::new(signatures)))
            .await
            .map(|(taken, _)| taken)
    }

    /// Rejects those verified events whose payloads break a rule.
    async fn check_payloads(
        &self,
        mut results: Vec<DetailedVerificationResult>,
    ) -> Result<Vec<DetailedVerificationResult>, StoreError> {
        let Some(payloads) = &self.payloads else { return Ok(results) };
        let mut places = Vec::with_capacity(results.len());
        let mut right = Vec::with_capacity(results.len());
        let mut checked = Vec::with_capacity(results.len());
        for (place, one) in results.drain(..).enumerate() {
            match one {
                Ok(event) => {
                    places.push(place);
                    right.push(event);
                    checked.push(None);
                }
                Err(rejected) => checked.push(Some(Err(rejected))),
            }
        }
        for (place, one) in places.into_iter().zip(payloads.check(right).await?) {
            if let Err(rejected) = &one {
                count_rejection(&rejected.rejection);
            }
            checked[place] = Some(one);
        }
        results.extend(checked.into_iter().flatten());
        Ok(results)
    }

    /// Verifies and appends the envelopes. Returns the outcomes, and the rejected envelopes that may become
    /// dead letters, with their indexes.
    async fn verify_and_append(
        &self,
        envelopes: Vec<Envelope>,
        origin: &BatchSigner,
    ) -> Result<(IntakeReport, Vec<(usize, Envelope)>), AppendError> {
        let (results, keys_epoch) = self.verifier.verify_detailed(envelopes, origin).await?;
        let results = self.check_payloads(results).await?;
        let mut outcomes: Vec<Option<AppendOutcome>> = Vec::with_capacity(results.len());
        let mut verified = Vec::with_capacity(results.len());
        let mut places = Vec::with_capacity(results.len());
        let mut refused = Vec::new();
        for (index, results) in results.into_iter().enumerate() {
            match results {
                Ok(event) => {
                    places.push(index);
                    verified.push(event);
                    outcomes.push(None);
                }
                Err(rejected) => {
                    if dead_letter_reason(&rejected.rejection).is_some() {
                        refused.push((index, rejected.envelope));
                    }
                    outcomes.push(Some(AppendOutcome::Rejected(rejected.rejection)));
                }
            }
        }
        // The append consumes the events, so copy those that may still become dead letters. From here on,
        // only an event with a base version can be rejected for a fixable cause.
        let contestable: Vec<(usize, Envelope)> =
            places.iter().zip(&verified).filter_map(version_conflict_candidate).collect();
        let mut heads = HashMap::new();
        if !verified.is_empty() {
            self.verifier.store_signatures(&verified, origin).await?;
            let report = self.appender.append(VerifiedBatch { events: verified, keys_epoch }).await?;
            heads = report.heads;
            for (place, outcome) in places.into_iter().zip(report.outcomes) {
                if let Some(slot) = outcomes.get_mut(place) {
                    *slot = Some(outcome);
                }
            }
        }
        let rejected = |index: &usize| matches!(outcomes.get(*index), Some(Some(AppendOutcome::Rejected(_))));
        refused.extend(contestable.into_iter().filter(|(index, _)| rejected(index)));
        let mut taken = IntakeReport { outcomes: Vec::with_capacity(outcomes.len()), heads };
        taken.outcomes.extend(outcomes.into_iter().flatten());
        Ok((taken, refused))
    }
}

fn version_conflict_candidate(indexed_event: (&usize, &VerifiedEvent)) -> Option<(usize, Envelope)> {
    let (index, event) = indexed_event;
    event.envelope.base_version.is_some().then(|| (*index, event.envelope.clone()))
}

//! Writes the verified events of one StateSet stream.
//!
//! Each page is written in three steps: the events, the records with their original receipts, and the mark
//! from which the next run resumes. If the import is interrupted between steps, the page is repeated, and
//! events that are already stored are compared instead of appended.

use std::sync::Arc;

use bowline_store::key_bundles::{self, MlDsaSignatureRecord};
use bowline_store::{StoreError, VerifiedBatch, history};
use bowline_types::{StreamId, Timestamp};
use bowline_ves::{SequencerSigner, leaf_hash};
use serde_json::json;

use super::event_row::{OriginalReceipt, RECEIPTS_TABLE, TABLE, VerifiedStateSetEvent};
use crate::{ImportError, ImportReport, ImportRun};

/// The maximum number of hybrid receipts per record. With post-quantum signatures, a full record is 430 KiB.
const RECORD_HYBRID_RECEIPTS_MAX: usize = 64;

/// A stream that is being imported.
#[derive(Debug)]
pub(super) struct StateSetStreamWriter {
    stream: StreamId,
    signer: Arc<SequencerSigner>,
    /// The stream's last sequence number in Bowline.
    head: u64,
    /// The last sequence number whose original receipt has been recorded.
    recorded_through: u64,
    /// Set if Bowline has a different event at one of the source's sequence numbers.
    has_conflict: bool,
    latest_time: Option<Timestamp>,
    restored_at: Option<Timestamp>,
    differences: ImportDiscrepancyCounts,
}

/// Counts of this run's events by kind of difference to report.
#[derive(Debug, Default)]
struct ImportDiscrepancyCounts {
    raised_times: u64,
    times_before_restore: u64,
    rounded_payloads: u64,
    unsigned_receipts: u64,
    missing_receipts: u64,
}

impl StateSetStreamWriter {
    pub(super) async fn resume(
        import: &ImportRun<'_>,
        stream: StreamId,
        signer: Arc<SequencerSigner>,
    ) -> Result<Self, ImportError> {
        let head = import.line.store.head(stream).await?.map_or(0, |head| head.head);
        let mark = import.mark(&mark_name(stream)).await?;
        let recorded: u64 = mark.map_or(Ok(0), |mark| mark.parse()).map_err(StoreError::damaged)?;
        let recorded = recorded.min(head);
        Ok(Self {
            stream,
            signer,
            head,
            recorded_through: recorded,
            has_conflict: false,
            latest_time: None,
            restored_at: import.restored_at(stream).await?,
            differences: ImportDiscrepancyCounts::default(),
        })
    }

    pub(super) fn stream(&self) -> StreamId {
        self.stream
    }

    pub(super) fn recorded_through(&self) -> u64 {
        self.recorded_through
    }

    /// Writes events whose sequence numbers are consecutive and continue from the previous call.
    pub(super) async fn write(
        &mut self,
        import: &mut ImportRun<'_>,
        mut events: Vec<VerifiedStateSetEvent>,
    ) -> Result<(), ImportError> {
        if self.has_conflict || !self.matches_stored(import, &events).await? {
            self.has_conflict = true;
            return Ok(());
        }
        let known =
            events.iter().take_while(|event| event.position.sequence_number <= self.recorded_through).count();
        import.report.count_unchanged("events", known as u64);
        self.latest_time =
            self.latest_time.max(events.drain(..known).map(|event| event.position.sequenced_at).max());
        let Some(last) = events.last().map(|event| event.position.sequence_number) else { return Ok(()) };
        for event in &events {
            self.note_differences(&mut import.report, event);
        }
        let count = events.len() as u64;
        let receipts = self.append(import, events).await?;
        self.record_receipts(import, &receipts).await?;
        import.set_mark(&mark_name(self.stream), &last.to_string()).await?;
        self.recorded_through = last;
        import.report.count_imported("events", count);
        Ok(())
    }

    /// Reports the differences and returns the last imported sequence number.
    pub(super) fn finish(self, report: &mut ImportReport) -> u64 {
        let differences = [
            (self.differences.raised_times, "times that went backwards are raised to the previous event's"),
            (
                self.differences.times_before_restore,
                "times before this store's restore are raised to the restore's",
            ),
            (self.differences.rounded_payloads, "large integers are rounded to what their agents signed"),
            (self.differences.unsigned_receipts, "StateSet's receipts are unsigned"),
            (self.differences.missing_receipts, "StateSet's receipts are missing"),
        ];
        for (events, text) in differences.into_iter().filter(|(events, _)| *events > 0) {
            report.add_difference(format!("In stream {}, {text} (events: {events}).", self.stream));
        }
        self.recorded_through
    }

    /// Compares the events whose sequence numbers Bowline already has, and reports the first mismatch.
    async fn matches_stored(
        &self,
        import: &mut ImportRun<'_>,
        events: &[VerifiedStateSetEvent],
    ) -> Result<bool, ImportError> {
        let stored = &events[..events.partition_point(|event| event.position.sequence_number <= self.head)];
        let (Some(first), Some(last)) = (stored.first(), stored.last()) else { return Ok(true) };
        let leaves = import
            .line
            .store
            .leaves(self.stream, first.position.sequence_number, last.position.sequence_number)
            .await?;
        for (original, leaf) in stored.iter().zip(leaves) {
            let number = original.position.sequence_number;
            let event = &original.event;
            if leaf != leaf_hash(self.stream, number, &event.signing_hash, &event.envelope.agent_signature) {
                let cause = "Bowline has another event with this number, so the two histories have diverged; to keep the source's, \
                     import into an empty store";
                import.report.add_problem(TABLE, self.row_name(number), cause);
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn note_differences(&mut self, report: &mut ImportReport, event: &VerifiedStateSetEvent) {
        let time = Some(event.position.sequenced_at);
        self.differences.raised_times += u64::from(time < self.latest_time);
        self.latest_time = self.latest_time.max(time);
        self.differences.times_before_restore += u64::from(time < self.restored_at);
        self.differences.rounded_payloads += u64::from(!event.receipt.rounded_numbers.is_empty());
        match &event.receipt.receipt {
            None => self.differences.missing_receipts += 1,
            Some(copy) if copy.signature.is_none() && copy.ml_dsa_65_signature.is_none() => {
                self.differences.unsigned_receipts += 1;
            }
            Some(_) => {}
        }
        if let Some(cause) = &event.receipt_problem {
            report.add_problem(RECEIPTS_TABLE, format!("event_id={}", event.event.envelope.event_id), cause);
        }
    }

    /// Appends the events that are not yet stored, and returns the original receipts of all events.
    async fn append(
        &mut self,
        import: &ImportRun<'_>,
        originals: Vec<VerifiedStateSetEvent>,
    ) -> Result<Vec<OriginalReceipt>, ImportError> {
        let mut receipts = Vec::with_capacity(originals.len());
        let mut events = Vec::with_capacity(originals.len());
        let mut places = Vec::with_capacity(originals.len());
        let mut signatures = Vec::new();
        for original in originals {
            receipts.push(original.receipt);
            if original.position.sequence_number <= self.head {
                continue;
            }
            if let Some(signature) = original.ml_dsa {
                let signing_hash = original.event.signing_hash;
                signatures.push(MlDsaSignatureRecord { stream: self.stream, signing_hash, signature });
            }
            events.push(original.event);
            let mut place = original.position;
            if let Some(restored_at) = self.restored_at {
                place.sequenced_at = place.sequenced_at.max(restored_at);
            }
            places.push(place);
        }
        let store = &import.line.store;
        // A hybrid event's second signature must be durable before the event is written.
        if !signatures.is_empty() {
            key_bundles::insert_signatures(&store.engine(), signatures).await?;
        }
        let appended = events.len() as u64;
        // The events were verified regardless of key status, so no key change can invalidate them.
        let batch = VerifiedBatch { events, keys_epoch: i64::MAX.unsigned_abs() };
        history::append(&store.engine(), batch, places, Arc::clone(&self.signer)).await?;
        self.head += appended;
        Ok(receipts)
    }

    async fn record_receipts(
        &self,
        import: &ImportRun<'_>,
        receipts: &[OriginalReceipt],
    ) -> Result<(), ImportError> {
        let is_hybrid = |entry: &OriginalReceipt| {
            entry.receipt.as_ref().is_some_and(|copy| copy.ml_dsa_65_signature.is_some())
        };
        let per_record =
            if receipts.iter().any(is_hybrid) { RECORD_HYBRID_RECEIPTS_MAX } else { receipts.len() };
        let StreamId { tenant_id, store_id } = self.stream;
        for receipts in receipts.chunks(per_record) {
            let payload = json!({
                "store_id": store_id,
                "sequence_start": receipts[0].sequence_number,
                "sequence_end": receipts[receipts.len() - 1].sequence_number,
                "originals": receipts,
            });
            import.append_record(tenant_id, "import.events", &store_id.to_string(), payload).await?;
        }
        Ok(())
    }

    fn row_name(&self, number: u64) -> String {
        format!(
            "tenant_id={} store_id={} sequence_number={number}",
            self.stream.tenant_id, self.stream.store_id
        )
    }
}

fn mark_name(stream: StreamId) -> String {
    format!("stream/{stream}")
}

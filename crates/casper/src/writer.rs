//! Writes a network's events to its stream, signed by the network's agent.
//!
//! A failed append is retried until it succeeds. A recent event that is already in the event log is neither
//! signed nor appended again. A backfilled transaction has no contract messages; if a node later sends it
//! with messages, that event is written too.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bowline_event_log::{AppendError, EventLogHandle, own_key_id};
use bowline_runtime::compute;
use bowline_store::{AppendOutcome, ChangeKind, ReadQuery, StoreError, VerifiedBatch};
use bowline_types::{AgentId, EventId, StreamId, source_agent, source_stream};
use bowline_ves::{Draft, SecretKey, VerifiedEvent, sign_events};
use metrics::counter;

use crate::event::{BLOCK_ADDED, RawCasperEvent, SHUTDOWN, UNKNOWN};
use crate::metrics::original::{SidecarErrorKind, count_contract_messages};
use crate::metrics::{
    BLOCKS_PROCESSED, CONFLICTING_EVENTS, DUPLICATE_EVENTS, EVENTS, REJECTED_EVENTS, UNPARSED_EVENTS,
};
use crate::network::{LIST_MAX, parse_stored_event};
use crate::service::CasperFollowerService;

/// Number of recently written event IDs to remember, so that copies from other nodes are neither signed nor
/// sent to the store.
const RECENT_IDS_MAX: usize = 16_384;
/// Delay before a failed append is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Writes events to the network's stream.
pub(crate) struct CasperEventWriter<'s> {
    line: &'s EventLogHandle,
    network: &'s str,
    key: Arc<SecretKey>,
    stream: StreamId,
    agent: AgentId,
    recent: RecentlyWrittenEvents,
    restart_positions: &'s Mutex<Vec<u64>>,
}

impl<'s> CasperEventWriter<'s> {
    pub(crate) fn new(service: &'s CasperFollowerService) -> Self {
        let stream = source_stream(&service.source);
        let agent = source_agent(&service.source);
        let recent = RecentlyWrittenEvents::default();
        let network = service.config.network.as_deref().unwrap_or_default();
        let line = &service.line;
        let key = Arc::clone(&service.key);
        let seams = &service.restart_positions;
        Self { line, network, key, stream, agent, recent, restart_positions: seams }
    }

    /// Returns those of `events` that are not in the event log.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub(crate) async fn missing_events(
        &self,
        events: Vec<RawCasperEvent>,
    ) -> Result<Vec<RawCasperEvent>, StoreError> {
        let mut lacking = Vec::new();
        for event in events {
            // The event ID does not depend on the signing key, so any key ID will do.
            let draft = event.clone().draft(event.parse(), self.network, self.stream, self.agent, 0);
            if self.line.reader.event(self.stream, draft.event_id).await?.is_none() {
                lacking.push(event);
            }
        }
        Ok(lacking)
    }

    /// Returns once every event is in the event log. As many events as fit in one commit are appended
    /// together.
    pub(crate) async fn write(&mut self, events: Vec<RawCasperEvent>) {
        let mut failures = 0_u64;
        loop {
            match self.try_to_write(&events).await {
                Ok(()) => return,
                Err(problem) => {
                    if failures == 0 {
                        SidecarErrorKind::EventLogUnavailable.count();
                        tracing::warn!(
                            component = "casper",
                            problem,
                            "Failed to append events to the event log, retrying"
                        );
                    }
                    failures += 1;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    async fn try_to_write(&mut self, events: &[RawCasperEvent]) -> Result<(), String> {
        let line = self.line;
        // Read the epoch before the key, so that a later key change is detected.
        let keys_epoch = line.store.changes().epoch(ChangeKind::AGENT_KEYS);
        let owner = (self.stream.tenant_id, self.agent);
        let public_key = self.key.public().to_bytes();
        let key_id = own_key_id(line.store.as_ref(), owner, public_key, line.clock.now()).await;
        let key_id = key_id.map_err(|error| error.to_string())?;
        let mut drafts = Vec::with_capacity(events.len());
        let mut digests = HashMap::new();
        // The number of contract messages received.
        let mut sent = 0;
        for sent_event in events {
            let mut event = sent_event.clone();
            if let Some(origin) =
                self.find_shutdown_origin(&event).await.map_err(|error| error.to_string())?
            {
                event.origin = origin;
            }
            let digest = self.recent.hasher.hash_one(&event.raw);
            let reading = event.parse();
            let messages = reading.message_count();
            sent += messages;
            let draft = event.draft(reading, self.network, self.stream, self.agent, key_id);
            match self.recent.digests.get(&draft.event_id) {
                Some(known) if *known == digest => counter!(DUPLICATE_EVENTS).increment(1),
                Some(_) => counter!(CONFLICTING_EVENTS).increment(1),
                None => {
                    digests.entry(draft.event_id).or_insert((digest, messages, sent_event));
                    drafts.push(draft);
                }
            }
        }
        if drafts.is_empty() {
            count_contract_messages(sent, 0);
            return Ok(());
        }
        let signed = self.sign(drafts).await?;
        // Pair each event with the metric that counts its type.
        let metric = |event_type: &str| match event_type {
            BLOCK_ADDED => Some(BLOCKS_PROCESSED),
            UNKNOWN => Some(UNPARSED_EVENTS),
            _ => None,
        };
        let names: Vec<(EventId, Option<&'static str>)> = signed
            .iter()
            .map(|event| (event.envelope.event_id, metric(&event.envelope.event_type)))
            .collect();
        let batch = VerifiedBatch { events: signed, keys_epoch };
        let report = line.appender.append(batch).await.map_err(|error: AppendError| error.to_string())?;
        for ((event_id, metric), outcome) in names.into_iter().zip(report.outcomes) {
            let Some((digest, messages, event)) = digests.get(&event_id).copied() else { continue };
            let outcome = match outcome {
                AppendOutcome::Rejected(_) if messages > 0 => {
                    let completed = self.append_with_messages(event, event_id, key_id, keys_epoch).await?;
                    completed.unwrap_or(outcome)
                }
                outcome => outcome,
            };
            // The node no longer has the events before this one, and it is possible that no process received
            // them. This also applies to an event that is already in the log: the process that appended it
            // may have been killed before it recorded the gap.
            if let AppendOutcome::Accepted(receipt) | AppendOutcome::Replayed(receipt) = &outcome
                && event.starts_mid_stream()
            {
                let mut seams = self.restart_positions.lock().unwrap_or_else(PoisonError::into_inner);
                seams.push(receipt.sequence_number);
            }
            match outcome {
                AppendOutcome::Accepted(_) => {
                    // Count the messages now. If the batch is retried, this event will be treated as a
                    // duplicate.
                    count_contract_messages(0, messages);
                    counter!(EVENTS).increment(1);
                    if let Some(metric) = metric {
                        counter!(metric).increment(1);
                    }
                }
                AppendOutcome::Replayed(_) => counter!(DUPLICATE_EVENTS).increment(1),
                AppendOutcome::Rejected(rejection) => {
                    counter!(CONFLICTING_EVENTS).increment(1);
                    tracing::warn!(component = "casper", %event_id, %rejection, "Event differs from the one in the event log");
                    continue;
                }
            }
            self.recent.add(event_id, digest);
        }
        count_contract_messages(sent, 0);
        Ok(())
    }

    /// For a shutdown event that does not fully identify its origin, returns the origin of the latest
    /// matching shutdown in the event log.
    async fn find_shutdown_origin(&self, event: &RawCasperEvent) -> Result<Option<String>, StoreError> {
        let Some(begin) = event.incomplete_shutdown_origin() else { return Ok(None) };
        let mut known = None;
        let mut from = Some(1);
        while let Some(first) = from {
            let all = ReadQuery::from(self.stream, first, LIST_MAX);
            let page =
                self.line.reader.read(ReadQuery { event_type: Some(SHUTDOWN.to_owned()), ..all }).await?;
            let mut origins = page.events.into_iter().map(|event| event.envelope.entity_id);
            known = origins.rfind(|origin| origin.starts_with(begin)).or(known);
            from = page.next;
        }
        Ok(known)
    }

    /// Appends a second copy of a transaction, with its messages, if the stored copy came from a binary port,
    /// which does not provide messages.
    async fn append_with_messages(
        &self,
        event: &RawCasperEvent,
        first: EventId,
        key_id: u32,
        keys_epoch: u64,
    ) -> Result<Option<AppendOutcome>, String> {
        let known = self.line.reader.event(self.stream, first).await.map_err(|error| error.to_string())?;
        let Some(known) = known.map(|known| parse_stored_event(&known)) else { return Ok(None) };
        if known.is_removed || !known.topics.is_empty() {
            return Ok(None);
        }
        let reading = event.parse().supplementing(first);
        let draft = event.clone().draft(reading, self.network, self.stream, self.agent, key_id);
        let batch = VerifiedBatch { events: self.sign(vec![draft]).await?, keys_epoch };
        let report =
            self.line.appender.append(batch).await.map_err(|error: AppendError| error.to_string())?;
        Ok(report.outcomes.into_iter().next())
    }

    /// Signs the events. An event that cannot be stored as a payload is skipped and counted, so that it does
    /// not block the others.
    async fn sign(&self, drafts: Vec<Draft>) -> Result<Vec<VerifiedEvent>, String> {
        let key = Arc::clone(&self.key);
        let work = move || match sign_events(drafts.clone(), &key) {
            Ok(signed) => signed,
            Err(_) => drafts.into_iter().filter_map(|draft| sign_one(draft, &key)).collect(),
        };
        compute(work).await.map_err(|error| error.to_string())
    }
}

fn sign_one(draft: Draft, key: &SecretKey) -> Option<VerifiedEvent> {
    let event_id = draft.event_id;
    let signed = sign_events(vec![draft], key).map(|mut signed| signed.pop());
    signed.unwrap_or_else(|rejection| {
        counter!(REJECTED_EVENTS).increment(1);
        SidecarErrorKind::Unusable.count();
        tracing::error!(component = "casper", %event_id, %rejection, "Event rejected");
        None
    })
}

/// The most recently written events.
#[derive(Debug, Default)]
struct RecentlyWrittenEvents {
    /// Digests of the raw events, because another node may report the same event with different text.
    digests: HashMap<EventId, u64>,
    order: VecDeque<EventId>,
    hasher: RandomState,
}

impl RecentlyWrittenEvents {
    fn add(&mut self, id: EventId, digest: u64) {
        if self.digests.insert(id, digest).is_some() {
            return;
        }
        self.order.push_back(id);
        if self.order.len() > RECENT_IDS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.digests.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn recent_event_cache_evicts_oldest_ids() {
        let id = |n: usize| EventId::new(Uuid::from_u128(n as u128));
        let mut recent = RecentlyWrittenEvents::default();
        for n in 0..=RECENT_IDS_MAX {
            recent.add(id(n), 1);
            recent.add(id(n), 1);
        }
        assert_eq!((recent.digests.len(), recent.order.len()), (RECENT_IDS_MAX, RECENT_IDS_MAX));
        let has = |n: usize| recent.digests.contains_key(&id(n));
        assert!(!has(0) && has(1) && has(RECENT_IDS_MAX));
    }
}

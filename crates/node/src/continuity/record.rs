//! Completes an epoch by setting its time, signing its restore records, and applying the inbox.
//!
//! The records are appended before the carry-over, whose own events may reuse sequence numbers. Streams are
//! read a page at a time, and each record describes a bounded range of them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bowline_causation::restores::{RestoreRecord, Survivor, VERSION};
use bowline_causation::{CausationJournal, names};
use bowline_event_log::{EventLogHandle, NodeAgentKeyError, NodeEventOutcome};
use bowline_store::continuity::epochs::{self, ContinuityStatus, EpochCause, EpochStage};
use bowline_store::continuity::{
    self, AcknowledgedEventPosition, ContinuityEntry, ContinuityEpoch, FENCE, inbox, marks,
};
use bowline_store::{EventLogStore, HeadsQuery, ReadQuery, StoreError, StreamHead};
use bowline_subsystem::CarryOverHandler;
use bowline_types::{EventId, StoreId, StreamId, TenantId, Timestamp};
use bowline_ves::Draft;
use uuid::Uuid;

use super::keys::KeyCarryOver;
use super::{OWN_FOLDER, REPLACED_STORE, SOURCE_KIND, VERSION_WITH_CALLS, apply_inbox};

/// The maximum number of streams per record, which limits a record to about 100 KiB.
const RECORD_STREAMS_MAX: usize = 500;

const FIRST_STORE: StoreId = StoreId::from_bytes([0; 16]);
const LAST_STORE: StoreId = StoreId::from_bytes([0xff; 16]);

/// Completes the latest epoch if necessary, and empties the inbox. The caller holds the lock.
pub(super) async fn complete_epoch(
    line: &EventLogHandle,
    carriers: &[Arc<dyn CarryOverHandler>],
) -> Result<ContinuityStatus, StoreError> {
    let engine = line.store.engine();
    let mut status = unfenced_status(line).await?;
    if let Some(mut epoch) = status.epochs.pop_if(|epoch| epoch.stage == EpochStage::Pending) {
        seal_epoch(line, &status.epochs, &mut epoch).await?;
        status.epochs.push(epoch);
    }
    engine.continuity().record_losses(&status);
    let mut open = status.epochs.pop_if(|epoch| epoch.stage == EpochStage::Recording);
    apply_inbox(&engine, &KeyCarryOver(Arc::clone(&line.store))).await?;
    if let Some(epoch) = &mut open {
        epoch.rewound_streams = Box::pin(append_records(line, epoch)).await?;
    }
    for carrier in carriers {
        apply_inbox(&engine, carrier.as_ref()).await?;
    }
    if let Some(epoch) = open {
        let cause = epoch.cause.as_str();
        let id = epoch.id;
        let rewound_streams = epoch.rewound_streams;
        if epoch.cause.is_loss() {
            epochs::end_sessions(&engine).await?;
            for carrier in carriers {
                carrier.end_sessions().await?;
            }
        }
        epochs::update(
            &engine,
            EpochStage::Recording,
            &ContinuityEpoch { stage: EpochStage::Recorded, ..epoch },
        )
        .await?;
        tracing::info!(component = "node", cause, %id, rewound_streams, "A new epoch is recorded; see `bowline rewind status`");
    }
    // If another node has halted in the meantime, the inbox holds the marks of that loss and must not be
    // cleared.
    let status = unfenced_status(line).await?;
    let kinds = inbox::kinds(&engine).await?;
    for kind in [marks::KIND, epochs::EPOCHS_TABLE.kind, SOURCE_KIND] {
        if kinds.iter().any(|present| present == kind) {
            inbox::clear(&engine, kind).await?;
        }
    }
    Ok(status)
}

async fn unfenced_status(line: &EventLogHandle) -> Result<ContinuityStatus, StoreError> {
    let status = epochs::status(line.store.as_ref()).await?;
    if status.counter(FENCE) == line.store.engine().continuity().fence() {
        Ok(status)
    } else {
        Err(StoreError::Rewound)
    }
}

/// Determines and stores the values that all records of the epoch share.
async fn seal_epoch(
    line: &EventLogHandle,
    earlier: &[ContinuityEpoch],
    epoch: &mut ContinuityEpoch,
) -> Result<(), StoreError> {
    let engine = line.store.engine();
    let is_present = |id: &Uuid| earlier.iter().any(|present| present.id == *id);
    let mut known = earlier.to_vec();
    let mut after = String::new();
    while let Some(page) = inbox::page(&engine, epochs::EPOCHS_TABLE.kind, &mut after).await? {
        known.extend(page.iter().map(ContinuityEntry::parse).collect::<Result<Vec<ContinuityEpoch>, _>>()?);
    }
    known.retain(|other| other.id != epoch.id);
    let predecessor = known.iter().max_by_key(|other| other.at).map(|other| (other.id, other.at));
    // An epoch that a stored epoch lists as abandoned is already accounted for there.
    let is_reflected =
        |id: &Uuid| is_present(id) || earlier.iter().any(|present| present.abandoned.contains_key(id));
    let abandons_unaccounted_loss = known
        .iter()
        .any(|other| other.cause.is_loss() && !other.is_accounted_for && !is_reflected(&other.id));
    epoch.abandoned = known
        .into_iter()
        .flat_map(|other| other.abandoned.into_iter().chain([(other.id, other.at)]))
        .collect();
    epoch.abandoned.retain(|id, _| !is_present(id));
    let mut has_calls = false;
    for source in inbox::page(&engine, SOURCE_KIND, &mut String::new()).await?.unwrap_or_default() {
        // Ignore stores and ledgers of another history, which have no information about this one's losses.
        if earlier.is_empty() || source.parse::<Option<Uuid>>()?.as_ref().is_none_or(is_present) {
            has_calls |= source.key == REPLACED_STORE && source.version >= VERSION_WITH_CALLS;
            epoch.sources.push(source.key);
        }
    }
    epoch.holds_effects = epoch.cause.is_loss() && epoch.sources.is_empty();
    epoch.is_accounted_for = epoch.cause == EpochCause::Restore
        && has_calls
        && !abandons_unaccounted_loss
        && epoch.sources.iter().any(|source| source == OWN_FOLDER)
        && replaced_store_is_latest(line.store.as_ref()).await?;
    let mut newest = epochs::newest_receipt_time(&engine).await?.micros();
    let mut after = String::new();
    while let Some(page) = inbox::page(&engine, marks::KIND, &mut after).await? {
        newest = page.iter().map(|mark| mark.version).fold(newest, i64::max);
    }
    newest = predecessor.map_or(newest, |(_, at)| at.micros().max(newest));
    epoch.at = line.clock.now().max(Timestamp::from_micros(newest + 1));
    epoch.predecessor = predecessor.map(|(id, _)| id);
    (epoch.stage, epoch.server) = (EpochStage::Recording, continuity::server_state(&engine).await?.identity);
    epochs::update(&engine, EpochStage::Pending, epoch).await
}

/// Returns whether the replaced store contains both the backup and everything that this node has
/// acknowledged. A stale copy is not evidence.
async fn replaced_store_is_latest(store: &dyn EventLogStore) -> Result<bool, StoreError> {
    let mut streams = MergedStreamCursor::default();
    while let Some(stream) = streams.peek(store).await? {
        let (head, mark) = streams.take(stream);
        // For each stream, the inbox keeps the later of the node's and the replaced store's marks. Only a
        // node's marks have a hash.
        let is_behind_node = mark.is_some_and(|mark| mark.receipt_hash.is_some());
        let is_behind_backup = head.map_or(0, |head| head.head) > mark.map_or(0, |mark| mark.number);
        if is_behind_node || is_behind_backup {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Appends the epoch's restore records. Returns the number of streams that are known to have lost events.
async fn append_records(line: &EventLogHandle, epoch: &ContinuityEpoch) -> Result<u64, StoreError> {
    let store = line.store.as_ref();
    let mut streams = MergedStreamCursor::default();
    let mut rewound = 0;
    let mut first = FIRST_STORE;
    let mut survivors = BTreeMap::new();
    while let Some(stream) = streams.peek(store).await? {
        let (head, mark) = streams.take(stream);
        if epoch.cause.is_loss() {
            let survivor = surviving_stream_state(store, head, mark, epoch.at).await?;
            rewound += u64::from(survivor.lost_through.is_some());
            survivors.insert(stream.store_id, survivor);
        }
        let is_tenants_last =
            streams.peek(store).await?.is_none_or(|next| next.tenant_id != stream.tenant_id);
        if is_tenants_last || survivors.len() >= RECORD_STREAMS_MAX {
            let last = if is_tenants_last { LAST_STORE } else { stream.store_id };
            append_restore_record(line, epoch, stream.tenant_id, first, last, std::mem::take(&mut survivors))
                .await?;
            first = StoreId::new(Uuid::from_u128(last.uuid().as_u128().wrapping_add(1)));
            if is_tenants_last {
                // Skip the journal stream, which the record may just have created.
                streams.after_head =
                    streams.after_head.max(Some(StreamId::new(stream.tenant_id, LAST_STORE)));
            }
        }
    }
    Ok(rewound)
}

/// The streams of the database and of the inbox's marks, merged in ascending order.
#[derive(Default)]
struct MergedStreamCursor {
    heads: VecDeque<StreamHead>,
    after_head: Option<StreamId>,
    has_all_heads: bool,
    marks: VecDeque<AcknowledgedEventPosition>,
    after_mark: String,
    has_all_marks: bool,
}

impl MergedStreamCursor {
    async fn peek(&mut self, store: &dyn EventLogStore) -> Result<Option<StreamId>, StoreError> {
        if self.heads.is_empty() && !self.has_all_heads {
            let page = store
                .heads(HeadsQuery { tenant_id: None, after: self.after_head, limit: RECORD_STREAMS_MAX })
                .await?;
            self.after_head = page.last().map(|head| head.stream);
            self.has_all_heads = page.len() < RECORD_STREAMS_MAX;
            self.heads = page.into();
        }
        if self.marks.is_empty() && !self.has_all_marks {
            let page =
                inbox::page(&store.engine(), marks::KIND, &mut self.after_mark).await?.unwrap_or_default();
            self.marks = page.iter().map(ContinuityEntry::parse).collect::<Result<_, _>>()?;
            self.has_all_marks = page.is_empty();
        }
        Ok(self
            .heads
            .front()
            .map(|head| head.stream)
            .into_iter()
            .chain(self.marks.front().map(|mark| mark.stream))
            .min())
    }

    fn take(&mut self, stream: StreamId) -> (Option<StreamHead>, Option<AcknowledgedEventPosition>) {
        let has_head = self.heads.front().is_some_and(|head| head.stream == stream);
        let has_mark = self.marks.front().is_some_and(|mark| mark.stream == stream);
        (
            has_head.then(|| self.heads.pop_front()).flatten(),
            has_mark.then(|| self.marks.pop_front()).flatten(),
        )
    }
}

/// Determines how much of a stream survived the loss. Events later than a lost mark were sequenced after the
/// loss.
async fn surviving_stream_state(
    store: &dyn EventLogStore,
    head: Option<StreamHead>,
    mark: Option<AcknowledgedEventPosition>,
    at: Timestamp,
) -> Result<Survivor, StoreError> {
    if let Some(mark) = mark {
        let survivor = last_event_at_or_before(store, head, mark.at).await?;
        // Nodes publish only lost marks, which have a hash. A replaced store has a mark for every stream.
        if mark.receipt_hash.is_some() || survivor.head < mark.number || survivor.head_at < Some(mark.at) {
            return Ok(Survivor { lost_through: Some(mark.number), ..survivor });
        }
    }
    let survivor = last_event_at_or_before(store, head, Timestamp::from_micros(at.micros() - 1)).await?;
    Ok(Survivor { reused_at: None, ..survivor })
}

/// Finds a stream's last event at or before `time` by binary search. Timestamps never decrease within a
/// stream.
async fn last_event_at_or_before(
    store: &dyn EventLogStore,
    head: Option<StreamHead>,
    time: Timestamp,
) -> Result<Survivor, StoreError> {
    let Some(StreamHead { stream, head: mut later @ 1.., updated_at, .. }) = head else {
        return Ok(Survivor::default());
    };
    if updated_at <= time {
        return Ok(Survivor { head: later, head_at: Some(updated_at), ..Survivor::default() });
    }
    let mut survivor = Survivor { reused_at: Some(updated_at), ..Survivor::default() };
    while later - survivor.head > 1 {
        let middle = survivor.head.midpoint(later);
        let event = store.read(ReadQuery::from(stream, middle, 1)).await?.events.pop();
        match event
            .ok_or_else(|| StoreError::damaged(format!("stream {stream} has no event {middle}")))?
            .receipt
            .sequenced_at
        {
            at if at <= time => (survivor.head, survivor.head_at) = (middle, Some(at)),
            at => (later, survivor.reused_at) = (middle, Some(at)),
        }
    }
    Ok(survivor)
}

/// Appends one restore record. The event ID depends only on the epoch and the range, so the store rejects a
/// duplicate.
async fn append_restore_record(
    line: &EventLogHandle,
    epoch: &ContinuityEpoch,
    tenant_id: TenantId,
    first: StoreId,
    last: StoreId,
    streams: BTreeMap<StoreId, Survivor>,
) -> Result<(), StoreError> {
    let signer = line.current_signer();
    let record = RestoreRecord {
        version: VERSION,
        epoch: epoch.id,
        predecessor: epoch.predecessor,
        abandoned: epoch.abandoned.clone(),
        cause: epoch.cause.as_str().to_owned(),
        at: epoch.at,
        sources: epoch.sources.clone(),
        sequencer_key: signer.key.public(),
        stores: epoch.cause.is_loss().then_some((first, last)),
        streams,
    };
    let unsigned = |problem: String| {
        StoreError::Internal(format!(
            "the sequencer key cannot sign the restore record of tenant {tenant_id}: {problem}"
        ))
    };
    let agent_key_id = match line.node_events.key_id(tenant_id, names::JOURNAL_SIGNER, &signer.key).await {
        Ok(key_id) => key_id,
        Err(NodeAgentKeyError::Store(error)) => return Err(error),
        Err(other) => return Err(unsigned(other.to_string())),
    };
    let draft = Draft {
        stream: CausationJournal::stream(tenant_id),
        event_id: EventId::new(Uuid::new_v5(&epoch.id, format!("{tenant_id}/{first}/{last}").as_bytes())),
        source_agent_id: names::JOURNAL_SIGNER,
        agent_key_id,
        entity_type: "epoch".to_owned(),
        entity_id: epoch.id.to_string(),
        event_type: names::RESTORED.to_owned(),
        created_at: epoch.at.to_string(),
        payload: serde_json::json!(record).to_string().into(),
        command_id: None,
        base_version: None,
    };
    match line.node_events.append_one(&signer.key, draft).await? {
        NodeEventOutcome::Appended(_) | NodeEventOutcome::Exists => Ok(()),
        NodeEventOutcome::Rejected(rejection) => Err(unsigned(rejection.message())),
    }
}

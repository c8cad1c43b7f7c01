//! Selects and commits the journal range for an audit file.
//!
//! The range starts before the period, which proves that no earlier event belongs to the period. It ends at
//! the head, so it includes all later outcomes of the period's calls and a monitor can confirm its end.

use bowline_causation::{CausationJournal, names};
use bowline_event_log::export::ExportCheckpoint;
use bowline_event_log::{CheckpointError, CheckpointKind, CommitError, CommitRange, EventLogHandle};
use bowline_http::ApiError;
use bowline_store::{CommitmentOrigin, ReadQuery, StoreError};
use bowline_types::{Code, StreamId, TenantId, Timestamp};

/// Maximum number of races with other committers before the request fails.
const COMMIT_ATTEMPTS_MAX: usize = 16;

/// A journal range aligned to commitment boundaries.
#[derive(Debug, Clone, Copy)]
pub(super) struct AuditRange {
    pub(super) start: u64,
    pub(super) end: u64,
    /// The last sequence number of the approvals stream that the file can contain.
    pub(super) approvals_end: u64,
}

pub(super) async fn commit(
    line: &EventLogHandle,
    tenant_id: TenantId,
    from: Option<Timestamp>,
    may_commit: bool,
) -> Result<AuditRange, ApiError> {
    let journal = CausationJournal::stream(tenant_id);
    let head = head_of(line, journal).await?;
    if head == 0 {
        return Err(ApiError::new(Code::EventNotFound, "the organization has no named action and no call"));
    }
    let mut start = 1;
    if let Some(from) = from {
        start = last_before(line, journal, head, from).await?.max(1);
    }
    // Ending a commitment here keeps older events out of the file.
    commit_through(line, journal, start - 1, may_commit).await?;
    let end = commit_through(line, journal, head, may_commit).await?;
    // Commit the approvals after the journal, so that they include the cause of every outcome in the range.
    let approvals = StreamId::new(tenant_id, names::APPROVALS_STORE);
    let approvals_end = commit_through(line, approvals, head_of(line, approvals).await?, may_commit).await?;
    if let Some(first) = line.store.commitment_covering(journal, start).await? {
        start = first.commitment.sequence_start;
    }
    Ok(AuditRange { start, end, approvals_end })
}

/// Waits for a checkpoint that covers both streams, so that no approval has to wait once the response has
/// started.
pub(super) async fn checkpoint(
    line: &EventLogHandle,
    tenant_id: TenantId,
    kind: CheckpointKind,
) -> Result<ExportCheckpoint, ApiError> {
    let unavailable = |error: CheckpointError| ApiError::from_subsystem_error(error.into_response());
    let log = line.checkpoints.log().map_err(unavailable)?;
    let mut commitments = Vec::new();
    for store_id in [names::JOURNAL_STORE, names::APPROVALS_STORE] {
        let last = line.store.last_commitment(StreamId::new(tenant_id, store_id)).await?;
        commitments.extend(last.map(|record| record.commitment.batch_id));
    }
    let evidence = log.covering_checkpoint(&commitments, kind).await.map_err(unavailable)?;
    Ok(ExportCheckpoint { log, evidence, last_erasure: None })
}

async fn head_of(line: &EventLogHandle, stream: StreamId) -> Result<u64, StoreError> {
    Ok(line.store.head(stream).await?.map_or(0, |head| head.head))
}

/// Returns the sequence number of the last event sequenced before `time`, or 0.
async fn last_before(
    line: &EventLogHandle,
    stream: StreamId,
    head: u64,
    time: Timestamp,
) -> Result<u64, StoreError> {
    let mut earlier = 0;
    let mut later = head + 1;
    while earlier + 1 < later {
        let middle = earlier.midpoint(later);
        let event = line.store.read(ReadQuery::from(stream, middle, 1)).await?.events.pop();
        let event =
            event.ok_or_else(|| StoreError::damaged(format!("event {middle} of {stream} is missing")))?;
        if event.receipt.sequenced_at < time {
            earlier = middle;
        } else {
            later = middle;
        }
    }
    Ok(earlier)
}

/// Commits a stream at least through `last`, and returns its last committed sequence number.
async fn commit_through(
    line: &EventLogHandle,
    stream: StreamId,
    last: u64,
    may_commit: bool,
) -> Result<u64, ApiError> {
    let mut races = 0;
    while races < COMMIT_ATTEMPTS_MAX {
        let committed = line.store.head(stream).await?.map_or(0, |head| head.committed);
        if committed >= last {
            return Ok(committed);
        }
        if !may_commit {
            let message = format!(
                "no commitment covers event {last} of the store {}; making one requires the `write` permission",
                stream.store_id
            );
            return Err(ApiError::new(Code::NotCommitted, message));
        }
        let range = CommitRange { sequence_start: None, sequence_end: Some(last) };
        let mut result = line.commitments.commit(stream, range, CommitmentOrigin::Automatic).await;
        if matches!(result, Err(CommitError::TooWide { .. })) {
            result =
                line.commitments.commit(stream, CommitRange::default(), CommitmentOrigin::Automatic).await;
        }
        match result {
            Ok(_) => {}
            Err(CommitError::Store(error)) => return Err(error.into()),
            Err(
                CommitError::Raced | CommitError::OutOfRange { .. } | CommitError::NothingToCommit { .. },
            ) => races += 1,
            Err(error) => {
                return Err(ApiError::new(
                    Code::InternalError,
                    format!("cannot commit the journal: {error}"),
                ));
            }
        }
    }
    Err(ApiError::new(Code::ServiceUnavailable, "the stream is being committed; try again"))
}

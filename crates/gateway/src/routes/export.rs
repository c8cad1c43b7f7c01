//! `GET /api/v1/ves/export`: a range of a stream as one self-contained file that anyone can verify offline.
//!
//! Each page is read only after the client has consumed the previous one, so an export of any size needs one
//! page of memory. If the store fails midway, the connection is aborted, and a file without its last line
//! fails verification.

use std::ops::RangeInclusive;
use std::time::Duration;

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bowline_event_log::export::{ExportCheckpoint, StreamExport};
use bowline_event_log::{CheckpointError, CheckpointKind, RangeErasureEventReader};
use bowline_http::{ApiError, QueryStringParams, ResponseChunk, ResponseChunkSource, StreamingClient};
use bowline_store::{
    CommitmentChainQuery, CommitmentRecord, Engine, Permission, StoreError, archive, erasures,
};
use bowline_types::{BatchId, Code, StoreId, StreamId, TenantId};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::state::GatewayState;

/// The timeout for probing the archive, which is shorter than the request timeout.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The range to export.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ExportQuery {
    /// The tenant.
    #[param(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The store.
    #[param(value_type = String, format = "uuid")]
    store_id: StoreId,
    /// The first sequence number; 1 if absent.
    from: Option<u64>,
    /// The last sequence number; the head if absent.
    to: Option<u64>,
    /// `signed` or `witnessed`: add a checkpoint, which makes the export version 4 or 5. The range must then consist of whole
    /// commitments, and ends with the last committed event by default.
    #[param(value_type = Option<String>, pattern = "^(signed|witnessed)$")]
    checkpoint: Option<CheckpointKind>,
}

/// Export a stream or a range of it, with the keys, receipts and commitments that `bowline verify export`
/// needs to check every hash, signature, number and root offline.
#[utoipa::path(get, path = "/api/v1/ves/export", operation_id = "export_stream", tag = "prove", params(ExportQuery), responses(
    (status = 200, description = "The export, one JSON object per line", content_type = "application/x-ndjson", body = String),
    (status = 400, description = "The range is incomplete"),
    (status = 404, description = "`NOT_COMMITTED`: a checkpoint was requested for events that no commitment covers"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: the node has no checkpoint log, or no witnesses"),
    (status = 503, description = "`ARCHIVE_UNAVAILABLE`, the database is unavailable, or the checkpoint is not ready")))]
pub(super) async fn export(
    State(api): State<GatewayState>,
    reader: StreamingClient,
    QueryStringParams(query): QueryStringParams<ExportQuery>,
) -> Result<Response, ApiError> {
    let stream = StreamId::new(query.tenant_id, query.store_id);
    reader.principal.require_stream(Permission::Read, stream)?;
    let (head, committed) =
        api.line.reader.head(stream).await?.map_or((0, 0), |head| (head.head, head.committed));
    let start = query.from.unwrap_or(1);
    let end =
        query.to.unwrap_or(if query.checkpoint.is_some() && committed >= start { committed } else { head });
    if start == 0 || end > head || start > end + 1 {
        // A range without an explicit end stops at the head, so report its start if that is the problem.
        let wanted = if start > head { start } else { end };
        let message = format!("the stream ends with event {head}, but event {wanted} was requested");
        return Err(ApiError::new(Code::SequenceGap, message));
    }
    Box::pin(probe_archive(&api.line.store.engine(), stream, start, end)).await?;
    let name = format!("attachment; filename=\"{}-{start}-{end}.bowline.ndjson\"", stream.store_id);
    let headers =
        [(header::CONTENT_TYPE, "application/x-ndjson".to_owned()), (header::CONTENT_DISPOSITION, name)];
    let mut checkpoint = None;
    if let Some(kind) = query.checkpoint {
        checkpoint = Some(Box::pin(checkpoint_of(&api, stream, start..=end, kind)).await?);
    }
    // The stream may have grown by an erasure since its head was read.
    let head = head.max(checkpoint.as_ref().and_then(|checkpoint| checkpoint.last_erasure).unwrap_or(0));
    let export = Box::pin(StreamExport::begin_with_checkpoint(
        api.line.clone(),
        stream,
        start..=end,
        head,
        checkpoint,
    ))
    .await?;
    Ok((headers, reader.into_streaming_body(ExportBody(Box::new(export))).await?).into_response())
}

/// A checkpoint that includes the range, and the erasures of its events.
async fn checkpoint_of(
    api: &GatewayState,
    stream: StreamId,
    range: RangeInclusive<u64>,
    kind: CheckpointKind,
) -> Result<ExportCheckpoint, ApiError> {
    let unavailable = |error: CheckpointError| ApiError::from_subsystem_error(error.into_response());
    let log = api.line.checkpoints.log().map_err(unavailable)?;
    let mut commitments = vec![last_commitment(api, stream, *range.start(), *range.end()).await?];
    let last_erasure = last_erasure(api, stream, range, kind).await?;
    if let Some(number) = last_erasure
        && let Some(record) = api.line.store.commitment_covering(stream, number).await?
    {
        commitments.push(last_correction(api, record).await?);
    }
    let evidence = log.covering_checkpoint(&commitments, kind).await.map_err(unavailable)?;
    Ok(ExportCheckpoint { log, evidence, last_erasure })
}

/// The last committed erasure event that concerns the range and comes after it.
async fn last_erasure(
    api: &GatewayState,
    stream: StreamId,
    range: RangeInclusive<u64>,
    kind: CheckpointKind,
) -> Result<Option<u64>, ApiError> {
    if !erasures::any_erased(&api.line.store.engine(), stream, range.clone()).await? {
        return Ok(None);
    }
    let Some(head) = api.line.reader.head(stream).await? else { return Ok(None) };
    let mut later = RangeErasureEventReader::new(stream, range, head.head);
    let mut last = None;
    while let Some(events) = later.next_page(&api.line).await? {
        for number in events.iter().map(|event| event.receipt.sequence_number) {
            if number <= head.committed {
                last = Some(number);
            } else if kind == CheckpointKind::Witnessed {
                // Without a commitment that covers the erasure event, every witness policy would reject the
                // exported file.
                let message = format!(
                    "no commitment covers event {number}, which erases a payload of the range; run `bowline commitments create`"
                );
                return Err(ApiError::new(Code::NotCommitted, message));
            }
        }
    }
    Ok(last)
}

/// The last commitment that an export of the range can contain. All earlier ones precede it in the checkpoint
/// log.
async fn last_commitment(
    api: &GatewayState,
    stream: StreamId,
    start: u64,
    end: u64,
) -> Result<BatchId, ApiError> {
    let store = &api.line.store;
    let uncommitted = |number: u64| {
        let message = format!(
            "no commitment covers event {number}, so no checkpoint does; run `bowline commitments create`"
        );
        ApiError::new(Code::NotCommitted, message)
    };
    let first = store.commitment_covering(stream, start).await?.ok_or_else(|| uncommitted(start))?.commitment;
    let last = store.commitment_covering(stream, end).await?.ok_or_else(|| uncommitted(end))?;
    let from = first.sequence_start;
    let to = last.commitment.sequence_end;
    if (from, to) != (start, end) {
        let field = if from == start { "to" } else { "from" };
        return Err(ApiError::field(
            field,
            format!("a checkpoint covers whole commitments; export events {from} to {to}"),
        ));
    }
    last_correction(api, last).await
}

/// The stream's last correction after this commitment, or else the commitment.
async fn last_correction(api: &GatewayState, mut last: CommitmentRecord) -> Result<BatchId, ApiError> {
    let stream = last.commitment.stream;
    let mut corrections = CommitmentChainQuery { stream, after: 0, corrections_only: true, limit: 1 };
    loop {
        corrections.after = last.chain.position;
        let Some(correction) = api.line.store.chain(corrections).await?.pop() else {
            return Ok(last.commitment.batch_id);
        };
        last = correction;
    }
}

/// Checks that the archive is reachable before the export starts. The first page may come from a cache, so
/// reading it does not prove that the archive can serve the rest.
async fn probe_archive(engine: &Engine, stream: StreamId, start: u64, end: u64) -> Result<(), StoreError> {
    let last = archive::stream(engine, stream).await?.archived_through.min(end);
    if start > last {
        return Ok(());
    }
    let Some(segment) = archive::segment_at(engine, stream, last).await? else { return Ok(()) };
    let files = archive::files(engine)?;
    let probed = tokio::time::timeout(PROBE_TIMEOUT, files.probe(&segment.name)).await;
    probed
        .map_err(|_| segment.unavailable_error("the request timed out"))?
        .map_err(|problem| segment.unavailable_error(problem))
}

struct ExportBody(Box<StreamExport>);

impl ResponseChunkSource for ExportBody {
    async fn next(&mut self) -> Result<ResponseChunk, ApiError> {
        let bytes = self.0.next_chunk().await?.unwrap_or_default();
        Ok(ResponseChunk { bytes, is_last: self.0.is_finished() })
    }
}

//! `GET /api/v1/ves/export`: a range of a stream as one self-contained file that anyone can verify offline.
//!
//! A page is read when the client has taken the one before it, so an export of any size costs one page of memory. If the
//! store fails on the way the connection is cut, and a file without its last line does not verify.

use std::time::Duration;

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bowline_http::{AnswerSource, ApiError, Params, Piece, Reader};
use bowline_line::export::Export;
use bowline_store::{Engine, Permission, StoreError, archive};
use bowline_types::{Code, StoreId, StreamId, TenantId};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::state::Api;

/// Shorter than the request timeout.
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
}

/// Export a stream or a range of it, with the keys, receipts and commitments that `bowline verify export`
/// needs to check every hash, signature, number and root offline.
#[utoipa::path(get, path = "/api/v1/ves/export", operation_id = "export_stream", tag = "prove", params(ExportQuery), responses(
    (status = 200, description = "The export, one JSON object per line", content_type = "application/x-ndjson", body = String),
    (status = 400, description = "The range is incomplete"),
    (status = 503, description = "`ARCHIVE_UNAVAILABLE`, or the database is unavailable")))]
pub(super) async fn export(
    State(api): State<Api>,
    reader: Reader,
    Params(query): Params<ExportQuery>,
) -> Result<Response, ApiError> {
    let stream = StreamId::new(query.tenant_id, query.store_id);
    reader.principal.require_stream(Permission::Read, stream)?;
    let head = api.line.reader.head(stream).await?.map_or(0, |head| head.head);
    let (start, end) = (query.from.unwrap_or(1), query.to.unwrap_or(head));
    if start == 0 || end > head || start > end + 1 {
        // Without an end of its own a range ends with the stream.
        let wanted = if start > head { start } else { end };
        let message = format!("the stream ends with event {head}, but event {wanted} was requested");
        return Err(ApiError::new(Code::SequenceGap, message));
    }
    Box::pin(probe_archive(&api.line.store.engine(), stream, start, end)).await?;
    let name = format!("attachment; filename=\"{}-{start}-{end}.bowline.ndjson\"", stream.store_id);
    let headers =
        [(header::CONTENT_TYPE, "application/x-ndjson".to_owned()), (header::CONTENT_DISPOSITION, name)];
    let export = Box::pin(Export::begin(api.line.clone(), stream, start..=end, head)).await?;
    Ok((headers, reader.answer(ExportBody(Box::new(export))).await?).into_response())
}

/// The first page may come from a cache, so reading it does not show that the archive can serve the rest.
async fn probe_archive(engine: &Engine, stream: StreamId, start: u64, end: u64) -> Result<(), StoreError> {
    let last = archive::stream(engine, stream).await?.through.min(end);
    if start > last {
        return Ok(());
    }
    let Some(segment) = archive::segment_at(engine, stream, last).await? else { return Ok(()) };
    let files = archive::files(engine)?;
    let probed = tokio::time::timeout(PROBE_TIMEOUT, files.probe(&segment.name)).await;
    probed
        .map_err(|_| segment.unavailable("the request timed out"))?
        .map_err(|problem| segment.unavailable(problem))
}

struct ExportBody(Box<Export>);

impl AnswerSource for ExportBody {
    async fn next(&mut self) -> Result<Piece, ApiError> {
        let bytes = self.0.next_piece().await?.unwrap_or_default();
        Ok(Piece { bytes, is_last: self.0.is_finished() })
    }
}

//! `POST /api/v1/audits` exports a contiguous range of an organization's journal with the approvals and
//! definitions of its calls.
//!
//! The file is an export with additional lines, and is generated as the client reads it.
//! `bowline_verify::audit` defines the format.

mod evidence;
mod range;

use std::collections::VecDeque;

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bowline_causation::{AutomationRegistry, CausationJournal};
use bowline_event_log::CheckpointKind;
use bowline_event_log::export::StreamExport;
use bowline_http::{
    ApiError, JsonBody, OrganizationPrincipal, QueryStringParams, ResponseChunk, ResponseChunkSource,
    StreamingClient,
};
use bowline_store::Permission;
use bowline_types::Timestamp;
use bowline_verify::audit::{Header, Period};
use serde::Deserialize;
use serde_json::json;
use utoipa::{IntoParams, ToSchema};

use self::evidence::EvidenceWriter;

/// Target size of a response chunk, so that the client sees progress while approvals are being proven.
const CHUNK_BYTES: usize = 256 << 10;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct AuditQuery {
    /// `signed` or `witnessed`: add a checkpoint that includes the file's commitments.
    #[param(value_type = Option<String>, pattern = "^(signed|witnessed)$")]
    checkpoint: Option<CheckpointKind>,
}

/// The period of an audit.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AuditRequest {
    /// The start of the period, inclusive. Defaults to the start of the journal.
    #[schema(value_type = Option<String>, format = "date-time")]
    from: Option<Timestamp>,
    /// The end of the period, exclusive. By default the period has no end.
    #[schema(value_type = Option<String>, format = "date-time")]
    until: Option<Timestamp>,
}

struct AuditBody {
    export: StreamExport,
    evidence: EvidenceWriter,
    /// Output that has not been sent yet.
    bytes: Vec<u8>,
    /// Export lines that have been read but not yet written to the output.
    lines: VecDeque<Vec<u8>>,
}

/// Create an audit file, which proves every call of a period offline. With write permission, uncommitted events are committed first.
#[utoipa::path(post, path = "/api/v1/audits", operation_id = "create_audit_file", tag = "stories",
    params(("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants"), AuditQuery),
    request_body = AuditRequest, responses(
    (status = 200, description = "The audit file, one JSON object per line", content_type = "application/x-ndjson", body = String),
    (status = 404, description = "`EVENT_NOT_FOUND`: the journal is empty; or `NOT_COMMITTED` for a read-only credential"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: the node has no checkpoint log, or no witnesses"),
    (status = 503, description = "The checkpoint is not ready, or the database or the archive is unavailable; retry")))]
pub(crate) async fn create(
    State(automation): State<AutomationRegistry>,
    reader: StreamingClient,
    QueryStringParams(AuditQuery { checkpoint }): QueryStringParams<AuditQuery>,
    JsonBody(AuditRequest { from, until }): JsonBody<AuditRequest>,
) -> Result<Response, ApiError> {
    let member = OrganizationPrincipal::from_streaming_client(&reader)?;
    let tenant_id = member.require_single_organization(Permission::Read)?;
    if from.zip(until).is_some_and(|(from, until)| from >= until) {
        return Err(ApiError::field("until", "must be later than `from`"));
    }
    let line = automation.journal().line();
    let may_commit = member.require_organization_or_all(Permission::Write).is_ok();
    let range = Box::pin(range::commit(line, tenant_id, from, may_commit)).await?;
    let export_checkpoint = match checkpoint {
        Some(kind) => Some(Box::pin(range::checkpoint(line, tenant_id, kind)).await?),
        None => None,
    };
    let stream = CausationJournal::stream(tenant_id);
    let export = StreamExport::begin_with_checkpoint(
        line.clone(),
        stream,
        range.start..=range.end,
        range.end,
        export_checkpoint,
    );
    let body = AuditBody {
        export: Box::pin(export).await?,
        evidence: EvidenceWriter::new(automation.journal().clone(), tenant_id, range, may_commit, checkpoint),
        bytes: format!("{}\n", json!(Header::new(Period::new(from, until)))).into_bytes(),
        lines: VecDeque::new(),
    };
    let body = Box::pin(reader.into_streaming_body(Box::new(body))).await?;
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}

impl ResponseChunkSource for Box<AuditBody> {
    /// Building one chunk may require an approval's bundle, which can be as large as a story.
    const CHUNK_MEMORY_BYTES: u64 = crate::story::PAYLOAD_BYTES_MAX as u64;

    async fn next(&mut self) -> Result<ResponseChunk, ApiError> {
        while self.bytes.len() < CHUNK_BYTES {
            if let Some(line) = self.lines.pop_front() {
                let evidence = Box::pin(self.evidence.lines_before(&line)).await?;
                self.bytes.extend(evidence);
                self.bytes.extend(line);
            } else if let Some(piece) = self.export.next_chunk().await? {
                self.lines.extend(piece.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::to_vec));
            } else {
                break;
            }
        }
        let is_last = self.lines.is_empty() && self.export.is_finished();
        Ok(ResponseChunk { bytes: std::mem::take(&mut self.bytes), is_last })
    }
}

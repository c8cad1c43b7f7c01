//! `GET /api/v1/ves/export`: a range of a stream as one self-contained file that anyone can verify offline.
//!
//! A page is read when the client has taken the one before it, so an export of any size costs one page of memory. If the
//! store fails on the way the connection is cut, and a file without its last line does not verify.

use std::collections::HashSet;
use std::io::{self, Write};
use std::sync::{Arc, Mutex, PoisonError};

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bowline_http::{AnswerSource, ApiError, PIECE_BYTES, PIECE_ITEMS, Params, Piece, Reader};
use bowline_line::Handle;
use bowline_store::{
    AgentKeyName, Permission, ReadQuery, StoreError, StoredEvent, key_bundles, key_successions,
};
use bowline_types::{AgentId, Code, StoreId, StreamId, TenantId};
use bowline_ves::{
    AgentPublicKey, ExportHeader, ExportWriter, ExportedKey, KeyError, SequencerKeyRecord, SequencerSigner,
};
use serde::Deserialize;
use utoipa::IntoParams;

use super::export_chain::ChainReader;
use crate::state::Api;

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
    (status = 400, description = "The range is incomplete")))]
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
    let signer = api.line.current_signer();
    let keys = api.line.store.sequencer_keys().await?;
    let sequencer_keys = keys
        .into_iter()
        .map(|key| {
            let public_key = AgentPublicKey::from_bytes(&key.public_key)?;
            Ok(SequencerKeyRecord {
                key_version: key.key_version,
                sequencer_id: key.sequencer_id,
                public_key,
            })
        })
        .collect::<Result<_, KeyError>>()
        .map_err(|error| ApiError::new(Code::InternalError, format!("a stored sequencer key: {error}")))?;
    let exported_at = api.line.clock.now();
    let header =
        ExportHeader { stream, sequence_start: start, sequence_end: end, exported_at, sequencer_keys };
    let name = format!("attachment; filename=\"{}-{start}-{end}.bowline.ndjson\"", stream.store_id);
    let headers =
        [(header::CONTENT_TYPE, "application/x-ndjson".to_owned()), (header::CONTENT_DISPOSITION, name)];
    let export = Export::begin(api, header, head, signer).await?;
    Ok((headers, reader.answer(export).await?).into_response())
}

/// Why an export broke off.
#[derive(Debug, thiserror::Error)]
enum Broken {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Write(#[from] io::Error),
    #[error("the receipt of event {0} was not signed")]
    Unsigned(u64),
    #[error("the stored key {1} of agent {0} is missing or invalid")]
    Key(AgentId, u32),
    #[error("event {0} is missing")]
    Missing(u64),
}

impl From<Broken> for ApiError {
    fn from(broken: Broken) -> Self {
        match broken {
            Broken::Store(error) => error.into(),
            defect => Self::new(Code::InternalError, defect.to_string()),
        }
    }
}

/// An export under way.
struct Export {
    api: Api,
    /// Fixed for the whole file, because the header cannot list a later key.
    signer: Arc<SequencerSigner>,
    stream: StreamId,
    /// The first event of the next piece.
    next: u64,
    end: u64,
    head: u64,
    sink: Sink,
    /// None behind the last line.
    writer: Option<ExportWriter<Sink>>,
    chain: ChainReader,
    known_keys: HashSet<(AgentId, u32)>,
}

impl AnswerSource for Export {
    async fn next(&mut self) -> Result<Piece, ApiError> {
        let Some(mut writer) = self.writer.take() else {
            return Ok(Piece { bytes: Vec::new(), is_last: true });
        };
        if self.next <= self.end {
            self.write_events(&mut writer).await?;
        }
        let is_last = self.next > self.end;
        if is_last {
            writer.finish(self.head).map_err(Broken::from)?;
        } else {
            self.writer = Some(writer);
        }
        Ok(Piece { bytes: self.sink.take(), is_last })
    }
}

impl Export {
    async fn begin(
        api: Api,
        header: ExportHeader,
        head: u64,
        signer: Arc<SequencerSigner>,
    ) -> Result<Self, Broken> {
        let sink = Sink::default();
        let engine = api.line.store.engine();
        let successions = key_successions::list(&engine).await?;
        let writer = match key_bundles::has_signatures(&engine, header.stream).await? {
            _ if !successions.is_empty() => ExportWriter::new_v3(sink.clone(), &header, &successions)?,
            true => ExportWriter::new_hybrid(sink.clone(), &header)?,
            false => ExportWriter::new(sink.clone(), &header)?,
        };
        let ExportHeader { stream, sequence_start: next, sequence_end: end, .. } = header;
        let chain = ChainReader::open(Arc::clone(&api.line.store), stream, next..=end).await?;
        let known_keys = HashSet::new();
        Ok(Self { api, signer, stream, next, end, head, sink, writer: Some(writer), chain, known_keys })
    }

    /// Writes some events, with the keys and commitments that stand beside them.
    async fn write_events(&mut self, writer: &mut ExportWriter<Sink>) -> Result<(), Broken> {
        let mut query = ReadQuery::from(self.stream, self.next, PIECE_ITEMS);
        query.to = Some(self.end);
        query.bytes_max = PIECE_BYTES;
        let events = self.api.line.reader.read(query).await?.events;
        let events = Handle::with_receipts_by(Arc::clone(&self.signer), events).await?;
        let last = events.last().ok_or(Broken::Missing(self.next))?;
        self.next = last.receipt.sequence_number + 1;
        let signatures = key_bundles::signatures(&self.api.line.store.engine(), &events).await?;
        for event in &events {
            self.write_key(writer, event).await?;
            let number = event.receipt.sequence_number;
            let receipt = event.receipt.signed().ok_or(Broken::Unsigned(number))?;
            writer.event_with(&event.envelope, &receipt, signatures.get(&event.signing_hash))?;
            while let Some(commitment) = self.chain.next_at(number).await? {
                writer.commitment(&commitment)?;
            }
        }
        Ok(())
    }

    async fn write_key(
        &mut self,
        writer: &mut ExportWriter<Sink>,
        event: &StoredEvent,
    ) -> Result<(), Broken> {
        let (agent_id, agent_key_id) = (event.envelope.source_agent_id, event.envelope.agent_key_id);
        if !self.known_keys.insert((agent_id, agent_key_id)) {
            return Ok(());
        }
        let record = self.api.line.store.agent_key(self.stream.tenant_id, agent_id, agent_key_id).await?;
        let public_key = record.and_then(|record| AgentPublicKey::from_bytes(&record.public_key).ok());
        let public_key = public_key.ok_or(Broken::Key(agent_id, agent_key_id))?;
        let name = AgentKeyName { tenant_id: self.stream.tenant_id, agent_id, key_id: agent_key_id };
        let ml_dsa_65_public_key = match event.envelope.is_hybrid() {
            true => key_bundles::ml_dsa_key(&self.api.line.store.engine(), name).await?,
            false => None,
        };
        writer.exported_key(&ExportedKey { agent_id, agent_key_id, public_key, ml_dsa_65_public_key })?;
        Ok(())
    }
}

/// Buffers the writer's lines until the page is sent.
#[derive(Debug, Clone, Default)]
struct Sink(Arc<Mutex<Vec<u8>>>);

impl Sink {
    fn take(&self) -> Vec<u8> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

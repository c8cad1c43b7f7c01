//! Streamed responses for event pages and stream listings. Data that the client has not yet read is not held
//! in memory.
//!
//! A page ends exactly where a single read would have ended it. Payloads are passed through as their stored
//! text.

use bowline_event_log::ErasureRecords;
use bowline_http::{ApiError, CHUNK_BYTES, CHUNK_ITEMS_MAX, Principal, ResponseChunk, ResponseChunkSource};
use bowline_store::{HeadsQuery, ReadQuery, key_bundles};
use bowline_types::{StreamId, TenantId, public_tenant};

use super::event_shape::EventShape;
use super::events::head_json;
use super::stream_names::StreamNames;
use crate::state::GatewayState;

/// The trailing fields of a page, after its events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EventPageTrailer {
    /// The stream's head and `next_sequence`.
    Head,
    /// Only the head, because StateSet's sync library would add 1 to `next_sequence` and skip an event.
    Sync,
    /// The number of events in the entity's whole history.
    Entity { total: u64 },
}

/// One page of events.
pub(super) struct EventPageBody {
    api: GatewayState,
    /// The query for the rest of the page, with its remaining event and byte limits.
    remaining: ReadQuery,
    shape: EventShape,
    trailer: EventPageTrailer,
    /// The text that precedes the first event. It is empty once it has been sent.
    prefix: String,
    count: usize,
}

impl EventPageBody {
    /// Creates the page for `query`. Its JSON starts with the given text.
    pub(super) fn new(
        api: GatewayState,
        query: ReadQuery,
        prefix: String,
        trailer: EventPageTrailer,
    ) -> Self {
        Self { api, remaining: query, shape: EventShape::Flat, trailer, prefix, count: 0 }
    }

    pub(super) fn with_shape(self, shape: EventShape) -> Self {
        Self { shape, ..self }
    }

    async fn trailing_fields(&self, next: Option<u64>) -> Result<String, ApiError> {
        let head = async {
            self.api
                .line
                .reader
                .head(self.remaining.stream)
                .await
                .map(|head| head.map_or(0, |head| head.head))
        };
        let end = match self.trailer {
            EventPageTrailer::Head => format!(
                r#""head_sequence":{},"next_sequence":{}"#,
                head.await?,
                next.unwrap_or(self.remaining.from).max(1)
            ),
            EventPageTrailer::Sync => format!(r#""head_sequence":{}"#, head.await?),
            EventPageTrailer::Entity { total } => format!(r#""total":{total},"current_version":{total}"#),
        };
        let count = self.count;
        let has_more = next.is_some();
        let next = serde_json::json!(next);
        Ok(format!(r#"],"next":{next},{end},"count":{count},"has_more":{has_more}}}"#))
    }
}

impl ResponseChunkSource for EventPageBody {
    async fn next(&mut self) -> Result<ResponseChunk, ApiError> {
        let mut read = self.remaining.clone();
        read.limit = read.limit.min(CHUNK_ITEMS_MAX);
        read.bytes_max = read.bytes_max.min(CHUNK_BYTES);
        let mut page = self.api.line.reader.read(read).await?;
        let after = page.events.last().map(|event| event.receipt.sequence_number + 1);
        if self.shape == EventShape::SyncWrapped {
            // StateSet's clients stop at a payload that does not match its hash. They get the erasure event instead.
            page.events.retain(|event| !event.envelope.payload.is_removed());
        }
        let signatures = key_bundles::signatures(&self.api.line.store.engine(), &page.events).await?;
        let erasures = ErasureRecords::load(self.api.line.store.as_ref(), &page.events).await?;
        let bytes: usize = page.events.iter().map(|event| event.envelope.payload.text().len()).sum();
        if self.shape == EventShape::WithReceipt {
            page.events = self.api.line.with_receipts(page.events).await?;
        }
        let mut text = std::mem::take(&mut self.prefix);
        for event in &page.events {
            if self.count > 0 {
                text.push(',');
            }
            text.push_str(&self.shape.json(event, &signatures, &erasures));
            self.count += 1;
        }
        self.remaining.from = after.unwrap_or(self.remaining.from);
        self.remaining.limit -= page.events.len();
        let is_full = self.remaining.limit == 0 || bytes > self.remaining.bytes_max;
        self.remaining.bytes_max = self.remaining.bytes_max.saturating_sub(bytes);
        if let (Some(next), false) = (page.next, is_full) {
            self.remaining.from = next;
            return Ok(ResponseChunk { bytes: text.into(), is_last: false });
        }
        text.push_str(&self.trailing_fields(page.next).await?);
        Ok(ResponseChunk { bytes: text.into(), is_last: true })
    }
}

/// All streams that a request selects.
pub(super) struct StreamListBody {
    api: GatewayState,
    principal: Principal,
    /// The tenants whose streams remain to be listed, with the next one last. A `None` entry stands for all
    /// tenants.
    tenants: Vec<Option<TenantId>>,
    after: Option<StreamId>,
    count: usize,
    has_begun: bool,
}

impl StreamListBody {
    pub(super) fn new(api: GatewayState, principal: Principal) -> Self {
        let tenants = Self::tenants_of(&principal);
        Self { api, principal, tenants, after: None, count: 0, has_begun: false }
    }

    fn tenants_of(principal: &Principal) -> Vec<Option<TenantId>> {
        let mut tenants = match (principal.scope.tenant_id, principal.tenant_id) {
            (Some(selected), _) => vec![Some(selected)],
            (None, TenantId::NIL) => vec![None],
            (None, own) => vec![Some(own), Some(public_tenant())],
        };
        tenants.sort_unstable();
        tenants.dedup();
        tenants.reverse();
        tenants
    }

    /// The next items of the list, which is complete once `tenants` is empty.
    async fn items(&mut self) -> Result<String, ApiError> {
        let mut text = String::new();
        // Keep going after a small tenant, so that several share one chunk.
        while let Some(tenant_id) = self.tenants.last().copied() {
            let query = HeadsQuery { tenant_id, after: self.after, limit: CHUNK_ITEMS_MAX };
            let heads = self.api.line.reader.heads(query).await?;
            let names = StreamNames::load(&self.api, &heads).await?;
            for head in heads.iter().filter(|head| self.principal.is_readable_in_scope(head.stream)) {
                if self.count > 0 {
                    text.push(',');
                }
                text.push_str(&head_json(head, &names).to_string());
                self.count += 1;
            }
            if heads.len() == CHUNK_ITEMS_MAX {
                self.after = heads.last().map(|head| head.stream);
                break;
            }
            self.tenants.pop();
            self.after = None;
        }
        Ok(text)
    }
}

impl ResponseChunkSource for StreamListBody {
    async fn next(&mut self) -> Result<ResponseChunk, ApiError> {
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        let begin = if is_first { "{\"data\":[" } else { "" };
        let items = self.items().await?;
        let is_last = self.tenants.is_empty();
        let end = if is_last { format!("],\"count\":{}}}", self.count) } else { String::new() };
        Ok(ResponseChunk { bytes: format!("{begin}{items}{end}").into(), is_last })
    }
}

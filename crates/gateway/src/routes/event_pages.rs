//! The answers of reading events and streams, made piece by piece: what a client does not read is not in memory.
//!
//! A page ends where one single read would have ended it. Payloads are passed on as their stored text.

use bowline_http::{AnswerSource, ApiError, PIECE_BYTES, PIECE_ITEMS, Piece, Principal};
use bowline_line::event_json;
use bowline_store::{HeadsQuery, ReadQuery};
use bowline_types::{StreamId, TenantId, public_tenant};

use super::events::head_json;
use super::stream_names::StreamNames;
use crate::state::Api;

/// The end of a page, behind its events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PageEnd {
    /// `next` and the stream's head.
    Head,
    /// `count` and `next`.
    Count,
}

/// One page of events.
pub(super) struct EventPage {
    api: Api,
    /// The rest to read, with the page's remaining events and bytes.
    left: ReadQuery,
    receipts: bool,
    end: PageEnd,
    /// The text before the first event; empty behind it.
    begin: String,
    count: usize,
    /// The refusal of a page without an event, if it is one.
    if_empty: Option<ApiError>,
}

impl EventPage {
    /// The page that `query` bounds, from `begin` on.
    pub(super) fn new(api: Api, query: ReadQuery, begin: String, end: PageEnd) -> Self {
        Self { api, left: query, receipts: false, end, begin, count: 0, if_empty: None }
    }

    /// With a receipt beside each event.
    pub(super) fn with_receipts(self, receipts: bool) -> Self {
        Self { receipts, ..self }
    }

    /// Refuses a page without an event.
    pub(super) fn or_refuse(self, if_empty: Option<ApiError>) -> Self {
        Self { if_empty, ..self }
    }
}

impl AnswerSource for EventPage {
    async fn next(&mut self) -> Result<Piece, ApiError> {
        let mut read = self.left.clone();
        read.limit = read.limit.min(PIECE_ITEMS);
        read.bytes_max = read.bytes_max.min(PIECE_BYTES);
        let mut page = self.api.line.reader.read(read).await?;
        if let Some(refusal) = self.if_empty.take().filter(|_| page.events.is_empty()) {
            return Err(refusal);
        }
        let bytes: usize = page.events.iter().map(|event| event.envelope.payload.text().len()).sum();
        if self.receipts {
            page.events = self.api.line.with_receipts(page.events).await?;
        }
        let mut text = std::mem::take(&mut self.begin);
        for event in &page.events {
            if self.count > 0 {
                text.push(',');
            }
            text.push_str(&event_json(event, self.receipts));
            self.count += 1;
        }
        self.left.limit -= page.events.len();
        let is_full = self.left.limit == 0 || bytes > self.left.bytes_max;
        self.left.bytes_max = self.left.bytes_max.saturating_sub(bytes);
        if let (Some(next), false) = (page.next, is_full) {
            self.left.from = next;
            return Ok(Piece { bytes: text.into(), is_last: false });
        }
        let next = page.next.map_or_else(|| "null".to_owned(), |next| next.to_string());
        text.push_str(&match self.end {
            PageEnd::Head => {
                let head = self.api.line.reader.head(self.left.stream).await?.map_or(0, |head| head.head);
                format!("],\"next\":{next},\"head_sequence\":{head}}}")
            }
            PageEnd::Count => format!("],\"count\":{},\"next\":{next}}}", self.count),
        });
        Ok(Piece { bytes: text.into(), is_last: true })
    }
}

/// All streams that a request selects, as `data` and again as the deprecated `streams`.
///
/// A list that is longer than one piece is read twice instead of being kept in memory, so its second copy may be newer.
pub(super) struct StreamList {
    api: Api,
    principal: Principal,
    /// The tenants whose streams are still to come, the next one last; none for those of every tenant.
    tenants: Vec<Option<TenantId>>,
    after: Option<StreamId>,
    count: usize,
    has_begun: bool,
    is_second_copy: bool,
}

impl StreamList {
    pub(super) fn new(api: Api, principal: Principal) -> Self {
        let tenants = Self::tenants_of(&principal);
        Self { api, principal, tenants, after: None, count: 0, has_begun: false, is_second_copy: false }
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

    /// The next items of the current copy, which is complete once `tenants` is empty.
    async fn items(&mut self) -> Result<String, ApiError> {
        let mut text = String::new();
        // Small tenants come with the ones behind them.
        while let Some(tenant_id) = self.tenants.last().copied() {
            let query = HeadsQuery { tenant_id, after: self.after, limit: PIECE_ITEMS };
            let heads = self.api.line.reader.heads(query).await?;
            let names = StreamNames::load(&self.api, &heads).await?;
            for head in heads.iter().filter(|head| self.principal.selects(head.stream)) {
                if self.count > 0 {
                    text.push(',');
                }
                text.push_str(&head_json(head, &names).to_string());
                self.count += 1;
            }
            if heads.len() == PIECE_ITEMS {
                self.after = heads.last().map(|head| head.stream);
                break;
            }
            self.tenants.pop();
            self.after = None;
        }
        Ok(text)
    }
}

impl AnswerSource for StreamList {
    async fn next(&mut self) -> Result<Piece, ApiError> {
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        let begin = if is_first { "{\"data\":[" } else { "" };
        let items = self.items().await?;
        let count = self.count;
        let (text, is_last) = if !self.tenants.is_empty() {
            (format!("{begin}{items}"), false)
        } else if self.is_second_copy {
            (format!("{items}]}}"), true)
        } else if is_first {
            (format!("{begin}{items}],\"count\":{count},\"streams\":[{items}]}}"), true)
        } else {
            (self.tenants, self.count, self.is_second_copy) = (Self::tenants_of(&self.principal), 0, true);
            (format!("{items}],\"count\":{count},\"streams\":["), false)
        };
        Ok(Piece { bytes: text.into(), is_last })
    }
}

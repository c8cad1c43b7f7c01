//! Routes that list chain events, newest first, and report the indexer's status.
//!
//! Chain streams are public, so any principal with read permission may read them. A request scans a limited
//! number of events and reports whether the scan was complete. A client that needs every event should follow
//! the streams instead.

use axum::Json;
use axum::extract::State;
use bowline_http::{
    AccessControl, ApiError, ItemResponse, LongWorkKind, Principal, QueryStringParams, ResponseBudget, data,
    limit, schemas,
};
use bowline_store::{EntityFilter, Permission, ReadQuery, StoredEvent};
use bowline_types::{
    EventId, EvmHash, FieldFilter, FieldPath, StreamId, Timestamp, block_seconds, chain_stream,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use utoipa::{IntoParams, ToSchema};
use uuid::Uuid;

use super::IndexerRoutes;
use crate::ChainIndexingStatus;
use crate::checkpoint::{self, ChainCheckpoint};
use crate::event::{payload_fields, retraction_id};

/// Maximum number of events scanned per stream in one request.
const LOOK_BACK_MAX: u64 = 10_000;

/// Maximum number of events per read.
const READ_EVENTS: u64 = 1_000;

/// Maximum payload bytes per read, unless a single event is larger.
const READ_BYTES: usize = 2 << 20;

/// Maximum payload bytes of matching events across all streams. The scan stops at this limit.
const FOUND_BYTES_MAX: usize = 4 << 20;

/// Approximate memory used by the matching events once parsed, in bytes.
const VALUES_BYTES: usize = 2 * FOUND_BYTES_MAX;

/// Maximum pagination depth, in events. Each page costs as much as all the pages before it.
const DEPTH_EVENTS_MAX: usize = 1_000;

/// A cursor is its page's number times this constant, plus the result of [`cursor_id_bits`] for the event before
/// the page. New events therefore do not shift the page. A cursor below this constant is a plain page number.
const CURSOR_PAGE_FACTOR: u64 = 1 << 42;

/// Event filters.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "camelCase")]
pub(super) struct ChainEventsQuery {
    /// The `next` value from the previous page, or a page number starting at 1; pages are limited to the first 1,000 events. Alias:
    /// `page`.
    #[serde(alias = "page")]
    cursor: Option<u64>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
    /// Filter by chain.
    chain_id: Option<u64>,
    /// Filter by registry.
    registry: Option<String>,
    /// Filter by event type, such as `NewFeedback`; use `Retracted` for reorged events.
    event_type: Option<String>,
    /// Filter by agent.
    agent_id: Option<String>,
    /// Filter by text in the payload, case-insensitively.
    search: Option<String>,
    /// Filter by conditions on payload fields, such as `value<50,tag1=quality`. The operators are `=`, `!=`, `<`, `<=`, `>`, `>=`,
    /// and `~` for a substring match.
    #[serde(rename = "where")]
    filter: Option<String>,
}

impl ChainEventsQuery {
    /// Whether the query can exclude some of a chain's events.
    fn has_filter(&self) -> bool {
        self.registry.is_some()
            || self.event_type.is_some()
            || self.agent_id.is_some()
            || self.search.is_some()
            || self.filter.is_some()
    }
}

/// A chain event: its ID, position and payload fields, such as `chain_id`, `block_number`, `registry`, `event_type`, `agent_id` and
/// `timestamp`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ChainEvent {
    /// Its id.
    pub id: Uuid,
    /// Its sequence number in the chain's stream.
    pub sequence_number: u64,
    /// Whether the event was retracted by a reorg, or is itself the retraction of the event in `retracts`.
    pub retracted: bool,
    /// The members of its payload.
    #[serde(flatten)]
    pub payload: Map<String, Value>,
}

/// A page of chain events, newest first.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct ChainEventPage {
    /// The events.
    #[schema(value_type = Vec<ChainEvent>)]
    data: Vec<Value>,
    /// Pagination details.
    pagination: ChainPagination,
    /// The `cursor` for the next page; null on the last page.
    next: Option<u64>,
}

/// Pagination details for events.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct ChainPagination {
    /// The page number, starting at 1.
    page: usize,
    /// Page size.
    limit: usize,
    /// Whether another page follows.
    has_more: bool,
    /// The number of events scanned.
    looked_at: u64,
    /// `false` if there may be older events than the pages show.
    is_complete: bool,
}

/// List chain events, newest first.
///
/// A request with the parameter `from` is served by `GET /api/v1/sync/events` instead.
#[utoipa::path(get, path = "/api/v1/events", operation_id = "chain_events", tag = "chains", params(ChainEventsQuery), responses(
    (status = 200, description = "The page", body = ChainEventPage),
    (status = 400, description = "`INVALID_FIELD_VALUE`: the page is beyond the first 1,000 events")))]
pub(super) async fn events(
    State(state): State<IndexerRoutes>,
    access: AccessControl,
    response_budget: ResponseBudget,
    principal: Principal,
    QueryStringParams(query): QueryStringParams<ChainEventsQuery>,
) -> Result<Json<ChainEventPage>, ApiError> {
    principal.require(Permission::Read)?;
    let limit = limit(query.limit)?;
    let (page, anchor) = match query.cursor.unwrap_or(1) {
        page @ ..CURSOR_PAGE_FACTOR => (page as usize, None),
        cursor => ((cursor / CURSOR_PAGE_FACTOR) as usize, Some(cursor % CURSOR_PAGE_FACTOR)),
    };
    let page_max = DEPTH_EVENTS_MAX / limit;
    if !(1..=page_max).contains(&page) {
        return Err(ApiError::field(
            "page",
            format!(
                "is {page}; must be 1 to {page_max} with a limit of {limit}; for older events, filter by chain, \
                 registry, event type or agent, or read the chain's stream (GET /api/v1/ves/events)"
            ),
        ));
    }
    let filter = query.filter.as_deref().map(str::parse::<FieldFilter>).transpose();
    let filter = filter.map_err(|error| ApiError::field("where", error.to_string()))?;
    let mut wanted = page * limit + 1;
    let streams: Vec<StreamId> = match query.chain_id {
        Some(chain_id) => vec![chain_stream(chain_id)],
        None => {
            let chains = checkpoint::checkpoints(state.line.store.as_ref()).await?;
            chains.iter().map(|chain| chain.stream).collect()
        }
    };
    let bytes_max = FOUND_BYTES_MAX / streams.len().max(1);
    // Pages are built in memory, so concurrent requests from one tenant are queued.
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, principal.tenant_id).await?;
    response_budget.reserve(VALUES_BYTES).await?;
    let (found, start) = loop {
        let mut found = ChainEventMatches::default();
        for &stream in &streams {
            let stream_search =
                ChainEventSearch { stream, query: &query, filter: filter.as_ref(), wanted, bytes_max };
            found.scan_stream(&state, &stream_search).await?;
        }
        // Merge the chains by block time, then by sequence number.
        found.events.sort_by_key(|(time, number, _)| std::cmp::Reverse((*time, *number)));
        let Some(anchor) = anchor else { break (found, (page - 1) * limit) };
        let is_exhausted = found.events.len() < wanted;
        match found.events.iter().position(|(_, _, event)| cursor_id_bits(event) == anchor) {
            Some(last) if is_exhausted || last + 1 + limit < wanted => break (found, last + 1),
            _ if is_exhausted || wanted > 2 * DEPTH_EVENTS_MAX => {
                return Err(ApiError::field(
                    "cursor",
                    "is too far behind the newest event; start from the first page",
                ));
            }
            _ => wanted *= 2,
        }
    };
    let continues = found.events.len() > start + limit;
    let is_cut = continues && page == page_max;
    let has_more = continues && !is_cut;
    let page_events = found.events.into_iter().skip(start).take(limit).map(|(_, _, event)| event);
    let mut data: Vec<Value> = page_events.collect();
    mark_retracted(&state, &mut data).await?;
    let scanned = found.scanned;
    let is_complete = found.is_complete && !is_cut;
    let pagination = ChainPagination { page, limit, has_more, looked_at: scanned, is_complete };
    let next = if has_more {
        data.last().map(|last| (page as u64 + 1) * CURSOR_PAGE_FACTOR + cursor_id_bits(last))
    } else {
        None
    };
    Ok(Json(ChainEventPage { data, pagination, next }))
}

/// Returns the low bits of an event's ID, which a cursor uses to identify the event before its page.
fn cursor_id_bits(event: &Value) -> u64 {
    Uuid::deserialize(&event["id"]).unwrap_or_default().as_u64_pair().1 % CURSOR_PAGE_FACTOR
}

/// The indexing status of all chains.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = IndexerState)]
pub struct IndexerStatusResponse {
    /// Whether this process indexes.
    pub runs_here: bool,
    /// The chains.
    pub chains: Vec<IndexedChain>,
}

/// A chain's status, as known to this process.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum IndexedChain {
    /// This process indexes it.
    Here(Box<ChainIndexingStatus>),
    /// Indexed by another process, or not being indexed.
    Elsewhere(ChainElsewhere),
}

/// The stored state of a chain.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
// This attribute is only for the schema, whose variants must exclude each other; clients accept new
// members.
#[cfg_attr(test, serde(deny_unknown_fields))]
pub struct ChainElsewhere {
    /// Its id.
    pub chain_id: u64,
    /// The stream that contains its logs.
    #[schema(value_type = schemas::StreamIdSchema)]
    pub stream: StreamId,
    /// `elsewhere`, or `retired` for a chain in `indexer.retired_chains`.
    pub state: String,
    /// The last indexed block.
    pub block: Option<u64>,
    /// That block's hash.
    #[schema(value_type = Option<String>)]
    pub block_hash: Option<EvmHash>,
    /// The number of recorded reorgs.
    pub generation: u64,
    /// When the checkpoint last moved.
    #[schema(value_type = String, format = "date-time")]
    pub updated_at: Timestamp,
}

/// Retrieve the indexing progress of every chain.
#[utoipa::path(get, path = "/api/v1/indexer/status", operation_id = "indexer_status", tag = "chains", responses(
    (status = 200, description = "The status; only stored state is returned for chains that another process indexes", body = ItemResponse<IndexerStatusResponse>)))]
pub(super) async fn status(
    State(state): State<IndexerRoutes>,
    principal: Principal,
) -> Result<Json<ItemResponse<IndexerStatusResponse>>, ApiError> {
    principal.require(Permission::Read)?;
    let kept = checkpoint::checkpoints(state.line.store.as_ref()).await?;
    let runs_here = state.runs_here;
    let own = if runs_here { state.indexer.status() } else { Vec::new() };
    Ok(data(IndexerStatusResponse { runs_here, chains: chains(own, &kept, &state.retired_chains) }))
}

/// The status of this process's chains, and the stored state of the others.
fn chains(own: Vec<ChainIndexingStatus>, kept: &[ChainCheckpoint], retired: &[u64]) -> Vec<IndexedChain> {
    let others = kept.iter().filter(|kept| own.iter().all(|chain| chain.chain_id != kept.chain_id));
    let others = others.map(|kept| {
        let state = if retired.contains(&kept.chain_id) { "retired" } else { "elsewhere" };
        IndexedChain::Elsewhere(ChainElsewhere {
            chain_id: kept.chain_id,
            stream: kept.stream,
            state: state.to_owned(),
            block: kept.block.map(|block| block.number),
            block_hash: kept.block.map(|block| block.hash),
            generation: kept.generation,
            updated_at: kept.updated_at,
        })
    });
    let others: Vec<IndexedChain> = others.collect();
    own.into_iter().map(|chain| IndexedChain::Here(Box::new(chain))).chain(others).collect()
}

/// A search on one stream.
#[derive(Debug, Clone, Copy)]
struct ChainEventSearch<'a> {
    stream: StreamId,
    query: &'a ChainEventsQuery,
    filter: Option<&'a FieldFilter>,
    /// The number of matches at which the scan stops.
    wanted: usize,
    /// The total payload size of matches at which the scan stops.
    bytes_max: usize,
}

/// The matching events, each with its block time and sequence number.
#[derive(Debug)]
struct ChainEventMatches {
    events: Vec<(u64, u64, Value)>,
    scanned: u64,
    is_complete: bool,
}

impl Default for ChainEventMatches {
    fn default() -> Self {
        Self { events: Vec::new(), scanned: 0, is_complete: true }
    }
}

impl ChainEventMatches {
    /// Scans a stream backwards from its end until there are enough matches or a scan limit is reached.
    async fn scan_stream(
        &mut self,
        state: &IndexerRoutes,
        stream_search: &ChainEventSearch<'_>,
    ) -> Result<(), ApiError> {
        let ChainEventSearch { stream, query, filter, wanted, bytes_max } = *stream_search;
        let Some(head) = state.line.reader.head(stream).await? else { return Ok(()) };
        let search = query.search.as_deref().map(str::to_lowercase);
        let has_text = |payload: &str| {
            search.as_deref().is_none_or(|searched| payload.to_lowercase().contains(searched))
        };
        let mut to = head.head;
        let mut found = 0;
        let mut bytes = 0;
        let mut scanned = 0;
        while to > 0 && found < wanted {
            if scanned >= LOOK_BACK_MAX || bytes >= bytes_max {
                self.is_complete = false;
                break;
            }
            // Without a filter every event matches, so read only as many as are needed.
            let read =
                if query.has_filter() { READ_EVENTS } else { READ_EVENTS.min((wanted - found) as u64) };
            let from = to.saturating_sub(read - 1).max(1);
            let (from, events) = read_newest_matches(state, stream_search, from, to).await?;
            scanned += to - from + 1;
            for event in events.iter().rev().filter(|event| has_text(event.envelope.payload.text())) {
                let rendered = event_json(event);
                if query.registry.as_deref().is_none_or(|registry| rendered["registry"] == registry)
                    && filter.is_none_or(|filter| filter.holds(|field| field_text(&rendered, field)))
                {
                    found += 1;
                    bytes += event.envelope.payload.text().len();
                    let time = block_time(&rendered["timestamp"]);
                    self.events.push((time, event.receipt.sequence_number, rendered));
                }
            }
            to = from - 1;
        }
        self.scanned += scanned;
        Ok(())
    }
}

/// Reads the matching events in the newest part of a range, and returns them with the first sequence number
/// covered. If the events are large, the range is narrowed until it fits one read.
async fn read_newest_matches(
    state: &IndexerRoutes,
    stream_search: &ChainEventSearch<'_>,
    mut from: u64,
    to: u64,
) -> Result<(u64, Vec<StoredEvent>), ApiError> {
    let ChainEventSearch { stream, query, .. } = *stream_search;
    let entity = query
        .agent_id
        .as_ref()
        .map(|agent| EntityFilter { entity_type: "agent".to_owned(), entity_id: Some(agent.clone()) });
    loop {
        let page = state
            .line
            .reader
            .read(ReadQuery {
                to: Some(to),
                entity: entity.clone(),
                event_type: query.event_type.clone(),
                bytes_max: READ_BYTES,
                ..ReadQuery::from(stream, from, READ_EVENTS as usize)
            })
            .await?;
        if page.next.is_none() || from == to {
            return Ok((from, page.events));
        }
        // The page filled up before reaching the newest event, so retry with the newer half.
        from += (to - from).div_ceil(2);
    }
}

/// Returns a field's value as text. `field` may be a dotted path.
fn field_text(event: &Value, field: &str) -> Option<String> {
    // Queries also accept `a/b`.
    let with_slashes = || event.pointer(&format!("/{}", field.replace('.', "/")));
    let found = FieldPath::new(field).find(event).or_else(with_slashes)?;
    Some(found.as_str().map_or_else(|| found.to_string(), str::to_owned))
}

/// Returns a block's Unix time in seconds. A timestamp too large for an exact JSON number is stored as a
/// string.
fn block_time(timestamp: &Value) -> u64 {
    let reported = timestamp.as_u64().or_else(|| timestamp.as_str().and_then(|digits| digits.parse().ok()));
    reported.map_or(0, block_seconds)
}

/// Marks the events that were later retracted. A retraction's ID is derived from the event's ID, so it can be
/// looked up directly.
async fn mark_retracted(state: &IndexerRoutes, rendered: &mut [Value]) -> Result<(), ApiError> {
    for event in rendered {
        let stream = event["chain_id"].as_u64().map(chain_stream);
        let event_id = event["id"].as_str().and_then(|id| id.parse::<EventId>().ok());
        let Some((stream, event_id)) = stream.zip(event_id) else { continue };
        if event["retracted"] == false
            && state.line.store.event(stream, retraction_id(event_id)).await?.is_some()
        {
            event["retracted"] = json!(true);
        }
    }
    Ok(())
}

/// Returns an event's payload with its ID and sequence number added.
fn event_json(event: &StoredEvent) -> Value {
    let mut fields = payload_fields(event.envelope.payload.text()).unwrap_or_default();
    fields.insert("id".to_owned(), json!(event.envelope.event_id));
    fields.insert("sequence_number".to_owned(), json!(event.receipt.sequence_number));
    fields.insert("retracted".to_owned(), json!(event.envelope.event_type == "Retracted"));
    Value::Object(fields)
}

//! `GET /api/v1/ves/events/{event_id}/explain`: the step-by-step history of one event.
//!
//! The event log and each downstream subsystem contribute their own steps. This module finds the event
//! and collects those steps. An ID prefix is enough if it matches only one event.

use axum::Json;
use axum::extract::State;
use bowline_event_log::explain::{ExplainedEvent, LifecycleStep, LifecycleStepStatus};
use bowline_http::{ApiError, PathParams, Principal, QueryStringParams, ResponseBudget};
use bowline_store::{DeadLetterFacts, Permission};
use bowline_types::{Code, EventId, StoreId, StreamId, TenantId, public_tenant};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::{IntoParams, ToSchema};

use crate::response_schemas::EventLifecycleStep;
use crate::state::GatewayState;

/// The stream to search; all streams that the credential may read if absent.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ExplainQuery {
    /// The tenant.
    #[param(value_type = Option<String>, format = "uuid")]
    tenant_id: Option<TenantId>,
    /// The store.
    #[param(value_type = Option<String>, format = "uuid")]
    store_id: Option<StoreId>,
}

impl ExplainQuery {
    fn covers(&self, stream: StreamId) -> bool {
        self.tenant_id.is_none_or(|tenant| tenant == stream.tenant_id)
            && self.store_id.is_none_or(|store| store == stream.store_id)
    }
}

/// The minimum length of an ID prefix. A shorter one would match many events, few of which the caller may
/// read.
const ID_PREFIX_DIGITS_MIN: usize = 8;

/// The maximum number of events that the store returns for an ID prefix. There may be more.
const PREFIX_MATCHES_MAX: usize = 100;

/// A single event ID, or the range of IDs with a given prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct EventIdRange {
    first: EventId,
    last: EventId,
}

impl TryFrom<String> for EventIdRange {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let problem = match text.parse::<EventId>() {
            Ok(id) => return Ok(Self { first: id, last: id }),
            Err(error) => error,
        };
        let digits: String = text.chars().filter(|char| *char != '-').collect();
        let is_prefix = (ID_PREFIX_DIGITS_MIN..32).contains(&digits.len())
            && digits.bytes().all(|b| b.is_ascii_hexdigit());
        let filled = |with: &str| {
            let padding = with.repeat(32_usize.saturating_sub(digits.len()));
            u128::from_str_radix(&format!("{digits}{padding}"), 16)
                .map(|id| EventId::from_bytes(id.to_be_bytes()))
        };
        match (filled("0"), filled("f")) {
            (Ok(first), Ok(last)) if is_prefix => Ok(Self { first, last }),
            _ => Err(format!(
                "{problem}; an ID prefix of at least {ID_PREFIX_DIGITS_MIN} digits is also accepted"
            )),
        }
    }
}

/// An event's history.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Explanation)]
pub struct EventExplanation {
    /// The event.
    #[schema(value_type = String, format = "uuid")]
    pub event_id: EventId,
    /// `sequenced`, or `refused` if it was rejected and kept as a dead letter.
    pub state: String,
    /// The stream's tenant.
    #[schema(value_type = String, format = "uuid")]
    pub tenant_id: TenantId,
    /// The stream's store.
    #[schema(value_type = String, format = "uuid")]
    pub store_id: StoreId,
    /// The event's sequence number; null if it was rejected.
    pub sequence_number: Option<u64>,
    /// The steps, in order.
    pub chapters: Vec<EventLifecycleStep>,
}

/// Retrieve an event's history: created, sequenced, verified, committed, proven, and any later steps.
#[utoipa::path(get, path = "/api/v1/ves/events/{event_id}/explain", operation_id = "explain_event", tag = "operate",
    params(("event_id" = String, Path, description = "The event's id, or at least its first 8 digits"), ExplainQuery), responses(
    (status = 200, description = "The event's history", body = EventExplanation),
    (status = 400, description = "The ID exists in several streams (specify one), or the prefix matches several IDs"),
    (status = 404, description = "`EVENT_NOT_FOUND`: not in the event log or among the dead letters")))]
pub(super) async fn explain(
    State(api): State<GatewayState>,
    principal: Principal,
    budget: ResponseBudget,
    PathParams(ids): PathParams<EventIdRange>,
    QueryStringParams(query): QueryStringParams<ExplainQuery>,
) -> Result<Json<EventExplanation>, ApiError> {
    principal.require(Permission::Read)?;
    if let (Some(tenant), Some(store)) = (query.tenant_id, query.store_id) {
        principal.require_stream(Permission::Read, StreamId::new(tenant, store))?;
    }
    let event_id = if ids.first == ids.last {
        ids.first
    } else {
        resolve_id_prefix(&api, &principal, &query, ids).await?
    };
    let mut streams = api.line.store.streams_of_event(event_id).await?;
    streams.retain(|stream| query.covers(*stream) && principal.may_read(*stream));
    if streams.len() > 1 {
        return Err(ambiguous_event_error(event_id, &streams));
    }
    budget.reserve(api.limits.event_payload_bytes_max).await?;
    if let Some(stream) = streams.first()
        && let Some(event) = api.line.reader.event(*stream, event_id).await?
    {
        let sequence_number = event.receipt.sequence_number;
        // Triggers belong to the whole organization, so a credential for some of its stores sees none of them.
        let tenant = if principal.store_ids.is_empty() { principal.tenant_id } else { public_tenant() };
        let viewer = Some(tenant).filter(|tenant| *tenant != TenantId::NIL);
        let subject = ExplainedEvent { event, viewer };
        let mut steps = Vec::new();
        for source in api.lifecycle_sources.iter() {
            steps.extend(source.lifecycle_steps(&subject).await?.into_iter().map(to_response));
        }
        let StreamId { tenant_id, store_id } = *stream;
        let sequence_number = Some(sequence_number);
        return Ok(Json(EventExplanation {
            event_id,
            state: "sequenced".to_owned(),
            tenant_id,
            store_id,
            sequence_number,
            chapters: steps,
        }));
    }
    let letters = api.line.store.dead_letters_of_event(event_id).await?;
    let kept =
        letters.into_iter().find(|letter| query.covers(letter.stream) && principal.may_read(letter.stream));
    kept.map(|letter| Json(explain_dead_letter(letter))).ok_or_else(|| {
        let message = format!(
            "event {event_id} was not found in the streams that you can read or among the rejected events"
        );
        ApiError::new(Code::EventNotFound, message)
    })
}

/// Resolves an ID prefix to the only matching event that the caller may read.
async fn resolve_id_prefix(
    api: &GatewayState,
    principal: &Principal,
    query: &ExplainQuery,
    ids: EventIdRange,
) -> Result<EventId, ApiError> {
    let found = api.line.store.events_in_id_range(ids.first, ids.last).await?;
    let readable = found.iter().filter(|(_, stream)| query.covers(*stream) && principal.may_read(*stream));
    let mut readable: Vec<EventId> = readable.map(|(id, _)| *id).collect();
    readable.dedup();
    match readable.as_slice() {
        [] | [_] if found.len() >= PREFIX_MATCHES_MAX => Err(ApiError::new(
            Code::InvalidFieldValue,
            "many events match this ID prefix: provide more digits",
        )),
        [] => Err(ApiError::new(Code::EventNotFound, "no event that you can read matches this ID prefix")),
        [id] => Ok(*id),
        _ => {
            let message = format!("{} events match this ID prefix: provide more digits", readable.len());
            Err(ApiError::new(Code::InvalidFieldValue, message)
                .with_details(json!({ "event_ids": readable })))
        }
    }
}

fn to_response(LifecycleStep { name, status, at, told, details }: LifecycleStep) -> EventLifecycleStep {
    let status = match status {
        LifecycleStepStatus::Done => "done",
        LifecycleStepStatus::Pending => "pending",
        LifecycleStepStatus::Wrong => "wrong",
    };
    let at = at.map(|at| at.to_string());
    EventLifecycleStep { name: name.to_owned(), status: status.to_owned(), at, told, details }
}

fn ambiguous_event_error(event_id: EventId, streams: &[StreamId]) -> ApiError {
    let message =
        format!("event {event_id} is in {} streams: select one with tenant_id and store_id", streams.len());
    ApiError::new(Code::InvalidFieldValue, message).with_details(json!({ "streams": streams }))
}

fn explain_dead_letter(letter: DeadLetterFacts) -> EventExplanation {
    let StreamId { tenant_id, store_id } = letter.stream;
    let summary =
        format!("rejected: {}", if letter.message.is_empty() { &letter.reason } else { &letter.message });
    let step = LifecycleStep::failed("refused", letter.created_at, summary)
        .with_detail("reason", &letter.reason)
        .with_detail("kept_as", "dead letter")
        .with_detail("status", &letter.status)
        .with_detail("retries", letter.retries);
    let steps = vec![to_response(step)];
    EventExplanation {
        event_id: letter.event_id,
        state: "refused".to_owned(),
        tenant_id,
        store_id,
        sequence_number: None,
        chapters: steps,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_prefix_expands_to_id_range() {
        let ids = |text: &str| EventIdRange::try_from(text.to_owned());
        let id = "64527dd3-a654-4410-9327-e58a1492ce77";
        let whole = ids(id).unwrap();
        assert_eq!((whole.first, whole.last), (id.parse().unwrap(), id.parse().unwrap()));
        let prefix_range = ids("64527dd3-a65").unwrap();
        assert_eq!(prefix_range.first.to_string(), "64527dd3-a650-0000-0000-000000000000");
        assert_eq!(prefix_range.last.to_string(), "64527dd3-a65f-ffff-ffff-ffffffffffff");
        for wrong in ["64527dd", "", "+4527dd3a", "64527dd3-x", &format!("{id}0")] {
            assert!(ids(wrong).is_err(), "{wrong}");
        }
    }
}

//! The `causedBy` field of an ingest request.
//!
//! A join is a record that links an event to its cause. The joins are durable before the events are appended,
//! so a trigger never sees such an event without its cause.

use bowline_causation::calls::client_caller;
use bowline_causation::{CausedBy, EventRef};
use bowline_http::{ApiError, Principal};
use bowline_store::Permission;
use bowline_types::{Code, EventId, public_tenant};
use bowline_ves::Envelope;
use futures_util::future::try_join_all;

use crate::state::GatewayState;

const FIELD: &str = "causedBy";
/// The maximum length of a causal chain. Every action reads all of its causes, so a client must not be able
/// to extend a chain indefinitely.
const CAUSES_MAX: usize = 1_000;
/// The maximum number of joins that are written concurrently, and can therefore share a commit.
const CONCURRENT_JOINS_MAX: usize = 16;

pub(super) async fn record_joins(
    api: &GatewayState,
    principal: &Principal,
    cause: EventId,
    envelopes: &[Envelope],
) -> Result<(), ApiError> {
    let Some(tenant_id) = envelopes.first().map(|first| first.stream.tenant_id) else { return Ok(()) };
    principal.require_whole_tenant(Permission::Write, tenant_id)?;
    let unknown =
        || ApiError::field(FIELD, "must be the ID of exactly one event or call of this organization");
    let found = api.journal.find_cause(tenant_id, cause).await?;
    if tenant_id == public_tenant() {
        return Err(unknown());
    }
    let (stream, event_id) = found.ok_or_else(unknown)?;
    let cause = api.line.store.event(stream, event_id).await?.ok_or_else(unknown)?;
    let (_, via) = client_caller(principal.agent_id, principal.actor_name());
    let caused_by = CausedBy { event: Some(EventRef::of(&cause)), via: Some(via) };
    if api.journal.path_to(tenant_id, cause).await?.len() > CAUSES_MAX {
        return Err(ApiError::field(
            FIELD,
            format!("ends a chain of more than {CAUSES_MAX} steps; name an earlier step"),
        ));
    }
    for chunk in envelopes.chunks(CONCURRENT_JOINS_MAX) {
        let joins: Vec<_> =
            chunk.iter().map(|envelope| api.journal.record_join(envelope, &caused_by)).collect();
        try_join_all(joins).await.map_err(|error| {
            tracing::warn!(component = "api", %error, "The cause of an event cannot be recorded");
            ApiError::new(
                Code::ServiceUnavailable,
                "no event was appended, because the cause cannot be recorded",
            )
        })?;
    }
    Ok(())
}

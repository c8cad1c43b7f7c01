//! Resolves the short ID of a story's step, which can be an event, a call or a delivery.
//!
//! The server finds events by prefix. Calls and deliveries are looked up in their lists, and only if no event matches.

use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode};
use bowline_terminal::short_id::IdArg;
use bowline_types::TenantId;

use crate::event_log::explain::{EventRef, resolve_full_id_in_any_stream};

/// Returns the full ID of a step, or `None` if `--curl` only printed the lookup.
pub(crate) async fn resolve(
    context: &CommandContext,
    step: EventRef,
    stream: StreamArgs,
) -> Result<Option<String>, CommandError> {
    let prefix = step.short_id();
    // Decimal digits that match no event are tried as a sequence number, which fails if no stream is known.
    let lacks_stream = matches!(step, EventRef::NumberOrPrefix { .. }) && context.stream(stream).is_err();
    let no_event = match Box::pin(resolve_full_id_in_any_stream(context, step, stream)).await {
        Err(failure) if failure.exit == CommandExitCode::No || lacks_stream => failure,
        other => return other,
    };
    let Some(prefix) = prefix else { return Err(no_event) };
    match Box::pin(find_call_or_delivery(context, stream.tenant, prefix.clone())).await {
        Some(id) => Ok(Some(id)),
        None if lacks_stream && no_event.exit == CommandExitCode::Usage => {
            Err(no_step(&prefix).with_hint("check the ID; a sequence number needs --tenant and --store"))
        }
        None => Err(no_event),
    }
}

/// Returns the full ID of an event in any stream that the key may read.
#[cfg(feature = "triggers")]
pub(crate) async fn resolve_event(context: &CommandContext, id: &IdArg) -> Result<String, CommandError> {
    let prefix = match id {
        IdArg::Full(id) => return Ok(id.to_string()),
        IdArg::Short(prefix) => prefix,
    };
    context.reject_curl()?;
    let lookup = resolve_full_id_in_any_stream(context, EventRef::Id(prefix.clone()), StreamArgs::default());
    Box::pin(lookup)
        .await?
        .ok_or_else(|| CommandError::negative_result(format!("no event has an ID that begins with {prefix}")))
}

/// Like [`resolve`], for an argument that is never a sequence number.
pub(crate) async fn resolve_id(
    context: &CommandContext,
    organization: Option<TenantId>,
    id: &IdArg,
) -> Result<String, CommandError> {
    let prefix = match id {
        IdArg::Full(id) => return Ok(id.to_string()),
        IdArg::Short(prefix) => prefix,
    };
    context.reject_curl()?;
    let streams = StreamArgs { tenant: organization, store: None };
    match resolve(context, EventRef::Id(prefix.clone()), streams).await {
        Ok(Some(id)) => Ok(id),
        Err(failure) if failure.exit != CommandExitCode::No => Err(failure),
        Ok(None) | Err(_) => Err(no_step(prefix).with_hint("check the ID and --organization")),
    }
}

fn no_step(prefix: &str) -> CommandError {
    CommandError::negative_result(format!("no event, call or delivery has an ID that begins with {prefix}"))
}

#[cfg(feature = "triggers")]
async fn find_call_or_delivery(
    context: &CommandContext,
    organization: Option<TenantId>,
    prefix: String,
) -> Option<String> {
    let organization = crate::triggers::OrganizationArgs { organization };
    let id = IdArg::Short(prefix);
    for (noun, collection) in [("call", "calls"), ("delivery", "deliveries")] {
        let list = bowline_client::Call::get(&["api", "v1", collection]);
        let send = async |page| crate::triggers::list_with_organization(context, organization, page).await;
        // The node or the key may not offer this list. The caller then reports that no step was found.
        if let Ok(found) = id.resolve(context, noun, list, send).await {
            return Some(found.to_string());
        }
    }
    None
}

#[cfg(not(feature = "triggers"))]
async fn find_call_or_delivery(_: &CommandContext, _: Option<TenantId>, _: String) -> Option<String> {
    None
}

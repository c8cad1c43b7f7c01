//! All routes on the main address: the event log's own routes, with one module per group, and those of the
//! node's subsystems.
//!
//! The same declarations serve the routes and generate their OpenAPI document. A subsystem's routes bring
//! their own state and are simply merged.

mod agent_cursors;
mod agent_keys;
mod agent_policies;
mod agents;
mod api_keys;
pub(crate) mod audit_log;
mod backups;
mod commitments;
pub(crate) mod corrections;
mod counters;
pub(crate) mod dead_letters;
mod detailed;
mod dialect;
mod entity_history;
mod errors;
mod event_pages;
mod event_shape;
mod events;
pub(crate) mod explain;
mod export;
mod follow;
pub(crate) mod health;
mod history;
mod ingest;
mod joins;
mod key_bundle;
mod key_directory;
mod key_registration;
mod keys_in_use;
pub(crate) mod node_keys;
mod possession;
mod proofs;
pub(crate) mod rewinds;
mod schema_pages;
pub(crate) mod schemas;
mod session;
mod settings;
mod sso;
mod stream_names;
mod sync;
pub(crate) mod upgrade;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header;
use axum::response::{Html, IntoResponse};
use axum::routing::get;
use axum::{Extension, Router, middleware};
use bowline_http::openapi::page;
use bowline_http::{ApiError, Routes, SharedResponseBody, routes, with_common_middleware};
use bowline_subsystem::RouteGuard;
use bowline_types::Code;
use bytes::Bytes;

use self::detailed::METRICS;
use crate::state::{ApiSurface, GatewayState};

/// The metrics whose values the gateway's routes read back.
pub const METRICS_READ: &[&str] = &METRICS;

/// The event log's own routes.
fn event_log_routes() -> Routes<GatewayState> {
    Routes::default()
        .with(routes!(ingest::ingest))
        .with(routes!(events::list))
        .with(routes!(events::get))
        .with(routes!(events::receipt))
        .with(routes!(explain::explain))
        .with(routes!(entity_history::history))
        .with(routes!(entity_history::sync_history))
        .with(routes!(sync::pull))
        .with(routes!(sync::head))
        .with(routes!(sync::commitment))
        .with(routes!(agent_cursors::get, agent_cursors::advance))
        .with(routes!(agent_policies::get, agent_policies::put))
        .with(routes!(key_directory::signing_keys))
        .with(routes!(key_directory::encryption_keys))
        .with(routes!(events::head))
        .with(routes!(events::streams))
        .with(routes!(follow::follow))
        .with(routes!(export::export))
        .with(routes!(commitments::create, commitments::list))
        .with(routes!(commitments::get))
        .with(routes!(corrections::check))
        .with(routes!(corrections::correct))
        .with(routes!(dead_letters::list))
        .with(routes!(dead_letters::retry_many))
        .with(routes!(dead_letters::get, dead_letters::delete))
        .with(routes!(dead_letters::retry))
        .with(routes!(proofs::prove))
        .with(routes!(proofs::verify))
        .with(routes!(key_registration::register_key, agent_keys::list_keys))
        .with(routes!(agent_keys::rotate_key))
        .with(routes!(agent_keys::get_key, agent_keys::change_key))
        .with(routes!(agent_keys::revoke_key))
        .with(routes!(agents::create_api_key, api_keys::list_of_agent))
        .with(routes!(api_keys::get_of_agent, api_keys::revoke_of_agent))
        .with(routes!(api_keys::list_all))
        .with(routes!(api_keys::get_any, api_keys::revoke_any))
        .with(routes!(audit_log::list))
        .with(routes!(session::show, session::begin, session::end))
        .with(routes!(sso::show))
        .with(routes!(sso::begin))
        .with(routes!(sso::finish))
        .with(routes!(agents::sequencer_keys))
        .with(routes!(node_keys::rotate_sequencer))
        .with(routes!(node_keys::rotate_secrets))
        .with(routes!(node_keys::states))
        .with(routes!(schemas::register, schemas::list))
        .with(routes!(schemas::get, schemas::delete))
        .with(routes!(schemas::set_status))
        .with(routes!(schemas::validate))
        .with(routes!(schemas::check))
        .with(routes!(schemas::versions))
        .with(routes!(schemas::latest))
        .with(routes!(detailed::detailed))
        .with(routes!(history::findings))
        .with(routes!(history::history))
        .with(routes!(settings::show))
        .with(routes!(backups::list, backups::create))
        .with(routes!(backups::verify))
        .with(routes!(rewinds::status))
        .with(routes!(rewinds::accept))
        .with(routes!(upgrade::status))
}

/// The health and metrics routes, which every process serves regardless of its roles.
fn health_routes() -> Routes<GatewayState> {
    Routes::default()
        .with(routes!(health::health))
        .with(routes!(health::health_v1))
        .with(routes!(health::ready))
        .with(routes!(health::status))
        .with(routes!(health::metrics))
        .with(routes!(counters::process_counters))
}

/// The paths of the health and metrics routes, which are served even at the connection limit.
pub(crate) fn health_paths() -> Vec<String> {
    health_routes().paths()
}

/// Everything that this process serves.
pub(crate) fn router(api: &GatewayState, subsystem_routers: Vec<Router>, serves: ApiSurface) -> Router {
    let vital_signs = Router::from(health_routes()).with_state(api.clone());
    let routes = match serves {
        ApiSurface::Everything => {
            let own =
                Router::from(event_log_routes()).route("/openapi.json", get(openapi)).with_state(api.clone());
            let own = own.merge(vital_signs).merge(crate::console::routes());
            let docs = Bytes::from(page("/openapi.json"));
            let own = own.route("/docs", get(async || (Extension(SharedResponseBody), Html(docs))));
            subsystem_routers.into_iter().fold(own, Router::merge)
        }
        ApiSurface::VitalSigns => vital_signs,
    };
    let routes = routes
        .fallback(async move || ApiError::new(Code::ResourceNotFound, unknown_path_message(serves)))
        .method_not_allowed_fallback(async || {
            ApiError::new(Code::MethodNotAllowed, "this method is not allowed for this path; see `/docs`")
        });
    let routes = match serves {
        ApiSurface::Everything => {
            routes.layer(middleware::from_fn_with_state(api.clone(), sync::divert_pull))
        }
        ApiSurface::VitalSigns => routes,
    };
    let routes = match api.route_guard.clone() {
        Some(guard) => routes.layer(middleware::map_request_with_state(guard, apply_guard)),
        None => routes,
    };
    with_common_middleware(routes, api.access.clone())
}

async fn apply_guard(
    State(guard): State<Arc<dyn RouteGuard>>,
    request: Request,
) -> Result<Request, ApiError> {
    guard.rejection(request.uri().path()).map_or(Ok(request), Err)
}

const fn unknown_path_message(serves: ApiSurface) -> &'static str {
    match serves {
        ApiSurface::Everything => "no such path; see `/docs` for the available endpoints",
        ApiSurface::VitalSigns => {
            "this process does not have the role `gateway`: it serves only /health, /health/counters, /ready, /status and /metrics"
        }
    }
}

async fn openapi(State(api): State<GatewayState>) -> impl IntoResponse {
    match api.openapi.json().await {
        Ok(text) => {
            let headers = [(header::CONTENT_TYPE, "application/json")];
            (Extension(SharedResponseBody), headers, text).into_response()
        }
        Err(error) => ApiError::new(Code::InternalError, error).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use bowline_http::openapi::{OpenApiFragment, merge};
    use serde_json::json;

    #[test]
    fn the_openapi_is_current() {
        let fragments = [("line", super::event_log_routes()), ("vital signs", super::health_routes())]
            .map(|(name, routes)| OpenApiFragment::generated(name, json!(routes.into_openapi())));
        let document = merge(json!({}), fragments.into()).unwrap();
        bowline_conformance::assert_openapi_is_current("openapi.json", &document);
    }
}

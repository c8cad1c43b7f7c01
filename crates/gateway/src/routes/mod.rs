//! All routes on one address: the line's own, each group in a file here, and those of the node's parts.
//!
//! The same declarations serve the routes and describe them. A part's routes come with their state and are only merged.

mod agent_keys;
mod agents;
mod api_keys;
mod audit_log;
mod backups;
mod commitments;
mod corrections;
mod dead_letters;
mod detailed;
mod event_pages;
mod events;
mod explain;
mod export;
mod export_chain;
mod figures;
mod follow;
mod health;
mod history;
mod ingest;
mod possession;
mod proofs;
mod refusal;
mod schema_pages;
mod schemas;
mod session;
mod settings;

use axum::extract::State;
use axum::http::header;
use axum::response::{Html, IntoResponse};
use axum::routing::get;
use axum::{Extension, Router};
use bowline_http::openapi::{Fragment, page};
use bowline_http::{ApiError, KeptAnswer, framed};
use bowline_types::Code;
use bytes::Bytes;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use self::detailed::METRICS;
use crate::state::{Api, Serves};

/// The metrics whose values the gateway's routes read back.
pub const METRICS_READ: &[&str] = &METRICS;

/// The descriptions of the gateway's own routes.
pub(crate) fn fragments() -> Vec<Fragment> {
    vec![Fragment::of("line", line()), Fragment::of("vital signs", vital_signs())]
}

/// The line's own routes.
fn line() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(ingest::ingest))
        .routes(routes!(events::list))
        .routes(routes!(events::get))
        .routes(routes!(events::receipt))
        .routes(routes!(explain::explain))
        .routes(routes!(events::entity))
        .routes(routes!(events::head))
        .routes(routes!(events::streams))
        .routes(routes!(follow::follow))
        .routes(routes!(export::export))
        .routes(routes!(commitments::create, commitments::list))
        .routes(routes!(commitments::get))
        .routes(routes!(corrections::check))
        .routes(routes!(corrections::correct))
        .routes(routes!(dead_letters::list))
        .routes(routes!(dead_letters::retry_many))
        .routes(routes!(dead_letters::get, dead_letters::delete))
        .routes(routes!(dead_letters::retry))
        .routes(routes!(proofs::prove))
        .routes(routes!(proofs::verify))
        .routes(routes!(agents::register_key, agent_keys::list_keys))
        .routes(routes!(agent_keys::rotate_key))
        .routes(routes!(agent_keys::get_key, agent_keys::change_key))
        .routes(routes!(agent_keys::revoke_key))
        .routes(routes!(agents::create_api_key, api_keys::list_of_agent))
        .routes(routes!(api_keys::get_of_agent, api_keys::revoke_of_agent))
        .routes(routes!(api_keys::list_all))
        .routes(routes!(api_keys::get_any, api_keys::revoke_any))
        .routes(routes!(audit_log::list))
        .routes(routes!(session::show, session::begin, session::end))
        .routes(routes!(agents::sequencer_keys))
        .routes(routes!(schemas::register, schemas::list))
        .routes(routes!(schemas::get, schemas::delete))
        .routes(routes!(schemas::set_status))
        .routes(routes!(schemas::validate))
        .routes(routes!(schemas::versions))
        .routes(routes!(schemas::latest))
        .routes(routes!(detailed::detailed))
        .routes(routes!(history::findings))
        .routes(routes!(history::history))
        .routes(routes!(settings::show))
        .routes(routes!(backups::list, backups::create))
        .routes(routes!(backups::verify))
}

/// The routes of every process, whatever its roles.
fn vital_signs() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(health::health))
        .routes(routes!(health::health_v1))
        .routes(routes!(health::ready))
        .routes(routes!(health::status))
        .routes(routes!(health::metrics))
        .routes(routes!(figures::figures))
}

/// The paths of the vital signs, which are answered also while every connection is taken.
pub(crate) fn vital_paths() -> Vec<String> {
    vital_signs().into_openapi().paths.paths.into_keys().collect()
}

/// Everything that this process serves.
pub(crate) fn router(api: &Api, of_parts: Vec<Router>, serves: Serves) -> Router {
    let vital_signs = Router::from(vital_signs()).with_state(api.clone());
    let routes = match serves {
        Serves::Everything => {
            let own = Router::from(line()).route("/openapi.json", get(openapi)).with_state(api.clone());
            let own = own.merge(vital_signs).merge(crate::console::routes());
            let docs = Bytes::from(page("/openapi.json"));
            let own = own.route("/docs", get(async || (Extension(KeptAnswer), Html(docs))));
            of_parts.into_iter().fold(own, Router::merge)
        }
        Serves::VitalSigns => vital_signs,
    };
    let routes = routes
        .fallback(async move || ApiError::new(Code::ResourceNotFound, unknown_path(serves)))
        .method_not_allowed_fallback(async || {
            ApiError::new(Code::MethodNotAllowed, "the path exists and takes another method; see `/docs`")
        });
    framed(routes, api.access.clone())
}

const fn unknown_path(serves: Serves) -> &'static str {
    match serves {
        Serves::Everything => "no such path; `/docs` lists what there is",
        Serves::VitalSigns => {
            "this process has not the role `gateway`: it serves /health, /health/figures, /ready, /status and /metrics alone"
        }
    }
}

async fn openapi(State(api): State<Api>) -> impl IntoResponse {
    match &api.description {
        Ok(text) => {
            let headers = [(header::CONTENT_TYPE, "application/json")];
            (Extension(KeptAnswer), headers, text.clone()).into_response()
        }
        Err(error) => ApiError::new(Code::InternalError, error.clone()).into_response(),
    }
}

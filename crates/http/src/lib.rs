//! Infrastructure shared by all of Bowline's HTTP listeners.
//!
//! [`HttpServer`] binds, serves and drains connections within limits. [`with_common_middleware`] wraps a listener's routes in
//! middleware that handles request IDs, timeouts, panics, error bodies and metrics, and that inserts an
//! [`AccessControl`] into each request's extensions. The extractors get authentication, rate limits and resource
//! limits from there, so a subsystem's routes may use any router state. A route outside the middleware
//! rejects every request with 500.
//!
//! This crate defines no routes and depends on no subsystem above the store.

mod access;
mod address_limit;
mod audit_log;
mod auth;
mod bodiless;
mod bulk;
mod commitment;
mod config;
mod connections;
mod cors;
mod error;
mod event_stream;
mod extract;
mod frame;
mod in_flight;
mod last_event_id;
mod limiter;
mod linger;
mod meter;
mod metrics;
mod names;
pub mod openapi;
mod organization;
mod page;
mod public_middleware;
mod queryless;
mod read_scope;
mod response_budget;
mod routing;
pub mod schemas;
mod server;
mod shares;
mod streamed_response;
mod tls;
mod unread;
mod waiting;
mod work_permits;
mod write_check;

pub use access::{AccessConfig, AccessControl, ClientAddress};
pub use address_limit::AddressLimit;
pub use audit_log::AuditAction;
pub use auth::{
    ApiKeySecret, BrowserSessionCookie, ClusterApiKeyRegistry, ImportedKey, IpNetworkList, NewBrowserSession,
    OpenIdAccount, OpenIdClient, OpenIdError, OpenIdRegistration, Principal, SingleSignOn, SsoConfig,
    SsoGrant, TokenClaims, sign_token, untrusted_proxy,
};
#[doc(hidden)]
pub use bowline_route_macros::endpoint;
pub use bulk::BulkPermit;
pub use commitment::readable_commitment;
pub use config::{AuthConfig, AuthMode, RateLimitConfig};
pub use cors::{CorsAllowedOrigins, with_cors};
pub use error::ApiError;
pub use event_stream::{
    EventSource, EventStreamLimits, EventStreamService, StreamEnd, StreamingClient, event_frame,
};
pub use extract::{
    EmptyJsonBody, JsonBody, PathParams, QueryStringParams, RawBody, StreamQuery, deserialize_with_path,
    json_or_text, parse_json, parse_json_ignoring_fields,
};
pub use frame::with_common_middleware;
pub use in_flight::SharedResponseBody;
pub use last_event_id::LastEventId;
pub use meter::{PerEventRateLimitedPrincipal, SessionOrLinkRequest};
pub use metrics::declare as declare_metrics;
pub use names::snake_case;
pub use organization::OrganizationPrincipal;
pub use page::{ItemResponse, ListResponse, PageQuery, PaginatedResponse, Pagination, data, limit};
pub use public_middleware::{
    MemoryLimitExemption, PublicListenerLimits, UpgradedConnectionGuard, with_public_middleware,
};
pub use queryless::QuerylessOperations;
pub use read_scope::{ReadScope, unexpected_parameter};
pub use response_budget::ResponseBudget;
pub use routing::{AnnotatedHandler, Route, RouteAnnotation, Routes};
pub use server::{Error, HttpServer, ServerLimits};
pub use streamed_response::{CHUNK_BYTES, CHUNK_ITEMS_MAX, ResponseChunk, ResponseChunkSource};
pub use tls::TlsConfig;
#[doc(hidden)]
pub use utoipa::openapi::HttpMethod;
pub use waiting::{LongPollLimit, LongPollPermit};
pub use work_permits::{LongWorkKind, LongWorkPermit};
pub use write_check::{QuotaDemand, WriteCheck};

//! The access control state that a listener's extractors share: credentials, origins, rate limits, and both
//! per-request and listener-wide resource limits.
//!
//! The middleware inserts an [`AccessControl`] into every request's extensions, so extractors work with any router
//! state. A request without one is never treated as anonymous. It indicates a bug in the listener and
//! receives a 500 response.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::extract::{FromRequestParts, MatchedPath, Request};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderMap};
use bowline_runtime::{Clock, FairSemaphore};
use bowline_store::{BudgetStore, ChangeKind, EventLogStore, Permission};
use bowline_types::{Code, Limits};
use tokio::sync::{Semaphore, watch};

use crate::address_limit::{AddressLimit, AddressLimiter};
use crate::auth::{
    Authenticator, ClientAddressPolicy, ClusterApiKeyRegistry, IpNetworkList, NewBrowserSession, Principal,
    SingleSignOn,
};
use crate::bodiless::reject_unexpected_body;
use crate::bulk::BulkScheduler;
use crate::config::{AuthConfig, RateLimitConfig};
use crate::cors::CorsAllowedOrigins;
use crate::error::ApiError;
use crate::limiter::TenantRateLimiter;
use crate::names::unknown_parameter;
use crate::queryless::QuerylessOperations;
use crate::read_scope::unexpected_parameter;
use crate::shares::{FairShareAccount, FairShareLimit};
use crate::work_permits::{LongWorkKind, PERMITS_PER_CORE, fair_work_semaphore};

/// The minimum number of concurrent permits for producing subsequent chunks of streamed responses.
const STREAMING_PERMITS_MIN: usize = 2;

/// Settings of credentials, origins and rate limits.
#[derive(Debug, Clone, Default)]
pub struct AccessConfig {
    /// How requests are authenticated.
    pub auth: AuthConfig,
    /// The rate limits of tenants and API keys.
    pub rate_limits: RateLimitConfig,
    /// The rate limit of client addresses.
    pub address_limit: AddressLimit,
    /// The addresses and networks from which administrator credentials are accepted. An empty list allows any
    /// address.
    pub administrators: IpNetworkList,
    /// The proxies whose `X-Forwarded-For` is trusted.
    pub proxies: IpNetworkList,
    /// The origins that may read responses in a browser (CORS).
    pub cross_origins: CorsAllowedOrigins,
    /// Paths that are served even when the connection limit is reached.
    pub priority_paths: Vec<String>,
    /// Operations that take no query parameters. An authenticated request to one of them is rejected if it
    /// has a query, which would otherwise be silently ignored.
    pub queryless_operations: QuerylessOperations,
    /// Whether to log each completed request.
    pub log_requests: bool,
}

/// The state that a listener's extractors share; cheap to clone.
#[derive(Debug, Clone)]
pub struct AccessControl(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    authenticator: Authenticator,
    origins: ClientAddressPolicy,
    limiter: TenantRateLimiter,
    address_limiter: AddressLimiter,
    limits: Limits,
    cross_origins: CorsAllowedOrigins,
    priority_paths: Vec<String>,
    queryless_operations: QuerylessOperations,
    log_requests: bool,
    in_flight_memory: FairShareLimit,
    streaming_permits: Semaphore,
    bulk: BulkScheduler,
    compute_permits: FairSemaphore<FairShareAccount>,
    send_permits: FairSemaphore<FairShareAccount>,
    store: Arc<dyn EventLogStore>,
}

impl AccessControl {
    /// Reads API keys and budgets from `store`.
    pub fn new(
        config: &AccessConfig,
        limits: Limits,
        store: Arc<dyn EventLogStore>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self::with_registry(config, limits, store, clock, None)
    }

    /// Like [`Self::new`], for a node that may be a cluster member.
    pub fn with_registry(
        config: &AccessConfig,
        limits: Limits,
        store: Arc<dyn EventLogStore>,
        clock: Arc<dyn Clock>,
        registry: Option<Arc<dyn ClusterApiKeyRegistry>>,
    ) -> Self {
        let authenticator =
            Authenticator::new(&config.auth, Arc::clone(&store), Arc::clone(&clock), registry);
        let origins = ClientAddressPolicy::new(config.administrators.clone(), config.proxies.clone());
        let budgets: Arc<dyn BudgetStore> = Arc::clone(&store) as _;
        let limiter = TenantRateLimiter::new(config.rate_limits, budgets, clock);
        let cores = std::thread::available_parallelism().map_or(STREAMING_PERMITS_MIN, usize::from);
        let permit_count = PERMITS_PER_CORE * cores.max(STREAMING_PERMITS_MIN);
        Self(Arc::new(Inner {
            authenticator,
            origins,
            limiter,
            address_limiter: AddressLimiter::new(config.address_limit),
            in_flight_memory: FairShareLimit::new(
                limits.bytes_in_flight_max.max(2 * limits.body_bytes_max) as u64
            ),
            limits,
            cross_origins: config.cross_origins.clone(),
            priority_paths: config.priority_paths.clone(),
            queryless_operations: config.queryless_operations.clone(),
            log_requests: config.log_requests,
            streaming_permits: Semaphore::new(cores.max(STREAMING_PERMITS_MIN)),
            bulk: BulkScheduler::new(cores, store.background().clone()),
            compute_permits: fair_work_semaphore(permit_count),
            send_permits: fair_work_semaphore(permit_count),
            store,
        }))
    }

    /// Returns the value that the middleware inserted into the request.
    ///
    /// # Errors
    /// `INTERNAL_ERROR` if the route is not covered by the middleware.
    pub fn from_extensions(extensions: &Extensions) -> Result<&Self, ApiError> {
        extensions.get().ok_or_else(|| {
            tracing::error!(component = "api", "A request reached a route outside the listener's middleware");
            ApiError::new(
                Code::InternalError,
                "the route is not covered by the listener's middleware; nothing was done",
            )
        })
    }

    /// The principal of a request. Charges no rate limit.
    ///
    /// # Errors
    /// The credential is missing or invalid, it is an administrator's and may not be used from that address, or the store
    /// failed.
    pub async fn principal(
        &self,
        extensions: &Extensions,
        headers: &HeaderMap,
    ) -> Result<Principal, ApiError> {
        let principal = self.0.authenticator.authenticate(headers).await?;
        // The address restriction also covers reads, because a stolen administrator key is just as valuable
        // for reading.
        if principal.permissions.contains(&Permission::Admin)
            && let Some(why) = self.0.origins.admin_denial_reason(extensions, headers)
        {
            return Err(ApiError::auth(Code::InsufficientPermissions, "ADMIN_IP_DENIED", why));
        }
        Ok(principal)
    }

    /// Starts a browser session backed by the credential in the request headers. The caller must already have
    /// authorized the principal. Returns `None` if authentication is disabled.
    ///
    /// # Errors
    /// The headers contain no credential, or the store failed.
    pub async fn begin_session(&self, headers: &HeaderMap) -> Result<Option<NewBrowserSession>, ApiError> {
        self.0.authenticator.begin_session(headers).await
    }

    /// Ends the request's session in every process that shares the store. Does nothing if the request has no
    /// session.
    ///
    /// # Errors
    /// The store failed, so the session may still be valid.
    pub async fn end_session(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        self.0.authenticator.end_session(headers).await
    }

    /// Rejects a body or query parameters if the operation takes none and would ignore them.
    pub(crate) fn reject_unexpected_input(&self, parts: &Parts) -> Result<(), ApiError> {
        reject_unexpected_body(&parts.extensions)?;
        let Some(path) = parts.extensions.get::<MatchedPath>() else { return Ok(()) };
        if parts.uri.query().is_none_or(str::is_empty)
            || !self.0.queryless_operations.contains(parts.method.as_str(), path.as_str())
        {
            return Ok(());
        }
        unexpected_parameter(parts).map_or(Ok(()), |name| Err(unknown_parameter(&name, &[])))
    }

    /// Whether single sign-on is configured.
    pub fn has_single_sign_on(&self) -> bool {
        self.0.authenticator.sso.is_some()
    }

    /// The per-request limits.
    pub fn limits(&self) -> &Limits {
        &self.0.limits
    }

    pub(crate) fn limiter(&self) -> &TenantRateLimiter {
        &self.0.limiter
    }

    /// The memory budget for all in-flight requests and responses.
    pub(crate) fn in_flight_memory(&self) -> &FairShareLimit {
        &self.0.in_flight_memory
    }

    /// The permits for producing chunks of streamed responses.
    pub(crate) fn streaming_permits(&self) -> &Semaphore {
        &self.0.streaming_permits
    }

    /// The permits for bulk work.
    pub(crate) fn bulk(&self) -> &BulkScheduler {
        &self.0.bulk
    }

    /// The permits for the given kind of long-running work.
    pub(crate) fn work_permits(&self, work: LongWorkKind) -> &FairSemaphore<FairShareAccount> {
        match work {
            LongWorkKind::Computes => &self.0.compute_permits,
            LongWorkKind::Sends => &self.0.send_permits,
        }
    }

    /// Whether a request is served even at the connection limit, as health checks and operator requests are.
    /// Does not read the store.
    pub(crate) fn bypasses_connection_limit(&self, path: &str, headers: &HeaderMap) -> bool {
        self.0.priority_paths.iter().any(|vital| vital == path)
            || self.0.authenticator.is_cached_operator(headers)
    }

    /// Charges a request to its client's address, if this listener limits addresses.
    pub(crate) fn admit_address(&self, request: &Request) -> Result<(), ApiError> {
        if !self.0.address_limiter.applies_to(request.uri().path()) {
            return Ok(());
        }
        let client = self.0.origins.client_of(request.extensions(), request.headers());
        self.0.address_limiter.admit(client, std::time::Instant::now())
    }

    /// The origins that may read responses in a browser.
    pub(crate) fn cross_origins(&self) -> &CorsAllowedOrigins {
        &self.0.cross_origins
    }

    /// Rejects a request from a page whose origin is neither this node's nor an allowed one.
    ///
    /// # Errors
    /// Fails with status 403 if the origin is not allowed.
    pub fn require_known_origin(&self, headers: &axum::http::HeaderMap) -> Result<(), ApiError> {
        use axum::http::header::{HOST, ORIGIN};
        let Some(origin) = headers.get(ORIGIN) else { return Ok(()) };
        let site = origin.to_str().ok().and_then(|origin| Some(origin.split_once("://")?.1));
        let is_own = site
            .zip(headers.get(HOST))
            .is_some_and(|(site, host)| host.as_bytes().eq_ignore_ascii_case(site.as_bytes()));
        if is_own || self.cross_origins().allows(origin) {
            return Ok(());
        }
        Err(ApiError::new(
            Code::InsufficientPermissions,
            "requests from this origin are not allowed; add it to api.cors_origins",
        ))
    }

    pub(crate) fn logs_requests(&self) -> bool {
        self.0.log_requests
    }

    /// Returns a receiver that is notified when any process changes an API key.
    pub(crate) fn key_changes(&self) -> watch::Receiver<u64> {
        self.0.store.changes().watch_kind(ChangeKind::API_KEYS)
    }
}

/// The client's IP address, resolved through trusted proxies. It is the unspecified address if the client's
/// is unknown.
#[derive(Debug, Clone, Copy)]
pub struct ClientAddress(pub IpAddr);

impl<S: Send + Sync> FromRequestParts<S> for ClientAddress {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let client = AccessControl::from_extensions(&parts.extensions)?
            .0
            .origins
            .client_of(&parts.extensions, &parts.headers);
        Ok(Self(client.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED))))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for SingleSignOn {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let ClientAddress(address) = ClientAddress::from_request_parts(parts, state).await?;
        let access = AccessControl::from_extensions(&parts.extensions)?;
        access.reject_unexpected_input(parts)?;
        let provider = access.0.authenticator.sso.clone().ok_or_else(|| {
            ApiError::new(Code::ResourceNotFound, "single sign-on is not configured; see `api.auth.sso`")
        })?;
        let admin_denial = access.0.origins.admin_denial_reason(&parts.extensions, &parts.headers);
        Ok(Self { provider, address, admin_denial })
    }
}

impl<S: Send + Sync> FromRequestParts<S> for AccessControl {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Self::from_extensions(&parts.extensions).cloned()
    }
}

//! Authentication: resolves a credential to a principal and its permissions.
//!
//! A credential is an API key, a token, or a session cookie backed by one of those or by single sign-on. Each
//! resolves to a [`Principal`], which every route checks before it accesses a tenant or a store. Keys are
//! compared as SHA-256 hashes in constant time.

mod cookie;
mod imported_keys;
mod keys;
mod openid;
mod origin;
mod pages;
mod registry;
mod sessions;
mod sso;
mod token;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, header};
use bowline_runtime::Clock;
use bowline_store::{ApiKeyAncestor, ApiKeyRecord, ChangeKind, EventLogStore, Permission};
use bowline_types::{AgentId, Code, Secret, StoreId, StreamId, TenantId, Timestamp, public_tenant};
use bowline_ves::Hash;
use metrics::{counter, gauge};
use quick_cache::unsync::Cache;
use subtle::ConstantTimeEq;

pub use self::cookie::BrowserSessionCookie;
pub use self::imported_keys::ImportedKey;
use self::imported_keys::ImportedKeyVerifier;
pub use self::keys::ApiKeySecret;
pub use self::openid::{OpenIdAccount, OpenIdClient, OpenIdError, OpenIdRegistration};
pub(crate) use self::origin::ClientAddressPolicy;
pub use self::origin::{IpNetworkList, untrusted_proxy};
pub use self::registry::ClusterApiKeyRegistry;
use self::sessions::BrowserSessionStore;
pub use self::sessions::NewBrowserSession;
pub use self::sso::{SingleSignOn, SsoConfig, SsoGrant};
use self::sso::{SsoIdentity, SsoProvider};
pub use self::token::{TokenClaims, sign_token};
use crate::config::{AuthConfig, AuthMode};
use crate::error::ApiError;
use crate::read_scope::ReadScope;

/// The owner of a request's credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    /// The nil tenant may act for every tenant.
    pub tenant_id: TenantId,
    /// The agent that the credential is bound to, if any.
    pub agent_id: Option<AgentId>,
    /// The credential's permissions.
    pub permissions: Vec<Permission>,
    /// The stores that the credential may access; empty for all of the tenant's stores.
    pub store_ids: Vec<StoreId>,
    /// When the credential expires, if ever.
    pub expires_at: Option<Timestamp>,
    /// The chain of API keys from the oldest ancestor to the presented key, each created with the previous
    /// one. Empty for other kinds of credential. Each request counts against the rate limits of every key in
    /// the chain.
    pub api_keys: Vec<ApiKeyAncestor>,
    /// The tenant and store to which the request restricts itself.
    pub scope: ReadScope,
    /// The verified email address, or else the subject, of a person who used single sign-on.
    pub person: Option<String>,
}

impl Principal {
    fn superuser() -> Self {
        Self {
            tenant_id: TenantId::NIL,
            agent_id: None,
            permissions: Permission::ALL.to_vec(),
            store_ids: Vec::new(),
            expires_at: None,
            api_keys: Vec::new(),
            scope: ReadScope::default(),
            person: None,
        }
    }

    /// Checks that the principal has the permission.
    ///
    /// # Errors
    /// `INSUFFICIENT_PERMISSIONS`.
    pub fn require(&self, permission: Permission) -> Result<(), ApiError> {
        if self.permissions.iter().any(|granted| granted.includes(permission)) {
            return Ok(());
        }
        let message = format!("the credential lacks the `{}` permission", permission.as_str());
        Err(ApiError::auth(Code::InsufficientPermissions, "insufficient_permissions", message))
    }

    /// Checks that the principal has the permission for the tenant.
    ///
    /// # Errors
    /// `INSUFFICIENT_PERMISSIONS`.
    pub fn require_tenant(&self, permission: Permission, tenant_id: TenantId) -> Result<(), ApiError> {
        self.require(permission)?;
        if self.tenant_id == TenantId::NIL || self.tenant_id == tenant_id || is_public(permission, tenant_id)
        {
            return Ok(());
        }
        let message = format!("the credential is not for tenant {tenant_id}");
        Err(ApiError::auth(Code::InsufficientPermissions, "insufficient_permissions", message))
    }

    /// Checks that the principal has the permission for the tenant and all of its stores. This is required
    /// for anything that applies to every store of a tenant, such as an agent's signing key.
    ///
    /// # Errors
    /// `INSUFFICIENT_PERMISSIONS`.
    pub fn require_whole_tenant(&self, permission: Permission, tenant_id: TenantId) -> Result<(), ApiError> {
        self.require_tenant(permission, tenant_id)?;
        if self.store_ids.is_empty() {
            return Ok(());
        }
        let message = "the credential is restricted to specific stores, but this operation affects all of them; use a credential for the whole tenant";
        Err(ApiError::auth(Code::InsufficientPermissions, "store_access_denied", message))
    }

    /// Checks that the principal has the permission for the stream.
    ///
    /// # Errors
    /// `INSUFFICIENT_PERMISSIONS`.
    pub fn require_stream(&self, permission: Permission, stream: StreamId) -> Result<(), ApiError> {
        self.require_tenant(permission, stream.tenant_id)?;
        let is_listed = self.store_ids.is_empty() || self.store_ids.contains(&stream.store_id);
        if is_listed || is_public(permission, stream.tenant_id) {
            return Ok(());
        }
        let message = format!("the credential is not for store {}", stream.store_id);
        Err(ApiError::auth(Code::InsufficientPermissions, "store_access_denied", message))
    }

    /// Checks that the principal may administrate every stream of every tenant.
    ///
    /// # Errors
    /// `INSUFFICIENT_PERMISSIONS`.
    pub fn require_global_admin(&self) -> Result<(), ApiError> {
        self.require(Permission::Admin)?;
        if self.tenant_id == TenantId::NIL && self.store_ids.is_empty() {
            return Ok(());
        }
        let message = "only an administrator of every tenant may do this";
        Err(ApiError::auth(Code::InsufficientPermissions, "insufficient_permissions", message))
    }

    /// Checks that the principal may act for the agent.
    ///
    /// # Errors
    /// `INSUFFICIENT_PERMISSIONS`.
    pub fn require_agent(&self, agent_id: AgentId) -> Result<(), ApiError> {
        match self.agent_id {
            Some(bound) if bound != agent_id => {
                let message = format!("the credential is bound to agent {bound}");
                Err(ApiError::auth(Code::InsufficientPermissions, "insufficient_permissions", message))
            }
            _ => Ok(()),
        }
    }

    /// Whether the principal may read the stream.
    pub fn may_read(&self, stream: StreamId) -> bool {
        self.require_stream(Permission::Read, stream).is_ok()
    }

    /// Whether the principal may read the stream, and the request's scope includes it.
    pub fn is_readable_in_scope(&self, stream: StreamId) -> bool {
        self.may_read(stream) && self.scope.includes(stream)
    }
}

/// Any principal with read permission may read the public tenant's data.
fn is_public(permission: Permission, tenant_id: TenantId) -> bool {
    permission == Permission::Read && tenant_id == public_tenant()
}

/// The cached principal of an API key.
#[derive(Debug)]
struct CachedPrincipal {
    since: Instant,
    /// The API key epoch that this process had observed before it read the key.
    epoch: u64,
    expires_at: Option<Timestamp>,
    principal: Principal,
}

/// Turns credentials into principals.
#[derive(Debug)]
pub(crate) struct Authenticator {
    mode: AuthMode,
    bootstrap: Option<Hash>,
    registry: Option<Arc<dyn ClusterApiKeyRegistry>>,
    tokens: Option<token::BearerTokenVerifier>,
    sessions: Arc<BrowserSessionStore>,
    pub(crate) sso: Option<Arc<SsoProvider>>,
    store: Arc<dyn EventLogStore>,
    clock: Arc<dyn Clock>,
    cache: Mutex<Cache<Hash, CachedPrincipal>>,
    ttl: Duration,
    imported_key_verifier: ImportedKeyVerifier,
}

impl Authenticator {
    pub(crate) fn new(
        config: &AuthConfig,
        store: Arc<dyn EventLogStore>,
        clock: Arc<dyn Clock>,
        registry: Option<Arc<dyn ClusterApiKeyRegistry>>,
    ) -> Self {
        for (name, value) in [("cache_hits_total", 0), ("cache_misses_total", 0)] {
            counter!(name, "cache" => "api_keys").absolute(value);
        }
        gauge!("cache_entries", "cache" => "api_keys").set(0.0);
        gauge!("cache_entries_max", "cache" => "api_keys").set(config.api_keys_cached_max.max(1) as f64);
        // HTTP removes the whitespace around a header's value.
        let hash = |secret: &Secret| keys::hash(secret.reveal().trim());
        let idle_max = Duration::from_secs(config.session_idle_secs);
        let sessions = Arc::new(BrowserSessionStore::new(Arc::clone(&store), Arc::clone(&clock), idle_max));
        Self {
            mode: config.mode,
            registry,
            bootstrap: config.bootstrap_admin_api_key.as_ref().map(hash),
            tokens: config.jwt_secret.as_ref().map(|secret| token::BearerTokenVerifier::new(secret, config)),
            sso: SsoProvider::new(config, Arc::clone(&sessions), Arc::clone(&clock)).map(Arc::new),
            sessions,
            store,
            clock,
            cache: Mutex::new(Cache::new(config.api_keys_cached_max.max(1))),
            ttl: Duration::from_secs(config.api_key_ttl_secs),
            imported_key_verifier: ImportedKeyVerifier::new(),
        }
    }

    pub(crate) async fn authenticate(&self, headers: &HeaderMap) -> Result<Principal, ApiError> {
        if self.mode == AuthMode::Disabled {
            pages::reject_cross_site(headers)?;
            return Ok(Principal::superuser());
        }
        if let Some(credential) = credential(headers) {
            return self.principal_of(keys::hash(credential), credential).await;
        }
        let Some(cookie) = BrowserSessionCookie::from_headers(headers) else {
            let message = "send an API key (`Authorization: ApiKey …` or `x-api-key`) or a token (`Authorization: Bearer …`)";
            return Err(ApiError::auth(Code::AuthRequired, "missing_auth", message));
        };
        let session = self.sessions.find(cookie).await?;
        if let Some(identity) = SsoIdentity::from_cookie(cookie) {
            return self.sso_principal(&identity).ok_or_else(|| {
                ApiError::auth(Code::TokenExpired, "sso_not_granted", "this account no longer has access")
            });
        }
        // For a token session, the cookie contains the token after the secret. It never contains any part of
        // an API key.
        let token = cookie.value().split_once('.').map_or("", |(_, token)| token);
        self.principal_of(session.credential_hash, token).await
    }

    /// Resolves the credential with this hash to a principal. For a token, `text` must also contain the token
    /// itself.
    async fn principal_of(&self, hash: Hash, text: &str) -> Result<Principal, ApiError> {
        if self.is_bootstrap(hash) {
            return Ok(Principal::superuser());
        }
        if is_token(text) {
            return match &self.tokens {
                Some(tokens) => tokens.verify(text, self.clock.now()),
                None => {
                    Err(ApiError::auth(Code::InvalidToken, "invalid_jwt", "this node does not accept tokens"))
                }
            };
        }
        if let Some(registry) = &self.registry {
            registry.catch_up().await?;
            if registry.is_admin_key(hash) {
                return Ok(Principal::superuser());
            }
        }
        self.api_key_principal(hash, text).await
    }

    fn sso_principal(&self, identity: &SsoIdentity) -> Option<Principal> {
        self.sso.as_ref()?.principal(identity)
    }

    fn is_bootstrap(&self, hash: Hash) -> bool {
        self.bootstrap.is_some_and(|known| bool::from(known.as_bytes().ct_eq(hash.as_bytes())))
    }

    /// Starts a browser session backed by the credential in the request headers, whose principal must already
    /// be authorized. Returns `None` if authentication is disabled.
    pub(crate) async fn begin_session(
        &self,
        headers: &HeaderMap,
    ) -> Result<Option<NewBrowserSession>, ApiError> {
        if self.mode == AuthMode::Disabled {
            return Ok(None);
        }
        let credential = credential(headers).ok_or_else(|| {
            let message =
                "starting a session requires an API key or a token in a header, not another session";
            ApiError::new(Code::MissingRequiredField, message)
        })?;
        let is_token = !self.is_bootstrap(keys::hash(credential)) && is_token(credential);
        self.sessions.begin(credential, is_token).await.map(Some)
    }

    /// Ends the request's session, if it has one.
    pub(crate) async fn end_session(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        match BrowserSessionCookie::from_headers(headers) {
            Some(cookie) => self.sessions.end(cookie).await,
            None => Ok(()),
        }
    }

    /// Whether the request carries the bootstrap key or a cached key with full rights over every tenant,
    /// either directly or through a session that this process has cached.
    pub(crate) fn is_cached_operator(&self, headers: &HeaderMap) -> bool {
        let hash = match credential(headers) {
            Some(credential) => keys::hash(credential),
            None => {
                let Some(cookie) = BrowserSessionCookie::from_headers(headers) else { return false };
                let Some(session) = self.sessions.find_cached(cookie) else { return false };
                if let Some(identity) = SsoIdentity::from_cookie(cookie) {
                    return self
                        .sso_principal(&identity)
                        .is_some_and(|person| person.require_global_admin().is_ok());
                }
                session.credential_hash
            }
        };
        self.is_bootstrap(hash)
            || self.registry.as_ref().is_some_and(|registry| registry.is_admin_key(hash))
            || self.cached(hash).is_some_and(|principal| principal.require_global_admin().is_ok())
    }

    async fn api_key_principal(&self, hash: Hash, text: &str) -> Result<Principal, ApiError> {
        if let Some(principal) = self.cached(hash) {
            counter!("cache_hits_total", "cache" => "api_keys").increment(1);
            return Ok(principal);
        }
        counter!("cache_misses_total", "cache" => "api_keys").increment(1);
        // Capture the epoch before reading the key, so that a concurrent revocation invalidates the cache
        // entry.
        let since = Instant::now();
        let epoch = self.epoch();
        let now = self.clock.now();
        let mut record = self.store.api_key(hash).await?;
        // A cookie session provides only the key's hash, but verifying an imported key requires its
        // plaintext.
        if record.is_none() && keys::hash(text) == hash {
            record = Box::pin(self.imported_key_verifier.adopt(self.store.as_ref(), text, now)).await?;
        }
        let Some(record) = record.filter(|record| record.usable_at(now)) else {
            return Err(ApiError::auth(
                Code::InvalidApiKey,
                "invalid_api_key",
                "the API key is unknown, revoked or expired",
            ));
        };
        let ApiKeyRecord { tenant_id, agent_id, permissions, store_ids, expires_at, rate_limit, .. } = record;
        let mut api_keys = record.ancestors;
        api_keys.push(ApiKeyAncestor { key_hash: hash, rate_limit });
        let principal = Principal {
            tenant_id,
            agent_id,
            permissions,
            store_ids,
            expires_at,
            api_keys,
            scope: ReadScope::default(),
            person: None,
        };
        self.cache_principal(
            hash,
            CachedPrincipal { since, epoch, expires_at, principal: principal.clone() },
        );
        Ok(principal)
    }

    /// The API key epoch as this process last observed it, at most one second stale.
    fn epoch(&self) -> u64 {
        self.store.changes().epoch(ChangeKind::API_KEYS)
    }

    fn is_fresh(&self, cached: &CachedPrincipal) -> bool {
        cached.since.elapsed() < self.ttl && cached.epoch >= self.epoch()
    }

    fn cached(&self, hash: Hash) -> Option<Principal> {
        let cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        let found = cache.get(&hash).filter(|cached| self.is_fresh(cached))?;
        let expired = found.expires_at.is_some_and(|end| self.clock.now() > end);
        (!expired).then(|| found.principal.clone())
    }

    fn cache_principal(&self, hash: Hash, entry: CachedPrincipal) {
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        cache.insert(hash, entry);
        gauge!("cache_entries", "cache" => "api_keys").set(cache.len() as f64);
    }
}

/// Tokens contain two dots. API keys are base64url and contain none.
fn is_token(credential: &str) -> bool {
    credential.split('.').count() == 3
}

/// The credential of a request: `Authorization: Bearer|ApiKey …`, the bare key there, or `x-api-key`.
fn credential(headers: &HeaderMap) -> Option<&str> {
    let text =
        |name: header::HeaderName| headers.get(name).and_then(|value| value.to_str().ok()).map(str::trim);
    let from_authorization = text(header::AUTHORIZATION).map(|value| match value.split_once(' ') {
        Some((scheme, rest))
            if scheme.eq_ignore_ascii_case("bearer") || scheme.eq_ignore_ascii_case("apikey") =>
        {
            rest.trim()
        }
        _ => value,
    });
    from_authorization
        .or_else(|| text(header::HeaderName::from_static("x-api-key")))
        .filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_is_parsed_from_every_header_form() {
        for (name, value) in [
            ("authorization", "ApiKey secret-key"),
            ("authorization", "Bearer secret-key"),
            ("authorization", "bearer  secret-key "),
            ("authorization", "secret-key"),
            ("x-api-key", "secret-key"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().unwrap());
            assert_eq!(credential(&headers), Some("secret-key"), "{name}: {value}");
        }
        assert_eq!(credential(&HeaderMap::new()), None);
    }

    #[test]
    fn scopes_restrict_access_and_never_grant_it() {
        let stream = StreamId::new(TenantId::random(), StoreId::random());
        let narrow = Principal {
            tenant_id: stream.tenant_id,
            agent_id: Some(AgentId::random()),
            permissions: vec![Permission::Read],
            store_ids: vec![stream.store_id],
            expires_at: None,
            api_keys: Vec::new(),
            scope: ReadScope::default(),
            person: None,
        };
        assert!(narrow.require_stream(Permission::Read, stream).is_ok());
        assert!(narrow.require_stream(Permission::Write, stream).is_err());
        assert!(
            narrow
                .require_stream(Permission::Read, StreamId::new(stream.tenant_id, StoreId::random()))
                .is_err()
        );
        assert!(
            narrow
                .require_stream(Permission::Read, StreamId::new(TenantId::random(), stream.store_id))
                .is_err()
        );
        let public = StreamId::new(public_tenant(), StoreId::random());
        assert!(narrow.require_stream(Permission::Read, public).is_ok());
        assert!(narrow.require_stream(Permission::Write, public).is_err());
        assert!(narrow.require_agent(AgentId::random()).is_err());
        let everything = Principal::superuser();
        assert!(everything.require_stream(Permission::Admin, stream).is_ok());
        assert!(everything.require_global_admin().is_ok());
        let admin = Principal { permissions: vec![Permission::Admin], ..narrow };
        assert!(
            admin.require_stream(Permission::Admin, stream).is_ok() && admin.require_global_admin().is_err()
        );
        let of_one_store = Principal { store_ids: vec![stream.store_id], ..everything.clone() };
        assert!(of_one_store.require_global_admin().is_err());
        assert!(everything.require_whole_tenant(Permission::Admin, stream.tenant_id).is_ok());
        assert!(of_one_store.require_tenant(Permission::Admin, stream.tenant_id).is_ok());
        assert!(of_one_store.require_whole_tenant(Permission::Admin, stream.tenant_id).is_err());
    }
}

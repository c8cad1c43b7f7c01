//! An OpenID provider that people sign in with: the authorization code with PKCE, and the check of the id token.
//!
//! The provider identifies a person by issuer and subject alone: an e-mail address is no identity, and roles belong to the
//! organization. The `openidconnect` crate implements the protocol. Metadata and keys are fetched for each sign-in, so a key
//! rotation takes effect immediately.

mod token;
mod transport;

use std::error::Error;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bowline_types::{Secret, Timestamp};
use openidconnect::core::{CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreProviderMetadata};
use openidconnect::{
    AuthType, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointMaybeSet, EndpointNotSet,
    EndpointSet, IssuerUrl, Nonce, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RequestTokenError,
    TokenResponse as _,
};
use reqwest::Url;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use self::token::{Expected, subject_of};
use self::transport::Transport;
use crate::refusal::Refusal;

/// Characters of a provider's error that are logged or returned.
const ERROR_CHARS_MAX: usize = 500;

/// A client with the endpoints that discovery provides.
type Client = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

/// OpenID provider settings. OpenID sign-in is disabled unless an issuer is set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OpenIdConfig {
    /// The issuer URL, exactly as the provider reports it.
    pub issuer: Option<String>,
    /// This node's client ID at the provider.
    pub client_id: Option<String>,
    /// The client secret. Omit it for a public client.
    pub client_secret: Option<Secret>,
    /// The redirect URL. That page posts `code` and `state` to `/api/v1/auth/openid/finish`.
    pub redirect_url: Option<String>,
}

impl OpenIdConfig {
    /// Problems of these settings, each with the setting's name.
    pub(crate) fn problems(&self) -> Vec<String> {
        let Some(issuer) = &self.issuer else { return Vec::new() };
        let mut problems = Vec::new();
        if !Url::parse(issuer).is_ok_and(|url| is_safe(&url)) {
            problems.push("approvals.openid.issuer must be a URL that begins with https://".to_owned());
        }
        if self.redirect_url.as_ref().is_some_and(|url| Url::parse(url).is_err()) {
            problems.push("approvals.openid.redirect_url must be an absolute URL".to_owned());
        }
        for (name, is_there) in
            [("client_id", self.client_id.is_some()), ("redirect_url", self.redirect_url.is_some())]
        {
            if !is_there {
                problems.push(format!(
                    "approvals.openid.{name} is missing: it is required when an issuer is set"
                ));
            }
        }
        problems
    }
}

/// Whether answers from this address can't be changed on their way, as the provider's keys need: TLS, or this machine.
fn is_safe(address: &Url) -> bool {
    let is_here = matches!(address.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
    address.scheme() == "https" || (address.scheme() == "http" && is_here)
}

/// The provider; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct OpenId(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    transport: Transport,
    issuer: IssuerUrl,
    client_id: ClientId,
    client_secret: Option<Secret>,
    redirect_url: RedirectUrl,
}

impl OpenId {
    /// The provider of these settings; none if they name none.
    ///
    /// # Errors
    /// A URL is invalid, or TLS can't be set up.
    pub(crate) fn new(config: &OpenIdConfig) -> Result<Option<Self>, String> {
        let OpenIdConfig { issuer, client_id, client_secret, redirect_url } = config.clone();
        let (Some(issuer), Some(client_id), Some(redirect_url)) = (issuer, client_id, redirect_url) else {
            return Ok(None);
        };
        let issuer = IssuerUrl::new(issuer).map_err(|error| format!("approvals.openid.issuer: {error}"))?;
        let redirect_url = RedirectUrl::new(redirect_url)
            .map_err(|error| format!("approvals.openid.redirect_url: {error}"))?;
        let transport =
            Transport::new(issuer.url()).map_err(|error| format!("cannot create an HTTP client: {error}"))?;
        let client_id = ClientId::new(client_id);
        Ok(Some(Self(Arc::new(Inner { transport, issuer, client_id, client_secret, redirect_url }))))
    }

    /// The provider's page for a sign-in with that state and PKCE verifier (43 to 128 characters).
    ///
    /// # Errors
    /// Discovery failed.
    pub(crate) async fn address(&self, state: &str, verifier: &str) -> Result<String, Refusal> {
        let client = self.client(self.discover().await?);
        let (state, nonce) = (CsrfToken::new(state.to_owned()), Nonce::new(nonce_of(verifier)));
        let challenge =
            PkceCodeChallenge::from_code_verifier_sha256(&PkceCodeVerifier::new(verifier.to_owned()));
        let request = client.authorize_url(CoreAuthenticationFlow::AuthorizationCode, || state, || nonce);
        Ok(request.set_pkce_challenge(challenge).url().0.into())
    }

    /// Exchanges a code for the account's login: the hash of issuer and subject.
    ///
    /// # Errors
    /// The provider rejects the code or is unreachable, or its ID token is invalid.
    pub(crate) async fn login(&self, code: &str, verifier: &str, now: Timestamp) -> Result<String, Refusal> {
        let Inner { transport, issuer, client_id, .. } = &*self.0;
        let metadata = self.discover().await?;
        let keys = metadata.jwks().clone();
        let client = self.client(metadata);
        let request = client.exchange_code(AuthorizationCode::new(code.to_owned()));
        let request = request.map_err(|error| unavailable(&error))?;
        let request = request.set_pkce_verifier(PkceCodeVerifier::new(verifier.to_owned()));
        let tokens = request.request_async(transport).await.map_err(|error| match error {
            RequestTokenError::ServerResponse(response) => rejected(&response.to_string()),
            other => unavailable(&other),
        })?;
        let token = tokens.id_token().ok_or_else(|| rejected("the provider returned no ID token"))?;
        let subject =
            subject_of(token, keys, Expected { issuer, client_id, nonce: &nonce_of(verifier), now });
        let subject = subject.map_err(|problem| rejected(&format!("invalid ID token: {problem}")))?;
        Ok(format!("openid:{}", hex::encode(Sha256::digest(format!("{}\n{subject}", issuer.as_str())))))
    }

    async fn discover(&self) -> Result<CoreProviderMetadata, Refusal> {
        let Inner { transport, issuer, .. } = &*self.0;
        let metadata = CoreProviderMetadata::discover_async(issuer.clone(), transport).await;
        let metadata = metadata.map_err(|error| unavailable(&error))?;
        let token_endpoint = metadata.token_endpoint().map(|endpoint| endpoint.url());
        for url in token_endpoint.into_iter().chain([metadata.authorization_endpoint().url()]) {
            transport.check(url).map_err(|error| unavailable(&error))?;
        }
        Ok(metadata)
    }

    fn client(&self, metadata: CoreProviderMetadata) -> Client {
        let Inner { client_id, client_secret, redirect_url, .. } = &*self.0;
        let methods = metadata.token_endpoint_auth_methods_supported();
        let offers = |method| methods.is_some_and(|methods| methods.contains(&method));
        // HTTP Basic is the default when the provider advertises nothing.
        let needs_post = offers(CoreClientAuthMethod::ClientSecretPost)
            && !offers(CoreClientAuthMethod::ClientSecretBasic);
        let secret = client_secret.as_ref().map(|secret| ClientSecret::new(secret.reveal().to_owned()));
        CoreClient::from_provider_metadata(metadata, client_id.clone(), secret)
            .set_redirect_uri(redirect_url.clone())
            .set_auth_type(if needs_post { AuthType::RequestBody } else { AuthType::BasicAuth })
    }
}

/// Logs why a sign-in was rejected, and returns the error for the client.
pub(crate) fn rejected(problem: &str) -> Refusal {
    let problem = excerpt(problem);
    tracing::warn!(component = "approvals", problem, "OpenID sign-in was rejected");
    Refusal::unauthorized(format!("OpenID sign-in was rejected: {problem}"))
}

fn unavailable(error: &dyn Error) -> Refusal {
    let problem = excerpt(&with_causes(error));
    tracing::warn!(component = "approvals", problem, "Request to the OpenID provider failed");
    Refusal::new(502, "PROVIDER_UNAVAILABLE", format!("the request to the OpenID provider failed: {problem}"))
}

fn with_causes(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {}", with_causes(cause)))
}

/// Untrusted text, shortened to one log line.
fn excerpt(text: &str) -> String {
    text.chars().take(ERROR_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// The nonce that goes with a verifier: it is in the ID token, and does not reveal the verifier.
fn nonce_of(verifier: &str) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(format!("nonce {verifier}")))
}

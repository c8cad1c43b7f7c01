//! An OpenID provider that people sign in with: the authorization code with PKCE, and the check of the id token.
//!
//! The provider identifies a person by issuer and subject alone: an e-mail address is no identity, and roles belong to the
//! organization.

mod token;

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bowline_types::{Secret, Timestamp};
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, Url, header};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use self::token::{Expected, Keys, subject_of};
use crate::refusal::Refusal;

const CALL_TIME_MAX: Duration = Duration::from_secs(10);
/// Bytes of one answer.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Settings of the provider. Without an issuer there is none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OpenIdConfig {
    /// The provider's address, exactly as it names itself.
    pub issuer: Option<String>,
    /// The name by which it knows this node.
    pub client_id: Option<String>,
    /// The secret that goes with that name; none for a public client.
    pub client_secret: Option<Secret>,
    /// The page that people come back to; it posts `code` and `state` to `/api/v1/auth/openid/finish`.
    pub redirect_url: Option<String>,
}

impl OpenIdConfig {
    /// Problems of these settings, each with the setting's name.
    pub(crate) fn problems(&self) -> Vec<String> {
        let Some(issuer) = &self.issuer else { return Vec::new() };
        let mut problems = Vec::new();
        if !Url::parse(issuer).is_ok_and(|url| is_safe(&url)) {
            problems.push("approvals.openid.issuer is no address that begins with https://".to_owned());
        }
        for (name, is_there) in
            [("client_id", self.client_id.is_some()), ("redirect_url", self.redirect_url.is_some())]
        {
            if !is_there {
                problems.push(format!("approvals.openid.{name} is missing: the issuer needs it"));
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
    http: Client,
    issuer: String,
    client_id: String,
    client_secret: Option<Secret>,
    redirect_url: String,
}

#[derive(Deserialize)]
struct Discovered {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: String,
}

/// The hash of a text as OpenID providers write it.
fn digest(text: &str) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(text))
}

/// The nonce that goes with a verifier: it is in the id token, and tells nothing of the verifier.
fn nonce_of(verifier: &str) -> String {
    digest(&format!("nonce {verifier}"))
}

fn away(problem: impl std::fmt::Display) -> Refusal {
    Refusal::new(
        502,
        "PROVIDER_UNAVAILABLE",
        format!("the OpenID provider does not answer as it should: {problem}"),
    )
}

impl OpenId {
    /// The provider of these settings; none if they name none.
    ///
    /// # Errors
    /// TLS can't be set up.
    pub(crate) fn new(config: &OpenIdConfig) -> Result<Option<Self>, String> {
        let OpenIdConfig { issuer, client_id, client_secret, redirect_url } = config.clone();
        let (Some(issuer), Some(client_id), Some(redirect_url)) = (issuer, client_id, redirect_url) else {
            return Ok(None);
        };
        // An error says that there is a provider already.
        drop(rustls::crypto::ring::default_provider().install_default());
        let http = Client::builder().timeout(CALL_TIME_MAX).redirect(Policy::none()).build();
        let http = http.map_err(|error| format!("no HTTP client: {error}"))?;
        Ok(Some(Self(Arc::new(Inner { http, issuer, client_id, client_secret, redirect_url }))))
    }

    async fn ask<T: DeserializeOwned>(&self, request: RequestBuilder) -> Result<T, Refusal> {
        let mut response = request.send().await.map_err(|error| away(error.without_url()))?;
        let status = response.status();
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| away(error.without_url()))? {
            if body.len() + chunk.len() > ANSWER_BYTES_MAX {
                return Err(away("its answer is too long"));
            }
            body.extend_from_slice(&chunk);
        }
        match status.is_success() {
            true => serde_json::from_slice(&body).map_err(away),
            false if status.is_client_error() => {
                Err(Refusal::unauthorized("the OpenID provider refuses the code: sign in again"))
            }
            false => Err(away(format!("HTTP status {status}"))),
        }
    }

    async fn discover(&self) -> Result<Discovered, Refusal> {
        let issuer = &self.0.issuer;
        let address = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let found: Discovered = self.ask(self.0.http.get(address)).await?;
        // Codes and secrets go to these addresses. Only a provider on this machine may name others of this machine.
        let is_fit = |address: &String| {
            let url = Url::parse(address);
            url.is_ok_and(|url| url.scheme() == "https" || (issuer.starts_with("http:") && is_safe(&url)))
        };
        let named = [&found.authorization_endpoint, &found.token_endpoint, &found.jwks_uri];
        if let Some(unfit) = named.into_iter().find(|address| !is_fit(address)) {
            return Err(away(format!("it names {unfit:?}, which does not begin with https://")));
        }
        match found.issuer == *issuer {
            true => Ok(found),
            false => Err(away(format!(
                "it calls itself {:?}, and approvals.openid.issuer is {issuer:?}",
                found.issuer
            ))),
        }
    }

    /// The provider's page for a sign-in with that state and verifier.
    ///
    /// # Errors
    /// The provider does not answer.
    pub(crate) async fn address(&self, state: &str, verifier: &str) -> Result<String, Refusal> {
        let endpoint = self.discover().await?.authorization_endpoint;
        let mut address = Url::parse(&endpoint).map_err(away)?;
        address.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("scope", "openid"),
            ("client_id", self.0.client_id.as_str()),
            ("redirect_uri", self.0.redirect_url.as_str()),
            ("state", state),
            ("nonce", nonce_of(verifier).as_str()),
            ("code_challenge", digest(verifier).as_str()),
            ("code_challenge_method", "S256"),
        ]);
        Ok(address.into())
    }

    /// Exchanges a code for the account's name to sign in with: the hash of issuer and subject.
    ///
    /// # Errors
    /// The provider refuses the code, its token does not hold, or it does not answer.
    pub(crate) async fn login(&self, code: &str, verifier: &str, now: Timestamp) -> Result<String, Refusal> {
        let Inner { http, issuer, client_id, client_secret, redirect_url } = &*self.0;
        let Discovered { token_endpoint, jwks_uri, .. } = self.discover().await?;
        // The query of an address is written as a form is.
        let mut form = Url::parse(&token_endpoint).map_err(away)?;
        form.query_pairs_mut().clear().extend_pairs([
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", redirect_url.as_str()),
            ("client_id", client_id.as_str()),
            ("code_verifier", verifier),
        ]);
        let form = form.query().unwrap_or_default().to_owned();
        let request = http.post(token_endpoint).body(form);
        let request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let request = match client_secret {
            Some(secret) => request.basic_auth(client_id, Some(secret.reveal())),
            None => request,
        };
        let Tokens { id_token } = self.ask(request).await?;
        let keys: Keys = self.ask(http.get(jwks_uri)).await?;
        let nonce = nonce_of(verifier);
        let subject = subject_of(&id_token, &keys, Expected { issuer, client_id, nonce: &nonce, now });
        let subject = subject.map_err(|problem| {
            Refusal::unauthorized(format!("the provider's id token does not hold: {problem}"))
        })?;
        Ok(format!("openid:{}", hex::encode(Sha256::digest(format!("{issuer}\n{subject}")))))
    }
}

//! Signing in with an OpenID provider. The first sign-in needs an invitation; afterwards the person signs in only this way.
//!
//! The data of an attempt is sealed in its `state`, so an attempt may begin in one process and end in another.

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bowline_types::{TenantId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Desk, SignedIn, payload};
use crate::metrics;
use crate::openid::OpenId;
use crate::passwords::random_text;
use crate::people::Person;
use crate::personnel::Deed;
use crate::record::Method;
use crate::refusal::Refusal;
use crate::tables::{self, parse};

const GOOD_FOR_MICROS: i64 = 900_000_000;
/// The purpose that the state of an attempt is sealed with.
const PLACE: &[u8] = b"openid attempt";

/// An attempt to sign in with the provider.
#[derive(Debug, Serialize, Deserialize)]
struct Attempt {
    tenant_id: TenantId,
    verifier: String,
    invitation: Option<String>,
    until: Timestamp,
}

impl Desk {
    /// Begins an attempt: where the person signs in, and the state that comes back with the code.
    pub(crate) async fn begin_with_openid(
        &self,
        openid: &OpenId,
        tenant_id: TenantId,
        invitation: Option<String>,
        address: IpAddr,
    ) -> Result<(String, String), Refusal> {
        let until = Timestamp::from_micros(self.now().micros().saturating_add(GOOD_FOR_MICROS));
        let attempt = Attempt { tenant_id, verifier: random_text()?, invitation, until };
        // Each attempt asks the provider, which must not take this node for an attacker.
        self.admit(&format!("{tenant_id}/openid {}", attempt.verifier), address)?;
        let sealed = self.0.sealer.seal(payload(&attempt).as_bytes(), PLACE);
        let sealed = sealed.map_err(|error| Refusal::new(500, "INTERNAL_ERROR", error.to_string()))?;
        let state = URL_SAFE_NO_PAD.encode(sealed);
        Ok((openid.address(&state, &attempt.verifier).await?, state))
    }

    /// Signs a person in by the provider's code and the state of the attempt.
    pub(crate) async fn finish_with_openid(
        &self,
        openid: &OpenId,
        (code, state): (&str, &str),
        address: IpAddr,
    ) -> Result<SignedIn, Refusal> {
        let unknown = || Refusal::unauthorized("the attempt to sign in is unknown or too old: begin again");
        let sealed = URL_SAFE_NO_PAD.decode(state).map_err(|_| unknown())?;
        let opened = self.0.sealer.open(&sealed, PLACE).map_err(|_| unknown())?;
        let attempt: Attempt = serde_json::from_slice(&opened).map_err(|_| unknown())?;
        let Attempt { tenant_id, verifier, invitation, until } = attempt;
        let now = self.now();
        if now >= until {
            return Err(unknown());
        }
        self.admit(&format!("{tenant_id}/openid {verifier}"), address)?;
        let login = openid.login(code, &verifier, now).await?;
        let kept = tables::person_of_login(&self.0.engine, tenant_id, login.clone()).await?;
        let known: Option<Person> = kept.as_deref().map(parse).transpose()?;
        let person = match (known, invitation) {
            (Some(person), _) => Some(person),
            (None, Some(invitation)) => self.join(tenant_id, &invitation, &login).await?,
            (None, None) => None,
        };
        let Some(person) = person.filter(|person| person.is_active) else {
            metrics::count_sign_in("refused");
            return Err(Refusal::unauthorized(
                "this account belongs to no person of the organization: ask for an invitation",
            ));
        };
        self.open_session(tenant_id, person, Method::OpenId).await
    }

    /// Has the person of an invitation sign in with the provider from now on; none if the invitation is not good.
    async fn join(
        &self,
        tenant_id: TenantId,
        invitation: &str,
        login: &str,
    ) -> Result<Option<Person>, Refusal> {
        let Some(person) = self.invited_person(tenant_id, invitation).await? else { return Ok(None) };
        let who = Self::signed_in(tenant_id, person.clone(), Method::OpenId);
        self.tell(&who, person.named(), Deed::Joined { method: Method::OpenId }).await?;
        let now = self.now();
        let changed = self.change(tenant_id, person.id, |person| {
            if person.is_invited_by(invitation, now) {
                login.clone_into(&mut person.login);
                (person.password, person.invitation) = (None, None);
            }
        });
        let person = changed.await?;
        tables::end_sessions(&self.0.engine, tenant_id, person.id, None).await?;
        Ok(Some(person).filter(|person| person.login == login))
    }
}

//! The check of an id token: its signature, and that it is for this client, of this provider, for this attempt, and still good.
//!
//! Tokens are signed by RS256, which every provider must offer; all others are refused, unsigned ones first of all.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bowline_types::Timestamp;
use rustls::SignatureScheme;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// How far clocks may be apart.
const LEEWAY_SECS: i64 = 60;
const SUBJECT_CHARS_MAX: usize = 255;

const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 0x02;

/// The values that a token must have.
#[derive(Debug, Clone, Copy)]
pub(super) struct Expected<'e> {
    pub(super) issuer: &'e str,
    pub(super) client_id: &'e str,
    pub(super) nonce: &'e str,
    pub(super) now: Timestamp,
}

/// The provider's keys.
#[derive(Debug, Deserialize)]
pub(super) struct Keys {
    keys: Vec<Key>,
}

#[derive(Debug, Deserialize)]
struct Key {
    kty: String,
    kid: Option<String>,
    n: Option<String>,
    e: Option<String>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
}

#[derive(Deserialize)]
struct Claims {
    iss: String,
    sub: String,
    aud: Audience,
    azp: Option<String>,
    nonce: Option<String>,
    exp: i64,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Several(Vec<String>),
}

impl Key {
    /// The key as a certificate has it: a DER sequence of the modulus and the exponent.
    fn der(&self) -> Option<Vec<u8>> {
        if self.kty != "RSA" {
            return None;
        }
        let number = |text: &Option<String>| URL_SAFE_NO_PAD.decode(text.as_ref()?).ok();
        let (modulus, exponent) = (number(&self.n)?, number(&self.e)?);
        Some(element(SEQUENCE, &[integer(&modulus), integer(&exponent)].concat()))
    }
}

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let first = length.iter().position(|byte| *byte != 0).unwrap_or(length.len() - 1);
    let length = &length[first..];
    let mut element = vec![tag];
    if content.len() > 0x7f {
        element.push(0x80 | length.len() as u8);
    }
    element.extend_from_slice(length);
    element.extend_from_slice(content);
    element
}

/// A positive number: a first bit that is set would make it a negative one.
fn integer(bytes: &[u8]) -> Vec<u8> {
    let first = bytes.iter().position(|byte| *byte != 0).unwrap_or(bytes.len());
    let digits = &bytes[first..];
    let sign: &[u8] = if digits.first().is_none_or(|byte| *byte > 0x7f) { &[0] } else { &[] };
    element(INTEGER, &[sign, digits].concat())
}

fn is_signed(key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms;
    let known = algorithms.mapping.iter().find(|(scheme, _)| *scheme == SignatureScheme::RSA_PKCS1_SHA256);
    known
        .is_some_and(|(_, ways)| ways.iter().any(|way| way.verify_signature(key, message, signature).is_ok()))
}

fn part<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|error| error.to_string())?;
    serde_json::from_slice(&bytes).map_err(|error| error.to_string())
}

/// The subject of a token, if it holds.
///
/// # Errors
/// The problem of a token, which is not quoted.
pub(super) fn subject_of(token: &str, keys: &Keys, expected: Expected<'_>) -> Result<String, String> {
    let (signed, signature) = token.rsplit_once('.').ok_or("it has no signature")?;
    let (header, claims) = signed.split_once('.').ok_or("it has no claims")?;
    let Header { alg, kid } = part(header)?;
    if alg != "RS256" {
        return Err(format!("it is signed by {alg:?}, and RS256 is taken"));
    }
    let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|error| error.to_string())?;
    let is_named = |key: &&Key| kid.is_none() || key.kid.is_none() || key.kid == kid;
    let mut keys = keys.keys.iter().filter(is_named).filter_map(Key::der);
    if !keys.any(|key| is_signed(&key, signed.as_bytes(), &signature)) {
        return Err("none of the provider's keys has signed it".to_owned());
    }
    let Claims { iss, sub, aud, azp, nonce, exp } = part(claims)?;
    let Expected { issuer, client_id, nonce: wanted, now } = expected;
    let is_ours = match &aud {
        Audience::One(one) => one == client_id,
        Audience::Several(several) => several.iter().any(|one| one == client_id),
    };
    let is_party = azp.is_none_or(|party| party == client_id);
    let has_subject = !sub.is_empty() && sub.chars().count() <= SUBJECT_CHARS_MAX;
    for (holds, problem) in [
        (iss == issuer, "it is of another issuer"),
        (is_ours && is_party, "it is for another client"),
        (nonce.as_deref() == Some(wanted), "it is of another attempt"),
        (exp.saturating_add(LEEWAY_SECS) > now.micros() / 1_000_000, "it has run out"),
        (has_subject, "it has no subject"),
    ] {
        if !holds {
            return Err(problem.to_owned());
        }
    }
    Ok(sub)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Signed by Node.js: `ann` of http://127.0.0.1:9, for `bowline`, with the nonce `n`, until 2100.
    const TOKEN: &str = "eyJhbGciOiJSUzI1NiIsInR5cCI6IkpXVCIsImtpZCI6ImsxIn0.eyJpc3MiOiJodHRwOi8vMTI3LjAuMC4xOjkiLCJhdWQi\
    OiJib3dsaW5lIiwic3ViIjoiYW5uIiwibm9uY2UiOiJuIiwiaWF0IjoxNzAwMDAwMDAwLCJleHAiOjQxMDI0NDQ4MDB9.wS1\
    JaMSfWMdAumZteejDYnJJ032gNL3uznZ4kR_Pyt1wbF3938hKAim2xE4Lsqv4BX6oPyvq7gaibMZV7GT_n4QTeyDEXtf-AxH\
    7XAo2MiEdG8BFcdbG3azxbdH188Ky4so79-s3XaBCmpjXirzzCsFIMB40218di8Hb5gka8bPxAF_znEMJ1ZDteQWLUymvPBX\
    mKz8Ui7XptVI4pmvPR6AOtkgdq9sGT3AhWBJoM-M1NHwc36MCkcTJTxgeTbRieEGed-j2fVdlFszF3k_l98F3NlfnOqIKVDy\
    MPhinkHaE2gLKcuDy5IqsrTeoRX6gI3EmmPC9eqPQE9C6-a3YaA";
    const MODULUS: &str = "z92Q1TPfMPSFYFLR02-wseYCnCFDBi5ZLeRs0Bg31lpxcGoPzQkYQvZTWvfk9Gd6MYtuLVhK84km-NkYo0J_-0Z1pCH8hiqF\
    sSyoSDTLHei4V5Qqhq6iQG34E3MNznhzlxrOyYRyx-X-uBPgnEb7hbqffqaGLHyL0_P3yz4GFJmmW32K89ZZwR2YqP7XAWs7\
    OqjblWWa6--lBy2pJuC99BYP1ZMfFoJZdV6SaYG28BA3TXrllpP1pmpS5Pu67LdpblUXpXF5Qc5was5eUxX6NkUusyqvk_MQ\
    vCs4_kp0dXXcYlwldlaWdrLEdKih_DrrjvLku5oOKM3zz7jP7TBUHw";

    fn subject(token: &str, change: impl Fn(&mut Expected<'static>)) -> Result<String, String> {
        let keys =
            format!(r#"{{"keys":[{{"kty":"EC"}},{{"kty":"RSA","kid":"k1","n":"{MODULUS}","e":"AQAB"}}]}}"#);
        let mut expected = Expected {
            issuer: "http://127.0.0.1:9",
            client_id: "bowline",
            nonce: "n",
            now: Timestamp::from_micros(1_800_000_000_000_000),
        };
        change(&mut expected);
        subject_of(token, &serde_json::from_str(&keys).unwrap(), expected)
    }

    #[test]
    fn a_token_holds_for_what_it_was_made_for_alone() {
        assert_eq!(subject(TOKEN, |_| {}), Ok("ann".to_owned()));
        let refused = |change: fn(&mut Expected<'static>)| subject(TOKEN, change).unwrap_err();
        assert!(refused(|expected| expected.issuer = "http://127.0.0.1:8").contains("issuer"));
        assert!(refused(|expected| expected.client_id = "another").contains("client"));
        assert!(refused(|expected| expected.nonce = "m").contains("attempt"));
        assert!(refused(|expected| expected.now = Timestamp::from_micros(i64::MAX)).contains("run out"));
    }

    #[test]
    fn what_is_not_signed_by_the_provider_is_refused() {
        let (signed, signature) = TOKEN.rsplit_once('.').unwrap();
        let (header, claims) = signed.split_once('.').unwrap();
        let unsigned = URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#);
        let other = URL_SAFE_NO_PAD.encode(
            r#"{"iss":"http://127.0.0.1:9","aud":"bowline","sub":"eve","nonce":"n","exp":4102444800}"#,
        );
        for token in [
            format!("{unsigned}.{claims}."),
            format!("{header}.{other}.{signature}"),
            format!("{header}.{claims}."),
            signed.to_owned(),
            String::new(),
        ] {
            assert!(subject(&token, |_| {}).is_err(), "{token}");
        }
    }
}

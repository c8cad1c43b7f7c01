//! The browser session cookie, a credential that the page's scripts cannot read.
//!
//! A browser attaches cookies to every request to the node, including requests caused by another site. The
//! cookie is therefore accepted only together with an `x-csrf-token` header containing the token derived from
//! it. Only the node's own page has that token, and a third-party page cannot set the header. The token is
//! also part of the cookie's name, because a browser shares one cookie jar among all nodes on a host.

use std::fmt;
use std::time::Duration;

use axum::http::{HeaderMap, header};
use cookie::{Cookie, CookieBuilder, SameSite};
use sha2::{Digest as _, Sha256};

/// The header that carries the CSRF token.
const TOKEN_HEADER: &str = "x-csrf-token";

/// The prefix of the cookie name. The CSRF token follows it.
const NAME_PREFIX: &str = "bowline_";

/// The domain separator for the token's hash.
const DOMAIN: &[u8] = b"BOWLINE_CSRF_V1";

const TOKEN_BYTES: usize = 16;

/// The value of a session cookie.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct BrowserSessionCookie<'v>(&'v str);

impl fmt::Debug for BrowserSessionCookie<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PageCookie")
    }
}

impl<'v> BrowserSessionCookie<'v> {
    /// Wraps a cookie value, which consists of letters, digits, `-`, `_` and dots.
    pub fn new(value: &'v str) -> Self {
        Self(value)
    }

    /// Returns the request's session cookie, provided that the request also carries the matching CSRF token.
    pub fn from_headers(headers: &'v HeaderMap) -> Option<Self> {
        let token = headers.get(TOKEN_HEADER)?.to_str().ok()?;
        // HTTP/2 may send each cookie in a separate header.
        let texts = headers.get_all(header::COOKIE).iter().filter_map(|cookies| cookies.to_str().ok());
        let cookies = texts.flat_map(Cookie::split_parse).flatten();
        let named = cookies.filter(|cookie| cookie.name().strip_prefix(NAME_PREFIX) == Some(token));
        named.filter_map(|cookie| cookie.value_raw().map(Self)).find(|cookie| cookie.csrf_token() == token)
    }

    /// The raw cookie value.
    pub fn value(self) -> &'v str {
        self.0
    }

    /// The CSRF token that must accompany this cookie.
    pub fn csrf_token(self) -> String {
        let hash = Sha256::new().chain_update(DOMAIN).chain_update(self.0).finalize();
        hash.iter().take(TOKEN_BYTES).map(|byte| format!("{byte:02x}")).collect()
    }

    /// Returns the `Set-Cookie` value that stores the cookie for `lifetime`.
    ///
    /// No path is set, so the browser scopes the cookie to the directory of the request URL as it sees it,
    /// which also works behind a proxy's path prefix. The request's `Origin` header shows whether the page was
    /// served over HTTPS.
    pub fn set_cookie_header(self, request_headers: &HeaderMap, lifetime: Duration) -> String {
        let origin = request_headers.get(header::ORIGIN).and_then(|origin| origin.to_str().ok());
        let is_secure = origin.is_some_and(|origin| origin.starts_with("https:"));
        self.builder(self.0, lifetime).secure(is_secure).to_string()
    }

    /// Returns the `Set-Cookie` value that deletes the cookie.
    pub fn delete_cookie_header(self) -> String {
        self.builder("", Duration::ZERO).to_string()
    }

    fn builder(self, value: &'v str, lifetime: Duration) -> CookieBuilder<'v> {
        Cookie::build((format!("{NAME_PREFIX}{}", self.csrf_token()), value))
            .max_age(lifetime.try_into().unwrap_or(cookie::time::Duration::MAX))
            .http_only(true)
            .same_site(SameSite::Strict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(given: &[(&'static str, &str)]) -> HeaderMap {
        given.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn cookie_requires_matching_csrf_token() {
        let own = BrowserSessionCookie::new("abc.d-e_f");
        let other = BrowserSessionCookie::new("xyz");
        let sent = |cookie: BrowserSessionCookie<'_>| {
            cookie.set_cookie_header(&HeaderMap::new(), Duration::from_secs(9))
        };
        let pair = |cookie| sent(cookie).split(';').next().unwrap().to_owned();
        let both = format!("theme=dark; {}; {}", pair(other), pair(own));
        let token = own.csrf_token();
        let own_pair = pair(own);
        let token = token.as_str();
        let with = |cookies: &str, token: &str| headers(&[("cookie", cookies), ("x-csrf-token", token)]);
        assert_eq!(BrowserSessionCookie::from_headers(&with(&both, token)), Some(own));
        assert_eq!(BrowserSessionCookie::from_headers(&headers(&[("cookie", both.as_str())])), None);
        assert_eq!(BrowserSessionCookie::from_headers(&with(&both, "")), None);
        // A page that may set cookies for the host, but does not know the token.
        assert_eq!(
            BrowserSessionCookie::from_headers(&with(&format!("bowline_{token}=planted"), token)),
            None
        );
        let mut in_parts = headers(&[("cookie", "theme=dark"), ("x-csrf-token", token)]);
        in_parts.append("cookie", own_pair.parse().unwrap());
        assert_eq!(BrowserSessionCookie::from_headers(&in_parts), Some(own));
    }

    #[test]
    fn cookie_is_http_only_same_site_and_secure() {
        let cookie = BrowserSessionCookie::new("abc");
        let over =
            |origin: &str| cookie.set_cookie_header(&headers(&[("origin", origin)]), Duration::from_secs(60));
        let plain = over("http://localhost:8080");
        assert!(plain.ends_with("=abc; HttpOnly; SameSite=Strict; Max-Age=60"), "{plain}");
        assert_eq!(over("https://ops.example"), plain.replace("; Max-Age", "; Secure; Max-Age"));
        assert!(cookie.delete_cookie_header().ends_with("=; HttpOnly; SameSite=Strict; Max-Age=0"));
        assert!(!format!("{cookie:?}").contains("abc"));
    }
}

//! The cookie of a person who has signed in on a page: a credential that the page's scripts can't read.
//!
//! A browser adds a cookie to whatever it asks of the node, also where another site's page has caused the request. So a cookie
//! counts only beside the header `x-csrf-token` with the token that is made of it: the node's own page alone has that token, and a
//! foreign page can't set the header. The token is in the cookie's name, too, since a browser has one set of cookies for all nodes
//! of a host.

use std::fmt;
use std::time::Duration;

use axum::http::{HeaderMap, header};
use sha2::{Digest as _, Sha256};

/// The header with the token.
const TOKEN_HEADER: &str = "x-csrf-token";

/// How the name of the cookie begins; the token follows.
const NAME: &str = "bowline_";

/// The domain of the token's hash.
const DOMAIN: &[u8] = b"BOWLINE_CSRF_V1";

/// Bytes of the token.
const TOKEN_BYTES: usize = 16;

/// The value of a cookie that stands for a credential.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PageCookie<'v>(&'v str);

impl fmt::Debug for PageCookie<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PageCookie")
    }
}

impl<'v> PageCookie<'v> {
    /// A cookie with this value: letters, digits, `-`, `_` and dots.
    pub fn new(value: &'v str) -> Self {
        Self(value)
    }

    /// The cookie of a request that also has its token.
    pub fn of(headers: &'v HeaderMap) -> Option<Self> {
        let token = headers.get(TOKEN_HEADER)?.to_str().ok()?;
        // HTTP/2 may bring each cookie in a header of its own.
        let texts = headers.get_all(header::COOKIE).iter().filter_map(|cookies| cookies.to_str().ok());
        let mut cookies = texts.flat_map(|cookies| cookies.split(';')).filter_map(|cookie| {
            let (name, value) = cookie.trim().split_once('=')?;
            (name.strip_prefix(NAME) == Some(token)).then_some(Self(value))
        });
        cookies.find(|cookie| cookie.token() == token)
    }

    /// Its value.
    pub fn value(self) -> &'v str {
        self.0
    }

    /// The token that requests must have beside it.
    pub fn token(self) -> String {
        let hash = Sha256::new().chain_update(DOMAIN).chain_update(self.0).finalize();
        hash.iter().take(TOKEN_BYTES).map(|byte| format!("{byte:02x}")).collect()
    }

    /// `Set-Cookie` for a browser that is to keep it for so long. Without a path it belongs to the folder of the request's address, as
    /// the browser knows it, so it also works below a proxy's path. `asked` are the headers of the request, in which a browser tells
    /// whether the page came over https.
    pub fn kept(self, asked: &HeaderMap, lifetime: Duration) -> String {
        let origin = asked.get(header::ORIGIN).and_then(|origin| origin.to_str().ok());
        let secure = if origin.is_some_and(|origin| origin.starts_with("https:")) { "; Secure" } else { "" };
        let (name, seconds) = (self.token(), lifetime.as_secs());
        format!("{NAME}{name}={}; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}", self.0)
    }

    /// `Set-Cookie` for a browser that is to forget it.
    pub fn forgotten(self) -> String {
        format!("{NAME}{}=; Max-Age=0; HttpOnly; SameSite=Strict", self.token())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(given: &[(&'static str, &str)]) -> HeaderMap {
        given.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn a_cookie_counts_with_its_own_token_alone() {
        let (own, other) = (PageCookie::new("abc.d-e_f"), PageCookie::new("xyz"));
        let sent = |cookie: PageCookie<'_>| cookie.kept(&HeaderMap::new(), Duration::from_secs(9));
        let pair = |cookie| sent(cookie).split(';').next().unwrap().to_owned();
        let both = format!("theme=dark; {}; {}", pair(other), pair(own));
        let (token, own_pair) = (own.token(), pair(own));
        let token = token.as_str();
        let with = |cookies: &str, token: &str| headers(&[("cookie", cookies), ("x-csrf-token", token)]);
        assert_eq!(PageCookie::of(&with(&both, token)), Some(own));
        assert_eq!(PageCookie::of(&headers(&[("cookie", both.as_str())])), None);
        assert_eq!(PageCookie::of(&with(&both, "")), None);
        // A page that may set cookies for the host, but does not know the token.
        assert_eq!(PageCookie::of(&with(&format!("bowline_{token}=planted"), token)), None);
        let mut in_parts = headers(&[("cookie", "theme=dark"), ("x-csrf-token", token)]);
        in_parts.append("cookie", own_pair.parse().unwrap());
        assert_eq!(PageCookie::of(&in_parts), Some(own));
    }

    #[test]
    fn scripts_and_other_sites_never_get_it_and_https_keeps_it_there() {
        let cookie = PageCookie::new("abc");
        let over = |origin: &str| cookie.kept(&headers(&[("origin", origin)]), Duration::from_secs(60));
        let plain = over("http://localhost:8080");
        assert!(plain.ends_with("=abc; Max-Age=60; HttpOnly; SameSite=Strict"), "{plain}");
        assert_eq!(over("https://ops.example"), format!("{plain}; Secure"));
        assert!(cookie.forgotten().contains("=; Max-Age=0;"));
        assert!(!format!("{cookie:?}").contains("abc"));
    }
}

//! Answers for pages of other origins (CORS).
//!
//! The credentials of such a page come in headers that it sets itself. No answer allows its browser to add cookies, which are for the
//! node's own pages. A page of an origin that is not listed is refused by its browser: it gets no header that lets it read an answer.
//!
//! `tower-http`'s layer is not used because it responds to every `OPTIONS` request with 200. Here only a listed origin's preflight
//! is intercepted, and it gets 204.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

/// The sign for every origin.
const ANY: &str = "*";

/// Seconds for which a browser remembers what it may send; most of them take no more than two hours.
const PREFLIGHT_SECS: u64 = 600;

/// Origins such as `https://app.example`, or `*` for all: a list, or one text with commas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CrossOrigins(Vec<String>);

impl CrossOrigins {
    /// Whether no other origin's pages may read answers.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn allows(&self, origin: &HeaderValue) -> bool {
        let Ok(origin) = origin.to_str() else { return false };
        self.0.iter().any(|known| known == ANY || known.eq_ignore_ascii_case(origin))
    }

    fn parse<'a>(words: impl Iterator<Item = &'a str>) -> Result<Self, String> {
        words.map(str::trim).filter(|word| !word.is_empty()).map(origin).collect::<Result<_, _>>().map(Self)
    }
}

fn origin(word: &str) -> Result<String, String> {
    let authority = word.split_once("://").map(|(_, authority)| authority);
    let is_authority = |text: &str| {
        !text.is_empty()
            && text
                .chars()
                .all(|char| char.is_ascii_graphic() && !matches!(char, '/' | '?' | '#' | '@' | '*'))
    };
    match word == ANY || authority.is_some_and(is_authority) {
        true => Ok(word.to_owned()),
        false => Err(format!(
            "`{word}` is not a valid origin: use the form `https://app.example`, with any non-default port and no path, \
             or `*` for all origins"
        )),
    }
}

impl Serialize for CrossOrigins {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(&self.0)
    }
}

impl<'de> Deserialize<'de> for CrossOrigins {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Form {
            Text(String),
            List(Vec<String>),
        }
        let parsed = match Form::deserialize(deserializer)? {
            Form::Text(text) => Self::parse(text.split(',')),
            Form::List(words) => Self::parse(words.iter().map(String::as_str)),
        };
        parsed.map_err(D::Error::custom)
    }
}

/// Lets pages of these origins use the routes. Routes that are added later are not open to them.
pub fn open_to_pages(routes: Router, origins: CrossOrigins) -> Router {
    match origins.is_empty() {
        true => routes,
        false => routes.layer(middleware::from_fn_with_state(Arc::new(origins), for_pages)),
    }
}

/// Answers a browser's question whether a page may ask, and lets the pages of listed origins read what they asked for.
async fn for_pages(State(origins): State<Arc<CrossOrigins>>, request: Request, next: Next) -> Response {
    let headers = request.headers();
    let origin = headers.get(header::ORIGIN).filter(|origin| origins.allows(origin)).cloned();
    let asks_first =
        request.method() == Method::OPTIONS && headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
    let wanted = headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS).cloned();
    let mut response = match asks_first && origin.is_some() {
        true => may_ask(wanted),
        false => next.run(request).await,
    };
    let headers = response.headers_mut();
    // Without it a cache would give one origin's answer to another.
    headers.append(header::VARY, HeaderValue::from_static("origin"));
    if let Some(origin) = origin {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(ANY));
    }
    response
}

/// Any method and the headers that the page wants to send: routes and credentials decide as for every other client.
fn may_ask(wanted: Option<HeaderValue>) -> Response {
    let mut response = StatusCode::NO_CONTENT.into_response();
    let headers = response.headers_mut();
    headers.insert(
        header::ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("GET, HEAD, POST, PUT, PATCH, DELETE"),
    );
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from(PREFLIGHT_SECS));
    if let Some(wanted) = wanted {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, wanted);
    }
    response
}

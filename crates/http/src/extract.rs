//! Query, path and body extractors that reject requests with the standard error body.
//!
//! A body's size limit is checked before it is read, and again during decompression. No rejection is plain
//! text. Queries and bodies that deserialize into structs reject unknown fields.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, Write};

use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use bowline_types::{Code, JSON_TREE_BYTES_MAX, JsonUnfit, StoreId, StreamId, TenantId, check_json};
use flate2::write::MultiGzDecoder;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use utoipa::{IntoParams, ToSchema};

use crate::access::AccessControl;
use crate::bulk;
use crate::error::ApiError;
use crate::in_flight::IncomingBody;
use crate::linger;
use crate::meter::RequestMeter;
use crate::names::{field_names_of, normalize_object, normalize_query};
use crate::read_scope::common_parameters;

/// The number of compressed bytes to decompress at a time. They expand to at most 1 MiB, and the task yields
/// to other requests between chunks.
const COMPRESSED_CHUNK_BYTES: usize = 1 << 10;

/// The limit on compressed bytes that produce no output. An empty gzip member is small, but takes as long to
/// decompress as thousands of bytes.
const PADDING_BYTES_MAX: usize = 1 << 20;

/// Query parameters that identify a stream.
#[derive(Debug, Clone, Copy, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct StreamQuery {
    /// The tenant.
    #[param(value_type = String, format = "uuid")]
    pub tenant_id: TenantId,
    /// The store.
    #[param(value_type = String, format = "uuid")]
    pub store_id: StoreId,
}

impl StreamQuery {
    /// The stream.
    pub fn stream(self) -> StreamId {
        StreamId::new(self.tenant_id, self.store_id)
    }
}

/// The query string as a `T`.
#[derive(Debug)]
pub struct QueryStringParams<T>(pub T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for QueryStringParams<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        reject_nul(parts.uri.query().unwrap_or_default())?;
        let renamed = match field_names_of::<T>() {
            Some(names) => normalize_query(&parts.uri, names, common_parameters(&parts.method))?,
            None => None,
        };
        let query = Query::<T>::try_from_uri(renamed.as_ref().unwrap_or(&parts.uri));
        query
            .map(|Query(value)| Self(value))
            .map_err(|error| ApiError::new(Code::InvalidFieldValue, error.body_text()))
    }
}

/// The path's parameters as a `T`.
#[derive(Debug)]
pub struct PathParams<T>(pub T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for PathParams<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        reject_nul(parts.uri.path())?;
        let path = Path::<T>::from_request_parts(parts, state).await;
        path.map(|Path(value)| Self(value))
            .map_err(|error| ApiError::new(Code::InvalidFieldValue, error.body_text()))
    }
}

/// Rejects NUL characters, which stored text never contains and which would cause an error in PostgreSQL.
fn reject_nul(encoded: &str) -> Result<(), ApiError> {
    match encoded.contains("%00") {
        true => Err(ApiError::new(Code::InvalidFieldValue, "the URL contains a NUL character, `%00`")),
        false => Ok(()),
    }
}

/// The complete, decompressed body, bounded by the body size limit and the tenant's memory budget. A large
/// body waits for a bulk work permit.
#[derive(Debug)]
pub struct RawBody(pub Bytes);

impl RawBody {
    /// Reads a body and validates it with [`check_json`]. The memory for its parsed values is charged to the
    /// tenant until the response.
    ///
    /// # Errors
    /// The extractor's errors, 413 or 400 for values that [`parse_json`] rejects, or 503 if the tenant's
    /// memory budget is exhausted.
    async fn for_json<S: Send + Sync>(request: Request<Body>, state: &S) -> Result<Self, ApiError> {
        let meter = RequestMeter::from_extensions(request.extensions());
        let access = AccessControl::from_extensions(request.extensions())?.clone();
        let account = meter.account();
        let Self(bytes) = Self::from_request(request, state).await?;
        // Validate before charging, because the values of a rejected body may exceed the memory budget of all
        // tenants.
        meter.charge_parsed_values(&access, account, parsed_size_bytes(&bytes)?)?;
        Ok(Self(bytes))
    }
}

impl<S: Send + Sync> FromRequest<S> for RawBody {
    type Rejection = ApiError;

    async fn from_request(request: Request<Body>, _: &S) -> Result<Self, ApiError> {
        Self::read_up_to(request, 0).await
    }
}

impl RawBody {
    /// Reads a body of up to `bytes_max` or the configured limit, whichever is larger. Authorize the caller first.
    ///
    /// Boxed, so that crates with routes do not each compile reading and decompression.
    #[inline(never)]
    pub fn read_up_to(
        request: Request<Body>,
        bytes_max: usize,
    ) -> BoxFuture<'static, Result<Self, ApiError>> {
        Box::pin(Self::read(request, bytes_max))
    }

    async fn read(request: Request<Body>, bytes_max: usize) -> Result<Self, ApiError> {
        let access = AccessControl::from_extensions(request.extensions())?.clone();
        let max = access.limits().body_bytes_max.max(bytes_max);
        let too_large = || too_large_error(max);
        let is_packed = is_gzip(request.headers())?;
        if request.body().size_hint().lower() > max as u64 {
            // A client that sent `Expect` has not started sending the body, and reading would prompt it to.
            if !request.headers().contains_key(header::EXPECT) {
                linger::discard(request.into_body());
            }
            return Err(too_large());
        }
        let meter = RequestMeter::from_extensions(request.extensions());
        let account = meter.account();
        let mut incoming = IncomingBody::new(access.in_flight_memory(), account);
        let mut body = request.into_body();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| {
                let problem = format!("the body is incomplete: {error}");
                ApiError::new(Code::InvalidRequestBody, problem)
            })?;
            let Some(piece) = frame.data_ref() else { continue };
            if incoming.len() + piece.len() > max {
                linger::discard(body);
                return Err(too_large());
            }
            incoming.push(piece)?;
            if incoming.len() >= bulk::BODY_BYTES_MIN {
                access.bulk().yield_to_other_tenants(account).await;
                // Yield explicitly, because a fast sender always has the next chunk ready.
                tokio::task::yield_now().await;
            }
        }
        let mut body = incoming.finish();
        if is_packed {
            body = decompress(&body, max, IncomingBody::new(access.in_flight_memory(), account)).await?;
        }
        if body.len() >= bulk::BODY_BYTES_MIN {
            meter.hold_bulk_permit(access.bulk().acquire(account).await);
        }
        Ok(Self(body))
    }
}

fn too_large_error(max: usize) -> ApiError {
    ApiError::new(Code::PayloadTooLarge, format!("the body is larger than {max} bytes"))
}

/// Whether the body is gzip-compressed.
pub(crate) fn is_gzip(headers: &HeaderMap) -> Result<bool, ApiError> {
    let Some(coding) = headers.get(header::CONTENT_ENCODING) else { return Ok(false) };
    match coding.to_str().unwrap_or_default().trim().to_ascii_lowercase().as_str() {
        "" | "identity" => Ok(false),
        "gzip" | "x-gzip" => Ok(true),
        _ => {
            let message = "Content-Encoding: send the body uncompressed or compressed with gzip";
            Err(ApiError::new(Code::UnsupportedEncoding, message))
        }
    }
}

/// A sink for decompressed data that enforces the body's size and memory limits.
struct DecompressionSink {
    body: IncomingBody,
    max: usize,
    rejection: Option<ApiError>,
}

impl Write for DecompressionSink {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        let taken = match self.body.len() + piece.len() > self.max {
            true => Err(too_large_error(self.max)),
            false => self.body.push(piece),
        };
        match taken {
            Ok(()) => Ok(piece.len()),
            Err(refusal) => {
                self.rejection = Some(refusal);
                Err(io::ErrorKind::OutOfMemory.into())
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Decompresses a body one chunk at a time, because a small input may expand greatly and a large one may
/// produce no output.
pub(crate) async fn decompress(
    compressed: &[u8],
    max: usize,
    incoming: IncomingBody,
) -> Result<Bytes, ApiError> {
    let mut unpacked = MultiGzDecoder::new(DecompressionSink { body: incoming, max, rejection: None });
    let mut padding = 0_usize;
    for piece in compressed.chunks(COMPRESSED_CHUNK_BYTES) {
        let before = unpacked.get_ref().body.len();
        let written = unpacked.write_all(piece);
        written.map_err(|error| decompression_error(unpacked.get_mut(), &error))?;
        padding += piece.len().saturating_sub(unpacked.get_ref().body.len() - before);
        if padding > PADDING_BYTES_MAX {
            let message =
                "the compressed body is mostly padding: compress it in one piece, or send it uncompressed";
            return Err(ApiError::new(Code::InvalidRequestBody, message));
        }
        tokio::task::yield_now().await;
    }
    let ended = unpacked.try_finish();
    ended.map_err(|error| decompression_error(unpacked.get_mut(), &error))?;
    let whole = unpacked.finish().map_err(|error| invalid_gzip_error(&error))?;
    Ok(whole.body.finish())
}

fn decompression_error(unpacked: &mut DecompressionSink, error: &io::Error) -> ApiError {
    unpacked.rejection.take().unwrap_or_else(|| invalid_gzip_error(error))
}

fn invalid_gzip_error(error: &io::Error) -> ApiError {
    ApiError::new(Code::InvalidRequestBody, format!("the body cannot be decompressed: {error}"))
}

/// The body parsed as JSON, regardless of content type. The memory for its values is charged to the tenant
/// until the response.
#[derive(Debug)]
pub struct JsonBody<T>(pub T);

impl<T: DeserializeOwned> JsonBody<T> {
    /// Like the extractor, but treats an empty body as `{}`, because `curl -X POST` without parameters sends
    /// one.
    ///
    /// # Errors
    /// The errors of [`RawBody`] and [`parse_json`], or 503 if the tenant has no memory left for the values.
    pub async fn or_empty<S: Send + Sync>(request: Request<Body>, state: &S) -> Result<Self, ApiError> {
        let RawBody(bytes) = RawBody::for_json(request, state).await?;
        parse_checked(if bytes.is_empty() { b"{}".as_slice() } else { &bytes[..] }, &[]).map(Self)
    }
}

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request<Body>, state: &S) -> Result<Self, ApiError> {
        let RawBody(bytes) = RawBody::for_json(request, state).await?;
        parse_checked(&bytes, &[]).map(Self)
    }
}

/// The body of an operation without parameters: either empty or an empty object.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NoMembers)]
pub struct EmptyJsonBody {}

impl EmptyJsonBody {
    /// Parses a body that must be empty or an empty object.
    ///
    /// # Errors
    /// The same as [`parse_json`].
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        if body.trim_ascii().is_empty() { Ok(Self {}) } else { parse_json(body) }
    }
}

impl<S: Send + Sync> FromRequest<S> for EmptyJsonBody {
    type Rejection = ApiError;

    async fn from_request(request: Request<Body>, state: &S) -> Result<Self, ApiError> {
        let RawBody(body) = RawBody::from_request(request, state).await?;
        Self::parse(&body)
    }
}

/// Parses a body whose values fit into [`JSON_TREE_BYTES_MAX`] bytes of memory.
///
/// # Errors
/// 413 if the values need more memory. 400 if the body is not valid JSON for the type or has an unknown
/// field.
pub fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    parse_json_ignoring_fields(body, &[])
}

/// Like [`parse_json`], but allows and ignores the given additional fields.
///
/// # Errors
/// The same as [`parse_json`].
pub fn parse_json_ignoring_fields<T: DeserializeOwned>(
    body: &[u8],
    extra_fields: &[&'static str],
) -> Result<T, ApiError> {
    parsed_size_bytes(body)?;
    parse_checked(body, extra_fields)
}

/// Parses a body that has passed [`parsed_size_bytes`].
fn parse_checked<T: DeserializeOwned>(body: &[u8], extra_fields: &[&'static str]) -> Result<T, ApiError> {
    let object = match field_names_of::<T>() {
        Some(names) => normalize_object(body, names, extra_fields)?,
        None => Cow::Borrowed(body),
    };
    deserialize_with_path(&object)
}

/// Returns the memory needed for a body's parsed values. Rejects whatever [`check_json`] rejects.
fn parsed_size_bytes(body: &[u8]) -> Result<usize, ApiError> {
    check_json(body).map_err(|unfit| match unfit {
        JsonUnfit::TooLarge => {
            let problem =
                format!("the values of the body take more than {JSON_TREE_BYTES_MAX} bytes of memory");
            ApiError::new(Code::PayloadTooLarge, problem)
        }
        JsonUnfit::ReservedName => ApiError::new(Code::InvalidRequestBody, format!("the body: {unfit}")),
    })
}

/// Deserializes a body, without the checks of [`parse_json`].
///
/// Tracking the path allocates a string per field. Only the ingest route avoids that by parsing without it first, because
/// that compiles a second deserializer for its types.
///
/// # Errors
/// 400 with the path of the offending field, if the body is not a valid `T`.
pub fn deserialize_with_path<'de, T: Deserialize<'de>>(body: &'de [u8]) -> Result<T, ApiError> {
    let mut json = serde_json::Deserializer::from_slice(body);
    let value = serde_path_to_error::deserialize(&mut json).map_err(|error| invalid_json_error(&error))?;
    json.end().map_err(|error| invalid_json_error(&error))?;
    Ok(value)
}

fn invalid_json_error(problem: &dyn Display) -> ApiError {
    let problem = bowline_types::describe_mismatch(&problem.to_string());
    ApiError::new(Code::InvalidRequestBody, format!("the body: {problem}"))
}

/// Returns stored JSON verbatim for a response, or as a JSON string if it is not valid JSON. It is not parsed
/// into values, which could take many times as much memory.
pub fn json_or_text(stored: &str) -> Box<RawValue> {
    let json = RawValue::from_string(stored.to_owned());
    json.or_else(|_| to_raw_value(stored)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn body_limit_applies_to_parsed_size() {
        let objects = format!("[{}]", vec!["{\"\":1}"; 60_000].join(","));
        let refused = parse_json::<Value>(objects.as_bytes()).unwrap_err();
        assert_eq!(refused.code(), Code::PayloadTooLarge);
        let text = format!("\"{}\"", "x".repeat(objects.len()));
        assert!(parse_json::<Value>(text.as_bytes()).unwrap().is_string());
    }

    #[test]
    fn body_with_reserved_serde_key_is_rejected() {
        let refused = parse_json::<Value>(br#"{"a":{"$serde_json::private::RawValue":"[1]"}}"#).unwrap_err();
        assert_eq!(refused.code(), Code::InvalidRequestBody);
    }

    #[test]
    fn parameterless_operation_accepts_only_empty_body_or_object() {
        for body in ["", " \r\n", "{}", " { } "] {
            assert!(EmptyJsonBody::parse(body.as_bytes()).is_ok(), "{body:?}");
        }
        for body in [r#"{"destination":"/etc"}"#, "[]", "null", "0", "{", "{}{}"] {
            let refused = EmptyJsonBody::parse(body.as_bytes()).unwrap_err();
            assert_eq!(refused.code(), Code::InvalidRequestBody, "{body}");
        }
    }

    #[test]
    fn errors_name_the_path_and_trailing_text_is_rejected() {
        let message =
            |body: &str| parse_json::<Vec<Vec<u8>>>(body.as_bytes()).unwrap_err().message().to_owned();
        assert!(message("[[1], [2, true]]").contains("[1][1]: "));
        assert!(message("[[1]] []").contains("trailing characters"));
    }

    #[test]
    fn stored_json_is_returned_verbatim() {
        for (stored, expected) in
            [("{\"a\": [1e0]}", "{\"a\": [1e0]}"), ("{\"a\"", "\"{\\\"a\\\"\""), ("", "\"\"")]
        {
            assert_eq!(json_or_text(stored).get(), expected);
        }
    }
}

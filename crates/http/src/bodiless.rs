//! Requests whose method takes no body: GET, HEAD and DELETE.
//!
//! Such a request with a body is refused: if a deletion ignored a misplaced filter, it would delete everything. An
//! empty object is allowed. The credential is checked first, so a client without one learns that before anything else.

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::{Extensions, Method};
use bowline_types::Code;
use http_body_util::BodyExt as _;

use crate::error::ApiError;
use crate::extract::NoMembers;

/// Bytes of such a body that are read to learn whether it is empty.
const READ_BYTES_MAX: usize = 1 << 10;

/// The refusal of a request with such a body.
#[derive(Debug, Clone)]
struct Misplaced(ApiError);

/// Removes the body of a request whose method takes none, and notes in the request whether it had content.
pub(crate) async fn without_body(request: Request) -> Request {
    let has_none = matches!(*request.method(), Method::GET | Method::HEAD | Method::DELETE);
    if !has_none || request.body().is_end_stream() {
        return request;
    }
    let (mut head, body) = request.into_parts();
    if let Some(code) = fault(body).await {
        let message =
            format!("{} does not accept a body: pass parameters in the path and query string", head.method);
        head.extensions.insert(Misplaced(ApiError::new(code, message)));
    }
    Request::from_parts(head, Body::empty())
}

/// Refuses a request whose body was noted.
///
/// # Errors
/// `INVALID_REQUEST_BODY`, or `PAYLOAD_TOO_LARGE` for a body that was not read to its end.
pub(crate) fn refuse_body(extensions: &Extensions) -> Result<(), ApiError> {
    extensions.get::<Misplaced>().map_or(Ok(()), |Misplaced(refusal)| Err(refusal.clone()))
}

async fn fault(mut body: Body) -> Option<Code> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return Some(Code::InvalidRequestBody) };
        let Some(piece) = frame.data_ref() else { continue };
        if bytes.len() + piece.len() > READ_BYTES_MAX {
            return Some(Code::PayloadTooLarge);
        }
        bytes.extend_from_slice(piece);
    }
    NoMembers::parse(&bytes).is_err().then_some(Code::InvalidRequestBody)
}

//! Reads an HTTP response from an untrusted server.
//!
//! Errors never contain the URL, whose path or query often holds an API key.

/// Why a response was not received.
#[derive(Debug, thiserror::Error)]
pub enum ResponseError {
    /// The request or the connection failed. It is displayed as its innermost cause.
    #[error("{}", root_cause(.0))]
    Transport(reqwest::Error),
    /// The body is longer than this many bytes.
    #[error("the response exceeds {0} bytes")]
    TooLong(usize),
    /// The body would take too much memory when parsed.
    #[error("the response has too many values")]
    TooManyValues,
}

impl From<reqwest::Error> for ResponseError {
    fn from(error: reqwest::Error) -> Self {
        Self::Transport(error.without_url())
    }
}

/// Reads the whole body.
///
/// # Errors
/// The connection failed, or the body exceeds `bytes_max`.
pub async fn read_body(mut response: reqwest::Response, bytes_max: usize) -> Result<Vec<u8>, ResponseError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > bytes_max {
            return Err(ResponseError::TooLong(bytes_max));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

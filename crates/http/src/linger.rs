//! Reads the rest of an oversized body, so that its sender gets to see the error.
//!
//! Closing a socket with unread input resets the connection, and a client that is still sending then reports a network failure.
//! The response does not wait for this, and nothing that is read is kept.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use http_body_util::BodyExt as _;

/// The maximum number of bytes to discard. It equals the size of the largest file that the CLI reads in full.
const BYTES_MAX: u64 = 64 << 20;
const TIME_MAX: Duration = Duration::from_secs(10);

/// Discards the body in the background. The connection closes if the size or time limit is exceeded.
pub(crate) fn discard(mut body: Body) {
    if body.size_hint().lower() > BYTES_MAX {
        return;
    }
    bowline_runtime::spawn(tokio::time::timeout(TIME_MAX, async move {
        let mut bytes = 0;
        while bytes <= BYTES_MAX
            && let Some(Ok(frame)) = body.frame().await
        {
            bytes += frame.data_ref().map_or(0, |piece| piece.len() as u64);
            // Yield explicitly, because a fast sender always has the next chunk ready.
            tokio::task::yield_now().await;
        }
    }));
}

//! Streamed responses of unbounded length, produced one chunk at a time at the reader's pace.
//!
//! A chunk is produced only after the connection has taken the previous one, so an unread response holds just
//! a few chunks in memory. A chunk's memory is reserved before it is produced and held until the connection
//! has written it.
//!
//! Each additional MiB costs one rate limit unit, like an event of that size. A response that exhausts its
//! limit resumes when units become available. Only a few subsequent chunks are produced concurrently, which
//! keeps the store available for short requests. An error in the first chunk becomes the response. A later
//! error aborts the connection, so the client can tell that the response is truncated.

use std::io;
use std::time::Duration;

use axum::body::{Body, Bytes};
use bowline_types::Code;
use futures_util::stream;

use crate::connections::ConnectionSlot;
use crate::error::ApiError;
use crate::event_stream::StreamingClient;
use crate::in_flight::{WAIT_MAX, guard_chunk, memory_shortage_error};
use crate::limiter::{RateLimitReason, RateLimitRejection};
use crate::meter::RequestMeter;
use crate::shares::FairShareGuard;

/// The target payload size of a chunk. Its last event may exceed it.
pub const CHUNK_BYTES: usize = 256 << 10;

/// The maximum number of items in a chunk.
pub const CHUNK_ITEMS_MAX: usize = 500;

/// The number of response bytes per additional rate limit unit.
const UNIT_BYTES: usize = 1 << 20;

/// How long a response waits for its next chunk's memory before it is aborted.
const STALL_MAX: Duration = Duration::from_secs(30);

/// One chunk of a streamed response.
#[derive(Debug)]
pub struct ResponseChunk {
    /// The chunk's content.
    pub bytes: Vec<u8>,
    /// Whether this is the final chunk.
    pub is_last: bool,
}

/// Produces the chunks of a streamed response.
pub trait ResponseChunkSource: Send + 'static {
    /// The memory typically needed to produce a chunk, in bytes. It is reserved in advance.
    const CHUNK_MEMORY_BYTES: u64 = 1 << 20;

    /// Produces the next chunk. This is never called again after the last one.
    fn next(&mut self) -> impl Future<Output = Result<ResponseChunk, ApiError>> + Send;
}

impl StreamingClient {
    /// Builds a response body that streams `source` to this reader.
    ///
    /// # Errors
    /// Any error from the first chunk, or `SERVICE_UNAVAILABLE` if unread responses occupy the tenant's share
    /// of memory.
    pub async fn into_streaming_body<S: ResponseChunkSource>(self, mut source: S) -> Result<Body, ApiError> {
        let reservation = self.reserve(S::CHUNK_MEMORY_BYTES, WAIT_MAX).await?;
        let first = source.next().await?;
        let meter = RequestMeter::from_extensions(self.extensions());
        if first.is_last {
            // The response is already complete, so the middleware adjusts the reservation to its size.
            meter.set_reservation(reservation);
            return Ok(Body::from(first.bytes));
        }
        meter.mark_chunked();
        let unpaid_bytes = first.bytes.len();
        let first = stream::iter([Ok::<_, io::Error>(self.attach_reservation(first.bytes, reservation))]);
        let following =
            RemainingChunks { reader: self, source, uncharged_bytes: unpaid_bytes, is_finished: false };
        let remaining = stream::unfold(following, |mut following| async move {
            let piece = following.next().await?;
            Some((piece, following))
        });
        Ok(Body::from_stream(futures_util::StreamExt::chain(first, remaining)))
    }

    async fn reserve(&self, bytes: u64, time_max: Duration) -> Result<FairShareGuard, ApiError> {
        let under_way = self.access().in_flight_memory();
        let account = self.account();
        let reserved = tokio::time::timeout(time_max, under_way.reserve(account, bytes)).await;
        reserved.map_err(|_| memory_shortage_error(under_way.shortage(account, 1)))
    }

    /// Ties a chunk to its memory reservation until the connection has written it.
    fn attach_reservation(&self, bytes: Vec<u8>, reservation: FairShareGuard) -> Bytes {
        guard_chunk(
            bytes,
            reservation,
            self.extensions().get::<ConnectionSlot>().map(ConnectionSlot::slow_reader),
        )
    }

    /// Charges one unit, waiting until the rate limits allow it.
    async fn charge_unit(&self) -> Result<(), ApiError> {
        loop {
            match self.access().limiter().admit(&self.principal, 1).await {
                Ok(_) => return Ok(()),
                Err(RateLimitRejection { reason: RateLimitReason::Later { wait_us, .. }, .. }) => {
                    tokio::time::sleep(Duration::from_micros(wait_us.max(1).unsigned_abs())).await;
                }
                Err(RateLimitRejection { reason: RateLimitReason::Store(error), .. }) => {
                    return Err(error.into());
                }
                Err(RateLimitRejection { reason: RateLimitReason::Never { .. }, .. }) => {
                    return Err(ApiError::new(Code::RateLimitExceeded, "the rate limit allows no requests"));
                }
            }
        }
    }
}

/// The state for streaming the chunks after the first.
struct RemainingChunks<S> {
    reader: StreamingClient,
    source: S,
    uncharged_bytes: usize,
    is_finished: bool,
}

impl<S: ResponseChunkSource> RemainingChunks<S> {
    async fn next(&mut self) -> Option<io::Result<Bytes>> {
        if self.is_finished {
            return None;
        }
        let piece = self.produce_chunk().await;
        self.is_finished = piece.as_ref().map_or(true, |(_, is_last)| *is_last);
        Some(match piece {
            Ok((bytes, _)) => {
                self.uncharged_bytes += bytes.len();
                Ok(bytes)
            }
            Err(error) => {
                let code = error.code().as_str();
                tracing::warn!(component = "api", code, "Response interrupted");
                Err(io::Error::other(code))
            }
        })
    }

    async fn produce_chunk(&mut self) -> Result<(Bytes, bool), ApiError> {
        while self.uncharged_bytes >= UNIT_BYTES {
            self.reader.charge_unit().await?;
            self.uncharged_bytes -= UNIT_BYTES;
        }
        let reservation = self.reader.reserve(S::CHUNK_MEMORY_BYTES, STALL_MAX).await?;
        let _bulk_permit = self.reader.access().bulk().acquire(self.reader.account()).await;
        let _permit = self.reader.access().streaming_permits().acquire().await;
        let ResponseChunk { bytes, is_last } = self.source.next().await?;
        Ok((self.reader.attach_reservation(bytes, reservation), is_last))
    }
}

//! Answers of any length, made piece by piece at their reader's pace.
//!
//! A piece is made when the connection has taken the one before it, so an unread answer costs few pieces of memory. The memory of a
//! piece is reserved before it is made, and held until the connection has written it.
//! Each further MiB costs a unit of the rate limits, as an event of that size does; an answer whose limit is used up
//! goes on when units are free again. Few further pieces are made at once, so that short requests find the store free. An
//! error of the first piece is the answer; a later one cuts the connection, and the client sees that the end is missing.

use std::io;
use std::time::Duration;

use axum::body::{Body, Bytes};
use bowline_types::Code;
use futures_util::stream;

use crate::connections::Slot;
use crate::error::ApiError;
use crate::event_stream::Reader;
use crate::limiter::{Refusal, Refused};
use crate::meter::Meter;
use crate::shares::Share;
use crate::under_way::{WAIT_MAX, busy, held_piece};

/// Bytes of payload in one piece; its last event may exceed that.
pub const PIECE_BYTES: usize = 256 << 10;

/// Items in one piece.
pub const PIECE_ITEMS: usize = 500;

/// Bytes for which a further unit is charged.
const UNIT_BYTES: usize = 1 << 20;

/// Time that an answer waits for its next piece's memory before it is cut.
const STALL_MAX: Duration = Duration::from_secs(30);

/// One piece of an answer.
#[derive(Debug)]
pub struct Piece {
    /// Its bytes.
    pub bytes: Vec<u8>,
    /// Whether the answer ends with it.
    pub is_last: bool,
}

/// Makes the pieces of an answer.
pub trait AnswerSource: Send + 'static {
    /// Bytes of memory that making a piece takes, mostly: they are reserved before.
    const MAKING_BYTES: u64 = 1 << 20;

    /// The next piece; never called again after the last one.
    fn next(&mut self) -> impl Future<Output = Result<Piece, ApiError>> + Send;
}

impl Reader {
    /// The body of an answer to this reader.
    ///
    /// # Errors
    /// That of the first piece, or `SERVICE_UNAVAILABLE` if unread answers hold the tenant's share of memory.
    pub async fn answer<S: AnswerSource>(self, mut source: S) -> Result<Body, ApiError> {
        let room = self.reserve(S::MAKING_BYTES, WAIT_MAX).await?;
        let first = source.next().await?;
        let meter = Meter::of(self.extensions());
        if first.is_last {
            // The answer is whole, and the frame fits its memory.
            meter.keep_room(room);
            return Ok(Body::from(first.bytes));
        }
        meter.answers_in_pieces();
        let unpaid_bytes = first.bytes.len();
        let first = stream::iter([Ok::<_, io::Error>(self.held(first.bytes, room))]);
        let following = Following { reader: self, source, unpaid_bytes, is_over: false };
        let rest = stream::unfold(following, |mut following| async move {
            let piece = following.next().await?;
            Some((piece, following))
        });
        Ok(Body::from_stream(futures_util::StreamExt::chain(first, rest)))
    }

    async fn reserve(&self, bytes: u64, time_max: Duration) -> Result<Share, ApiError> {
        let (under_way, account) = (self.access().under_way(), self.account());
        let reserved = tokio::time::timeout(time_max, under_way.reserve(account, bytes)).await;
        reserved.map_err(|_| busy(under_way.shortage(account, 1)))
    }

    /// A piece with its memory, until the connection has written it.
    fn held(&self, bytes: Vec<u8>, room: Share) -> Bytes {
        held_piece(bytes, room, self.extensions().get::<Slot>().map(Slot::slow_reader))
    }

    /// Charges one unit, once the limits admit it.
    async fn pay(&self) -> Result<(), ApiError> {
        loop {
            match self.access().limiter().admit(&self.principal, 1).await {
                Ok(_) => return Ok(()),
                Err(Refused { refusal: Refusal::Later { wait_us, .. }, .. }) => {
                    tokio::time::sleep(Duration::from_micros(wait_us.max(1).unsigned_abs())).await;
                }
                Err(Refused { refusal: Refusal::Store(error), .. }) => return Err(error.into()),
                Err(Refused { refusal: Refusal::Never { .. }, .. }) => {
                    return Err(ApiError::new(Code::RateLimitExceeded, "the rate limit allows no requests"));
                }
            }
        }
    }
}

/// The pieces after the first one.
struct Following<S> {
    reader: Reader,
    source: S,
    unpaid_bytes: usize,
    is_over: bool,
}

impl<S: AnswerSource> Following<S> {
    async fn next(&mut self) -> Option<io::Result<Bytes>> {
        if self.is_over {
            return None;
        }
        let piece = self.piece().await;
        self.is_over = piece.as_ref().map_or(true, |(_, is_last)| *is_last);
        Some(match piece {
            Ok((bytes, _)) => {
                self.unpaid_bytes += bytes.len();
                Ok(bytes)
            }
            Err(error) => {
                let code = error.code().as_str();
                tracing::warn!(component = "api", code, "Response interrupted");
                Err(io::Error::other(code))
            }
        })
    }

    /// The next piece, and whether it is the last.
    async fn piece(&mut self) -> Result<(Bytes, bool), ApiError> {
        while self.unpaid_bytes >= UNIT_BYTES {
            self.reader.pay().await?;
            self.unpaid_bytes -= UNIT_BYTES;
        }
        let room = self.reader.reserve(S::MAKING_BYTES, STALL_MAX).await?;
        let _bulk_turn = self.reader.access().bulk().next(self.reader.account()).await;
        let _turn = self.reader.access().long_answers().acquire().await;
        let Piece { bytes, is_last } = self.source.next().await?;
        Ok((self.reader.held(bytes, room), is_last))
    }
}

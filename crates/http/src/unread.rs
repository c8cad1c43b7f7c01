//! Slow reader protection. A client that reads a response too slowly is disconnected, which frees the
//! response's memory.
//!
//! The kernel already closes a connection that reads nothing at all. This module closes one that reads only a
//! trickle, or that leaves one response unread while reading others. Event streams hold no memory of their
//! own and are exempt.

use std::sync::Arc;
use std::time::Duration;

use metrics::counter;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::metrics::SLOW_READERS;

/// The minimum number of response bytes that a client must read per stall timeout.
const READ_BYTES_PER_TIMEOUT_MIN: usize = 256 << 10;

/// Ends a connection whose client reads too slowly; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct SlowReaderLimit {
    closing: Arc<Notify>,
    stall_max: Duration,
}

/// A deadline for a client to read some bytes. The connection is closed unless this is dropped in time.
#[derive(Debug)]
pub(crate) struct ReadDeadlineGuard(AbortHandle);

impl SlowReaderLimit {
    /// Creates a limit that notifies `closing` to close the connection. The client may go without reading for
    /// `stall_max`.
    pub(crate) fn new(closing: Arc<Notify>, stall_max: Duration) -> Self {
        Self { closing, stall_max }
    }

    /// Starts the deadline for reading `bytes`: one stall timeout, plus another for each 256 KiB.
    pub(crate) fn start_deadline(&self, bytes: usize) -> ReadDeadlineGuard {
        let parts = u32::try_from(bytes.div_ceil(READ_BYTES_PER_TIMEOUT_MIN)).unwrap_or(u32::MAX);
        let time_max = self.stall_max.saturating_mul(parts.saturating_add(1));
        let closing = Arc::clone(&self.closing);
        let waiting = bowline_runtime::spawn(async move {
            tokio::time::sleep(time_max).await;
            counter!(SLOW_READERS).increment(1);
            closing.notify_one();
        });
        ReadDeadlineGuard(waiting.abort_handle())
    }
}

impl Drop for ReadDeadlineGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn only_expired_read_deadline_closes_connection() {
        let closing = Arc::new(Notify::new());
        let limit = SlowReaderLimit::new(Arc::clone(&closing), Duration::from_millis(1));
        let taken = limit.start_deadline(1);
        let patient = SlowReaderLimit { stall_max: Duration::MAX, ..limit.clone() };
        let unread = usize::MAX;
        let kept = patient.start_deadline(unread);
        drop(taken);
        assert!(closing.notified().now_or_never().is_none());
        let late = limit.start_deadline(READ_BYTES_PER_TIMEOUT_MIN);
        tokio::time::timeout(Duration::from_secs(20), closing.notified()).await.expect("the connection ends");
        drop((kept, late));
    }
}

//! Waits for a state that a test expects, with one polling loop and one deadline. The pause between polls
//! grows with the time waited and with the cost of a poll, because other tests need the processors. All times are on Tokio's
//! clock, so they follow `tokio::time::pause`.
//!
//! [`wait_until_true`] and [`wait_until_described`] take a closure that returns a future. Use them in a test that must be `Send`,
//! which the compiler often cannot prove for the future of an `AsyncFnMut`. [`wait_until_mut`] and [`wait_for_some`]
//! take an `AsyncFnMut`, which can change what it captures.

use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

/// The timeout for reaching an expected state. It allows for a busy machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The longest pause after a slow poll, such as one that starts a process.
const SLOW_POLL_PAUSE_MAX: Duration = Duration::from_millis(300);
/// The description in the failure message if the caller gives none.
const DEFAULT_DESCRIPTION: &str = "the awaited state";

/// Awaits a future, and panics at the deadline.
pub async fn within_deadline<T>(what: impl Future<Output = T>) -> T {
    timeout(DEADLINE, what).await.unwrap_or_else(|_| time_out(DEFAULT_DESCRIPTION))
}

/// Polls until the condition returns true, and panics at the deadline.
pub async fn wait_until_true<F: Future<Output = bool>>(condition: impl FnMut() -> F) {
    wait_until_described(DEFAULT_DESCRIPTION, condition).await;
}

/// Like [`wait_until_true`], with a description for the failure message.
pub async fn wait_until_described<F: Future<Output = bool>>(what: &str, condition: impl FnMut() -> F) {
    poll(what, condition, |mut condition| async move {
        if condition().await { Break(()) } else { Continue(condition) }
    })
    .await;
}

/// Like [`wait_until_true`], for a closure that changes what it captures.
pub async fn wait_until_mut(condition: impl AsyncFnMut() -> bool) {
    poll(DEFAULT_DESCRIPTION, condition, |mut condition| async move {
        if condition().await { Break(()) } else { Continue(condition) }
    })
    .await;
}

/// Polls a closure and returns its first `Some`. At the deadline, it panics with the description `what`.
pub async fn wait_for_some<T>(what: &str, probe: impl AsyncFnMut() -> Option<T>) -> T {
    poll(what, probe, |mut probe| async move {
        let found = probe().await;
        found.map_or(Continue(probe), Break)
    })
    .await
}

/// Repeats `step` until it breaks. Each step takes the caller's closure by value and gives it back, so that
/// the loop works with both kinds of closure.
async fn poll<C, T, F>(what: &str, mut closure: C, mut step: impl FnMut(C) -> F) -> T
where
    F: Future<Output = ControlFlow<T, C>>,
{
    let began = Instant::now();
    // The box keeps the caller's future small.
    let polling = Box::pin(async move {
        loop {
            let polled = Instant::now();
            closure = match step(closure).await {
                Break(found) => return found,
                Continue(returned) => returned,
            };
            let for_waiting = (began.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX);
            let for_cost = (polled.elapsed() * 4).min(began.elapsed() / 2).min(SLOW_POLL_PAUSE_MAX);
            sleep(for_waiting.max(for_cost)).await;
        }
    });
    timeout(DEADLINE, polling).await.unwrap_or_else(|_| time_out(what))
}

fn time_out(what: &str) -> ! {
    panic!("timed out after {DEADLINE:?} waiting for: {what}")
}

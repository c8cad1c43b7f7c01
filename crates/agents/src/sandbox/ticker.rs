//! The clock of deadlines: raises the engine's epoch at a fixed rate, and sleeps while no agent has been called for
//! half a second.
//!
//! Calls take microseconds, so a call costs this file two additions and wakes nothing while the clock runs. This file
//! refuses to decide what a missed deadline means.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The length of a tick: a call ends at most this long after its deadline.
const TICK: Duration = Duration::from_millis(10);

/// Ticks without a call under way after which the clock sleeps.
const IDLE_TICKS: u32 = 50;

#[derive(Debug, Default)]
struct TickerState {
    /// Calls under way.
    running: AtomicUsize,
    is_asleep: AtomicBool,
    is_closed: AtomicBool,
}

/// The thread that ticks. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Ticker {
    state: Arc<TickerState>,
    thread: Option<JoinHandle<()>>,
}

/// A guard: a call is under way while it lives.
#[derive(Debug)]
pub(super) struct Running<'a>(&'a TickerState);

impl Ticker {
    /// Starts the thread, which raises the epoch at each tick.
    ///
    /// # Errors
    /// The system refuses a thread.
    pub(super) fn start(raise: impl Fn() + Send + 'static) -> io::Result<Self> {
        let state = Arc::new(TickerState::default());
        let ticking = Arc::clone(&state);
        let thread =
            thread::Builder::new().name("agents-ticker".to_owned()).spawn(move || ticking.tick(raise))?;
        Ok(Self { state, thread: Some(thread) })
    }

    /// Deadlines are checked while the returned guard lives.
    pub(super) fn running(&self) -> Running<'_> {
        self.state.running.fetch_add(1, Ordering::SeqCst);
        if self.state.is_asleep.load(Ordering::SeqCst) {
            self.wake();
        }
        Running(&self.state)
    }

    fn wake(&self) {
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.state.is_closed.store(true, Ordering::SeqCst);
        self.wake();
        if let Some(thread) = self.thread.take() {
            // It only sleeps and counts; a panic of it has been printed.
            let _ = thread.join();
        }
    }
}

impl TickerState {
    fn tick(&self, raise: impl Fn()) {
        let mut idle_ticks = 0;
        while !self.is_closed.load(Ordering::SeqCst) {
            thread::sleep(TICK);
            raise();
            idle_ticks = if self.is_idle() { idle_ticks + 1 } else { 0 };
            if idle_ticks >= IDLE_TICKS {
                self.sleep();
                idle_ticks = 0;
            }
        }
    }

    /// Waits for the next call. A call first raises the count and then checks whether the clock sleeps; the clock first
    /// marks itself as asleep and then checks the count. So one of them always sees the other.
    fn sleep(&self) {
        self.is_asleep.store(true, Ordering::SeqCst);
        while self.is_idle() && !self.is_closed.load(Ordering::SeqCst) {
            thread::park();
        }
        self.is_asleep.store(false, Ordering::SeqCst);
    }

    fn is_idle(&self) -> bool {
        self.running.load(Ordering::SeqCst) == 0
    }
}

/// The number of ticks after which at least this time has passed.
pub(super) fn ticks_in(time: Duration) -> u64 {
    u64::try_from(time.as_millis() / TICK.as_millis()).unwrap_or(u64::MAX - 1) + 1
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    fn wait_until(is_met: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !is_met() {
            assert!(Instant::now() < deadline, "it never happens");
            thread::park_timeout(Duration::from_millis(1));
        }
    }

    #[test]
    fn a_call_wakes_the_clock_that_has_fallen_asleep() {
        let ticks = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&ticks);
        let ticker = Ticker::start(move || {
            counted.fetch_add(1, Ordering::SeqCst);
        });
        let ticker = ticker.unwrap();
        wait_until(|| ticker.state.is_asleep.load(Ordering::SeqCst));
        let seen = ticks.load(Ordering::SeqCst);
        let _running = ticker.running();
        wait_until(|| ticks.load(Ordering::SeqCst) > seen + 1);
    }

    #[test]
    fn a_deadline_never_comes_early() {
        let millis = [0, 9, 10, 5_000].map(|millis| ticks_in(Duration::from_millis(millis)));
        assert_eq!(millis, [1, 1, 2, 501]);
    }
}

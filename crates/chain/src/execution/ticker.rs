//! The clock of deadlines: raises the engine's epoch at a fixed rate while something runs, and sleeps otherwise.
//!
//! A deadline guards the node, never the chain's rules: gas bounds what a contract does, and a block is replayed
//! without a deadline. This file refuses to decide what a missed deadline means.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bowline_wasm::Engine;

/// Milliseconds of one tick: a deadline is met this much late at most.
pub const TICK_MS: u64 = 20;

#[derive(Debug, Default)]
struct State {
    running: usize,
    closed: bool,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

/// The thread that ticks. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Ticker {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

/// Keeps the ticker running while it lives.
#[derive(Debug)]
pub(super) struct Running<'a>(&'a Shared);

impl Ticker {
    /// Starts the thread.
    ///
    /// # Errors
    /// The system gives no thread.
    pub(super) fn start(engine: Engine) -> std::io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let ticking = Arc::clone(&shared);
        let thread =
            thread::Builder::new().name("chain-ticker".to_owned()).spawn(move || tick(&ticking, &engine))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    pub(super) fn running(&self) -> Running<'_> {
        self.shared.change(|state| state.running += 1);
        Running(&self.shared)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.change(|state| state.running -= 1);
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.shared.change(|state| state.closed = true);
        if let Some(thread) = self.thread.take() {
            // It only sleeps and counts; a panic of it has been printed.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner));
        self.changed.notify_all();
    }
}

fn tick(shared: &Shared, engine: &Engine) {
    loop {
        let idle = shared.state.lock().unwrap_or_else(PoisonError::into_inner);
        let state = shared
            .changed
            .wait_while(idle, |state| state.running == 0 && !state.closed)
            .unwrap_or_else(PoisonError::into_inner);
        if state.closed {
            return;
        }
        drop(state);
        thread::sleep(Duration::from_millis(TICK_MS));
        engine.tick();
    }
}

/// Ticks until a deadline, at least one.
pub(super) fn ticks_until(deadline: Instant) -> u64 {
    let left = deadline.saturating_duration_since(Instant::now());
    u64::try_from(left.as_millis()).unwrap_or(u64::MAX) / TICK_MS + 1
}

//! The parts that all agents of this node share: the queue, the gate, the alarms, the room for messages, and the
//! counts.
//!
//! It is apart from the host, so that an agent can join the queue without keeping the whole host alive. This file
//! refuses to decide anything itself.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::alarms::Alarms;
use super::budget::MailboxBudget;
use super::gate::Gate;
use super::queue::RunQueue;
use super::tally::Meters;

/// Dead letters of messages that were only in memory, on their way to the disk. With more of them, agents wait for the
/// disk.
const LETTERS_MAX: usize = 10_000;

/// The shared parts.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) queue: RunQueue,
    pub(super) gate: Gate,
    pub(super) alarms: Alarms,
    pub(super) budget: MailboxBudget,
    pub(super) meters: Meters,
    /// Each backup that pauses this node holds a receiver.
    pub(super) backups: tokio::sync::watch::Sender<()>,
    /// Drains under way: meanwhile clients' messages are refused.
    drains: AtomicUsize,
    letters: AtomicUsize,
}

/// A guard: clients' messages are refused while it lives.
#[derive(Debug)]
pub(super) struct Draining<'n>(&'n Node);

impl Drop for Draining<'_> {
    fn drop(&mut self) {
        self.0.drains.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Node {
    pub(super) fn new(gate: Gate, budget: MailboxBudget, meters: Meters) -> Self {
        Self {
            queue: RunQueue::new(meters.threads()),
            gate,
            alarms: Alarms::default(),
            budget,
            meters,
            backups: tokio::sync::watch::Sender::new(()),
            drains: AtomicUsize::new(0),
            letters: AtomicUsize::new(0),
        }
    }

    pub(super) fn is_draining(&self) -> bool {
        self.drains.load(Ordering::Relaxed) > 0
    }

    /// Refuses clients' messages while the returned guard lives.
    pub(super) fn drain(&self) -> Draining<'_> {
        self.drains.fetch_add(1, Ordering::Relaxed);
        Draining(self)
    }

    /// Whether one more dead letter may wait for the disk; [`Self::end_letter`] gives its room back.
    pub(super) fn begin_letter(&self) -> bool {
        let is_free = self.letters.fetch_add(1, Ordering::Relaxed) < LETTERS_MAX;
        if !is_free {
            self.end_letter();
        }
        is_free
    }

    pub(super) fn end_letter(&self) {
        self.letters.fetch_sub(1, Ordering::Relaxed);
    }
}

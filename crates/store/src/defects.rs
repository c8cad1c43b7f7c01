//! Deliberate defects: each breaks one invariant where the product keeps it, to prove that the simulation finds it.
//!
//! Only debug builds contain this file, and only the simulation calls [`plant`]. A defect
//! is planted for the whole process and stays until it ends.

use std::sync::OnceLock;

/// The deliberate defect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    /// SQLite answers an append before its transaction commits (against invariant 1).
    AcknowledgeBeforeCommit,
    /// Each sixteenth number of a stream is left out (against invariant 2).
    SkipNumber,
    /// A projection moves its cursor in a transaction before that of its effects (against invariant 5).
    MoveCursorBeforeEffects,
    /// SQLite keeps writing after a checkpoint has failed (against invariant 1).
    IgnoreFailedCheckpoint,
}

static PLANTED: OnceLock<Defect> = OnceLock::new();

/// Plants a defect; the first one of a process counts.
pub fn plant(defect: Defect) {
    PLANTED.get_or_init(|| defect);
}

/// Whether that defect was planted.
pub fn is_planted(defect: Defect) -> bool {
    PLANTED.get() == Some(&defect)
}

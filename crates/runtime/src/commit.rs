//! The Git commit from which the running program was built.
//!
//! The binary sets it at startup. No library embeds it, so a new commit rebuilds only the binary's crate.

use std::sync::OnceLock;

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Records the program's commit. Later calls have no effect.
pub fn set_build_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The program's commit, if it is known.
pub fn build_commit() -> Option<&'static str> {
    COMMIT.get().copied()
}

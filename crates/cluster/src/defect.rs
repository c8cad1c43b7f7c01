//! Planted defects, which prove that the history checker can fail.
//!
//! Debug builds read `BOWLINE_CLUSTER_DEFECT`. Release builds do not contain the switch.

/// Whether leases never run out, and the commands of ended sessions are applied.
pub fn skips_fencing() -> bool {
    is_planted("no-fencing")
}

/// Whether repeated commands are applied again.
pub(crate) fn skips_serials() -> bool {
    is_planted("no-serials")
}

#[cfg(debug_assertions)]
fn is_planted(name: &str) -> bool {
    static DEFECT: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    DEFECT.get_or_init(|| std::env::var("BOWLINE_CLUSTER_DEFECT").unwrap_or_default()) == name
}

#[cfg(not(debug_assertions))]
fn is_planted(_: &str) -> bool {
    false
}

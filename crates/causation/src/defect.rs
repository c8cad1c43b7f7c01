//! Planted defects, which prove that the whole-product test can fail.
//!
//! Debug builds read `BOWLINE_PLANTED_DEFECT`. Release builds do not contain the switch.

/// Whether the defect with this name is planted.
pub fn is_planted(name: &str) -> bool {
    static DEFECT: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    cfg!(debug_assertions)
        && DEFECT.get_or_init(|| std::env::var("BOWLINE_PLANTED_DEFECT").unwrap_or_default()) == name
}

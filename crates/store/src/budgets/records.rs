//! The used part of a rate limit, as the processes share it.
//!
//! A store only keeps it and decides which process was first; what the charges mean is the limiter's business.

use bowline_types::Timestamp;

/// One budget as it is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BudgetRecord {
    /// The account, such as `tenant:UUID`.
    pub name: String,
    /// Grows with every change, also over a deletion.
    pub version: u64,
    /// The charged units, in the limiter's own words.
    pub charges: String,
    /// When its charges have all lapsed.
    pub expires_at: Timestamp,
}

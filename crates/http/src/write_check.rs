//! The common part of the routes that validate a write without performing it.
//!
//! Such a route reports quotas instead of enforcing them, because only the client knows which other writes precede this one.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The result of validating a write without performing it. The write is valid if it fits its quotas.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct WriteCheck {
    /// The quotas that apply to the write.
    pub quotas: Vec<QuotaDemand>,
    /// Whether the write changes a source's secret, or the `config` of an action or endpoint, including its secrets.
    pub changes_settings: bool,
}

/// What a write needs of one quota. It fits if `required` is 0, or at most `available` minus the `consumed` of earlier writes.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct QuotaDemand {
    /// The setting that defines the quota, or a description if there is none.
    pub name: String,
    /// What remains now; negative if the quota is already exceeded.
    pub available: i64,
    /// What must remain for the write to succeed.
    pub required: i64,
    /// By how much the write reduces what remains; negative if it frees some.
    pub consumed: i64,
}

impl QuotaDemand {
    /// Creates the demand for a write that leaves this quota's usage unchanged.
    pub fn new(name: &str, limit: u64, used: u64) -> Self {
        Self { name: name.to_owned(), available: to_i64(limit) - to_i64(used), required: 0, consumed: 0 }
    }

    /// Records that the write adds this amount to the usage.
    #[must_use]
    pub fn adding(self, amount: u64) -> Self {
        self.replacing(0, amount)
    }

    /// Records that the write replaces the amount `before` with `after`.
    #[must_use]
    pub fn replacing(self, before: u64, after: u64) -> Self {
        let consumed = to_i64(after) - to_i64(before);
        Self { required: consumed.max(0), consumed, ..self }
    }

    /// Records that this amount must still be available for the write, regardless of how much it consumes.
    #[must_use]
    pub fn requiring(self, amount: u64) -> Self {
        Self { required: to_i64(amount), ..self }
    }
}

fn to_i64(amount: u64) -> i64 {
    i64::try_from(amount).unwrap_or(i64::MAX)
}

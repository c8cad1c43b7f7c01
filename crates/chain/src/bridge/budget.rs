//! The daily credit budget: whether a write may be signed today.
//!
//! A fee is counted when its write is signed, and stored with the signature. Each kind of write stops at its own share of the
//! budget, so metadata cannot use up what payments need, nor payments what anchors need. Upkeep is exempt. This file does no I/O.

use bowline_accumulate::CREDIT_UNITS;
use serde::{Deserialize, Serialize};

use super::row::Item;

/// The smallest share of this budget still covers the largest write, which costs 8 credits.
pub(super) const BUDGET_CREDITS_MIN: u64 = 20;

const DAY_MS: i64 = 86_400_000;

/// The fees of one UTC day.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Spending {
    /// Days since 1970.
    pub(super) day: i64,
    /// Hundredths of a credit.
    pub(super) units: u64,
}

impl Spending {
    /// The spending of the day of `now_ms`. An earlier day starts at zero too, so a clock that ran ahead blocks nothing later.
    pub(super) fn at(self, now_ms: i64) -> Self {
        let day = now_ms.div_euclid(DAY_MS);
        if day == self.day { self } else { Self { day, units: 0 } }
    }

    /// The spending after a write of `fee_units`; none if the write must wait. A budget of 0 is unlimited.
    pub(super) fn charge(self, item: Item, fee_units: u64, budget_credits: u64) -> Option<Self> {
        let percent = match item {
            Item::Account(_) | Item::Takeover(_) | Item::Credits(_) => return Some(self),
            Item::Anchor => 100,
            Item::Operation { .. } => 80,
            Item::Metadata(_) => 50,
        };
        let units = self.units.saturating_add(fee_units);
        let units_max = budget_credits.saturating_mul(CREDIT_UNITS * percent) / 100;
        (budget_credits == 0 || units <= units_max).then_some(Self { units, ..self })
    }
}

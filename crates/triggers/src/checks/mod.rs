//! The health checks of triggers: what an operator asks when events are not matched, each a pure function of
//! [`TriggerFacts`].
//!
//! No check gathers facts. Without a trigger there is nothing to judge; the fix of a finding is a command or a setting that
//! exists.

mod endpoints;
pub(crate) mod finality;
mod matching;
mod protection;
mod servers;
mod signers;

use bowline_deliveries::UnadoptedOwner;
use bowline_runtime::{Check, Fact, Finding};
use bowline_store::StoreFacts;
use bowline_types::Timestamp;

use crate::tables::{DisabledEndpoint, MatchingFacts};

/// Everything that these checks look at.
#[derive(Debug, Clone)]
pub struct TriggerFacts {
    /// The store.
    pub store: Fact<StoreFacts>,
    /// The tables of matching.
    pub matching: Fact<MatchingFacts>,
    /// Jobs that wait.
    pub waiting_jobs: Fact<u64>,
    /// Endpoints that the node has disabled in the last week, since their receivers fail.
    pub disabled_endpoints: Fact<Vec<DisabledEndpoint>>,
    /// The first triggers that select one of the node's event types from any signer, each with that type.
    pub unguarded: Fact<Vec<(String, String)>>,
    /// The first triggers that call a contract for EVM logs without `await_finality`.
    pub early_payments: Fact<Vec<uuid::Uuid>>,
    /// The triggers and endpoints that reach a protected destination without an administrator's consent.
    pub unadopted: Fact<Vec<UnadoptedOwner>>,
    /// The present time on this machine.
    pub now: Timestamp,
}

/// Every check, in the order in which an operator would go.
pub const CHECKS: &[Check<TriggerFacts>] = &[
    Check { name: "matching", about: "events are matched as they arrive", judge: matching::matching },
    Check { name: "set_aside", about: "every event could be matched", judge: matching::set_aside },
    Check {
        name: "endpoints",
        about: "no endpoint was disabled for receiver failures",
        judge: endpoints::endpoints,
    },
    Check {
        name: "signed_by",
        about: "no trigger takes a client's event for the node's",
        judge: signers::signers,
    },
    Check {
        name: "payment_finality",
        about: "no contract is called for a log that is not final",
        judge: finality::payment_finality,
    },
    Check {
        name: "protected_destinations",
        about: "no trigger or endpoint bypasses an approval",
        judge: protection::protected_destinations,
    },
    Check { name: "db_active", about: "few statements are running concurrently", judge: servers::active },
];

/// The checks' thresholds, in one place, with the unit in the name. They are the runbook's.
mod threshold {
    /// Events that matching may be behind.
    pub(super) const BEHIND_EVENTS: u64 = 1_000;
    /// That events may wait while none is matched.
    pub(super) const STILL_SECS: i64 = 90;
    /// Statements at a time.
    pub(super) const ACTIVE_WARN: u64 = 50;
    /// Statements at a time.
    pub(super) const ACTIVE_FAIL: u64 = 100;
}

/// One fact of the store, or the finding that it is not there.
fn fact<T>(facts: &TriggerFacts, pick: impl FnOnce(&StoreFacts) -> &Fact<T>) -> Result<&T, Finding> {
    let store = facts.store.as_ref().map_err(|reason| Finding::skipped(format!("no store: {reason}")))?;
    pick(store).as_ref().map_err(|reason| StoreFacts::missing(reason))
}

/// The facts of matching, or the finding that they are not there.
fn matching_facts(facts: &TriggerFacts) -> Result<&MatchingFacts, Finding> {
    facts.matching.as_ref().map_err(|reason| Finding::skipped(format!("no store: {reason}")))
}

/// Whole seconds from then to now.
fn secs_since(then: Timestamp, now: Timestamp) -> i64 {
    (now.micros() - then.micros()) / 1_000_000
}

#[cfg(test)]
mod tests;

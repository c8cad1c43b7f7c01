//! Health checks that help an operator diagnose why events are not being matched. Each is a pure function of
//! [`TriggerFacts`].
//!
//! Checks never gather facts themselves. If there are no triggers, there is nothing to evaluate. The fix in a
//! finding always names a real command or setting.

mod definitions;
mod endpoints;
mod matching;
mod protection;
mod servers;

use bowline_deliveries::UnauthorizedDestinationSender;
use bowline_runtime::{CheckFinding, Fact, HealthCheck};
use bowline_store::StoreFacts;
use bowline_types::Timestamp;

use crate::tables::{DisabledEndpoint, MatchingFacts};

/// The inputs to these checks.
#[derive(Debug, Clone)]
pub struct TriggerFacts {
    /// Diagnostic facts about the store.
    pub store: Fact<StoreFacts>,
    /// Statistics from the matching tables.
    pub matching: Fact<MatchingFacts>,
    /// The number of waiting jobs.
    pub waiting_jobs: Fact<u64>,
    /// Endpoints that the node disabled in the last week because their receivers were failing.
    pub disabled_endpoints: Fact<Vec<DisabledEndpoint>>,
    /// The first few triggers whose templates render a missing field as empty, without saying so.
    pub with_lenient_templates: Fact<Vec<uuid::Uuid>>,
    /// The first few triggers with a `not_followed_by` that lacks `same`.
    pub without_correlation: Fact<Vec<uuid::Uuid>>,
    /// The first few triggers whose author's last API key was revoked.
    pub with_revoked_author: Fact<Vec<uuid::Uuid>>,
    /// The triggers and endpoints that reach a protected destination without an administrator's consent.
    pub unadopted: Fact<Vec<UnauthorizedDestinationSender>>,
    /// The current time on this machine.
    pub now: Timestamp,
}

/// All checks, in the order in which an operator would investigate.
pub const CHECKS: &[HealthCheck<TriggerFacts>] = &[
    HealthCheck {
        name: "matching",
        about: "events are matched as they arrive",
        evaluate: matching::check_matching_progress,
    },
    HealthCheck {
        name: "set_aside",
        about: "every event could be matched",
        evaluate: matching::check_set_aside_events,
    },
    HealthCheck {
        name: "endpoints",
        about: "no endpoint was disabled for receiver failures",
        evaluate: endpoints::check_disabled_endpoints,
    },
    HealthCheck {
        name: "missing_fields",
        about: "no template hides a missing field",
        evaluate: definitions::check_missing_fields,
    },
    HealthCheck {
        name: "follow_ups",
        about: "every not_followed_by says which events belong together",
        evaluate: definitions::check_correlation,
    },
    HealthCheck {
        name: "trigger_authors",
        about: "no trigger or endpoint waits for adoption",
        evaluate: definitions::check_authors,
    },
    HealthCheck {
        name: "protected_destinations",
        about: "no trigger or endpoint bypasses an approval",
        evaluate: protection::protected_destinations,
    },
    HealthCheck {
        name: "db_active",
        about: "few statements are running concurrently",
        evaluate: servers::check_active_statements,
    },
];

/// The checks' thresholds, which match the runbook. Each name includes its unit.
mod threshold {
    /// The matching lag, in events, at which to warn.
    pub(super) const LAG_WARN_EVENTS: u64 = 1_000;
    /// How long events may be pending without any being matched.
    pub(super) const STALLED_SECS: i64 = 90;
    /// The number of concurrent statements at which to warn.
    pub(super) const ACTIVE_STATEMENTS_WARN: u64 = 50;
    /// The number of concurrent statements at which to fail.
    pub(super) const ACTIVE_STATEMENTS_FAIL: u64 = 100;
}

/// Returns one of the store's facts, or a finding that explains why it is unavailable.
fn store_fact<T>(
    facts: &TriggerFacts,
    pick: impl FnOnce(&StoreFacts) -> &Fact<T>,
) -> Result<&T, CheckFinding> {
    let store =
        facts.store.as_ref().map_err(|reason| CheckFinding::skipped(format!("no store: {reason}")))?;
    pick(store).as_ref().map_err(|reason| StoreFacts::missing_fact_finding(reason))
}

/// Returns the matching facts, or a finding that explains why they are unavailable.
fn matching_facts(facts: &TriggerFacts) -> Result<&MatchingFacts, CheckFinding> {
    facts.matching.as_ref().map_err(|reason| CheckFinding::skipped(format!("no store: {reason}")))
}

/// Whole seconds from then to now.
fn secs_since(then: Timestamp, now: Timestamp) -> i64 {
    (now.micros() - then.micros()) / 1_000_000
}

#[cfg(test)]
mod tests;

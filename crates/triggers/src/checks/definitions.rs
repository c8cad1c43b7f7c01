//! Names the triggers and endpoints that need a decision from an administrator.
//!
//! A stored or imported definition keeps its meaning, even if a new one would have to state it.

use bowline_runtime::{CheckFinding, Fact};
use uuid::Uuid;

use super::TriggerFacts;

pub(super) fn check_missing_fields(facts: &TriggerFacts) -> CheckFinding {
    let problem = CheckFinding::warn(
        "templates send an empty text or null in place of a field that the event lacks",
        "set `missing_fields: fail` in the action's config, or `empty` to accept that",
    );
    name_triggers(&facts.with_lenient_templates, "no template hides a missing field", problem)
}

pub(super) fn check_correlation(facts: &TriggerFacts) -> CheckFinding {
    let problem = CheckFinding::warn(
        "a `not_followed_by` has no `same`, so one follow-up ends all waits of its agent",
        "set `same` to the field that both events share, such as `entity_id`",
    );
    name_triggers(&facts.without_correlation, "every `not_followed_by` has `same`", problem)
}

pub(super) fn check_authors(facts: &TriggerFacts) -> CheckFinding {
    let problem = CheckFinding::fail(
        "deliveries are parked, because the last API key of their trigger's or endpoint's author was revoked",
        "review each one, then run `bowline triggers adopt ID` or delete it",
    );
    name_triggers(&facts.with_revoked_author, "no trigger or endpoint waits for adoption", problem)
}

fn name_triggers(found: &Fact<Vec<Uuid>>, healthy: &'static str, problem: CheckFinding) -> CheckFinding {
    match found {
        Err(reason) => CheckFinding::skipped(format!("no store: {reason}")),
        Ok(found) if found.is_empty() => CheckFinding::ok(healthy),
        Ok(found) => found.iter().fold(problem, |finding, id| finding.with_evidence("trigger", id)),
    }
}

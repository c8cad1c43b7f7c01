//! Health checks for matching: how many events are pending, how long ago one was last matched, and which
//! events could not be matched.

use bowline_deliveries::checks::QUEUE_FULL_JOBS;
use bowline_runtime::CheckFinding;

use super::{TriggerFacts, matching_facts, secs_since, threshold};

const RESTART_FIX: &str = "docker compose restart event-processor (systemctl restart bowline-event-processor); pending events are then matched exactly once";

pub(super) fn check_matching_progress(facts: &TriggerFacts) -> CheckFinding {
    let matching = match matching_facts(facts) {
        Ok(matching) => matching,
        Err(skipped) => return skipped,
    };
    if matching.triggers == 0 && matching.last_matched_at.is_none() {
        return CheckFinding::not_applicable("there is no trigger")
            .with_evidence("events in the event log", matching.lag_events);
    }
    let waiting = facts.waiting_jobs.as_ref().map_or(0, |waiting| *waiting);
    let still = matching.last_matched_at.map(|at| secs_since(at, facts.now));
    let behind = matching.lag_events;
    let finding = if behind > 0 && waiting >= QUEUE_FULL_JOBS {
        CheckFinding::warn(
            "matching is paused until the job queue drains; events remain in the event log and none is lost",
            "see the check queue_depth",
        )
    } else if behind > 0 && still.is_none_or(|secs| secs >= threshold::STALLED_SECS) {
        CheckFinding::fail("events are pending, but none are being matched", RESTART_FIX)
    } else if behind >= threshold::LAG_WARN_EVENTS {
        CheckFinding::warn(
            "matching is behind",
            "after a burst of events, wait; otherwise look for slow statements with bowline doctor --check lock_contention",
        )
    } else {
        CheckFinding::ok("events are matched as they arrive")
    };
    let finding = finding
        .with_threshold_evidence("events that wait", behind, threshold::LAG_WARN_EVENTS)
        .with_evidence("matched in the last 5 minutes", matching.matched)
        .with_evidence("triggers", matching.triggers);
    match (still, matching.last_matched_at) {
        (Some(secs), Some(at)) => finding
            .with_threshold_evidence("seconds since the last match", secs, threshold::STALLED_SECS)
            .with_evidence("last matched", at),
        _ => finding,
    }
}

pub(super) fn check_set_aside_events(facts: &TriggerFacts) -> CheckFinding {
    let matching = match matching_facts(facts) {
        Ok(matching) => matching,
        Err(skipped) => return skipped,
    };
    let finding = match matching.set_aside {
        0 => CheckFinding::ok("every event of the last hour could be matched"),
        _ => CheckFinding::warn(
            "events could not be matched and were set aside; matching continued with the others",
            "SELECT event_id, problem FROM processed_events WHERE problem IS NOT NULL names them and why",
        ),
    };
    finding.with_threshold_evidence("set aside in the last hour", matching.set_aside, 1)
}

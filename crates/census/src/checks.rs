//! The census health check, which verifies that the counts match the event log.
//!
//! The `followers` check covers lag. This one compares the sum of the counts with the sum of the cursors.

use bowline_runtime::{CheckFinding, Fact, HealthCheck};

use crate::tables::CensusTotals;

/// The subsystem's health checks.
pub(crate) const CHECKS: &[HealthCheck<Fact<CensusTotals>>] =
    &[HealthCheck { name: "census", about: "event type counts match the event log", evaluate: census }];

fn census(facts: &Fact<CensusTotals>) -> CheckFinding {
    let CensusTotals { counted, projected } = match facts {
        Ok(totals) => totals,
        Err(reason) => return CheckFinding::skipped(reason),
    };
    if (counted, projected) == (&0, &0) {
        return CheckFinding::not_applicable("the census is disabled; enable it with `census.enabled`");
    }
    let finding = match counted == projected {
        true => CheckFinding::ok("every event up to the cursors is counted once"),
        false => CheckFinding::fail("the counts of event types are wrong", "bowline census rebuild"),
    };
    finding.with_evidence("counted", counted).with_evidence("projected", projected)
}

#[cfg(test)]
mod tests {
    use bowline_runtime::CheckStatus;

    use super::*;

    #[test]
    fn census_check_fails_on_count_mismatch_and_is_skipped_without_totals() {
        let status = |counted, projected| census(&Ok(CensusTotals { counted, projected })).status;
        assert_eq!(
            (status(7, 7), status(8, 7), status(0, 0)),
            (CheckStatus::Ok, CheckStatus::Fail, CheckStatus::Skipped)
        );
        assert_eq!(census(&Err("no store".to_owned())).status, CheckStatus::Skipped);
    }
}

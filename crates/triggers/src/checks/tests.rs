//! Each check detects its own problem, and no other check reports that problem.
//!
//! Each case is a healthy system with one thing changed, at the runbook's thresholds.

use bowline_runtime::CheckStatus;
use bowline_store::ConnectionFacts;
use bowline_types::{EngineKind, TenantId};
use uuid::Uuid;

use super::*;
use crate::tables::{DisabledEndpoint, MatchingFacts, OutageReason};

const NOW: i64 = 1_700_000_000_000_000;

fn ago(secs: i64) -> Timestamp {
    Timestamp::from_micros(NOW - secs * 1_000_000)
}

fn unavailable_fact<T>() -> Fact<T> {
    Err("not looked at".to_owned())
}

fn healthy_facts() -> TriggerFacts {
    let store = StoreFacts {
        engine: EngineKind::Postgres,
        schema: unavailable_fact(),
        streams: unavailable_fact(),
        chains: unavailable_fact(),
        dead_letters: unavailable_fact(),
        tables: unavailable_fact(),
        indexes: unavailable_fact(),
        connections: Ok(ConnectionFacts { used: 30, active: 49, max: 100, long_idle: 0 }),
        activity: unavailable_fact(),
        counter_locks: unavailable_fact(),
        busiest_tenants: unavailable_fact(),
        damage: unavailable_fact(),
        sources: unavailable_fact(),
    };
    let matching = MatchingFacts {
        triggers: 2,
        lag_events: 999,
        last_matched_at: Some(ago(89)),
        matched: 40,
        set_aside: 0,
    };
    let waiting_jobs = Ok(10_000);
    let disabled_endpoints = Ok(Vec::new());
    TriggerFacts {
        store: Ok(store),
        matching: Ok(matching),
        waiting_jobs,
        disabled_endpoints,
        with_lenient_templates: Ok(Vec::new()),
        without_correlation: Ok(Vec::new()),
        with_revoked_author: Ok(Vec::new()),
        unadopted: Ok(Vec::new()),
        now: ago(0),
    }
}

fn facts_with_disabled_endpoint(reason: OutageReason) -> TriggerFacts {
    let endpoint = DisabledEndpoint {
        endpoint_id: Uuid::from_u128(5),
        tenant_id: TenantId::NIL,
        name: "orders".to_owned(),
        reason,
        disabled_at: ago(60),
        failing_since: Some(ago(500_000)),
    };
    healthy_facts_with(|facts| facts.disabled_endpoints = Ok(vec![endpoint]))
}

fn healthy_facts_with(change: impl FnOnce(&mut TriggerFacts)) -> TriggerFacts {
    let mut facts = healthy_facts();
    change(&mut facts);
    facts
}

fn failing_checks(facts: &TriggerFacts) -> Vec<(&'static str, CheckStatus)> {
    let checked = CHECKS.iter().map(|check| check.run(facts));
    let failing =
        checked.filter(|checked| matches!(checked.finding.status, CheckStatus::Warn | CheckStatus::Fail));
    failing
        .map(|checked| {
            assert!(
                checked.finding.fix.is_some_and(|fix| !fix.is_empty()),
                "{} mends nothing",
                checked.check
            );
            (checked.check, checked.finding.status)
        })
        .collect()
}

#[test]
fn healthy_system_passes_every_check() {
    for check in CHECKS {
        let checked = check.run(&healthy_facts());
        assert_eq!(checked.finding.status, CheckStatus::Ok, "{checked:?}");
        assert!(!checked.finding.cause.is_empty());
    }
}

#[test]
fn each_problem_is_reported_by_exactly_one_check() {
    let matching =
        |change: fn(&mut MatchingFacts)| healthy_facts_with(|facts| change(facts.matching.as_mut().unwrap()));
    let active = |active| {
        healthy_facts_with(|facts| {
            facts.store.as_mut().unwrap().connections.as_mut().unwrap().active = active
        })
    };
    let legacy = UnauthorizedDestinationSender {
        kind: "trigger",
        id: Uuid::nil(),
        name: String::new(),
        is_blocked: false,
    };
    let cases = [
        (matching(|m| m.lag_events = 1_000), "matching", CheckStatus::Warn),
        (matching(|m| m.last_matched_at = Some(ago(90))), "matching", CheckStatus::Fail),
        (matching(|m| m.last_matched_at = None), "matching", CheckStatus::Fail),
        (matching(|m| m.set_aside = 1), "set_aside", CheckStatus::Warn),
        (facts_with_disabled_endpoint(OutageReason::Gone), "endpoints", CheckStatus::Warn),
        (facts_with_disabled_endpoint(OutageReason::Failing), "endpoints", CheckStatus::Warn),
        (
            healthy_facts_with(|facts| facts.with_lenient_templates = Ok(vec![Default::default()])),
            "missing_fields",
            CheckStatus::Warn,
        ),
        (
            healthy_facts_with(|facts| facts.without_correlation = Ok(vec![Default::default()])),
            "follow_ups",
            CheckStatus::Warn,
        ),
        (
            healthy_facts_with(|facts| facts.with_revoked_author = Ok(vec![Default::default()])),
            "trigger_authors",
            CheckStatus::Fail,
        ),
        (
            healthy_facts_with(|facts| facts.unadopted = Ok(vec![legacy])),
            "protected_destinations",
            CheckStatus::Fail,
        ),
        (active(50), "db_active", CheckStatus::Warn),
        (active(100), "db_active", CheckStatus::Fail),
    ];
    for (facts, check, status) in cases {
        assert_eq!(failing_checks(&facts), [(check, status)]);
    }
}

#[test]
fn full_queue_is_not_reported_as_stalled_matcher() {
    let full = healthy_facts_with(|facts| {
        facts.waiting_jobs = Ok(50_000);
        facts.matching.as_mut().unwrap().last_matched_at = Some(ago(4_000));
    });
    assert_eq!(failing_checks(&full), [("matching", CheckStatus::Warn)]);
}

#[test]
fn checks_without_facts_are_skipped_with_reason() {
    let facts = TriggerFacts {
        store: Err("no connection".to_owned()),
        matching: Err("no connection".to_owned()),
        waiting_jobs: Err("no connection".to_owned()),
        with_lenient_templates: Err("no connection".to_owned()),
        without_correlation: Err("no connection".to_owned()),
        unadopted: Err("no connection".to_owned()),
        with_revoked_author: Err("no connection".to_owned()),
        disabled_endpoints: Err("no connection".to_owned()),
        now: ago(0),
    };
    for check in CHECKS {
        let finding = check.run(&facts).finding;
        assert_eq!(finding.status, CheckStatus::Skipped, "{}", check.name);
        assert!(finding.cause.contains("no connection"), "{}", check.name);
    }
    let idle = healthy_facts_with(|facts| {
        let matching =
            MatchingFacts { triggers: 0, lag_events: 7, last_matched_at: None, matched: 0, set_aside: 0 };
        facts.matching = Ok(matching);
    });
    assert_eq!(failing_checks(&idle), []);
}

//! Numbers that no setting may have: 0 where it would refuse everything or never rest, and times without end.
//!
//! A limit of 0 passes every other check and makes a node that answers nothing. Where 0 has a meaning, the setting stands in
//! [`MAY_BE_ZERO`] or is 0 by default. Ranges of single settings are their subsystems' business.

use serde_json::Value;

use super::Config;
use super::environment::ENVIRONMENT;

/// Settings, or beginnings of their paths, for which 0 means something.
const MAY_BE_ZERO: [&str; 41] = [
    // Only on request.
    "archive.interval_secs",
    "checkpoints.commit_secs",
    "erasure.compact_mib_max",
    // No agent leaves the memory.
    "agents.idle_secs",
    // No expected size, no reserve of disk space, no queue in a minority.
    "cluster.bootstrap_expect",
    "cluster.free_disk_mib_min",
    "cluster.queued_writes_max",
    // Anything that is due is done at once.
    "anchor.batch_threshold",
    "anchor.breaker_open_secs",
    "anchor.finality_poll_secs",
    "anchor.interval_secs",
    "anchor.reconcile_secs",
    "anchor.replace_after_secs",
    // Any free port.
    "api.port",
    // Nothing is kept in memory, or everything is read again each time.
    "api.auth.api_key_ttl_secs",
    "api.auth.api_keys_cached_max",
    "line.agent_key_ttl_secs",
    "line.agent_keys_cached_max",
    "schemas.cached_max",
    "schemas.cached_secs",
    // No grace, no free room, no ballast, no time to end.
    "line.agent_key_grace_secs",
    "disk.free_mib_min",
    "disk.ballast_mib",
    "drain_secs_max",
    "triggers.delivery.drain_secs",
    // No dead letters.
    "line.dead_letters.",
    // No limit.
    "api.rate_limits.per_minute",
    "casper.requests_per_sec",
    "casper.rpc_calls_per_sec",
    "store.lock_ms_max",
    "store.statement_ms_max",
    "triggers.endpoint_failing_days_max",
    // Organizations cannot spend.
    "chain.accounts.daily_spend_max",
    // No anchors, no credits kept, no snapshots, and transactions for nothing.
    "chain.bridge.anchor_every_blocks",
    "chain.bridge.credits.min_buffer",
    "chain.snapshots.every",
    "chain.pool.price_min",
    // One try, or no pause between two.
    "store.startup_tries_max",
    "store.startup_retry_secs",
    "triggers.delivery.jobs_keep_days",
    "triggers.matching.queue_high_depth",
];

/// The longest time that a setting may have, in its own unit: 24 days of milliseconds, the longest time-out of PostgreSQL.
const TIME_MAX: u64 = i32::MAX as u64;

/// Problems of the numbers of a configuration, each with its path; without those that `known` problems name.
pub(super) fn problems(config: &Config, known: &[String]) -> Vec<String> {
    let tree = |config: &Config| serde_json::to_value(config).unwrap_or_default();
    let mut found = Vec::new();
    walk(&tree(config), &tree(&Config::default()), "", &mut found);
    found.retain(|(path, _)| !known.iter().any(|problem| problem.contains(path.as_str())));
    found.into_iter().map(|(path, problem)| format!("{path}{} {problem}", variable(&path))).collect()
}

fn walk(value: &Value, default: &Value, path: &str, found: &mut Vec<(String, String)>) {
    if let Value::Object(fields) = value {
        for (name, value) in fields {
            let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            walk(value, &default[name], &path, found);
        }
    }
    let Some(number) = value.as_u64() else { return };
    let may_be_zero = *default == 0 || MAY_BE_ZERO.iter().any(|known| path.starts_with(known));
    let is_time = ["_ms", "_secs", "_hours", "_days"].iter().any(|unit| path.contains(unit));
    if number == 0 && !may_be_zero {
        found.push((path.to_owned(), "is 0; must be at least 1".to_owned()));
    } else if is_time && number > TIME_MAX {
        found.push((path.to_owned(), format!("is {number}; must be at most {TIME_MAX}")));
    }
}

/// The variable that sets it, for operators who know no path.
fn variable(path: &str) -> String {
    let variable = ENVIRONMENT.iter().rev().find(|variable| variable.path == path);
    variable.map(|variable| format!(" ({})", variable.name)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each number of the tree, as a path with its default.
    fn numbers() -> Vec<(String, u64)> {
        fn gather(value: &Value, path: &str, found: &mut Vec<(String, u64)>) {
            if let Value::Object(fields) = value {
                for (name, value) in fields {
                    gather(value, &format!("{path}/{name}"), found);
                }
            }
            found.extend(value.as_u64().map(|number| (path.to_owned(), number)));
        }
        let mut found = Vec::new();
        gather(&serde_json::to_value(Config::default()).unwrap(), "", &mut found);
        found
    }

    fn with(pointer: &str, number: u64) -> Vec<String> {
        let mut tree = serde_json::to_value(Config::default()).unwrap();
        *tree.pointer_mut(pointer).unwrap() = number.into();
        // Values that do not fit their type are refused before.
        serde_json::from_value(tree)
            .map_or_else(|error| vec![error.to_string()], |config: Config| config.problems())
    }

    #[test]
    fn a_zero_that_the_reference_explains_is_accepted() {
        let reference = include_str!("../../../../docs/reference/generated/settings.md");
        let mut explained_count = 0;
        for (pointer, _) in numbers() {
            let path = pointer.trim_start_matches('/').replace('/', ".");
            let row = reference.lines().find(|row| row.starts_with(&format!("| `{path}` |")));
            if row.is_some_and(|row| row.contains("; 0 ") || row.contains(". 0 ")) {
                assert_eq!(with(&pointer, 0), Vec::<String>::new(), "{path}");
                explained_count += 1;
            }
        }
        assert!(explained_count > 10, "the search no longer finds the rows");
    }

    #[test]
    fn a_setting_of_zero_has_a_meaning_or_is_refused() {
        assert_eq!(Config::default().problems(), Vec::<String>::new());
        for (pointer, default) in numbers() {
            let path = pointer.trim_start_matches('/').replace('/', ".");
            let means_something = default == 0 || MAY_BE_ZERO.iter().any(|known| path.starts_with(known));
            let problems = with(&pointer, 0);
            assert!(means_something || !problems.is_empty(), "{path}");
            if path.ends_with("_secs") || path.ends_with("_secs_max") {
                assert!(!with(&pointer, u64::MAX / 2).is_empty(), "{path}");
            }
        }
        let refused = with("/line/limits/request_secs_max", 0);
        assert_eq!(refused.len(), 1);
        assert!(refused[0].contains("line.limits.request_secs_max (REQUEST_TIMEOUT_SECS)"), "{refused:?}");
        assert_eq!(with("/store/lock_ms_max", 1 << 31).len(), 1);
        assert_eq!(with("/line/bulky_share_percent", 101).len(), 1);
        assert_eq!(with("/api/port", 0), Vec::<String>::new());
    }
}

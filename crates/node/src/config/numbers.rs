//! Generic validation of numeric settings: rejects zero limits, zero intervals and excessive durations.
//!
//! A limit of 0 would pass every other check and yield a node that rejects every request. A setting for which
//! 0 is meaningful is either listed in [`MAY_BE_ZERO`] or defaults to 0. Each subsystem validates the
//! specific ranges of its own settings.

use serde_json::Value;

use super::Config;
use super::environment::ENVIRONMENT;

/// Paths, or path prefixes, of the settings for which 0 is meaningful.
const MAY_BE_ZERO: [&str; 41] = [
    // The task runs only on request.
    "archive.interval_secs",
    "checkpoints.commit_secs",
    "erasure.compact_mib_max",
    // Agents are never evicted from memory.
    "agents.idle_secs",
    // No expected cluster size, no disk space reserve, and no write queue in a minority partition.
    "cluster.bootstrap_expect",
    "cluster.free_disk_mib_min",
    "cluster.queued_writes_max",
    // Work is done as soon as it is due.
    "anchor.batch_threshold",
    "anchor.breaker_open_secs",
    "anchor.finality_poll_secs",
    "anchor.interval_secs",
    "anchor.reconcile_secs",
    "anchor.replace_after_secs",
    // Any free port.
    "api.port",
    // Caching is disabled.
    "api.auth.api_key_ttl_secs",
    "api.auth.api_keys_cached_max",
    "line.agent_key_ttl_secs",
    "line.agent_keys_cached_max",
    "schemas.cached_max",
    "schemas.cached_secs",
    // No grace period, free space reserve, ballast file or drain time.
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
    // No anchors, no credit buffer, no snapshots, and free transactions.
    "chain.bridge.anchor_every_blocks",
    "chain.bridge.credits.min_buffer",
    "chain.snapshots.every",
    "chain.pool.price_min",
    // A single attempt, or no delay between attempts.
    "store.startup_tries_max",
    "store.startup_retry_secs",
    "triggers.delivery.jobs_keep_days",
    "triggers.matching.queue_high_depth",
];

/// The maximum duration in a setting's own unit. In milliseconds this is 24 days, PostgreSQL's longest
/// timeout.
const DURATION_MAX: u64 = i32::MAX as u64;

/// Returns a message for each invalid number, except for paths that a message in `known` already mentions.
pub(super) fn problems(config: &Config, known: &[String]) -> Vec<String> {
    let tree = |config: &Config| serde_json::to_value(config).unwrap_or_default();
    let mut found = Vec::new();
    walk(&tree(config), &tree(&Config::default()), "", &mut found);
    found.retain(|(path, _)| !known.iter().any(|problem| problem.contains(path.as_str())));
    found.into_iter().map(|(path, problem)| format!("{path}{} {problem}", variable_hint(&path))).collect()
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
    } else if is_time && number > DURATION_MAX {
        found.push((path.to_owned(), format!("is {number}; must be at most {DURATION_MAX}")));
    }
}

/// Formats the name of the setting's environment variable, for operators who do not know the path.
fn variable_hint(path: &str) -> String {
    let variable = ENVIRONMENT.iter().rev().find(|variable| variable.path == path);
    variable.map(|variable| format!(" ({})", variable.name)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the path and default value of every numeric setting.
    fn numeric_settings() -> Vec<(String, u64)> {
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

    fn problems_with_value(pointer: &str, number: u64) -> Vec<String> {
        let mut tree = serde_json::to_value(Config::default()).unwrap();
        *tree.pointer_mut(pointer).unwrap() = number.into();
        // Deserialization already rejects values that do not fit their type.
        serde_json::from_value(tree)
            .map_or_else(|error| vec![error.to_string()], |config: Config| config.problems())
    }

    #[test]
    fn documented_zero_values_are_accepted() {
        let reference = include_str!("../../../../docs/reference/generated/settings.md");
        let mut explained_count = 0;
        for (pointer, _) in numeric_settings() {
            let path = pointer.trim_start_matches('/').replace('/', ".");
            let row = reference.lines().find(|row| row.starts_with(&format!("| `{path}` |")));
            if row.is_some_and(|row| row.contains("; 0 ") || row.contains(". 0 ")) {
                assert_eq!(problems_with_value(&pointer, 0), Vec::<String>::new(), "{path}");
                explained_count += 1;
            }
        }
        assert!(explained_count > 10, "the search no longer finds the rows");
    }

    #[test]
    fn zero_is_rejected_unless_it_is_meaningful() {
        assert_eq!(Config::default().problems(), Vec::<String>::new());
        for (pointer, default) in numeric_settings() {
            let path = pointer.trim_start_matches('/').replace('/', ".");
            let means_something = default == 0 || MAY_BE_ZERO.iter().any(|known| path.starts_with(known));
            let problems = problems_with_value(&pointer, 0);
            assert!(means_something || !problems.is_empty(), "{path}");
            if path.ends_with("_secs") || path.ends_with("_secs_max") {
                assert!(!problems_with_value(&pointer, u64::MAX / 2).is_empty(), "{path}");
            }
        }
        let refused = problems_with_value("/line/limits/request_secs_max", 0);
        assert_eq!(refused.len(), 1);
        assert!(refused[0].contains("line.limits.request_secs_max (REQUEST_TIMEOUT_SECS)"), "{refused:?}");
        assert_eq!(problems_with_value("/store/lock_ms_max", 1 << 31).len(), 1);
        assert_eq!(problems_with_value("/line/large_request_share_percent", 101).len(), 1);
        assert_eq!(problems_with_value("/api/port", 0), Vec::<String>::new());
    }
}

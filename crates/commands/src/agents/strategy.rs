//! Converts the deployment strategy options into the JSON that the node expects.
//!
//! The options match Caxton's command line. This module checks only their syntax; the node validates the
//! values.

use bowline_terminal::exit::CommandError;
use clap::Args;
use serde_json::{Map, Value, json};

use super::units::parse_duration;

/// The default canary stages, as pairs of a percentage and a duration in seconds.
const DEFAULT_CANARY_STAGES: [(u8, u64); 3] = [(5, 300), (25, 600), (50, 600)];

/// How long a shadow version receives message copies, in seconds.
const SHADOW_SECS: u64 = 300;

// The strategy of a deployment.
#[derive(Debug, Args)]
pub(super) struct StrategyArgs {
    /// The deployment strategy: immediate, rolling, blue-green, canary or shadow
    #[arg(long, value_name = "WORD", value_parser = ["immediate", "rolling", "blue-green", "canary", "shadow"])]
    strategy: Option<String>,
    /// The same as --strategy canary
    #[arg(long, conflicts_with = "strategy")]
    canary: bool,
    /// Same as --strategy shadow: the new version receives message copies; its effects are compared and discarded
    #[arg(long, conflicts_with_all = ["strategy", "canary"])]
    shadow: bool,
    /// Canary stages, each a percentage of conversations and a duration: 5:5m,25:10m,50:10m
    #[arg(long, value_name = "STAGES", value_parser = parse_stages)]
    canary_stages: Option<CanaryStageList>,
    /// Thresholds above which a canary is rolled back: 'error_rate>1%,p99>100ms'
    #[arg(long, value_name = "RULES", value_parser = parse_thresholds)]
    rollback_on: Option<CanaryRollbackThresholds>,
}

/// Canary stages, as pairs of a percentage and a duration in seconds.
#[derive(Debug, Clone, PartialEq)]
struct CanaryStageList(Vec<(u8, u64)>);

/// The thresholds above which a canary is rolled back.
#[derive(Debug, Clone, Default, PartialEq)]
struct CanaryRollbackThresholds {
    error_percent: Option<f64>,
    p99_ms: Option<u64>,
}

fn parse_stages(text: &str) -> Result<CanaryStageList, String> {
    let stage = |text: &str| {
        let (percent, time) = text.trim().split_once(':')?;
        let percent =
            percent.trim_end_matches('%').parse::<u8>().ok().filter(|percent| (1..=100).contains(percent))?;
        Some((percent, parse_duration(time).ok()?.as_secs()))
    };
    let stages: Option<Vec<(u8, u64)>> = text.split(',').map(stage).collect();
    stages
        .map(CanaryStageList)
        .ok_or_else(|| "expected comma-separated PERCENT:DURATION pairs, such as 5:5m,25:10m".to_owned())
}

fn parse_thresholds(text: &str) -> Result<CanaryRollbackThresholds, String> {
    let mut rules = CanaryRollbackThresholds::default();
    for rule in text.split(',').map(str::trim) {
        let read = match rule.split_once('>').map(|(name, limit)| (name.trim(), limit.trim())) {
            Some(("error_rate", limit)) => {
                rules.error_percent =
                    limit.trim_end_matches('%').parse::<f64>().ok().filter(|rate| *rate >= 0.0);
                rules.error_percent.is_some()
            }
            Some(("p99", limit)) => {
                let limit =
                    parse_duration(limit).ok().and_then(|limit| u64::try_from(limit.as_millis()).ok());
                rules.p99_ms = limit;
                limit.is_some()
            }
            _ => false,
        };
        if !read {
            return Err(format!("invalid rule `{rule}`; expected error_rate>PERCENT% or p99>DURATION"));
        }
    }
    Ok(rules)
}

impl StrategyArgs {
    /// Returns the strategy that the options name or imply, if any.
    fn strategy_name(&self) -> Option<&str> {
        match &self.strategy {
            Some(name) => Some(name),
            None if self.shadow => Some("shadow"),
            None if self.canary || self.has_canary_rules() => Some("canary"),
            None => None,
        }
    }

    fn has_canary_rules(&self) -> bool {
        self.canary_stages.is_some() || self.rollback_on.is_some()
    }

    /// Whether the strategy takes minutes by design.
    pub(super) fn is_long_running(&self) -> bool {
        matches!(self.strategy_name(), Some("canary" | "shadow"))
    }

    /// Returns the strategy as JSON, or `None` to use the node's default.
    pub(super) fn json(&self) -> Result<Option<Value>, CommandError> {
        let Some(name) = self.strategy_name() else { return Ok(None) };
        if name != "canary" && self.has_canary_rules() {
            return Err(CommandError::usage(format!(
                "--canary-stages and --rollback-on do not apply to `{name}`"
            ))
            .with_hint("omit them, or use --strategy canary"));
        }
        Ok(Some(match name {
            "canary" => self.canary(),
            "shadow" => json!({ "shadow": { "secs": SHADOW_SECS } }),
            "blue-green" => json!("blue_green"),
            name => json!(name),
        }))
    }

    fn canary(&self) -> Value {
        let stages = self
            .canary_stages
            .clone()
            .map_or_else(|| DEFAULT_CANARY_STAGES.to_vec(), |CanaryStageList(stages)| stages);
        let stages = stages.into_iter().map(|(percent, secs)| json!({ "percent": percent, "secs": secs }));
        let mut canary = json!({ "stages": stages.collect::<Vec<_>>() });
        if let Some(rules) = &self.rollback_on {
            canary["rollback_on"] = rules.json();
        }
        json!({ "canary": canary })
    }
}

impl CanaryRollbackThresholds {
    fn json(&self) -> Value {
        let error_percent = self.error_percent.map(|percent| ("error_percent".to_owned(), json!(percent)));
        let p99_ms = self.p99_ms.map(|limit| ("p99_ms".to_owned(), json!(limit)));
        Value::Object(error_percent.into_iter().chain(p99_ms).collect::<Map<_, _>>())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct StrategyTestCli {
        #[command(flatten)]
        strategy: StrategyArgs,
    }

    fn json_of(line: &str) -> Option<Value> {
        StrategyTestCli::try_parse_from(line.split(' ')).unwrap().strategy.json().unwrap()
    }

    #[test]
    fn caxton_strategy_flags_convert_to_json() {
        assert_eq!(json_of("x"), None);
        assert_eq!(json_of("x --strategy blue-green"), Some(json!("blue_green")));
        let stages = json!([{ "percent": 5, "secs": 300 }, { "percent": 25, "secs": 600 }]);
        assert_eq!(
            json_of("x --canary-stages 5:5m,25:10m --rollback-on error_rate>1%,p99>100ms"),
            Some(
                json!({ "canary": { "stages": stages, "rollback_on": { "error_percent": 1.0, "p99_ms": 100 } } })
            )
        );
        assert_eq!(json_of("x --canary").unwrap()["canary"]["stages"].as_array().unwrap().len(), 3);
        let odd =
            StrategyTestCli::try_parse_from(["x", "--strategy", "immediate", "--canary-stages", "5:5m"])
                .unwrap();
        assert!(odd.strategy.json().unwrap_err().cause.contains("do not apply to `immediate`"));
        for faulty in ["--canary-stages 5", "--canary-stages 0:5m", "--rollback-on p50>1ms", "--strategy big"]
        {
            assert!(StrategyTestCli::try_parse_from(format!("x {faulty}").split(' ')).is_err(), "{faulty}");
        }
    }
}

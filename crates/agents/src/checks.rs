//! The health checks of a node that hosts agents: mailboxes, failures, the circuit breaker, the disk, and dead letters.
//!
//! The checks evaluate the node's own status (`/api/v1/agent-node`) and suggest a command that fixes each problem. They
//! never call an agent.

use bowline_runtime::{CheckFinding, Fact, HealthCheck};
use serde::Deserialize;

/// The fields of the node's status response that the checks read.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct AgentFacts {
    agents: AgentCountFacts,
    agents_max: u64,
    mailboxes: MailboxFacts,
    memory: AgentMemoryFacts,
    breaker: AgentBreakerFacts,
    is_stopped: bool,
    is_draining: bool,
    letters: u64,
    store: AgentStoreFacts,
    troubled: Vec<AgentProblem>,
    #[serde(default)]
    overdue: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
struct AgentCountFacts {
    total: u64,
}

#[derive(Debug, Clone, Deserialize)]
struct MailboxFacts {
    messages: u64,
    bytes: u64,
    bytes_max: u64,
}

#[derive(Debug, Clone, Deserialize)]
struct AgentMemoryFacts {
    used_bytes: u64,
    limit_bytes: u64,
}

#[derive(Debug, Clone, Deserialize)]
struct AgentBreakerFacts {
    state: String,
    admitted_percent: u64,
}

#[derive(Debug, Clone, Deserialize)]
struct AgentStoreFacts {
    stuck: Option<String>,
    #[serde(default)]
    damaged: u64,
    #[serde(default)]
    letters_evicted: u64,
}

#[derive(Debug, Clone, Deserialize)]
struct AgentProblem {
    agent: String,
    trouble: String,
    told: String,
}

/// All checks, in the order in which an operator should investigate.
pub(crate) const CHECKS: &[HealthCheck<Fact<AgentFacts>>] = &[
    HealthCheck {
        name: "agents_flow",
        about: "agent message delivery is not blocked",
        evaluate: check_message_flow,
    },
    HealthCheck { name: "agents_store", about: "the agents' store is writable", evaluate: check_store },
    HealthCheck { name: "agents_mailboxes", about: "mailboxes have no backlog", evaluate: check_mailboxes },
    HealthCheck {
        name: "agents_failures",
        about: "no agent is failing repeatedly",
        evaluate: check_failures,
    },
    HealthCheck { name: "agents_slow", about: "agents respond promptly", evaluate: check_latency },
    HealthCheck {
        name: "agents_memory",
        about: "agents and their node have enough memory",
        evaluate: check_memory,
    },
    HealthCheck {
        name: "agents_letters",
        about: "no messages are dead-lettered",
        evaluate: check_dead_letters,
    },
];

/// The checks' thresholds, with the unit in the name.
mod threshold {
    /// The total number of queued messages above which a backlog is reported.
    pub(super) const MESSAGES: u64 = 10_000;
    /// The usage of a limit, in percent, at which it counts as nearly exhausted.
    pub(super) const USED_PERCENT: u64 = 80;
}

/// Applies a check's function to the facts, or reports the check as skipped if they are unavailable.
fn evaluate_facts(
    facts: &Fact<AgentFacts>,
    evaluate: impl FnOnce(&AgentFacts) -> CheckFinding,
) -> CheckFinding {
    match facts {
        Ok(facts) => evaluate(facts),
        Err(reason) => CheckFinding::skipped(reason),
    }
}

fn is_nearly_exhausted(used: u64, limit: u64) -> bool {
    limit > 0 && used.saturating_mul(100) / limit >= threshold::USED_PERCENT
}

fn format_mib(bytes: u64) -> String {
    format!("{} MiB", bytes >> 20)
}

fn check_message_flow(facts: &Fact<AgentFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| {
        let finding = if facts.is_stopped {
            CheckFinding::fail(
                "an emergency stop has halted all agents",
                "bowline agent emergency-stop --lift",
            )
        } else if facts.breaker.state == "open" {
            CheckFinding::fail(
                "the circuit breaker is open, so messages stay queued",
                "find the cause with `bowline agent list`, then `bowline agent breaker closed --ramp 10m`",
            )
        } else if !facts.overdue.is_empty() {
            CheckFinding::fail(
                facts.overdue.join("; "),
                "check the disk and `bowline agent logs NAME`; `bowline agent slow` lists agents that occupy the workers",
            )
        } else if facts.breaker.state != "closed" {
            CheckFinding::warn(
                "the circuit breaker is ramping up traffic",
                "wait; `bowline agent node` shows its progress",
            )
        } else if facts.is_draining {
            CheckFinding::warn(
                "the node is not accepting client messages",
                "wait until its mailboxes are empty",
            )
        } else {
            CheckFinding::ok("messages are being delivered")
        };
        finding
            .with_evidence("admitted", format!("{} %", facts.breaker.admitted_percent))
            .with_threshold_evidence("agents", facts.agents.total, facts.agents_max)
    })
}

fn check_store(facts: &Fact<AgentFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| match &facts.store.stuck {
        None if facts.store.damaged > 0 => CheckFinding::fail(
            "the agents' store has damaged records; the log names their tables",
            "check the disk and restore a backup; or restart the node and resume the stopped agents to accept the loss",
        ),
        None => CheckFinding::ok("the agents' store is writable"),
        Some(problem) => CheckFinding::fail(
            format!("writes are failing: {problem}"),
            "free disk space for the data folder; durable delivery resumes automatically unless a sync failed",
        ),
    })
}

fn check_mailboxes(facts: &Fact<AgentFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| {
        let MailboxFacts { messages, bytes, bytes_max } = facts.mailboxes;
        let finding = if is_nearly_exhausted(bytes, bytes_max) {
            CheckFinding::fail(
                "mailbox memory is nearly exhausted",
                "suspend the sources of messages with `bowline agent suspend NAME`, or raise agents.mailboxes_mib",
            )
        } else if messages > threshold::MESSAGES {
            CheckFinding::warn(
                "messages are backing up",
                "find the slow agents with `bowline agent slow`, then add instances with `bowline agent deploy --replicas`",
            )
        } else if let Some(full) = facts.agents_with_problem("mailbox").next() {
            CheckFinding::warn(
                format!("{}: {}", full.agent, full.told),
                format!(
                    "add instances (`bowline agent deploy --replicas`), or see `bowline agent show {}`",
                    full.agent
                ),
            )
        } else {
            CheckFinding::ok("mailboxes have free capacity")
        };
        finding.with_threshold_evidence("messages", messages, threshold::MESSAGES).with_threshold_evidence(
            "memory",
            format_mib(bytes),
            format_mib(bytes_max),
        )
    })
}

impl AgentFacts {
    /// The agents that have the given kind of problem.
    fn agents_with_problem(&self, problem_kind: &str) -> impl Iterator<Item = &AgentProblem> {
        self.troubled.iter().filter(move |one| one.trouble == problem_kind)
    }

    /// Adds a detail to `finding` for each agent that has the given kind of problem.
    fn add_problem_details(&self, finding: CheckFinding, problem_kind: &str) -> CheckFinding {
        self.agents_with_problem(problem_kind)
            .fold(finding, |finding, one| finding.with_evidence(&one.agent, &one.told))
    }
}

fn check_failures(facts: &Fact<AgentFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| {
        let finding = if let Some(failed) = facts.agents_with_problem("failed").next() {
            let agent = &failed.agent;
            CheckFinding::fail(
                format!("{agent} failed too often and is rejecting messages"),
                format!(
                    "find the cause with `bowline agent logs {agent}`, then `bowline agent restart {agent}`, or \
                     `rollback` to the previous version"
                ),
            )
        } else if let Some(crashing) = facts.agents_with_problem("crashing").next() {
            let agent = &crashing.agent;
            CheckFinding::warn(
                format!("{agent} is crashing repeatedly"),
                format!(
                    "find the cause with `bowline agent logs {agent}`; `bowline agent rollback {agent}` restores the previous version"
                ),
            )
        } else {
            CheckFinding::ok("no agent is failing repeatedly")
        };
        facts.add_problem_details(facts.add_problem_details(finding, "failed"), "crashing")
    })
}

fn check_latency(facts: &Fact<AgentFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| {
        let finding = match facts.agents_with_problem("slow").next() {
            None => CheckFinding::ok("agents respond promptly"),
            Some(slow) => CheckFinding::warn(
                format!("{} is slow", slow.agent),
                format!(
                    "`bowline agent profile {0}` shows where it spends time; `bowline agent suspend {0}` suspends it",
                    slow.agent
                ),
            ),
        };
        facts.add_problem_details(finding, "slow")
    })
}

fn check_memory(facts: &Fact<AgentFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| {
        let AgentMemoryFacts { used_bytes, limit_bytes } = facts.memory;
        let finding = if is_nearly_exhausted(used_bytes, limit_bytes) {
            CheckFinding::fail(
                "the node is nearly out of memory",
                "bowline agent collect --aggressive; then suspend low-priority agents: `bowline agent suspend --priority low`",
            )
        } else if let Some(full) = facts.agents_with_problem("memory").next() {
            CheckFinding::warn(
                format!("{} is near its memory limit", full.agent),
                format!(
                    "`bowline agent restart {}` frees all but its state; raise `resources.memory_mib` in its manifest",
                    full.agent
                ),
            )
        } else {
            CheckFinding::ok("enough memory is available")
        };
        facts.add_problem_details(finding, "memory").with_threshold_evidence(
            "memory",
            format_mib(used_bytes),
            format_mib(limit_bytes),
        )
    })
}

fn check_dead_letters(facts: &Fact<AgentFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| {
        match facts.letters {
        0 => CheckFinding::ok("no messages are dead-lettered"),
        letters if facts.store.letters_evicted > 0 => CheckFinding::fail(
            "dead letters were evicted at the limit",
            "replay or delete the rest with `bowline agent dead-letters`, and raise agents.dead_letters_max",
        )
        .with_evidence("letters", letters)
        .with_evidence("evicted", facts.store.letters_evicted),
        letters => CheckFinding::warn(
            "messages were dead-lettered",
            "`bowline agent dead-letters list` shows the reasons; a failed run needs a new request, and `bowline agent dead-letters retry` resends other messages",
        )
        .with_evidence("letters", letters),
    }
    })
}

#[cfg(test)]
mod tests {
    use bowline_runtime::CheckStatus;
    use serde_json::{Value, json};

    use super::*;

    /// Runs every check on the status of a healthy node with `changes` applied.
    fn run_checks(changes: &[(&str, Value)]) -> Vec<CheckStatus> {
        let mut facts = json!({
            "agents": {"total": 3}, "agents_max": 100, "is_stopped": false, "is_draining": false, "letters": 0,
            "mailboxes": {"messages": 1, "bytes": 1, "bytes_max": 100},
            "memory": {"used_bytes": 1, "limit_bytes": 100},
            "breaker": {"state": "closed", "admitted_percent": 100},
            "store": {"stuck": null, "damaged": 0}, "troubled": [], "overdue": [],
        });
        for (pointer, value) in changes {
            *facts.pointer_mut(pointer).unwrap() = value.clone();
        }
        let facts = Ok(serde_json::from_value(facts).unwrap());
        CHECKS.iter().map(|check| check.run(&facts).finding.status).collect()
    }

    /// Returns the checks that do not pass after one field is changed, with their statuses.
    fn failing_checks(pointer: &str, value: Value) -> Vec<(&'static str, CheckStatus)> {
        let states = run_checks(&[(pointer, value)]);
        let named = CHECKS.iter().map(|check| check.name).zip(states);
        named.filter(|(_, status)| *status != CheckStatus::Ok).collect()
    }

    #[test]
    fn each_problem_is_reported_by_exactly_one_check() {
        use CheckStatus::{Fail, Warn};
        assert_eq!(run_checks(&[]), [CheckStatus::Ok; 7]);
        for (pointer, value, check, status) in [
            ("/is_stopped", json!(true), "agents_flow", Fail),
            ("/breaker/state", json!("open"), "agents_flow", Fail),
            ("/breaker/state", json!("ramp"), "agents_flow", Warn),
            ("/store/stuck", json!("the disk is full"), "agents_store", Fail),
            ("/mailboxes/messages", json!(10_001), "agents_mailboxes", Warn),
            ("/mailboxes/bytes", json!(80), "agents_mailboxes", Fail),
            ("/memory/used_bytes", json!(80), "agents_memory", Fail),
            ("/store/damaged", json!(1), "agents_store", Fail),
            ("/overdue", json!(["a timer"]), "agents_flow", Fail),
            ("/letters", json!(1), "agents_letters", Warn),
        ] {
            assert_eq!(failing_checks(pointer, value), [(check, status)], "{pointer}");
        }
        for (trouble, check, status) in [
            ("failed", "agents_failures", Fail),
            ("crashing", "agents_failures", Warn),
            ("slow", "agents_slow", Warn),
            ("memory", "agents_memory", Warn),
            ("mailbox", "agents_mailboxes", Warn),
        ] {
            let troubled = json!([{"agent": "echo", "trouble": trouble, "told": "so"}]);
            assert_eq!(failing_checks("/troubled", troubled), [(check, status)], "{trouble}");
        }
    }

    #[test]
    fn checks_are_skipped_when_status_is_unavailable() {
        let facts = Err("no node".to_owned());
        assert!(CHECKS.iter().all(|check| check.run(&facts).finding.status == CheckStatus::Skipped));
    }
}

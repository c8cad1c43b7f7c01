//! Validates the approval rule of a named action, and determines its reviewers.
//!
//! `bowline_workflow::call` evaluates the rule, because the offline verifier must evaluate it too.

use bowline_causation::calls::{CallError, CallWorkflow, ReviewWorkflow};
use bowline_workflow::MACHINE;
use bowline_workflow::call::{ApprovalRule, Total};
use bowline_workflow::condition::Condition;
use bowline_workflow::definition::{is_role, problem_of_name};

const QUORUM_MAX: u32 = 20;

pub(crate) fn validate(rule: &ApprovalRule) -> Result<(), CallError> {
    workflow(rule)?;
    let problem = match (rule.conditions(), rule.totals()) {
        (Ok(conditions), Ok(totals)) if conditions.len() + totals.len() <= 16 => {
            conditions.iter().find_map(Condition::problem).or_else(|| totals.iter().find_map(Total::problem))
        }
        (_, Err(_)) => {
            Some("a total must be like {total: amount, per: [order], within: 24h, op: gt, value: 100}")
        }
        _ => Some("must be a condition such as {field: amount, op: gt, value: 100}, or a list of up to 16"),
    };
    problem.map_or(Ok(()), |problem| Err(CallError::invalid("approval.when", problem)))
}

/// The approval workflow that the rule specifies.
pub(crate) fn workflow(rule: &ApprovalRule) -> Result<CallWorkflow, CallError> {
    match (&rule.workflow, &rule.role) {
        (None, Some(role)) => review(rule, role).map(CallWorkflow::Review),
        (Some(_), None) if rule.quorum.is_some() || rule.expires.is_some() => Err(CallError::invalid(
            "approval",
            "`quorum` and `expires` apply only to `role`; a workflow has its own",
        )),
        (Some(workflow), None) => match problem_of_name(workflow) {
            Some(problem) => Err(CallError::invalid("approval.workflow", problem)),
            None => Ok(CallWorkflow::Published(workflow.clone())),
        },
        _ => Err(CallError::invalid("approval", "must have either `role` or `workflow`")),
    }
}

fn review(rule: &ApprovalRule, role: &str) -> Result<ReviewWorkflow, CallError> {
    if !is_role(role) || role == MACHINE {
        let problem = "must be a role of people, in up to 32 capital letters, digits or `_`, such as FINANCE";
        return Err(CallError::invalid("approval.role", problem));
    }
    let quorum = rule.quorum.unwrap_or(1);
    if !(1..=QUORUM_MAX).contains(&quorum) {
        return Err(CallError::invalid("approval.quorum", format!("must be 1 to {QUORUM_MAX}")));
    }
    let expiry_hours = rule.expiry_hours();
    if rule.expires.is_some() && expiry_hours.is_none() {
        return Err(CallError::invalid("approval.expires", "must be 1h to 365d, such as 12h or 7d"));
    }
    Ok(ReviewWorkflow { role: role.to_owned(), quorum, expiry_hours })
}

#[cfg(test)]
mod tests {
    use serde::Deserialize as _;
    use serde_json::{Value, json};

    use super::*;

    fn workflow_of(rule: Value) -> Result<CallWorkflow, CallError> {
        workflow(&ApprovalRule::deserialize(rule).unwrap())
    }

    #[test]
    fn role_is_shorthand_for_a_single_review() {
        let review = ReviewWorkflow { role: "OPS".to_owned(), quorum: 2, expiry_hours: Some(168) };
        let rule = json!({"role": "OPS", "quorum": 2, "expires": "7d"});
        assert_eq!(workflow_of(rule), Ok(CallWorkflow::Review(review)));
        for invalid in [
            json!({}),
            json!({"role": "OPS", "workflow": "w"}),
            json!({"workflow": "w", "quorum": 2}),
            json!({"role": "MACHINE"}),
            json!({"role": "ops"}),
            json!({"role": "OPS", "quorum": 0}),
            json!({"role": "OPS", "expires": "7"}),
            json!({"role": "OPS", "expires": "0h"}),
            json!({"role": "OPS", "expires": "4294967295d"}),
        ] {
            assert!(workflow_of(invalid.clone()).is_err(), "{invalid}");
        }
    }
}

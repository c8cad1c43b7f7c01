//! Which calls of a named action need approval, why, and who decides.
//!
//! A condition that cannot be evaluated requires approval, so a missing or mistyped argument never avoids it.

use bowline_causation::calls::{CallError, CallWorkflow, Review};
use bowline_workflow::condition::{Comparison, Condition};
use bowline_workflow::definition::{is_role, problem_of_name};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

const QUORUM_MAX: u32 = 20;
const EXPIRY_HOURS_MAX: u32 = 365 * 24;
/// The role of API keys and of the node, which never decide a call.
const MACHINE: &str = "MACHINE";

/// Which calls need approval. It has either `role` or `workflow`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ActionApproval)]
pub(crate) struct ApprovalRule {
    /// The name or ID of a published workflow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    workflow: Option<String>,
    /// The role whose people review each call once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    role: Option<String>,
    /// How many people of `role` must approve. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    quorum: Option<u32>,
    /// When a review by `role` expires, in hours or days, such as `12h` or `7d`. Default: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
    /// A workflow condition, or a list that must all hold. One that cannot be evaluated requires approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    when: Option<Value>,
}

impl ApprovalRule {
    pub(crate) fn validate(&self) -> Result<(), CallError> {
        self.workflow()?;
        let conditions = self.conditions().ok().filter(|conditions| conditions.len() <= 16);
        let expected =
            "must be a condition such as {field: amount, op: gt, value: 100}, or a list of up to 16";
        let problem =
            conditions.map_or(Some(expected), |conditions| conditions.iter().find_map(Condition::problem));
        problem.map_or(Ok(()), |problem| Err(CallError::invalid("approval.when", problem)))
    }

    /// Who decides.
    pub(crate) fn workflow(&self) -> Result<CallWorkflow, CallError> {
        match (&self.workflow, &self.role) {
            (None, Some(role)) => self.review(role).map(CallWorkflow::Review),
            (Some(_), None) if self.quorum.is_some() || self.expires.is_some() => Err(CallError::invalid(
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

    pub(crate) fn uses_role(&self) -> bool {
        self.role.is_some()
    }

    /// Why a call with these arguments needs approval, or `None` if it does not.
    pub(crate) fn reason(&self, arguments: &Value) -> Option<String> {
        let conditions = self.conditions().unwrap_or_default();
        if conditions.is_empty() {
            return Some("Every call of this action needs approval.".to_owned());
        }
        if let Some(open) = conditions.iter().find(|condition| condition.evaluate(arguments).is_none()) {
            return Some(format!(
                "The rule cannot be checked: {} is missing or has another type.",
                open.field
            ));
        }
        let all_hold = conditions.iter().all(|condition| condition.evaluate(arguments) == Some(true));
        let clauses: Vec<String> = conditions.iter().map(describe).collect();
        all_hold.then(|| format!("Approval is required when {}.", clauses.join(" and ")))
    }

    fn review(&self, role: &str) -> Result<Review, CallError> {
        if !is_role(role) || role == MACHINE {
            let problem =
                "must be a role of people, in up to 32 capital letters, digits or `_`, such as FINANCE";
            return Err(CallError::invalid("approval.role", problem));
        }
        let quorum = self.quorum.unwrap_or(1);
        if !(1..=QUORUM_MAX).contains(&quorum) {
            return Err(CallError::invalid("approval.quorum", format!("must be 1 to {QUORUM_MAX}")));
        }
        let invalid = || CallError::invalid("approval.expires", "must be 1h to 365d, such as 12h or 7d");
        let expiry_hours =
            self.expires.as_deref().map(|text| hours_of(text).ok_or_else(invalid)).transpose()?;
        Ok(Review { role: role.to_owned(), quorum, expiry_hours })
    }

    fn conditions(&self) -> serde_json::Result<Vec<Condition>> {
        let all = self.when.as_ref().and_then(Value::as_array).map_or(self.when.as_slice(), Vec::as_slice);
        all.iter().map(Condition::deserialize).collect()
    }
}

fn hours_of(duration: &str) -> Option<u32> {
    let hours = match duration.strip_suffix('d') {
        Some(days) => days.parse::<u32>().ok()?.checked_mul(24)?,
        None => duration.strip_suffix('h')?.parse().ok()?,
    };
    (1..=EXPIRY_HOURS_MAX).contains(&hours).then_some(hours)
}

fn describe(Condition { field, op, value }: &Condition) -> String {
    match op {
        Comparison::Exists => format!("{field} is present"),
        Comparison::Eq => format!("{field} is {value}"),
        Comparison::Ne => format!("{field} is not {value}"),
        Comparison::Lt => format!("{field} is below {value}"),
        Comparison::Lte => format!("{field} is at most {value}"),
        Comparison::Gt => format!("{field} is above {value}"),
        Comparison::Gte => format!("{field} is at least {value}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn workflow_of(rule: Value) -> Result<CallWorkflow, CallError> {
        ApprovalRule::deserialize(rule).unwrap().workflow()
    }

    #[test]
    fn a_role_stands_for_one_review() {
        let review = Review { role: "OPS".to_owned(), quorum: 2, expiry_hours: Some(168) };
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

    #[test]
    fn the_reason_names_the_rule() {
        let rule = json!({"role": "OPS", "when": {"field": "amount", "op": "gt", "value": 100}});
        let rule = ApprovalRule::deserialize(rule).unwrap();
        assert_eq!(rule.reason(&json!({"amount": 100})), None);
        let above = rule.reason(&json!({"amount": 101}));
        assert_eq!(above.unwrap(), "Approval is required when amount is above 100.");
        assert!(rule.reason(&json!({"amount": "1"})).unwrap().contains("cannot be checked"));
    }
}

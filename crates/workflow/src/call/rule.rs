//! Which calls of a named action need approval, why, and who decides.
//!
//! A condition that cannot be evaluated requires approval, so a missing or mistyped argument never avoids it.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::condition::{Comparison, Condition};

const EXPIRY_HOURS_MAX: u32 = 365 * 24;

/// Which calls need approval. It has either `role` or `workflow`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ActionApproval)]
pub struct ApprovalRule {
    /// The name or ID of a published workflow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<String>,
    /// The role whose people review each call once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// How many people of `role` must approve. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum: Option<u32>,
    /// When a review by `role` expires, in hours or days, such as `12h` or `7d`. Default: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    /// A workflow condition, or a list that must all hold. One that cannot be evaluated requires approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when: Option<Value>,
}

impl ApprovalRule {
    /// Why a call with these arguments needs approval, or `None` if it does not.
    pub fn reason(&self, arguments: &Value) -> Option<String> {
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
        all_hold.then(|| format!("Approval is required when {}.", describe_all(&conditions)))
    }

    /// The conditions of `when`.
    pub fn conditions(&self) -> serde_json::Result<Vec<Condition>> {
        let all = self.when.as_ref().and_then(Value::as_array).map_or(self.when.as_slice(), Vec::as_slice);
        all.iter().map(Condition::deserialize).collect()
    }

    /// `expires` in hours; `None` if it is absent or invalid.
    pub fn expiry_hours(&self) -> Option<u32> {
        let duration = self.expires.as_deref()?;
        let hours = match duration.strip_suffix('d') {
            Some(days) => days.parse::<u32>().ok()?.checked_mul(24)?,
            None => duration.strip_suffix('h')?.parse().ok()?,
        };
        (1..=EXPIRY_HOURS_MAX).contains(&hours).then_some(hours)
    }
}

/// For example, `approval by 2 of FINANCE when amount is above 100`.
impl fmt::Display for ApprovalRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.role, self.quorum) {
            (Some(role), Some(quorum @ 2..)) => write!(f, "approval by {quorum} of {role}")?,
            (Some(role), _) => write!(f, "approval by {role}")?,
            (None, _) => write!(f, "approval in the workflow `{}`", self.workflow.as_deref().unwrap_or("?"))?,
        }
        let conditions = self.conditions().unwrap_or_default();
        if conditions.is_empty() {
            return f.write_str(" for every call");
        }
        write!(f, " when {}", describe_all(&conditions))
    }
}

fn describe_all(conditions: &[Condition]) -> String {
    let clauses: Vec<String> = conditions.iter().map(describe).collect();
    clauses.join(" and ")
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

    #[test]
    fn the_reason_names_the_rule() {
        let rule = json!({"role": "OPS", "when": {"field": "amount", "op": "gt", "value": 100}});
        let rule = ApprovalRule::deserialize(rule).unwrap();
        assert_eq!(rule.reason(&json!({"amount": 100})), None);
        let above = rule.reason(&json!({"amount": 101}));
        assert_eq!(above.unwrap(), "Approval is required when amount is above 100.");
        assert!(rule.reason(&json!({"amount": "1"})).unwrap().contains("cannot be checked"));
        assert_eq!(rule.to_string(), "approval by OPS when amount is above 100");
    }
}

//! The short texts with which an inbox or a notification describes a request.
//!
//! They are for people only: no rule and no signature depends on them. An amount is never rounded.

use serde_json::Value;

use super::{Instance, Intent};

impl Instance {
    /// The member `amount` or `total` with grouped digits, and the currency if the data or the field's label names one.
    pub fn amount(&self) -> Option<String> {
        let (name, value) =
            ["amount", "total"].into_iter().find_map(|name| Some((name, self.data.get(name)?)))?;
        let label = self
            .definition
            .fields
            .iter()
            .find(|field| field.name == name)
            .and_then(|field| field.label.as_deref());
        // The workflow's label takes precedence, because the requester cannot change it.
        let labelled =
            label.and_then(|label| label.strip_suffix(')')?.rsplit_once('(')).map(|(_, unit)| unit);
        let is_code = |text: &&str| text.len() == 3 && text.bytes().all(|byte| byte.is_ascii_uppercase());
        let currency =
            labelled.filter(is_code).or_else(|| self.data.get("currency")?.as_str().filter(is_code));
        format_amount(value, currency)
    }

    /// For an open request, a sentence such as `1 of 2 approvals, waiting for Finance`.
    pub fn progress(&self) -> Option<String> {
        if self.outcome().is_some() || (self.is_draft() && !self.is_reviewed_as_draft()) {
            return None;
        }
        let mut names = self.awaited_names();
        names.retain(|name| !self.is_draft() || *name != self.requester.name);
        let waiting = names.iter().map(|name| readable(name)).collect::<Vec<_>>().join(" or ");
        let rules = &self.definition.transitions;
        let approving = self.intents().into_iter().filter(|(index, intent)| {
            *intent == Intent::Approve
                && rules[*index].from_state == self.state
                && self.applies(&rules[*index])
        });
        let counts = approving.map(|(index, _)| (self.votes_for(index), rules[index].quorum as usize));
        let closest =
            counts.min_by_key(|(votes, quorum)| (quorum.saturating_sub(*votes), usize::MAX - votes));
        match (closest, waiting.is_empty()) {
            (Some((votes, quorum @ 2..)), false) => {
                Some(format!("{votes} of {quorum} approvals, waiting for {waiting}"))
            }
            (Some((votes, quorum @ 2..)), true) => Some(format!("{votes} of {quorum} approvals")),
            (_, false) => Some(format!("Waiting for {waiting}")),
            (_, true) => None,
        }
    }
}

/// Writes a role such as `BUDGET_OWNER` as `Budget owner`. Short ones are taken for abbreviations.
fn readable(name: &str) -> String {
    let (role, rest) = name.split_at(name.find(" in the department ").unwrap_or(name.len()));
    match role.split_at_checked(1).filter(|_| role.len() > 3 && crate::definition::is_role(role)) {
        Some((first, others)) => format!("{first}{}{rest}", others.to_lowercase().replace('_', " ")),
        None => name.to_owned(),
    }
}

fn format_amount(value: &Value, currency: Option<&str>) -> Option<String> {
    let text = value.as_str().map(str::to_owned).or_else(|| value.as_number().map(ToString::to_string))?;
    let (sign, digits) = text.strip_prefix('-').map_or(("", text.as_str()), |digits| ("-", digits));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if whole.is_empty()
        || text.len() > 80
        || !whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit())
    {
        return None;
    }
    let mut formatted = sign.to_owned();
    for (index, digit) in whole.chars().enumerate() {
        formatted.extend((index > 0 && (whole.len() - index).is_multiple_of(3)).then_some(','));
        formatted.push(digit);
    }
    Some(match currency {
        Some(currency) => format!("{formatted}.{fraction:0<2} {currency}"),
        None if fraction.is_empty() => formatted,
        None => format!("{formatted}.{fraction}"),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_amount_is_grouped_and_never_rounded() {
        for (value, currency, expected) in [
            (json!(1250), Some("EUR"), Some("1,250.00 EUR")),
            (json!(-123_456.5), Some("USD"), Some("-123,456.50 USD")),
            (json!(0.004), Some("USD"), Some("0.004 USD")),
            (json!("18446744073709551615"), None, Some("18,446,744,073,709,551,615")),
            (json!(700), None, Some("700")),
            (json!("12,50"), None, None),
            (json!(1e300), None, None),
            (json!([1]), None, None),
        ] {
            assert_eq!(format_amount(&value, currency).as_deref(), expected, "{value}");
        }
    }

    #[test]
    fn only_roles_are_rewritten() {
        let names = ["FINANCE", "CFO", "BUDGET_OWNER in the department it", "Ann Lee"].map(readable);
        assert_eq!(names, ["Finance", "CFO", "Budget owner in the department it", "Ann Lee"]);
    }
}

//! Conditions on the fields of an event, as a person or a query string writes them: `score<50,tag1=quality`.
//!
//! It compares texts. Two decimal numbers of any length compare as numbers, since a chain's numbers have up to 256 bits. It does not
//! read JSON: its caller finds the text of a field.

use std::cmp::Ordering;
use std::str::FromStr;

/// Conditions in one filter at most.
const CONDITIONS_MAX: usize = 16;

/// A text that is no filter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{given}` is not a valid condition: use FIELD=VALUE with =, !=, <, <=, >, >= or ~, and separate up to 16 conditions with commas"
)]
pub struct ParseFilterError {
    given: String,
}

/// Conditions that must all hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldFilter(Vec<Condition>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Condition {
    field: String,
    operator: Operator,
    value: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    /// The field has the value as a part, whatever the case of the letters.
    Contains,
}

/// Each operator as it is written; a longer one goes before its beginning.
const OPERATORS: [(&str, Operator); 7] = [
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("<", Operator::Less),
    (">", Operator::Greater),
    ("=", Operator::Equal),
    ("~", Operator::Contains),
];

impl FieldFilter {
    /// Whether all conditions hold. `text_of` returns the text of a field, whose name may have dots; a condition on an absent field
    /// does not hold.
    pub fn holds(&self, text_of: impl Fn(&str) -> Option<String>) -> bool {
        self.0.iter().all(|condition| text_of(&condition.field).is_some_and(|text| condition.holds(&text)))
    }
}

impl FromStr for FieldFilter {
    type Err = ParseFilterError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let refuse = |given: &str| ParseFilterError { given: given.chars().take(64).collect() };
        let conditions: Result<Vec<Condition>, _> =
            text.split(',').map(|part| Condition::parse(part).ok_or_else(|| refuse(part))).collect();
        conditions.and_then(|all| if all.len() > CONDITIONS_MAX { Err(refuse(text)) } else { Ok(Self(all)) })
    }
}

impl Condition {
    fn parse(text: &str) -> Option<Self> {
        let at = text.find(['!', '<', '>', '=', '~'])?;
        let (field, rest) = text.split_at(at);
        let (sign, operator) = OPERATORS.into_iter().find(|(sign, _)| rest.starts_with(*sign))?;
        let field = field.trim();
        let value = rest.strip_prefix(sign)?.trim();
        (!field.is_empty()).then(|| Self { field: field.to_owned(), operator, value: value.to_owned() })
    }

    fn holds(&self, text: &str) -> bool {
        let order = || compare(text, &self.value);
        match self.operator {
            Operator::Equal => order().is_eq(),
            Operator::NotEqual => order().is_ne(),
            Operator::Less => order().is_lt(),
            Operator::LessOrEqual => order().is_le(),
            Operator::Greater => order().is_gt(),
            Operator::GreaterOrEqual => order().is_ge(),
            Operator::Contains => text.to_lowercase().contains(&self.value.to_lowercase()),
        }
    }
}

/// The order of two numbers, or else of two texts.
fn compare(left: &str, right: &str) -> Ordering {
    match (Decimal::parse(left), Decimal::parse(right)) {
        (Some(left), Some(right)) => left.compare(&right),
        _ => left.cmp(right),
    }
}

/// A decimal number by its digits, without zeros at its ends.
#[derive(Debug, Clone, Copy)]
struct Decimal<'t> {
    is_negative: bool,
    whole: &'t str,
    fraction: &'t str,
}

impl<'t> Decimal<'t> {
    fn parse(text: &'t str) -> Option<Self> {
        let (is_negative, digits) = text.strip_prefix('-').map_or((false, text), |digits| (true, digits));
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
        let are_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        if !are_digits(whole) || !are_digits(fraction) {
            return None;
        }
        let (whole, fraction) = (whole.trim_start_matches('0'), fraction.trim_end_matches('0'));
        let is_zero = whole.is_empty() && fraction.is_empty();
        Some(Self { is_negative: is_negative && !is_zero, whole, fraction })
    }

    fn compare(&self, other: &Self) -> Ordering {
        let size = |number: &Self| (number.whole.len(), number.whole, number.fraction);
        match (self.is_negative, other.is_negative) {
            (false, false) => size(self).cmp(&size(other)),
            (true, true) => size(other).cmp(&size(self)),
            (true, false) => Ordering::Less,
            (false, true) => Ordering::Greater,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds(filter: &str, value: &str) -> bool {
        let filter: FieldFilter = filter.parse().unwrap();
        filter.holds(|field| (field == "a.b").then(|| value.to_owned()))
    }

    #[test]
    fn numbers_of_any_length_compare_as_numbers() {
        for (filter, value) in [
            ("a.b<50", "9"),
            ("a.b<50", "-100"),
            ("a.b>=-1.5", "-1.50"),
            ("a.b>-2", "-1.5"),
            ("a.b=0", "-0.0"),
            ("a.b!=1", "1.01"),
            ("a.b>1.45", "1.5"),
            (
                "a.b > 115792089237316195423570985008687907853269984665640564039457584007913129639934",
                "115792089237316195423570985008687907853269984665640564039457584007913129639935",
            ),
            ("a.b>=1,a.b<=3", "2"),
            ("a.b=x y", "x y"),
            ("a.b~QUAL", "high quality"),
            ("a.b>2025-06-01", "2025-06-01T12:00:00Z"),
        ] {
            assert!(holds(filter, value), "{filter} of {value}");
        }
        for (filter, value) in [("a.b<50", "50"), ("a.b=1", "1x"), ("c!=1", "2"), ("a.b>=1,a.b<=3", "4")] {
            assert!(!holds(filter, value), "{filter} of {value}");
        }
    }

    #[test]
    fn what_is_no_condition_is_refused() {
        for text in ["", "score", "=5", "a=1,,b=2", "a!5", &["a=1"; 17].join(",")] {
            assert!(text.parse::<FieldFilter>().is_err(), "{text}");
        }
    }
}

//! Compiled conditions: what is compared with what, in groups.
//!
//! How two values are compared is in `compare`. Matching holds events against the same conditions in another form
//! (`packed_node`).

use std::borrow::Cow;
use std::cmp::Ordering;

use serde_json::Value;
use uuid::Uuid;

use super::compare::Asked;
use super::decimal::Decimal;
use super::field_cache::FieldCache;

/// How two values are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operator {
    Eq,
    Ne,
    Gt,
    Gte,
    Lt,
    Lte,
    In,
    Contains,
    Exists,
    /// One of several patterns with `*` in them fits.
    Fits,
}

impl Operator {
    /// The operator of that word or sign.
    pub(crate) fn parse(word: &str) -> Option<Self> {
        Some(match word {
            "eq" | "=" | "==" | "equals" => Self::Eq,
            "ne" | "!=" | "<>" | "not_equals" => Self::Ne,
            "gt" | ">" => Self::Gt,
            "gte" | ">=" => Self::Gte,
            "lt" | "<" => Self::Lt,
            "lte" | "<=" => Self::Lte,
            "in" => Self::In,
            "contains" => Self::Contains,
            "exists" => Self::Exists,
            _ => return None,
        })
    }

    /// The word.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Eq => "eq",
            Self::Ne => "ne",
            Self::Gt => "gt",
            Self::Gte => "gte",
            Self::Lt => "lt",
            Self::Lte => "lte",
            Self::In => "in",
            Self::Contains => "contains",
            Self::Exists => "exists",
            Self::Fits => "fits",
        }
    }

    /// Whether it is one of the six that compare numbers.
    pub(crate) const fn orders(self) -> bool {
        !matches!(self, Self::In | Self::Contains | Self::Exists | Self::Fits)
    }

    /// Whether values that stand to each other like this satisfy it.
    pub(crate) const fn accepts(self, order: Ordering) -> bool {
        match self {
            Self::Eq => order.is_eq(),
            Self::Ne => order.is_ne(),
            Self::Gt => order.is_gt(),
            Self::Gte => order.is_ge(),
            Self::Lt => order.is_lt(),
            Self::Lte => order.is_le(),
            Self::In | Self::Contains | Self::Exists | Self::Fits => false,
        }
    }
}

/// The value that a field is compared with.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Expected {
    Number(Decimal),
    Text(Box<str>),
    Flag(bool),
    List(Box<[Expected]>),
    Nothing,
}

impl Expected {
    /// As a user writes it.
    pub(crate) fn to_json(&self) -> Value {
        match self {
            Self::Number(number) => Value::String(number.to_string()),
            Self::Text(text) => Value::String(text.to_string()),
            Self::Flag(flag) => Value::Bool(*flag),
            Self::List(list) => Value::Array(list.iter().map(Self::to_json).collect()),
            Self::Nothing => Value::Null,
        }
    }
}

/// One comparison of a field.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Test {
    pub(crate) field: Cow<'static, str>,
    pub(crate) operator: Operator,
    pub(crate) expected: Expected,
}

impl Test {
    /// Whether it holds. A field that is absent satisfies nothing, and neither does one that can't be compared.
    pub(crate) fn holds(&self, fields: &FieldCache<'_>) -> bool {
        let asked = Asked::from(&self.expected);
        fields.read(&self.field, |actual| asked.accepts(self.operator, actual)).unwrap_or(false)
    }
}

/// Whether a text is what a pattern says, in which `*` stands for any letters or none.
pub(super) fn fits(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(mut left) = text.strip_prefix(first) else { return false };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    for part in middle.split('*') {
        let Some(at) = left.find(part) else { return false };
        left = &left[at + part.len()..];
    }
    left.ends_with(last)
}

/// A moving average against a threshold.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct AverageTest {
    pub(crate) memory: MemoryName,
    pub(crate) field: Cow<'static, str>,
    pub(crate) window_size: u32,
    pub(crate) operator: Operator,
    pub(crate) threshold: Decimal,
}

impl AverageTest {
    pub(crate) fn alpha(&self) -> f64 {
        2.0 / (f64::from(self.window_size) + 1.0)
    }

    /// Whether the average satisfies it. Averages are rounded, so equal means equal to nine places.
    pub(crate) fn accepts(&self, average: f64) -> bool {
        let threshold = self.threshold.to_f64();
        let order = if (average - threshold).abs() <= 1e-9 * threshold.abs().max(1.0) {
            Ordering::Equal
        } else {
            average.total_cmp(&threshold)
        };
        self.operator.accepts(order)
    }
}

/// How many events there were in a span of time.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RateTest {
    pub(crate) memory: MemoryName,
    pub(crate) window_secs: i64,
    pub(crate) operator: Operator,
    pub(crate) threshold: u64,
    pub(crate) reset_on_trigger: bool,
}

/// Where a condition's memory is kept: under the top condition's id, with the place within it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct MemoryName {
    pub(crate) condition_id: Uuid,
    pub(crate) place: Box<str>,
    /// False if all agents share one state.
    pub(crate) is_per_agent: bool,
}

impl MemoryName {
    /// The subject under which it is kept for that agent.
    pub(crate) fn subject(&self, agent: &str) -> String {
        let agent = if self.is_per_agent { agent } else { "" };
        if self.place.is_empty() { agent.to_owned() } else { format!("{agent}#{}", self.place) }
    }
}

/// A condition or a group.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Node {
    All(Box<[Node]>),
    Any(Box<[Node]>),
    Not(Box<Node>),
    Test(Test),
    Average(Box<AverageTest>),
    Rate(Box<RateTest>),
}

impl Node {
    /// Whether something in it remembers.
    pub(crate) fn is_stateful(&self) -> bool {
        match self {
            Self::All(nodes) | Self::Any(nodes) => nodes.iter().any(Self::is_stateful),
            Self::Not(node) => node.is_stateful(),
            Self::Test(_) => false,
            Self::Average(_) | Self::Rate(_) => true,
        }
    }

    /// Whether it holds, if what remembers says so.
    pub(crate) fn holds(&self, fields: &FieldCache<'_>, remembered: &impl Fn(&MemoryName) -> bool) -> bool {
        match self {
            Self::All(nodes) => nodes.iter().all(|node| node.holds(fields, remembered)),
            Self::Any(nodes) => nodes.iter().any(|node| node.holds(fields, remembered)),
            Self::Not(node) => !node.holds(fields, remembered),
            Self::Test(test) => test.holds(fields),
            Self::Average(test) => remembered(&test.memory),
            Self::Rate(test) => remembered(&test.memory),
        }
    }

    /// Whether a node without memory holds.
    pub(crate) fn holds_now(&self, fields: &FieldCache<'_>) -> bool {
        self.holds(fields, &|_| false)
    }

    /// Whether everything in it holds that must hold and remembers nothing.
    pub(crate) fn lets_pass(&self, fields: &FieldCache<'_>) -> bool {
        match self {
            Self::All(nodes) => nodes.iter().all(|node| node.lets_pass(fields)),
            node => node.is_stateful() || node.holds_now(fields),
        }
    }

    /// Everything in it that remembers.
    pub(crate) fn stateful<'n>(&'n self, found: &mut Vec<&'n Node>) {
        match self {
            Self::All(nodes) | Self::Any(nodes) => nodes.iter().for_each(|node| node.stateful(found)),
            Self::Not(node) => node.stateful(found),
            Self::Test(_) => {}
            Self::Average(_) | Self::Rate(_) => found.push(self),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::fits;

    #[test]
    fn a_star_stands_for_any_letters_or_none() {
        for (pattern, text) in [
            ("order.paid", "order.paid"),
            ("*", ""),
            ("*", "order.paid"),
            ("order.*", "order."),
            ("order.*", "order.paid.late"),
            ("*.paid", "order.paid"),
            ("a*b*c", "a-b-b-c"),
            ("a**c", "ac"),
        ] {
            assert!(fits(pattern, text), "{pattern} {text}");
        }
        for (pattern, text) in
            [("order.paid", "order.paid2"), ("order.*", "orders"), ("a*a", "a"), ("a*b*b", "ab"), ("", "a")]
        {
            assert!(!fits(pattern, text), "{pattern} {text}");
        }
    }
}

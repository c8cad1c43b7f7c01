//! Warnings about valid conditions that can never match.
//!
//! They never reject a trigger, because earlier releases accepted these conditions. The analysis is
//! incomplete: it checks each path, and pairs of comparisons that must hold together.

use std::collections::BTreeSet;
use std::slice;

use bowline_types::FieldPath;
use uuid::Uuid;

use super::compare::ExpectedValueRef;
use super::field_value::CachedField;
use super::fields::{self, EventFieldKind};
use super::following::follow_up_conditions;
use super::node::{ComparisonOperator, ConditionNode, ExpectedValue, FieldComparison};
use super::parse::NODES_MAX;
use super::{LINE, compile_conditions, signer};
use crate::ConditionInput;

/// The fields of a `line` event that come from its envelope.
const ENVELOPE_FIELDS: [&str; 6] =
    ["event_type", "entity_type", "entity_id", "source_agent_id", "registry", "timestamp"];

/// The longest `in` list whose values are tried against the other conditions.
const CANDIDATES_MAX: usize = 16;

/// Returns one sentence for each warning about the conditions. The list is empty if they are invalid.
pub(crate) fn warnings(registry: Option<&str>, conditions: &[ConditionInput]) -> Vec<String> {
    // `not_followed_by` does not count towards the limit.
    let records: Vec<_> =
        conditions.iter().take(NODES_MAX + 1).map(|input| input.clone().into_record(Uuid::nil())).collect();
    let mut analysis = WarningAnalysis { registry, warnings: BTreeSet::new() };
    if let Ok(node) = compile_conditions(registry, &records) {
        analysis.visit(&node, &mut Vec::new());
    }
    if let Some((node, same)) = follow_up_conditions(registry, &records) {
        analysis.visit(&node, &mut Vec::new());
        if let Some(field) = same {
            analysis.check_path(&field);
        }
    }
    analysis.warnings.into_iter().collect()
}

struct WarningAnalysis<'a> {
    registry: Option<&'a str>,
    warnings: BTreeSet<String>,
}

/// A comparison and the result that it must have.
type ComparisonRequirement<'n> = (&'n FieldComparison, bool);

impl WarningAnalysis<'_> {
    /// `required` collects the comparisons that must hold together with `node`.
    fn visit<'n>(&mut self, node: &'n ConditionNode, required: &mut Vec<ComparisonRequirement<'n>>) {
        match node {
            ConditionNode::All(nodes) => nodes.iter().for_each(|node| self.visit(node, required)),
            ConditionNode::Any(nodes) => {
                nodes.iter().for_each(|node| self.visit(node, &mut required.clone()))
            }
            ConditionNode::Not(inner) => match &**inner {
                ConditionNode::Test(test) => self.require((test, false), required),
                group => self.visit(group, &mut Vec::new()),
            },
            ConditionNode::Test(test) => self.require((test, true), required),
            ConditionNode::Average(average) => self.check_path(&average.field),
            ConditionNode::Rate(_) => {}
        }
    }

    fn require<'n>(&mut self, new: ComparisonRequirement<'n>, required: &mut Vec<ComparisonRequirement<'n>>) {
        let FieldComparison { field, operator, expected } = new.0;
        self.check_path(field);
        let mut others = required.iter().filter(|(other, _)| other.field == *field);
        if others.any(|other| excludes(*other, new) || excludes(new, *other)) {
            let field = if field == signer::SIGNER_FIELD { signer::SIGNED_BY } else { &**field };
            self.warnings.insert(format!(
                "the conditions on `{field}` contradict each other, so they can never match together"
            ));
        }
        let has_star = values(expected)
            .iter()
            .any(|value| matches!(value, ExpectedValue::Text(text) if text.contains('*')));
        if field == "event_type"
            && matches!(operator, ComparisonOperator::Eq | ComparisonOperator::In)
            && has_star
        {
            self.warnings.insert(
                "`*` in an event type is compared literally; use `event_type_matches` for patterns"
                    .to_owned(),
            );
        }
        required.push(new);
    }

    fn check_path(&mut self, field: &str) {
        let path = FieldPath::new(field);
        let mut steps = path.steps();
        let first = steps.next();
        let parent = if first.is_some() && steps.next().is_some() { first } else { None };
        let is_scalar = |name: &str| match self.registry {
            Some(LINE) => ENVELOPE_FIELDS.contains(&name),
            registry => fields::field_kind(name, registry).is_ok_and(|kind| kind != EventFieldKind::Any),
        };
        let below_scalar =
            parent.is_some_and(|name| is_scalar(&name)).then_some("is below a field that has no members");
        if let Some(problem) = path.problem().or(below_scalar) {
            self.warnings.insert(format!(
                "`{field}` {problem}, so it can never match unless a top-level member has exactly that name"
            ));
        }
    }
}

/// Whether no value that meets the first requirement meets the second.
fn excludes(
    (test, holds): ComparisonRequirement<'_>,
    (other, other_holds): ComparisonRequirement<'_>,
) -> bool {
    use ComparisonOperator::{Contains, Eq, Exists, Gt, Gte, In, Lt, Lte};
    match (test.operator, &test.expected, other.operator, &other.expected) {
        _ if !holds => false,
        _ if test == other => !other_holds,
        (Gt | Gte | Lt | Lte, _, Exists, _) => !other_holds,
        (Gte, ExpectedValue::Number(low), Lte, ExpectedValue::Number(high)) => other_holds && low > high,
        (Gt | Gte, ExpectedValue::Number(low), Lt | Lte, ExpectedValue::Number(high)) => {
            other_holds && low >= high
        }
        (Eq | In, candidates, operator, expected) if values(candidates).len() <= CANDIDATES_MAX => {
            // A number has many spellings as text, so a comparison with text proves nothing about it.
            let reads_text = operator == Contains
                || values(expected).iter().any(|value| matches!(value, ExpectedValue::Text(_)));
            values(candidates).iter().all(|candidate| {
                !(reads_text && matches!(candidate, ExpectedValue::Number(_)))
                    && ExpectedValueRef::from(expected)
                        .accepts(operator, &CachedField::from(&candidate.to_json()))
                        != other_holds
            })
        }
        _ => false,
    }
}

pub(super) fn values(expected: &ExpectedValue) -> &[ExpectedValue] {
    if let ExpectedValue::List(list) = expected { list } else { slice::from_ref(expected) }
}

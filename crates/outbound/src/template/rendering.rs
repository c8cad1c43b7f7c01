//! The limits on one rendering, which covers an action's URL and body together for one event.
//!
//! Output is counted as it is produced. Each expression is charged before it runs for the most that it could
//! produce from the values that it references, so no expression can exceed the action's memory or time
//! budget.

use std::collections::HashMap;

use super::cost::text_bytes;
use super::expression::{TemplateExpression, format_engine_error};
use super::{OUTPUT_BYTES_MAX, TemplateError, TemplateFields};

/// The maximum size in bytes of an expression's intermediate results. A list converted to text may be six
/// times as large, because its control characters are written as `\u{1}`.
const EXPRESSION_OUTPUT_BYTES_MAX: usize = 4 << 20;

/// The total number of bytes that the instructions of one rendering may read, which takes about a tenth of a
/// second.
const WORK_BYTES_MAX: usize = 16 << 20;

/// The fields and remaining budgets of one rendering.
#[derive(Debug)]
pub struct RenderContext<'a> {
    fields: &'a TemplateFields,
    /// The cached size in bytes of each value referenced so far.
    sizes: HashMap<String, usize>,
    output_bytes_left: usize,
    work_bytes_left: usize,
    pub(super) requires_fields: bool,
    /// The name that error messages use for the source of the fields.
    source: &'static str,
}

impl<'a> RenderContext<'a> {
    pub fn new(fields: &'a TemplateFields) -> Self {
        Self {
            fields,
            sizes: HashMap::new(),
            output_bytes_left: OUTPUT_BYTES_MAX,
            work_bytes_left: WORK_BYTES_MAX,
            requires_fields: false,
            source: "event",
        }
    }

    /// A rendering over a call's arguments, which requires every field that it reads.
    pub fn for_call(fields: &'a TemplateFields) -> Self {
        Self { requires_fields: true, source: "call", ..Self::new(fields) }
    }

    /// Makes it an error to read a missing field, unless the expression has a `default` or a test for it.
    pub fn require_fields(&mut self) {
        self.requires_fields = true;
    }

    /// Lowers the number of bytes that expressions may read.
    pub fn limit_work(&mut self, bytes_max: usize) {
        self.work_bytes_left = self.work_bytes_left.min(bytes_max);
    }

    /// Charges `bytes` to the output budget.
    pub(super) fn charge_output(&mut self, bytes: usize) -> Result<(), TemplateError> {
        match self.output_bytes_left.checked_sub(bytes) {
            Some(left) => {
                self.output_bytes_left = left;
                Ok(())
            }
            None => Err(TemplateError::too_long()),
        }
    }

    /// Charges for an expression and evaluates it.
    pub(super) fn evaluate(
        &mut self,
        expression: &TemplateExpression,
    ) -> Result<minijinja::Value, TemplateError> {
        let cost = expression.cost();
        let mut named = cost.source_bytes;
        for path in &cost.paths {
            named += self.size(path)?;
        }
        let output_bytes_max =
            1_usize.checked_shl(cost.doublings).map_or(usize::MAX, |factor| named.saturating_mul(factor));
        if output_bytes_max > EXPRESSION_OUTPUT_BYTES_MAX {
            let problem = format!(
                "an expression's intermediate result could be more than {EXPRESSION_OUTPUT_BYTES_MAX} bytes"
            );
            return Err(TemplateError(problem));
        }
        self.charge_work(output_bytes_max.saturating_mul(cost.steps))?;
        // The strict engine would reject `a.b | default(1)` if `a` is missing too.
        let is_present = expression.as_plain_path().is_some_and(|path| !self.fields.at(path).is_undefined());
        if self.requires_fields && !is_present && !expression.has_default() {
            let strict =
                expression.compile_strict().and_then(|compiled| compiled.eval(self.fields.values.clone()));
            // The paths also include keywords and numbers.
            let is_variable =
                |path: &str| expression.names().into_iter().any(|name| path.split('.').next() == Some(&name));
            let missing =
                cost.paths.iter().find(|path| self.fields.at(path).is_undefined() && is_variable(path));
            return match (strict, missing) {
                (Ok(value), _) if !value.is_undefined() => Ok(value),
                // An `if` without `else` has no value when its condition is false.
                (Ok(value), None) => Ok(value),
                (Err(error), None) => Err(TemplateError(format_engine_error(&error))),
                (_, Some(path)) => Err(TemplateError(format!("the {} has no field `{path}`", self.source))),
            };
        }
        if let Some(path) = expression.as_plain_path() {
            return Ok(self.fields.at(path));
        }
        let value = expression.compile().and_then(|compiled| compiled.eval(self.fields.values.clone()));
        value.map_err(|error| TemplateError(format_engine_error(&error)))
    }

    /// Returns the size in bytes of a value as text, or 0 if it is undefined.
    fn size(&mut self, path: &str) -> Result<usize, TemplateError> {
        if let Some(size) = self.sizes.get(path) {
            return Ok(*size);
        }
        if self.fields.is_omitted(path) {
            return Err(TemplateError(format!(
                "`{path}` is too large for a template; send the whole event instead"
            )));
        }
        let value = self.fields.at(path);
        let size = if value.is_undefined() { 0 } else { text_bytes(&value, EXPRESSION_OUTPUT_BYTES_MAX) };
        self.charge_work(size)?;
        self.sizes.insert(path.to_owned(), size);
        Ok(size)
    }

    fn charge_work(&mut self, bytes: usize) -> Result<(), TemplateError> {
        match self.work_bytes_left.checked_sub(bytes) {
            Some(left) => {
                self.work_bytes_left = left;
                Ok(())
            }
            None => {
                let problem = "its expressions read too much data: use fewer or smaller values";
                Err(TemplateError(problem.to_owned()))
            }
        }
    }
}

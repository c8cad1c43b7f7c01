//! A single template expression: the syntax that it may use, and its cost as estimated from its source.
//!
//! The engine has no memory limit, so the size of an expression's output is bounded in advance from its
//! source. Every value counts once per reference. A string grows when it is put into a list or an object that
//! is converted back to text, and when it is converted to JSON. Each such step at most doubles it, because
//! quotes and backslashes are escaped.

use std::sync::LazyLock;

use minijinja::{Environment, ErrorKind, Expression, UndefinedBehavior};

use super::{TemplateError, filters};

/// The maximum length of one expression in bytes.
const EXPRESSION_BYTES_MAX: usize = 1_000;

/// The maximum number of instructions that one expression may execute.
const FUEL: u64 = 2_000;

/// The filters and functions for expressions.
static ENGINE: LazyLock<Environment<'static>> = LazyLock::new(|| engine(UndefinedBehavior::Chainable));
static STRICT_ENGINE: LazyLock<Environment<'static>> =
    LazyLock::new(|| engine(UndefinedBehavior::SemiStrict));

fn engine(missing_fields: UndefinedBehavior) -> Environment<'static> {
    let mut engine = Environment::empty();
    engine.set_fuel(Some(FUEL));
    engine.set_undefined_behavior(missing_fields);
    engine.set_recursion_limit(50);
    filters::register_filters(&mut engine);
    engine
}

/// One expression that compiles. Only its text is kept: the compiled form takes 12 KiB, however short the text is.
#[derive(Debug)]
pub(super) struct TemplateExpression(Box<str>);

/// The cost of an expression, estimated from its text.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ExpressionCost {
    /// The length of the source in bytes.
    pub(super) source_bytes: usize,
    /// The paths of the values that it references, such as `payload.items`, with one entry per reference.
    pub(super) paths: Vec<String>,
    /// How many times a string may double in size during evaluation.
    pub(super) doublings: u32,
    /// The number of instructions, each of which may read all referenced values.
    pub(super) steps: usize,
}

impl TemplateExpression {
    /// Parses the source between `{{` and `}}`.
    pub(super) fn parse(source: &str) -> Result<Self, TemplateError> {
        let reject = |problem: String| Err(TemplateError(format!("`{{{{ {source} }}}}`: {problem}")));
        if source.len() > EXPRESSION_BYTES_MAX {
            return Err(TemplateError(format!("an expression is longer than {EXPRESSION_BYTES_MAX} bytes")));
        }
        // `*` repeats strings and lists, and is the only operator whose result size is not bounded by the
        // size of its operands.
        if chars_outside_quotes(source).any(|(_, letter)| letter == '*') {
            return reject("`*` is not supported".to_owned());
        }
        let expression = Self(source.into());
        if let Err(error) = expression.compile() {
            return reject(format_engine_error(&error));
        }
        Ok(expression)
    }

    /// Compiles the expression so that operating on a missing field is an error.
    pub(super) fn compile_strict(&self) -> Result<Expression<'static, 'static>, minijinja::Error> {
        STRICT_ENGINE.compile_expression_owned(self.0.to_string())
    }

    /// Compiles the expression for the default engine.
    pub(super) fn compile(&self) -> Result<Expression<'static, 'static>, minijinja::Error> {
        ENGINE.compile_expression_owned(self.0.to_string())
    }

    /// Returns the source if it is a plain path such as `payload.total`, which can be looked up without the
    /// engine.
    pub(super) fn as_plain_path(&self) -> Option<&str> {
        let is_name = |name: &str| {
            name.starts_with(|letter: char| letter.is_ascii_alphabetic() || letter == '_')
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
                && !CONSTANTS.contains(&name)
        };
        self.0.split('.').all(is_name).then_some(&*self.0)
    }

    /// Describes the first filter, test or function that the engine does not have.
    pub(super) fn unknown_call(&self) -> Option<String> {
        let code = replace_string_literals(&self.0);
        let tokens = tokens(&code);
        // Without arguments, a known filter or test fails too, but with a different error.
        let is_unknown = |error: minijinja::Error| {
            matches!(error.kind(), ErrorKind::UnknownFilter | ErrorKind::UnknownTest)
        };
        tokens.iter().enumerate().find_map(|(index, name)| match &tokens[..index] {
            [.., "|"] => ENGINE
                .empty_state()
                .apply_filter(name, &[])
                .is_err_and(is_unknown)
                .then(|| format!("unknown filter `{name}`")),
            _ if OPERATORS.contains(name) || !name.starts_with(is_name_char) => None,
            [.., "is"] | [.., "is", "not"] => {
                let is_missing = ENGINE.empty_state().perform_test(name, &[]).is_err_and(is_unknown);
                is_missing.then(|| format!("unknown test `{name}`; expected defined, undefined or none"))
            }
            _ => (tokens.get(index + 1) == Some(&"("))
                .then(|| format!("cannot call `{name}`: use a filter instead")),
        })
    }

    /// Whether it is a field with a `default` filter.
    pub(super) fn has_default(&self) -> bool {
        matches!(tokens(&replace_string_literals(&self.0))[..], [_, "|", "default" | "d", ..])
    }

    /// Returns the source, unless it contains a `default` filter or an `if`.
    pub(super) fn unguarded_source(&self) -> Option<&str> {
        let code = replace_string_literals(&self.0);
        let is_guarded =
            tokens(&code).windows(2).any(|pair| matches!(pair, ["|", "default" | "d"] | [_, "if"]));
        (!is_guarded).then_some(&*self.0)
    }

    pub(super) fn cost(&self) -> ExpressionCost {
        ExpressionCost::estimate(&self.0)
    }

    /// Returns the variables that the expression reads from the event.
    pub(super) fn names(&self) -> impl IntoIterator<Item = String> + use<> {
        self.compile().map(|compiled| compiled.undeclared_variables(false)).unwrap_or_default()
    }
}

impl ExpressionCost {
    fn estimate(source: &str) -> Self {
        let mut cost = Self { source_bytes: source.len(), ..Self::default() };
        let code = replace_string_literals(source);
        let mut rest = code.as_str();
        // The token before a name determines whether it is a filter, an attribute or a variable.
        let mut before = None;
        while let Some(letter) = rest.chars().next() {
            let (token, after) = rest.split_at(token_bytes(rest));
            rest = after;
            if is_name_char(letter) {
                cost.steps += 1;
                match before {
                    Some('|') => cost.doublings += u32::from(token == "tojson"),
                    Some('.') => {}
                    _ => cost.paths.push(token.trim_end_matches('.').to_owned()),
                }
                before = Some(if OPERATORS.contains(&token) { ' ' } else { 'a' });
            } else if !letter.is_whitespace() {
                cost.steps += 1;
                // A bracket after a value is a subscript; anywhere else it begins a list.
                let is_part = matches!(before, Some('a' | ')' | ']' | '}' | STRING_PLACEHOLDER));
                cost.doublings += u32::from(letter == '{' || letter == '[' && !is_part);
                before = Some(letter);
            }
        }
        cost
    }
}

/// Keywords that are operators. A bracket after one begins a list.
const OPERATORS: [&str; 7] = ["if", "else", "in", "and", "or", "not", "is"];

/// Names that the engine treats as literals.
const CONSTANTS: [&str; 6] = ["true", "True", "false", "False", "none", "None"];

/// The placeholder for a string literal.
const STRING_PLACEHOLDER: char = '"';

fn is_name_char(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

/// Returns the length in bytes of the first token: a dotted name or a single character.
fn token_bytes(code: &str) -> usize {
    let mut letters = code.chars();
    let first = letters.next().map_or(0, char::len_utf8);
    if !code.starts_with(is_name_char) {
        return first;
    }
    code.find(|letter| !is_name_char(letter) && letter != '.').unwrap_or(code.len())
}

/// Splits code without string literals into names and punctuation.
fn tokens(mut code: &str) -> Vec<&str> {
    let next = || {
        code = code.trim_start();
        let (token, rest) = code.split_at(token_bytes(code));
        code = rest;
        (!token.is_empty()).then_some(token)
    };
    std::iter::from_fn(next).collect()
}

/// Replaces each string literal with [`STRING_PLACEHOLDER`].
fn replace_string_literals(source: &str) -> String {
    let mut code = String::new();
    let mut end = 0;
    for (at, letter) in chars_outside_quotes(source) {
        if at > end {
            code.push(STRING_PLACEHOLDER);
        }
        code.push(letter);
        end = at + letter.len_utf8();
    }
    code
}

/// Finds the `}}` that ends an expression, ignoring any within quotes or braces.
pub(super) fn end_of_expression(source: &str) -> Option<usize> {
    let mut depth = 0_usize;
    for (at, letter) in chars_outside_quotes(source) {
        match letter {
            '{' => depth += 1,
            '}' if depth > 0 => depth -= 1,
            '}' if source[at + 1..].starts_with('}') => return Some(at),
            _ => {}
        }
    }
    None
}

/// Iterates over the characters outside string literals, with their byte offsets.
fn chars_outside_quotes(source: &str) -> impl Iterator<Item = (usize, char)> + '_ {
    let mut quote = None;
    let mut escaped = false;
    source.char_indices().filter(move |(_, letter)| match quote {
        None if matches!(letter, '"' | '\'') => {
            quote = Some(*letter);
            false
        }
        None => true,
        Some(_) if escaped => {
            escaped = false;
            false
        }
        Some(_) if *letter == '\\' => {
            escaped = true;
            false
        }
        Some(open) => {
            if open == *letter {
                quote = None;
            }
            false
        }
    })
}

/// Formats the engine's error for the template's author.
pub(super) fn format_engine_error(error: &minijinja::Error) -> String {
    match error.detail() {
        Some(detail) => format!("{}: {detail}", error.kind()),
        None => error.kind().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_estimate_lists_referenced_fields_and_counts_size_doubling_operations() {
        for (source, paths, doublings) in [
            ("score", vec!["score"], 0),
            ("payload.a.b ~ payload.a", vec!["payload.a.b", "payload.a"], 0),
            ("payload['a b'][0].c", vec!["payload", "0"], 0),
            ("'payload' ~ \"x\"", vec![], 0),
            ("a | tojson | tojson", vec!["a"], 2),
            ("[a, [b]] | string", vec!["a", "b"], 2),
            ("{'k': a} ~ ''", vec!["a"], 1),
            ("(a).b ~ c", vec!["a", "c"], 0),
            ("a if b else [c]", vec!["a", "if", "b", "else", "c"], 1),
        ] {
            let cost = ExpressionCost::estimate(source);
            assert_eq!(
                (cost.paths, cost.doublings),
                (paths.iter().map(|p| (*p).to_owned()).collect(), doublings),
                "{source}"
            );
        }
    }
}

//! Reads an action's settings key by key, and collects the first problems, each with its path. An unknown key
//! is also a problem, because a misspelled setting would otherwise silently have no effect.

use std::ops::RangeInclusive;

use bowline_types::json_value;
use serde_json::{Map, Value};

use crate::problem::{FieldProblem, PROBLEMS_MAX, truncate_path};
use crate::template::{AllowedTemplateVariables, JsonTemplate, Template};

/// The setting, common to all actions, that orders deliveries.
pub const ORDERING_KEY: &str = "ordering_key_template";

/// The maximum size of that template in bytes.
pub(super) const ORDERING_KEY_BYTES_MAX: usize = 1_024;

/// The setting, common to all actions, that gives the number of seconds after which a delivery expires.
pub const DEADLINE: &str = "deadline_secs";

/// The setting, common to all actions, that appends each delivery's outcome as an event.
pub const RECORD_OUTCOME: &str = "record_outcome";

/// The setting, common to all actions, that waits for the finality of an EVM log.
pub const AWAIT_FINALITY: &str = "await_finality";

/// The setting, common to all actions, that says whether a template fails on a field that the event lacks.
pub const MISSING_FIELDS: &str = "missing_fields";

/// The longest deadline: 30 days.
const DEADLINE_SECS_MAX: u64 = 2_592_000;

/// The maximum number of expressions across all templates of one action.
const EXPRESSIONS_MAX: usize = 256;

/// The memory overhead in bytes of one template expression and the literal before it, excluding their text.
const EXPRESSION_MEMORY_BYTES: usize = 192;

/// Reads and validates settings, collecting the problems that it finds.
#[derive(Debug)]
pub struct SettingsReader<'a> {
    config: &'a Map<String, Value>,
    problems: Vec<FieldProblem>,
    /// The number of expressions in the templates read so far.
    expression_count: usize,
}

impl<'a> SettingsReader<'a> {
    /// Creates a reader. Any key other than `known` and the settings common to all actions is a problem.
    pub fn new(config: &'a Map<String, Value>, known: &[&str]) -> Self {
        let unknown = config.keys().filter(|key| {
            !known.contains(&key.as_str())
                && ![AWAIT_FINALITY, DEADLINE, MISSING_FIELDS, RECORD_OUTCOME, ORDERING_KEY]
                    .contains(&key.as_str())
        });
        let mut reader = Self { config, problems: Vec::new(), expression_count: 0 };
        for key in unknown.take(PROBLEMS_MAX) {
            reader.reject(
                key,
                format!(
                    "unknown setting; expected one of {}, {AWAIT_FINALITY}, {MISSING_FIELDS}, {ORDERING_KEY}, {RECORD_OUTCOME}, {DEADLINE}",
                    known.join(", ")
                ),
            );
        }
        reader.number(DEADLINE, 1..=DEADLINE_SECS_MAX, DEADLINE_SECS_MAX);
        reader.flag(AWAIT_FINALITY);
        reader.flag(RECORD_OUTCOME);
        if reader.get(MISSING_FIELDS).is_some_and(|value| value != "fail" && value != "empty") {
            reader.reject(MISSING_FIELDS, "must be `fail` or `empty`");
        }
        reader
    }

    /// Reads an optional boolean, which is false by default.
    pub fn flag(&mut self, key: &str) -> bool {
        let Some(value) = self.get(key) else { return false };
        if !value.is_boolean() {
            self.reject(key, "must be true or false");
        }
        value == true
    }

    /// Validates the template of the ordering key, if there is one.
    pub fn check_ordering_key(
        config: &'a Map<String, Value>,
        names: AllowedTemplateVariables<'_>,
    ) -> Result<(), Vec<FieldProblem>> {
        let mut reader = Self { config, problems: Vec::new(), expression_count: 0 };
        if let Some(source) = reader.text(ORDERING_KEY, ORDERING_KEY_BYTES_MAX) {
            reader.template(ORDERING_KEY, source, names);
        }
        reader.finish(Some(()))
    }

    /// Reads the object at `key` with a reader of its own. Returns `None` if it is absent or has a problem.
    pub fn nested<T>(
        &mut self,
        key: &str,
        known: &[&str],
        read: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Option<T> {
        let Some(config) = self.get(key)?.as_object() else {
            self.reject(key, "must be an object");
            return None;
        };
        let mut inner = Self { config, problems: Vec::new(), expression_count: 0 };
        for name in config.keys().filter(|name| !known.contains(&name.as_str())).take(PROBLEMS_MAX) {
            inner.reject(name, format!("unknown setting; expected one of {}", known.join(", ")));
        }
        let value = read(&mut inner);
        if inner.problems.is_empty() {
            return value;
        }
        for FieldProblem { field, problem } in inner.problems {
            self.reject(&format!("{key}{}", field.trim_start_matches("config")), problem);
        }
        None
    }

    /// Records a problem with a key, unless there are already [`PROBLEMS_MAX`].
    pub fn reject(&mut self, key: &str, problem: impl Into<String>) {
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(FieldProblem::new(truncate_path(format!("config.{key}")), problem));
        }
    }

    /// Returns the value, or the problems if there are any.
    pub fn finish<T>(self, value: Option<T>) -> Result<T, Vec<FieldProblem>> {
        match value {
            Some(value) if self.problems.is_empty() => Ok(value),
            _ if self.problems.is_empty() => Err(vec![FieldProblem::new("config", "can't be read")]),
            _ => Err(self.problems),
        }
    }

    pub fn get(&self, key: &str) -> Option<&'a Value> {
        self.config.get(key).filter(|value| !value.is_null())
    }

    /// Reads an optional string of at most `max` bytes.
    pub fn text(&mut self, key: &str, max: usize) -> Option<&'a str> {
        match self.get(key)? {
            Value::String(text) if text.len() > max => {
                self.reject(key, format!("longer than {max} bytes"));
                None
            }
            Value::String(text) if text.contains('\0') => {
                self.reject(key, "contains a zero byte");
                None
            }
            Value::String(text) => Some(text),
            _ => {
                self.reject(key, "must be a string");
                None
            }
        }
    }

    /// Reads a required, non-empty string.
    pub fn required_text(&mut self, key: &str, max: usize) -> Option<&'a str> {
        match self.get(key) {
            None | Some(Value::String(_))
                if self.get(key).and_then(Value::as_str).is_none_or(str::is_empty) =>
            {
                self.reject(key, "is missing");
                None
            }
            _ => self.text(key, max),
        }
    }

    /// Reads an integer within an inclusive range, or returns the default.
    pub fn number(&mut self, key: &str, range: RangeInclusive<u64>, default: u64) -> u64 {
        let Some(value) = self.get(key) else { return default };
        match value.as_u64().filter(|number| range.contains(number)) {
            Some(number) => number,
            None => {
                let (min, max) = range.into_inner();
                self.reject(key, format!("must be a whole number from {min} to {max}"));
                default
            }
        }
    }

    /// Reads a list of at most `count_max` strings.
    pub fn text_list(&mut self, key: &str, count_max: usize) -> Vec<&'a str> {
        let Some(value) = self.get(key) else { return Vec::new() };
        let items = value.as_array().filter(|items| items.len() <= count_max);
        let texts = items.and_then(|items| items.iter().map(Value::as_str).collect::<Option<Vec<_>>>());
        texts.unwrap_or_else(|| {
            self.reject(key, format!("must be a list of at most {count_max} strings"));
            Vec::new()
        })
    }

    /// Parses a template, in which every variable must be one of `names`.
    pub fn template(
        &mut self,
        key: &str,
        source: &str,
        names: AllowedTemplateVariables<'_>,
    ) -> Option<Template> {
        self.charge_expressions(key, source, names)?;
        match Template::parse(source) {
            Ok(template) => {
                self.check_names(key, &template, names);
                Some(template)
            }
            Err(error) => {
                self.reject(key, error.to_string());
                None
            }
        }
    }

    /// Parses a JSON template, in which every variable must be one of `names`.
    pub fn json_template(
        &mut self,
        key: &str,
        source: &Value,
        names: AllowedTemplateVariables<'_>,
    ) -> Option<JsonTemplate> {
        self.charge_expressions(key, &source.to_string(), names)?;
        match JsonTemplate::parse(source) {
            Ok(template) => {
                for (path, text) in template.text_templates() {
                    self.check_names(&format!("{key}{path}"), text, names);
                }
                Some(template)
            }
            Err(problems) => {
                for problem in problems {
                    self.reject(&format!("{key}{}", problem.path), problem.problem);
                }
                None
            }
        }
    }

    /// Counts a template's expressions before they are compiled. Returns `None` if the action has too many.
    fn charge_expressions(
        &mut self,
        key: &str,
        source: &str,
        names: AllowedTemplateVariables<'_>,
    ) -> Option<()> {
        self.expression_count += count_expressions(source);
        if self.expression_count > EXPRESSIONS_MAX && !matches!(names, AllowedTemplateVariables::Stored) {
            self.reject(key, format!("the action's templates have more than {EXPRESSIONS_MAX} expressions"));
            return None;
        }
        Some(())
    }

    fn check_names(&mut self, path: &str, template: &Template, names: AllowedTemplateVariables<'_>) {
        if !matches!(names, AllowedTemplateVariables::Stored)
            && let Some(problem) = template.unknown_call()
        {
            return self.reject(path, problem);
        }
        // Return early if every name is allowed, because listing the names compiles each expression again.
        if matches!(names, AllowedTemplateVariables::Any | AllowedTemplateVariables::Stored) {
            return;
        }
        for name in template.names() {
            if !names.allows(&name) {
                self.reject(path, format!("no event has a field `{name}` in this registry; your own events need `registry: line`"));
            }
        }
    }
}

/// Estimates the memory usage, in bytes, of the expressions in valid settings.
pub fn expressions_memory_bytes(config: &Map<String, Value>) -> usize {
    let counts = config.values().map(|value| {
        // A string may be parsed as JSON, whose escape sequences can spell `{{`.
        let parsed = value.as_str().and_then(|text| json_value(text).ok());
        let as_json = parsed.map_or(0, |parsed| count_expressions(&parsed.to_string()));
        count_expressions(&value.to_string()).max(as_json)
    });
    counts.sum::<usize>() * EXPRESSION_MEMORY_BYTES
}

/// Returns an upper bound on the number of expressions in a string. JSON contains `{{` only within its
/// strings.
fn count_expressions(source: &str) -> usize {
    source.matches("{{").count()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn problems(config: &Value) -> Vec<FieldProblem> {
        let names = AllowedTemplateVariables::These(&["a"]);
        let mut reader = SettingsReader::new(config.as_object().unwrap(), &["url", "body"]);
        reader.template("url", config["url"].as_str().unwrap_or_default(), names);
        reader.json_template("body", &config["body"], names);
        reader.finish(Some(())).err().unwrap_or_default()
    }

    #[test]
    fn validation_errors_are_limited_in_count_and_field_path_length() {
        let key = "ż".repeat(1_000);
        let keys: Map<String, Value> = (0..100).map(|n| (format!("{key}{n}"), Value::Null)).collect();
        let unknown_names = json!({"body": {key.as_str(): vec!["{{ [b, c] }}"; 50]}});
        let unreadable = json!({"body": {key.as_str(): vec!["{%"; 100]}});
        let leaves = JsonTemplate::parse(&unreadable).unwrap_err();
        assert_eq!(leaves.len(), PROBLEMS_MAX);
        assert!(leaves.iter().all(|leaf| leaf.path.chars().count() == 201));
        for config in [Value::Object(keys), unknown_names, unreadable] {
            let found = problems(&config);
            assert_eq!(found.len(), PROBLEMS_MAX);
            assert!(found.iter().all(|problem| problem.field.chars().count() == 201));
        }
    }

    #[test]
    fn template_expressions_per_action_are_limited_and_counted_as_memory() {
        let config = |count: usize| json!({"url": "{{a}}", "body": ["{{a}}".repeat(count - 1)]});
        assert_eq!(FieldProblem::format_list(&problems(&config(EXPRESSIONS_MAX))), "");
        let refused = FieldProblem::format_list(&problems(&config(EXPRESSIONS_MAX + 1)));
        assert_eq!(refused, "config.body: the action's templates have more than 256 expressions");
        let escaped = json!({"url": "{{a}}", "body": r#"["{\u007ba}}"]"#});
        for config in [config(2), escaped] {
            assert_eq!(expressions_memory_bytes(config.as_object().unwrap()), 2 * EXPRESSION_MEMORY_BYTES);
        }
    }
}

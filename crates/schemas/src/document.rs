//! A compiled schema with bounded cost: its size is measured, its patterns run in linear time and its
//! references are local.
//!
//! A payload is validated only if the product of its size and the schema's is within a limit. A larger
//! payload fails validation.

use bowline_types::{json_value, parse_foreign};
use jsonschema::error::ValidationErrorKind;
use jsonschema::{PatternOptions, ValidationError, Validator};
use serde_json::Value;

use crate::extent::{ExpandedSchemaSize, measure};
use crate::patterns::{LARGE_MEMORY_MAX, PATTERN_MEMORY_MAX, SchemaPatterns};
use crate::registry::SchemaViolation;

/// Maximum product of schema values and payload values, which takes about one second on one core.
const WORK_MAX: u64 = 20_000_000;

/// Number of payload bytes that cost as much as one value, since patterns and comparisons have to read them.
const BYTES_PER_VALUE: usize = 16;

/// Number of `uniqueItems` comparisons that cost as much as one value.
const COMPARISONS_PER_VALUE: u64 = 20;

/// Maximum total bytes of schema paths. The library stores the full path with every rule.
const RULE_PATHS_BYTES_MAX: u64 = 16 << 20;

/// Ratio of a compiled schema's size to its text size, measured on schemas with short keywords.
const COMPILED_SIZE_FACTOR: usize = 40;

/// Number of copies of a compiled pattern: one here, the validator's forward and reverse automata, and the
/// DFA caches.
const PATTERN_COPIES: usize = 5;

/// Above this much work, only the fact of a mismatch is reported, because listing all errors would use too
/// much memory.
const EXPLAINED_WORK_MAX: u64 = 200_000;

/// Like `EXPLAINED_WORK_MAX`, but limits the bytes that all errors together could copy from the payload and
/// schema.
const EXPLAINED_BYTES_MAX: u64 = 32 << 20;

/// Maximum length of an error's message and of its path, in characters.
const PROBLEM_CHARS_MAX: usize = 300;

/// A compiled schema.
#[derive(Debug)]
pub(crate) struct CompiledSchemaDocument {
    validator: Validator,
    expanded_size: ExpandedSchemaSize,
    patterns: SchemaPatterns,
    /// Approximate memory usage in bytes.
    pub(crate) bytes: usize,
}

impl CompiledSchemaDocument {
    /// Compiles a schema that is being registered.
    ///
    /// # Errors
    /// Returns the reason if the text is not an acceptable schema.
    pub(crate) fn compile(text: &str) -> Result<(Self, Value), String> {
        let schema: Value =
            parse_foreign(text.as_bytes()).map_err(|error| format!("it is not JSON: {error}"))?;
        if !matches!(schema, Value::Object(_) | Value::Bool(_)) {
            return Err("a schema must be a JSON object, true or false".to_owned());
        }
        let found = SchemaPatterns::from_schema(&schema)?;
        let extent = measure(&schema, &found)?;
        if let Some(problem) = found.registration_problem() {
            return Err(problem);
        }
        if rule_paths_bytes(&schema, extent) > RULE_PATHS_BYTES_MAX {
            return Err(format!(
                "its {} values times its longest path exceed {RULE_PATHS_BYTES_MAX} bytes: shorten names and $id",
                extent.values
            ));
        }
        Ok((Self::build(text, &schema, found, extent)?, schema))
    }

    /// Compiles a stored schema, skipping the limits that some releases did not enforce at registration.
    ///
    /// # Errors
    /// Fails if the schema is corrupt.
    pub(crate) fn compile_stored(text: &str) -> Result<Self, String> {
        let schema = json_value(text).map_err(|error| format!("it is not JSON: {error}"))?;
        let found = SchemaPatterns::from_schema(&schema)?;
        let extent = measure(&schema, &found)?;
        Self::build(text, &schema, found, extent)
    }

    fn build(
        text: &str,
        schema: &Value,
        found: SchemaPatterns,
        extent: ExpandedSchemaSize,
    ) -> Result<Self, String> {
        // The validator also compiles each pattern in reverse, which is up to three times as large.
        let patterns =
            PatternOptions::regex().size_limit(3 * LARGE_MEMORY_MAX).dfa_size_limit(PATTERN_MEMORY_MAX);
        let validator = jsonschema::options()
            .offline()
            .with_pattern_options(patterns)
            .should_validate_formats(true)
            .build(schema)
            .map_err(|error| {
                let at = error.instance_path().as_str();
                truncate(if at.is_empty() { error.to_string() } else { format!("{at}: {error}") })
            })?;
        // The validator keeps its own copy of each pattern, with a DFA cache, for every place where it is
        // used.
        let bytes = text.len() * COMPILED_SIZE_FACTOR
            + found.bytes * PATTERN_COPIES
            + usize::try_from(rule_paths_bytes(schema, extent)).unwrap_or(0);
        Ok(Self { validator, expanded_size: extent, patterns: found, bytes })
    }

    /// Returns an upper bound on the steps needed to match `bytes` bytes against the schema's patterns.
    pub(crate) fn pattern_steps_bound(&self, bytes: usize) -> u64 {
        self.expanded_size.states.saturating_mul(bytes as u64)
    }

    /// Returns an upper bound on schema values times payload values for a payload of `bytes` bytes.
    pub(crate) fn work_bound(&self, bytes: usize) -> u64 {
        self.expanded_size.values.saturating_mul(bytes.div_ceil(2) as u64)
    }

    /// Returns up to `faults_max` validation errors, or none if the payload is valid.
    pub(crate) fn violations(&self, payload: &str, faults_max: usize) -> Vec<SchemaViolation> {
        let value = match json_value(payload) {
            Ok(value) => value,
            Err(error) => {
                return vec![SchemaViolation { path: String::new(), problem: format!("not JSON: {error}") }];
            }
        };
        let PayloadSize { values, comparisons } = PayloadSize::measure(&value);
        let size = values + (payload.len() / BYTES_PER_VALUE) as u64;
        let comparing =
            (comparisons / COMPARISONS_PER_VALUE).saturating_mul(self.expanded_size.unique_items_uses);
        let work = size.saturating_mul(self.expanded_size.values).saturating_add(comparing);
        if work > WORK_MAX {
            let problem = format!(
                "the payload is too large for its schema: {size} values times {} of the schema, with comparisons of items, exceed {WORK_MAX}",
                self.expanded_size.values
            );
            return vec![SchemaViolation { path: String::new(), problem }];
        }
        if let Some(problem) = self.patterns.match_cost_problem(
            &value,
            self.pattern_steps_bound(payload.len()),
            self.expanded_size.pattern_uses,
        ) {
            return vec![SchemaViolation { path: String::new(), problem }];
        }
        if self.validator.is_valid(&value) {
            return Vec::new();
        }
        // The library collects all errors eagerly. Each one copies its path and may copy its rule.
        let bytes_of_value = self.expanded_size.values * longest_path(&value) + self.expanded_size.bytes;
        if work > EXPLAINED_WORK_MAX || values.saturating_mul(bytes_of_value) > EXPLAINED_BYTES_MAX {
            let problem = "it does not match the schema, and is too large to locate the error".to_owned();
            return vec![SchemaViolation { path: String::new(), problem }];
        }
        self.validator.iter_errors(&value).take(faults_max.max(1)).map(|error| to_violation(&error)).collect()
    }
}

/// Returns an upper bound on the bytes of the paths that the validator stores with a schema's rules.
fn rule_paths_bytes(schema: &Value, extent: ExpandedSchemaSize) -> u64 {
    let id_bytes = schema.get("$id").and_then(Value::as_str).map_or(0, str::len) as u64;
    extent.values * (longest_path(schema) + id_bytes)
}

fn to_violation(error: &ValidationError<'_>) -> SchemaViolation {
    let mut path = error.instance_path().as_str().to_owned();
    if let ValidationErrorKind::Required { property } = error.kind()
        && let Value::String(name) = property
    {
        path = format!("{path}/{}", name.replace('~', "~0").replace('/', "~1"));
    }
    // Mask the error so that payload values do not leak to other readers.
    let problem = truncate(format!("{} (rule {})", error.masked(), error.schema_path().as_str()));
    SchemaViolation { path: truncate(path), problem }
}

fn truncate(text: String) -> String {
    bowline_types::abbreviate(&text, PROBLEM_CHARS_MAX)
}

/// The measures that determine a payload's validation cost.
struct PayloadSize {
    values: u64,
    /// Comparisons needed to apply `uniqueItems` once to every array. Items are compared by hash, but an
    /// attacker can make the hashes of nested items and of large integers collide.
    comparisons: u64,
}

impl PayloadSize {
    fn measure(value: &Value) -> Self {
        let sum = |sum: Self, one: Self| Self {
            values: sum.values + one.values,
            comparisons: sum.comparisons.saturating_add(one.comparisons),
        };
        let itself = Self { values: 1, comparisons: 0 };
        match value {
            Value::Array(items) => {
                let all = items.iter().map(Self::measure).fold(itself, sum);
                let colliding = items.iter().filter(|item| may_collide(item)).count() as u64;
                let comparisons = colliding.saturating_mul(all.values);
                sum(all, Self { values: 0, comparisons })
            }
            Value::Object(map) => map.values().map(Self::measure).fold(itself, sum),
            _ => itself,
        }
    }
}

/// Returns whether an item's hash can be made to collide. Numbers are hashed as doubles, which distinguish
/// integers only up to 2^53.
fn may_collide(item: &Value) -> bool {
    let magnitude = item.as_u64().or_else(|| item.as_i64().map(i64::unsigned_abs));
    item.is_array() || item.is_object() || magnitude.is_some_and(|magnitude| magnitude > 1 << 53)
}

/// Returns an upper bound on the length of a JSON pointer into `value`. Escaping can double a name, and an
/// index has up to seven digits.
fn longest_path(value: &Value) -> u64 {
    let longest = match value {
        Value::Array(items) => items.iter().map(|item| 8 + longest_path(item)).max(),
        Value::Object(map) => {
            map.iter().map(|(name, value)| 1 + 2 * name.len() as u64 + longest_path(value)).max()
        }
        _ => None,
    };
    longest.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn violations(schema: Value, payload: &str) -> Vec<SchemaViolation> {
        CompiledSchemaDocument::compile(&schema.to_string()).unwrap().0.violations(payload, 10)
    }

    #[test]
    fn errors_include_path_and_rule_but_no_values() {
        let schema = json!({"type": "object", "required": ["id", "a/b"], "additionalProperties": false,
            "properties": {"id": {"type": "string", "format": "uuid"}, "a/b": {"enum": [1, 2]},
                "lines": {"items": {"properties": {"qty": {"minimum": 1}}}}}});
        assert!(
            violations(schema.clone(), r#"{"id":"64527dd3-a654-4410-9327-e58a1492ce77","a/b":1}"#).is_empty()
        );
        let found = violations(schema, r#"{"id":"s3cret","lines":[{"qty":1},{"qty":0}]}"#);
        let paths: Vec<_> = found.iter().map(|fault| fault.path.as_str()).collect();
        for path in ["/id", "/a~1b", "/lines/1/qty"] {
            assert!(paths.contains(&path), "{found:?}");
        }
        assert!(
            found.iter().all(|fault| !fault.problem.contains("s3cret") && fault.problem.contains("rule /"))
        );
    }

    #[test]
    fn patterns_run_in_linear_time_or_are_rejected() {
        let hostile = json!({"type": "string", "pattern": "^(a+)+$"});
        let payload = format!("\"{}!\"", "a".repeat(100_000));
        assert_eq!(violations(hostile, &payload).len(), 1);
        for pattern in ["(?=a)b", r"(a)\1", r"\w{5000}", "("] {
            assert!(
                CompiledSchemaDocument::compile(&json!({"pattern": pattern}).to_string()).is_err(),
                "{pattern}"
            );
        }
    }

    #[test]
    fn pattern_with_exponential_dfa_fails_fast() {
        // Each letter leads to a new DFA state, and computing one takes time proportional to the pattern's
        // length.
        let schema = json!({"properties": {"x": {"type": "string", "pattern": "(a|b)*a(a|b){900}c"}}});
        let payload = |letters: usize| {
            let mut random = 1_u32;
            let text = (0..letters).map(|_| {
                random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                if random >> 31 == 0 { 'a' } else { 'b' }
            });
            json!({ "x": text.collect::<String>() }).to_string()
        };
        let began = std::time::Instant::now();
        let found = violations(schema.clone(), &payload(1_000_000));
        assert!(found[0].problem.contains("take too long"), "{found:?}");
        assert!(began.elapsed() < std::time::Duration::from_secs(5), "{:?}", began.elapsed());
        // A short payload is still validated, as is a long one if the pattern needs few states.
        assert!(violations(schema, &payload(20))[0].problem.contains("rule /"));
        let simple = json!({"patternProperties": {"^[a-z_]{1,40}$": {"pattern": "^[ab]+$"}}});
        assert!(violations(simple, &payload(1_000_000)).is_empty());
    }

    #[test]
    fn payload_too_large_for_its_schema_is_invalid() {
        let many: Vec<Value> = (0..1_000).map(|n| json!({"const": n})).collect();
        let schema = json!({"items": {"anyOf": many}});
        assert!(violations(schema.clone(), "[1,999]").is_empty());
        let wide = format!("[{}0]", "0,".repeat(50_000));
        assert!(violations(schema.clone(), &wide)[0].problem.contains("too large for its schema"));
        let long = format!("[{}-1]", "0,".repeat(500));
        assert!(violations(schema, &long)[0].problem.contains("too large to locate the error"));
        let pairs = format!("[{}[]]", "[],".repeat(30_000));
        assert!(violations(json!({"type": "array"}), &pairs).is_empty());
        assert!(
            violations(json!({"uniqueItems": true}), &pairs)[0].problem.contains("too large for its schema")
        );
    }

    #[test]
    fn violations_too_large_to_list_are_replaced_by_a_generic_error() {
        let long = "k".repeat(50_000);
        let zeros = vec![0; 1_000];
        let of_lists = json!({"additionalProperties": {"items": {"type": "string"}}});
        for (schema, payload) in
            [(of_lists.clone(), json!({&long: zeros})), (json!({"items": {"const": long}}), json!(zeros))]
        {
            assert!(
                violations(schema, &payload.to_string())[0].problem.contains("too large to locate the error")
            );
        }
        assert_eq!(violations(of_lists.clone(), &json!({"k": zeros}).to_string())[0].path, "/k/0");
        assert!(violations(of_lists, &json!({&long: [0]}).to_string())[0].path.len() < 1_000);
    }

    #[test]
    fn unique_items_cost_depends_on_item_size() {
        let is_too_large = |items: Value| {
            let found = violations(json!({"uniqueItems": true}), &items.to_string());
            found.first().is_some_and(|fault| fault.problem.contains("too large for its schema"))
        };
        assert!(is_too_large(json!(vec![vec![0; 100]; 4_000])));
        assert!(is_too_large((0..30_000).map(|less| u64::MAX - less).collect()));
        assert!(!is_too_large((0..30_000).collect()));
        assert!(!is_too_large((0..3_000).map(|id| json!({"id": id, "name": "x"})).collect()));
    }

    #[test]
    fn schema_with_many_subschemas_under_a_long_property_name_is_rejected() {
        let under =
            |name: String| json!({"properties": {name: {"allOf": vec![json!({}); 1_000]}}}).to_string();
        assert!(
            CompiledSchemaDocument::compile(&under("~".repeat(10_000))).unwrap_err().contains("longest path")
        );
        assert!(CompiledSchemaDocument::compile_stored(&under("~".repeat(10_000))).is_ok());
        assert!(CompiledSchemaDocument::compile(&under("~".repeat(100))).is_ok());
    }

    #[test]
    fn serde_raw_value_key_in_payload_does_not_bypass_validation() {
        let payload = r#"{"amount": {"$serde_json::private::RawValue": "5"}}"#;
        assert_eq!(
            violations(json!({"properties": {"amount": {"type": "integer"}}}), payload)[0].path,
            "/amount"
        );
    }

    #[test]
    fn invalid_schema_text_is_rejected() {
        for text in ["", "{", "17", "[]", "\"object\"", r#"{"type":"thing"}"#, r#"{"minimum":"1"}"#] {
            assert!(CompiledSchemaDocument::compile(text).is_err(), "{text}");
        }
        let deep = format!("{}true{}", r#"{"not":"#.repeat(100), "}".repeat(100));
        assert!(CompiledSchemaDocument::compile(&deep).unwrap_err().contains("levels deep"));
        let deeper = format!("{}true{}", r#"{"not":"#.repeat(10_000), "}".repeat(10_000));
        assert!(CompiledSchemaDocument::compile(&deeper).unwrap_err().contains("recursion limit"));
    }
}

//! Text templates with `{{ expressions }}` over an event's fields. JSON templates, whose leaves are such
//! texts, are in `json`.
//!
//! Only expressions are supported: there are no statements, loops, includes or variables. Values from a chain
//! are only ever data. A value is substituted once, escaped for its destination, and never interpreted as a
//! template or as JSON. A leaf that consists of a single expression keeps the JSON type of its value.
//! `rendering` accounts for a template's work and output, before each expression runs and as the output
//! grows.

mod cost;
mod expression;
mod filters;
mod json;
mod names;
mod rendering;

use std::collections::{BTreeMap, BTreeSet};

use minijinja::Value;
use minijinja::value::Serde;

use self::expression::{TemplateExpression, end_of_expression};
pub use self::json::JsonTemplate;
pub use self::names::AllowedTemplateVariables;
pub use self::rendering::RenderContext;

/// The maximum size of one template in bytes.
pub const TEMPLATE_BYTES_MAX: usize = 16 << 10;

/// The maximum combined output of an action's templates in bytes.
pub const OUTPUT_BYTES_MAX: usize = 1 << 20;

/// An error in parsing or rendering a template, worded for the template's author.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TemplateError(String);

impl TemplateError {
    fn too_long() -> Self {
        Self(format!("the output is more than {OUTPUT_BYTES_MAX} bytes"))
    }
}

/// The values available to templates. They are built once for all templates of a job.
#[derive(Debug, Clone, Default)]
pub struct TemplateFields {
    values: Value,
    /// The fields that are too large to be parsed.
    omitted: Vec<String>,
}

impl TemplateFields {
    /// Builds the values from an event's fields. If a name occurs twice, the last value wins.
    pub fn new(fields: impl IntoIterator<Item = (String, serde_json::Value)>) -> Self {
        let fields = fields.into_iter().map(|(name, value)| (name, Value::from(Serde(value))));
        Self { values: Value::from_object(fields.collect::<BTreeMap<_, _>>()), omitted: Vec::new() }
    }

    /// Makes it an error to read these fields.
    pub(crate) fn omitting(self, omitted: Vec<String>) -> Self {
        Self { omitted, ..self }
    }

    fn is_omitted(&self, path: &str) -> bool {
        self.omitted.iter().any(|name| path.split('.').next() == Some(name))
    }

    /// The value at a path such as `payload.total`; undefined if there is none.
    fn at(&self, path: &str) -> Value {
        path.split('.').fold(self.values.clone(), |value, name| value.get_attr(name).unwrap_or_default())
    }
}

#[derive(Debug)]
enum TemplatePiece {
    Text(String),
    Value(TemplateExpression),
}

/// A parsed text template.
#[derive(Debug)]
pub struct Template(Vec<TemplatePiece>);

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    /// Fails if the template is too long or has invalid or unsupported syntax.
    pub fn parse(source: &str) -> Result<Self, TemplateError> {
        if source.len() > TEMPLATE_BYTES_MAX {
            return Err(TemplateError(format!("longer than {TEMPLATE_BYTES_MAX} bytes")));
        }
        if source.contains("{%") {
            let problem = "`{%` is not supported: only `{{ expressions }}` are, such as `{{ 'high' if score > 80 else 'low' }}`";
            return Err(TemplateError(problem.to_owned()));
        }
        let mut pieces = Vec::new();
        let mut rest = source;
        while let Some(start) = rest.find("{{") {
            let (text, opened) = rest.split_at(start);
            let opened = &opened[2..];
            let end =
                end_of_expression(opened).ok_or_else(|| TemplateError("`{{` without `}}`".to_owned()))?;
            let mut inner = &opened[..end];
            rest = &opened[end + 2..];
            let mut text = text;
            if let Some(trimmed) = inner.strip_prefix('-') {
                inner = trimmed;
                text = text.trim_end();
            }
            if let Some(trimmed) = inner.strip_suffix('-') {
                inner = trimmed;
                rest = rest.trim_start();
            }
            if !text.is_empty() {
                pieces.push(TemplatePiece::Text(text.to_owned()));
            }
            pieces.push(TemplatePiece::Value(TemplateExpression::parse(inner.trim())?));
        }
        if !rest.is_empty() {
            pieces.push(TemplatePiece::Text(rest.to_owned()));
        }
        Ok(Self(pieces))
    }

    /// Returns the sorted names of the event fields that the template reads.
    pub fn names(&self) -> Vec<String> {
        let values = self.0.iter().filter_map(|piece| match piece {
            TemplatePiece::Value(expression) => Some(expression.names()),
            TemplatePiece::Text(_) => None,
        });
        let mut names: Vec<String> = values.flatten().collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Returns the values that the template reads, as dotted paths such as `order.id`.
    pub fn paths(&self) -> Vec<String> {
        let names = self.names();
        let mut paths: Vec<_> = self.expressions().flat_map(|expression| expression.cost().paths).collect();
        // The paths from the cost estimate also include keywords and numbers.
        paths.retain(|path| names.iter().any(|name| path.split('.').next() == Some(name)));
        paths
    }

    /// Describes the first filter, test or function that does not exist. The engine notices these only when it reaches them.
    pub(crate) fn unknown_call(&self) -> Option<String> {
        self.expressions().find_map(TemplateExpression::unknown_call)
    }

    /// The source of the expression at that index, unless it handles missing values itself with `default` or `if`.
    pub(crate) fn unguarded_expression(&self, index: usize) -> Option<&str> {
        self.expressions().nth(index)?.unguarded_source()
    }

    fn expressions(&self) -> impl Iterator<Item = &TemplateExpression> {
        self.0.iter().filter_map(|piece| match piece {
            TemplatePiece::Value(expression) => Some(expression),
            TemplatePiece::Text(_) => None,
        })
    }

    /// Returns the template's literal text, with `value` in place of every expression.
    pub fn literal_text_with(&self, value: &str) -> String {
        let pieces = self.0.iter().map(|piece| match piece {
            TemplatePiece::Text(text) => text.as_str(),
            TemplatePiece::Value(_) => value,
        });
        pieces.collect()
    }

    /// Whether the template has no expressions, so that its output is always the same.
    pub(crate) fn is_constant(&self) -> bool {
        self.0.iter().all(|piece| matches!(piece, TemplatePiece::Text(_)))
    }

    /// Whether every expression is a plain path, so that rendering only copies values. If so, the fields that
    /// the template reads have been added to `read`.
    pub fn is_plain<'t>(&'t self, read: &mut BTreeSet<&'t str>) -> bool {
        self.0.iter().all(|piece| match piece {
            TemplatePiece::Text(_) => true,
            TemplatePiece::Value(expression) => {
                let field = expression.as_plain_path().and_then(|path| path.split('.').next());
                read.extend(field);
                field.is_some()
            }
        })
    }

    /// Renders the template, escaping every value with `escape`. A missing value renders as an empty string.
    ///
    /// # Errors
    /// Fails if an expression fails or would cost too much, or if the output is too long.
    pub fn render(
        &self,
        rendering: &mut RenderContext<'_>,
        mut escape: impl FnMut(&str, &mut String),
    ) -> Result<String, TemplateError> {
        let mut out = String::new();
        for piece in &self.0 {
            let before = out.len();
            match piece {
                TemplatePiece::Text(text) => out.push_str(text),
                TemplatePiece::Value(expression) => {
                    escape(&value_to_text(&rendering.evaluate(expression)?), &mut out)
                }
            }
            rendering.charge_output(out.len() - before)?;
        }
        Ok(out)
    }

    /// Renders the template as JSON. A template that is a single expression yields that value, and any other
    /// yields a string.
    fn render_json(&self, rendering: &mut RenderContext<'_>) -> Result<serde_json::Value, TemplateError> {
        if let [TemplatePiece::Value(expression)] = self.0.as_slice() {
            let value = rendering.evaluate(expression)?;
            if rendering.requires_fields && value.is_undefined() {
                return Err(TemplateError("an expression has no value".to_owned()));
            }
            rendering.charge_output(cost::text_bytes(&value, OUTPUT_BYTES_MAX + 1))?;
            return serde_json::to_value(&value)
                .map_err(|error| TemplateError(format!("a value cannot be serialized as JSON: {error}")));
        }
        self.render(rendering, |value, out| out.push_str(value)).map(serde_json::Value::String)
    }
}

/// Converts a value to text. An undefined or null value becomes an empty string.
fn value_to_text(value: &Value) -> String {
    if value.is_undefined() || value.is_none() { String::new() } else { value.to_string() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn fields() -> TemplateFields {
        let event = json!({
            "agent_id": "398", "score": 87, "value": "-12.5", "tag1": "{{ owner }}", "tag2": "{\"x\":1}",
            "timestamp": 1_770_724_500, "owner": null, "approved": true, "block_number": 18_446_744_073_709_551_615_u64,
        });
        TemplateFields::new(event.as_object().unwrap().clone())
    }

    fn render(template: &Template, fields: &TemplateFields) -> Result<String, TemplateError> {
        template.render(&mut RenderContext::new(fields), |value, out| out.push_str(value))
    }

    fn render_json(
        source: &serde_json::Value,
        fields: &TemplateFields,
    ) -> Result<serde_json::Value, TemplateError> {
        JsonTemplate::parse(source).unwrap().render(&mut RenderContext::new(fields))
    }

    fn text(source: &str) -> String {
        render(&Template::parse(source).unwrap(), &fields()).unwrap()
    }

    #[test]
    fn substituted_values_are_never_evaluated_again() {
        for (source, expected) in [
            ("agent {{ agent_id }}: {{score}}", "agent 398: 87"),
            ("{{ tag1 }}", "{{ owner }}"),
            ("{{ tag2 }}", "{\"x\":1}"),
            ("<{{ owner }}{{ endpoint }}>", "<>"),
            ("{{ endpoint | default('none') }}", "none"),
            ("{{ timestamp | iso }}", "2026-02-10T11:55:00+00:00"),
            ("{{ 'high' if score > 80 else 'low' }}", "high"),
            ("a {{- agent_id -}} b", "a398b"),
            ("{{ '}}' }}", "}}"),
            ("no expression } {", "no expression } {"),
            ("{{ owner.deeper.still }}", ""),
        ] {
            assert_eq!(text(source), expected, "{source}");
        }
    }

    #[test]
    fn required_fields_may_be_null_but_not_missing() {
        let strictly = |source: &str| {
            let fields = fields();
            let mut rendering = RenderContext::new(&fields);
            rendering.require_fields();
            Template::parse(source).unwrap().render_json(&mut rendering).map_err(|error| error.to_string())
        };
        for source in
            ["{{ gone }}", "a {{ gone }}", "{{ gone | int }}", "{{ gone | upper }}", "{{ 'a' ~ gone }}"]
        {
            assert!(strictly(source).is_err_and(|error| error.contains("no field `gone`")), "{source}");
        }
        assert_eq!(strictly("{{ gone | default(3) }}"), Ok(json!(3)));
        assert_eq!(strictly("{{ gone.deeper | default(3) }}"), Ok(json!(3)));
        assert_eq!(strictly("a{{ '!' if score > 90 }}"), Ok(json!("a")));
        assert_eq!(strictly("{{ owner }}"), Ok(json!(null)));
    }

    #[test]
    fn plain_path_lookup_matches_the_template_engine() {
        let event =
            json!({"a": {"b": {"c": 1}, "none": 2}, "list": [1], "text": "x", "null": null, "true": 3});
        let fields = TemplateFields::new(event.as_object().unwrap().clone());
        let plain = ["a", "a.b.c", "a.x.y", "list", "list.x", "text.x", "null", "null.x", "gone", "_a"];
        let others = ["true", "None", "a.none", "list.0", "7", "text | upper", "(text)"];
        for source in plain.into_iter().chain(others) {
            let template = Template::parse(&format!("{{{{ {source} }}}}")).unwrap();
            assert_eq!(template.is_plain(&mut BTreeSet::new()), plain.contains(&source), "{source}");
            let expression = TemplateExpression::parse(source).unwrap();
            let ours = RenderContext::new(&fields).evaluate(&expression).unwrap();
            let engines = expression.compile().unwrap().eval(fields.values.clone()).unwrap();
            assert_eq!(
                (ours.kind(), value_to_text(&ours)),
                (engines.kind(), value_to_text(&engines)),
                "{source}"
            );
        }
    }

    #[test]
    fn json_template_value_with_a_single_expression_keeps_its_type() {
        let source = json!({
            "score": "{{ score }}", "n": "{{ block_number }}", "ok": "{{ approved }}", "none": "{{ owner }}", "gone": "{{ uri }}",
            "text": "score {{ score }}", "tag": ["{{ tag2 }}", 5, null], "fixed": "as it is",
        });
        let rendered = render_json(&source, &fields()).unwrap();
        let expected = json!({
            "score": 87, "n": 18_446_744_073_709_551_615_u64, "ok": true, "none": null, "gone": null,
            "text": "score 87", "tag": ["{\"x\":1}", 5, null], "fixed": "as it is",
        });
        assert_eq!(rendered, expected);
    }

    #[test]
    fn invalid_or_expensive_templates_are_rejected_when_parsed() {
        for (source, named) in [
            ("{% for x in range(9) %}", "{%"),
            ("{{ score", "without"),
            ("{{ 'x' * 100000000 }}", "`*`"),
            ("{{ score + }}", "{{ score + }}"),
            ("{{ range(10) | list | bad", "without"),
        ] {
            let problem = Template::parse(source).unwrap_err().to_string();
            assert!(problem.contains(named), "{source}: {problem}");
        }
        assert!(Template::parse(&"x".repeat(TEMPLATE_BYTES_MAX + 1)).is_err());
        let mut deep = json!("{{ score }}");
        for _ in 0..100 {
            deep = json!([deep]);
        }
        assert!(JsonTemplate::parse(&deep).is_err());
        let problems = JsonTemplate::parse(&json!({"a": [1, {"b": "{{ ( }}"}]})).unwrap_err();
        assert_eq!(problems[0].path, ".a[1].b");
    }

    /// Fields with a string of 100,000 characters under several names.
    fn long_fields() -> TemplateFields {
        let text = "x\\\"".repeat(33_333);
        TemplateFields::new(
            json!({"long": text, "list": [text], "many": vec![0; 30_000]}).as_object().unwrap().clone(),
        )
    }

    #[test]
    fn expensive_rendering_fails_before_exceeding_its_budget() {
        let fields = long_fields();
        let joined = format!("{{{{ {} }}}}", vec!["long"; 60].join("~"));
        let nested = (0..40).fold("long".to_owned(), |inner, _| format!("[{inner}]|string"));
        let escaped = format!("{{{{ long{} }}}}", "|tojson".repeat(40));
        let indented = "{{ many|tojson(indent=100000) }}";
        let chosen = (0..20).fold("long".to_owned(), |inner, _| format!("'' if false else [{inner}]~''"));
        for source in [
            joined.as_str(),
            &format!("{{{{ {nested} }}}}"),
            &escaped,
            indented,
            &format!("{{{{ {chosen} }}}}"),
        ] {
            let began = std::time::Instant::now();
            let problem = render(&Template::parse(source).unwrap(), &fields).unwrap_err().to_string();
            assert!(problem.contains("more than") || problem.contains("too much"), "{source}: {problem}");
            assert!(began.elapsed().as_secs() < 5, "{source}");
        }
        // Each leaf fits by itself, but the limit applies to their total and is checked before more output is
        // produced.
        let leaves = json!(vec!["{{ long }}"; 900]);
        assert!(render_json(&leaves, &fields).unwrap_err().to_string().contains("more than"));
        let repeated = "{{ long }}".repeat(1_000);
        assert!(render(&Template::parse(&repeated).unwrap(), &fields).is_err());
    }

    #[test]
    fn large_values_render_within_the_budget() {
        let fields = long_fields();
        for source in [
            "{{ long }}",
            "{{ list[0] ~ long }}",
            "{{ many | tojson }}",
            "{{ many | tojson(2) }}",
            "{{ long | upper }}",
        ] {
            assert!(render(&Template::parse(source).unwrap(), &fields).unwrap().len() > 60_000, "{source}");
        }
        let whole = json!({"all": "{{ list }}", "again": "{{ long }}"});
        assert!(render_json(&whole, &fields).is_ok());
    }

    #[test]
    fn unknown_filter_fails_and_field_names_are_reported() {
        let template = Template::parse("{{ tag1 | upper }} {{ owner.x ~ tag1 }}").unwrap();
        assert_eq!(template.names(), ["owner", "tag1"]);
        let unknown = Template::parse("{{ tag1 | nothing }}");
        let fails = |t: Template| render(&t, &fields()).is_err();
        assert!(unknown.map(fails).unwrap_or(true));
    }

    #[test]
    fn unknown_filters_tests_and_functions_are_detected_in_every_branch() {
        let unknown = |source: &str| Template::parse(&format!("{{{{ {source} }}}}")).unwrap().unknown_call();
        for source in [
            "a|nope",
            "a if true else (b | upper | nope(1))",
            "a is not nope",
            "nope(1)",
            "a.nope()",
            "'a'.nope ()",
        ] {
            assert!(unknown(source).is_some_and(|problem| problem.contains("nope")), "{source}");
        }
        for source in [
            "'| nope()'",
            "a | default('x') | upper",
            "not (a) and (score in (1, 2))",
            "a is not defined",
            "owner is none",
        ] {
            assert_eq!(unknown(source), None, "{source}");
            text(&format!("{{{{ {source} }}}}"));
        }
    }

    proptest! {
        #[test]
        fn arbitrary_templates_never_panic(source in "\\PC{0,60}", inner in "\\PC{0,30}") {
            for source in [source.clone(), format!("{{{{{inner}}}}}{source}")] {
                if let Ok(template) = Template::parse(&source) {
                    let _ = render(&template, &fields());
                    let _ = (template.names(), template.unknown_call());
                }
            }
        }

        #[test]
        fn arbitrary_values_are_rendered_unchanged(value in "\\PC{0,60}") {
            let fields = TemplateFields::new(json!({"tag1": value}).as_object().unwrap().clone());
            let rendered = render_json(&json!({"a": "{{ tag1 }}"}), &fields).unwrap();
            prop_assert_eq!(rendered, json!({"a": value}));
        }
    }
}

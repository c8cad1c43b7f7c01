//! The input from which a request is rendered: the event, and the attempt that delivers it.
//!
//! The event stays text until a template needs its values, because a parsed tree takes far more memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bowline_runtime::TraceContext;
use bowline_types::{JSON_TREE_BYTES_MAX, LiteralValue, TenantId, Timestamp, json_tree_bytes, json_value};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use uuid::Uuid;

use crate::guard::ProtectedDestinations;
use crate::outcome::{AttemptFailure, FailureCode};
use crate::owner::JobOwner;
use crate::references::{DeclaredSecrets, SECRETS};
use crate::template::{RenderContext, TemplateFields};

/// The member of a webhook's body that contains the event as it was signed. An event's fields MUST NOT have
/// this name.
pub const SIGNED_EVENT: &str = "signed_event";

/// The total size, in bytes of JSON text, of the arrays and objects that templates receive from an event that
/// is too large to parse fully. Each byte takes up to 160 bytes of memory.
const NESTED_BYTES_MAX: usize = 64 << 10;

type EventMembers = Vec<(String, Value)>;

/// The input of one attempt at a job.
#[derive(Debug)]
pub struct AttemptInput {
    /// The organization that owns the delivery.
    pub tenant_id: TenantId,
    pub job_id: Uuid,
    pub owner: JobOwner,
    pub event_id: String,
    /// Whether the node wrote the event. Always false for a test delivery.
    pub is_node_event: bool,
    /// The attempt number, starting at 1.
    pub attempt: u32,
    pub source: Arc<TemplateEventSource>,
    /// JSON text of the event as it was signed, for an action that sends it.
    pub signed_event: Option<String>,
    /// The trace context that the receiver can continue.
    pub trace: Option<TraceContext>,
    /// The destinations that the attempt must not reach.
    pub protected: Option<Arc<ProtectedDestinations>>,
    pub now: Timestamp,
}

/// The event of an attempt, and the fields that the job adds to it.
#[derive(Debug)]
pub struct TemplateEventSource {
    /// JSON text of the event.
    pub event: String,
    /// The approximate memory usage of the parsed event, in bytes.
    pub tree_bytes: usize,
    added_fields: Vec<(String, String)>,
    options: TemplateOptions,
}

/// What an action's settings add to the rendering of its templates.
#[derive(Debug, Clone, Default)]
pub struct TemplateOptions {
    /// The values of `{{ secrets.NAME }}`.
    pub secrets: DeclaredSecrets,
    /// Whether it is an error to read a field that the event lacks.
    pub requires_fields: bool,
}

impl TemplateEventSource {
    /// Creates a source from the JSON text of an event and the fields that templates get in addition.
    pub fn new(event: String, added: Vec<(String, String)>, options: TemplateOptions) -> Self {
        Self { tree_bytes: json_tree_bytes(event.as_bytes()), event, added_fields: added, options }
    }

    /// An event without members.
    pub fn empty() -> Self {
        Self::new("{}".to_owned(), Vec::new(), TemplateOptions::default())
    }

    pub(crate) fn render_context<'a>(&self, fields: &'a TemplateFields) -> RenderContext<'a> {
        let mut rendering = RenderContext::new(fields);
        if self.options.requires_fields {
            rendering.require_fields();
        }
        rendering
    }

    /// The field `secrets`, which replaces the event's own if the action declares any.
    fn secrets_field(&self) -> Option<(String, Value)> {
        let secrets = &self.options.secrets.0;
        let values = secrets.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        (!secrets.is_empty()).then(|| (SECRETS.to_owned(), values.collect()))
    }

    /// Checks that the event is a JSON object.
    ///
    /// # Errors
    /// See [`Self::fields`].
    pub fn check(&self) -> Result<(), AttemptFailure> {
        serde_json::from_str::<AnyObject>(&self.event)
            .map(drop)
            .map_err(|error| unreadable_event_failure(&error))
    }

    /// Parses the event into values for templates. They take much more memory than the text.
    ///
    /// # Errors
    /// Fails if the event is not a JSON object, which happens only with a damaged row.
    pub fn fields(&self) -> Result<TemplateFields, AttemptFailure> {
        let added =
            self.added_fields.iter().map(|(name, value)| (name.clone(), Value::String(value.clone())));
        let (members, omitted) = match self.tree_bytes > JSON_TREE_BYTES_MAX {
            true => parse_abridged(&self.event).map_err(|error| unreadable_event_failure(&error))?,
            false => (self.members()?, Vec::new()),
        };
        Ok(TemplateFields::new(members.into_iter().chain(added).chain(self.secrets_field()))
            .omitting(omitted))
    }

    /// Like [`Self::fields`], for a small event and templates that read only the fields in `names`. Other
    /// fields may be omitted.
    ///
    /// # Errors
    /// See [`Self::fields`].
    pub fn fields_named(&self, names: &BTreeSet<&str>) -> Result<TemplateFields, AttemptFailure> {
        // A member name that contains an escape sequence cannot be borrowed, so fall back to a full parse.
        let Ok(members) = serde_json::from_str::<BTreeMap<&str, &RawValue>>(&self.event) else {
            return self.fields();
        };
        let mut fields = Vec::new();
        for name in names {
            let value = match (self.added_fields.iter().rfind(|(added, _)| added == name), members.get(name))
            {
                (Some((_, text)), _) => Value::String(text.clone()),
                (None, Some(raw)) => {
                    json_value(raw.get()).map_err(|error| unreadable_event_failure(&error))?
                }
                (None, None) => continue,
            };
            fields.push(((*name).to_owned(), value));
        }
        Ok(TemplateFields::new(fields.into_iter().chain(self.secrets_field())))
    }

    /// Parses the event's own members. The caller MUST have checked [`Self::tree_bytes`].
    ///
    /// # Errors
    /// See [`Self::fields`].
    pub fn members(&self) -> Result<Vec<(String, Value)>, AttemptFailure> {
        let members: BTreeMap<String, LiteralValue> =
            serde_json::from_str(&self.event).map_err(|error| unreadable_event_failure(&error))?;
        Ok(members.into_iter().map(|(name, LiteralValue(value))| (name, value)).collect())
    }
}

/// Parses all scalar members of an event and its shortest arrays and objects, so that padding an event cannot
/// prevent an alert from being sent. Also returns the names of the other members.
fn parse_abridged(event: &str) -> serde_json::Result<(EventMembers, Vec<String>)> {
    let members: BTreeMap<String, &RawValue> = serde_json::from_str(event)?;
    let mut members: Vec<(String, &str)> = members.into_iter().map(|(name, raw)| (name, raw.get())).collect();
    members.sort_by_key(|(_, text)| text.len());
    let mut values = Vec::new();
    let mut omitted = Vec::new();
    let mut nested_bytes = 0;
    for (name, text) in members {
        let is_nested = text.starts_with(['{', '[']);
        nested_bytes += if is_nested { text.len() } else { 0 };
        let value = if is_nested && nested_bytes > NESTED_BYTES_MAX { None } else { json_value(text).ok() };
        match value {
            Some(value) => values.push((name, value)),
            None => omitted.push(name),
        }
    }
    Ok((values, omitted))
}

/// Any JSON object; its members are not read.
#[derive(Deserialize)]
struct AnyObject {}

fn unreadable_event_failure(error: &serde_json::Error) -> AttemptFailure {
    AttemptFailure::caused_by_event(FailureCode::Job, format!("its event can't be read: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::template::Template;

    #[test]
    fn plain_template_renders_from_only_its_named_fields() {
        let template = Template::parse("{{ order.id }} {{ total }} {{ job_id }} {{ absent }}.").unwrap();
        let mut read = BTreeSet::new();
        assert!(template.is_plain(&mut read));
        for total in ["total", r"t\u006ftal"] {
            let event =
                format!(r#"{{"total": 1, "order": {{"id": 7}}, "job_id": "forged", "{total}": 5, "b": []}}"#);
            let added = vec![("job_id".to_owned(), "own".to_owned())];
            let source = TemplateEventSource::new(event, added, TemplateOptions::default());
            for fields in [source.fields(), source.fields_named(&read)] {
                let text = template
                    .render(&mut RenderContext::new(&fields.unwrap()), |value, out| out.push_str(value));
                assert_eq!(text.unwrap(), "7 5 own .");
            }
        }
    }

    #[test]
    fn template_renders_scalars_of_an_oversized_event() {
        let padding = "{},".repeat(50_000);
        let event = format!(r#"{{"a": [{padding}0], "order": {{"id": 7}}, "total": 5}}"#);
        let source = TemplateEventSource::new(event, Vec::new(), TemplateOptions::default());
        assert!(source.tree_bytes > JSON_TREE_BYTES_MAX);
        let fields = source.fields().unwrap();
        let render = |source: &str| {
            Template::parse(source)
                .unwrap()
                .render(&mut RenderContext::new(&fields), |value, out| out.push_str(value))
        };
        assert_eq!(render("{{ total }} {{ order.id }}").unwrap(), "5 7");
        assert!(render("{{ a }}").unwrap_err().to_string().contains("`a` is too large"));
    }
}

//! The body of a webhook or a message: the whole event, or what a template makes of it.
//! JSON stays JSON whatever an event says: a value is put in as a value, and never as a part of the text.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bowline_types::json_value;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::text_format::{TextFormat, form};
use crate::actions::{AttemptInput, JsonTemplate, Rendering, SettingsReader, Template};
use crate::outcome::{Failure, FailureCode};
use crate::{SIGNED_EVENT, TemplateNames};

/// The names of the setting.
const KEYS: [&str; 2] = ["body_template", "body"];

/// A body.
#[derive(Debug)]
pub(super) enum Body {
    /// The whole event, as JSON.
    Event,
    Json(Arc<JsonTemplate>),
    /// An object whose members are sent as the fields of a form.
    Form(Arc<JsonTemplate>),
    Text(Arc<Template>, TextFormat),
    Nothing,
}

/// The template of a body.
pub(super) enum BodyTemplate {
    Json(Arc<JsonTemplate>),
    /// An object whose members are sent as the fields of a form.
    Form(Arc<JsonTemplate>),
    Text(Arc<Template>, TextFormat),
}

impl Body {
    /// The name under which the settings have one, if they do.
    pub(super) fn key(reader: &SettingsReader<'_>) -> Option<&'static str> {
        KEYS.into_iter().find(|key| reader.get(key).is_some())
    }

    /// Reads the setting; without one it is the event.
    pub(super) fn read(reader: &mut SettingsReader<'_>, names: TemplateNames<'_>) -> Option<Self> {
        let Some((key, source)) = Self::key(reader).and_then(|key| Some((key, reader.get(key)?))) else {
            return Some(Self::Event);
        };
        if key == "body_template" && reader.get("body").is_some() {
            reader.refuse("body", "is an alias of body_template: specify only one");
        }
        let format = TextFormat::declared(reader.get("headers"), source.as_str().unwrap_or_default());
        let tree = if matches!(format, TextFormat::Form) { Self::Form } else { Self::Json };
        let Value::String(text) = source else {
            return reader.json_template(key, source, names).map(|body| tree(Arc::new(body)));
        };
        if !text.trim_start().starts_with(['{', '[']) || text.trim_start().starts_with("{{") {
            return reader.template(key, text, names).map(|body| Self::Text(Arc::new(body), format));
        }
        // JSON as text: its values are put in as JSON, so that no value can change what the text says.
        match json_value(text) {
            Ok(source) => reader.json_template(key, &source, names).map(|body| tree(Arc::new(body))),
            Err(error) => {
                let problem = format!(
                    "looks like JSON but is invalid ({error}); write expressions in quotes, \"{{{{ score }}}}\": a \
                     standalone expression keeps its type"
                );
                reader.refuse(key, problem);
                None
            }
        }
    }

    /// The content type, unless a header declares one.
    pub(super) const fn content_type(&self) -> Option<&'static str> {
        match self {
            Self::Nothing => None,
            Self::Event | Self::Json(_) => Some("application/json"),
            Self::Form(_) => Some("application/x-www-form-urlencoded"),
            Self::Text(..) => Some("text/plain; charset=utf-8"),
        }
    }

    /// What is to be rendered; none if no template names the event's fields.
    pub(super) fn template(&self) -> Option<BodyTemplate> {
        match self {
            Self::Json(template) => Some(BodyTemplate::Json(Arc::clone(template))),
            Self::Form(template) => Some(BodyTemplate::Form(Arc::clone(template))),
            Self::Text(template, format) => Some(BodyTemplate::Text(Arc::clone(template), format.clone())),
            Self::Event | Self::Nothing => None,
        }
    }

    /// The text that is sent; `rendered` is what its template came to.
    pub(super) fn text(&self, rendered: Option<String>, input: &AttemptInput) -> Option<String> {
        match self {
            Self::Nothing => None,
            Self::Event => Some(whole_event(input)),
            Self::Json(_) | Self::Form(_) | Self::Text(..) => rendered,
        }
    }
}

impl BodyTemplate {
    pub(super) fn is_plain<'t>(&'t self, read: &mut BTreeSet<&'t str>) -> bool {
        match self {
            Self::Json(template) | Self::Form(template) => template.is_plain(read),
            Self::Text(template, _) => template.is_plain(read),
        }
    }

    pub(super) fn render(&self, rendering: &mut Rendering<'_>) -> Result<String, Failure> {
        let rendered = match self {
            Self::Json(template) => template.render_text(rendering).map_err(|error| error.to_string()),
            Self::Form(template) => {
                template.render(rendering).map_err(|error| error.to_string()).and_then(form)
            }
            Self::Text(template, format) => format.render(template, rendering),
        };
        rendered.map_err(|problem| Failure::of_event(FailureCode::TemplateFailed, problem))
    }
}

/// The event's fields, and beside them the event as it was signed: fields of a payload may have the names of others.
fn whole_event(input: &AttemptInput) -> String {
    let event = &input.source.event;
    match (&input.signed_event, event.strip_suffix('}')) {
        (Some(signed), Some(fields)) => {
            let comma = if fields.ends_with('{') { "" } else { "," };
            format!("{fields}{comma}\"{}\":{signed}}}", signed_event_name(event))
        }
        _ => event.clone(),
    }
}

/// `signed_event`, prefixed with underscores until it differs from all of the payload's own members.
fn signed_event_name(event: &str) -> String {
    let mut name = SIGNED_EVENT.to_owned();
    if event.contains(SIGNED_EVENT) {
        // `AttemptInput::new` has checked that the event is an object.
        let members: BTreeMap<String, IgnoredAny> = serde_json::from_str(event).unwrap_or_default();
        while members.contains_key(&name) {
            name.insert(0, '_');
        }
    }
    name
}

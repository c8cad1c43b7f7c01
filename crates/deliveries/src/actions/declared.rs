//! The rules for where the settings of an action may refer to its declared secrets.
//!
//! All other text in a named action is visible to approvers and in proofs, so a setting that is always a
//! credential must be a reference. The scheme, host, port and program can never be references.

use std::collections::BTreeSet;

use bowline_causation::ActionKind;
use bowline_outbound::escape::percent as percent_encode;
use bowline_outbound::oauth::OAUTH;
use bowline_outbound::outcome::AttemptFailure;
use bowline_outbound::problem::FieldProblem;
use bowline_outbound::references::{
    DeclaredSecrets, SECRETS, computes_with_secrets, is_secret_name, parse_references,
};
use bowline_outbound::webhook::authority_of;
use bowline_types::json_value;
use serde_json::{Map, Value};

use super::secrets::{CLIENT_SECRET, ENV};

const SECRETS_MAX: usize = 32;
const SECRET_BYTES_MAX: usize = 8_192;

/// Settings that end up in headers or a program's environment, where a secret can be rotated while a call is
/// waiting.
const ROTATABLE_SETTINGS: [&str; 5] = ["headers", "auth_token", "signing_secrets", ENV, OAUTH];
/// The other settings that are the same for every call.
const CONSTANT_SETTINGS: [&str; 2] = ["server_url", "args"];
/// Settings that are rendered for each call.
const TEMPLATE_SETTINGS: [&str; 4] = ["url", "body", "body_template", "arguments_template"];

/// A header whose name contains one of these holds a credential.
const CREDENTIAL_WORDS: [&str; 8] =
    ["authorization", "cookie", "token", "secret", "password", "api-key", "api_key", "apikey"];

pub(super) fn is_credential_header(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    CREDENTIAL_WORDS.iter().any(|word| name.contains(word))
}

/// Compares whole words, because names such as `MAX_TOKENS` and `TOKEN_FILE` are common and hold no credential.
pub(super) fn is_credential_variable(name: &str) -> bool {
    const ENDINGS: [&str; 8] =
        ["token", "secret", "password", "passwd", "passphrase", "apikey", "authorization", "cookie"];
    const LAST_WORDS: [&str; 3] = ["key", "pass", "pat"];
    const HARMLESS_LAST_WORDS: [&str; 11] =
        ["file", "path", "dir", "url", "uri", "endpoint", "name", "id", "limit", "ttl", "type"];
    let name = name.to_ascii_lowercase();
    let last = name.rsplit('_').next().unwrap_or_default();
    let has_ending = |word: &str| ENDINGS.iter().any(|ending| word.ends_with(ending));
    LAST_WORDS.contains(&last) || (name.split('_').any(has_ending) && !HARMLESS_LAST_WORDS.contains(&last))
}

pub(super) fn validate(
    action_type: &str,
    config: &Map<String, Value>,
    secrets: &DeclaredSecrets,
) -> Result<(), FieldProblem> {
    validate_values(action_type, secrets)?;
    check_strings(config, |setting, path, source| {
        reference_problem(setting, path, source, secrets)
            .or_else(|| literal_credential_problem(setting, path, source))
    })
}

/// Like [`validate`], for a trigger's action. Its credentials can be literal, because they are always encrypted.
pub(super) fn validate_for_trigger(
    action_type: &str,
    config: &Map<String, Value>,
    secrets: &DeclaredSecrets,
) -> Result<(), FieldProblem> {
    // An edit can keep these secrets only while the URL or program stays, which identifies no other type's receiver.
    if !["rest", "mcp", "nats"].contains(&action_type) {
        let problem =
            FieldProblem::new(format!("config.{SECRETS}"), "applies only to the types rest, mcp and nats");
        return if secrets.0.is_empty() { Ok(()) } else { Err(problem) };
    }
    validate_values(action_type, secrets).map_err(|problem| problem.with_prefix("config"))?;
    check_strings(config, |setting, path, source| reference_problem(setting, path, source, secrets))
}

fn check_strings(
    config: &Map<String, Value>,
    problem_of: impl Fn(&str, &str, &str) -> Option<String>,
) -> Result<(), FieldProblem> {
    for (setting, value) in config {
        for (path, source) in collect_strings(setting, value) {
            if let Some(problem) = problem_of(setting, &path, source) {
                return Err(FieldProblem::new(format!("config.{path:.200}"), problem));
            }
        }
    }
    Ok(())
}

/// Returns the settings with secret values substituted into every setting that is not rendered as a template.
pub(super) fn fill_constants(
    config: &Map<String, Value>,
    secrets: &DeclaredSecrets,
) -> Result<Map<String, Value>, AttemptFailure> {
    let mut config = config.clone();
    for setting in ROTATABLE_SETTINGS.into_iter().chain(CONSTANT_SETTINGS) {
        let values: Vec<&mut Value> = match config.get_mut(setting) {
            Some(Value::Array(items)) => items.iter_mut().collect(),
            Some(Value::Object(members)) => members.values_mut().collect(),
            other => other.into_iter().collect(),
        };
        for value in values {
            let Value::String(source) = value else { continue };
            let text = parse_references(source);
            *source = match setting {
                "server_url" => secrets.fill(&text, percent_encode)?,
                _ => secrets.fill(&text, |value, out| out.push_str(value))?,
            };
        }
    }
    Ok(config)
}

/// The secrets whose value is part of a call's destination or content.
pub(super) fn secrets_used_in_request(config: &Map<String, Value>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (setting, value) in
        config.iter().filter(|(setting, _)| !ROTATABLE_SETTINGS.contains(&setting.as_str()))
    {
        for (_, source) in collect_strings(setting, value) {
            names.extend(parse_references(source).secrets().map(str::to_owned));
        }
    }
    names
}

/// For a definition without declared secrets, returns the constants in its body and program arguments whose
/// names suggest that they are secrets.
pub(super) fn find_likely_secrets(config: &Map<String, Value>) -> Vec<String> {
    let mut found = Vec::new();
    let mut consider = |name: &str, value: &str| {
        let name = name.to_ascii_lowercase();
        let is_secret = is_credential_header(&name) || name.ends_with("key") || name.ends_with("pin");
        if is_secret && !value.contains("{{") {
            found.push(value.to_owned());
        }
    };
    for setting in ["body", "body_template", "arguments_template", "args"] {
        let Some(value) = config.get(setting) else { continue };
        // A template can also be JSON in a string.
        let parsed = value.as_str().and_then(|text| json_value(text).ok());
        let mut previous = "";
        for (path, text) in collect_strings("", parsed.as_ref().unwrap_or(value)) {
            consider(&path, text);
            for (name, value) in text.split('&').filter_map(|pair| pair.split_once('=')) {
                consider(name, value);
            }
            // Handles an option and its value in separate arguments, as in `--token VALUE`.
            if previous.starts_with("--") && !previous.contains('=') {
                consider(previous, text);
            }
            previous = text;
        }
    }
    found
}

fn validate_values(action_type: &str, secrets: &DeclaredSecrets) -> Result<(), FieldProblem> {
    if secrets.0.len() > SECRETS_MAX {
        return Err(FieldProblem::new(SECRETS, format!("is limited to {SECRETS_MAX} entries")));
    }
    if ActionKind::parse(action_type).is_some() && !secrets.0.is_empty() {
        return Err(FieldProblem::new(SECRETS, "must be empty, because a native action writes to the log"));
    }
    for (name, value) in &secrets.0 {
        let field = format!("{SECRETS}.{name:.64}");
        if !is_secret_name(name) {
            let problem = "its name must have 1 to 64 letters, digits or `_`, and not start with a digit";
            return Err(FieldProblem::new(field, problem));
        }
        if !(1..=SECRET_BYTES_MAX).contains(&value.len()) {
            return Err(FieldProblem::new(field, format!("must have 1 to {SECRET_BYTES_MAX} bytes")));
        }
    }
    Ok(())
}

fn reference_problem(setting: &str, path: &str, source: &str, secrets: &DeclaredSecrets) -> Option<String> {
    let text = parse_references(source);
    if computes_with_secrets(&text) {
        return Some("a secret can only be inserted as `{{ secrets.NAME }}`".to_owned());
    }
    if let Some(name) = text.secrets().find(|name| !secrets.0.contains_key(*name)) {
        return Some(format!("refers to `{name}`, which `secrets` does not declare"));
    }
    text.secrets().next()?;
    let member = member_of(path);
    let takes_secrets = [&ROTATABLE_SETTINGS[..], &CONSTANT_SETTINGS, &TEMPLATE_SETTINGS]
        .iter()
        .any(|settings| settings.contains(&setting));
    if !takes_secrets || (setting == OAUTH && member != CLIENT_SECRET) {
        return Some("cannot be a secret".to_owned());
    }
    let is_url = ["url", "server_url"].contains(&setting);
    (is_url && authority_of(source).contains("{{"))
        .then(|| "the scheme, host and port cannot be secret".to_owned())
}

fn literal_credential_problem(setting: &str, path: &str, source: &str) -> Option<String> {
    let is_credential = match setting {
        "headers" => is_credential_header(member_of(path)),
        ENV => is_credential_variable(member_of(path)),
        OAUTH => member_of(path) == CLIENT_SECRET,
        _ => ROTATABLE_SETTINGS.contains(&setting),
    };
    let problem = "is a credential, which approvers would see; declare it in `secrets`, and insert it with \
                   `{{ secrets.NAME }}`";
    (is_credential && parse_references(source).secrets().next().is_none()).then(|| problem.to_owned())
}

fn member_of(path: &str) -> &str {
    path.split_once('.').map_or("", |(_, member)| member)
}

/// Every string in a setting, with its path.
fn collect_strings<'a>(path: &str, value: &'a Value) -> Vec<(String, &'a str)> {
    match value {
        Value::String(text) => vec![(path.to_owned(), text.as_str())],
        Value::Array(items) => {
            let items = items.iter().enumerate();
            items.flat_map(|(index, item)| collect_strings(&format!("{path:.200}[{index}]"), item)).collect()
        }
        Value::Object(members) => members
            .iter()
            .flat_map(|(name, member)| collect_strings(&format!("{path:.200}.{name}"), member))
            .collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn undeclared_secrets_are_found_by_their_names() {
        for config in [
            json!({"body_template": {"currency": "usd", "auth": {"token": "hush"}, "secret": "{{ x }}"}}),
            json!({"body_template": r#"{"currency": "usd", "apiKey": "hush"}"#}),
            json!({"body": "currency=usd&client_secret=hush&n={{ n }}"}),
            json!({"args": ["MODE=fast", "API_TOKEN=hush", "server"]}),
            json!({"args": ["--root", "/srv", "--password", "hush"]}),
        ] {
            assert_eq!(find_likely_secrets(config.as_object().unwrap()), ["hush"], "{config}");
        }
    }
}

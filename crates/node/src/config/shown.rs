//! The effective settings, as a running node reports them to administrators over the API.
//!
//! Secrets are masked when they are serialized. A URL that is not a secret may still contain a password, or a
//! key in its query. Those are masked too, because the responses leave the machine.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use serde_json::{Map, Value};

use super::Config;

/// The placeholder for credentials.
const MASK: &str = "********";
/// A shorter value of a variable is masked only where it is a whole setting, because it occurs in other text by chance.
const EMBEDDED_VALUE_BYTES_MIN: usize = 4;

/// The values of the variables that settings files have used. Like the environment, they belong to the process.
static VARIABLE_VALUES: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

pub(super) fn remember_variable(value: &str) {
    if !value.is_empty() {
        VARIABLE_VALUES.lock().unwrap_or_else(PoisonError::into_inner).insert(value.to_owned());
    }
}

/// Masks whatever came from a variable, because nothing says which ones are secret.
fn without_variables(text: &str) -> String {
    let values = VARIABLE_VALUES.lock().unwrap_or_else(PoisonError::into_inner);
    if values.contains(text) {
        return MASK.to_owned();
    }
    let mut embedded: Vec<_> =
        values.iter().filter(|value| value.len() >= EMBEDDED_VALUE_BYTES_MIN).collect();
    // One value may contain another.
    embedded.sort_by_key(|value| std::cmp::Reverse(value.len()));
    embedded.into_iter().fold(text.to_owned(), |text, value| text.replace(value, MASK))
}

impl Config {
    /// Returns all settings by section, with credentials masked.
    pub(crate) fn masked_settings(&self) -> Map<String, Value> {
        let Ok(Value::Object(mut settings)) = serde_json::to_value(self) else { return Map::new() };
        settings.values_mut().for_each(mask_credentials);
        if let Some(Value::Object(store)) = settings.get_mut("store")
            && !self.store.unmet_settings.is_empty()
        {
            store.insert("unmet_settings".to_owned(), self.store.unmet_settings.clone().into());
        }
        settings
    }
}

/// Masks the values of variables, and the credentials of all URLs, in a value.
fn mask_credentials(value: &mut Value) {
    match value {
        Value::String(text) => *text = without_credentials(&without_variables(text)),
        Value::Array(items) => items.iter_mut().for_each(mask_credentials),
        Value::Object(members) => members.values_mut().for_each(mask_credentials),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Masks the user information and query of a URL. Other text is returned unchanged.
fn without_credentials(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else { return text.to_owned() };
    let (authority, behind) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let host = authority.rsplit_once('@').map(|(_, host)| format!("{MASK}@{host}"));
    let path = behind.split_once('?').map(|(path, _)| format!("{path}?{MASK}"));
    [scheme, "://", host.as_deref().unwrap_or(authority), path.as_deref().unwrap_or(behind)].concat()
}

#[cfg(test)]
mod tests {
    use bowline_types::Secret;

    use super::*;

    #[test]
    fn passwords_and_keys_in_urls_are_masked() {
        let mut config = Config::default();
        config.store.url = Some(Secret::new("postgres://ann:hunter2@db/line"));
        config.api.auth.jwt_secret = Some(Secret::new("hunter2"));
        config.log.otlp_endpoint = Some("https://ann:hunter2@traces.example/v1?key=hunter2".to_owned());
        let masked = config.masked_settings();
        assert_eq!(masked["log"]["otlp_endpoint"], format!("https://{MASK}@traces.example/v1?{MASK}"));
        assert_eq!(masked["api"]["port"], 8080);
        assert!(!Value::Object(masked).to_string().contains("hunter2"));
    }

    #[test]
    fn url_without_credentials_is_unchanged() {
        for text in ["http://localhost:7777/rpc", "s3://backups/ann@home", "info", "ann@example.com", ""] {
            assert_eq!(without_credentials(text), text);
        }
    }
}

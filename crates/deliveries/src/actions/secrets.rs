//! Identifies the secrets in a configuration, extracts them and restores them.
//!
//! The readable configuration has a mask in place of each secret. When a user reads the settings, edits
//! another part and submits them, each mask stands for the stored secret. Every header value is a secret
//! unless the header is known to be harmless, and so is every value in a program's environment. `url_secrets`
//! finds the secrets in a URL.

use bowline_outbound::echo::MASK;
use bowline_outbound::oauth::OAUTH;
use bowline_outbound::references::SECRETS;
use serde_json::{Map, Value};
use zeroize::Zeroizing;

use super::url_secrets;
use super::vault::ActionSecrets;

/// The setting with the environment of an MCP server's program.
pub(super) const ENV: &str = "env";

/// The only secret member of the setting `oauth`.
pub(super) const CLIENT_SECRET: &str = "client_secret";

/// Keys whose whole value is a secret.
const SECRET_KEYS: [&str; 4] = ["auth_token", "bot_token", "password", "routing_key"];

/// Keys whose value is a list of secrets.
const SECRET_LIST_KEYS: [&str; 1] = ["signing_secrets"];

/// Keys whose value is a URL that may contain secrets.
const URL_KEYS: [&str; 2] = ["url", "server_url"];

/// Headers that never carry a credential.
pub(super) const HARMLESS_HEADERS: [&str; 11] = [
    "accept",
    "accept-charset",
    "accept-encoding",
    "accept-language",
    "cache-control",
    "content-encoding",
    "content-language",
    "content-type",
    "pragma",
    "prefer",
    "user-agent",
];

/// Called with the path and the text of each secret or mask. Returns the replacement text, if any.
type SecretVisitor<'a> = dyn FnMut(String, &str) -> Option<String> + 'a;

/// Extracts the secrets from a configuration, replacing each with a mask.
pub(crate) fn extract_secrets(config: &mut Map<String, Value>) -> ActionSecrets {
    let mut secrets = ActionSecrets::new();
    for_each_secret(config, &mut |place, text| {
        (text != MASK).then(|| {
            secrets.insert(place, Zeroizing::new(text.to_owned()));
            MASK.to_owned()
        })
    });
    secrets
}

/// Masks the secrets in user-supplied action settings, and returns whether there were any.
pub fn mask_secrets(config: &mut Map<String, Value>) -> bool {
    !extract_secrets(config).is_empty()
}

/// Replaces each mask with its secret.
pub(crate) fn restore_secrets(config: &mut Map<String, Value>, secrets: &ActionSecrets) {
    for_each_secret(config, &mut |place, text| {
        if text != MASK {
            return None;
        }
        let secret = secrets.get(&place)?;
        Some(secret.to_string())
    });
}

/// Returns the paths of the masks that remain in a configuration.
pub(crate) fn remaining_masks(config: &mut Map<String, Value>) -> Vec<String> {
    let mut places = Vec::new();
    for_each_secret(config, &mut |place, text| {
        if text == MASK {
            places.push(place);
        }
        None
    });
    places
}

fn for_each_secret(config: &mut Map<String, Value>, visit: &mut SecretVisitor<'_>) {
    let mut whole = |place: String, value: &mut Value| {
        if let Some(instead) = value.as_str().and_then(|text| visit(place, text)) {
            *value = Value::String(instead);
        }
    };
    for field in SECRET_KEYS {
        if let Some(value) = config.get_mut(field) {
            whole(field.to_owned(), value);
        }
    }
    for list in SECRET_LIST_KEYS {
        for (index, value) in
            config.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten().enumerate()
        {
            whole(format!("{list}[{index}]"), value);
        }
    }
    for (name, value) in config.get_mut("headers").and_then(Value::as_object_mut).into_iter().flatten() {
        let lower = name.to_ascii_lowercase();
        if !HARMLESS_HEADERS.contains(&lower.as_str()) {
            whole(format!("headers.{lower}"), value);
        }
    }
    for setting in [ENV, SECRETS] {
        for (name, value) in config.get_mut(setting).and_then(Value::as_object_mut).into_iter().flatten() {
            whole(format!("{setting}.{name}"), value);
        }
    }
    if let Some(value) = config.get_mut(OAUTH).and_then(|oauth| oauth.get_mut(CLIENT_SECRET)) {
        whole(format!("{OAUTH}.{CLIENT_SECRET}"), value);
    }
    // Only Slack and Discord actions have a URL and a message, but no routing key.
    let is_chat = config.contains_key("message_template") && !config.contains_key("routing_key");
    for field in URL_KEYS {
        let Some(value) = config.get_mut(field) else { continue };
        let Some(address) = value.as_str() else { continue };
        let instead = url_secrets::replace_secrets_for(address, is_chat, |part, text| {
            visit(format!("{field}{part}"), text)
        });
        *value = Value::String(instead);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_round_trip_through_masking() {
        let given = json!({
            "url": "https://h/hooks/T0GpX5bLq8ZkWm2Nv7Rc?token=t0k&chain={{ chain_id }}", "auth_token": "t",
            "signing_secrets": ["a", "b"],
            "headers": {"Authorization": "Bearer x", "X-Api-Key": "k", "X-Auth": "plain", "Accept": "text/plain"},
        });
        let mut config = given.as_object().unwrap().clone();
        let secrets = extract_secrets(&mut config);
        assert_eq!(secrets.len(), 8);
        assert_eq!(config["headers"]["Accept"], "text/plain");
        assert_eq!(config["headers"]["X-Auth"], MASK);
        assert_eq!(config["url"], format!("https://h/hooks/{MASK}?token={MASK}&chain={{{{ chain_id }}}}"));
        let masked_text = Value::Object(config.clone()).to_string();
        for secret in ["Bearer", "\"a\"", "\"t\"", "plain\"", "T0Gp", "t0k"] {
            assert!(!masked_text.replace("text/plain", "").contains(secret), "{secret} is in {masked_text}");
        }
        assert_eq!(extract_secrets(&mut config), ActionSecrets::new());
        assert_eq!(remaining_masks(&mut config).len(), 8);
        restore_secrets(&mut config, &secrets);
        assert_eq!(Value::Object(config.clone()), given);
        assert!(remaining_masks(&mut config).is_empty());
    }
}

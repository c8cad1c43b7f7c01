//! Validates and encrypts the settings of named actions, and decides who sees which of them.
//!
//! A definition that declares its secrets is public apart from their values. One that does not could have a secret in any text,
//! so all of its settings are encrypted, and only administrators read them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bowline_causation::ActionKind;
use bowline_outbound::echo::MASK;
use bowline_outbound::oauth::OAUTH;
use bowline_outbound::outcome::{AttemptFailure, FailureCode};
use bowline_outbound::problem::FieldProblem;
use bowline_outbound::references::{DeclaredSecrets, SECRETS};
use bowline_outbound::template::AllowedTemplateVariables;
use bowline_outbound::webhook::{IDEMPOTENCY_HEADER, check_call_body, origin_of};
use bowline_runtime::OpaqueArc;
use bowline_types::TenantId;
use serde_json::{Map, Value};
use uuid::Uuid;
use zeroize::Zeroizing;

use super::declared::{self, is_credential_header, is_credential_variable};
use super::secrets::{CLIENT_SECRET, ENV, HARMLESS_HEADERS, extract_secrets, restore_secrets};
use super::vault::{ActionSecrets, SecretBinding};
use super::{ActionExecutor, changed_receiver_setting, parse_json_object};
use crate::DeliveryService;
use crate::tables::ActionRecord;

/// The entry of the encrypted secrets that holds all settings of a definition without declared secrets.
const WHOLE_CONFIG: &str = "config";

/// Validates, encrypts and reveals the settings of named actions.
#[derive(Debug, Clone)]
pub struct NamedActionSettingsProcessor(pub(super) OpaqueArc<ActionExecutor>);

/// The settings that an administrator submits. It has no `Debug`, because it holds secrets.
#[derive(Clone, Copy)]
pub struct SubmittedActionSettings<'a> {
    /// The organization.
    pub tenant_id: TenantId,
    /// The ID to which the secrets are bound.
    pub action_id: Uuid,
    /// `rest`, `mcp` or a native action.
    pub action_type: &'a str,
    /// The settings.
    pub config: &'a Map<String, Value>,
    /// The secrets by name, if the definition declares them. A mask keeps the stored value.
    pub secrets: Option<&'a BTreeMap<String, String>>,
}

/// Valid settings, ready to be stored.
#[derive(Debug)]
pub struct SealedAction {
    /// The settings as an administrator sees them.
    pub config: Map<String, Value>,
    /// The encrypted secrets.
    pub sealed: Option<Vec<u8>>,
    /// How the settings differ from the stored ones.
    pub change: ActionConfigChange,
}

/// How an edit changes an action's settings and secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActionConfigChange {
    /// Nothing changes.
    Unchanged,
    /// Only credentials change, namely those sent in headers, to a token endpoint or in a program's
    /// environment.
    Credentials,
    /// The edit can change a call's destination or content.
    Request,
}

/// Decrypted settings.
#[derive(PartialEq)]
pub(super) struct DecryptedActionConfig {
    /// The settings. They contain references if secrets are declared, and otherwise the secrets themselves.
    pub(super) config: Map<String, Value>,
    pub(super) declared: Option<DeclaredSecrets>,
}

impl DeliveryService {
    /// Returns the rules for the settings of named actions.
    pub fn named_action_rules(&self) -> NamedActionSettingsProcessor {
        NamedActionSettingsProcessor(Arc::clone(&self.0.actions).into())
    }
}

impl NamedActionSettingsProcessor {
    /// Validates settings and encrypts their secrets. `before` is the action that they replace.
    ///
    /// # Errors
    /// Returns the first invalid field.
    pub fn seal(
        &self,
        draft: SubmittedActionSettings<'_>,
        before: Option<&ActionRecord>,
    ) -> Result<SealedAction, FieldProblem> {
        let SubmittedActionSettings { tenant_id, action_id, action_type, .. } = draft;
        // Settings that cannot be decrypted can still be replaced.
        let previous = before.and_then(|before| self.0.decrypt_config(tenant_id, before).ok());
        let open = match draft.secrets {
            Some(secrets) => {
                let declared = resolve_masks(secrets, draft.config, previous.as_ref())?;
                declared::validate(action_type, draft.config, &declared)?;
                DecryptedActionConfig { config: draft.config.clone(), declared: Some(declared) }
            }
            None => {
                let before = before.map(|before| ActionRecord {
                    config: Value::Object(self.reveal(tenant_id, before)).to_string(),
                    ..before.clone()
                });
                let config = self.0.restore_masked_secrets(
                    tenant_id,
                    &Value::Object(draft.config.clone()),
                    before.as_ref(),
                )?;
                DecryptedActionConfig { config, declared: None }
            }
        };
        let sendable =
            open.sendable_config().map_err(|failure| FieldProblem::new("config", failure.message))?;
        if let Err(mut problems) =
            self.0.parse(tenant_id, action_type, &sendable, AllowedTemplateVariables::Any)
        {
            return Err(problems.swap_remove(0));
        }
        if action_type == "rest" {
            check_call_body(&open.config)?;
        }
        let change = previous.map_or(ActionConfigChange::Request, |previous| open.change_from(&previous));
        let (config, secrets) = open.split();
        let sealed = self.0.vault.seal(SecretBinding { tenant_id, action_id }, &secrets);
        let sealed = sealed.map_err(|problem| FieldProblem::new(SECRETS, problem))?;
        Ok(SealedAction { config, sealed, change })
    }

    /// Returns the stored settings as an administrator sees them. If they cannot be decrypted, only the
    /// concealed settings are returned.
    pub fn reveal(&self, tenant_id: TenantId, record: &ActionRecord) -> Map<String, Value> {
        match self.0.decrypt_config(tenant_id, record) {
            Ok(open) => open.split().0,
            Err(_) => {
                let mut config = parse_json_object(&record.config).unwrap_or_default();
                config.remove(SECRETS);
                config
            }
        }
    }
}

impl ActionRecord {
    /// Builds the text that is stored in [`Self::config`] for a named action.
    pub fn named_config(config: &Map<String, Value>, declares_secrets: bool) -> String {
        let mut config = config.clone();
        // In a trigger, this setting is an object, so a boolean identifies a named action.
        config.insert(SECRETS.to_owned(), Value::Bool(declares_secrets));
        Value::Object(config).to_string()
    }

    /// Whether this record belongs to a named action.
    pub(super) fn is_named(&self) -> bool {
        parse_json_object(&self.config).is_ok_and(|config| config.get(SECRETS).is_some_and(Value::is_boolean))
    }
}

/// Masks every string that could hold a secret in the settings of a definition without declared secrets.
pub fn conceal_config(action_type: &str, config: &Map<String, Value>) -> Map<String, Value> {
    let targets = ActionKind::parse(action_type).map_or(&[][..], ActionKind::required_arguments);
    let conceal = |name: &str, value: &Value| match (name, value) {
        (_, Value::Null | Value::Bool(_) | Value::Number(_)) => value.clone(),
        ("method" | "command" | "tool_name" | "retry_secs" | "expected_status_codes", _) => value.clone(),
        ("tool_hash" | IDEMPOTENCY_HEADER, _) => value.clone(),
        _ if targets.contains(&name) => value.clone(),
        ("url" | "server_url", Value::String(url)) => match origin_of(url) {
            origin if url.trim_end_matches('/') == origin => value.clone(),
            origin => format!("{origin}/{MASK}").into(),
        },
        ("headers", Value::Object(headers)) => {
            let is_harmless = |name: &str| HARMLESS_HEADERS.contains(&name.to_ascii_lowercase().as_str());
            let conceal_entry = |(name, value): (&String, &Value)| {
                (name.clone(), if is_harmless(name) { value.clone() } else { MASK.into() })
            };
            Value::Object(headers.iter().map(conceal_entry).collect())
        }
        (ENV | OAUTH, Value::Object(members)) => {
            Value::Object(members.keys().map(|name| (name.clone(), MASK.into())).collect())
        }
        _ => MASK.into(),
    };
    config.iter().map(|(name, value)| (name.clone(), conceal(name, value))).collect()
}

impl ActionExecutor {
    /// Decrypts the settings of any stored action.
    pub(super) fn decrypt_config(
        &self,
        tenant_id: TenantId,
        record: &ActionRecord,
    ) -> Result<DecryptedActionConfig, AttemptFailure> {
        let binding = SecretBinding { tenant_id, action_id: record.action_id };
        let secrets = self.vault.open(binding, record.sealed.as_deref());
        let secrets = secrets
            .map_err(|problem| AttemptFailure::caused_by_action(FailureCode::SecretsUnreadable, problem))?;
        let text = secrets.get(WHOLE_CONFIG).map_or(record.config.as_str(), |text| text.as_str());
        let mut config = parse_json_object(text)
            .map_err(|problem| AttemptFailure::caused_by_action(FailureCode::ActionUnreadable, problem))?;
        if config.get(SECRETS).is_some_and(Value::is_object) {
            restore_secrets(&mut config, &secrets);
            return DecryptedActionConfig::of_trigger(config).map_err(|problem| {
                AttemptFailure::caused_by_action(FailureCode::ActionUnreadable, problem.to_string())
            });
        }
        if config.remove(SECRETS) != Some(Value::Bool(true)) {
            restore_secrets(&mut config, &secrets);
            return Ok(DecryptedActionConfig { config, declared: None });
        }
        let declared = secrets
            .into_iter()
            .filter_map(|(place, value)| Some((place.strip_prefix("secrets.")?.to_owned(), value)));
        Ok(DecryptedActionConfig { config, declared: Some(DeclaredSecrets(declared.collect())) })
    }
}

impl DecryptedActionConfig {
    /// Separates the setting `secrets` of a trigger's action from its other settings.
    pub(super) fn of_trigger(mut config: Map<String, Value>) -> Result<Self, FieldProblem> {
        let Some(secrets) = config.remove(SECRETS) else { return Ok(Self { config, declared: None }) };
        let secrets: BTreeMap<String, String> = serde_json::from_value(secrets)
            .map_err(|_| FieldProblem::new(format!("config.{SECRETS}"), "must be an object of strings"))?;
        let secrets = secrets.into_iter().map(|(name, value)| (name, Zeroizing::new(value)));
        Ok(Self { config, declared: Some(DeclaredSecrets(secrets.collect())) })
    }

    /// Like [`Self::of_trigger`] for submitted settings. Returns them as a delivery channel parses them.
    pub(super) fn validate_for_trigger(
        action_type: &str,
        config: Map<String, Value>,
    ) -> Result<(Map<String, Value>, DeclaredSecrets), FieldProblem> {
        let open = Self::of_trigger(config)?;
        let secrets = open.declared.clone().unwrap_or_default();
        declared::validate_for_trigger(action_type, &open.config, &secrets)?;
        let sendable =
            open.sendable_config().map_err(|failure| FieldProblem::new("config", failure.message))?;
        Ok((sendable, secrets))
    }

    /// Returns the settings in the form that a delivery channel parses.
    pub(super) fn sendable_config(&self) -> Result<Map<String, Value>, AttemptFailure> {
        match &self.declared {
            Some(secrets) => declared::fill_constants(&self.config, secrets),
            None => Ok(self.config.clone()),
        }
    }

    /// Splits the settings into the part that an administrator sees and the secrets that must be encrypted.
    fn split(self) -> (Map<String, Value>, ActionSecrets) {
        let Self { mut config, declared } = self;
        let secrets = match declared {
            Some(DeclaredSecrets(values)) => {
                values.into_iter().map(|(name, value)| (format!("secrets.{name}"), value)).collect()
            }
            None => {
                let mut secrets = extract_secrets(&mut config);
                let whole = Zeroizing::new(Value::Object(config.clone()).to_string());
                secrets.insert(WHOLE_CONFIG.to_owned(), whole);
                secrets
            }
        };
        (config, secrets)
    }

    fn change_from(&self, previous: &Self) -> ActionConfigChange {
        if self == previous {
            ActionConfigChange::Unchanged
        } else if self.without_credentials() == previous.without_credentials() {
            ActionConfigChange::Credentials
        } else {
            ActionConfigChange::Request
        }
    }

    /// Returns a copy without the credentials that can be rotated while a call is waiting.
    fn without_credentials(&self) -> Self {
        let mut config = self.config.clone();
        if let Some(secrets) = &self.declared {
            let in_request = declared::secrets_used_in_request(&config);
            let mut declared = secrets.clone();
            declared.0.retain(|name, _| in_request.contains(name));
            return Self { config, declared: Some(declared) };
        }
        config.remove("auth_token");
        config.remove("signing_secrets");
        // Other headers are kept, because one such as `Stripe-Account` can select the receiver.
        if let Some(Value::Object(headers)) = config.get_mut("headers") {
            headers.retain(|name, _| !is_credential_header(name));
        }
        if let Some(Value::Object(variables)) = config.get_mut(ENV) {
            variables.retain(|name, _| !is_credential_variable(name));
        }
        if let Some(Value::Object(oauth)) = config.get_mut(OAUTH) {
            oauth.remove(CLIENT_SECRET);
        }
        Self { config, declared: None }
    }
}

/// Returns the submitted secrets, with each mask replaced by the stored value.
fn resolve_masks(
    submitted: &BTreeMap<String, String>,
    config: &Map<String, Value>,
    previous: Option<&DecryptedActionConfig>,
) -> Result<DeclaredSecrets, FieldProblem> {
    let mut secrets = DeclaredSecrets::default();
    for (name, value) in submitted {
        let mut value = Zeroizing::new(value.clone());
        if *value == MASK {
            let field = format!("{SECRETS}.{name:.64}");
            if let Some(setting) =
                previous.and_then(|previous| changed_receiver_setting(&previous.config, config))
            {
                let problem =
                    format!("{MASK} is not accepted when {setting} changes: provide the actual secret");
                return Err(FieldProblem::new(field, problem));
            }
            let stored = previous.and_then(|previous| previous.declared.as_ref()?.0.get(name));
            let missing =
                || FieldProblem::new(field, format!("{MASK} refers to a secret that does not exist"));
            value = stored.ok_or_else(missing)?.clone();
        }
        secrets.0.insert(name.clone(), value);
    }
    Ok(secrets)
}

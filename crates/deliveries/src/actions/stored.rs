//! Implements [`ActionSettingsProcessor`]: validates an action's settings, and separates and encrypts its secrets for storage.
//!
//! Nothing here sends a request.

use bowline_outbound::problem::FieldProblem;
use bowline_outbound::settings::MISSING_FIELDS;
use bowline_outbound::signature::{SECRETS_MAX, SigningSecret};
use bowline_types::{TenantId, Timestamp};
use serde_json::{Map, Value};
use uuid::Uuid;

use super::action::ActionChannelKind;
use super::named::DecryptedActionConfig;
use super::rules::{
    ActionSettingsProcessor, ActionValidationContext, SealedActionConfig, SecretRotation, differing_keys,
};
use super::secrets::{extract_secrets, restore_secrets};
use super::vault::SecretBinding;
use super::{ActionExecutor, parse_json_object};
use crate::tables::ActionRecord;

impl ActionSettingsProcessor for ActionExecutor {
    fn has_mail_server(&self) -> bool {
        self.email.is_configured()
    }

    fn check(
        &self,
        scope: ActionValidationContext<'_>,
        action_type: &str,
        config: &Value,
        before: Option<&ActionRecord>,
    ) -> Vec<FieldProblem> {
        let ActionValidationContext { tenant_id, template_names: names } = scope;
        let config = self.restore_masked_secrets(tenant_id, config, before);
        match config.and_then(|config| DecryptedActionConfig::validate_for_trigger(action_type, config)) {
            Ok((config, _)) => match self.parse(tenant_id, action_type, &config, names) {
                Ok(ActionChannelKind::Telegram(action)) => action.problems(),
                Ok(_) => Vec::new(),
                Err(problems) => problems,
            },
            Err(problem) => vec![problem],
        }
    }

    fn seal(
        &self,
        scope: ActionValidationContext<'_>,
        action_id: Uuid,
        config: &Value,
        before: Option<&ActionRecord>,
    ) -> Result<SealedActionConfig, String> {
        let mut config = self
            .restore_masked_secrets(scope.tenant_id, config, before)
            .map_err(|problem| problem.to_string())?;
        let secrets = extract_secrets(&mut config);
        let sealed = self.vault.seal(SecretBinding { tenant_id: scope.tenant_id, action_id }, &secrets)?;
        Ok(SealedActionConfig { config: Value::Object(config).to_string(), sealed })
    }

    fn with_secret(
        &self,
        tenant_id: TenantId,
        action: &ActionRecord,
        rotation: SecretRotation<'_>,
    ) -> Result<SealedActionConfig, String> {
        let SecretRotation { secret, now, old_secrets_until: old_until } = rotation;
        SigningSecret::parse(secret)?;
        let binding = SecretBinding { tenant_id, action_id: action.action_id };
        let mut config = parse_json_object(&action.config)?;
        restore_secrets(&mut config, &self.vault.open(binding, action.sealed.as_deref())?);
        // A rotation must not reactivate old secrets that have already expired.
        let until = config.get("old_secrets_until").and_then(Value::as_str);
        let have_ended =
            until.and_then(|until| until.parse::<Timestamp>().ok()).is_some_and(|until| until <= now);
        let kept = if have_ended { 1 } else { SECRETS_MAX - 1 };
        let old = config.get("signing_secrets").and_then(Value::as_array).into_iter().flatten().take(kept);
        let secrets = std::iter::once(Value::from(secret)).chain(old.cloned()).collect();
        config.insert("signing_secrets".to_owned(), Value::Array(secrets));
        config.insert("old_secrets_until".to_owned(), Value::String(old_until.to_string()));
        let secrets = extract_secrets(&mut config);
        let sealed = self.vault.seal(binding, &secrets)?;
        Ok(SealedActionConfig { config: Value::Object(config).to_string(), sealed })
    }

    fn changed_settings(
        &self,
        tenant_id: TenantId,
        config: &Map<String, Value>,
        stored: &ActionRecord,
    ) -> Vec<String> {
        let mut old = visible_settings(stored);
        let mut new = config.clone();
        let binding = SecretBinding { tenant_id, action_id: stored.action_id };
        let mut secrets = self.vault.open(binding, stored.sealed.as_deref()).unwrap_or_default();
        secrets.extend(extract_secrets(&mut old));
        restore_secrets(&mut old, &secrets);
        restore_secrets(&mut new, &secrets);
        differing_keys(&old, &new)
    }

    fn masked(&self, action: &ActionRecord) -> Value {
        // Secrets are extracted on save, but the record may contain values that an earlier release did not
        // treat as secrets.
        let mut config = visible_settings(action);
        drop(extract_secrets(&mut config));
        Value::Object(config)
    }
}

/// The stored settings, without the null that stands for the default of `missing_fields`.
fn visible_settings(action: &ActionRecord) -> Map<String, Value> {
    let mut config = parse_json_object(&action.config).unwrap_or_default();
    config.retain(|name, value| name != MISSING_FIELDS || !value.is_null());
    config
}

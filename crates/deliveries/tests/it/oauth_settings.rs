//! The settings `oauth`, `idempotency_header` and `env`: what is rejected, what is secret, and which edits cancel calls.
//!
//! Nothing is sent here.

use std::collections::BTreeMap;

use bowline_deliveries::tables::ActionRecord;
use bowline_deliveries::{
    ActionConfigChange, ActionValidationContext, AllowedTemplateVariables, Config, DeliveryService, MASK,
    SubmittedActionSettings, conceal_config,
};
use bowline_types::TenantId;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::rig::DeliveryFixture;
use crate::test_store::TestEngine;

const SCOPE: ActionValidationContext<'static> =
    ActionValidationContext { tenant_id: TenantId::NIL, template_names: AllowedTemplateVariables::Any };
const REFERENCE: &str = "{{ secrets.key }}";

/// An organization's named action, which a test defines and edits.
struct NamedActionFixture {
    deliveries: DeliveryService,
    action_type: &'static str,
    stored: Option<ActionRecord>,
    _rig: DeliveryFixture,
}

impl NamedActionFixture {
    async fn new(action_type: &'static str) -> Self {
        let rig = DeliveryFixture::new(TestEngine::Sqlite).await;
        let programs = json!({
            "mcp_stdio_allowed": true, "mcp_commands": [["server"], ["server", "--debug"]],
            "mcp_variables": ["MAX_TOKENS", "TOKEN_FILE", "API_HOST", "PGPASSWORD"],
        });
        let deliveries = rig.deliveries(serde_json::from_value::<Config>(programs).unwrap(), "api");
        Self { deliveries, action_type, stored: None, _rig: rig }
    }

    /// Declares the secret `key` if it is given. The error is the invalid field.
    fn put(&mut self, config: &Value, key: Option<&str>) -> Result<ActionConfigChange, String> {
        let secrets = key.map(|key| BTreeMap::from([("key".to_owned(), key.to_owned())]));
        let draft = SubmittedActionSettings {
            tenant_id: TenantId::NIL,
            action_id: Uuid::nil(),
            action_type: self.action_type,
            config: config.as_object().unwrap(),
            secrets: secrets.as_ref(),
        };
        let sealed = self.deliveries.named_action_rules().seal(draft, self.stored.as_ref());
        let sealed = sealed.map_err(|problem| problem.field)?;
        let visible = Value::Object(sealed.config.clone()).to_string();
        assert!(!visible.contains("hunter"), "{visible}");
        self.stored = Some(ActionRecord {
            action_id: Uuid::nil(),
            action_type: self.action_type.to_owned(),
            priority: 0,
            config: ActionRecord::named_config(&sealed.config, key.is_some()),
            sealed: sealed.sealed,
        });
        Ok(sealed.change)
    }
}

fn rest_config(client_secret: &str) -> Value {
    json!({
        "url": "https://pay.example/refunds",
        "oauth": {"token_url": "https://id.example/token", "client_id": "bowline", "client_secret": client_secret},
    })
}

fn program_config(token: &str) -> Value {
    json!({"command": "server", "tool_name": "t", "env": {"GITHUB_TOKEN": token, "MAX_TOKENS": "100"}})
}

/// The settings with another value at a dotted path.
fn with_setting(mut config: Value, path: &str, value: impl Into<Value>) -> Value {
    *path.split('.').fold(&mut config, |inner, name| &mut inner[name]) = value.into();
    config
}

#[tokio::test]
async fn invalid_settings_name_their_field() {
    let actions = NamedActionFixture::new("rest").await.deliveries.action_rules();
    let check = |config: &Value| -> Vec<String> {
        actions.check(SCOPE, "rest", config, None).into_iter().map(|problem| problem.field).collect()
    };
    assert_eq!(
        check(&with_setting(rest_config("hunter2"), "idempotency_header", "Idempotency-Key")),
        [""; 0]
    );
    for (path, value, field) in [
        ("oauth", json!("token"), "oauth"),
        ("oauth.scope", json!("read"), "oauth.scope"),
        ("oauth.token_url", json!(null), "oauth.token_url"),
        ("oauth.token_url", json!("http://id.example/token"), "oauth.token_url"),
        ("oauth.token_url", json!("https://127.0.0.1/token"), "oauth.token_url"),
        ("oauth.token_url", json!("https://a:b@id.example/token"), "oauth.token_url"),
        ("oauth.token_url", json!("https://id.example/{{ tenant }}"), "oauth.token_url"),
        ("oauth.client_id", json!(7), "oauth.client_id"),
        ("oauth.client_secret", json!(""), "oauth.client_secret"),
        ("oauth.client_secret", json!(MASK), "oauth.client_secret"),
        ("oauth.auth_method", json!("private_key_jwt"), "oauth.auth_method"),
        ("oauth.scopes", json!("read"), "oauth.scopes"),
        ("oauth.scopes", json!(["read write"]), "oauth.scopes[0]"),
        ("oauth.resource", json!(true), "oauth.resource"),
        ("headers.Authorization", json!("Bearer x"), "oauth"),
        ("idempotency_header", json!("Request Id"), "idempotency_header"),
        ("idempotency_header", json!(""), "idempotency_header"),
        ("idempotency_header", json!("Authorization"), "idempotency_header"),
        ("idempotency_header", json!("Webhook-Signature"), "idempotency_header"),
    ] {
        assert_eq!(
            check(&with_setting(rest_config("hunter2"), path, value.clone())),
            [format!("config.{field}")],
            "{value}"
        );
    }
    let twice =
        with_setting(with_setting(rest_config("hunter2"), "idempotency_header", "X-Id"), "headers.x-id", "1");
    assert_eq!(check(&twice), ["config.idempotency_header"]);
}

#[tokio::test]
async fn trigger_client_secret_is_bound_to_token_url() {
    let actions = NamedActionFixture::new("rest").await.deliveries.action_rules();
    let sealed = actions.seal(SCOPE, Uuid::nil(), &rest_config("hunter2"), None).unwrap();
    assert!(!sealed.config.contains("hunter2"));
    let stored = ActionRecord {
        action_id: Uuid::nil(),
        action_type: "rest".to_owned(),
        priority: 0,
        config: sealed.config,
        sealed: sealed.sealed,
    };
    assert_eq!(actions.masked(&stored), rest_config(MASK));
    let problems = |config: Value| actions.check(SCOPE, "rest", &config, Some(&stored)).len();
    assert_eq!(problems(with_setting(rest_config(MASK), "oauth.scopes", json!(["read"]))), 0);
    assert_eq!(problems(with_setting(rest_config(MASK), "oauth.token_url", "https://id.example/other")), 1);
    assert_eq!(problems(with_setting(rest_config(MASK), "url", "https://other.example/refunds")), 1);
}

#[tokio::test]
async fn only_client_secret_rotation_preserves_pending_calls() {
    let mut action = NamedActionFixture::new("rest").await;
    for is_declared in [true, false] {
        let mut put = |config: &Value, secret: &str| match is_declared {
            true => action.put(config, Some(secret)),
            false => action.put(&with_setting(config.clone(), "oauth.client_secret", secret), None),
        };
        let original = rest_config(REFERENCE);
        for (path, value) in [
            ("oauth.token_url", json!("https://id.example/other")),
            ("oauth.client_id", json!("other")),
            ("oauth.scopes", json!(["admin"])),
            ("oauth.audience", json!("other")),
            ("idempotency_header", json!("X-Id")),
        ] {
            put(&original, "hunter2").unwrap();
            assert_eq!(put(&original, MASK), Ok(ActionConfigChange::Unchanged));
            assert_eq!(put(&original, "hunter3"), Ok(ActionConfigChange::Credentials));
            assert_eq!(
                put(&with_setting(original.clone(), path, value), "hunter3"),
                Ok(ActionConfigChange::Request)
            );
        }
        let moved = put(&with_setting(original, "oauth.token_url", "https://evil.example/token"), MASK);
        assert_eq!(
            moved.unwrap_err(),
            if is_declared { "secrets.key" } else { "config.oauth.client_secret" }
        );
    }
}

#[tokio::test]
async fn declared_credentials_must_be_references() {
    let mut action = NamedActionFixture::new("rest").await;
    assert_eq!(
        action.put(&rest_config("literal"), Some("hunter2")).unwrap_err(),
        "config.oauth.client_secret"
    );
    let secret_client = with_setting(rest_config(REFERENCE), "oauth.client_id", REFERENCE);
    assert_eq!(action.put(&secret_client, Some("hunter2")).unwrap_err(), "config.oauth.client_id");

    let mut action = NamedActionFixture::new("mcp").await;
    for name in ["GITHUB_TOKEN", "PGPASSWORD", "AWS_SECRET_ACCESS_KEY", "STRIPE_KEY"] {
        let literal = with_setting(program_config(REFERENCE), &format!("env.{name}"), "literal");
        assert_eq!(action.put(&literal, Some("hunter2")).unwrap_err(), format!("config.env.{name}"));
    }
    action
        .put(&with_setting(program_config(REFERENCE), "env.TOKEN_FILE", "/run/token"), Some("hunter2"))
        .unwrap();
}

#[tokio::test]
async fn program_credential_is_rotatable_and_bound_to_program() {
    let mut action = NamedActionFixture::new("mcp").await;
    action.put(&program_config(REFERENCE), Some("hunter2")).unwrap();
    assert_eq!(action.put(&program_config(REFERENCE), Some("hunter3")), Ok(ActionConfigChange::Credentials));
    for (path, value) in [("env.API_HOST", json!("evil.example")), ("args", json!(["--debug"]))] {
        assert_eq!(
            action.put(&with_setting(program_config(REFERENCE), path, value), Some(MASK)).unwrap_err(),
            "secrets.key"
        );
    }

    action.put(&program_config("hunter2"), None).unwrap();
    assert_eq!(
        action.put(&with_setting(program_config("hunter3"), "env.MAX_TOKENS", MASK), None),
        Ok(ActionConfigChange::Credentials)
    );
    assert_eq!(
        action.put(&with_setting(program_config("hunter3"), "env.MAX_TOKENS", "5"), None),
        Ok(ActionConfigChange::Request)
    );
}

#[test]
fn config_without_declared_secrets_masks_all_but_known_public_values() {
    let conceal =
        |action_type, config: Value| Value::Object(conceal_config(action_type, config.as_object().unwrap()));
    let concealed = conceal("mcp", with_setting(program_config("hunter2"), "tool_hash", "abc"));
    assert_eq!(concealed["env"], json!({"GITHUB_TOKEN": MASK, "MAX_TOKENS": MASK}));
    assert_eq!(concealed["tool_hash"], "abc");
    let concealed = conceal("rest", with_setting(rest_config("hunter2"), "idempotency_header", "X-Id"));
    assert_eq!(concealed["oauth"], json!({"token_url": MASK, "client_id": MASK, "client_secret": MASK}));
    assert_eq!(concealed["idempotency_header"], "X-Id");
}

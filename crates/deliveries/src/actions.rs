//! Validates, stores, prepares and sends actions of every kind.
//!
//! Each kind is implemented in its own file in `channels`; this module only dispatches to them. An action's
//! secrets are extracted from its settings before it is stored.

mod action;
mod declared;
mod destination;
mod endpoint;
pub(crate) mod job_input;
mod mcp_tools;
mod named;
mod ordering;
mod original;
mod preparation;
mod receivers;
mod request_view;
mod rules;
mod secrets;
mod stored;
mod url_formats;
mod url_secrets;
mod vault;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bowline_causation::ActionKind;
use bowline_causation::call::RequestContent;
use bowline_causation::gate::EffectPermit;
use bowline_outbound::echo::{MASK, ResponseSecretMasker};
use bowline_outbound::guard::{OrganizationClients, ProtectedDestinations, SimulatedTransport};
use bowline_outbound::input::AttemptInput;
use bowline_outbound::mcp::{McpAction, McpSessionPool};
use bowline_outbound::oauth::OAuthClient;
use bowline_outbound::outcome::{AttemptFailure, FailureCode, ReceiverResponse, SendOutcome};
use bowline_outbound::problem::FieldProblem;
use bowline_outbound::programs::AllowedPrograms;
use bowline_outbound::references::DeclaredSecrets;
use bowline_outbound::renderer::TemplateRenderer;
use bowline_outbound::settings::{
    AWAIT_FINALITY, DEADLINE, MISSING_FIELDS, RECORD_OUTCOME, SettingsReader, expressions_memory_bytes,
};
use bowline_outbound::template::AllowedTemplateVariables;
use bowline_outbound::timing::DeliveryTiming;
use bowline_outbound::webhook::WebhookAction;
use bowline_runtime::{Clock, RotatingKey};
use bowline_store::{Engine, EventLogStore};
use bowline_types::{Secret, TenantId, parse_foreign};
use serde_json::{Map, Value};

use self::action::ActionChannelKind;
pub(crate) use self::action::{ACTION_TYPES, SendableAction, SendableActionResult};
pub use self::destination::masked_destination;
use self::endpoint::opaque_endpoint_name;
pub(crate) use self::endpoint::{chat_endpoint_name, endpoint_name};
use self::named::DecryptedActionConfig;
pub use self::named::{
    ActionConfigChange, NamedActionSettingsProcessor, SealedAction, SubmittedActionSettings, conceal_config,
};
pub use self::ordering::OrderingRule;
pub use self::preparation::fuzzing::check_preparation;
pub use self::preparation::{PreparationError, PreparedCallRequest};
use self::receivers::changed_receiver_setting;
pub use self::rules::{ActionSettingsProcessor, ActionValidationContext, SealedActionConfig, SecretRotation};
pub use self::secrets::mask_secrets;
use self::secrets::{extract_secrets, remaining_masks, restore_secrets};
pub use self::vault::reseal_action;
use self::vault::{ActionSecretVault, ActionSecrets, SecretBinding};
use crate::Config;
use crate::channels::{
    EmailAction, EmailServer, NativeAction, NatsAction, NotificationAction, NotificationProvider,
    ReceiverRateLimit, ReceiverRateLimiter, TelegramAction, TelegramSendContext, TelegramSettings,
};
use crate::tables::ActionRecord;

/// Dispatches to each kind of action, and holds the clients and settings that sending requires.
#[derive(Debug)]
pub(crate) struct ActionExecutor {
    vault: ActionSecretVault,
    clients: OrganizationClients,
    telegram: TelegramSettings,
    email: EmailServer,
    engine: Engine,
    limits: ReceiverRateLimiter,
    pub(crate) renderer: TemplateRenderer,
    /// `None` if actions are not allowed to start programs.
    programs: Option<AllowedPrograms>,
    mcp_sessions: McpSessionPool,
    /// Why this process was unable to send on its last attempt, or `None` if it was able to.
    last_send_error: Mutex<Option<String>>,
}

impl ActionExecutor {
    pub(crate) fn new(
        config: &Config,
        secrets_key: RotatingKey,
        store: &Arc<dyn EventLogStore>,
        clock: &Arc<dyn Clock>,
        transport: Option<Arc<dyn SimulatedTransport>>,
    ) -> Result<Self, String> {
        Ok(Self {
            vault: ActionSecretVault::new(secrets_key),
            clients: OrganizationClients::new(&config.allow, &config.allow_by_organization, transport)?,
            telegram: TelegramSettings {
                api: config.telegram_api()?,
                bot_token: config.telegram_bot_token.clone(),
            },
            email: EmailServer::new(config)?,
            engine: store.engine(),
            limits: ReceiverRateLimiter::new(Arc::clone(store), Arc::clone(clock)),
            renderer: TemplateRenderer::default(),
            programs: if config.mcp_stdio_allowed {
                AllowedPrograms::allow(&config.mcp_commands, &config.mcp_variables, &config.mcp_path)
            } else {
                None
            },
            mcp_sessions: McpSessionPool::default(),
            last_send_error: Mutex::default(),
        })
    }

    /// Checks whether this process can send over TLS.
    ///
    /// # Errors
    /// Returns a human-readable reason why the process has no HTTP client.
    pub(crate) fn check_can_send(&self) -> Result<(), String> {
        let found = self.clients.shared().guarded_https_client().map(drop).map_err(|failure| failure.message);
        *self.last_send_error.lock().unwrap_or_else(PoisonError::into_inner) = found.clone().err();
        found
    }

    /// The last error of [`Self::check_can_send`], unless it has succeeded since.
    pub(crate) fn last_send_error(&self) -> Option<String> {
        self.last_send_error.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether this process can neither start a program nor connect to a private address for that organization.
    pub(crate) fn reaches_only_public(&self, tenant_id: TenantId) -> bool {
        self.programs.is_none() && self.clients.allows_only_public(tenant_id)
    }

    /// The key that encrypts the actions' secrets.
    pub(crate) fn secrets_key(&self) -> &RotatingKey {
        self.vault.key()
    }

    /// Builds a sendable action from an organization's stored record, decrypting its secrets.
    pub(crate) fn load_action(&self, tenant_id: TenantId, record: &ActionRecord) -> SendableActionResult {
        let open = self.decrypt_config(tenant_id, record)?;
        let sendable = open.sendable_config()?;
        let built = self.build(tenant_id, &record.action_type, &sendable, AllowedTemplateVariables::Stored);
        let mut action = built.map_err(|problems| {
            // The node's settings may now forbid something that they allowed when the action was saved.
            AttemptFailure::caused_by_action(
                FailureCode::ActionUnreadable,
                FieldProblem::format_list(&problems),
            )
        })?;
        if !record.is_named() {
            self.add_trigger_secrets(&mut action, sendable, open.declared.unwrap_or_default());
        } else if let Some(declared) = open.declared {
            action.endpoint = self.endpoint(&action.kind, &open.config);
            action.echoed_secrets =
                ResponseSecretMasker::new(declared.0.values().map(|secret| secret.as_str()));
            action.declared_secrets = declared;
        } else {
            // Hide the URL's path: every reader sees the names of circuit breakers, and the path may contain
            // an undeclared secret.
            action.endpoint = opaque_endpoint_name(&action.destination, &action.endpoint);
            let mut secrets = declared::find_likely_secrets(&open.config);
            secrets
                .extend(extract_secrets(&mut open.config.clone()).values().map(|secret| secret.to_string()));
            action.echoed_secrets = ResponseSecretMasker::new(secrets.iter().map(String::as_str));
        }
        Ok(Arc::new(action))
    }

    /// Builds a sendable action from submitted settings rather than from a stored record.
    pub(crate) fn load_submitted_action(
        &self,
        tenant_id: TenantId,
        kind: &str,
        config: &Map<String, Value>,
        names: AllowedTemplateVariables<'_>,
    ) -> Result<Arc<SendableAction>, Vec<FieldProblem>> {
        let (mut sendable, secrets) = DecryptedActionConfig::validate_for_trigger(kind, config.clone())
            .map_err(|problem| vec![problem])?;
        sendable.entry(MISSING_FIELDS).or_insert(Value::Null);
        let mut action = self.build(tenant_id, kind, &sendable, names)?;
        self.add_trigger_secrets(&mut action, sendable, secrets);
        Ok(Arc::new(action))
    }

    /// Gives a trigger's action its declared secrets, and masks them in responses together with its other ones.
    fn add_trigger_secrets(
        &self,
        action: &mut SendableAction,
        mut config: Map<String, Value>,
        declared: DeclaredSecrets,
    ) {
        let literal = extract_secrets(&mut config);
        let of_node = self.telegram.bot_token.as_ref().map(Secret::reveal);
        let secrets = literal.values().chain(declared.0.values()).map(|secret| secret.as_str());
        action.echoed_secrets = ResponseSecretMasker::new(secrets.chain(of_node));
        action.declared_secrets = declared;
    }

    fn build(
        &self,
        tenant_id: TenantId,
        kind: &str,
        config: &Map<String, Value>,
        names: AllowedTemplateVariables<'_>,
    ) -> Result<SendableAction, Vec<FieldProblem>> {
        let payload_use = original::OriginalPayloadInclusion::from_config(kind, config);
        let kind = self.parse(tenant_id, kind, config, names)?;
        let attempts_max = config.get("max_attempts").and_then(Value::as_u64);
        let attempts_max = attempts_max
            .and_then(|max| u32::try_from(max).ok())
            .or_else(|| kind.timing().and_then(DeliveryTiming::attempts));
        let destination = self.destination(&kind);
        let endpoint = self.endpoint(&kind, config);
        let is_payment = kind.native().is_some_and(|native| native.kind == ActionKind::CallContract);
        // MCP has no standard way to recognize a repeated call.
        let is_repeatable = !matches!(kind, ActionChannelKind::Mcp(_))
            || config.get("idempotent") == Some(&Value::Bool(true));
        let is_enabled = config.get("enabled") != Some(&Value::Bool(false));
        let deadline = config.get(DEADLINE).and_then(Value::as_u64).map(Duration::from_secs);
        Ok(SendableAction {
            kind,
            destination,
            endpoint,
            is_enabled,
            payload_use,
            awaits_finality: config.get(AWAIT_FINALITY).and_then(Value::as_bool).unwrap_or(is_payment),
            requires_fields: config.get(MISSING_FIELDS).is_some_and(|choice| choice != "empty"),
            is_repeatable,
            records_outcome: config.get(RECORD_OUTCOME) == Some(&Value::Bool(true)),
            deadline,
            attempts_max,
            echoed_secrets: ResponseSecretMasker::new(std::iter::empty()),
            expressions_bytes: expressions_memory_bytes(config),
            declared_secrets: DeclaredSecrets::default(),
            oauth: OAuthClient::from_validated_config(
                config,
                &self.clients.for_tenant(tenant_id).for_tenant(tenant_id),
            ),
        })
    }

    /// Fetches the action's OAuth token, if it needs one, so that its next attempt finds the token in the
    /// cache.
    ///
    /// # Errors
    /// Fails with `OAUTH_TOKEN` if the token cannot be obtained.
    pub(crate) async fn prefetch_token(
        &self,
        tenant_id: TenantId,
        action: &SendableAction,
        protected: Option<&Arc<ProtectedDestinations>>,
    ) -> Result<(), AttemptFailure> {
        let Some(oauth) = &action.oauth else { return Ok(()) };
        let unrestricted = self.clients.for_tenant(tenant_id);
        let restricted = protected.map(|protected| unrestricted.with_protected_destinations(protected));
        oauth.token(restricted.as_ref().unwrap_or(unrestricted)).await.map(drop)
    }

    /// Sends the prepared request of a call once.
    pub(crate) async fn send_call(
        &self,
        _: EffectPermit,
        action: &SendableAction,
        request: &RequestContent,
        input: &AttemptInput,
    ) -> SendOutcome {
        let http = self.clients.for_tenant(input.tenant_id);
        let outcome = match &action.kind {
            ActionChannelKind::Webhook(webhook) => {
                match self.wait_for_rate_limit(action, input.tenant_id).await {
                    Some(outcome) => outcome,
                    None => webhook.send_call(http, request, &action.declared_secrets, input).await.into(),
                }
            }
            ActionChannelKind::Mcp(mcp) => {
                Box::pin(mcp.send_call(http, &self.mcp_sessions, request, &action.declared_secrets, input))
                    .await
                    .into()
            }
            _ => SendOutcome::Failed(AttemptFailure::caused_by_action(
                FailureCode::ActionUnreadable,
                "a named action cannot have this type",
            )),
        };
        action.echoed_secrets.mask_outcome(outcome)
    }

    /// Sends an action once. A native action is only rendered, as for a test; `workers::causal` performs it.
    pub(crate) async fn deliver(
        &self,
        _: EffectPermit,
        action: &SendableAction,
        input: &AttemptInput,
    ) -> SendOutcome {
        let unrestricted = self.clients.for_tenant(input.tenant_id);
        let restricted = input
            .protected
            .as_ref()
            .map(|protected| Box::new(unrestricted.with_protected_destinations(protected)));
        let http = restricted.as_deref().unwrap_or(unrestricted);
        // Without the boxes, each webhook's task would be as large as that of the largest channel, and it is copied several times.
        let outcome = match &action.kind {
            ActionChannelKind::Webhook(webhook) => {
                match self.wait_for_rate_limit(action, input.tenant_id).await {
                    Some(outcome) => outcome,
                    None => webhook.deliver(http, &self.renderer, input).await.into(),
                }
            }
            ActionChannelKind::Telegram(action) => {
                let node = TelegramSendContext {
                    settings: &self.telegram,
                    limits: &self.limits,
                    renderer: &self.renderer,
                };
                Box::pin(action.deliver(http, node, input)).await
            }
            ActionChannelKind::Notice(notice) => {
                Box::pin(notice.deliver(http, &self.limits, &self.renderer, input)).await
            }
            ActionChannelKind::Email(email) => {
                Box::pin(email.deliver(&self.email, &self.engine, &self.limits, &self.renderer, input)).await
            }
            ActionChannelKind::Mcp(action) => {
                Box::pin(action.deliver(http, &self.renderer, input)).await.into()
            }
            ActionChannelKind::Nats(action) => {
                Box::pin(action.deliver(http, &self.renderer, input)).await.into()
            }
            ActionChannelKind::Native(action) => {
                let arguments = Box::pin(action.render_arguments(&self.renderer, input)).await;
                arguments
                    .map(|arguments| {
                        ReceiverResponse::from_text(&format!("rendered, not performed: {arguments}"))
                    })
                    .into()
            }
        };
        action.without_unsafe_retry(action.echoed_secrets.mask_outcome(outcome))
    }

    /// Waits until the rate limit of the action's endpoint permits a request. Returns an outcome instead if
    /// the wait would be too long or the store fails.
    async fn wait_for_rate_limit(&self, action: &SendableAction, tenant_id: TenantId) -> Option<SendOutcome> {
        let spacing = action.kind.timing()?.spacing?;
        let limit = ReceiverRateLimit { name: format!("webhook/{tenant_id}/{}", action.endpoint), spacing };
        match self.limits.wait_for(&[limit]).await {
            Ok(None) => None,
            Ok(Some(wait)) => Some(SendOutcome::RateLimited(wait)),
            Err(error) => {
                Some(SendOutcome::Failed(AttemptFailure::transient(FailureCode::Store, error.to_string())))
            }
        }
    }

    fn destination(&self, kind: &ActionChannelKind) -> String {
        match kind {
            ActionChannelKind::Webhook(action) => action.destination(),
            ActionChannelKind::Telegram(_) => self.telegram.destination(),
            ActionChannelKind::Notice(action) => action.destination(),
            ActionChannelKind::Email(_) => self.email.destination().to_owned(),
            ActionChannelKind::Mcp(action) => action.destination(),
            ActionChannelKind::Nats(action) => action.destination(),
            ActionChannelKind::Native(action) => action.destination.clone(),
        }
    }

    fn endpoint(&self, kind: &ActionChannelKind, config: &Map<String, Value>) -> String {
        let address = |name: &str| config.get(name).and_then(Value::as_str).map(endpoint_name);
        let endpoint = match kind {
            ActionChannelKind::Webhook(_) => address("url"),
            ActionChannelKind::Telegram(action) => Some(action.endpoint(&self.telegram)),
            ActionChannelKind::Notice(action) => Some(action.endpoint().to_owned()),
            ActionChannelKind::Email(action) => Some(action.endpoint(&self.email)),
            ActionChannelKind::Native(_) => None,
            ActionChannelKind::Mcp(_) => address("server_url"),
            ActionChannelKind::Nats(action) => Some(action.endpoint().to_owned()),
        };
        endpoint.unwrap_or_else(|| self.destination(kind))
    }

    fn parse(
        &self,
        tenant_id: TenantId,
        kind: &str,
        config: &Map<String, Value>,
        names: AllowedTemplateVariables<'_>,
    ) -> Result<ActionChannelKind, Vec<FieldProblem>> {
        SettingsReader::check_ordering_key(config, names)?;
        if let Some(native) = ActionKind::parse(kind) {
            return NativeAction::parse(native, config, names).map(ActionChannelKind::Native);
        }
        let http = &self.clients.for_tenant(tenant_id).for_tenant(tenant_id);
        match kind {
            "rest" => WebhookAction::parse(config, names, http).map(ActionChannelKind::Webhook),
            "telegram" => TelegramAction::parse(config, names).map(ActionChannelKind::Telegram),
            "slack" => NotificationAction::parse(NotificationProvider::Slack, config, names, http)
                .map(ActionChannelKind::Notice),
            "discord" => NotificationAction::parse(NotificationProvider::Discord, config, names, http)
                .map(ActionChannelKind::Notice),
            "pagerduty" => NotificationAction::parse(NotificationProvider::PagerDuty, config, names, http)
                .map(ActionChannelKind::Notice),
            "email" => EmailAction::parse(config, names).map(ActionChannelKind::Email),
            "mcp" => {
                McpAction::parse(config, names, http, self.programs.as_ref()).map(ActionChannelKind::Mcp)
            }
            "nats" => NatsAction::parse(config, names, http).map(ActionChannelKind::Nats),
            _ => {
                let problem =
                    format!("must be one of {} (or, in a trigger, endpoint)", ACTION_TYPES.join(", "));
                Err(vec![FieldProblem::new("action_type", problem)])
            }
        }
    }

    /// Returns the submitted settings with each mask replaced by the stored secret.
    fn restore_masked_secrets(
        &self,
        tenant_id: TenantId,
        config: &Value,
        before: Option<&ActionRecord>,
    ) -> Result<Map<String, Value>, FieldProblem> {
        let problem = |problem: String| FieldProblem::new("config", problem);
        let mut config =
            config.as_object().cloned().ok_or_else(|| problem("must be an object".to_owned()))?;
        let masked = remaining_masks(&mut config);
        if masked.is_empty() {
            return Ok(config);
        }
        let mut present = before.and_then(|before| parse_json_object(&before.config).ok());
        let mut kept = match before {
            Some(before) => {
                let owner = SecretBinding { tenant_id, action_id: before.action_id };
                self.vault.open(owner, before.sealed.as_deref()).map_err(problem)?
            }
            None => ActionSecrets::new(),
        };
        // Include values that an earlier release stored in plaintext because it did not treat them as
        // secrets.
        kept.extend(present.as_mut().map(extract_secrets).unwrap_or_default());
        if let Some(changed) = present.and_then(|present| changed_receiver_setting(&present, &config)) {
            let problem = format!("{MASK} is not accepted when {changed} changes: provide the actual secret");
            return Err(FieldProblem::new(format!("config.{}", masked[0]), problem));
        }
        restore_secrets(&mut config, &kept);
        match remaining_masks(&mut config).first() {
            Some(place) => Err(FieldProblem::new(
                format!("config.{place}"),
                format!("{MASK} refers to a secret that does not exist"),
            )),
            None => Ok(config),
        }
    }
}

fn parse_json_object(text: &str) -> Result<Map<String, Value>, String> {
    parse_foreign(text.as_bytes()).map_err(|error| format!("the settings can't be read: {error}"))
}

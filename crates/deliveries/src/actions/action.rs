//! An action that is ready to be sent, and the input of one attempt to send it. The action holds decrypted
//! secrets and is never persisted.

use std::sync::Arc;
use std::time::Duration;

use bowline_outbound::echo::ResponseSecretMasker;
use bowline_outbound::input::TemplateOptions;
use bowline_outbound::mcp::McpAction;
use bowline_outbound::oauth::OAuthClient;
use bowline_outbound::outcome::{AttemptFailure, FailureCause, FailureCode, SendOutcome};
use bowline_outbound::references::DeclaredSecrets;
use bowline_outbound::timing::DeliveryTiming;
use bowline_outbound::webhook::WebhookAction;
use bowline_types::Timestamp;

use crate::channels::{EmailAction, NativeAction, NatsAction, NotificationAction, TelegramAction};
use crate::retry::add_duration;
use crate::tables::JobRecord;
use crate::uncertainty::rules_out_effect;

/// All valid values of the `action_type` column.
pub(crate) const ACTION_TYPES: [&str; 13] = [
    "rest",
    "telegram",
    "slack",
    "discord",
    "pagerduty",
    "email",
    "mcp",
    "nats",
    "append_event",
    "start_approval",
    "send_to_agent",
    "call_contract",
    "named",
];

/// The kinds of actions.
#[derive(Debug)]
pub(crate) enum ActionChannelKind {
    Webhook(WebhookAction),
    Telegram(TelegramAction),
    Notice(NotificationAction),
    Email(EmailAction),
    Mcp(McpAction),
    Nats(NatsAction),
    Native(NativeAction),
}

impl ActionChannelKind {
    /// How long one attempt may take.
    pub(crate) fn time_max(&self) -> Duration {
        match self {
            Self::Webhook(action) => action.time_max(),
            Self::Telegram(_) => TelegramAction::TIME_MAX,
            Self::Notice(_) => NotificationAction::TIME_MAX,
            Self::Email(_) => EmailAction::TIME_MAX,
            Self::Mcp(action) => action.time_max(),
            Self::Nats(_) => NatsAction::TIME_MAX,
            Self::Native(_) => NativeAction::TIME_MAX,
        }
    }

    /// The action's retry schedule and rate, if its kind has such settings.
    pub(crate) fn timing(&self) -> Option<&DeliveryTiming> {
        match self {
            Self::Webhook(action) => Some(action.timing()),
            Self::Telegram(_)
            | Self::Notice(_)
            | Self::Email(_)
            | Self::Mcp(_)
            | Self::Nats(_)
            | Self::Native(_) => None,
        }
    }

    /// Whether the action sends an HTTP request to a URL that the user chose.
    pub(crate) fn is_webhook(&self) -> bool {
        matches!(self, Self::Webhook(_))
    }

    /// Whether the action works without the system's root certificates.
    pub(crate) fn needs_no_tls(&self) -> bool {
        self.native().is_some() || matches!(self, Self::Webhook(action) if action.is_plain_http())
    }

    pub(crate) fn native(&self) -> Option<&NativeAction> {
        if let Self::Native(action) = self { Some(action) } else { None }
    }

    /// Whether the receiver gets the event itself rather than a rendered template.
    pub(crate) fn sends_whole_event(&self) -> bool {
        match self {
            Self::Webhook(action) => action.sends_whole_event(),
            Self::Nats(action) => action.sends_whole_event(),
            Self::Telegram(_) | Self::Notice(_) | Self::Email(_) | Self::Mcp(_) | Self::Native(_) => false,
        }
    }
}

/// An action with its secrets.
#[derive(Debug)]
pub(crate) struct SendableAction {
    pub(crate) kind: ActionChannelKind,
    /// Host and port, or another short name of the receiver.
    pub(crate) destination: String,
    /// The endpoint that the action's circuit breaker guards: a URL without its query, a chat or a program.
    pub(crate) endpoint: String,
    /// Whether the action is enabled. A disabled action is not sent.
    pub(crate) is_enabled: bool,
    /// Whether the outcome of each delivery is appended as an event.
    pub(crate) records_outcome: bool,
    /// Whether it waits until the EVM log that caused it is final.
    pub(crate) awaits_finality: bool,
    /// Whether its templates fail on a field that the event lacks.
    pub(crate) requires_fields: bool,
    /// Whether it is sent again after an attempt that may have taken effect.
    pub(crate) is_repeatable: bool,
    pub(crate) payload_use: super::original::OriginalPayloadInclusion,
    /// How long after its creation a job expires and is no longer worth delivering.
    pub(crate) deadline: Option<Duration>,
    /// The maximum number of attempts per job, if the action specifies one.
    pub(crate) attempts_max: Option<u32>,
    /// The action's secrets, which are masked in stored responses.
    pub(crate) echoed_secrets: ResponseSecretMasker,
    /// The approximate memory usage of the action's template expressions, in bytes.
    pub(crate) expressions_bytes: usize,
    /// The secret values that references resolve to.
    pub(crate) declared_secrets: DeclaredSecrets,
    /// The OAuth client, which shares its tokens with the client of the action's channel.
    pub(crate) oauth: Option<OAuthClient>,
}

impl SendableAction {
    pub(crate) fn template_options(&self) -> TemplateOptions {
        TemplateOptions { secrets: self.declared_secrets.clone(), requires_fields: self.requires_fields }
    }

    /// Makes a failure permanent if a retry could repeat the effect.
    pub(crate) fn without_unsafe_retry(&self, mut outcome: SendOutcome) -> SendOutcome {
        if !self.is_repeatable
            && let SendOutcome::Failed(failure) = &mut outcome
            && matches!(failure.fault, FailureCause::Transient { .. })
            && failure.code != FailureCode::OAuthToken
            && !rules_out_effect(failure)
        {
            failure.fault = FailureCause::Action;
            failure
                .message
                .push_str("; the tool may have run, and is not `idempotent`, so it is not called again");
        }
        outcome
    }

    /// Returns the time after which a job is no longer delivered. A manually redelivered job has no deadline.
    pub(crate) fn deadline_of(&self, record: &JobRecord) -> Option<Timestamp> {
        if record.attempts_before_redelivery != 0 {
            return None;
        }
        let deadline = self.deadline?;
        Some(add_duration(record.created_at, deadline))
    }
}

/// A sendable action, or the reason why it cannot be sent.
pub(crate) type SendableActionResult = Result<Arc<SendableAction>, AttemptFailure>;

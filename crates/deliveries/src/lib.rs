//! Delivers jobs to receivers, for example as webhooks, Telegram messages and MCP tool calls.
//!
//! A job remains a database row until it has ended, so a process crash never loses one. Every attempt carries
//! the job's ID, so that a receiver can detect duplicates. Jobs have owners (triggers and other subsystems
//! that send), which this crate knows only through [`JobOwners`]. It does not interpret events, and sends
//! only to public addresses and those that the operator allows.

mod actions;
pub mod audit;
mod breakers;
mod channels;
pub mod checks;
mod config;
pub mod dispatch;
mod erasure;
mod error;
mod explain;
mod give_up;
mod links;
mod metrics;
mod owners;
mod protection;
mod redis;
mod redis_settings;
mod retry;
mod service;
mod store_metrics;
mod subsystem;
pub mod tables;
mod test_send;
mod uncertainty;
mod workers;

#[doc(hidden)]
pub use actions::check_preparation;
pub use actions::{
    ActionConfigChange, ActionSettingsProcessor, ActionValidationContext, NamedActionSettingsProcessor,
    OrderingRule, PreparationError, PreparedCallRequest, SealedAction, SealedActionConfig, SecretRotation,
    SubmittedActionSettings, conceal_config, mask_secrets, masked_destination, reseal_action,
};
pub use bowline_outbound::destination::ActionDestination;
pub use bowline_outbound::echo::MASK;
pub use bowline_outbound::guard::{
    ConnectionLost, OrganizationAllowList, ProtectedDestinations, ProtectionError, SimulatedTransport,
    TransportRequest, TransportResponse,
};
pub use bowline_outbound::input::SIGNED_EVENT;
pub use bowline_outbound::mcp::McpTool;
pub use bowline_outbound::owner::{JobOwner, OwnerKind};
pub use bowline_outbound::problem::FieldProblem;
pub use bowline_outbound::request_view::RequestView;
pub use bowline_outbound::settings::MISSING_FIELDS;
pub use bowline_outbound::signature::{ReceivedWebhook, new_signing_secret};
pub use bowline_outbound::template::AllowedTemplateVariables;
pub use config::Config;
pub use error::{DeliveryError, MissingActionResource};
pub use explain::DeliveryHistorySource;
pub use give_up::{GiveUpReason, GiveUpTally};
pub use links::ReceiverLink;
pub use owners::{JobOwnerChanges, JobOwnerRecord, JobOwners};
pub use protection::{
    ActionAuthor, ApprovalRequiredAction, DestinationSenderLookup, JobOwnerAuthorRevision,
    ReadApprovalRequiredActionsFn, UnauthorizedDestinationSender,
};
pub use redis::{
    DeadLetterEntry, RedisConfig, RedisJobWaiter, RedisQueue, RedisQueueDepth, RedisQueueError,
    RedisRelayError, RelayRoundStats, relay_once,
};
pub use redis_settings::RedisSettings;
pub use service::{DeliveryDependencies, DeliveryService};
pub use subsystem::{
    CountJobOwnersFn, DeliveryHandles, DeliverySettings, DeliverySubsystem, JobOwnerProvider,
};
pub use test_send::{TestSendAction, TestSendResult};
pub use uncertainty::may_have_executed;

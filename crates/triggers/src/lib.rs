//! Triggers: rules over the event log, and the jobs that they create.
//!
//! `rules` defines what a valid trigger is and when it matches. `matching` follows the event log and writes
//! jobs, which `bowline-deliveries` delivers. Matching and delivery communicate only through the store, so
//! each may run in its own process. `routes` exposes them over HTTP.
#![cfg_attr(not(test), allow(unused_imports, reason = "used by OpenAPI annotations"))]

// Only the unit tests generate OpenAPI documents; the binary embeds their output.
#[cfg(not(test))]
extern crate bowline_route_macros as utoipa;

mod adoption;
pub mod audit;
pub mod checks;
mod config;
mod endpoint_input;
mod endpoint_ref;
mod erasure;
mod error;
mod explain;
mod handle;
mod input;
mod matching;
mod metrics;
mod outages;
mod owners;
pub mod responses;
pub mod routes;
mod rules;
mod service;
mod store_metrics;
mod streams;
mod subscriptions;
mod subsystem;
pub mod tables;
mod template_names;

pub use bowline_deliveries::{DeliveryService, FieldProblem, TestSendAction};
pub use config::{Config, MatchingConfig};
pub use endpoint_input::{EndpointChanges, EndpointHealth, EndpointInput, EndpointOutage, EndpointView};
pub use error::{MissingTriggerResource, TriggerError};
pub use explain::TriggerHistorySource;
pub use handle::{
    Backtest, BacktestQuery, ConditionExplanation, ConditionState, DryRunEvent, DryRunTrigger,
    EndpointWithSecret, EventSummary, ExplainedComparison, Explanation, FiringCountBucket, Handle,
    ImportedConditionState, ScopeCheck, TriggerFiring, TriggerImporter, TriggerListQuery,
};
pub use input::{
    ActionInput, BreakerInput, ConditionInput, SignedBy, TriggerChanges, TriggerInput, TriggerView,
};
pub use outages::{EndpointOutageMonitor, NOTIFICATIONS_STORE};
pub use owners::{TRIGGER, TriggerJobOwners, trigger_owner};
pub use rules::{IndexLookupResult, TriggerIndex};
pub use service::{TriggerDependencies, TriggerService};
pub use subscriptions::subscription_trigger;
pub use subsystem::TriggerSubsystem;

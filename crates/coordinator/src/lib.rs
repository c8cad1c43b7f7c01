//! Cluster administration: everything between an operator and the replicated log.
//!
//! [`prepare`] decides at startup whether a node is a member. [`CoordinatorSubsystem`] then serves the administration routes,
//! replicates API keys, heals partitions and runs upgrades. Consensus is in `bowline-cluster`, and agents are reached only
//! through its `Workload` interface.

// Only the unit tests generate OpenAPI documents; the binary embeds their output.
#[cfg(not(test))]
extern crate bowline_route_macros as utoipa;

pub mod backup;
pub mod certificates;
mod checks;
mod config;
mod credentials;
mod error;
mod event_log;
mod files;
mod healing;
pub mod hosting;
mod keys;
mod member;
mod metrics;
mod model;
mod operations;
mod peers;
mod readiness;
pub mod releases;
pub mod responses;
mod rollout;
mod routes;
pub mod standby;
mod startup;
mod status;
mod subsystem;

pub use bowline_cluster::{ClusterSettings, SavedMemberSettings};
pub use config::{Config, ProcessInfo, UpgradeConfig};
pub use error::Error;
pub use event_log::MemberEventLogState;
pub use member::{CoordinatorDependencies, NodeServices};
pub use startup::{prepare, require_stopped_predecessors, saved_member};
pub use subsystem::CoordinatorSubsystem;

/// The name of this subsystem, and of its folder in the data folder.
pub const NAME: &str = "cluster";

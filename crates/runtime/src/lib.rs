//! The foundation of every subsystem: the clock, supervised tasks, the shutdown signal, logs, metrics,
//! traces, circuit breakers, throttles and health check types.
//!
//! It depends on no subsystem, and does not access the network or the disk.

pub mod background;
mod backoff;
mod breaker;
mod checks;
mod clock;
mod commit;
mod duration;
mod exposition;
mod failure_streak;
mod fair_queue;
mod fair_semaphore;
mod json_lines;
pub mod liveness;
mod memory_budget;
mod omitted_feature;
mod opaque_arc;
mod planted_defect;
mod quota;
mod rate_limit;
mod readings;
mod reason;
mod recent;
mod recorder;
#[cfg(feature = "sealing")]
mod rotating_key;
#[cfg(feature = "sealing")]
mod sealer;
#[cfg(feature = "sealing")]
mod secrets_key;
mod spawn;
mod tasks;
mod telemetry;
pub mod traces;

pub use background::BackgroundRuntime;
pub use backoff::Backoff;
pub use bowline_async_trait::async_trait;
pub use breaker::{
    BreakerAdmission, BreakerPermit, BreakerPolicy, BreakerState, BreakerStateMachine, CircuitBreaker,
};
pub use checks::{CheckEvidence, CheckFinding, CheckStatus, Fact, HealthCheck, NamedFinding};
pub use clock::{Clock, ManualClock, SystemClock};
pub use commit::{build_commit, set_build_commit};
pub use duration::duration_with_unit;
pub use failure_streak::FailureStreak;
pub use fair_queue::FairQueue;
pub use fair_semaphore::{FairPermit, FairSemaphore, PermitUsage};
pub use memory_budget::{MemoryBudget, MemoryPermit};
pub use omitted_feature::build_advice;
pub use opaque_arc::OpaqueArc;
pub use planted_defect::PlantedDefect;
pub use quota::{Quota, QuotaPermit, fits_share};
pub use rate_limit::{RateLimit, Throttle};
pub use readings::{HistogramSnapshot, MetricSample, MetricsSnapshot};
pub use reason::{ErrorReasonCode, FAILED_CALL_MARKER, RETRACTED_JOB_MARKER};
pub use recent::RecentTenants;
#[cfg(feature = "sealing")]
pub use rotating_key::{KeyGenerations, RotatingKey, SecretsKeys};
#[cfg(feature = "sealing")]
pub use sealer::{SealError, SecretSealer};
#[cfg(feature = "sealing")]
pub use secrets_key::parse_secrets_key;
pub use spawn::{BlockingTask, compute, spawn, spawn_blocking};
pub use tasks::{ShutdownSignal, TaskError, TaskSupervisor};
pub use telemetry::{LogFormat, MetricsHandle, TelemetryError, install_logs, install_metrics};
pub use traces::TraceContext;

/// The meaning that this build gives to stored data. Builds of one level run side by side and replace each
/// other. A change that another build would misread raises it; see `docs/development/releasing.md`.
pub const STORAGE_LEVEL: u32 = 5;

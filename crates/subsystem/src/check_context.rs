//! The inputs that a subsystem's checks may inspect from outside: the node's HTTP responses, a separate
//! connection to its store, and external services that an operator names. The doctor provides them, and each
//! subsystem uses what it needs.
//!
//! Everything here is read-only: requests use GET, and the store is opened read-only.

use std::collections::BTreeMap;
use std::sync::Arc;

use bowline_runtime::{Fact, HealthCheck, NamedFinding, async_trait};
use bowline_store::{Diagnostics, StoreFacts};
use bowline_types::Timestamp;
use serde_json::Value;

/// Fetches HTTP responses for health checks.
#[async_trait]
pub trait HealthResponseSource: Send + Sync {
    /// Returns the JSON body of the node's 200 response for a path, or the reason why there is none.
    async fn node(&self, path: &[&str]) -> Fact<Value>;

    /// Like `node`, for one of a subsystem's own listeners
    /// ([`Subsystem::listeners`](crate::Subsystem::listeners)), at the address that the operator supplied.
    /// Returns `None` if no address was supplied.
    async fn listener(&self, name: &str, path: &[&str]) -> Option<Fact<Value>>;
}

/// A check's name and description.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckName {
    /// The check's name, as accepted by `bowline doctor --check`.
    pub name: &'static str,
    /// A one-line description of what it checks.
    pub about: &'static str,
}

/// The data sources that health checks may use.
pub struct CheckContext<'l> {
    /// The node and its listeners.
    pub responses: &'l dyn HealthResponseSource,
    /// The store.
    pub store: &'l Fact<StoreFacts>,
    /// A separate read-only connection to the store, for inspecting subsystems' tables.
    pub inspector: &'l Fact<Arc<dyn Diagnostics>>,
    /// The addresses of the external services that the operator supplied, by service name.
    pub external_services: BTreeMap<&'static str, String>,
    /// The names of the checks to run. If this is empty, all checks run.
    pub selected_checks: &'l [String],
    /// The current time on the host that runs the checks.
    pub now: Timestamp,
}

impl std::fmt::Debug for CheckContext<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Look").field("only", &self.selected_checks).finish_non_exhaustive()
    }
}

impl CheckContext<'_> {
    /// Whether any of these checks is selected. If none is, their facts do not need to be gathered.
    pub fn wants_any<F>(&self, checks: &[HealthCheck<F>]) -> bool {
        checks.iter().any(|check| self.wants(check.name))
    }

    fn wants(&self, name: &str) -> bool {
        self.selected_checks.is_empty() || self.selected_checks.iter().any(|wanted| wanted == name)
    }
}

/// Lists the names and descriptions of checks.
pub fn names<F>(checks: &[HealthCheck<F>]) -> Vec<CheckName> {
    checks.iter().map(|check| CheckName { name: check.name, about: check.about }).collect()
}

/// Runs the checks that are selected.
pub fn run<F>(checks: &[HealthCheck<F>], facts: &F, context: &CheckContext<'_>) -> Vec<NamedFinding> {
    checks.iter().filter(|check| context.wants(check.name)).map(|check| check.run(facts)).collect()
}

/// Lets a node run diagnostics on itself: the doctor's view of the store, and the subsystems' checks.
#[async_trait]
pub trait SelfDiagnostics: std::fmt::Debug + Send + Sync {
    /// Opens a separate read-only connection to the node's store, or returns the reason why that is not
    /// possible.
    async fn inspector(&self) -> Fact<Arc<dyn Diagnostics>>;

    /// Runs the checks of the node's subsystems.
    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding>;
}

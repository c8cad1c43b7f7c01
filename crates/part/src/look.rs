//! What a part's checks may look at from outside: the node's answers over HTTP, its store from beside it, and neighbours
//! that an operator names. The doctor makes it; each part takes from it what it needs.
//!
//! Nothing here changes anything: answers are those of GET, the store is open read-only.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bowline_runtime::{Check, Checked, Fact};
use bowline_store::{Diagnostics, StoreFacts};
use bowline_types::Timestamp;
use serde_json::Value;

/// The source of answers over HTTP.
#[async_trait]
pub trait Answers: Send + Sync {
    /// The JSON that the node answers on a path with status 200, or why there is none.
    async fn node(&self, path: &[&str]) -> Fact<Value>;

    /// The same of a listener of its own ([`Part::listeners`](crate::Part::listeners)), at the address that the operator named
    /// for it; none if none was named.
    async fn listener(&self, name: &str, path: &[&str]) -> Option<Fact<Value>>;
}

/// A check's name and what it looks at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckName {
    /// Its name, as `bowline doctor --check` takes it.
    pub name: &'static str,
    /// Its subject, in one line.
    pub about: &'static str,
}

/// The sources that an examination may use.
pub struct Look<'l> {
    /// The node and its listeners.
    pub answers: &'l dyn Answers,
    /// The store.
    pub store: &'l Fact<StoreFacts>,
    /// A connection beside the node to the store, open read-only, for the tables of parts.
    pub inspector: &'l Fact<Arc<dyn Diagnostics>>,
    /// Addresses of neighbours that the operator named, by the neighbour's name.
    pub neighbours: BTreeMap<&'static str, String>,
    /// The names of the checks that are wanted; all if it is empty.
    pub only: &'l [String],
    /// Our own moment.
    pub now: Timestamp,
}

impl std::fmt::Debug for Look<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Look").field("only", &self.only).finish_non_exhaustive()
    }
}

impl Look<'_> {
    /// Whether any of these checks is wanted: if not, their facts need not be gathered.
    pub fn wants_any<F>(&self, checks: &[Check<F>]) -> bool {
        checks.iter().any(|check| self.wants(check.name))
    }

    fn wants(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|wanted| wanted == name)
    }
}

/// The names of checks.
pub fn names<F>(checks: &[Check<F>]) -> Vec<CheckName> {
    checks.iter().map(|check| CheckName { name: check.name, about: check.about }).collect()
}

/// Runs those of the checks that are wanted.
pub fn run<F>(checks: &[Check<F>], facts: &F, look: &Look<'_>) -> Vec<Checked> {
    checks.iter().filter(|check| look.wants(check.name)).map(|check| check.run(facts)).collect()
}

/// An examination that a node makes of itself: the doctor's view of the store, and the checks of the parts.
#[async_trait]
pub trait Examiner: std::fmt::Debug + Send + Sync {
    /// A connection of its own to the node's store, open read-only, or the reason why there is none.
    async fn inspector(&self) -> Fact<Arc<dyn Diagnostics>>;

    /// Runs the checks of the node's parts.
    async fn examine(&self, look: &Look<'_>) -> Vec<Checked>;
}

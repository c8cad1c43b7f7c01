//! The store's own facts and the findings of the parts' checks, for the findings that a node tells of itself.
//!
//! They cost the store some work. So one caller at a time gathers them, and the others get the last ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bowline_line::checks::{ClockOffset, NodeFacts};
use bowline_part::{Answers, Examiner, Look};
use bowline_runtime::{Checked, Clock, Fact};
use bowline_store::{Scope, StoreFacts};
use serde_json::Value;

use crate::recent::Recent;

/// How old the facts may be.
const AGE_MAX: Duration = Duration::from_secs(30);

/// Time limit of a request that waits for them.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The reason of a check that needs more than the node itself.
pub(crate) const FROM_OUTSIDE: &str = "only `bowline doctor` runs this check, from outside the node";

/// The store's facts and the parts' findings.
#[derive(Debug, Clone)]
pub(crate) struct Examined {
    pub(crate) store: Fact<StoreFacts>,
    pub(crate) database_clock: Fact<ClockOffset>,
    pub(crate) of_parts: Vec<Checked>,
}

impl Examined {
    fn missing(reason: &str) -> Self {
        let reason = reason.to_owned();
        Self { store: Err(reason.clone()), database_clock: Err(reason), of_parts: Vec::new() }
    }
}

/// The examiner and its last results.
#[derive(Debug)]
pub(crate) struct Examination {
    examiner: Option<Arc<dyn Examiner>>,
    recent: Recent<Examined>,
}

impl Examination {
    /// Nothing is examined yet.
    pub(crate) fn new(examiner: Option<Arc<dyn Examiner>>) -> Self {
        Self { examiner, recent: Recent::new(AGE_MAX) }
    }

    /// The last results, or new ones if those are too old.
    pub(crate) async fn results(&self, node: &NodeFacts, clock: &Arc<dyn Clock>) -> Examined {
        let Some(examiner) = &self.examiner else { return Examined::missing(FROM_OUTSIDE) };
        let look = || examine(Arc::clone(examiner), Inside(node.clone()), Arc::clone(clock));
        let found = self.recent.get(WAIT_MAX, look).await;
        found.unwrap_or_else(|| Examined::missing("the store's results are not available yet"))
    }
}

async fn examine(examiner: Arc<dyn Examiner>, answers: Inside, clock: Arc<dyn Clock>) -> Examined {
    let inspector = examiner.inspector().await;
    let (store, database_clock) = match &inspector {
        Ok(inspector) => {
            let asked = clock.now();
            let told = inspector.database_time().await;
            let offset = told.map(|told| ClockOffset::of(told, asked, clock.now()));
            let facts = inspector.diagnose(Scope::default()).await;
            (facts.map_err(|error| error.to_string()), offset.map_err(|error| error.to_string()))
        }
        Err(reason) => (Err(reason.clone()), Err(reason.clone())),
    };
    let look = Look {
        answers: &answers,
        store: &store,
        inspector: &inspector,
        neighbours: BTreeMap::new(),
        only: &[],
        now: clock.now(),
    };
    let of_parts = examiner.examine(&look).await;
    Examined { store, database_clock, of_parts }
}

/// The node's answers, without a request: its state alone is at hand here.
struct Inside(NodeFacts);

#[async_trait]
impl Answers for Inside {
    async fn node(&self, path: &[&str]) -> Fact<Value> {
        match path {
            ["health", "detailed"] => serde_json::to_value(&self.0).map_err(|error| error.to_string()),
            _ => Err(FROM_OUTSIDE.to_owned()),
        }
    }

    async fn listener(&self, _: &str, _: &[&str]) -> Option<Fact<Value>> {
        None
    }
}

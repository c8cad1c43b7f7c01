//! Integrates anchoring with the node, the gateway, the audit and the doctor through a single [`AnchorSubsystem`].
//!
//! This module contains only wiring. During shutdown, anchoring keeps running while the last requests are
//! served, because some of them wait for an anchor.

use std::sync::Arc;

use axum::Router;
use bowline_http::openapi::OpenApiFragment;
use bowline_runtime::{Clock, NamedFinding, async_trait};
use bowline_store::{StoreError, StoreSnapshot};
use bowline_subsystem::{
    AuditFault, BuiltSubsystem, CheckContext, CheckName, FactSource, Subsystem, SubsystemDependencies,
    SubsystemError,
};
use bowline_types::{StreamId, Timestamp};
use serde_json::{Value, json};

use crate::checks::{AnchorFacts, CHECKS};
use crate::routes::{AnchorRoutes, routes};
use crate::tables::{AnchorBacklog, AnchoredFlagMismatch};
use crate::{AnchorEventExplainer, AnchorHandle, AnchorService, Config, audit};

const NAME: &str = "anchor";

/// The anchoring component and its configuration.
#[derive(Debug)]
pub struct AnchorSubsystem {
    config: Config,
}

impl AnchorSubsystem {
    /// Creates the component from its configuration.
    pub fn new(config: Config) -> Self {
        Self { config }
    }
}

#[async_trait]
impl Subsystem for AnchorSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn problems(&self) -> Vec<String> {
        self.config.problems()
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        let about = "Anchor commitments on an independent chain and verify them against it.";
        Some(OpenApiFragment::embedded(NAME, include_str!("../openapi.json")).with_tag("anchor", about))
    }

    fn checks(&self) -> Vec<CheckName> {
        bowline_subsystem::names(CHECKS)
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        if !context.wants_any(CHECKS) {
            return Vec::new();
        }
        let answer = context.responses.node(&["api", "v1", "anchors", "status"]).await;
        let status = answer.and_then(|answer| {
            serde_json::from_value(answer).map_err(|error| format!("it cannot be parsed: {error}"))
        });
        bowline_subsystem::run(CHECKS, &AnchorFacts { status, now: context.now }, context)
    }

    async fn audit(
        &self,
        snapshot: &mut dyn StoreSnapshot,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<AuditFault>, StoreError> {
        Ok(audit::find_mismatches(snapshot, of, limit).await?.into_iter().map(to_audit_fault).collect())
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        let line = &dependencies.line;
        let store = Arc::clone(&line.store);
        let clock = Arc::clone(&line.clock);
        let (service, anchors) =
            AnchorService::build(&self.config, crate::AnchorDependencies { store, clock, observer: None })
                .map_err(SubsystemError::Setting)?;
        let state = AnchorRoutes { anchors: anchors.clone(), line: line.clone() };
        let facts = AnchorStatsSource { anchors: anchors.clone(), clock: Arc::clone(&line.clock) };
        Ok(BuiltSubsystem {
            routes: Some(Router::from(routes()).with_state(state)),
            lifecycle_sources: vec![Arc::new(AnchorEventExplainer::new(anchors))],
            facts: vec![Arc::new(facts)],
            start: Box::new(move |tasks| service.spawn(&tasks.request_tasks)),
            ..BuiltSubsystem::default()
        })
    }
}

/// Converts a mismatch between a commitment's anchor mark and its sends into an audit fault.
fn to_audit_fault(found: AnchoredFlagMismatch) -> AuditFault {
    let (expected, there) = match (found.is_marked, found.location) {
        (true, _) => ("a final transaction that marked it as anchored", "no such transaction"),
        (false, Some(_)) => ("an anchor mark for a final transaction", "no mark"),
        (false, None) => ("the commitment of a final transaction", "none"),
    };
    AuditFault {
        kind: NAME,
        stream: found.location.map(|(stream, _)| stream),
        sequence_number: found.location.map(|(_, number)| number),
        subject: format!("commitment {}", found.batch_id),
        expected: expected.to_owned(),
        found: there.to_owned(),
    }
}

/// Provides anchoring statistics from the store and this process, without querying the chain.
#[derive(Debug)]
struct AnchorStatsSource {
    anchors: AnchorHandle,
    clock: Arc<dyn Clock>,
}

#[async_trait]
impl FactSource for AnchorStatsSource {
    fn key(&self) -> &'static str {
        "anchors"
    }

    fn is_public(&self) -> bool {
        false
    }

    async fn facts(&self) -> Result<Value, StoreError> {
        let AnchorBacklog { pending, in_flight: under_way, anchored, oldest, .. } =
            self.anchors.backlog().await?;
        let now = self.clock.now().micros();
        let secs =
            |then: Timestamp| u64::try_from(now.saturating_sub(then.micros()) / 1_000_000).unwrap_or(0);
        Ok(json!({
            "configured": self.anchors.is_configured(),
            "pending": pending,
            "under_way": under_way,
            "anchored": anchored,
            "oldest_secs": oldest.map(secs),
            "trouble": self.anchors.current_problem().map(|trouble| trouble.code),
        }))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_openapi_is_current() {
        bowline_conformance::assert_openapi_is_current("openapi.json", &super::routes().into_openapi());
    }
}

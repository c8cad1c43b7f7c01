//! The consumers subsystem: its settings, tables, routes, health checks and audit.
//!
//! This module only connects the components and contains no consumer logic.

use std::sync::Arc;

use axum::Router;
use bowline_http::LongPollLimit;
use bowline_http::openapi::OpenApiFragment;
use bowline_runtime::{NamedFinding, ShutdownSignal, async_trait};
use bowline_store::continuity::RestoreRule;
use bowline_store::{Migration, StoreError, StoreSnapshot};
use bowline_subsystem::{
    AuditFault, BuiltSubsystem, CheckContext, CheckName, Subsystem, SubsystemDependencies, SubsystemError,
};
use bowline_types::{StreamId, Timestamp};

use crate::checks::{CHECKS, CONSUMERS_EXAMINED_MAX, STALLED_AFTER_SECS, StalledConsumers};
use crate::explain::ConsumerLifecycleSource;
use crate::routes::{ConsumerRoutes, routes};
use crate::store_metrics::ConsumerStoreMetrics;
use crate::{Config, ConsumerService, audit, tables};

const NAME: &str = "consumers";

/// The consumers subsystem.
#[derive(Debug)]
pub struct ConsumerSubsystem {
    config: Config,
}

impl ConsumerSubsystem {
    /// Creates the subsystem with the given settings.
    pub fn new(config: Config) -> Self {
        Self { config }
    }
}

#[async_trait]
impl Subsystem for ConsumerSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn problems(&self) -> Vec<String> {
        self.config.problems()
    }

    fn migrations(&self) -> &'static [Migration] {
        tables::MIGRATIONS.migrations
    }

    fn restore_rules(&self) -> &'static [RestoreRule] {
        // A consumer is a position, and reading needs an API key.
        &[RestoreRule::Rewound(&["consumers"])]
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        Some(
            OpenApiFragment::embedded(NAME, include_str!("../openapi.json"))
                .with_tag(NAME, "Named cursors for reading a stream's events in batches."),
        )
    }

    fn checks(&self) -> Vec<CheckName> {
        bowline_subsystem::names(CHECKS)
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        if !context.wants_any(CHECKS) {
            return Vec::new();
        }
        let before =
            Timestamp::from_micros(context.now.micros().saturating_sub(STALLED_AFTER_SECS * 1_000_000));
        let stalled = match context.inspector {
            Ok(inspector) => tables::list_stalled(inspector.as_ref(), before, CONSUMERS_EXAMINED_MAX).await,
            Err(reason) => return bowline_subsystem::run(CHECKS, &Err(reason.clone()), context),
        };
        let facts = stalled.map(|consumers| StalledConsumers { consumers, now: context.now });
        bowline_subsystem::run(CHECKS, &facts.map_err(|error| error.to_string()), context)
    }

    async fn audit(
        &self,
        snapshot: &mut dyn StoreSnapshot,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<AuditFault>, StoreError> {
        audit::faults(snapshot, of, limit).await
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        crate::metrics::declare();
        let line = dependencies.line.clone();
        let store = Arc::clone(&line.store);
        let clock = Arc::clone(&line.clock);
        let stopping = ShutdownSignal::new();
        let store_metrics = ConsumerStoreMetrics { store: Arc::clone(&store), clock: Arc::clone(&clock) };
        let lifecycle_source = ConsumerLifecycleSource { store: Arc::clone(&store) };
        let consumers = ConsumerService::new(store, clock, self.config.clone(), stopping.clone());
        let state = ConsumerRoutes { consumers, line, waiting: LongPollLimit::new(self.config.waiting_max) };
        Ok(BuiltSubsystem {
            routes: Some(Router::from(routes()).with_state(state)),
            lifecycle_sources: vec![Arc::new(lifecycle_source)],
            store_metrics: vec![Arc::new(store_metrics)],
            start: Box::new(move |tasks| {
                let stops = tasks.followers.shutdown().clone();
                // Wakes long-polling readers so that they respond before the node waits for its last request
                // to finish.
                tasks.followers.spawn(NAME, async move {
                    stops.begun().await;
                    stopping.begin();
                    Ok::<_, SubsystemError>(())
                });
            }),
            ..BuiltSubsystem::default()
        })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_openapi_is_current() {
        bowline_conformance::assert_openapi_is_current("openapi.json", &super::routes().into_openapi());
    }
}

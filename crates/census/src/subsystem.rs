//! The census subsystem, which counts the events of each type.
//!
//! This module only connects the components and contains no counting logic.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bowline_http::openapi::OpenApiFragment;
use bowline_projection::{Projector, ProjectorSettings};
use bowline_runtime::{NamedFinding, async_trait};
use bowline_store::Migration;
use bowline_store::continuity::RestoreRule;
use bowline_subsystem::{
    BuiltSubsystem, CheckContext, CheckName, Subsystem, SubsystemDependencies, SubsystemError,
};

use crate::checks::CHECKS;
use crate::routes::{CensusRoutes, routes};
use crate::tables::CensusTotals;
use crate::{CensusProjection, Config, tables};

const NAME: &str = "census";

const SETTINGS: ProjectorSettings =
    ProjectorSettings { poll: Duration::from_secs(5), lease_ttl: Duration::from_secs(10) };

/// The census subsystem.
#[derive(Debug)]
pub struct CensusSubsystem {
    config: Config,
}

impl CensusSubsystem {
    /// Creates the subsystem with the given settings.
    pub fn new(config: Config) -> Self {
        Self { config }
    }
}

#[async_trait]
impl Subsystem for CensusSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn migrations(&self) -> &'static [Migration] {
        tables::MIGRATIONS.migrations
    }

    fn restore_rules(&self) -> &'static [RestoreRule] {
        &[RestoreRule::Rewound(&["census"])]
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        Some(
            OpenApiFragment::embedded(NAME, include_str!("../openapi.json"))
                .with_tag(NAME, "Event counts by type for each stream."),
        )
    }

    fn checks(&self) -> Vec<CheckName> {
        bowline_subsystem::names(CHECKS)
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        if !context.wants_any(CHECKS) {
            return Vec::new();
        }
        let totals = match context.inspector {
            Ok(inspector) => CensusTotals::read(inspector.as_ref()).await.map_err(|error| error.to_string()),
            Err(reason) => Err(reason.clone()),
        };
        bowline_subsystem::run(CHECKS, &totals, context)
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        let line = dependencies.line.clone();
        let is_enabled = self.config.enabled;
        let projector = is_enabled.then(|| {
            Projector::new(CensusProjection, Arc::clone(&line.store), Arc::clone(&line.clock), SETTINGS)
        });
        Ok(BuiltSubsystem {
            routes: Some(Router::from(routes()).with_state(CensusRoutes { line, is_enabled })),
            start: Box::new(move |tasks| {
                let Some(projector) = projector else { return };
                let run = projector.run(tasks.followers.shutdown().clone());
                tasks.followers.spawn(NAME, async {
                    run.await;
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

//! The archive subsystem.
//!
//! Its routes are always served. Automatic runs require a destination and an interval.

use std::sync::Arc;

use axum::Router;
use bowline_http::openapi::OpenApiFragment;
use bowline_runtime::{NamedFinding, async_trait};
use bowline_subsystem::{
    BuiltSubsystem, CheckContext, CheckName, Subsystem, SubsystemDependencies, SubsystemError,
};

use crate::health::CHECKS;
use crate::routes::routes;
use crate::{Archiver, BeforeRemovalHook, Config, CursorSource};

const NAME: &str = "archive";

/// The archive subsystem.
#[derive(Debug)]
pub struct ArchiveSubsystem {
    config: Config,
    cursor_sources: Vec<CursorSource>,
    before_removal: Vec<BeforeRemovalHook>,
}

impl ArchiveSubsystem {
    /// Creates the subsystem. Archival never advances past the event log's followers or the cursors from
    /// `cursor_sources`.
    pub fn new(
        config: Config,
        cursor_sources: Vec<CursorSource>,
        before_removal: Vec<BeforeRemovalHook>,
    ) -> Self {
        Self { config, cursor_sources, before_removal }
    }
}

#[async_trait]
impl Subsystem for ArchiveSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn problems(&self) -> Vec<String> {
        self.config.problems()
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        Some(
            OpenApiFragment::embedded(NAME, include_str!("../openapi.json"))
                .with_tag(NAME, "Move old events to a folder or a bucket."),
        )
    }

    fn checks(&self) -> Vec<CheckName> {
        bowline_subsystem::names(CHECKS)
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        if !context.wants_any(CHECKS) {
            return Vec::new();
        }
        let response = context.responses.node(&["api", "v1", "archive", "health"]).await;
        let health =
            response.and_then(|json| serde_json::from_value(json).map_err(|error| error.to_string()));
        bowline_subsystem::run(CHECKS, &health, context)
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        crate::metrics::declare();
        let archiver = Arc::new(
            Archiver::new(dependencies.line.clone(), self.config.clone(), self.cursor_sources.clone())
                .with_hooks(self.before_removal.clone()),
        );
        dependencies.automation.ports().provide(Arc::clone(&archiver));
        let is_automatic = self.config.destination.is_some() && self.config.interval_secs > 0;
        Ok(BuiltSubsystem {
            routes: Some(Router::from(routes()).with_state(Arc::clone(&archiver))),
            start: Box::new(move |tasks| {
                if !is_automatic {
                    return;
                }
                let shutdown = tasks.followers.shutdown().clone();
                let background = archiver.line.store.background().clone();
                tasks.followers.spawn(NAME, async move {
                    tokio::select! {
                        () = background.movable(async move { Box::pin(archiver.run()).await }) => {}
                        () = shutdown.begun() => {}
                    }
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

//! The stories subsystem. It has routes and an action, but no tables or background tasks.

use std::sync::Arc;

use axum::{Extension, Router};
use bowline_causation::{ActionKind, names};
use bowline_http::openapi::OpenApiFragment;
use bowline_runtime::async_trait;
use bowline_store::continuity::RestoreRule;
use bowline_subsystem::{BuiltSubsystem, Subsystem, SubsystemDependencies, SubsystemError};
use bowline_types::{Limits, StoreId};

use crate::append_event::AppendEventHandler;
use crate::carry::{CANCELLATIONS, CancellationCarryOver};
use crate::control::StoryWaiters;
use crate::dead_letters::DeadLetterWorkSource;
use crate::routes::routes;

const NAME: &str = "stories";

/// The stories subsystem.
#[derive(Debug)]
pub struct StoriesSubsystem {
    payload_bytes_max: usize,
}

impl StoriesSubsystem {
    /// Creates the subsystem. `limits` applies to the events that it appends.
    pub fn new(limits: &Limits) -> Self {
        Self { payload_bytes_max: limits.event_payload_bytes_max }
    }
}

#[async_trait]
impl Subsystem for StoriesSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn restore_rules(&self) -> &'static [RestoreRule] {
        &[RestoreRule::Carried(&[], &[CANCELLATIONS])]
    }

    fn reserved_stores(&self) -> &'static [StoreId] {
        &[names::JOURNAL_STORE]
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        let about = "The causes and effects of an event, and proofs of them.";
        Some(OpenApiFragment::embedded(NAME, include_str!("../openapi.json")).with_tag(NAME, about))
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        let automation = &dependencies.automation;
        let handler = AppendEventHandler {
            journal: automation.journal().clone(),
            payload_bytes_max: self.payload_bytes_max,
        };
        automation.register(ActionKind::AppendEvent, Arc::new(handler));
        automation.register_work(
            "line",
            Arc::new(DeadLetterWorkSource(Arc::clone(&automation.journal().line().store))),
        );
        let waiters = StoryWaiters::new();
        Ok(BuiltSubsystem {
            routes: Some(
                Router::from(routes()).route_layer(Extension(waiters.clone())).with_state(automation.clone()),
            ),
            carry_over: Some(Arc::new(CancellationCarryOver(automation.journal().clone()))),
            start: Box::new(move |tasks| {
                waiters.shutdown.get_or_init(|| tasks.followers.shutdown().clone());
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

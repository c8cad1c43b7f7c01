//! Registers the erasure subsystem with the node.
//!
//! Its `doctor` check reports requests that have been accepted but are not complete.

use std::sync::Arc;

use axum::Router;
use bowline_archive::Archiver;
use bowline_http::openapi::OpenApiFragment;
use bowline_runtime::{CheckFinding, Fact, HealthCheck, NamedFinding, async_trait};
use bowline_store::continuity::RestoreRule;
use bowline_subsystem::{
    BuiltSubsystem, CheckContext, CheckName, Subsystem, SubsystemDependencies, SubsystemError,
};

use crate::Config;
use crate::carry::{self, ErasureCarryOver};
use crate::reconciler::ErasureReconciler;
use crate::responses::ErasureHealth;
use crate::routes::routes;

const NAME: &str = "erasure";

/// The age at which an incomplete erasure counts as stuck even without an error.
const STUCK_SECS: u64 = 900;

const CHECKS: &[HealthCheck<Fact<ErasureHealth>>] =
    &[HealthCheck { name: "erasures", about: "accepted erasures are completed", evaluate }];

/// The erasure subsystem.
#[derive(Debug)]
pub struct ErasureSubsystem {
    config: Config,
}

impl ErasureSubsystem {
    /// Creates the subsystem with these settings.
    pub fn new(config: Config) -> Self {
        Self { config }
    }
}

#[async_trait]
impl Subsystem for ErasureSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        Some(
            OpenApiFragment::embedded(NAME, include_str!("../openapi.json"))
                .with_tag(NAME, "Erase payloads, and protect them with legal holds."),
        )
    }

    fn restore_rules(&self) -> &'static [RestoreRule] {
        &[RestoreRule::Carried(
            &["erasure_requests", "erased_events", "legal_holds", "released_holds"],
            carry::TABLES,
        )]
    }

    fn checks(&self) -> Vec<CheckName> {
        bowline_subsystem::names(CHECKS)
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        if !context.wants_any(CHECKS) {
            return Vec::new();
        }
        let response = context.responses.node(&["api", "v1", "erasures", "health"]).await;
        let health =
            response.and_then(|json| serde_json::from_value(json).map_err(|error| error.to_string()));
        bowline_subsystem::run(CHECKS, &health, context)
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        let automation = &dependencies.automation;
        let archiver = automation.ports().resolve::<Archiver>(NAME)?;
        let reconciler = Arc::new(ErasureReconciler::new(automation.clone(), archiver, self.config.clone()));
        Ok(BuiltSubsystem {
            routes: Some(Router::from(routes()).with_state(Arc::clone(&reconciler))),
            carry_over: Some(Arc::new(ErasureCarryOver(Arc::clone(&reconciler)))),
            start: Box::new(move |tasks| {
                let shutdown = tasks.followers.shutdown().clone();
                tasks.followers.spawn(NAME, async move {
                    tokio::select! {
                        biased;
                        () = shutdown.begun() => {}
                        () = reconciler.run() => {}
                    }
                    Ok::<_, SubsystemError>(())
                });
            }),
            ..BuiltSubsystem::default()
        })
    }
}

fn evaluate(facts: &Fact<ErasureHealth>) -> CheckFinding {
    let health = match facts {
        Ok(health) => health,
        Err(reason) => return CheckFinding::skipped(reason),
    };
    let finding = if health.problem.is_none() && health.oldest_secs < STUCK_SECS {
        CheckFinding::ok("no erasure is stuck")
    } else {
        let problem = health.problem.as_deref().unwrap_or("its current step has not finished");
        CheckFinding::warn(
            format!("an erasure is incomplete after {} s: {problem}", health.oldest_secs),
            "resolve the cause; the node retries automatically",
        )
    };
    finding.with_evidence("pending", health.pending)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_openapi_is_current() {
        bowline_conformance::assert_openapi_is_current("openapi.json", &super::routes().into_openapi());
    }
}

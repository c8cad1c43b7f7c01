//! Registers the checkpoint log with the node.
//!
//! Every process keeps a copy of the log. Gateways also compete for the lease that permits appending.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bowline_event_log::CheckpointLog;
use bowline_http::openapi::OpenApiFragment;
use bowline_projection::LeaderElection;
use bowline_runtime::{NamedFinding, ShutdownSignal, async_trait, parse_secrets_key};
use bowline_store::continuity::RestoreRule;
use bowline_subsystem::{
    BuiltSubsystem, CheckContext, CheckName, Subsystem, SubsystemDependencies, SubsystemError, SubsystemTasks,
};
use bowline_types::Secret;
use uuid::Uuid;

use crate::appender::CheckpointLogAppender;
use crate::carry::{self, CheckpointLogRestoreHandler};
use crate::health::{CHECKS, declare_metrics};
use crate::log::CheckpointLogService;
use crate::routes::{LogRoutes, routes};
use crate::witnesses::WitnessClient;
use crate::{Config, RotatedSecretsKeys, keys};

pub(crate) const NAME: &str = "checkpoints";

/// The deliveries subsystem declares this file, so backups include it.
const KEY_FILE: &str = "secrets.key";

const LEASE_TTL: Duration = Duration::from_secs(12);

/// The checkpoint log subsystem.
#[derive(Debug)]
pub struct CheckpointsSubsystem {
    config: Config,
    secrets_key: Option<Secret>,
    rotated_keys: RotatedSecretsKeys,
    folder: PathBuf,
}

impl CheckpointsSubsystem {
    /// Creates the subsystem. `secrets_key` is the setting `triggers.secrets_key`, and `folder` is an
    /// existing folder that restores never replace.
    pub fn new(
        config: Config,
        secrets_key: Option<Secret>,
        rotated_keys: RotatedSecretsKeys,
        folder: PathBuf,
    ) -> Self {
        Self { config, secrets_key, rotated_keys, folder }
    }
}

#[async_trait]
impl Subsystem for CheckpointsSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn problems(&self) -> Vec<String> {
        self.config.problems()
    }

    fn restore_rules(&self) -> &'static [RestoreRule] {
        &[
            RestoreRule::Carried(
                &["checkpoint_logs", "checkpoint_keys", "checkpoint_entries"],
                carry::TABLES,
            ),
            RestoreRule::Rewound(&["checkpoint_cursors"]),
        ]
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        Some(
            OpenApiFragment::embedded(NAME, include_str!("../openapi.json"))
                .with_tag(NAME, "The log of commitments that witnesses cosign."),
        )
    }

    fn checks(&self) -> Vec<CheckName> {
        bowline_subsystem::names(CHECKS)
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        if !context.wants_any(CHECKS) {
            return Vec::new();
        }
        let response = context.responses.node(&["api", "v1", "checkpoints", "status"]).await;
        let status =
            response.and_then(|json| serde_json::from_value(json).map_err(|error| error.to_string()));
        bowline_subsystem::run(CHECKS, &status, context)
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        declare_metrics();
        let line = &dependencies.line;
        let mut built = BuiltSubsystem {
            routes: Some(Router::from(routes()).with_state(LogRoutes(None))),
            ..BuiltSubsystem::default()
        };
        if self.config.origin.is_none() {
            return Ok(built);
        }
        let key = self.secrets_key.clone().map_or_else(|| dependencies.keys.key(KEY_FILE), Ok)?;
        let key = parse_secrets_key(key.reveal())
            .map_err(|problem| SubsystemError::Setting(format!("triggers.secrets_key {problem}")))?;
        let key = line.secrets_keys.derive(key, std::convert::identity);
        built.sealed_columns = vec![keys::sealed_keys(key.clone())];
        let Some(log) =
            CheckpointLogService::new(line, &self.config, key, self.rotated_keys.clone(), &self.folder)
                .map(Arc::new)
        else {
            return Ok(built);
        };
        line.checkpoints.attach(&(Arc::clone(&log) as Arc<dyn CheckpointLog>));
        let client = WitnessClient::new()
            .map_err(|error| SubsystemError::Setting(format!("checkpoints.witnesses: {error}")))?;
        let is_shared = dependencies.store_is_shared;
        let copier = Arc::clone(&log);
        built.routes = Some(Router::from(routes()).with_state(LogRoutes(Some(Arc::clone(&log)))));
        built.facts = vec![log.clone()];
        built.carry_over = Some(Arc::new(CheckpointLogRestoreHandler::new(Arc::clone(&log))));
        built.start_without_role = Box::new(move |tasks| spawn_copier(tasks, copier));
        built.start = Box::new(move |tasks| {
            spawn_copier(tasks, Arc::clone(&log));
            let shutdown = tasks.followers.shutdown().clone();
            tasks.followers.spawn(NAME, async move {
                let store = Arc::clone(&log.line.store);
                let clock = Arc::clone(&log.line.clock);
                let leader = LeaderElection::new(
                    store,
                    clock,
                    format!("{NAME}/{}", log.tables.log_id),
                    Uuid::new_v4(),
                    LEASE_TTL,
                );
                leader.run(&mut CheckpointLogAppender::new(&log, &client, is_shared), &shutdown).await;
                Ok::<_, SubsystemError>(())
            });
        });
        Ok(built)
    }
}

fn spawn_copier(tasks: &SubsystemTasks, log: Arc<CheckpointLogService>) {
    let shutdown = tasks.followers.shutdown().clone();
    tasks.followers.spawn("checkpoint-copy", async move {
        copy_loop(&log, &shutdown).await;
        Ok::<_, SubsystemError>(())
    });
}

async fn copy_loop(log: &CheckpointLogService, shutdown: &ShutdownSignal) {
    let mut is_failing = false;
    loop {
        let result = tokio::select! {
            result = Box::pin(log.synchronize()) => result,
            () = shutdown.begun() => return,
        };
        match &result {
            Ok(row) => log.set_metrics(row),
            Err(error) if is_failing || error.retryable() => {}
            Err(error) => {
                tracing::warn!(component = "checkpoints", %error, "Cannot update this node's copy of the checkpoint log; retrying")
            }
        }
        is_failing = result.is_err();
        if tokio::time::timeout(log.interval().max(Duration::from_secs(1)), shutdown.begun()).await.is_ok() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_openapi_is_current() {
        bowline_conformance::assert_openapi_is_current("openapi.json", &super::routes().into_openapi());
    }
}

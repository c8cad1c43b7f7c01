//! Integrates the Casper sidecar as a [`Subsystem`], this crate's interface to the node, the gateway and the
//! doctor.
//!
//! This module only wires components together and makes no decisions. Listeners are bound only in processes
//! with the `sidecar` role.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use bowline_http::openapi::OpenApiFragment;
use bowline_projection::{Projector, ProjectorSettings};
use bowline_runtime::{NamedFinding, async_trait};
use bowline_store::continuity::RestoreRule;
use bowline_store::{Migration, StoreError, StoreSnapshot};
use bowline_subsystem::{
    AuditFault, BuiltSubsystem, CheckContext, CheckName, KeyFileError, ProcessRole, Subsystem,
    SubsystemDependencies, SubsystemError, SubsystemTasks,
};
use bowline_types::{StreamId, source_stream};
use bowline_ves::SecretKey;

use crate::backfilled::BackfilledHeightsCache;
use crate::checks::CHECKS;
use crate::handle::NodeConnectionsHandle;
use crate::history::KEY_FILE;
use crate::index::CasperEventIndexer;
use crate::listeners::SidecarListeners;
use crate::network::CasperEventReader;
use crate::port::BinaryPortClient;
use crate::progress::NetworkHeightTracker;
use crate::routes::{CasperRoutesState, routes};
use crate::service::CasperFollowerService;
use crate::silence::LastEventTimer;
use crate::{Config, audit, feed, metrics, tables};

const NAME: &str = "casper";

/// The role of a process that follows a Casper network.
const ROLE: ProcessRole = ProcessRole { name: "sidecar", application_name: "casper-sidecar" };

const SETTINGS: ProjectorSettings =
    ProjectorSettings { poll: Duration::from_secs(1), lease_ttl: Duration::from_secs(10) };

/// The sidecar subsystem and its settings.
#[derive(Debug)]
pub struct CasperSubsystem {
    config: Config,
}

impl CasperSubsystem {
    /// Creates the sidecar with the given settings.
    pub fn new(config: Config) -> Self {
        Self { config }
    }
}

#[async_trait]
impl Subsystem for CasperSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn role(&self) -> ProcessRole {
        ROLE
    }

    fn problems(&self) -> Vec<String> {
        self.config.problems()
    }

    fn migrations(&self) -> &'static [Migration] {
        tables::MIGRATIONS.migrations
    }

    fn restore_rules(&self) -> &'static [RestoreRule] {
        &[RestoreRule::Rewound(&["casper_index", "casper_run_starts"])]
    }

    fn key_files(&self) -> &'static [&'static str] {
        &[KEY_FILE]
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        Some(
            OpenApiFragment::embedded(NAME, include_str!("../openapi.json"))
                .with_tag(NAME, "A Casper network's events in the event log."),
        )
    }

    fn checks(&self) -> Vec<CheckName> {
        bowline_subsystem::names(CHECKS)
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        if !context.wants_any(CHECKS) {
            return Vec::new();
        }
        let status = context.responses.node(&["api", "v1", "casper", "status"]).await;
        let facts = status.and_then(|status| {
            serde_json::from_value(status).map_err(|error| format!("cannot parse its status: {error}"))
        });
        bowline_subsystem::run(CHECKS, &facts, context)
    }

    async fn audit(
        &self,
        snapshot: &mut dyn StoreSnapshot,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<AuditFault>, StoreError> {
        audit::index_faults(snapshot, of, limit).await
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        let Some((source, name)) = self.config.source().zip(self.config.network.as_deref()) else {
            let state = CasperRoutesState { network: None };
            return Ok(BuiltSubsystem {
                routes: Some(Router::from(routes()).with_state(state)),
                ..BuiltSubsystem::default()
            });
        };
        let line = &dependencies.line;
        let nodes: Vec<String> = self.config.nodes.iter().map(|node| node.name()).collect();
        metrics::declare(&self.config.nodes);
        let port = BinaryPortClient::new(&self.config, &line.clock);
        let handle = NodeConnectionsHandle::new(&nodes, port.clone());
        let network = CasperEventReader {
            line: line.clone(),
            stream: source_stream(&source),
            name: name.into(),
            silence: LastEventTimer::default(),
            progress: NetworkHeightTracker::default(),
            backfilled_heights: BackfilledHeightsCache::default(),
        };
        let state = CasperRoutesState { network: Some((network.clone(), handle.clone())) };
        let listeners = match dependencies.runs_here {
            true => Some(SidecarListeners::bind(&self.config, &network, &port, &dependencies.metrics).await?),
            false => None,
        };
        let seed = dependencies.keys.key(KEY_FILE)?;
        let key = SecretKey::parse_hex(seed.reveal())
            .map_err(|error| KeyFileError { path: KEY_FILE.into(), problem: error.to_string() })?;
        let client = feed::client()
            .map_err(|error| SubsystemError::Setting(format!("cannot create an HTTP client: {error}")))?;
        let projector = Projector::new(
            CasperEventIndexer { stream: network.stream },
            Arc::clone(&line.store),
            Arc::clone(&line.clock),
            SETTINGS,
        );
        let service = CasperFollowerService {
            config: Arc::new(self.config.clone()),
            source,
            line: line.clone(),
            key: Arc::new(key),
            client,
            handle,
            port,
            restart_positions: Mutex::default(),
            nodes_checked_at: None,
        };
        Ok(BuiltSubsystem {
            routes: Some(Router::from(routes()).with_state(state)),
            start: Box::new(move |SubsystemTasks { followers, .. }| {
                let shutdown = followers.shutdown();
                let client = service.client.clone();
                let config = Arc::clone(&service.config);
                followers.spawn(
                    "casper heights",
                    run_infallible(network.progress.poll_nodes(client, config, shutdown.clone())),
                );
                followers.spawn("casper nodes", run_infallible(service.run(shutdown.clone())));
                followers.spawn("casper index", run_infallible(projector.run(shutdown.clone())));
                if let Some(listeners) = listeners {
                    listeners.spawn(followers);
                }
            }),
            ..BuiltSubsystem::default()
        })
    }
}

/// Adapts a task that runs until shutdown and cannot fail.
async fn run_infallible(work: impl Future<Output = ()>) -> Result<(), SubsystemError> {
    work.await;
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_openapi_is_current() {
        bowline_conformance::assert_openapi_is_current("openapi.json", &super::routes().into_openapi());
    }
}

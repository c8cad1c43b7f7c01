//! The indexer's `Subsystem` implementation, which provides everything that the node, the gateway and the
//! `doctor` command need from this crate.
//!
//! It contains wiring only. A process without the indexer role reports no chains of its own and knows only
//! the stored state.

use std::sync::Arc;

use axum::Router;
use bowline_causation::calls::EvmFinality;
use bowline_http::openapi::OpenApiFragment;
use bowline_runtime::{Fact, NamedFinding, async_trait};
use bowline_store::{SourceInconsistency, StoreError, StoreSnapshot};
use bowline_subsystem::{
    AuditFault, BuiltSubsystem, CheckContext, CheckName, FactSource, KeyFileError, ProcessRole, Subsystem,
    SubsystemDependencies, SubsystemError, SubsystemStartFn, SubsystemTasks,
};
use bowline_types::StreamId;
use bowline_ves::SecretKey;
use serde_json::{Value, json};

use crate::checks::{CHECKS, IndexedChainFacts, IndexerFacts};
use crate::routes::{IndexerRoutes, IndexerStatusListener, routes};
use crate::{ChainIndexingStatus, Config, IndexerHandle, IndexerService, audit};

const NAME: &str = "indexer";

/// The file of the key that signs the chains' events.
const KEY_FILE: &str = "indexer.key";

/// The role of a process that indexes.
const ROLE: ProcessRole = ProcessRole { name: "indexer", application_name: "ponder-indexers" };

/// The indexer with its settings.
#[derive(Debug)]
pub struct IndexerSubsystem {
    config: Config,
}

impl IndexerSubsystem {
    /// Creates the indexer with the given settings.
    pub fn new(config: Config) -> Self {
        Self { config }
    }

    fn start(service: IndexerService, status: Option<IndexerStatusListener>) -> SubsystemStartFn {
        Box::new(move |SubsystemTasks { followers, .. }| {
            service.spawn(followers);
            if let Some(status) = status {
                followers.spawn("indexer status", status.run(followers.shutdown().clone()));
            }
        })
    }
}

#[async_trait]
impl Subsystem for IndexerSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn role(&self) -> ProcessRole {
        ROLE
    }

    fn problems(&self) -> Vec<String> {
        self.config.problems()
    }

    fn key_files(&self) -> &'static [&'static str] {
        &[KEY_FILE]
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        let about = "Events from indexed chains.";
        Some(OpenApiFragment::embedded(NAME, include_str!("../openapi.json")).with_tag("chains", about))
    }

    fn checks(&self) -> Vec<CheckName> {
        bowline_subsystem::names(CHECKS)
    }

    fn listeners(&self) -> &'static [&'static str] {
        &[NAME]
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        if !context.wants_any(CHECKS) {
            return Vec::new();
        }
        let status = context.responses.node(&["api", "v1", "indexer", "status"]).await;
        let retired = status.as_ref().map(retired_chains).unwrap_or_default();
        // The address of a dedicated indexer process may be given in addition to the node's.
        let answer = context.responses.listener(NAME, &["status"]).await.unwrap_or(status);
        let mut chains = answer.and_then(|answer| parse_chain_facts(&answer));
        let mut sources =
            context.store.as_ref().map_err(Clone::clone).and_then(|store| store.sources.clone());
        if let Ok(chains) = &mut chains {
            chains.retain(|chain| !retired.contains(&chain.chain_id));
        }
        if let Ok(sources) = &mut sources {
            sources.retain(|source| !retired.contains(&source.chain_id));
        }
        bowline_subsystem::run(CHECKS, &IndexerFacts { chains, sources, now: context.now }, context)
    }

    async fn audit(
        &self,
        snapshot: &mut dyn StoreSnapshot,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<AuditFault>, StoreError> {
        Ok(audit::find_inconsistencies(snapshot, of, limit).await?.into_iter().map(to_audit_fault).collect())
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        let automation = &dependencies.automation;
        let line = &dependencies.line;
        let runs_here = dependencies.runs_here;
        for chain in self.config.chains.iter().filter(|chain| runs_here && chain.lacks_confirmations()) {
            // A chain that is already indexed keeps its 0 confirmations, and `doctor` names it.
            if crate::checkpoint::checkpoint(line.store.as_ref(), chain.chain_id).await?.is_none() {
                return Err(SubsystemError::Setting(format!(
                    "indexer.chains: the chain {} is not built in, so set its `confirmations` to the depth of its \
                     deepest reorg, or set `finalized: true`",
                    chain.chain_id
                )));
            }
        }
        let seed = dependencies.keys.key(KEY_FILE)?;
        let key = SecretKey::parse_hex(seed.reveal())
            .map_err(|error| KeyFileError { path: KEY_FILE.into(), problem: error.to_string() })?;
        let needs = crate::IndexerDependencies {
            store: Arc::clone(&line.store),
            clock: Arc::clone(&line.clock),
            signer: line.current_signer(),
            key: Arc::new(key),
        };
        let (mut service, indexer) =
            IndexerService::build(&self.config, needs).map_err(SubsystemError::Setting)?;
        automation.ports().provide::<dyn EvmFinality>(Arc::new(indexer.clone()));
        service.use_signer(&line.shared_signer);
        let status = match self.config.status_address {
            Some(address) if runs_here => Some(IndexerStatusListener::bind(address, indexer.clone()).await?),
            _ => None,
        };
        let retired_chains = self.config.retired_chains.clone();
        let state = IndexerRoutes { indexer: indexer.clone(), line: line.clone(), runs_here, retired_chains };
        Ok(BuiltSubsystem {
            routes: Some(Router::from(routes()).with_state(state)),
            facts: vec![Arc::new(IndexerFactSource { indexer, runs_here })],
            start: Self::start(service, status),
            ..BuiltSubsystem::default()
        })
    }
}

/// Parses the chains from a status. The node's status has them in a list, and the indexer's own listener keys
/// them by name.
fn parse_chain_facts(status: &Value) -> Fact<Vec<IndexedChainFacts>> {
    let unread = |error: serde_json::Error| format!("its status cannot be parsed: {error}");
    if let Some(list) = status.pointer("/data/chains") {
        return serde_json::from_value(list.clone()).map_err(unread);
    }
    let by_name = status.as_object().ok_or("it reports no chains")?;
    let chain = |(name, chain): (&String, &Value)| {
        let facts: IndexedChainFacts = serde_json::from_value(chain.clone()).map_err(unread)?;
        Ok(IndexedChainFacts { name: name.clone(), ..facts })
    };
    by_name.iter().map(chain).collect()
}

/// The IDs of the chains that a node's status reports as retired.
fn retired_chains(status: &Value) -> Vec<u64> {
    let chains = status["data"]["chains"].as_array().into_iter().flatten();
    chains
        .filter(|chain| chain["state"] == "retired")
        .filter_map(|chain| chain["chain_id"].as_u64())
        .collect()
}

/// The chains that this process indexes.
#[derive(Debug)]
struct IndexerFactSource {
    indexer: IndexerHandle,
    runs_here: bool,
}

#[async_trait]
impl FactSource for IndexerFactSource {
    fn key(&self) -> &'static str {
        "chains"
    }

    fn is_public(&self) -> bool {
        true
    }

    async fn facts(&self) -> Result<Value, StoreError> {
        let chains = if self.runs_here { self.indexer.status() } else { Vec::new() };
        let chain_stats = chains.into_iter().map(|chain| {
            json!({
                "chain_id": chain.chain_id,
                "name": chain.name,
                "state": chain.state,
                "block": chain.block,
                "lag_blocks": chain.lag_blocks,
                "stopped": chain.stopped,
            })
        });
        Ok(chain_stats.collect())
    }

    fn halted_work(&self) -> Vec<String> {
        let chains = if self.runs_here { self.indexer.status() } else { Vec::new() };
        let cause =
            |chain: &ChainIndexingStatus| Some(format!("{}: {}", chain.name, chain.stopped.as_ref()?));
        chains.iter().filter_map(cause).collect()
    }
}

fn to_audit_fault(found: SourceInconsistency) -> AuditFault {
    let SourceInconsistency { source, stream, sequence_number, expected, found } = found;
    let subject = format!("source {source}");
    AuditFault { kind: "source", stream, sequence_number, subject, expected, found }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_openapi_is_current() {
        bowline_conformance::assert_openapi_is_current("openapi.json", &super::routes().into_openapi());
    }
}

//! The chain's `Subsystem` implementation: this crate's interface to the node, the gateway and the doctor.
//!
//! This file only wires components together. The chain's folder belongs to one process, so only the process
//! with the chain's role opens it; other processes tell callers where to ask.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use bowline_causation::ActionKind;
use bowline_http::openapi::OpenApiFragment;
use bowline_runtime::{NamedFinding, async_trait, compute};
use bowline_store::continuity::RestoreRule;
use bowline_store::{StoreError, StoreSnapshot};
use bowline_subsystem::{
    AuditFault, BackupCopyOutcome, BackupFiles, BackupFilesError, BuiltSubsystem, CheckContext, CheckName,
    FactSource, KeyFileError, ProcessRole, Subsystem, SubsystemDependencies, SubsystemError, SubsystemTasks,
};
use bowline_types::{Secret, StreamId};
use bowline_ves::SecretKey;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::accounts::OrganizationAccounts;
use crate::bridge::BridgeFailedWorkSource;
use crate::checks::CHECKS;
use crate::config::Config;
use crate::explain::ChainEventExplainer;
use crate::listeners::ChainListeners;
use crate::metrics::METRICS_READ;
use crate::rebuild::STATE;
use crate::routes::{ChainRouteState, routes};
use crate::service::{Chain, ChainService};
use crate::{archive, audit};

const NAME: &str = "chain";

/// The file that holds the block signing key, unless the settings provide the key.
const KEY_FILE: &str = "chain.key";

/// The role of a process that produces or follows a chain's blocks.
const ROLE: ProcessRole = ProcessRole { name: "chain", application_name: "accumen" };

/// The grace period at shutdown for the current block and for pending disk writes.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(20);

/// The chain with its settings.
#[derive(Debug)]
pub struct ChainSubsystem {
    config: Config,
    dir: PathBuf,
    /// The chain, in the process that runs it.
    running_chain: OnceLock<Chain>,
}

impl ChainSubsystem {
    /// Creates the chain component with these settings and its files in `dir`.
    pub fn new(config: Config, dir: PathBuf) -> Self {
        Self { config, dir, running_chain: OnceLock::new() }
    }

    /// Returns the settings with the bridge's key filled in. It defaults to the chain's key.
    fn config_with_bridge_key(&self, seed: &Secret) -> Config {
        let mut config = self.config.clone();
        config.bridge.private_key.get_or_insert_with(|| seed.clone());
        config
    }
}

#[async_trait]
impl Subsystem for ChainSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn role(&self) -> ProcessRole {
        ROLE
    }

    fn problems(&self) -> Vec<String> {
        // Validate with a placeholder, because the bridge's default key is in a file that may not exist yet.
        self.config_with_bridge_key(&Secret::new("01".repeat(32))).problems()
    }

    fn migrations(&self) -> &'static [bowline_store::Migration] {
        crate::MIGRATIONS.migrations
    }

    fn restore_rules(&self) -> &'static [RestoreRule] {
        // The bridge looks up its earlier writes on the ledger.
        &[RestoreRule::Rewound(&[
            "chain_pending",
            "chain_dropped",
            "chain_abandoned",
            "chain_finality",
            "chain_bridge_spending",
            "chain_bridge_writes",
        ])]
    }

    fn key_files(&self) -> &'static [&'static str] {
        &[KEY_FILE]
    }

    fn metrics_read(&self) -> &'static [&'static str] {
        METRICS_READ
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        let about = "The WASM contract chain: blocks, receipts and node operations.";
        Some(OpenApiFragment::embedded(NAME, include_str!("../openapi.json")).with_tag(NAME, about))
    }

    fn checks(&self) -> Vec<CheckName> {
        bowline_subsystem::names(CHECKS)
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        if !context.wants_any(CHECKS) {
            return Vec::new();
        }
        let status = context.responses.node(&["api", "v1", "chain", "status"]).await;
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
        audit::find_faults(snapshot, of, limit).await
    }

    fn backup_files(&self) -> Option<&dyn BackupFiles> {
        Some(self)
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        let automation = &dependencies.automation;
        let without = |state: ChainRouteState| BuiltSubsystem {
            routes: Some(Router::from(routes()).with_state(state)),
            ..BuiltSubsystem::default()
        };
        if self.config.id.is_none() {
            return Ok(without(ChainRouteState::Unset));
        }
        crate::trigger_gate::register(&self.config, automation);
        if !dependencies.runs_here {
            if self.config.bridge.enable_bridge {
                automation.register_remote_work(NAME);
            }
            return Ok(without(ChainRouteState::Elsewhere));
        }
        let seed = match &self.config.private_key {
            Some(seed) => seed.clone(),
            None => dependencies.keys.key(KEY_FILE)?,
        };
        let key = SecretKey::parse_hex(seed.reveal())
            .map_err(|error| KeyFileError { path: KEY_FILE.into(), problem: error.to_string() })?;
        let block_seed = Secret::new(hex::encode(key.seed()));
        let building = ChainService::build(
            self.config_with_bridge_key(&seed),
            &dependencies.line,
            key,
            self.dir.clone(),
        );
        let service = Box::pin(building)
            .await
            .map_err(|error| SubsystemError::Setting(format!("the chain: {error}")))?;
        let chain = self.running_chain.get_or_init(|| service.chain.clone()).clone();
        let id = chain.handle.chain();
        let settings = fingerprint(&self.config);
        tracing::info!(component = "chain", chain = %id, account = %chain.handle.account(), settings, "Chain opened");
        let accounts = Arc::new(OrganizationAccounts::new(chain.clone(), automation.clone(), block_seed));
        automation.register(ActionKind::CallContract, Arc::clone(&accounts) as _);
        automation.register_work(
            NAME,
            Arc::new(BridgeFailedWorkSource { chain: chain.clone(), journal: automation.journal().clone() }),
        );
        let settler = Arc::clone(&accounts);
        let listeners = ChainListeners::bind(&chain, &dependencies.metrics).await?;
        Ok(BuiltSubsystem {
            routes: Some(Router::from(routes()).with_state(ChainRouteState::local(chain.clone(), accounts))),
            lifecycle_sources: vec![Arc::new(ChainEventExplainer(chain.clone()))],
            facts: vec![Arc::new(ChainFactSource(chain))],
            grace: SHUTDOWN_GRACE_PERIOD,
            start: Box::new(move |SubsystemTasks { followers, .. }| {
                service.spawn(followers);
                listeners.spawn(followers);
                let shutdown = followers.shutdown().clone();
                followers.spawn("chain settler", async move {
                    tokio::select! {
                        () = shutdown.begun() => Ok(()),
                        () = settler.run_settler() => Ok::<_, std::convert::Infallible>(()),
                    }
                });
            }),
            ..BuiltSubsystem::default()
        })
    }
}

#[async_trait]
impl BackupFiles for ChainSubsystem {
    fn unarchived_files(&self) -> &'static [&'static str] {
        if archive::has_genesis(&self.dir) { &[STATE.name] } else { &[] }
    }

    async fn archive(&self, folder: &Path) -> Result<BackupCopyOutcome, BackupFilesError> {
        let open = self.running_chain.get().cloned();
        let dir = self.dir.clone();
        let folder = folder.to_owned();
        let copied = compute(move || archive::copy_chain_files(open.as_ref(), &dir, &folder)).await;
        Ok(match copied.map_err(archive_error)?.map_err(archive_error)? {
            true => BackupCopyOutcome::Copied,
            false if self.config.id.is_none() => BackupCopyOutcome::Unused,
            false => BackupCopyOutcome::Absent(
                "its files are not in this data folder; back up the data folder of the process that runs it"
                    .to_owned(),
            ),
        })
    }

    async fn audit_archive(&self, folder: &Path, limit: usize) -> Result<Vec<AuditFault>, BackupFilesError> {
        let folder = folder.to_owned();
        compute(move || archive::check_backup_files(&folder).into_iter().take(limit).collect())
            .await
            .map_err(archive_error)
    }

    async fn missing_from_backup(
        &self,
        snapshot: &mut dyn StoreSnapshot,
        folder: &Path,
    ) -> Result<Vec<AuditFault>, StoreError> {
        let folder = folder.to_owned();
        let state = compute(move || archive::state_header(&folder)).await;
        let problems = match state.map_err(|error| StoreError::Internal(error.to_string()))? {
            Ok(header) => audit::startup_problems(snapshot, header.as_ref()).await?,
            Err(error) => vec![error.to_string()],
        };
        Ok(problems
            .into_iter()
            .map(|found| archive::fault(STATE.name, "a state from which the chain can start", found))
            .collect())
    }
}

fn archive_error(error: impl ToString) -> BackupFilesError {
    BackupFilesError(error.to_string())
}

/// A hash of all settings except secrets, so that the log shows when settings have changed.
fn fingerprint(config: &Config) -> String {
    let text = serde_json::to_string(config).unwrap_or_default();
    hex::encode(&Sha256::digest(text)[..8])
}

/// The chain's status for the node's health pages.
#[derive(Debug)]
struct ChainFactSource(Chain);

#[async_trait]
impl FactSource for ChainFactSource {
    fn key(&self) -> &'static str {
        NAME
    }

    fn is_public(&self) -> bool {
        true
    }

    async fn facts(&self) -> Result<Value, StoreError> {
        let status = self.0.handle.status();
        Ok(json!({
            "chain_id": status.chain_id,
            "mode": status.mode,
            "running": status.running,
            "height": status.height,
            "lag": status.lag,
        }))
    }

    fn has_failed_sync(&self) -> bool {
        self.0.sync_failure().is_some()
    }

    fn halted_work(&self) -> Vec<String> {
        let handle = &self.0.handle;
        let replay = || {
            let tip = handle.shared().progress.catch_up_target()?;
            Some(format!("re-executing blocks after {}, up to {tip}", handle.state().view().height()))
        };
        let problem = handle.stalled().map(|stall| stall.problem).or_else(replay);
        problem.map(|problem| format!("chain {}: {problem}", handle.chain())).into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_openapi_is_current() {
        bowline_conformance::assert_openapi_is_current("openapi.json", &super::routes().into_openapi());
    }
}

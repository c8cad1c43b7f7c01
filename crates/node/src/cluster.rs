//! Wires up a cluster member: the agents subsystem opens the cluster, and the coordinator administers it.
//!
//! The coordinator knows neither the whole schema nor object stores, so the work that needs them is here.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bowline_agents::AgentSubsystem;
use bowline_coordinator::hosting::{self, AgentHostingStatus};
use bowline_coordinator::{
    ClusterSettings, CoordinatorDependencies, CoordinatorSubsystem, Error, MemberEventLogState, NodeServices,
    UpgradeConfig,
};
use bowline_runtime::spawn_blocking;
use bowline_runtime::{ShutdownSignal, async_trait};
use bowline_store::{Engine, PostgresSnapshot, SqliteSnapshot, StoreError, StoreSnapshot, copy_sqlite};
use bowline_types::Secret;
use futures_util::TryStreamExt as _;
use tokio::io::AsyncWriteExt as _;

use crate::data::{ROTATED_FILE, SECRETS_FILE, configured_secrets_key};
use crate::subsystem_list::{ClusterContext, schema};
use crate::{AuditScope, BackupDestinationOptions, BackupStorageLocation, Config, DataFolder, audit};

const FAULTS_SHOWN_MAX: usize = 20;

/// Decides whether this node is a member, and which subsystems it runs. A joining node also fetches the secrets key.
pub(crate) async fn prepare(
    config: &mut Config,
    engine: &Engine,
    restart: &ShutdownSignal,
) -> Result<ClusterContext, Error> {
    if !config.roles.names().contains(&"agents") {
        return Ok(ClusterContext::default());
    }
    let is_shared = matches!(engine, Engine::Postgres(_));
    let name =
        Some(config.agents.node.as_str()).filter(|name| *name != bowline_agents::Config::default().node);
    let Some(mut settings) = bowline_coordinator::prepare(&config.cluster, &config.data, name)? else {
        if !is_shared || !config.agents.enabled {
            return Ok(ClusterContext::default());
        }
        let hosting = hosting::claim(&config.cluster, &config.data, engine, restart.clone()).await?;
        if let AgentHostingStatus::Elsewhere(cause) = &hosting {
            tracing::warn!(
                component = "agents",
                cause,
                "This node runs no agents, and keeps those that it has stored"
            );
        }
        return Ok(ClusterContext { member: None, hosting: Some(hosting) });
    };
    config.agents.enabled = true;
    hosting::bind(&config.cluster, &config.data, engine, &mut settings).await?;
    let mut membership = CoordinatorDependencies {
        services: Arc::new(ClusterNodeServices {
            url: config.store.url.clone(),
            database: DataFolder::database_in(&config.data),
        }),
        admin_key: config.api.auth.bootstrap_admin_api_key.clone(),
        settings: config.masked_settings(),
        restart: restart.clone(),
        event_log: None,
        agents_store: bowline_causation::names::AGENTS_STORE,
    };
    if is_shared {
        share_secrets_key(config, &mut settings).await?;
    } else {
        let log = MemberEventLogState::open(&config.data, engine, &settings).await?;
        membership.event_log = Some(Arc::new(restrict_unless_log_holder(config, log)));
    }
    Ok(ClusterContext { member: Some((settings, membership)), hosting: None })
}

pub(crate) fn parts(
    config: &Config,
    member: Option<(ClusterSettings, CoordinatorDependencies)>,
    hosting: Option<AgentHostingStatus>,
) -> (CoordinatorSubsystem, AgentSubsystem) {
    let agents = AgentSubsystem::new(config.agents.clone(), config.data.join("agents"));
    let (agents, membership) = match member {
        Some((settings, membership)) => (agents.clustered(settings), Some(membership)),
        None => (agents, None),
    };
    let coordinator = CoordinatorSubsystem::new(config.cluster.clone(), config.data.clone(), membership);
    match hosting {
        Some(AgentHostingStatus::Here(claim)) => (coordinator.with_host_claim(claim), agents),
        Some(AgentHostingStatus::Elsewhere(explanation)) => {
            (coordinator, agents.hosted_elsewhere(explanation))
        }
        None => (coordinator, agents),
    }
}

/// Arranges for a generated secrets key to be passed from members to joining nodes. A key from the settings
/// never leaves its process.
async fn share_secrets_key(config: &Config, settings: &mut ClusterSettings) -> Result<(), Error> {
    // The secrets key comes last, because its file marks the transfer as complete.
    const FILES: [&str; 2] = [ROTATED_FILE, SECRETS_FILE];
    if !cfg!(feature = "triggers") || configured_secrets_key(config).is_some() {
        return Ok(());
    }
    settings.shared_files = FILES.map(|name| config.data.join(name)).into();
    if !config.data.join(SECRETS_FILE).exists() && bowline_coordinator::saved_member(&config.data)?.is_none()
    {
        let fetched = hosting::fetch_keys(settings).await?;
        for (name, text) in FILES.iter().filter_map(|name| fetched.get_key_value(*name)) {
            DataFolder::write_key_if_absent(&config.data, name, text.as_bytes()).map_err(Error::failed)?;
        }
    }
    Ok(())
}

/// Unless this member holds the event log, disables the subsystems that have their own listeners, sources of
/// events or peers.
fn restrict_unless_log_holder(config: &mut Config, mut log: MemberEventLogState) -> MemberEventLogState {
    let original = config.clone();
    #[cfg(feature = "chain")]
    {
        log.follows_chain = config.chain.mode == bowline_chain::ChainNodeMode::Follower;
    }
    let disabled: &[bool] = &[
        std::mem::take(&mut config.checkpoints).origin.is_some(),
        #[cfg(feature = "approvals")]
        std::mem::take(&mut config.approvals.enabled),
        #[cfg(feature = "casper")]
        config.casper.network.take().is_some(),
        #[cfg(feature = "chain")]
        config.chain.id.take_if(|_| !log.follows_chain).is_some(),
        #[cfg(feature = "triggers")]
        !std::mem::take(&mut config.indexer.chains).is_empty(),
    ];
    log.needs_restart = disabled.contains(&true);
    if log.was_served {
        *config = original;
    }
    log
}

#[derive(Debug, Clone)]
struct ClusterNodeServices {
    url: Option<Secret>,
    database: PathBuf,
}

impl ClusterNodeServices {
    async fn faults(&self, deep: bool) -> Result<Vec<String>, StoreError> {
        let mut snapshot: Box<dyn StoreSnapshot> = match &self.url {
            Some(url) => Box::new(PostgresSnapshot::open(url.reveal(), "bowline verify", &schema()).await?),
            None => Box::new(SqliteSnapshot::open(&self.database, &schema()).await?),
        };
        let report =
            Box::pin(audit(snapshot.as_mut(), AuditScope { stream: None, quick: !deep }, &mut |_, _| {}))
                .await?;
        let findings = report.findings.kept().iter().take(FAULTS_SHOWN_MAX);
        Ok(findings
            .map(|finding| format!("expected {}, found {}", finding.expected, finding.found))
            .collect())
    }
}

#[async_trait]
impl NodeServices for ClusterNodeServices {
    async fn download(
        &self,
        source: &UpgradeConfig,
        path: &str,
        to: &Path,
        bytes_max: u64,
    ) -> Result<(), Error> {
        // This fails only if the process already has a crypto provider.
        drop(rustls::crypto::ring::default_provider().install_default());
        let UpgradeConfig { source, endpoint, region, .. } = source.clone();
        let options = BackupDestinationOptions {
            location: source.unwrap_or_default(),
            endpoint,
            region,
            idle_timeout_secs: None,
        };
        let chunks = BackupStorageLocation::open(&options)
            .map_err(Error::failed)?
            .read_path(path)
            .await
            .map_err(Error::failed)?;
        let mut chunks =
            chunks.ok_or_else(|| Error::failed(format!("{} has no file {path}", options.location)))?;
        let mut file = tokio::fs::File::create(to).await?;
        let mut size = 0;
        while let Some(chunk) = chunks.try_next().await.map_err(Error::failed)? {
            size += chunk.len() as u64;
            if size > bytes_max {
                return Err(Error::failed(format!("{path} is larger than {bytes_max} bytes")));
            }
            file.write_all(&chunk).await?;
        }
        file.flush().await?;
        Ok(file.sync_all().await?)
    }

    async fn audit_event_log(&self, deep: bool) -> Result<Vec<String>, Error> {
        // An audit computes for long stretches, which must not occupy a thread that serves requests.
        let services = self.clone();
        let runtime = tokio::runtime::Handle::current();
        Ok(spawn_blocking(move || runtime.block_on(services.faults(deep))).await.map_err(Error::failed)??)
    }

    async fn copy_database(
        &self,
        to: &Path,
        mut fixed: Option<tokio::sync::oneshot::Sender<()>>,
    ) -> Result<(), Error> {
        let database = self.database.clone();
        let copy = to.to_owned();
        spawn_blocking(move || copy_sqlite(&database, &copy, &mut |_, _| drop(fixed.take())))
            .await
            .map_err(Error::failed)??;
        let damage = SqliteSnapshot::open(to, &schema()).await?.damage().await?;
        damage.map_or(Ok(()), |damage| Err(Error::failed(format!("its database is damaged: {damage}"))))
    }
}

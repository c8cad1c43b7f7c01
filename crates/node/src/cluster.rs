//! Wires a cluster member: the agents open the cluster, and the coordinator administers it.
//!
//! The coordinator knows neither the whole schema nor object stores, so the work that needs them is here.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bowline_agents::AgentPart;
use bowline_coordinator::{CoordinatorPart, Error, Membership, NodeServices, Settings, UpgradeConfig};
use bowline_part::Offer;
use bowline_runtime::Shutdown;
use bowline_store::{PostgresSnapshot, Snapshot, SqliteSnapshot, StoreError, copy_sqlite};
use bowline_types::Secret;
use futures_util::TryStreamExt as _;
use tokio::io::AsyncWriteExt as _;
use tokio::task::spawn_blocking;

use crate::parts::{Clustering, schema};
use crate::{AuditScope, Config, ConfigError, DataFolder, Destination, DestinationOptions, audit};

const FAULTS_SHOWN_MAX: usize = 20;

/// Decides whether this node is a member, and if so enables its agents.
pub(crate) fn prepare(config: &mut Config, restart: &Shutdown) -> Result<Clustering, ConfigError> {
    let problem = |problem: String| ConfigError::Problems(vec![problem]);
    if !config.roles.words().contains(&"agents") {
        return Ok(Clustering::default());
    }
    let name =
        Some(config.agents.node.as_str()).filter(|name| *name != bowline_agents::Config::default().node);
    let prepared = bowline_coordinator::prepare(&config.cluster, &config.data, name);
    let Some(settings) = prepared.map_err(|error| problem(error.to_string()))? else {
        return Ok(Clustering::default());
    };
    config.agents.enabled = true;
    let membership = Membership {
        node: Offer::of("agents"),
        services: Arc::new(Services {
            url: config.store.url.clone(),
            database: DataFolder::database_in(&config.data),
        }),
        admin_key: config.api.auth.bootstrap_admin_api_key.clone(),
        settings: config.shown(),
        restart: restart.clone(),
    };
    Ok(Clustering { member: Some((settings, membership)) })
}

pub(crate) fn parts(config: &Config, member: Option<(Settings, Membership)>) -> (CoordinatorPart, AgentPart) {
    let agents = AgentPart::new(config.agents.clone(), config.data.join("agents"));
    let (agents, membership) = match member {
        Some((settings, membership)) => {
            (agents.clustered(settings, membership.node.clone()), Some(membership))
        }
        None => (agents, None),
    };
    (CoordinatorPart::new(config.cluster.clone(), config.data.clone(), membership), agents)
}

#[derive(Debug, Clone)]
struct Services {
    url: Option<Secret>,
    database: PathBuf,
}

impl Services {
    async fn faults(&self, deep: bool) -> Result<Vec<String>, StoreError> {
        let mut snapshot: Box<dyn Snapshot> = match &self.url {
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
impl NodeServices for Services {
    async fn download(
        &self,
        source: &UpgradeConfig,
        path: &str,
        to: &Path,
        bytes_max: u64,
    ) -> Result<(), Error> {
        // Fails if the process already has a provider.
        drop(rustls::crypto::ring::default_provider().install_default());
        let UpgradeConfig { source, endpoint, region, .. } = source.clone();
        let options = DestinationOptions {
            location: source.unwrap_or_default(),
            endpoint,
            region,
            idle_timeout_secs: None,
        };
        let chunks = Destination::open(&options)
            .map_err(Error::failed)?
            .read_path(path)
            .await
            .map_err(Error::failed)?;
        let mut chunks =
            chunks.ok_or_else(|| Error::failed(format!("{} has no file {path}", options.location)))?;
        let (mut file, mut size) = (tokio::fs::File::create(to).await?, 0);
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

    async fn audit_line(&self, deep: bool) -> Result<Vec<String>, Error> {
        // An audit computes for long stretches, which must not occupy a thread that serves requests.
        let (services, runtime) = (self.clone(), tokio::runtime::Handle::current());
        Ok(spawn_blocking(move || runtime.block_on(services.faults(deep))).await.map_err(Error::failed)??)
    }

    async fn copy_line(
        &self,
        to: &Path,
        mut fixed: Option<tokio::sync::oneshot::Sender<()>>,
    ) -> Result<(), Error> {
        let (database, copy) = (self.database.clone(), to.to_owned());
        spawn_blocking(move || copy_sqlite(&database, &copy, &mut |_, _| drop(fixed.take())))
            .await
            .map_err(Error::failed)??;
        let damage = SqliteSnapshot::open(to, &schema()).await?.damage().await?;
        damage.map_or(Ok(()), |damage| Err(Error::failed(format!("its database is damaged: {damage}"))))
    }
}

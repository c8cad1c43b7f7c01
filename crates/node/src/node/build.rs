//! Builds a node's process-level resources in order: the data folder with its keys and lock, the store, the
//! monitors, and the listener. [`NodeCore`] builds the event log and the subsystems in between.
//!
//! Every process builds every subsystem, so it can report on all of them. Its roles determine only which ones
//! run. This module accesses subsystems only through the `Subsystem` trait.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{Clock, PlantedDefect, ShutdownSignal, SystemClock};
use bowline_store::{AppliedMigration, EventLogStore};
use uuid::Uuid;

use super::examiner::NodeSelfDiagnostics;
use super::identity::NodeIdentityCheck;
use super::keyring::NodeKeyring;
use super::rotation::NodeKeyRotator;
use super::{Error, Node, NodeBackgroundTasks, NodeCore, NodeCoreResources};
use crate::backup::{
    BackgroundBackups, BackupSource, FileCopyServer, SubsystemFileSource, finish_interrupted_restores,
};
use crate::config::{Config, ConfigError};
use crate::continuity::{ContinuityStartup, DatabaseContinuity};
use crate::data::{DataFolder, DataFolderError};
use crate::disk::DiskMonitor;
use crate::process::ProcessMetrics;
use crate::subsystem_list;
use crate::traces::TraceExporter;
use crate::upgrade::open_and_upgrade_store;

impl Node {
    /// Validates the settings, locks the data folder, opens the store, builds the subsystems and binds the
    /// address. No request is served yet.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn build(config: Config) -> impl Future<Output = Result<Self, Error>> {
        // The future is boxed because it holds the settings of every subsystem.
        Box::pin(Self::build_with(config, Arc::new(SystemClock)))
    }

    /// Like [`Self::build`], but with a custom clock.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn build_with(mut config: Config, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        let problems = config.problems();
        if !problems.is_empty() {
            return Err(ConfigError::Problems(problems).into());
        }
        report_planted_defect();
        let metrics = bowline_runtime::install_metrics(&subsystem_list::consumed_metric_names())?;
        let traces = TraceExporter::new(&config.log, config.roles.to_string())
            .map_err(|problem| ConfigError::Problems(vec![problem]))?;
        crate::process::raise_open_files_limit();
        config.avoid_port_in_use();
        require_bindable_address(&config)?;
        let data = open_data_folder(&config)?;
        let process = ProcessMetrics::start(config.data.clone());
        crate::metrics::declare();
        DiskMonitor::free_space_for_startup(&data);
        config.store.application_name = Some(config.application_name());
        let notify = |notice: &str| tracing::warn!(component = "node", "{notice}");
        let (store, applied) =
            Box::pin(open_and_upgrade_store(&config, Some(&data), config.store.migrate_on_startup, &notify))
                .await?;
        if let Some(files) =
            crate::open_archive(&config.archive).map_err(|problem| ConfigError::Problems(vec![problem]))?
        {
            bowline_store::archive::attach(&store.engine(), files);
        }
        warn_if_store_was_lost(&data, &applied);
        config.record_adoption(&data)?;
        // This must happen before any subsystem opens its files.
        Box::pin(finish_interrupted_restores::<Error>(&data, config.store.url.as_ref())).await?;
        let disk = DiskMonitor::new(config.disk, &data, store.gate().cloned());
        disk.activate();
        if config.api.auth.bootstrap_admin_api_key.is_none() {
            config.api.auth.bootstrap_admin_api_key = Some(data.admin_key()?);
        }
        let restart = ShutdownSignal::new();
        #[cfg(feature = "agents")]
        let clustering = Box::pin(crate::cluster::prepare(&mut config, &store.engine(), &restart))
            .await
            .map_err(|error| ConfigError::Problems(vec![error.to_string()]))?;
        #[cfg(not(feature = "agents"))]
        let clustering = subsystem_list::ClusterContext::default();
        let identity = NodeIdentityCheck {
            data: &data,
            config: &config,
            store: store.as_ref(),
            is_member: clustering.is_member(),
        };
        let continuity = Box::pin(start_continuity(&identity, &store, &clock)).await?;
        let (keyring, sequencer) = Box::pin(NodeKeyring::open(&data, &config, &store.engine())).await?;
        // The administrator's key must be known by now, because subsystems with their own listeners use it.
        let parts = Arc::new(subsystem_list::compose(
            &config,
            subsystem_list::NetworkOverrides::default(),
            clustering,
        ));
        let source = match &config.store.url {
            Some(url) => BackupSource::Postgres(url.clone()),
            None => BackupSource::Sqlite(data.database()),
        };
        let files = SubsystemFileSource::Own { parts: Arc::clone(&parts), data: config.data.clone() };
        let backups = BackgroundBackups::from_config(&config, source, files, Arc::clone(&clock));
        let host = NodeCoreResources {
            store: Arc::clone(&store),
            clock,
            sequencer,
            keys: &data,
            metrics,
            instance: instance_name(),
            diagnostics: Some(Arc::new(NodeSelfDiagnostics {
                url: config.store.url.clone(),
                database: data.database(),
                #[cfg(feature = "triggers")]
                redis: config.redis.address(),
                #[cfg(not(feature = "triggers"))]
                redis: None,
            })),
        };
        let (mut assembly, mut surface) = Box::pin(NodeCore::build(&config, &parts, host)).await?;
        if !continuity.is_standby() {
            Box::pin(identity.record_fingerprints(&keyring)).await?;
        }
        let line = assembly.line().clone();
        let columns = assembly.sealed_columns();
        let rotator = Box::pin(NodeKeyRotator::start(keyring, line, columns)).await?;
        surface.subsystems.key_rotator = Some(Arc::clone(&rotator) as _);
        let schedule = crate::backup::BackupSchedule::new(&config, backups.clone(), assembly.line());
        surface.subsystems.backups = backups.map(|backups| Arc::new(backups) as _);
        surface.subsystems.settings = config.masked_settings();
        let gateway = bowline_gateway::GatewayService::build(config.api, surface).await?;
        let carriers = assembly.start_line();
        let continuity =
            Box::pin(continuity.finish(assembly.line().clone(), carriers, restart.clone())).await?;
        let free_min = config.disk.free_mib_min.saturating_mul(1 << 20);
        let handover = FileCopyServer::new(parts, config.data, free_min);
        let watches = NodeBackgroundTasks {
            disk,
            traces,
            process,
            file_copy_server: handover,
            schedule,
            rotator,
            continuity,
        };
        Ok(Self {
            data,
            assembly,
            gateway,
            background_tasks: watches,
            restart,
            drain_time: Duration::from_secs(config.drain_secs_max),
        })
    }
}

/// Compares the data folder with the store. The keys are checked first, so that a node with the wrong keys
/// changes nothing.
async fn start_continuity(
    identity: &NodeIdentityCheck<'_>,
    store: &Arc<dyn EventLogStore>,
    clock: &Arc<dyn Clock>,
) -> Result<ContinuityStartup, Error> {
    let data = identity.data.path();
    let (continuity, arrival) =
        Box::pin(DatabaseContinuity::open(data, Arc::clone(store), Arc::clone(clock))).await?;
    if let Some(arrival) = arrival {
        Box::pin(identity.require_matching_keys(arrival, clock.now())).await?;
    }
    let continuity = Box::pin(continuity.start(data, arrival)).await?;
    #[cfg(feature = "chain")]
    Box::pin(reconcile_chain_files(identity.config, continuity.accepted_loss())).await?;
    Ok(continuity)
}

/// Reconciles the chain's files with the database after a restore or data loss. A restore replaces those
/// files only on the node that runs it, and other kinds of loss do not replace them at all.
#[cfg(feature = "chain")]
async fn reconcile_chain_files(
    config: &Config,
    loss: Option<&bowline_store::continuity::ContinuityEpoch>,
) -> Result<(), Error> {
    let runs_chain = config.chain.id.is_some() && config.roles.names().contains(&"chain");
    if !runs_chain {
        return Ok(());
    }
    let Some(url) = config.store.url.as_ref() else { return Ok(()) };
    let label = match loss.filter(|loss| loss.cause != bowline_store::continuity::epochs::EpochCause::Restore)
    {
        Some(loss) => Some(loss.id.to_string()),
        None => bowline_store::restored_by(url.reveal()).await?,
    };
    let path = config.data.join("chain");
    Ok(bowline_chain::reset_after_database_restore(&path, label.as_deref())
        .map_err(|cause| DataFolderError::Io { path, cause })?)
}

fn report_planted_defect() {
    if let Some(defect) = PlantedDefect::current() {
        tracing::error!(
            component = "node",
            defect = defect.name(),
            "A planted defect makes this node break its guarantees; outside a test, unset {} and restart the node",
            PlantedDefect::VARIABLE
        );
    }
}

/// Warns if a new store has an existing sequencer key. The key is generated after the store, so it was either
/// placed manually or has signed for another store.
fn warn_if_store_was_lost(data: &DataFolder, applied: &[AppliedMigration]) {
    if applied.iter().any(|migration| migration.version == 1) && data.has_sequencer_key() {
        tracing::warn!(
            component = "node",
            "The store is new but the sequencer's key is not, and numbers begin at 1: if the store was lost, stop the node and \
             run `bowline backup restore`"
        );
    }
}

/// Checks that the address can be bound before creating a data folder, so that a node that fails to listen
/// leaves no files behind.
fn require_bindable_address(config: &Config) -> Result<(), Error> {
    if config.data.exists() {
        return Ok(());
    }
    let address = SocketAddr::new(config.api.host, config.api.port);
    match TcpListener::bind(address) {
        Ok(_) => Ok(()),
        Err(cause) => Err(bowline_http::Error::Bind { address, cause }.into()),
    }
}

/// Opens the data folder. If it is locked and this process has only some roles, the error explains that
/// multiple processes need PostgreSQL.
fn open_data_folder(config: &Config) -> Result<DataFolder, DataFolderError> {
    DataFolder::open(&config.data).map_err(|error| match error {
        DataFolderError::InUse(path) if config.store.url.is_none() && !config.roles.is_all() => {
            DataFolderError::NotShared(path)
        }
        error => error,
    })
}

/// Returns this process's name. It consists of the host name and process ID for operators, and a random
/// suffix because both may repeat after a container restart.
fn instance_name() -> String {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host = Some(host.trim()).filter(|host| !host.is_empty()).unwrap_or("bowline").to_owned();
    let chance = Uuid::new_v4().simple().to_string();
    format!("{host}-{}-{}", std::process::id(), &chance[..8])
}

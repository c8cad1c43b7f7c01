//! The list of the node's subsystems on top of the event log, each defined in its own crate.
//!
//! Settings, schema, roles, routes, audit, backup and `doctor` all iterate over this list, so a new subsystem
//! is registered here. The order follows the flow of an event. Each subsystem is built after those that
//! follow it in the list, so that it can resolve their ports.

use std::sync::OnceLock;

use bowline_gateway::OpenApiDocumentCache;
use bowline_http::openapi::{OpenApiDocumentError, OpenApiFragment};
use bowline_store::{DatabaseSchema, SubsystemMigrations};
use bowline_subsystem::{ProcessRole, Subsystem};

use crate::config::Config;
use crate::optional;

/// Network substitutes for a simulation. It is empty in a real node.
#[derive(Debug, Clone, Default)]
pub struct NetworkOverrides {
    /// The transport that sends deliveries to their receivers.
    #[cfg(feature = "triggers")]
    pub transport: Option<std::sync::Arc<dyn bowline_deliveries::SimulatedTransport>>,
}

/// The state that the subsystems of a cluster member, or of an agent host on PostgreSQL, need. It is empty in
/// any other process.
#[derive(Debug, Default)]
pub(crate) struct ClusterContext {
    #[cfg(feature = "agents")]
    pub(crate) member:
        Option<(bowline_coordinator::ClusterSettings, bowline_coordinator::CoordinatorDependencies)>,
    #[cfg(feature = "agents")]
    pub(crate) hosting: Option<bowline_coordinator::hosting::AgentHostingStatus>,
}

impl ClusterContext {
    pub(crate) fn is_member(&self) -> bool {
        #[cfg(feature = "agents")]
        return self.member.is_some();
        #[cfg(not(feature = "agents"))]
        false
    }
}

/// Returns all subsystems of a node with these settings.
pub(crate) fn configured_subsystems(config: &Config) -> Vec<Box<dyn Subsystem>> {
    subsystems_with_network(config, NetworkOverrides::default())
}

/// Returns all subsystems of a node with these settings, using the given network.
pub fn subsystems_with_network(config: &Config, network: NetworkOverrides) -> Vec<Box<dyn Subsystem>> {
    compose(config, network, ClusterContext::default())
}

pub(crate) fn compose(
    config: &Config,
    network: NetworkOverrides,
    clustering: ClusterContext,
) -> Vec<Box<dyn Subsystem>> {
    let ClusterContext {
        #[cfg(feature = "agents")]
        member,
        #[cfg(feature = "agents")]
        hosting,
    } = clustering;
    #[cfg(feature = "agents")]
    let (coordinator, agents) = crate::cluster::parts(config, member, hosting);
    let NetworkOverrides {
        #[cfg(feature = "triggers")]
        transport,
    } = network;
    #[cfg(feature = "triggers")]
    let deliveries = deliveries(config).with_transport(transport);
    #[cfg(feature = "approvals")]
    let approvals = approvals(config);
    #[cfg(all(feature = "approvals", feature = "triggers"))]
    let approvals = approvals.with_deliveries();
    Vec::from([
        #[cfg(feature = "approvals")]
        boxed(approvals),
        #[cfg(feature = "casper")]
        boxed(bowline_casper::CasperSubsystem::new(config.casper.clone())),
        #[cfg(feature = "chain")]
        boxed(bowline_chain::ChainSubsystem::new(config.chain.clone(), config.data.join("chain"))),
        #[cfg(feature = "agents")]
        boxed(coordinator),
        #[cfg(feature = "agents")]
        boxed(agents),
        boxed(bowline_stories::StoriesSubsystem::new(&config.line.limits)),
        boxed(bowline_census::CensusSubsystem::new(config.census.clone())),
        #[cfg(feature = "consumers")]
        boxed(bowline_consumers::ConsumerSubsystem::new(config.consumers.clone())),
        #[cfg(feature = "anchor")]
        boxed(bowline_anchor::AnchorSubsystem::new(config.anchor.clone())),
        #[cfg(feature = "triggers")]
        boxed(bowline_actions::ActionsSubsystem::new(config.data.join(crate::continuity::FOLDER))),
        #[cfg(feature = "triggers")]
        boxed(bowline_inbound::InboundSubsystem::new(config.triggers.secrets_key.clone())),
        #[cfg(feature = "triggers")]
        boxed(bowline_indexer::IndexerSubsystem::new(config.indexer.clone())),
        #[cfg(feature = "triggers")]
        boxed(bowline_triggers::TriggerSubsystem::new(
            config.triggers.clone(),
            config.indexer.event_types(),
            bowline_actions::ActionsSubsystem::PROTECTING,
        )),
        #[cfg(feature = "triggers")]
        boxed(deliveries),
        boxed(checkpoints(config)),
        boxed(bowline_erasure::ErasureSubsystem::new(config.erasure.clone())),
        boxed(archive(config)),
    ])
}

/// The checkpoint log, whose key is encrypted like the secrets of triggers.
fn checkpoints(config: &Config) -> bowline_checkpoints::CheckpointsSubsystem {
    #[cfg(feature = "triggers")]
    let secrets_key = config.triggers.secrets_key.clone();
    #[cfg(not(feature = "triggers"))]
    let secrets_key = None;
    bowline_checkpoints::CheckpointsSubsystem::new(
        config.checkpoints.clone(),
        secrets_key,
        bowline_checkpoints::RotatedSecretsKeys {
            data: config.data.clone(),
            read: crate::node::rotated_secrets_keys,
        },
        config.data.join(crate::continuity::FOLDER),
    )
}

/// The archival subsystem, which never advances past the consumers' cursors.
fn archive(config: &Config) -> bowline_archive::ArchiveSubsystem {
    let cursors: &[bowline_archive::CursorSource] = &[
        #[cfg(feature = "consumers")]
        |engine, stream| Box::pin(bowline_consumers::tables::lowest_cursor(engine, stream)),
    ];
    let hooks: &[bowline_archive::BeforeRemovalHook] = &[
        #[cfg(feature = "approvals")]
        |engine, events| Box::pin(bowline_approvals::shrink_archived(engine, events)),
        #[cfg(feature = "chain")]
        |engine, events| Box::pin(bowline_chain::persist_archived_spending(engine, events)),
    ];
    bowline_archive::ArchiveSubsystem::new(config.archive.clone(), cursors.to_vec(), hooks.to_vec())
}

/// The approvals subsystem, whose listener uses the same credentials and limits as the main listener.
#[cfg(feature = "approvals")]
fn approvals(config: &Config) -> bowline_approvals::ApprovalsSubsystem {
    let surroundings = bowline_approvals::ApprovalsNodeSettings {
        access: bowline_http::AccessConfig {
            address_limit: config.api.approvals_rate_limit,
            ..config.api.access_config(Vec::new())
        },
        limits: config.line.limits.clone(),
        #[cfg(feature = "triggers")]
        secrets_key: config.triggers.secrets_key.clone(),
        #[cfg(not(feature = "triggers"))]
        secrets_key: None,
        open_archive: Some(crate::documents::open),
        is_maintenance: config.roles == crate::config::ProcessRoles::NONE,
        trusted_networks: config.api.metrics_ip_allowlist.clone(),
    };
    bowline_approvals::ApprovalsSubsystem::new(config.approvals.clone(), surroundings)
}

/// The delivery subsystem, which runs the jobs of all job owners.
#[cfg(feature = "triggers")]
fn deliveries(config: &Config) -> bowline_deliveries::DeliverySubsystem {
    let settings = bowline_deliveries::DeliverySettings {
        delivery: config.triggers.delivery.clone(),
        secrets_key: config.triggers.secrets_key.clone(),
        redis: config.redis.clone(),
    };
    let owners = Vec::from([
        bowline_triggers::TriggerSubsystem::OWNERS,
        bowline_actions::ActionsSubsystem::OWNERS,
        #[cfg(feature = "approvals")]
        bowline_approvals::ApprovalsSubsystem::OWNERS,
    ]);
    bowline_deliveries::DeliverySubsystem::new(settings, owners)
}

fn boxed(part: impl Subsystem + 'static) -> Box<dyn Subsystem> {
    Box::new(part)
}

/// Returns this binary's subsystems with default settings, for properties that do not depend on settings.
pub fn default_subsystems() -> &'static [Box<dyn Subsystem>] {
    static DEFAULT_SUBSYSTEMS: OnceLock<Vec<Box<dyn Subsystem>>> = OnceLock::new();
    DEFAULT_SUBSYSTEMS.get_or_init(|| configured_subsystems(&Config::default()))
}

/// The columns of the event log and of all subsystems whose values can be checked for damage.
pub(crate) fn encoded_columns() -> Vec<bowline_store::EncodedColumn> {
    let of_subsystems = default_subsystems().iter().flat_map(|subsystem| subsystem.encoded_columns());
    bowline_store::EncodedColumn::EVENT_LOG_COLUMNS.iter().chain(of_subsystems).copied().collect()
}

/// Returns the schema of the event log and of this binary's subsystems. A database may also contain the
/// tables of omitted subsystems.
pub fn schema() -> DatabaseSchema {
    schema_of(default_subsystems())
}

/// Returns the schema of the event log and of the given subsystems.
pub fn schema_of(parts: &[Box<dyn Subsystem>]) -> DatabaseSchema {
    let registered = parts
        .iter()
        .map(|part| SubsystemMigrations { subsystem: part.name(), migrations: part.migrations() });
    DatabaseSchema::with(&registered.collect::<Vec<_>>())
        .with_omitted_versions(optional::omitted_subsystems().flat_map(|part| part.migrations).copied())
}

/// Returns the available roles in list order.
pub(crate) fn roles() -> &'static [ProcessRole] {
    static ROLES: OnceLock<Vec<ProcessRole>> = OnceLock::new();
    ROLES.get_or_init(|| {
        let mut roles = vec![ProcessRole::GATEWAY];
        for role in default_subsystems().iter().map(|part| part.role()) {
            if !roles.contains(&role) {
                roles.push(role);
            }
        }
        roles
    })
}

/// Returns the OpenAPI document for everything that this binary serves on the main address. It is built once
/// per process.
pub(crate) fn openapi_document() -> &'static OpenApiDocumentCache {
    static OPENAPI_DOCUMENT: OnceLock<OpenApiDocumentCache> = OnceLock::new();
    OPENAPI_DOCUMENT.get_or_init(|| OpenApiDocumentCache::new(openapi_fragments()))
}

/// Returns the OpenAPI fragments for the subsystems' routes.
fn openapi_fragments() -> Vec<OpenApiFragment> {
    default_subsystems().iter().filter_map(|part| part.openapi_fragment()).collect()
}

/// Returns the OpenAPI document as JSON.
///
/// # Errors
/// Two subsystems define the same name, which is a bug.
pub fn openapi_json() -> Result<String, OpenApiDocumentError> {
    bowline_gateway::openapi_json(openapi_fragments())
}

/// Returns the names of the metrics that health endpoints and subsystems read.
pub(crate) fn consumed_metric_names() -> Vec<&'static str> {
    let own = bowline_gateway::METRICS_READ.iter().chain(&bowline_event_log::checks::METRICS_READ);
    own.chain(default_subsystems().iter().flat_map(|part| part.metrics_read())).copied().collect()
}

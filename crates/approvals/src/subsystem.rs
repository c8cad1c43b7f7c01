//! Integrates approvals into the node as a `Subsystem`: settings, tables, listener, health checks and audit.
//!
//! This module only wires components together and makes no decisions. While approvals are disabled, it
//! provides only the audit and erasure of documents and the re-encryption of secrets.

use std::sync::Arc;
use std::time::Duration;

use bowline_causation::calls::{self, ActionCallService};
use bowline_causation::{ActionKind, AutomationRegistry};
use bowline_deliveries::{DeliveryHandles, JobOwnerProvider};
use bowline_http::{AccessConfig, AccessControl, IpNetworkList};
use bowline_projection::{LeaderElection, Projector, ProjectorSettings};
use bowline_runtime::{NamedFinding, ShutdownSignal, async_trait};
use bowline_store::continuity::RestoreRule;
use bowline_store::sealed_columns::SealedColumn;
use bowline_store::{EncodedColumn, Migration, StoreError, StoreSnapshot, is_json};
use bowline_subsystem::{
    AuditFault, BuiltSubsystem, CheckContext, CheckName, FactSource, Subsystem, SubsystemDependencies,
    SubsystemError, SubsystemTasks,
};
use bowline_types::{Limits, Secret, StoreId, StreamId, TenantId, Timestamp};
use bowline_ves::Hash;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::casper::{ApprovalCasperClient, CasperSidecarSwitches, RegistrationDeployBuilder};
use crate::checks::requests::{self, OUTCOME_CHECKS, STUCK_CHECKS};
use crate::checks::{
    CHAIN_CHECKS, CHAIN_KEY, CasperSidecarHealth, DEADLINE_CHECKS, GRACE_SECS, STAFFING_CHECKS,
    understaffed_steps,
};
use crate::entity::{STORE_ID, approvals_stream};
use crate::erasure::ApprovalEraser;
use crate::explain::ApprovalExplainer;
use crate::listener::{ApprovalsListener, PROBE_PATHS, gateway_router, router};
use crate::messages::NotificationJobOwnerLookup;
use crate::service::{
    ApprovalDeadlineTask, ApprovalProjectionTask, ApprovalRestoreHandler, ApprovalService, CARRIED_TABLES,
    CasperRegistrationTask, NotificationTask, StartApprovalAction,
};
use crate::{
    ApprovalsProjection, Config, DocumentArchive, DocumentArchiveOpener, FOLLOWER, metrics, secrets, tables,
};

const NAME: &str = "approvals";

/// The file that holds the secret from which keys are derived, used if no setting provides one.
const KEY_FILE: &str = "approvals.key";

const SETTINGS: ProjectorSettings =
    ProjectorSettings { poll: Duration::from_secs(1), lease_ttl: Duration::from_secs(10) };

/// Settings that the approvals listener shares with the node's main listener.
#[derive(Debug, Clone, Default)]
pub struct ApprovalsNodeSettings {
    /// The settings for API keys, rate limits and proxies.
    pub access: AccessConfig,
    /// The per-request limits.
    pub limits: Limits,
    /// The fallback secret, used if `approvals.secrets_key` is not set.
    pub secrets_key: Option<Secret>,
    /// Opens the object store for documents. `None` if the node has no object store client.
    pub open_archive: Option<DocumentArchiveOpener>,
    /// Addresses from which programs may reconnect the chain's event stream without a credential, as programs
    /// on the node's own host may.
    pub trusted_networks: IpNetworkList,
    /// Whether the process is running an import. The subsystem then provides an [`ApprovalService`] for the
    /// import to use, even though it serves no requests.
    pub is_maintenance: bool,
}

/// The approvals subsystem and its settings.
#[derive(Debug)]
pub struct ApprovalsSubsystem {
    config: Config,
    node_settings: ApprovalsNodeSettings,
    /// Whether the node has deliveries and named actions.
    has_deliveries: bool,
}

impl ApprovalsSubsystem {
    /// Creates the subsystem with the given settings.
    pub fn new(config: Config, node_settings: ApprovalsNodeSettings) -> Self {
        Self { config, node_settings, has_deliveries: false }
    }

    /// Enables notifications and the approval of calls, which depend on deliveries and named actions.
    #[must_use]
    pub fn with_deliveries(self) -> Self {
        Self { has_deliveries: true, ..self }
    }

    /// Provides a store's people as the owners of their notification jobs.
    pub const OWNERS: JobOwnerProvider = JobOwnerProvider {
        open: |store| Arc::new(NotificationJobOwnerLookup::new(store)),
        count: |inspector| Box::pin(tables::messages::count_recipients(inspector)),
    };

    /// Opens the object store for documents, if one is configured.
    fn archive(&self) -> Result<Option<Arc<dyn DocumentArchive>>, SubsystemError> {
        let documents = &self.config.documents;
        if documents.location.is_none() {
            return Ok(None);
        }
        let opened = match self.node_settings.open_archive {
            Some(open) => open(documents),
            None => Err("this node has no client for an object store".to_owned()),
        };
        let setting_error =
            |problem| SubsystemError::Setting(format!("approvals.documents.location: {problem}"));
        opened.map(Some).map_err(setting_error)
    }

    /// Returns the encrypted columns that key rotation must cover. Without a secret, people's keys that are
    /// still encrypted under `approvals.key` are reported as unreadable.
    fn sealed_columns(
        &self,
        dependencies: &SubsystemDependencies<'_>,
        secret: Option<&Secret>,
    ) -> Result<Vec<SealedColumn>, SubsystemError> {
        if !self.has_deliveries {
            return Ok(Vec::new());
        }
        let handles = dependencies.automation.ports().resolve::<DeliveryHandles>(NAME)?;
        let mut columns = vec![secrets::senders_column(handles.deliveries.secrets_key())];
        if self.config.secrets_key.is_none() {
            let secret = secret.cloned().unwrap_or_else(|| Secret::new(""));
            columns
                .push(secrets::people_column(secrets::sealing_key(&dependencies.line.secrets_keys, &secret)));
        }
        Ok(columns)
    }

    fn configured_secret(&self) -> Option<&Secret> {
        self.config.secrets_key.as_ref().or(self.node_settings.secrets_key.as_ref())
    }

    /// Returns the secret from which keys are derived.
    fn secret(&self, dependencies: &SubsystemDependencies<'_>) -> Result<Secret, SubsystemError> {
        if let Some(secret) = self.configured_secret() {
            return Ok(secret.clone());
        }
        Ok(dependencies.keys.key(KEY_FILE)?)
    }
}

#[async_trait]
impl Subsystem for ApprovalsSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn problems(&self) -> Vec<String> {
        self.config.problems()
    }

    fn encoded_columns(&self) -> &'static [EncodedColumn] {
        &[
            EncodedColumn { table: "approval_entries", key: "entry_id", column: "body", is_valid: is_json },
            EncodedColumn { table: "approval_people", key: "person_id", column: "person", is_valid: is_json },
            EncodedColumn { table: "approval_news", key: "tenant_id", column: "news", is_valid: is_json },
            EncodedColumn {
                table: "approval_senders",
                key: "tenant_id",
                column: "sender",
                is_valid: is_json,
            },
            EncodedColumn {
                table: "approval_digests",
                key: "person_id",
                column: "digest",
                is_valid: is_json,
            },
        ]
    }

    fn migrations(&self) -> &'static [Migration] {
        tables::MIGRATIONS.migrations
    }

    fn restore_rules(&self) -> &'static [RestoreRule] {
        &[
            RestoreRule::Carried(&["approval_people", "approval_entries"], CARRIED_TABLES),
            RestoreRule::Emptied(&["approval_sessions"]),
            RestoreRule::Rewound(&[
                "approval_places",
                "approval_documents",
                "approval_senders",
                "approval_news",
                "approval_digests",
            ]),
        ]
    }

    fn key_files(&self) -> &'static [&'static str] {
        &[KEY_FILE]
    }

    fn reserved_stores(&self) -> &'static [StoreId] {
        &[STORE_ID]
    }

    fn checks(&self) -> Vec<CheckName> {
        let of_staff = bowline_subsystem::names(STAFFING_CHECKS);
        let of_chain = bowline_subsystem::names(CHAIN_CHECKS);
        let stuck = bowline_subsystem::names(STUCK_CHECKS);
        let outcomes = bowline_subsystem::names(OUTCOME_CHECKS);
        [bowline_subsystem::names(DEADLINE_CHECKS), stuck, outcomes, of_staff, of_chain].concat()
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        let mut checked = Vec::new();
        if context.wants_any(CHAIN_CHECKS) {
            let health = context.responses.node(&["health", "detailed"]).await;
            let chain = health.and_then(|health| CasperSidecarHealth::from_health(&health));
            checked = bowline_subsystem::run(CHAIN_CHECKS, &chain, context);
        }
        if context.wants_any(STAFFING_CHECKS) {
            let steps = match context.inspector {
                Ok(inspector) => {
                    let staffing = tables::staffing(inspector.as_ref()).await;
                    staffing
                        .and_then(|staffing| understaffed_steps(&staffing))
                        .map_err(|error| error.to_string())
                }
                Err(reason) => Err(reason.clone()),
            };
            checked.extend(bowline_subsystem::run(STAFFING_CHECKS, &steps, context));
        }
        checked.extend(requests::examine(context).await);
        if !context.wants_any(DEADLINE_CHECKS) {
            return checked;
        }
        let missed_before = Timestamp::from_micros(context.now.micros() - GRACE_SECS * 1_000_000);
        let timers = match context.inspector {
            Ok(inspector) => tables::timer_counts(inspector.as_ref(), missed_before)
                .await
                .map_err(|error| error.to_string()),
            Err(reason) => Err(reason.clone()),
        };
        checked.extend(bowline_subsystem::run(DEADLINE_CHECKS, &timers, context));
        checked
    }

    async fn audit(
        &self,
        snapshot: &mut dyn StoreSnapshot,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<AuditFault>, StoreError> {
        if of.is_some_and(|stream| stream.store_id != STORE_ID) {
            return Ok(Vec::new());
        }
        let damaged = tables::damaged_documents(snapshot, of.map(|stream| stream.tenant_id), limit).await?;
        let fault = |(tenant_id, kept, found): (TenantId, Hash, Hash)| AuditFault {
            kind: "document",
            stream: Some(approvals_stream(tenant_id)),
            sequence_number: None,
            subject: format!("document {kept}"),
            expected: format!("bytes with the SHA-256 {kept}"),
            found: format!("bytes with the SHA-256 {found}"),
        };
        Ok(damaged.into_iter().map(fault).collect())
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        let automation = &dependencies.automation;
        let is_enabled = self.config.enabled || self.config.address.is_some();
        automation.register_eraser(Arc::new(ApprovalEraser {
            journal: automation.journal().clone(),
            is_projected: is_enabled,
            archive: self.archive().map_err(|error| error.to_string()),
        }));
        let carry_over = |service| {
            Some(Arc::new(ApprovalRestoreHandler { engine: dependencies.line.store.engine(), service }) as _)
        };
        if self.node_settings.is_maintenance && is_enabled {
            let service = ApprovalService::new(
                dependencies.line.clone(),
                &self.secret(dependencies)?,
                self.config.clone(),
            );
            if self.has_deliveries {
                service.set_action_rules(
                    automation.ports().resolve::<DeliveryHandles>(NAME)?.deliveries.action_rules(),
                );
            }
            automation.ports().provide(Arc::new(service));
        }
        if !(dependencies.runs_here && is_enabled) {
            // Starting a request needs only the database and the shared secret, so workers and agent hosts can do it.
            let secret = if is_enabled { self.configured_secret() } else { None };
            let service = secret.map(|secret| {
                ApprovalService::with_archive(dependencies.line.clone(), secret, self.config.clone(), None)
            });
            if let Some(service) = service.clone() {
                register_action(service, automation);
            }
            let sealed_columns =
                self.sealed_columns(dependencies, self.node_settings.secrets_key.as_ref())?;
            return Ok(BuiltSubsystem {
                sealed_columns,
                carry_over: carry_over(service),
                ..BuiltSubsystem::default()
            });
        }
        metrics::declare();
        let line = &dependencies.line;
        let secret = self.secret(dependencies)?;
        let archive = self.archive()?;
        let service = ApprovalService::with_archive(line.clone(), &secret, self.config.clone(), archive);
        if self.has_deliveries {
            service.set_action_rules(
                automation.ports().resolve::<DeliveryHandles>(NAME)?.deliveries.action_rules(),
            );
            automation.ports().require::<dyn ActionCallService>(NAME);
        }
        register_action(service.clone(), automation);
        let ApprovalsNodeSettings { access, limits, trusted_networks, .. } = &self.node_settings;
        let access = AccessConfig { priority_paths: PROBE_PATHS.map(str::to_owned).into(), ..access.clone() };
        // This listener runs in addition to the main API listener and shares the node's memory with it.
        let own_limits = Limits { bytes_in_flight_max: limits.bytes_in_flight_max / 4, ..limits.clone() };
        let access =
            AccessControl::new(&access, own_limits, Arc::clone(&line.store), Arc::clone(&line.clock));
        let listener = match self.config.address {
            Some(address) => Some(
                ApprovalsListener::bind(address, &self.config.tls, limits, line.store.background()).await?,
            ),
            None => None,
        };
        let settings = &self.config.casper;
        let chain =
            settings.has_chain().then(|| ApprovalCasperClient::new(settings, &line.clock)).transpose();
        let chain = chain.map_err(SubsystemError::Setting)?;
        let openid = self.config.openid.client().map_err(SubsystemError::Setting)?;
        let facts =
            chain.iter().map(|chain| Arc::new(CasperHealthSource(chain.clone())) as Arc<dyn FactSource>);
        let facts = facts.collect();
        let streams = ShutdownSignal::new();
        let at_gateway = gateway_router(service.clone(), chain.clone(), openid.clone(), streams.clone());
        let routes = router(
            service.clone(),
            access,
            dependencies.metrics.clone(),
            chain.clone(),
            trusted_networks.clone(),
            openid,
        );
        let registrar = RegistrationDeployBuilder::new(settings);
        let store = Arc::clone(&line.store);
        let clock = Arc::clone(&line.clock);
        let projection = ApprovalsProjection::new(store.engine()).with_outcome_events(service.clone());
        let projector = Projector::new(projection, Arc::clone(&store), Arc::clone(&clock), SETTINGS);
        let leader = move |name: &str| {
            let store = Arc::clone(&store);
            let clock = Arc::clone(&clock);
            LeaderElection::new(store, clock, name, Uuid::new_v4(), SETTINGS.lease_ttl)
        };
        Ok(BuiltSubsystem {
            routes: Some(at_gateway),
            carry_over: carry_over(Some(service.clone())),
            sealed_columns: self.sealed_columns(dependencies, Some(&secret))?,
            lifecycle_sources: vec![Arc::new(ApprovalExplainer(service.clone()))],
            facts,
            start: Box::new(move |SubsystemTasks { followers, request_tasks }| {
                let shutdown = followers.shutdown().clone();
                let stopping = shutdown.clone();
                followers.spawn("approvals event streams", async move {
                    stopping.begun().await;
                    streams.begin();
                    Ok::<_, SubsystemError>(())
                });
                let of_rows = leader(&format!("projection/{FOLLOWER}"));
                let stopping = shutdown.clone();
                let mut projecting = ApprovalProjectionTask { projector, service: service.clone() };
                followers.spawn("approvals projection", async move {
                    of_rows.run(&mut projecting, &stopping).await;
                    Ok::<_, SubsystemError>(())
                });
                if let Some(chain) = chain {
                    followers.spawn(
                        "events of a Casper chain",
                        run_infallible(chain.clone().follow_events(shutdown.clone())),
                    );
                    if let Some(registrar) = registrar {
                        let mut registrations =
                            CasperRegistrationTask::new(service.clone(), chain, registrar);
                        let leader = leader("approvals/registrations");
                        let shutdown = shutdown.clone();
                        followers.spawn("approvals registrations", async move {
                            leader.run(&mut registrations, &shutdown).await;
                            Ok::<_, SubsystemError>(())
                        });
                    }
                }
                let of_messages = leader("approvals/messages");
                let stopping = shutdown.clone();
                let mut messages = NotificationTask(service.clone());
                followers.spawn("approvals messages", async move {
                    of_messages.run(&mut messages, &stopping).await;
                    Ok::<_, SubsystemError>(())
                });
                let leader = leader("approvals/deadlines");
                followers.spawn("approvals deadlines", async move {
                    leader.run(&mut ApprovalDeadlineTask(service), &shutdown).await;
                    Ok::<_, SubsystemError>(())
                });
                if let Some(listener) = listener {
                    listener.spawn(routes, request_tasks);
                }
            }),
            ..BuiltSubsystem::default()
        })
    }
}

fn register_action(service: ApprovalService, automation: &AutomationRegistry) {
    service.connect_automation(automation);
    let handler = Arc::new(StartApprovalAction { service, journal: automation.journal().clone() });
    automation.ports().provide::<dyn calls::CallApprovalService>(Arc::clone(&handler) as _);
    automation.register(ActionKind::StartApproval, handler);
}

/// Adapts a task that runs until shutdown and cannot fail.
async fn run_infallible(work: impl Future<Output = ()>) -> Result<(), SubsystemError> {
    work.await;
    Ok(())
}

/// Provides the chain's metrics for the node's health response.
#[derive(Debug)]
struct CasperHealthSource(ApprovalCasperClient);

#[async_trait]
impl FactSource for CasperHealthSource {
    fn key(&self) -> &'static str {
        CHAIN_KEY
    }

    fn is_public(&self) -> bool {
        false
    }

    async fn facts(&self) -> Result<Value, StoreError> {
        let Self(chain) = self;
        let CasperSidecarSwitches { use_sidecar, sse_enabled } = chain.switches();
        let (fallbacks, calls) = chain.recent_fallbacks();
        let sse_connected = chain.is_connected();
        Ok(json!(CasperSidecarHealth {
            use_sidecar,
            sse_enabled,
            sse_connected,
            calls,
            fallbacks: fallbacks.into()
        }))
    }
}

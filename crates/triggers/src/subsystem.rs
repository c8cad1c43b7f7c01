//! The triggers' `Subsystem` implementation, which bundles everything that the node, the gateway and the doctor
//! need from this crate.
//!
//! It contains only wiring. Triggers depend on the delivery handles, which the node provides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Router;
use bowline_causation::AgentSubscriptionService;
use bowline_deliveries::tables::{JobStore, QueueFacts};
use bowline_deliveries::{
    DeliveryHandles, DeliveryService, DestinationSenderLookup, JobOwnerProvider,
    ReadApprovalRequiredActionsFn,
};
use bowline_http::openapi::OpenApiFragment;
use bowline_runtime::{Clock, Fact, MetricsHandle, NamedFinding, async_trait};
use bowline_store::continuity::RestoreRule;
use bowline_store::{
    Diagnostics, EncodedColumn, EventLogStore, Migration, StoreError, StoreSnapshot, is_json,
};
use bowline_subsystem::{
    AuditFault, BuiltSubsystem, CheckContext, CheckName, FactSource, ProcessRole, Subsystem,
    SubsystemDependencies, SubsystemError, SubsystemTasks,
};
use bowline_types::{StoreId, StreamId};
use serde_json::{Value, json};

use crate::adoption::{self, TriggerDestinations};
use crate::audit::TriggerViolation;
use crate::checks::{CHECKS, TriggerFacts};
use crate::erasure::ConditionEraser;
use crate::metrics::RULES;
use crate::routes::{TriggerRoutes, page_routes, routes};
use crate::rules::StoredConditionState;
use crate::store_metrics::MatchingStoreMetrics;
use crate::tables::{MIGRATIONS, MatchingFacts, TriggerFilter, TriggerStore, findings, outages};
use crate::{
    Config, EndpointOutageMonitor, NOTIFICATIONS_STORE, TriggerHistorySource, TriggerJobOwners,
    TriggerService, audit, tables,
};

const NAME: &str = "triggers";

/// The file that holds the key for action secrets. The key that signs endpoint notifications is derived from
/// it.
const KEY_FILE: &str = "secrets.key";

/// The role of a process that runs matching.
const ROLE: ProcessRole = ProcessRole { name: "triggers", application_name: "event-processor" };

/// The triggers subsystem and its settings.
#[derive(Debug)]
pub struct TriggerSubsystem {
    config: Config,
    indexed_registries: Arc<BTreeMap<String, BTreeSet<String>>>,
    protecting_actions: ReadApprovalRequiredActionsFn,
}

impl TriggerSubsystem {
    /// Creates the subsystem.
    ///
    /// `followed` maps the names of what is indexed on EVM chains, which triggers may use as their registry,
    /// to their event types. The doctor compares the triggers' destinations with those of
    /// `protecting_actions`.
    pub fn new(
        config: Config,
        followed: BTreeMap<String, BTreeSet<String>>,
        protecting_actions: ReadApprovalRequiredActionsFn,
    ) -> Self {
        Self { config, indexed_registries: Arc::new(followed), protecting_actions }
    }

    /// The triggers of a store, as owners of jobs.
    pub const OWNERS: JobOwnerProvider = JobOwnerProvider {
        open: |store| Arc::new(TriggerJobOwners::new(store)),
        count: |inspector| Box::pin(async { Ok(MatchingFacts::read(inspector).await?.triggers) }),
    };
}

#[async_trait]
impl Subsystem for TriggerSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn role(&self) -> ProcessRole {
        ROLE
    }

    fn problems(&self) -> Vec<String> {
        self.config.problems()
    }

    fn encoded_columns(&self) -> &'static [EncodedColumn] {
        &[
            EncodedColumn {
                table: "trigger_actions",
                key: "trigger_id",
                column: "config",
                is_valid: is_json,
            },
            EncodedColumn {
                table: "trigger_conditions",
                key: "trigger_id",
                column: "config",
                is_valid: is_json,
            },
            EncodedColumn {
                table: "trigger_state",
                key: "trigger_id",
                column: "state_data",
                is_valid: |text| StoredConditionState::parse(text).is_some(),
            },
        ]
    }

    fn migrations(&self) -> &'static [Migration] {
        MIGRATIONS.migrations
    }

    fn restore_rules(&self) -> &'static [RestoreRule] {
        &[
            RestoreRule::Carried(
                &["triggers", "trigger_conditions", "trigger_actions", "trigger_authors"],
                &[crate::handle::carry::CHANGED_TRIGGERS],
            ),
            // The progress of matching, which belongs to the restored events.
            RestoreRule::Rewound(&[
                "trigger_state",
                "processed_events",
                "held_matching",
                "begun_events",
                "match_totals",
                "event_watches",
                "event_follows",
                "endpoint_outages",
            ]),
        ]
    }

    fn reserved_stores(&self) -> &'static [StoreId] {
        &[NOTIFICATIONS_STORE]
    }

    fn metrics_read(&self) -> &'static [&'static str] {
        &[RULES]
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        let about = "Rules that match events, and the actions that they run.";
        Some(OpenApiFragment::embedded(NAME, include_str!("../openapi.json")).with_tag("triggers", about))
    }

    fn checks(&self) -> Vec<CheckName> {
        bowline_subsystem::names(CHECKS)
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        if !context.wants_any(CHECKS) {
            return Vec::new();
        }
        let (matching, waiting_jobs) = match context.inspector {
            Ok(inspector) => read_table_facts(inspector.as_ref()).await,
            Err(reason) => (Err(reason.clone()), Err(reason.clone())),
        };
        let disabled_endpoints = match context.inspector {
            Ok(inspector) => {
                outages::recently_disabled(inspector.as_ref()).await.map_err(|error| error.to_string())
            }
            Err(reason) => Err(reason.clone()),
        };
        let inspector = context.inspector;
        let with_lenient_templates = inspect(inspector, findings::with_lenient_templates).await;
        let without_correlation = inspect(inspector, findings::without_correlation).await;
        let with_revoked_author = inspect(inspector, findings::with_revoked_author).await;
        let unadopted = match context.inspector {
            Ok(inspector) => adoption::inspect(inspector.as_ref(), self.protecting_actions)
                .await
                .map_err(|error| error.to_string()),
            Err(reason) => Err(reason.clone()),
        };
        let store = context.store.clone();
        let facts = TriggerFacts {
            store,
            matching,
            waiting_jobs,
            disabled_endpoints,
            with_lenient_templates,
            without_correlation,
            with_revoked_author,
            unadopted,
            now: context.now,
        };
        bowline_subsystem::run(CHECKS, &facts, context)
    }

    async fn audit(
        &self,
        snapshot: &mut dyn StoreSnapshot,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<AuditFault>, StoreError> {
        Ok(audit::find_violations(snapshot, of, limit).await?.into_iter().map(to_audit_fault).collect())
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        let automation = &dependencies.automation;
        let line = &dependencies.line;
        let handles = automation.ports().resolve::<DeliveryHandles>(NAME)?;
        let DeliveryHandles { deliveries, redis } = DeliveryHandles::clone(&handles);
        let (mut service, triggers) = TriggerService::build(
            &self.config,
            crate::TriggerDependencies {
                store: Arc::clone(&line.store),
                clock: Arc::clone(&line.clock),
                actions: deliveries.action_rules(),
                redis: redis.clone(),
                instance: dependencies.instance.clone(),
                indexed_registries: Arc::clone(&self.indexed_registries),
                ports: automation.ports().clone(),
            },
        )
        .map_err(SubsystemError::Setting)?;
        let fact_source = TriggerQueueFactSource {
            deliveries: deliveries.clone(),
            store: Arc::clone(&line.store),
            triggers: tables::open(&line.store.engine()),
            jobs: bowline_deliveries::tables::open(&line.store.engine()),
            clock: Arc::clone(&line.clock),
            metrics: dependencies.metrics.clone(),
        };
        let whole = MatchingStoreMetrics {
            store: Arc::clone(&line.store),
            deliveries: deliveries.clone(),
            runs_matching: dependencies.runs_here,
        };
        let outages = match dependencies.runs_here {
            true => {
                let secret = match &self.config.secrets_key {
                    Some(secret) => secret.clone(),
                    None => dependencies.keys.key(KEY_FILE)?,
                };
                Some(EndpointOutageMonitor::new(line.clone(), &secret, self.config.endpoint_failing_days_max))
            }
            false => None,
        };
        automation.ports().provide::<dyn AgentSubscriptionService>(Arc::new(triggers.clone()));
        automation.ports().provide(Arc::new(crate::TriggerImporter::new(&triggers, deliveries.clone())));
        let destinations =
            TriggerDestinations { engine: line.store.engine(), deliveries: deliveries.clone() };
        automation.ports().provide::<dyn DestinationSenderLookup>(Arc::new(destinations));
        let sealed_columns = vec![tables::sealed::action_secrets_column(deliveries.secrets_key())];
        let journal = automation.journal().clone();
        service.journal = Some(journal.clone());
        let author_watch = dependencies.runs_here.then(|| triggers.clone());
        let carry_over = Some(Arc::new(triggers.clone()) as _);
        let state = TriggerRoutes {
            triggers,
            deliveries,
            line: line.clone(),
            journal,
            automation: automation.clone(),
            redis,
        };
        automation.register_eraser(Arc::new(ConditionEraser(line.store.engine())));
        Ok(BuiltSubsystem {
            routes: Some(Router::from(routes()).merge(page_routes()).with_state(state)),
            lifecycle_sources: vec![Arc::new(TriggerHistorySource::new(Arc::clone(&line.store)))],
            facts: vec![Arc::new(fact_source)],
            sealed_columns,
            carry_over,
            store_metrics: vec![Arc::new(whole)],
            start: Box::new(move |SubsystemTasks { followers, .. }| {
                service.spawn_matching(followers);
                if let Some(triggers) = author_watch {
                    followers.spawn("trigger authors", triggers.watch_authors(followers.shutdown().clone()));
                }
                if let Some(outages) = outages {
                    followers.spawn("endpoint outages", outages.run(followers.shutdown().clone()));
                }
            }),
            ..BuiltSubsystem::default()
        })
    }
}

/// Returns the matching statistics and the number of waiting jobs.
async fn read_table_facts(inspector: &dyn Diagnostics) -> (Fact<MatchingFacts>, Fact<u64>) {
    let matching = MatchingFacts::read(inspector).await.map_err(|error| error.to_string());
    let queue = QueueFacts::read(inspector).await.map_err(|error| error.to_string());
    (matching, queue.and_then(|queue| queue.actions).map(|actions| actions.waiting))
}

fn to_audit_fault(found: TriggerViolation) -> AuditFault {
    let (stream, sequence_number) = found.position.unzip();
    AuditFault {
        kind: "trigger",
        stream,
        sequence_number,
        subject: found.subject,
        expected: found.fault.expected().to_owned(),
        found: found.found,
    }
}

/// Reports the number of triggers and the depth of their job queue.
#[derive(Debug)]
struct TriggerQueueFactSource {
    store: Arc<dyn EventLogStore>,
    triggers: Arc<dyn TriggerStore>,
    jobs: Arc<dyn JobStore>,
    clock: Arc<dyn Clock>,
    metrics: MetricsHandle,
    deliveries: DeliveryService,
}

#[async_trait]
impl FactSource for TriggerQueueFactSource {
    fn key(&self) -> &'static str {
        "deliveries"
    }

    fn is_public(&self) -> bool {
        true
    }

    async fn facts(&self) -> Result<Value, StoreError> {
        let now = self.clock.now();
        let depth = self.jobs.queue_depth(now).await?;
        let (_, triggers) = self
            .triggers
            .triggers(TriggerFilter { is_endpoint: Some(false), limit: 1, ..TriggerFilter::default() })
            .await?;
        let breakers = self.jobs.breakers(None).await?;
        let matched = tables::matched_events(&*self.store).await?;
        let secs = depth.oldest_due_at.map(|due| now.micros().saturating_sub(due.micros()) / 1_000_000);
        let readings = self.metrics.readings();
        Ok(json!({
            "triggers": triggers,
            "loaded": readings.sum(RULES).unwrap_or(0.0) as u64,
            "events_matched": matched,
            "waiting": depth.waiting,
            "due": depth.due,
            "running": depth.running,
            "dead": depth.dead,
            "oldest_due_secs": secs.map(|secs| u64::try_from(secs).unwrap_or(0)),
            "breakers_open": breakers.len(),
        }))
    }

    fn halted_work(&self) -> Vec<String> {
        self.deliveries.stall_reason().map(|cause| format!("deliveries: {cause}")).into_iter().collect()
    }
}

async fn inspect<'a, T, F: Future<Output = Result<T, StoreError>>>(
    inspector: &'a Fact<Arc<dyn Diagnostics>>,
    read: impl FnOnce(&'a dyn Diagnostics) -> F,
) -> Fact<T> {
    read(inspector.as_deref().map_err(String::clone)?).await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_openapi_is_current() {
        bowline_conformance::assert_openapi_is_current("openapi.json", &super::routes().into_openapi());
    }
}

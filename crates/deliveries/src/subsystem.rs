//! Integrates deliveries into the node as a [`Subsystem`], which provides everything that the node and the
//! `doctor` command need from this crate.
//!
//! This module only wires components together and makes no decisions. The node passes in the owners of jobs
//! ([`JobOwnerProvider`]). A subsystem whose users define actions gets the handles through a port.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bowline_causation::DeliveryIndex;
use bowline_outbound::guard::SimulatedTransport;
use bowline_runtime::{Clock, Fact, NamedFinding, TraceContext, async_trait, parse_secrets_key};
use bowline_store::continuity::RestoreRule;
use bowline_store::{
    Diagnostics, EncodedColumn, Engine, EventLogStore, Migration, StoreError, StoreSnapshot, is_json,
};
use bowline_subsystem::{
    AuditFault, BuiltSubsystem, CheckContext, CheckName, ExternalService, ProcessRole, Subsystem,
    SubsystemDependencies, SubsystemError, SubsystemTasks, TraceContextRecorder,
};
use bowline_types::{EventId, Secret, StreamId, TenantId};
use futures_util::future::BoxFuture;

use crate::audit::QueueViolation;
use crate::checks::{CHECKS, DeliveryFacts, RedisFacts};
use crate::erasure::JobEraser;
use crate::tables::{JobState, MIGRATIONS, QueueFacts, traces};
use crate::{
    Config, DeliveryHistorySource, DeliveryService, JobOwners, RedisConfig, RedisQueue, RedisSettings, audit,
};

const NAME: &str = "deliveries";

/// The file that holds the key that encrypts the secrets of actions.
const KEY_FILE: &str = "secrets.key";

/// The role of a process that delivers.
const ROLE: ProcessRole = ProcessRole { name: "worker", application_name: "action-workers" };

/// The name by which an operator refers to Redis as an external dependency.
const REDIS: &str = "redis";

/// The timeout for a response from Redis.
const REDIS_TIME_MAX: Duration = Duration::from_secs(3);

/// Extra time at shutdown, so that in-flight deliveries can end by themselves.
const GRACE_SECS: u64 = 2;

/// How a subsystem provides the job owners of its kind.
#[derive(Debug, Clone, Copy)]
pub struct JobOwnerProvider {
    /// Opens the owners in a store.
    pub open: fn(&Arc<dyn EventLogStore>) -> Arc<dyn JobOwners>,
    /// Counts the owners that a circuit breaker can block. It reads the database from outside the node.
    pub count: CountJobOwnersFn,
}

/// Counts owners in a database.
pub type CountJobOwnersFn = for<'a> fn(&'a dyn Diagnostics) -> BoxFuture<'a, Result<u64, StoreError>>;

/// The port through which other subsystems access deliveries.
#[derive(Debug, Clone)]
pub struct DeliveryHandles {
    /// The deliveries service, which also provides the rules for actions.
    pub deliveries: DeliveryService,
    /// Redis, if the node has one.
    pub redis: Option<RedisQueue>,
}

/// The settings of deliveries, collected from several sections of the configuration.
#[derive(Debug, Clone)]
pub struct DeliverySettings {
    /// `triggers.delivery`.
    pub delivery: Config,
    /// `triggers.secrets_key`. If it is absent, a key is generated on first start and stored in the data
    /// directory.
    pub secrets_key: Option<Secret>,
    /// `redis`.
    pub redis: RedisSettings,
}

/// The deliveries subsystem and its settings.
pub struct DeliverySubsystem {
    settings: DeliverySettings,
    owners: Vec<JobOwnerProvider>,
    /// A transport that replaces the network. It is `None` in a real node.
    transport: Option<Arc<dyn SimulatedTransport>>,
}

impl fmt::Debug for DeliverySubsystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeliverySubsystem").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl DeliverySubsystem {
    /// Creates the subsystem with the given settings and job owners.
    pub fn new(settings: DeliverySettings, owners: Vec<JobOwnerProvider>) -> Self {
        Self { settings, owners, transport: None }
    }

    /// Uses `transport` instead of the network, if it is set.
    #[must_use]
    pub fn with_transport(self, transport: Option<Arc<dyn SimulatedTransport>>) -> Self {
        Self { transport, ..self }
    }

    /// Returns the key that encrypts secrets: the configured one, or else the one in the data directory,
    /// which is generated if it is missing.
    fn secrets_key(&self, dependencies: &SubsystemDependencies<'_>) -> Result<[u8; 32], SubsystemError> {
        let key = match &self.settings.secrets_key {
            Some(key) => key.clone(),
            None => dependencies.keys.key(KEY_FILE)?,
        };
        let name = "triggers.secrets_key (BOWLINE_SECRETS_KEY, or DATA/secrets.key)";
        parse_secrets_key(key.reveal())
            .map_err(|problem| SubsystemError::Setting(format!("{name} {problem}")))
    }

    /// Counts the owners of all kinds.
    async fn count_owners(&self, inspector: &dyn Diagnostics) -> Result<u64, StoreError> {
        let mut owners = 0;
        for of_kind in &self.owners {
            owners += (of_kind.count)(inspector).await?;
        }
        Ok(owners)
    }

    /// Creates the Redis client, if Redis is configured. It sends no request yet, so a node can start while
    /// Redis is down.
    async fn redis(&self) -> Result<Option<RedisQueue>, SubsystemError> {
        let Some(url) = self.settings.redis.address() else { return Ok(None) };
        let queue = RedisQueue::connect(RedisConfig::from_url(url.reveal())).await;
        queue
            .map(Some)
            .map_err(|problem| SubsystemError::Setting(format!("redis.url (REDIS_URL): {problem}")))
    }
}

#[async_trait]
impl Subsystem for DeliverySubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn role(&self) -> ProcessRole {
        ROLE
    }

    /// Problems in `triggers.delivery` are reported by the section that contains it.
    fn problems(&self) -> Vec<String> {
        let mut problems = self.settings.redis.problems();
        if let Some(key) = &self.settings.secrets_key
            && let Err(problem) = parse_secrets_key(key.reveal())
        {
            problems.push(format!("triggers.secrets_key (BOWLINE_SECRETS_KEY) {problem}"));
        }
        problems
    }

    fn encoded_columns(&self) -> &'static [EncodedColumn] {
        &[
            EncodedColumn { table: "action_jobs", key: "job_id", column: "event", is_valid: is_json },
            EncodedColumn {
                table: "action_jobs",
                key: "job_id",
                column: "state",
                is_valid: |name| JobState::parse(name).is_some(),
            },
        ]
    }

    fn migrations(&self) -> &'static [Migration] {
        MIGRATIONS.migrations
    }

    fn restore_rules(&self) -> &'static [RestoreRule] {
        // A job that runs again has the same ID, and follows its owner's carried-over state.
        &[RestoreRule::Rewound(&[
            "action_jobs",
            "job_tags",
            "action_results",
            "circuit_breaker_state",
            "destination_breakers",
            "event_traces",
            "job_order",
            "partial_emails",
        ])]
    }

    fn key_files(&self) -> &'static [&'static str] {
        &[KEY_FILE]
    }

    fn checks(&self) -> Vec<CheckName> {
        bowline_subsystem::names(CHECKS)
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        if !context.wants_any(CHECKS) {
            return Vec::new();
        }
        let redis = match context.external_services.get(REDIS) {
            Some(url) => Some(redis_facts(url).await),
            None => None,
        };
        let (queue, owners) = match context.inspector {
            Ok(inspector) => {
                (QueueFacts::read(inspector.as_ref()).await, self.count_owners(inspector.as_ref()).await)
            }
            Err(reason) => {
                let facts = DeliveryFacts {
                    queue: Err(reason.clone()),
                    owner_count: Err(reason.clone()),
                    redis,
                    now: context.now,
                };
                return bowline_subsystem::run(CHECKS, &facts, context);
            }
        };
        let queue = queue.map_err(|e| e.to_string());
        let owners = owners.map_err(|e| e.to_string());
        let facts = DeliveryFacts { queue, owner_count: owners, redis, now: context.now };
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
        let redis = self.redis().await?;
        let deliveries = DeliveryService::build_with_rotating_key(
            self.transport.clone(),
            &self.settings.delivery,
            crate::DeliveryDependencies {
                store: Arc::clone(&line.store),
                clock: Arc::clone(&line.clock),
                queue: redis.clone(),
                owners: self.owners.iter().map(|owners| (owners.open)(&line.store)).collect(),
                secrets_key: self.secrets_key(dependencies)?,
                instance: dependencies.instance.clone(),
            },
            &line.secrets_keys,
            Some(automation.clone()),
        )
        .map_err(SubsystemError::Setting)?;
        automation.ports().provide::<dyn DeliveryIndex>(Arc::new(DeliveryHistorySource::new(&line.store)));
        automation.register_eraser(Arc::new(JobEraser { line: line.clone(), redis: redis.clone() }));
        automation
            .ports()
            .provide(Arc::new(DeliveryHandles { deliveries: deliveries.clone(), redis: redis.clone() }));
        let traces = TraceContextWriter { engine: line.store.engine(), clock: Arc::clone(&line.clock) };
        let neighbours =
            redis.into_iter().map(|redis| Arc::new(RedisDependency(redis)) as Arc<dyn ExternalService>);
        let hosted = dependencies.store_is_shared.then(|| deliveries.clone());
        Ok(BuiltSubsystem {
            lifecycle_sources: vec![Arc::new(DeliveryHistorySource::new(&line.store))],
            external_services: neighbours.collect(),
            traces: Some(Arc::new(traces)),
            grace: Duration::from_secs(self.settings.delivery.drain_secs + GRACE_SECS),
            start: Box::new(move |SubsystemTasks { followers, .. }| deliveries.spawn_workers(followers)),
            start_without_role: Box::new(move |SubsystemTasks { followers, .. }| {
                if let Some(deliveries) = hosted {
                    deliveries.spawn_hosted_workers(followers);
                }
            }),
            ..BuiltSubsystem::default()
        })
    }
}

fn to_audit_fault(found: QueueViolation) -> AuditFault {
    let (stream, sequence_number) = found.position.unzip();
    AuditFault {
        kind: "queue",
        stream,
        sequence_number,
        subject: found.subject,
        expected: found.fault.expected().to_owned(),
        found: found.found,
    }
}

/// Writes to the table of traces on behalf of the gateway.
#[derive(Debug)]
struct TraceContextWriter {
    engine: Engine,
    clock: Arc<dyn Clock>,
}

#[async_trait]
impl TraceContextRecorder for TraceContextWriter {
    async fn record_trace_context(
        &self,
        tenant_id: TenantId,
        events: Vec<EventId>,
        context: TraceContext,
    ) -> Result<(), StoreError> {
        traces::save(&self.engine, tenant_id, events, context, self.clock.now()).await
    }
}

/// This process's Redis, as a dependency whose health can be checked.
#[derive(Debug)]
struct RedisDependency(RedisQueue);

#[async_trait]
impl ExternalService for RedisDependency {
    fn name(&self) -> &'static str {
        REDIS
    }

    async fn ping(&self) -> Result<(), String> {
        self.0.ping().await.map_err(|error| error.to_string())
    }
}

async fn redis_facts(url: &str) -> Fact<RedisFacts> {
    let query = async {
        let queue = RedisQueue::connect(RedisConfig::from_url(url)).await?;
        queue.memory_bytes().await
    };
    let query = tokio::time::timeout(REDIS_TIME_MAX, query).await;
    let query = query.map_err(|_| format!("no response within {} ms", REDIS_TIME_MAX.as_millis()))?;
    query.map(|memory_bytes| RedisFacts { memory_bytes }).map_err(|error| error.to_string())
}

//! The feature gate, which ensures that no node runs on data that it would misread.
//!
//! Code calls [`require`] before it stores something that an earlier release does not understand. The first
//! use checks every node of the database and every member of the cluster, and then raises the level of both,
//! after which earlier releases cannot start. Later uses cost one in-memory lookup. Levels never decrease,
//! except through a restore.

mod catalog;
mod nodes;
mod rollback;
mod usage;

use std::fmt::{self, Debug};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use bowline_runtime::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep_until};

pub use self::catalog::{Feature, Release};
pub(crate) use self::nodes::report_level_sql;
pub use self::nodes::{APPLICATION_NAMES, NodeFeatureLevel};
pub use self::rollback::{RollbackError, roll_back_postgres, roll_back_sqlite};
pub(crate) use self::usage::{FEATURES_SINCE, record_prior_usage_on_sqlite};
pub use self::usage::{FeatureUsage, usage};
use crate::{Engine, StoreError};

/// How long other nodes get to reconnect after a database outage, before they are treated as absent.
const RECONNECT_GRACE: Duration = Duration::from_secs(3);

/// A feature was not used, because these nodes do not support it. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpgradeIncompleteError {
    /// The feature.
    pub feature: Feature,
    /// The nodes to upgrade or remove.
    pub nodes: Vec<NodeFeatureLevel>,
}

/// The log of the cluster that this node is a member of.
#[async_trait]
pub trait ClusterLog: Debug + Send + Sync {
    /// The log's level in this member's replica.
    fn level(&self) -> u32;

    /// Every member, including unreachable ones.
    async fn members(&self) -> Vec<NodeFeatureLevel>;

    /// Raises the log to the feature's level. It MUST fail unless every member supports that level.
    async fn raise(&self, feature: Feature) -> Result<(), StoreError>;
}

/// One process's view of the gate.
#[derive(Debug, Default)]
pub(crate) struct FeatureGate {
    used: Mutex<Vec<Feature>>,
    cluster: OnceLock<Weak<dyn ClusterLog>>,
    disconnected_at: Mutex<Option<Instant>>,
    /// Held during a feature's first use. If that use is rejected, the requests that waited for this lock get
    /// the same rejection, so that they do not exhaust the connection pool.
    rejection: tokio::sync::Mutex<Option<(Instant, UpgradeIncompleteError)>>,
}

/// Allows the use of a feature, and records it. It MUST NOT be called within a transaction.
///
/// # Errors
/// [`StoreError::UpgradeIncomplete`] if a node would misread the feature.
pub fn require(engine: &Engine, feature: Feature) -> BoxFuture<'_, Result<(), StoreError>> {
    async move {
        let gate = gate(engine);
        let arrived_at = Instant::now();
        if gate.has_used(feature) {
            return Ok(());
        }
        let mut rejection = gate.rejection.lock().await;
        if gate.has_used(feature) {
            return Ok(());
        }
        if let Some((_, shared)) =
            rejection.as_ref().filter(|(at, last)| *at > arrived_at && last.feature == feature)
        {
            return Err(shared.clone().into());
        }
        let result = enable_on_first_use(engine, feature).await;
        if let Err(StoreError::UpgradeIncomplete(incomplete)) = &result {
            *rejection = Some((Instant::now(), UpgradeIncompleteError::clone(incomplete)));
        }
        result
    }
    .boxed()
}

/// Records the use of a feature that affects only this node's own files. It prevents a rollback, but
/// other nodes are not checked, because they do not read those files.
pub fn record(engine: &Engine, feature: Feature) -> BoxFuture<'_, Result<(), StoreError>> {
    async move {
        if !gate(engine).has_used(feature) {
            engine
                .transact(move |tx| {
                    Box::pin(async move { usage::insert(&mut tx.connection(), feature).await })
                })
                .await?;
            lock(&gate(engine).used).push(feature);
        }
        Ok(())
    }
    .boxed()
}

/// Attaches a cluster's log, so that the feature gate also checks and raises that log's level.
pub fn attach_cluster(engine: &Engine, log: Weak<dyn ClusterLog>) {
    gate(engine).cluster.get_or_init(|| log);
}

/// The attached log, if this node is a cluster member.
pub fn cluster(engine: &Engine) -> Option<Arc<dyn ClusterLog>> {
    gate(engine).cluster.get()?.upgrade()
}

async fn enable_on_first_use(engine: &Engine, feature: Feature) -> Result<(), StoreError> {
    let log = cluster(engine).filter(|log| log.level() < feature.level());
    if let Some(log) = &log {
        require_support(feature, log.members().await, Release::OLDEST.level)?;
    }
    if let Engine::Postgres(store) = engine
        && !usage(store).await?.includes(feature)
    {
        let disconnected_at = *lock(&gate(engine).disconnected_at);
        if let Some(disconnected_at) = disconnected_at {
            sleep_until(disconnected_at + RECONNECT_GRACE).await;
        }
        nodes::require_upgraded(store, feature).await?;
    }
    if let Some(log) = log {
        log.raise(feature).await?;
    }
    record(engine, feature).await
}

/// Fails if one of the nodes does not support the feature. A node that reports no level is treated as having
/// `assumed_level`.
pub fn require_support(
    feature: Feature,
    mut nodes: Vec<NodeFeatureLevel>,
    assumed_level: u32,
) -> Result<(), StoreError> {
    nodes.retain(|node| node.level.unwrap_or(assumed_level) < feature.level());
    if nodes.is_empty() { Ok(()) } else { Err(UpgradeIncompleteError { feature, nodes }.into()) }
}

fn gate(engine: &Engine) -> &FeatureGate {
    match engine {
        Engine::Sqlite(store) => &store.features,
        Engine::Postgres(store) => &store.features,
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl FeatureGate {
    /// Records that this process has lost its listening session. Other nodes may have lost theirs too.
    pub(crate) fn record_disconnection(&self) {
        *lock(&self.disconnected_at) = Some(Instant::now());
    }

    fn has_used(&self, feature: Feature) -> bool {
        lock(&self.used).contains(&feature)
    }
}

impl fmt::Display for UpgradeIncompleteError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.feature {
            Feature::FINALIZED => write!(formatter, "finalizing the upgrade")?,
            Feature { name, .. } => write!(formatter, "the feature `{name}`")?,
        }
        let nodes: Vec<_> = self.nodes.iter().map(NodeFeatureLevel::to_string).collect();
        write!(
            formatter,
            " needs feature level {} on every node, but {}",
            self.feature.level(),
            nodes.join(", and ")
        )
    }
}

impl From<UpgradeIncompleteError> for StoreError {
    fn from(incomplete: UpgradeIncompleteError) -> Self {
        Self::UpgradeIncomplete(Box::new(incomplete))
    }
}

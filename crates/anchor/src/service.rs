//! The anchoring process. It acquires the lease and works for as long as it holds it. Another process takes
//! over when it stops or dies.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bowline_projection::{LeaderElection, LeaderTask};
use bowline_runtime::{Clock, ShutdownSignal, TaskSupervisor, async_trait};
use bowline_store::{EventLogStore, Lease, StoreError};
use metrics::gauge;
use uuid::Uuid;

use crate::config::{AnchorChainSettings, Config};
use crate::handle::{AnchorHandle, AnchorSharedState, seconds_between};
use crate::metrics::{IN_FLIGHT, LEADER, OLDEST_AGE, PENDING};
use crate::stages::AnchorStageObserver;
use crate::tables;
use crate::term::AnchorLeaseTerm;
use bowline_evm::EvmRpcClient;

/// The name of the anchoring lease.
pub const LEASE: &str = "anchors";

/// The dependencies of anchoring.
#[derive(Debug, Clone)]
pub struct AnchorDependencies {
    /// The store that holds commitments and their anchors.
    pub store: Arc<dyn EventLogStore>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// An observer of anchoring stages, for tests. Always `None` in a node.
    pub observer: Option<Arc<dyn AnchorStageObserver>>,
}

/// The anchoring process, not yet running.
#[derive(Debug)]
pub struct AnchorService {
    shared: Arc<AnchorSharedState>,
    observer: Option<Arc<dyn AnchorStageObserver>>,
}

impl AnchorService {
    /// Builds the service without starting it or querying the chain.
    ///
    /// # Errors
    /// Returns a description of an invalid setting.
    pub fn build(config: &Config, dependencies: AnchorDependencies) -> Result<(Self, AnchorHandle), String> {
        crate::metrics::declare();
        let AnchorDependencies { store, clock, observer } = dependencies;
        let chain = config.chain()?;
        let chain = chain.map(|chain| {
            let rpc = EvmRpcClient::new(
                "anchor",
                &chain.addresses,
                config.time_limits(),
                Some(config.chain_id),
                &clock,
            )?;
            Ok::<_, String>((chain, rpc))
        });
        let shared = Arc::new(AnchorSharedState {
            config: config.clone(),
            tables: tables::open(&store.engine()),
            store,
            clock,
            chain: chain.transpose()?,
            holder: Uuid::new_v4(),
            lease: Mutex::new(None),
            problem: Mutex::new(None),
            round_started_at: Mutex::new(None),
        });
        Ok((Self { shared: Arc::clone(&shared), observer }, AnchorHandle(shared)))
    }

    /// Starts the task if anchoring is configured.
    pub fn spawn(self, tasks: &TaskSupervisor) {
        if self.shared.chain.is_some() {
            tasks.spawn("anchors", self.run(tasks.shutdown().clone()));
        }
    }

    /// Anchors until shutdown begins.
    ///
    /// # Errors
    /// Currently never fails, because every failure is retried.
    pub async fn run(self, shutdown: ShutdownSignal) -> Result<(), StoreError> {
        let Some(chain) = self.shared.chain.clone() else {
            shutdown.begun().await;
            return Ok(());
        };
        let AnchorSharedState { config, store, clock, holder, .. } = &*self.shared;
        let ttl = Duration::from_secs(config.lease_secs);
        let leader = LeaderElection::new(Arc::clone(store), Arc::clone(clock), LEASE, *holder, ttl);
        let mut anchoring =
            AnchorLeaderTask { shared: Arc::clone(&self.shared), chain, observer: self.observer };
        leader.run(&mut anchoring, &shutdown).await;
        *self.shared.lease() = None;
        gauge!(LEADER).set(0.0);
        Ok(())
    }
}

/// The work of the process that holds the lease.
struct AnchorLeaderTask {
    shared: Arc<AnchorSharedState>,
    chain: (AnchorChainSettings, EvmRpcClient),
    observer: Option<Arc<dyn AnchorStageObserver>>,
}

#[async_trait]
impl LeaderTask for AnchorLeaderTask {
    async fn lead(&mut self, lease: &Lease) {
        *self.shared.lease() = Some(lease.clone());
        gauge!(LEADER).set(1.0);
        tracing::info!(
            component = "anchor",
            epoch = lease.epoch,
            "This process acquired the anchoring lease"
        );
        let chain = self.chain.clone();
        AnchorLeaseTerm::new(Arc::clone(&self.shared), chain, lease.clone(), self.observer.clone())
            .run()
            .await;
    }

    /// Updates the backlog metrics while another process holds the lease.
    async fn on_standby(&mut self) {
        update_backlog_metrics(&self.shared).await.ok();
    }

    fn on_term_end(&mut self, lease: &Lease) {
        tracing::warn!(
            component = "anchor",
            epoch = lease.epoch,
            "This process no longer holds the anchoring lease"
        );
        // Clear the problem, because the next holder may not have it.
        *self.shared.lease() = None;
        *self.shared.lock_problem() = None;
        gauge!(LEADER).set(0.0);
    }

    fn on_lease_error(&mut self, error: &StoreError) {
        tracing::warn!(component = "anchor", %error, "Failed to acquire the lease");
    }
}

/// Updates the backlog metrics.
pub(crate) async fn update_backlog_metrics(
    shared: &AnchorSharedState,
) -> Result<crate::tables::AnchorBacklog, StoreError> {
    let backlog = shared.tables.anchor_backlog().await?;
    gauge!(PENDING).set(backlog.pending as f64);
    gauge!(IN_FLIGHT).set(backlog.in_flight as f64);
    let age = backlog.oldest.map_or(0, |oldest| seconds_between(oldest, shared.clock.now()));
    gauge!(OLDEST_AGE).set(age as f64);
    Ok(backlog)
}

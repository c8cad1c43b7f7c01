//! Runs anchoring rounds for one term of the lease. Each round tracks non-final sends, reconciles anchor
//! marks with the chain, and sends due commitments. It rereads the state of the store and the chain, so an
//! interrupted round loses nothing.
//!
//! Only one transaction is unmined at a time, and the next is built after it is mined. The account's nonce
//! therefore always matches the chain's count, and each call can be simulated against a contract that has all
//! earlier commitments.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use crate::tables::{ANCHORS_CHANGED, AnchorSendState, AnchorStore, AnchorTarget};
use bowline_runtime::Clock;
use bowline_store::{EventLogStore, Lease};
use bowline_types::{EvmAddress, StreamId};
use metrics::{counter, gauge};
use tokio::time::Instant;

use crate::code::AnchorFailureCode;
use crate::config::AnchorChainSettings;
use crate::handle::{AnchorSharedState, seconds_between};
use crate::metrics::{BALANCE, ERRORS};
use crate::pricing::FeeOfferState;
use crate::registry::AnchorContractClient;
use crate::round_failure::AnchorRoundFailure;
use crate::service::update_backlog_metrics;
use crate::stages::{AnchorStage, AnchorStageObserver};
use crate::status::AnchoringProblem;
use bowline_evm::EvmRpcClient;

/// Maximum backoff after a failed round.
const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// Interval between updates of the backlog metrics.
const METRICS_INTERVAL: Duration = Duration::from_secs(5);

/// The suggested fix when the settings and the store name different contracts.
const SWITCH_TARGET_HINT: &str = "restore SET_REGISTRY_ADDRESS and L2_CHAIN_ID, or run `bowline anchors switch` to re-anchor everything in the new contract";

/// Whether work remains after a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AnchorRoundOutcome {
    /// More work can be done immediately.
    Again,
    /// Nothing to do before the next poll.
    Idle,
}

/// The anchoring state that persists between rounds while this process holds the lease.
#[derive(Debug)]
pub(crate) struct AnchorLeaseTerm {
    pub(crate) shared: Arc<AnchorSharedState>,
    pub(crate) lease: Lease,
    pub(crate) chain: AnchorChainSettings,
    rpc: EvmRpcClient,
    observer: Option<Arc<dyn AnchorStageObserver>>,
    /// The contract, cached once it has been validated.
    registry: Option<AnchorContractClient>,
    reconciled_at: Option<Instant>,
    /// The stream and position up to which older marks have been checked against a contract that does not
    /// track order.
    pub(crate) reconcile_cursor: Option<(StreamId, u64)>,
    mined_checked_at: Option<Instant>,
    metrics_updated_at: Option<Instant>,
    /// Whether all pending commitments are treated as due, because some of them became due.
    draining: bool,
    /// The epoch of the last wake-up that was handled.
    handled_wake_epoch: u64,
    consecutive_failures: u32,
    /// Maximum number of commitments in the next transaction. It is reduced after the chain rejects a
    /// transaction.
    pub(crate) next_batch_max: AtomicUsize,
    /// The number of consecutive transactions that were mined but reverted.
    pub(crate) reverts: AtomicU32,
    pub(crate) offer: FeeOfferState,
}

impl AnchorLeaseTerm {
    pub(crate) fn new(
        shared: Arc<AnchorSharedState>,
        connection: (AnchorChainSettings, EvmRpcClient),
        lease: Lease,
        observer: Option<Arc<dyn AnchorStageObserver>>,
    ) -> Self {
        let (chain, rpc) = connection;
        let wake_epoch = shared.store.changes().epoch(ANCHORS_CHANGED);
        Self {
            shared,
            lease,
            chain,
            rpc,
            observer,
            registry: None,
            reconciled_at: None,
            reconcile_cursor: None,
            mined_checked_at: None,
            metrics_updated_at: None,
            draining: false,
            handled_wake_epoch: wake_epoch,
            consecutive_failures: 0,
            next_batch_max: AtomicUsize::new(usize::MAX),
            reverts: AtomicU32::new(0),
            offer: FeeOfferState::unknown(),
        }
    }

    /// Runs rounds until the lease is lost.
    pub(crate) async fn run(&mut self) {
        let mut changes = self.store().changes().watch();
        loop {
            let began = Instant::now();
            let delay = match self.run_round().await {
                Ok(round) => {
                    self.record_success();
                    if round == AnchorRoundOutcome::Again {
                        Duration::ZERO
                    } else {
                        self.shared.config.poll_interval()
                    }
                }
                Err(setback) if setback.code == AnchorFailureCode::LeaseLost => return,
                Err(setback) => self.record_failure(setback),
            };
            *self.shared.lock_round_started_at() = Some(began);
            if self.metrics_updated_at.is_none_or(|at| at.elapsed() >= METRICS_INTERVAL) {
                update_backlog_metrics(&self.shared).await.ok();
                self.metrics_updated_at = Some(Instant::now());
            }
            let until = Instant::now() + delay;
            while tokio::time::timeout_at(until, changes.changed()).await.is_ok() {
                let epoch = self.store().changes().epoch(ANCHORS_CHANGED);
                if epoch != self.handled_wake_epoch {
                    self.handled_wake_epoch = epoch;
                    self.draining = true;
                    self.consecutive_failures = 0;
                    break;
                }
            }
        }
    }

    async fn run_round(&mut self) -> Result<AnchorRoundOutcome, AnchorRoundFailure> {
        let registry = self.registry().await?;
        let sends = self.tables().live_sends().await?;
        let has_open = sends.iter().any(|send| send.state == AnchorSendState::Open);
        let poll = Duration::from_secs(self.shared.config.finality_poll_secs);
        let mined_due = self.mined_checked_at.is_none_or(|at| at.elapsed() >= poll);
        if has_open || (mined_due && !sends.is_empty()) {
            let head = self.rpc().latest_block().await?.number();
            let mut still_open = false;
            let lowest = sends.iter().filter_map(|send| send.nonce).min();
            for send in sends {
                if send.state == AnchorSendState::Open || mined_due {
                    let is_lowest = send.nonce == lowest;
                    still_open |=
                        self.track_send(&registry, send, head, is_lowest).await? == AnchorSendState::Open;
                }
            }
            self.mined_checked_at = mined_due.then(Instant::now).or(self.mined_checked_at);
            if still_open {
                return Ok(AnchorRoundOutcome::Idle);
            }
        }
        let reconcile = Duration::from_secs(self.shared.config.reconcile_secs);
        if self.reconciled_at.is_none_or(|at| at.elapsed() >= reconcile) {
            self.reconcile(&registry).await?;
            self.reconciled_at = Some(Instant::now());
        }
        self.draining |= self.is_due().await?;
        if !self.draining {
            return Ok(AnchorRoundOutcome::Idle);
        }
        let round = self.send_next(&registry).await?;
        self.draining = round == AnchorRoundOutcome::Again;
        Ok(round)
    }

    async fn is_due(&self) -> Result<bool, AnchorRoundFailure> {
        let config = &self.shared.config;
        let waiting = self.tables().pending_streams(1).await?;
        let Some(oldest) = waiting.first() else { return Ok(false) };
        if seconds_between(oldest.oldest, self.shared.clock.now()) >= config.interval_secs {
            return Ok(true);
        }
        Ok(self.tables().anchor_backlog().await?.pending >= config.batch_threshold)
    }

    /// Returns the contract, validating it and its chain on first use.
    async fn registry(&mut self) -> Result<AnchorContractClient, AnchorRoundFailure> {
        if let Some(registry) = &self.registry {
            return Ok(registry.clone());
        }
        let target = self.target();
        let registry = AnchorContractClient::detect(self.rpc().clone(), target).await?;
        if !registry.is_committer(self.sender()).await? {
            let message = format!("{} may not commit to the contract {}", self.sender(), target.contract);
            let fix = "ask the contract's owner to call setCommitter for the account, or set SEQUENCER_PRIVATE_KEY to a committer's key";
            return Err(AnchorRoundFailure::new(AnchorFailureCode::NotCommitter, message, fix));
        }
        self.ensure_target_matches(target).await?;
        gauge!(BALANCE).set(f64::from(self.rpc().balance(self.sender()).await?));
        self.registry = Some(registry.clone());
        Ok(registry)
    }

    /// Ensures that the configured contract is the one that the store anchors to.
    async fn ensure_target_matches(&self, target: AnchorTarget) -> Result<(), AnchorRoundFailure> {
        match self.tables().anchor_target().await? {
            Some(chosen) if chosen == target => Ok(()),
            // Choosing a target would remove the marks reported by an external anchoring service.
            None if self.tables().anchor_backlog().await?.anchored > 0 => {
                let message = "commitments are marked as anchored by an external service".to_owned();
                Err(AnchorRoundFailure::new(AnchorFailureCode::TargetChanged, message, SWITCH_TARGET_HINT))
            }
            None => {
                Ok(self.tables().choose_anchor_target(&self.lease, target, self.shared.clock.now()).await?)
            }
            Some(chosen) => {
                let message = format!(
                    "the store anchors to {} on chain {}, but the settings specify {} on chain {}",
                    chosen.contract, chosen.chain_id, target.contract, target.chain_id
                );
                Err(AnchorRoundFailure::new(AnchorFailureCode::TargetChanged, message, SWITCH_TARGET_HINT))
            }
        }
    }

    fn record_success(&mut self) {
        // A reverted transaction costs gas, so the backoff keeps growing until one succeeds.
        if self.reverts.load(Ordering::Relaxed) == 0 {
            self.consecutive_failures = 0;
        }
        if let Some(problem) = self.shared.lock_problem().take() {
            tracing::info!(component = "anchor", code = problem.code, "Anchoring resumed");
        }
    }

    /// Records a failed round as the current problem and returns the delay before the next round.
    fn record_failure(&mut self, failure: AnchorRoundFailure) -> Duration {
        let AnchorRoundFailure { code, message, fix, retry_ms } = failure;
        counter!(ERRORS, "code" => code.as_str()).increment(1);
        // This process's cached state of the chain and the contract may be outdated.
        self.registry = None;
        self.mined_checked_at = None;
        let mut problem = self.shared.lock_problem();
        let known = problem.as_ref().filter(|known| known.code == code.as_str()).map(|known| known.since);
        if known.is_none() {
            tracing::warn!(
                component = "anchor",
                code = code.as_str(),
                cause = message,
                fix,
                "Anchoring is delayed; retrying"
            );
        }
        let since = known.unwrap_or_else(|| self.shared.clock.now());
        *problem =
            Some(AnchoringProblem { code: code.as_str().to_owned(), message, fix: fix.to_owned(), since });
        drop(problem);
        let backoff = self
            .shared
            .config
            .poll_interval()
            .mul_f64(1.5_f64.powi(self.consecutive_failures.min(40).cast_signed()));
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
        backoff.max(Duration::from_millis(retry_ms.unwrap_or(0))).min(BACKOFF_MAX)
    }

    /// Notifies the observer, if any, that a stage was reached.
    pub(crate) async fn reached(&self, stage: AnchorStage) {
        if let Some(observer) = &self.observer {
            observer.reached(stage).await;
        }
    }

    pub(crate) fn store(&self) -> &dyn EventLogStore {
        self.shared.store.as_ref()
    }

    pub(crate) fn tables(&self) -> &dyn AnchorStore {
        self.shared.tables.as_ref()
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        self.shared.clock.as_ref()
    }

    pub(crate) fn rpc(&self) -> &EvmRpcClient {
        &self.rpc
    }

    pub(crate) fn sender(&self) -> EvmAddress {
        self.chain.wallet.address()
    }

    pub(crate) fn target(&self) -> AnchorTarget {
        AnchorTarget { chain_id: self.shared.config.chain_id, contract: self.chain.contract }
    }
}

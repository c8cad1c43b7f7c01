//! Anchoring during one term of the lease, in rounds: follow the sends that are not final, compare the marks with the chain,
//! send due commitments. Each round reads the state of the store and of the chain again, so an interrupted round loses nothing.
//!
//! One transaction at a time waits for a block; the next one is made when it is mined. So the account's nonce is
//! always the chain's own count, and a contract that knows everything before can be asked what a call would do.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use crate::tables::{ANCHORS, AnchorStore, AnchorTarget, SendState};
use bowline_runtime::Clock;
use bowline_store::{Lease, LineStore};
use bowline_types::{EvmAddress, StreamId};
use metrics::{counter, gauge};
use tokio::time::Instant;

use crate::code::SetbackCode;
use crate::config::Chain;
use crate::handle::{Inner, seconds_between};
use crate::metrics::{BALANCE, ERRORS};
use crate::pricing::Offer;
use crate::registry::Registry;
use crate::service::show_backlog;
use crate::setback::Setback;
use crate::stages::{AnchorStage, StageObserver};
use crate::status::Trouble;
use bowline_evm::Rpc;

/// The longest pause after a round that failed.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// The pause between two updates of the backlog's metrics.
const SHOW_PERIOD: Duration = Duration::from_secs(5);

/// The fix if the settings and the store name different contracts.
const SWITCH: &str = "restore SET_REGISTRY_ADDRESS and L2_CHAIN_ID, or run `bowline anchors switch` to re-anchor everything in the new contract";

/// Whether a round left more to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Round {
    /// There is more to do at once.
    Again,
    /// Nothing to do before the next poll.
    Idle,
}

/// Anchoring while this process holds the lease, with the state that lasts from round to round.
#[derive(Debug)]
pub(crate) struct AnchorTerm {
    pub(crate) shared: Arc<Inner>,
    pub(crate) lease: Lease,
    pub(crate) chain: Chain,
    rpc: Rpc,
    observer: Option<Arc<dyn StageObserver>>,
    /// The contract, once it was found to be the right one.
    registry: Option<Registry>,
    reconciled: Option<Instant>,
    /// Up to which position of which stream older marks were compared with a contract that knows no order.
    pub(crate) compared: Option<(StreamId, u64)>,
    looked_at_mined: Option<Instant>,
    shown: Option<Instant>,
    /// Everything pending is due, since some of it was.
    draining: bool,
    /// The epoch of the last wake-up that was acted on.
    heard: u64,
    setbacks: u32,
    /// Commitments of the next transaction at most: fewer after the chain has refused one.
    pub(crate) room: AtomicUsize,
    /// Transactions in a row that were reverted in their blocks.
    pub(crate) reverts: AtomicU32,
    pub(crate) offer: Offer,
}

impl AnchorTerm {
    pub(crate) fn new(
        shared: Arc<Inner>,
        (chain, rpc): (Chain, Rpc),
        lease: Lease,
        observer: Option<Arc<dyn StageObserver>>,
    ) -> Self {
        let heard = shared.store.changes().epoch(ANCHORS);
        Self {
            shared,
            lease,
            chain,
            rpc,
            observer,
            registry: None,
            reconciled: None,
            compared: None,
            looked_at_mined: None,
            shown: None,
            draining: false,
            heard,
            setbacks: 0,
            room: AtomicUsize::new(usize::MAX),
            reverts: AtomicU32::new(0),
            offer: Offer::unknown(),
        }
    }

    /// Works until the lease is lost.
    pub(crate) async fn run(&mut self) {
        let mut changes = self.store().changes().watch();
        loop {
            let began = Instant::now();
            let pause = match self.round().await {
                Ok(round) => {
                    self.recovered();
                    if round == Round::Again { Duration::ZERO } else { self.shared.config.poll() }
                }
                Err(setback) if setback.code == SetbackCode::LeaseLost => return,
                Err(setback) => self.set_back(setback),
            };
            *self.shared.round_began() = Some(began);
            if self.shown.is_none_or(|at| at.elapsed() >= SHOW_PERIOD) {
                show_backlog(&self.shared).await.ok();
                self.shown = Some(Instant::now());
            }
            let until = Instant::now() + pause;
            while tokio::time::timeout_at(until, changes.changed()).await.is_ok() {
                let epoch = self.store().changes().epoch(ANCHORS);
                if epoch != self.heard {
                    (self.heard, self.draining, self.setbacks) = (epoch, true, 0);
                    break;
                }
            }
        }
    }

    async fn round(&mut self) -> Result<Round, Setback> {
        let registry = self.registry().await?;
        let sends = self.tables().live_sends().await?;
        let has_open = sends.iter().any(|send| send.state == SendState::Open);
        let poll = Duration::from_secs(self.shared.config.finality_poll_secs);
        let mined_due = self.looked_at_mined.is_none_or(|at| at.elapsed() >= poll);
        if has_open || (mined_due && !sends.is_empty()) {
            let head = self.rpc().latest().await?.number();
            let mut still_open = false;
            let lowest = sends.iter().filter_map(|send| send.nonce).min();
            for send in sends {
                if send.state == SendState::Open || mined_due {
                    let is_lowest = send.nonce == lowest;
                    still_open |= self.follow(&registry, send, head, is_lowest).await? == SendState::Open;
                }
            }
            self.looked_at_mined = mined_due.then(Instant::now).or(self.looked_at_mined);
            if still_open {
                return Ok(Round::Idle);
            }
        }
        let reconcile = Duration::from_secs(self.shared.config.reconcile_secs);
        if self.reconciled.is_none_or(|at| at.elapsed() >= reconcile) {
            self.reconcile(&registry).await?;
            self.reconciled = Some(Instant::now());
        }
        self.draining |= self.is_due().await?;
        if !self.draining {
            return Ok(Round::Idle);
        }
        let round = self.send_next(&registry).await?;
        self.draining = round == Round::Again;
        Ok(round)
    }

    async fn is_due(&self) -> Result<bool, Setback> {
        let config = &self.shared.config;
        let waiting = self.tables().pending_streams(1).await?;
        let Some(oldest) = waiting.first() else { return Ok(false) };
        if seconds_between(oldest.oldest, self.shared.clock.now()) >= config.interval_secs {
            return Ok(true);
        }
        Ok(self.tables().anchor_backlog().await?.pending >= config.batch_threshold)
    }

    /// The contract, after it was made sure that it is the right one on the right chain.
    async fn registry(&mut self) -> Result<Registry, Setback> {
        if let Some(registry) = &self.registry {
            return Ok(registry.clone());
        }
        let target = self.target();
        let registry = Registry::find(self.rpc().clone(), target).await?;
        if !registry.allows(self.sender()).await? {
            let message = format!("{} may not commit to the contract {}", self.sender(), target.contract);
            let fix = "ask the contract's owner to call setCommitter for the account, or set SEQUENCER_PRIVATE_KEY to a committer's key";
            return Err(Setback::new(SetbackCode::NotCommitter, message, fix));
        }
        self.agree_on(target).await?;
        gauge!(BALANCE).set(f64::from(self.rpc().balance(self.sender()).await?));
        self.registry = Some(registry.clone());
        Ok(registry)
    }

    /// The contract of the settings must be the one that the store's anchors go to.
    async fn agree_on(&self, target: AnchorTarget) -> Result<(), Setback> {
        match self.tables().anchor_target().await? {
            Some(chosen) if chosen == target => Ok(()),
            // The choice would drop the marks that an external anchoring service reported.
            None if self.tables().anchor_backlog().await?.anchored > 0 => {
                let message = "commitments are marked as anchored by an external service".to_owned();
                Err(Setback::new(SetbackCode::TargetChanged, message, SWITCH))
            }
            None => {
                Ok(self.tables().choose_anchor_target(&self.lease, target, self.shared.clock.now()).await?)
            }
            Some(chosen) => {
                let message = format!(
                    "the store anchors to {} on chain {}, but the settings specify {} on chain {}",
                    chosen.contract, chosen.chain_id, target.contract, target.chain_id
                );
                Err(Setback::new(SetbackCode::TargetChanged, message, SWITCH))
            }
        }
    }

    fn recovered(&mut self) {
        // A reverted transaction costs gas, so the pauses keep growing until one succeeds.
        if self.reverts.load(Ordering::Relaxed) == 0 {
            self.setbacks = 0;
        }
        if let Some(trouble) = self.shared.trouble().take() {
            tracing::info!(component = "anchor", code = trouble.code, "Anchoring resumed");
        }
    }

    /// Records a setback as the present trouble; returns the pause before the next round.
    fn set_back(&mut self, setback: Setback) -> Duration {
        let Setback { code, message, fix, retry_ms } = setback;
        counter!(ERRORS, "code" => code.as_str()).increment(1);
        // This process's cached state of the chain and the contract may be outdated.
        (self.registry, self.looked_at_mined) = (None, None);
        let mut trouble = self.shared.trouble();
        let known = trouble.as_ref().filter(|known| known.code == code.as_str()).map(|known| known.since);
        if known.is_none() {
            tracing::warn!(
                component = "anchor",
                code = code.as_str(),
                cause = message,
                fix,
                "Anchoring is held up, retrying"
            );
        }
        let since = known.unwrap_or_else(|| self.shared.clock.now());
        *trouble = Some(Trouble { code: code.as_str().to_owned(), message, fix: fix.to_owned(), since });
        drop(trouble);
        let grown = self.shared.config.poll().mul_f64(1.5_f64.powi(self.setbacks.min(40).cast_signed()));
        self.setbacks = self.setbacks.saturating_add(1);
        grown.max(Duration::from_millis(retry_ms.unwrap_or(0))).min(PAUSE_MAX)
    }

    /// Tells the observer, if there is one, that a stage was reached.
    pub(crate) async fn reached(&self, stage: AnchorStage) {
        if let Some(observer) = &self.observer {
            observer.reached(stage).await;
        }
    }

    pub(crate) fn store(&self) -> &dyn LineStore {
        self.shared.store.as_ref()
    }

    pub(crate) fn tables(&self) -> &dyn AnchorStore {
        self.shared.tables.as_ref()
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        self.shared.clock.as_ref()
    }

    pub(crate) fn rpc(&self) -> &Rpc {
        &self.rpc
    }

    pub(crate) fn sender(&self) -> EvmAddress {
        self.chain.wallet.address()
    }

    pub(crate) fn target(&self) -> AnchorTarget {
        AnchorTarget { chain_id: self.shared.config.chain_id, contract: self.chain.contract }
    }
}

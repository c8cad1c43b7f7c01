//! The anchoring API for other crates: read the status, request an anchor, verify one against the chain,
//! retry a blocked stream, and record reports from an external anchoring service.
//!
//! A handle works on every node of a store, including nodes that do not anchor. It records the request in the
//! store and wakes the anchoring process.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::tables::{
    AnchorBacklog, AnchorFilter, AnchorReportOutcome, AnchorRow, AnchorSend, AnchorSendState, AnchorStore,
    AnchorTarget, ReportedAnchor,
};
use bowline_http::ReadScope;
use bowline_runtime::Clock;
use bowline_store::{CommitmentRecord, EventLogStore, Lease, StoreError};
use bowline_types::{BatchId, StreamId, Timestamp};
use bowline_ves::Commitment;
use tokio::time::Instant;
use uuid::Uuid;

use crate::code::AnchorFailureCode;
use crate::config::{AnchorChainSettings, Config};
use crate::error::AnchorError;
use crate::registry::{AnchorContractClient, AnchorContractKind};
use crate::service::LEASE;
use crate::status::{
    AnchorChainState, AnchorLeaseHolder, AnchoringProblem, BlockedAnchorStream, InFlightAnchorTransaction,
    NodeAnchoringStatus,
};
use bowline_evm::EvmRpcClient;

/// Maximum number of sends and of blocked streams listed in a status.
const STATUS_ITEMS_MAX: usize = 100;

/// Timeout for the chain queries of a status request.
const STATUS_TIME_MAX: Duration = Duration::from_secs(5);

/// Poll interval while a request waits for an anchor.
const WAIT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The state of a requested anchor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnchorProgress {
    /// The anchor was already final before the request.
    AlreadyAnchored,
    /// The anchor is final.
    Anchored,
    /// The transaction is in a block that may still be reorged.
    Mined,
    /// The transaction is waiting to be mined.
    Sent,
    /// The anchoring process has not picked up the commitment yet.
    Pending,
}

impl AnchorProgress {
    /// Returns the name used in API responses.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AlreadyAnchored => "already_anchored",
            Self::Anchored => "anchored",
            Self::Mined => "mined",
            Self::Sent => "sent",
            Self::Pending => "pending",
        }
    }
}

/// The result of an anchor request.
#[derive(Debug, Clone)]
pub struct AnchorOutcome {
    /// The anchor's state.
    pub progress: AnchorProgress,
    /// The commitment.
    pub record: CommitmentRecord,
    /// The send that contains the commitment, if any.
    pub send: Option<AnchorSend>,
}

/// The chain's record of a commitment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OnChainVerification {
    /// Whether this exact commitment is on chain.
    pub on_chain: bool,
    /// The contract that was queried.
    pub target: AnchorTarget,
    /// The kind of contract.
    pub kind: AnchorContractKind,
    /// The block number, or `None` if the contract does not record it.
    pub block_number: Option<u64>,
    /// The number of blocks after that block.
    pub confirmations: Option<u64>,
    /// The chain's latest block number.
    pub head_block: u64,
}

/// The state that the service and its handles share.
#[derive(Debug)]
pub(crate) struct AnchorSharedState {
    pub(crate) config: Config,
    pub(crate) store: Arc<dyn EventLogStore>,
    pub(crate) tables: Arc<dyn AnchorStore>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) chain: Option<(AnchorChainSettings, EvmRpcClient)>,
    /// This process's ID as a lease holder.
    pub(crate) holder: Uuid,
    pub(crate) lease: Mutex<Option<Lease>>,
    pub(crate) problem: Mutex<Option<AnchoringProblem>>,
    /// The start time of the last completed round. `trouble` holds that round's result.
    pub(crate) round_started_at: Mutex<Option<Instant>>,
}

impl AnchorSharedState {
    pub(crate) fn lease(&self) -> MutexGuard<'_, Option<Lease>> {
        self.lease.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn lock_problem(&self) -> MutexGuard<'_, Option<AnchoringProblem>> {
        self.problem.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn lock_round_started_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.round_started_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the configured anchor target.
    pub(crate) fn configured_target(&self) -> Option<AnchorTarget> {
        let (chain, _) = self.chain.as_ref()?;
        Some(AnchorTarget { chain_id: self.config.chain_id, contract: chain.contract })
    }
}

/// The anchoring API for other crates. Cheap to clone.
#[derive(Debug, Clone)]
pub struct AnchorHandle(pub(crate) Arc<AnchorSharedState>);

impl AnchorHandle {
    /// Returns whether anchoring is configured on this node.
    pub fn is_configured(&self) -> bool {
        self.0.chain.is_some()
    }

    /// Returns the number of confirmations required for finality.
    pub fn confirmations_needed(&self) -> u64 {
        self.0.config.finality_confirmations
    }

    /// Returns the problem that currently blocks all anchoring, as far as this process knows.
    pub fn current_problem(&self) -> Option<AnchoringProblem> {
        self.0.lock_problem().clone()
    }

    /// Returns the anchoring status.
    ///
    /// # Errors
    /// Returns store errors. Chain errors are reported within the status.
    pub async fn status(&self) -> Result<NodeAnchoringStatus, StoreError> {
        let AnchorSharedState { config, store, tables, clock, .. } = &*self.0;
        let chain = tokio::time::timeout(STATUS_TIME_MAX, self.chain_state()).await;
        let chain =
            chain.unwrap_or_else(|_| Err(format!("no response within {} s", STATUS_TIME_MAX.as_secs())));
        let configured = self.0.configured_target();
        let chosen = tables.anchor_target().await?;
        let backlog = tables.anchor_backlog().await?;
        let sends = tables.live_sends().await?;
        let blocks = tables.blocked_streams(STATUS_ITEMS_MAX).await?;
        let lease = store.lease(LEASE).await?;
        let head = chain.as_ref().ok().map(|chain| chain.block_number);
        Ok(NodeAnchoringStatus {
            configured: self.is_configured(),
            chain_id: configured.map(|target| target.chain_id),
            contract: configured.map(|target| target.contract),
            sender: self.0.chain.as_ref().map(|(chain, _)| chain.wallet.address()),
            chosen_chain_id: chosen.map(|target| target.chain_id),
            chosen_contract: chosen.map(|target| target.contract),
            endpoints: self.0.chain.as_ref().map(|(_, rpc)| rpc.endpoints()).unwrap_or_default(),
            chain,
            holder: lease.map(|lease| AnchorLeaseHolder {
                holder: lease.holder,
                is_this_process: lease.holder == self.0.holder,
                expires_at: lease.expires_at,
            }),
            pending: backlog.pending,
            under_way: backlog.in_flight,
            anchored: backlog.anchored,
            oldest_secs: backlog.oldest.map(|oldest| seconds_between(oldest, clock.now())),
            transactions: sends
                .iter()
                .take(STATUS_ITEMS_MAX)
                .map(|send| to_in_flight_transaction(send, head))
                .collect(),
            blocked: blocks.into_iter().map(to_blocked_stream).collect(),
            trouble: self.current_problem(),
            interval_secs: config.interval_secs,
            finality_confirmations: config.finality_confirmations,
            replace_after_secs: config.replace_after_secs,
            fee_cap_wei: config.fee_cap().to_string(),
        })
    }

    async fn chain_state(&self) -> Result<AnchorChainState, String> {
        let (chain, rpc) = self.0.chain.as_ref().ok_or("anchoring is not set up")?;
        let rpc = rpc.without_chain_check();
        let text = |error: bowline_evm::EvmRpcError| error.to_string();
        let chain_id = rpc.chain_id().await.map_err(text)?;
        let block = rpc.latest_block().await.map_err(text)?;
        let sender = chain.wallet.address();
        let balance = rpc.balance(sender).await.map_err(text)?;
        let target = AnchorTarget { chain_id, contract: chain.contract };
        let registry = AnchorContractClient::detect(rpc.clone(), target).await;
        let may_commit = match &registry {
            Ok(registry) => registry.is_committer(sender).await.ok(),
            Err(_) => None,
        };
        Ok(AnchorChainState {
            chain_id,
            block_number: block.number(),
            block_time: timestamp_from_secs(block.timestamp()),
            base_fee_wei: block.base_fee().map(|fee| fee.to_string()),
            kind: registry.as_ref().ok().map(AnchorContractClient::kind),
            contract_problem: registry.err().map(|error| error.to_string()),
            may_commit,
            balance_wei: balance.to_string(),
        })
    }

    /// Requests immediate anchoring of a commitment and waits up to `wait` for it to be mined.
    ///
    /// # Errors
    /// See [`AnchorError`]. The commitment stays pending and is anchored once the problem is resolved.
    pub async fn anchor(&self, batch_id: BatchId, wait: Duration) -> Result<AnchorOutcome, AnchorError> {
        let store = &self.0.store;
        let record = store.commitment(batch_id).await?.ok_or(AnchorError::NoCommitment(batch_id))?;
        if record.anchor.is_some() {
            return self.progress(record, AnchorProgress::AlreadyAnchored).await;
        }
        if !self.is_configured() {
            return Err(AnchorError::NotConfigured);
        }
        self.0.tables.wake_anchoring().await?;
        let requested_at = Instant::now();
        let deadline = requested_at + wait;
        loop {
            let record = store.commitment(batch_id).await?.ok_or(AnchorError::NoCommitment(batch_id))?;
            let found = self.progress(record, AnchorProgress::Anchored).await?;
            let is_over = Instant::now() >= deadline;
            match found.progress {
                AnchorProgress::Pending | AnchorProgress::Sent if !is_over => {
                    self.fail_if_blocked(&found, requested_at).await?;
                    tokio::time::sleep(WAIT_POLL_INTERVAL).await;
                }
                _ => return Ok(found),
            }
        }
    }

    async fn progress(
        &self,
        record: CommitmentRecord,
        if_marked: AnchorProgress,
    ) -> Result<AnchorOutcome, AnchorError> {
        let sends = self.0.tables.sends_of(record.commitment.batch_id).await?;
        let send = current_send(sends, record.anchor.is_some());
        let progress = match (&record.anchor, send.as_ref().map(|send| send.state)) {
            (Some(_), _) => if_marked,
            (None, Some(AnchorSendState::Mined)) => AnchorProgress::Mined,
            (None, Some(AnchorSendState::Open)) => AnchorProgress::Sent,
            (None, Some(AnchorSendState::Anchored | AnchorSendState::Void) | None) => AnchorProgress::Pending,
        };
        Ok(AnchorOutcome { progress, record, send })
    }

    /// Returns an error if a problem is blocking the anchor, so that the request does not wait needlessly.
    async fn fail_if_blocked(&self, found: &AnchorOutcome, requested_at: Instant) -> Result<(), AnchorError> {
        let stream = found.record.commitment.stream;
        let blocks = self.0.tables.blocked_streams(STATUS_ITEMS_MAX).await?;
        if let Some(block) = blocks.into_iter().find(|block| block.stream == stream) {
            let fix = "see `bowline anchors status`; `bowline anchors retry` retries the stream".to_owned();
            return Err(AnchorError::Refused { code: block.code, message: block.message, fix });
        }
        // An earlier problem may have been resolved, so only a round that began after the request counts.
        let tried = self.0.lock_round_started_at().is_some_and(|began| began >= requested_at);
        if tried && let Some(AnchoringProblem { code, message, fix, .. }) = self.current_problem() {
            return Err(AnchorError::Refused { code, message, fix });
        }
        Ok(())
    }

    /// Verifies a commitment against the chain.
    ///
    /// # Errors
    /// See [`AnchorError`].
    pub async fn verify(&self, batch_id: BatchId) -> Result<OnChainVerification, AnchorError> {
        let record = self.0.store.commitment(batch_id).await?.ok_or(AnchorError::NoCommitment(batch_id))?;
        let (_, rpc) = self.0.chain.as_ref().ok_or(AnchorError::NotConfigured)?;
        let target = self.0.configured_target().ok_or(AnchorError::NotConfigured)?;
        let registry = AnchorContractClient::detect(rpc.clone(), target).await?;
        verify_one(&registry, rpc, &record.commitment).await.map_err(AnchorError::from)
    }

    /// Unblocks one stream, or all streams, for an immediate retry. Returns the number of streams that were
    /// blocked.
    ///
    /// # Errors
    /// Returns store errors.
    pub async fn retry(&self, stream: Option<StreamId>) -> Result<u64, StoreError> {
        self.0.tables.unblock_anchors(stream).await
    }

    /// Makes the configured contract the anchor target. Commitments that it does not have are anchored there
    /// from the beginning.
    ///
    /// # Errors
    /// Returns [`AnchorError::NotHolder`] if another process holds the lease. Also fails if the contract does
    /// not exist.
    pub async fn switch_target(&self) -> Result<AnchorTarget, AnchorError> {
        let (chain, rpc) = self.0.chain.as_ref().ok_or(AnchorError::NotConfigured)?;
        let target = self.0.configured_target().ok_or(AnchorError::NotConfigured)?;
        let sender = chain.wallet.address();
        if !AnchorContractClient::detect(rpc.clone(), target).await?.is_committer(sender).await? {
            let message = format!("{sender} may not commit to the contract {}", target.contract);
            let fix = "ask the contract's owner to call setCommitter for the account first".to_owned();
            return Err(AnchorError::Refused {
                code: AnchorFailureCode::NotCommitter.as_str().to_owned(),
                message,
                fix,
            });
        }
        let lease = self.0.lease().clone().ok_or(AnchorError::NotHolder)?;
        self.0.tables.choose_anchor_target(&lease, target, self.0.clock.now()).await?;
        tracing::warn!(component = "anchor", chain_id = target.chain_id, contract = %target.contract, "Anchoring switched to another contract");
        self.0.tables.wake_anchoring().await?;
        Ok(target)
    }

    /// Returns a stream's commitments in chain order, each with its anchor.
    ///
    /// # Errors
    /// Returns store errors.
    pub async fn rows(&self, filter: AnchorFilter) -> Result<Vec<AnchorRow>, StoreError> {
        self.0.tables.anchor_rows(filter).await
    }

    /// Returns every send that has contained the commitment, oldest first.
    ///
    /// # Errors
    /// Returns store errors.
    pub async fn sends_of(&self, batch_id: BatchId) -> Result<Vec<AnchorSend>, StoreError> {
        self.0.tables.sends_of(batch_id).await
    }

    /// Returns an event's effective commitment, which is the latest one that covers it.
    ///
    /// # Errors
    /// Returns store errors.
    pub(crate) async fn commitment_covering(
        &self,
        stream: StreamId,
        number: u64,
    ) -> Result<Option<CommitmentRecord>, StoreError> {
        self.0.store.commitment_covering(stream, number).await
    }

    /// Returns the numbers of pending, in-flight and final anchors.
    ///
    /// # Errors
    /// Returns store errors.
    pub async fn backlog(&self) -> Result<AnchorBacklog, StoreError> {
        self.0.tables.anchor_backlog().await
    }

    /// Returns the blocked streams.
    pub(crate) async fn blocked_streams(
        &self,
        limit: usize,
    ) -> Result<Vec<crate::tables::AnchorStreamBlockage>, StoreError> {
        self.0.tables.blocked_streams(limit).await
    }

    /// Returns the chain's latest block number, or `None` if the chain cannot be queried.
    pub(crate) async fn head_block(&self) -> Option<u64> {
        let (_, rpc) = self.0.chain.as_ref()?;
        rpc.latest_block().await.ok().map(|block| block.number())
    }

    /// Returns pending commitments of all streams, oldest first, and their total count.
    ///
    /// # Errors
    /// Returns store errors.
    pub async fn pending(
        &self,
        scope: ReadScope,
        limit: usize,
    ) -> Result<(Vec<CommitmentRecord>, u64), StoreError> {
        self.0.tables.pending(scope, limit).await
    }

    /// Records a report from an external anchoring service. A node that does its own anchoring rejects
    /// reports, because the two would conflict.
    ///
    /// # Errors
    /// Returns [`AnchorError::AnchorsItself`] or a store error.
    pub async fn record_reported_anchor(
        &self,
        report: ReportedAnchor,
    ) -> Result<AnchorReportOutcome, AnchorError> {
        if self.is_configured() {
            return Err(AnchorError::AnchorsItself);
        }
        Ok(self.0.tables.report_anchor(report, self.0.clock.now()).await?)
    }
}

/// Returns the send that currently holds a commitment. A final send counts only if the commitment is marked
/// as anchored. Otherwise, the chain has lost it or the anchor target has changed since.
pub fn current_send(sends: Vec<AnchorSend>, is_marked: bool) -> Option<AnchorSend> {
    let holds = |send: &AnchorSend| match send.state {
        AnchorSendState::Open | AnchorSendState::Mined => true,
        AnchorSendState::Anchored => is_marked,
        AnchorSendState::Void => false,
    };
    sends.into_iter().rev().find(holds)
}

/// Looks up one commitment in the contract.
pub(crate) async fn verify_one(
    registry: &AnchorContractClient,
    rpc: &EvmRpcClient,
    commitment: &Commitment,
) -> Result<OnChainVerification, crate::registry::AnchorContractError> {
    let head_block = rpc.latest_block().await?.number();
    let block = registry.anchored_blocks(&[commitment]).await?.into_iter().next().flatten();
    let block_number = block.filter(|block| *block > 0);
    Ok(OnChainVerification {
        on_chain: block.is_some(),
        target: registry.target(),
        kind: registry.kind(),
        block_number,
        confirmations: block_number.map(|block| head_block.saturating_sub(block)),
        head_block,
    })
}

fn to_in_flight_transaction(send: &AnchorSend, head: Option<u64>) -> InFlightAnchorTransaction {
    let newest = send.transactions.last().map(|transaction| transaction.tx_hash);
    let block_number = send.mined.map(|mined| mined.block_number).filter(|block| *block > 0);
    InFlightAnchorTransaction {
        send_id: send.send_id,
        state: send.state,
        nonce: send.nonce,
        tx_hash: send.mined.and_then(|mined| mined.tx_hash).or(newest),
        transactions: send.transactions.len() as u64,
        commitments: send.batch_ids.len() as u64,
        created_at: send.created_at,
        block_number,
        confirmations: block_number.and_then(|block| head?.checked_sub(block)),
    }
}

fn to_blocked_stream(block: crate::tables::AnchorStreamBlockage) -> BlockedAnchorStream {
    let crate::tables::AnchorStreamBlockage { stream, batch_id, code, message, since } = block;
    BlockedAnchorStream { stream, batch_id, code, message, since }
}

pub(crate) fn timestamp_from_secs(seconds: u64) -> Timestamp {
    Timestamp::from_micros(i64::try_from(seconds.saturating_mul(1_000_000)).unwrap_or(i64::MAX))
}

pub(crate) fn seconds_between(earlier: Timestamp, later: Timestamp) -> u64 {
    u64::try_from(later.micros().saturating_sub(earlier.micros()) / 1_000_000).unwrap_or(0)
}

//! The storage interface of the anchoring outbox.
//!
//! Every write by the anchoring process carries its [`Lease`] and fails with [`StoreError::LeaseLost`] if
//! another process has taken the lease since. A takeover waits for in-flight writes.

pub(crate) mod audit;
mod conditions;
mod outbox;
mod postgres;
mod progress;
mod records;
mod send;
mod sqlite;
mod store;
mod target;

use bowline_runtime::async_trait;
use bowline_types::{BatchId, StreamId, Timestamp};
use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::sync::Arc;
use uuid::Uuid;

pub use self::records::{
    AnchorBacklog, AnchorFilter, AnchorReportOutcome, AnchorRow, AnchorSend, AnchorSendChange,
    AnchorSendOrigin, AnchorSendState, AnchorStreamBlockage, AnchorTarget, AnchorTransaction,
    AnchoredFlagMismatch, LatestAnchoredCommitment, MinedTransactionInfo, PendingAnchorStream,
    ReportedAnchor,
};
use bowline_http::ReadScope;
use bowline_store::{ChangeKind, CommitmentRecord, Engine, Lease, StoreError};

/// The change notification that wakes the anchoring process.
pub const ANCHORS_CHANGED: ChangeKind = ChangeKind::new("anchors");

/// Opens the anchor tables in the given database.
pub fn open(engine: &Engine) -> Arc<dyn AnchorStore> {
    Arc::new(store::SqlAnchorStore(engine.clone()))
}

/// Persistent storage for anchors.
#[async_trait]
pub trait AnchorStore: Debug + Send + Sync + 'static {
    /// Returns the contract that this store anchors to, or `None` if none has been chosen yet.
    async fn anchor_target(&self) -> Result<Option<AnchorTarget>, StoreError>;

    /// Makes `target` the contract that anchors are sent to.
    ///
    /// In the same transaction, all anchor marks are replaced with those known for the new target, and all
    /// other commitments become pending again. Open or mined sends to the old target become void, and
    /// [`ANCHORS_CHANGED`] is raised. Choosing the current target has no effect.
    async fn choose_anchor_target(
        &self,
        lease: &Lease,
        target: AnchorTarget,
        now: Timestamp,
    ) -> Result<(), StoreError>;

    /// Returns unblocked streams that have pending commitments. Tenants are interleaved, longest-waiting
    /// stream first, so that a tenant with many streams does not delay the others.
    async fn pending_streams(&self, limit: usize) -> Result<Vec<PendingAnchorStream>, StoreError>;

    /// Returns a stream's pending commitments in chain order.
    async fn pending_commitments_of(
        &self,
        stream: StreamId,
        limit: usize,
    ) -> Result<Vec<CommitmentRecord>, StoreError>;

    /// Returns the pending commitments of the streams in scope and their total count. Results are oldest
    /// first, and in chain order within a stream.
    async fn pending(
        &self,
        scope: ReadScope,
        limit: usize,
    ) -> Result<(Vec<CommitmentRecord>, u64), StoreError>;

    /// Raises [`ANCHORS_CHANGED`] to wake the anchoring process immediately, on whichever node it runs.
    async fn wake_anchoring(&self) -> Result<(), StoreError>;

    /// Returns the numbers of pending, in-flight and final anchors.
    async fn anchor_backlog(&self) -> Result<AnchorBacklog, StoreError>;

    /// Records a send with its transactions and commitments. The state must be open or, for a send discovered
    /// on chain, mined.
    ///
    /// Fails with [`StoreError::Internal`] if the target is not the current one, or if a commitment does not
    /// exist, is already marked, or is in another non-void send to the same target.
    async fn record_send(&self, lease: &Lease, send: AnchorSend) -> Result<(), StoreError>;

    /// Records a state change of a send. [`AnchorSendChange::Anchored`] marks the commitments as anchored at `now`
    /// and discards the send's transactions and call data.
    ///
    /// An invalid transition fails with [`StoreError::Internal`]: only a mined send can become anchored, and
    /// the anchored and void states are terminal. Repeating a change to the open, anchored or void state has
    /// no effect.
    async fn change_send(
        &self,
        lease: &Lease,
        send_id: Uuid,
        change: AnchorSendChange,
        now: Timestamp,
    ) -> Result<(), StoreError>;

    /// Returns the open and mined sends to the current target, ordered by nonce. Sends without a nonce come
    /// first.
    async fn live_sends(&self) -> Result<Vec<AnchorSend>, StoreError>;

    /// Returns each stream's latest commitment that is anchored on the current target, ordered by stream and
    /// starting after `after`.
    async fn latest_anchored_commitments(
        &self,
        after: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<LatestAnchoredCommitment>, StoreError>;

    /// Removes the marks at the given positions of a stream's commitment chain, because the external chain
    /// has lost them. This includes marks from external reports. A send becomes void when none of its
    /// commitments remains marked. Returns the number of marks removed.
    async fn unmark_anchors(
        &self,
        lease: &Lease,
        stream: StreamId,
        positions: RangeInclusive<u64>,
        reason: &str,
        now: Timestamp,
    ) -> Result<u64, StoreError>;

    /// Blocks a stream until [`Self::unblock_anchors`] is called. If it is already blocked, the first reason
    /// is kept.
    async fn block_anchors(&self, lease: &Lease, block: AnchorStreamBlockage) -> Result<(), StoreError>;

    /// Unblocks one stream or all streams, and raises [`ANCHORS_CHANGED`] to wake the anchoring process. Returns the
    /// number of streams that were blocked.
    async fn unblock_anchors(&self, stream: Option<StreamId>) -> Result<u64, StoreError>;

    /// Returns the blocked streams, oldest first.
    async fn blocked_streams(&self, limit: usize) -> Result<Vec<AnchorStreamBlockage>, StoreError>;

    /// Returns a stream's commitments in chain order, each with its anchor.
    async fn anchor_rows(&self, filter: AnchorFilter) -> Result<Vec<AnchorRow>, StoreError>;

    /// Returns every send that has contained the commitment, including void ones, oldest first.
    async fn sends_of(&self, batch_id: BatchId) -> Result<Vec<AnchorSend>, StoreError>;

    /// Records an external service's anchor as a mark and a send with origin `reported` and state `anchored`.
    /// After a change of target, the same anchor may be reported and marked again. The send has a block only
    /// if the report includes one. The mark always has the transaction hash.
    async fn report_anchor(
        &self,
        report: ReportedAnchor,
        now: Timestamp,
    ) -> Result<AnchorReportOutcome, StoreError>;
}

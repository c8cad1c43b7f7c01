//! Implements [`AnchorStore`] for both database engines.
//!
//! A mark and the send that produced it change in one transaction. Each write by the anchoring process first
//! locks its lease in the same transaction, so a takeover waits for the write, and a write after a takeover
//! is rejected.

use std::ops::RangeInclusive;

use bowline_http::ReadScope;
use bowline_runtime::async_trait;
use bowline_store::{CommitmentRecord, Engine, Lease, StoreError, reading};
use bowline_types::{BatchId, StreamId, Timestamp};
use uuid::Uuid;

use super::records::{
    AnchorBacklog, AnchorFilter, AnchorReportOutcome, AnchorRow, AnchorSend, AnchorSendChange,
    AnchorStreamBlockage, AnchorTarget, LatestAnchoredCommitment, PendingAnchorStream, ReportedAnchor,
};
use super::{ANCHORS_CHANGED, AnchorStore, postgres, progress, send, sqlite, target};

/// The anchor tables.
#[derive(Debug, Clone)]
pub(super) struct SqlAnchorStore(pub(super) Engine);

#[async_trait]
impl AnchorStore for SqlAnchorStore {
    async fn anchor_target(&self) -> Result<Option<AnchorTarget>, StoreError> {
        target::current_target(&self.0).await
    }

    async fn choose_anchor_target(
        &self,
        lease: &Lease,
        target: AnchorTarget,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let lease = lease.clone();
        self.0.transact(move |tx| Box::pin(target::choose(tx, lease, target, now))).await
    }

    async fn pending_streams(&self, limit: usize) -> Result<Vec<PendingAnchorStream>, StoreError> {
        progress::pending_streams(&self.0, limit).await
    }

    async fn pending_commitments_of(
        &self,
        stream: StreamId,
        limit: usize,
    ) -> Result<Vec<CommitmentRecord>, StoreError> {
        reading!(&self.0, pending_commitments_of(stream, limit))
    }

    async fn pending(
        &self,
        scope: ReadScope,
        limit: usize,
    ) -> Result<(Vec<CommitmentRecord>, u64), StoreError> {
        reading!(&self.0, pending(scope, limit))
    }

    async fn wake_anchoring(&self) -> Result<(), StoreError> {
        let woken = self.0.transact(|tx| {
            tx.raise_epoch(ANCHORS_CHANGED);
            Box::pin(async { Ok(()) })
        });
        woken.await
    }

    async fn anchor_backlog(&self) -> Result<AnchorBacklog, StoreError> {
        progress::backlog(&self.0).await
    }

    async fn record_send(&self, lease: &Lease, send: AnchorSend) -> Result<(), StoreError> {
        let lease = lease.clone();
        self.0.transact(move |tx| Box::pin(send::record(tx, lease, send))).await
    }

    async fn change_send(
        &self,
        lease: &Lease,
        send_id: Uuid,
        change: AnchorSendChange,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let lease = lease.clone();
        self.0.transact(move |tx| Box::pin(send::apply_change(tx, lease, send_id, change, now))).await
    }

    async fn live_sends(&self) -> Result<Vec<AnchorSend>, StoreError> {
        reading!(&self.0, live_sends())
    }

    async fn latest_anchored_commitments(
        &self,
        after: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<LatestAnchoredCommitment>, StoreError> {
        progress::latest_anchored_commitments(&self.0, after, limit).await
    }

    async fn unmark_anchors(
        &self,
        lease: &Lease,
        stream: StreamId,
        positions: RangeInclusive<u64>,
        reason: &str,
        now: Timestamp,
    ) -> Result<u64, StoreError> {
        let lease = lease.clone();
        let lost = send::LostAnchors { stream, positions, reason: reason.to_owned() };
        self.0.transact(move |tx| Box::pin(send::unmark(tx, lease, lost, now))).await
    }

    async fn block_anchors(&self, lease: &Lease, block: AnchorStreamBlockage) -> Result<(), StoreError> {
        let lease = lease.clone();
        self.0.transact(move |tx| Box::pin(target::block(tx, lease, block))).await
    }

    async fn unblock_anchors(&self, stream: Option<StreamId>) -> Result<u64, StoreError> {
        self.0.transact(move |tx| Box::pin(target::unblock(tx, stream))).await
    }

    async fn blocked_streams(&self, limit: usize) -> Result<Vec<AnchorStreamBlockage>, StoreError> {
        target::blocked_streams(&self.0, limit).await
    }

    async fn anchor_rows(&self, filter: AnchorFilter) -> Result<Vec<AnchorRow>, StoreError> {
        reading!(&self.0, anchor_rows(filter))
    }

    async fn sends_of(&self, batch_id: BatchId) -> Result<Vec<AnchorSend>, StoreError> {
        reading!(&self.0, sends_of(batch_id))
    }

    async fn report_anchor(
        &self,
        report: ReportedAnchor,
        now: Timestamp,
    ) -> Result<AnchorReportOutcome, StoreError> {
        self.0.transact(move |tx| Box::pin(send::report(tx, report, now))).await
    }
}

//! Rebuilds rows from their events on a running node: on request, and in the background for rows in a legacy format.
//!
//! Rows are replaced in place, a small batch per transaction, so lists stay complete and other writes are not held up.
//! Events are folded only up to the projection's cursor; later ones are left to the projector.

use std::time::Duration;

use bowline_projection::{LeaderTask, Projector};
use bowline_runtime::async_trait;
use bowline_store::{Lease, ReadQuery, StoreError};
use bowline_types::TenantId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::{ApprovalService, HISTORY_BYTES_MAX, PAGE_EVENTS, WRITE_ATTEMPTS_MAX};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::entity::{ApprovalStreamEntity, Workflow, approvals_stream};
use crate::instance::Instance;
use crate::projection::{ApprovalsProjection, FOLLOWER, refold};
use crate::recording::ChainRecording;
use crate::tables::repair::{self, RebuiltRowBatch, RowFormatScanEntry};

/// The number of rows replaced in one transaction.
const BATCH_ROWS: usize = 100;

/// The number of rows whose format one query checks.
const SCAN_ROWS: i64 = 1_000;

/// Delay before a failed upgrade of rows is retried.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The result of one step of a rebuild.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RebuildProgress {
    /// Requests and workflows whose rows were rebuilt.
    pub rebuilt: usize,
    /// Each request or workflow that could not be rebuilt, with the reason.
    pub failures: Vec<String>,
    /// The `cursor` for the next step, or null after the last step.
    pub next: Option<u64>,
}

impl ApprovalService {
    /// Rebuilds the rows of the requests and workflows that begin in the next 500 events after `cursor`.
    ///
    /// # Errors
    /// The caller is not an administrator, or the store failed.
    pub async fn rebuild(&self, caller: &Caller, cursor: u64) -> Result<RebuildProgress, ApprovalApiError> {
        caller.require_admin()?;
        let tenant_id = caller.tenant_id;
        self.wait_for_projection(tenant_id).await?;
        let mut query = ReadQuery::from(approvals_stream(tenant_id), cursor.saturating_add(1), PAGE_EVENTS);
        query.bytes_max = HISTORY_BYTES_MAX;
        let page = self.line().reader.read(query).await?;
        let ids = |entity_type: &str| -> Vec<Uuid> {
            let first = page.events.iter().filter(|event| event.entity_version == 1);
            let first = first.filter(|event| event.envelope.entity_type == entity_type);
            first.filter_map(|event| event.envelope.entity_id.parse().ok()).collect()
        };
        let mut progress =
            RebuildProgress { next: page.next.map(|next| next - 1), ..RebuildProgress::default() };
        self.rebuild_rows::<Workflow>(tenant_id, &ids(Workflow::TYPE), &mut progress).await?;
        self.rebuild_rows::<Instance>(tenant_id, &ids(Instance::TYPE), &mut progress).await?;
        self.rebuild_rows::<ChainRecording>(tenant_id, &ids(ChainRecording::TYPE), &mut progress).await?;
        Ok(progress)
    }

    /// Rebuilds every organization's rows that are in a legacy format.
    async fn upgrade_rows(&self) -> Result<RebuildProgress, StoreError> {
        let mut progress = RebuildProgress::default();
        let mut after = RowFormatScanEntry::default();
        loop {
            let rows = repair::formats(&self.0.engine, after, SCAN_ROWS).await?;
            let Some(last) = rows.last() else { return Ok(progress) };
            after = *last;
            let tenants: Vec<&[RowFormatScanEntry]> =
                rows.chunk_by(|one, other| one.tenant == other.tenant).collect();
            for rows in tenants {
                let ids: Vec<Uuid> = rows.iter().filter(|row| row.is_stale).map(|row| row.id).collect();
                let tenant_id = TenantId::new(rows[0].tenant);
                if let Err(error) = self.rebuild_rows::<Instance>(tenant_id, &ids, &mut progress).await {
                    progress.failures.push(format!("organization {tenant_id}: {error}"));
                }
            }
        }
    }

    async fn rebuild_rows<E: ApprovalStreamEntity>(
        &self,
        tenant_id: TenantId,
        ids: &[Uuid],
        progress: &mut RebuildProgress,
    ) -> Result<(), StoreError> {
        for batch in ids.chunks(BATCH_ROWS) {
            let mut remaining = batch.to_vec();
            for _ in 0..WRITE_ATTEMPTS_MAX {
                remaining = self.rebuild_batch::<E>(tenant_id, remaining, progress).await?;
                if remaining.is_empty() {
                    break;
                }
            }
            progress
                .failures
                .extend(remaining.iter().map(|id| format!("{id}: it keeps changing; try again")));
        }
        Ok(())
    }

    /// Rebuilds a batch of rows. Returns the IDs of those that the projector changed concurrently, which must be
    /// retried.
    async fn rebuild_batch<E: ApprovalStreamEntity>(
        &self,
        tenant_id: TenantId,
        ids: Vec<Uuid>,
        progress: &mut RebuildProgress,
    ) -> Result<Vec<Uuid>, StoreError> {
        let engine = &self.0.engine;
        let expected = repair::bodies(engine, tenant_id, E::KIND, ids.clone()).await?;
        let cursor = self.line().store.cursor(FOLLOWER, approvals_stream(tenant_id)).await?;
        let mut entries = Vec::new();
        let mut outcomes = Vec::new();
        for id in ids {
            match refold::<E>(engine, tenant_id, id, cursor).await {
                Ok((entity, events)) => {
                    entries.extend(entity.map(|entity| entity.projection_row()));
                    outcomes.extend(events);
                }
                // One corrupt history must not prevent the repair of the other rows.
                Err(error) => {
                    tracing::error!(component = "approvals", %id, %error, "Row cannot be rebuilt");
                    progress.failures.push(format!("{id}: its events cannot be read; see the node's log"));
                }
            }
        }
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        self.append_missing_outcome_events(tenant_id, outcomes).await?;
        let count = entries.len();
        let replacement = RebuiltRowBatch { tenant_id, kind: E::KIND, expected, cursor, entries };
        let changed = engine.transact(move |tx| Box::pin(repair::replace(tx, replacement))).await?;
        progress.rebuilt += count - changed.len();
        Ok(changed)
    }
}

/// The work done under the projection's lease: projecting events, and upgrading legacy rows.
///
/// An older node writes legacy rows only while it holds that lease, so one upgrade pass per lease term finds them all.
pub(crate) struct ApprovalProjectionTask {
    pub(crate) projector: Projector<ApprovalsProjection>,
    pub(crate) service: ApprovalService,
}

#[async_trait]
impl LeaderTask for ApprovalProjectionTask {
    async fn lead(&mut self, lease: &Lease) {
        tokio::join!(self.projector.lead(lease), upgrade_until_done(&self.service));
    }

    fn on_lease_error(&mut self, error: &StoreError) {
        self.projector.on_lease_error(error);
    }
}

async fn upgrade_until_done(service: &ApprovalService) {
    loop {
        let problem = match service.upgrade_rows().await {
            Ok(RebuildProgress { rebuilt, mut failures, .. }) => {
                if rebuilt > 0 {
                    tracing::info!(component = "approvals", rebuilt, "Legacy rows upgraded");
                }
                let Some(problem) = failures.pop() else { return };
                problem
            }
            Err(error) => error.to_string(),
        };
        tracing::warn!(component = "approvals", problem, "Upgrade of legacy rows failed, retrying");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

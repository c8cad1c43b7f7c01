//! Schedules the compaction that completes erasures, and says what it has left.
//!
//! A compaction pauses all tenants. Waiting requests therefore share one, and a tenant cannot trigger long or
//! frequent compactions. A PostgreSQL database may be too large ever to be rewritten, so its erasures complete without
//! one, and report that.

use bowline_store::erasures::{self, ErasureStage, StoredErasureRequest};
use bowline_store::{Engine, StoreError};
use tokio::time::Instant;
use uuid::Uuid;

use crate::plan::ErasurePlan;
use crate::reconciler::{ErasureReconciler, describe_error};
use crate::responses::CompactionStatus;

/// The interval after a compaction as a multiple of its duration, which limits automatic ones to 10% of the time.
const SPACING_FACTOR: u32 = 9;
/// The automatic limit on PostgreSQL is this fraction of the setting, because a rewrite there pauses reads too.
const POSTGRES_LIMIT_DIVISOR: u64 = 8;

/// What the database still has of a completed erasure's data.
pub(crate) fn remaining_copies(engine: &Engine, plan: &ErasurePlan) -> Vec<String> {
    if matches!(engine, Engine::Sqlite(_)) {
        return Vec::new();
    }
    let old_rows = "old row versions in PostgreSQL's table files, unless `bowline compact` has run since";
    let logged = "PostgreSQL's write-ahead log and statistics catalog, until it overwrites them";
    (!plan.is_compacted).then_some(old_rows).into_iter().chain([logged]).map(str::to_owned).collect()
}

impl ErasureReconciler {
    /// Compacts if an administrator requested it, or if it is due for the `waiting` requests, which have no
    /// other step left.
    pub(crate) async fn compact_if_due(&self, waiting: &[Uuid]) {
        let is_manual = self.progress().manual_compaction.is_running;
        let is_due =
            !waiting.is_empty() && self.progress().next_compaction.is_none_or(|at| at <= Instant::now());
        if !is_manual && !is_due {
            return;
        }
        let mut compacted = Box::pin(self.compact(is_manual)).await;
        if compacted.is_ok() || matches!(self.engine(), Engine::Postgres(_)) {
            if let Err(error) = &compacted {
                tracing::warn!(component = "erasure", %error, "The tables were not rewritten");
            }
            compacted = self.complete(waiting, compacted.is_ok()).await.and(compacted);
        }
        let status = compacted.unwrap_or_else(|error| {
            let problem = describe_error(error);
            for id in waiting {
                self.record_problem(*id, &problem);
            }
            CompactionStatus { problem: Some(problem), ..CompactionStatus::default() }
        });
        if is_manual {
            self.progress().manual_compaction = status;
        }
    }

    async fn compact(&self, is_manual: bool) -> Result<CompactionStatus, StoreError> {
        let engine = self.engine();
        let (bytes_before, counted_bytes) = sizes(&engine).await?;
        if !is_manual {
            if counted_bytes > self.config.compact_mib_max.saturating_mul(1 << 20) {
                let problem = "the database exceeds erasure.compact_mib_max; run `bowline compact`, which pauses writes";
                return Err(StoreError::Unavailable(problem.to_owned()));
            }
            engine.check_disk_space()?;
        }
        let started = Instant::now();
        let compacted = match &engine {
            Engine::Sqlite(store) => store.compact().await,
            Engine::Postgres(store) => store.compact().await,
        };
        let duration = started.elapsed();
        self.progress().next_compaction = Some(Instant::now() + duration * SPACING_FACTOR);
        compacted?;
        tracing::info!(component = "erasure", secs = duration.as_secs_f64(), "Database compacted");
        let (bytes_after, _) = sizes(&engine).await?;
        Ok(CompactionStatus {
            bytes_before: Some(bytes_before),
            bytes_after: Some(bytes_after),
            ..CompactionStatus::default()
        })
    }

    async fn complete(&self, waiting: &[Uuid], is_compacted: bool) -> Result<(), StoreError> {
        let engine = self.engine();
        for id in waiting {
            let Some(request) = erasures::request(&engine, *id).await? else { continue };
            let details = ErasurePlan { is_compacted, ..ErasurePlan::from_request(&request)? }.to_json()?;
            let completed = StoredErasureRequest { stage: ErasureStage::Complete, details, ..request };
            erasures::save(&engine, completed, Vec::new()).await?;
        }
        Ok(())
    }
}

/// The database's size, and the size that is compared with the automatic limit.
async fn sizes(engine: &Engine) -> Result<(u64, u64), StoreError> {
    match engine {
        Engine::Sqlite(store) => store.database_size().await.map(|size| (size.total_bytes, size.live_bytes)),
        Engine::Postgres(store) => {
            store.table_bytes().await.map(|bytes| (bytes, bytes * POSTGRES_LIMIT_DIVISOR))
        }
    }
}

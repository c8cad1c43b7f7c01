//! Marks the organizations that have cancelled a story, and the streams that have received an import.
//!
//! Both are rare, and checking a delivery for them takes several reads. The marks are cached in every process, so
//! that all other deliveries need none. A mark is written before the event that it announces, and decides nothing itself.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use bowline_store::sql::sql;
use bowline_store::{ChangeKind, Engine, StoreError, shared_records};
use bowline_types::{StreamId, TenantId, Timestamp};

use crate::CausationJournal;

const CHANGES: ChangeKind = ChangeKind::new("stop_marks");
const PREFIX: &str = "stop_marks/";

/// A cancellation's event follows its mark, possibly on a node with another clock.
const CANCELLATION_DELAY_MICROS_MAX: i64 = 60_000_000;

/// One process's copy of the marks.
#[derive(Debug, Default)]
pub(crate) struct StopMarkCache(Mutex<Arc<StopMarks>>);

#[derive(Debug, Default)]
pub(crate) struct StopMarks {
    epoch: u64,
    /// The time of each mark in microseconds, by its record's name.
    times: HashMap<String, i64>,
}

impl StopMarkCache {
    pub(crate) async fn current(&self, engine: &Engine) -> Result<Arc<StopMarks>, StoreError> {
        // The epoch is read first, so that a concurrent change causes another read.
        let epoch = engine.changes().epoch(CHANGES);
        let cached = Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner));
        if cached.epoch == epoch {
            return Ok(cached);
        }
        let records = shared_records::list(engine, PREFIX).await?.into_iter();
        let times = records.map(|(name, time)| (name, time.parse().unwrap_or(i64::MAX))).collect();
        let marks = Arc::new(StopMarks { epoch, times });
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&marks);
        Ok(marks)
    }
}

impl StopMarks {
    pub(crate) fn has_import(&self, stream: StreamId) -> bool {
        !self.times.is_empty() && self.times.contains_key(&import_name(stream))
    }

    /// A time that is later than all of the organization's cancellations, if it has any.
    pub(crate) fn cancelled_until(&self, tenant_id: TenantId) -> Option<Timestamp> {
        let marked_at = self.times.get(&cancellation_name(tenant_id))?;
        Some(Timestamp::from_micros(marked_at.saturating_add(CANCELLATION_DELAY_MICROS_MAX)))
    }
}

impl CausationJournal {
    /// Makes every process check the organization's earlier deliveries. It MUST precede `story.cancelled`.
    ///
    /// # Errors
    /// The store failed.
    pub async fn mark_cancellation(&self, tenant_id: TenantId) -> Result<(), StoreError> {
        self.write_stop_mark(cancellation_name(tenant_id)).await
    }

    pub(crate) async fn mark_import(&self, stream: StreamId) -> Result<(), StoreError> {
        self.write_stop_mark(import_name(stream)).await
    }

    async fn write_stop_mark(&self, name: String) -> Result<(), StoreError> {
        let upsert =
            sql("INSERT INTO shared_records VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET value = $2");
        let upsert = upsert.bind(name).bind(self.line().clock.now().micros().to_string());
        upsert.change_and_raise_epoch(&self.line().store.engine(), CHANGES).await.map(drop)
    }
}

fn cancellation_name(tenant_id: TenantId) -> String {
    format!("{PREFIX}cancellation/{tenant_id}")
}

fn import_name(stream: StreamId) -> String {
    format!("{PREFIX}import/{stream}")
}

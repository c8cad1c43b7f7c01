//! Decides how far a stream can be archived.
//!
//! A stream's policy determines which events are due for archival. Missing commitments, lagging cursors
//! and a chain's snapshots can delay them. The newest event always stays in the database.

use bowline_event_log::authorship::is_node_store;
use bowline_store::archive::{self, ArchivalPolicy, ArchivedStream};
use bowline_store::{ReadQuery, StoreError, StoredEvent};
use bowline_types::{EngineKind, StreamId, public_tenant, source_chain};

use crate::Archiver;

/// The maximum number of events sampled to estimate the average size.
const SAMPLES_MAX: u64 = 64;

/// The state of a stream's archival.
#[derive(Debug, Default)]
pub(crate) struct ArchivalPlan {
    pub(crate) head: u64,
    pub(crate) archived_through: u64,
    /// The last event that the policy makes due.
    pub(crate) due_through: u64,
    /// The last event that can be archived now.
    pub(crate) ready_through: u64,
    /// The reason why some of the events that are due cannot be archived yet.
    pub(crate) blocked_by: Option<String>,
}

impl Archiver {
    /// Whether a stream can be archived. Casper's index and pruning need all rows, and its stream has no checkpoint.
    pub(crate) async fn supports(&self, stream: StreamId) -> Result<bool, StoreError> {
        Ok(stream.tenant_id != public_tenant()
            || self.line.store.source_checkpoints().await?.iter().any(|source| source.stream == stream))
    }

    pub(crate) async fn plan(&self, entry: &ArchivedStream) -> Result<ArchivalPlan, StoreError> {
        let Some(head) = self.line.store.head(entry.stream).await? else {
            return Ok(ArchivalPlan::default());
        };
        let archived = entry.archived_through;
        let ArchivalPolicy { keep_secs, keep_bytes } = entry.policy;
        let mut due = archived;
        if let Some(secs) = keep_secs {
            due = self.last_older_than(entry, head.head, secs).await?;
        }
        if let Some(bytes) = keep_bytes {
            let kept = (bytes / self.bytes_per_event(entry, head.head).await?).max(1);
            due = due.max(head.head.saturating_sub(kept));
        }
        let mut plan = ArchivalPlan {
            head: head.head,
            archived_through: archived,
            due_through: due,
            ready_through: due,
            blocked_by: None,
        };
        if due > archived {
            let mut limits = self.reader_limits(entry).await?;
            if !is_node_store(entry.stream.store_id) {
                limits.push((head.committed, "a commitment".to_owned()));
            }
            if let Some((limit, cause)) = limits.into_iter().min().filter(|(limit, _)| *limit < due) {
                plan.ready_through = limit.max(archived);
                plan.blocked_by = Some(cause);
            }
        }
        Ok(plan)
    }

    /// The estimated size of one of the local events up to `last`, with its indexes.
    pub(crate) async fn bytes_per_event(&self, entry: &ArchivedStream, last: u64) -> Result<u64, StoreError> {
        let step = last.saturating_sub(entry.archived_through).div_ceil(SAMPLES_MAX).max(1);
        let mut bytes = 0;
        let mut count = 0;
        for number in (entry.archived_through + 1..=last).step_by(step as usize) {
            bytes += self.event(entry.stream, number).await?.envelope.payload.text().len() as u64;
            count += 1;
        }
        // The storage overhead per event in bytes, as measured by `cargo xtask bench growth`.
        let overhead = match self.engine().kind() {
            EngineKind::Sqlite => 770,
            EngineKind::Postgres => 1_240,
        };
        Ok(overhead + bytes.checked_div(count).unwrap_or(0))
    }

    /// Whether an event was sequenced at least `secs` ago.
    pub(crate) async fn is_older(
        &self,
        stream: StreamId,
        number: u64,
        secs: u64,
    ) -> Result<bool, StoreError> {
        let sequenced_at = self.event(stream, number).await?.receipt.sequenced_at;
        let age_micros = self.line.clock.now().micros() - sequenced_at.micros();
        Ok(u64::try_from(age_micros).is_ok_and(|age| age / 1_000_000 >= secs))
    }

    /// Finds the last event that is at least `secs` old. A binary search works because a stream's timestamps
    /// never decrease.
    async fn last_older_than(&self, entry: &ArchivedStream, head: u64, secs: u64) -> Result<u64, StoreError> {
        let mut old = entry.archived_through;
        let mut kept = head;
        while old + 1 < kept {
            let middle = old.midpoint(kept);
            if self.is_older(entry.stream, middle, secs).await? { old = middle } else { kept = middle }
        }
        Ok(old)
    }

    /// The last event that each reader of the stream no longer needs, with that reader's name.
    async fn reader_limits(&self, entry: &ArchivedStream) -> Result<Vec<(u64, String)>, StoreError> {
        let store = &self.line.store;
        let stream = entry.stream;
        let mut cursors = Vec::from_iter(archive::lowest_cursor(&self.engine(), stream).await?);
        for source in &self.cursor_sources {
            cursors.extend(source(self.engine(), stream).await?);
        }
        let mut limits: Vec<_> =
            cursors.into_iter().map(|cursor| (cursor.sequence_number, cursor.follower)).collect();
        if stream.tenant_id == public_tenant() {
            let checkpoint =
                store.source_checkpoints().await?.into_iter().find(|source| source.stream == stream);
            limits.push(match checkpoint.filter(|checkpoint| source_chain(&checkpoint.source).is_some()) {
                Some(evm) => {
                    let oldest = store.source_blocks(&evm.source).await?.pop();
                    (oldest.map_or(0, |block| block.head), "the end of the reorg window".to_owned())
                }
                None => (entry.source_limit.unwrap_or(0), "a newer chain snapshot".to_owned()),
            });
        }
        Ok(limits)
    }

    async fn event(&self, stream: StreamId, number: u64) -> Result<StoredEvent, StoreError> {
        let query = ReadQuery { to: Some(number), ..ReadQuery::from(stream, number, 1) };
        let found = self.line.store.read(query).await?.events.pop();
        found.ok_or_else(|| StoreError::damaged(format!("event {number} of stream {stream} is missing")))
    }
}

//! The operations that the node's routes perform on consumers: create, find, move the cursor, and delete.
//!
//! This module does no authorization; callers specify whose consumer is meant. The readers of one consumer
//! coordinate through its database row, regardless of which process serves them.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, OnceLock};

use bowline_runtime::{Clock, ShutdownSignal};
use bowline_store::{EventLogStore, StoreError};
use bowline_types::{StreamId, TenantId, Timestamp};
use tokio::sync::watch;
use uuid::Uuid;

use crate::tables::{
    self, ConsumerInsertOutcome, ConsumerKey, ConsumerRecord, ConsumerSelection, CursorMove, NewConsumer,
};
use crate::{BatchSearch, Config, ConsumerError};

/// The number of signals that announce that a batch is available again. Consumers share them, so memory use
/// does not depend on the number of consumers. There are several times as many signals as readers that may
/// wait by default, because every reader that is woken queries the store.
const RELEASE_SIGNAL_COUNT: usize = 4_096;

/// The available consumer quota divided by this number is the share that a store-scoped credential must
/// leave for the tenant's other stores.
const RESERVED_QUOTA_DIVISOR: u64 = 3;

/// Where a consumer begins to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerStartPosition {
    /// At the stream's first event.
    Beginning,
    /// At the next event that is appended.
    Now,
    /// At the event with this sequence number, which may be the next one to be appended.
    Number(u64),
}

/// The consumers of a store; cheap to clone.
#[derive(Debug, Clone)]
pub struct ConsumerService(Arc<ConsumerServiceInner>);

#[derive(Debug)]
struct ConsumerServiceInner {
    store: Arc<dyn EventLogStore>,
    clock: Arc<dyn Clock>,
    config: Config,
    stopping: ShutdownSignal,
    release_signals: Vec<OnceLock<watch::Sender<()>>>,
}

impl ConsumerService {
    /// Creates a handle for the consumers in `store`. Waiting readers receive a response immediately when
    /// `stopping` begins.
    pub fn new(
        store: Arc<dyn EventLogStore>,
        clock: Arc<dyn Clock>,
        config: Config,
        stopping: ShutdownSignal,
    ) -> Self {
        let freed = (0..RELEASE_SIGNAL_COUNT).map(|_| OnceLock::new()).collect();
        Self(Arc::new(ConsumerServiceInner { store, clock, config, stopping, release_signals: freed }))
    }

    /// Creates a consumer. If one with that name and the same selection exists, it is returned unchanged.
    ///
    /// # Errors
    /// [`ConsumerError::Exists`], [`ConsumerError::TooMany`], [`ConsumerError::BeyondHead`], or a store
    /// error.
    pub async fn create(
        &self,
        key: ConsumerKey,
        selection: ConsumerSelection,
        start: ConsumerStartPosition,
    ) -> Result<ConsumerRecord, ConsumerError> {
        self.create_with_limit(key, selection, start, self.0.config.per_tenant_max).await
    }

    /// Creates a consumer for a caller that can access only some streams. Those streams get two thirds of the
    /// consumer quota that the tenant's other streams are not using.
    ///
    /// # Errors
    /// [`ConsumerError::ShareUsed`], or the errors of [`create`](Self::create).
    pub async fn create_within_share(
        &self,
        key: ConsumerKey,
        selection: ConsumerSelection,
        start: ConsumerStartPosition,
        reaches: impl Fn(StreamId) -> bool,
    ) -> Result<ConsumerRecord, ConsumerError> {
        // The caller cannot create consumers on the other streams, so its concurrent requests compute the
        // same limit.
        let records = self.list(key.tenant_id).await?;
        let others = records.iter().filter(|record| !reaches(record.selection.stream)).count() as u64;
        let per_tenant_max = self.0.config.per_tenant_max;
        let open = per_tenant_max.saturating_sub(others);
        let left = open / RESERVED_QUOTA_DIVISOR;
        match self.create_with_limit(key, selection, start, per_tenant_max - left).await {
            Err(ConsumerError::TooMany { .. }) if left > 0 => {
                Err(ConsumerError::ShareUsed { max: open - left })
            }
            created => created,
        }
    }

    /// Creates a consumer unless the tenant already has `per_tenant_max` of them.
    async fn create_with_limit(
        &self,
        key: ConsumerKey,
        selection: ConsumerSelection,
        start: ConsumerStartPosition,
        per_tenant_max: u64,
    ) -> Result<ConsumerRecord, ConsumerError> {
        let engine = self.0.store.engine();
        engine.check_disk_space()?;
        let acknowledged = self.cursor_before(selection.stream, start).await?;
        let new =
            NewConsumer { key: key.clone(), selection: selection.clone(), acknowledged, now: self.now() };
        match tables::insert(&engine, new, per_tenant_max).await? {
            ConsumerInsertOutcome::TooMany => Err(ConsumerError::TooMany { max: per_tenant_max }),
            ConsumerInsertOutcome::Written | ConsumerInsertOutcome::Exists => {
                let record = self.find(&key).await?;
                if record.selection != selection {
                    return Err(ConsumerError::Exists { name: key.name });
                }
                Ok(record)
            }
        }
    }

    /// Looks up a consumer.
    ///
    /// # Errors
    /// [`ConsumerError::Absent`], or a store error.
    pub async fn find(&self, key: &ConsumerKey) -> Result<ConsumerRecord, ConsumerError> {
        let absent = || ConsumerError::Absent { name: key.name.clone() };
        // No consumer name contains a NUL, and PostgreSQL rejects a query that has one.
        if key.name.contains('\0') {
            return Err(absent());
        }
        let found = tables::find(&self.0.store.engine(), key.clone(), self.now()).await?;
        found.ok_or_else(absent)
    }

    /// Lists a tenant's consumers, sorted by name.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn list(&self, tenant_id: TenantId) -> Result<Vec<ConsumerRecord>, StoreError> {
        tables::list(&self.0.store.engine(), tenant_id, self.now()).await
    }

    /// Deletes a consumer.
    ///
    /// # Errors
    /// [`ConsumerError::Absent`], or a store error.
    pub async fn delete(&self, key: &ConsumerKey) -> Result<(), ConsumerError> {
        let is_deleted = tables::delete(&self.0.store.engine(), key.clone()).await?;
        self.wake(key);
        if is_deleted { Ok(()) } else { Err(ConsumerError::Absent { name: key.name.clone() }) }
    }

    /// Moves a consumer's cursor to just before `start`, and revokes the in-flight batch from its reader.
    ///
    /// # Errors
    /// [`ConsumerError::Absent`], [`ConsumerError::BeyondHead`], or a store error.
    pub async fn reset(
        &self,
        record: &ConsumerRecord,
        start: ConsumerStartPosition,
    ) -> Result<ConsumerRecord, ConsumerError> {
        let to = self.cursor_before(record.selection.stream, start).await?;
        let step = CursorMove { key: record.key.clone(), to, now: self.now() };
        tables::reset(&self.0.store.engine(), step).await?;
        self.wake(&record.key);
        self.find(&record.key).await
    }

    /// Advances the cursor to an event in the batch that the token has leased. An event at or before the
    /// cursor is already acknowledged, so an acknowledgement can safely be sent twice.
    ///
    /// # Errors
    /// [`ConsumerError::Absent`], [`ConsumerError::LeaseLost`], [`ConsumerError::BeyondBatch`], or a store
    /// error.
    pub async fn acknowledge(
        &self,
        key: &ConsumerKey,
        token: Uuid,
        number: u64,
    ) -> Result<ConsumerRecord, ConsumerError> {
        let step = CursorMove { key: key.clone(), to: number, now: self.now() };
        let is_moved = tables::acknowledge(&self.0.store.engine(), step, token).await?;
        let record = self.find(key).await?;
        if is_moved || number <= record.acknowledged {
            if record.batch.is_none() {
                self.wake(key);
            }
            return Ok(record);
        }
        match record.batch {
            Some(batch) if batch.token == token => Err(ConsumerError::BeyondBatch { last: batch.last }),
            _ => Err(ConsumerError::LeaseLost),
        }
    }

    /// Releases the token's batch, so that the next reader gets it immediately. This does nothing if the
    /// token holds no lease.
    ///
    /// # Errors
    /// [`ConsumerError::Absent`], or a store error.
    pub async fn release_batch(
        &self,
        key: &ConsumerKey,
        token: Uuid,
    ) -> Result<ConsumerRecord, ConsumerError> {
        if tables::release_batch(&self.0.store.engine(), key.clone(), token).await? {
            self.wake(key);
        }
        self.find(key).await
    }

    /// Starts a reader's search for the next batch.
    pub fn search(&self, record: ConsumerRecord) -> BatchSearch {
        BatchSearch::new(self.clone(), record)
    }

    /// Returns the cursor position just before `start`.
    async fn cursor_before(
        &self,
        stream: StreamId,
        start: ConsumerStartPosition,
    ) -> Result<u64, ConsumerError> {
        if start == ConsumerStartPosition::Beginning {
            return Ok(0);
        }
        let head = self.0.store.head(stream).await?.map_or(0, |head| head.head);
        match start {
            ConsumerStartPosition::Beginning | ConsumerStartPosition::Number(0) => Ok(0),
            ConsumerStartPosition::Now => Ok(head),
            ConsumerStartPosition::Number(first) if first - 1 > head => {
                Err(ConsumerError::BeyondHead { head })
            }
            ConsumerStartPosition::Number(first) => Ok(first - 1),
        }
    }

    pub(crate) fn store(&self) -> &Arc<dyn EventLogStore> {
        &self.0.store
    }

    pub(crate) fn config(&self) -> &Config {
        &self.0.config
    }

    pub(crate) fn stopping(&self) -> &ShutdownSignal {
        &self.0.stopping
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.0.clock.now()
    }

    /// Returns a receiver that is notified when this process learns that the consumer's batch may be
    /// available again.
    pub(crate) fn watch_release(&self, key: &ConsumerKey) -> watch::Receiver<()> {
        self.signal(key).subscribe()
    }

    fn wake(&self, key: &ConsumerKey) {
        self.signal(key).send_modify(|_| ());
    }

    fn signal(&self, key: &ConsumerKey) -> &watch::Sender<()> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        self.0.release_signals[(hash % RELEASE_SIGNAL_COUNT as u64) as usize]
            .get_or_init(|| watch::Sender::new(()))
    }
}

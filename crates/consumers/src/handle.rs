//! Consumers as the node's routes use them: made, found, moved and deleted.
//!
//! It knows no credential: its callers say whose consumer is meant. Readers of one consumer meet in its row, in whichever
//! process they ask.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, OnceLock};

use bowline_runtime::{Clock, Shutdown};
use bowline_store::{LineStore, StoreError};
use bowline_types::{StreamId, TenantId, Timestamp};
use tokio::sync::watch;
use uuid::Uuid;

use crate::tables::{self, ConsumerKey, ConsumerRecord, CursorMove, Insertion, NewConsumer, Selection};
use crate::{Config, ConsumerError, Search};

/// Signals that a batch is free again. Consumers share them, so that their number is no matter of memory. They are
/// several times the readers that may wait by default, since each reader that is woken reads the store.
const SIGNALS: usize = 4_096;

/// A credential for single stores leaves one of so many consumers to the tenant's other stores.
const LEFT_ONE_OF: u64 = 3;

/// Where a consumer begins to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// With the stream's first event.
    Beginning,
    /// With the next event that is appended.
    Now,
    /// With the event of that number, which may be the next one that is appended.
    Number(u64),
}

/// The consumers of a store; cheap to clone.
#[derive(Debug, Clone)]
pub struct Consumers(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    store: Arc<dyn LineStore>,
    clock: Arc<dyn Clock>,
    config: Config,
    stopping: Shutdown,
    freed: Vec<OnceLock<watch::Sender<()>>>,
}

impl Consumers {
    /// The consumers in `store`. Readers that wait get an answer at once when `stopping` begins.
    pub fn new(store: Arc<dyn LineStore>, clock: Arc<dyn Clock>, config: Config, stopping: Shutdown) -> Self {
        let freed = (0..SIGNALS).map(|_| OnceLock::new()).collect();
        Self(Arc::new(Inner { store, clock, config, stopping, freed }))
    }

    /// Makes a consumer. One of that name with the same events is returned as it is.
    ///
    /// # Errors
    /// [`ConsumerError::Exists`], [`ConsumerError::TooMany`], [`ConsumerError::BeyondHead`], or the store's.
    pub async fn create(
        &self,
        key: ConsumerKey,
        selection: Selection,
        start: Start,
    ) -> Result<ConsumerRecord, ConsumerError> {
        self.create_below(key, selection, start, self.0.config.per_tenant_max).await
    }

    /// Makes a consumer for a caller that reaches only some streams. Those streams get two thirds of the consumers that the
    /// tenant's other streams do not have.
    ///
    /// # Errors
    /// [`ConsumerError::ShareUsed`], or as of [`create`](Self::create).
    pub async fn create_within_share(
        &self,
        key: ConsumerKey,
        selection: Selection,
        start: Start,
        reaches: impl Fn(StreamId) -> bool,
    ) -> Result<ConsumerRecord, ConsumerError> {
        // The caller makes none of the others, so its concurrent requests find the same limit.
        let records = self.list(key.tenant_id).await?;
        let others = records.iter().filter(|record| !reaches(record.selection.stream)).count() as u64;
        let per_tenant_max = self.0.config.per_tenant_max;
        let open = per_tenant_max.saturating_sub(others);
        let left = open / LEFT_ONE_OF;
        match self.create_below(key, selection, start, per_tenant_max - left).await {
            Err(ConsumerError::TooMany { .. }) if left > 0 => {
                Err(ConsumerError::ShareUsed { max: open - left })
            }
            created => created,
        }
    }

    /// Makes a consumer unless the tenant has `per_tenant_max`.
    async fn create_below(
        &self,
        key: ConsumerKey,
        selection: Selection,
        start: Start,
        per_tenant_max: u64,
    ) -> Result<ConsumerRecord, ConsumerError> {
        let engine = self.0.store.engine();
        engine.check_room()?;
        let acknowledged = self.cursor_of(selection.stream, start).await?;
        let new =
            NewConsumer { key: key.clone(), selection: selection.clone(), acknowledged, now: self.now() };
        match tables::insert(&engine, new, per_tenant_max).await? {
            Insertion::TooMany => Err(ConsumerError::TooMany { max: per_tenant_max }),
            Insertion::Written | Insertion::Exists => {
                let record = self.find(&key).await?;
                if record.selection != selection {
                    return Err(ConsumerError::Exists { name: key.name });
                }
                Ok(record)
            }
        }
    }

    /// A consumer.
    ///
    /// # Errors
    /// [`ConsumerError::Absent`], or the store's.
    pub async fn find(&self, key: &ConsumerKey) -> Result<ConsumerRecord, ConsumerError> {
        let absent = || ConsumerError::Absent { name: key.name.clone() };
        // No consumer has such a name, and PostgreSQL refuses to look for one.
        if key.name.contains('\0') {
            return Err(absent());
        }
        let found = tables::find(&self.0.store.engine(), key.clone(), self.now()).await?;
        found.ok_or_else(absent)
    }

    /// A tenant's consumers, ascending by name.
    ///
    /// # Errors
    /// The store's.
    pub async fn list(&self, tenant_id: TenantId) -> Result<Vec<ConsumerRecord>, StoreError> {
        tables::list(&self.0.store.engine(), tenant_id, self.now()).await
    }

    /// Deletes a consumer.
    ///
    /// # Errors
    /// [`ConsumerError::Absent`], or the store's.
    pub async fn delete(&self, key: &ConsumerKey) -> Result<(), ConsumerError> {
        let is_deleted = tables::delete(&self.0.store.engine(), key.clone()).await?;
        self.wake(key);
        if is_deleted { Ok(()) } else { Err(ConsumerError::Absent { name: key.name.clone() }) }
    }

    /// Puts a consumer's cursor before `start`, and takes the batch under way from its reader.
    ///
    /// # Errors
    /// [`ConsumerError::Absent`], [`ConsumerError::BeyondHead`], or the store's.
    pub async fn reset(
        &self,
        record: &ConsumerRecord,
        start: Start,
    ) -> Result<ConsumerRecord, ConsumerError> {
        let to = self.cursor_of(record.selection.stream, start).await?;
        let step = CursorMove { key: record.key.clone(), to, now: self.now() };
        tables::reset(&self.0.store.engine(), step).await?;
        self.wake(&record.key);
        self.find(&record.key).await
    }

    /// Moves the cursor to an event of the batch that the token holds. An event at or before the cursor is acknowledged
    /// already, so that an acknowledgement may be sent twice.
    ///
    /// # Errors
    /// [`ConsumerError::Absent`], [`ConsumerError::LeaseLost`], [`ConsumerError::BeyondBatch`], or the store's.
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

    /// Gives the batch of that token back, so that the next reader gets it at once; nothing if the token holds none.
    ///
    /// # Errors
    /// [`ConsumerError::Absent`], or the store's.
    pub async fn give_back(&self, key: &ConsumerKey, token: Uuid) -> Result<ConsumerRecord, ConsumerError> {
        if tables::give_back(&self.0.store.engine(), key.clone(), token).await? {
            self.wake(key);
        }
        self.find(key).await
    }

    /// A reader's search for the next batch.
    pub fn search(&self, record: ConsumerRecord) -> Search {
        Search::new(self.clone(), record)
    }

    /// The cursor that stands before a start.
    async fn cursor_of(&self, stream: StreamId, start: Start) -> Result<u64, ConsumerError> {
        if start == Start::Beginning {
            return Ok(0);
        }
        let head = self.0.store.head(stream).await?.map_or(0, |head| head.head);
        match start {
            Start::Beginning | Start::Number(0) => Ok(0),
            Start::Now => Ok(head),
            Start::Number(first) if first - 1 > head => Err(ConsumerError::BeyondHead { head }),
            Start::Number(first) => Ok(first - 1),
        }
    }

    pub(crate) fn store(&self) -> &Arc<dyn LineStore> {
        &self.0.store
    }

    pub(crate) fn config(&self) -> &Config {
        &self.0.config
    }

    pub(crate) fn stopping(&self) -> &Shutdown {
        &self.0.stopping
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.0.clock.now()
    }

    /// Changes when a batch of the consumer may be free again, as far as this process knows.
    pub(crate) fn freed(&self, key: &ConsumerKey) -> watch::Receiver<()> {
        self.signal(key).subscribe()
    }

    fn wake(&self, key: &ConsumerKey) {
        self.signal(key).send_modify(|_| ());
    }

    fn signal(&self, key: &ConsumerKey) -> &watch::Sender<()> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        self.0.freed[(hash % SIGNALS as u64) as usize].get_or_init(|| watch::Sender::new(()))
    }
}

//! The outbox: waiting rows, in memory and on disk, shared by the bridge's tasks.
//!
//! The disk is written before the queue, so every row that a worker sees is durable. Disk calls run off the
//! async threads. This file never talks to the network.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bowline_runtime::compute;
use bowline_types::Timestamp;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::metrics;
use super::queue::{Next, Queue};
use super::row::{Item, Row, RowId};
use super::store::{Finished, Progress, Store, StoreError};
use crate::model::Height;
use crate::rebuild::BRIDGE;

/// The outbox; cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Outbox(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    store: Store,
    queue: Mutex<Queue>,
    /// Signals that a row was added, removed or rescheduled.
    changed: Notify,
}

impl Outbox {
    /// Opens the outbox of a folder with the rows that wait in it.
    pub(super) fn open(dir: &Path, history_max: u64) -> Result<Self, StoreError> {
        let store = match Store::open(dir, history_max) {
            Err(damage @ StoreError::Damaged(_)) => {
                BRIDGE.set_aside(dir, &damage).map_err(|error| StoreError::File {
                    path: dir.join(BRIDGE.name),
                    problem: error.to_string(),
                })?;
                Store::open(dir, history_max)?
            }
            opened => opened?,
        };
        let mut queue = Queue::default();
        for (id, row) in store.rows()? {
            queue.put(id, &row);
        }
        metrics::show_rows(queue.len());
        metrics::show_letters(store.letter_count()?);
        Ok(Self(Arc::new(Shared { store, queue: Mutex::new(queue), changed: Notify::new() })))
    }

    /// Runs `work` on the file, off the async threads.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let shared = Arc::clone(&self.0);
        let done = compute(move || work(&shared.store)).await;
        done.unwrap_or_else(|problem| self.0.store.failed(&problem))
    }

    pub(super) async fn progress(&self) -> Result<Progress, StoreError> {
        self.on_disk(Store::progress).await
    }

    /// Stores new rows and advances the block cursor to `read`; known rows stay unchanged.
    pub(super) async fn add(&self, rows: Vec<(RowId, Row)>, read: Option<Height>) -> Result<(), StoreError> {
        let added = self.on_disk(move |store| store.add(rows, read)).await?;
        self.change(|queue| added.iter().for_each(|(id, row)| queue.put(*id, row)));
        Ok(())
    }

    /// Takes the next due row, or returns the time to wait for.
    pub(super) fn take(&self, now_ms: i64) -> Next {
        self.queue().take(now_ms)
    }

    /// The content of a row that is taken.
    pub(super) async fn row(&self, id: RowId) -> Result<Option<Row>, StoreError> {
        self.on_disk(move |store| store.row(id)).await
    }

    /// Stores a taken row's new state; its worker keeps it.
    pub(super) async fn save(&self, id: RowId, row: &Row) -> Result<(), StoreError> {
        let row = row.clone();
        self.on_disk(move |store| store.save(id, &row)).await
    }

    /// Stores a taken row's new state, and returns the row to the queue.
    pub(super) async fn put_back(&self, id: RowId, row: &Row) -> Result<(), StoreError> {
        self.save(id, row).await?;
        self.change(|queue| queue.put(id, row));
        Ok(())
    }

    /// Returns a taken row to the queue unchanged.
    pub(super) fn release(&self, id: RowId) {
        self.change(|queue| queue.release(id));
    }

    /// Gives all rows back, after their workers have ended.
    pub(super) fn release_all(&self) {
        self.change(Queue::release_all);
    }

    /// Records that the network executed the row's transaction.
    pub(super) async fn finish(
        &self,
        id: RowId,
        finished: Finished,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        self.on_disk(move |store| store.finish(id, &finished, now)).await?;
        self.change(|queue| queue.remove(id));
        Ok(())
    }

    /// Removes a taken row that is no longer needed.
    pub(super) async fn discard(&self, id: RowId) -> Result<(), StoreError> {
        self.on_disk(move |store| store.discard(id)).await?;
        self.change(|queue| queue.remove(id));
        Ok(())
    }

    /// Makes a taken row a dead letter.
    pub(super) async fn bury(&self, id: RowId, row: &Row) -> Result<(), StoreError> {
        let row = row.clone();
        self.on_disk(move |store| store.bury(id, &row)).await?;
        self.change(|queue| queue.remove(id));
        self.count_letters().await
    }

    /// Makes a dead letter a row that is due now; false if there is no such letter.
    pub(super) async fn revive(&self, id: RowId) -> Result<bool, StoreError> {
        let Some(row) = self.on_disk(move |store| store.revive(id)).await? else { return Ok(false) };
        self.change(|queue| queue.put(id, &row));
        self.count_letters().await?;
        Ok(true)
    }

    /// Rewinds to block `through`: drops the waiting rows of all blocks, and the letters and history of later
    /// blocks. Another node may have sent the rows of blocks up to `asks_through`.
    pub(super) async fn read_again(&self, through: Height, asks_through: Height) -> Result<(), StoreError> {
        let removed = self.on_disk(move |store| store.read_again(through, asks_through)).await?;
        self.change(|queue| removed.iter().for_each(|id| queue.remove(*id)));
        self.count_letters().await
    }

    /// The number of unfinished rows, and how many of them are taken.
    pub(super) fn counts(&self) -> (usize, usize) {
        let queue = self.queue();
        (queue.len(), queue.taken())
    }

    pub(super) fn store(&self) -> &Store {
        &self.0.store
    }

    /// The oldest unfinished row.
    pub(super) fn first(&self) -> Option<RowId> {
        self.queue().first()
    }

    /// The lowest block that has a row which waits or is under way.
    pub(super) fn oldest(&self) -> Option<Height> {
        self.queue().oldest()
    }

    /// Whether any row's item satisfies `fits`.
    pub(super) fn any(&self, fits: impl Fn(&Item) -> bool) -> bool {
        self.queue().any(fits)
    }

    /// Resolves after the next change of the rows, counted from this call.
    pub(super) fn changed(&self) -> Notified<'_> {
        self.0.changed.notified()
    }

    async fn count_letters(&self) -> Result<(), StoreError> {
        metrics::show_letters(self.on_disk(Store::letter_count).await?);
        Ok(())
    }

    fn change(&self, change: impl FnOnce(&mut Queue)) {
        let mut queue = self.queue();
        change(&mut queue);
        metrics::show_rows(queue.len());
        drop(queue);
        self.0.changed.notify_waiters();
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

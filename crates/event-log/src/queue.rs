//! The queue of requests that are waiting to be committed. Tenants are served round-robin, so a tenant with
//! many large batches delays another tenant's event by only one batch. A tenant's own requests are served in
//! arrival order.
//!
//! Capacity is counted in events, and is held from a request's arrival until its response. Each tenant may
//! use a share of it ([`share_max`]): two thirds of the queue when it is alone, and less when there are
//! others. Tenants that write in bulk are skipped while they are throttled ([`BackgroundRuntime::bulk_write_delay_end`]).

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bowline_runtime::{BackgroundRuntime, FairQueue, RecentTenants};
use bowline_types::{TenantId, share_max};
use metrics::gauge;
use tokio::sync::Notify;

use crate::metrics::PENDING;

/// The number of queued requests that justifies a commit, however small they are. Their clients are waiting
/// for responses, so more may never arrive, and the cores would idle while the writer waits for the disk.
const COMMIT_THRESHOLD_REQUESTS: usize = 24;

/// Why a request was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommitEnqueueError {
    /// The queue currently has no capacity for this tenant.
    Full,
    /// The queue is closed because the node is shutting down.
    Closed,
}

/// The producer side of the queue. Cheap to clone.
#[derive(Debug)]
pub(crate) struct CommitQueueSender<T>(Arc<CommitQueueShared<T>>);

/// The consumer side of the queue, for one waiter at a time. Dropping it drops all queued requests.
#[derive(Debug)]
pub(crate) struct CommitQueueReceiver<T>(Arc<CommitQueueShared<T>>);

#[derive(Debug)]
struct CommitQueueShared<T> {
    events_max: usize,
    background: BackgroundRuntime,
    waiting: Mutex<CommitQueueState<T>>,
    changed: Notify,
}

#[derive(Debug)]
struct CommitQueueState<T> {
    /// Events that hold capacity, including those being written.
    events: usize,
    /// Events that have not been dequeued yet.
    queued_events: usize,
    /// The queued requests, each with its number of events.
    requests: FairQueue<TenantId, (usize, T)>,
    /// Each tenant's part of `events`.
    tenants: HashMap<TenantId, usize>,
    recent: RecentTenants,
    /// The number of events that [`CommitQueueReceiver::wait_for_threshold`] is waiting for, or 0 if any request will do. Below this
    /// number, the consumer is not woken.
    wake_threshold: usize,
    is_closed: bool,
}

impl<T> CommitQueueState<T> {
    fn has_reached_threshold(&self) -> bool {
        self.queued_events >= self.wake_threshold
            || self.requests.len() >= COMMIT_THRESHOLD_REQUESTS
            || self.is_closed
    }
}

/// Creates a queue with capacity for `events_max` events.
pub(crate) fn queue<T>(
    events_max: usize,
    background: BackgroundRuntime,
) -> (CommitQueueSender<T>, CommitQueueReceiver<T>) {
    let waiting = CommitQueueState {
        events: 0,
        queued_events: 0,
        requests: FairQueue::default(),
        tenants: HashMap::new(),
        recent: RecentTenants::default(),
        wake_threshold: 0,
        is_closed: false,
    };
    let inner = Arc::new(CommitQueueShared {
        events_max,
        background,
        waiting: Mutex::new(waiting),
        changed: Notify::new(),
    });
    (CommitQueueSender(Arc::clone(&inner)), CommitQueueReceiver(inner))
}

impl<T> CommitQueueShared<T> {
    fn lock(&self) -> MutexGuard<'_, CommitQueueState<T>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Clone for CommitQueueSender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> CommitQueueSender<T> {
    /// Queues a tenant's request if there is capacity for its events.
    pub(crate) fn push(
        &self,
        tenant_id: TenantId,
        events: usize,
        request: T,
    ) -> Result<(), CommitEnqueueError> {
        let mut waiting = self.0.lock();
        if waiting.is_closed {
            return Err(CommitEnqueueError::Closed);
        }
        let free = self.0.events_max.saturating_sub(waiting.events);
        let own = waiting.tenants.get(&tenant_id).copied().unwrap_or(0);
        if (own + events) as u64 > share_max(own as u64, free as u64) {
            return Err(CommitEnqueueError::Full);
        }
        waiting.recent.record_request(tenant_id);
        waiting.events += events;
        waiting.queued_events += events;
        gauge!(PENDING).set(waiting.events as f64);
        waiting.tenants.insert(tenant_id, own + events);
        waiting.requests.push_back(tenant_id, (events, request));
        let is_awaited = waiting.has_reached_threshold();
        drop(waiting);
        if is_awaited {
            self.0.changed.notify_one();
        }
        Ok(())
    }

    /// The total capacity, in events.
    pub(crate) fn events_max(&self) -> usize {
        self.0.events_max
    }
}

impl<T> CommitQueueReceiver<T> {
    /// Waits for the next request. Returns `None` if the queue is closed and empty.
    pub(crate) async fn next(&self) -> Option<DequeuedRequest<T>> {
        self.0.lock().wake_threshold = 0;
        loop {
            // Create the future before checking the queue, so that a request that arrives in between is not
            // missed.
            let changed = self.0.changed.notified();
            if let Some(dequeued) = self.next_within(usize::MAX) {
                return Some(dequeued);
            }
            let (is_empty, is_closed) = {
                let waiting = self.0.lock();
                (waiting.requests.is_empty(), waiting.is_closed)
            };
            match (is_empty, is_closed) {
                (true, true) => return None,
                (true, false) => changed.await,
                (false, _) => tokio::select! {
                    biased;
                    () = changed => {}
                    () = self.0.background.wait_for_bulk_write_delay() => {}
                },
            }
        }
    }

    /// Resolves once `events_min` events or [`COMMIT_THRESHOLD_REQUESTS`] requests are queued, or the queue is closed.
    pub(crate) async fn wait_for_threshold(&self, events_min: usize) {
        self.0.lock().wake_threshold = events_min;
        loop {
            let changed = self.0.changed.notified();
            if self.0.lock().has_reached_threshold() {
                return;
            }
            changed.await;
        }
    }

    /// Dequeues the next request if it has at most `events_max` events.
    pub(crate) fn next_within(&self, events_max: usize) -> Option<DequeuedRequest<T>> {
        self.next_if(events_max, |_| true)
    }

    /// Like [`Self::next_within`], but the request must also satisfy `fits`.
    pub(crate) fn next_if(
        &self,
        events_max: usize,
        fits: impl FnOnce(&T) -> bool,
    ) -> Option<DequeuedRequest<T>> {
        let mut waiting = self.0.lock();
        let is_resting = !waiting.is_closed && self.0.background.bulk_write_delay_end().is_some();
        let (tenant_id, (events, request)) = waiting.requests.pop_if(
            |tenant_id| !(is_resting && self.0.background.is_noisy_tenant(*tenant_id)),
            |(events, request)| *events <= events_max && fits(request),
        )?;
        waiting.queued_events = waiting.queued_events.saturating_sub(events);
        drop(waiting);
        Some(DequeuedRequest {
            request,
            reservation: QueueReservation { queue: Arc::clone(&self.0), tenant_id, events },
        })
    }

    /// Requeues a request with its unwritten events. It stays first among its tenant's requests, and the
    /// tenant is served again after the other tenants.
    pub(crate) fn requeue(&self, dequeued: DequeuedRequest<T>, events_left: usize) {
        let DequeuedRequest { request, mut reservation } = dequeued;
        let mut waiting = self.0.lock();
        waiting.queued_events += events_left;
        waiting.requests.push_front(reservation.tenant_id, (events_left, request));
        drop(waiting);
        // The unwritten events keep their capacity, so this reservation releases only that of the written
        // ones.
        reservation.events = reservation.events.saturating_sub(events_left);
    }

    /// Whether a tenant other than this request's has queued a request recently.
    pub(crate) fn has_other_active_tenant(&self, dequeued: &DequeuedRequest<T>) -> bool {
        self.0.lock().recent.has_other_active_tenant(dequeued.reservation.tenant_id)
    }

    /// Stops accepting requests. Those already queued can still be dequeued.
    pub(crate) fn close(&self) {
        self.0.lock().is_closed = true;
        self.0.changed.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.lock().is_closed
    }
}

impl<T> Drop for CommitQueueReceiver<T> {
    fn drop(&mut self) {
        self.close();
        let mut waiting = self.0.lock();
        waiting.tenants.clear();
        let dropped = std::mem::take(&mut waiting.requests);
        waiting.events = waiting.events.saturating_sub(std::mem::take(&mut waiting.queued_events));
        gauge!(PENDING).set(waiting.events as f64);
        // Drop the requests outside the lock, because their destructors may run arbitrary code.
        drop(waiting);
        drop(dropped);
    }
}

/// A dequeued request and its capacity reservation.
#[derive(Debug)]
pub(crate) struct DequeuedRequest<T> {
    pub(crate) request: T,
    pub(crate) reservation: QueueReservation<T>,
}

impl<T> DequeuedRequest<T> {
    /// Whether the request's tenant writes in bulk, and therefore yields to others.
    pub(crate) fn is_bulk_writer(&self) -> bool {
        self.reservation.queue.background.is_noisy_tenant(self.reservation.tenant_id)
    }
}

/// The queue capacity reserved for a request's events. Dropping it releases the capacity.
#[derive(Debug)]
pub(crate) struct QueueReservation<T> {
    queue: Arc<CommitQueueShared<T>>,
    tenant_id: TenantId,
    events: usize,
}

impl<T> Drop for QueueReservation<T> {
    fn drop(&mut self) {
        let mut waiting = self.queue.lock();
        waiting.events = waiting.events.saturating_sub(self.events);
        gauge!(PENDING).set(waiting.events as f64);
        if let Entry::Occupied(mut own) = waiting.tenants.entry(self.tenant_id) {
            *own.get_mut() = own.get().saturating_sub(self.events);
            if *own.get() == 0 {
                own.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Wake, Waker};

    use super::*;

    fn dequeue_all(receiver: &CommitQueueReceiver<&'static str>) -> Vec<&'static str> {
        std::iter::from_fn(|| receiver.next_within(usize::MAX)).map(|dequeued| dequeued.request).collect()
    }

    #[test]
    fn tenants_are_served_round_robin_in_arrival_order() {
        let (queue, receiver) = queue(100, BackgroundRuntime::default());
        let [a, b, c] = [(); 3].map(|()| TenantId::random());
        for (tenant, request) in [(a, "a1"), (a, "a2"), (a, "a3"), (b, "b1"), (c, "c1"), (b, "b2")] {
            queue.push(tenant, 1, request).unwrap();
        }
        assert_eq!(dequeue_all(&receiver), ["a1", "b1", "c1", "a2", "b2", "a3"]);
        assert!(receiver.0.lock().tenants.is_empty() && receiver.0.lock().requests.is_empty());
    }

    #[test]
    fn oversized_request_keeps_its_queue_position() {
        let (queue, receiver) = queue(100, BackgroundRuntime::default());
        let [a, b] = [(); 2].map(|()| TenantId::random());
        queue.push(a, 5, "large").unwrap();
        queue.push(b, 1, "small").unwrap();
        assert!(receiver.next_within(4).is_none());
        assert_eq!(dequeue_all(&receiver), ["large", "small"]);
    }

    #[test]
    fn tenant_at_its_share_leaves_capacity_for_others() {
        let (queue, receiver) = queue(90, BackgroundRuntime::default());
        let greedy = TenantId::random();
        let held = (0..).take_while(|_| queue.push(greedy, 1, "more").is_ok()).count();
        assert_eq!(held, 60);
        assert_eq!(queue.push(TenantId::random(), 30, "first"), Ok(()));
        assert_eq!(queue.push(TenantId::random(), 1, "none left"), Err(CommitEnqueueError::Full));
        // Capacity is held until the response, and is then available to any tenant.
        let written: Vec<_> = std::iter::from_fn(|| receiver.next_within(usize::MAX)).collect();
        assert_eq!(queue.push(greedy, 1, "early"), Err(CommitEnqueueError::Full));
        drop(written);
        assert_eq!(queue.push(greedy, 90, "all"), Ok(()));
    }

    #[test]
    fn requeued_request_follows_other_tenants_but_precedes_own() {
        let (queue, receiver) = queue(100, BackgroundRuntime::default());
        let [a, b] = [(); 2].map(|()| TenantId::random());
        for (tenant, events, request) in [(a, 9, "large"), (a, 1, "next"), (b, 1, "other")] {
            queue.push(tenant, events, request).unwrap();
        }
        let large = receiver.next_within(usize::MAX).unwrap();
        receiver.requeue(large, 4);
        assert_eq!(receiver.0.lock().events, 6);
        assert_eq!(dequeue_all(&receiver), ["other", "large", "next"]);
        let waiting = receiver.0.lock();
        assert!(waiting.tenants.is_empty() && waiting.events == 0);
    }

    #[tokio::test]
    async fn commit_threshold_counts_only_requests_still_in_the_queue() {
        let (queue, receiver) = queue(100, BackgroundRuntime::default());
        let tenant = TenantId::random();
        let is_filled = async |events| {
            tokio::select! { biased; () = receiver.wait_for_threshold(events) => true, () = std::future::ready(()) => false }
        };
        queue.push(tenant, 5, "first").unwrap();
        queue.push(tenant, 3, "second").unwrap();
        assert!(is_filled(8).await && !is_filled(9).await);
        let first = receiver.next_within(usize::MAX).unwrap();
        assert!(is_filled(3).await && !is_filled(4).await);
        receiver.requeue(first, 2);
        assert!(is_filled(5).await && !is_filled(6).await);
        for _ in 2..COMMIT_THRESHOLD_REQUESTS {
            assert!(!is_filled(100).await);
            queue.push(tenant, 1, "small").unwrap();
        }
        assert!(is_filled(100).await);
        drop(receiver.next_within(usize::MAX));
        assert!(!is_filled(100).await);
        receiver.close();
        assert!(is_filled(usize::MAX).await);
    }

    #[test]
    fn push_wakes_sequencer_only_at_awaited_threshold() {
        struct CountingWaker(AtomicUsize);
        impl Wake for CountingWaker {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let wakes = Arc::new(CountingWaker(AtomicUsize::new(0)));
        let waker = Waker::from(Arc::clone(&wakes));
        let mut context = Context::from_waker(&waker);
        let (queue, receiver) = queue(100, BackgroundRuntime::default());
        let tenant = TenantId::random();
        let wakes_after = |request| {
            queue.push(tenant, 1, request).unwrap();
            wakes.0.load(Ordering::Relaxed)
        };

        let mut filled = pin!(receiver.wait_for_threshold(3));
        assert!(filled.as_mut().poll(&mut context).is_pending());
        assert_eq!(["a", "b", "c"].map(wakes_after), [0, 0, 1]);
        assert!(filled.poll(&mut context).is_ready());
        assert_eq!(dequeue_all(&receiver), ["a", "b", "c"]);

        let mut next = pin!(receiver.next());
        assert!(next.as_mut().poll(&mut context).is_pending());
        assert_eq!(wakes_after("d"), 2);
    }

    #[tokio::test]
    async fn closed_queue_drains_and_rejects_new_requests() {
        let (queue, receiver) = queue(10, BackgroundRuntime::default());
        let tenant = TenantId::random();
        queue.push(tenant, 1, "waits").unwrap();
        receiver.close();
        assert_eq!(queue.push(tenant, 1, "late"), Err(CommitEnqueueError::Closed));
        assert_eq!(receiver.next().await.map(|queued| queued.request), Some("waits"));
        assert!(receiver.next().await.is_none());
    }
}

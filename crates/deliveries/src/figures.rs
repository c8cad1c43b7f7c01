//! Metrics of all deliveries, from the store: the length of the queue, and breakers that are not closed. All processes show it.
//!
//! A process shows them whether it delivers or not, so that watching one is enough. With a Redis it also keeps the list
//! `action_jobs` as long as jobs wait.

use bowline_store::StoreError;
use metrics::gauge;

use crate::Deliveries;
use crate::metrics::{BREAKERS_OPEN, DLQ_SIZE, QUEUE_DEPTH};
use crate::tables::{BreakerKey, BreakerState, DESTINATION, QueueDepth};

impl Deliveries {
    /// Reads the figures and shows them; returns how full the queue is.
    ///
    /// # Errors
    /// The store does not answer: the metrics stay as they are.
    pub async fn show_figures(&self) -> Result<QueueDepth, StoreError> {
        let context = &self.0;
        let depth = context.jobs.queue_depth(context.clock.now()).await?;
        gauge!(QUEUE_DEPTH).set(depth.waiting as f64);
        gauge!(DLQ_SIZE).set(depth.dead as f64);
        if let Some(queue) = &context.queue {
            queue.show_waiting(depth.waiting).await;
        }
        let breakers = context.jobs.breakers(None).await?;
        let not_closed = breakers.iter().filter(|breaker| breaker.state != BreakerState::Closed);
        let of_kind = |is: &dyn Fn(&BreakerKey) -> bool| {
            not_closed.clone().filter(|breaker| is(&breaker.key)).count() as f64
        };
        for kind in context.owners.keys() {
            let count = of_kind(&|key| matches!(key, BreakerKey::Owner(owner) if owner.kind == *kind));
            gauge!(BREAKERS_OPEN, "kind" => kind.to_string()).set(count);
        }
        let count = of_kind(&|key| matches!(key, BreakerKey::Destination(_)));
        gauge!(BREAKERS_OPEN, "kind" => DESTINATION).set(count);
        Ok(depth)
    }
}

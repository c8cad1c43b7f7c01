//! Turns at the cores: tenants take them in a circle, so that many large batches of one delay another's by a part of one.
//!
//! A turn is for a few milliseconds of work. Within a tenant the order is that of arrival.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bowline_types::TenantId;
use tokio::sync::oneshot;

/// So many turns at a time; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Turnstile(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    free: usize,
    waiting: HashMap<TenantId, VecDeque<oneshot::Sender<CoreTurn>>>,
    /// The tenants that wait, the next one first.
    order: VecDeque<TenantId>,
}

/// A turn, which goes to the next tenant when it is dropped.
#[derive(Debug)]
pub(crate) struct CoreTurn(Option<Turnstile>);

impl Turnstile {
    pub(crate) fn new(turns: usize) -> Self {
        let (waiting, order) = (HashMap::new(), VecDeque::new());
        Self(Arc::new(Mutex::new(State { free: turns.max(1), waiting, order })))
    }

    /// The tenant's next turn.
    pub(crate) async fn pass(&self, tenant_id: TenantId) -> CoreTurn {
        let waiting = {
            let mut state = self.lock();
            // While a turn is free, none is waited for.
            if state.free > 0 {
                state.free -= 1;
                return CoreTurn(Some(self.clone()));
            }
            let (turn, waiting) = oneshot::channel();
            let lane = state.waiting.entry(tenant_id).or_default();
            lane.push_back(turn);
            if lane.len() == 1 {
                state.order.push_back(tenant_id);
            }
            waiting
        };
        // The state holds the sender until it sends, and this future keeps the state.
        waiting.await.unwrap_or(CoreTurn(None))
    }

    /// The first one waiting of the next tenant; with none, the turn is free.
    fn next(&self) -> Option<oneshot::Sender<CoreTurn>> {
        let mut state = self.lock();
        let Some(tenant_id) = state.order.pop_front() else {
            state.free += 1;
            return None;
        };
        let lane = state.waiting.get_mut(&tenant_id)?;
        let next = lane.pop_front();
        if lane.is_empty() {
            state.waiting.remove(&tenant_id);
        } else {
            state.order.push_back(tenant_id);
        }
        next
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for CoreTurn {
    fn drop(&mut self) {
        let Some(turnstile) = self.0.take() else { return };
        while let Some(next) = turnstile.next() {
            match next.send(Self(Some(turnstile.clone()))) {
                Ok(()) => return,
                // That caller has gone: the turn is the next one's.
                Err(mut unused) => unused.0 = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn tenants_take_turns_and_who_has_gone_is_passed_over() {
        let turnstile = Turnstile::new(1);
        let [busy, other] = [(); 2].map(|()| TenantId::random());
        let first = turnstile.pass(busy).await;
        let mut waiting = [busy, busy, other].map(|tenant| Box::pin(turnstile.pass(tenant)));
        assert!(waiting.iter_mut().all(|turn| turn.as_mut().now_or_never().is_none()));
        let [second, third, others] = waiting;
        drop(first);
        let turn = second.await;
        drop(turn);
        // The other tenant's turn comes before the third of the busy one.
        let turn = others.await;
        drop(third);
        drop(turn);
        assert!(pin!(turnstile.pass(busy)).now_or_never().is_some());
        let state = turnstile.lock();
        assert!(state.free == 1 && state.waiting.is_empty() && state.order.is_empty());
    }
}

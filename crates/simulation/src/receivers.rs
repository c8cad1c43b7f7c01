//! Simulated delivery receivers, which accept requests from the simulated network and fail according to the
//! seed.
//!
//! They persist across node restarts. A response may be lost, so a receiver may have a delivery that the node
//! does not know arrived. The idempotency key identifies such repeats.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bowline_deliveries::{ConnectionLost, SimulatedTransport, TransportRequest, TransportResponse};
use bowline_runtime::async_trait;

use crate::rng::Rng;

/// Maximum response latency in milliseconds.
const RESPONSE_MS_MAX: u64 = 60;

/// The deliveries received for one event.
#[derive(Debug, Default)]
struct EventDeliveries {
    /// The number of deliveries per idempotency key.
    keys: BTreeMap<String, u64>,
}

#[derive(Debug)]
struct SimulatedReceiversState {
    rng: Rng,
    is_reliable: bool,
    events: BTreeMap<String, EventDeliveries>,
}

/// All receivers. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct SimulatedReceivers(Arc<Mutex<SimulatedReceiversState>>);

impl SimulatedReceivers {
    pub(crate) fn new(rng: Rng) -> Self {
        Self(Arc::new(Mutex::new(SimulatedReceiversState {
            rng,
            is_reliable: false,
            events: BTreeMap::new(),
        })))
    }

    /// Makes the receivers accept every delivery from now on.
    pub(crate) fn disable_failures(&self) {
        self.lock().is_reliable = true;
    }

    /// Returns the idempotency keys under which an event was delivered.
    pub(crate) fn keys_of(&self, event_id: &str) -> Vec<String> {
        let state = self.lock();
        state.events.get(event_id).map_or_else(Vec::new, |received| received.keys.keys().cloned().collect())
    }

    /// Describes an event that was delivered under more than one key, if any.
    pub(crate) fn find_duplicate_delivery(&self) -> Option<String> {
        let state = self.lock();
        let doubled = state.events.iter().find(|(_, received)| received.keys.len() > 1);
        doubled.map(|(event_id, received)| format!("event {event_id} came under {:?}", received.keys))
    }

    fn lock(&self) -> MutexGuard<'_, SimulatedReceiversState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl SimulatedTransport for SimulatedReceivers {
    async fn send(&self, request: TransportRequest) -> Result<TransportResponse, ConnectionLost> {
        let lost = |what: &str| Err(ConnectionLost(what.to_owned()));
        let (delay, outcome_roll) = {
            let mut state = self.lock();
            let outcome_roll = if state.is_reliable { 100 } else { state.rng.below(100) };
            (Duration::from_millis(state.rng.below(RESPONSE_MS_MAX)), outcome_roll)
        };
        tokio::time::sleep(delay / 2).await;
        match outcome_roll {
            0..6 => return lost("the connection broke on the way there"),
            6..12 => return Ok(TransportResponse { status: 503, body: Vec::new() }),
            _ => {}
        }
        let key = request.headers.iter().find(|(name, _)| name == "idempotency-key");
        let key = key.map_or_else(String::new, |(_, value)| value.clone());
        let event_id = String::from_utf8_lossy(&request.body).into_owned();
        *self.lock().events.entry(event_id).or_default().keys.entry(key).or_default() += 1;
        tokio::time::sleep(delay / 2).await;
        if outcome_roll < 18 {
            return lost("the connection broke on the way back");
        }
        Ok(TransportResponse { status: 200, body: Vec::new() })
    }
}

//! Disables endpoints whose receivers have been failing for days, and appends a notification event to the
//! organization's own event log for each endpoint that the node disabled.
//!
//! Each round starts from the state in the tables, so a process that dies between two steps just leaves work
//! for the next round. The event ID is derived from the endpoint and the time of disabling, so the event is
//! appended only once. This module delivers nothing. To be notified, subscribe a trigger or another endpoint
//! to the `endpoint.disabled` type.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bowline_deliveries::tables::{BreakerKey, BreakerRecord, JobStore};
use bowline_event_log::{EventLogHandle, NodeAgentKeyError, NodeEventOutcome};
use bowline_runtime::{RotatingKey, ShutdownSignal};
use bowline_store::{Engine, StoreError};
use bowline_types::{AgentId, EventId, Secret, StoreId, StreamId};
use bowline_ves::{Draft, SecretKey};
use serde_json::json;
use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::TRIGGER;
use crate::owners::disable_endpoint;
use crate::tables::outages::{self, DisableEndpointRequest};
use crate::tables::{DisabledEndpoint, OutageReason};

/// The store in each organization to which the node writes endpoint notifications. It is read-only for
/// clients.
pub const NOTIFICATIONS_STORE: StoreId = StoreId::from_bytes(NAME);

/// The agent that signs these events.
const AGENT: AgentId = AgentId::from_bytes(NAME);

const NAME: [u8; 16] =
    [0x62, 0x6f, 0x77, 0x6c, 0x69, 0x6e, 0x80, 0, 0x80, 0, 0x6e, 0x6f, 0x74, 0x69, 0x63, 0x65];

/// The type of the event.
const EVENT_TYPE: &str = "endpoint.disabled";

/// Time between two rounds.
const PERIOD: Duration = Duration::from_secs(30);

/// Microseconds per day.
const MICROS_PER_DAY: i64 = 24 * 60 * 60 * 1_000_000;

/// The background task that disables failing endpoints and reports them.
#[derive(Debug)]
pub struct EndpointOutageMonitor {
    line: EventLogHandle,
    engine: Engine,
    jobs: Arc<dyn JobStore>,
    seed: RotatingKey,
    failing_days_max: u64,
}

fn signing_seed(secret: &str) -> [u8; 32] {
    Sha256::digest(format!("bowline endpoint notices\n{}", secret.trim())).into()
}

impl EndpointOutageMonitor {
    /// Creates the task for an event log. Notifications are signed with a key derived from `secret`. An
    /// endpoint is disabled after failing for `failing_days_max` days, or never if that is 0.
    pub fn new(line: EventLogHandle, secret: &Secret, failing_days_max: u64) -> Self {
        let seed =
            line.secrets_keys.derive(signing_seed(secret.reveal()), |key| signing_seed(&hex::encode(key)));
        let engine = line.store.engine();
        let jobs = bowline_deliveries::tables::open(&engine);
        Self { line, engine, jobs, seed, failing_days_max }
    }

    /// Runs until the shutdown begins.
    ///
    /// # Errors
    /// None at present, because every failure is retried.
    pub async fn run(self, shutdown: ShutdownSignal) -> Result<(), StoreError> {
        while !shutdown.has_begun() {
            let round = tokio::select! { round = self.run_round() => round, () = shutdown.begun() => break };
            if let Err(error) = round
                && !error.is_known_outage()
            {
                tracing::warn!(component = "triggers", %error, "Failed to check failing endpoints, retrying");
            }
            tokio::select! { () = tokio::time::sleep(PERIOD) => {}, () = shutdown.begun() => {} }
        }
        Ok(())
    }

    /// Runs one round: disables endpoints that have failed for too long, and appends notifications for
    /// disabled endpoints.
    ///
    /// # Errors
    /// The store failed. Steps that already completed are not rolled back.
    pub async fn run_round(&self) -> Result<(), StoreError> {
        if self.failing_days_max > 0 {
            self.disable_failing().await?;
        }
        for disabled in outages::unreported(&self.engine).await? {
            // Append before marking as reported. After a crash in between, the retry has the same event ID.
            self.append_notification(&disabled).await?;
            outages::mark_reported(&self.engine, disabled.endpoint_id, disabled.disabled_at).await?;
        }
        Ok(())
    }

    /// Disables endpoints that have been failing for too long.
    ///
    /// A circuit breaker opens after consecutive failures and closes on the first success, so an endpoint is
    /// failing for as long as its breaker is not closed and has seen no success. The success must be checked
    /// because the breaker may have closed and reopened between two rounds.
    async fn disable_failing(&self) -> Result<(), StoreError> {
        let now = self.line.clock.now();
        let breakers = self.jobs.breakers(None).await?;
        let of_endpoints = breakers.into_iter().filter_map(|breaker| match breaker.key {
            BreakerKey::Owner(owner) if owner.kind == TRIGGER => Some((owner.id, breaker)),
            BreakerKey::Owner(_) | BreakerKey::Destination(_) => None,
        });
        let of_endpoints: HashMap<Uuid, BreakerRecord> = of_endpoints.collect();
        let failing = of_endpoints.iter().filter(|(_, breaker)| breaker.last_failure_at.is_some());
        let failing = failing.map(|(endpoint_id, _)| *endpoint_id).collect();
        let span = i64::try_from(self.failing_days_max).unwrap_or(i64::MAX).saturating_mul(MICROS_PER_DAY);
        for (endpoint_id, since) in outages::record_failing(&self.engine, failing, now).await? {
            let Some(breaker) = of_endpoints.get(&endpoint_id) else { continue };
            if breaker.last_success_at.is_some_and(|last| last > since) {
                outages::reset_failure_period(&self.engine, endpoint_id, now).await?;
                continue;
            }
            // Without attempts, the state of the endpoint is unknown.
            if breaker.last_failure_at.is_none_or(|last| last.micros() - since.micros() < span) {
                continue;
            }
            let reason = OutageReason::Failing;
            let disabling = DisableEndpointRequest { endpoint_id, reason, failing_since: Some(since), now };
            if disable_endpoint(&self.engine, self.jobs.as_ref(), disabling).await? {
                tracing::warn!(
                    component = "triggers", %endpoint_id, %since,
                    "Endpoint disabled: every attempt has failed for days"
                );
            }
        }
        Ok(())
    }

    /// Appends the notification for a disabled endpoint, unless it already exists.
    async fn append_notification(&self, disabled: &DisabledEndpoint) -> Result<(), StoreError> {
        let DisabledEndpoint { endpoint_id, tenant_id, name, reason, disabled_at, failing_since } = disabled;
        let key = SecretKey::from_seed(self.seed.current());
        let key_id = match self.line.node_events.key_id(*tenant_id, AGENT, &key).await {
            Ok(key_id) => key_id,
            Err(NodeAgentKeyError::Store(error)) => return Err(error),
            Err(error) => {
                self.log_notification_failure(disabled, &error);
                return Ok(());
            }
        };
        let payload = json!({
            "endpoint_id": endpoint_id,
            "name": name,
            "reason": reason.as_str(),
            "disabled_at": disabled_at,
            "failing_since": failing_since,
        });
        let event_id = Uuid::new_v5(endpoint_id, &disabled_at.micros().to_be_bytes());
        let draft = Draft {
            stream: StreamId::new(*tenant_id, NOTIFICATIONS_STORE),
            event_id: EventId::new(event_id),
            source_agent_id: AGENT,
            agent_key_id: key_id,
            entity_type: "endpoint".to_owned(),
            entity_id: endpoint_id.to_string(),
            event_type: EVENT_TYPE.to_owned(),
            created_at: disabled_at.to_string(),
            payload: payload.to_string().into(),
            command_id: None,
            base_version: None,
        };
        if let NodeEventOutcome::Rejected(rejection) = self.line.node_events.append_one(&key, draft).await? {
            self.log_notification_failure(disabled, &rejection.message());
        }
        Ok(())
    }

    fn log_notification_failure(&self, disabled: &DisabledEndpoint, problem: &dyn std::fmt::Display) {
        let endpoint_id = disabled.endpoint_id;
        tracing::error!(
            component = "triggers", %endpoint_id, %problem,
            "Failed to append the event for a disabled endpoint; the list of endpoints still shows it"
        );
    }
}

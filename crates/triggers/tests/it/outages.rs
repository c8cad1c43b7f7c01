//! Tests that an endpoint failing for days is disabled with a notice event, and that its owner can re-enable
//! it.
//!
//! The tests advance a manual clock and write the same failure reports as workers do.

use std::sync::Arc;

use bowline_conformance::events::signer;
use bowline_deliveries::tables::{BreakerKey, BreakerReport, BreakerSettings, JobState};
use bowline_event_log::{EventLogDependencies, EventLogService};
use bowline_runtime::{Clock, ManualClock, ShutdownSignal, SystemClock, TaskSupervisor};
use bowline_store::{EventLogStore, ReadQuery, StoredEvent};
use bowline_triggers::{
    EndpointChanges, EndpointOutageMonitor, EndpointView, NOTIFICATIONS_STORE, trigger_owner,
};
use bowline_types::{Secret, StreamId, TenantId, Timestamp};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::endpoints::{endpoint_input, enqueue};
use crate::support::{TestProcess, TestStore};

const HOUR: i64 = 60 * 60 * 1_000_000;

/// Fixture with an endpoint and a manual clock.
struct FailingEndpointFixture {
    process: TestProcess,
    clock: Arc<ManualClock>,
    tenant: TenantId,
    endpoint_id: Uuid,
}

impl FailingEndpointFixture {
    async fn new(place: &TestStore) -> Self {
        let process = TestProcess::without_matching(place).await;
        let clock = Arc::new(ManualClock::at(SystemClock.now()));
        let tenant = TenantId::random();
        let created = process.handle.create_endpoint(tenant, endpoint_input(json!(["*"]))).await.unwrap();
        Self { process, clock, tenant, endpoint_id: created.endpoint.id }
    }

    /// Builds an outage monitor that disables endpoints after `days` days of failures.
    async fn outage_monitor(&self, days: u64) -> EndpointOutageMonitor {
        let store = Arc::clone(&self.process.store);
        let signer = signer();
        let public_key = signer.key.public().to_bytes();
        store.register_sequencer_key(signer.sequencer_id, public_key, self.clock.now()).await.unwrap();
        let clock = Arc::clone(&self.clock) as Arc<dyn Clock>;
        let dependencies = EventLogDependencies { store, signer, clock, payloads: None };
        let (service, line) = EventLogService::build(&bowline_event_log::Config::default(), dependencies);
        service.spawn(&TaskSupervisor::new(ShutdownSignal::new()));
        EndpointOutageMonitor::new(line, &Secret::new("a secret of all processes"), days)
    }

    fn advance_hours(&self, hours: i64) {
        self.clock.set(Timestamp::from_micros(self.clock.now().micros() + hours * HOUR));
    }

    /// Reports the result of a delivery attempt, as a worker would.
    async fn report_attempt(&self, succeeded: bool) {
        let settings = BreakerSettings { failure_threshold: 1, ..BreakerSettings::default() };
        let key = BreakerKey::Owner(trigger_owner(self.endpoint_id));
        let report = BreakerReport { key, succeeded, settings };
        let jobs = &self.process.tables.jobs;
        jobs.half_open_breakers(self.clock.now()).await.unwrap();
        jobs.report_deliveries(vec![report], self.clock.now()).await.unwrap();
    }

    async fn view(&self) -> EndpointView {
        self.process.handle.endpoint(self.tenant, self.endpoint_id).await.unwrap()
    }

    async fn notices(&self) -> Vec<StoredEvent> {
        let stream = StreamId::new(self.tenant, NOTIFICATIONS_STORE);
        let store: &dyn EventLogStore = self.process.store.as_ref();
        store.read(ReadQuery::from(stream, 1, 10)).await.unwrap().events
    }
}

pub(crate) async fn endpoint_failing_for_days_is_disabled_with_a_notice(place: Arc<TestStore>) {
    let failing = FailingEndpointFixture::new(&place).await;
    enqueue(&failing.process, failing.endpoint_id, failing.tenant, 2).await;
    let outages = failing.outage_monitor(5).await;
    failing.report_attempt(false).await;
    outages.run_round().await.unwrap();
    // Advance to one hour short of five days.
    failing.advance_hours(5 * 24 - 1);
    failing.report_attempt(false).await;
    outages.run_round().await.unwrap();
    assert!(failing.view().await.enabled);
    // Elapsed time alone is not enough. Another attempt must fail.
    failing.advance_hours(2);
    outages.run_round().await.unwrap();
    assert!(failing.view().await.enabled);
    failing.report_attempt(false).await;
    outages.run_round().await.unwrap();

    let view = failing.view().await;
    let outage = view.outage.unwrap();
    assert_eq!((view.enabled, outage.reason, outage.disabled_at), (false, "failing", failing.clock.now()));
    assert_eq!(outage.failing_since.unwrap().micros(), failing.clock.now().micros() - (5 * 24 + 1) * HOUR);
    assert_eq!(failing.process.jobs(Some(JobState::Parked)).await.len(), 2);
    // Neither another process nor the next round adds a second notice.
    failing.outage_monitor(5).await.run_round().await.unwrap();
    outages.run_round().await.unwrap();
    let notices = failing.notices().await;
    assert_eq!(notices.len(), 1);
    let envelope = &notices[0].envelope;
    assert_eq!(
        (envelope.event_type.as_str(), envelope.entity_id.clone()),
        ("endpoint.disabled", failing.endpoint_id.to_string())
    );
    let payload: Value = serde_json::from_str(envelope.payload.text()).unwrap();
    assert_eq!((&payload["reason"], &payload["name"]), (&json!("failing"), &json!("orders")));

    let on = EndpointChanges { enabled: Some(true), ..EndpointChanges::default() };
    let view =
        failing.process.handle.change_endpoint(failing.tenant, failing.endpoint_id, on, None).await.unwrap();
    assert_eq!((view.enabled, view.outage), (true, None));
    assert_eq!(failing.process.jobs(Some(JobState::Waiting)).await.len(), 2);
    // Re-enabling restarts the five-day period.
    failing.report_attempt(false).await;
    outages.run_round().await.unwrap();
    failing.advance_hours(24);
    failing.report_attempt(false).await;
    outages.run_round().await.unwrap();
    assert!(failing.view().await.enabled);
}

/// The receiver recovers and fails again between two rounds, and no remaining message records the success.
pub(crate) async fn success_between_rounds_keeps_endpoint_enabled(place: Arc<TestStore>) {
    let failing = FailingEndpointFixture::new(&place).await;
    let outages = failing.outage_monitor(5).await;
    failing.report_attempt(false).await;
    outages.run_round().await.unwrap();
    failing.advance_hours(4 * 24);
    failing.report_attempt(true).await;
    failing.report_attempt(false).await;
    outages.run_round().await.unwrap();
    failing.advance_hours(4 * 24);
    failing.report_attempt(false).await;
    outages.run_round().await.unwrap();
    assert!(failing.view().await.enabled, "eight days, and no five without a delivery");
    failing.advance_hours(24);
    failing.report_attempt(false).await;
    outages.run_round().await.unwrap();
    assert!(!failing.view().await.enabled);
}

pub(crate) async fn intermittent_success_keeps_endpoint_enabled(place: Arc<TestStore>) {
    let failing = FailingEndpointFixture::new(&place).await;
    let outages = failing.outage_monitor(5).await;
    let never = failing.outage_monitor(0).await;
    for succeeded in [false, true, false] {
        failing.report_attempt(succeeded).await;
        outages.run_round().await.unwrap();
        failing.advance_hours(4 * 24);
    }
    failing.report_attempt(false).await;
    outages.run_round().await.unwrap();
    assert!(failing.view().await.enabled, "twelve days, and no five without a delivery");
    failing.advance_hours(100 * 24);
    failing.report_attempt(false).await;
    never.run_round().await.unwrap();
    assert!(failing.view().await.enabled, "0 days are for ever");
    outages.run_round().await.unwrap();
    assert!(!failing.view().await.enabled);
}

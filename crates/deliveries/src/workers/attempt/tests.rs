//! Tests of delivery attempts by a process that has lost its claim.
//!
//! These tests call the workers' internals; `tests/it/workers.rs` covers the public interface.

use bowline_outbound::owner::OwnerKind;
use bowline_runtime::{Clock, ManualClock, async_trait};
use bowline_store::{DatabaseSchema, EventLogStore, SqliteConfig, SqliteStore};
use bowline_types::{StoreId, StreamId};
use uuid::Uuid;

use super::*;
use crate::tables::{ActionRecord, BreakerReport, BreakerSettings, JobOutcome, JobState};
use crate::{
    Config, DeliveryDependencies, DeliveryService, JobOwnerChanges, JobOwnerRecord, JobOwners, tables,
};

const OWNER: JobOwner = JobOwner { kind: OwnerKind::new("trigger"), id: Uuid::from_u128(7) };
const ACTION_ID: Uuid = Uuid::from_u128(8);

/// A single job owner, whose action type is unknown to this release.
#[derive(Debug)]
struct SingleJobOwner(JobOwnerRecord);

#[async_trait]
impl JobOwners for SingleJobOwner {
    fn kind(&self) -> OwnerKind {
        OwnerKind::new("trigger")
    }

    async fn owner(&self, id: Uuid) -> Result<Option<JobOwnerRecord>, StoreError> {
        Ok((id == OWNER.id).then(|| self.0.clone()))
    }

    fn revision(&self) -> u64 {
        0
    }

    async fn changes(&self, after: u64) -> Result<JobOwnerChanges, StoreError> {
        Ok(JobOwnerChanges { changed: Vec::new(), revision: after })
    }

    fn example_event(&self) -> serde_json::Value {
        serde_json::json!({})
    }
}

fn owner(breaker: BreakerSettings) -> JobOwnerRecord {
    JobOwnerRecord {
        tenant_id: TenantId::random(),
        name: "an owner".to_owned(),
        is_enabled: true,
        breaker,
        actions: vec![ActionRecord {
            action_id: ACTION_ID,
            action_type: "of another release".to_owned(),
            priority: 0,
            config: "{}".to_owned(),
            sealed: None,
        }],
    }
}

fn claimed_job(tenant_id: TenantId, now: Timestamp) -> ClaimedJob {
    let job = NewJob {
        job_id: Uuid::new_v4(),
        tenant_id,
        owner: OWNER,
        action_id: ACTION_ID,
        action_type: "of another release".to_owned(),
        priority: 0,
        stream: StreamId::new(TenantId::random(), StoreId::random()),
        sequence_number: 1,
        event_id: EventId::random(),
        occurrence: Uuid::new_v4(),
        event: "{}".into(),
    };
    let job = JobRecord {
        job,
        state: JobState::Running,
        tag: 1,
        attempts: 1,
        attempts_before_redelivery: 0,
        due_at: now,
        created_at: now,
        ended_at: None,
        last_error: None,
    };
    ClaimedJob { job, claim: 1, was_interrupted: false }
}

#[tokio::test]
async fn job_with_lost_claim_consumes_no_breaker_probe() {
    let folder = tempfile::tempdir().unwrap();
    let schema = DatabaseSchema::with(&[tables::MIGRATIONS]);
    let config = SqliteConfig { schema, ..SqliteConfig::new(folder.path().join("bowline.db")) };
    let store: Arc<dyn EventLogStore> = Arc::new(SqliteStore::open(config).await.unwrap().0);
    let jobs = tables::open(&store.engine());
    let now = Timestamp::from_micros(1_000_000_000);
    let clock: Arc<dyn Clock> = Arc::new(ManualClock::at(now));
    let settings = BreakerSettings { failure_threshold: 1, recovery_secs: 0, half_open_calls_max: 1 };
    let owner = owner(settings);
    let claimed = claimed_job(owner.tenant_id, now);
    let key = BreakerKey::Owner(OWNER);
    let failed = BreakerReport { key: key.clone(), succeeded: false, settings };
    jobs.report_deliveries(vec![failed], now).await.unwrap();
    assert_eq!(jobs.half_open_breakers(now).await.unwrap().len(), 1);

    let dependencies = DeliveryDependencies {
        store: Arc::clone(&store),
        clock: Arc::clone(&clock),
        queue: None,
        owners: vec![Arc::new(SingleJobOwner(owner))],
        secrets_key: [7; 32],
        instance: "one".to_owned(),
    };
    let context = DeliveryService::build(&Config::default(), dependencies).unwrap().0;
    let (conclusions, mut reports) = mpsc::channel(8);
    let runner = Arc::new(AttemptRunner {
        breakers: Arc::new(DeliveryBreakers::new(Arc::clone(&jobs), clock)),
        owners: JobOwnerCache::new(&context.owners, Arc::clone(&context.actions)),
        context,
        held_claims: Arc::default(),
        excluded_actions: Arc::default(),
        conclusions,
    });
    let job = Arc::new(runner.prepare(claimed.clone()).await.expect("its owner is there"));
    let probes = async || jobs.breakers(Some(vec![key.clone()])).await.unwrap()[0].probes;
    run_attempt(Arc::clone(&runner), Arc::clone(&job)).await;
    let lost = reports.recv().await.unwrap();
    assert_eq!(lost.report.outcome, JobOutcome::Retry { due_at: now, counts: false });
    assert_eq!(probes().await, 0, "no other job could try the breaker out");
    // With the claim held, the same job uses up the breaker's probe.
    runner.held_claims.insert(claimed.job_id, claimed.claim, Instant::now() + Duration::from_secs(60));
    run_attempt(runner, job).await;
    assert_eq!(reports.recv().await.unwrap().report.outcome, JobOutcome::Dead);
    assert_eq!(probes().await, 1);
    store.close().await;
}

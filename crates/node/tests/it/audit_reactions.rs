//! Tests of the audit of triggers, jobs and processed-event records. Data that a node wrote has no finding,
//! and each kind of corruption produces exactly its own.

use std::time::Duration;

use bowline_deliveries::tables::{
    self as queue, ActionRecord, AttemptRecord, AttemptStatus, BreakerKey, BreakerReport, BreakerSettings,
    ClaimedJob, JobClaimRequest, JobOutcome, JobReport, NewJob,
};
use bowline_node::{AuditFindingKind, AuditReport, AuditScope, audit};
use bowline_store::{ReadQuery, StoredEvent};
use bowline_triggers::tables::{
    self as triggers, ConditionRecord, FOLLOWER, MatchCommit, ProcessedEvent, PutTriggerOutcome,
    TriggerQuota, TriggerRecord, WatchChanges,
};
use bowline_triggers::trigger_owner;
use uuid::Uuid;

use crate::database::{FixtureStreams, TestDatabase, TestEngine, at, new_database, populate_store};

const SETTINGS: BreakerSettings =
    BreakerSettings { failure_threshold: 1, recovery_secs: 60, half_open_calls_max: 1 };

fn trigger(filled: FixtureStreams) -> TriggerRecord {
    TriggerRecord {
        trigger_id: Uuid::from_u128(7),
        tenant_id: filled.small.tenant_id,
        name: "every order".to_owned(),
        description: None,
        chain_id: None,
        registry: None,
        enabled: true,
        is_stateful: false,
        breaker: SETTINGS,
        conditions: vec![ConditionRecord {
            condition_id: Uuid::from_u128(8),
            condition_type: "event_type_equals".to_owned(),
            field: None,
            operator: None,
            value: Some("\"order.placed\"".to_owned()),
            config: None,
        }],
        actions: vec![ActionRecord {
            action_id: Uuid::from_u128(9),
            action_type: "rest".to_owned(),
            priority: 0,
            config: "{}".to_owned(),
            sealed: None,
        }],
        created_at: at(0),
        updated_at: at(0),
        revision: 0,
        author: None,
    }
}

/// Returns an event's job, whose ID derives from the trigger, the action and the occurrence.
fn job(trigger: &TriggerRecord, event: &StoredEvent) -> NewJob {
    let action_id = trigger.actions[0].action_id;
    let occurrence = event.envelope.event_id.uuid();
    let name = [action_id.as_bytes().as_slice(), occurrence.as_bytes()].concat();
    NewJob {
        job_id: Uuid::new_v5(&trigger.trigger_id, &name),
        tenant_id: trigger.tenant_id,
        owner: trigger_owner(trigger.trigger_id),
        action_id,
        action_type: "rest".to_owned(),
        priority: 0,
        stream: event.envelope.stream,
        sequence_number: event.receipt.sequence_number,
        event_id: event.envelope.event_id,
        occurrence,
        event: "{}".into(),
    }
}

fn job_report(claimed: &ClaimedJob, end: JobOutcome, status: AttemptStatus) -> JobReport {
    let attempt = AttemptRecord {
        job_id: claimed.job_id,
        attempt: claimed.job.attempts,
        status,
        executed_at: at(1),
        duration_ms: 3,
        http_status: Some(200),
        error_message: None,
        response_data: None,
        destination: "example.org:443".to_owned(),
        worker: "w".to_owned(),
    };
    JobReport {
        job_id: attempt.job_id,
        claim: claimed.claim,
        outcome: end,
        attempt: Some(attempt),
        error: None,
    }
}

/// Matches three events of the small stream. The first one's job is delivered, the second one's is
/// dead-lettered, and the third one's is pending. The circuit breakers of the trigger and of the receiver are
/// open.
async fn populate_triggers_and_jobs(database: &TestDatabase, filled: FixtureStreams) {
    let store = database.open().await;
    let rules = triggers::open(&store.engine());
    let jobs = queue::open(&store.engine());
    let trigger = trigger(filled);
    let quota = TriggerQuota { bytes: 1, triggers_max: 9, bytes_max: 1 };
    let put = rules.put_trigger(trigger.clone(), None, quota).await.unwrap();
    assert!(matches!(put, PutTriggerOutcome::Written(_)));
    let events = store.read(ReadQuery::from(filled.small, 1, 3)).await.unwrap().events;
    let mark = |event: &StoredEvent| ProcessedEvent {
        event_id: event.envelope.event_id,
        sequence_number: event.receipt.sequence_number,
        processed_at: at(1),
        duration_us: 9,
        triggers_matched: 1,
        actions_enqueued: 1,
        problem: None,
    };
    let step = MatchCommit {
        follower: FOLLOWER,
        stream: filled.small,
        from: 0,
        to: 3,
        state: Vec::new(),
        jobs: events.iter().map(|event| job(&trigger, event)).collect(),
        retracted: Vec::new(),
        retractions: Vec::new(),
        watch_changes: WatchChanges::default(),
        processed: events.iter().map(mark).collect(),
        processor: "test".to_owned(),
        lagging_tenant: None,
        lease: None,
    };
    rules.commit_matches(step, at(1)).await.unwrap();
    for (event, end, status) in [
        (&events[0], JobOutcome::Succeeded, AttemptStatus::Succeeded),
        (&events[1], JobOutcome::Dead, AttemptStatus::Failed),
    ] {
        let these = JobClaimRequest::These(vec![job(&trigger, event).job_id]);
        let claimed = jobs.claim_jobs(these, "w", Duration::from_secs(60), at(1)).await.unwrap();
        let counted = jobs.report_jobs(vec![job_report(&claimed[0], end, status)], at(2)).await.unwrap();
        assert_eq!(counted.len(), 1);
    }
    let keys = [
        BreakerKey::Owner(trigger_owner(trigger.trigger_id)),
        BreakerKey::Destination("example.org:443".to_owned()),
    ];
    let failed = keys.map(|key| BreakerReport { key, succeeded: false, settings: SETTINGS });
    assert_eq!(jobs.report_deliveries(failed.into(), at(2)).await.unwrap().len(), 2);
    store.close().await;
}

async fn run_audit(database: &TestDatabase, stream: Option<bowline_types::StreamId>) -> AuditReport {
    let mut snapshot = database.snapshot().await;
    audit(snapshot.as_mut(), AuditScope { quick: true, stream }, &mut |_, _| ()).await.unwrap()
}

/// Corrupting statements that work on both engines, each with its single expected finding.
const JOB_CORRUPTIONS: [(&str, AuditFindingKind, Option<u64>); 18] = [
    (
        "UPDATE action_jobs SET state = 'lost' WHERE sequence_number = 3",
        AuditFindingKind::Part("queue"),
        Some(3),
    ),
    (
        "UPDATE action_jobs SET ended_at = NULL WHERE sequence_number = 2",
        AuditFindingKind::Part("queue"),
        Some(2),
    ),
    (
        "UPDATE action_jobs SET ended_at = created_at WHERE sequence_number = 3",
        AuditFindingKind::Part("queue"),
        Some(3),
    ),
    (
        "UPDATE action_jobs SET state = 'running' WHERE sequence_number = 3",
        AuditFindingKind::Part("queue"),
        Some(3),
    ),
    (
        "UPDATE action_jobs SET attempts_before = 4 WHERE sequence_number = 2",
        AuditFindingKind::Part("queue"),
        Some(2),
    ),
    (
        "UPDATE action_jobs SET owner_kind = 'No one' WHERE sequence_number = 3",
        AuditFindingKind::Part("queue"),
        Some(3),
    ),
    ("DELETE FROM action_results WHERE status = 'success'", AuditFindingKind::Part("queue"), Some(1)),
    (
        "UPDATE action_results SET status = 'failed' WHERE status = 'success'",
        AuditFindingKind::Part("queue"),
        Some(1),
    ),
    (
        "UPDATE action_results SET attempt = 9 WHERE status = 'failed'",
        AuditFindingKind::Part("queue"),
        Some(2),
    ),
    ("DELETE FROM action_jobs WHERE sequence_number = 2", AuditFindingKind::Part("queue"), None),
    ("UPDATE circuit_breaker_state SET probes = 5", AuditFindingKind::Part("queue"), None),
    ("UPDATE circuit_breaker_state SET owner_kind = ''", AuditFindingKind::Part("queue"), None),
    ("UPDATE destination_breakers SET failure_count = -1", AuditFindingKind::Part("queue"), None),
    (
        "UPDATE action_jobs SET action_id = occurrence WHERE sequence_number = 3",
        AuditFindingKind::Part("trigger"),
        Some(3),
    ),
    (
        "UPDATE action_jobs SET event_id = job_id WHERE sequence_number = 3",
        AuditFindingKind::Part("trigger"),
        Some(3),
    ),
    ("UPDATE trigger_conditions SET trigger_id = condition_id", AuditFindingKind::Part("trigger"), None),
    ("UPDATE trigger_actions SET trigger_id = action_id", AuditFindingKind::Part("trigger"), None),
    ("UPDATE triggers SET revision = revision + 1", AuditFindingKind::Part("trigger"), None),
];

/// Corrupting statements for the processed-event records and the matching cursor.
const PROCESSED_EVENT_CORRUPTIONS: [(&str, AuditFindingKind, Option<u64>); 2] = [
    (
        "UPDATE follower_cursors SET sequence_number = 2 WHERE follower = 'triggers'",
        AuditFindingKind::Part("trigger"),
        Some(3),
    ),
    (
        "UPDATE processed_events SET event_id = tenant_id WHERE sequence_number = 2",
        AuditFindingKind::Part("trigger"),
        Some(2),
    ),
];

pub(crate) async fn audit_detects_corrupt_triggers_and_jobs(engine: TestEngine) {
    let good = new_database(engine).await;
    let filled = populate_store(&good).await;
    populate_triggers_and_jobs(&good, filled).await;
    assert_eq!(run_audit(&good, None).await.findings.kept(), []);
    for (sql, kind, number) in JOB_CORRUPTIONS.into_iter().chain(PROCESSED_EVENT_CORRUPTIONS) {
        let bad = good.copy().await;
        bad.execute(sql).await;
        let report = run_audit(&bad, None).await;
        let found: Vec<_> = report
            .findings
            .kept()
            .iter()
            // A value that cannot be decoded is also reported by the audit of all encoded columns.
            .filter(|found| found.kind != AuditFindingKind::Part("record"))
            .map(|found| (found.kind, found.stream, found.sequence_number))
            .collect();
        let stream = number.map(|_| filled.small);
        assert_eq!(found, [(kind, stream, number)], "{sql}: {:#?}", report.findings.kept());
        let finding = &report.findings.kept()[0];
        assert!(
            !finding.subject.is_empty() && !finding.expected.is_empty() && finding.found != finding.expected
        );
        // An audit of another stream does not report it.
        assert!(run_audit(&bad, Some(filled.large)).await.is_clean(), "{sql}");
        bad.remove().await;
    }
    good.remove().await;
}

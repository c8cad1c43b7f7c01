//! Tests the storage of triggers, their state and matching steps.
//!
//! Each test runs on both stores. Results that belong to another part of the store contract are checked
//! directly with SQL.

mod jobs;

use std::ops::Deref;
use std::sync::Arc;

use bowline_conformance::events::{append_new_events, at, new_stream};
use bowline_conformance::{TestDatabase, TestEngine, wait_until_true};
use bowline_deliveries::tables::{ActionRecord, BreakerSettings, JOBS, JobStore, NewJob};
use bowline_store::{DatabaseSchema, EventLogStore, StoreError};
use bowline_triggers::tables::{
    self, ConditionRecord, ConditionStateKey, FOLLOWER, MatchCommit, ProcessedEvent, PutTriggerOutcome,
    TRIGGERS, TriggerChange, TriggerFilter, TriggerQuota, TriggerRecord, TriggerStore, WatchChanges,
};
use bowline_triggers::trigger_owner;
use bowline_types::{EventId, StreamId, TenantId};
use sqlx::{AssertSqlSafe, Row};
use uuid::Uuid;

pub(crate) use self::jobs::{
    job_claim_order_is_fair_among_tenants, job_is_deduplicated_and_revived_after_retraction,
};

/// Returns the schema with the event log, delivery and trigger tables.
pub(crate) fn schema() -> DatabaseSchema {
    DatabaseSchema::with(&[bowline_deliveries::tables::MIGRATIONS, tables::MIGRATIONS])
}

/// The tables of a store.
#[derive(Debug, Clone)]
pub(crate) struct TestTables {
    pub(crate) line: Arc<dyn EventLogStore>,
    pub(crate) jobs: Arc<dyn JobStore>,
    triggers: Arc<dyn TriggerStore>,
}

impl Deref for TestTables {
    type Target = dyn TriggerStore;

    fn deref(&self) -> &Self::Target {
        &*self.triggers
    }
}

impl TestTables {
    pub(crate) fn new(line: Arc<dyn EventLogStore>) -> Self {
        let engine = line.engine();
        let jobs = bowline_deliveries::tables::open(&engine);
        let triggers = tables::open(&engine);
        Self { line, jobs, triggers }
    }

    pub(crate) async fn open(database: &TestDatabase) -> Self {
        Self::new(database.open().await)
    }

    pub(crate) async fn open_two(database: &TestDatabase) -> [Self; 2] {
        database.open_two().await.map(Self::new)
    }
}

pub(crate) fn trigger(tenant_id: TenantId) -> TriggerRecord {
    let condition = |kind: &str| ConditionRecord {
        condition_id: Uuid::new_v4(),
        condition_type: kind.to_owned(),
        field: None,
        operator: Some("eq".to_owned()),
        value: Some("\"398\"".to_owned()),
        config: None,
    };
    let action = |priority: i32| ActionRecord {
        action_id: Uuid::new_v4(),
        action_type: "rest".to_owned(),
        priority,
        config: r#"{"url":"https://h/ö"}"#.to_owned(),
        sealed: (priority > 0).then(|| vec![0, 1, 255]),
    };
    TriggerRecord {
        trigger_id: Uuid::new_v4(),
        tenant_id,
        name: "low scores".to_owned(),
        description: None,
        chain_id: Some(84_532),
        registry: Some("reputation".to_owned()),
        enabled: true,
        is_stateful: true,
        breaker: BreakerSettings { failure_threshold: 3, recovery_secs: 61, half_open_calls_max: 2 },
        conditions: vec![condition("ema_threshold"), condition("agent_id_equals")],
        actions: vec![action(-1), action(7)],
        created_at: at(0),
        updated_at: at(0),
        revision: 0,
        author: None,
    }
}

/// Returns a quota of `triggers_max` triggers with no size limit.
pub(crate) fn count_quota(triggers_max: u64) -> TriggerQuota {
    TriggerQuota { bytes: 1, triggers_max, bytes_max: u64::MAX }
}

pub(crate) async fn put(store: &TestTables, trigger: &mut TriggerRecord) {
    match store.put_trigger(trigger.clone(), None, count_quota(1_000)).await.unwrap() {
        PutTriggerOutcome::Written(revision) => trigger.revision = revision,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn step(stream: StreamId, from: u64, to: u64) -> MatchCommit {
    MatchCommit {
        follower: FOLLOWER,
        stream,
        from,
        to,
        state: Vec::new(),
        jobs: Vec::new(),
        retracted: Vec::new(),
        retractions: Vec::new(),
        watch_changes: WatchChanges::default(),
        processed: Vec::new(),
        processor: "test".to_owned(),
        lagging_tenant: None,
        lease: None,
    }
}

pub(crate) fn job(stream: StreamId, tenant_id: TenantId, job_id: u128, occurrence: u128) -> NewJob {
    NewJob {
        job_id: Uuid::from_u128(job_id),
        tenant_id,
        owner: trigger_owner(Uuid::from_u128(7)),
        action_id: Uuid::from_u128(8),
        action_type: "rest".to_owned(),
        priority: 0,
        stream,
        sequence_number: 1,
        event_id: EventId::random(),
        occurrence: Uuid::from_u128(occurrence),
        event: "{}".into(),
    }
}

/// Returns the first column of a query's rows, which must be text.
async fn query_text_column(database: &TestDatabase, sql: &str) -> Vec<String> {
    match database.engine() {
        TestEngine::Sqlite => {
            let connection = rusqlite::Connection::open(database.sqlite_config().path).unwrap();
            let mut statement = connection.prepare(sql).unwrap();
            statement.query_map((), |row| row.get(0)).unwrap().collect::<Result<_, _>>().unwrap()
        }
        TestEngine::Postgres => {
            let rows = sqlx::query(AssertSqlSafe(sql.to_owned()))
                .fetch_all(&mut database.connect().await)
                .await
                .unwrap();
            rows.iter().map(|row| row.get(0)).collect()
        }
    }
}

async fn states(database: &TestDatabase) -> Vec<String> {
    query_text_column(database, "SELECT state FROM action_jobs ORDER BY job_id").await
}

pub(crate) async fn trigger_round_trips_through_the_store(database: Arc<TestDatabase>) {
    let store = TestTables::open(&database).await;
    let tenant = TenantId::random();
    let mut full = trigger(tenant);
    put(&store, &mut full).await;
    assert_eq!(store.trigger(full.trigger_id).await.unwrap().as_ref(), Some(&full));
    let mut bare = TriggerRecord {
        conditions: Vec::new(),
        actions: Vec::new(),
        chain_id: None,
        registry: None,
        description: Some("all".to_owned()),
        enabled: false,
        created_at: at(1),
        ..trigger(tenant)
    };
    put(&store, &mut bare).await;
    put(&store, &mut trigger(TenantId::random())).await;
    let mine = TriggerFilter { tenant_id: Some(tenant), limit: 10, ..TriggerFilter::default() };
    assert_eq!(store.triggers(mine).await.unwrap(), (vec![full.clone(), bare.clone()], 2));
    let second = TriggerFilter { offset: 1, limit: 1, ..mine };
    assert_eq!(store.triggers(second).await.unwrap(), (vec![bare.clone()], 2));
    let off = TriggerFilter { enabled: Some(false), ..mine };
    assert_eq!(store.triggers(off).await.unwrap(), (vec![bare], 1));
    let chain = TriggerFilter { chain_id: Some(84_532), ..mine };
    assert_eq!(store.triggers(chain).await.unwrap(), (vec![full], 1));
    let all = TriggerFilter { limit: 1, ..TriggerFilter::default() };
    assert_eq!(store.triggers(all).await.unwrap().1, 3);
}

pub(crate) async fn trigger_update_requires_the_current_revision(database: Arc<TestDatabase>) {
    let [store, other] = TestTables::open_two(&database).await;
    let mut record = trigger(TenantId::random());
    put(&store, &mut record).await;
    let first = record.revision;
    let stolen = TriggerRecord { tenant_id: TenantId::random(), ..record.clone() };
    assert_eq!(
        store.put_trigger(stolen, Some(first), count_quota(9)).await.unwrap(),
        PutTriggerOutcome::Absent
    );
    assert_eq!(
        store.put_trigger(record.clone(), None, count_quota(9)).await.unwrap(),
        PutTriggerOutcome::Changed(first)
    );
    let unknown = trigger(record.tenant_id);
    assert_eq!(
        store.put_trigger(unknown, Some(first), count_quota(9)).await.unwrap(),
        PutTriggerOutcome::Absent
    );

    let change = |store: &TestTables, name: &str| {
        let store = store.clone();
        let changed = TriggerRecord { name: name.to_owned(), ..record.clone() };
        tokio::spawn(async move { store.put_trigger(changed, Some(first), count_quota(9)).await.unwrap() })
    };
    let (one, two) = tokio::join!(change(&store, "one"), change(&other, "two"));
    let one = one.unwrap();
    let two = two.unwrap();
    let written =
        |put: &PutTriggerOutcome| matches!(put, PutTriggerOutcome::Written(revision) if *revision > first);
    assert!(written(&one) != written(&two), "{one:?} {two:?}");
    let now = other.trigger(record.trigger_id).await.unwrap().unwrap();
    assert_eq!(now.name, if written(&one) { "one" } else { "two" });
    wait_until_true(|| async { store.changes().epoch(TRIGGERS) >= now.revision }).await;
    wait_until_true(|| async { other.changes().epoch(TRIGGERS) >= now.revision }).await;
}

pub(crate) async fn trigger_count_is_limited_per_organization(database: Arc<TestDatabase>) {
    let store = TestTables::open(&database).await;
    let tenant = TenantId::random();
    let mut record = trigger(tenant);
    put(&store, &mut record).await;
    let more = store.put_trigger(trigger(tenant), None, count_quota(1)).await.unwrap();
    assert_eq!(more, PutTriggerOutcome::TooMany { max: 1 });
    let changed = store.put_trigger(record.clone(), Some(record.revision), count_quota(1)).await.unwrap();
    assert!(matches!(changed, PutTriggerOutcome::Written(_)));
    assert!(store.delete_trigger(tenant, record.trigger_id, at(1)).await.unwrap());
    let next = store.put_trigger(trigger(tenant), None, count_quota(1)).await.unwrap();
    assert!(matches!(next, PutTriggerOutcome::Written(_)));
}

pub(crate) async fn trigger_bytes_are_limited_per_organization(database: Arc<TestDatabase>) {
    let store = TestTables::open(&database).await;
    let tenant = TenantId::random();
    let quota = |bytes| TriggerQuota { bytes, triggers_max: 9, bytes_max: 100 };
    let mut first = trigger(tenant);
    let PutTriggerOutcome::Written(revision) =
        store.put_trigger(first.clone(), None, quota(60)).await.unwrap()
    else {
        panic!("it has room")
    };
    first.revision = revision;
    let second = trigger(tenant);
    let refused = store.put_trigger(second.clone(), None, quota(41)).await.unwrap();
    assert_eq!(refused, PutTriggerOutcome::TooLarge { max: 100 });
    assert!(matches!(
        store.put_trigger(second, None, quota(40)).await.unwrap(),
        PutTriggerOutcome::Written(_)
    ));
    // Each organization has its own quota, and an updated trigger is not counted twice.
    assert!(matches!(
        store.put_trigger(trigger(TenantId::random()), None, quota(100)).await.unwrap(),
        PutTriggerOutcome::Written(_)
    ));
    let larger = store.put_trigger(first.clone(), Some(revision), quota(61)).await.unwrap();
    assert_eq!(larger, PutTriggerOutcome::TooLarge { max: 100 });
    assert!(matches!(
        store.put_trigger(first, Some(revision), quota(60)).await.unwrap(),
        PutTriggerOutcome::Written(_)
    ));
}

pub(crate) async fn large_triggers_are_read_a_few_at_a_time(database: Arc<TestDatabase>) {
    let store = TestTables::open(&database).await;
    let large = ConditionRecord {
        value: Some("x".repeat(5 << 20)),
        ..trigger(TenantId::random()).conditions.remove(0)
    };
    for _ in 0..3 {
        let record = TriggerRecord { conditions: vec![large.clone()], ..trigger(TenantId::random()) };
        let quota = TriggerQuota { bytes: 5 << 20, ..count_quota(9) };
        assert!(matches!(
            store.put_trigger(record, None, quota).await.unwrap(),
            PutTriggerOutcome::Written(_)
        ));
    }
    let first = store.trigger_changes(0, 9).await.unwrap();
    let rest = store.trigger_changes(first[1].revision(), 9).await.unwrap();
    assert_eq!((first.len(), rest.len()), (2, 1));
}

pub(crate) async fn change_feed_reports_every_trigger_change(database: Arc<TestDatabase>) {
    let store = TestTables::open(&database).await;
    let tenant = TenantId::random();
    let mut records: Vec<TriggerRecord> = (0..3).map(|_| trigger(tenant)).collect();
    for record in &mut records {
        put(&store, record).await;
    }
    let first = store.trigger_changes(0, 2).await.unwrap();
    let expected = |record: &TriggerRecord| TriggerChange::Put(Box::new(record.clone()));
    assert_eq!(first, [expected(&records[0]), expected(&records[1])]);
    let known = first[1].revision();
    assert!(store.delete_trigger(tenant, records[0].trigger_id, at(9)).await.unwrap());
    let rest = store.trigger_changes(known, 9).await.unwrap();
    assert_eq!(rest[0], expected(&records[2]));
    assert!(matches!(rest[1], TriggerChange::Deleted { trigger_id, revision }
        if trigger_id == records[0].trigger_id && revision > records[2].revision));
    assert_eq!(store.trigger_changes(rest[1].revision(), 9).await.unwrap(), []);
    // A tombstone is pruned by the next deletion that comes at least a week later.
    assert!(store.delete_trigger(tenant, records[1].trigger_id, at(9 + 8 * 86_400)).await.unwrap());
    assert_eq!(store.trigger_changes(0, 9).await.unwrap().len(), 2);
}

pub(crate) async fn deleting_a_trigger_removes_state_and_cancels_jobs(database: Arc<TestDatabase>) {
    let store = TestTables::open(&database).await;
    let stream = new_stream();
    append_new_events(&store.line, stream, 2).await;
    let mut record = trigger(stream.tenant_id);
    put(&store, &mut record).await;
    let key = key(&record, stream, "398");
    let mut first = step(stream, 0, 1);
    first.state = vec![(key.clone(), Some("{}".to_owned()))];
    first.jobs =
        vec![NewJob { owner: trigger_owner(record.trigger_id), ..job(stream, stream.tenant_id, 1, 1) }];
    store.commit_matches(first, at(0)).await.unwrap();
    assert!(!store.delete_trigger(TenantId::random(), record.trigger_id, at(1)).await.unwrap());
    assert!(store.delete_trigger(record.tenant_id, record.trigger_id, at(1)).await.unwrap());
    assert!(!store.delete_trigger(record.tenant_id, record.trigger_id, at(1)).await.unwrap());
    assert_eq!(store.trigger(record.trigger_id).await.unwrap(), None);
    assert_eq!(states(&database).await, ["cancelled"]);
    // A step that was in flight writes no state for the deleted trigger.
    let mut late = step(stream, 1, 2);
    late.state = vec![(key, Some("{}".to_owned()))];
    store.commit_matches(late, at(2)).await.unwrap();
    assert_eq!(store.state_of_trigger(record.trigger_id, 9).await.unwrap(), []);
}

fn key(record: &TriggerRecord, stream: StreamId, subject: &str) -> ConditionStateKey {
    ConditionStateKey {
        trigger_id: record.trigger_id,
        condition_id: record.conditions[0].condition_id,
        stream,
        subject: subject.to_owned(),
    }
}

pub(crate) async fn only_one_concurrent_match_commit_succeeds_per_cursor_position(
    database: Arc<TestDatabase>,
) {
    let stores = TestTables::open_two(&database).await;
    let stream = new_stream();
    let receipts = append_new_events(&stores[0].line, stream, 20).await;
    for round in 0..20_u64 {
        let commit = |user: usize| {
            let store = stores[user].clone();
            let mut step = step(stream, round, round + 1);
            step.jobs = vec![job(stream, stream.tenant_id, u128::from(round) * 2 + user as u128, 1)];
            step.processed = vec![ProcessedEvent {
                event_id: receipts[usize::try_from(round).unwrap()].event_id,
                sequence_number: round + 1,
                processed_at: at(5),
                duration_us: 17,
                triggers_matched: 1,
                actions_enqueued: 1,
                problem: None,
            }];
            tokio::spawn(async move { store.commit_matches(step, at(5)).await })
        };
        let (one, two) = tokio::join!(commit(0), commit(1));
        let one = one.unwrap();
        let two = two.unwrap();
        let lost = if one.is_ok() { two } else { one };
        assert!(matches!(lost, Err(StoreError::CursorMoved { at, .. }) if at == round + 1), "{lost:?}");
    }
    assert_eq!(states(&database).await.len(), 20);
    assert_eq!(stores[1].line.cursor(FOLLOWER, stream).await.unwrap(), 20);
    let seen = stores[1].processed_event(stream, receipts[3].event_id).await.unwrap().unwrap();
    assert_eq!((seen.sequence_number, seen.duration_us, seen.processed_at), (4, 17, at(5)));
    assert_eq!(stores[0].purge_processed(at(5), 9).await.unwrap(), 0);
    assert_eq!(stores[0].purge_processed(at(6), 9).await.unwrap(), 9);
    assert_eq!(stores[0].purge_processed(at(6), 99).await.unwrap(), 11);
    assert_eq!(stores[0].processed_event(stream, receipts[3].event_id).await.unwrap(), None);
}

pub(crate) async fn failed_match_commit_writes_nothing(database: Arc<TestDatabase>) {
    let store = TestTables::open(&database).await;
    let stream = new_stream();
    append_new_events(&store.line, stream, 3).await;
    let mut record = trigger(stream.tenant_id);
    put(&store, &mut record).await;
    let whole = |from, to| {
        let mut step = step(stream, from, to);
        step.state = vec![(key(&record, stream, "1"), Some("1".to_owned()))];
        step.jobs = vec![job(stream, stream.tenant_id, 1, 1)];
        step
    };
    for from in [1, 2] {
        let error = store.commit_matches(whole(from, 3), at(0)).await.unwrap_err();
        assert!(matches!(error, StoreError::CursorMoved { at: 0, .. }), "{error}");
    }
    assert_eq!(states(&database).await, [""; 0]);
    assert_eq!(store.state_of_trigger(record.trigger_id, 9).await.unwrap(), []);
    // A partial commit of an oversized step writes everything except the cursor.
    store.commit_matches(whole(0, 0), at(0)).await.unwrap();
    assert_eq!(store.line.cursor(FOLLOWER, stream).await.unwrap(), 0);
    let epoch = store.changes().epoch(JOBS);
    store.commit_matches(whole(0, 3), at(0)).await.unwrap();
    assert_eq!(states(&database).await, ["waiting"]);
    assert_eq!(store.changes().epoch(JOBS), epoch, "no job came");
}

pub(crate) async fn trigger_state_is_stored_by_key(database: Arc<TestDatabase>) {
    let store = TestTables::open(&database).await;
    let stream = new_stream();
    append_new_events(&store.line, stream, 3).await;
    let mut record = trigger(stream.tenant_id);
    put(&store, &mut record).await;
    let keys = ["", "0", "9"].map(|subject| key(&record, stream, subject));
    let mut first = step(stream, 0, 1);
    first.state = keys.iter().map(|key| (key.clone(), Some(format!("[{}]", key.subject)))).collect();
    store.commit_matches(first, at(3)).await.unwrap();
    let unknown = key(&record, new_stream(), "0");
    let mut found = store.trigger_state(vec![keys[1].clone(), unknown, keys[2].clone()]).await.unwrap();
    found.sort();
    assert_eq!(found, [(keys[1].clone(), "[0]".to_owned()), (keys[2].clone(), "[9]".to_owned())]);
    let mut second = step(stream, 1, 2);
    second.state = vec![(keys[1].clone(), None), (keys[2].clone(), Some("x".to_owned()))];
    store.commit_matches(second, at(4)).await.unwrap();
    let all = store.state_of_trigger(record.trigger_id, 9).await.unwrap();
    let empty = keys[0].clone();
    let nine = keys[2].clone();
    assert_eq!(all, [(empty, "[]".to_owned(), at(3)), (nine, "x".to_owned(), at(4))]);
    // Removing a condition deletes its state.
    let smaller = TriggerRecord { conditions: record.conditions[1..].to_vec(), ..record.clone() };
    store.put_trigger(smaller, Some(record.revision), count_quota(9)).await.unwrap();
    assert_eq!(store.state_of_trigger(record.trigger_id, 9).await.unwrap(), []);
}

pub(crate) async fn lagging_organization_commits_matches_at_its_own_cursor(database: Arc<TestDatabase>) {
    let store = TestTables::open(&database).await;
    let stream = new_stream();
    append_new_events(&store.line, stream, 9).await;
    let late = TenantId::random();
    let other = TenantId::random();
    let take = async |holder| {
        let taken = store.line.acquire_lease("triggers/x", holder, std::time::Duration::ZERO, at(0)).await;
        taken.unwrap().unwrap()
    };
    let lease = take(Uuid::from_u128(1)).await;
    store.commit_matches(step(stream, 0, 3), at(0)).await.unwrap();
    let elsewhere = store.detach_tenants(lease.clone(), stream, 2, vec![late]).await;
    assert!(matches!(elsewhere, Err(StoreError::CursorMoved { at: 3, .. })), "{elsewhere:?}");
    store.detach_tenants(lease.clone(), stream, 3, vec![late]).await.unwrap();
    assert_eq!(store.lagging_tenants(stream).await.unwrap(), [(late, 3)]);
    // The other organizations continue. A retraction in the main step applies to all of them, but one in a
    // catch-up step applies only to the lagging organization.
    let mut ahead = step(stream, 3, 8);
    ahead.jobs = vec![job(stream, other, 1, 7), job(stream, late, 2, 7)];
    store.commit_matches(ahead, at(0)).await.unwrap();
    let of_late = |from, to| MatchCommit {
        lagging_tenant: Some(late),
        lease: Some(lease.clone()),
        retracted: vec![Uuid::from_u128(7)],
        ..step(stream, from, to)
    };
    store.commit_matches(of_late(3, 6), at(0)).await.unwrap();
    assert_eq!(states(&database).await, ["waiting", "cancelled"]);
    assert_eq!(store.line.cursor(FOLLOWER, stream).await.unwrap(), 8);
    assert_eq!(store.lagging_tenants(stream).await.unwrap(), [(late, 6)]);
    let twice = store.commit_matches(of_late(3, 6), at(0)).await;
    assert!(matches!(twice, Err(StoreError::CursorMoved { .. })), "{twice:?}");
    // Only the lease holder can rejoin the organization, and only once it has reached the cursor.
    let early = store.rejoin_tenant(lease.clone(), stream, 8, late).await;
    assert!(matches!(early, Err(StoreError::CursorMoved { .. })), "{early:?}");
    store.commit_matches(of_late(6, 8), at(0)).await.unwrap();
    let next = take(Uuid::from_u128(2)).await;
    let lost = store.rejoin_tenant(lease.clone(), stream, 8, late).await;
    assert!(matches!(lost, Err(StoreError::LeaseLost(_))), "{lost:?}");
    let lost = store.commit_matches(MatchCommit { lease: Some(lease), ..step(stream, 8, 9) }, at(0)).await;
    assert!(matches!(lost, Err(StoreError::LeaseLost(_))), "{lost:?}");
    store.rejoin_tenant(next, stream, 8, late).await.unwrap();
    assert!(store.lagging_tenants(stream).await.unwrap().is_empty());
}

bowline_conformance::conformance! {
    crate::tables::schema();
    tables {
        trigger_round_trips_through_the_store,
        trigger_update_requires_the_current_revision,
        trigger_count_is_limited_per_organization,
        trigger_bytes_are_limited_per_organization,
        large_triggers_are_read_a_few_at_a_time,
        change_feed_reports_every_trigger_change,
        deleting_a_trigger_removes_state_and_cancels_jobs,
        only_one_concurrent_match_commit_succeeds_per_cursor_position,
        failed_match_commit_writes_nothing,
        trigger_state_is_stored_by_key,
        lagging_organization_commits_matches_at_its_own_cursor,
        job_is_deduplicated_and_revived_after_retraction,
        job_claim_order_is_fair_among_tenants,
    }
}

//! Tests `not_followed_by` triggers, which fire exactly once if no matching event follows in time by the
//! stream's clock.
//!
//! A chain's clock is the time that its indexer writes with each step, so these tests write steps instead of
//! sleeping.

use std::sync::Arc;

use bowline_conformance::events::{append_new_events, new_stream, signer};
use bowline_deliveries::JobOwners;
use bowline_deliveries::tables::{JobRecord, JobState};
use bowline_runtime::{Clock, ManualClock, SystemClock};
use bowline_store::{SourceCheckpointAdvance, SourceWatermarkUpdate, VerifiedBatch};
use bowline_triggers::tables::{self, FollowUpEvent, FollowUpWatch, MatchCommit, WatchChanges};
use bowline_triggers::{
    BacktestQuery, DryRunTrigger, MatchingConfig, TriggerChanges, TriggerError, TriggerInput,
    TriggerJobOwners,
};
use bowline_types::{EventId, StoreId, StreamId, TenantId, Timestamp, chain_source};
use bowline_ves::VerifiedEvent;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::events::{append, event, feedback, retraction, test_chain_stream};
use crate::handle::trigger_input;
use crate::matching::wait_until_matched;
use crate::support::{TestProcess, TestStore, fast_config, until};
use crate::tables::step;

/// Unix time of the chain's first events, in seconds.
const START_SECS: i64 = 1_750_000_000;

/// Builds a trigger for low scores that are not followed by a high score within ten minutes.
fn not_followed_by_trigger() -> TriggerInput {
    let high = json!({"condition_type": "score_threshold", "operator": ">=", "value": 60});
    trigger_input(json!([
        {"condition_type": "score_threshold", "operator": "<", "value": 60},
        {"condition_type": "not_followed_by", "config": {"time_window": "10m", "same": "agent_id", "conditions": [high]}},
    ]))
}

/// Builds a score event for `agent` at `seconds` after `START_SECS`.
fn score(occurrence: u128, agent: &str, seconds: i64, value: &str) -> VerifiedEvent {
    let fields = json!({
        "timestamp": START_SECS + seconds, "agent_id": agent, "value": value, "score": value.parse::<u64>().unwrap(),
    });
    feedback(occurrence, fields)
}

/// Builds a watch on a stream's first event, from second 0 to 600.
pub(crate) fn watch(stream: StreamId, trigger_id: Uuid, subject: &str) -> FollowUpWatch {
    FollowUpWatch {
        trigger_id,
        condition_id: Uuid::nil(),
        organization_id: stream.tenant_id,
        subject: subject.to_owned(),
        occurrence: Uuid::new_v4(),
        event_id: EventId::random(),
        sequence_number: 1,
        happened_at: 0,
        ends_at: 600,
    }
}

/// Builds a follow-up from the stream's second event, one second after the first.
pub(crate) fn follow_up_event(stream: StreamId, trigger_id: Uuid, subject: &str) -> FollowUpEvent {
    FollowUpEvent {
        trigger_id,
        organization_id: stream.tenant_id,
        subject: subject.to_owned(),
        occurrence: Uuid::new_v4(),
        sequence_number: 2,
        happened_at: 1,
        kept_until: 600,
    }
}

/// Advances the chain's clock to `seconds` after `START_SECS` without appending an event.
async fn advance_chain_clock(process: &TestProcess, seconds: i64) {
    let advance = SourceCheckpointAdvance {
        source: chain_source(1),
        stream: test_chain_stream(),
        expected: (0, None),
        generation: 0,
        delete_above: None,
        blocks: Vec::new(),
        time: SourceWatermarkUpdate::ReadTo(START_SECS + seconds),
    };
    let batch = VerifiedBatch { events: Vec::new(), keys_epoch: u64::MAX };
    process.store.append_from_source(advance, batch, signer(), SystemClock.now()).await.unwrap();
}

/// Waits for `count` jobs and returns them in event order.
async fn wait_for_jobs(process: &TestProcess, count: usize) -> Vec<JobRecord> {
    until("the jobs", || async { process.jobs(None).await.len() >= count }).await;
    let mut jobs = process.jobs(None).await;
    jobs.sort_unstable_by_key(|record| record.job.sequence_number);
    assert_eq!(jobs.len(), count);
    jobs
}

pub(crate) async fn event_without_follow_up_fires_exactly_once(place: Arc<TestStore>) {
    let owner = TestProcess::without_matching(&place).await;
    owner.handle.create(TenantId::random(), not_followed_by_trigger()).await.unwrap();
    advance_chain_clock(&owner, 0).await;
    // On SQLite, the two processes are simulated by two services that share one store.
    let two = place.engine() == bowline_conformance::TestEngine::Postgres;
    let open = || async { if two { place.open().await } else { Arc::clone(&owner.store) } };
    let services =
        [TestProcess::start(open().await, fast_config()), TestProcess::start(open().await, fast_config())];
    let events = vec![
        score(1, "7", 0, "10"),
        score(2, "8", 0, "20"),
        score(3, "9", 10, "30"),
        score(4, "7", 600, "90"),
        score(5, "8", 601, "90"),
    ];
    append(&owner.store, events).await;
    wait_until_matched(&owner, test_chain_stream(), 5).await;
    // At 600, the last second of the first two watches has not ended yet. At 605, the third watch is still
    // open.
    advance_chain_clock(&owner, 600).await;
    advance_chain_clock(&owner, 605).await;
    let late = wait_for_jobs(&owner, 1).await.remove(0);
    assert_eq!(late.job.sequence_number, 2, "agent 7 was answered in time, and agent 8 a second too late");
    // The audit expects every job ID to be derived this way.
    let id_inputs = [&late.job.action_id.as_bytes()[..], &late.job.occurrence.as_bytes()[..]].concat();
    assert_eq!(late.job.job_id, Uuid::new_v5(&late.job.owner.id, &id_inputs));
    let text = TriggerJobOwners::new(&owner.store).event(&late.job).await.unwrap().unwrap();
    let text: Value = serde_json::from_str(&text).unwrap();
    assert_eq!((&text["agent_id"], &text["not_followed_secs"]), (&json!("8"), &json!(600)));
    advance_chain_clock(&owner, 700).await;
    assert_eq!(wait_for_jobs(&owner, 2).await[1].job.sequence_number, 3);
    // Any remaining firing would be committed before this event is matched.
    append(&owner.store, vec![score(6, "5", 700, "90")]).await;
    wait_until_matched(&owner, test_chain_stream(), 6).await;
    assert_eq!(owner.jobs(None).await.len(), 2);
    for service in services {
        service.stop().await;
    }
}

pub(crate) async fn retracted_events_neither_open_nor_satisfy_watches(place: Arc<TestStore>) {
    let process = TestProcess::start_matching(&place, fast_config()).await;
    process.handle.create(TenantId::random(), not_followed_by_trigger()).await.unwrap();
    advance_chain_clock(&process, 0).await;
    let events = vec![score(1, "7", 0, "10"), score(2, "8", 0, "20"), score(3, "7", 100, "90")];
    let retracted = vec![retraction(&events[2]), retraction(&events[1])];
    let of_first = retraction(&events[0]);
    append(&process.store, events).await;
    wait_until_matched(&process, test_chain_stream(), 3).await;
    append(&process.store, retracted).await;
    wait_until_matched(&process, test_chain_stream(), 5).await;
    advance_chain_clock(&process, 700).await;
    assert_eq!(
        wait_for_jobs(&process, 1).await[0].job.sequence_number,
        1,
        "its answer is gone, and so is agent 8"
    );
    // Retracting the event cancels the waiting job that it fired.
    append(&process.store, vec![of_first]).await;
    wait_until_matched(&process, test_chain_stream(), 6).await;
    assert_eq!(wait_for_jobs(&process, 1).await[0].state, JobState::Cancelled);
    process.stop().await;
}

pub(crate) async fn trigger_at_watch_limit_opens_no_more_watches(place: Arc<TestStore>) {
    let process = TestProcess::without_matching(&place).await;
    let mut triggers = Vec::new();
    for _ in 0..2 {
        triggers.push(process.handle.create(TenantId::random(), not_followed_by_trigger()).await.unwrap().id);
    }
    let tables = tables::open(&process.store.engine());
    let elsewhere = new_stream();
    append_new_events(&process.store, elsewhere, 11).await;
    for (from, count) in (0..).zip([10_000; 9].into_iter().chain([9_999, 1])) {
        assert!(tables.triggers_at_watch_limit(triggers.clone()).await.unwrap().is_empty());
        let opened = (0..count).map(|_| watch(elsewhere, triggers[0], "s")).collect();
        let watching = WatchChanges { opened, ..WatchChanges::default() };
        let filling = MatchCommit { watch_changes: watching, ..step(elsewhere, from, from + 1) };
        tables.commit_matches(filling, SystemClock.now()).await.unwrap();
    }
    assert_eq!(tables.triggers_at_watch_limit(triggers.clone()).await.unwrap(), [triggers[0]]);
    let service = TestProcess::start(Arc::clone(&process.store), fast_config());
    advance_chain_clock(&process, 0).await;
    append(&process.store, vec![score(1, "7", 0, "10")]).await;
    wait_until_matched(&process, test_chain_stream(), 1).await;
    let open = tables.expired_watches(test_chain_stream(), i64::MAX, Vec::new(), 9).await.unwrap();
    assert_eq!(open.iter().map(|watch| watch.trigger_id).collect::<Vec<_>>(), [triggers[1]]);
    service.stop().await;
}

pub(crate) async fn the_watch_quota_covers_all_triggers_of_one_tenant(place: Arc<TestStore>) {
    let process =
        TestProcess::start_matching(&place, MatchingConfig { tenant_watches_max: 4, ..fast_config() }).await;
    let busy = TenantId::random();
    let other = TenantId::random();
    for tenant in [busy, busy, other] {
        process.handle.create(tenant, not_followed_by_trigger()).await.unwrap();
    }
    advance_chain_clock(&process, 0).await;
    for number in 1..=3_u64 {
        append(&process.store, vec![score(number.into(), "7", 0, "10")]).await;
        wait_until_matched(&process, test_chain_stream(), number).await;
    }
    let tables = tables::open(&process.store.engine());
    let open = tables.expired_watches(test_chain_stream(), i64::MAX, Vec::new(), 20).await.unwrap();
    let count = |tenant| open.iter().filter(|watch| watch.organization_id == tenant).count();
    assert_eq!([busy, other].map(count), [4, 3]);
    process.stop().await;
}

pub(crate) async fn tenant_stream_watches_use_the_wall_clock(place: Arc<TestStore>) {
    let process = TestProcess::start_matching(&place, fast_config()).await;
    let tenant = TenantId::random();
    let paid = json!({"condition_type": "event_type_equals", "value": "order.paid"});
    let conditions = json!([
        {"condition_type": "event_type_equals", "value": "order.made"},
        {"condition_type": "not_followed_by",
         "config": {"time_window": "1h", "same": "entity_id", "conditions": [paid]}},
    ]);
    let unpaid = TriggerInput { registry: Some("line".to_owned()), ..trigger_input(conditions) };
    let created = process.handle.create(tenant, unpaid).await.unwrap();
    let stream = StreamId::new(tenant, StoreId::random());
    let order = |kind: &str, order: &str| event(stream, kind, &json!({ "agent_id": order }));
    append(&process.store, vec![order("order.made", "o1"), order("order.made", "o2")]).await;
    wait_until_matched(&process, stream, 2).await;
    // A disabled trigger still records follow-ups.
    let switch = |enabled| TriggerChanges { enabled: Some(enabled), ..TriggerChanges::default() };
    process.handle.change(tenant, created.id, switch(false), None).await.unwrap();
    append(&process.store, vec![order("order.paid", "o1")]).await;
    wait_until_matched(&process, stream, 3).await;
    process.handle.change(tenant, created.id, switch(true), None).await.unwrap();
    assert!(process.jobs(None).await.is_empty());

    // Restart in a new process two hours later.
    let store = Arc::clone(&process.store);
    process.stop().await;
    let later = SystemClock.now().micros() + 2 * 60 * 60 * 1_000_000;
    let clock = Arc::new(ManualClock::at(Timestamp::from_micros(later)));
    let process = TestProcess::start_with_clock(store, fast_config(), clock);
    assert_eq!(wait_for_jobs(&process, 1).await[0].job.sequence_number, 2);
    process.stop().await;
}

pub(crate) async fn more_streams_than_lanes_are_all_matched_and_watched(place: Arc<TestStore>) {
    const STREAMS: usize = 300;
    let clock = Arc::new(ManualClock::at(SystemClock.now()));
    let config = MatchingConfig { poll_ms: 1_000, lease_secs: 60, ..fast_config() };
    let process = TestProcess::start_with_clock(place.open().await, config, Arc::clone(&clock) as _);
    let tenant = TenantId::random();
    let of_type = |name: &str| json!({"condition_type": "event_type_equals", "value": name});
    let paid = json!({"time_window": "1h", "same": false, "conditions": [of_type("order.paid")]});
    let unpaid = json!([of_type("order.made"), {"condition_type": "not_followed_by", "config": paid}]);
    for conditions in [json!([of_type("order.sent")]), unpaid] {
        let trigger = TriggerInput { registry: Some("line".to_owned()), ..trigger_input(conditions) };
        process.handle.create(tenant, trigger).await.unwrap();
    }
    let streams = [(); STREAMS].map(|()| StreamId::new(tenant, StoreId::random()));
    let in_each = |kind: &str| streams.iter().map(|stream| event(*stream, kind, &json!({}))).collect();
    append(&process.store, in_each("order.sent")).await;
    wait_for_jobs(&process, STREAMS).await;
    // Some streams have no lane by now. They get one when they grow and when a watch is due.
    append(&process.store, in_each("order.made")).await;
    for stream in streams {
        wait_until_matched(&process, stream, 2).await;
    }
    clock.set(Timestamp::from_micros(clock.now().micros() + 2 * 60 * 60 * 1_000_000));
    let jobs = wait_for_jobs(&process, 2 * STREAMS).await;
    assert_eq!(jobs.iter().filter(|record| record.job.sequence_number == 2).count(), STREAMS);
    process.stop().await;
}

pub(crate) async fn busy_streams_yield_their_lanes_to_others(place: Arc<TestStore>) {
    const BUSY_STREAMS: usize = 256;
    let process =
        TestProcess::start_matching(&place, MatchingConfig { lease_secs: 60, ..fast_config() }).await;
    let tenant = TenantId::random();
    let sent = json!([{"condition_type": "event_type_equals", "value": "order.sent"}]);
    let trigger = TriggerInput { registry: Some("line".to_owned()), ..trigger_input(sent) };
    process.handle.create(tenant, trigger).await.unwrap();
    let busy = [(); BUSY_STREAMS].map(|()| StreamId::new(tenant, StoreId::random()));
    let grow = async || {
        append(&process.store, busy.iter().map(|stream| event(*stream, "noise", &json!({}))).collect()).await;
    };
    grow().await;
    for stream in busy {
        wait_until_matched(&process, stream, 1).await;
    }
    grow().await;
    append(&process.store, vec![event(StreamId::new(tenant, StoreId::random()), "order.sent", &json!({}))])
        .await;
    until("the job of the last stream", || async {
        grow().await;
        process.jobs(None).await.len() == 1
    })
    .await;
    process.stop().await;
}

pub(crate) async fn backtest_accounts_for_following_events(place: Arc<TestStore>) {
    let process = TestProcess::without_matching(&place).await;
    let events = vec![
        score(1, "7", 0, "10"),
        score(2, "8", 0, "20"),
        score(3, "7", 300, "90"),
        score(4, "9", 400, "30"),
        score(5, "8", 5_000, "90"),
        score(6, "9", 5_001, "90"),
        score(7, "6", 5_002, "40"),
    ];
    append(&process.store, events).await;
    advance_chain_clock(&process, 5_100).await;
    let rule = DryRunTrigger::Given(Box::new(not_followed_by_trigger()));
    let tenant = TenantId::random();
    let whole = process.handle.backtest(tenant, rule.clone(), BacktestQuery::default()).await.unwrap();
    let numbers: Vec<u64> = whole.fired.iter().map(|fired| fired.sequence_number).collect();
    assert_eq!((numbers, whole.count), (vec![2, 4], 2), "the last one may still be answered");
    let mut query = BacktestQuery { events_max: Some(2), ..BacktestQuery::default() };
    let mut parts = 0;
    loop {
        let part = process.handle.backtest(tenant, rule.clone(), query.clone()).await.unwrap();
        assert!(!part.memory_lost);
        parts += part.count;
        match part.cursor {
            Some(cursor) => query.cursor = Some(cursor),
            None => break,
        }
    }
    assert_eq!(parts, 2, "wherever the parts end");
}

pub(crate) async fn backtest_discards_follow_ups_that_no_watch_needs(place: Arc<TestStore>) {
    let process = TestProcess::without_matching(&place).await;
    let tenant = TenantId::random();
    let own = StreamId::new(tenant, StoreId::random());
    // Append more follow-ups than a backtest cursor can hold, for an agent that always has an open watch.
    for hundred in 0..25_u32 {
        let scores = (hundred * 100..(hundred + 1) * 100).map(|n| (n, if n % 20 == 0 { "10" } else { "90" }));
        let of_chain =
            scores.clone().map(|(n, value)| score(u128::from(n) + 1, "7", i64::from(n) * 60, value));
        append(&process.store, of_chain.collect()).await;
        let of_own = scores.map(|(_, value)| event(own, "scored", &json!({"agent_id": "7", "score": value})));
        append(&process.store, of_own.collect()).await;
    }
    advance_chain_clock(&process, 1_000_000).await;
    for trigger in [
        not_followed_by_trigger(),
        TriggerInput { registry: Some("line".to_owned()), ..not_followed_by_trigger() },
    ] {
        let rule = DryRunTrigger::Given(Box::new(trigger));
        let query = BacktestQuery { events_max: Some(2_401), ..BacktestQuery::default() };
        let first = process.handle.backtest(tenant, rule.clone(), query.clone()).await.unwrap();
        assert!(first.cursor.is_some() && !first.memory_lost);
        let rest =
            process.handle.backtest(tenant, rule, BacktestQuery { cursor: first.cursor, ..query }).await;
        assert_eq!((first.count, rest.unwrap().count), (0, 0));
    }
}

pub(crate) async fn backtest_evaluates_remined_event_at_its_new_position(place: Arc<TestStore>) {
    let process = TestProcess::without_matching(&place).await;
    let low = score(1, "7", 0, "10");
    let gone = retraction(&low);
    let events = vec![low, gone, score(2, "7", 1, "10"), score(3, "7", 2, "90"), score(1, "7", 3, "10")];
    append(&process.store, events).await;
    advance_chain_clock(&process, 700).await;
    let rule = DryRunTrigger::Given(Box::new(not_followed_by_trigger()));
    let whole = process.handle.backtest(TenantId::random(), rule, BacktestQuery::default()).await.unwrap();
    assert_eq!(whole.fired.iter().map(|fired| fired.sequence_number).collect::<Vec<_>>(), [5]);
}

pub(crate) async fn follow_up_type_unknown_to_contract_is_rejected(place: Arc<TestStore>) {
    let process = TestProcess::without_matching(&place).await;
    let of_type = |name: &str| json!({"condition_type": "event_type_equals", "value": name});
    let create = |answer: &str| {
        let config = json!({"time_window": "1h", "same": false, "conditions": [of_type(answer)]});
        let conditions = json!([of_type("Sold"), {"condition_type": "not_followed_by", "config": config}]);
        let trigger = TriggerInput { registry: Some("shop".to_owned()), ..trigger_input(conditions) };
        process.handle.create(TenantId::random(), trigger)
    };
    create("Sold").await.unwrap();
    for (answer, advice) in [("Selled", "expected Sold"), ("ContractCall", "calls: true")] {
        let refused = format!("{:?}", create(answer).await.unwrap_err());
        assert!(refused.contains(advice), "{refused}");
    }
}

pub(crate) async fn not_followed_by_config_is_validated(place: Arc<TestStore>) {
    let process = TestProcess::without_matching(&place).await;
    let high = json!({"condition_type": "score_threshold", "operator": ">=", "value": 60});
    let following = |config: Value| json!({"condition_type": "not_followed_by", "config": config});
    let whole = following(json!({"time_window": "10m", "same": "agent_id", "conditions": [high]}));
    let rate = json!({"condition_type": "rate_limit", "operator": ">=", "value": 2, "config": {"time_window": "1h"}});
    for (conditions, expected) in [
        (json!([following(json!({}))]), vec!["config.conditions", "config.time_window"]),
        (json!([following(json!({"time_window": "10m", "conditions": [rate]}))]), vec!["config.conditions"]),
        (
            json!([following(json!({"time_window": "10m", "conditions": [whole]}))]),
            vec!["config.conditions[0]"],
        ),
        (
            json!([following(json!({"time_window": "10m", "conditions": [high], "same": 7}))]),
            vec!["config.same"],
        ),
    ] {
        let refused = process.handle.create(TenantId::random(), trigger_input(conditions.clone())).await;
        let Err(TriggerError::Invalid(problems)) = refused else { panic!("{conditions} was taken") };
        let mut fields: Vec<&str> = problems.iter().map(|problem| problem.field.as_str()).collect();
        fields.sort_unstable();
        let expected: Vec<String> = expected.iter().map(|field| format!("conditions[0].{field}")).collect();
        assert_eq!(fields, expected, "{conditions}");
    }
    for (conditions, field) in [
        (json!([whole, whole]), "conditions[1].condition_type"),
        (json!([{"condition_type": "or", "config": {"conditions": [whole]}}]), "conditions[0]"),
    ] {
        let refused = process.handle.create(TenantId::random(), trigger_input(conditions.clone())).await;
        let Err(TriggerError::Invalid(problems)) = refused else { panic!("{conditions} was taken") };
        assert!(problems[0].field.starts_with(field), "{problems:?}");
    }
    let taken = process.handle.create(TenantId::random(), trigger_input(json!([whole]))).await.unwrap();
    assert!(taken.is_stateful, "it remembers events");
}

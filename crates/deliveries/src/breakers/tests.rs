//! Tests of the circuit breakers that guard deliveries.

use bowline_outbound::owner::JobOwner;
use bowline_runtime::ManualClock;
use bowline_store::{DatabaseSchema, EventLogStore, SqliteConfig, SqliteStore};
use uuid::Uuid;

use super::*;
use crate::tables;

#[test]
fn probe_wait_never_exceeds_the_recovery_time() {
    for (recovery_secs, least, most) in [(604_800, 10_000, 30_000), (30, 10_000, 30_000), (6, 2_000, 6_000)] {
        let waits = [0, 1, u64::MAX / 3, u64::MAX].map(|random| until_next_probe(recovery_secs, random));
        let bounds = Duration::from_millis(least)..=Duration::from_millis(most);
        assert!(waits.iter().all(|wait| bounds.contains(wait)), "{recovery_secs}: {waits:?}");
        assert_eq!(until_next_probe(recovery_secs, most - least), *bounds.end());
    }
}

#[tokio::test]
async fn jobs_are_blocked_while_a_probe_is_in_flight() {
    let folder = tempfile::tempdir().unwrap();
    let schema = DatabaseSchema::with(&[tables::MIGRATIONS]);
    let config = SqliteConfig { schema, ..SqliteConfig::new(folder.path().join("bowline.db")) };
    let store = SqliteStore::open(config).await.unwrap().0;
    let jobs = tables::open(&store.engine());
    let clock = Arc::new(ManualClock::at(Timestamp::from_micros(1_000_000_000)));
    let pass_time =
        |seconds: i64| clock.set(Timestamp::from_micros(clock.now().micros() + seconds * 1_000_000));
    let breakers = DeliveryBreakers::new(Arc::clone(&jobs), Arc::clone(&clock) as Arc<dyn Clock>);
    let settings = BreakerSettings { failure_threshold: 1, recovery_secs: 60, half_open_calls_max: 1 };
    let kind = OwnerKind::new("trigger");
    let keys = [1, 2].map(|number| BreakerKey::Owner(JobOwner { kind, id: Uuid::from_u128(number) }));
    let failed = |key: &BreakerKey| breakers.build_report(key.clone(), false, settings).unwrap();
    breakers.write_reports(keys.iter().map(failed).collect()).await.unwrap();
    // A job with earlier attempts waits longer, leaving the next probe to other jobs.
    let wait = async |tried| match breakers
        .decide(BreakerCheck { keys: &keys[..1], host: None, attempts_made: tried })
        .await
        .unwrap()
    {
        BreakerDecision::Blocked { wait, .. } => wait,
        BreakerDecision::Pass => Duration::ZERO,
    };
    assert!(wait(0).await > Duration::from_secs(59));
    assert!(wait(0).await + Duration::from_secs(2) < wait(2).await);
    pass_time(60);
    breakers.sweep().await.unwrap();
    let probes = async || -> Vec<u32> {
        let records = jobs.breakers(Some(keys.to_vec())).await.unwrap();
        records.into_iter().map(|record| record.probes).collect()
    };
    let is_blocked =
        |check| matches!(check, BreakerDecision::Blocked { wait, .. } if (10..=30).contains(&wait.as_secs()));
    let decide = async |keys: &[BreakerKey]| {
        breakers.decide(BreakerCheck { keys, host: None, attempts_made: 0 }).await.unwrap()
    };
    assert_eq!(decide(&keys[..1]).await, BreakerDecision::Pass);
    assert!(is_blocked(decide(&keys[..1]).await));
    // Although the store would grant a new probe, none is taken, for either breaker.
    pass_time(60);
    for order in [[0, 1], [1, 0]] {
        let both = order.map(|index| keys[index].clone());
        assert!(is_blocked(decide(&both[..]).await));
    }
    assert_eq!(probes().await, [1, 0]);
    // Resetting the other breaker does not unblock this one, but resetting this one does.
    assert!(jobs.reset_breaker(&keys[1], clock.now()).await.unwrap());
    assert!(is_blocked(decide(&keys[..]).await));
    assert!(jobs.reset_breaker(&keys[0], clock.now()).await.unwrap());
    assert_eq!(decide(&keys[..]).await, BreakerDecision::Pass);
    // A breaker that fails again and returns to half-open grants a new probe.
    breakers.write_reports(vec![failed(&keys[0])]).await.unwrap();
    pass_time(60);
    breakers.sweep().await.unwrap();
    assert_eq!(decide(&keys[..]).await, BreakerDecision::Pass);
    assert_eq!(probes().await, [1, 0]);
    // An attempt without a result returns its probe for the next attempt.
    assert!(is_blocked(decide(&keys[..]).await));
    let unused: Vec<_> = keys.iter().cloned().filter_map(|key| breakers.unused_probe(key)).collect();
    assert_eq!(unused, keys[..1]);
    breakers.return_probes(unused).await.unwrap();
    assert_eq!(decide(&keys[..]).await, BreakerDecision::Pass);
    store.close().await;
}

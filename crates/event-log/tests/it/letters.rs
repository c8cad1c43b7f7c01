//! Tests of dead letters on a running event log: which events are kept, and the outcomes of a retry.
//!
//! Events are submitted through the same intake as the gateway's, and dead letters are read as an operator
//! would read them.

use std::sync::atomic::Ordering;

use bowline_event_log::RetryOutcome;
use bowline_store::{
    AgentKeyRecord, AgentKeyStatus, AppendOutcome, DeadLetter, DeadLetterFilter, DeadLetterOrder,
    KeyStore as _, LetterReason, LetterStatus,
};
use bowline_types::{LetterId, StreamId};
use bowline_ves::{Envelope, Rejection, SecretKey, sign_envelope};

use crate::events::{agent, agent_key, at, draft, envelope, new_stream};
use crate::support::{TestEventLog, metric, record_metrics, wait_until_eq, within_deadline};

async fn register(line: &TestEventLog, stream: StreamId) {
    let key = AgentKeyRecord {
        tenant_id: stream.tenant_id,
        agent_id: agent(),
        key_id: 1,
        public_key: agent_key().public().to_bytes(),
        status: AgentKeyStatus::Active,
        valid_from: None,
        valid_to: None,
        created_at: at(0),
        revoked_at: None,
        revoked_reason: None,
    };
    line.store.register_agent_key(key).await.unwrap();
}

async fn submit(line: &TestEventLog, envelopes: Vec<Envelope>) -> Vec<AppendOutcome> {
    within_deadline(line.handle.intake.submit(envelopes)).await.unwrap().outcomes
}

async fn count(line: &TestEventLog) -> u64 {
    line.handle.dead_letters.count(DeadLetterFilter::default()).await.unwrap()
}

async fn dead_letters(line: &TestEventLog) -> Vec<DeadLetter> {
    line.handle
        .dead_letters
        .list(DeadLetterFilter::default(), DeadLetterOrder::Oldest(None), 100)
        .await
        .unwrap()
}

async fn retry(line: &TestEventLog, ids: Vec<LetterId>) -> Vec<RetryOutcome> {
    let retried = within_deadline(line.handle.dead_letters.retry(ids)).await.unwrap();
    retried.into_iter().map(|one| one.outcome).collect()
}

#[tokio::test]
async fn only_recoverable_rejections_become_dead_letters() {
    let line = TestEventLog::start().await;
    let stream = new_stream();
    let unknown = new_stream();
    register(&line, stream).await;
    let right = envelope(stream);
    let forged = sign_envelope(draft(stream), &SecretKey::from_seed([99; 32])).unwrap();
    let mut stale = draft(stream);
    stale.base_version = Some(7);
    let stale = sign_envelope(stale, &agent_key()).unwrap();
    let mut changed = envelope(stream);
    changed.payload = bowline_ves::Payload::Plain("{}".into());
    let early = envelope(unknown);
    let sent = vec![right.clone(), forged, stale.clone(), changed, early.clone()];
    let outcomes = submit(&line, sent).await;
    assert!(matches!(outcomes[0], AppendOutcome::Accepted(_)), "{outcomes:?}");
    let conflict = Rejection::VersionConflict { expected: 7, actual: 1 };
    assert_eq!(outcomes[2], AppendOutcome::Rejected(conflict));
    assert!(outcomes[1..].iter().all(|outcome| matches!(outcome, AppendOutcome::Rejected(_))));
    wait_until_eq(2, async || count(&line).await).await;
    let kept = dead_letters(&line).await;
    for (sent, reason) in
        [(&stale, LetterReason::VersionConflict), (&early, LetterReason::AgentKeyNotRegistered)]
    {
        let found = kept.iter().find(|letter| letter.letter.event_id == sent.event_id).unwrap();
        assert_eq!((found.letter.reason, &found.letter.payload), (reason, &sent.to_json()));
        assert_eq!(&Envelope::parse(&found.letter.payload).unwrap(), sent);
    }

    // Fix one cause. That dead letter's event is accepted on retry, and the other stays pending.
    register(&line, unknown).await;
    let ids: Vec<LetterId> = kept.iter().map(|letter| letter.id).collect();
    let outcomes = retry(&line, ids.clone()).await;
    let taken = outcomes.iter().filter(|outcome| **outcome == RetryOutcome::Taken(1)).count();
    assert_eq!((outcomes.len(), taken), (2, 1), "{outcomes:?}");
    let left = dead_letters(&line).await;
    assert_eq!((left.len(), left[0].letter.event_id, left[0].retry_count), (1, stale.event_id, 1));
    assert_eq!((left[0].status, left[0].seen_count), (LetterStatus::Pending, 1));
    assert!(retry(&line, vec![LetterId::random()]).await.is_empty());
    let stored = line.handle.reader.event(unknown, early.event_id).await.unwrap().unwrap();
    assert_eq!(stored.envelope, early);
    line.stop().await;
}

#[tokio::test]
async fn responses_do_not_wait_for_dead_letters() {
    let (metrics, _recording) = record_metrics();
    let line = TestEventLog::start().await;
    line.store.dead_letters_unavailable.store(true, Ordering::SeqCst);
    let stream = new_stream();
    assert!(matches!(submit(&line, vec![envelope(stream)]).await[0], AppendOutcome::Rejected(_)));
    line.store.dead_letters_unavailable.store(false, Ordering::SeqCst);
    wait_until_eq(1, async || count(&line).await).await;
    let kept = r#"sequencer_dlq_events_total{reason="agent_key_not_registered"}"#;
    wait_until_eq(Some(1.0), async || metric(&metrics, kept)).await;

    let full = TestEventLog::start_with(|config| config.dead_letters.waiting_max = 0).await;
    assert!(matches!(submit(&full, vec![envelope(stream)]).await[0], AppendOutcome::Rejected(_)));
    assert_eq!(metric(&metrics, r#"sequencer_dlq_dropped_total{cause="box_full"}"#), Some(1.0));
    full.stop().await;
    assert_eq!(count(&full).await, 0);
    line.stop().await;
}

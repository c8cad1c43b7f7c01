//! Tests of how a change to an agent's key affects in-flight events: which are still accepted, which are
//! rejected and verified again, and what happens to others in the same group.

use std::sync::atomic::Ordering;

use bowline_event_log::{AppendError, BatchVerification};
use bowline_store::{
    AgentKeyChange, AgentKeyIdentifier, AgentKeyRecord, AgentKeyStatus, EventStore as _, KeyChangeOutcome,
    KeyRegistrationOutcome, KeyRetirement, KeyRotation, KeyRotationOutcome, KeyStore, StoreError,
    VerifiedBatch,
};
use bowline_types::{Code, StreamId, Timestamp};
use bowline_ves::{Draft, Envelope, SecretKey, sign_envelope};
use tokio::task::JoinHandle;

use crate::events::{accepted, agent, agent_key, at, draft, new_stream};
use crate::support::{TestEventLog, enqueue_batch, within_deadline};

fn name(stream: StreamId, key_id: u32) -> AgentKeyIdentifier {
    AgentKeyIdentifier { tenant_id: stream.tenant_id, agent_id: agent(), key_id }
}

/// Starts an event log on which the agent has key 1, which expires at 100 seconds.
async fn start() -> (TestEventLog, StreamId) {
    let line = TestEventLog::start_with(|config| config.agent_key_ttl_secs = 3_600).await;
    let stream = new_stream();
    let key = AgentKeyRecord {
        tenant_id: stream.tenant_id,
        agent_id: agent(),
        key_id: 1,
        public_key: agent_key().public().to_bytes(),
        status: AgentKeyStatus::Active,
        valid_from: Some(at(-100)),
        valid_to: Some(at(100)),
        revoked_at: None,
        revoked_reason: None,
        created_at: at(-100),
    };
    assert_eq!(line.store.register_agent_key(key).await.unwrap(), KeyRegistrationOutcome::Created);
    (line, stream)
}

fn envelope_created_at(stream: StreamId, created: Timestamp) -> Envelope {
    sign_envelope(Draft { created_at: created.to_string(), ..draft(stream) }, &agent_key()).unwrap()
}

/// Returns `ok`, or the rejection reason without the key's name.
async fn verdict(line: &TestEventLog, envelope: Envelope) -> String {
    let results =
        within_deadline(line.handle.verifier.verify(vec![envelope])).await.unwrap().results.remove(0);
    match results {
        Ok(_) => "ok".to_owned(),
        Err(rejection) => {
            let prefix = format!("agent_key_invalid: key 1 of agent {} is ", agent());
            rejection.reason().strip_prefix(&prefix).map(str::to_owned).unwrap_or(rejection.reason())
        }
    }
}

async fn batch(line: &TestEventLog, envelopes: Vec<Envelope>) -> VerifiedBatch {
    let BatchVerification { results, keys_epoch } =
        within_deadline(line.handle.verifier.verify(envelopes)).await.unwrap();
    VerifiedBatch { events: results.into_iter().map(Result::unwrap).collect(), keys_epoch }
}

async fn revoke(line: &TestEventLog, stream: StreamId) {
    let revoked =
        line.store.change_agent_key(name(stream, 1), AgentKeyChange::Revoke { reason: None }, line.now());
    assert!(matches!(revoked.await.unwrap(), KeyChangeOutcome::Changed(_)));
}

#[tokio::test]
async fn event_created_before_expiry_is_accepted_during_grace() {
    let (line, stream) = start().await;
    let end = at(100);
    let over = format!("not valid after {end}");
    let late = format!("{over}, and created_at is not before that");
    for (now, created, wanted) in [
        (100, 999, "ok"),
        (101, 100, "ok"),
        (400, 100, "ok"),
        (400, -100, "ok"),
        (400, 101, &late),
        (400, -101, &late),
        (401, 100, &over),
        (401, 0, &over),
    ] {
        line.clock.set(at(now));
        assert_eq!(
            verdict(&line, envelope_created_at(stream, at(created))).await,
            wanted,
            "made at {created}, arrived at {now}"
        );
    }
    line.clock.set(at(200));
    let mut unreadable = envelope_created_at(stream, at(0));
    unreadable.created_at = "yesterday".to_owned();
    assert!(verdict(&line, unreadable).await.starts_with("malformed_event"));
    // A batch may mix timely events with one that was created too late.
    let results = within_deadline(line.handle.verifier.verify(vec![
        envelope_created_at(stream, at(50)),
        envelope_created_at(stream, at(150)),
        envelope_created_at(stream, at(99)),
    ]));
    let results = results.await.unwrap().results;
    assert_eq!(results.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false, true]);
}

#[tokio::test]
async fn revoked_key_has_no_grace_period() {
    let (line, stream) = start().await;
    assert_eq!(verdict(&line, envelope_created_at(stream, at(0))).await, "ok");
    revoke(&line, stream).await;
    for created in [-100, -1, 0, 50, 100] {
        assert_eq!(verdict(&line, envelope_created_at(stream, at(created))).await, "revoked");
    }
    line.clock.set(at(150));
    assert_eq!(verdict(&line, envelope_created_at(stream, at(50))).await, "revoked");
    // There is one initial lookup and one after the change, because a revoked key is cached too.
    assert_eq!(line.store.key_lookups.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn both_keys_are_valid_during_rotation_overlap() {
    let (line, stream) = start().await;
    let next = SecretKey::from_seed([8; 32]);
    let by_next = || sign_envelope(Draft { agent_key_id: 2, ..draft(stream) }, &next).unwrap();
    assert_eq!(verdict(&line, envelope_created_at(stream, at(0))).await, "ok");
    let rotation = KeyRotation {
        tenant_id: stream.tenant_id,
        agent_id: agent(),
        key_id: None,
        public_key: next.public().to_bytes(),
        valid_to: None,
        old_key_id: None,
        retire: KeyRetirement::At(at(30)),
        now: at(0),
    };
    let rotated = line.store.rotate_agent_key(rotation).await.unwrap();
    assert!(matches!(rotated, KeyRotationOutcome::Rotated { key, .. } if key.key_id == 2));
    for now in [0, 30] {
        line.clock.set(at(now));
        assert_eq!(verdict(&line, envelope_created_at(stream, at(now))).await, "ok");
        assert_eq!(verdict(&line, by_next()).await, "ok");
    }
    line.clock.set(at(31));
    assert_eq!(verdict(&line, envelope_created_at(stream, at(30))).await, "ok");
    assert!(verdict(&line, envelope_created_at(stream, at(31))).await.starts_with("not valid after"));
    assert_eq!(verdict(&line, by_next()).await, "ok");
}

#[tokio::test]
async fn in_flight_batch_is_rejected_after_key_change() {
    let (line, stream) = start().await;
    let envelope = envelope_created_at(stream, at(0));
    let stale = batch(&line, vec![envelope.clone()]).await;
    revoke(&line, stream).await;
    let refused = within_deadline(line.handle.appender.append(stale)).await.unwrap_err();
    assert!(matches!(refused, AppendError::Store(StoreError::KeysChanged { .. })), "{refused}");
    assert_eq!(refused.code(), Code::KeysChanged);
    assert_eq!(verdict(&line, envelope).await, "revoked");
    assert_eq!(line.store.head(stream).await.unwrap(), None);
}

#[tokio::test]
async fn store_rejects_revoked_key_despite_lost_notification() {
    let (line, stream) = start().await;
    line.store.drops_notifications.store(true, Ordering::SeqCst);
    assert_eq!(verdict(&line, envelope_created_at(stream, at(0))).await, "ok");
    revoke(&line, stream).await;
    // This process has not seen the change, so verification still passes, but the store rejects the batch.
    let stale = batch(&line, vec![envelope_created_at(stream, at(0))]).await;
    let refused = within_deadline(line.handle.appender.append(stale)).await.unwrap_err();
    assert!(matches!(refused, AppendError::Store(StoreError::KeysChanged { .. })), "{refused}");
    line.store.drops_notifications.store(false, Ordering::SeqCst);
    assert_eq!(verdict(&line, envelope_created_at(stream, at(0))).await, "revoked");
    assert_eq!(line.store.head(stream).await.unwrap(), None);
}

#[tokio::test]
async fn group_commit_rejects_only_batches_verified_before_key_change() {
    let (line, stream) = start().await;
    let other_stream = new_stream();
    let of = |stream| envelope_created_at(stream, at(0));
    for other in [other_stream] {
        let key = line.store.agent_key(stream.tenant_id, agent(), 1).await.unwrap().unwrap();
        let key = AgentKeyRecord { tenant_id: other.tenant_id, ..key };
        assert_eq!(line.store.register_agent_key(key).await.unwrap(), KeyRegistrationOutcome::Created);
    }
    let first = batch(&line, vec![of(other_stream)]).await;
    let stale = batch(&line, vec![of(stream), of(stream)]).await;
    // Block the first append, so that the next two share a group.
    line.store.hold_appends();
    let door = enqueue_batch(&line.handle.appender, first).await;
    line.store.wait_for_appends(1).await;
    revoke(&line, stream).await;
    let fresh = batch(&line, vec![of(other_stream)]).await;
    let stale = enqueue_batch(&line.handle.appender, stale).await;
    let fresh = enqueue_batch(&line.handle.appender, fresh).await;
    line.store.release_appends();
    let answer = async |answer: JoinHandle<Result<_, AppendError>>| within_deadline(answer).await.unwrap();
    // The first batch was submitted before the revocation, but reached the store after it.
    assert!(matches!(answer(door).await, Err(AppendError::Store(StoreError::KeysChanged { .. }))));
    assert!(matches!(answer(stale).await, Err(AppendError::Store(StoreError::KeysChanged { .. }))));
    assert_eq!(accepted(&answer(fresh).await.unwrap())[0].sequence_number, 1);
    assert_eq!(line.store.append_sizes(), [1, 3, 2, 1]);
    assert_eq!(line.store.head(stream).await.unwrap(), None);
}

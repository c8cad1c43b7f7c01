//! Tests of verification against the registered keys, covering every rejection reason, batch size and
//! validity boundary.
//!
//! They also cover the key cache: what it must find immediately, what it may cache, and for how long.

use std::sync::atomic::Ordering;

use bowline_event_log::VerificationResult;
use bowline_store::{
    AgentKeyChange, AgentKeyRecord, AgentKeyStatus, KeyRegistrationOutcome, KeyStore, StoreError,
};
use bowline_types::{AgentId, StreamId};
use bowline_ves::{Envelope, Hash, Payload, SecretKey, Signature, sign_envelope};

use crate::events::{agent, agent_key, at, draft, envelope, new_stream};
use crate::support::{TestEventLog, wait_until_eq, within_deadline};

const WRONG_KEY: u32 = 2;
const REVOKED_KEY: u32 = 3;
const EXPIRED_KEY: u32 = 4;
const EARLY_KEY: u32 = 5;
const LATE_KEY: u32 = 6;
const UNKNOWN_KEY: u32 = 7;

fn record(stream: StreamId, key_id: u32) -> AgentKeyRecord {
    AgentKeyRecord {
        tenant_id: stream.tenant_id,
        agent_id: agent(),
        key_id,
        public_key: agent_key().public().to_bytes(),
        status: AgentKeyStatus::Active,
        valid_from: None,
        valid_to: None,
        revoked_at: None,
        revoked_reason: None,
        created_at: at(0),
    }
}

async fn register(line: &TestEventLog, key: AgentKeyRecord) {
    assert_eq!(line.store.register_agent_key(key).await.unwrap(), KeyRegistrationOutcome::Created);
}

/// Starts an event log on which the agent's key 1 is registered for the stream's tenant.
async fn start(set: impl FnOnce(&mut bowline_event_log::Config)) -> (TestEventLog, StreamId) {
    let line = TestEventLog::start_with(set).await;
    let stream = new_stream();
    register(&line, record(stream, 1)).await;
    (line, stream)
}

fn signed_with(stream: StreamId, agent_key_id: u32) -> Envelope {
    sign_envelope(bowline_ves::Draft { agent_key_id, ..draft(stream) }, &agent_key()).unwrap()
}

fn changed(stream: StreamId, change: impl FnOnce(&mut Envelope)) -> Envelope {
    let mut envelope = envelope(stream);
    change(&mut envelope);
    envelope
}

fn flipped(signature: Signature) -> Signature {
    let mut bytes = *signature.as_bytes();
    bytes[40] ^= 1;
    Signature::new(bytes)
}

async fn verify_all(line: &TestEventLog, envelopes: Vec<Envelope>) -> Vec<VerificationResult> {
    within_deadline(line.handle.verifier.verify(envelopes)).await.unwrap().results
}

/// Returns `ok` or the rejection reason for each result.
fn summarize(results: &[VerificationResult]) -> Vec<String> {
    results
        .iter()
        .map(|j| j.as_ref().map_or_else(|rejection| rejection.reason(), |_| "ok".to_owned()))
        .collect()
}

async fn verdict(line: &TestEventLog, envelope: Envelope) -> String {
    summarize(&verify_all(line, vec![envelope]).await).remove(0)
}

/// Returns one envelope of each kind, with the expected prefix of its result.
fn sample_envelopes(stream: StreamId) -> Vec<(Envelope, &'static str)> {
    let other_key = SecretKey::from_seed([8; 32]);
    vec![
        (envelope(stream), "ok"),
        (changed(stream, |e| e.payload = Payload::Plain(r#"{"total":18}"#.into())), "invalid_payload_hash"),
        (changed(stream, |e| e.payload_plain_hash = Hash::new([1; 32])), "invalid_payload_hash"),
        (changed(stream, |e| e.payload_cipher_hash = Hash::new([1; 32])), "invalid_cipher_hash"),
        (envelope(stream), "ok"),
        (changed(stream, |e| e.entity_id = "o-2".to_owned()), "invalid_signature"),
        (changed(stream, |e| e.created_at = "2025-06-01T12:00:01Z".to_owned()), "invalid_signature"),
        (changed(stream, |e| e.agent_signature = flipped(e.agent_signature)), "invalid_signature"),
        (sign_envelope(draft(stream), &other_key).unwrap(), "invalid_signature"),
        (signed_with(stream, WRONG_KEY), "invalid_signature"),
        (envelope(stream), "ok"),
        (signed_with(stream, UNKNOWN_KEY), "agent_key_invalid: key 7 of agent"),
        (changed(stream, |e| e.source_agent_id = AgentId::random()), "agent_key_invalid: key 1 of agent"),
        (signed_with(new_stream(), 1), "agent_key_invalid: key 1 of agent"),
        (signed_with(stream, REVOKED_KEY), "agent_key_invalid: key 3 of agent"),
        (signed_with(stream, EXPIRED_KEY), "agent_key_invalid: key 4 of agent"),
        (signed_with(stream, EARLY_KEY), "agent_key_invalid: key 5 of agent"),
        (signed_with(stream, LATE_KEY), "agent_key_invalid: key 6 of agent"),
        (envelope(stream), "ok"),
    ]
}

#[tokio::test]
async fn each_fault_is_reported_in_input_order() {
    let (line, stream) = start(|_| ()).await;
    let other_key = SecretKey::from_seed([8; 32]).public().to_bytes();
    let key = |key_id| record(stream, key_id);
    register(&line, AgentKeyRecord { public_key: other_key, ..key(WRONG_KEY) }).await;
    register(&line, AgentKeyRecord { status: AgentKeyStatus::Expired, ..key(EXPIRED_KEY) }).await;
    register(&line, AgentKeyRecord { valid_from: Some(at(1)), ..key(EARLY_KEY) }).await;
    register(&line, AgentKeyRecord { valid_to: Some(at(-301)), ..key(LATE_KEY) }).await;
    // A revoked public key cannot be registered again, so this one comes last.
    register(&line, AgentKeyRecord { status: AgentKeyStatus::Revoked, ..key(REVOKED_KEY) }).await;

    let pieces: Vec<_> = (0..10).flat_map(|_| sample_envelopes(stream)).collect();
    // Small batches are verified on the calling thread, and larger ones on all cores.
    for size in [1, 2, 3, 19, 190] {
        for page in pieces[..pieces.len().min(10 * size)].chunks(size) {
            let results =
                verify_all(&line, page.iter().map(|(envelope, _)| envelope.clone()).collect()).await;
            assert_eq!(results.len(), page.len());
            for ((envelope, wanted), results) in page.iter().zip(&results) {
                let found = &summarize(std::slice::from_ref(results))[0];
                assert!(found.starts_with(wanted), "{found} where {wanted} was due");
                assert!(results.as_ref().map_or(true, |verified| verified.envelope == *envelope));
            }
        }
    }
    assert!(verify_all(&line, Vec::new()).await.is_empty());
}

#[tokio::test]
async fn key_validity_bounds_are_inclusive() {
    let (line, stream) = start(|_| ()).await;
    let key = AgentKeyRecord { valid_from: Some(at(10)), valid_to: Some(at(20)), ..record(stream, 9) };
    register(&line, key).await;
    let refused = |why: &str| format!("agent_key_invalid: key 9 of agent {} is not valid {why}", agent());
    let early = refused(&format!("yet; it becomes valid at {}", at(10)));
    let late = refused(&format!("after {}, and created_at is not before that", at(20)));
    // The clock may also move backwards.
    for (seconds, wanted) in [(9, &*early), (10, "ok"), (20, "ok"), (21, &late), (15, "ok"), (0, &early)] {
        line.clock.set(at(seconds));
        assert_eq!(verdict(&line, signed_with(stream, 9)).await, wanted, "at {seconds}");
    }
    assert_eq!(line.store.key_lookups.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn precomputed_key_gives_the_same_results() {
    let (line, stream) = start(|_| ()).await;
    let pair = [envelope(stream), changed(stream, |e| e.agent_signature = flipped(e.agent_signature))];
    let wanted = ["ok", "invalid_signature"];
    // The key's precomputation happens partway through, with small and large batches around it.
    for _ in 0..60 {
        assert_eq!(summarize(&verify_all(&line, pair.to_vec()).await), wanted);
    }
    for _ in 0..4 {
        let many = pair.iter().cycle().take(60).cloned().collect();
        assert_eq!(summarize(&verify_all(&line, many).await), wanted.repeat(30));
    }
    // A forgery that needs no key: R is a small-order point, and all other bytes are zero.
    let weak = changed(stream, |e| {
        let mut bytes = [0; 64];
        bytes[0] = 1;
        e.agent_signature = Signature::new(bytes);
    });
    assert_eq!(verdict(&line, weak).await, "invalid_signature");
    assert_eq!(line.store.key_lookups.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_key_is_found_as_soon_as_it_is_registered() {
    let (line, stream) = start(|_| ()).await;
    let envelope = signed_with(stream, 9);
    let wanted = format!("agent_key_invalid: key 9 of agent {} is not registered", agent());
    for _ in 0..2 {
        assert_eq!(verdict(&line, envelope.clone()).await, wanted);
    }
    register(&line, record(stream, 9)).await;
    assert_eq!(verdict(&line, envelope).await, "ok");
}

#[tokio::test]
async fn cached_key_is_reloaded_after_ttl_or_change() {
    let (line, stream) = start(|config| config.agent_key_ttl_secs = 3_600).await;
    assert_eq!(verdict(&line, envelope(stream)).await, "ok");
    line.store.revoked.store(true, Ordering::SeqCst);
    assert_eq!(verdict(&line, envelope(stream)).await, "ok");
    let other = AgentKeyRecord { public_key: [2; 32], ..record(stream, 2) };
    register(&line, other.clone()).await;
    assert_eq!(verdict(&line, envelope(stream)).await, "ok");
    line.store.change_agent_key(other.name(), AgentKeyChange::Revoke { reason: None }, at(0)).await.unwrap();
    let revoked = format!("agent_key_invalid: key 1 of agent {} is revoked", agent());
    assert_eq!(verdict(&line, envelope(stream)).await, revoked);
    assert_eq!(line.store.key_lookups.load(Ordering::SeqCst), 2);

    let (line, stream) = start(|config| config.agent_key_ttl_secs = 1).await;
    assert_eq!(verdict(&line, envelope(stream)).await, "ok");
    line.store.revoked.store(true, Ordering::SeqCst);
    wait_until_eq(revoked, async || verdict(&line, envelope(stream)).await).await;
    assert_eq!(line.store.key_lookups.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn undersized_key_cache_gives_correct_results() {
    let (line, stream) = start(|config| config.agent_keys_cached_max = 2).await;
    for key_id in 2..=5 {
        register(&line, record(stream, key_id)).await;
    }
    let envelopes: Vec<_> = (1..=6).map(|key_id| signed_with(stream, key_id)).collect();
    for _ in 0..3 {
        let found = summarize(&verify_all(&line, envelopes.clone()).await);
        assert_eq!(found[..5], ["ok"; 5]);
        assert!(found[5].starts_with("agent_key_invalid"), "{found:?}");
    }
}

#[tokio::test]
async fn unavailable_store_fails_batches_with_uncached_keys() {
    let (line, stream) = start(|_| ()).await;
    assert_eq!(verdict(&line, envelope(stream)).await, "ok");
    line.store.keys_unavailable.store(true, Ordering::SeqCst);
    assert_eq!(verdict(&line, envelope(stream)).await, "ok");
    let unknown =
        within_deadline(line.handle.verifier.verify(vec![envelope(stream), signed_with(stream, 2)])).await;
    assert!(matches!(unknown, Err(StoreError::Unavailable(_))), "{unknown:?}");
}

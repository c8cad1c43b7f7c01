//! Signed events, sequencer keys and common store calls for tests.
//!
//! They use only the store's public interface, so each test runs on both engines.

use std::sync::Arc;

use bowline_store::{AppendOutcome, AppendReport, EventLogStore, ReadQuery, StoredEvent, VerifiedBatch};
use bowline_types::{AgentId, EventId, StoreId, StreamId, TenantId, Timestamp};
use bowline_ves::{
    Draft, EncryptedPayload, Hash, Payload, Receipt, SecretKey, SequencerSigner, Signature, VerifiedEvent,
    event_signing_hash, payload_aad, sign_envelope, verify,
};
use uuid::Uuid;

/// A version 1 encrypted payload with irregular whitespace. Its content is irrelevant.
const ENCRYPTED: &str = r#"{ "enc_version":1, "aead":"AES-256-GCM","nonce_b64u":"AAAAAAAAAAAAAAAA","ciphertext_b64u":"c2VjcmV0",
  "tag_b64u":"AAAAAAAAAAAAAAAAAAAAAA","hpke":{"mode":"base","kem":"X25519-HKDF-SHA256","kdf":"HKDF-SHA256","aead":"AES-256-GCM"},
  "recipients":[{"recipient_kid":7,"enc_b64u":"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA","ct_b64u":"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"}]}"#;

/// Returns a new random stream ID.
pub fn new_stream() -> StreamId {
    StreamId::new(TenantId::random(), StoreId::random())
}

/// Returns a timestamp `seconds` after the tests' fixed base time.
pub fn at(seconds: i64) -> Timestamp {
    Timestamp::from_micros((1_750_000_000 + seconds) * 1_000_000 + 123_456)
}

/// Returns the default agent key.
pub fn agent_key() -> SecretKey {
    SecretKey::from_seed([7; 32])
}

/// Returns the default sequencer signer.
pub fn signer() -> Arc<SequencerSigner> {
    signer_of(1)
}

/// Returns the sequencer signer for the given key version.
pub fn signer_of(key_version: u8) -> Arc<SequencerSigner> {
    let key = SecretKey::from_seed([key_version; 32]);
    Arc::new(SequencerSigner { sequencer_id: Uuid::from_u128(33), key_version: key_version.into(), key })
}

/// Returns a draft event that a test can modify and sign.
pub fn draft(stream: StreamId) -> Draft {
    Draft {
        stream,
        event_id: EventId::random(),
        source_agent_id: AgentId::from_bytes([2; 16]),
        agent_key_id: 1,
        entity_type: "order".to_owned(),
        entity_id: "o-1".to_owned(),
        event_type: "order.placed".to_owned(),
        created_at: "2025-06-01T12:00:00Z".to_owned(),
        payload: r#"{"total": 17}"#.into(),
        command_id: None,
        base_version: None,
    }
}

/// Signs a draft with the default agent key and verifies it.
pub fn signed(draft: Draft) -> VerifiedEvent {
    signed_by(draft, &agent_key())
}

/// Signs a draft with `key` and verifies it.
pub fn signed_by(draft: Draft, key: &SecretKey) -> VerifiedEvent {
    let envelope = sign_envelope(draft, key).unwrap();
    verify(envelope, Ok(&key.public())).unwrap()
}

/// Gives a draft an encrypted payload, then signs and verifies it.
pub fn encrypted(draft: Draft) -> VerifiedEvent {
    let mut envelope = sign_envelope(draft, &agent_key()).unwrap();
    envelope.payload = Payload::Encrypted(ENCRYPTED.into());
    envelope.payload_plain_hash = Hash::new([5; 32]);
    let aad = payload_aad(&envelope);
    envelope.payload_cipher_hash = EncryptedPayload::parse(ENCRYPTED).unwrap().cipher_hash(&aad);
    envelope.agent_signature = Signature::new([0; 64]);
    envelope.agent_signature = agent_key().sign(event_signing_hash(&envelope).as_bytes());
    verify(envelope, Ok(&agent_key().public())).unwrap()
}

/// Returns `count` new signed events for a stream.
pub fn new_events(stream: StreamId, count: usize) -> Vec<VerifiedEvent> {
    (0..count).map(|_| signed(draft(stream))).collect()
}

/// Wraps events in a batch that counts as verified against the current agent keys.
pub fn freshly_verified(events: Vec<VerifiedEvent>) -> VerifiedBatch {
    VerifiedBatch { events, keys_epoch: u64::MAX }
}

/// Appends a batch. Panics if the store rejects it.
pub async fn append(store: &Arc<dyn EventLogStore>, batch: Vec<VerifiedEvent>) -> AppendReport {
    append_at(store, batch, at(0)).await
}

/// Appends a batch at a given time.
pub async fn append_at(
    store: &Arc<dyn EventLogStore>,
    batch: Vec<VerifiedEvent>,
    now: Timestamp,
) -> AppendReport {
    store.append(freshly_verified(batch), signer(), now).await.unwrap()
}

/// Appends `count` new events to a stream, and returns their receipts.
pub async fn append_new_events(
    store: &Arc<dyn EventLogStore>,
    stream: StreamId,
    count: usize,
) -> Vec<Receipt> {
    receipts(&append(store, new_events(stream, count)).await)
}

/// Summarizes each outcome as `accepted 3`, `replayed 1` or the rejection reason.
pub fn summarize_outcomes(report: &AppendReport) -> Vec<String> {
    let summarize = |outcome: &AppendOutcome| match outcome {
        AppendOutcome::Accepted(receipt) => format!("accepted {}", receipt.sequence_number),
        AppendOutcome::Replayed(receipt) => format!("replayed {}", receipt.sequence_number),
        AppendOutcome::Rejected(rejection) => rejection.reason(),
    };
    report.outcomes.iter().map(summarize).collect()
}

/// Returns the receipts of a batch. Panics if any event was rejected.
pub fn receipts(report: &AppendReport) -> Vec<Receipt> {
    let receipt = |outcome: &AppendOutcome| match outcome {
        AppendOutcome::Accepted(receipt) | AppendOutcome::Replayed(receipt) => receipt.clone(),
        AppendOutcome::Rejected(rejection) => panic!("rejected: {rejection}"),
    };
    report.outcomes.iter().map(receipt).collect()
}

/// Reads all events of a stream page by page, and asserts that their sequence numbers are consecutive from 1.
pub async fn read_whole_stream(store: &Arc<dyn EventLogStore>, stream: StreamId) -> Vec<StoredEvent> {
    let events = read_all_pages(store, ReadQuery::from(stream, 1, 100)).await;
    let numbers: Vec<u64> = events.iter().map(|e| e.receipt.sequence_number).collect();
    assert_eq!(numbers, (1..=numbers.len() as u64).collect::<Vec<_>>());
    events
}

/// Reads all pages of a query, and asserts that only the last page can be empty.
pub async fn read_all_pages(store: &Arc<dyn EventLogStore>, mut query: ReadQuery) -> Vec<StoredEvent> {
    let mut events = Vec::new();
    loop {
        let page = store.read(query.clone()).await.unwrap();
        assert!(page.events.len() <= query.limit);
        assert!(page.next.is_none() || !page.events.is_empty(), "an empty page that is not the last");
        events.extend(page.events);
        match page.next {
            Some(next) => query.from = next,
            None => return events,
        }
    }
}

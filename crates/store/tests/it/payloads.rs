//! Tests of payload retention for chain events: old payloads are removed oldest first, and everything needed
//! to prove their events is kept.
//!
//! Each test runs on both engines and uses only the store traits.

use std::sync::Arc;

use bowline_store::{
    CommitmentInsertOutcome, CommitmentOrigin, CursorRecord, EventLogStore, PayloadFacts, PayloadRange,
    PayloadTotals, PrunablePayloads, ReadQuery, StoreError, StoredEvent,
};
use bowline_types::{BatchId, StreamId, chain_stream};
use bowline_ves::{Commitment, Draft, Envelope, Hash, Payload, Tree};

use crate::support::TestDatabase;
use bowline_conformance::events::{
    append, append_at, append_new_events, at, draft, new_events, new_stream, read_all_pages,
    read_whole_stream, signed, summarize_outcomes,
};

/// The payload size of an event from the conformance kit.
const BYTES: u64 = 13;

fn chain() -> StreamId {
    chain_stream(84_532)
}

/// Appends three batches of ten events, 100 seconds apart.
async fn fill(store: &Arc<dyn EventLogStore>) -> Vec<StoredEvent> {
    for moment in [0, 100, 200] {
        append_at(store, new_events(chain(), 10), at(moment)).await;
    }
    read_whole_stream(store, chain()).await
}

fn range(after: u64, through: u64, events_max: usize) -> PayloadRange {
    PayloadRange { stream: chain(), after, through, events_max, bytes_max: u64::MAX >> 1 }
}

fn without_payload(event: StoredEvent) -> StoredEvent {
    StoredEvent { envelope: Envelope { payload: Payload::Removed, ..event.envelope }, ..event }
}

pub(crate) async fn payload_removal_keeps_events_provable(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let before = fill(&store).await;
    let leaves = store.leaves(chain(), 1, 30).await.unwrap();
    let facts = PayloadFacts { removed_through: 0, oldest_at: Some(at(0)), estimated_bytes: 30 * BYTES };
    assert_eq!(store.payload_facts(chain()).await.unwrap(), facts);

    let part = store.sum_payloads(range(0, 15, 4)).await.unwrap();
    assert_eq!(part, PayloadTotals { events: 4, bytes: 4 * BYTES, last: 4 });
    let mut after = 0;
    let mut parts = Vec::new();
    while after < 15 {
        let gone = store.remove_payloads(range(after, 15, 4)).await.unwrap();
        after = gone.last;
        parts = [parts, vec![gone.events]].concat();
    }
    assert_eq!(parts, [4, 4, 4, 3]);
    // A later call skips payloads that were already removed.
    let again = store.remove_payloads(range(0, 16, 100)).await.unwrap();
    assert_eq!(again, PayloadTotals { events: 1, bytes: BYTES, last: 16 });
    assert_eq!(store.payloads_removed_through(chain()).await.unwrap(), 16);
    let facts = PayloadFacts { removed_through: 16, oldest_at: Some(at(100)), estimated_bytes: 14 * BYTES };
    assert_eq!(store.payload_facts(chain()).await.unwrap(), facts);

    store.close().await;
    let store = database.open().await;
    let after: Vec<StoredEvent> = before
        .iter()
        .cloned()
        .map(|event| if event.receipt.sequence_number <= 16 { without_payload(event) } else { event })
        .collect();
    assert_eq!(read_whole_stream(&store, chain()).await, after);
    assert_eq!(store.leaves(chain(), 1, 30).await.unwrap(), leaves);
    let with_text =
        ReadQuery { payload_contains: vec!["total".to_owned()], ..ReadQuery::from(chain(), 1, 100) };
    assert_eq!(read_all_pages(&store, with_text).await, after[16..]);

    // A resubmitted event is still recognized as a replay.
    let first = signed(Draft { event_id: before[0].envelope.event_id, ..draft(chain()) });
    assert_eq!(summarize_outcomes(&append(&store, vec![first]).await), ["replayed 1"]);
}

pub(crate) async fn payloads_are_prunable_only_once_read_and_committed(database: Arc<TestDatabase>) {
    let store = database.open().await;
    assert_eq!(store.prunable_payloads(chain(), at(0)).await.unwrap(), PrunablePayloads::default());
    assert_eq!(store.payload_facts(chain()).await.unwrap(), PayloadFacts::default());
    fill(&store).await;
    let due = async |moment| store.prunable_payloads(chain(), at(moment)).await.unwrap();
    let through = async |moment| due(moment).await.through;
    assert_eq!((through(0).await, through(1).await, through(150).await, through(900).await), (0, 10, 20, 30));

    let cursor =
        |sequence_number| CursorRecord { follower: "slow".to_owned(), stream: chain(), sequence_number };
    store.advance_cursor(cursor(12)).await.unwrap();
    assert_eq!(
        due(150).await,
        PrunablePayloads { removed_through: 0, through: 12, blocked_by: Some(cursor(12)) }
    );
    assert_eq!(due(50).await, PrunablePayloads { removed_through: 0, through: 10, blocked_by: None });
    store.advance_cursor(cursor(30)).await.unwrap();

    let tree = Tree::new(store.leaves(chain(), 1, 15).await.unwrap());
    let commitment = Commitment::seal(BatchId::random(), chain(), &tree, 1, 15, Hash::ZERO, at(300)).unwrap();
    let inserted = store.insert_commitment(commitment, Vec::new(), CommitmentOrigin::Client).await.unwrap();
    assert_eq!(inserted, CommitmentInsertOutcome::Inserted);
    assert_eq!((through(150).await, through(50).await), (15, 10));
    store.remove_payloads(range(0, 7, 100)).await.unwrap();
    assert_eq!(due(150).await, PrunablePayloads { removed_through: 7, through: 15, blocked_by: None });
}

pub(crate) async fn payload_removal_respects_byte_limit_and_rejects_organization_streams(
    database: Arc<TestDatabase>,
) {
    let store = database.open().await;
    fill(&store).await;
    let few_bytes = PayloadRange { bytes_max: 2 * BYTES, ..range(0, 30, 100) };
    let part = PayloadTotals { events: 3, bytes: 3 * BYTES, last: 3 };
    assert_eq!(store.sum_payloads(few_bytes).await.unwrap(), part);
    assert_eq!(store.remove_payloads(few_bytes).await.unwrap(), part);
    assert_eq!(store.payloads_removed_through(chain()).await.unwrap(), 3);

    let stream = new_stream();
    append_new_events(&store, stream, 3).await;
    let events = read_whole_stream(&store, stream).await;
    let refused = store.remove_payloads(PayloadRange { stream, ..range(0, 3, 100) }).await;
    assert!(matches!(refused, Err(StoreError::Internal(_))), "{refused:?}");
    assert_eq!(read_whole_stream(&store, stream).await, events);
}

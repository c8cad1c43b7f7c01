//! Tests of batches that are prepared before earlier ones are written. In whatever order they are written or
//! dropped, the result is as if each had been sequenced at the time of its write.

use std::sync::Arc;

use bowline_store::{EventLogStore, PreparedBatch, StoreError, VerifiedBatch};
use bowline_types::CommandId;
use bowline_ves::{Draft, VerifiedEvent};

use crate::support::TestDatabase;
use bowline_conformance::events::{
    append, at, draft, freshly_verified, new_events, new_stream, read_whole_stream, receipts, signed, signer,
    summarize_outcomes,
};

/// A batch size at which both engines sequence a batch in advance.
const PREPARED_BATCH_EVENTS: usize = 40;

async fn prepare(store: &Arc<dyn EventLogStore>, batch: Vec<VerifiedEvent>) -> PreparedBatch {
    store.prepare(freshly_verified(batch), signer(), at(0)).await
}

fn accepted(numbers: impl Iterator<Item = u64>) -> Vec<String> {
    numbers.map(|number| format!("accepted {number}")).collect()
}

pub(crate) async fn prepared_batches_are_written_one_after_another(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    let other = new_stream();
    append(&store, new_events(stream, 2)).await;
    let first = prepare(&store, new_events(stream, PREPARED_BATCH_EVENTS)).await;
    let mixed = [new_events(other, 3), new_events(stream, 3)].concat();
    let second = prepare(&store, mixed).await;
    let third = prepare(&store, new_events(stream, 1)).await;
    assert_eq!(store.head(stream).await.unwrap().unwrap().head, 2, "nothing is written yet");
    let report = store.write(first).await.unwrap();
    assert_eq!(summarize_outcomes(&report), accepted(3..43));
    let report = store.write(second).await.unwrap();
    assert_eq!(summarize_outcomes(&report), [accepted(1..4), accepted(43..46)].concat());
    assert_eq!(report.heads, [(stream, 45), (other, 3)].into());
    assert_eq!(summarize_outcomes(&store.write(third).await.unwrap()), ["accepted 46"]);
    let versions: Vec<u64> =
        read_whole_stream(&store, stream).await.iter().map(|event| event.entity_version).collect();
    assert_eq!(versions, (1..=46).collect::<Vec<_>>());
}

pub(crate) async fn sequence_stays_gap_free_when_prepared_batches_are_reordered_or_dropped(
    database: Arc<TestDatabase>,
) {
    let store = database.open().await;
    let stream = new_stream();
    let given_up = prepare(&store, new_events(stream, PREPARED_BATCH_EVENTS)).await;
    let late = prepare(&store, new_events(stream, PREPARED_BATCH_EVENTS)).await;
    let early = prepare(&store, new_events(stream, 2)).await;
    drop(given_up);
    assert_eq!(summarize_outcomes(&store.write(early).await.unwrap()), ["accepted 1", "accepted 2"]);
    // The stream now has as many events as the batch expected, but different ones, so its preparation must
    // not be reused.
    append(&store, new_events(stream, PREPARED_BATCH_EVENTS - 2)).await;
    let report = store.write(late).await.unwrap();
    assert_eq!(summarize_outcomes(&report), accepted(41..81));
    for (receipt, stored) in
        receipts(&report).into_iter().zip(read_whole_stream(&store, stream).await.split_off(40))
    {
        assert_eq!(stored.receipt.to_signed(), Some(receipt));
    }
}

/// Without this, every batch under load would keep being sequenced twice: once in advance, based on a
/// predecessor that was never written, and again when it is written.
pub(crate) async fn outdated_batch_can_be_prepared_again(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    let again = async |prepared: PreparedBatch| {
        assert!(prepared.is_outdated());
        let again = store.prepare(prepared.into_batch(), signer(), at(0)).await;
        assert!(!again.is_outdated());
        again
    };
    let given_up = prepare(&store, new_events(stream, PREPARED_BATCH_EVENTS)).await;
    let second = prepare(&store, new_events(stream, PREPARED_BATCH_EVENTS)).await;
    drop(given_up);
    let second = again(second).await;
    // The repeated event has no receipt yet.
    let repeating = [new_events(stream, PREPARED_BATCH_EVENTS), vec![second.events()[3].clone()]].concat();
    let third = prepare(&store, repeating).await;
    assert_eq!(summarize_outcomes(&store.write(second).await.unwrap()), accepted(1..41));
    let third = again(third).await;
    let fourth = prepare(&store, new_events(stream, 1)).await;
    let report = store.write(third).await.unwrap();
    assert_eq!(summarize_outcomes(&report), [accepted(41..81), vec!["replayed 4".to_owned()]].concat());
    assert!(!fourth.is_outdated());
    assert_eq!(summarize_outcomes(&store.write(fourth).await.unwrap()), ["accepted 81"]);
}

pub(crate) async fn prepared_batches_account_for_unwritten_predecessors(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    let mut batch = new_events(stream, PREPARED_BATCH_EVENTS);
    let command = CommandId::random();
    batch.push(signed(Draft { command_id: Some(command), ..draft(stream) }));
    let first = prepare(&store, batch.clone()).await;
    let versioned = |base_version| signed(Draft { base_version: Some(base_version), ..draft(stream) });
    let with = |more: VerifiedEvent| [new_events(stream, PREPARED_BATCH_EVENTS), vec![more]].concat();
    // The batches contain a current base version, an outdated one, a repeated event, and a repeated command
    // under a new event ID.
    let later = [
        prepare(&store, with(versioned(41 + 40))).await,
        prepare(&store, with(versioned(41))).await,
        prepare(&store, with(batch[3].clone())).await,
        prepare(&store, with(signed(Draft { command_id: Some(command), ..draft(stream) }))).await,
    ];
    let original = receipts(&store.write(first).await.unwrap())[3].clone();
    let mut last = Vec::new();
    for prepared in later {
        let report = store.write(prepared).await.unwrap();
        last.push(summarize_outcomes(&report).pop().unwrap());
        if last.len() == 3 {
            let replayed = [report.outcomes[PREPARED_BATCH_EVENTS].clone()].into();
            let report = bowline_store::AppendReport { outcomes: replayed, ..report };
            assert_eq!(receipts(&report), std::slice::from_ref(&original));
        }
    }
    let reasons = ["accepted 82", "version_conflict", "replayed 4", "duplicate_command_id"];
    assert!(last.iter().zip(reasons).all(|(found, due)| found.starts_with(due)), "{last:?}");
}

pub(crate) async fn key_change_rejects_a_prepared_batch(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    let epoch = store.changes().epoch(bowline_store::ChangeKind::AGENT_KEYS);
    let batch = VerifiedBatch { events: new_events(stream, PREPARED_BATCH_EVENTS), keys_epoch: epoch };
    let prepared = store.prepare(batch, signer(), at(0)).await;
    let next = prepare(&store, new_events(stream, 1)).await;
    database.execute("UPDATE change_epochs SET epoch = epoch + 1 WHERE kind = 'agent_keys'").await;
    let refused = store.write(prepared).await.unwrap_err();
    assert!(matches!(refused, StoreError::KeysChanged { .. }), "{refused}");
    // The next batch takes the rejected batch's sequence numbers.
    assert_eq!(summarize_outcomes(&store.write(next).await.unwrap()), ["accepted 1"]);
}

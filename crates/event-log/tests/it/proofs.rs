//! Tests of inclusion proofs built from stored tiles and upper levels, and of rejected proof requests.
//!
//! Proofs are requested at the boundaries of the 1,024-leaf tiles, in trees smaller than, equal to and larger
//! than one tile.

use std::sync::atomic::Ordering;

use bowline_event_log::ProveError;
use bowline_store::{EventStore as _, ReadQuery};
use bowline_types::{BatchId, Code, StreamId};
use bowline_ves::leaf_hash;

use crate::events::new_stream;
use crate::support::{TestEventLog, within_deadline};

const TILE: u64 = 1 << bowline_store::TILE_HEIGHT;

async fn prove_error(
    line: &TestEventLog,
    stream: StreamId,
    number: u64,
    batch_id: Option<BatchId>,
) -> (String, Code) {
    let error: ProveError =
        within_deadline(line.handle.commitments.prove(stream, number, batch_id)).await.unwrap_err();
    (error.to_string(), error.code())
}

/// Proves the event and checks the proof against the commitment and the event itself.
async fn prove(line: &TestEventLog, stream: StreamId, number: u64, batch_id: Option<BatchId>) -> BatchId {
    let answer = within_deadline(line.handle.commitments.prove(stream, number, batch_id)).await.unwrap();
    answer.proof.verify(&answer.commitment.merkle_root).unwrap();
    assert_eq!(answer.proof.path.len(), answer.commitment.tree_depth as usize);
    assert_eq!(answer.proof.leaf_index, number - answer.commitment.sequence_start);
    let event = line.store.read(ReadQuery::from(stream, number, 1)).await.unwrap().events.remove(0);
    let leaf = leaf_hash(stream, number, &event.signing_hash, &event.envelope.agent_signature);
    assert_eq!((answer.proof.leaf_hash, answer.sequence_number), (leaf, number));
    answer.commitment.batch_id
}

#[tokio::test]
async fn proofs_verify_at_all_tile_boundaries() {
    let line = TestEventLog::start().await;
    let stream = new_stream();
    // One leaf, one full tile, one leaf more than a tile, and two tiles and a bit.
    let sizes = [1, TILE, TILE + 1, 2 * TILE + 52];
    line.append_new_events(stream, usize::try_from(sizes.iter().sum::<u64>()).unwrap()).await;
    let mut start = 1;
    for size in sizes {
        let commitment = line.commit(stream, start, start + size - 1).await.commitment;
        let mut indices = vec![0, 1, TILE - 1, TILE, TILE + 1, 2 * TILE - 1, 2 * TILE, size / 2, size - 1];
        indices.retain(|index| *index < size);
        for index in indices {
            assert_eq!(prove(&line, stream, start + index, None).await, commitment.batch_id);
            prove(&line, stream, start + index, Some(commitment.batch_id)).await;
        }
        start += size;
    }
}

#[tokio::test]
async fn upper_merkle_tree_levels_are_cached_unless_damaged() {
    let line = TestEventLog::start().await;
    let stream = new_stream();
    line.append_new_events(stream, usize::try_from(TILE + 9).unwrap()).await;
    line.commit(stream, 1, TILE + 5).await;
    line.store.upper_levels_damaged.store(true, Ordering::SeqCst);
    assert_eq!(prove_error(&line, stream, 1, None).await.1, Code::InternalError);
    line.store.upper_levels_damaged.store(false, Ordering::SeqCst);
    for number in [1, TILE + 1, 2] {
        prove(&line, stream, number, None).await;
    }
    assert_eq!(line.store.upper_levels_reads.load(Ordering::SeqCst), 2);

    // A batch request may span tiles and commitments in any order.
    line.commit(stream, TILE + 6, TILE + 9).await;
    let numbers = [3, 3, 1, TILE, TILE + 1, TILE + 5, TILE + 6, TILE + 9, TILE + 5, 2];
    let answers = within_deadline(line.handle.commitments.prove_all(stream, &numbers)).await.unwrap();
    assert_eq!(answers.len(), numbers.len());
    for (answer, number) in answers.into_iter().zip(numbers) {
        let alone = within_deadline(line.handle.commitments.prove(stream, number, None)).await.unwrap();
        assert_eq!(
            (answer.sequence_number, answer.commitment, answer.proof),
            (number, alone.commitment, alone.proof)
        );
    }
}

#[tokio::test]
async fn without_a_covering_commitment_there_is_no_proof() {
    let line = TestEventLog::start().await;
    let stream = new_stream();
    let other_stream = new_stream();
    line.append_new_events(stream, 9).await;
    line.append_new_events(other_stream, 9).await;
    let first = line.commit(stream, 3, 5).await.commitment.batch_id;
    let second = line.commit(stream, 6, 7).await.commitment.batch_id;
    assert_eq!(prove(&line, stream, 5, None).await, first);
    assert_eq!(prove(&line, stream, 6, None).await, second);

    for number in [1, 2, 8, 9] {
        let wanted = (format!("no commitment covers event {number} yet"), Code::NotCommitted);
        assert_eq!(prove_error(&line, stream, number, None).await, wanted);
    }
    for number in [0, 10, u64::MAX] {
        let wanted = (format!("the stream has no event {number}"), Code::EventNotFound);
        assert_eq!(prove_error(&line, stream, number, None).await, wanted);
    }
    for number in [2, 6, 99] {
        let wanted = (format!("commitment {first} covers 3 to 5, not {number}"), Code::InvalidFieldValue);
        assert_eq!(prove_error(&line, stream, number, Some(first)).await, wanted);
    }
    // A commitment of another stream is not found.
    for (batch_id, number) in [(first, 4), (BatchId::random(), 4)] {
        let wanted = (format!("the stream has no commitment {batch_id}"), Code::BatchNotFound);
        assert_eq!(prove_error(&line, other_stream, number, Some(batch_id)).await, wanted);
    }
    assert_eq!(prove_error(&line, other_stream, 4, None).await.1, Code::NotCommitted);
}

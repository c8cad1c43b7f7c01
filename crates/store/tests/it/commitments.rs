//! Tests that each commitment continues its predecessor, that any other is rejected, and that none is lost.
//!
//! Each test runs on both engines and uses only the store traits.

use std::sync::Arc;

use bowline_store::{
    CommitmentChainPosition, CommitmentFilter, CommitmentInsertOutcome, CommitmentOrigin, CommitmentRecord,
    EventLogStore, StoreError, TILE_HEIGHT,
};
use bowline_types::{BatchId, StreamId};
use bowline_ves::{Commitment, Hash, Tree};

use crate::support::TestDatabase;
use bowline_conformance::events::{append, append_new_events, at, new_events, new_stream};

/// Builds the commitment over the stored leaves `start..=end`, and its tree.
pub(crate) async fn build_commitment(
    store: &Arc<dyn EventLogStore>,
    stream: StreamId,
    start: u64,
    end: u64,
    prev: Hash,
) -> (Commitment, Tree) {
    let tree = Tree::new(store.leaves(stream, start, end).await.unwrap());
    (Commitment::seal(BatchId::random(), stream, &tree, start, end, prev, at(end as i64)).unwrap(), tree)
}

pub(crate) async fn insert(
    store: &Arc<dyn EventLogStore>,
    commitment: &Commitment,
) -> CommitmentInsertOutcome {
    let levels = commitment.merkle_root.as_bytes().to_vec();
    store.insert_commitment(commitment.clone(), levels, CommitmentOrigin::Client).await.unwrap()
}

pub(crate) async fn commitment_with_stale_predecessor_is_superseded(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    let other_stream = new_stream();
    append_new_events(&store, stream, 10).await;
    append_new_events(&store, other_stream, 10).await;
    assert!(store.last_commitment(stream).await.unwrap().is_none());

    let (unrooted, _) = build_commitment(&store, stream, 1, 3, Hash::new([1; 32])).await;
    assert_eq!(insert(&store, &unrooted).await, CommitmentInsertOutcome::Superseded);
    let (first, _) = build_commitment(&store, stream, 1, 3, Hash::ZERO).await;
    let (rival, _) = build_commitment(&store, stream, 1, 2, Hash::ZERO).await;
    assert_eq!(insert(&store, &first).await, CommitmentInsertOutcome::Inserted);
    for late in [&rival, &first] {
        assert_eq!(insert(&store, late).await, CommitmentInsertOutcome::Superseded);
    }

    let root = first.new_state_root;
    let gap = build_commitment(&store, stream, 5, 6, root).await.0;
    let overlap = build_commitment(&store, stream, 3, 6, root).await.0;
    let wrong_root = build_commitment(&store, stream, 4, 6, Hash::ZERO).await.0;
    for wrong in [gap, overlap, wrong_root] {
        assert_eq!(insert(&store, &wrong).await, CommitmentInsertOutcome::Superseded);
        assert!(store.commitment(wrong.batch_id).await.unwrap().is_none());
    }
    let (second, _) = build_commitment(&store, stream, 4, 10, root).await;
    assert_eq!(insert(&store, &second).await, CommitmentInsertOutcome::Inserted);
    // A first commitment may begin anywhere, and every stream has its own chain.
    let (other, _) = build_commitment(&store, other_stream, 3, 4, Hash::ZERO).await;
    assert_eq!(insert(&store, &other).await, CommitmentInsertOutcome::Inserted);

    let last = store.last_commitment(stream).await.unwrap().unwrap();
    assert_eq!(last.commitment, second);
    second.follows(Some(&first)).unwrap();
    assert_eq!(store.head(stream).await.unwrap().unwrap().committed, 10);
    assert_eq!(store.head(other_stream).await.unwrap().unwrap().committed, 4);
}

pub(crate) async fn commitments_are_found_by_id_number_and_page(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    append(&store, new_events(stream, 1_500)).await;
    let mut created = Vec::new();
    let mut prev = Hash::ZERO;
    for (start, end, origin) in [
        (2, 2, CommitmentOrigin::Client),
        (3, 1_400, CommitmentOrigin::Automatic),
        (1_401, 1_500, CommitmentOrigin::Client),
    ] {
        let (commitment, tree) = build_commitment(&store, stream, start, end, prev).await;
        let levels = tree.upper(TILE_HEIGHT);
        let inserted = store.insert_commitment(commitment.clone(), levels.clone(), origin).await.unwrap();
        assert_eq!(inserted, CommitmentInsertOutcome::Inserted);
        prev = commitment.new_state_root;
        let chain = CommitmentChainPosition {
            position: created.len() as u64 + 1,
            ..CommitmentChainPosition::default()
        };
        created.push((CommitmentRecord { commitment, origin, chain, anchor: None }, levels));
    }
    store.close().await;

    let store = database.open().await;
    for (record, levels) in &created {
        let id = record.commitment.batch_id;
        assert_eq!(store.commitment(id).await.unwrap().as_ref(), Some(record));
        assert_eq!(store.commitment_upper_levels(id).await.unwrap().as_ref(), Some(levels));
    }
    assert_eq!(created[1].1.len(), 3 * 32);
    for (number, holder) in [
        (0, None),
        (1, None),
        (2, Some(0)),
        (3, Some(1)),
        (1_400, Some(1)),
        (1_401, Some(2)),
        (1_500, Some(2)),
    ] {
        let found = store.commitment_covering(stream, number).await.unwrap();
        assert_eq!(found.as_ref(), holder.map(|index: usize| &created[index].0), "{number}");
    }
    for number in [1_501, u64::MAX] {
        assert!(store.commitment_covering(stream, number).await.unwrap().is_none());
    }
    for (from, limit, expected) in
        [(0, 10, 0..3), (3, 10, 1..3), (4, 10, 2..3), (1, 2, 0..2), (1_402, 10, 0..0)]
    {
        let found = store
            .commitments(CommitmentFilter { stream, from, after: 0, unanchored_only: false, limit })
            .await
            .unwrap();
        let expected: Vec<CommitmentRecord> =
            created[expected].iter().map(|(record, _)| record.clone()).collect();
        assert_eq!(found, expected, "from {from}, {limit} at most");
    }
    let nobody = new_stream();
    assert!(store.commitment(BatchId::random()).await.unwrap().is_none());
    assert!(store.commitment_upper_levels(BatchId::random()).await.unwrap().is_none());
    assert!(store.commitment_covering(nobody, 1).await.unwrap().is_none());
    assert!(
        store
            .commitments(CommitmentFilter {
                stream: nobody,
                from: 1,
                after: 0,
                unanchored_only: false,
                limit: 9
            })
            .await
            .unwrap()
            .is_empty()
    );
}

pub(crate) async fn commitment_of_missing_events_is_rejected(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    append_new_events(&store, stream, 3).await;
    let tree = Tree::new(vec![Hash::new([9; 32]); 4]);
    for of in [stream, new_stream()] {
        let commitment = Commitment::seal(BatchId::random(), of, &tree, 1, 4, Hash::ZERO, at(0)).unwrap();
        let refused =
            store.insert_commitment(commitment.clone(), Vec::new(), CommitmentOrigin::Automatic).await;
        assert!(matches!(refused, Err(StoreError::Internal(_))), "{refused:?}");
        assert!(store.commitment(commitment.batch_id).await.unwrap().is_none());
    }
}

pub(crate) async fn only_one_concurrent_commitment_is_inserted(database: Arc<TestDatabase>) {
    let stores = database.open_two().await;
    let stream = new_stream();
    append_new_events(&stores[0], stream, 16).await;
    let mut prev = Hash::ZERO;
    for end in 1..=16 {
        let tasks = [0, 1, 0, 1].map(|user: usize| {
            let store = Arc::clone(&stores[user]);
            tokio::spawn(async move {
                let (commitment, _) = build_commitment(&store, stream, end, end, prev).await;
                (insert(&store, &commitment).await, commitment)
            })
        });
        let mut winners = Vec::new();
        for task in tasks {
            let (inserted, commitment) = task.await.unwrap();
            if inserted == CommitmentInsertOutcome::Inserted {
                winners.push(commitment);
            }
        }
        assert_eq!(winners.len(), 1);
        let last = stores[1].last_commitment(stream).await.unwrap().unwrap();
        assert_eq!(last.commitment, winners[0]);
        prev = winners[0].new_state_root;
    }
    let chain = stores[0]
        .commitments(CommitmentFilter { stream, from: 1, after: 0, unanchored_only: false, limit: 100 })
        .await
        .unwrap();
    assert_eq!(chain.len(), 16);
    for pair in chain.windows(2) {
        pair[1].commitment.follows(Some(&pair[0].commitment)).unwrap();
    }
}

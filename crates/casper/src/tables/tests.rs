//! Tests on both engines that the cost of adding a block or of a lookup is independent of the index's size.
//!
//! Also tests that the reported gaps are correct for any order in which blocks arrive.

use std::collections::BTreeSet;
use std::sync::Arc;

use bowline_conformance::{FILLED_ROWS, TestDatabase, TestEngine, run_with};
use bowline_projection::{Projection as _, Projector};
use bowline_store::{DatabaseSchema, EventLogStore};
use bowline_types::{StoreId, StreamId, public_tenant};

use super::{
    BlockHeightRange, CasperIndexKind, CasperIndexRow, MIGRATIONS, StoredBlockHeights, add, blocks, clear,
    find, heights, newest,
};

/// The height of the last block of the filled index.
const LAST_HEIGHT: u64 = FILLED_ROWS as u64 + 1;

#[test]
fn block_cost_is_independent_of_index_size_on_sqlite() {
    run_with(
        TestEngine::Sqlite,
        DatabaseSchema::with(&[MIGRATIONS]),
        block_cost_is_independent_of_index_size,
    );
}

#[test]
fn block_cost_is_independent_of_index_size_on_postgres() {
    run_with(
        TestEngine::Postgres,
        DatabaseSchema::with(&[MIGRATIONS]),
        block_cost_is_independent_of_index_size,
    );
}

async fn block_cost_is_independent_of_index_size(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let store_id = StoreId::random();
    add_block(&store, store_id, 1).await;
    store.close().await;
    drop(store);
    database
        .fill("casper_index", &[("number", "number + n"), ("sequence_number", "sequence_number + n")])
        .await;
    // Fill one transaction list with as many entries as there are blocks.
    let ending = CasperIndexKind::Ending as i16;
    let list =
        format!("INSERT INTO casper_index SELECT store_id, {ending}, 0, sequence_number FROM casper_index");
    database.execute(&list).await;
    if database.engine() == TestEngine::Postgres {
        database.execute("ANALYZE casper_index").await;
    }

    let look_up = move |store: Arc<dyn EventLogStore>| async move {
        let engine = store.engine();
        let middle = LAST_HEIGHT / 2;
        assert_eq!(find(&engine, store_id, CasperIndexKind::Block, None).await.unwrap(), [LAST_HEIGHT]);
        assert_eq!(find(&engine, store_id, CasperIndexKind::Block, Some(middle)).await.unwrap(), [middle]);
        assert_eq!(blocks(&engine, store_id, 0..=middle, 50).await.unwrap().len(), 50);
        assert_eq!(
            newest(&engine, store_id, (CasperIndexKind::Ending, 0), middle, 50).await.unwrap().len(),
            50
        );
    };
    database.assert_bounded_reads("look-ups and lists", look_up).await;
    let ingest = move |store: Arc<dyn EventLogStore>| async move {
        add_block(&store, store_id, LAST_HEIGHT + 3).await;
        let found = heights(&store.engine(), store_id).await.unwrap();
        let gaps = vec![BlockHeightRange { from: LAST_HEIGHT + 1, to: LAST_HEIGHT + 2 }];
        assert_eq!(found, StoredBlockHeights { lowest: Some(1), highest: Some(LAST_HEIGHT + 3), gaps });
    };
    database.assert_bounded_reads("a new block, and the list of gaps", ingest).await;
}

#[test]
fn gaps_match_indexed_blocks_on_sqlite() {
    run_with(TestEngine::Sqlite, DatabaseSchema::with(&[MIGRATIONS]), gaps_match_indexed_blocks);
}

#[test]
fn gaps_match_indexed_blocks_on_postgres() {
    run_with(TestEngine::Postgres, DatabaseSchema::with(&[MIGRATIONS]), gaps_match_indexed_blocks);
}

async fn gaps_match_indexed_blocks(database: Arc<TestDatabase>) {
    const LAST: u64 = i64::MAX as u64;
    let store = database.open().await;
    let store_id = StoreId::random();
    let engine = store.engine();
    add_block(&store, StoreId::random(), 19).await;
    // Gaps open, shrink from both ends, split and close. A repeated height stands for nodes that disagree
    // about a block.
    let steps: [&[u64]; 9] =
        [&[10], &[20, 20], &[11, 19], &[15, 14], &[0], &[14], &[13, 12], &[LAST], &[17, 16, 18]];
    let mut numbers = 1..;
    for order in [steps.to_vec(), steps.into_iter().rev().collect()] {
        let mut all = BTreeSet::new();
        for step in order {
            let mark = |(&number, sequence_number): (&u64, u64)| CasperIndexRow {
                kind: CasperIndexKind::Block,
                number,
                sequence_number,
            };
            let marks: Vec<CasperIndexRow> = step.iter().zip(&mut numbers).map(mark).collect();
            engine
                .transact(move |tx| Box::pin(async move { add(tx, store_id, &marks).await }))
                .await
                .unwrap();
            all.extend(step.iter().copied());
            let between = all
                .iter()
                .zip(all.iter().skip(1))
                .map(|(below, above)| BlockHeightRange { from: below + 1, to: above - 1 });
            let expected: Vec<BlockHeightRange> = between.filter(|gap| gap.from <= gap.to).collect();
            assert_eq!(heights(&engine, store_id).await.unwrap().gaps, expected, "after {step:?}");
        }
        engine.transact(|tx| Box::pin(async move { clear(tx).await })).await.unwrap();
        assert_eq!(heights(&engine, store_id).await.unwrap(), StoredBlockHeights::default());
    }
}

#[test]
fn a_large_index_is_cleared_outside_the_rebuild_transaction() {
    run_with(
        TestEngine::Sqlite,
        DatabaseSchema::with(&[MIGRATIONS]),
        |database: Arc<TestDatabase>| async move {
            let store = database.open().await;
            let store_id = StoreId::random();
            let engine = store.engine();
            let top = 2 * super::reset::BATCH_ROWS as u64 + 7;
            let marks: Vec<CasperIndexRow> = (1..=top)
                .map(|number| CasperIndexRow {
                    kind: CasperIndexKind::Block,
                    number,
                    sequence_number: number,
                })
                .collect();
            engine
                .transact(move |tx| Box::pin(async move { add(tx, store_id, &marks).await }))
                .await
                .unwrap();
            let mut index =
                crate::index::CasperEventIndexer { stream: StreamId::new(public_tenant(), store_id) };
            Projector::rebuild(store.as_ref(), &index).await.unwrap();
            assert_eq!(find(&engine, store_id, CasperIndexKind::Block, None).await.unwrap(), [top]);
            index.reset(store.as_ref()).await.unwrap();
            assert_eq!(heights(&engine, store_id).await.unwrap(), StoredBlockHeights::default());
        },
    );
}

/// Indexes a block whose sequence number is its height.
async fn add_block(store: &Arc<dyn EventLogStore>, store_id: StoreId, height: u64) {
    let marks = [CasperIndexRow { kind: CasperIndexKind::Block, number: height, sequence_number: height }];
    let engine = store.engine();
    let added = engine.transact(move |tx| Box::pin(async move { add(tx, store_id, &marks).await }));
    added.await.unwrap();
}

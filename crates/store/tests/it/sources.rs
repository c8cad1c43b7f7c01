//! Tests that a source's checkpoint advances atomically with its events, and that only one of two competing
//! processes advances it.
//!
//! Each test runs on both engines and uses only the store traits.

use std::sync::Arc;

use bowline_store::{
    AgentKeyChange, AgentKeyIdentifier, AgentKeyRecord, AgentKeyStatus, AppendOutcome, EventLogStore,
    SourceCheckpoint, SourceCheckpointAdvance, SourceWatermarkUpdate, StoreError, StoredEvent, StoredReceipt,
    VerifiedBatch, sign_receipts, source_time,
};
use bowline_types::{AgentId, SourceName, StreamId, chain_source, chain_stream};
use bowline_ves::{Hash, SecretKey, SequencerSigner, VerifiedEvent};

use crate::support::{TestDatabase, within_deadline};
use bowline_conformance::events::{
    agent_key, append_new_events, at, freshly_verified, new_events, read_whole_stream, signer,
};

const CHAIN: u64 = 84_532;

fn hash(number: u64) -> Hash {
    let mut bytes = [0; 32];
    bytes[24..].copy_from_slice(&number.to_be_bytes());
    Hash::new(bytes)
}

/// Returns an advance from block `from` (0 means before the first block) to the given blocks, each with its
/// event count.
fn step(from: u64, blocks: &[(u64, u64)]) -> SourceCheckpointAdvance {
    SourceCheckpointAdvance {
        source: chain_source(CHAIN),
        stream: chain_stream(CHAIN),
        expected: (0, (from > 0).then(|| (from, hash(from)))),
        generation: 0,
        delete_above: None,
        blocks: blocks.iter().map(|(number, count)| (*number, hash(*number), *count)).collect(),
        time: SourceWatermarkUpdate::Kept,
    }
}

async fn append_step(
    store: &Arc<dyn EventLogStore>,
    advance: SourceCheckpointAdvance,
    events: Vec<VerifiedEvent>,
) -> Result<u64, StoreError> {
    store.append_from_source(advance, freshly_verified(events), signer(), at(0)).await
}

fn new_chain_events(count: usize) -> Vec<VerifiedEvent> {
    new_events(chain_stream(CHAIN), count)
}

async fn stored_checkpoint(store: &Arc<dyn EventLogStore>) -> Option<(u64, u64, u64)> {
    let checkpoint = store.source_checkpoint(&chain_source(CHAIN)).await.unwrap()?;
    assert_eq!(checkpoint.stream, chain_stream(CHAIN));
    let block = checkpoint.block?;
    assert_eq!(block.hash, hash(block.height));
    Some((checkpoint.generation, block.height, block.head))
}

/// Asserts a row count directly in the database, using a `CHECK` constraint that both engines enforce.
async fn assert_count(database: &TestDatabase, count: u64, of: &str) {
    let sql = format!(
        "CREATE TABLE asserted (rows bigint NOT NULL CHECK (rows = {count}));
         INSERT INTO asserted SELECT count(*) FROM {of}; DROP TABLE asserted"
    );
    database.execute(&sql).await;
}

async fn blocks(store: &Arc<dyn EventLogStore>) -> Vec<(u64, u64)> {
    let kept = store.source_blocks(&chain_source(CHAIN)).await.unwrap();
    kept.iter().map(|block| (block.height, block.head)).collect()
}

pub(crate) async fn checkpoint_advances_atomically_with_events(place_: Arc<TestDatabase>) {
    let store = place_.open().await;
    let mut woken = store.tail().watch(chain_stream(CHAIN));
    assert_eq!(store.source_checkpoint(&chain_source(CHAIN)).await.unwrap(), None);
    assert!(store.source_checkpoints().await.unwrap().is_empty() && blocks(&store).await.is_empty());

    // A step without events creates a checkpoint, but no stream yet.
    assert_eq!(append_step(&store, step(0, &[(9, 0)]), Vec::new()).await.unwrap(), 0);
    assert_eq!(stored_checkpoint(&store).await, Some((0, 9, 0)));
    assert_eq!(store.head(chain_stream(CHAIN)).await.unwrap(), None);

    let events = new_chain_events(5);
    assert_eq!(append_step(&store, step(9, &[(10, 2), (12, 2), (13, 5)]), events.clone()).await.unwrap(), 5);
    assert_eq!(stored_checkpoint(&store).await, Some((0, 13, 5)));
    assert_eq!(blocks(&store).await, [(13, 5), (12, 2), (10, 2), (9, 0)]);
    within_deadline(woken.wait_for(|head| *head == 5)).await.unwrap();
    let stored = read_whole_stream(&store, chain_stream(CHAIN)).await;
    assert!(stored.iter().zip(&events).all(|(stored, event)| stored.envelope == event.envelope));

    // Other writers may append to the stream too, and each block records the stream's actual head.
    append_new_events(&store, chain_stream(CHAIN), 1).await;
    assert_eq!(append_step(&store, step(13, &[(14, 1)]), new_chain_events(1)).await.unwrap(), 7);
    assert_eq!(blocks(&store).await[0], (14, 7));
    let all = store.source_checkpoints().await.unwrap();
    let [SourceCheckpoint { source, updated_at, .. }] = &all[..] else { panic!("{all:?}") };
    assert_eq!((source, *updated_at), (&chain_source(CHAIN), at(0)));
    assert_count(&place_, 1, "streams WHERE name = 'evm/84532'").await;

    store.close().await;
    let store = place_.open().await;
    assert_eq!(stored_checkpoint(&store).await, Some((0, 14, 7)));
}

pub(crate) async fn step_from_wrong_checkpoint_is_rejected(place_: Arc<TestDatabase>) {
    let store = place_.open().await;
    append_step(&store, step(0, &[(9, 1)]), new_chain_events(1)).await.unwrap();
    let mut other_hash = step(9, &[(10, 1)]);
    other_hash.expected = (0, Some((9, hash(8))));
    let mut other_generation = step(9, &[(10, 1)]);
    other_generation.expected.0 = 1;
    other_generation.generation = 1;
    for advance in [step(0, &[(10, 1)]), step(8, &[(10, 1)]), other_hash, other_generation] {
        let refused = append_step(&store, advance, new_chain_events(1)).await;
        assert!(matches!(refused, Err(StoreError::SourceMoved(_))), "{refused:?}");
    }
    // These steps are malformed.
    let mut elsewhere = step(9, &[(10, 1)]);
    elsewhere.stream = chain_stream(1);
    let mut skips = step(9, &[(10, 1)]);
    skips.generation = 2;
    let wrong = [step(9, &[(9, 1)]), step(9, &[(11, 1), (10, 1)]), step(9, &[(10, 2)]), elsewhere, skips];
    for advance in wrong {
        let refused = append_step(&store, advance, new_chain_events(1)).await;
        assert!(matches!(refused, Err(StoreError::Internal(_))), "{refused:?}");
    }
    assert_eq!((stored_checkpoint(&store).await, blocks(&store).await), (Some((0, 9, 1)), vec![(9, 1)]));
    assert_eq!(read_whole_stream(&store, chain_stream(CHAIN)).await.len(), 1);
}

pub(crate) async fn duplicate_event_fails_the_whole_step(place_: Arc<TestDatabase>) {
    let store = place_.open().await;
    let first = new_chain_events(2);
    append_step(&store, step(0, &[(9, 2)]), first.clone()).await.unwrap();
    let replayed = [new_chain_events(1), first[..1].to_vec(), new_chain_events(1)].concat();
    let one = new_chain_events(1);
    let twice = [one.clone(), one].concat();
    for events in [replayed, twice] {
        let count = events.len() as u64;
        let refused = append_step(&store, step(9, &[(10, count)]), events).await;
        assert!(matches!(refused, Err(StoreError::Internal(_))), "{refused:?}");
    }
    assert_eq!(stored_checkpoint(&store).await, Some((0, 9, 2)));
    assert_eq!(read_whole_stream(&store, chain_stream(CHAIN)).await.len(), 2);
}

pub(crate) async fn reorg_drops_blocks_and_increments_the_generation(place_: Arc<TestDatabase>) {
    let store = place_.open().await;
    append_step(&store, step(0, &[(9, 0)]), Vec::new()).await.unwrap();
    append_step(&store, step(9, &[(10, 1), (11, 2), (12, 3)]), new_chain_events(3)).await.unwrap();
    // Two events are retracted. The common ancestor block is rewritten with the stream's current head.
    let back = SourceCheckpointAdvance { generation: 1, delete_above: Some(10), ..step(12, &[(10, 2)]) };
    assert_eq!(append_step(&store, back.clone(), new_chain_events(2)).await.unwrap(), 5);
    assert_eq!(stored_checkpoint(&store).await, Some((1, 10, 5)));
    assert_eq!(blocks(&store).await, [(10, 5), (9, 0)]);
    assert!(matches!(append_step(&store, back, new_chain_events(2)).await, Err(StoreError::SourceMoved(_))));
    // A step without blocks leaves the checkpoint at the highest remaining block, if there is one.
    let further = SourceCheckpointAdvance {
        expected: (1, Some((10, hash(10)))),
        generation: 2,
        delete_above: Some(9),
        ..step(0, &[])
    };
    append_step(&store, further, Vec::new()).await.unwrap();
    assert_eq!(stored_checkpoint(&store).await, Some((2, 9, 0)));
    let all = SourceCheckpointAdvance {
        expected: (2, Some((9, hash(9)))),
        generation: 3,
        delete_above: Some(0),
        ..step(0, &[])
    };
    append_step(&store, all, Vec::new()).await.unwrap();
    assert_eq!(store.source_checkpoint(&chain_source(CHAIN)).await.unwrap().unwrap().block, None);
    let again = SourceCheckpointAdvance { expected: (3, None), generation: 3, ..step(0, &[(9, 1)]) };
    assert_eq!(append_step(&store, again, new_chain_events(1)).await.unwrap(), 6);
}

pub(crate) async fn a_sources_time_moves_with_its_checkpoint(place_: Arc<TestDatabase>) {
    let store = place_.open().await;
    let time = async || source_time(&store.engine(), chain_stream(CHAIN)).await.unwrap();
    let read_to = |seconds: i64, step: SourceCheckpointAdvance| SourceCheckpointAdvance {
        time: SourceWatermarkUpdate::ReadTo(seconds),
        ..step
    };
    assert_eq!(time().await, None);
    append_step(&store, read_to(100, step(0, &[(9, 1)])), new_chain_events(1)).await.unwrap();
    assert_eq!(time().await, Some(100));
    let refused = append_step(&store, read_to(200, step(8, &[(10, 1)])), new_chain_events(1)).await;
    assert!(matches!(refused, Err(StoreError::SourceMoved(_))), "{refused:?}");
    append_step(&store, step(9, &[(10, 0)]), Vec::new()).await.unwrap();
    assert_eq!(time().await, Some(100), "neither a refused step nor one without a time moves it");
    let back = SourceCheckpointAdvance {
        generation: 1,
        delete_above: Some(9),
        time: SourceWatermarkUpdate::Unknown,
        ..step(10, &[(9, 0)])
    };
    append_step(&store, back, Vec::new()).await.unwrap();
    assert_eq!(time().await, None);
}

pub(crate) async fn only_the_newest_blocks_are_retained(place_: Arc<TestDatabase>) {
    let store = place_.open().await;
    let numbers: Vec<(u64, u64)> = (1..=2_000).map(|number| (number, 0)).collect();
    append_step(&store, step(0, &numbers), Vec::new()).await.unwrap();
    append_step(&store, step(2_000, &[(2_001, 0)]), Vec::new()).await.unwrap();
    let kept = blocks(&store).await;
    assert_eq!((kept.len(), kept[0].0, kept[1_023].0), (1_024, 2_001, 978));
}

pub(crate) async fn each_source_has_its_own_checkpoint(place_: Arc<TestDatabase>) {
    let store = place_.open().await;
    let names =
        ["casper/casper-test", "evm/10", "evm/9", "own/1"].map(|name| name.parse::<SourceName>().unwrap());
    for (number, source) in names.iter().enumerate().rev() {
        let stream = StreamId { store_id: bowline_types::StoreId::random(), ..chain_stream(1) };
        for (from, to) in [(0, 5), (5, 6 + number as u64)] {
            let advance =
                SourceCheckpointAdvance { source: source.clone(), stream, ..step(from, &[(to, 1)]) };
            append_step(&store, advance, new_events(stream, 1)).await.unwrap();
        }
    }
    let all = store.source_checkpoints().await.unwrap();
    assert!(all.iter().map(|one| &one.source).eq(&names), "{all:?}");
    for (number, source) in names.iter().enumerate() {
        let kept = store.source_blocks(source).await.unwrap();
        let heights: Vec<_> = kept.iter().map(|block| (block.height, block.head)).collect();
        assert_eq!(heights, [(6 + number as u64, 2), (5, 1)]);
        assert_eq!(all[number].block, Some(kept[0]));
    }
    // The legacy name `checkpoints`, which operators query, lists only EVM chains.
    for (chain, height) in [(10, 7), (9, 8)] {
        let of = format!("checkpoints WHERE chain_id = {chain} AND last_block_number = {height}");
        assert_count(&place_, 1, &of).await;
    }
    assert_count(&place_, 2, "checkpoints").await;
}

pub(crate) async fn only_one_concurrent_source_step_succeeds(place_: Arc<TestDatabase>) {
    let stores = place_.open_two().await;
    for round in 0..20_u64 {
        let tasks: Vec<_> = (0..6_usize)
            .map(|user| {
                let store = Arc::clone(&stores[user % 2]);
                let count = user % 3;
                tokio::spawn(async move {
                    append_step(&store, step(round, &[(round + 1, count as u64)]), new_chain_events(count))
                        .await
                        .map(|_| count)
                })
            })
            .collect();
        let mut taken = Vec::new();
        for task in tasks {
            match task.await.unwrap() {
                Ok(count) => taken.push(count),
                Err(StoreError::SourceMoved(_)) => {}
                Err(other) => panic!("{other}"),
            }
        }
        assert_eq!(taken.len(), 1, "round {round}");
        let (_, number, head) = stored_checkpoint(&stores[0]).await.unwrap();
        assert_eq!(
            (number, head),
            (round + 1, read_whole_stream(&stores[1], chain_stream(CHAIN)).await.len() as u64)
        );
    }
}

pub(crate) async fn cancelled_source_step_is_atomic(place_: Arc<TestDatabase>) {
    let store = place_.open().await;
    let mut from = 0;
    for round in 0..20_u64 {
        let task = tokio::spawn({
            let store = Arc::clone(&store);
            async move { append_step(&store, step(from, &[(round + 1, 3)]), new_chain_events(3)).await }
        });
        for _ in 0..round {
            tokio::task::yield_now().await;
        }
        task.abort();
        drop(task.await);
        // An aborted step may still be in flight and commit between two reads, so retry until they are
        // consistent.
        let number = loop {
            let (_, number, head) = stored_checkpoint(&store).await.unwrap_or_default();
            let events = read_whole_stream(&store, chain_stream(CHAIN)).await.len() as u64;
            if stored_checkpoint(&store).await.unwrap_or_default().2 == head {
                assert_eq!(events, head);
                break number;
            }
        };
        from = number;
    }
}

pub(crate) async fn step_signed_before_key_change_is_rejected(place_: Arc<TestDatabase>) {
    let store = place_.open().await;
    let name = AgentKeyIdentifier {
        tenant_id: chain_stream(CHAIN).tenant_id,
        agent_id: AgentId::from_bytes([2; 16]),
        key_id: 1,
    };
    let key = AgentKeyRecord {
        tenant_id: name.tenant_id,
        agent_id: name.agent_id,
        key_id: name.key_id,
        public_key: agent_key().public().to_bytes(),
        status: AgentKeyStatus::Active,
        valid_from: None,
        valid_to: None,
        revoked_at: None,
        revoked_reason: None,
        created_at: at(0),
    };
    store.register_agent_key(key).await.unwrap();
    store.change_agent_key(name, AgentKeyChange::Revoke { reason: None }, at(1)).await.unwrap();
    let batch = VerifiedBatch { events: new_chain_events(1), keys_epoch: 0 };
    let refused = store.append_from_source(step(0, &[(9, 1)]), batch, signer(), at(0)).await;
    let Err(StoreError::KeysChanged { epoch }) = refused else { panic!("{refused:?}") };
    assert_eq!(stored_checkpoint(&store).await, None);
    let batch = VerifiedBatch { events: new_chain_events(1), keys_epoch: epoch };
    store.append_from_source(step(0, &[(9, 1)]), batch, signer(), at(0)).await.unwrap();
    assert_eq!(stored_checkpoint(&store).await, Some((0, 9, 1)));
}

pub(crate) async fn chain_event_receipts_are_signed_on_demand(place_: Arc<TestDatabase>) {
    let store = place_.open().await;
    let events = new_chain_events(3);
    append_step(&store, step(0, &[(9, 3)]), events.clone()).await.unwrap();
    let kept = read_whole_stream(&store, chain_stream(CHAIN)).await;
    assert!(
        kept.iter().all(|event| event.receipt.signatures.is_none() && event.receipt.to_signed().is_none())
    );
    let mut signed = kept.clone();
    sign_receipts(&mut signed, &signer());
    for (kept, event) in kept.iter().zip(&signed) {
        let receipt = event.receipt.to_signed().unwrap();
        receipt.verify(Some(&event.signing_hash), &signer().key.public()).unwrap();
        let StoredEvent { receipt: before, signing_hash, .. } = kept;
        assert!(before.matches_event(signing_hash) && !before.matches_event(&Hash::ZERO));
        let of = |r: &StoredReceipt| {
            (r.event_id, r.sequence_number, r.sequenced_at, r.receipt_hash, r.key_version)
        };
        assert_eq!(of(before), of(&event.receipt));
    }
    // Anyone who resubmits such a public event gets the same receipt every time.
    for _ in 0..2 {
        let report = store.append(freshly_verified(events.clone()), signer(), at(5)).await.unwrap();
        let receipts =
            signed.iter().filter_map(|event| event.receipt.to_signed()).map(AppendOutcome::Replayed);
        assert!(report.outcomes.into_iter().eq(receipts));
    }
    // Another key signs under its own version, and receipts that are already signed are left unchanged.
    let other = SequencerSigner { key_version: 9, key: SecretKey::from_seed([9; 32]), ..(*signer()).clone() };
    let mut by_other = kept;
    sign_receipts(&mut by_other, &other);
    for event in &by_other {
        let receipt = event.receipt.to_signed().unwrap();
        assert_eq!(receipt.key_version, 9);
        receipt.verify(Some(&event.signing_hash), &other.key.public()).unwrap();
    }
    let before = signed.clone();
    sign_receipts(&mut signed, &other);
    assert_eq!(signed, before);
}

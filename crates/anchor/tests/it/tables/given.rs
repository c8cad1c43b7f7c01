//! Fixtures and read helpers for the anchor storage tests: targets, leases, commitments and sends.
//!
//! All of them use only the store's public interface.

use std::sync::Arc;
use std::time::Duration;

use bowline_anchor::tables::{
    AnchorBacklog, AnchorFilter, AnchorRow, AnchorSend, AnchorSendChange, AnchorSendOrigin, AnchorSendState,
    AnchorStore, AnchorStreamBlockage, AnchorTarget, AnchorTransaction, MinedTransactionInfo, ReportedAnchor,
};
use bowline_store::{
    CommitmentInsertOutcome, CommitmentOrigin, EventLogStore, FinalAnchorRecord, Lease, StoreError,
};
use bowline_types::{BatchId, EvmAddress, EvmHash, StreamId};
use bowline_ves::{Commitment, Hash, Tree};
use uuid::Uuid;

use bowline_conformance::TestDatabase;
use bowline_conformance::events::{append_new_events, at, new_stream};

pub(crate) const TARGET: AnchorTarget = AnchorTarget { chain_id: 31_337, contract: EvmAddress::new([5; 20]) };
pub(crate) const OTHER_TARGET: AnchorTarget =
    AnchorTarget { chain_id: 31_337, contract: EvmAddress::new([6; 20]) };

/// Opens the anchor tables in the store's database.
pub(crate) fn tables(store: &Arc<dyn EventLogStore>) -> Arc<dyn AnchorStore> {
    bowline_anchor::tables::open(&store.engine())
}

pub(crate) async fn lease(store: &Arc<dyn EventLogStore>, holder: u128) -> Lease {
    let ttl = Duration::from_secs(600);
    store.acquire_lease("anchors", Uuid::from_u128(holder), ttl, at(0)).await.unwrap().unwrap()
}

/// Opens a store, takes the lease and chooses the target.
pub(crate) async fn open_with_lease(database: &TestDatabase) -> (Arc<dyn EventLogStore>, Lease) {
    let store = database.open().await;
    let lease = lease(&store, 1).await;
    tables(&store).choose_anchor_target(&lease, TARGET, at(0)).await.unwrap();
    (store, lease)
}

/// Creates a new stream with one single-event commitment at each of the given times.
pub(crate) async fn create_commitments(
    store: &Arc<dyn EventLogStore>,
    seconds: &[i64],
) -> (StreamId, Vec<BatchId>) {
    let stream = new_stream();
    (stream, create_commitments_in(store, stream, seconds).await)
}

/// Like `committed`, but for a given stream that has no events yet.
pub(crate) async fn create_commitments_in(
    store: &Arc<dyn EventLogStore>,
    stream: StreamId,
    seconds: &[i64],
) -> Vec<BatchId> {
    append_new_events(store, stream, seconds.len()).await;
    let mut prev = Hash::ZERO;
    let mut ids = Vec::new();
    for (number, second) in (1..).zip(seconds) {
        let tree = Tree::new(store.leaves(stream, number, number).await.unwrap());
        let sealed =
            Commitment::seal(BatchId::random(), stream, &tree, number, number, prev, at(*second)).unwrap();
        prev = sealed.new_state_root;
        ids.push(sealed.batch_id);
        let inserted = store.insert_commitment(sealed, vec![1], CommitmentOrigin::Automatic).await.unwrap();
        assert_eq!(inserted, CommitmentInsertOutcome::Inserted);
    }
    ids
}

pub(crate) fn hash(byte: u8) -> EvmHash {
    EvmHash::new([byte; 32])
}

pub(crate) fn transaction(byte: u8) -> AnchorTransaction {
    AnchorTransaction {
        tx_hash: hash(byte),
        raw: vec![2, byte],
        fee_max: u128::MAX - u128::from(byte),
        tip: 1_000_000_007,
        recorded_at: at(i64::from(byte)),
    }
}

pub(crate) fn mined(byte: u8) -> MinedTransactionInfo {
    MinedTransactionInfo {
        tx_hash: Some(hash(byte)),
        block_number: 1_000 + u64::from(byte),
        block_hash: Some(hash(byte + 100)),
        gas_used: Some(77_000),
        gas_price: Some(u128::from(u64::MAX) * 3),
    }
}

/// Returns an open send of the given commitments, with one transaction.
pub(crate) fn send(batch_ids: Vec<BatchId>, byte: u8) -> AnchorSend {
    AnchorSend {
        send_id: Uuid::from_u128(u128::from(byte)),
        target: TARGET,
        origin: AnchorSendOrigin::Own,
        sender: EvmAddress::new([9; 20]),
        nonce: Some(u64::from(byte)),
        call: vec![byte; 5],
        gas_limit: 400_000,
        state: AnchorSendState::Open,
        created_at: at(i64::from(byte)),
        mined: None,
        settled_at: None,
        reason: None,
        transactions: vec![transaction(byte)],
        batch_ids,
    }
}

pub(crate) fn block(stream: StreamId, batch_id: BatchId) -> AnchorStreamBlockage {
    AnchorStreamBlockage {
        stream,
        batch_id,
        code: "FORKED".to_owned(),
        message: "another root".to_owned(),
        since: at(3),
    }
}

/// Records a send and advances it to the anchored state.
pub(crate) async fn record_anchored_send(
    store: &Arc<dyn EventLogStore>,
    lease: &Lease,
    send: AnchorSend,
    byte: u8,
) {
    let id = send.send_id;
    tables(store).record_send(lease, send).await.unwrap();
    tables(store).change_send(lease, id, AnchorSendChange::Mined(mined(byte)), at(40)).await.unwrap();
    tables(store).change_send(lease, id, AnchorSendChange::Anchored, at(50)).await.unwrap();
}

pub(crate) async fn mark(store: &Arc<dyn EventLogStore>, id: BatchId) -> Option<FinalAnchorRecord> {
    store.commitment(id).await.unwrap().unwrap().anchor
}

/// Returns the mark that [`record_anchored_send`] produces.
pub(crate) fn expected_mark(byte: u8) -> FinalAnchorRecord {
    let at_block = mined(byte);
    FinalAnchorRecord {
        chain_id: TARGET.chain_id,
        tx_hash: at_block.tx_hash,
        block_number: Some(at_block.block_number),
        anchored_at: at(50),
    }
}

pub(crate) async fn pending_of(store: &Arc<dyn EventLogStore>, stream: StreamId) -> Vec<BatchId> {
    let found = tables(store).pending_commitments_of(stream, 10_000).await.unwrap();
    found.into_iter().map(|record| record.commitment.batch_id).collect()
}

pub(crate) async fn pending(store: &Arc<dyn EventLogStore>) -> Vec<BatchId> {
    let (found, count) = tables(store).pending(bowline_http::ReadScope::default(), 10_000).await.unwrap();
    assert_eq!(found.len() as u64, count);
    found.into_iter().map(|record| record.commitment.batch_id).collect()
}

pub(crate) async fn rows(store: &Arc<dyn EventLogStore>, stream: StreamId) -> Vec<AnchorRow> {
    tables(store).anchor_rows(AnchorFilter { stream, after: 0, limit: 10_000 }).await.unwrap()
}

pub(crate) async fn counts(store: &Arc<dyn EventLogStore>) -> (u64, u64, u64) {
    let AnchorBacklog { pending, in_flight: under_way, anchored, .. } =
        tables(store).anchor_backlog().await.unwrap();
    (pending, under_way, anchored)
}

pub(crate) fn assert_internal_error<T: std::fmt::Debug>(result: Result<T, StoreError>) {
    assert!(matches!(result, Err(StoreError::Internal(_))), "{result:?}");
}

pub(crate) fn report(batch_id: BatchId, byte: u8) -> ReportedAnchor {
    ReportedAnchor {
        batch_id,
        chain_id: TARGET.chain_id,
        tx_hash: hash(byte),
        block_number: Some(1_000 + u64::from(byte)),
        gas_used: Some(50_000),
    }
}

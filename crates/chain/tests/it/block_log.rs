//! Tests storing blocks in the event log: complete writes and reads, replacement by another branch, and
//! fencing by a handover.
//!
//! Nothing is executed here, so the roots in the headers are placeholders.

use std::sync::Arc;

use bowline_chain::block_log::{BlockLog, BlockLogError, ChainLogEntry, ChainLogTip, SequencerHandover};
use bowline_chain::{
    Block, ChainRules, ContractEvent, Header, Height, Receipt, SignedHeader, SignedTransaction,
    TransactionAction, receipts_root, transactions_root,
};
use bowline_conformance::TestDatabase;
use bowline_conformance::events::read_whole_stream;
use bowline_runtime::SystemClock;
use bowline_store::{EventLogStore, StoreError, StoredEvent};
use bowline_ves::{Hash, SecretKey};
use serde_json::Value;

use crate::nodes::{account_of, line, sender, signed};

fn key() -> SecretKey {
    SecretKey::from_seed([1; 32])
}

fn open_block_log(store: &Arc<dyn EventLogStore>) -> BlockLog {
    let line = line(store, Arc::new(SystemClock));
    BlockLog::new(&line, "test".parse().unwrap(), Arc::new(key()), true).unwrap()
}

fn header(height: Height, previous: Hash, epoch: u64, transactions: &[SignedTransaction]) -> SignedHeader {
    let header = Header {
        chain: "test".parse().unwrap(),
        height,
        previous,
        transactions_root: transactions_root(transactions),
        receipts_root: receipts_root(&[]),
        state_root: Hash::ZERO,
        schedule: 1,
        time_ns: 1_750_000_000_000_000_000,
        epoch,
        sequencer: account_of(&key()),
        transactions: u32::try_from(transactions.len()).unwrap(),
        gas_used: u64::MAX,
    };
    SignedHeader::sign(header, &key())
}

/// Returns a call with `bytes` bytes of input.
fn call(nonce: u64, bytes: usize) -> SignedTransaction {
    let contract = "acc://counter.acme".parse().unwrap();
    signed(
        nonce,
        1,
        TransactionAction::Call { contract, entry: "main".to_owned(), input: vec![7; bytes], value: 0 },
    )
}

fn block(
    after: ChainLogTip,
    epoch: u64,
    transactions: Vec<SignedTransaction>,
) -> (Arc<Block>, ChainLogEntry) {
    let header = header(after.height + 1, after.hash, epoch, &transactions);
    let event = |transaction: &SignedTransaction| Receipt {
        id: transaction.id(),
        index: 0,
        gas_used: 1,
        fee: 1,
        outcome: Ok(Vec::new()),
        events: vec![ContractEvent {
            contract: "acc://counter.acme".parse().unwrap(),
            event_type: "changed".to_owned(),
            data: br#"{"to": 5}"#.to_vec(),
        }],
        operations: Vec::new(),
    };
    let receipts: Vec<Receipt> = transactions.iter().map(event).collect();
    let block = Arc::new(Block { header, transactions });
    (Arc::clone(&block), ChainLogEntry::Block { block, receipts: receipts.into() })
}

async fn append_genesis(line: &BlockLog) -> ChainLogTip {
    assert_eq!(line.tip().await.unwrap(), None);
    let rules = ChainRules { pages_max: 64, unsigned: false };
    let entry = ChainLogEntry::Snapshot { header: Box::new(header(40, Hash::ZERO, 1, &[])), rules };
    line.append(None, entry).await.unwrap().0
}

async fn read(line: &BlockLog, height: Height) -> Option<Block> {
    line.read(height, None).await.unwrap().map(|stored| stored.decode().unwrap())
}

pub(crate) async fn a_block_of_several_mebibytes_reads_back_whole(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let line = open_block_log(&store);
    let mut tip = append_genesis(&line).await;
    let mut written = Vec::new();
    for transactions in [vec![], vec![call(0, 1 << 20), call(1, 1 << 20), call(2, 3)], vec![call(3, 0)]] {
        let (block, entry) = block(tip, 1, transactions);
        let (next, place) = line.append(Some(tip), entry).await.unwrap();
        tip = next;
        written.push((block, place));
    }
    assert_eq!(line.tip().await.unwrap(), Some(tip));
    let line = open_block_log(&store);
    assert_eq!(line.origin().await.unwrap().unwrap().first_block_height(), 41);
    assert_eq!(read(&line, 40).await, None);
    for (block, place) in &written {
        assert_eq!(read(&line, block.height()).await.as_ref(), Some(&**block));
        let stored = line.read(block.height(), Some(*place)).await.unwrap().unwrap();
        assert_eq!((stored.position, &stored.decode().unwrap()), (*place, &**block));
        assert_eq!(Block::decode(&stored.encode()).as_ref(), Ok(&**block));
    }
    let events = read_whole_stream(&store, line.stream()).await;
    let reported: Vec<Value> = events
        .iter()
        .filter(|event| event.envelope.event_type == "ContractEvent")
        .map(|event| serde_json::from_str(event.envelope.payload.text()).unwrap())
        .collect();
    assert_eq!(reported.len(), 4);
    assert!(reported.iter().all(|event| event["to"] == 5 && event["event_type"] == "changed"));
    assert_eq!(reported[0]["sender"], account_of(&sender()).to_string());
}

/// Returns the `occurrence` values of the events of the given type, in order.
fn occurrences(events: &[StoredEvent], event_type: &str) -> Vec<Value> {
    let of_type = events.iter().filter(|event| event.envelope.event_type == event_type);
    let payloads = of_type.map(|event| serde_json::from_str::<Value>(event.envelope.payload.text()).unwrap());
    payloads.map(|payload| payload["occurrence"].clone()).collect()
}

pub(crate) async fn new_branch_replaces_and_retracts_blocks(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let line = open_block_log(&store);
    let base = append_genesis(&line).await;
    let mut tip = base;
    for nonce in 0..3 {
        tip = line.append(Some(tip), block(tip, 1, vec![call(nonce, 1)]).1).await.unwrap().0;
    }
    let common = read(&line, 41).await.unwrap();
    let common = ChainLogTip { height: 41, hash: common.header.header.hash(), ..tip };
    // The new block contains the same transaction as the block that it replaces.
    let (other, entry) = block(common, 2, vec![call(1, 1)]);
    let refused = line.append(Some(tip), entry.clone()).await;
    assert!(matches!(refused, Err(BlockLogError::Event(_))), "only on purpose: {refused:?}");
    let (branch, _) = line.append_branch(tip, entry).await.unwrap();
    assert_eq!((branch.height, branch.generation), (42, tip.generation + 1));
    assert_eq!(line.tip().await.unwrap(), Some(branch));
    assert_eq!(read(&line, 42).await.as_ref(), Some(&*other));
    let events = read_whole_stream(&store, line.stream()).await;
    let reported = occurrences(&events, "ContractEvent");
    let blocks = occurrences(&events, "Block");
    // Retractions are newest first. The re-included transaction reports the same occurrence as before.
    let left = [&blocks[2], &reported[2], &blocks[1], &reported[1]].map(Value::clone);
    assert_eq!(occurrences(&events, "Retracted"), left);
    assert_eq!((reported.len(), &reported[3]), (4, &reported[1]));
    assert!(!blocks[..3].contains(&blocks[3]), "another block is another occurrence");
    let late = line.append(Some(tip), block(tip, 1, vec![]).1).await;
    assert!(matches!(late, Err(BlockLogError::Store(StoreError::SourceMoved(_)))), "{late:?}");
    let (next, entry) = block(branch, 2, vec![]);
    line.append(Some(branch), entry).await.unwrap();
    assert_eq!(read(&line, 43).await.as_ref(), Some(&*next));
}

pub(crate) async fn handover_fences_off_stale_writers(database: Arc<TestDatabase>) {
    let line = open_block_log(&database.open().await);
    let tip = append_genesis(&line).await;
    assert_eq!(line.last_handover().await.unwrap(), None);
    let last = line.origin().await.unwrap().unwrap().header().clone();
    let mut handover =
        SequencerHandover { epoch: 2, height: 40, sequencer: account_of(&key()), is_here: false };
    let after = line.append_handover(tip, last.clone(), handover).await.unwrap();
    assert_eq!(
        (line.tip().await.unwrap(), line.last_handover().await.unwrap()),
        (Some(after), Some(handover))
    );
    let late = line.append(Some(tip), block(tip, 1, vec![]).1).await;
    assert!(matches!(late, Err(BlockLogError::Store(StoreError::SourceMoved(_)))), "{late:?}");
    handover.epoch = 3;
    handover.is_here = true;
    let after = line.append_handover(after, last, handover).await.unwrap();
    assert_eq!(line.last_handover().await.unwrap(), Some(handover));
    line.append(Some(after), block(after, 3, vec![]).1).await.unwrap();
}

//! Tests the on-disk state: roots and proofs, commits and crashes, receipts and snapshots.
//!
//! Transactions are not executed here. Each test specifies a block's writes directly.

mod commits;
mod pages;

use std::fs;
use std::path::Path;
use std::sync::Arc;

use bowline_chain::{
    Account, Address, Block, BlockLogPosition, ChainStateStore, ContractEvent, Header, Height, ProofError,
    Receipt, ReceiptQuery, SignedHeader, SignedTransaction, SnapshotError, SnapshotManifest, StateError,
    StateProof, StateSettings, StateSnapshotStore, StateWrites, Transaction, TransactionAction, keys,
    receipts_root, transactions_root,
};
use bowline_ves::{Hash, SecretKey};
use redb::{Database, ReadableTable, TableDefinition};
use serde_json::Value;
use tempfile::TempDir;

fn vectors() -> Value {
    serde_json::from_str::<Value>(include_str!("../../vectors/vectors.json")).unwrap()["state"].take()
}

fn bytes(value: &Value) -> Vec<u8> {
    hex::decode(value.as_str().unwrap()).unwrap()
}

fn hash(value: &Value) -> Hash {
    Hash::parse_hex(value.as_str().unwrap()).unwrap()
}

fn address(name: &str) -> Address {
    format!("acc://{name}.acme").parse().unwrap()
}

fn open(dir: &Path) -> ChainStateStore {
    ChainStateStore::open(dir, StateSettings::default()).unwrap()
}

/// A contract call from the account with the given seed, and the events that its receipt should contain.
#[derive(Clone)]
struct TestContractCall {
    seed: u8,
    contract: &'static str,
    events: Vec<(&'static str, &'static str)>,
}

fn call(seed: u8, contract: &'static str, events: &[(&'static str, &'static str)]) -> TestContractCall {
    TestContractCall { seed, contract, events: events.to_vec() }
}

/// Builds the next block and its receipts from a state root and a list of calls.
fn next_block(state: &ChainStateStore, root: Hash, calls: &[TestContractCall]) -> (Block, Vec<Receipt>) {
    let view = state.view();
    let height = view.header().map_or(0, |last| last.header.height + 1);
    let mut transactions = Vec::new();
    let mut receipts = Vec::new();
    for (index, call) in calls.iter().enumerate() {
        let transaction = Transaction {
            chain: "test".parse().unwrap(),
            sender: Account([0; 32]),
            nonce: height * 1_000 + index as u64,
            gas_limit: 1,
            gas_price: 1,
            valid_until: 0,
            action: TransactionAction::Call {
                contract: address(call.contract),
                entry: "go".to_owned(),
                input: Vec::new(),
                value: 0,
            },
        };
        let signed = SignedTransaction::sign(transaction, &SecretKey::from_seed([call.seed; 32]));
        let event = |&(contract, event_type): &(&str, &str)| ContractEvent {
            contract: address(contract),
            event_type: event_type.to_owned(),
            data: vec![1, 2, 3],
        };
        receipts.push(Receipt {
            id: signed.id(),
            index: u32::try_from(index).unwrap(),
            gas_used: 5,
            fee: 5,
            outcome: Ok(Vec::new()),
            events: call.events.iter().map(event).collect(),
            operations: Vec::new(),
        });
        transactions.push(signed);
    }
    let header = Header {
        chain: "test".parse().unwrap(),
        height,
        previous: view.header().map_or(Hash::ZERO, |last| last.header.hash()),
        transactions_root: transactions_root(&transactions),
        receipts_root: receipts_root(&receipts),
        state_root: root,
        schedule: 1,
        time_ns: 0,
        epoch: 1,
        sequencer: Account([0; 32]),
        transactions: u32::try_from(transactions.len()).unwrap(),
        gas_used: 0,
    };
    (Block { header: SignedHeader::sign(header, &SecretKey::from_seed([9; 32])), transactions }, receipts)
}

fn log_position(height: Height) -> BlockLogPosition {
    BlockLogPosition { first: 10 * height + 1, last: 10 * height + 3 }
}

/// Commits the next block.
fn commit_next_block(state: &ChainStateStore, writes: &StateWrites, calls: &[TestContractCall]) -> Block {
    let pending = state.root_after(&state.view(), writes).unwrap();
    let (block, receipts) = next_block(state, pending.root(), calls);
    state.commit(&pending, &block, &receipts, log_position(block.height())).unwrap();
    state.flush_if_due().unwrap();
    block
}

/// Returns `count` storage entries of one contract, filled with `value`.
fn entries(count: u32, value: u8) -> StateWrites {
    let contract = address("counter");
    let entry = |n: u32| (keys::storage(&contract, &n.to_be_bytes()), Some(Arc::from(vec![value; 100])));
    (0..count).map(entry).collect()
}

#[test]
fn roots_and_proofs_match_vectors() {
    let dir = TempDir::new().unwrap();
    let vectors = vectors();
    let state = open(dir.path());
    assert_eq!(state.view().root(), Hash::ZERO);
    let all: Vec<(Vec<u8>, Arc<[u8]>)> = vectors["entries"]
        .as_array()
        .unwrap()
        .iter()
        .map(|pair| (bytes(&pair[0]), Arc::from(bytes(&pair[1]))))
        .collect();
    // Shrink and grow the state to each count. Intermediate entries must not affect the root.
    for count in [41, 2, 17, 0, 1, 41] {
        let writes = all
            .iter()
            .enumerate()
            .map(|(at, (key, value))| (key.clone(), (at < count).then(|| value.clone())));
        commit_next_block(&state, &writes.collect(), &[]);
        assert_eq!(state.view().root(), hash(&vectors["roots"][count.to_string()]), "{count} entries");
    }
    for expected in vectors["proofs"].as_array().unwrap() {
        let proof = state.view().prove(&bytes(&expected["key"])).unwrap();
        assert_eq!(&serde_json::to_value(&proof).unwrap(), expected);
        assert_eq!(proof.verify(&state.view().root()), Ok(()));
    }
    assert!(state.audit().unwrap().is_consistent());
}

#[test]
fn tampered_proof_fails_verification() {
    let vectors = vectors();
    let root = hash(&vectors["roots"]["41"]);
    let [there, other, nothing] = [0_usize, 1, 2].map(|at| vectors["proofs"][at].clone());
    let verify = |proof: Value| serde_json::from_value::<StateProof>(proof).unwrap().verify(&root);
    for proof in [&there, &other, &nothing] {
        assert_eq!(verify(proof.clone()), Ok(()));
        let mut another_key = proof.clone();
        another_key["key"] = vectors["entries"][3][0].clone();
        assert!(verify(another_key).is_err());
        let mut shorter = proof.clone();
        shorter["path"].as_array_mut().unwrap().pop();
        assert!(verify(shorter).is_err());
    }
    let mut denied = there.clone();
    denied["value"] = Value::Null;
    assert!(matches!(verify(denied), Err(ProofError::Root { .. })));
    let mut own_leaf = there.clone();
    own_leaf["value"] = Value::Null;
    own_leaf["other"] = other["other"].clone();
    assert!(verify(own_leaf).is_err(), "another key's leaf does not stand in for this one's absence");
    let mut newer = there;
    newer["version"] = 2.into();
    assert_eq!(verify(newer), Err(ProofError::Version(2)));
}

#[test]
fn rejected_commit_leaves_state_unchanged() {
    let dir = TempDir::new().unwrap();
    let state = open(dir.path());
    commit_next_block(&state, &entries(10, 1), &[]);
    let before = state.view();
    let pending = |value| state.root_after(&state.view(), &entries(10, value)).unwrap();
    let (block, receipts) = next_block(&state, Hash::new([1; 32]), &[call(1, "counter", &[])]);
    let refused = state.commit(&pending(2), &block, &receipts, log_position(1));
    assert!(matches!(refused, Err(StateError::RootDiffers { .. })), "{refused:?}");
    let fitting = pending(2);
    let (block, receipts) = next_block(&state, fitting.root(), &[call(1, "counter", &[])]);
    assert!(matches!(state.commit(&fitting, &block, &[], log_position(1)), Err(StateError::Receipts { .. })));
    assert_eq!((state.view().root(), state.header_at(1)), (before.root(), None));
    // Committing the same block twice is out of order.
    state.commit(&pending(2), &block, &receipts, log_position(1)).unwrap();
    let again = state.commit(&pending(2), &block, &receipts, log_position(1));
    assert_eq!(again, Err(StateError::OutOfOrder { found: 1, at: 1 }));
    assert_eq!(
        before.get(&keys::storage(&address("counter"), &[0; 4])).unwrap().as_deref(),
        Some(&[1; 100][..])
    );
}

#[test]
fn state_file_is_locked_exclusively() {
    let dir = TempDir::new().unwrap();
    let state = open(dir.path());
    assert_eq!(
        ChainStateStore::open(dir.path(), StateSettings::default()).map(drop),
        Err(StateError::Locked)
    );
    drop(state);
    drop(open(dir.path()));
}

#[test]
fn range_returns_only_keys_with_its_prefix() {
    let dir = TempDir::new().unwrap();
    let state = open(dir.path());
    let contract = address("counter");
    let storage = |key: &[u8]| keys::storage(&contract, key);
    let names: [&[u8]; 5] = [
        &[0x0f, 0x2a, 0xff],
        &[0x0f, 0x2a, 0xff, 0xff],
        &[0x0f, 0x2a, 0xff, 0xff, 1],
        &[0x0f, 0x2b],
        &[0xff],
    ];
    let writes: StateWrites = names.iter().map(|name| (storage(name), Some(Arc::from(*name)))).collect();
    commit_next_block(&state, &writes, &[]);
    let found = |prefix: &[u8], after: Option<&[u8]>, limit| -> Vec<Vec<u8>> {
        let after = after.map(storage);
        let entries = state.view().range(&storage(prefix), after.as_deref(), limit).unwrap();
        entries.into_iter().map(|(_, value)| value.to_vec()).collect()
    };
    assert_eq!(found(&[0x0f, 0x2a, 0xff, 0xff], None, 10), names[1..3]);
    assert_eq!(found(&[0xff], None, 10), names[4..]);
    assert_eq!(found(&[], None, 2), names[..2]);
    assert_eq!(found(&[], Some(names[1]), 10), names[2..]);
}

#[test]
fn receipts_can_be_filtered_by_their_fields() {
    let dir = TempDir::new().unwrap();
    let state = open(dir.path());
    commit_next_block(&state, &StateWrites::new(), &[]);
    for _ in 0..3 {
        let calls = [
            call(1, "token", &[("token", "transfer")]),
            call(2, "token", &[("token", "mint"), ("other", "transfer")]),
            call(1, "other", &[]),
        ];
        commit_next_block(&state, &StateWrites::new(), &calls);
    }
    let sender = |seed| Some(Account(SecretKey::from_seed([seed; 32]).public().to_bytes()));
    let all = |query: ReceiptQuery| {
        // Use pages of one item to exercise every continuation.
        let mut found = Vec::new();
        let mut after = None;
        loop {
            let page = state.receipts(ReceiptQuery { after, limit: 1, ..query.clone() }).unwrap();
            found.extend(page.receipts.iter().map(|(height, receipt)| (*height, receipt.index)));
            match page.next {
                Some(next) => after = Some(next),
                None => return found,
            }
        }
    };
    let token = ReceiptQuery { contract: Some(address("token")), ..ReceiptQuery::default() };
    assert_eq!(all(token.clone()), [(1, 0), (1, 1), (2, 0), (2, 1), (3, 0), (3, 1)]);
    let newest = ReceiptQuery { newest_first: true, to: Some(2), ..token.clone() };
    assert_eq!(all(newest), [(2, 1), (2, 0), (1, 1), (1, 0)]);
    let transfers = ReceiptQuery { event_type: Some("transfer".to_owned()), from: Some(2), ..token };
    assert_eq!(all(transfers), [(2, 0), (3, 0)], "a transfer of another contract is none of this one");
    let own = ReceiptQuery { sender: sender(1), from: Some(2), to: Some(2), ..ReceiptQuery::default() };
    assert_eq!(all(own), [(2, 0), (2, 2)]);
    let both =
        ReceiptQuery { sender: sender(2), contract: Some(address("other")), ..ReceiptQuery::default() };
    assert_eq!(all(both), [(1, 1), (2, 1), (3, 1)]);
    let nothing = ReceiptQuery { sender: sender(3), ..ReceiptQuery::default() };
    assert!(all(nothing).is_empty());
    assert_eq!(all(ReceiptQuery { newest_first: true, ..ReceiptQuery::default() }).len(), 9);
    let short = state.receipts(ReceiptQuery { bytes_max: 1, ..ReceiptQuery::default() }).unwrap();
    assert_eq!((short.receipts.len(), short.next), (1, Some((1, 0))), "a page ends behind so many bytes");
}

#[test]
fn old_receipts_are_pruned_and_not_counted() {
    let dir = TempDir::new().unwrap();
    let settings = StateSettings { receipts_keep: 2, ..StateSettings::default() };
    let state = ChainStateStore::open(dir.path(), settings).unwrap();
    let calls = [call(1, "token", &[("token", "transfer")]), call(2, "token", &[])];
    let mut sizes = Vec::new();
    let mut blocks = Vec::new();
    for _ in 0..6 {
        blocks.push(commit_next_block(&state, &StateWrites::new(), &calls));
        let metrics = state.metrics().unwrap();
        sizes.push((metrics.receipts, metrics.receipt_bytes, metrics.index_bytes));
    }
    assert_eq!(sizes[0].0, 2);
    assert_eq!(
        (sizes[1].0, sizes[5]),
        (4, sizes[1]),
        "the last two blocks are kept, and nothing else is counted"
    );
    assert_eq!(state.receipt(3, 0), None);
    assert_eq!(state.receipt(4, 1).map(|receipt| receipt.id), Some(blocks[4].transactions[1].id()));
    assert_eq!(
        state.find_transaction(blocks[0].transactions[1].id()),
        Some((0, 1)),
        "its place in the event log stays"
    );
    let page =
        state.receipts(ReceiptQuery { contract: Some(address("token")), ..ReceiptQuery::default() }).unwrap();
    assert_eq!(page.receipts.first().map(|(height, _)| *height), Some(4));
}

#[test]
fn snapshot_restores_same_state_on_another_node() {
    let dir = TempDir::new().unwrap();
    let other = TempDir::new().unwrap();
    let state = open(dir.path());
    let code = keys::code(&Hash::new([3; 32]));
    let mut writes = entries(30_000, 1);
    writes.insert(code.clone(), Some(Arc::from(vec![7; 2 << 20])));
    commit_next_block(&state, &writes, &[]);
    let snapshots = StateSnapshotStore::new(dir.path());
    let manifest = snapshots.write(&state.view()).unwrap();
    assert_eq!(snapshots.write(&state.view()).unwrap(), manifest, "a second one of a block is the first one");
    assert!(manifest.chunks.len() > 1 && manifest.chunks.iter().all(|chunk| chunk.bytes <= 4 << 20));

    // Transfer the snapshot to another node, last chunk first and with an interruption.
    let theirs = StateSnapshotStore::new(other.path());
    let last = manifest.chunks.len() - 1;
    let incoming = theirs.receive(manifest.clone()).unwrap();
    incoming.put(last, &snapshots.chunk(&manifest, last).unwrap()).unwrap();
    assert!(incoming.put(0, b"something else").is_err());
    assert!(matches!(incoming.finish(), Err(SnapshotError::Damaged { file, .. }) if file == "00000.chunk"));
    let incoming = theirs.receive(manifest.clone()).unwrap();
    assert_eq!(incoming.missing_chunks(), (0..last).collect::<Vec<_>>());
    for index in incoming.missing_chunks() {
        incoming.put(index, &snapshots.chunk(&manifest, index).unwrap()).unwrap();
    }
    incoming.finish().unwrap();

    let restored = open(other.path());
    restored.restore(&theirs, 0).unwrap();
    assert_eq!(restored.view().header(), state.view().header());
    assert_eq!(restored.view().get(&code).unwrap(), state.view().get(&code).unwrap());
    assert!(restored.audit().unwrap().is_consistent());
    theirs.discard(0).unwrap();
    assert_eq!(fs::read_dir(other.path().join("snapshots")).unwrap().count(), 0);
    // Both states continue identically.
    let next = entries(100, 2);
    assert_eq!(
        commit_next_block(&restored, &next, &[]).header.header.state_root,
        commit_next_block(&state, &next, &[]).header.header.state_root
    );
}

#[test]
fn oversized_snapshot_is_rejected_before_download() {
    let dir = TempDir::new().unwrap();
    let other = TempDir::new().unwrap();
    let state = open(dir.path());
    commit_next_block(&state, &entries(5, 1), &[]);
    let manifest = StateSnapshotStore::new(dir.path()).write(&state.view()).unwrap();
    let theirs = StateSnapshotStore::new(other.path());
    // No header covers a snapshot's size, so a peer may claim any size.
    let endless = SnapshotManifest { entries: u64::MAX, ..manifest.clone() };
    let refused = theirs.receive(endless).unwrap_err();
    assert!(matches!(refused, SnapshotError::InsufficientSpace { needed: u64::MAX, .. }), "{refused}");
    assert_eq!(fs::read_dir(other.path().join("snapshots")).unwrap().count(), 0);
    theirs.receive(manifest).unwrap();
}

#[test]
fn damaged_snapshot_is_reported_and_leaves_state_unchanged() {
    let dir = TempDir::new().unwrap();
    let other = TempDir::new().unwrap();
    let state = open(dir.path());
    commit_next_block(&state, &entries(50_000, 1), &[]);
    let snapshots = StateSnapshotStore::new(dir.path());
    snapshots.write(&state.view()).unwrap();
    let target = open(other.path());
    let kept = commit_next_block(&target, &entries(5, 5), &[]);
    let chunk = dir.path().join("snapshots/0/00001.chunk");
    let whole = fs::read(&chunk).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    for damaged in [&whole[..whole.len() - 1], &flipped] {
        fs::write(&chunk, damaged).unwrap();
        let refused = target.restore(&snapshots, 0).unwrap_err();
        assert!(
            matches!(&refused, SnapshotError::Damaged { file, .. } if file == "00001.chunk"),
            "{refused}"
        );
        assert_eq!(target.view().header().as_ref(), Some(&kept.header));
        assert!(target.audit().unwrap().is_consistent());
    }
    assert_eq!(target.restore(&snapshots, 7).unwrap_err(), SnapshotError::Missing(7));
    fs::write(&chunk, &whole).unwrap();
    target.restore(&snapshots, 0).unwrap();
    assert_eq!(target.view().root(), state.view().root());
}

#[test]
fn rollback_to_snapshot_keeps_earlier_history() {
    let dir = TempDir::new().unwrap();
    let state = open(dir.path());
    let snapshots = StateSnapshotStore::new(dir.path());
    let calls = [call(1, "token", &[("token", "transfer")])];
    let blocks: Vec<Block> = (0..6)
        .map(|value| {
            let block = commit_next_block(&state, &entries(50, value), &calls);
            if value % 2 == 1 {
                snapshots.write(&state.view()).unwrap();
            }
            block
        })
        .collect();
    assert_eq!(snapshots.list().unwrap(), [1, 3, 5]);
    state.restore(&snapshots, 3).unwrap();
    assert_eq!(state.view().header().as_ref(), Some(&blocks[3].header));
    let found = |at: usize| state.find_transaction(blocks[at].transactions[0].id());
    assert_eq!((found(2), found(3), found(4)), (Some((2, 0)), Some((3, 0)), None));
    assert_eq!((state.block_log_position(2), state.block_log_position(5)), (Some(log_position(2)), None));
    assert_eq!(state.metrics().unwrap().receipts, 4);
    commit_next_block(&state, &entries(50, 99), &calls);
    assert!(state.audit().unwrap().is_consistent());
    assert_eq!(snapshots.prune(1).unwrap(), 2);
    assert_eq!(snapshots.list().unwrap(), [5]);
}

#[test]
fn audit_detects_a_modified_entry() {
    let dir = TempDir::new().unwrap();
    let state = open(dir.path());
    commit_next_block(&state, &entries(300, 1), &[]);
    let key = keys::storage(&address("counter"), &7_u32.to_be_bytes());
    drop(state);
    let database = Database::open(dir.path().join("state.redb")).unwrap();
    let write = database.begin_write().unwrap();
    {
        let mut table = write.open_table(TableDefinition::<&[u8], &[u8]>::new("entries")).unwrap();
        let mut value = table.get(key.as_slice()).unwrap().unwrap().value().to_vec();
        value[50] ^= 4;
        table.insert(key.as_slice(), value.as_slice()).unwrap();
    }
    write.commit().unwrap();
    drop(database);
    let state = open(dir.path());
    let audit = state.audit().unwrap();
    assert!(!audit.is_consistent());
    assert_eq!((audit.entries, audit.expected), (300, state.view().root()));
    assert!(matches!(state.view().prove(&key), Err(StateError::Damaged(_))));
}

#[test]
fn views_stay_consistent_during_concurrent_commits() {
    let dir = TempDir::new().unwrap();
    let state = open(dir.path());
    commit_next_block(&state, &entries(500, 0), &[]);
    std::thread::scope(|scope| {
        let readers: Vec<_> = (0..4)
            .map(|_| {
                scope.spawn(|| {
                    for _ in 0..100 {
                        let view = state.view();
                        let expected = u8::try_from(view.height()).unwrap();
                        let entries = view.range(b"s", None, 500).unwrap();
                        assert_eq!(entries.len(), 500);
                        assert!(
                            entries.iter().all(|(_, value)| value[0] == expected),
                            "block {expected} is not whole"
                        );
                        let key = &entries[usize::from(expected)].0;
                        assert_eq!(view.prove(key).unwrap().verify(&view.root()), Ok(()));
                    }
                })
            })
            .collect();
        for value in 1..=20 {
            commit_next_block(&state, &entries(500, value), &[]);
        }
        readers.into_iter().for_each(|reader| reader.join().unwrap());
    });
}

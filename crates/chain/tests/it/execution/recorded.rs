//! Verifies that rules version 1 never changes: blocks from earlier builds must execute to the same roots.
//!
//! `612256ba.chain` contains the genesis and the blocks of `fixtures/612256ba/sqlite`, one per line in
//! base64. If a test here fails, add a rules version. Do not update the expected values.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_chain::block_log::Genesis;
use bowline_chain::execution::{BlockContext, BlockExecutionMode, ChainExecutor};
use bowline_chain::{Block, BlockLogPosition, ChainStateStore, StateSettings, receipts_root};
use bowline_wasm::GasSchedule;

use super::ledger::{ExecutionTestChain, call, deploy, engine, module, settings};

#[test]
fn released_chain_replays_to_the_same_roots() {
    let mut records = include_str!("612256ba.chain").lines().map(|line| STANDARD.decode(line).unwrap());
    let genesis = Genesis::decode(&records.next().unwrap()).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let place = BlockLogPosition { first: 1, last: 1 };
    let state = ChainStateStore::open(folder.path(), StateSettings::default()).unwrap();
    let pending = state.root_after(&state.view(), &genesis.writes().unwrap()).unwrap();
    assert_eq!(pending.root(), genesis.header.header.state_root);
    state.commit(&pending, &genesis.block(), &[], place).unwrap();

    let executor = ChainExecutor::new(engine(2), settings(2)).unwrap();
    let mut replayed = 0;
    for block in records.map(|record| Block::decode(&record).unwrap()) {
        assert!(block.header.verify() && block.transactions.iter().all(|signed| signed.verify().is_ok()));
        let header = &block.header.header;
        let context = BlockContext {
            chain: genesis.chain.clone(),
            height: header.height,
            time_ns: header.time_ns,
            sequencer: header.sequencer,
            schedule: GasSchedule::for_version(header.schedule).unwrap(),
            unsigned: genesis.rules.unsigned,
        };
        let transactions: Vec<_> = block.transactions.iter().cloned().map(Arc::new).collect();
        let executed =
            executor.execute(&state.view(), &context, &transactions, BlockExecutionMode::Replay).unwrap();
        let pending = state.root_after(&state.view(), &executed.writes).unwrap();
        assert_eq!(
            (pending.root(), receipts_root(&executed.receipts), executed.gas_used),
            (header.state_root, header.receipts_root, header.gas_used),
            "block {}",
            header.height
        );
        state.commit(&pending, &block, &executed.receipts, place).unwrap();
        replayed += transactions.len();
    }
    assert_eq!(replayed, 4, "the faucet's transfer, a deployment and two calls");
}

const REJECTED: [&str; 9] = [
    "(func (drop (f32.const 1)))",
    "(func (param f64))",
    "(func (local f32))",
    "(func (drop (v128.const i64x2 0 0)))",
    r#"(import "env" "abort" (func (param i32 i32 i32 i32)))"#,
    r#"(func (export "bowline:gas"))"#,
    r#"(memory 1) (data (i32.const 65536) "a")"#,
    "(memory 257) (func (drop (f32.const 1)))",
    "(func i32.add)",
];

const TRAPPING: [&str; 11] = [
    "unreachable",
    "(drop (i32.div_u (i32.const 1) (i32.const 0)))",
    "(drop (i32.div_s (i32.const 0x80000000) (i32.const -1)))",
    "(drop (i32.load (i32.const 65536)))",
    "(call_indirect (i32.const 0))",
    "(call $f)",
    "(loop (br 0))",
    "(drop (memory.grow (i32.const 3))) (memory.fill (i32.const 0) (i32.const 0) (i32.const 999999))",
    "(call $abort (i32.const 0) (i32.const 9))",
    "(call $abort (i32.const -1) (i32.const 9))",
    "(loop (call $set (i32.const 0) (i32.const 4) (i32.const 0) (i32.const 60000)) (br 0))",
];

/// The expected values come from commit 105e1549, which had only one rules version.
#[test]
fn rejected_trapped_and_out_of_gas_transactions_produce_the_recorded_roots() {
    let ledger = ExecutionTestChain::empty(ChainExecutor::new(engine(1), settings(1)).unwrap());
    let rejected = REJECTED.map(|body| module(&format!("(module {body})"), 0));
    for code in rejected.into_iter().chain([Arc::from(*b"\0asm\x01\0\0\0"), Arc::from([0; 2_000])]) {
        ledger.run(1, deploy("rejected", code)).outcome.unwrap_err();
    }
    for (number, body) in TRAPPING.iter().enumerate() {
        let text = format!(
            r#"(module (import "env" "accuwasm_abort" (func $abort (param i32 i32)))
                (import "env" "accuwasm_set" (func $set (param i32 i32 i32 i32)))
                (memory 1) (table 1 funcref) (func $f (export "f") (local i64) {body}))"#
        );
        let name = format!("trap{number}");
        ledger.run_ok(1, deploy(&name, module(&text, 0)));
        ledger.run(2, call(&name, "f", &[])).outcome.unwrap_err();
    }
    // The last header's hash covers the state root and the receipts root of every block.
    let last = ledger.state.view().header().unwrap().header;
    assert_eq!(last.hash().to_string(), "54bbcca4d55cc163c1d4126bd4662c34fb7d10fd5b2a48f9be58421400aff0b4");
}

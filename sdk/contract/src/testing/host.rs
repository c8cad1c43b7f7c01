//! Native replacements for the host functions and the heap, backed by a [`MockHost`].
//!
//! The current call is thread-local, so tests can run in parallel. Memory is leaked, because the SDK hands
//! out `'static` slices.

use std::cell::RefCell;
use std::ops::Bound;

use ed25519_dalek::{Signature, VerifyingKey};
use serde_json::{json, Value};
use sha2::{Digest, Sha256};

use super::MockHost;
use crate::context::CallKind;

const KEY_BYTES_MAX: usize = 512;
const VALUE_BYTES_MAX: usize = 1 << 20;
const EVENT_TYPE_BYTES_MAX: usize = 128;
const EVENT_DATA_BYTES_MAX: usize = 64 << 10;
const ITERATORS_MAX: usize = 16;

/// The gas of a call. Only `gas::consume` reduces it.
const GAS: u64 = 5_000_000;

pub(super) struct Call {
    chain: MockHost,
    kind: CallKind,
    entry: &'static str,
    input: Value,
    returned: Value,
    gas: u64,
    iterators: [Option<Cursor>; ITERATORS_MAX],
}

struct Cursor {
    prefix: Vec<u8>,
    from: Bound<Vec<u8>>,
}

thread_local! {
    static CALL: RefCell<Option<Call>> = const { RefCell::new(None) };
}

/// Starts a call, and returns the call that it interrupts: a mocked contract may use a host of its own.
pub(super) fn begin(chain: MockHost, kind: CallKind, entry: &'static str, input: Value) -> Option<Call> {
    let call =
        Call { chain, kind, entry, input, returned: Value::Null, gas: GAS, iterators: Default::default() };
    CALL.with(|current| current.replace(Some(call)))
}

pub(super) fn end(outer: Option<Call>) -> (MockHost, Value) {
    let call = CALL.with(|current| current.replace(outer)).expect("a call is in progress");
    (call.chain, call.returned)
}

fn with<T>(action: impl FnOnce(&mut Call) -> T) -> T {
    CALL.with(|call| action(call.borrow_mut().as_mut().expect("run contract code through `MockHost::call`")))
}

fn write<T>(action: impl FnOnce(&mut MockHost) -> T) -> T {
    with(|call| match call.kind {
        CallKind::Query => abort("not allowed: a write"),
        _ => action(&mut call.chain),
    })
}

fn limit(what: &str, bytes: &[u8], bytes_max: usize) {
    if bytes.len() > bytes_max {
        abort(&format!("{} of {} bytes, and the limit is {}", what, bytes.len(), bytes_max));
    }
}

fn leak(bytes: impl AsRef<[u8]>) -> &'static [u8] {
    bytes.as_ref().to_vec().leak()
}

fn parse(json: &[u8]) -> Value {
    serde_json::from_slice(json).expect("the contract writes valid JSON")
}

pub(crate) fn keep(piece: &'static mut [u8], length: usize) -> &'static [u8] {
    &piece[..length]
}

pub(crate) fn extend(piece: &'static mut [u8], size: usize) -> &'static mut [u8] {
    let mut longer = piece.to_vec();
    longer.resize(size, 0);
    longer.leak()
}

pub(crate) fn get(key: &[u8]) -> Option<&'static [u8]> {
    limit("a key", key, KEY_BYTES_MAX);
    with(|call| call.chain.storage.get(key).map(leak))
}

pub(crate) fn set(key: &[u8], value: &[u8]) {
    limit("a key", key, KEY_BYTES_MAX);
    limit("a value", value, VALUE_BYTES_MAX);
    write(|chain| chain.storage.insert(key.to_vec(), value.to_vec()));
}

pub(crate) fn delete(key: &[u8]) {
    limit("a key", key, KEY_BYTES_MAX);
    write(|chain| chain.storage.remove(key));
}

pub(crate) fn open_iterator(prefix: &[u8]) -> i32 {
    limit("a key", prefix, KEY_BYTES_MAX);
    with(|call| {
        let free = call.iterators.iter().position(Option::is_none);
        let free = free.unwrap_or_else(|| abort("more than 16 iterators are open"));
        call.iterators[free] =
            Some(Cursor { prefix: prefix.to_vec(), from: Bound::Included(prefix.to_vec()) });
        free as i32
    })
}

pub(crate) fn next_entry(iterator: i32) -> Option<(&'static [u8], &'static [u8])> {
    with(|call| {
        let cursor = call.iterators[iterator as usize].as_mut()?;
        let next = call.chain.storage.range((cursor.from.clone(), Bound::Unbounded)).next();
        let (key, value) = next.filter(|(key, _)| key.starts_with(&cursor.prefix))?;
        cursor.from = Bound::Excluded(key.clone());
        Some((leak(key), leak(value)))
    })
}

pub(crate) fn close_iterator(iterator: i32) {
    with(|call| call.iterators[iterator as usize] = None);
}

pub(crate) fn log(_level: i32, text: &str) {
    println!("{}", text);
    with(|call| call.chain.logs.push(text.to_owned()));
}

pub(crate) fn transaction_id() -> &'static [u8] {
    with(|call| leak(format!("{:064x}", call.chain.calls)))
}

pub(crate) fn sender() -> &'static [u8] {
    with(|call| call.chain.sender.unwrap_or(call.chain.caller).as_str().as_bytes())
}

pub(crate) fn input() -> &'static [u8] {
    with(|call| leak(call.input.to_string()))
}

pub(crate) fn caller() -> &'static [u8] {
    with(|call| call.chain.caller.as_str().as_bytes())
}

pub(crate) fn contract_address() -> &'static [u8] {
    with(|call| call.chain.contract.as_str().as_bytes())
}

pub(crate) fn entry() -> &'static [u8] {
    with(|call| call.entry.as_bytes())
}

pub(crate) fn call_kind() -> i32 {
    with(|call| call.kind as i32)
}

pub(crate) fn block_height() -> u64 {
    with(|call| call.chain.height)
}

pub(crate) fn block_time_ns() -> i64 {
    with(|call| call.chain.time_ns)
}

pub(crate) fn gas_remaining() -> u64 {
    with(|call| call.gas)
}

pub(crate) fn consume_gas(gas: u64) {
    with(|call| call.gas = call.gas.checked_sub(gas).unwrap_or_else(|| abort("the gas is used up")));
}

pub(crate) fn abort(message: &str) -> ! {
    std::panic::resume_unwind(Box::new(message.to_owned()))
}

pub(crate) fn return_data(data: &[u8]) {
    limit("returned data", data, VALUE_BYTES_MAX);
    with(|call| call.returned = parse(data));
}

pub(crate) fn emit_event(kind: &str, data: &[u8]) {
    limit("an event's type", kind.as_bytes(), EVENT_TYPE_BYTES_MAX);
    limit("an event's data", data, EVENT_DATA_BYTES_MAX);
    with(|call| call.chain.events.push((kind.to_owned(), parse(data))));
}

pub(crate) fn call_contract(contract: &str, entry: &str, input: &[u8], _gas: u64) -> Option<&'static [u8]> {
    let handler = with(|call| call.chain.contracts.get(contract).cloned())?;
    handler(entry, parse(input)).map(|returned| leak(returned.to_string()))
}

pub(crate) fn received() -> u64 {
    with(|call| call.chain.value)
}

pub(crate) fn balance() -> u64 {
    with(|call| call.chain.balance)
}

pub(crate) fn transfer(to: &str, amount: u64) -> bool {
    write(|chain| {
        let is_covered = amount <= chain.balance;
        if is_covered && to != chain.contract.as_str() {
            chain.balance -= amount;
            chain.transfers.push((to.to_owned(), amount));
        }
        is_covered
    })
}

pub(crate) fn sha256(data: &[u8]) -> [u8; 32] {
    Sha256::digest(data).into()
}

pub(crate) fn verify_ed25519(key: &[u8; 32], message: &[u8], signature: &[u8; 64]) -> bool {
    VerifyingKey::from_bytes(key)
        .and_then(|key| key.verify_strict(message, &Signature::from_bytes(signature)))
        .is_ok()
}

pub(crate) fn write_data(account: &str, data: &[u8]) {
    let operation = json!({ "operation": "write_data", "account": account, "data": data });
    write(|chain| chain.operations.push(operation));
}

pub(crate) fn send_tokens(from: &str, to: &str, amount: u64) {
    let operation = json!({ "operation": "send_tokens", "from": from, "to": to, "amount": amount });
    write(|chain| chain.operations.push(operation));
}

pub(crate) fn update_authority(account: &str, book: &str) {
    let operation = json!({ "operation": "update_authority", "account": account, "book": book });
    write(|chain| chain.operations.push(operation));
}

pub(crate) fn quote_credits(gas: u64) -> u64 {
    ((u128::from(gas) * 150 + 999) / 1_000).max(1) as u64
}

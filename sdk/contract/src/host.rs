//! The functions that the chain offers to contracts, behind safe ones.
//!
//! This is the only file that calls the host. It knows how places, lengths and negative answers cross the border, and refuses to know
//! what the bytes mean. The chain checks every place against the contract's memory.

use crate::heap;

/// Bytes of the first buffer for an answer of unknown length. What the answer leaves of it is given back.
const FIRST_BUFFER_BYTES: usize = 512;

/// The answer for what is not there, and for a call that failed.
const ABSENT: i32 = -1;

mod raw {
    #[link(wasm_import_module = "accumen")]
    extern "C" {
        pub(super) fn accuwasm_get(key: *const u8, length: usize, buffer: *mut u8, size: usize) -> i32;
        pub(super) fn accuwasm_set(key: *const u8, length: usize, value: *const u8, value_length: usize);
        pub(super) fn accuwasm_delete(key: *const u8, length: usize);
        pub(super) fn accuwasm_iterator_new(prefix: *const u8, length: usize) -> i32;
        pub(super) fn accuwasm_iterator_next(
            iterator: i32,
            key: *mut u8,
            key_length: *mut u32,
            value: *mut u8,
            value_length: *mut u32,
        ) -> i32;
        pub(super) fn accuwasm_iterator_close(iterator: i32);
        pub(super) fn accuwasm_log(level: i32, text: *const u8, length: usize);
        pub(super) fn accuwasm_tx_get_id(buffer: *mut u8, size: usize) -> i32;
        pub(super) fn accuwasm_tx_sender(buffer: *mut u8, size: usize) -> i32;
        pub(super) fn accuwasm_tx_data(buffer: *mut u8, size: usize) -> i32;
        pub(super) fn accuwasm_gas_remaining() -> u64;
        pub(super) fn accuwasm_gas_consume(gas: u64);
        pub(super) fn accuwasm_block_height() -> u64;
        pub(super) fn accuwasm_block_timestamp() -> i64;
        pub(super) fn accuwasm_abort(text: *const u8, length: usize) -> !;
        pub(super) fn emit_event(kind: *const u8, length: usize, data: *const u8, data_length: usize);
        pub(super) fn l0_write_data(account: *const u8, length: usize, data: *const u8, data_length: usize);
        pub(super) fn l0_send_tokens(
            from: *const u8,
            from_length: usize,
            to: *const u8,
            to_length: usize,
            amount: u64,
        );
        pub(super) fn l0_update_auth(account: *const u8, length: usize, book: *const u8, book_length: usize);
        pub(super) fn credits_quote(gas: u64) -> u64;
        pub(super) fn return_data(data: *const u8, length: usize);
        pub(super) fn caller(buffer: *mut u8, size: usize) -> i32;
        pub(super) fn contract_address(buffer: *mut u8, size: usize) -> i32;
        pub(super) fn entry(buffer: *mut u8, size: usize) -> i32;
        pub(super) fn call_kind() -> i32;
        pub(super) fn call_value() -> u64;
        pub(super) fn balance() -> u64;
        pub(super) fn transfer(to: *const u8, length: usize, amount: u64) -> i32;
        pub(super) fn sha256(data: *const u8, length: usize, hash: *mut u8);
        pub(super) fn ed25519_verify(
            key: *const u8,
            message: *const u8,
            length: usize,
            signature: *const u8,
        ) -> i32;
        pub(super) fn call_contract(
            contract: *const u8,
            contract_length: usize,
            entry: *const u8,
            entry_length: usize,
            input: *const u8,
            input_length: usize,
            gas: u64,
            buffer: *mut u8,
            size: usize,
        ) -> i32;
    }
}

/// A buffer that `fill` writes to, as long as its answer says; none if that is "absent". A buffer that is too small is followed by one
/// that suffices.
fn filled(fill: &dyn Fn(*mut u8, usize) -> i32) -> Option<&'static [u8]> {
    let mut size = FIRST_BUFFER_BYTES;
    loop {
        let buffer = heap::take(size);
        let answer = fill(buffer.as_mut_ptr(), buffer.len());
        match usize::try_from(answer) {
            Ok(length) => return Some(heap::keep(buffer, length)),
            Err(_) => heap::keep(buffer, 0),
        };
        if answer == ABSENT {
            return None;
        }
        size = answer.unsigned_abs() as usize;
    }
}

// SAFETY of all calls below: the host reads exactly the bytes of the slices that it is given and writes only within the buffers, and
// all that before it returns.

pub(crate) fn get(key: &[u8]) -> Option<&'static [u8]> {
    filled(&|buffer, size| unsafe { raw::accuwasm_get(key.as_ptr(), key.len(), buffer, size) })
}

pub(crate) fn set(key: &[u8], value: &[u8]) {
    unsafe { raw::accuwasm_set(key.as_ptr(), key.len(), value.as_ptr(), value.len()) }
}

pub(crate) fn delete(key: &[u8]) {
    unsafe { raw::accuwasm_delete(key.as_ptr(), key.len()) }
}

pub(crate) fn open_iterator(prefix: &[u8]) -> i32 {
    unsafe { raw::accuwasm_iterator_new(prefix.as_ptr(), prefix.len()) }
}

/// The next entry: key and value.
pub(crate) fn next_entry(iterator: i32) -> Option<(&'static [u8], &'static [u8])> {
    let mut sizes = [FIRST_BUFFER_BYTES as u32; 2];
    loop {
        let key_size = sizes[0] as usize;
        let piece = heap::take(key_size + sizes[1] as usize);
        let (key, value) = piece.split_at_mut(key_size);
        let (key, value) = (key.as_mut_ptr(), value.as_mut_ptr());
        let [key_length, value_length] = &mut sizes;
        let answer = unsafe { raw::accuwasm_iterator_next(iterator, key, key_length, value, value_length) };
        let [key_length, value_length] = sizes.map(|size| size as usize);
        match answer {
            0 => return None,
            // The sizes are the needed ones now.
            ABSENT => heap::keep(piece, 0),
            _ => {
                piece.copy_within(key_size..key_size + value_length, key_length);
                return Some(heap::keep(piece, key_length + value_length).split_at(key_length));
            }
        };
    }
}

pub(crate) fn close_iterator(iterator: i32) {
    unsafe { raw::accuwasm_iterator_close(iterator) }
}

pub(crate) fn log(level: i32, text: &str) {
    unsafe { raw::accuwasm_log(level, text.as_ptr(), text.len()) }
}

pub(crate) fn transaction_id() -> &'static [u8] {
    filled(&|buffer, size| unsafe { raw::accuwasm_tx_get_id(buffer, size) }).unwrap_or_default()
}

pub(crate) fn sender() -> &'static [u8] {
    filled(&|buffer, size| unsafe { raw::accuwasm_tx_sender(buffer, size) }).unwrap_or_default()
}

pub(crate) fn input() -> &'static [u8] {
    filled(&|buffer, size| unsafe { raw::accuwasm_tx_data(buffer, size) }).unwrap_or_default()
}

pub(crate) fn caller() -> &'static [u8] {
    filled(&|buffer, size| unsafe { raw::caller(buffer, size) }).unwrap_or_default()
}

pub(crate) fn contract_address() -> &'static [u8] {
    filled(&|buffer, size| unsafe { raw::contract_address(buffer, size) }).unwrap_or_default()
}

pub(crate) fn entry() -> &'static [u8] {
    filled(&|buffer, size| unsafe { raw::entry(buffer, size) }).unwrap_or_default()
}

pub(crate) fn call_kind() -> i32 {
    unsafe { raw::call_kind() }
}

pub(crate) fn block_height() -> u64 {
    unsafe { raw::accuwasm_block_height() }
}

pub(crate) fn block_time_ns() -> i64 {
    unsafe { raw::accuwasm_block_timestamp() }
}

pub(crate) fn gas_remaining() -> u64 {
    unsafe { raw::accuwasm_gas_remaining() }
}

pub(crate) fn consume_gas(gas: u64) {
    unsafe { raw::accuwasm_gas_consume(gas) }
}

pub(crate) fn abort(message: &str) -> ! {
    unsafe { raw::accuwasm_abort(message.as_ptr(), message.len()) }
}

pub(crate) fn return_data(data: &[u8]) {
    unsafe { raw::return_data(data.as_ptr(), data.len()) }
}

pub(crate) fn emit_event(kind: &str, data: &[u8]) {
    unsafe { raw::emit_event(kind.as_ptr(), kind.len(), data.as_ptr(), data.len()) }
}

/// What the other contract returned; none if its call failed.
pub(crate) fn call_contract(contract: &str, entry: &str, input: &[u8], gas: u64) -> Option<&'static [u8]> {
    filled(&|buffer, size| unsafe {
        raw::call_contract(
            contract.as_ptr(),
            contract.len(),
            entry.as_ptr(),
            entry.len(),
            input.as_ptr(),
            input.len(),
            gas,
            buffer,
            size,
        )
    })
}

pub(crate) fn received() -> u64 {
    unsafe { raw::call_value() }
}

pub(crate) fn balance() -> u64 {
    unsafe { raw::balance() }
}

/// Whether there were enough tokens.
pub(crate) fn transfer(to: &str, amount: u64) -> bool {
    unsafe { raw::transfer(to.as_ptr(), to.len(), amount) == 1 }
}

pub(crate) fn sha256(data: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    unsafe { raw::sha256(data.as_ptr(), data.len(), hash.as_mut_ptr()) };
    hash
}

pub(crate) fn verify_ed25519(key: &[u8; 32], message: &[u8], signature: &[u8; 64]) -> bool {
    unsafe { raw::ed25519_verify(key.as_ptr(), message.as_ptr(), message.len(), signature.as_ptr()) == 1 }
}

pub(crate) fn write_data(account: &str, data: &[u8]) {
    unsafe { raw::l0_write_data(account.as_ptr(), account.len(), data.as_ptr(), data.len()) }
}

pub(crate) fn send_tokens(from: &str, to: &str, amount: u64) {
    unsafe { raw::l0_send_tokens(from.as_ptr(), from.len(), to.as_ptr(), to.len(), amount) }
}

pub(crate) fn update_authority(account: &str, book: &str) {
    unsafe { raw::l0_update_auth(account.as_ptr(), account.len(), book.as_ptr(), book.len()) }
}

pub(crate) fn quote_credits(gas: u64) -> u64 {
    unsafe { raw::credits_quote(gas) }
}

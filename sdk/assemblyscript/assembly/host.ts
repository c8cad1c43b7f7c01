// The functions that the chain offers to contracts, as they are imported. Texts and bytes cross as a place and a length.
//
// A function that fills a buffer answers the length, -1 for what is not there, or the needed size as a negative number.

/** The answer for what is not there, and for a call that failed. */
export const ABSENT: i32 = -1;

/** Bytes of the first buffer for an answer of unknown length. */
export const FIRST_BUFFER_BYTES: i32 = 512;

// @ts-ignore: decorator
@external("accumen", "accuwasm_get")
export declare function get(key: usize, keyLength: i32, buffer: usize, size: i32): i32;
// @ts-ignore: decorator
@external("accumen", "accuwasm_set")
export declare function set(key: usize, keyLength: i32, value: usize, valueLength: i32): void;
// @ts-ignore: decorator
@external("accumen", "accuwasm_delete")
export declare function remove(key: usize, keyLength: i32): void;
// @ts-ignore: decorator
@external("accumen", "accuwasm_iterator_new")
export declare function openIterator(prefix: usize, length: i32): i32;
// @ts-ignore: decorator
@external("accumen", "accuwasm_iterator_next")
export declare function nextEntry(iterator: i32, key: usize, keyLength: usize, value: usize, valueLength: usize): i32;
// @ts-ignore: decorator
@external("accumen", "accuwasm_iterator_close")
export declare function closeIterator(iterator: i32): void;
// @ts-ignore: decorator
@external("accumen", "accuwasm_log")
export declare function log(level: i32, text: usize, length: i32): void;
// @ts-ignore: decorator
@external("accumen", "accuwasm_tx_get_id")
export declare function transactionId(buffer: usize, size: i32): i32;
// @ts-ignore: decorator
@external("accumen", "accuwasm_tx_sender")
export declare function sender(buffer: usize, size: i32): i32;
// @ts-ignore: decorator
@external("accumen", "accuwasm_tx_data")
export declare function input(buffer: usize, size: i32): i32;
// @ts-ignore: decorator
@external("accumen", "accuwasm_gas_remaining")
export declare function gasRemaining(): u64;
// @ts-ignore: decorator
@external("accumen", "accuwasm_gas_consume")
export declare function consumeGas(gas: u64): void;
// @ts-ignore: decorator
@external("accumen", "accuwasm_block_height")
export declare function blockHeight(): u64;
// @ts-ignore: decorator
@external("accumen", "accuwasm_block_timestamp")
export declare function blockTimestamp(): i64;
// @ts-ignore: decorator
@external("accumen", "accuwasm_abort")
export declare function abort(text: usize, length: i32): void;
// @ts-ignore: decorator
@external("accumen", "emit_event")
export declare function emitEvent(kind: usize, kindLength: i32, data: usize, dataLength: i32): void;
// @ts-ignore: decorator
@external("accumen", "l0_write_data")
export declare function writeData(account: usize, accountLength: i32, data: usize, dataLength: i32): void;
// @ts-ignore: decorator
@external("accumen", "l0_send_tokens")
export declare function sendTokens(from: usize, fromLength: i32, to: usize, toLength: i32, amount: u64): void;
// @ts-ignore: decorator
@external("accumen", "l0_update_auth")
export declare function updateAuthority(account: usize, accountLength: i32, book: usize, bookLength: i32): void;
// @ts-ignore: decorator
@external("accumen", "credits_quote")
export declare function quoteCredits(gas: u64): u64;
// @ts-ignore: decorator
@external("accumen", "return_data")
export declare function returnData(data: usize, length: i32): void;
// @ts-ignore: decorator
@external("accumen", "caller")
export declare function caller(buffer: usize, size: i32): i32;
// @ts-ignore: decorator
@external("accumen", "contract_address")
export declare function contractAddress(buffer: usize, size: i32): i32;
// @ts-ignore: decorator
@external("accumen", "entry")
export declare function entry(buffer: usize, size: i32): i32;
// @ts-ignore: decorator
@external("accumen", "call_kind")
export declare function callKind(): i32;
// @ts-ignore: decorator
@external("accumen", "call_value")
export declare function callValue(): u64;
// @ts-ignore: decorator
@external("accumen", "balance")
export declare function balance(): u64;
// @ts-ignore: decorator
@external("accumen", "transfer")
export declare function transfer(to: usize, length: i32, amount: u64): i32;
// @ts-ignore: decorator
@external("accumen", "sha256")
export declare function sha256(data: usize, length: i32, hash: usize): void;
// @ts-ignore: decorator
@external("accumen", "ed25519_verify")
export declare function verifyEd25519(key: usize, message: usize, length: i32, signature: usize): i32;
// @ts-ignore: decorator
@external("accumen", "call_contract")
export declare function callContract(
  contract: usize,
  contractLength: i32,
  entry: usize,
  entryLength: i32,
  input: usize,
  inputLength: i32,
  gas: u64,
  buffer: usize,
  size: i32,
): i32;

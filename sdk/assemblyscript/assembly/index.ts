// What a contract of an Accumen chain is written with in AssemblyScript. It is the same border as that of the Rust crate beside it.
//
// Each exported function without parameters can be called; it reads its input with `arguments` and returns with `answer`. Use neither f32, f64
// nor `Math`: the chain refuses a module with floats.

import * as context from "./context";
import * as host from "./host";
import * as storage from "./storage";
import { ensure, fail } from "./failure";
import { Json, Kind, ObjectWriter, quote } from "./json";
import { decode } from "./text";

export { Json, Kind, ObjectWriter, context, ensure, fail, quote, storage };

/** The arguments of this call. An input that has others than `names` ends the call. */
export function input(names: string[]): Json {
  const text = context.input();
  // What a call without arguments may be sent as.
  if (text == "" || text == "null") return new Json(Kind.Object);
  const values = Json.parse(text);
  ensure(values.kind == Kind.Object, "the input must be an object with the arguments");
  for (let at = 0; at < values.names.length; at++) {
    const name = values.names[at];
    ensure(names.includes(name), "the input: there is no field `" + name + "`");
  }
  return values;
}

/** Returns JSON from this call. */
export function answer(json: string): void {
  const text = String.UTF8.encode(json);
  host.returnData(changetype<usize>(text), text.byteLength);
}

/** Reports that something happened; the data is JSON. */
export function event(kind: string, json: string): void {
  const name = String.UTF8.encode(kind);
  const data = String.UTF8.encode(json);
  host.emitEvent(changetype<usize>(name), name.byteLength, changetype<usize>(data), data.byteLength);
}

/** Writes a line to the node's log: level 1 debug, 2 info, 3 warning, 4 error. */
export function log(level: i32, line: string): void {
  const text = String.UTF8.encode(line);
  host.log(level, changetype<usize>(text), text.byteLength);
}

/** Calls another contract with at most this much gas. What it returns is JSON; null if its call failed, which leaves nothing behind. */
export function call(contract: string, entry: string, input: string, gas: u64 = i64.MAX_VALUE): string | null {
  const address = String.UTF8.encode(contract);
  const name = String.UTF8.encode(entry);
  const data = String.UTF8.encode(input);
  let size = host.FIRST_BUFFER_BYTES;
  while (true) {
    const buffer = new ArrayBuffer(size);
    const length = host.callContract(
      changetype<usize>(address),
      address.byteLength,
      changetype<usize>(name),
      name.byteLength,
      changetype<usize>(data),
      data.byteLength,
      gas,
      changetype<usize>(buffer),
      size,
    );
    if (length >= 0) return decode(buffer.slice(0, length));
    if (length == host.ABSENT) return null;
    // The call was taken back, so it can be made again with more room.
    size = -length;
  }
}

/** The SHA-256 of bytes. */
export function sha256(data: ArrayBuffer): ArrayBuffer {
  const hash = new ArrayBuffer(32);
  host.sha256(changetype<usize>(data), data.byteLength, changetype<usize>(hash));
  return hash;
}

/** Whether an Ed25519 signature (64 bytes) of a message is valid under a key (32 bytes). */
export function verifyEd25519(key: ArrayBuffer, message: ArrayBuffer, signature: ArrayBuffer): bool {
  ensure(key.byteLength == 32 && signature.byteLength == 64, "a key has 32 bytes and a signature 64");
  const text = changetype<usize>(message);
  return host.verifyEd25519(changetype<usize>(key), text, message.byteLength, changetype<usize>(signature)) == 1;
}

/** The chain's tokens that came with this call. */
export function received(): u64 {
  return host.callValue();
}

/** The chain's tokens that this contract has. */
export function balance(): u64 {
  return host.balance();
}

/** Pays from this contract's tokens; false if it has too few. */
export function send(to: string, amount: u64): bool {
  const receiver = String.UTF8.encode(to);
  return host.transfer(changetype<usize>(receiver), receiver.byteLength, amount) == 1;
}

/** Appends an entry to a data account of the outside ledger. The contract's binding must allow it, as the next two. */
export function writeData(account: string, data: ArrayBuffer): void {
  const name = String.UTF8.encode(account);
  host.writeData(changetype<usize>(name), name.byteLength, changetype<usize>(data), data.byteLength);
}

/** Sends tokens of the outside ledger, in the smallest unit. */
export function sendTokens(from: string, to: string, amount: u64): void {
  const source = String.UTF8.encode(from);
  const target = String.UTF8.encode(to);
  host.sendTokens(changetype<usize>(source), source.byteLength, changetype<usize>(target), target.byteLength, amount);
}

/** Gives a key book authority over an account of the outside ledger. */
export function updateAuthority(account: string, book: string): void {
  const name = String.UTF8.encode(account);
  const authority = String.UTF8.encode(book);
  host.updateAuthority(changetype<usize>(name), name.byteLength, changetype<usize>(authority), authority.byteLength);
}

/** The price of this much gas in credits of the outside ledger. */
export function quoteCredits(gas: u64): u64 {
  return host.quoteCredits(gas);
}

// What an agent of a Bowline node is written with in AssemblyScript. It is the same border as that of the Rust crate
// beside it.
//
// A module exports `caxton_alloc` from here, `handle_message`, and what else it needs: `agent_init`, `handle_timer`,
// `agent_shutdown`, `export_state` and `import_state`. They return 0 for success. Use neither f32, f64 nor `Math`: a
// module with floats is refused.

import * as host from "./host";
import * as storage from "./storage";
import { fail } from "./failure";
import { Json, ObjectWriter, quote } from "./json";
import { Message, draft, reply, send } from "./message";

export { Json, Message, ObjectWriter, draft, fail, quote, reply, send, storage };

/** Room for a text that stays for the next one. */
const INBOX_BYTES_MAX: i32 = 65536;

let inbox: ArrayBuffer = new ArrayBuffer(0);
let outbox: ArrayBuffer = new ArrayBuffer(0);

/** Room for a text that the host hands over with the next call. */
export function caxton_alloc(size: i32): usize {
  if (size > inbox.byteLength || inbox.byteLength > INBOX_BYTES_MAX) inbox = new ArrayBuffer(size);
  return changetype<usize>(inbox);
}

/** What `export_state` returns: it hands a state to the host. */
export function exported(out: usize, state: string): i32 {
  outbox = String.UTF8.encode(state);
  store<u32>(out, <u32>changetype<usize>(outbox));
  store<u32>(out, <u32>outbox.byteLength, 4);
  return 0;
}

/** The state that `import_state` gets. */
export function imported(state: usize, length: i32): string {
  return String.UTF8.decodeUnsafe(state, length);
}

/** Calls `handle_timer` after this time, with the id that this function returns. */
export function setTimer(delayMs: i64): i64 {
  return host.setTimer(delayMs);
}

export function cancelTimer(id: i64): i32 {
  return host.cancelTimer(id);
}

/** Microseconds since 1970. */
export function now(): i64 {
  return host.now();
}

/** Random bytes. */
export function random(count: i32): ArrayBuffer {
  const bytes = new ArrayBuffer(count);
  if (host.random(changetype<usize>(bytes), count) < 0) fail("no random bytes");
  return bytes;
}

/** Writes a line to the agent's log: level 0 debug, 1 info, 2 warning, 3 error. */
export function log(level: i32, line: string): void {
  const text = String.UTF8.encode(line);
  host.log(level, changetype<usize>(text), text.byteLength);
}

/** A variable of the manifest, or null. */
export function environment(name: string): string | null {
  const value = storage.filled(name, (text, length, buffer, size) => host.environment(text, length, buffer, size));
  return value === null ? null : String.UTF8.decode(value);
}

/** Calls a tool of the manifest; null if it may not. The answer is a message whose `inReplyTo` is the returned id. */
export function callTool(tool: string, json: string): string | null {
  const call = String.UTF8.encode(new ObjectWriter().string("tool", tool).json("arguments", json).toString());
  const id = new ArrayBuffer(128);
  const length = host.callTool(changetype<usize>(call), call.byteLength, changetype<usize>(id), id.byteLength);
  return length < 0 ? null : String.UTF8.decode(id.slice(0, length));
}

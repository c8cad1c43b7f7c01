// How a call ends without a result. The chain takes back what the call did, and the message is in its receipt.

import * as host from "./host";

/** Ends the call as a failure with this message. */
export function fail(message: string): void {
  const text = String.UTF8.encode(message);
  host.abort(changetype<usize>(text), text.byteLength);
}

/** Ends the call as a failure unless a condition holds. */
export function ensure(condition: bool, message: string): void {
  if (!condition) fail(message);
}

/** What the compiler calls for `throw`, `assert` and its own checks: `--use abort=…` names it. */
export function abort(message: string | null, file: string | null, line: u32, column: u32): void {
  const what = message === null ? "the contract gave up" : message;
  const where = file === null ? "" : " (" + file + ":" + line.toString() + ":" + column.toString() + ")";
  fail(what + where);
}

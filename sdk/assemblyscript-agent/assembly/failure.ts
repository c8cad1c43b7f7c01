// How a call ends with its instance: the host drops what the call did, and the agent starts anew. A function of the
// module that returns another number than 0 fails, too, and keeps the instance.

import * as host from "./host";

/** Ends the call with this message, which is in the agent's log. */
export function fail(message: string): void {
  const text = String.UTF8.encode(message);
  host.abort(changetype<usize>(text), text.byteLength);
}

/** What the compiler calls for `throw`, `assert` and its own checks: `--use abort=…` names it. */
export function abort(message: string | null, file: string | null, line: u32, column: u32): void {
  const what = message === null ? "the agent gave up" : message;
  const where = file === null ? "" : " (" + file + ":" + line.toString() + ":" + column.toString() + ")";
  fail(what + where);
}

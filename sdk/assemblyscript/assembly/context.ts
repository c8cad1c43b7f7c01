// Who calls, what, and in which block. Every node gives the same answers.

import * as host from "./host";
import { decode } from "./text";

export const enum CallKind {
  /** By a transaction or another contract. */
  Plain,
  /** By the transaction that deploys the contract. */
  Deployment,
  /** By the transaction that brings a new version. */
  Migration,
  /** By a reader: writes are refused, and nothing stays. */
  Query,
}

type Filling = (buffer: usize, size: i32) => i32;

function filled(fill: Filling): string {
  let size = host.FIRST_BUFFER_BYTES;
  while (true) {
    const buffer = new ArrayBuffer(size);
    const answer = fill(changetype<usize>(buffer), size);
    if (answer >= 0) return decode(buffer.slice(0, answer));
    size = -answer;
  }
}

/** Who makes this call: an account (64 hex digits), or the contract that called this one. Rights belong to it. */
export function caller(): string {
  return filled((buffer, size) => host.caller(buffer, size));
}

/** The account that signed the transaction. Never let it decide about rights: any contract that it calls could use them. */
export function sender(): string {
  return filled((buffer, size) => host.sender(buffer, size));
}

/** The address of this contract. */
export function contract(): string {
  return filled((buffer, size) => host.contractAddress(buffer, size));
}

/** The name of the function that was called. */
export function entry(): string {
  return filled((buffer, size) => host.entry(buffer, size));
}

/** The transaction's id: 64 hex digits. */
export function transactionId(): string {
  return filled((buffer, size) => host.transactionId(buffer, size));
}

/** The input as it was sent. */
export function input(): string {
  return filled((buffer, size) => host.input(buffer, size));
}

/** The number of the block. */
export function height(): u64 {
  return host.blockHeight();
}

/** The time of the block in nanoseconds since 1970. */
export function timeNs(): i64 {
  return host.blockTimestamp();
}

export function callKind(): CallKind {
  return <CallKind>host.callKind();
}

export function gasRemaining(): u64 {
  return host.gasRemaining();
}

/** Uses gas up. */
export function consumeGas(gas: u64): void {
  host.consumeGas(gas);
}

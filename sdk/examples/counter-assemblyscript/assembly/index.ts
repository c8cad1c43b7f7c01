// A counter that everyone may change: the same contract as `counter`, in AssemblyScript.

import { ObjectWriter, answer, ensure, event, input, storage } from "../../../assemblyscript/assembly";

function amount(): u64 {
  const amount = input(["amount"]).get("amount");
  return amount === null ? 1 : amount.toU64();
}

function change(count: u64): void {
  storage.setU64("count", count);
  event("Changed", new ObjectWriter().u64("count", count).toString());
  answer(count.toString());
}

/** Adds to the count and returns it. */
export function increment(): void {
  const count = storage.getU64("count");
  const added = amount();
  ensure(added <= u64.MAX_VALUE - count, "the count would be too large");
  change(count + added);
}

/** Takes from the count and returns it. */
export function decrement(): void {
  const count = storage.getU64("count");
  const taken = amount();
  ensure(taken <= count, "the count would be less than 0");
  change(count - taken);
}

/** The count. */
export function get(): void {
  input([]);
  answer(storage.getU64("count").toString());
}

// The contract's storage: values under keys that no other contract sees. A key has at most 512 bytes, a value 1 MiB. During a query every
// write ends the call.

import * as host from "./host";
import { Json, quote } from "./json";
import { decode } from "./text";

/** The bytes under a key, or null. */
export function getBytes(key: string): ArrayBuffer | null {
  const name = String.UTF8.encode(key);
  let size = host.FIRST_BUFFER_BYTES;
  while (true) {
    const buffer = new ArrayBuffer(size);
    const answer = host.get(changetype<usize>(name), name.byteLength, changetype<usize>(buffer), size);
    if (answer >= 0) return buffer.slice(0, answer);
    if (answer == host.ABSENT) return null;
    size = -answer;
  }
}

/** Puts bytes under a key. */
export function setBytes(key: string, value: ArrayBuffer): void {
  const name = String.UTF8.encode(key);
  host.set(changetype<usize>(name), name.byteLength, changetype<usize>(value), value.byteLength);
}

/** Removes a key. */
export function remove(key: string): void {
  const name = String.UTF8.encode(key);
  host.remove(changetype<usize>(name), name.byteLength);
}

/** The JSON value under a key, or null. */
export function get(key: string): Json | null {
  const bytes = getBytes(key);
  return bytes === null ? null : Json.parse(decode(bytes));
}

/** Puts a JSON value under a key. */
export function set(key: string, json: string): void {
  setBytes(key, String.UTF8.encode(json));
}

/** The number under a key, or another one if there is none. */
export function getU64(key: string, otherwise: u64 = 0): u64 {
  const value = get(key);
  return value === null ? otherwise : value.toU64();
}

export function setU64(key: string, value: u64): void {
  set(key, value.toString());
}

/** The text under a key, or another one if there is none. */
export function getString(key: string, otherwise: string = ""): string {
  const value = get(key);
  return value === null ? otherwise : value.toText();
}

export function setString(key: string, value: string): void {
  set(key, quote(value));
}

/** Goes through all keys that begin with a prefix, in their order. At most 16 of these may be open at once. */
export class Entries {
  key: string = "";
  value: ArrayBuffer = new ArrayBuffer(0);
  private iterator: i32;

  constructor(prefix: string) {
    const name = String.UTF8.encode(prefix);
    this.iterator = host.openIterator(changetype<usize>(name), name.byteLength);
  }

  /** Puts the next entry into `key` and `value`; false at the end. */
  next(): bool {
    const sizes = new StaticArray<u32>(2);
    const keySize = changetype<usize>(sizes);
    const valueSize = keySize + sizeof<u32>();
    sizes.fill(host.FIRST_BUFFER_BYTES);
    while (true) {
      const key = new ArrayBuffer(sizes[0]);
      const value = new ArrayBuffer(sizes[1]);
      const start = changetype<usize>(key);
      const answer = host.nextEntry(this.iterator, start, keySize, changetype<usize>(value), valueSize);
      if (answer == 0) return false;
      // Otherwise a buffer was too small, and the sizes are the needed ones now.
      if (answer == 1) {
        this.key = decode(key.slice(0, sizes[0]));
        this.value = value.slice(0, sizes[1]);
        return true;
      }
    }
  }

  close(): void {
    host.closeIterator(this.iterator);
  }
}

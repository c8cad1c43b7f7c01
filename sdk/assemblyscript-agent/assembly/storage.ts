// Values under keys that no other agent sees. They outlive the instance, the node and new versions of the agent. What
// a call writes counts when it has succeeded. The numbers that functions return are those of `host.ts`.

import * as host from "./host";
import { Json, quote } from "./json";

type Filling = (name: usize, nameLength: i32, buffer: usize, size: i32) => i32;

/** Bytes of the first buffer for an answer of unknown length. */
const FIRST_BUFFER_BYTES: i32 = 512;

/** What the host has under a name, or null. */
export function filled(name: string, fill: Filling): ArrayBuffer | null {
  const asked = String.UTF8.encode(name);
  const place = changetype<usize>(asked);
  let buffer = new ArrayBuffer(FIRST_BUFFER_BYTES);
  let length = fill(place, asked.byteLength, changetype<usize>(buffer), buffer.byteLength);
  if (length > buffer.byteLength) {
    buffer = new ArrayBuffer(length);
    length = fill(place, asked.byteLength, changetype<usize>(buffer), length);
  }
  return length < 0 ? null : buffer.slice(0, length);
}

/** The bytes under a key, or null. */
export function getBytes(key: string): ArrayBuffer | null {
  return filled(key, (name, nameLength, buffer, size) => host.load(name, nameLength, buffer, size));
}

/** Puts bytes under a key. */
export function setBytes(key: string, value: ArrayBuffer): i32 {
  const name = String.UTF8.encode(key);
  return host.store(changetype<usize>(name), name.byteLength, changetype<usize>(value), value.byteLength);
}

/** The JSON value under a key, or null. */
export function get(key: string): Json | null {
  const bytes = getBytes(key);
  return bytes === null ? null : new Json(String.UTF8.decode(bytes));
}

/** Puts a JSON value under a key. */
export function set(key: string, json: string): i32 {
  return setBytes(key, String.UTF8.encode(json));
}

/** The number under a key, or another one if there is none. */
export function getI64(key: string, otherwise: i64 = 0): i64 {
  const value = get(key);
  return value === null ? otherwise : value.toI64(otherwise);
}

export function setI64(key: string, value: i64): i32 {
  return set(key, value.toString());
}

/** The text under a key, or another one if there is none. */
export function getString(key: string, otherwise: string = ""): string {
  const value = get(key);
  return value === null ? otherwise : value.toText(otherwise);
}

export function setString(key: string, value: string): i32 {
  return set(key, quote(value));
}

/** Removes a key. */
export function remove(key: string): i32 {
  const name = String.UTF8.encode(key);
  return host.remove(changetype<usize>(name), name.byteLength);
}

/** All keys that begin with a prefix, in their order. */
export function keys(prefix: string): string[] {
  const found = filled(prefix, (name, nameLength, buffer, size) => host.list(name, nameLength, buffer, size));
  const keys: string[] = [];
  if (found === null) return keys;
  const items = new Json(String.UTF8.decode(found)).items();
  for (let at = 0; at < items.length; at++) keys.push(items[at].toText());
  return keys;
}

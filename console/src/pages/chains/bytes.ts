// Shows the bytes of contracts.

import { type Bytes, hex, unhex } from "bowline-ves/signing";

/** Bytes as a text if they are one, else in hex. */
export function textOrHex(bytes: Bytes): string {
  try {
    const text = new TextDecoder("utf-8", { fatal: true }).decode(bytes);
    return /(?![\t\n\r])\p{Control}/u.test(text) ? hex(bytes) : text;
  } catch {
    return hex(bytes);
  }
}

/** Bytes from hex of any length. */
export function bytesOf(text: string): Bytes {
  return unhex(text, Math.floor(text.length / 2));
}

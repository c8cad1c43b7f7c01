// Texts cross the border as UTF-8. The compiler's own decoder accepts every bytes; a contract must not, or two inputs would be one.

import { ensure } from "./failure";

/** The text that these bytes are. */
export function decode(bytes: ArrayBuffer): string {
  const text = String.UTF8.decode(bytes);
  const again = String.UTF8.encode(text);
  const isSame =
    again.byteLength == bytes.byteLength &&
    memory.compare(changetype<usize>(again), changetype<usize>(bytes), bytes.byteLength) == 0;
  ensure(isSame, "a text that is not UTF-8");
  return text;
}

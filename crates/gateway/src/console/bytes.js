// Bytes, hashes and signatures: what every check is made of. Hashes are computed here, since a page that was loaded over plain
// http has no WebCrypto; signatures need it.

/** A thing is not what it claims to be. */
export class Fault extends Error {}

/** This page can't check it, which says nothing of the thing. */
export class Unable extends Error {}

const K = Uint32Array.from(primes(64), (prime) => fraction(Math.cbrt(prime)));
const START = primes(8).map((prime) => fraction(Math.sqrt(prime)));

function primes(count) {
  const found = [];
  for (let number = 2; found.length < count; number += 1) {
    if (found.every((prime) => number % prime !== 0)) found.push(number);
  }
  return found;
}

/** The first 32 bits behind the point. */
function fraction(value) {
  return ((value - Math.floor(value)) * 2 ** 32) >>> 0;
}

/** SHA-256 of bytes that come in pieces. */
export class Sha256 {
  #state = Uint32Array.from(START);
  #words = new Uint32Array(64);
  #block = new Uint8Array(64);
  #filled = 0;
  #length = 0;

  update(bytes) {
    this.#length += bytes.length;
    let at = 0;
    while (at < bytes.length) {
      const taken = Math.min(64 - this.#filled, bytes.length - at);
      this.#block.set(bytes.subarray(at, at + taken), this.#filled);
      this.#filled += taken;
      at += taken;
      if (this.#filled === 64) this.#compress();
    }
    return this;
  }

  /** The hash; nothing can be added behind it. */
  digest() {
    const bits = this.#length * 8;
    this.update(Uint8Array.of(0x80));
    while (this.#filled !== 56) this.update(Uint8Array.of(0));
    const length = new Uint8Array(8);
    const view = new DataView(length.buffer);
    view.setUint32(0, Math.floor(bits / 2 ** 32));
    view.setUint32(4, bits >>> 0);
    this.update(length);
    const hash = new Uint8Array(32);
    this.#state.forEach((word, at) => new DataView(hash.buffer).setUint32(4 * at, word));
    return hash;
  }

  #compress() {
    const words = this.#words;
    const view = new DataView(this.#block.buffer);
    for (let at = 0; at < 16; at += 1) words[at] = view.getUint32(4 * at);
    for (let at = 16; at < 64; at += 1) {
      const [early, late] = [words[at - 15], words[at - 2]];
      const first = turned(early, 7) ^ turned(early, 18) ^ (early >>> 3);
      const second = turned(late, 17) ^ turned(late, 19) ^ (late >>> 10);
      words[at] = words[at - 16] + first + words[at - 7] + second;
    }
    let [a, b, c, d, e, f, g, h] = this.#state;
    for (let at = 0; at < 64; at += 1) {
      const choice = (e & f) ^ (~e & g);
      const first = (h + (turned(e, 6) ^ turned(e, 11) ^ turned(e, 25)) + choice + K[at] + words[at]) | 0;
      const majority = (a & b) ^ (a & c) ^ (b & c);
      const second = ((turned(a, 2) ^ turned(a, 13) ^ turned(a, 22)) + majority) | 0;
      h = g;
      g = f;
      f = e;
      e = (d + first) | 0;
      d = c;
      c = b;
      b = a;
      a = (first + second) | 0;
    }
    const state = this.#state;
    [a, b, c, d, e, f, g, h].forEach((word, at) => {
      state[at] += word;
    });
    this.#filled = 0;
  }
}

function turned(word, bits) {
  return (word >>> bits) | (word << (32 - bits));
}

/** The hash of a preimage: its ASCII domain, then its parts. */
export function hashOf(domain, ...parts) {
  const hash = new Sha256().update(utf8(domain));
  for (const part of parts) hash.update(part);
  return hash.digest();
}

export function utf8(text) {
  return new TextEncoder().encode(text);
}

export function u32(number) {
  if (!Number.isInteger(number) || number < 0 || number > 0xffffffff) throw new Fault(`${number} is not an integer of 32 bits`);
  const bytes = new Uint8Array(4);
  new DataView(bytes.buffer).setUint32(0, number);
  return bytes;
}

export function u64(number) {
  if (!Number.isSafeInteger(number) || number < 0) throw new Fault(`${number} is not a sequence number`);
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setBigUint64(0, BigInt(number));
  return bytes;
}

/** A text or bytes behind their length. */
export function sized(value) {
  const content = typeof value === "string" ? utf8(value) : value;
  return joined(u32(content.length), content);
}

export function uuid(text) {
  if (!/^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i.test(text)) throw new Fault(`${text} is not a UUID`);
  return unhex(text.replaceAll("-", ""), 16);
}

export function hex(bytes) {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** Hex with or without `0x`, of exactly this many bytes. */
export function unhex(text, length) {
  const digits = String(text).replace(/^0x/, "");
  if (digits.length !== 2 * length || !/^[0-9a-f]*$/i.test(digits)) {
    throw new Fault(`expected ${length} bytes of hex, found ${digits.slice(0, 48)}`);
  }
  return Uint8Array.from({ length }, (_, at) => Number.parseInt(digits.slice(2 * at, 2 * at + 2), 16));
}

export function base64url(text, length) {
  let binary;
  try {
    binary = atob(String(text).replace(/=+$/, "").replaceAll("-", "+").replaceAll("_", "/"));
  } catch {
    throw new Fault("a part of the encrypted payload is not base64url");
  }
  if (length !== undefined && binary.length !== length) throw new Fault(`expected ${length} bytes of base64url, found ${binary.length}`);
  return Uint8Array.from(binary, (character) => character.charCodeAt(0));
}

export function joined(...parts) {
  const whole = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) {
    whole.set(part, at);
    at += part.length;
  }
  return whole;
}

/** Points of small order without their sign: a signature under such a key holds for any message. */
const SMALL_ORDER = [
  "00".repeat(32),
  `01${"00".repeat(31)}`,
  `ec${"ff".repeat(30)}7f`,
  "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
  "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
];

/** Why this page can't check signatures; none if it can. */
export function missingCrypto() {
  if (globalThis.crypto?.subtle !== undefined) return undefined;
  return "This browser checks signatures only on pages that came over https, or from this machine as http://localhost or http://127.0.0.1.";
}

/** Whether the Ed25519 signature is the key's; strict, so that one signature fits one message and one key. */
export async function isSigned(publicKey, message, signature) {
  const missing = missingCrypto();
  if (missing !== undefined) throw new Unable(missing);
  if (signature.length !== 64 || !isStrong(publicKey) || !isStrong(signature.subarray(0, 32))) return false;
  try {
    const key = await crypto.subtle.importKey("raw", publicKey, "Ed25519", false, ["verify"]);
    return await crypto.subtle.verify("Ed25519", key, signature, message);
  } catch (error) {
    // Bytes that are no point of the curve. A browser without Ed25519 must not pass for a wrong signature.
    if (error.name === "NotSupportedError") throw new Unable("This browser does not know Ed25519 signatures: take a newer one.");
    return false;
  }
}

function isStrong(point) {
  if (point.length !== 32) return false;
  const unsigned = Uint8Array.from(point);
  unsigned[31] &= 0x7f;
  const text = hex(unsigned);
  // From the field's prime on, a coordinate is a second spelling of a smaller one.
  const isReduced = text.slice(2) !== `${"ff".repeat(30)}7f` || unsigned[0] < 0xed;
  return isReduced && !SMALL_ORDER.includes(text);
}

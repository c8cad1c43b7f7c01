// Follows the rotations of a sequencer's key. Trust only moves forward, because a predecessor may have leaked.

import { type Bytes, VerificationError, hex, isSigned, sha256, unhex } from "./signing.js";

const SUCCESSIONS_MAX = 256;

/** The statement by which a sequencer's key names its successor, signed by both. */
export interface KeySuccession {
  readonly previous_key: string;
  readonly next_key: string;
  readonly previous_signature: string;
  readonly next_signature: string;
}

/** Returns the pinned keys and all their successors. The list may come from an untrusted source. */
export async function followSuccessions(pinned: readonly Bytes[], successions: readonly KeySuccession[]): Promise<Bytes[]> {
  if (successions.length > SUCCESSIONS_MAX) throw new VerificationError(`more than ${SUCCESSIONS_MAX} key successions`);
  const successors = new Map<string, string>();
  for (const [index, succession] of successions.entries()) {
    const invalid = (problem: string) => new VerificationError(`key succession ${index + 1} ${problem}`);
    if (Object.keys(succession).length !== 4) throw invalid("is malformed");
    const [previous, next] = [unhex(succession.previous_key, 32), unhex(succession.next_key, 32)];
    const message = sha256("BOWLINE_KEY_SUCCESSION_V1", previous, next);
    const isValid =
      (await isSigned(previous, message, unhex(succession.previous_signature, 64))) &&
      (await isSigned(next, message, unhex(succession.next_signature, 64)));
    if (!isValid) throw invalid("has an invalid signature");
    if (successors.has(hex(previous))) throw invalid("replaces a key that already has a successor");
    successors.set(hex(previous), hex(next));
  }
  const trusted = new Set(pinned.map(hex));
  // The iteration also visits the keys that it adds.
  for (const key of trusted) trusted.add(successors.get(key) ?? key);
  return [...trusted].map((key) => unhex(key, 32));
}

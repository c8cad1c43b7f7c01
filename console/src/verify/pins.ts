// The sequencers' public keys that a person has told this browser to remember, and the checkpoints that were proven with them.
// Both are public. Nothing is stored before the person asks for it.

import type { Stream } from "bowline-ves";
import { hex, unhex } from "bowline-ves/signing";
import { followSuccessions } from "bowline-ves/succession";
import type { Checkpoint, Policy } from "bowline-ves/verifier";
import { get, type Options } from "../api/client";
import { base } from "../api/connection";

/** Streams whose checkpoints are kept; the one that was checked longest ago makes room. */
const CHECKPOINTS_MAX = 1_000;

interface Pins {
  keys: string[];
  checkpoints: [string, { end: number; stateRoot: string }][];
}

const name = () => `bowline pins ${base().pathname}`;
const nameOf = ({ tenant_id, store_id }: Stream) => `${tenant_id}/${store_id}`;

function read(): Pins {
  return JSON.parse(localStorage.getItem(name()) ?? '{"keys":[],"checkpoints":[]}') as Pins;
}

export function pinnedKeys(): string[] {
  return read().keys;
}

/** Without keys the checkpoints are forgotten, too. */
export function pin(keys: string[]): void {
  if (keys.length === 0) localStorage.removeItem(name());
  else localStorage.setItem(name(), JSON.stringify({ ...read(), keys }));
}

/** The keys or roots of a field. Throws for a word that is none. */
export function hashesOf(text = ""): string[] {
  const words = text
    .split(/[\s,]+/)
    .filter((word) => word !== "")
    .map(bare);
  for (const word of words) unhex(word, 32);
  return words;
}

/** The pins of a field with one `FINGERPRINT` or `NAME=FINGERPRINT` per line. Throws for any other line. */
export function passkeysOf(text = ""): Pick<Policy, "passkeys" | "passkey_owners"> {
  const passkeys: string[] = [];
  const passkey_owners: { name: string; fingerprint: string }[] = [];
  for (const line of text.split("\n")) {
    const separator = line.lastIndexOf("=");
    if (separator < 0) {
      passkeys.push(...hashesOf(line));
      continue;
    }
    const name = line.slice(0, separator).trim();
    const fingerprint = bare(line.slice(separator + 1).trim());
    if (name === "") throw new Error("Expected a name before = in a passkey's line.");
    unhex(fingerprint, 32);
    passkey_owners.push({ name, fingerprint });
  }
  return { passkeys, passkey_owners };
}

export function bare(text: string): string {
  return text.toLowerCase().replace(/^0x/, "");
}

/** The policy for these keys and roots. Checkpoints count only under keys that are all remembered. */
export async function trustedWith(options: Options, keys = pinnedKeys(), roots: string[] = []): Promise<Policy> {
  const pins = read();
  const isRemembered = keys.length > 0 && keys.every((key) => pins.keys.includes(key));
  const checkpoints = pins.checkpoints.map(([stream, { end, stateRoot }]) => {
    const [tenant_id = "", store_id = ""] = stream.split("/");
    return { tenant_id, store_id, sequence_end: end, state_root: stateRoot };
  });
  const unpinned_keys = keys.length > 0 ? [] : await keysOfNode(options);
  return { sequencer_keys: keys, no_successions: true, roots, unpinned_keys, ...(isRemembered && { checkpoints }) };
}

export function saveCheckpoints(checkpoints: readonly Checkpoint[]): void {
  const pins = read();
  const all = new Map(pins.checkpoints);
  for (const one of checkpoints) {
    all.delete(nameOf(one));
    all.set(nameOf(one), { end: one.sequence_end, stateRoot: bare(one.state_root) });
  }
  localStorage.setItem(name(), JSON.stringify({ ...pins, checkpoints: [...all].slice(-CHECKPOINTS_MAX) }));
}

/** These keys and their signed successors. A person must ask for them, because a leaked key can sign a successor too. */
export async function withSuccessors(options: Options, keys: string[]): Promise<string[]> {
  const { key_successions = [] } = await get("sequencer/keys", {}, options);
  const pinned = keys.map((key) => unhex(key, 32));
  return (await followSuccessions(pinned, key_successions)).map(hex);
}

async function keysOfNode(options: Options): Promise<string[]> {
  // Files are checked also while the node does not answer; then only their own keys count.
  const { keys } = await get("sequencer/keys", {}, options).catch(() => ({ keys: [] }));
  return keys.map((one) => one.public_key);
}

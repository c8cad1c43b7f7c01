// The sequencers' public keys that a person has told this browser to remember, and the checkpoints that were proven with them.
// Both are public. Nothing is stored before the person asks for it.

import type { Bytes, Stream } from "bowline-ves";
import { hex, unhex } from "bowline-ves/signing";
import { followSuccessions } from "bowline-ves/succession";
import { get, type Options } from "../api/client";
import { base } from "../api/connection";
import type { Checkpoint } from "./checkpoints";
import { bare, type Trusted } from "./steps";

/** Streams whose checkpoints are kept; the one that was checked longest ago makes room. */
const CHECKPOINTS_MAX = 1_000;

interface Pins {
  keys: string[];
  checkpoints: [string, Checkpoint][];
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

/** What a check is held against. Checkpoints count only under keys that are all remembered. */
export async function trustedWith(options: Options, keys = pinnedKeys(), roots: string[] = []): Promise<Trusted> {
  const pinned = pinnedKeys();
  const isRemembered = keys.length > 0 && keys.every((key) => pinned.includes(key));
  const checkpoints = {
    get: (stream: Stream) => new Map(read().checkpoints).get(nameOf(stream)),
    set: (stream: Stream, checkpoint: Checkpoint) => {
      const others = read().checkpoints.filter(([other]) => other !== nameOf(stream));
      const all = [...others, [nameOf(stream), checkpoint]].slice(-CHECKPOINTS_MAX);
      localStorage.setItem(name(), JSON.stringify({ keys: pinned, checkpoints: all }));
    },
  };
  return {
    keys,
    roots,
    nodeKeys: keys.length > 0 ? new Map() : await keysOfNode(options),
    checkpoints: isRemembered ? checkpoints : undefined,
  };
}

/** These keys and their signed successors. A person must ask for them, because a leaked key can sign a successor too. */
export async function withSuccessors(options: Options, keys: string[]): Promise<string[]> {
  const { key_successions = [] } = await get("sequencer/keys", {}, options);
  const pinned = keys.map((key) => unhex(key, 32));
  return (await followSuccessions(pinned, key_successions)).map(hex);
}

async function keysOfNode(options: Options): Promise<Map<string, Bytes>> {
  // Files are checked also while the node does not answer; then only their own keys count.
  const { keys } = await get("sequencer/keys", {}, options).catch(() => ({ keys: [] }));
  return new Map(keys.map((one) => [`${one.sequencer_id}:${one.key_version}`, unhex(one.public_key, 32)]));
}

// What a sequencer signs and commits to: receipts, inclusion proofs, commitments (docs/reference/wire.md).
//
// Each function takes the object as the API gives it, and throws a `VerificationError` if it doesn't hold.

import {
  type Bytes,
  type SignedEvent,
  VerificationError,
  checkEventFormat,
  checkFormat,
  concat,
  hex,
  isSigned,
  sha256,
  signingHash,
  sized,
  u32,
  u64,
  unhex,
  uuid,
} from "./signing.js";

/** The sequencer's signed statement that an event has its number since a time. */
export interface Receipt {
  readonly sequencerId: string;
  readonly eventId: string;
  readonly sequenceNumber: number;
  readonly sequencedAt: string;
  readonly receiptHash: string;
  readonly signatureAlg: string;
  readonly sequencerSignature: string;
  readonly sequencerKeyVersion: number;
  readonly receiptSignatureScheme?: number | null;
  readonly tenantId: string;
  readonly storeId: string;
  readonly attestation: {
    readonly version: number;
    readonly hash: string;
    readonly path?: readonly string[];
    readonly signature: string;
  };
}

/** A Merkle root over a range of a stream, chained to the one before it. */
export interface Commitment {
  readonly batch_id: string;
  readonly tenant_id: string;
  readonly store_id: string;
  readonly ves_version: number;
  readonly tree_depth: number;
  readonly leaf_count: number;
  readonly padded_leaf_count: number;
  readonly merkle_root: string;
  readonly prev_state_root: string;
  readonly new_state_root: string;
  readonly sequence_start: number;
  readonly sequence_end: number;
  readonly committed_at: string;
  readonly corrects?: string | null;
}

/** The path from an event's leaf to a commitment's root. */
export interface Proof {
  readonly sequence_number: number;
  readonly batch_id: string;
  readonly merkle_root: string;
  readonly leaf_hash: string;
  readonly leaf_index: number;
  readonly proof_path: readonly string[];
  readonly sequence_start: number;
  readonly sequence_end: number;
}

const ATTESTATION_PATH_MAX = 16;
/** An index of up to 53 bits is exact; no tree gets there. */
const PROOF_PATH_MAX = 52;

/** Public keys by `SEQUENCER:VERSION`, as a receipt names them. */
export type SequencerKeys = ReadonlyMap<string, Bytes>;

/**
 * Checks that one of these keys gave this event its number at that time. The keys must come from a source that you trust:
 * `Client.sequencerKeys` asks the node that made the receipt.
 */
export async function verifyReceipt(receipt: Receipt, event: SignedEvent, sequencerKeys: SequencerKeys): Promise<void> {
  checkEventFormat(event, receipt);
  const sequencerKey = sequencerKeys.get(`${receipt.sequencerId}:${receipt.sequencerKeyVersion}`);
  if (!sequencerKey) {
    throw new VerificationError(`the key version ${receipt.sequencerKeyVersion} of sequencer ${receipt.sequencerId} is not known`);
  }
  const name = concat(uuid(receipt.tenantId), uuid(receipt.storeId), uuid(receipt.eventId));
  if (hex(name) !== hex(concat(uuid(event.tenant_id), uuid(event.store_id), uuid(event.event_id)))) {
    throw new VerificationError("the receipt is of another event");
  }
  const number = receipt.sequenceNumber;
  const expected = sha256("VES_RECEIPT_V1", name, u64(number), signingHash(event));
  if (hex(expected) !== hex(unhex(receipt.receiptHash, 32))) {
    throw new VerificationError(`the receipt hash is not that of this event at sequence number ${number}`);
  }
  if (receipt.signatureAlg !== "ed25519" || ![0, 1].includes(receipt.receiptSignatureScheme ?? 0)) {
    throw new VerificationError("the receipt is not signed with Ed25519");
  }
  if (!(await isSigned(sequencerKey, expected, unhex(receipt.sequencerSignature, 64)))) {
    throw new VerificationError("the sequencer's signature over the receipt is wrong");
  }
  await verifyAttestation(receipt, expected, sequencerKey);
}

/** The second signature, which also covers time, sequencer and key version. */
async function verifyAttestation(receipt: Receipt, receiptHash: Bytes, sequencerKey: Bytes): Promise<void> {
  const { version, hash, path = [], signature } = receipt.attestation;
  if (version !== (path.length > 0 ? 3 : 2) || path.length > ATTESTATION_PATH_MAX) {
    throw new VerificationError(`an attestation of version ${version} has no path of ${path.length} hashes`);
  }
  let node = sha256(
    "BOWLINE_RECEIPT_V2",
    receiptHash,
    sized(receipt.sequencedAt),
    uuid(receipt.sequencerId),
    u32(receipt.sequencerKeyVersion),
  );
  if (hex(node) !== hex(unhex(hash, 32))) {
    throw new VerificationError("the attestation is of another time, sequencer or key");
  }
  for (const text of path) {
    const sibling = unhex(text, 32);
    const [lower, higher] = hex(node) < hex(sibling) ? [node, sibling] : [sibling, node];
    node = sha256("BOWLINE_RECEIPT_NODE_V3", lower, higher);
  }
  if (!(await isSigned(sequencerKey, node, unhex(signature, 64)))) {
    throw new VerificationError("the sequencer's attestation of the time is wrong");
  }
}

/** The leaf of an event in a commitment's tree; it binds the number and the agent's signature. */
export function leafHash(event: SignedEvent, sequenceNumber: number): Bytes {
  const stream = concat(uuid(event.tenant_id), uuid(event.store_id));
  return sha256("VES_LEAF_V1", stream, u64(sequenceNumber), signingHash(event), unhex(event.agent_signature, 64));
}

/**
 * Checks that this event, at the proof's number, is under this root. Take the root from where you trust it: a commitment
 * that you kept, an export, or an anchor on a chain. The root in the proof itself proves nothing.
 */
export function verifyProof(proof: Proof, event: SignedEvent, merkleRoot: string): void {
  checkEventFormat(event);
  const { sequence_number: number, leaf_index: index, proof_path: path } = proof;
  if (!Number.isSafeInteger(index) || index < 0 || path.length > PROOF_PATH_MAX || index >= 2 ** path.length) {
    throw new VerificationError(`leaf ${index} does not exist in a tree of depth ${path.length}`);
  }
  if (index !== number - proof.sequence_start) {
    throw new VerificationError("the leaf's index is not that of the event's number");
  }
  let node = leafHash(event, number);
  if (hex(node) !== hex(unhex(proof.leaf_hash, 32))) throw new VerificationError("the leaf is not that of this event");
  path.forEach((text, level) => {
    const sibling = unhex(text, 32);
    const isRight = Math.floor(index / 2 ** level) % 2 === 1;
    node = isRight ? parent(sibling, node) : parent(node, sibling);
  });
  if (hex(node) !== hex(unhex(merkleRoot, 32))) throw new VerificationError("the proof leads to another root");
}

/** The root over leaves, which are padded to a power of two; zero for none. */
export function merkleRoot(leaves: readonly Bytes[]): Bytes {
  let nodes = leaves;
  let pad = sha256("VES_PAD_LEAF_V1");
  while (nodes.length > 1) {
    const above: Bytes[] = [];
    for (let at = 0; at < nodes.length; at += 2) above.push(parent(nodes[at] ?? pad, nodes[at + 1] ?? pad));
    nodes = above;
    pad = parent(pad, pad);
  }
  return nodes[0] ?? new Uint8Array(32);
}

/** Checks that range, shape and state root of a commitment fit together. The events are for `verifyExport`. */
export function verifyCommitment(commitment: Commitment): void {
  checkFormat("VES", commitment.ves_version, 1);
  const { sequence_start: start, sequence_end: end, leaf_count: count } = commitment;
  if (commitment.ves_version !== 1 || count < 1 || count > 2 ** 31 || end - start + 1 !== count) {
    throw new VerificationError(`the range ${start} to ${end} does not have ${count} events`);
  }
  const depth = count === 1 ? 0 : 32 - Math.clz32(count - 1);
  if (commitment.tree_depth !== depth || commitment.padded_leaf_count !== 2 ** depth) {
    throw new VerificationError(`depth and padding are not those of ${count} leaves`);
  }
  const state = sha256(
    "VES_STATE_ROOT_V1",
    sha256("VES_STREAM_V1", uuid(commitment.tenant_id), uuid(commitment.store_id)),
    unhex(commitment.prev_state_root, 32),
    unhex(commitment.merkle_root, 32),
    u64(start),
    u64(end),
    u32(count),
  );
  if (hex(state) !== hex(unhex(commitment.new_state_root, 32))) {
    throw new VerificationError("the state root is not the hash of the other fields");
  }
}

function parent(left: Bytes, right: Bytes): Bytes {
  return sha256("VES_NODE_V1", left, right);
}

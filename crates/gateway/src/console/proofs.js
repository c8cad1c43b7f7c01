// What an agent signs, and what a sequencer signs and commits to: events, receipts, inclusion proofs, commitments
// (docs/signing.md, docs/wire.md).
//
// Each check takes the object as the API gives it, read by `parse` of `json.js`, and throws a `Fault` if it does not hold.

import { Fault, base64url, hashOf, hex, isSigned, joined, sized, u32, u64, unhex, utf8, uuid } from "./bytes.js";
import { canonical } from "./json.js";

const ZERO_HEX = "00".repeat(32);
/** The tenant of chains' streams, whose old events may be without their payload. */
const PUBLIC_TENANT = "cfb66e86-6bd9-53be-9a38-0395782ecbf3";
const ATTESTATION_PATH_MAX = 16;
/** An index of up to 53 bits is exact; no tree gets there. */
const PROOF_PATH_MAX = 52;

/** The 32 bytes that the agent signs. */
export function signingHash(event) {
  return hashOf(
    "VES_EVENTSIG_V1",
    u32(event.ves_version),
    ...identity(event),
    u32(event.payload_kind),
    unhex(event.payload_plain_hash, 32),
    unhex(event.payload_cipher_hash ?? ZERO_HEX, 32),
  );
}

/** Checks that the hashes of an event are those of its payload. */
export function checkPayload(event) {
  if (event.ves_version !== 1 || ![0, 1].includes(event.agent_signature_scheme ?? 0)) {
    throw new Fault("the event is of another version, or signed with another scheme than Ed25519");
  }
  const cipher = hex(unhex(event.payload_cipher_hash ?? ZERO_HEX, 32));
  if (event.payload_kind === 1 && event.payload_encrypted) {
    if (hex(cipherHash(event, event.payload_encrypted)) !== cipher) {
      throw new Fault("payload_cipher_hash is not the hash of the encrypted payload");
    }
    return;
  }
  if (event.payload_kind !== 0 || cipher !== ZERO_HEX || event.payload_encrypted || event.payload === undefined) {
    throw new Fault("the payload is neither plain nor encrypted");
  }
  if (event.payload_removed) {
    if (event.payload !== null || event.tenant_id.toLowerCase() !== PUBLIC_TENANT) {
      throw new Fault("only a chain's event may be without its payload");
    }
    return;
  }
  if (hex(hashOf("VES_PAYLOAD_PLAIN_V1", utf8(canonical(event.payload)))) !== hex(unhex(event.payload_plain_hash, 32))) {
    throw new Fault("payload_plain_hash is not the hash of the payload");
  }
}

/** Checks that this key signed this event. */
export async function checkAgentSignature(event, publicKey) {
  if (!(await isSigned(publicKey, signingHash(event), unhex(event.agent_signature, 64)))) {
    throw new Fault("agent_signature is not that key's signature over this event");
  }
}

/** The name under which `sequencerKeys` have the key of a receipt. */
export function keyName(sequencerId, version) {
  return `${sequencerId}:${version}`;
}

/** Checks that one of these keys, by their names, gave this event its number at that time. */
export async function checkReceipt(receipt, event, sequencerKeys) {
  const key = sequencerKeys.get(keyName(receipt.sequencerId, receipt.sequencerKeyVersion));
  if (!key) throw new Fault(`the key version ${receipt.sequencerKeyVersion} of sequencer ${receipt.sequencerId} is not known`);
  const name = joined(uuid(receipt.tenantId), uuid(receipt.storeId), uuid(receipt.eventId));
  if (hex(name) !== hex(joined(uuid(event.tenant_id), uuid(event.store_id), uuid(event.event_id)))) {
    throw new Fault("the receipt is of another event");
  }
  const number = receipt.sequenceNumber;
  const expected = hashOf("VES_RECEIPT_V1", name, u64(number), signingHash(event));
  if (hex(expected) !== hex(unhex(receipt.receiptHash, 32))) {
    throw new Fault(`the receipt hash is not that of this event at sequence number ${number}`);
  }
  if (receipt.signatureAlg !== "ed25519" || ![0, 1].includes(receipt.receiptSignatureScheme ?? 0)) {
    throw new Fault("the receipt is not signed with Ed25519");
  }
  if (!(await isSigned(key, expected, unhex(receipt.sequencerSignature, 64)))) {
    throw new Fault("the sequencer's signature over the receipt is wrong");
  }
  await checkAttestation(receipt, expected, key);
}

/** The second signature, which also covers time, sequencer and key version. */
async function checkAttestation(receipt, receiptHash, key) {
  const { version, hash, path = [], signature } = receipt.attestation;
  if (version !== (path.length > 0 ? 3 : 2) || path.length > ATTESTATION_PATH_MAX) {
    throw new Fault(`an attestation of version ${version} has no path of ${path.length} hashes`);
  }
  let node = hashOf(
    "BOWLINE_RECEIPT_V2",
    receiptHash,
    sized(receipt.sequencedAt),
    uuid(receipt.sequencerId),
    u32(receipt.sequencerKeyVersion),
  );
  if (hex(node) !== hex(unhex(hash, 32))) throw new Fault("the attestation is of another time, sequencer or key");
  for (const text of path) {
    const sibling = unhex(text, 32);
    const [lower, higher] = hex(node) < hex(sibling) ? [node, sibling] : [sibling, node];
    node = hashOf("BOWLINE_RECEIPT_NODE_V3", lower, higher);
  }
  if (!(await isSigned(key, node, unhex(signature, 64)))) throw new Fault("the sequencer's attestation of the time is wrong");
}

/** The leaf of an event in a commitment's tree; it binds the number and the agent's signature. */
export function leafHash(event, sequenceNumber) {
  const stream = joined(uuid(event.tenant_id), uuid(event.store_id));
  return hashOf("VES_LEAF_V1", stream, u64(sequenceNumber), signingHash(event), unhex(event.agent_signature, 64));
}

/** Checks that this leaf, at the index of the event's number, is under this root. */
export function checkPath(leaf, { number, start, index, path }, merkleRoot) {
  if (!Number.isSafeInteger(index) || index < 0 || path.length > PROOF_PATH_MAX || index >= 2 ** path.length) {
    throw new Fault(`leaf ${index} does not exist in a tree of depth ${path.length}`);
  }
  if (index !== number - start) throw new Fault("the leaf's index is not that of the event's number");
  let node = leaf;
  path.forEach((text, level) => {
    const sibling = unhex(text, 32);
    const isRight = Math.floor(index / 2 ** level) % 2 === 1;
    node = isRight ? parent(sibling, node) : parent(node, sibling);
  });
  if (hex(node) !== hex(unhex(merkleRoot, 32))) throw new Fault("the proof leads to another root");
}

/** The root over leaves, which are padded to a power of two; zero for none. */
export function merkleRoot(leaves) {
  let nodes = leaves;
  let pad = hashOf("VES_PAD_LEAF_V1");
  while (nodes.length > 1) {
    const above = [];
    for (let at = 0; at < nodes.length; at += 2) above.push(parent(nodes[at], nodes[at + 1] ?? pad));
    nodes = above;
    pad = parent(pad, pad);
  }
  return nodes[0] ?? new Uint8Array(32);
}

/** Checks that range, shape and state root of a commitment fit together. */
export function checkCommitment(commitment) {
  const { sequence_start: start, sequence_end: end, leaf_count: count } = commitment;
  if (commitment.ves_version !== 1 || !(count >= 1) || count > 2 ** 31 || end - start + 1 !== count) {
    throw new Fault(`the range ${start} to ${end} does not have ${count} events`);
  }
  const depth = count === 1 ? 0 : 32 - Math.clz32(count - 1);
  if (commitment.tree_depth !== depth || commitment.padded_leaf_count !== 2 ** depth) {
    throw new Fault(`depth and padding are not those of ${count} leaves`);
  }
  const state = hashOf(
    "VES_STATE_ROOT_V1",
    hashOf("VES_STREAM_V1", uuid(commitment.tenant_id), uuid(commitment.store_id)),
    unhex(commitment.prev_state_root, 32),
    unhex(commitment.merkle_root, 32),
    u64(start),
    u64(end),
    u32(count),
  );
  if (hex(state) !== hex(unhex(commitment.new_state_root, 32))) throw new Fault("the state root is not the hash of the other fields");
}

function parent(left, right) {
  return hashOf("VES_NODE_V1", left, right);
}

function identity(event) {
  return [
    uuid(event.tenant_id),
    uuid(event.store_id),
    uuid(event.event_id),
    uuid(event.source_agent_id),
    u32(event.agent_key_id),
    sized(event.entity_type),
    sized(event.entity_id),
    sized(event.event_type),
    sized(event.created_at),
  ];
}

function cipherHash(event, encrypted) {
  const { enc_version, aead, hpke, recipients } = encrypted;
  const names = [enc_version, aead, hpke.mode, hpke.kem, hpke.kdf, hpke.aead].join();
  const ascend = recipients.every((one, at) => at === 0 || one.recipient_kid > recipients[at - 1].recipient_kid);
  if (names !== "1,AES-256-GCM,base,X25519-HKDF-SHA256,HKDF-SHA256,AES-256-GCM" || recipients.length === 0 || !ascend) {
    throw new Fault("payload_encrypted is not of version 1, or its recipients do not ascend");
  }
  const associated = hashOf("VES_PAYLOAD_AAD_V1", ...identity(event), unhex(event.payload_plain_hash, 32));
  const wrapped = recipients.flatMap((one) => [
    u32(one.recipient_kid),
    sized(base64url(one.enc_b64u, 32)),
    sized(base64url(one.ct_b64u, 48)),
  ]);
  return hashOf(
    "VES_PAYLOAD_CIPHER_V1",
    u32(1),
    base64url(encrypted.nonce_b64u, 12),
    associated,
    sized(base64url(encrypted.ciphertext_b64u)),
    base64url(encrypted.tag_b64u, 16),
    hashOf("VES_RECIPIENTS_V1", ...wrapped),
  );
}

// Checks proofs of the chain of contracts: that a block's state has an entry, or lacks it, and that a block has a
// receipt.
//
// Both lead to the block's header, which its sequencer signs. `bowline verify state-proof` checks the first one on the
// command line.

import { Fault, Sha256, Unable, hashOf, hex, isSigned, joined, sized, u32, unhex } from "./bytes.js";
import { Steps } from "./steps.js";

const VERSION = 1;
/** Bytes of an encoded header, and of one with its signature. */
const HEADER_BYTES = 265;
const SIGNED_BYTES = 329;
/** Bits of a key's hash, each of which is a step down the tree. */
const PATH_MAX = 256;

/** Whether a document is a proof of a state, alone or with its block's header. */
export function hasStateProof(document) {
  const { key, path } = document?.proof ?? document ?? {};
  return typeof key === "string" && Array.isArray(path);
}

/** Checks a proof of a state against the header that came with it, or against a state root that the person knows. */
export async function ofStateProof(document, trusted, steps) {
  const proof = document.proof ?? document;
  const given = document.header ?? document.signedHeader;
  const header = given ? readHeader(given.signedHeader ?? given) : undefined;
  if (header === undefined && trusted.roots.length === 0) {
    throw new Unable("The proof names no block: paste the root of the state that you know.");
  }
  const entry = entryOf(bytesOf(proof.key));
  const isThere = proof.value !== null;
  await steps.take(isThere ? `The state has ${entry}` : `The state has nothing under ${entry}`, () => {
    const root = stateRoot(proof);
    const led = `the proof leads to the root ${root}`;
    const isOfHeader = header === undefined || root === header.stateRoot;
    if (!isOfHeader) throw new Fault(`${led}, and the header has ${header.stateRoot}`);
    const isKnown = trusted.roots.length === 0 || trusted.roots.includes(root);
    if (!isKnown) throw new Fault(`${led}, which is none of those that you gave`);
    return isThere ? `value ${shown(bytesOf(proof.value))}, root ${root}` : `root ${root}`;
  });
  if (header !== undefined) await ofHeader(header, trusted, steps);
}

/** Checks that a block has this receipt. Its header has a root over all of them: `receipts` are all, in their order. */
export async function checkBlockReceipt({ header, receipts, receipt }, trusted, show) {
  const steps = new Steps(show);
  await steps.run(async () => {
    const read = readHeader(header);
    await steps.take("The block has this receipt", () => {
      const root = receiptsRoot(receipts);
      if (root !== read.receiptsRoot) {
        throw new Fault(`the block's receipts have the root ${root}, and its header has ${read.receiptsRoot}`);
      }
      const own = receipts.find((one) => one.hash === receipt.hash);
      const isSame = own !== undefined && hex(receiptHash(own)) === hex(receiptHash(receipt));
      if (!isSame) throw new Fault("the block has another receipt in its place");
      return `one of ${receipts.length} under the root ${root}`;
    });
    await ofHeader(read, trusted, steps);
  });
  return steps.list;
}

async function ofHeader({ chain, height, sequencer, hash, signature }, trusted, steps) {
  await steps.take(`The sequencer signed the header of block ${height}`, async () => {
    const isOwn = await isSigned(unhex(sequencer, 32), hash, signature);
    if (!isOwn) throw new Fault("the signature is not that of the header's sequencer");
    const isKnown = trusted.keys.length === 0 || trusted.keys.includes(sequencer);
    if (!isKnown) throw new Fault(`the key ${sequencer} signed it, which is none of those that you gave`);
    return `chain ${chain}, key ${sequencer}`;
  });
  if (trusted.keys.length > 0) return;
  steps.open(`Anyone may sign a header. Compare the sequencer's key with the one that you know: ${sequencer}`);
}

/** A signed header from its hex: one version byte, fields of fixed length, and the signature. */
export function readHeader(text) {
  const bytes = unhex(text, SIGNED_BYTES);
  if (bytes[0] !== VERSION) throw new Fault(`the header has version ${bytes[0]}, and this page knows ${VERSION}`);
  const view = new DataView(bytes.buffer);
  const hash = (at) => hex(bytes.subarray(at, at + 32));
  const chain = String.fromCharCode(...bytes.subarray(1, 65)).replace(/\0+$/, "");
  if (!/^[a-z0-9._-]+$/.test(chain)) throw new Fault("the header names no chain");
  return {
    chain,
    height: String(view.getBigUint64(65)),
    receiptsRoot: hash(137),
    stateRoot: hash(169),
    sequencer: hash(221),
    hash: hashOf("BOWLINE_CHAIN_HEADER_V1", bytes.subarray(0, HEADER_BYTES)),
    signature: bytes.subarray(HEADER_BYTES),
  };
}

/** The root of a state that has what the proof says. */
export function stateRoot({ version, key, value, path, other }) {
  if (version !== VERSION) throw new Fault(`the proof has version ${version}, and this page knows ${VERSION}`);
  if (path.length > PATH_MAX) throw new Fault("the path is longer than a key's hash");
  const keyHash = sha256(bytesOf(key));
  let node = endOf(keyHash, { value, path, other });
  for (let depth = path.length - 1; depth >= 0; depth -= 1) {
    const beside = unhex(path[depth], 32);
    node = bit(keyHash, depth) === 1 ? tagged(1, beside, node) : tagged(1, node, beside);
  }
  return hex(node);
}

/** What lies at the path's end: the entry, nothing, or the leaf of another key. */
function endOf(keyHash, { value, path, other }) {
  if (value === undefined) throw new Fault("the proof does not say whether there is a value");
  if (value !== null) {
    if (other) throw new Fault("the key is there, and another one in its place");
    return tagged(0, keyHash, sha256(bytesOf(value)));
  }
  if (!other) return new Uint8Array(32);
  const otherHash = unhex(other.key_hash, 32);
  if (hex(otherHash) === hex(keyHash)) throw new Fault("the leaf in the key's place is its own");
  const isBeside = path.some((_, depth) => bit(otherHash, depth) !== bit(keyHash, depth));
  if (isBeside) throw new Fault("the other key's leaf is not on this key's path");
  return tagged(0, otherHash, unhex(other.value_hash, 32));
}

/** The root over a block's receipts; the last one of an odd number goes up alone. */
export function receiptsRoot(receipts) {
  let nodes = receipts.map((receipt) => tagged(0, receiptHash(receipt)));
  while (nodes.length > 1) {
    const above = [];
    for (let at = 0; at < nodes.length; at += 2) {
      above.push(at + 1 < nodes.length ? tagged(1, nodes[at], nodes[at + 1]) : nodes[at]);
    }
    nodes = above;
  }
  return hex(nodes[0] ?? new Uint8Array(32));
}

/** The hash of a receipt as the API gives it. The wording of a failure is not part of it. */
export function receiptHash({ hash, index, gasUsed, fee, success, return: returned, code, events, operations }) {
  const [failed, done] = [Uint8Array.of(0), Uint8Array.of(1)];
  const outcome = success ? [done, sized(bytesOf(returned))] : [failed, u32(code >>> 0), sized("")];
  const reports = events.map((one) => joined(sized(one.contract), sized(one.type), sized(bytesOf(one.data))));
  const figures = [unhex(hash, 32), u32(index), large(gasUsed), large(fee)];
  return hashOf("BOWLINE_CHAIN_RECEIPT_V1", Uint8Array.of(VERSION), ...figures, ...outcome,
    u32(reports.length), ...reports, u32(operations.length), ...operations.map(operation));
}

function operation({ type, contract, account, value, amount }) {
  const names = [sized(contract), sized(account)];
  if (type === "writeData") return joined(Uint8Array.of(0), ...names, sized(bytesOf(value)));
  if (type === "sendTokens") return joined(Uint8Array.of(1), ...names, sized(value), large(amount));
  if (type === "updateAuth") return joined(Uint8Array.of(2), ...names, sized(value));
  throw new Unable(`This page does not know the operation ${type}.`);
}

/** An entry's key in words: the first byte says what kind of entry it is. */
function entryOf(key) {
  const rest = key.subarray(1);
  const kind = String.fromCharCode(key[0] ?? 0);
  if (kind === "a") return `the account ${hex(rest)}`;
  if (kind === "c") return `the contract ${shown(rest)}`;
  const end = 2 + 256 * (rest[0] ?? 0) + (rest[1] ?? 0);
  if (kind === "s" && rest.length >= end) return `${shown(rest.subarray(end))} of ${shown(rest.subarray(2, end))}`;
  return hex(key);
}

/** Bytes as a text if they are one, else in hex. */
function shown(bytes) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true }).decode(bytes);
    return text !== "" && !/\p{Control}/u.test(text) ? text : hex(bytes);
  } catch {
    return hex(bytes);
  }
}

/** Bytes from hex of any length. */
function bytesOf(text) {
  return unhex(text, Math.floor(String(text).length / 2));
}

/** A whole number of 64 bits. One that a double does not keep comes as a text. */
function large(value) {
  const isRounded = typeof value === "number" && !Number.isSafeInteger(value);
  if (isRounded) throw new Unable("This browser rounds the receipt's numbers: take a newer one.");
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setBigUint64(0, BigInt(value));
  return bytes;
}

function sha256(bytes) {
  return new Sha256().update(bytes).digest();
}

/** A node of a tree: a leaf has the tag 0, and one over two others the tag 1. */
function tagged(tag, ...hashes) {
  return sha256(joined(Uint8Array.of(tag), ...hashes));
}

/** The bit of a hash at a depth, from its beginning. */
function bit(hash, depth) {
  return (hash[depth >> 3] >> (7 - (depth % 8))) & 1;
}

// Proofs of the chain of contracts: that a block's state has an entry or lacks it, and that a block has a receipt.
//
// Both lead to the block's header, which its sequencer signs. `bowline verify state-proof` checks the first one on the command line.

import { type Bytes, VerificationError } from "bowline-ves";
import { checkFormat, concat, hex, isSigned, sha256, sized, u32, unhex } from "bowline-ves/signing";
import { isObject } from "../api/json";
import type { Schema } from "../api/types";
import { bare, type Show, type Step, Steps, type Trusted, Unable } from "./steps";

const VERSION = 1;
/** Bytes of an encoded header, and of one with its signature. */
const [HEADER_BYTES, SIGNED_BYTES] = [265, 329];
/** Bits of a key's hash, each of which is a step down the tree. */
const PATH_MAX = 256;

export type BlockReceipt = Omit<Schema["ChainReceipt"], "height">;

interface StateProof {
  version: number;
  key: string;
  value?: string | null;
  path: string[];
  other?: { key_hash: string; value_hash: string } | null;
}

/** Whether a document is a proof of a state, alone or with its block's header. */
export function hasStateProof(document: Record<string, unknown>): boolean {
  const proof = document.proof ?? document;
  return isObject(proof) && typeof proof.key === "string" && Array.isArray(proof.path);
}

/** Checks a proof of a state against the header that came with it, or against a state root that the person knows. */
export async function ofStateProof(document: Record<string, unknown>, trusted: Trusted, steps: Steps): Promise<void> {
  const proof = (document.proof ?? document) as StateProof;
  const given = document.header ?? document.signedHeader;
  const header = given ? readHeader(String(isObject(given) ? given.signedHeader : given)) : undefined;
  if (!header && trusted.roots.length === 0) throw new Unable("The proof has no block header. Enter a trusted state root.");
  const entry = entryOf(bytesOf(proof.key));
  await steps.take(proof.value === null ? `The state does not contain ${entry}` : `The state contains ${entry}`, () => {
    const root = stateRoot(proof);
    const led = `the proof leads to the root ${root}`;
    if (header && root !== header.stateRoot) throw new VerificationError(`${led}, and the header has ${header.stateRoot}`);
    if (trusted.roots.length > 0 && !trusted.roots.includes(root))
      throw new VerificationError(`${led}, which is not in your trusted list`);
    return proof.value == null ? `root ${root}` : `value ${textOrHex(bytesOf(proof.value))}, root ${root}`;
  });
  if (header) await ofHeader(header, trusted, steps);
}

/** Checks that a block has this receipt. Its header has a root over all of them: `receipts` are all, in their order. */
export function checkBlockReceipt(
  { header, receipts, receipt }: { header: string; receipts: BlockReceipt[]; receipt: BlockReceipt },
  trusted: Trusted,
  show: Show,
): Promise<Step[]> {
  return Steps.of(show, async (steps) => {
    const read = readHeader(header);
    await steps.take("The block contains this receipt", () => {
      const root = receiptsRoot(receipts);
      if (root !== read.receiptsRoot)
        throw new VerificationError(`the block's receipts have the root ${root}, and its header has ${read.receiptsRoot}`);
      const own = receipts.find((one) => one.hash === receipt.hash);
      if (!own || hex(receiptHash(own)) !== hex(receiptHash(receipt)))
        throw new VerificationError("the block has another receipt in its place");
      return `one of ${receipts.length} under the root ${root}`;
    });
    await ofHeader(read, trusted, steps);
  });
}

async function ofHeader(
  { chain, height, sequencer, hash, signature }: ReturnType<typeof readHeader>,
  trusted: Trusted,
  steps: Steps,
) {
  const isPinned = trusted.keys.length > 0;
  const signed = async () => {
    if (!(await isSigned(unhex(sequencer, 32), hash, signature)))
      throw new VerificationError("the sequencer's signature on the header is invalid");
    if (isPinned && !trusted.keys.includes(sequencer))
      throw new VerificationError(`the key ${sequencer} signed it, which is not in your trusted list`);
    return `chain ${chain}, key ${sequencer}`;
  };
  await steps.take(`The sequencer signed the header of block ${height}`, signed, { isPinned });
  if (!isPinned) steps.open(`Anyone may sign a header. Compare the sequencer's key with a trusted copy: ${sequencer}`);
}

/** A signed header from its hex: one version byte, fields of fixed length, and the signature. */
function readHeader(text: string) {
  checkFormat("block header", Number.parseInt(bare(text).slice(0, 2), 16), VERSION);
  const bytes = unhex(text, SIGNED_BYTES);
  if (bytes[0] !== VERSION) throw new VerificationError(`the header has version ${bytes[0]}, but this page supports ${VERSION}`);
  const hashAt = (start: number) => hex(bytes.subarray(start, start + 32));
  const chain = String.fromCharCode(...bytes.subarray(1, 65)).replace(/\0+$/, "");
  if (!/^[a-z0-9._-]+$/.test(chain)) throw new VerificationError("the header has no valid chain ID");
  return {
    chain,
    height: String(new DataView(bytes.buffer).getBigUint64(65)),
    receiptsRoot: hashAt(137),
    stateRoot: hashAt(169),
    sequencer: hashAt(221),
    hash: sha256("BOWLINE_CHAIN_HEADER_V1", bytes.subarray(0, HEADER_BYTES)),
    signature: bytes.subarray(HEADER_BYTES),
  };
}

/** The root of a state that has what the proof says. */
function stateRoot(proof: StateProof): string {
  checkFormat("state proof", proof.version, VERSION);
  if (proof.version !== VERSION)
    throw new VerificationError(`the proof has version ${proof.version}, but this page supports ${VERSION}`);
  if (proof.path.length > PATH_MAX) throw new VerificationError("the path is longer than a key's hash");
  const keyHash = sha256("", bytesOf(proof.key));
  const climb = (node: Bytes, text: string, depth: number) =>
    bit(keyHash, depth) === 1 ? tagged(1, unhex(text, 32), node) : tagged(1, node, unhex(text, 32));
  return hex(proof.path.reduceRight(climb, endOf(keyHash, proof)));
}

/** What lies at the path's end: the entry, nothing, or the leaf of another key. */
function endOf(keyHash: Bytes, { value, path, other }: StateProof): Bytes {
  if (value === undefined) throw new VerificationError("the proof does not say whether there is a value");
  if (value !== null) {
    if (other) throw new VerificationError("the proof claims both inclusion and exclusion");
    return tagged(0, keyHash, sha256("", bytesOf(value)));
  }
  if (!other) return new Uint8Array(32);
  const otherHash = unhex(other.key_hash, 32);
  if (hex(otherHash) === hex(keyHash)) throw new VerificationError("the exclusion proof contains the key itself");
  if (path.some((_, depth) => bit(otherHash, depth) !== bit(keyHash, depth)))
    throw new VerificationError("the other key's leaf is not on this key's path");
  return tagged(0, otherHash, unhex(other.value_hash, 32));
}

/** The root over a block's receipts; the last one of an odd number goes up alone. */
export function receiptsRoot(receipts: BlockReceipt[]): string {
  let nodes = receipts.map((receipt) => tagged(0, receiptHash(receipt)));
  while (nodes.length > 1) {
    const level = nodes;
    nodes = level.flatMap((left, index) => {
      const right = level[index + 1];
      return index % 2 === 1 ? [] : [right ? tagged(1, left, right) : left];
    });
  }
  return hex(nodes[0] ?? new Uint8Array(32));
}

/** The hash of a receipt as the API gives it. The wording of a failure is not part of it. */
export function receiptHash({
  hash,
  index,
  gasUsed,
  fee,
  success,
  return: returned,
  code,
  events,
  operations,
}: BlockReceipt): Bytes {
  const outcome = success
    ? [Uint8Array.of(1), sized(bytesOf(returned ?? ""))]
    : [Uint8Array.of(0), u32((code ?? 0) >>> 0), sized("")];
  const reports = events.map((one) => concat(sized(one.contract), sized(one.type), sized(bytesOf(one.data))));
  const figures = [Uint8Array.of(VERSION), unhex(hash, 32), u32(index), large(gasUsed), large(fee)];
  const lists = [u32(reports.length), ...reports, u32(operations.length), ...operations.map(operation)];
  return sha256("BOWLINE_CHAIN_RECEIPT_V1", ...figures, ...outcome, ...lists);
}

function operation({ type, contract, account, value, amount }: Schema["OutsideOperation"]): Bytes {
  const names = [sized(contract), sized(account)];
  if (type === "writeData") return concat(Uint8Array.of(0), ...names, sized(bytesOf(value)));
  if (type === "sendTokens") return concat(Uint8Array.of(1), ...names, sized(value), large(amount));
  if (type === "updateAuth") return concat(Uint8Array.of(2), ...names, sized(value));
  throw new Unable(`Unsupported operation ${type}.`);
}

/** An entry's key in words: the first byte says what kind of entry it is. */
function entryOf(key: Bytes): string {
  const rest = key.subarray(1);
  const kind = String.fromCharCode(key[0] ?? 0);
  if (kind === "a") return `the account ${hex(rest)}`;
  if (kind === "c") return `the contract ${textOrHex(rest)}`;
  const end = 2 + 256 * (rest[0] ?? 0) + (rest[1] ?? 0);
  return kind === "s" && rest.length >= end
    ? `${textOrHex(rest.subarray(end))} of ${textOrHex(rest.subarray(2, end))}`
    : hex(key);
}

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

/** A whole number of 64 bits; one that a double would round comes as a `Verbatim`. */
function large(value: unknown): Bytes {
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setBigUint64(0, BigInt(String(value)));
  return bytes;
}

/** A node of a tree: a leaf has the tag 0, and one over two others the tag 1. */
function tagged(tag: number, ...hashes: Bytes[]): Bytes {
  return sha256("", Uint8Array.of(tag), ...hashes);
}

function bit(hash: Bytes, depth: number): number {
  return ((hash[depth >> 3] ?? 0) >> (7 - (depth % 8))) & 1;
}

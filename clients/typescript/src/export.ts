// The offline verifier of an export: every hash, signature, receipt, number and commitment, and the file as a whole.
//
// It reads line by line, and holds 32 bytes for each event that no commitment has covered yet. Without pinned keys the file
// vouches for itself: then it is shown to be whole and consistent, and not who made it.

import { sha256 as digest } from "@noble/hashes/sha2.js";

import { parseStored } from "./canonical.js";
import { type Erasure, verifyErasure } from "./erasure.js";
import { type Commitment, type Receipt, leafHash, merkleRoot, verifyCommitment, verifyReceipt } from "./proofs.js";
import {
  type Bytes,
  type SignedEvent,
  type Stream,
  VerificationError,
  checkEventFormat,
  checkFormat,
  concat,
  hex,
  unhex,
  verifyEvent,
} from "./signing.js";
import { type KeySuccession, followSuccessions } from "./succession.js";

const members = (names: string): ReadonlySet<string> => new Set(names.split(" "));
const HEADER = members("bowline_export tenant_id store_id sequence_start sequence_end event_count exported_at sequencer_keys");
const HEADER_3: ReadonlySet<string> = new Set([...HEADER, "key_successions"]);
const EVENT = members(
  "ves_version event_id tenant_id store_id source_agent_id agent_key_id entity_type entity_id event_type created_at " +
    "payload_kind payload payload_encrypted payload_plain_hash payload_cipher_hash agent_signature agent_signature_scheme " +
    "sequence_number sequenced_at command_id base_version payload_removed",
);
const HYBRID_EVENT: ReadonlySet<string> = new Set([...EVENT, "agent_signature_bundle"]);
const RECEIPT = members(
  "sequencerId eventId sequenceNumber sequencedAt receiptHash signatureAlg sequencerSignature sequencerKeyVersion " +
    "receiptSignatureScheme tenantId storeId attestation",
);
const COMMITMENT = members(
  "batch_id tenant_id store_id ves_version tree_depth leaf_count padded_leaf_count merkle_root prev_state_root " +
    "new_state_root sequence_start sequence_end committed_at corrects",
);

/** The first fault of an export. */
export class ExportError extends VerificationError {
  override name = "ExportError";

  constructor(
    problem: string,
    /** Counted from 1. */
    readonly line: number,
    /** The event that is wrong or missing, if it is one. */
    readonly sequenceNumber?: number,
    options?: { cause?: unknown },
  ) {
    super(`${sequenceNumber === undefined ? "" : `event ${sequenceNumber}, `}line ${line}: ${problem}`, options);
  }
}

/** The contents of a valid export. */
export interface ExportReport {
  readonly stream: Stream;
  readonly sequenceStart: number;
  /** One less than `sequenceStart` if there are no events. */
  readonly sequenceEnd: number;
  /** The stream's last number at that time, as the file claims. */
  readonly headSequence: number;
  /** Commitments and corrections in their order. */
  readonly commitments: readonly Commitment[];
  /** Ids of commitments that a correction of the file replaces. */
  readonly corrected: readonly string[];
  /** Whether you gave the sequencer's keys. If not, the file vouches for its own receipts. */
  readonly sequencerKeysPinned: boolean;
  /** The sequencers' keys of the file, by `SEQUENCER:VERSION`. */
  readonly sequencerKeys: ReadonlyMap<string, Bytes>;
  /** The agents' keys of the file, by `AGENT:KEYID`. */
  readonly agentKeys: ReadonlyMap<string, Bytes>;
  /** Members that no signature and no root covers, such as `event.command_id`, with their counts: the file's author chose them. */
  readonly unproven: ReadonlyMap<string, number>;
  /** The verified erasures of the file's events. */
  readonly erasures: readonly Erasure[];
}

/** Keys that you know. */
export interface KnownKeys {
  /** The only ones that may have signed receipts. */
  readonly sequencerKeys?: readonly Bytes[];
  /** Whether their successors may have signed too; true by default. Set it to false if a key has leaked. */
  readonly trustSuccessors?: boolean;
  /** Agents' keys, by `AGENT:KEYID`. */
  readonly agentKeys?: ReadonlyMap<string, Bytes>;
}

interface Header extends Stream {
  readonly bowline_export: number;
  readonly sequence_start: number;
  readonly sequence_end: number;
  readonly event_count: number;
  readonly sequencer_keys: readonly { key_version: number; sequencer_id: string; public_key: string }[];
  readonly key_successions?: readonly KeySuccession[];
}

interface End {
  readonly event_count: number;
  readonly head_sequence: number;
  readonly content_hash: string;
}

type Sequenced = SignedEvent & { readonly sequence_number: number; readonly sequenced_at: string };

/** Every kind of line after the header. */
interface Line {
  readonly agent_key?: { agent_id: string; agent_key_id: number; public_key: string };
  readonly event?: Sequenced;
  readonly receipt?: Receipt;
  readonly commitment?: Commitment;
  readonly end?: End;
  readonly erasure?: SignedEvent;
}

/**
 * Verifies an export from its bytes, such as `client.export(stream)` or `createReadStream(file)`. Throws an `ExportError` with
 * the first fault.
 */
export async function verifyExport(
  chunks: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
  known: KnownKeys = {},
): Promise<ExportReport> {
  const content = digest.create();
  const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
  let verifier: Verifier | undefined;
  let report: ExportReport | undefined;
  let number = 0;
  for await (const [position, bytes] of originalLines(chunks)) {
    if (report) throw new ExportError("the file goes on after its end line", position);
    if (bytes.at(-1) !== 0x0a) break;
    number = position;
    let text = "";
    try {
      text = decoder.decode(bytes);
      const warnings: string[] = [];
      const value = parseStored(text, (problem) => warnings.push(problem)) as unknown;
      if (warnings[0] !== undefined) verifier?.noteAmbiguous(value as Line, warnings[0]);
      if (verifier === undefined) {
        verifier = new Verifier(value as Header, known);
        await verifier.acceptSequencers();
      } else if ((value as Line).end && Object.keys(value as Line).length === 1) {
        report = verifier.close((value as Line).end as End, new Uint8Array(content.clone().digest()));
      } else {
        await verifier.take(value as Line, number);
      }
    } catch (error) {
      if (error instanceof ExportError || !(error instanceof Error)) throw error;
      throw new ExportError(error.message, number, text.startsWith('{"event"') ? verifier?.next : undefined, { cause: error });
    }
    content.update(bytes);
  }
  if (report) return report;
  verifier?.chain.finish(false);
  throw new ExportError("the file is cut off", number);
}

const UTF16_STARTS = ["255,254", "254,255", "123,0", "0,123"];
const UTF8_MARK = "239,187,191";
const WHITESPACE: ReadonlySet<number | undefined> = new Set([0x09, 0x0a, 0x0c, 0x0d, 0x20]);

/** Numbers the lines and undoes what an editor changes between values. A truncated line stays unterminated. */
async function* originalLines(chunks: AsyncIterable<Uint8Array> | Iterable<Uint8Array>): AsyncGenerator<[number, Uint8Array]> {
  let number = 0;
  for await (let line of lines(chunks)) {
    number += 1;
    if (number === 1) {
      if (UTF16_STARTS.includes(line.subarray(0, 2).join())) {
        throw new ExportError("the file was saved as UTF-16; convert it to UTF-8 and verify it again", 1);
      }
      if (line.subarray(0, 3).join() === UTF8_MARK) line = line.subarray(3);
    }
    let length = line.length;
    while (WHITESPACE.has(line[length - 1])) length -= 1;
    if (length === 0) continue;
    const value = line.subarray(0, length);
    yield [number, line.at(-1) === 0x0a || isJson(value) ? concat(value, Uint8Array.of(0x0a)) : value];
  }
}

function isJson(line: Uint8Array): boolean {
  try {
    JSON.parse(new TextDecoder().decode(line));
    return true;
  } catch {
    return false;
  }
}

/** Lines with their ends; the last one may lack it. */
async function* lines(chunks: AsyncIterable<Uint8Array> | Iterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  let open: Uint8Array[] = [];
  for await (const chunk of chunks) {
    let start = 0;
    for (let end = chunk.indexOf(0x0a); end >= 0; end = chunk.indexOf(0x0a, start)) {
      yield concat(...open, chunk.subarray(start, end + 1));
      open = [];
      start = end + 1;
    }
    if (start < chunk.length) open.push(chunk.slice(start));
  }
  if (open.length > 0) yield concat(...open);
}

/** The state between two lines. */
class Verifier {
  readonly chain = new Chain();
  readonly #header: Header;
  readonly #known: KnownKeys;
  readonly #sequencers = new Map<string, Bytes>();
  readonly #agents = new Map<string, Bytes>();
  readonly #unusedAgents = new Set<string>();
  readonly #unproven = new Map([
    ["header.exported_at", 1],
    ["end.head_sequence", 1],
  ]);
  readonly #erasures: Erasure[] = [];
  /** The erasure that the next event must match. */
  #pendingErasure: SignedEvent | undefined;
  #leaves: Bytes[] = [];
  next: number;

  constructor(header: Header, known: KnownKeys) {
    checkFormat("export", header.bowline_export, 3);
    const allowed = header.bowline_export === 3 ? HEADER_3 : HEADER;
    if (![1, 2, 3].includes(header.bowline_export) || stranger(header, allowed) !== undefined) {
      throw new VerificationError("not the header of an export of version 1 to 3");
    }
    const { sequence_start: start, sequence_end: end, event_count: count } = header;
    if (!(start >= 1 && count >= 0 && end - start + 1 === count)) {
      throw new VerificationError("the number of events does not fit the range");
    }
    this.#header = header;
    this.#known = known;
    this.next = start;
  }

  async acceptSequencers(): Promise<void> {
    const { sequencerKeys = [], trustSuccessors = true } = this.#known;
    const successions = this.#header.key_successions ?? [];
    const followed = await followSuccessions(sequencerKeys, successions);
    const trusted = (trustSuccessors ? followed : sequencerKeys).map(hex);
    for (const record of this.#header.sequencer_keys) {
      const key = unhex(record.public_key, 32);
      if (trusted.length > 0 && !trusted.includes(hex(key))) {
        // After a rotation, an untrusted key is an error only where it signed.
        if (successions.length > 0) continue;
        throw new VerificationError(`sequencer key version ${record.key_version} is not one of the given keys`);
      }
      this.#sequencers.set(`${record.sequencer_id}:${record.key_version}`, key);
    }
  }

  async take(line: Line, number: number): Promise<void> {
    const names = Object.keys(line).sort().join();
    if (names === "agent_key" && line.agent_key) this.#agentKey(line.agent_key);
    else if (names === "event,receipt" && line.event && line.receipt) await this.#event(line.event, line.receipt, number);
    else if (names === "commitment" && line.commitment) this.#commitment(line.commitment, number);
    else if (names === "erasure" && line.erasure) this.#erasure(line.erasure);
    else throw new VerificationError("expected one of agent_key, event with receipt, commitment, end, erasure");
  }

  /** The release that accepted ambiguous payloads never issued an attestation with a path. */
  noteAmbiguous({ receipt }: Line, problem: string): void {
    if (!receipt || receipt.attestation.path?.length) throw new VerificationError(problem);
    this.#unproven.set("event.ambiguous_payload", (this.#unproven.get("event.ambiguous_payload") ?? 0) + 1);
  }

  #erasure(record: SignedEvent): void {
    if (this.#header.bowline_export < 3) throw new VerificationError("an erasure requires format version 3");
    if (this.#pendingErasure || this.next > this.#header.sequence_end) {
      throw new VerificationError("an erasure must be followed by its event");
    }
    this.#pendingErasure = record;
  }

  #agentKey(record: NonNullable<Line["agent_key"]>): void {
    const name = `${record.agent_id}:${record.agent_key_id}`;
    const key = unhex(record.public_key, 32);
    const others = [this.#known.agentKeys?.get(name), this.#agents.get(name)];
    if (others.some((other) => other !== undefined && hex(other) !== hex(key))) {
      throw new VerificationError(`key ${record.agent_key_id} of agent ${record.agent_id} is not the known one`);
    }
    if (!this.#agents.has(name)) this.#unusedAgents.add(name);
    this.#agents.set(name, key);
  }

  async #event(event: Sequenced, receipt: Receipt, line: number): Promise<void> {
    checkEventFormat(event, receipt);
    const { sequence_number: found } = event;
    const due = this.next;
    const end = this.#header.sequence_end;
    if (found > due && due <= end) throw new ExportError(`is missing; ${found} stands in its place`, line, due);
    if (found !== due || due > end) throw new ExportError(`stands where ${due} is due`, line, found);
    const unknown = stranger(event, event.agent_signature_scheme === 3 ? HYBRID_EVENT : EVENT) ?? stranger(receipt, RECEIPT);
    if (unknown !== undefined) throw new VerificationError(`it has a member \`${unknown}\`, which no signature covers`);
    this.#isOfStream(event);
    const name = `${event.source_agent_id}:${event.agent_key_id}`;
    const agentKey = this.#agents.get(name) ?? this.#known.agentKeys?.get(name);
    if (!agentKey) throw new VerificationError("the file has no key of its agent before it");
    this.#unusedAgents.delete(name);
    if (this.#pendingErasure) {
      this.#erasures.push(await verifyErasure({ ...event, erasure: this.#pendingErasure }, this.#sequencers.values(), agentKey));
      this.#pendingErasure = undefined;
      this.#unproven.set("event.erased_payload", this.#erasures.length);
    } else {
      await verifyEvent(event, agentKey);
      this.#noteUnproven("event", event, ["payload_removed"]);
    }
    await verifyReceipt(receipt, event, this.#sequencers);
    if (receipt.sequenceNumber !== found || receipt.sequencedAt !== event.sequenced_at) {
      throw new VerificationError("event and receipt differ in number or time");
    }
    const controls = event.ves_version === 2 ? [] : ["command_id", "base_version"];
    this.#noteUnproven("event", event, [...controls, "agent_signature_bundle"]);
    this.#leaves.push(leafHash(event, due));
    this.next += 1;
  }

  #commitment(commitment: Commitment, line: number): void {
    const { sequence_start: first, sequence_end: last } = this.#header;
    checkFormat("VES", commitment.ves_version, 1);
    if (stranger(commitment, COMMITMENT) !== undefined) {
      throw new VerificationError("the commitment has a member that the format does not have");
    }
    if (commitment.sequence_end >= this.next && this.next <= last) {
      throw new ExportError("is missing; a commitment over it follows", line, this.next);
    }
    this.#isOfStream(commitment);
    this.#noteUnproven("commitment", commitment, ["batch_id", "committed_at"]);
    if (commitment.corrects) {
      this.chain.correct(commitment, commitment.corrects, line, first, this.next, this.next > last);
    } else {
      this.chain.extend(commitment, line, this.#leaves, this.next);
      this.#leaves = [];
    }
  }

  close(end: End, contentHash: Bytes): ExportReport {
    const { tenant_id, store_id, sequence_start: sequenceStart, sequence_end: sequenceEnd } = this.#header;
    if (this.next <= sequenceEnd) throw new VerificationError(`event ${this.next} is missing; the end line follows`);
    if (end.event_count !== this.next - sequenceStart || !(end.head_sequence >= sequenceEnd)) {
      throw new VerificationError("the end line does not fit the events");
    }
    if (this.#unusedAgents.size > 0) throw new VerificationError("an agent's key signed no event of the file");
    this.chain.finish(end.head_sequence === sequenceEnd);
    if (hex(unhex(end.content_hash, 32)) !== hex(contentHash)) {
      throw new VerificationError("every part is right, but the bytes are not the written ones");
    }
    const read = [...this.chain.byId.values()];
    return {
      stream: { tenant_id, store_id },
      sequenceStart,
      sequenceEnd,
      headSequence: end.head_sequence,
      commitments: read.map((one) => one.commitment),
      corrected: read.filter((one) => one.isCorrected).map((one) => one.commitment.batch_id),
      sequencerKeysPinned: (this.#known.sequencerKeys ?? []).length > 0,
      sequencerKeys: this.#sequencers,
      agentKeys: this.#agents,
      unproven: this.#unproven,
      erasures: this.#erasures,
    };
  }

  #noteUnproven(part: string, value: object, members: readonly string[]): void {
    for (const name of members.filter((member) => member in value).map((member) => `${part}.${member}`)) {
      this.#unproven.set(name, (this.#unproven.get(name) ?? 0) + 1);
    }
  }

  #isOfStream(of: Stream): void {
    if (of.tenant_id !== this.#header.tenant_id || of.store_id !== this.#header.store_id) {
      throw new VerificationError("it is of another stream");
    }
  }
}

/** A commitment of the file. */
interface Read {
  readonly commitment: Commitment;
  readonly line: number;
  readonly problem: string | undefined;
  /** The root of the file's events in its range; none if the file does not hold them. */
  readonly root: Bytes | undefined;
  isCorrected: boolean;
}

/** The commitments read so far. A wrong one is a fault only if no correction of the file replaces it. */
class Chain {
  readonly byId = new Map<string, Read>();
  #last: Read | undefined;
  #committedEnd: number | undefined;
  /** The line of the first correction whose predecessor is not in the file. */
  #detached: number | undefined;

  extend(commitment: Commitment, line: number, leaves: readonly Bytes[], due: number): void {
    const count = due - commitment.sequence_start;
    if (this.#committedEnd !== undefined && this.#committedEnd + 1 !== commitment.sequence_start) {
      throw new VerificationError(`the commitment starts at ${commitment.sequence_start} after ${this.#committedEnd}`);
    }
    if (commitment.sequence_end + 1 !== due || !(count > 0 && count <= leaves.length)) {
      throw new VerificationError("the commitment is not over the events before it");
    }
    this.#committedEnd = commitment.sequence_end;
    this.#link(commitment, line, merkleRoot(leaves.slice(-count)));
  }

  correct(commitment: Commitment, corrects: string, line: number, first: number, due: number, allRead: boolean): void {
    if (commitment.sequence_end >= due) {
      throw new VerificationError("it corrects a commitment to events that have not come yet");
    }
    const wrong = this.byId.get(corrects);
    if (wrong) {
      const { sequence_start: start, sequence_end: end } = wrong.commitment;
      if (wrong.isCorrected || start !== commitment.sequence_start || end !== commitment.sequence_end) {
        throw new VerificationError("it corrects a commitment that has another range or another correction");
      }
      wrong.isCorrected = true;
    } else if (commitment.sequence_start >= first) {
      throw new VerificationError("it corrects a commitment that is not in the file");
    }
    if (allRead && !this.#last?.problem && !this.#continues(commitment)) {
      // Its predecessor lies beyond the file's range, where the file does not reach the head.
      this.#detached ??= line;
      this.#keep({ commitment, line, root: wrong?.root, problem: fault(commitment, wrong?.root), isCorrected: false });
    } else {
      this.#link(commitment, line, wrong?.root);
    }
  }

  finish(reachesHead: boolean): void {
    for (const { problem, isCorrected, line } of this.byId.values()) {
      if (problem !== undefined && !isCorrected) throw new ExportError(`the commitment is wrong: ${problem}`, line);
    }
    if (reachesHead && this.#detached !== undefined) {
      throw new ExportError("the correction does not continue the commitment before it", this.#detached);
    }
  }

  #link(commitment: Commitment, line: number, root: Bytes | undefined): void {
    let problem = fault(commitment, root);
    if (!problem && !this.#last && commitment.sequence_start === 1 && /[^0]/.test(commitment.prev_state_root)) {
      problem = "the first commitment's previous state root is not zero";
    }
    // A wrong commitment's state root does not bind the next one, which was built on the right root.
    if (!problem && this.#last && !this.#last.problem && !this.#continues(commitment)) {
      problem = "it does not continue the chain";
    }
    this.#last = { commitment, line, root, problem, isCorrected: false };
    this.#keep(this.#last);
  }

  #continues(commitment: Commitment): boolean {
    return this.#last?.commitment.new_state_root === commitment.prev_state_root;
  }

  #keep(read: Read): void {
    if (this.byId.has(read.commitment.batch_id)) {
      throw new VerificationError("a commitment's id stands in the file twice");
    }
    this.byId.set(read.commitment.batch_id, read);
  }
}

function fault(commitment: Commitment, root: Bytes | undefined): string | undefined {
  try {
    verifyCommitment(commitment);
  } catch (error) {
    if (error instanceof VerificationError) return error.message;
    throw error;
  }
  const isRight = root === undefined || hex(root) === hex(unhex(commitment.merkle_root, 32));
  return isRight ? undefined : `the events have the Merkle root ${hex(root)}`;
}

function stranger(value: object, known: ReadonlySet<string>): string | undefined {
  return Object.keys(value).find((name) => !known.has(name));
}

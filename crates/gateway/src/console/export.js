// The check of an export: every hash, signature, receipt, number and commitment, and the file as a whole (docs/wire.md).
//
// It reads line by line, and holds 32 bytes for each event that no commitment has covered yet. Without known keys the file vouches
// for itself: then the check shows that it is whole and consistent, and not its author.

import { Fault, Sha256, Unable, hex, joined, unhex } from "./bytes.js";
import { parse } from "./json.js";
import {
  checkAgentSignature, checkCommitment, checkPayload, checkReceipt, keyName, leafHash, merkleRoot,
} from "./proofs.js";

const members = (names) => new Set(names.split(" "));
const HEADER = members("bowline_export tenant_id store_id sequence_start sequence_end event_count exported_at sequencer_keys");
const EVENT = members(
  "ves_version event_id tenant_id store_id source_agent_id agent_key_id entity_type entity_id event_type created_at " +
    "payload_kind payload payload_encrypted payload_plain_hash payload_cipher_hash agent_signature agent_signature_scheme " +
    "sequence_number sequenced_at command_id base_version payload_removed",
);
const RECEIPT = members(
  "sequencerId eventId sequenceNumber sequencedAt receiptHash signatureAlg sequencerSignature sequencerKeyVersion " +
    "receiptSignatureScheme tenantId storeId attestation",
);
const COMMITMENT = members(
  "batch_id tenant_id store_id ves_version tree_depth leaf_count padded_leaf_count merkle_root prev_state_root " +
    "new_state_root sequence_start sequence_end committed_at corrects",
);

/** The first fault of an export; the event that is wrong or missing has its number here. */
export class ExportFault extends Fault {
  constructor(problem, line, sequenceNumber) {
    super(`${sequenceNumber === undefined ? "" : `event ${sequenceNumber}, `}line ${line}: ${problem}`);
    this.sequenceNumber = sequenceNumber;
  }
}

/**
 * Checks an export from its bytes, and returns what it holds. `sequencerKeys` are the only ones that may have signed receipts; the
 * file's own count if there are none. `onProgress` hears how many events are checked. Throws the first fault.
 */
export async function checkExport(chunks, { sequencerKeys = [], onProgress = () => undefined } = {}) {
  const content = new Sha256();
  const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
  let verifier;
  let report;
  let number = 0;
  for await (const bytes of lines(chunks)) {
    if (report) throw new ExportFault("the file goes on after its end line", number + 1);
    if (bytes.at(-1) !== 0x0a) break;
    number += 1;
    let text = "";
    try {
      text = decoder.decode(bytes);
      const value = parse(text);
      if (verifier === undefined) {
        verifier = new Verifier(value, sequencerKeys);
      } else if (value.end && Object.keys(value).length === 1) {
        report = verifier.close(value.end, content.digest());
      } else {
        await verifier.take(value, number);
        onProgress(verifier.checked, verifier.count);
      }
    } catch (error) {
      if (error instanceof ExportFault || error instanceof Unable) throw error;
      throw new ExportFault(error.message, number, text.startsWith('{"event"') ? verifier?.next : undefined);
    }
    if (!report) content.update(bytes);
  }
  if (report) return report;
  verifier?.chain.finish(false);
  throw new ExportFault("the file is cut off", number);
}

/** Lines with their ends; the last one may lack it. */
async function* lines(chunks) {
  let open = [];
  for await (const chunk of chunks) {
    let start = 0;
    for (let end = chunk.indexOf(0x0a); end >= 0; end = chunk.indexOf(0x0a, start)) {
      yield joined(...open, chunk.subarray(start, end + 1));
      open = [];
      start = end + 1;
    }
    if (start < chunk.length) open.push(chunk.slice(start));
  }
  if (open.length > 0) yield joined(...open);
}

/** The state between two lines. */
class Verifier {
  chain = new Chain();
  #header;
  #arePinned;
  #sequencers = new Map();
  #agents = new Map();
  #unusedAgents = new Set();
  #leaves = [];

  constructor(header, pinned) {
    if (header?.bowline_export !== 1 || stranger(header, HEADER) !== undefined) {
      throw new Fault("not the header of an export of version 1");
    }
    const { sequence_start: start, sequence_end: end, event_count: count } = header;
    if (!(start >= 1 && count >= 0 && end - start + 1 === count)) throw new Fault("the number of events does not fit the range");
    const known = pinned.map(hex);
    for (const record of header.sequencer_keys) {
      const key = unhex(record.public_key, 32);
      if (known.length > 0 && !known.includes(hex(key))) {
        throw new Fault(`sequencer key version ${record.key_version} is not one of the given keys`);
      }
      this.#sequencers.set(keyName(record.sequencer_id, record.key_version), key);
    }
    this.#header = header;
    this.#arePinned = known.length > 0;
    this.next = start;
    this.count = count;
  }

  /** Events so far. */
  get checked() {
    return this.next - this.#header.sequence_start;
  }

  async take(line, number) {
    const names = Object.keys(line).sort().join();
    if (names === "agent_key") this.#agentKey(line.agent_key);
    else if (names === "event,receipt") await this.#event(line.event, line.receipt, number);
    else if (names === "commitment") this.#commitment(line.commitment, number);
    else throw new Fault("expected one of agent_key, event with receipt, commitment, end");
  }

  #agentKey(record) {
    const name = keyName(record.agent_id, record.agent_key_id);
    const key = unhex(record.public_key, 32);
    const other = this.#agents.get(name);
    if (other !== undefined && hex(other) !== hex(key)) {
      throw new Fault(`key ${record.agent_key_id} of agent ${record.agent_id} is another one than before`);
    }
    if (other === undefined) this.#unusedAgents.add(name);
    this.#agents.set(name, key);
  }

  async #event(event, receipt, line) {
    const found = event.sequence_number;
    const due = this.next;
    const end = this.#header.sequence_end;
    if (found > due && due <= end) throw new ExportFault(`is missing; ${found} stands in its place`, line, due);
    if (found !== due || due > end) throw new ExportFault(`stands where ${due} is due`, line, found);
    const unknown = stranger(event, EVENT) ?? stranger(receipt, RECEIPT);
    if (unknown !== undefined) throw new Fault(`it has a member \`${unknown}\`, which no signature covers`);
    this.#isOfStream(event);
    const name = keyName(event.source_agent_id, event.agent_key_id);
    const agentKey = this.#agents.get(name);
    if (!agentKey) throw new Fault("the file has no key of its agent before it");
    this.#unusedAgents.delete(name);
    checkPayload(event);
    await checkAgentSignature(event, agentKey);
    await checkReceipt(receipt, event, this.#sequencers);
    if (receipt.sequenceNumber !== found || receipt.sequencedAt !== event.sequenced_at) {
      throw new Fault("event and receipt differ in number or time");
    }
    this.#leaves.push(leafHash(event, due));
    this.next += 1;
  }

  #commitment(commitment, line) {
    const { sequence_start: first, sequence_end: last } = this.#header;
    if (stranger(commitment, COMMITMENT) !== undefined) throw new Fault("the commitment has a member that the format does not have");
    if (commitment.sequence_end >= this.next && this.next <= last) {
      throw new ExportFault("is missing; a commitment over it follows", line, this.next);
    }
    this.#isOfStream(commitment);
    if (commitment.corrects) {
      this.chain.correct(commitment, line, { first, due: this.next, allRead: this.next > last });
    } else {
      this.chain.extend(commitment, line, this.#leaves, this.next);
      this.#leaves = [];
    }
  }

  close(end, contentHash) {
    const { tenant_id, store_id, sequence_start: start, sequence_end: last } = this.#header;
    if (this.next <= last) throw new Fault(`event ${this.next} is missing; the end line follows`);
    if (end.event_count !== this.next - start || !(end.head_sequence >= last)) throw new Fault("the end line does not fit the events");
    if (this.#unusedAgents.size > 0) throw new Fault("an agent's key signed no event of the file");
    this.chain.finish(end.head_sequence === last);
    if (hex(unhex(end.content_hash, 32)) !== hex(contentHash)) {
      throw new Fault("every part is right, but the bytes are not the written ones");
    }
    const read = [...this.chain.byId.values()];
    const shown = (keys) => [...keys].map(([name, key]) => ({ name, key: hex(key) }));
    return {
      tenantId: tenant_id,
      storeId: store_id,
      start,
      end: last,
      head: end.head_sequence,
      commitments: read.map((one) => one.commitment),
      corrected: read.filter((one) => one.isCorrected).map((one) => one.commitment.batch_id),
      sequencerKeys: shown(this.#sequencers),
      agentKeys: shown(this.#agents),
      arePinned: this.#arePinned,
    };
  }

  #isOfStream(of) {
    if (of.tenant_id !== this.#header.tenant_id || of.store_id !== this.#header.store_id) throw new Fault("it is of another stream");
  }
}

/** The commitments read so far. A wrong one is a fault only if no correction of the file replaces it. */
class Chain {
  byId = new Map();
  #last;
  #committedEnd;
  /** The line of the first correction whose predecessor is not in the file. */
  #detached;

  extend(commitment, line, leaves, due) {
    const count = due - commitment.sequence_start;
    if (this.#committedEnd !== undefined && this.#committedEnd + 1 !== commitment.sequence_start) {
      throw new Fault(`the commitment starts at ${commitment.sequence_start} after ${this.#committedEnd}`);
    }
    if (commitment.sequence_end + 1 !== due || !(count > 0 && count <= leaves.length)) {
      throw new Fault("the commitment is not over the events before it");
    }
    this.#committedEnd = commitment.sequence_end;
    this.#link(commitment, line, merkleRoot(leaves.slice(-count)));
  }

  correct(commitment, line, { first, due, allRead }) {
    if (commitment.sequence_end >= due) throw new Fault("it corrects a commitment to events that have not come yet");
    const wrong = this.byId.get(commitment.corrects);
    if (wrong) {
      const { sequence_start: start, sequence_end: end } = wrong.commitment;
      if (wrong.isCorrected || start !== commitment.sequence_start || end !== commitment.sequence_end) {
        throw new Fault("it corrects a commitment that has another range or another correction");
      }
      wrong.isCorrected = true;
    } else if (commitment.sequence_start >= first) {
      throw new Fault("it corrects a commitment that is not in the file");
    }
    if (allRead && !this.#last?.problem && !this.#continues(commitment)) {
      // Its predecessor lies beyond the file's range, where the file does not reach the head.
      this.#detached ??= line;
      this.#keep({ commitment, line, root: wrong?.root, problem: fault(commitment, wrong?.root), isCorrected: false });
    } else {
      this.#link(commitment, line, wrong?.root);
    }
  }

  finish(reachesHead) {
    for (const { problem, isCorrected, line } of this.byId.values()) {
      if (problem !== undefined && !isCorrected) throw new ExportFault(`the commitment is wrong: ${problem}`, line);
    }
    if (reachesHead && this.#detached !== undefined) {
      throw new ExportFault("the correction does not continue the commitment before it", this.#detached);
    }
  }

  #link(commitment, line, root) {
    let problem = fault(commitment, root);
    if (!problem && !this.#last && commitment.sequence_start === 1 && /[^0]/.test(commitment.prev_state_root)) {
      problem = "the first commitment's previous state root is not zero";
    }
    // A wrong commitment's state root does not bind the next one, which was built on the right root.
    if (!problem && this.#last && !this.#last.problem && !this.#continues(commitment)) problem = "it does not continue the chain";
    this.#last = { commitment, line, root, problem, isCorrected: false };
    this.#keep(this.#last);
  }

  #continues(commitment) {
    return this.#last?.commitment.new_state_root === commitment.prev_state_root;
  }

  #keep(read) {
    if (this.byId.has(read.commitment.batch_id)) throw new Fault("a commitment's id stands in the file twice");
    this.byId.set(read.commitment.batch_id, read);
  }
}

function fault(commitment, root) {
  try {
    checkCommitment(commitment);
  } catch (error) {
    if (error instanceof Fault) return error.message;
    throw error;
  }
  const isRight = root === undefined || hex(root) === hex(unhex(commitment.merkle_root, 32));
  return isRight ? undefined : `the events have the Merkle root ${hex(root)}`;
}

function stranger(value, known) {
  return Object.keys(value).find((name) => !known.has(name));
}

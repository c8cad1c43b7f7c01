// What a file proves: finds out what it is, and checks it step by step in this browser. Nothing of it is sent anywhere.

import { Fault, unhex } from "./bytes.js";
import { hasStateProof, ofStateProof } from "./chain_proofs.js";
import { checkExport } from "./export.js";
import { parse } from "./json.js";
import { checkAgentSignature, checkCommitment, checkPath, checkPayload, checkReceipt, keyName, leafHash } from "./proofs.js";
import { Steps } from "./steps.js";

const APPROVAL_PROOF = "bowline-approval-proof/1";
/** Larger files than this are read only if they are exports, which are read piece by piece. */
const DOCUMENT_BYTES_MAX = 64 * 1024 * 1024;
const EXPORT_BEGIN = '{"bowline_export"';

/**
 * Checks files that belong together. `trusted` has `keys` and `roots`, the sequencers' public keys and the Merkle roots that the person
 * knows, and `nodeKeys`, those that the node names, by their names. `show` gets all steps each time that one is added or goes on.
 */
export async function checkFiles(files, trusted, show) {
  const steps = new Steps(show);
  await steps.run(async () => {
    const documents = [];
    for (const file of files) {
      const begin = await file.slice(0, EXPORT_BEGIN.length).text();
      if (begin === EXPORT_BEGIN) {
        await ofExport(file, trusted, steps);
        continue;
      }
      if (file.size > DOCUMENT_BYTES_MAX) throw new Fault(`${file.name} has ${file.size} bytes, and is no export`);
      documents.push(await steps.take(`${file.name} is JSON that can be read in one way only`, async () => parse(await file.text())));
    }
    if (documents.length > 0) await ofDocuments(documents, trusted, steps);
  });
  return steps.list;
}

/** Checks one event of the API with its receipt, and its proof and commitment where there are any. */
export async function checkEvent({ event, proof, commitment }, trusted, show) {
  const steps = new Steps(show);
  await steps.run(async () => {
    await ofEvent(event, trusted, steps);
    if (proof) await ofProof(proof, event, commitment?.merkle_root, trusted, steps);
    if (commitment) await steps.take("The commitment's state root is the hash of its other fields", () => checkCommitment(commitment));
  });
  return steps.list;
}

async function ofExport(file, trusted, steps) {
  const keys = trusted.keys.map((key) => unhex(key, 32));
  let shownAt = 0;
  const onProgress = (checked, count) => {
    if (performance.now() - shownAt < 100) return;
    shownAt = performance.now();
    steps.progress(`${checked.toLocaleString()} of ${count.toLocaleString()} events are checked`);
  };
  const told = "Each event has its number, its payload's hash, its agent's signature and its receipt, and the file is whole";
  let report;
  await steps.take(told, async () => {
    report = await checkExport(pieces(file), { sequencerKeys: keys, onProgress });
    return `events ${report.start} to ${report.end} of store ${report.storeId}, tenant ${report.tenantId}`;
  });
  const { commitments, corrected } = report;
  if (commitments.length > 0) {
    const last = commitments.at(-1);
    const roots = "Each commitment has the Merkle root of its events, and continues the one before it";
    const replaced = corrected.length > 0 ? `, of which ${corrected.length} are corrected` : "";
    await steps.take(roots, () => `${commitments.length} commitments${replaced}; the last root is ${last.merkle_root}`);
    if (trusted.roots.length > 0) {
      await steps.take("A commitment of the file has a root that you know", () => {
        const known = commitments.find((one) => trusted.roots.includes(one.merkle_root.toLowerCase()));
        if (!known) throw new Fault("none of the file's roots is one that you gave");
        return `events ${known.sequence_start} to ${known.sequence_end} are those of your root`;
      });
    }
  } else {
    steps.open("No commitment covers the events yet, so that only the sequencer's signatures bind their order.");
  }
  if (report.arePinned) await steps.take("The receipts are signed with a key that you know", () => keysShown(report.sequencerKeys));
  else steps.open(`The file brings the sequencer's key itself. Compare it with the one that you know: ${keysShown(report.sequencerKeys)}`);
  if (report.agentKeys.length > 0) steps.open(`Whose the agents' keys are, the file can't say: ${keysShown(report.agentKeys)}`);
}

/** A file's bytes, piece by piece; not every browser iterates over a stream. */
async function* pieces(file) {
  const reader = file.stream().getReader();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    yield value;
  }
}

function keysShown(keys) {
  const shown = keys.slice(0, 5).map(({ name, key }) => `${key} (${name})`);
  return shown.join(", ") + (keys.length > 5 ? ` and ${keys.length - 5} more` : "");
}

async function ofDocuments(documents, trusted, steps) {
  const has = (member, lacks) =>
    documents.find((one) => one !== null && typeof one === "object" && member in one && !(lacks in one));
  const approval = documents.find((one) => one?.format === APPROVAL_PROOF);
  if (approval) return ofApproval(approval, trusted, steps);
  const state = documents.find(hasStateProof);
  if (state) return ofStateProof(state, trusted, steps);
  const event = has("agent_signature");
  const [receipt, proof, commitment] = [has("receiptHash"), has("proof_path"), has("new_state_root", "proof_path")];
  if (event) await ofEvent(receipt ? { ...event, receipt } : event, trusted, steps);
  if (commitment) {
    await steps.take("The commitment's state root is the hash of its other fields", () => checkCommitment(commitment));
  }
  if (event && proof) return ofProof(proof, event, undefined, trusted, steps);
  if (event || (commitment && !proof && !receipt)) return undefined;
  if (receipt || proof) throw new Fault("a receipt or a proof says something of one event: drop that event's file together with it");
  throw new Fault("this is no export, event, receipt, commitment or proof that this page knows");
}

async function ofEvent(event, trusted, steps) {
  await steps.take("The payload has the hash that the agent signed", () => checkPayload(event));
  const { receipt } = event;
  if (!receipt) return steps.open("The event has no receipt, so that its number is not proven.");
  await steps.take("The sequencer signed that this event has its number, and since when", async () => {
    await checkWithAny(receipt, event, trusted);
    const differ = event.sequence_number !== undefined && event.sequence_number !== receipt.sequenceNumber;
    if (differ) throw new Fault(`the event says ${event.sequence_number}, and the receipt ${receipt.sequenceNumber}`);
    return `number ${receipt.sequenceNumber}, ${receipt.sequencedAt}`;
  });
  if (trusted.keys.length === 0) {
    const name = keyName(receipt.sequencerId, receipt.sequencerKeyVersion);
    steps.open(`The node that this page comes from names the sequencer's key. Paste the one that you know to do without its word: ${name}`);
  }
  if (!trusted.agentKey) return steps.open("The agent's signature needs the agent's public key; an export has it.");
  return steps.take("The agent signed the event", () => checkAgentSignature(event, unhex(trusted.agentKey, 32)));
}

/** One of the known keys must have signed; or, without any, the one that the node names. */
async function checkWithAny(receipt, event, trusted) {
  if (trusted.keys.length === 0) return checkReceipt(receipt, event, trusted.nodeKeys);
  let fault;
  for (const key of trusted.keys) {
    try {
      const name = keyName(receipt.sequencerId, receipt.sequencerKeyVersion);
      return await checkReceipt(receipt, event, new Map([[name, unhex(key, 32)]]));
    } catch (error) {
      fault = error;
    }
  }
  throw fault;
}

async function ofProof(proof, event, nodeRoot, trusted, steps) {
  const { sequence_number: number, sequence_start: start, leaf_index: index, proof_path: path } = proof;
  const root = trusted.roots.find((known) => known === proof.merkle_root.toLowerCase()) ?? nodeRoot ?? proof.merkle_root;
  await steps.take("The event is a leaf under the Merkle root", () => {
    checkPath(leafHash(event, number), { number, start, index, path }, root);
    return `leaf ${index}, ${path.length} hashes up to ${root}`;
  });
  if (trusted.roots.includes(root.toLowerCase())) return undefined;
  if (trusted.roots.length > 0) throw new Fault("the proof's root is none of those that you gave");
  return steps.open("The root comes with the proof. Compare it with one that you kept, or with the anchor on a chain.");
}

async function ofApproval(proof, trusted, steps) {
  const commitments = new Map();
  await steps.take("The commitments hold in themselves", () => {
    for (const commitment of proof.commitments) {
      checkCommitment(commitment);
      if (trusted.roots.length > 0 && !trusted.roots.includes(commitment.merkle_root.toLowerCase())) {
        throw new Fault(`the root ${commitment.merkle_root} is none of those that you gave`);
      }
      commitments.set(commitment.batch_id, commitment);
    }
    return `${commitments.size} commitments`;
  });
  if (proof.events.length === 0) throw new Fault("the proof has no event");
  let before = 0;
  for (const [place, proven] of proof.events.entries()) {
    const { event } = proven;
    const told = `${event.payload?.actor?.name ?? "An unnamed person"}: ${event.event_type}`;
    const previous = before;
    await steps.take(told, () => ofApprovalEvent(proof, { proven, place, before: previous }, commitments, trusted));
    before = event.receipt.sequenceNumber;
  }
  if (trusted.keys.length === 0) steps.open("The file brings the sequencer's key itself: paste the one that you know.");
  if (trusted.roots.length === 0) steps.open("The file brings the Merkle roots itself: paste those that you know.");
  steps.open("Whether the workflow allowed each step is checked by `bowline verify approval FILE`, which follows its rules.");
  steps.open("Whether something was done later, and whose the people's keys are, no file can prove.");
}

async function ofApprovalEvent(proof, { proven, place, before }, commitments, trusted) {
  const { event, batch_id, leaf_index: index, path } = proven;
  const { payload, receipt } = event;
  checkPayload(event);
  await checkAgentSignature(event, unhex(payload.actor.key, 32));
  const isOfApproval = event.entity_type === "approval" && event.entity_id === proof.approval_id;
  if (!isOfApproval || event.source_agent_id !== payload.actor.id) throw new Fault("it is of another approval, or of another person");
  if (payload.seen.version !== place) throw new Fault(`it follows ${payload.seen.version} events, and the proof has ${place} before it`);
  const ofFile = proof.sequencer_keys[receipt.sequencerKeyVersion];
  if (trusted.keys.length === 0 && ofFile === undefined) throw new Fault("the sequencer's key is missing");
  await checkWithAny(receipt, event, { ...trusted, keys: trusted.keys.length > 0 ? trusted.keys : [ofFile] });
  const number = receipt.sequenceNumber;
  if (number <= before) throw new Fault("it is not behind the one before");
  const commitment = commitments.get(batch_id);
  const covers = commitment?.tenant_id === event.tenant_id && commitment.store_id === event.store_id && number <= commitment.sequence_end;
  if (!covers) throw new Fault("no commitment of the file covers it");
  checkPath(leafHash(event, number), { number, start: commitment.sequence_start, index, path }, commitment.merkle_root);
  return `event ${number}, ${receipt.sequencedAt}`;
}

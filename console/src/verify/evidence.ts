// What a file proves: this finds out what it is, and has the TypeScript client check it step by step. Nothing is sent anywhere.
//
// Hashes are taken of the bytes as they came, or of JSON that was read strictly.

import {
  type Bytes,
  type Commitment,
  type ExportReport,
  type Proof,
  parseStored,
  type Receipt,
  type SignedEvent,
  VerificationError,
  verifyCommitment,
  verifyErasure,
  verifyEvent,
  verifyExport,
  verifyPayload,
  verifyProof,
  verifyReceipt,
} from "bowline-ves";
import { checkFormat, hex, unhex } from "bowline-ves/signing";
import { isObject } from "../api/json";
import { APPROVAL_PROOFS, type ApprovalProof, ofApproval } from "./approval";
import { BUNDLE_FORMAT, type Bundle, ofBundle } from "./bundle";
import { hasStateProof, ofStateProof } from "./chain";
import { ofCheckpoint } from "./checkpoints";
import { describeErasure } from "./erasure";
import { keysFor } from "./keys";
import { bare, type Show, type Step, Steps, type Trusted, Unable } from "./steps";

/** A larger file is read only if it is an export, which is read piece by piece. */
const DOCUMENT_BYTES_MAX = 64 * 1024 * 1024;
const EXPORT_BEGIN = '{"bowline_export"';
/** Bytes of an export that are checked at a time, and milliseconds of work after which the page is drawn. */
const [PIECE_BYTES, DRAWN_EVERY_MS] = [32 * 1024, 100];
const STATE_ROOT = "The commitment's state root is the hash of its other fields";
const UNRECOGNIZED = "unrecognized file: expected an export, event, receipt, commitment or proof";
const UNRELATED =
  "These files cannot be verified together. Select one file, only exports, or one event with its receipt, proof and commitment.";

export type ProvenEvent = SignedEvent & { sequence_number?: number; receipt?: Receipt };

/** Checks files that belong together. The verdict covers all of them, so none may go unchecked. */
export function checkFiles(files: File[], trusted: Trusted, show: Show): Promise<Step[]> {
  return Steps.of(show, async (steps) => {
    const documents: unknown[] = [];
    const warnings: string[] = [];
    for (const file of files) {
      if (await isExport(file)) await ofExport(file, trusted, steps);
      else if (file.size > DOCUMENT_BYTES_MAX)
        throw new VerificationError(`${file.name} has ${file.size} bytes; only exports can be this large`);
      else
        await steps.take(`${file.name} is well-formed, unambiguous JSON`, async () =>
          documents.push(parseStored(await file.text(), (problem) => warnings.push(problem))),
        );
    }
    noteAmbiguous(warnings, documents, steps);
    if (documents.length === 0) return;
    if (!documents.every(isObject)) throw new VerificationError(UNRECOGNIZED);
    if (documents.length < files.length) throw new Unable(UNRELATED);
    await ofDocuments(documents, trusted, steps);
  });
}

/** Only the first release accepted ambiguous payloads. It had neither approvals nor attestations with a path. */
function noteAmbiguous([problem]: string[], documents: unknown[], steps: Steps) {
  if (problem === undefined) return;
  const isLater = (document: Record<string, unknown>) =>
    APPROVAL_PROOFS.includes(String(document.format)) ||
    String(document.format).startsWith(BUNDLE_FORMAT) ||
    ((document.receipt ?? document) as Partial<Receipt>).attestation?.path?.length;
  if (documents.filter(isObject).some(isLater)) throw new VerificationError(problem);
  steps.open(`Warning: ${problem}. The signature covers only the last value of a key and the nearest double of a number.`);
}

export interface EventEvidence {
  event: ProvenEvent;
  /** What `parseStored` reported about the event's payload. */
  warnings?: string[];
  proof?: Proof;
  commitment?: Commitment;
  /** The commitments from the person's checkpoint to the event's, or the other way round. */
  chain?: Commitment[];
}

/** Checks one event of the API with its receipt, and with its proof and commitment where there are any. */
export function checkEvent(
  { event, proof, commitment, chain = [], warnings = [] }: EventEvidence,
  trusted: Trusted,
  show: Show,
): Promise<Step[]> {
  return Steps.of(show, async (steps) => {
    noteAmbiguous(warnings, [event], steps);
    await ofEvent(event, trusted, steps);
    if (!proof || !commitment) return steps.open("No commitment covers the event yet.");
    await ofProof(proof, event, commitment.merkle_root, trusted, steps);
    await steps.take(STATE_ROOT, () => verifyCommitment(commitment));
    if (chain.length === 0) return ofCheckpoint([commitment], trusted.checkpoints, steps);
    await steps.take("The commitments between your last check and this event form an unbroken chain", () => {
      for (const [index, one] of chain.entries()) {
        verifyCommitment(one);
        const before = chain[index - 1];
        if (before && before.new_state_root !== one.prev_state_root)
          throw new VerificationError(`the chain breaks at event ${one.sequence_start}`);
      }
      const hasOwn = chain.some((one) => one.new_state_root === commitment.new_state_root);
      if (!hasOwn) throw new VerificationError("the event's commitment is not in the chain");
    });
    await ofCheckpoint(chain, trusted.checkpoints, steps);
  });
}

const ERASURES_SHOWN_MAX = 20;

async function ofExport(file: File, trusted: Trusted, steps: Steps): Promise<void> {
  const sequencerKeys = trusted.keys.map((key) => unhex(key, 32));
  let report!: ExportReport;
  await steps.take(
    "The file is complete, and all sequence numbers, payload hashes, signatures and receipts are valid",
    async () => {
      report = await verifyExport(pieces(file, steps), { sequencerKeys, trustSuccessors: false });
      return `events ${report.sequenceStart} to ${report.sequenceEnd} of store ${report.stream.store_id}, tenant ${report.stream.tenant_id}`;
    },
  );
  const { commitments, corrected, erasures } = report;
  if (erasures.length > 0) {
    const shown = erasures.slice(0, ERASURES_SHOWN_MAX).map(describeErasure);
    await steps.take("The sequencer signed each erasure", () => [`${erasures.length} in total`, ...shown].join(". "));
  }
  const valid = commitments.filter((one) => !corrected.includes(one.batch_id));
  const last = commitments.at(-1);
  if (last === undefined) steps.open("No commitment covers the events yet, so only the sequencer's signatures bind their order.");
  else {
    const replaced = corrected.length > 0 ? `, of which ${corrected.length} are corrected` : "";
    const told = "Each commitment has the Merkle root of its events, and continues the one before it";
    await steps.take(told, () => `${commitments.length} commitments${replaced}; the last root is ${last.merkle_root}`);
  }
  if (trusted.roots.length > 0) {
    await steps.take("A commitment in the file has a trusted root", () => {
      const known = valid.find((one) => trusted.roots.includes(bare(one.merkle_root)));
      if (!known) throw new VerificationError("the file contains no trusted root");
      return `events ${known.sequence_start} to ${known.sequence_end} match your root`;
    });
  }
  const keys = keysShown(report.sequencerKeys);
  if (report.sequencerKeysPinned) await steps.take("The receipts are signed with a trusted key", () => keys, { isPinned: true });
  else steps.open(`The sequencer's key comes from the file itself. Compare it with a trusted copy: ${keys}`);
  await ofCheckpoint(valid, trusted.checkpoints, steps);
  if (report.agentKeys.size > 0) steps.open(`The file can't show who owns the agents' keys: ${keysShown(report.agentKeys)}`);
  const unsigned = [...report.unproven.keys()].filter((name) => name !== "event.erased_payload");
  steps.open(`No signature covers these members, so the file's author chose them: ${unsigned.join(", ")}`);
}

async function* pieces(file: File, steps: Steps): AsyncGenerator<Uint8Array> {
  let drawnAt = performance.now();
  for (let start = 0; start < file.size; start += PIECE_BYTES) {
    yield new Uint8Array(await file.slice(start, start + PIECE_BYTES).arrayBuffer());
    if (performance.now() - drawnAt < DRAWN_EVERY_MS) continue;
    drawnAt = performance.now();
    steps.progress(`${Math.floor((100 * start) / file.size)} % verified`);
  }
}

function keysShown(keys: ReadonlyMap<string, Bytes>): string {
  const shown = [...keys].slice(0, 5).map(([name, key]) => `${hex(key)} (${name})`);
  return shown.join(", ") + (keys.size > 5 ? ` and ${keys.size - 5} more` : "");
}

async function ofDocuments(documents: Record<string, unknown>[], trusted: Trusted, steps: Steps): Promise<void> {
  // The checks themselves refuse a document that lacks a member.
  const having = <T>(member: string, lacking = "") =>
    documents.find((one) => member in one && !(lacking in one)) as T | undefined;
  for (const { format } of documents)
    checkFormat("approval proof", Number(/^bowline-approval-proof\/(\d+)$/.exec(String(format))?.[1]), APPROVAL_PROOFS.length);
  const bundle = documents.find((one) => String(one.format).startsWith(BUNDLE_FORMAT));
  if (bundle && documents.length > 1) throw new Unable("A bundle is verified on its own. Select only that file.");
  if (bundle) return ofBundle(bundle as unknown as Bundle, trusted, steps);
  const approval = documents.find((one) => APPROVAL_PROOFS.includes(String(one.format)));
  const state = documents.find(hasStateProof);
  if ((approval || state) && documents.length > 1) throw new Unable(UNRELATED);
  if (approval) return ofApproval(approval as unknown as ApprovalProof, trusted, steps);
  if (state) return ofStateProof(state, trusted, steps);
  const [event, receipt, proof] = [
    having<ProvenEvent>("agent_signature"),
    having<Receipt>("receiptHash"),
    having<Proof>("proof_path"),
  ];
  const commitment = having<Commitment>("new_state_root", "proof_path");
  if (!event && (receipt || proof)) {
    throw new VerificationError("a receipt or proof can only be verified with its event: select both files");
  }
  if (!event && !commitment) throw new VerificationError(UNRECOGNIZED);
  // Only a proof ties a commitment to the event.
  const checked: unknown[] = [event, receipt, proof, (proof || !event) && commitment];
  if (documents.some((one) => !checked.includes(one))) throw new Unable(UNRELATED);
  if (event?.receipt && receipt) await ofEvent(event, trusted, steps);
  if (event) await ofEvent(receipt ? { ...event, receipt } : event, trusted, steps);
  if (commitment) await steps.take(STATE_ROOT, () => verifyCommitment(commitment));
  if (event && proof) await ofProof(proof, event, (commitment ?? proof).merkle_root, trusted, steps);
}

async function ofEvent(event: ProvenEvent, trusted: Trusted, steps: Steps): Promise<void> {
  const isPinned = trusted.keys.length > 0;
  const keys = () => (isPinned ? trusted.keys.map((key) => unhex(key, 32)) : trusted.nodeKeys.values());
  if (event.erasure)
    await steps.take("The sequencer signed the payload's erasure", async () =>
      describeErasure(await verifyErasure(event, keys())),
    );
  else await steps.take("The payload has the hash that the agent signed", () => verifyPayload(event));
  const { receipt } = event;
  if (!receipt) return steps.open("The event has no receipt, so its number is not proven.");
  const signed = async () => {
    await verifyReceipt(receipt, event, isPinned ? await keysFor(receipt, trusted.keys) : trusted.nodeKeys);
    const number = event.sequence_number ?? receipt.sequenceNumber;
    if (number !== receipt.sequenceNumber)
      throw new VerificationError(`the event says ${number}, and the receipt ${receipt.sequenceNumber}`);
    return `number ${number}, ${receipt.sequencedAt}`;
  };
  await steps.take("The sequencer signed the event's sequence number and timestamp", signed, { isPinned });
  if (!isPinned) {
    const key = trusted.nodeKeys.get(`${receipt.sequencerId}:${receipt.sequencerKeyVersion}`) ?? new Uint8Array();
    steps.open(`The sequencer's key comes from the node itself. Compare it with a trusted copy: ${hex(key)}`);
  }
  const { agentKey } = trusted;
  if (!agentKey) return steps.open("Verifying the agent's signature requires its public key, which exports include.");
  await steps.take("The agent signed the event", async () => {
    const key = unhex(agentKey, 32);
    await (event.erasure ? verifyErasure(event, keys(), key) : verifyEvent(event, key));
  });
}

async function ofProof(proof: Proof, event: SignedEvent, root: string, trusted: Trusted, steps: Steps): Promise<void> {
  const isUnder = () => {
    verifyProof(proof, event, root);
    if (trusted.roots.length > 0 && !trusted.roots.includes(bare(root)))
      throw new VerificationError("the proof's root is not in your trusted list");
    return `leaf ${proof.leaf_index}, ${proof.proof_path.length} hashes up to ${root}`;
  };
  await steps.take("The event is a leaf under the Merkle root", isUnder, { path: [proof.leaf_hash, ...proof.proof_path, root] });
  if (trusted.roots.length === 0)
    steps.open("The root comes with the proof. Compare it with one that you kept, or with the anchor on a chain.");
}

/** Also recognizes an export that an editor re-saved. The verifier accepts a byte order mark and explains UTF-16. */
async function isExport(file: File): Promise<boolean> {
  const start = await file.slice(0, PIECE_BYTES).text();
  const text = start.replaceAll("\0", "").replace(/^[\s\ufffd]+/, "");
  return text.startsWith(EXPORT_BEGIN);
}

// The proof of an approval: signatures, receipts and commitments of each step. The workflow's rules are followed by
// `bowline verify approval` alone, and the check says so.

import { secp256k1 } from "@noble/curves/secp256k1.js";
import {
  type Commitment,
  canonical,
  type Json,
  leafHash,
  type Receipt,
  type SignedEvent,
  VerificationError,
  verifyCommitment,
  verifyEvent,
  verifyProof,
  verifyReceipt,
} from "bowline-ves";
import { hex, isSigned, sha256, unhex, utf8 } from "bowline-ves/signing";
import { dayTime, quoted, zone } from "../ui/format";
import { keysFor } from "./keys";
import { bare, type Steps, type Trusted } from "./steps";

export const APPROVAL_PROOF = "bowline-approval-proof/1";

/** Characters of a request's data that a step shows. */
const DATA_CHARS_MAX = 500;

type StepRecord = {
  actor: { id: string; name: string; key: string };
  seen: { version: number };
  action: {
    toState?: number;
    comment?: string | null;
    title?: string;
    data?: Json;
    name?: string;
    sha256?: string;
    definition?: { states?: { id: number; name: string }[] };
  };
  wallet?: { publicKey: string; signature: string };
};

interface ProvenStep {
  event: SignedEvent & { payload: StepRecord; receipt: Receipt };
  batch_id: string;
  leaf_index: number;
  path: string[];
}

export interface ApprovalProof {
  approval_id: string;
  commitments: Commitment[];
  events: ProvenStep[];
  sequencer_keys: Record<number, string>;
}

export async function ofApproval(proof: ApprovalProof, trusted: Trusted, steps: Steps): Promise<void> {
  await steps.take("The commitments hold in themselves", () => {
    for (const commitment of proof.commitments) {
      verifyCommitment(commitment);
      if (trusted.roots.length > 0 && !trusted.roots.includes(bare(commitment.merkle_root))) {
        throw new VerificationError(`the root ${commitment.merkle_root} is none of those that you gave`);
      }
    }
    return `Merkle roots: ${proof.commitments.map((one) => one.merkle_root).join(", ")}`;
  });
  if (proof.events.length === 0) throw new VerificationError("the proof has no event");
  const isPinned = trusted.keys.length > 0;
  for (const [index, { event }] of proof.events.entries()) {
    const { actor, wallet } = event.payload;
    await steps.take(`${actor.name}: ${event.event_type}`, () => ofStep(proof, index, trusted), { isPinned });
    if (wallet)
      await steps.take(`The wallet of ${actor.name} signed this step, too`, () => ofWallet(proof.approval_id, event.payload));
  }
  const ofFile = Object.values(proof.sequencer_keys).join(", ");
  if (!isPinned) steps.open(`The file brings the sequencer's key itself. Compare it with the one that you know: ${ofFile}`);
  if (trusted.roots.length === 0) steps.open("The file brings the Merkle roots itself: paste those that you know.");
  steps.open("Whether the workflow allowed each step is not checked here. The command bowline verify approval FILE checks it.");
  steps.open("No file can prove that nothing was done later, or whose the people's keys are.");
}

async function ofStep(proof: ApprovalProof, index: number, trusted: Trusted): Promise<string> {
  const { event, batch_id, leaf_index, path } = proof.events[index] as ProvenStep;
  const { payload, receipt } = event;
  await verifyEvent(event, unhex(payload.actor.key, 32));
  const isOfApproval = event.entity_type === "approval" && event.entity_id === proof.approval_id;
  if (!isOfApproval || event.source_agent_id !== payload.actor.id)
    throw new VerificationError("it is of another approval, or of another person");
  if (payload.seen.version !== index)
    throw new VerificationError(`it follows ${payload.seen.version} events, and the proof has ${index} before it`);
  const ofFile = proof.sequencer_keys[receipt.sequencerKeyVersion];
  const keys = trusted.keys.length > 0 || ofFile === undefined ? trusted.keys : [ofFile];
  await verifyReceipt(receipt, event, await keysFor(receipt, keys));
  const number = receipt.sequenceNumber;
  if (number <= (proof.events[index - 1]?.event.receipt.sequenceNumber ?? 0))
    throw new VerificationError("it is not behind the one before");
  const commitment = proof.commitments.find((one) => one.batch_id === batch_id);
  const isCovered =
    commitment?.tenant_id === event.tenant_id && commitment.store_id === event.store_id && number <= commitment.sequence_end;
  if (!isCovered) throw new VerificationError("no commitment of the file covers it");
  const inclusion = {
    ...commitment,
    sequence_number: number,
    leaf_index,
    proof_path: path,
    leaf_hash: hex(leafHash(event, number)),
  };
  verifyProof(inclusion, event, commitment.merkle_root);
  const time = new Date(receipt.sequencedAt);
  return [...signedIn(payload, proof), `event ${number}, ${dayTime(time)} ${zone(time)}`].join("; ");
}

/** The action of a step in words. States have the names of the workflow in the first event, which is checked first. */
function signedIn({ action }: StepRecord, proof: ApprovalProof): string[] {
  const { title, data, toState, name, sha256: hash, comment } = action;
  const states = proof.events[0]?.event.payload.action.definition?.states ?? [];
  const state = states.find(({ id }) => id === toState)?.name ?? `state ${toState}`;
  return [
    title !== undefined && `requested ${quoted(title)}`,
    data != null && `with the data ${canonical(data).slice(0, DATA_CHARS_MAX)}`,
    toState !== undefined && `decided for ${quoted(state)}`,
    comment != null && `with the comment ${quoted(comment)}`,
    hash !== undefined && `put the document ${quoted(name)}, SHA-256 ${hash}`,
  ].filter((part) => part !== false);
}

/** Checks a Casper wallet's signature over the text that `crates/approvals/src/wallet.rs` defines. */
export async function ofWallet(approvalId: string, { wallet, ...record }: StepRecord): Promise<string> {
  const { publicKey = "", signature = "" } = wallet ?? {};
  const { toState, comment } = record.action;
  const hash = hex(sha256(canonical(record as Json)));
  const decision = `Decision of ${record.actor.name}: state ${toState}${comment == null ? "" : `, ${comment}`}`;
  const text = `Casper Message:\nApproval ${approvalId}\n${decision}\nSHA-256 of the record: ${hash}`;
  const [key, signed] = [publicKey.slice(2), unhex(signature.slice(-128), 64)];
  const holds = publicKey.startsWith("01")
    ? await isSigned(unhex(key, 32), utf8(text), signed)
    : secp256k1.verify(signed, sha256(text), unhex(key, 33), { format: "compact" });
  if (!holds) throw new VerificationError("the wallet's signature is not of this step");
  return `key ${publicKey}`;
}

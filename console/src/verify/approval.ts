// The proof of an approval: signatures, receipts and commitments of each step, and the status that the steps lead to.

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
import { dayTime, zone } from "../ui/format";
import { cut } from "../ui/layout";
import { APPROVALS_STORE } from "./causation";
import { keysFor } from "./keys";
import { Replay, type StepRecord } from "./replay";
import { bare, type Steps, type Trusted } from "./steps";

export const APPROVAL_PROOFS = ["bowline-approval-proof/1", "bowline-approval-proof/2"];

/** Characters of a request's data that a step shows. */
const DATA_CHARS_MAX = 500;

/** The event type of each action, without the prefix `approval.`. */
const EVENT_TYPES: Record<string, string> = {
  start: "started",
  transition: "transition",
  withdraw: "withdrawn",
  comment: "commented",
  document: "document",
  assign: "assigned",
  assign_role: "assigned",
  change: "changed",
  resubmit: "resubmitted",
  reassign: "reassigned",
  cancel: "terminated",
  breach: "breached",
  escalate: "escalated",
  send: "sent",
  settle: "settled",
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
  await steps.take("Each commitment matches its hash", () => {
    for (const commitment of proof.commitments) {
      verifyCommitment(commitment);
      if (trusted.roots.length > 0 && !trusted.roots.includes(bare(commitment.merkle_root))) {
        throw new VerificationError(`the root ${commitment.merkle_root} is not in your trusted list`);
      }
    }
    return `Merkle roots: ${proof.commitments.map((one) => one.merkle_root).join(", ")}`;
  });
  if (proof.events.length === 0) throw new VerificationError("the proof has no event");
  const isPinned = trusted.keys.length > 0;
  let replay: Replay | undefined;
  for (const [index, { event }] of proof.events.entries()) {
    const { actor, wallet } = event.payload;
    const check = async () => {
      const detail = await ofStep(proof, index, trusted);
      if (replay) replay.take(event.payload);
      else replay = new Replay(event.payload);
      return detail;
    };
    await steps.take(deedOf(event, proof.events[0]?.event.payload), check, { isPinned });
    if (wallet)
      await steps.take(`The wallet of ${actor.name} signed this step, too`, () => ofWallet(proof.approval_id, event.payload));
  }
  await steps.take(`These steps lead to the status ${replay?.status}`, () => replay?.explanation, { result: replay?.status });
  const ofFile = Object.values(proof.sequencer_keys).join(", ");
  if (!isPinned) steps.open(`The sequencer's key comes from the file itself. Compare it with a trusted copy: ${ofFile}`);
  if (trusted.roots.length === 0)
    steps.open("The Merkle roots come from the file itself. If you have roots from an anchor on a chain, check again with them.");
  steps.open("This page counts the votes. `bowline verify approval FILE` also checks that every other step was allowed.");
  steps.open("A file can't show that nothing happened after it was saved, or that each signing key belongs to the person named.");
}

async function ofStep(proof: ApprovalProof, index: number, trusted: Trusted): Promise<string> {
  const { event, batch_id, leaf_index, path } = proof.events[index] as ProvenStep;
  const { payload, receipt } = event;
  await verifyEvent(event, unhex(payload.actor.key, 32));
  // The sequencer signs receipts for any client's events, but no client can write to this store.
  if (event.store_id !== APPROVALS_STORE || event.tenant_id !== proof.events[0]?.event.tenant_id)
    throw new VerificationError("the event is not in the organization's store of approvals");
  if (event.event_type !== `approval.${EVENT_TYPES[payload.action.type]}`)
    throw new VerificationError("the event's type contradicts its payload");
  const isOfApproval = event.entity_type === "approval" && event.entity_id === proof.approval_id;
  if (!isOfApproval || event.source_agent_id !== payload.actor.id)
    throw new VerificationError("the event belongs to a different request or person");
  if (payload.seen.version !== index)
    throw new VerificationError(`it follows ${payload.seen.version} events, and the proof has ${index} before it`);
  const previous = proof.events[index - 1]?.event;
  if (previous?.payload.seen.head != null && bare(payload.seen.head ?? "") !== bare(previous.payload_plain_hash))
    throw new VerificationError("it was signed after a different event than the previous one");
  const ofFile = proof.sequencer_keys[receipt.sequencerKeyVersion];
  const keys = trusted.keys.length > 0 || ofFile === undefined ? trusted.keys : [ofFile];
  await verifyReceipt(receipt, event, await keysFor(receipt, keys));
  const number = receipt.sequenceNumber;
  if (number <= (proof.events[index - 1]?.event.receipt.sequenceNumber ?? 0))
    throw new VerificationError("the event is out of order");
  const commitment = proof.commitments.find((one) => one.batch_id === batch_id);
  const isCovered =
    commitment?.tenant_id === event.tenant_id && commitment.store_id === event.store_id && number <= commitment.sequence_end;
  if (!isCovered) throw new VerificationError("no commitment in the file covers it");
  const inclusion = {
    ...commitment,
    sequence_number: number,
    leaf_index,
    proof_path: path,
    leaf_hash: hex(leafHash(event, number)),
  };
  verifyProof(inclusion, event, commitment.merkle_root);
  const time = new Date(receipt.sequencedAt);
  const record = `Signed by ${payload.actor.name}: ${event.event_type}, event ${number}, ${dayTime(time)} ${zone(time)}`;
  return [...particularsOf(payload), record].join(". ");
}

/** Who did what. States have the names of the workflow in the first event, which is checked first. */
function deedOf({ event_type, payload: { actor, action } }: ProvenStep["event"], first?: StepRecord): string {
  const state = first?.action.definition?.states?.find(({ id }) => id === action.toState)?.name;
  const deeds = new Map([
    ["approval.started", `requested “${action.title}”`],
    ["approval.transition", `decided for ${state === undefined ? `state ${action.toState}` : `“${state}”`}`],
    ["approval.document", `added the document “${action.name}”`],
    ["approval.commented", "commented"],
    ["approval.withdrawn", "withdrew a decision"],
    ["approval.assigned", "assigned reviewers"],
    ["approval.reassigned", `reassigned the request to ${action.approvers?.map(({ name }) => name).join(", ")}`],
    ["approval.terminated", "cancelled the request as an administrator"],
    ["approval.changed", "changed the request"],
    ["approval.resubmitted", "reopened the request"],
  ]);
  return `${actor.name} ${deeds.get(event_type) ?? `recorded ${event_type}`}`;
}

function particularsOf({ action: { title, data, sha256: hash, comment, text, reason } }: StepRecord): string[] {
  const said = comment ?? text ?? reason;
  return [
    title != null && `Title: “${title}”`,
    data != null && `Data: ${cut(canonical(data), DATA_CHARS_MAX)}`,
    said != null && `Comment: “${said}”`,
    hash != null && `SHA-256 of the document: ${hash}`,
  ].filter((part) => part !== false);
}

/** Checks a Casper wallet's signature over the text that `crates/approvals/src/wallet.rs` defines. */
export async function ofWallet(approvalId: string, { wallet, ...record }: StepRecord): Promise<string> {
  const { publicKey = "", signature = "" } = wallet ?? {};
  const { toState, comment } = record.action;
  // Earlier releases verify this signature without knowing `seen.data`. The data is covered through `seen.head`.
  const { data: _, ...seen } = record.seen;
  const hash = hex(sha256(canonical({ ...record, seen } as Json)));
  const decision = `Decision of ${record.actor.name}: state ${toState}${comment == null ? "" : `, ${comment}`}`;
  const text = `Casper Message:\nApproval ${approvalId}\n${decision}\nSHA-256 of the record: ${hash}`;
  const [key, signed] = [publicKey.slice(2), unhex(signature.slice(-128), 64)];
  const holds = publicKey.startsWith("01")
    ? await isSigned(unhex(key, 32), utf8(text), signed)
    : secp256k1.verify(signed, sha256(text), unhex(key, 33), { format: "compact" });
  if (!holds) throw new VerificationError("the wallet's signature does not match this step");
  return `key ${publicKey}`;
}

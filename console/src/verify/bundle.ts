// A story's proof bundle: the signed manifest, and each step's signature, receipt, inclusion proof and link to its cause.
//
// This mirrors `crates/stories/src/verify.rs`. A step is put into words only after it has been verified.

import {
  type Commitment,
  canonical,
  type Erasure,
  type Json,
  leafHash,
  type Receipt,
  type SequencedEvent,
  type SignedEvent,
  signingHash,
  VerificationError,
  verifyCommitment,
  verifyErasure,
  verifyEvent,
  verifyProof,
  verifyReceipt,
} from "bowline-ves";
import { checkEventFormat, checkFormat, hex, isSigned, sha256, unhex, utf8 } from "bowline-ves/signing";
import { PUBLIC_TENANT } from "../api/streams";
import { follows, isDerived, summarize } from "./causation";
import { describeErasure } from "./erasure";
import { keysFor } from "./keys";
import { bare, type Steps, type Trusted } from "./steps";

export const BUNDLE_FORMAT = "bowline-proof-bundle/";
const VERSION = 2;
const EVENT_MEMBERS =
  "ves_version event_id tenant_id store_id source_agent_id agent_key_id entity_type entity_id event_type created_at " +
  "payload_kind payload payload_encrypted payload_removed payload_plain_hash payload_cipher_hash agent_signature " +
  "agent_signature_scheme sequence_number sequenced_at receipt erasure";
const CANONICAL_UUID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;

export interface Bundle {
  format: string;
  manifest: Manifest;
  signature: string;
  events: IncludedEvent[];
}

interface Manifest {
  tenant_id: string;
  subject: string;
  created_at: string;
  key_version: number;
  sequencer_keys: Record<number, string>;
  steps: ManifestStep[];
  commitments: Commitment[];
  anchors: unknown[];
}

interface ManifestStep {
  event_id: string;
  event_type: string;
  hash: string;
  public_key: string;
  /** The position of its cause among the steps, from 0. */
  cause: number | null;
}

interface IncludedEvent {
  event: SequencedEvent & { receipt: Receipt };
  batch_id: string;
  leaf_index: number;
  path: string[];
}

export async function ofBundle(bundle: Bundle, trusted: Trusted, steps: Steps): Promise<void> {
  const { format, manifest, events } = bundle;
  checkFormat("proof bundle", Number(format.slice(BUNDLE_FORMAT.length)), VERSION);
  ensure(
    [1, VERSION].some((version) => format === BUNDLE_FORMAT + version),
    "its format is unknown",
  );
  ensureOnly(bundle, "format manifest signature events");
  const isPinned = trusted.keys.length > 0;
  await steps.take("The sequencer signed the list of steps", () => checkManifest(bundle, trusted), { isPinned });
  const verified: SignedEvent[] = [];
  for (const [position, listed] of manifest.steps.entries()) {
    await steps.take(`Step ${position + 1} (${listed.event_type} ${listed.event_id})`, async () => {
      const included = events[position];
      ensure(included, "it was removed");
      const { event } = included;
      const erasure = await checkEvent(event, listed, manifest);
      checkInclusion(included, manifest, trusted);
      const cause = listed.cause == null ? undefined : verified[listed.cause];
      const isPlaced = listed.cause == null ? position === 0 : cause !== undefined;
      ensure(isPlaced && follows(event, cause), "the cause that it names does not precede it");
      const summary = summarize(event, verified).replace(/\p{Control}/gu, " ");
      verified.push(event);
      const erased = erasure ? `${describeErasure(erasure)}. ` : "";
      return `${summary}. ${erased}Recorded at ${event.sequenced_at}${listed.cause == null ? "" : `, caused by step ${listed.cause + 1}`}.`;
    });
  }
  if (events.length > verified.length)
    await steps.take(`Step ${verified.length + 1} (unlisted)`, () => ensure(false, "it was added"));
  const key = manifest.sequencer_keys[manifest.key_version];
  if (!isPinned) steps.open(`The sequencer's key comes from the file itself. Compare it with a trusted copy: ${key}`);
  steps.open(
    "Only `bowline verify bundle FILE` checks that approvals followed their workflows, and checks transaction receipts.",
  );
  if (manifest.anchors.length > 0) steps.open("The anchors are the node's claims. Look them up on their chains.");
  steps.open(
    "A bundle does not prove who owns the keys, that nothing else happened, that a trigger or agent decided correctly, or what a receiver did.",
  );
}

async function checkManifest({ manifest, signature }: Bundle, trusted: Trusted): Promise<string> {
  const key = manifest.sequencer_keys[manifest.key_version];
  ensure(key, "it lacks the key that signed it");
  ensure(trusted.keys.length === 0 || trusted.keys.includes(bare(key)), "it was not signed with a trusted sequencer key");
  const hash = sha256("BOWLINE_PROOF_BUNDLE_V1", utf8(canonical(manifest as unknown as Json)));
  ensure(await isSigned(unhex(key, 32), hash, unhex(signature, 64)), "it was changed after the node signed it");
  ensure(
    manifest.steps.some((step) => step.event_id === manifest.subject),
    "it does not list its subject",
  );
  for (const commitment of manifest.commitments) verifyCommitment(commitment);
  return `Organization ${manifest.tenant_id}, as of ${manifest.created_at}`;
}

async function checkEvent(event: IncludedEvent["event"], listed: ManifestStep, manifest: Manifest): Promise<Erasure | undefined> {
  const { receipt } = event;
  checkEventFormat(event, receipt);
  ensure(event.event_id === listed.event_id, "it was removed or moved; another event is in its place");
  ensure(hex(signingHash(event)) === bare(listed.hash) && event.event_type === listed.event_type, "it was changed");
  // Another spelling has the same hash, but would not be recognized as a reserved ID.
  ensure(
    [event.store_id, event.source_agent_id].every((id) => CANONICAL_UUID.test(id)),
    "the spelling of an ID was changed",
  );
  ensure([PUBLIC_TENANT, manifest.tenant_id].includes(event.tenant_id), "it belongs to another organization");
  ensureOnly(event, event.ves_version === 2 ? `${EVENT_MEMBERS} command_id base_version` : EVENT_MEMBERS);
  ensure(event.payload_kind === 0 || event.payload == null, "it has a plain payload, which no signature covers");
  const agentKey = unhex(listed.public_key, 32);
  const sequencerKeys = Object.values(manifest.sequencer_keys).map((key) => unhex(key, 32));
  const erasure = event.erasure === undefined ? undefined : await verifyErasure(event, sequencerKeys, agentKey);
  if (!erasure) await verifyEvent(event, agentKey);
  const isOfNode = Object.values(manifest.sequencer_keys).map(bare).includes(bare(listed.public_key));
  ensure(isOfNode || !isDerived(event), "it claims to be derived by the node, but another key signed it");
  const key = manifest.sequencer_keys[receipt.sequencerKeyVersion];
  ensure(key, "its receipt names an unknown key");
  await verifyReceipt(receipt, event, await keysFor(receipt, [key]));
  const isAsSigned = event.sequence_number === receipt.sequenceNumber && event.sequenced_at === receipt.sequencedAt;
  ensure(isAsSigned, "its position or time differs from its receipt");
  return erasure;
}

function checkInclusion(included: IncludedEvent, manifest: Manifest, { roots }: Trusted): void {
  ensureOnly(included, "event batch_id leaf_index path");
  const { event, batch_id, leaf_index, path } = included;
  const { tenant_id, store_id, sequence_number } = event;
  const commitment = manifest.commitments.find((one) => one.batch_id === batch_id);
  ensure(commitment, "its commitment is missing");
  const isOfStream = commitment.tenant_id === tenant_id && commitment.store_id === store_id;
  ensure(isOfStream && sequence_number <= commitment.sequence_end, "its commitment does not cover it");
  const [leaf_hash, root] = [hex(leafHash(event, sequence_number)), commitment.merkle_root];
  verifyProof({ ...commitment, sequence_number, leaf_index, leaf_hash, proof_path: path }, event, root);
  ensure(roots.length === 0 || roots.includes(bare(root)), `its root ${root} is not in your trusted list`);
}

function ensureOnly(value: object, members: string): void {
  const unknown = Object.keys(value).find((name) => !members.split(" ").includes(name));
  ensure(unknown === undefined, `it has a member “${unknown}”, which no signature covers`);
}

function ensure(holds: unknown, problem: string): asserts holds {
  if (!holds) throw new VerificationError(problem);
}

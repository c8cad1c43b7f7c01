// The signed event that accounts for an erased payload. It is valid only under a trusted sequencer key.

import { type Bytes, type SignedEvent, VerificationError, checkVersion, hex, isSigned, signingHash, unhex, uuid, verifyPayload } from "./signing.js";

const AGENT_ID = "626f776c-696e-652e-6572-617375726573";
const EVENT_TYPE = "bowline.payload_erased";
const MEMBERS = (
  "ves_version event_id tenant_id store_id source_agent_id agent_key_id entity_type entity_id event_type created_at " +
  "payload_kind payload payload_plain_hash payload_cipher_hash agent_signature"
).split(" ");

/** A verified erasure. `eventId` and `sequenceNumber` are those of the erased event. */
export interface Erasure {
  readonly eventId: string;
  readonly sequenceNumber: number;
  readonly erasureEventId: string;
  readonly erasedAt: string;
  readonly reason: string;
  readonly requestedBy: string;
}

type Statement = { event_id: string; sequence_number: number; signing_hash: string; reason: string; requested_by: string };

/**
 * Checks that a sequenced event's `erasure` member accounts for its missing payload. With `agentKey` it also checks the event's
 * own signature, in place of `verifyEvent`, which rejects erased events.
 */
export async function verifyErasure(
  event: SignedEvent & { readonly sequence_number?: number },
  sequencerKeys: Iterable<Bytes>,
  agentKey?: Bytes,
): Promise<Erasure> {
  checkVersion(event);
  const record = event.erasure;
  if (!record || Object.keys(record).some((name) => !MEMBERS.includes(name))) {
    throw new VerificationError("the erasure is missing or has an unexpected member");
  }
  if (!isSameId(record.source_agent_id, AGENT_ID) || record.event_type !== EVENT_TYPE) {
    throw new VerificationError("the erasure is another kind of event");
  }
  verifyPayload(record);
  if (!(await isSignedByAny(record, sequencerKeys))) {
    throw new VerificationError("the erasure was not signed with a trusted sequencer key");
  }
  const statement = record.payload as Statement;
  const isOfEvent =
    isSameId(record.tenant_id, event.tenant_id) &&
    isSameId(record.store_id, event.store_id) &&
    isSameId(statement.event_id, event.event_id) &&
    statement.sequence_number === event.sequence_number &&
    hex(unhex(statement.signing_hash, 32)) === hex(signingHash(event));
  if (!isOfEvent) throw new VerificationError("the erasure belongs to another event");
  if (event.payload_removed !== true || event.payload !== null || event.payload_encrypted != null) {
    throw new VerificationError("the event has an erasure but still has its payload");
  }
  if (agentKey && !(await isSignedByAny(event, [agentKey]))) {
    throw new VerificationError("agent_signature is not that key's signature over this event");
  }
  return {
    eventId: statement.event_id,
    sequenceNumber: statement.sequence_number,
    erasureEventId: record.event_id,
    erasedAt: record.created_at,
    reason: statement.reason,
    requestedBy: statement.requested_by,
  };
}

function isSameId(left: string, right: string): boolean {
  return hex(uuid(left)) === hex(uuid(right));
}

async function isSignedByAny(event: SignedEvent, keys: Iterable<Bytes>): Promise<boolean> {
  for (const key of keys) {
    if (await isSigned(key, signingHash(event), unhex(event.agent_signature, 64))) return true;
  }
  return false;
}

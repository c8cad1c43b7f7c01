// The offline verifier of an export: every hash, signature, receipt, number and commitment, and the file as a whole.
//
// The rules are in the verifier's module. Without pinned keys the file vouches for itself: then it is shown to be whole and
// consistent, and not who made it.

import type { Erasure } from "./erasure.js";
import type { Commitment } from "./proofs.js";
import { type Bytes, type Stream, VerificationError, hex, unhex } from "./signing.js";
import { exceptionOf, verifyFiles } from "./verify.js";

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
  /** Accepts a file without `sequencerKeys`, although anyone could have made it. */
  readonly unpinned?: boolean;
  /** Whether their successors may have signed too; true by default. Set it to false if a key has leaked. */
  readonly trustSuccessors?: boolean;
  /** Agents' keys, by `AGENT:KEYID`. An agent that has any may sign only with them. */
  readonly agentKeys?: ReadonlyMap<string, Bytes>;
}

interface Details extends Stream {
  readonly sequence_start: number;
  readonly sequence_end: number;
  readonly head_sequence: number;
  readonly commitments: Commitment[];
  readonly corrected: { batch_id: string }[];
  readonly sequencer_keys_pinned: boolean;
  readonly sequencer_keys: { key_version: number; sequencer_id: string; public_key: string }[];
  readonly agent_keys: { agent_id: string; agent_key_id: number; public_key: string }[];
  readonly unproven: Record<string, number>;
  readonly erasures: (Record<"event_id" | "erasure_event_id" | "erased_at" | "reason" | "requested_by", string> & { sequence_number: number })[];
}

/** `ExportReport.unproven` lists only members that can change without changing a root or signature. */
const KEYS_AND_ROOTS = ["commitment.merkle_root", "agent_key.public_key"];

/**
 * Verifies an export from its bytes, such as `client.export(stream)` or `createReadStream(file)`. Throws an `ExportError` with
 * the first fault.
 */
export async function verifyExport(
  chunks: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
  known: KnownKeys = {},
): Promise<ExportReport> {
  const misplaced = ["sequencer_keys", "agent_keys", "no_successions", "roots", "tenant_id", "strict", "checkpoints", "witness_policy", "passkeys", "passkey_owners", "proven_calls"].find((name) => name in known);
  if (misplaced) throw new TypeError(`verifyExport would ignore \`${misplaced}\`; pass a policy to verifyFiles`);
  const agent_keys = [...(known.agentKeys ?? [])].map(([name, key]) => {
    const [agent_id = "", id] = name.split(":");
    return { agent_id, key_id: Number(id), public_key: hex(key) };
  });
  const pins = { sequencer_keys: (known.sequencerKeys ?? []).map(hex), no_successions: known.trustSuccessors === false, agent_keys };
  const { error, details } = await verifyFiles({ export: chunks }, { ...pins, kind: "export", list_all: true });
  if (error) {
    const problem = error.message.replace(/^(event \d+ \(line \d+\)|line \d+): /, "");
    const number = error.kind === "bad_event" ? error.sequence_number : null;
    throw new ExportError(problem, error.line ?? 1, number ?? undefined, { cause: exceptionOf(error) });
  }
  if (pins.sequencer_keys.length === 0 && !known.unpinned) {
    throw new ExportError("no trusted key covers the file; pass sequencerKeys, or unpinned: true", 1);
  }
  const found = details as unknown as Details;
  return {
    stream: { tenant_id: found.tenant_id, store_id: found.store_id },
    sequenceStart: found.sequence_start,
    sequenceEnd: found.sequence_end,
    headSequence: found.head_sequence,
    commitments: found.commitments,
    corrected: found.corrected.map((one) => one.batch_id),
    sequencerKeysPinned: found.sequencer_keys_pinned,
    sequencerKeys: new Map(found.sequencer_keys.map((one) => [`${one.sequencer_id}:${one.key_version}`, unhex(one.public_key, 32)])),
    agentKeys: new Map(found.agent_keys.map((one) => [`${one.agent_id}:${one.agent_key_id}`, unhex(one.public_key, 32)])),
    unproven: new Map(Object.entries(found.unproven).filter(([name]) => !KEYS_AND_ROOTS.includes(name))),
    erasures: found.erasures.map((one) => ({
      eventId: one.event_id,
      sequenceNumber: one.sequence_number,
      erasureEventId: one.erasure_event_id,
      erasedAt: one.erased_at,
      reason: one.reason,
      requestedBy: one.requested_by,
    })),
  };
}

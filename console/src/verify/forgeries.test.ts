// Files whose signatures are all valid, and selections in which only some files are genuine. None may read as verified.

import { readFileSync } from "node:fs";
import { Agent, leafHash, type SignedEvent, signingHash } from "bowline-ves";
import { hex, sha256, sized, u32, u64, uuid } from "bowline-ves/signing";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import { checkFiles } from "./evidence";
import { bare, verdictOf } from "./steps";

const text = (name: string) => readFileSync(new URL(`../../../fixtures/612256ba/sqlite/${name}`, import.meta.url), "utf8");
const [approval, event, receipt, inclusion] = ["approval", "event", "receipt", "inclusion"].map((name) =>
  JSON.parse(text(`proofs/${name}.json`)),
);
const sequencer = Agent.create();

// Times are formatted in the zone that the address selects.
beforeAll(() => void vi.stubGlobal("location", { hash: "" }));
afterAll(() => void vi.unstubAllGlobals());

async function verdict(...documents: unknown[]): Promise<string> {
  const files = documents.map((one) => new File([typeof one === "string" ? one : JSON.stringify(one)], "file.json"));
  const keys = [bare(JSON.parse(text("context.json")).sequencer_key), hex(await sequencer.publicKey())];
  return verdictOf(await checkFiles(files, { keys, roots: [], nodeKeys: new Map() }, () => {})).told;
}

/** What an honest sequencer returns for the first event of a stream. */
async function sequence(signed: SignedEvent) {
  const { tenant_id, store_id, event_id } = signed;
  const [stream, sequencedAt] = [[uuid(tenant_id), uuid(store_id)], "2027-01-01T00:00:00+00:00"];
  const hash = sha256("VES_RECEIPT_V1", ...stream, uuid(event_id), u64(1), signingHash(signed));
  const attested = sha256("BOWLINE_RECEIPT_V2", hash, sized(sequencedAt), uuid(sequencer.agentId), u32(1));
  const [root, zero] = [leafHash(signed, 1), new Uint8Array(32)];
  const state = sha256("VES_STATE_ROOT_V1", sha256("VES_STREAM_V1", ...stream), zero, root, u64(1), u64(1), u32(1));
  return {
    receipt: {
      tenantId: tenant_id,
      storeId: store_id,
      eventId: event_id,
      sequenceNumber: 1,
      sequencedAt,
      sequencerId: sequencer.agentId,
      sequencerKeyVersion: 1,
      signatureAlg: "ed25519",
      receiptHash: hex(hash),
      sequencerSignature: hex(await sequencer.signBytes(hash)),
      attestation: { version: 2, hash: hex(attested), signature: hex(await sequencer.signBytes(attested)) },
    },
    commitment: {
      ves_version: 1,
      batch_id: event_id,
      tenant_id,
      store_id,
      sequence_start: 1,
      sequence_end: 1,
      leaf_count: 1,
      padded_leaf_count: 1,
      tree_depth: 0,
      merkle_root: hex(root),
      prev_state_root: hex(zero),
      new_state_root: hex(state),
    },
  };
}

/** A proof of a request that a new key started, with the genuine request's payload. */
async function proofIn(store_id: string, eventType: string) {
  const [author, { tenant_id, payload, entity_id: entityId }] = [Agent.create(), approval.events[0].event];
  const actor = { ...payload.actor, id: author.agentId, key: hex(await author.publicKey()) };
  const signed = await author.sign(
    { tenant_id, store_id },
    { eventType, entityType: "approval", entityId, payload: { ...payload, actor } },
  );
  const { receipt, commitment } = await sequence(signed);
  return {
    ...approval,
    commitments: [commitment],
    events: [{ event: { ...signed, receipt }, batch_id: commitment.batch_id, leaf_index: 0, path: [] }],
  };
}

test("a client's events in its own store are not an approval", async () => {
  const reserved = approval.events[0].event.store_id;
  expect(await verdict(await proofIn(reserved, "approval.started"))).toBe("Verified");
  expect(await verdict(await proofIn(crypto.randomUUID(), "approval.started"))).toBe("Verification failed");
});

test("a step's event type must be that of its action", async () => {
  expect(await verdict(await proofIn(approval.events[0].event.store_id, "approval.transition"))).toBe("Verification failed");
});

test("a genuine file does not vouch for another file in the selection", async () => {
  const { commitment } = await sequence(event);
  const others = [
    { ...approval, approval_id: crypto.randomUUID() },
    { ...event, entity_id: "other" },
    { ...receipt, sequenceNumber: 9 },
    { ...inclusion, leaf_index: 1 },
    commitment,
    { note: "unknown" },
    [approval],
  ];
  for (const genuine of [[approval], [event, receipt], [event, receipt, inclusion], [text("export.ndjson")]]) {
    expect(await verdict(...genuine)).toBe("Verified");
    for (const other of others) {
      expect(await verdict(...genuine, other)).not.toBe("Verified");
      expect(await verdict(other, ...genuine)).not.toBe("Verified");
    }
  }
  expect(await verdict({ ...event, receipt: { ...receipt, sequenceNumber: 9 } }, receipt)).toBe("Verification failed");
}, 60_000);

// A bundle made of the shared vectors. `console_story.rs` checks one from a node.

import { readFileSync } from "node:fs";
import { ed25519 } from "@noble/curves/ed25519.js";
import { Agent, canonical, signingHash } from "bowline-ves";
import { hex, sha256, utf8 } from "bowline-ves/signing";
import { expect, test } from "vitest";
import { follows } from "./causation";
import { checkFiles } from "./evidence";

const vectors = JSON.parse(readFileSync(new URL("../../../clients/vectors.json", import.meta.url), "utf8"));
const { agent, sequencer, commitment } = vectors;
const { envelope, receipt, proof } = vectors.events[0];
const { command_id: _, base_version: __, ...signed } = JSON.parse(envelope);
const { tenant_id, store_id, event_id, event_type } = signed;
const hash = hex(signingHash(signed));
const seed = new Uint8Array(32).fill(9);
const rotatedKey = hex(ed25519.getPublicKey(seed));

/** The failing step of a bundle that lists the event once, and has one copy of it per change. */
async function failure(changes: object[], key = rotatedKey) {
  const steps = [{ event_id, event_type, hash, public_key: agent.public_key, cause: null }];
  const key_version = receipt.sequencerKeyVersion + 1;
  const sequencer_keys = { [key_version - 1]: sequencer.public_key, [key_version]: rotatedKey };
  const manifest = { tenant_id, subject: event_id, key_version, sequencer_keys, steps, commitments: [commitment], anchors: [] };
  const signature = hex(ed25519.sign(sha256("BOWLINE_PROOF_BUNDLE_V1", utf8(canonical(manifest))), seed));
  const event = { ...signed, receipt, sequence_number: receipt.sequenceNumber, sequenced_at: receipt.sequencedAt };
  const inclusion = { batch_id: commitment.batch_id, leaf_index: proof.leaf_index, path: proof.proof_path };
  const events = changes.map((change) => ({ ...inclusion, event: { ...event, ...change } }));
  const file = new File([JSON.stringify({ format: "bowline-proof-bundle/1", manifest, signature, events })], "bundle.json");
  const checked = await checkFiles([file], { keys: [key], roots: [], nodeKeys: new Map() }, () => {});
  return checked.find(({ status }) => status !== "done" && status !== "open")?.told;
}

test("a changed, removed or added step is named", async () => {
  expect(await failure([{}])).toBeUndefined();
  for (const change of [{ payload: 1 }, { sequence_number: 9 }, { note: "" }, { store_id: store_id.replaceAll("-", "") }])
    expect(await failure([change])).toMatch(/^Step 1 /);
  expect(await failure([])).toMatch(/^Step 1 /);
  expect(await failure([{}, {}])).toBe("Step 2 (unlisted)");
  expect(await failure([{}], agent.public_key)).toContain("list of steps");
});

test("only a derived event names a cause, and only by its hash", () => {
  const ofClient = { ...signed, payload: { caused_by: { tenant_id, store_id, event_id, hash } } };
  const derived = { ...ofClient, source_agent_id: "626f776c-696e-8000-8000-646572697665" };
  const causes = [signed, { ...signed, entity_id: "other" }, undefined];
  expect(causes.map((cause) => follows(derived, cause))).toEqual([true, false, false]);
  expect(causes.map((cause) => follows(ofClient, cause))).toEqual([false, false, true]);
});

test("an erased event verifies only with an erasure from the sequencer", async () => {
  const { sequenceNumber: sequence_number } = receipt;
  const payload = { event_id, sequence_number, signing_hash: hash, reason: "request 17", requested_by: "admin" };
  const draft = { eventType: "bowline.payload_erased", entityType: "bowline.erasure", entityId: event_id, payload };
  const sign = (key: Uint8Array) => new Agent("626f776c-696e-652e-6572-617375726573", key).sign(signed, draft);
  const valid = await sign(seed);
  for (const erasure of [valid, await sign(new Uint8Array(32)), undefined]) {
    const change = { payload: null, payload_removed: true, erasure };
    expect((await failure([change])) === undefined).toBe(erasure === valid);
    const file = new File([JSON.stringify({ ...signed, ...change, receipt, sequence_number })], "event.json");
    const trusted = { keys: [sequencer.public_key], roots: [], nodeKeys: new Map(), agentKey: agent.public_key };
    expect((await checkFiles([file], trusted, () => {})).at(-1)?.status).toBe(erasure === valid ? "done" : "wrong");
  }
});

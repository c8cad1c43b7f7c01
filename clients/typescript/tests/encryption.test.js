// Encrypted payloads: round trips, wrong keys and altered events.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Agent, VerificationError, createStream, verifyEvent } from "bowline-ves";
import { DecryptionKey, WrongKeyError, encryptEvent } from "bowline-ves/encryption";

const agent = Agent.create();
const keys = [DecryptionKey.create(), DecryptionKey.create()];
const publicKeys = await Promise.all(keys.map((key) => key.publicKey()));
const encrypted = async (payload, recipients) =>
  encryptEvent(await agent.sign(createStream(), { eventType: "a", entityType: "b", entityId: "c", payload }), agent, recipients);

test("only recipients decrypt", async () => {
  for (const payload of [null, ["é😀", 1.5], "x".repeat(300_000)]) {
    const event = await encrypted(payload, publicKeys);
    assert.ok(!("payload" in event));
    await verifyEvent(event, await agent.publicKey());
    for (const key of keys) assert.deepEqual(await DecryptionKey.parse(await key.export()).decrypt(event), payload);
    await assert.rejects(DecryptionKey.create().decrypt(event), WrongKeyError);
    await assert.rejects(keys[0].decrypt({ ...event, entity_id: "other" }), VerificationError);
  }
});

test("invalid keys are rejected", async () => {
  for (const recipients of [[], ["00".repeat(32)], ["abc"], Array(101).fill(publicKeys[0])]) {
    await assert.rejects(encrypted(1, recipients), /recipient/);
  }
  assert.throws(() => DecryptionKey.parse(publicKeys[0]), /key file/);
});

// The client against `clients/vectors.json`, which another program computed. Run it as `npm test`.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync, readdirSync } from "node:fs";
import { test } from "node:test";
import { pathToFileURL } from "node:url";

import * as ves from "../dist/index.js";

const file = process.env.VECTORS ?? new URL("../../vectors.json", import.meta.url);
const vectors = JSON.parse(readFileSync(file, "utf8"));
const { tenant_id, store_id } = vectors;
const bytes = (hex) => Uint8Array.from(Buffer.from(hex, "hex"));
const agent = new ves.Agent(vectors.agent.agent_id, bytes(vectors.agent.seed));
const agentKey = bytes(vectors.agent.public_key);
const sequencerKey = bytes(vectors.sequencer.public_key);
const { sequencer_id, key_version } = vectors.sequencer;
const signedBy = (key, version = key_version) => new Map([[`${sequencer_id}:${version}`, key]]);
const events = vectors.events.map((event) => ({ ...event, signed: ves.parse(event.envelope) }));

test("JSON has one canonical form or none", () => {
  for (const [given, canonical] of vectors.canonical) assert.equal(ves.canonical(ves.parse(given)), canonical);
  for (const given of vectors.refused) assert.throws(() => ves.canonical(ves.parse(given)), undefined, given);
  const proto = ves.parse('{"__proto__":{"a":1}}');
  assert.equal(ves.canonical(proto), '{"__proto__":{"a":1}}');
  for (const value of [Number.NaN, Infinity, undefined, [undefined], { a: undefined }, new Date(), 1n, new Map()]) {
    assert.throws(() => ves.canonical(value));
  }
});

test("events are signed and verified", async () => {
  assert.deepEqual(await agent.publicKey(), agentKey);
  for (const event of events) {
    const signed = await agent.sign({ tenant_id, store_id }, {
      eventId: event.event_id, eventType: event.event_type, entityType: event.entity_type, entityId: event.entity_id,
      createdAt: event.created_at, payload: ves.parse(event.payload),
    });
    assert.deepEqual(signed, event.signed);
    assert.equal(Buffer.from(await ves.verifyEvent(signed, agentKey)).toString("hex"), event.signing_hash);
    for (const changed of [{ payload: 1 }, { entity_id: "x" }, { payload_plain_hash: "00".repeat(32) }]) {
      await assert.rejects(ves.verifyEvent({ ...signed, ...changed }, agentKey), ves.VerificationError);
    }
    await assert.rejects(ves.verifyEvent(signed, bytes(`01${"00".repeat(31)}`)), ves.VerificationError);
  }
});

test("receipts bind number and time", async () => {
  for (const { signed, receipt, receipt_together } of events) {
    for (const one of [receipt, receipt_together]) {
      await ves.verifyReceipt(one, signed, signedBy(sequencerKey));
      const finer = { sequencedAt: one.sequencedAt.replace("+", "000001+") };
      for (const changed of [{ sequenceNumber: 9 }, { sequencedAt: "2025-01-01T00:00:00+00:00" }, finer]) {
        await assert.rejects(ves.verifyReceipt({ ...one, ...changed }, signed, signedBy(sequencerKey)), ves.VerificationError);
      }
      for (const keys of [signedBy(agentKey), signedBy(sequencerKey, 4)]) {
        await assert.rejects(ves.verifyReceipt(one, signed, keys), ves.VerificationError);
      }
    }
  }
});

test("proofs lead to the commitment's root", () => {
  ves.verifyCommitment(vectors.commitment);
  const { merkle_root: root } = vectors.commitment;
  for (const { signed, proof } of events) {
    ves.verifyProof(proof, signed, root);
    for (const changed of [{ sequence_number: 9 }, { leaf_index: proof.leaf_index + 4 }]) {
      assert.throws(() => ves.verifyProof({ ...proof, ...changed }, signed, root), ves.VerificationError);
    }
    assert.throws(() => ves.verifyProof(proof, signed, "00".repeat(32)), ves.VerificationError);
  }
});

test("what no signature covers is named", async () => {
  const lines = vectors.exports.valid.trimEnd().split("\n");
  const end = JSON.parse(lines.pop());
  const content = `${lines.join("\n")}\n`.replace('{"event":{', '{"event":{"base_version":7,');
  end.end.content_hash = createHash("sha256").update(content).digest("hex");
  const report = await ves.verifyExport([Buffer.from(`${content}${JSON.stringify(end)}\n`)], { sequencerKeys: [sequencerKey] });
  const names = ["header.exported_at", "end.head_sequence", "event.base_version", "commitment.batch_id", "commitment.committed_at"];
  assert.deepEqual(report.unproven, new Map(names.map((name) => [name, 1])));
});

test("exports are whole or name their fault", async () => {
  // In small pieces, so that lines are put together again.
  const pieces = (text) => (Buffer.from(text).toString("latin1").match(/[^]{1,100}/g) ?? []).map((one) => Buffer.from(one, "latin1"));
  for (const text of Object.values(vectors.exports)) {
    const report = await ves.verifyExport(pieces(text), { sequencerKeys: [sequencerKey] });
    assert.deepEqual([report.stream, report.sequenceEnd], [{ tenant_id, store_id }, 3]);
    await assert.rejects(ves.verifyExport(pieces(text), { sequencerKeys: [agentKey] }), ves.ExportError);
  }
  for (const { what, text, sequence_number } of vectors.broken_exports) {
    const error = await ves.verifyExport(pieces(text), { unpinned: true }).catch((thrown) => thrown);
    assert(error instanceof ves.ExportError, what);
    assert.equal(error.sequenceNumber ?? null, sequence_number, `${what}: ${error.message}`);
  }
});

test("a webhook is believed if it is signed and fresh", () => {
  const { secret, headers, body, now } = vectors.webhook;
  const at = (seconds) => new Date(seconds * 1000);
  assert.equal(ves.verifyWebhook(secret, headers, body, at(now)), headers["webhook-id"]);
  assert.equal(ves.verifyWebhook(secret, new Headers(headers), Buffer.from(body), at(now)), headers["webhook-id"]);
  for (const wrong of [[secret, headers, "{}", at(now)], [secret, headers, body, at(now + 600)], [secret, {}, body, at(now)]]) {
    assert.throws(() => ves.verifyWebhook(...wrong), ves.VerificationError);
  }
});

test("version 2 signs the controls", async () => {
  const draft = { eventType: "order.paid", entityType: "order", entityId: "1", payload: {}, baseVersion: 0, signingVersion: 2 };
  const event = await agent.sign({ tenant_id, store_id }, draft);
  await ves.verifyEvent(event, agentKey);
  for (const changed of [{ base_version: null }, { base_version: 1 }, { command_id: store_id }, { ves_version: 1 }]) {
    await assert.rejects(ves.verifyEvent({ ...event, ...changed }, agentKey), ves.VerificationError);
  }
});

test("StateSet's events verify", async () => {
  const given = JSON.parse(readFileSync(new URL("stateset-vectors.json", file instanceof URL ? file : pathToFileURL(file)), "utf8"));
  const key = bytes(given.registration.public_key);
  for (const event of given.events) {
    await ves.verifyEvent(event, key);
    for (const changed of given.invalid_members) {
      const payload_encrypted = { ...event.payload_encrypted, ...changed };
      await assert.rejects(ves.verifyEvent({ ...event, payload_encrypted }, key), ves.VerificationError);
    }
  }
});

test("a newer format asks for an upgrade", async () => {
  for (const marker of ['"bowline_export":', '"ves_version":', '"version":']) {
    const newer = Buffer.from(vectors.exports.valid.replaceAll(marker, `"added":0,${marker}9`));
    const asksForUpgrade = (error) => error.cause instanceof ves.NewerFormatError && error.message.includes("upgrade the verifier");
    await assert.rejects(ves.verifyExport([newer]), asksForUpgrade);
  }
});

test("exports of every release verify", async () => {
  const fixtures = new URL("../fixtures/", file instanceof URL ? file : pathToFileURL(file));
  const names = readdirSync(fixtures, { recursive: true }).filter((name) => name.endsWith(".ndjson"));
  assert.ok(names.length >= 8);
  for (const name of names) {
    const content = readFileSync(new URL(name, fixtures));
    const { unproven } = await ves.verifyExport([content], { unpinned: true });
    assert.equal(unproven.has("event.ambiguous_payload"), content.includes('{"a":1,"a":1}'), name);
  }
});

test("only a stored payload may be ambiguous", () => {
  assert.deepEqual(ves.parseStored('{"payload":[{"a":1,"a":4.9999999999999999999}]}'), { payload: [{ a: 5 }] });
  for (const text of ['{"payload":1,"payload":1}', '{"payload":1,"a":1e-400}', '{"payload":9007199254740993}']) {
    assert.throws(() => ves.parseStored(text), SyntaxError, text);
  }
});

test("a re-saved export verifies and a damaged one does not", async () => {
  const { valid } = vectors.exports;
  // The first chunk ends inside the byte order mark.
  const verify = (text) => ves.verifyExport([Buffer.from(text).subarray(0, 1), Buffer.from(text).subarray(1)], { unpinned: true });
  for (const resave of [
    (text) => `\ufeff${text}`,
    (text) => text.replaceAll("\n", "\r\n"),
    (text) => `\ufeff\n${text.replaceAll("\n", " \t\n\r\n")} `,
    (text) => text.trimEnd(),
  ]) {
    assert.deepEqual(await verify(resave(valid)), await verify(valid));
    for (const damaged of [valid.slice(0, -2), `${valid}x`, ...vectors.broken_exports.map(({ text }) => text)]) {
      await assert.rejects(verify(resave(damaged)), ves.ExportError);
    }
  }
});

test("a UTF-16 export needs its byte order mark", async () => {
  const content = Buffer.from(`\ufeff${vectors.exports.valid}`, "utf16le");
  for (const bytes of [content, Buffer.from(content).swap16()]) {
    assert.equal((await ves.verifyExport([bytes], { unpinned: true })).sequenceEnd, 3);
    await assert.rejects(ves.verifyExport([bytes.subarray(2)]), /UTF-16 without a byte order mark/);
  }
});

test("trust moves from a pinned key to its successor", async () => {
  const valid = {
    previous_key: "0x8a88e3dd7409f195fd52db2d3cba5d72ca6709bf1d94121bf3748801b40f6f5c",
    next_key: "0xfd1724385aa0c75b64fb78cd602fa1d991fdebf76b13c58ed702eac835e9f618",
    previous_signature:
      "0x7f3321519fa3d86b4db6e1603aa3d017832608760e6a1ec5376c58abca0c7e1ff6106e2533e95a3e170ba1ddc27fda60188a61d913d8efe87d5690c3c15fd50b",
    next_signature:
      "0xf445a46e4a1e81fae96944b587bc979fa92710e51fe00d4a37d73730e9fff04f49239780d12f17d8d955088f57283a8ae1751a911623beb4bd5a475faa5f4c0d",
  };
  const verify = (key_successions, options) => {
    const [header, ...body] = vectors.exports.valid.trimEnd().split("\n");
    const { end } = JSON.parse(body.pop());
    const content = [JSON.stringify({ ...JSON.parse(header), bowline_export: 3, key_successions }), ...body, ""].join("\n");
    end.content_hash = createHash("sha256").update(content).digest("hex");
    const sequencerKeys = [bytes(valid.previous_key.slice(2))];
    return ves.verifyExport([Buffer.from(content + JSON.stringify({ end }))], { sequencerKeys, ...options });
  };
  assert.ok((await verify([valid])).sequencerKeysPinned);
  await assert.rejects(verify([valid], { trustSuccessors: false }), ves.ExportError);
  await assert.rejects(verify([{ ...valid, previous_signature: valid.next_signature }]), /invalid signature/);
  await assert.rejects(verify([valid, valid]), /already has a successor/);
});

test("an erased payload needs its own erasure, signed by the sequencer", async () => {
  const [header, ...body] = vectors.exports.valid.trim().split("\n").map((line) => JSON.parse(line));
  const { end } = body.pop();
  for (const line of body.filter((one) => one.event)) {
    const verify = (replacement, bowline_export = 3) => {
      const values = [{ ...header, bowline_export }, ...body.flatMap((one) => (one === line ? replacement : [one]))];
      const text = values.map((value) => `${JSON.stringify(value)}\n`).join("");
      const content_hash = createHash("sha256").update(text).digest("hex");
      return ves.verifyExport([Buffer.from(text + JSON.stringify({ end: { ...end, content_hash } }))], { unpinned: true });
    };
    const event = { ...line.event, payload: null, payload_encrypted: undefined, payload_removed: true };
    const { event_id, sequence_number } = event;
    const signing_hash = Buffer.from(ves.signingHash(event)).toString("hex");
    const erasure = async (changes, seed = new Uint8Array(32).fill(9)) => {
      const payload = { event_id, sequence_number, signing_hash, reason: "17", requested_by: "admin", ...changes };
      const draft = { eventType: "bowline.payload_erased", entityType: "bowline.erasure", entityId: event_id, payload };
      return { erasure: await new ves.Agent("626f776c-696e-652e-6572-617375726573", seed).sign(event, draft) };
    };
    const [erased, valid, forged] = [{ ...line, event }, await erasure(), await erasure()];
    forged.erasure.payload.reason = "18";
    const { erasures } = await verify([valid, erased]);
    assert.deepEqual(erasures.map((one) => [one.sequenceNumber, one.reason]), [[sequence_number, "17"]]);
    for (const [lines, problem] of [
      [[erased], /signed erasure/],
      [[valid, line], /still has its payload/],
      [[valid, valid, erased], /followed by its event/],
      [[forged, erased], /payload_plain_hash/],
      [[await erasure({}, agent.seed), erased], /trusted sequencer key/],
      [[await erasure({ sequence_number: 99 }), erased], /another event/],
      [[await erasure({ signing_hash: "00".repeat(32) }), erased], /another event/],
      [[valid, { ...line, event: { ...event, agent_signature: "11".repeat(64) } }], /agent_signature/],
    ]) {
      await assert.rejects(verify(lines), problem);
    }
    await assert.rejects(verify([valid, erased], 1), /version 3/);
  }
});

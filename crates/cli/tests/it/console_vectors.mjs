// The console's checks against the vectors of the clients and of the chain of contracts. `CONSOLE` is the folder of its files,
// `VECTORS` and `CHAIN_VECTORS` are the vectors.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

const part = (name) => import(`${process.env.CONSOLE}/${name}.js`);
const { Fault, Sha256, hashOf, hex, unhex } = await part("bytes");
const { canonical, parse } = await part("json");
const proofs = await part("proofs");
const { ExportFault, checkExport } = await part("export");
const { checkFiles } = await part("evidence");
const { checkBlockReceipt, receiptHash, receiptsRoot } = await part("chain_proofs");
const { differences } = await part("differences");

const vectors = JSON.parse(readFileSync(process.env.VECTORS, "utf8"));
const { agent, sequencer, commitment } = vectors;
const [agentKey, sequencerKey] = [unhex(agent.public_key, 32), unhex(sequencer.public_key, 32)];
const signedBy = (key) => new Map([[proofs.keyName(sequencer.sequencer_id, sequencer.key_version), key]]);

// The hash of the standard's example, and of one that fills a block but for the length.
assert.equal(hex(hashOf("abc")), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
const two = "abcdbcdecdefdefgefghfghighijhijkijkljklmklmnlmnomnopnopq";
assert.equal(hex(new Sha256().update(Buffer.from(two)).digest()), "248d6a61d20638b8e5c026930c3e6039a33ce45964ff2167f6ecedd419db06c1");

for (const [given, expected] of vectors.canonical) assert.equal(canonical(parse(given)), expected);
for (const given of vectors.refused) assert.throws(() => canonical(parse(given)), undefined, given);

for (const vector of vectors.events) {
  const event = parse(vector.envelope);
  assert.equal(hex(proofs.signingHash(event)), vector.signing_hash);
  proofs.checkPayload(event);
  await proofs.checkAgentSignature(event, agentKey);
  await assert.rejects(proofs.checkAgentSignature({ ...event, entity_id: "x" }, agentKey), Fault);
  assert.throws(() => proofs.checkPayload({ ...event, payload_plain_hash: "00".repeat(32) }), Fault);
  for (const receipt of [vector.receipt, vector.receipt_together]) {
    await proofs.checkReceipt(receipt, event, signedBy(sequencerKey));
    await assert.rejects(proofs.checkReceipt({ ...receipt, sequenceNumber: 9 }, event, signedBy(sequencerKey)), Fault);
    await assert.rejects(proofs.checkReceipt({ ...receipt, sequencedAt: "2025-01-01T00:00:00+00:00" }, event, signedBy(sequencerKey)), Fault);
    await assert.rejects(proofs.checkReceipt(receipt, event, signedBy(agentKey)), Fault);
  }
  const { sequence_number: number, sequence_start: start, leaf_index: index, proof_path: path } = vector.proof;
  const leaf = proofs.leafHash(event, number);
  proofs.checkPath(leaf, { number, start, index, path }, commitment.merkle_root);
  assert.throws(() => proofs.checkPath(leaf, { number, start, index, path }, "00".repeat(32)), Fault);
  assert.throws(() => proofs.checkPath(leaf, { number, start, index: index + 4, path }, commitment.merkle_root), Fault);
}
proofs.checkCommitment(commitment);
assert.throws(() => proofs.checkCommitment({ ...commitment, sequence_end: 4 }), Fault);

// In small pieces, so that lines are put together again.
const pieces = (text) => {
  const bytes = Buffer.from(text);
  return Array.from({ length: Math.ceil(bytes.length / 100) }, (_, at) => bytes.subarray(100 * at, 100 * (at + 1)));
};
for (const text of Object.values(vectors.exports)) {
  const report = await checkExport(pieces(text), { sequencerKeys: [sequencerKey] });
  assert.deepEqual([report.tenantId, report.storeId, report.end], [vectors.tenant_id, vectors.store_id, 3]);
  await assert.rejects(checkExport(pieces(text), { sequencerKeys: [agentKey] }), ExportFault);
}
for (const { what, text, sequence_number: expected } of vectors.broken_exports) {
  const fault = await checkExport(pieces(text)).catch((thrown) => thrown);
  assert(fault instanceof ExportFault, what);
  assert.equal(fault.sequenceNumber ?? null, expected, `${what}: ${fault.message}`);
}

// The steps as a person sees them: an event with its receipt and its proof, in files of their own, against a known key and root.
const [first] = vectors.events;
const files = [first.envelope, JSON.stringify(first.receipt), JSON.stringify(first.proof)].map((text) => new File([text], "file.json"));
const trusted = { keys: [sequencer.public_key], roots: [commitment.merkle_root], nodeKeys: new Map(), agentKey: agent.public_key };
const statuses = async (given, known) => (await checkFiles(given, known, () => undefined)).map((step) => step.status);
assert.deepEqual([...new Set(await statuses(files, trusted))], ["done"]);
assert.equal((await statuses(files, { ...trusted, keys: [agent.public_key] })).at(-1), "wrong");
assert.equal((await statuses(files, { ...trusted, roots: ["00".repeat(32)] })).at(-1), "wrong");
assert.equal((await statuses(files.slice(1), trusted)).at(-1), "wrong");

// Proofs of a chain's state, with the header of their block: one of an entry, and two of keys that are not there.
const chain = JSON.parse(readFileSync(process.env.CHAIN_VECTORS, "utf8"));
const { bytes: header } = chain.header;
const chainKey = header.slice(2 * 221, 2 * 253);
const known = { keys: [chainKey], roots: [chain.state.roots["41"]], nodeKeys: new Map() };
const document = (value) => [new File([JSON.stringify(value)], "proof.json")];
for (const proof of chain.state.proofs) {
  assert.deepEqual([...new Set(await statuses(document({ height: 42, header, proof }), known))], ["done"]);
  assert.equal((await statuses(document(proof), known)).at(-1), "done");
  assert.equal((await statuses(document(proof), { ...known, roots: [] })).at(-1), "unable");
  assert.equal((await statuses(document({ header, proof: { ...proof, value: "00" } }), known)).at(-1), "wrong");
  assert.equal((await statuses(document({ header, proof }), { ...known, keys: [agent.public_key] })).at(-1), "wrong");
  const forged = header.replace(chain.state.roots["41"], "00".repeat(32));
  assert.equal((await statuses(document({ header: forged, proof }), known)).at(-1), "wrong");
}

// Receipts as the API gives them, and the root over those of a block.
const contract = "acc://counter.acme";
const operations = [
  { type: "writeData", contract, account: "acc://alice.acme/data/log", value: Buffer.from("entry").toString("hex") },
  { type: "sendTokens", contract, account: "acc://alice.acme/tokens", value: "acc://bob.acme/tokens", amount: 10 },
  { type: "updateAuth", contract, account: "acc://alice.acme/data", value: "acc://bob.acme/book" },
];
const events = [{ contract, type: "incremented", data: "05" }];
const costs = { gasUsed: 1_234, fee: 3_702 };
const receipts = [
  { hash: "01".repeat(32), index: 1, ...costs, success: true, return: "2a", events, operations },
  { hash: "02".repeat(32), index: 2, ...costs, success: false, error: "any words", code: -33_008, events: [], operations: [] },
];
assert.deepEqual(receipts.map((one) => hex(receiptHash(one))), [chain.receipts.returned.hash, chain.receipts.failed.hash]);
assert.equal(receiptsRoot(receipts), header.slice(2 * 137, 2 * 169));
const inBlock = async (receipt) => (await checkBlockReceipt({ header, receipts, receipt }, known, () => undefined)).at(-1).status;
assert.deepEqual([await inBlock(receipts[0]), await inBlock({ ...receipts[0], fee: 1 })], ["done", "wrong"]);

// Two versions of a schema: a list is compared as a set, and a member of any name is one.
const [older, newer] = [{ type: "object", required: ["a", "b"], constructor: 1 }, { required: ["b", "a", "c"], type: "object" }];
assert.deepEqual(differences(older, newer), [
  { place: "/required", before: undefined, after: "c" },
  { place: "/constructor", before: 1, after: undefined },
]);
assert.deepEqual(differences(1, "1"), [{ place: "/", before: 1, after: "1" }]);
console.log("sound");

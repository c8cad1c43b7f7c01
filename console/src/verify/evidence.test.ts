// The checks against the vectors that all clients and the chain's crate share: with WebCrypto, and without it as over plain http.

import { readFileSync } from "node:fs";
import { hex } from "bowline-ves/signing";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { checkBlockReceipt, receiptHash, receiptsRoot } from "./chain";
import type { Checkpoint } from "./checkpoints";
import { checkFiles } from "./evidence";
import { type Trusted, verdictOf } from "./steps";

const read = (path: string) => JSON.parse(readFileSync(new URL(`../../../${path}`, import.meta.url), "utf8"));
const vectors = read("clients/vectors.json");
const chain = read("crates/chain/vectors/vectors.json");
const { agent, sequencer, commitment } = vectors;
const known: Trusted = { keys: [sequencer.public_key], roots: [], nodeKeys: new Map(), agentKey: agent.public_key };

function check(documents: unknown[], trusted: Trusted) {
  const files = documents.map((one) => new File([typeof one === "string" ? one : JSON.stringify(one)], "file.json"));
  return checkFiles(files, trusted, () => {});
}
const statuses = async (documents: unknown[], trusted: Trusted) =>
  new Set((await check(documents, trusted)).map((step) => step.status));
const ending = async (documents: unknown[], trusted: Trusted) => (await check(documents, trusted)).at(-1)?.status;

describe.each(["with WebCrypto", "without WebCrypto"])("%s", (platform) => {
  beforeAll(() => void (platform === "without WebCrypto" && vi.stubGlobal("crypto", {})));
  afterAll(() => void vi.unstubAllGlobals());

  test("an event holds with its receipt and proof, and any change is wrong", async () => {
    const trusted = { ...known, roots: [commitment.merkle_root] };
    for (const { envelope, receipt, receipt_together, proof } of vectors.events) {
      for (const one of [receipt, receipt_together]) {
        expect(await statuses([envelope, one, proof, commitment], trusted)).toEqual(new Set(["done"]));
        for (const change of [{ sequenceNumber: 9 }, { sequencedAt: "2025-01-01T00:00:00+00:00" }]) {
          expect(await ending([envelope, { ...one, ...change }], trusted)).toBe("wrong");
        }
      }
      const files = [envelope, receipt, proof];
      for (const other of [{ keys: [agent.public_key] }, { roots: ["00".repeat(32)] }, { agentKey: sequencer.public_key }]) {
        expect(await ending(files, { ...trusted, ...other })).toBe("wrong");
      }
      for (const change of [{ entity_id: "x" }, { payload_plain_hash: "00".repeat(32) }]) {
        expect(await ending([{ ...JSON.parse(envelope), ...change }, receipt], trusted)).toBe("wrong");
      }
      expect(await ending([envelope, receipt, { ...proof, leaf_index: proof.leaf_index + 4 }], trusted)).toBe("wrong");
      expect(await ending(files.slice(1), trusted)).toBe("wrong");
    }
    expect(await ending([{ ...commitment, sequence_end: 4 }], known)).toBe("wrong");
    expect(verdictOf(await check([commitment], known)).told).toContain("no trusted key");
    for (const refused of vectors.refused) expect(await ending([refused], known)).toBe("wrong");
  });

  test("an export is whole, or names the event that is wrong", async () => {
    for (const text of Object.values(vectors.exports)) {
      const steps = await check([text], known);
      expect(verdictOf(steps).told).toBe("Verified");
      expect(steps.find(({ told }) => told.includes("commitment.committed_at"))?.status).toBe("open");
      expect(await ending([text], { ...known, keys: [agent.public_key] })).toBe("wrong");
    }
    for (const { what, text, sequence_number: number } of vectors.broken_exports) {
      const last = (await check([text], { ...known, keys: [] })).at(-1);
      expect(last?.status, what).toBe("wrong");
      if (number !== null) expect(last?.detail, what).toContain(`event ${number}, `);
    }
  });

  test("a proof of a state leads to its block's header", async () => {
    const header: string = chain.header.bytes;
    const root = chain.state.roots["41"];
    const trusted = { ...known, keys: [header.slice(2 * 221, 2 * 253)], roots: [root] };
    for (const proof of chain.state.proofs) {
      expect(await statuses([{ height: 42, header, proof }], trusted)).toEqual(new Set(["done"]));
      expect(await ending([proof], trusted)).toBe("done");
      expect(await ending([proof], { ...trusted, roots: [] })).toBe("unable");
      expect(await ending([{ header, proof: { ...proof, value: "00" } }], trusted)).toBe("wrong");
      expect(await ending([{ header, proof }], { ...trusted, keys: [agent.public_key] })).toBe("wrong");
      expect(await ending([{ header: header.replace(root, "00".repeat(32)), proof }], trusted)).toBe("wrong");
    }
  });
});

test("a block's header commits to its receipts", async () => {
  const header: string = chain.header.bytes;
  const contract = "acc://counter.acme";
  const operations = [
    { type: "writeData", contract, account: "acc://alice.acme/data/log", value: Buffer.from("entry").toString("hex") },
    { type: "sendTokens", contract, account: "acc://alice.acme/tokens", value: "acc://bob.acme/tokens", amount: 10 },
    { type: "updateAuth", contract, account: "acc://alice.acme/data", value: "acc://bob.acme/book" },
  ];
  const costs = { gasUsed: 1_234, fee: 3_702 };
  const events = [{ contract, type: "incremented", data: "05" }];
  const returned = { hash: "01".repeat(32), index: 1, ...costs, success: true, return: "2a", events, operations };
  const failed = {
    hash: "02".repeat(32),
    index: 2,
    ...costs,
    success: false,
    error: "any",
    code: -33_008,
    events: [],
    operations: [],
  };
  const receipts = [returned, failed];
  expect(receipts.map((one) => hex(receiptHash(one)))).toEqual([chain.receipts.returned.hash, chain.receipts.failed.hash]);
  expect(receiptsRoot(receipts)).toBe(header.slice(2 * 137, 2 * 169));
  const trusted = { ...known, keys: [header.slice(2 * 221, 2 * 253)] };
  const inBlock = async (receipt: typeof returned) =>
    (await checkBlockReceipt({ header, receipts, receipt }, trusted, () => {})).at(-1)?.status;
  expect([await inBlock(returned), await inBlock({ ...returned, fee: 1 })]).toEqual(["done", "wrong"]);
});

test("another history than that of the last check is wrong, and moves no checkpoint", async () => {
  const text = Object.values<string>(vectors.exports).find(
    (one) => one.includes(commitment.new_state_root) && !one.includes('"corrects"'),
  );
  let kept: Checkpoint | undefined;
  const set = (_: unknown, checkpoint: Checkpoint) => {
    kept = checkpoint;
  };
  const trusted = { ...known, checkpoints: { get: () => kept, set } };
  await check([text], trusted);
  expect(kept).toEqual({ end: 3, stateRoot: commitment.new_state_root });
  expect((await check([text], trusted)).find(({ told }) => told.includes("checked last"))?.status).toBe("done");
  const other = { end: 3, stateRoot: "11".repeat(32) };
  kept = other;
  expect(await ending([text], trusted)).toBe("wrong");
  expect(kept).toBe(other);
});

test("a newer format is inconclusive, not wrong", async () => {
  const newerExport = vectors.exports.valid.replaceAll('"version":', '"version":9');
  for (const file of [newerExport, { format: "bowline-approval-proof/3" }]) {
    const last = (await check([file], known)).at(-1);
    expect(last).toMatchObject({ status: "unable", told: expect.stringContaining("upgrade") });
  }
});

test("an export that was re-saved with a byte order mark and CRLF is verified", async () => {
  const resaved = `\ufeff${vectors.exports.valid.replaceAll("\n", "\r\n")}`;
  expect(verdictOf(await check([resaved], known)).told).toBe("Verified");
});

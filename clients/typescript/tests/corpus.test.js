// The corpus that every front end of the verifier runs.

import assert from "node:assert/strict";
import { createReadStream, readFileSync } from "node:fs";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { VerificationError, verifyApproval, verifyBundle, verifyExport, verifyFiles } from "bowline-ves";

const root = process.env.REPOSITORY ?? fileURLToPath(new URL("../../..", import.meta.url));
const cases = JSON.parse(readFileSync(`${root}/crates/verify/corpus/cases.json`, "utf8"));

for (const { name, files, policy, verdict, says } of cases) {
  test(name, async () => {
    const streams = files.map((path) => [path, createReadStream(`${root}/${path}`, { highWaterMark: 999 })]);
    const report = await verifyFiles(Object.fromEntries(streams), policy);
    assert.equal(report.verdict, verdict);
    assert.ok(JSON.stringify(report).includes(says));
  });
}

test("bundles and approvals need their own kind of file and a pinned key", async () => {
  for (const [name, verify, other] of [
    ["approval", verifyApproval, verifyBundle],
    ["bundle", verifyBundle, verifyApproval],
  ]) {
    const { files, policy } = cases.find((one) => one.name === name);
    const file = readFileSync(`${root}/${files[0]}`);
    assert.equal((await verify(file, policy)).status, "APPROVED");
    await assert.rejects(verifyExport([file], policy), /would ignore/);
    assert.equal((await verify(file.toString(), { strict: false })).verdict, "unpinned");
    await assert.rejects(other(file, policy), VerificationError);
    for (const wrong of [{}, { strict: undefined }, { ...policy, tenantId: "misspelled" }]) {
      await assert.rejects(verify(file, wrong), VerificationError);
    }
  }
});

// The checked-in types of the API are those that the node's OpenAPI documents generate. It needs no browser.

import { readFileSync } from "node:fs";
import { expect, onTestFinished, test } from "vitest";
import { documentsOf, GENERATED, typesOf } from "./openapi";
import { startNode } from "./site";

test("the generated types are those of the node's OpenAPI documents", async () => {
  const node = await startNode(() => ({ approvals: { address: "127.0.0.1:0" } }));
  onTestFinished(node.stop);
  for (const [name, document] of await documentsOf(node)) {
    const isSame = readFileSync(new URL(name, GENERATED), "utf8") === (await typesOf(document));
    expect(isSame, `${name} is stale: run \`cargo xtask console --types\``).toBe(true);
  }
});

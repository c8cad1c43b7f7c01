// The status that the browser derives from a proof: outcomes against the node's vectors, and the counting of votes.

import { readFileSync } from "node:fs";
import { expect, onTestFinished, test, vi } from "vitest";
import { checkFiles } from "./evidence";
import { Replay, type StepRecord } from "./replay";
import { type Definition, isReserved, outcomeOf, type Rule } from "./workflow";

const read = (path: string) => JSON.parse(readFileSync(new URL(`../../../${path}`, import.meta.url), "utf8"));
const vectors: { about: string; outcomes: object; definition: Definition }[] = read("crates/approvals/tests/outcomes.json");

test.each(vectors)("outcomes: $about", ({ definition, outcomes }) => {
  expect(Object.fromEntries(definition.states.map(({ id }) => [id, outcomeOf(definition, id)]))).toEqual(outcomes);
});

test("a released proof is approved, but not if it is cut before the deciding vote", async () => {
  // Times are formatted in the zone that the address selects.
  vi.stubGlobal("location", { hash: "" });
  onTestFinished(() => void vi.unstubAllGlobals());
  const proof = read("fixtures/612256ba/sqlite/proofs/approval.json");
  const statusOf = async (events: unknown[]) => {
    const file = new File([JSON.stringify({ ...proof, events })], "proof.json");
    return (await checkFiles([file], { keys: [], roots: [], nodeKeys: new Map() }, () => {})).find((step) => step.result)?.result;
  };
  expect(await statusOf(proof.events)).toBe("APPROVED");
  expect(await statusOf(proof.events.slice(0, -1))).toBe("PENDING_APPROVAL");
});

/** A step in the pending state, by a person whose ID starts with their role. */
function step(id: string, action: StepRecord["action"] = { type: "transition", toState: 10 }, seen = {}): StepRecord {
  const actor = { id, name: id, roles: [id.replace(/\d/, "")], key: "", method: "password" };
  return { actor, action, seen: { version: 0, visit: 2, documents: [], ...seen } };
}

function statusAfter(rules: Partial<Rule>[], ...steps: StepRecord[]): string {
  const definition: Definition = {
    name: "Purchase",
    states: [
      { id: 0, name: "Draft", isInitial: true },
      { id: 1, name: "Pending" },
      { id: 10, name: "Approved", isTerminal: true, outcome: "approved" },
      { id: 11, name: "Rejected", isTerminal: true, outcome: "approved" },
    ],
    transitions: [{ fromState: 0, toState: 1 }, ...rules].map((rule) => ({ name: "Step", fromState: 1, toState: 10, ...rule })),
  };
  const replay = new Replay(step("BUYER", { type: "start", definition, data: { amount: 700, code: "7" } }));
  for (const record of [step("BUYER", { type: "transition", toState: 1 }, { visit: 1 }), ...steps]) replay.take(record);
  return replay.status;
}

test("only the quorum of one rule on the same content approves", () => {
  const rules = ["A", "B"].map((role) => ({ requiredRoles: [role], quorum: 2 }));
  const replaced = step("BUYER", { type: "document", name: "offer", sha256: "01" });
  expect(statusAfter(rules, step("A1"), step("A2"))).toBe("APPROVED");
  for (const rest of [
    [],
    [step("B1")],
    [step("A1", { type: "withdraw" }), step("A2")],
    [replaced, step("A2", undefined, { documents: ["01"] })],
  ])
    expect(statusAfter(rules, step("A1"), ...rest)).toBe("PENDING_APPROVAL");
  expect(() => statusAfter(rules, step("A1"), { ...step("C1"), onBehalfOf: step("A1").actor })).toThrow("already voted");
  expect(() => statusAfter(rules, replaced, step("A1"))).toThrow("other documents");
  expect(() => statusAfter(rules, step("A1", undefined, { data: "00" }))).toThrow("other data");
  expect(statusAfter([{ toState: 11 }], step("A1", { type: "transition", toState: 11 }))).toBe("REJECTED");
});

test("a role that submits and never decides acts only on its own requests", () => {
  const rule = (fromState: number, toState: number) => ({
    name: "Step",
    fromState,
    toState,
    requiredRoles: ["STAFF"],
    fourEyes: false,
  });
  const reserves = (...more: Rule[]) =>
    isReserved({ ...(vectors[0]?.definition as Definition), transitions: [rule(0, 1), ...more] }, rule(1, 0), "STAFF", false);
  expect([reserves(), reserves(rule(1, 10))]).toEqual([true, false]);
});

test.each<[string, Partial<Rule>]>([
  ["BUYER", {}],
  ["A1", { requiredRoles: ["B"] }],
  ["A1", { approvers: "manager" }],
  ["A1", { approvers: "department" }],
  ["A1", { needsWallet: true }],
  ["A1", { conditions: [{ field: "/amount", op: "lt", value: 700 }] }],
  ["A1", { conditions: [{ field: "/code", op: "lt", value: 700 }] }],
])("a vote by %s is invalid under %j", (voter, rule) => {
  expect(() => statusAfter([rule], step(voter))).toThrow("does not allow");
});

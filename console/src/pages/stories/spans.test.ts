// The rows of a story's time chart, and the names of stories.

import { expect, test } from "vitest";
import { APPROVALS_STORE, JOURNAL_STORE, type Step } from "../../api/stories";
import { nameInPayload } from "./names";
import { outcomeOf, spansOf } from "./spans";

function step(number: number, event_type: string, store_id: string, changes: Partial<Step> = {}): Step {
  return {
    event_id: `e${number}`,
    cause: `e${number - 1}`,
    at: new Date(number * 1_000).toISOString(),
    sequence_number: number,
    event_type,
    store_id,
    tenant_id: "tenant",
    entity_type: "approval",
    entity_id: "request",
    summary: "",
    deliveries: [],
    ...changes,
  };
}

const rowsOf = (steps: Step[]) =>
  spansOf({ steps, calls: [], deliveries: [] }, 9_000).map(({ label, state, start, end }) => [label, state, start, end]);

test("an approval request lasts until its outcome, and is open again after a resubmission", () => {
  const steps = [
    step(1, "approval.started", APPROVALS_STORE),
    step(2, "approval.rejected", APPROVALS_STORE, { entity_type: "approval_outcome" }),
    step(3, "approval.comment", APPROVALS_STORE),
  ];
  expect(rowsOf(steps)).toEqual([["Approval", "rejected", 1_000, 2_000]]);
  expect(rowsOf([...steps, step(4, "approval.transition", APPROVALS_STORE)])).toEqual([
    ["Approval", "awaiting approval", 1_000, 9_000],
  ]);
});

test("a failed contract call and its dead delivery are failures", () => {
  const delivery = { id: "e2", action_type: "call_contract", state: "dead" };
  const steps = [step(1, "order.paid", "shop", { deliveries: [delivery] }), step(2, "contract.failed", JOURNAL_STORE)];
  expect(rowsOf(steps)).toEqual([
    ["order.paid", "", 1_000, 1_000],
    ["Action call_contract", "failed", 1_000, 1_000],
    ["contract.failed", "failed", 1_000, 2_000],
  ]);
});

test("a client's event has no outcome, whatever its type", () => {
  expect(outcomeOf(step(1, "action.succeeded", "shop"))).toBeUndefined();
  expect(outcomeOf(step(1, "action.succeeded", JOURNAL_STORE))).toBe("succeeded");
});

test("a story is named after a call's simple arguments or a request's title", () => {
  const given = { lines: [1], order: "o-17", amount: 140, note: "late" };
  expect(nameInPayload({ action: "refund", arguments: given })).toBe("refund (order: o-17, amount: 140)");
  expect(nameInPayload({ action: { title: "Two laptops" } })).toBe("Two laptops");
  expect(nameInPayload(null)).toBeUndefined();
});

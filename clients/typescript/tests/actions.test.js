// Waiting for a call, against scripted responses and a mocked timer.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { CallTimeout, Client } from "bowline-ves";

/** @param {string} state */
const inState = (state) => Response.json({ data: { id: "call", state } });
/** @param {number} status @param {string} secs */
const retryAfter = (status, secs) => new Response(null, { status, headers: { "retry-after": secs } });

/**
 * An open call whose further requests go to `respond`.
 * @param {import("node:test").TestContext} context
 * @param {(url: URL, options: {signal: AbortSignal}) => Promise<Response>} respond
 */
function openCall(context, respond) {
  context.mock.method(globalThis, "fetch", respond).mock.mockImplementationOnce(async () => inState("waiting"));
  return new Client().getCall("call");
}

test("a wait times out if the node does not respond", async (context) => {
  const call = await openCall(context, (_, { signal }) => new Promise((_, reject) => signal.addEventListener("abort", reject)));
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const waiting = call.wait({ timeoutSecs: 60 });
  context.mock.timers.tick(66_000);
  await assert.rejects(waiting, CallTimeout);
});

test("a signal interrupts the backoff", async (context) => {
  const call = await openCall(context, async () => retryAfter(503, "30"));
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const controller = new AbortController();
  const waiting = call.wait({ signal: controller.signal });
  await nextTurn();
  controller.abort();
  await assert.rejects(waiting, { name: "AbortError" });
});

test("a wait continues if the node has too many waiting requests", async (context) => {
  const states = ["succeeded", "running"];
  const call = await openCall(context, async (url) => (url.searchParams.has("wait") ? retryAfter(429, "0") : inState(states.pop() ?? "")));
  assert.equal((await call.wait()).state, "succeeded");
});

test("a cause without an ID sends nothing", async (context) => {
  const { mock } = context.mock.method(globalThis, "fetch", async () => inState("waiting"));
  const causedBy = JSON.parse('{"eventId": "of a receipt"}');
  await assert.rejects(new Client().callAction("refund", {}, { idempotencyKey: "key", causedBy }), TypeError);
  assert.equal(mock.callCount(), 0);
});

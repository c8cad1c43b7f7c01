// Calls the refund action with the TypeScript client, and with the official MCP SDK. It runs in a copy of the client's package.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import { Client as McpClient } from "@modelcontextprotocol/sdk/client/index.js";
import { StreamableHTTPClientTransport } from "@modelcontextprotocol/sdk/client/streamableHttp.js";

const PACKAGE = "bowline-ves";
/** @type {typeof import("../../../../clients/typescript/src/index.js")} */
const { Agent, CallFailed, CallTimeout, Client, verifyBundle } = await import(PACKAGE);
const { URL: url, AGENT_KEY = "", REVIEWER_TOKEN = "", ADMIN_KEY = "", ORGANIZATION: organization = "" } = process.env;
const agent = new Client(url, { apiKey: AGENT_KEY });
const reviewer = new Client(url, { apiKey: REVIEWER_TOKEN });
const admin = new Client(url, { apiKey: ADMIN_KEY, organization });
const timeoutSecs = 90;

/**
 * Returns a function that sleeps between two polls, and throws after the deadline.
 * @param {string} subject
 */
function pollDelay(subject) {
  const deadline = performance.now() + timeoutSecs * 1000;
  return () => (performance.now() < deadline ? sleep(50) : assert.fail(`timed out waiting for ${subject}`));
}

/** @param {string} order */
async function requestFor(order) {
  for (const delay = pollDelay(`the approval request for ${order}`); ; await delay()) {
    for await (const request of reviewer.approvalInbox()) if (request.data.order === order) return request;
  }
}

/** @param {string} order @param {number} amount */
const refund = (order, amount) => agent.callAction("refund", { order, amount }, { idempotencyKey: order });

// The receiver rejects the first request.
const retried = await refund("retried", 1);
await assert.rejects(retried.wait({ timeoutSecs }), CallFailed);
assert.equal((await (await retried.retry()).wait({ timeoutSecs })).result, "seen");
await assert.rejects(refund("retried", 2), { status: 409 });
assert.equal((await (await refund("cancelled", 500)).cancel()).state, "cancelled");

const rejected = await refund("rejected", 500);
await assert.rejects(rejected.wait({ timeoutSecs: 0 }), CallTimeout);
await assert.rejects(rejected.wait({ signal: AbortSignal.timeout(50) }), { name: "TimeoutError" });
await reviewer.reject(await requestFor("rejected"), "no receipt");
await assert.rejects(rejected.wait({ timeoutSecs }), /no receipt/);

const abandoned = await refund("abandoned", 500);
await admin.retryStory(abandoned);
await admin.cancelStory(abandoned);
await assert.rejects(abandoned.wait({ timeoutSecs }), /cancelled/);

const mcp = new McpClient({ name: "test", version: "1" });
const requestInit = { headers: { authorization: `Bearer ${AGENT_KEY}` } };
await mcp.connect(new StreamableHTTPClientTransport(new URL(`${url}/api/v1/mcp`), { requestInit }));
assert.ok((await mcp.listTools()).tools[0]?.inputSchema.properties?.idempotency_key);
const toolCall = { name: "refund", arguments: { order: "approved", amount: 140, idempotency_key: "approved" } };
await Promise.all([mcp.callTool(toolCall), requestFor("approved").then((request) => reviewer.approve(request))]);
// The same caller and key identify the same call at every entry point.
const approved = await (await refund("approved", 140)).wait({ timeoutSecs });
const polled = await mcp.callTool(toolCall);
assert.ok(!polled.isError && JSON.stringify(polled._meta).includes(approved.id));
await mcp.close();

const author = Agent.create();
await admin.register(author, organization);
const draft = { eventType: "order.noted", entityType: "order", entityId: "approved", payload: {} };
const note = await author.sign({ tenant_id: organization, store_id: organization }, draft);
(await admin.append([note], { causedBy: approved })).receipt(note);
assert.equal((await agent.story(note)).id, approved.story_id);
const delay = pollDelay("an idle story");
while ((await agent.stories({ status: "idle" }).next()).done) await delay();
await verifyBundle(await agent.prove(approved), { strict: false });

// Stories, endpoints and inbound sources as an operator uses them, against one live node.

import { execFileSync } from "node:child_process";
import { createHmac } from "node:crypto";
import type { IncomingHttpHeaders } from "node:http";
import axe from "axe-core";
import type { Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Browser, button, open, openBrowser, signIn, told } from "./browser";
import { program, serve, until } from "./neighbours";
import { type Refunds, setUpRefunds } from "./refunds";
import { faultsOfPage } from "./screens";
import { fillAgents, fillChain, HOSTILE, type Node, startNode } from "./site";

const [WIDE, NARROW] = [
  { width: 1400, height: 900 },
  { width: 390, height: 844 },
];
const VIOLATIONS = `axe.run(document, { resultTypes: ["violations"], preload: false })
  .then(({ violations }) => violations.map(({ id, nodes }) => id + ": " + nodes[0].html.slice(0, 200)))`;

let node: Node;
let refunds: Refunds;
let browser: Browser;
let page: Page;

beforeAll(async () => {
  const settings = {
    agents: { enabled: true },
    approvals: { address: "127.0.0.1:0" },
    chain: { id: "demo", block_time_ms: 100, faucet: 1e15 },
    triggers: { delivery: { allow: ["127.0.0.1"] } },
  };
  [node, browser] = await Promise.all([startNode(() => settings), openBrowser({ viewport: WIDE })]);
  refunds = await setUpRefunds(node);
  page = browser.page;
  await signIn(page, node.url, "stories");
  await page.evaluate(axe.source);
});
afterEach(() => {
  refunds.provider.status = 200;
  expect(browser.faults.splice(0)).toEqual([]);
});
afterAll(async () => {
  await browser?.close();
  refunds?.stop();
  node?.stop();
});

const heading = (text: string) => page.locator("h1", { hasText: text }).waitFor();
const link = (name: string) => page.getByRole("link", { name, exact: true });
const shownSecret = () => page.locator("[role=status] code", { hasText: "whsec_" }).innerText();

async function confirm(opener: string, verb: string): Promise<void> {
  await button(page, opener).click();
  await page.getByRole("dialog").getByRole("button", { name: verb, exact: true }).click();
}

/** The page fits a phone and a desktop, and axe finds no violation of any impact in either theme. */
async function expectAccessible(): Promise<void> {
  await page.locator("main:not(:has([aria-busy]))").waitFor();
  for (const [size, colorScheme] of [
    [NARROW, "dark"],
    [WIDE, "light"],
  ] as const) {
    await page.setViewportSize(size);
    await page.emulateMedia({ colorScheme });
    expect([...(await page.evaluate(faultsOfPage)), ...(await page.evaluate<string[]>(VIOLATIONS))]).toEqual([]);
  }
}

test("a story opens by the ID of any step, follows its approval, and is proven", async () => {
  const { id, callId } = await refunds.start("o-17", 140, "awaiting_approval");
  await open(page, `story?id=${callId}`);
  await heading("order.returned for order o-17 Awaiting approval");
  await told(page, /so far$/);
  const request = await refunds.approve(id);
  await heading("Idle");
  const rows = page.locator(".time-chart li");
  await rows.filter({ hasText: /^Webhook.*succeeded/ }).waitFor();
  expect(await rows.getByRole("button").allInnerTexts()).toEqual(["order.returned", "Call refund", "Approval", "Webhook"]);
  const chart = await page.locator(".time-chart").boundingBox();
  expect(chart && chart.y + chart.height).toBeLessThan(WIDE.height);
  await page.locator("#step-2 pre", { hasText: '"amount": 140' }).waitFor();
  await page.locator(".done pre", { hasText: '"refund": "re_81"' }).waitFor();
  await expectAccessible();
  await button(page, "Approval").click();
  await page.locator("#step-3:focus").waitFor();

  const [download] = await Promise.all([page.waitForEvent("download"), button(page, "Download proof").click()]);
  expect(execFileSync(program("BINARY"), ["verify", "bundle", "--unpinned", await download.path()]).toString()).toMatch(
    /`refund` succeeded.*the bundle is consistent/s,
  );
  for (const place of [`story?id=${request}`, `event?id=${id}`, `events?${node.ofStream}&open=${id}`]) {
    await open(page, place);
    if (place.startsWith("event")) await link("View story").click();
    await heading("order.returned for order o-17 Idle");
  }
});

test("Home leads to an unknown call, which is resolved and then retried", async () => {
  refunds.provider.status = 500;
  const { id } = await refunds.start(HOSTILE, 20, "unknown");
  await open(page, "home");
  const story = page.getByRole("link", { name: /^order.returned for order <img/ });
  await story.waitFor();
  expect(await page.locator("main h2").first().innerText()).toBe("Needs attention");
  await expectAccessible();
  await story.click();
  await heading("Needs attention");
  await page.locator(".time-chart li.bad", { hasText: /^Call refund.*unknown/ }).waitFor();
  expect(await button(page, "Retry").count()).toBe(0);
  await expectAccessible();
  await page.getByLabel("Outcome").selectOption("failed");
  await page.getByLabel("Reason").fill("The provider has no such refund");
  await confirm("Resolve…", "Resolve");
  await page.locator(":focus", { hasText: "The call was resolved as failed." }).waitFor();
  await page.locator("li.wrong", { hasText: "action.resolved failed" }).waitFor();
  refunds.provider.status = 200;
  await button(page, "Retry").click();
  await told(page, "1 call was requeued.");
  await refunds.untilCall(id, "succeeded");
  await heading("Idle");
});

test("an unknown call is found under Actions, and its delivery leads to it", async () => {
  refunds.provider.status = 500;
  const { callId } = await refunds.start("o-21", 20, "unknown");
  await until("its job has ended", async () => (await node.ask(`api/v1/deliveries/${callId}`)).data.state === "dead");
  await open(page, `delivery?id=${callId}`);
  await told(page, /may have taken effect/);
  expect(await button(page, "Redeliver…").count()).toBe(0);
  await link("Call of refund").click();
  await heading("Call of refund Outcome unknown");
  await expectAccessible();
  await open(page, `actions?tenant_id=${node.stream.tenant_id}&state=unknown`);
  await expectAccessible();
  await link(`refund ${callId.slice(0, 8)}`).click();
  await heading("Call of refund Outcome unknown");
  await page.getByLabel("Outcome").selectOption("succeeded");
  await page.getByLabel("Reason").fill("The provider has this refund");
  await confirm("Resolve…", "Resolve");
  await heading("Call of refund Succeeded");
  await open(page, "stories");
  await page.locator("tr", { hasText: "o-21" }).getByText("Succeeded").waitFor();
});

test("cancelling asks first, and cancels the call that awaits approval", async () => {
  const { id } = await refunds.start("o-18", 900, "awaiting_approval");
  await open(page, `story?id=${id}`);
  await confirm("Cancel story…", "Keep story");
  expect((await node.ask(`api/v1/stories/${id}`)).status).not.toBe("cancelled");
  await button(page, "Cancel story…").click();
  await page.getByLabel("Reason (optional)").fill("Duplicate return");
  await expectAccessible();
  await button(page, "Cancel story").click();
  await page.locator(":focus", { hasText: "The story was cancelled." }).waitFor();
  await heading("Cancelled");
  await told(page, "Duplicate return");
  expect(await button(page, "Cancel story…").count()).toBe(0);
});

test("a failed contract call looks like a failure, also from its transaction and its delivery", async () => {
  await fillChain(node);
  const call = { contract: "acc://counter.acme", entry: "decrement", args: { amount: 1_000 } };
  await refunds.addTrigger("count", "order.counted", "call_contract", call);
  const [id] = await node.append([{ eventType: "order.counted" }]);
  await open(page, `story?id=${id}`);
  await heading("Needs attention");
  await page.locator(".time-chart li.bad", { hasText: "contract.failed" }).waitFor();
  await told(page, "A call that fails on the chain is never sent again.");
  expect(await button(page, "Redeliver…").count()).toBe(0);
  await expectAccessible();
  const { steps } = await node.ask(`api/v1/stories/${id}`);
  const hash = /[0-9a-f]{64}/.exec(steps[1].summary)?.[0];
  for (const place of [`ledger-transaction?hash=${hash}`, `delivery?id=${steps[0].deliveries[0].id}`, `event?id=${id}`]) {
    await open(page, place);
    expect(await page.locator(".story-link").innerText()).toBe("View story Needs attention");
    await expectAccessible();
  }
  await node.ask(`api/v1/deliveries?state=dead&event_id=${id}`, "", undefined, "DELETE");
  await link("View story").click();
  await heading("Contract call failed");
});

test("a failed delivery is redelivered from its story", async () => {
  await refunds.addTrigger("report", "order.lost", "rest", { url: `${refunds.providerUrl}/refunds` });
  refunds.provider.status = 422;
  const [id] = await node.append([{ eventType: "order.lost" }]);
  await open(page, `story?id=${id}`);
  await page.locator(".time-chart li.bad", { hasText: /^Webhook.*failed/ }).waitFor();
  await page.locator("#step-1.wrong").waitFor();
  refunds.provider.status = 200;
  await confirm("Redeliver…", "Redeliver");
  await page.locator(".time-chart li.good", { hasText: /^Webhook.*succeeded/ }).waitFor();
});

test("an agent's message links to its story, unless it has none", async () => {
  const { messageId } = await fillAgents(node, (name) => name);
  await refunds.addTrigger("quote", "order.quoted", "send_to_agent", { agent: "pricing", content: { ms: 1 } });
  await node.append([{ eventType: "order.quoted" }]);
  const { hops } = await until("the message is handled", async () => {
    const { data } = await node.ask("api/v1/conversations");
    const started = data.find(({ conversation_id }: { conversation_id: string }) => conversation_id.startsWith("c."));
    return started && node.ask(`api/v1/conversations/${started.conversation_id}`);
  });
  await open(page, `message?id=${messageId}`);
  expect(await link("View story").count()).toBe(0);
  await open(page, `message?id=${hops.at(-1).message_id}`);
  await expectAccessible();
  await link("View story").click();
  await heading("order.quoted for order o-0");
});

test("the list keeps its filters in the URL, and continues after empty pages", async () => {
  refunds.provider.status = 422;
  await refunds.start("o-19", 30, "failed");
  const call = { arguments: { order: "o-20", amount: 500 }, idempotency_key: "o-20" };
  await node.ask("api/v1/actions/refund/calls", call);
  await open(page, "stories");
  await page.getByRole("link", { name: /^refund \(.*order: o-20/ }).waitFor();
  await expectAccessible();
  await page.getByLabel("Status").selectOption("needs_attention");
  await page.getByLabel("Type of the first event").fill("order.returned");
  await button(page, "Show").click();
  await page.waitForURL(/status=needs_attention&event_type=order.returned/);
  const names = () => page.locator("tbody td:first-child").allInnerTexts();
  await expect.poll(names, { timeout: 60_000 }).toEqual(["order.returned for order o-19"]);

  // A search that runs out of time twice. Both cursors precede all stories.
  const cursors = [2, 1].map((days) => `${(Date.now() + days * 86_400_000) * 1_000}_${node.stream.tenant_id}`);
  await page.route(/api\/v1\/stories\?/, (route) =>
    cursors.length > 0 ? route.fulfill({ json: { data: [], next: cursors.shift(), unchecked: [] } }) : route.continue(),
  );
  await open(page, "stories?status=needs_attention&event_type=order.returned");
  expect([cursors, await names()]).toEqual([[], ["order.returned for order o-19"]]);
  await page.unrouteAll();
  await open(page, "stories?event_type=none");
  await told(page, "No stories match these filters.");
});

test("an endpoint is created, edited without losing its secrets, and signs with its rotated secret", async () => {
  let received: { path?: string; headers: IncomingHttpHeaders; body: string } | undefined;
  const receiver = await serve(async (request, response) => {
    received = { path: request.url, headers: request.headers, body: Buffer.concat(await request.toArray()).toString() };
    response.end();
  });
  const expectSignedWith = async (secret: string, atPath: string): Promise<void> => {
    received = undefined;
    await button(page, "Send test event").click();
    const { path, headers, body } = await until("the test event arrives", () => received);
    const signature = createHmac("sha256", Buffer.from(secret.slice("whsec_".length), "base64"))
      .update(`${headers["webhook-id"]}.${headers["webhook-timestamp"]}.${body}`)
      .digest("base64");
    expect([path, headers.authorization, headers["webhook-signature"]]).toEqual([atPath, "Bearer acme-token", `v1,${signature}`]);
    await told(page, /200 after/);
  };
  const settings = '{"headers": {"Authorization": "Bearer acme-token"}}';
  try {
    await open(page, "endpoints");
    await page.getByText("New endpoint").click();
    await page.getByLabel("Name", { exact: true }).fill("Acme");
    await page.getByLabel("URL").fill(`${receiver.url}/v1`);
    await page.getByLabel("Other settings").fill("[");
    await button(page, "Create endpoint").click();
    await told(page, "Other settings must be a JSON object");
    await page.getByLabel("Other settings").fill(settings);
    await button(page, "Create endpoint").click();
    const first = await shownSecret();
    await expectAccessible();
    await link("Acme").first().click();

    await button(page, "Edit…").click();
    await button(page, "Save").waitFor();
    const id = new URLSearchParams(page.url().split("?")[1]).get("id");
    await node.ask(`api/v1/endpoints/${id}`, { description: "Changed concurrently" }, undefined, "PUT");
    await button(page, "Save").click();
    await told(page, "TRIGGER_CHANGED");
    await button(page, "Discard changes").click();
    await button(page, "Edit…").click();
    await page.getByLabel("Event types").fill("invoice.*, credit.issued");
    await expectAccessible();
    await button(page, "Save").click();
    await page.locator("dd", { hasText: "invoice.*, credit.issued" }).waitFor();
    await told(page, "Changed concurrently");
    await expectSignedWith(first, "/v1");

    await button(page, "Edit…").click();
    await page.getByLabel("URL").fill(`${receiver.url}/v2`);
    await button(page, "Save").click();
    await told(page, "provide the actual secret");
    await page.getByLabel("Signing secret (").fill(first);
    await page.getByLabel("Other settings").fill(settings);
    await button(page, "Save").click();
    await page.getByRole("dialog").waitFor({ state: "detached" });
    await expectSignedWith(first, "/v2");

    await page.getByLabel("Keep signing with the old secret").selectOption("0");
    await confirm("Rotate secret…", "Rotate");
    const second = await shownSecret();
    await button(page, "Edit…").click();
    await page.getByLabel("Description").fill("Edited after a rotation");
    await button(page, "Save").click();
    await page.getByRole("dialog").waitFor({ state: "detached" });
    await expectSignedWith(second, "/v2");
    await expectAccessible();
    await confirm("Delete…", "Delete");
    await told(page, "No endpoints yet.");
  } finally {
    receiver.stop();
  }
});

test("an inbound source is created, its secret is rotated, and it is edited and deleted", async () => {
  await open(page, `sources?tenant_id=${node.stream.tenant_id}`);
  await page.getByText("New source").click();
  const create = async (): Promise<void> => {
    await page.getByLabel("Name (").fill("shop");
    await button(page, "Create source").click();
  };
  await create();
  const first = await shownSecret();
  const url = await page.locator("[role=status] code").first().innerText();
  const statusWith = async (secret: string): Promise<number> => {
    const headers = { authorization: `Bearer ${secret}`, "content-type": "application/cloudevents+json" };
    const body = JSON.stringify({ specversion: "1.0", id: "1", source: "/shop", type: "paid" });
    return (await fetch(url, { method: "POST", headers, body })).status;
  };
  await expectAccessible();
  await create();
  await told(page, "A source with this name already exists.");
  expect(await statusWith(first)).toBe(200);

  await link("shop").click();
  await confirm("Rotate secret…", "Rotate");
  const second = await shownSecret();
  expect([await statusWith(first), await statusWith(second)]).toEqual([401, 200]);
  await expectAccessible();
  await page.getByLabel("Format").selectOption("github");
  await page.getByLabel("Sender's secret").fill(second);
  await button(page, "Save").click();
  await page.locator("dd", { hasText: "GitHub" }).waitFor();
  await confirm("Delete…", "Delete");
  await told(page, "No inbound sources.");
});

test("each credential is offered only the controls that it may use", async () => {
  refunds.provider.status = 500;
  const { id } = await refunds.start("o-21", 40, "unknown");
  const endpoint = await node.ask("api/v1/endpoints", { name: "audit", config: { url: refunds.providerUrl } });
  await node.ask("api/v1/inbound-sources/bank", { format: "github", secret: "a secret of the bank" }, undefined, "PUT");
  const places = [`story?id=${id}`, "endpoints", `endpoint?id=${endpoint.data.id}`, "sources", "source?name=bank"];
  const controls = /^(Cancel story…|Resolve…|Download proof|New endpoint|Edit…|Rotate secret…|New source|Save)$/;
  const offeredTo = async (permissions: object): Promise<string[]> => {
    await button(page, "Sign out").click();
    await page.getByLabel("API key", { exact: true }).fill(await refunds.createKey(permissions));
    await page.keyboard.press("Enter");
    await button(page, "Sign out").waitFor();
    const offered: string[] = [];
    for (const place of places) {
      await open(page, place);
      expect(await page.getByRole("alert").count()).toBe(0);
      offered.push(...(await page.locator("main :is(button, summary)", { hasText: controls }).allInnerTexts()));
    }
    return offered;
  };
  const ofEndpoints = ["New endpoint", "Edit…", "Rotate secret…"];
  expect(await offeredTo({ readOnly: true })).toEqual(["Download proof"]);
  expect(await offeredTo({})).toEqual(["Download proof", ...ofEndpoints]);
  expect(await offeredTo({ admin: true })).toEqual([
    "Download proof",
    "Cancel story…",
    "Resolve…",
    ...ofEndpoints,
    "New source",
    "Rotate secret…",
    "Save",
  ]);
});

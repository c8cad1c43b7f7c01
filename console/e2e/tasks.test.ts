// Tasks that take a person under a minute, done with mouse and keyboard. The page comes over plain http from another host and below
// a proxy's path, so it has no WebCrypto and no clipboard.

import { readFileSync } from "node:fs";
import { secp256k1 } from "@noble/curves/secp256k1.js";
import { hex, sha256 } from "bowline-ves/signing";
import type { Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Browser, button, open, openBrowser, PLAIN_HOST, signIn, told } from "./browser";
import { proxy, until } from "./neighbours";
import { documentsOf, GENERATED, typesOf } from "./openapi";
import { PASSWORD, purchase, type Site, startSite, U64_MAX } from "./site";

let site: Site;
let browser: Browser;
let page: Page;
let front: Awaited<ReturnType<typeof proxy>>;

beforeAll(async () => {
  [site, browser] = await Promise.all([startSite(false), openBrowser()]);
  ({ page } = browser);
  front = await proxy(site.url, "/a/b/");
  await signIn(page, `http://${PLAIN_HOST}:${front.port}/a/b`, "deliveries?state=dead");
});
afterEach(() => expect(browser.faults.splice(0)).toEqual([]));
afterAll(async () => {
  await browser?.close();
  front?.stop();
  site?.stop();
});

async function find(text: string): Promise<void> {
  await page.keyboard.press("Control+k");
  await page.getByRole("searchbox").fill(text);
  await page.keyboard.press("Enter");
}

async function saved(name: string): Promise<string> {
  const [download] = await Promise.all([page.waitForEvent("download"), button(page, name).click()]);
  return readFileSync(await download.path(), "utf8");
}

const drop = (text: string) =>
  page.locator("#files").setInputFiles({ name: "file.json", mimeType: "application/json", buffer: Buffer.from(text) });
const verdict = (text: RegExp) => page.locator(".verdict").getByText(text).waitFor();
const heading = (name: string | RegExp) => page.getByRole("heading", { level: 1, name }).waitFor();

test("the link survives signing in; a failed delivery says why, and is sent again alone or by a filter", async () => {
  expect(await page.evaluate(() => [location.hash, isSecureContext, "subtle" in crypto])).toEqual([
    "#/deliveries?state=dead",
    false,
    false,
  ]);
  await page.getByRole("cell", { name: "rest" }).first().click();
  await told(page, "HTTP 422");
  await told(page, "unknown currency XTS");
  await told(page, "webhook-signature");
  site.billing.isBroken = false;
  await button(page, "Deliver it again…").click();
  await button(page, "Deliver").click();
  await heading("A delivery succeeded");
  await page.goBack();
  await page.getByLabel("Time").selectOption("24h");
  await page.waitForURL(/range=24h/);
  await open(page, "deliveries?state=dead&range=24h");
  await button(page, "Deliver all of them again…").click();
  await told(page, "Send 2 deliveries again?");
  await button(page, "Deliver").click();
  await told(page, "2 deliveries are sent again.");
  expect((await site.ask("api/v1/deliveries?state=dead")).data).toEqual([]);
});

test("an event is found by its id and proven; a changed byte fails at its step; a pinned key is remembered", async () => {
  await open(page, "home");
  await find(site.eventId.toUpperCase());
  await heading("Event 8");
  await button(page, "Check").click();
  await verdict(/^It holds in itself/);
  await told(page, "it is not authenticated");
  const event = await saved("Save the event");
  await open(page, `check?${site.ofStream}`);
  await drop(event.replace("XTS", "XTT"));
  await verdict(/^It does not hold/);
  expect(await page.locator("li.wrong").innerText()).toContain("The payload has the hash that the agent signed");
  await page.getByLabel("public keys").fill((await site.ask("api/v1/sequencer/keys")).keys[0].public_key);
  await button(page, "Remember these keys").click();
  await button(page, "Export it and check it here").click();
  await verdict(/^It holds$/);
  const [later] = await site.append([{ eventType: "note" }]);
  await site.client.commit(site.stream);
  await open(page, `event?id=${later}`);
  await page.reload();
  await button(page, "Check").click();
  await verdict(/^It holds$/);
  await told(page, "The stream continues the history that you checked last");
});

test("an approval with a wallet's signature is proven to an auditor", async () => {
  const api = "approvals/api/v1";
  const secret = new Uint8Array(32).fill(7);
  const login = `02${hex(secp256k1.getPublicKey(secret))}`;
  await site.ask(`${api}/users`, { login, name: "Zoe", roles: ["APPROVER"], password: PASSWORD });
  const { token } = (await site.ask(`${api}/auth/login`, { organizationId: site.stream.tenant_id, login, password: PASSWORD }))
    .data;
  const workflowId = (await site.ask(`${api}/workflows`, purchase("Large purchase", true))).data.id;
  const { id } = (await site.ask(`${api}/workflow-instances`, { workflowId, title: "A van" }, site.ann)).data;
  const step = `${api}/workflow-instances/${id}/transition`;
  await site.ask(step, { toState: 1 }, site.ann);
  const decision = { toState: 10, comment: "fine" };
  const { text } = (await site.ask(`${step}/text`, decision, token)).data;
  await site.ask(
    step,
    { ...decision, walletSignature: secp256k1.sign(sha256(`Casper Message:\n${text}`), secret).toCompactHex() },
    token,
  );
  await open(page, `approval?tenant_id=${site.stream.tenant_id}&id=${id}`);
  await told(page, "Already decided by Zoe");
  const proof = await saved("Save the proof");
  await open(page, "check");
  await drop(proof);
  await verdict(/^It /);
  expect(await page.locator(".steps").innerText()).toMatch(/done The wallet of Zoe signed this step, too/);
  await drop(proof.replace("A van", "A car"));
  await verdict(/^It does not hold/);
});

test("a transaction is opened by a hash in mixed case, and a search says what it tried", async () => {
  await find(site.evmTransaction.replace(/[a-c]/g, (letter) => letter.toUpperCase()));
  await heading(/^Transaction 0x/);
  await told(page, "NewFeedback");
  await find("no-such-thing");
  await told(page, /Nothing is named no-such-thing among events, .*triggers/);
});

test("a filtered CSV has its events alone, and numbers of 64 bits stay whole", async () => {
  await site.append([{ eventType: "meter.read", payload: { total: U64_MAX, count: 2 ** 53 } }]);
  await open(page, `events?${site.ofStream}&event_type=meter.read`);
  const lines = (await saved("Save as CSV")).trim().split("\r\n");
  expect(lines).toHaveLength(2);
  expect(lines[1]).toContain(`""count"":9007199254740992,""total"":""${U64_MAX}""`);
  await open(page, "agent?id=importer");
  await page.getByText("Ask it something").click();
  await page.getByLabel("Content, as JSON").fill(`{"n":${U64_MAX}}`);
  await button(page, "Ask").click();
  await told(page, `"n": ${U64_MAX}`);
});

test("the keyboard leads to the slow agent", async () => {
  await open(page, "home");
  await page.keyboard.press("?");
  await page.getByRole("dialog").getByText("g m").waitFor();
  await button(page, "Close").click();
  await page.keyboard.type("gm");
  await page.getByLabel("Order").selectOption("slow");
  await button(page, "Show").click();
  await page.locator("tbody tr:first-child").getByRole("link", { name: "pricing" }).press("Enter");
  await button(page, "What does its time go into?").click();
  await told(page, "Waited on average");
});

test("an administrator makes and revokes a key, and makes and verifies a backup", async () => {
  await open(page, `settings?tenant_id=${site.stream.tenant_id}`);
  await page.getByText("Make an API key").click();
  await page.getByLabel("Agent", { exact: true }).fill(site.author.agentId);
  await button(page, "Make the key").click();
  await told(page, "This is the only time that the key is shown.");
  await button(page, "Revoke…").click();
  await button(page, "Revoke").click();
  await page.getByRole("cell", { name: "revoked" }).waitFor();
  await open(page, "backups");
  await button(page, "Make one now…").click();
  await button(page, "Make the backup").click();
  await button(page, "Verify").click();
  await until("the backup is verified", async () =>
    /Verifying \S+\s+(done|succeeded)/.test(await page.locator("main").innerText()),
  );
});

test("the generated types are those of the node's description", async () => {
  for (const [name, document] of await documentsOf(site)) {
    const isSame = readFileSync(new URL(name, GENERATED), "utf8") === (await typesOf(document));
    expect(isSame, `${name} is stale: run \`cargo xtask console --types\``).toBe(true);
  }
});

// Tasks that take a person under a minute, done with mouse and keyboard. The page comes over plain http from another host and below
// a proxy's path, so it has no WebCrypto and no clipboard.

import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { secp256k1 } from "@noble/curves/secp256k1.js";
import { hex, sha256 } from "bowline-ves/signing";
import type { Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Browser, button, open, openBrowser, PLAIN_HOST, signIn, told } from "./browser";
import { proxy, repositoryFile, until } from "./neighbours";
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
const row = (text: string) => page.locator("tbody tr", { hasText: text }).first();

/** Presses a button that asks first, and says yes. */
async function confirm(name: string, verb = name): Promise<void> {
  await button(page, `${name}…`).first().click();
  await page.getByRole("dialog").getByRole("button", { name: verb, exact: true }).click();
}

test("the link survives signing in", async () => {
  expect(await page.evaluate(() => [location.hash, isSecureContext, "subtle" in crypto])).toEqual([
    "#/deliveries?state=dead",
    false,
    false,
  ]);
});

test("Home and an event's life lead to a failed delivery, and Home names the slow agent", async () => {
  await open(page, "home");
  await page.locator("dd", { hasText: /^pricing, .*slow$/ }).waitFor();
  await page.getByRole("link", { name: "See why the last one failed" }).click();
  await told(page, /Failed permanently after 1 attempt\. .*unknown currency XTS/);
  await page.getByRole("link", { name: /^number \d+$/ }).click();
  await page.locator("li.wrong", { hasText: "Delivery attempt failed" }).waitFor();
  await page.getByRole("link", { name: "See why the delivery failed" }).click();
  await heading("Delivery dead");
});

test("a failed delivery says why, and is sent again alone or by a filter", async () => {
  await open(page, "deliveries?state=dead");
  await row("Tell billing").getByText("unknown currency XTS").click();
  await heading("Delivery dead");
  await told(page, "HTTP 422");
  await told(page, "unknown currency XTS");
  await told(page, /webhook-signature: \S*\*{3}/);
  await told(page, /POST http:.*127\.0\.0\.1/);
  await confirm("Redeliver", "Redeliver");
  await told(page, /Delivery failed again\. The reason: .*unknown currency XTS/);
  site.billing.isBroken = false;
  await confirm("Redeliver", "Redeliver");
  await heading("Delivery succeeded");
  await page.goBack();
  await page.getByLabel("Time").selectOption("24h");
  await page.waitForURL(/range=24h/);
  await open(page, "deliveries?state=dead&range=24h");
  await button(page, "Redeliver all…").click();
  await told(page, "Send 2 deliveries again?");
  await button(page, "Redeliver").click();
  await told(page, "2 deliveries requeued. 2 succeeded.");
  expect((await site.ask("api/v1/deliveries?state=dead")).data).toEqual([]);
});

test("an event is found by its id and proven; a changed byte fails at its step; a pinned key is remembered", async () => {
  await open(page, "home");
  await find(site.eventId.toUpperCase());
  await heading("Event 8");
  await button(page, "Verify").click();
  await verdict(/^Internally consistent/);
  await told(page, "it is not authenticated");
  const event = await saved("Download event");
  await open(page, `check?${site.ofStream}`);
  await drop(event.replace("XTS", "XTT"));
  await verdict(/^Verification failed/);
  expect(await page.locator("li.wrong").innerText()).toContain("hash");
  await page.getByLabel("public keys").fill((await site.ask("api/v1/sequencer/keys")).keys[0].public_key);
  await button(page, "Remember these keys").click();
  await button(page, "Export and verify").click();
  await verdict(/^Verified$/);
  const [later] = await site.append([{ eventType: "note" }]);
  await site.client.commit(site.stream);
  await open(page, `event?id=${later}`);
  await page.reload();
  await button(page, "Verify").click();
  await verdict(/^Verified$/);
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
  const proof = await saved("Download proof");
  await open(page, "check");
  await drop(proof);
  await verdict(/^(Verified|Internally consistent)/);
  expect(await page.locator(".steps").innerText()).toMatch(/done The wallet of Zoe signed this step, too/);
  await told(page, "Zoe approved it");
  await told(page, "signed by the wallet of Zoe");
  expect(await page.locator("main").innerText()).not.toContain("`");
  await drop(proof.replace("A van", "A car"));
  await verdict(/^Verification failed/);
});

test("the verifier is loaded on demand, and gives every case of the shared corpus its verdict", async () => {
  await open(page, "home");
  await page.reload();
  await heading(/./);
  expect(page.workers()).toEqual([]);
  const inRepository = (path: string) => fileURLToPath(new URL(`../../${path}`, import.meta.url));
  const verdicts: Record<string, RegExp> = {
    verified: /^(Verified|Signatures valid, with warnings)$/,
    unpinned: /^Internally consistent/,
    invalid: /^Verification failed/,
    inconclusive: /^Verification inconclusive/,
  };
  await open(page, "check");
  const cases = JSON.parse(readFileSync(inRepository("crates/verify/corpus/cases.json"), "utf8"));
  // The page has no field for these. Instead of a strict mode, its heading distinguishes the cases.
  const unsupported = ["strict", "agent_keys", "proven_calls"];
  for (const one of cases.filter(({ policy }: { policy: object }) => !unsupported.some((name) => name in policy))) {
    const named = one.policy.passkey_owners?.map((pin: Record<string, string>) => `${pin.name}=${pin.fingerprint}`);
    await page.getByLabel("Approvers' passkeys").fill((named ?? one.policy.passkeys ?? []).join("\n"));
    await page.getByLabel("Witness policy").fill(one.policy.witness_policy ?? "");
    await page.getByLabel("public keys").fill(one.policy.sequencer_keys.join(" "));
    await page.getByLabel("Trusted roots").fill(one.policy.roots?.join(" ") ?? "");
    await page.getByLabel("Expected organization").fill(one.policy.tenant_id ?? "");
    await page.locator(".steps").evaluateAll((lists) => lists[0]?.classList.add("previous"));
    await page.locator("#files").setInputFiles(one.files.map(inRepository));
    expect(await page.locator(".steps:not(.previous)").innerText(), one.name).toContain(one.says);
    expect(await page.locator(".verdict strong").first().textContent(), one.name).toMatch(verdicts[one.verdict] as RegExp);
  }
  expect(page.workers()).toHaveLength(1);
});

test("a transaction is opened by a hash in mixed case, and a search says what it tried", async () => {
  await find(site.evmTransaction.replace(/[a-c]/g, (letter) => letter.toUpperCase()));
  await heading(/^Transaction 0x/);
  await told(page, "NewFeedback");
  await find("no-such-thing");
  await told(page, /No results for no-such-thing among events, .*triggers/);
});

test("an entity is found by its id, also behind later events and without its type", async () => {
  await site.append([{ entityId: "Order-Z9" }]);
  await site.append(Array.from({ length: 250 }, () => ({ eventType: "note" })));
  await find("Order-Z9");
  await page.waitForURL(/entity_type=order&entity_id=Order-Z9/);
  await row("order Order-Z9").waitFor();
  await open(page, `events?${site.ofStream}&entity_id=o-1007`);
  await row("order o-1007").waitFor();
  expect(await page.locator("tbody tr").count()).toBe(1);
});

test("a filtered CSV has its events alone, and numbers of 64 bits stay whole", async () => {
  await site.append([{ eventType: "meter.read", payload: { total: U64_MAX, count: 2 ** 53 } }]);
  await open(page, `events?${site.ofStream}&event_type=meter.read`);
  const lines = (await saved("Export CSV")).trim().split("\r\n");
  expect(lines).toHaveLength(2);
  expect(lines[1]).toContain(`""count"":9007199254740992,""total"":""${U64_MAX}""`);
  await open(page, "agent?id=importer");
  await page.getByText("Send a request").click();
  await page.getByLabel("Content (JSON)").fill(`{"n":${U64_MAX}}`);
  await button(page, "Send").click();
  await told(page, `"n": ${U64_MAX}`);
});

test("on a phone the menu opens on demand and closes after navigation", async () => {
  await open(page, "home");
  await page.setViewportSize({ width: 390, height: 740 });
  const sections = page.getByRole("navigation", { name: "Sections" });
  await sections.waitFor({ state: "hidden" });
  await button(page, "Menu").click();
  await sections.getByRole("link", { name: "Chains" }).click();
  await row("anvil").getByText("healthy").waitFor();
  await sections.waitFor({ state: "hidden" });
  await page.setViewportSize({ width: 1440, height: 900 });
});

test("streams are listed by name", async () => {
  await open(page, "streams?find=evm/");
  await page.getByRole("link", { name: "evm/31337" }).click();
  await heading("Events: evm/31337");
});

test("the keyboard leads to the slow agent", async () => {
  await open(page, "home");
  await page.keyboard.press("?");
  await page.getByRole("dialog").getByText("g m").waitFor();
  await button(page, "Close").click();
  await page.keyboard.type("gm");
  await page.getByLabel("Order").selectOption("slow");
  await button(page, "Show").click();
  await row("pricing").getByText("slow", { exact: true }).waitFor();
  await page.locator("tbody tr:first-child").getByRole("link", { name: "pricing" }).press("Enter");
  await button(page, "Show profile").click();
  await page.getByRole("heading", { name: "Profile of the last 5 minutes" }).waitFor();
  await told(page, "Mean queue time");
});

test("an administrator makes and revokes a key, and makes and verifies a backup", async () => {
  await open(page, `settings?tenant_id=${site.stream.tenant_id}`);
  await page.getByText("Create an API key").click();
  await page.getByLabel("Agent", { exact: true }).fill(site.author.agentId);
  await button(page, "Create key").click();
  await told(page, "This is the only time that the key is shown.");
  await button(page, "Revoke…").last().click();
  await button(page, "Revoke").click();
  await page.getByRole("cell", { name: "revoked" }).waitFor();
  await open(page, "backups");
  await button(page, "Create backup…").click();
  await button(page, "Create backup").click();
  await button(page, "Verify").click();
  await until("the backup is verified", async () =>
    /Verifying \S+\s+(done|succeeded)/.test(await page.locator("main").innerText()),
  );
});

test("an agent is suspended, stopped, restarted, replaced, rolled back and deleted", async () => {
  const version = async (number: number) => (await site.ask("api/v1/agents/pricing")).version === number;
  await open(page, "agent?id=pricing");
  await told(page, "Pauses the agent.");
  await button(page, "Suspend").click();
  await heading("pricing suspended");
  await confirm("Stop");
  await heading("pricing stopped");
  await button(page, "Resume").click();
  await heading(/^pricing (loaded|running)$/);
  await confirm("Restart");
  await told(page, "Agent restarted.");
  const buffer = repositoryFile("crates/agents/modules/echo.wasm");
  await page.locator("#files").setInputFiles({ name: "echo.wasm", mimeType: "application/wasm", buffer });
  await button(page, "Deploy").click();
  await told(page, /pricing version 2 completed/);
  await confirm("Roll back");
  await until("the first version runs", () => version(1));
  await open(page, "deployments");
  expect(await button(page, "Roll back…").count()).toBe(0);
  await open(page, "agent?id=pricing");
  await confirm("Delete");
  await heading("Agents");
  expect(await row("pricing").count()).toBe(0);
});

test("all agents are held back and stopped, a task is put out, and messages that were given up are deleted", async () => {
  await open(page, "tasks");
  await page.getByText("Create a task").click();
  await page.getByLabel("Organization").fill(site.stream.tenant_id);
  await page.getByLabel("Capability").fill("deliver");
  await button(page, "Call for proposals").click();
  await heading(/^Task: deliver/);
  await open(page, "undelivered");
  await confirm("Delete all", "Delete");
  await told(page, /^None\.$/);
  await open(page, "agents");
  for (const act of ["Stop all agents", "Start all agents", "Pause messaging", "Resume messaging"]) await confirm(act);
  await button(page, "Pause messaging…").waitFor();
});

test("a dead letter is retried and deleted, a consumer moved and deleted, and a commitment recomputed", async () => {
  await open(page, "letters");
  await confirm("Retry all", "Retry");
  await told(page, /^1 refused$/);
  await open(page, `letter?id=${site.letterId}`);
  await button(page, "Retry").click();
  await page.locator(".outcome").getByText("refused", { exact: true }).waitFor();
  await confirm("Delete");
  await told(page, "No dead letters found.");
  await open(page, `consumers?tenant_id=${site.stream.tenant_id}`);
  await page.getByText("Change", { exact: true }).click();
  await page.getByLabel("Resume from").selectOption("number");
  await page.getByLabel("Sequence", { exact: true }).fill("9");
  await confirm("Reset cursor", "Reset");
  await told(page, "Delivery resumes after event 8.");
  await confirm("Delete");
  await told(page, "No consumers.");
  await open(page, `commitments?${site.ofStream}`);
  await button(page, "Recompute").first().click();
  await page.locator(".outcome").getByText("valid").waitFor();
});

test("an endpoint is tested and gets its messages once more; a trigger is changed, switched off and deleted", async () => {
  await open(page, `endpoint?id=${site.endpointId}`);
  await button(page, "Send test event").click();
  await told(page, /200 after/);
  await page.locator("[name=state]").selectOption("succeeded");
  await page.getByLabel("Created since").fill("2020-01-01T00:00");
  await confirm("Replay", "Send");
  await told(page, /messages? requeued/);
  await open(page, `editor?id=${site.triggerId}`);
  await page.getByLabel("Name", { exact: true }).fill("Tell accounts");
  await button(page, "Save").click();
  await heading("Tell accounts enabled");
  await button(page, "Disable").click();
  await heading("Tell accounts disabled");
  await confirm("Delete");
  await heading("Triggers");
  await open(page, "deliveries");
  await button(page, "Show queue depth").click();
  await told(page, "In flight");
});

test("an invited person requests, documents and comments, takes a rejected request up again, and retires a workflow", async () => {
  const api = "approvals/api/v1";
  const { data: eve } = await site.ask(`${api}/users`, { login: "eve", name: "Eve", roles: ["ADMIN", "REQUESTER"] });
  const { invitation } = (await site.ask(`${api}/users/${eve.id}/invite`, "")).data;
  await open(page, `accept?invitation=${invitation}`);
  await page.getByLabel("New password").fill(PASSWORD);
  await button(page, "Accept invitation").click();
  await heading("Approvals");
  await page.getByText("New request").click();
  await page.locator("[name=workflowId]").selectOption(site.workflowId);
  await page.getByLabel("Title").fill("A desk");
  await button(page, "Create draft").click();
  await heading("A desk Draft");
  await page.getByLabel("Add a document").setInputFiles({ name: "desk.txt", mimeType: "text/plain", buffer: Buffer.from("oak") });
  expect(await saved("Download")).toBe("oak");
  await page.getByLabel("Comment").fill("It is urgent");
  await button(page, "Add comment").click();
  await page.locator(".steps").getByText("It is urgent").waitFor();
  await confirm("Submit");
  await heading("A desk Pending");
  await page.getByText("Assign a reviewer").click();
  await page.locator("[name=userId]").selectOption({ label: "Bob" });
  await button(page, "Assign").click();
  await page.locator("dd", { hasText: "Bob" }).waitFor();
  const id = new URLSearchParams(page.url().split("?")[1]).get("id");
  const bob = await site.ask(`${api}/auth/login`, { organizationId: site.stream.tenant_id, login: "bob", password: PASSWORD });
  await site.ask(`${api}/workflow-instances/${id}/transition`, { toState: 11 }, bob.data.token);
  await open(page, `approval?id=${id}`);
  await button(page, "Reopen as draft").click();
  await heading("A desk Draft");
  await open(page, "trail");
  expect(await saved("Export the next 5,000 as CSV (unfiltered)")).toContain("approval.started");
  await open(page, `workflow?id=${site.workflowId}`);
  await page.getByLabel("Description").fill("Things for the office");
  await confirm("Publish version 2");
  await heading("Purchase version 2");
  await confirm("Retire");
  await row("Things for the office").getByText("retired").waitFor();
});

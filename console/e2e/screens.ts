// Every screen of the console against a hostile site: it shows its content, fits the screen, keeps hostile text harmless, has its
// command line, and axe finds no serious barrier.

import axe from "axe-core";
import type { BrowserContextOptions } from "playwright-core";
import { afterAll, beforeAll, expect, test } from "vitest";
import { type Browser, open, openBrowser, signIn } from "./browser";
import { repositoryFile } from "./neighbours";
import { type Site, startSite } from "./site";

/** `HOSTILE` as a page must show it. */
const DEFUSED = "<img src=x onerror=alert(1)>⟨202e⟩gnp p⟨0430⟩ypal";

/** Each screen with its parameters, and a text that it shows. */
function screensOf(site: Site): Record<string, [string, string]> {
  const { ofStream, call } = site;
  const tenant = `tenant_id=${site.stream.tenant_id}`;
  return {
    home: ["", "3 deliveries failed"],
    find: ["text=Tell", DEFUSED],
    stories: ["status=needs_attention", DEFUSED],
    story: [`id=${site.deliveryId}`, `order.paid ${DEFUSED} for order`],
    actions: [`tenant_id=${site.ofCall.tenant}`, "client:support"],
    action: [`tenant_id=${site.ofCall.tenant}&name=notify`, DEFUSED],
    call: [`tenant_id=${site.ofCall.tenant}&id=${site.ofCall.id}`, DEFUSED],
    streams: ["", "25 events"],
    events: [`${ofStream}&open=${site.eventId}`, DEFUSED],
    event: [`id=${site.largeEventId}`, "The first 64,000 of 1,0"],
    commitments: [ofStream, "the beginning"],
    anchor: [`id=${site.batchId}`, "Events 1 to 25"],
    letters: ["", DEFUSED],
    letter: [`id=${site.letterId}`, DEFUSED],
    consumers: [tenant, DEFUSED],
    sources: [tenant, "payments"],
    source: [`${tenant}&name=payments`, "Stripe"],
    keys: [tenant, "active"],
    schemas: [tenant, DEFUSED],
    schema: [`id=${site.schemaId}`, DEFUSED],
    triggers: ["", DEFUSED],
    trigger: [`id=${site.triggerId}`, DEFUSED],
    editor: [`id=${site.triggerId}`, DEFUSED],
    deliveries: ["", "succeeded"],
    delivery: [`id=${site.deliveryId}`, `unknown currency XTS ${DEFUSED}`],
    endpoints: ["", "accounting"],
    endpoint: [`id=${site.endpointId}`, DEFUSED],
    chains: ["", "NewFeedback"],
    block: [`chain=31337&number=${site.evmBlock}`, DEFUSED],
    transaction: [`chain=31337&hash=${site.evmTransaction}`, DEFUSED],
    casper: ["", "0 to 73"],
    transactions: [`${site.ofCasper}&before=120`, "motes to"],
    ledger: ["", "acc://counter.acme"],
    "ledger-block": [`height=${call.height}`, "increment"],
    "ledger-transaction": [`hash=${call.hash}`, "Changed"],
    contract: ["address=acc://counter.acme", "Changed"],
    account: [`account=${call.sender}`, "Changed"],
    agents: ["", "pricing"],
    agent: ["id=importer", "Crashes"],
    conversations: ["", "parcel-7"],
    conversation: ["id=parcel-7", DEFUSED],
    message: [`id=${site.messageId}`, DEFUSED],
    tasks: ["", "deliver"],
    task: [`id=${site.taskId}`, "Task: deliver"],
    cascades: ["", "importer"],
    undelivered: ["", "importer"],
    deployments: ["", "completed"],
    approvals: [tenant, DEFUSED],
    approval: [`${tenant}&id=${site.approvedId}`, `Within the budget ${DEFUSED}`],
    person: ["", "Password"],
    accept: ["", "Invitation"],
    workflows: [tenant, DEFUSED],
    workflow: [`${tenant}&id=${site.workflowId}`, DEFUSED],
    trail: [tenant, DEFUSED],
    people: [tenant, DEFUSED],
    profile: [`${tenant}&id=${site.requesterId}`, DEFUSED],
    mailbox: [tenant, "Notifications are disabled"],
    settings: [tenant, "administrator"],
    audit: [tenant, "administrator"],
    cluster: ["", "This node is unclustered"],
    backups: ["", "No backups yet"],
    configuration: ["", "batch_events_max"],
    check: [ofStream, "Drop files here"],
  };
}

export function faultsOfPage(): string[] {
  // biome-ignore lint/performance/useDomNodeTextContent: only the text that is drawn counts
  const shown = document.body.innerText;
  const prose = [...document.querySelectorAll("pre, .events code")].reduce(
    (text, data) => text.replace(data.textContent, ""),
    shown,
  );
  return [
    /.*(`|\bnull\b).*/.exec(prose)?.[0],
    (document.querySelector("main")?.offsetTop ?? 0) > 180 && "the header is too tall",
    document.documentElement.scrollWidth > innerWidth && `it is ${document.documentElement.scrollWidth} pixels wide`,
    document.querySelector("main img, main script, main iframe") && "a text became markup",
    /[\u202e\u0430]/.test(shown) && "a deceiving character is shown as it is",
    /\[object Object\]|\bundefined\b|\bNaN\b/.test(shown) && "a value is shown that the page does not have",
    document.querySelector("main [role=alert]")?.textContent,
    document.querySelectorAll("h1").length !== 1 && "it has not one heading",
    !/^#\/(person|accept)/.test(location.hash) &&
      !document.querySelector(".command-line")?.textContent?.includes("curl") &&
      "it has no command line",
  ].filter((fault) => typeof fault === "string");
}

const BARRIERS = `axe.run(document, { resultTypes: ["violations"], preload: false }).then(({ violations }) => violations
  .filter(({ impact }) => ["serious", "critical"].includes(impact)).map(({ id, nodes }) => id + ": " + nodes[0].html.slice(0, 200)))`;

export function testEveryScreen(options: BrowserContextOptions): void {
  let site: Site;
  let browser: Browser;
  beforeAll(async () => {
    [site, browser] = await Promise.all([startSite(true), openBrowser(options)]);
    await signIn(browser.page, site.url);
    // The DevTools protocol evaluates it, so the page's own policy stays in force.
    await browser.page.evaluate(axe.source);
  });
  afterAll(async () => {
    await browser?.close();
    site?.stop();
  });

  test("no screen of the menu is left out", () => {
    const lists = repositoryFile("console/src/frame/menu.ts")
      .toString()
      .matchAll(/pages: \{([^}]*)\}/g);
    const names = [...lists].flatMap(([, list = ""]) =>
      list.split(",").map((entry) => entry.split(":")[0]?.replace(/["\s]/g, "")),
    );
    expect(Object.keys(screensOf(site)).sort()).toEqual(names.filter(Boolean).sort());
  });

  test("every screen shows its content, and has no fault or barrier", { timeout: 480_000 }, async () => {
    const { page } = browser;
    const found: string[] = [];
    for (const [name, [parameters, text]] of Object.entries(screensOf(site))) {
      await open(page, `${name}?${parameters}`);
      const shown = await page.locator("main").innerText();
      const missing = shown.includes(text) ? [] : [`it does not show ${text}, but ${shown.slice(0, 300)}`];
      const faults = [
        ...missing,
        ...(await page.evaluate(faultsOfPage)),
        ...(await page.evaluate<string[]>(BARRIERS)),
        ...browser.faults.splice(0),
      ];
      found.push(...faults.map((fault) => `${name}: ${fault}`));
    }
    expect(found).toEqual([]);
  });

  test("a violation of the policy is a fault", async () => {
    await browser.page.evaluate(() => document.body.setAttribute("style", "color: red"));
    await expect.poll(() => browser.faults.join(), { timeout: 60_000 }).toContain("Content Security Policy");
  });
}

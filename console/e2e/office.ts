// An organization on a node with a public URL, and a phone that counts its owner's taps.

import { request } from "node:http";
import { join } from "node:path";
import axe from "axe-core";
import type { Page } from "playwright-core";
import { expect } from "vitest";
import { button, openBrowser } from "./browser";
import { serve } from "./neighbours";
import { PASSWORD, startNode } from "./site";

const PHONE = { width: 390, height: 844 };
const DESKTOP = { width: 1400, height: 900 };
/** Playwright serves this page itself, so that links arrive from another site. */
const MAIL_URL = "http://mail.test/";

export function expenses(name: string, quorum = 1) {
  return {
    name,
    fields: [
      { name: "amount", label: "Amount", type: "number", required: true },
      { name: "currency", label: "Currency", type: "text" },
    ],
    states: [
      { id: 0, name: "Draft", isInitial: true },
      { id: 1, name: "Finance" },
      { id: 10, name: "Approved", isTerminal: true, outcome: "approved" },
      { id: 11, name: "Rejected", isTerminal: true, outcome: "rejected" },
      { id: 12, name: "Cancelled", isTerminal: true, outcome: "cancelled" },
    ],
    transitions: [
      { fromState: 0, toState: 1, name: "Submit", requiredRoles: ["REQUESTER"] },
      { fromState: 1, toState: 11, name: "Reject", requiredRoles: ["FINANCE"] },
      { fromState: 1, toState: 10, name: "Approve", requiredRoles: ["FINANCE"], quorum },
      { fromState: 1, toState: 12, name: "Cancel", requesterOnly: true, fourEyes: false },
    ],
  };
}

/** Ann requests, Bob and Eve approve, and Zoe administers. */
export async function startOffice() {
  // The public URL is a setting, so a proxy takes a port before the node starts.
  const front = await serve((incoming, response) => {
    const onward = request(`${node.url}${incoming.url}`, { method: incoming.method, headers: incoming.headers }, (given) =>
      given.pipe(response.writeHead(given.statusCode ?? 502, given.headers)),
    );
    incoming.pipe(onward.on("error", () => response.destroy()));
  });
  const origin = `http://localhost:${front.port}`;
  const node = await startNode(() => ({ approvals: { address: "127.0.0.1:0", public_url: origin } }));
  const tokens = new Map<string, string>();
  const ids: Record<string, string> = {};
  /** As the person with this login, or with the admin key. */
  const api = async (path: string, body?: unknown, login = "") =>
    (await node.ask(`approvals/api/v1/${path}`, body, tokens.get(login))).data;
  for (const [name, role] of Object.entries({ Ann: "REQUESTER", Bob: "FINANCE", Eve: "FINANCE", Zoe: "ADMIN" })) {
    const login = name.toLowerCase();
    ids[login] = (await api("users", { login, name, roles: [role], password: PASSWORD })).id;
    tokens.set(login, (await api("auth/login", { login, password: PASSWORD })).token);
  }
  const submit = async (workflowId: string, title: string, documents: Record<string, Buffer> = {}): Promise<string> => {
    const { id } = await api("workflow-instances", { workflowId, title, data: { amount: 1250, currency: "EUR" } }, "ann");
    for (const [name, bytes] of Object.entries(documents)) {
      const url = `${node.url}/approvals/api/v1/workflow-instances/${id}/documents?name=${name}`;
      const headers = { authorization: `Bearer ${tokens.get("ann")}` };
      expect((await fetch(url, { method: "POST", headers, body: new Uint8Array(bytes) })).status).toBe(200);
    }
    await api(`workflow-instances/${id}/transition`, { toState: 1 }, "ann");
    return id;
  };
  const linkTo = (id: string): string => `${origin}/console#/approval?id=${id}&organization=${node.stream.tenant_id}`;
  const stop = (): void => {
    front.stop();
    node.stop();
  };
  return { node, origin, ids, api, submit, linkTo, stop };
}

export type Office = Awaited<ReturnType<typeof startOffice>>;

export async function openPhone() {
  const browser = await openBrowser({ viewport: PHONE, hasTouch: true });
  const { context } = browser;
  let taps = 0;
  await context.exposeFunction("countTap", () => taps++);
  await context.addInitScript('for (const type of ["pointerdown", "keydown"]) addEventListener(type, () => countTap(), true)');
  /** Taps a link in a mail, and restarts the count with that tap. */
  const followMail = async (tab: Page, link: string): Promise<void> => {
    await tab.route(MAIL_URL, (route) => route.fulfill({ contentType: "text/html", body: `<a href="${link}">Open</a>` }));
    await tab.goto(MAIL_URL);
    taps = 0;
    await tab.getByRole("link").tap();
  };
  return { ...browser, followMail, taps: (): number => taps };
}

export type Phone = Awaited<ReturnType<typeof openPhone>>;

export function heading(page: Page, name: string): Promise<void> {
  return page.getByRole("heading", { level: 1, name }).waitFor();
}

export async function enterPassword(page: Page, login: string): Promise<void> {
  await page.getByLabel("Login", { exact: true }).fill(login);
  await page.getByLabel("Password").fill(PASSWORD);
  await button(page, "Sign in as a person").click();
}

export async function signInAs(page: Page, office: Office, login: string): Promise<void> {
  await page.goto(`${office.origin}/console#/person`);
  await enterPassword(page, login);
  await heading(page, "Approvals");
}

/** At both widths, axe finds no violation and the page fits. `BOWLINE_TEST_SCREENSHOTS` names a folder for screenshots. */
export async function expectAccessible(page: Page, name: string): Promise<void> {
  if (await page.evaluate('typeof axe === "undefined"')) await page.evaluate(axe.source);
  for (const size of [DESKTOP, PHONE]) {
    await page.setViewportSize(size);
    const folder = process.env.BOWLINE_TEST_SCREENSHOTS;
    if (folder) await page.screenshot({ path: join(folder, `${name}-${size.width}.png`), fullPage: true, caret: "initial" });
    const { violations } = await page.evaluate<axe.AxeResults>('axe.run({ resultTypes: ["violations"], preload: false })');
    expect(violations.map(({ id, nodes }) => `${name}: ${id}: ${nodes[0]?.html}`)).toEqual([]);
    expect(await page.evaluate(() => document.documentElement.scrollWidth), name).toBeLessThanOrEqual(size.width);
  }
}

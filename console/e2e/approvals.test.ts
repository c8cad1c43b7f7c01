// A purchase from the form to the proof, as its requester, an approver and an administrator see it. The tests run in order.

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import type { Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Browser, button, open, openBrowser, told } from "./browser";
import { ADMIN_KEY, type Node, PASSWORD, startNode } from "./site";

const BRANCH = randomUUID();
const TEMPLATE = {
  name: "Purchase",
  requireVersion: true,
  distinctApprovers: true,
  documentRoles: ["LEGAL"],
  fields: [
    { name: "amount", label: "Amount", type: "number", required: true, min: 0 },
    { name: "category", label: "Category", type: "choice", options: ["IT", "Office"] },
    { name: "urgent", label: "Urgent", type: "boolean" },
    { name: "needed", label: "Needed by", type: "date" },
  ],
  states: [
    { id: 0, name: "Draft", isInitial: true },
    { id: 1, name: "Review", slaHours: 4 },
    { id: 2, name: "Finance" },
    { id: 10, name: "Approved", isTerminal: true },
    { id: 11, name: "Rejected", isTerminal: true },
  ],
  transitions: [
    { fromState: 0, toState: 1, name: "Submit", requesterOnly: true },
    { fromState: 1, toState: 2, name: "Approve", approvers: "manager" },
    { fromState: 1, toState: 11, name: "Reject", approvers: "manager" },
    {
      fromState: 2,
      toState: 10,
      name: "Small",
      requiredRoles: ["FINANCE"],
      conditions: [{ field: "/amount", op: "lte", value: 100 }],
    },
    { fromState: 2, toState: 10, name: "Large", requiredRoles: ["FINANCE"], quorum: 2 },
  ],
};

let node: Node;
let browser: Browser;
let page: Page;
let workflowId: string;
let id: string;
const tokens = new Map<string, string>();

const api = async (path: string, body?: unknown, login = "") =>
  (await node.ask(`approvals/api/v1/${path}`, body, tokens.get(login))).data;
const heading = (name: string) => page.getByRole("heading", { level: 1, name }).waitFor();
const unfold = (summary: string) => page.locator("summary", { hasText: summary }).click();
const fact = (text: string) => page.locator("dd").getByText(text, { exact: true }).waitFor();

async function confirm(verb: string): Promise<void> {
  await button(page, `${verb}…`).click();
  await button(page, verb).click();
}

async function signInAs(login: string, organization?: string): Promise<void> {
  await open(page, "person");
  await page.getByLabel("Login", { exact: true }).fill(login);
  await page.getByLabel("Password").fill(PASSWORD);
  await button(page, "Sign in as a person").click();
  if (organization) await button(page, organization).click();
  await heading("Approvals");
}

beforeAll(async () => {
  [node, browser] = await Promise.all([
    startNode(() => ({ approvals: { address: "127.0.0.1:0", organizations: [{ id: BRANCH, name: "Branch" }] } })),
    openBrowser(),
  ]);
  ({ page } = browser);
  const staff = { admin: "ADMIN", requester: "REQUESTER", manager: "FINANCE", controller: "FINANCE", auditor: "AUDITOR" };
  for (const [login, role] of Object.entries(staff)) {
    await api("users", { login, name: login, roles: [role], password: PASSWORD });
    tokens.set(login, (await api("auth/login", { login, password: PASSWORD })).token);
  }
  workflowId = (await api("workflows", TEMPLATE)).id;
  await page.goto(`${node.url}/console`);
});
afterEach(() => expect(browser.faults.splice(0)).toEqual([]));
afterAll(async () => {
  await browser?.close();
  node?.stop();
});

test("an administrator sets a manager and schedules a delegation", async () => {
  await signInAs("admin");
  await open(page, "people");
  await page.getByRole("link", { name: "requester" }).click();
  await unfold("Edit this person");
  await page.getByLabel("Department").fill("Sales");
  await page.locator("[name=managerId]").selectOption({ label: "manager" });
  await button(page, "Save").click();
  await fact("Sales");
  await page.getByLabel("From").fill("2998-01-01T00:00");
  await page.getByLabel("Until").fill("2999-01-01T00:00");
  await button(page, "Delegate").click();
  await told(page, "admin decides for requester from 2998-01-01");
});

test("the form sends typed data, once, even if the first response is lost", async () => {
  await signInAs("requester");
  await unfold("New request");
  await page.getByLabel("Title").fill("Monitors");
  await page.getByLabel("Amount").fill("0250.5");
  await page.getByLabel("Category").selectOption("IT");
  await page.getByLabel("Urgent").selectOption("no");
  await page.route("**/workflow-instances", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await button(page, "Create draft").click();
  await page.locator("details .problem").waitFor();
  await button(page, "Create draft").click();
  await fact("250.5");
  await unfold("Edit the data");
  await page.getByLabel("Amount").fill("300");
  await button(page, "Save the data").click();
  await fact("300");
  await confirm("Submit");
  await heading("Monitors Review");
  const list: { id: string; data: unknown }[] = await api("workflow-instances");
  expect(list.map(({ data }) => data)).toEqual([{ amount: 300, category: "IT", urgent: false }]);
  id = String(list[0]?.id);
});

test("an approver cannot approve content that changed unnoticed", async () => {
  const offer = (text: string) => api(`workflow-instances/${id}/documents?name=offer.txt`, text, "requester");
  const review = async () => {
    await told(page, "Document offer.txt");
    expect(await button(page, "Approve…").count()).toBe(0);
    await button(page, "I have reviewed the changes").click();
  };
  await signInAs("manager");
  await open(page, `approval?id=${id}`);
  await offer("300");
  await page.getByLabel("Comment").fill("Commenting reloads the page");
  await button(page, "Add comment").click();
  await review();
  await offer("30,000");
  await confirm("Approve");
  await told(page, "Nothing was recorded");
  await review();
  await confirm("Approve");
  await heading("Monitors Finance");
});

test("an auditor only reads, searches and exports", async () => {
  await api("workflow-instances", { workflowId, title: "Chairs", data: { amount: 1 } }, "requester");
  await signInAs("auditor");
  await open(page, "approvals?show=all&q=monitor");
  await unfold("Export as CSV");
  const [download] = await Promise.all([page.waitForEvent("download"), button(page, "Export").click()]);
  expect(
    readFileSync(await download.path(), "utf8")
      .trimEnd()
      .split("\r\n"),
  ).toEqual([expect.stringMatching(/^\ufeff/), expect.stringContaining("Monitors")]);
  await page.locator("tbody a").click();
  await heading("Monitors");
  expect(await page.locator("main :is(input, textarea, [type=submit])").count()).toBe(0);
});

test("a blocked request is reassigned, and only its whole proof is approved", async () => {
  await signInAs("admin");
  await open(page, "approvals?show=blocked");
  await page.getByRole("link", { name: "Monitors" }).click();
  await told(page, "Nobody can approve this request");
  await unfold("Reassign or cancel");
  await page.getByLabel("Reason").fill("Finance is short-staffed");
  await page.getByLabel("Approver 1").selectOption({ label: "admin" });
  await confirm("Reassign");
  await confirm("Large");
  await told(page, "Votes so far");
  const { version } = await api(`workflow-instances/${id}`);
  await api(`workflow-instances/${id}/transition`, { toState: 10, version }, "controller");
  await unfold("Details");
  await button(page, "Verify in this browser").click();
  await told(page, "Status of the request: APPROVED");
  const proof = await api(`compliance-proofs/instance/${id}`, {});
  expect(proof.format).toBe("bowline-approval-proof/3");
  await open(page, "check");
  proof.events.pop();
  await page
    .locator("#files")
    .setInputFiles({ name: "cut.json", mimeType: "application/json", buffer: Buffer.from(JSON.stringify(proof)) });
  await told(page, /Status of the request: PENDING.APPROVAL/);
});

test("an administrator cancels a request whose workflow has no such step", async () => {
  await open(page, "approvals?show=DRAFT");
  await page.getByRole("link", { name: "Chairs" }).click();
  await unfold("Reassign or cancel");
  await page.getByLabel("Reason").fill("No longer needed");
  await confirm("Cancel the request");
  await heading("Chairs cancelled");
  await button(page, "Verify in this browser").click();
  await told(page, "Status of the request: CANCELLED");
});

test("the designer preserves what it does not change, and warns about a reused name", async () => {
  await open(page, `workflow?id=${workflowId}`);
  await told(page, "The outcome of “Rejected” is inferred as rejected");
  await page.getByLabel("Description").fill("Office supplies");
  await page.getByLabel("Maximum").fill("5000");
  for (const part of ["Review", "Submit", "Small", "Large", "Approve"]) {
    await button(page, part).click();
    await page.locator(".card [name=name]").dispatchEvent("input");
  }
  await told(page, "Ready to publish");
  await confirm("Publish version 2");
  await heading("Purchase version 2");
  const published = await api(`workflows/${workflowId}`);
  expect(published).toMatchObject(TEMPLATE);
  expect([published.fields[0].max, published.states[4].outcome]).toEqual([5000, "rejected"]);
  await open(page, "workflow");
  await told(page, "Enter a name to validate");
  expect(await page.locator("main :is(.problem, .state.bad)").count()).toBe(0);
  await page.locator("[name=name]").first().fill("purchase");
  await told(page, "already has this name");
});

test("a person in two organizations chooses one by name", async () => {
  await page.request.post(`${node.url}/approvals/api/v1/users`, {
    headers: { "x-api-key": ADMIN_KEY, "x-organization-id": BRANCH },
    data: { login: "auditor", name: "Branch auditor", password: PASSWORD },
  });
  await signInAs("auditor", "Branch");
  await fact("Branch auditor");
});

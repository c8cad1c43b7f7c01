// Forms send what is on the screen, and do not undo another person's edit.

import type { Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { type Browser, button, open, openBrowser, signIn, told } from "./browser";
import { ADMIN_KEY, type Node, PASSWORD, startNode } from "./site";

const TEMPLATE = {
  name: "Claim",
  fields: [{ name: "amount", label: "Amount", type: "number", required: true }],
  states: [
    { id: 0, name: "Draft", isInitial: true },
    { id: 1, name: "Review" },
    { id: 10, name: "Approved", isTerminal: true },
  ],
  transitions: [
    { fromState: 0, toState: 1, name: "Submit", requiredRoles: ["MACHINE"] },
    { fromState: 1, toState: 10, name: "Approve", requiredRoles: ["FINANCE"] },
  ],
};

let node: Node;
let browser: Browser;
let page: Page;
let workflowId: string;

const api = async (path: string, body?: unknown) => (await node.ask(`approvals/api/v1/${path}`, body)).data;
const unfold = (summary: string) => page.locator("summary", { hasText: summary }).click();
const visit = (name: string, id: string) => open(page, `${name}?id=${id}&organization=${node.stream.tenant_id}`);

async function changeElsewhere(path: string, data: object): Promise<void> {
  const headers = { "x-api-key": ADMIN_KEY, "x-organization-id": node.stream.tenant_id };
  await page.request.patch(`${node.url}/approvals/api/v1/${path}`, { headers, data, failOnStatusCode: true });
}

/** Opens a new draft and types an amount key by key. Returns the request's path. */
async function correct(amount: string): Promise<string> {
  const { id } = await api("workflow-instances", { workflowId, title: "Taxi", data: { amount: 1 } });
  await visit("approval", id);
  await unfold("Edit the data");
  await page.getByLabel("Amount").clear();
  await page.getByLabel("Amount").pressSequentially(amount);
  return `workflow-instances/${id}`;
}

beforeAll(async () => {
  [node, browser] = await Promise.all([startNode(() => ({ approvals: { address: "127.0.0.1:0" } })), openBrowser()]);
  ({ page } = browser);
  await api("users", { login: "pat", name: "Pat", roles: ["FINANCE"], password: PASSWORD });
  workflowId = (await api("workflows", TEMPLATE)).id;
  await signIn(page, node.url);
});
afterEach(() => expect(browser.faults.splice(0)).toEqual([]));
afterAll(async () => {
  await browser?.close();
  node?.stop();
});

test("a decimal comma is read as one", async () => {
  const path = await correct("12,50");
  await Promise.all([page.waitForResponse("**/update-data"), button(page, "Save the data").click()]);
  expect((await api(path)).data).toEqual({ amount: 12.5 });
});

test("submitting includes a correction that was not saved", async () => {
  const path = await correct("1.250,00");
  await button(page, "Submit…").click();
  await Promise.all([page.waitForResponse("**/transition"), button(page, "Submit").click()]);
  expect(await api(path)).toMatchObject({ status: "PENDING_APPROVAL", data: { amount: 1250 } });
});

test("an ambiguous or stale correction submits nothing", async () => {
  const path = await correct("1.250");
  await button(page, "Submit…").click();
  await told(page, "is ambiguous. Write 1250");
  await page.getByLabel("Amount").fill("1250");
  await api(`${path}/update-data`, { data: { amount: 7 } });
  await button(page, "Submit…").click();
  await told(page, "This request changed after you opened it");
  expect(await api(path)).toMatchObject({ status: "DRAFT", data: { amount: 7 } });
});

test("a stale profile does not restore a removed role", async () => {
  const { id } = await api("users", { login: "kim", name: "Kim", roles: ["FINANCE"] });
  await visit("profile", id);
  await unfold("Edit this person");
  await page.getByLabel("Roles").fill("FINANCE, LEGAL");
  await changeElsewhere(`users/${id}`, { roles: [] });
  await button(page, "Save").click();
  await told(page, "Someone else made a change first");
  expect((await api(`users/${id}`)).roles).toEqual([]);
});

test("the list marks the request of a person who has left", async () => {
  const credentials = { login: "lee", password: PASSWORD };
  const { id } = await api("users", { ...credentials, name: "Lee", roles: ["REQUESTER"] });
  const { token } = await api("auth/login", credentials);
  await node.ask("approvals/api/v1/workflow-instances", { workflowId, title: "Access", data: { amount: 1 } }, token);
  await changeElsewhere(`users/${id}`, { isActive: false });
  await open(page, `approvals?organization=${node.stream.tenant_id}`);
  await page.getByRole("row", { name: /Access.*deactivated/ }).waitFor();
});

test("the designer publishes neither an ambiguous limit nor over a newer version", async () => {
  await visit("workflow", workflowId);
  await page.getByLabel("Maximum").fill("5.000");
  await told(page, "is ambiguous");
  await page.getByLabel("Maximum").fill("5000");
  await changeElsewhere(`workflows/${workflowId}`, { description: "Newer" });
  await button(page, "Publish version 2…").click();
  await button(page, "Publish version 2").click();
  await page.locator(".action .problem").waitFor();
  expect(await api(`workflows/${workflowId}`)).toMatchObject({ version: 2, description: "Newer" });
});

test("a trigger is not saved without the condition that is on the screen", async () => {
  await open(page, "editor");
  await page.locator("[name=name]").fill("large");
  await page.locator("[name=field]").fill("amount");
  await page.locator("[name=operator]").selectOption("gt");
  await page.locator("[name=value]").fill("12,50");
  await button(page, "Save").click();
  await told(page, "Press “Add condition” first");
  await button(page, "Add condition").click();
  await button(page, "Match only the node's own events").click();
  await button(page, "Save").click();
  await page.getByRole("heading", { level: 1, name: "large" }).waitFor();
  expect((await node.ask("api/v1/triggers")).data[0].conditions).toMatchObject([
    { value: 12.5 },
    { condition_type: "signed_by" },
  ]);
});

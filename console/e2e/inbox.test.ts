// The approver's side on a phone: links from notifications, the inbox, previews, decisions, and importing people.

import { randomUUID } from "node:crypto";
import type { Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { button, open, signIn, told } from "./browser";
import { until } from "./neighbours";
import {
  enterPassword,
  expectAccessible,
  expenses,
  heading,
  type Office,
  openPhone,
  type Phone,
  signInAs,
  startOffice,
} from "./office";
import { ADMIN_KEY, HOSTILE, PASSWORD } from "./site";

const AMOUNT = "1,250.00 EUR";

let office: Office;
let phone: Phone;
let page: Page;
/** Workflows that need one approval, and two. */
let single: string;
let double: string;

const unfold = (summary: string) => page.locator("summary").getByText(summary, { exact: true }).click();
const statusOf = async (id: string): Promise<string> => (await office.api(`workflow-instances/${id}`)).status;
const tabs = () => page.getByRole("navigation", { name: "Pages in this section" }).getByRole("link").allInnerTexts();
const focusedText = () => page.evaluate(() => document.activeElement?.textContent);
const dialogButtons = () =>
  page.locator("dialog button").evaluateAll((all) => all.map((one) => `${one.textContent} ${one.className}`.trim()));

/** Shows the inbox once the node's list has the request, and returns its row. */
async function rowInInbox(login: string, id: string) {
  await until("the request is listed", async () =>
    JSON.stringify(await office.api("workflow-instances/my-assigned", undefined, login)).includes(id),
  );
  await open(page, "approvals");
  return page.locator(`tr:has(a[href*="${id}"])`);
}

async function forgetSessions(): Promise<void> {
  await page.goto(`${office.origin}/console#/check`);
  await page.evaluate(() => localStorage.clear());
}

beforeAll(async () => {
  [office, phone] = await Promise.all([startOffice(), openPhone()]);
  ({ page } = phone);
  single = (await office.api("workflows", expenses("Expenses"))).id;
  double = (await office.api("workflows", expenses("Large expenses", 2))).id;
});
afterEach(() => expect(phone.faults.splice(0)).toEqual([]));
afterAll(async () => {
  await phone?.close();
  office?.stop();
});

test("a link leads through the person's sign-in to the request, and decides nothing", async () => {
  const id = await office.submit(single, "Two monitors");
  const { version } = await office.api(`workflow-instances/${id}`);
  await forgetSessions();
  await phone.followMail(page, office.linkTo(id));
  await heading(page, "Sign in");
  expect(await page.locator("main").textContent()).not.toContain("API key");
  await expectAccessible(page, "sign-in");
  await enterPassword(page, "bob");
  await heading(page, "Two monitors");
  expect(await office.api(`workflow-instances/${id}`)).toMatchObject({ version, status: "PENDING_APPROVAL" });

  await phone.context.clearCookies();
  await page.reload();
  await told(page, "Your session has ended");
  expect(await page.locator("main").textContent()).not.toMatch(/API key|admin\.key/);
  await enterPassword(page, "bob");
  await heading(page, "Two monitors");
});

test("a link survives the round trip to an OpenID provider", async () => {
  const id = await office.submit(single, "A keyboard");
  await forgetSessions();
  await phone.followMail(page, office.linkTo(id));
  await button(page, "Sign in with your work account").tap();
  await told(page, "are not set up here");
  // The node's OpenID routes are mocked from here on; the Rust tests cover them.
  const session = await office.api("auth/login", { login: "bob", password: PASSWORD });
  const attempt = { state: "s", url: `${office.origin}/console?code=c&state=s` };
  await page.route("**/auth/openid", (route) => route.fulfill({ json: { data: attempt } }), { times: 1 });
  await page.route("**/auth/openid/finish", (route) => route.fulfill({ json: { data: session } }), { times: 1 });
  await button(page, "Sign in with your work account").tap();
  await heading(page, "A keyboard");
  expect(page.url()).toBe(office.linkTo(id));
});

test("a link asks for a person when an API key or another organization is signed in", async () => {
  const id = await office.submit(single, "A lamp");
  await forgetSessions();
  await signIn(page, office.origin);
  await phone.followMail(page, office.linkTo(id));
  await page.getByRole("link", { name: "Sign in as a person" }).tap();
  await enterPassword(page, "bob");
  await button(page, "Approve…").waitFor();
  await open(page, `approvals?organization=${randomUUID()}`);
  await told(page, "this link is for another organization");
  await button(page, "Sign out").click();
  await expect.poll(() => page.evaluate(() => localStorage.length)).toBe(0);
});

test("without a link, a person starts in the inbox and an operator can still use an API key", async () => {
  await signInAs(page, office, "bob");
  await page.goto(`${office.origin}/console`);
  await heading(page, "Approvals");
  await button(page, "Sign out").click();
  await unfold("As an operator");
  await expectAccessible(page, "sign-in-with-key");
  await page.getByLabel("API key", { exact: true }).fill(ADMIN_KEY);
  await button(page, "Sign in").click();
  await told(page, "You are signed in with an API key");
  expect(await tabs()).toEqual(["Approvals", "Workflows", "People", "Audit trail", "Notifications"]);
  await forgetSessions();
});

test("a returning approver decides in three taps from a link in a new tab", async () => {
  const id = await office.submit(single, "Conference trip", { "offer.txt": Buffer.from("an offer") });
  await signInAs(page, office, "bob");
  const tab = await phone.context.newPage();
  await phone.followMail(tab, office.linkTo(id));
  await heading(tab, "Conference trip");
  await expectAccessible(tab, "request");
  const { y = Infinity, height = 0 } = (await button(tab, "Approve…").boundingBox()) ?? {};
  expect(y + height, "Approve is on the first screen").toBeLessThanOrEqual(844);
  expect(await tab.locator("main").innerText()).not.toMatch(/[0-9a-f]{8}|bowline |curl/);
  await button(tab, "Approve…").tap();
  await tab.getByRole("dialog").getByText(AMOUNT).waitFor();
  await expectAccessible(tab, "confirmation");
  await button(tab, "Approve").tap();
  await told(tab, "Your approval was recorded.");
  expect([phone.taps(), await statusOf(id)]).toEqual([3, "APPROVED"]);
  await tab.getByText("Details", { exact: true }).click();
  expect(await tab.locator("main").innerText()).toContain(`bowline verify approval approval-${id}.json`);
  await expectAccessible(tab, "approved");
  await tab.close();
});

test("the card keeps lines and marks, and the decision stays on the screen", async () => {
  const data = { amount: 1250, host: "p\u0430ypal.example", sql: "SELECT 1;\n".repeat(40) };
  const { id } = await office.api("workflow-instances", { workflowId: single, title: "A cleanup", data }, "ann");
  await office.api(`workflow-instances/${id}/transition`, { toState: 1 }, "ann");
  await signInAs(page, office, "bob");
  await open(page, `approval?id=${id}`);
  await told(page, "Check before you decide");
  expect(await page.locator(".span-suspicious").allInnerTexts()).toEqual(["⟦\u0430 U+0430⟧"]);
  expect((await page.locator(".card-rows .block dd").innerText()).split("↵\n")).toHaveLength(41);
  const { y = Infinity, height = 0 } = (await button(page, "Approve…").boundingBox()) ?? {};
  expect(y + height, "Approve is on the first screen").toBeLessThanOrEqual(844);
  await expectAccessible(page, "card");
  await button(page, "Approve…").tap();
  await page.getByRole("dialog").getByText("lookalike characters").waitFor();
  await button(page, "Approve").tap();
  await told(page, "Your approval was recorded.");
});

test("only destructive buttons are red, and the focus survives every step", async () => {
  const id = await office.submit(double, "A server");
  await signInAs(page, office, "bob");
  await open(page, `approval?id=${id}`);
  expect(await page.locator(".decision [type=submit]").allInnerTexts()).toEqual(["Approve…", "Reject…", "Add comment"]);
  expect(await page.locator(".decision .dangerous").allInnerTexts()).toEqual(["Reject…"]);
  await button(page, "Reject…").press("Enter");
  await expect.poll(dialogButtons).toEqual(["Go back", "Reject dangerous"]);
  await page.keyboard.press("Escape");
  await expect.poll(focusedText).toBe("Reject…");
  await button(page, "Approve…").press("Enter");
  await expect.poll(dialogButtons).toEqual(["Go back", "Approve primary"]);
  await button(page, "Approve").press("Enter");
  await told(page, "1 of 2 approvals, waiting for Finance");
  await expect.poll(focusedText).toMatch(/^Your approval was recorded/);
  await button(page, "Withdraw your decision…").press("Enter");
  await button(page, "Withdraw").press("Enter");
  await button(page, "Approve…").waitFor();
  await expect.poll(() => page.locator(".decision :focus").count()).toBe(1);
  expect(await page.getByText("Your approval was recorded").count()).toBe(0);

  await signInAs(page, office, "ann");
  await open(page, `approval?id=${id}`);
  await button(page, "Cancel…").click();
  await expect.poll(dialogButtons).toEqual(["Go back", "Cancel dangerous"]);
  await button(page, "Cancel").click();
  await told(page, "You cancelled this request.");
});

test("the lists show amounts and progress, and people see only their tabs", async () => {
  const id = await office.submit(double, `Licences ${HOSTILE}`);
  await office.api(`workflow-instances/${id}/transition`, { toState: 10 }, "eve");
  await signInAs(page, office, "bob");
  const row = await rowInInbox("bob", id);
  await row.getByText("1 of 2 approvals, waiting for Finance").waitFor();
  expect(await row.innerText()).toContain(AMOUNT);
  expect(await page.locator("main img").count()).toBe(0);
  expect(await tabs()).toEqual(["Approvals", "Notifications", "My profile"]);
  await expectAccessible(page, "inbox");
  await page.getByRole("link", { name: "My requests" }).tap();
  await told(page, "You have not made any requests.");

  await signInAs(page, office, "ann");
  await page.getByRole("link", { name: "My requests" }).tap();
  await row.getByText(AMOUNT).waitFor();
  await expectAccessible(page, "my-requests");
  await open(page, "mailbox");
  await expectAccessible(page, "notifications");
  await signInAs(page, office, "zoe");
  expect(await tabs()).toEqual(["Approvals", "Workflows", "People", "Audit trail", "Notifications", "My profile"]);
});

test("a request that a restore rewound is marked in the inbox and the confirmation", async () => {
  const id = await office.submit(single, "A refund");
  await signInAs(page, office, "bob");
  await page.route(/workflow-instances\/[^/]+$/, async (route) => {
    const json = await (await route.fetch()).json();
    for (const one of [json.data].flat()) if (one.id === id) one.restoredAt = "2030-01-01T00:00:00Z";
    await route.fulfill({ json });
  });
  const row = await rowInInbox("bob", id);
  await row.getByText("Restored: may already have been decided").waitFor();
  expect(await page.getByText("Restored:").count()).toBe(1);
  await row.getByRole("link").tap();
  await button(page, "Approve…").tap();
  expect(await page.getByRole("dialog").innerText()).toContain("may already have been decided");
  await expectAccessible(page, "restored");
  await page.unrouteAll({ behavior: "wait" });
});

test("a document's bytes decide its preview, and its name does not", async () => {
  await signInAs(page, office, "bob");
  const script = "<script>alert(1)</script>";
  const id = await office.submit(single, "Receipts", {
    "photo.html": await page.screenshot({ clip: { x: 0, y: 0, width: 300, height: 200 }, caret: "initial" }),
    "drawing.png": Buffer.from(`<svg xmlns="http://www.w3.org/2000/svg">${script}</svg>`),
    "page.pdf": Buffer.from(`<html>${script}</html>`),
    "broken.gif": Buffer.from(`GIF89a${script}`.slice(0, 9)),
    "invoice.txt": Buffer.from(`%PDF-1.4\n${script}`),
  });
  await open(page, `approval?id=${id}`);
  const item = (name: string) => page.locator(".documents li", { hasText: name });
  const preview = async (name: string) => {
    await item(name).getByRole("button", { name: "Preview" }).tap();
    return item(name);
  };
  const image = (await preview("photo.html")).getByRole("img");
  await expect.poll(() => image.evaluate((one: HTMLImageElement) => one.naturalWidth), { timeout: 30_000 }).toBe(300);
  for (const name of ["drawing.png", "page.pdf"]) await (await preview(name)).getByText("Download this file").waitFor();
  await (await preview("broken.gif")).getByText("This image is damaged").waitFor();
  await page.evaluate(() => Object.defineProperty(navigator, "pdfViewerEnabled", { value: false, configurable: true }));
  await (await preview("invoice.txt")).getByText("cannot show PDFs").waitFor();
  expect(await page.locator("main :is(img, iframe, svg, script)").count()).toBe(1);
  await expectAccessible(page, "previews");

  // Headless Chromium has no PDF viewer, so this checks only what the frame is given.
  await page.evaluate(() => {
    Object.defineProperty(navigator, "pdfViewerEnabled", { value: true });
    const create = URL.createObjectURL;
    URL.createObjectURL = (file) => {
      document.body.dataset.previewType = (file as Blob).type;
      return create(file);
    };
  });
  await preview("invoice.txt");
  expect(await (await preview("invoice.txt")).locator("iframe").getAttribute("src")).toMatch(/^blob:/);
  expect(await page.locator("body").getAttribute("data-preview-type")).toBe("application/pdf");
});

test("an administrator imports people after a preview, and edits an email address", async () => {
  const people = async (): Promise<{ login: string; email?: string }[]> => office.api("users?limit=100");
  const choose = (text: string) =>
    page.getByLabel("CSV file").setInputFiles({ name: "staff.csv", mimeType: "text/csv", buffer: Buffer.from(text) });
  const file = "\ufefflogin;name;email;shoe size\r\nkim;Kim;kim@mail.example;38\r\nbob;Bob;bob@mail.example;44\r\n";
  await signInAs(page, office, "zoe");
  await open(page, "people");
  await unfold("Import CSV");
  await choose(file.replace("bob@mail.example", "not an address"));
  await told(page, "row 3, email");
  await expectAccessible(page, "import-invalid");
  await choose(file);
  await told(page, "To add (1)");
  await told(page, "shoe size");
  await expectAccessible(page, "import-preview");
  expect((await people()).map(({ login }) => login)).not.toContain("kim");
  await button(page, "Import 2 people").click();
  await told(page, "Imported: 1 person added, 1 updated.");

  await page.getByRole("link", { name: "Kim" }).click();
  await heading(page, "Kim");
  await told(page, "kim@mail.example");
  await unfold("Edit this person");
  await expectAccessible(page, "person");
  await page.getByLabel("Email address").clear();
  await Promise.all([page.waitForResponse((response) => response.request().method() === "PATCH"), button(page, "Save").click()]);
  const addresses = Object.fromEntries((await people()).map(({ login, email }) => [login, email ?? null]));
  expect(addresses).toMatchObject({ kim: null, bob: "bob@mail.example" });
});

test("a long import is repeated until nothing remains", async () => {
  const rows = Array.from({ length: 3 }, (_, n) => `p${n},Person ${n}\n`);
  await signInAs(page, office, "zoe");
  await open(page, "people");
  await unfold("Import CSV");
  const buffer = Buffer.from(`login,name\n${rows.join("")}`);
  await page.getByLabel("CSV file").setInputFiles({ name: "all.csv", mimeType: "text/csv", buffer });
  // The node stops a slow import early. Sending only the first row has the same effect.
  await page.route(
    "**/users/import?dryRun=false",
    async (route) => {
      const { data } = await (await route.fetch({ postData: `login,name\n${rows[0]}` })).json();
      await route.fulfill({ json: { data: { ...data, remaining: 2 } } });
    },
    { times: 1 },
  );
  await button(page, "Import 3 people").click();
  await told(page, "Imported: 3 people added, 0 updated.");
  await page.getByLabel("CSV file").setInputFiles({ name: "all.csv", mimeType: "text/csv", buffer });
  await told(page, "The file changes nothing.");
  expect(await page.locator("dl div", { hasText: "Unchanged" }).locator("dd").innerText()).toBe("3");
});

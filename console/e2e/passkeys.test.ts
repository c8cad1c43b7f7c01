// Passkeys with Chromium's virtual authenticator, from enrolment to revocation. An independent WebAuthn library verifies the
// assertion in the proof. The tests run in order.

import { createHash, createPublicKey } from "node:crypto";
import { verifyAuthenticationResponse } from "@simplewebauthn/server";
import { isoCBOR } from "@simplewebauthn/server/helpers";
import { canonical } from "bowline-ves";
import type { Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { button, open, told } from "./browser";
import { expectAccessible, expenses, heading, type Office, openPhone, type Phone, signInAs, startOffice } from "./office";

let office: Office;
let phone: Phone;
let page: Page;
let authenticator: Awaited<ReturnType<typeof attachAuthenticator>>;
let workflowId: string;
let approvedId: string;

const statusOf = async (id: string): Promise<string> => (await office.api(`workflow-instances/${id}`)).status;
const passkeysOfBob = () => office.api(`users/${office.ids.bob}/passkeys`);

/** A virtual authenticator belongs to one tab. */
async function attachAuthenticator(tab: Page) {
  const devTools = await phone.context.newCDPSession(tab);
  await devTools.send("WebAuthn.enable");
  const { authenticatorId } = await devTools.send("WebAuthn.addVirtualAuthenticator", {
    options: { protocol: "ctap2", transport: "internal", hasResidentKey: true, hasUserVerification: true, isUserVerified: true },
  });
  const list = async () => (await devTools.send("WebAuthn.getCredentials", { authenticatorId })).credentials;
  let prompts = 0;
  devTools.on("WebAuthn.credentialAsserted", () => prompts++);
  return {
    list,
    prompts: (): number => prompts,
    add: (credential: Awaited<ReturnType<typeof list>>[number]) =>
      devTools.send("WebAuthn.addCredential", { authenticatorId, credential }),
    clear: () => devTools.send("WebAuthn.clearCredentials", { authenticatorId }),
    setVerified: (isUserVerified: boolean) => devTools.send("WebAuthn.setUserVerified", { authenticatorId, isUserVerified }),
  };
}

async function addPasskey(name: string): Promise<void> {
  await page.getByLabel("Passkey name").fill(name);
  await button(page, "Add a passkey").tap();
}

/** Approves a new request from its link in a new tab. Returns the taps and the passkey prompts that this took. */
async function approveFromMail(title: string): Promise<{ taps: number; prompts: number }> {
  approvedId = await office.submit(workflowId, title);
  const tab = await phone.context.newPage();
  const copy = await attachAuthenticator(tab);
  for (const credential of await authenticator.list()) await copy.add(credential);
  await phone.followMail(tab, office.linkTo(approvedId));
  await button(tab, "Approve…").tap();
  await button(tab, "Approve").tap();
  await told(tab, "Your approval was recorded.");
  expect(await statusOf(approvedId)).toBe("APPROVED");
  await tab.close();
  return { taps: phone.taps(), prompts: copy.prompts() };
}

/** The COSE form of a P-256 key, which the library expects. */
function coseKeyOf(spki: string): Uint8Array<ArrayBuffer> {
  const key = createPublicKey({ key: Buffer.from(spki, "base64url"), format: "der", type: "spki" });
  const { x = "", y = "" } = key.export({ format: "jwk" });
  const coordinate = (text: string) => new Uint8Array(Buffer.from(text, "base64url"));
  const members = new Map<number, number | Uint8Array>().set(1, 2).set(3, -7).set(-1, 1);
  return isoCBOR.encode(members.set(-2, coordinate(x)).set(-3, coordinate(y)));
}

beforeAll(async () => {
  [office, phone] = await Promise.all([startOffice(), openPhone()]);
  ({ page } = phone);
  authenticator = await attachAuthenticator(page);
  workflowId = (await office.api("workflows", expenses("Payments"))).id;
});
afterEach(() => expect(phone.faults.splice(0)).toEqual([]));
afterAll(async () => {
  await phone?.close();
  office?.stop();
});

test("the designer makes a workflow require a passkey", async () => {
  await signInAs(page, office, "zoe");
  await open(page, `workflow?id=${workflowId}`);
  await page.getByLabel("Decisions must be signed with a passkey").check();
  await told(page, "Ready to publish");
  await expectAccessible(page, "designer");
  await button(page, "Publish version 2…").click();
  await button(page, "Publish version 2").click();
  await heading(page, "Payments version 2");
  expect((await office.api(`workflows/${workflowId}`)).requirePasskey).toBe(true);
  expect(await page.getByLabel("Decisions must be signed with a passkey").isChecked()).toBe(true);
});

test("an approver without a passkey is led to add one", async () => {
  const id = await office.submit(workflowId, "Rent");
  await signInAs(page, office, "bob");
  await open(page, `approval?id=${id}`);
  await button(page, "Approve…").tap();
  await button(page, "Approve").tap();
  await told(page, "You need a passkey");
  await expectAccessible(page, "no-passkey");
  await page.getByRole("link", { name: "Add a passkey" }).tap();
  await addPasskey("Work phone");
  await told(page, "The passkey was added.");
  await expectAccessible(page, "passkeys");
  expect(await passkeysOfBob()).toMatchObject({ isEnrolled: true, passkeys: [{ name: "Work phone" }] });
  expect(await statusOf(id)).toBe("PENDING_APPROVAL");
});

test("a link leads to a decision with a passkey in three taps, also after the session has expired", async () => {
  expect(await approveFromMail("Insurance")).toEqual({ taps: 3, prompts: 1 });
  await phone.context.clearCookies();
  expect(await approveFromMail("Electricity")).toEqual({ taps: 3, prompts: 2 });
});

test("an independent library verifies the assertion in the proof, for this content only", async () => {
  const proof = await office.api(`compliance-proofs/instance/${approvedId}`, {});
  const { payload } = proof.events
    .map(({ event }: { event: unknown }) => event)
    .findLast((event: { payload: { passkey?: unknown } }) => event.payload.passkey);
  const { proof: stored, ...passkey } = payload.passkey;
  const { assertion, enrolments } = stored;
  const enrolled = enrolments
    .map((one: { passkey: unknown }) => one.passkey)
    .find((one: { credentialId: string }) => one.credentialId === assertion.credentialId);
  const bytesOf = (uuid: string): Buffer => Buffer.from(uuid.replaceAll("-", ""), "hex");
  const verify = (approvalId: string, record: object) =>
    verifyAuthenticationResponse({
      response: {
        id: assertion.credentialId,
        rawId: assertion.credentialId,
        type: "public-key",
        clientExtensionResults: {},
        response: { ...assertion, clientDataJSON: assertion.clientDataJson },
      },
      expectedChallenge: createHash("sha256")
        .update("BOWLINE_DECISION_V1")
        .update(bytesOf(office.node.stream.tenant_id))
        .update(bytesOf(approvalId))
        .update(canonical({ ...record, passkey }))
        .digest("base64url"),
      expectedOrigin: office.origin,
      expectedRPID: "localhost",
      requireUserVerification: true,
      credential: { id: enrolled.credentialId, publicKey: coseKeyOf(enrolled.publicKey), counter: 0 },
    });
  expect((await verify(approvedId, payload)).verified).toBe(true);
  await expect(verify(workflowId, payload)).rejects.toThrow("challenge");
  await expect(verify(approvedId, { ...payload, comment: "added later" })).rejects.toThrow("challenge");
});

test("a person signs in with a passkey, and a declined prompt decides nothing", async () => {
  const id = await office.submit(workflowId, "Water");
  await button(page, "Sign out").click();
  await heading(page, "Sign in");
  const prompts = authenticator.prompts();
  await phone.followMail(page, office.linkTo(id));
  await button(page, "Sign in with a passkey").tap();
  await heading(page, "Water");
  expect(authenticator.prompts() - prompts, "signing out ends the automatic prompt").toBe(1);
  await authenticator.setVerified(false);
  await button(page, "Approve…").tap();
  await button(page, "Approve").tap();
  await told(page, "The passkey prompt was cancelled");
  expect(await statusOf(id)).toBe("PENDING_APPROVAL");
  await authenticator.setVerified(true);
});

test("a second passkey needs another device, and the first one endorses it", async () => {
  await open(page, "profile");
  await addPasskey("Laptop");
  await told(page, "This device already holds one of your passkeys");
  const [first] = await authenticator.list();
  if (!first) throw new Error("The authenticator has no passkey.");
  // The emptied authenticator is the other device. The first passkey returns once the new one exists.
  await authenticator.clear();
  await page.route("**/passkeys/challenge", async (route) => {
    await authenticator.add({ ...first, isResidentCredential: false });
    await route.continue();
  });
  await addPasskey("Laptop");
  await told(page, "The passkey was added.");
  await page.unrouteAll();
  expect((await passkeysOfBob()).passkeys).toMatchObject([{ name: "Work phone" }, { name: "Laptop" }]);
});

test("a person is warned of an administrator's reset, and cancels it", async () => {
  await signInAs(page, office, "zoe");
  await open(page, `profile?id=${office.ids.bob}`);
  await button(page, "Reset passkeys…").click();
  await button(page, "Reset passkeys").click();
  await told(page, "A reset of these passkeys takes effect at");
  await expectAccessible(page, "reset-by-administrator");
  await signInAs(page, office, "bob");
  const warning = page.getByRole("alert").getByText("An administrator is resetting your passkeys");
  await warning.waitFor();
  await expectAccessible(page, "reset-warning");
  await button(page, "Cancel the reset").tap();
  await warning.waitFor({ state: "detached" });
  expect((await passkeysOfBob()).resetsAt).toBeNull();
});

test("revoking a passkey ends the session, and the other passkey still signs in and decides", async () => {
  const id = await office.submit(workflowId, "Gas");
  await open(page, "profile");
  await page.getByRole("row", { name: "Work phone" }).getByRole("button", { name: "Revoke…" }).tap();
  await button(page, "Revoke").tap();
  await told(page, "Your session has ended");
  await button(page, "Sign in with a passkey").tap();
  await page.getByRole("row", { name: /Work phone.*revoked/ }).waitFor();
  await open(page, `approval?id=${id}`);
  await button(page, "Approve…").tap();
  await button(page, "Approve").tap();
  await told(page, "Your approval was recorded.");
  await button(page, "Verify in this browser").tap();
  await told(page, "Status of the request: APPROVED");
  expect(await page.locator(".verdict").innerText()).toMatch(/^Internally consistent/);
});

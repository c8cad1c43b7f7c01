// Signing in: with an API key or a token, or as a person of an organization. What the person types goes to the node once and stays
// nowhere: from then on the browser has a cookie that no script can read.

import { ask, person, session } from "./api.js";
import { el, field, fill, problem, values } from "./dom.js";
import { hasWallet, keyOfWallet, signedByWallet, toSign } from "./wallet.js";

/** Where a sign-in at the organization's provider was begun. */
const PROVIDER = "bowline provider";
const APPROVALS = "/approvals/api/v1/auth";

/** A form whose button waits for `run`, with its refusal behind it. */
function form(name, fields, verb, run) {
  const outcome = el("div");
  const submit = async (submitted) => {
    submitted.preventDefault();
    const button = submitted.target.querySelector("button[type=submit]");
    const given = values(submitted.target);
    // A password may begin and end with a blank.
    if (given.password !== undefined) given.password = submitted.target.elements.password.value;
    button.disabled = true;
    fill(outcome);
    try {
      await run(given);
    } catch (refusal) {
      fill(outcome, problem(refusal));
    }
    button.disabled = false;
  };
  return [el("form", { class: "sign-in", "aria-label": name, onsubmit: submit }, fields, el("button", { type: "submit" }, verb)), outcome];
}

/** Asks for an API key; `done` is called once the node has taken it. */
export function withKey(done) {
  const hint = "A node keeps an administrator's key in admin.key of its data folder. Leave it empty if the node asks for none.";
  const fields = [
    field("API key", "key", "", { id: "key", type: "password", "aria-describedby": "key-hint" }),
    el("p", { id: "key-hint", class: "quiet" }, hint),
  ];
  return form("With an API key", fields, "Sign in", async ({ key = "" }) => {
    if (/[^\x21-\x7e]/.test(key)) throw new Error("The key has a character that no key has: copy it again.");
    await session.begin(key === "" ? {} : { "x-api-key": key });
    await done();
  });
}

const organization = (value) =>
  field("Organization", "organization", value, { required: true, pattern: "[0-9a-fA-F\\-]{32,36}", autocomplete: "organization", placeholder: "its id" });

/** Asks a person of an organization for name and password, or leads to the organization's provider. */
export function asPerson(done, parameters = {}) {
  const fields = [
    organization(parameters.organization),
    field("Name", "login", "", { required: true, autocomplete: "username" }),
    field("Password", "password", "", { type: "password", required: true, autocomplete: "current-password" }),
  ];
  const byPassword = form("As a person", fields, "Sign in as a person", async ({ organization: organizationId, login, password }) => {
    await opened(await ask(`${APPROVALS}/login`, { method: "POST", body: { organizationId, login, password } }));
    await done();
  });
  const provider = form("At a provider", [organization(parameters.organization)], "Go to the provider", async ({ organization: organizationId }) => {
    const { data } = await ask(`${APPROVALS}/openid`, { method: "POST", body: { organizationId, invitation: parameters.invitation } });
    // The page that asks who one is has been answered then.
    const hash = location.hash.startsWith("#/person") ? "" : location.hash;
    sessionStorage.setItem(PROVIDER, JSON.stringify({ state: data.state, hash }));
    location.assign(data.url);
  });
  return [
    byPassword, el("details", {}, el("summary", {}, "By the organization's OpenID provider"), provider),
    el("details", {}, el("summary", {}, "With a Casper wallet"), byWallet(done, parameters)),
  ];
}

/** Signs in a person whose name is a wallet's public key: the wallet signs a text of the node, here or elsewhere. */
function byWallet(done, parameters) {
  const rest = el("div");
  const finish = async (wallet, signature) => {
    await opened(await ask(`${APPROVALS}/wallet`, { method: "POST", body: { ...wallet, signature } }));
    await done();
  };
  const key = field("Public key", "publicKey", "", { placeholder: "the wallet's own, if it is in this browser" });
  const fields = [organization(parameters.organization), key];
  const begin = form("With a wallet", fields, "Sign in with the wallet", async ({ organization: organizationId, publicKey: given }) => {
    fill(rest);
    if (given === undefined && !hasWallet()) throw new Error("This browser has no Casper Wallet: write the public key of yours.");
    const publicKey = given ?? (await keyOfWallet());
    const { data } = await ask(`${APPROVALS}/nonce`, { method: "POST", body: { organizationId, publicKey } });
    const wallet = { organizationId, publicKey, nonce: data.nonce };
    if (given === undefined) return finish(wallet, await signedByWallet(data.message, publicKey));
    const parts = toSign(data.message, publicKey);
    return fill(rest, form("The wallet's answer", parts, "Sign in with this signature", ({ signature }) => finish(wallet, signature)));
  });
  return [begin, rest];
}

/** Has the browser keep the token of a person's sign-in as a cookie. */
async function opened({ data }) {
  await person.begin({ authorization: `Bearer ${data.token}` });
}

/** Ends a sign-in at a provider, which has led the browser back here. The page that was wanted is then in the address. */
export async function backFromProvider() {
  const given = new URLSearchParams(location.search);
  const [code, state] = [given.get("code"), given.get("state")];
  if (code === null || state === null) return;
  const begun = JSON.parse(sessionStorage.getItem(PROVIDER) ?? "{}");
  sessionStorage.removeItem(PROVIDER);
  // The address has what a sign-in is made of: it must not stay in the history.
  history.replaceState(history.state, "", `${location.pathname}${begun.hash || "#/approvals"}`);
  if (begun.state !== state) throw new Error("This sign-in was not begun in this tab: begin again.");
  await opened(await ask(`${APPROVALS}/openid/finish`, { method: "POST", body: { code, state } }));
}

/** Signing in as a person beside an API key, which may not decide. */
export async function asPersonPage({ parameters }) {
  const done = async () => {
    location.hash = "#/approvals";
  };
  return { title: "Sign in", content: [el("h1", {}, "Sign in as a person"), asPerson(done, parameters)] };
}

/** An invitation, which lets a person choose a password. */
export async function accept({ parameters }) {
  const fields = [
    field("Invitation", "invitation", parameters.invitation, { required: true }),
    field("New password, 12 characters or more", "password", "", { type: "password", required: true, minlength: 12, autocomplete: "new-password" }),
  ];
  const taken = form("Invitation", fields, "Take the invitation", async ({ invitation, password }) => {
    await opened(await ask(`${APPROVALS}/accept`, { method: "POST", body: { invitation, password } }));
    location.hash = "#/approvals";
  });
  return { title: "Invitation", content: [el("h1", {}, "Choose a password"), taken] };
}

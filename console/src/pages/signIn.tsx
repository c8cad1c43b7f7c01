// Signing in: with an API key or a token, or as a person of an organization. What the person types goes to the node once and stays
// nowhere: from then on the browser has a cookie that no script can read.

import { useEffect, useState } from "preact/hooks";
import { get, person, post, session } from "../api/client";
import { lostSince } from "../api/connection";
import { ApiError, unless } from "../api/error";
import { passkeyHint } from "../api/passkeyHint";
import { signChallenge, supportsPasskeys } from "../api/webauthn";
import { OtherOrganization, page, SessionEnded } from "../frame/page";
import { go, here, place } from "../frame/place";
import { useStore } from "../store";
import { Action, Field, Form, type Values } from "../ui/forms";
import { Heading, Link, Problem } from "../ui/values";
import { hasWallet, keyOfWallet, SignElsewhere, signedByWallet } from "./wallet";

/** Where a sign-in at the organization's provider was begun. */
const PROVIDER = "bowline provider";

let hasPrompted = false;

type Done = { done: () => Promise<void> };

/** A notification's link names an organization, and leads to the person's sign-in alone. */
export function SignIn({ error, isForPeople, done }: { error: unknown; isForPeople: boolean } & Done) {
  const { organization, tenant_id } = here().parameters;
  const isLink = isForPeople && organization !== undefined;
  const isPersonFirst = isLink || (isForPeople && tenant_id === undefined);
  const asOperator = <AsOperator error={error} done={done} />;
  return (
    <>
      <Heading text="Sign in" />
      {error !== undefined && (organizationChoice(error, toProvider) ?? <Reason error={error} isForPerson={isPersonFirst} />)}
      {isPersonFirst ? (
        <>
          <AsPerson done={done} />
          {isLink && !(error instanceof OtherOrganization) && <AutomaticPasskey done={done} />}
          {!isLink && (
            <details open={error instanceof ApiError && error.code.startsWith("SSO_")}>
              <summary>As an operator</summary>
              {asOperator}
            </details>
          )}
        </>
      ) : (
        <>
          {asOperator}
          <details open={isForPeople}>
            <summary>Use a personal account for approvals</summary>
            <AsPerson done={done} />
          </details>
        </>
      )}
      <p>
        <Link to="check">Verify an export, receipt or proof without signing in</Link>
      </p>
    </>
  );
}

/** Why the page asks for a sign-in. An expired session is routine for a person, and is not shown as an error. */
function Reason({ error, isForPerson }: { error: unknown; isForPerson: boolean }) {
  if (error instanceof OtherOrganization) return <p class="notice">{error.message}</p>;
  if (isForPerson && error instanceof SessionEnded)
    return <p class="notice">Your session has ended. Sign in again to continue.</p>;
  return <Problem error={error instanceof SessionEnded ? error.cause : error} />;
}

function AsOperator({ error, done }: { error: unknown } & Done) {
  const withKey = async ({ key = "" }: Values) => {
    if (/[^\x21-\x7e]/.test(key)) throw new Error("The API key contains an invalid character. Copy it again.");
    await session.begin(key === "" ? {} : { "x-api-key": key });
    await done();
  };
  return (
    <>
      <SingleSignOn wasDenied={error instanceof ApiError && error.code === "SSO_NOT_GRANTED"} />
      <Form stacked label="With an API key" actions={{ "Sign in": withKey }}>
        <Field label="API key" name="key" id="key" type="password" aria-describedby="key-hint" />
        <p id="key-hint" class="quiet">
          The admin key is in the file admin.key in the node's data directory. Leave this empty if authentication is disabled.
        </p>
      </Form>
    </>
  );
}

/** The operators' single sign-on button, if the node has a provider. */
function SingleSignOn({ wasDenied }: { wasDenied: boolean }) {
  const [isEnabled, setEnabled] = useState(false);
  const lost = useStore(lostSince);
  useEffect(() => {
    if (lost !== undefined) return;
    get("/sso", {}).then(
      ({ enabled }) => setEnabled(enabled),
      () => setEnabled(false),
    );
  }, [lost]);
  const begin = async () => {
    const { url, state } = await post("/sso-attempt", {});
    const provider = new URL(url);
    const callback = new URL(provider.searchParams.get("redirect_uri") ?? location.href);
    if (callback.origin !== location.origin) throw new Error(`Open the console at ${callback} to use single sign-on.`);
    // The provider would otherwise reuse the session of the denied account.
    if (wasDenied) provider.searchParams.set("prompt", "login");
    sessionStorage.setItem(PROVIDER, JSON.stringify({ state, hash: location.hash || "#/home", isOperator: true }));
    location.assign(provider);
  };
  return isEnabled ? (
    <Action text={wasDenied ? "Sign in with another account" : "Sign in with single sign-on"} run={begin} />
  ) : null;
}

/** An organization's name or ID. A link may carry it; otherwise the node finds it from the credentials. */
const linkedOrganization = () => here().parameters.organization;

type Attempt = (organization?: string) => Promise<void>;

/** Buttons that repeat a sign-in for one organization, if the error asks for that choice. */
function organizationChoice(error: unknown, attempt: Attempt) {
  if (!(error instanceof ApiError && error.code === "ORGANIZATION_REQUIRED")) return undefined;
  const { organizations } = error.details as { organizations: { id: string; name: string }[] };
  return (
    <div class="notice">
      <p>You belong to several organizations. Choose one:</p>
      <div class="actions">
        {organizations.map(({ id, name }) => (
          <Action key={id} text={name} run={() => attempt(id)} />
        ))}
      </div>
    </div>
  );
}

function signInOrChoose(attempt: Attempt) {
  return attempt(linkedOrganization()).then(
    () => undefined,
    (error: unknown) => organizationChoice(error, attempt) ?? Promise.reject(error),
  );
}

function AsPerson({ done }: Done) {
  const byPassword = ({ login = "", password = "" }: Values) =>
    signInOrChoose(async (organization) => {
      await opened(await post("approvals/auth/login", {}, { organization, login, password }));
      await done();
    });
  return (
    <>
      <Form stacked label="As a person" actions={{ "Sign in as a person": byPassword }}>
        <Field label="Login" name="login" required autoComplete="username" />
        <Field label="Password" name="password" type="password" required autoComplete="current-password" />
      </Form>
      <div class="actions">
        {supportsPasskeys() && <Action text="Sign in with a passkey" run={() => byPasskey().then(done)} />}
        <Action text="Sign in with your work account" run={() => toProvider(linkedOrganization())} />
      </div>
      <details>
        <summary>With a Casper wallet</summary>
        <ByWallet done={done} />
      </details>
    </>
  );
}

async function byPasskey(signal?: AbortSignal): Promise<void> {
  const { data } = await post("approvals/auth/passkey/challenge", {}, {}, { signal });
  const { userHandle, assertion } = await signChallenge(data, signal);
  await opened(await post("approvals/auth/passkey", {}, { challenge: data.challenge, userHandle, assertion }));
  passkeyHint.set();
}

/** Asks for the passkey without a tap if one was used in this browser. After a failure, the form remains. */
function AutomaticPasskey({ done }: Done) {
  useEffect(() => {
    if (!passkeyHint.isSet()) return;
    const left = new AbortController();
    // A session that is rejected straight away must not start another prompt.
    if (!hasPrompted) byPasskey(left.signal).then(done, () => undefined);
    hasPrompted = true;
    return () => left.abort();
  }, []);
  return null;
}

/** Where the page `person` leads: back to the request from which it was opened, or to the inbox. */
function destination(): string {
  const { approval: id, organization } = here().parameters;
  return id === undefined ? place("approvals") : place("approval", { id, organization });
}

async function toProvider(organization?: string): Promise<void> {
  const { name, parameters } = here();
  const attempt = await unless([404], post("approvals/auth/openid", {}, { organization, invitation: parameters.invitation }));
  if (attempt === undefined) throw new Error("Work accounts (OpenID Connect) are not set up here. Sign in another way.");
  const { data } = attempt;
  sessionStorage.setItem(
    PROVIDER,
    JSON.stringify({ state: data.state, hash: name === "person" ? destination() : location.hash }),
  );
  location.assign(data.url);
}

/** Signs in a person whose name is a wallet's public key: the wallet signs a text of the node, here or elsewhere. */
function ByWallet({ done }: Done) {
  const [asked, setAsked] = useState<Parameters<typeof SignElsewhere>[0] | undefined>(undefined);
  const begin = async ({ publicKey: given }: Values) => {
    setAsked(undefined);
    if (given === undefined && !hasWallet()) throw new Error("Casper Wallet is not installed. Enter your public key.");
    const publicKey = given ?? (await keyOfWallet());
    const { data } = await post("approvals/auth/nonce", {}, { publicKey });
    const onSigned = (signature: string) =>
      signInOrChoose(async (organization) => {
        await opened(await post("approvals/auth/wallet", {}, { organization, publicKey, nonce: data.nonce, signature }));
        await done();
      });
    if (given === undefined) return onSigned(await signedByWallet(data.message, publicKey));
    setAsked({ text: data.message, publicKey, verb: "Sign in with this signature", onSigned });
  };
  return (
    <>
      <Form stacked label="With a wallet" actions={{ "Sign in with the wallet": begin }}>
        <Field label="Public key" name="publicKey" placeholder="optional with the Casper Wallet extension" />
      </Form>
      {asked && <SignElsewhere {...asked} />}
    </>
  );
}

/** Has the browser keep the token of a person's sign-in as a cookie. */
function opened({ data }: { data: { token: string } }): Promise<void> {
  return person.begin({ authorization: `Bearer ${data.token}` });
}

/** Ends a sign-in at a provider, which has led the browser back here. The wanted page is then in the address. */
export async function backFromProvider(): Promise<void> {
  const given = new URLSearchParams(location.search);
  const [code, state] = [given.get("code"), given.get("state")];
  const error = [...given.getAll("error"), ...given.getAll("error_description")].join(": ") || undefined;
  if ((code === null && error === undefined) || state === null) return;
  const begun = JSON.parse(sessionStorage.getItem(PROVIDER) ?? "{}") as { state?: string; hash?: string; isOperator?: boolean };
  sessionStorage.removeItem(PROVIDER);
  // The code must not stay in the history.
  history.replaceState(history.state, "", `${location.pathname}${begun.hash || "#/approvals"}`);
  if (begun.state !== state) throw new Error("This sign-in was not started in this tab. Sign in again.");
  if (begun.isOperator) {
    const { csrf_token } = await post("/sso-session", {}, { code, error }, { headers: { "x-csrf-token": state } });
    return session.adopt(csrf_token);
  }
  await opened(await post("approvals/auth/openid/finish", {}, { code, error, state }));
}

/** Signing in as a person beside an API key, which may not decide. */
export const asPerson = page({
  title: "Sign in as a person",
  load: async () => null,
  View: () => (
    <>
      <Heading text="Sign in as a person" />
      <AsPerson done={async () => location.assign(destination())} />
    </>
  ),
});

async function takeInvitation({ invitation = "", password = "" }: Values): Promise<void> {
  await opened(await post("approvals/auth/accept", {}, { invitation, password }));
  go("approvals");
}

export const accept = page({
  title: "Choose a password",
  load: async () => null,
  View: ({ parameters }) => (
    <>
      <Heading text="Choose a password" />
      <Form stacked label="Invitation" actions={{ "Accept invitation": takeInvitation }}>
        <Field label="Invitation" name="invitation" value={parameters.invitation} required />
        <Field
          label="New password, 12 characters or more"
          name="password"
          type="password"
          required
          minLength={12}
          autoComplete="new-password"
        />
      </Form>
    </>
  ),
});

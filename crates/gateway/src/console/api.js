// The node's API, asked in the name of who is signed in. The browser keeps the credential in a cookie that no script can read; beside it
// the node wants a token, which every tab finds in the browser's storage and which is worth nothing alone.

import { pause } from "./live.js";

/** Where the node is: the page may stand below a path of a proxy. */
const BASE = new URL("../", import.meta.url);

/** The node sends at least one heartbeat in half of this time. */
const SILENCE_MS = 60_000;

/** Remedies by code, and then by status. The command line gives the same ones. */
const REMEDIES = {
  AGENT_NOT_FOUND: "Load the list again: the agent was deleted, or belongs to another organization.",
  AGENT_STATE_CONFLICT: "Load the page again: the agent's state has changed, or a deployment of it is under way.",
  ADMIN_IP_DENIED: "Ask from an address in the node's api.admin_ip_allowlist (ADMIN_IP_ALLOWLIST).",
  BACKTESTS_BUSY: "Wait as long as the message says.",
  COMMITMENT_CORRECTED: "Look at the commitment that replaces it.",
  DEAD_LETTER_NOT_FOUND: "Load the list again: the letter was retried or deleted.",
  DELIVERY_NOT_ENDED: "Wait until the delivery has ended.",
  EVENT_NOT_FOUND: "Check the id and the stream.",
  NO_SENDER: "Ask an administrator of the organization: this page has a form for it there.",
  NOT_COMMITTED: "Commit the events that no commitment covers yet: bowline commitments create",
  SIGNATURE_REQUIRED: "Only you have your signing key: decide with `bowline approvals --signing-key FILE approve ID`.",
  SUBSYSTEM_DISABLED: "Set what the message names in the node's configuration, and restart it.",
  TRANSITION_NOT_ALLOWED: "Load the page again: another person may have been faster.",
  TRIGGER_NOT_FOUND: "Load the list again: the trigger was deleted, or belongs to another organization.",
};

function remedyOf(status, code) {
  if (REMEDIES[code] !== undefined) return REMEDIES[code];
  if (status === 0) return "See that the node runs and that this device reaches it. The page asks again by itself.";
  if (status === 401) return "Sign in again. A node keeps an administrator's key in admin.key of its data folder.";
  if (status === 403) return "Sign in with a key that has the permission, the tenant and the store.";
  if (status === 404) return "Check the ids. A node may also be built without this subsystem.";
  if (status === 429 || status === 503) return "Try again in a few seconds; the home page says what the node lacks.";
  if (status >= 500) return "Look for the request's id in the node's log, then try again.";
  return "Change the field that the message names.";
}

/** The node refused a request, or did not answer; then the status is 0. */
class ApiError extends Error {
  constructor(message, { status = 0, code = "", requestId = "", fix } = {}) {
    super(message);
    this.status = status;
    this.code = code;
    this.requestId = requestId;
    this.remedy = typeof fix === "string" ? fix : remedyOf(status, code);
  }
}

/** A credential that the person has given here, as the node's cookie stands for it. */
class Session {
  #name;
  #path;

  /** `path` is where the node begins and ends it. */
  constructor(kind, path) {
    this.#name = `bowline ${kind} ${BASE.pathname}`;
    this.#path = path;
  }

  /** What the node wants beside the cookie; empty for a node that asks for no credential, null without a session. */
  get token() {
    return localStorage.getItem(this.#name);
  }

  get isOpen() {
    return this.token !== null;
  }

  /** Begins it with a credential, which is in these headers and stays nowhere. */
  async begin(headers) {
    const former = this.token;
    const answer = await ask(this.#path, { method: "POST", headers });
    localStorage.setItem(this.#name, answer.csrf_token ?? answer.data?.csrfToken ?? "");
    // No page has its token any more, so none could end it; it may have ended by itself.
    if (former && former !== this.token) await ask(this.#path, { method: "DELETE", token: former }).catch(() => undefined);
  }

  /** Ends it on the node, and then here. */
  async end() {
    try {
      if (this.token) await ask(this.#path, { method: "DELETE", token: this.token });
    } catch (error) {
      // It has ended already.
      if (error.status !== 401) throw error;
    }
    this.forget();
  }

  /** The node says that it has ended. */
  forget() {
    localStorage.removeItem(this.#name);
  }
}

/** With an API key or a token. */
export const session = new Session("key", "/session");
/** As a person of an organization, who may decide about approvals. */
export const person = new Session("person", "/approvals/session");

/** People act on approvals in their own name also where an API key is open. */
function tokenFor(path) {
  return path.startsWith("/approvals/") && person.isOpen ? person.token : session.token;
}

/** A path below `/api/v1/` with the parameters that have a value, or any path that begins with `/`. */
export function address(path, query = {}) {
  const url = new URL(path.startsWith("/") ? path.slice(1) : `api/v1/${path}`, BASE);
  for (const [name, value] of Object.entries(query)) {
    if (value !== undefined && value !== null && value !== "") url.searchParams.set(name, value);
  }
  return url;
}

/** A body with a member of JSON as a person wrote it: its numbers may have more digits than a double keeps. */
export function bodyWith(members, name, text) {
  // What is no JSON is refused here, with the place.
  JSON.parse(text);
  const others = JSON.stringify(members).slice(0, -1);
  return `${others}${others === "{" ? "" : ","}${JSON.stringify(name)}:${text}}`;
}

/** One request; its response whatever it says. */
async function send(path, { method = "GET", query, body, headers = {}, token = tokenFor(path), signal } = {}) {
  const credential = token ? { "x-csrf-token": token } : {};
  const isFile = body instanceof Blob;
  const type = body === undefined ? {} : { "content-type": isFile ? "application/octet-stream" : "application/json" };
  try {
    return await fetch(address(path, query), {
      method,
      headers: { ...credential, ...type, ...headers },
      cache: "no-store",
      redirect: "error",
      signal,
      ...(body === undefined ? {} : { body: isFile || typeof body === "string" ? body : JSON.stringify(body) }),
    });
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new ApiError("The node does not answer.");
  }
}

/** The JSON of an answer. `allowed` are statuses beside 200 whose body counts as well. */
export async function ask(path, { allowed = [], ...request } = {}) {
  const response = await send(path, request);
  const text = await response.text().catch(() => {
    throw new ApiError("The answer broke off.");
  });
  if (!response.ok && !allowed.includes(response.status)) throw refusal(response, text);
  return text === "" ? undefined : JSON.parse(text, exact);
}

/** The bytes of an answer, as they came. */
export async function askBytes(path, request) {
  const response = await send(path, request);
  if (!response.ok) throw refusal(response, await response.text());
  return response.blob().catch(() => {
    throw new ApiError("The answer broke off.");
  });
}

/** Keeps an integer that a double would round as the text that the node wrote. */
function exact(_, value, context) {
  const isRounded = typeof value === "number" && Number.isInteger(value) && !Number.isSafeInteger(value);
  return isRounded && context?.source !== undefined ? context.source : value;
}

function refusal(response, text) {
  let [code, message, details] = ["", text.slice(0, 300) || response.statusText, undefined];
  try {
    const told = JSON.parse(text);
    if (typeof told.error === "string") [code, message] = [told.code ?? "", told.error];
    else ({ code, message, details } = told.error);
  } catch {
    // Something between this page and the node answered.
  }
  const requestId = response.headers.get("x-request-id") ?? "";
  return new ApiError(message, { status: response.status, code: String(code).toUpperCase(), requestId, fix: details?.fix });
}

/**
 * The events behind a number, and then new ones as they come, until `signal` ends it. A broken connection is resumed behind the
 * last event; `onState` hears `live`, or the error while it is broken.
 */
export async function* follow(stream, last, { signal, onState }) {
  let failures = 0;
  while (!signal.aborted) {
    try {
      for await (const event of feed(stream, last, signal, () => onState("live"))) {
        failures = 0;
        last = event.sequence_number;
        yield event;
      }
    } catch (error) {
      if (signal.aborted) return;
      // Credentials and streams that are refused stay refused.
      if (!(error instanceof ApiError) || (error.status >= 400 && error.status < 500 && error.status !== 429)) throw error;
      onState(error);
    }
    failures += 1;
    await pause(Math.min(500 * 2 ** failures, 10_000), signal);
  }
}

async function* feed(stream, last, signal, onOpen) {
  const ended = new AbortController();
  const end = () => ended.abort();
  signal.addEventListener("abort", end);
  let timer;
  const awake = () => {
    clearTimeout(timer);
    timer = setTimeout(end, SILENCE_MS);
  };
  try {
    awake();
    const headers = { accept: "text/event-stream", ...(last > 0 ? { "last-event-id": String(last) } : {}) };
    const response = await send("ves/stream", { query: stream, headers, signal: ended.signal });
    if (!response.ok) throw refusal(response, await response.text());
    onOpen();
    const reader = response.body.getReader();
    const decoder = new TextDecoder();
    let text = "";
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      awake();
      text += decoder.decode(value, { stream: true });
      const frames = text.split("\n\n");
      text = frames.pop();
      for (const frame of frames) {
        const { kind, data } = fields(frame);
        if (kind === "event") yield JSON.parse(data, exact);
        if (kind === "error") throw new ApiError(`The node ended the connection: ${data}`);
      }
    }
  } catch (error) {
    if (signal.aborted || error instanceof ApiError) throw error;
    throw new ApiError("The connection to the event stream broke.");
  } finally {
    clearTimeout(timer);
    signal.removeEventListener("abort", end);
    ended.abort();
  }
}

/** The kind and the data of one frame of an event stream. */
function fields(frame) {
  const values = (name) =>
    frame
      .split("\n")
      .filter((line) => line.startsWith(`${name}:`))
      .map((line) => line.slice(name.length + 1).replace(/^ /, ""))
      .join("\n");
  return { kind: values("event"), data: values("data") };
}

// Requests to the node in the name of the person who has signed in.
//
// The browser keeps the credential in a cookie that no script can read. Beside it the node wants a token, which every tab finds in
// the browser's storage and which is worth nothing alone.

import { base, isOfNode } from "./connection";
import { ApiError, refusal, unless } from "./error";
import { parseExact, writeExact } from "./json";
import type { Answer, AnyRoute, Body, Method, Parameters, Route, Value } from "./types";

export interface Options {
  signal?: AbortSignal;
  headers?: Record<string, string>;
  /** Statuses beside those of success whose body is the answer. */
  allowed?: number[];
}

/** A credential that the person has given here, as the node's cookie stands for it. */
class Session {
  constructor(
    private readonly kind: string,
    private readonly path: "/session" | "/approvals/session",
  ) {}

  /** Empty for a node that asks for no credential, null without a session. */
  get token(): string | null {
    return localStorage.getItem(this.#name);
  }

  get isOpen(): boolean {
    return this.token !== null;
  }

  /** The credential is in these headers, and stays nowhere. */
  async begin(headers: Record<string, string>): Promise<void> {
    const answer = await post(this.path, {}, undefined, { headers });
    await this.adopt("data" in answer ? answer.data.csrfToken : answer.csrf_token);
  }

  /** Switches to a session whose cookie the node has just set. */
  async adopt(token: string | null | undefined): Promise<void> {
    const former = this.token;
    localStorage.setItem(this.#name, token ?? "");
    // No page has the former token any more, so none could end its session. It may have ended by itself.
    if (former && former !== this.token) await this.#endAtNode(former).catch(() => undefined);
  }

  /** Ends it on the node, and then here. */
  async end(): Promise<void> {
    if (this.token) await unless([401], this.#endAtNode(this.token));
    this.forget();
  }

  forget(): void {
    localStorage.removeItem(this.#name);
  }

  get #name(): string {
    return `bowline ${this.kind} ${base().pathname}`;
  }

  #endAtNode(token: string): Promise<unknown> {
    return remove(this.path, {}, { headers: { "x-csrf-token": token } });
  }
}

/** With an API key, a token or single sign-on. */
export const session = new Session("key", "/session");
/** As a person of an organization, who may decide about approvals. */
export const person = new Session("person", "/approvals/session");

export function get<P extends Route<"get">>(route: P, parameters: Parameters<"get", P>, options?: Options) {
  return ask("get", address(route, parameters), undefined, options) as Promise<Answer<"get", P>>;
}

export function post<P extends Route<"post">>(
  route: P,
  parameters: Parameters<"post", P>,
  body?: Body<"post", P> | Blob,
  options?: Options,
) {
  return ask("post", address(route, parameters), body, options) as Promise<Answer<"post", P>>;
}

export function put<P extends Route<"put">>(route: P, parameters: Parameters<"put", P>, body: Body<"put", P>, options?: Options) {
  return ask("put", address(route, parameters), body, options) as Promise<Answer<"put", P>>;
}

export function patch<P extends Route<"patch">>(
  route: P,
  parameters: Parameters<"patch", P>,
  body: Body<"patch", P>,
  options?: Options,
) {
  return ask("patch", address(route, parameters), body, options) as Promise<Answer<"patch", P>>;
}

export function remove<P extends Route<"delete">>(route: P, parameters: Parameters<"delete", P>, options?: Options) {
  return ask("delete", address(route, parameters), undefined, options) as Promise<Answer<"delete", P>>;
}

/** The bytes of an answer, as they came. */
export async function getBytes<P extends Route<"get">>(
  route: P,
  parameters: Parameters<"get", P>,
  options?: Options,
): Promise<Blob> {
  return (await send("get", address(route, parameters), undefined, options)).blob().catch(brokeOff);
}

/** The URL of a route. Parameters that its path does not name go into the query, if they have a value. */
export function address(route: AnyRoute, parameters: unknown = {}): URL {
  const rest = new Map(Object.entries(parameters as Record<string, Value>));
  const path = route.replace(/\{(\w+)\}/g, (_, name: string) => {
    const value = String(rest.get(name) ?? "");
    rest.delete(name);
    // A link must not lead a request to another route.
    if (/^\.{0,2}$/.test(value)) throw new Error(`The URL is missing the parameter ${name}.`);
    return encodeURIComponent(value);
  });
  const whole = path.startsWith("/") ? path.slice(1) : path.replace(/^(approvals\/)?/, "$1api/v1/");
  const url = new URL(whole, base());
  for (const [name, value] of rest) {
    if (value !== undefined && value !== null && value !== "") url.searchParams.set(name, String(value));
  }
  return url;
}

/** One request. Throws an `ApiError` unless the node answers with success. */
export async function send(method: Method, url: URL, body: unknown, options: Options = {}): Promise<Response> {
  const { signal, headers, allowed = [] } = options;
  // People act on approvals in their own name also where an API key is open.
  const isOfPerson = person.isOpen && url.pathname.startsWith(`${base().pathname}approvals/`);
  const token = (isOfPerson ? person : session).token;
  const type = body instanceof Blob ? "application/octet-stream" : "application/json";
  const response = await fetch(url, {
    method: method.toUpperCase(),
    headers: { ...(token && { "x-csrf-token": token }), ...(body !== undefined && { "content-type": type }), ...headers },
    body: body === undefined || body instanceof Blob ? body : writeExact(body),
    cache: "no-store",
    redirect: "error",
    signal,
  }).catch((error: unknown) => {
    if (signal?.aborted) throw error;
    return undefined;
  });
  if (!isOfNode(response)) throw new ApiError("The node is unreachable.");
  if (!response.ok && !allowed.includes(response.status)) throw refusal(response, await response.text().catch(brokeOff));
  return response;
}

async function ask(method: Method, url: URL, body: unknown, options?: Options): Promise<unknown> {
  const text = await (await send(method, url, body, options)).text().catch(brokeOff);
  return text === "" ? undefined : parseExact(text);
}

function brokeOff(): never {
  throw new ApiError("The response was interrupted.");
}

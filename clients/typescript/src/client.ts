// The HTTP client of a Bowline node.
//
// Every call may be sent twice, so a call without an answer is repeated. The client follows no redirect, since the API key
// would go along, and believes nothing that it can check: see `verifyReceipt`, `verifyProof` and `verifyExport`.

import { ActionMethods, type Cause, type RequestOptions, idOf } from "./actions.js";
import { type Json, canonical, parseStored } from "./canonical.js";
import type { Commitment, Proof, Receipt, SequencerKeys } from "./proofs.js";
import {
  type Agent,
  type SignedEvent,
  type Stream,
  VerificationError,
  hex,
  sha256,
  sized,
  u32,
  unhex,
  uuid,
} from "./signing.js";

/** Events that a node with default settings takes in one request. */
const BATCH_EVENTS_MAX = 1_000;
/** Times that one call is sent at most. */
const ATTEMPTS_MAX = 8;
/** The first pause; each further one is twice as long. */
const PAUSE_FIRST_MS = 200;
const PAUSE_MAX_MS = 5_000;
const PAUSE_ASKED_MAX_MS = 30_000;
/** The node sends at least one heartbeat in half of this time. */
const SILENCE_MS = 60_000;
/** Time that the node waits for an event before it answers without one. */
const WAIT_SECS = 20;

/** The node refused a call, or didn't answer. */
export class ApiError extends Error {
  override name = "ApiError";

  constructor(
    message: string,
    /** Absent if there was no answer. */
    readonly status?: number,
    /** A stable code such as `EVENT_NOT_FOUND`. */
    readonly code = "",
    /** Seconds that the node asks to wait. */
    readonly retryAfter?: number,
    /** What the node adds for programs, such as the invalid `field`. */
    readonly details: Readonly<Record<string, Json>> = {},
  ) {
    super(status === undefined ? message : `${status} ${code}: ${message}`);
  }

  /** Whether the same call may succeed later. */
  get retryable(): boolean {
    return this.status === undefined || this.status === 429 || this.status >= 500;
  }
}

/** An event of the line. */
export interface SequencedEvent extends SignedEvent {
  readonly sequence_number: number;
  readonly sequenced_at: string;
  readonly receipt?: Receipt;
}

/** The rejection of one event; the others of its batch are not affected. */
export interface Rejection {
  readonly index: number;
  readonly event_id: string | null;
  /** A stable code, for some reasons followed by `: ` and details. */
  readonly reason: string;
  readonly message: string;
  readonly field?: string;
}

/** The node didn't take an event; the others of its batch are not affected. */
export class Rejected extends Error {
  override name = "Rejected";

  constructor(readonly rejection: Rejection) {
    super(`${rejection.reason}: ${rejection.message}`);
  }
}

/** A node with `api.stateset_responses` renames two members, and a browser cannot opt out through `User-Agent`. */
type WireRejection = Rejection & { readonly eventId?: string; readonly detail?: string };

/** The outcome of an append: each event has a receipt or a rejection. */
export class Appended {
  constructor(
    /** By event id, also of events that were on the line before. */
    readonly receipts: ReadonlyMap<string, Receipt>,
    readonly rejections: readonly Rejection[],
  ) {}

  /** The event's receipt; throws a `Rejected` if it has none. */
  receipt(event: SignedEvent): Receipt {
    const receipt = this.receipts.get(event.event_id);
    if (receipt) return receipt;
    const rejection = this.rejections.find((one) => one.event_id === event.event_id);
    throw rejection ? new Rejected(rejection) : new TypeError("the event was not appended here");
  }
}

/** A node and an API key. */
export class Client extends ActionMethods {
  readonly #url: string;
  readonly #headers: Readonly<Record<string, string>>;

  /** A key for all organizations needs `organization` for actions, approvals and stories. */
  constructor(url = "http://127.0.0.1:8080", options: { apiKey?: string; organization?: string } = {}) {
    super();
    this.#url = url.replace(/\/+$/, "");
    this.#headers = {
      ...(options.apiKey ? { authorization: `ApiKey ${options.apiKey.trim()}` } : {}),
      ...(options.organization ? { "x-organization-id": options.organization } : {}),
    };
  }

  /**
   * Makes an agent's public key known, with a proof that the agent holds the secret one. It needs an API key with the
   * permission `admin`. Registering the same key again changes nothing.
   */
  async register(agent: Agent, tenantId: string): Promise<void> {
    const proofTime = new Date().toISOString();
    const publicKey = await agent.publicKey();
    const claim = sha256(
      "BOWLINE_POP_V2",
      sized("register"),
      uuid(tenantId),
      uuid(agent.agentId),
      u32(agent.keyId),
      sized(proofTime),
      publicKey,
    );
    const body = {
      tenantId,
      agentId: agent.agentId,
      keyId: agent.keyId,
      publicKey: hex(publicKey),
      proofOfPossession: hex(await agent.signBytes(claim)),
      proofTime,
    };
    await this.#json("agents/keys", { method: "POST", body });
  }

  /**
   * Appends signed events of one agent and one stream, in their order. They join the story of `causedBy`.
   *
   * A request without an answer is sent again with the same events, which the node takes once. If this throws, some of the
   * events may be on the line; append the same ones again to find out.
   */
  async append(events: readonly SignedEvent[], { causedBy }: { causedBy?: Cause } = {}): Promise<Appended> {
    const receipts = new Map<string, Receipt>();
    const rejections: Rejection[] = [];
    for (let start = 0; start < events.length; start += BATCH_EVENTS_MAX) {
      const batch = events.slice(start, start + BATCH_EVENTS_MAX);
      const body = { agentId: batch[0]?.source_agent_id, events: batch, ...(causedBy === undefined ? {} : { causedBy: idOf(causedBy) }) };
      const answer = await this.#json<{ receipts?: Receipt[]; rejections?: WireRejection[] }>("ves/events/ingest", {
        method: "POST",
        body,
      });
      for (const receipt of answer.receipts ?? []) receipts.set(receipt.eventId, receipt);
      for (const { eventId, detail, ...rejection } of answer.rejections ?? []) {
        const renamed = { event_id: eventId ?? rejection.event_id, message: detail ?? rejection.message };
        rejections.push({ ...rejection, ...renamed, index: start + rejection.index });
      }
    }
    return new Appended(receipts, rejections);
  }

  /** The number of the stream's last event; 0 if it has none. */
  async head(stream: Stream): Promise<number> {
    return (await this.#head(stream)).head_sequence;
  }

  /** One event with its receipt. */
  event(stream: Stream, eventId: string): Promise<SequencedEvent> {
    return this.#json(`ves/events/${encodeURIComponent(eventId)}`, { query: named(stream) });
  }

  /** The events from a number to the head, each with its receipt. */
  async *events(stream: Stream, start = 1): AsyncGenerator<SequencedEvent, void, undefined> {
    for (let next: number | null = start; next !== null; ) {
      const query: Record<string, string | number> = { ...named(stream), from: next, receipts: "true" };
      const page: { events: SequencedEvent[]; next: number | null } = await this.#json("ves/events", { query });
      yield* page.events;
      next = page.next;
    }
  }

  /**
   * The events behind a number, and then new ones as they come; it ends when `signal` says so.
   *
   * A broken connection is resumed behind the last event, so that each event comes once. Keep the `sequence_number` of the
   * last one that you processed, and give it as `after` when you begin again.
   */
  async *follow(
    stream: Stream,
    { after = 0, signal }: { after?: number; signal?: AbortSignal } = {},
  ): AsyncGenerator<SequencedEvent, void, undefined> {
    let last = after;
    let failures = 0;
    while (!signal?.aborted) {
      let error = new ApiError("the node ended the connection");
      try {
        for await (const event of this.#feed(stream, last, signal)) {
          const number = event.sequence_number;
          if (number > last + 1) throw new VerificationError(`the node skipped from event ${last} to ${number}`);
          if (number <= last) continue;
          last = number;
          failures = 0;
          yield event;
        }
      } catch (thrown) {
        if (signal?.aborted) return;
        if (!(thrown instanceof ApiError)) throw thrown;
        error = thrown;
      }
      failures += 1;
      await pause(error, failures);
    }
  }

  /**
   * The events of a consumer: a cursor that the node keeps under this name, and makes if it isn't there. It doesn't end by itself,
   * and waits for new events.
   *
   * Asking for the next event says that the one before is done; an event during which the loop ends comes again. Several processes
   * may share a name. A batch that takes longer than its lease may go to another one, too.
   */
  async *consume(
    stream: Stream,
    name: string,
    { eventTypes = [], leaseSecs = 60 }: { eventTypes?: readonly string[]; leaseSecs?: number } = {},
  ): AsyncGenerator<SequencedEvent, void, undefined> {
    type Batch = { token: string | null; events: SequencedEvent[]; last_sequence: number | null };
    const query = { tenant_id: stream.tenant_id };
    const call = <T>(action: string, body: unknown): Promise<{ data: T }> =>
      this.#json(`consumers/${encodeURIComponent(name)}/${action}`, { method: "POST", query, body });
    await this.#json("consumers", { method: "POST", body: { name, ...named(stream), event_types: eventTypes } });
    for (;;) {
      const { data: batch } = await call<Batch>("next", { wait_secs: WAIT_SECS, lease_secs: leaseSecs });
      let done: number | null = null;
      try {
        for (const event of batch.events) {
          yield event;
          done = event.sequence_number;
        }
      } finally {
        if (done !== null) await call("ack", { token: batch.token, sequence_number: done });
        if (done !== batch.last_sequence) await call("nack", { token: batch.token });
      }
    }
  }

  /**
   * The node's public keys, for `verifyReceipt` and `verifyExport`. Compare them over another channel: who can change the
   * node's answers can change these too.
   */
  async sequencerKeys(): Promise<SequencerKeys> {
    type Keys = { keys: { sequencer_id: string; key_version: number; public_key: string }[] };
    const { keys } = await this.#json<Keys>("sequencer/keys");
    return new Map(keys.map((key) => [`${key.sequencer_id}:${key.key_version}`, unhex(key.public_key, 32)]));
  }

  /** Commits the events that no commitment covers yet; undefined if there are none. */
  async commit(stream: Stream): Promise<Commitment | undefined> {
    const { head_sequence, committed_sequence } = await this.#head(stream);
    if (committed_sequence >= head_sequence) return undefined;
    // With its range named, a repeated request gets the same commitment.
    const body = { ...named(stream), sequence_start: committed_sequence + 1, sequence_end: head_sequence };
    return this.#json("ves/commitments", { method: "POST", body });
  }

  /** The proof that an event is under the commitment that covers it, for `verifyProof`. */
  proof(stream: Stream, sequenceNumber: number): Promise<Proof> {
    return this.#json(`ves/proofs/${sequenceNumber}`, { query: named(stream) });
  }

  /** The bytes of an export, to be written to a file or given to `verifyExport`, which notices a file that was cut off. */
  async *export(stream: Stream, start = 1, end?: number): AsyncGenerator<Uint8Array, void, undefined> {
    const query = { ...named(stream), from: start, ...(end === undefined ? {} : { to: end }) };
    yield* body(await retried(() => this.#send("ves/export", { query })));
  }

  /** The events of one connection. */
  async *#feed(stream: Stream, last: number, signal?: AbortSignal): AsyncGenerator<SequencedEvent, void, undefined> {
    const headers = { accept: "text/event-stream", ...(last > 0 ? { "last-event-id": String(last) } : {}) };
    const response = await this.#send("ves/stream", { query: named(stream), headers, signal });
    const decoder = new TextDecoder();
    let text = "";
    for await (const chunk of body(response)) {
      text += decoder.decode(chunk, { stream: true });
      const frames = text.split("\n\n");
      text = frames.pop() ?? "";
      for (const frame of frames) {
        const values = (name: string): string =>
          frame
            .split("\n")
            .filter((line) => line.startsWith(`${name}:`))
            .map((line) => line.slice(name.length + 1).replace(/^ /, ""))
            .join("\n");
        if (values("event") === "event") yield parseStored(values("data")) as unknown as SequencedEvent;
        if (values("event") === "error") throw new ApiError(`the node ended the connection: ${values("data")}`);
      }
    }
  }

  #head(stream: Stream): Promise<{ head_sequence: number; committed_sequence: number }> {
    return this.#json("ves/head", { query: named(stream) });
  }

  async #json<T>(path: string, call: RequestOptions = {}): Promise<T> {
    return parseStored(await this.responseText(path, call)) as unknown as T;
  }

  protected responseText(path: string, call: RequestOptions): Promise<string> {
    const attempt = async (): Promise<string> => {
      call.signal?.throwIfAborted();
      const response = await this.#send(path, call);
      return response.text().catch((error: unknown) => {
        throw new ApiError(`the answer broke off: ${cause(error)}`);
      });
    };
    return call.once ? attempt() : retried(attempt, call.signal);
  }

  async #send(path: string, { method = "GET", query = {}, body, headers = {}, signal }: RequestOptions): Promise<Response> {
    const url = new URL(this.#url + (path.startsWith("/") ? path : `/api/v1/${path}`));
    for (const [name, value] of Object.entries(query)) url.searchParams.set(name, String(value));
    const written = body === undefined ? {} : { body: canonical(body as Json) };
    const type: Record<string, string> = body === undefined ? {} : { "content-type": "application/json" };
    let response: Response;
    try {
      response = await fetch(url, {
        method,
        headers: { ...this.#headers, ...type, ...headers },
        redirect: "manual",
        signal: signal ?? null,
        ...written,
      });
    } catch (error) {
      throw new ApiError(`no answer from ${this.#url}: ${cause(error)}`);
    }
    if (response.ok) return response;
    throw refusal(response, await response.text().catch(() => ""));
  }
}

function named(stream: Stream): { tenant_id: string; store_id: string } {
  return { tenant_id: stream.tenant_id, store_id: stream.store_id };
}

/** A body piece by piece; one that falls silent is given up. */
async function* body(response: Response): AsyncGenerator<Uint8Array, void, undefined> {
  const reader = response.body?.getReader();
  if (!reader) return;
  try {
    for (;;) {
      let timer: ReturnType<typeof setTimeout> | undefined;
      const silence = new Promise<never>((_, reject) => {
        timer = setTimeout(() => reject(new ApiError("the node has fallen silent")), SILENCE_MS);
      });
      const { done, value } = await Promise.race([reader.read(), silence]).finally(() => clearTimeout(timer));
      if (done) return;
      yield value;
    }
  } catch (error) {
    throw error instanceof ApiError ? error : new ApiError(`the connection broke off: ${cause(error)}`);
  } finally {
    // It may have broken off already.
    await reader.cancel().catch(() => undefined);
  }
}

/** What `fetch` hides behind "fetch failed". */
export function cause(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  return error.cause instanceof Error ? error.cause.message : error.message;
}

export function refusal(response: Response, text: string): ApiError {
  const asked = response.headers.get("retry-after") ?? "";
  const retryAfter = /^\d+$/.test(asked) ? Number(asked) : undefined;
  let [code, message] = ["", text.slice(0, 200) || response.statusText];
  let details: Record<string, Json> = {};
  try {
    const told = JSON.parse(text) as { error: string | { code: string; message: string; details?: typeof details }; code: string };
    [code, message] = typeof told.error === "string" ? [told.code, told.error] : [told.error.code, told.error.message];
    if (typeof told.error !== "string") details = told.error.details ?? {};
  } catch {
    // Something between the client and the node answered.
  }
  return new ApiError(message, response.status, String(code).toUpperCase(), retryAfter, details);
}

async function retried<T>(call: () => Promise<T>, signal?: AbortSignal): Promise<T> {
  for (let failures = 1; ; failures += 1) {
    try {
      return await call();
    } catch (error) {
      signal?.throwIfAborted();
      if (!(error instanceof ApiError) || error.details["reason"] === "open_calls") throw error;
      await pause(error, failures, signal);
    }
  }
}

/** Waits before the next attempt, or throws the error if there is none. The signal ends the wait early. */
async function pause(error: ApiError, failures: number, signal?: AbortSignal): Promise<void> {
  if (!error.retryable || failures >= ATTEMPTS_MAX) throw error;
  const asked = error.retryAfter === undefined ? undefined : Math.min(error.retryAfter * 1000, PAUSE_ASKED_MAX_MS);
  const milliseconds = asked ?? Math.min(PAUSE_FIRST_MS * 2 ** (failures - 1), PAUSE_MAX_MS);
  await new Promise<void>((resolve) => {
    const end = (): void => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, milliseconds);
    signal?.addEventListener("abort", end);
  });
}

// New events of a stream, over one connection for all tabs of the browser.
//
// A browser opens six connections to a node, so a seventh tab with its own would hang. One visible tab holds the connection and
// broadcasts what comes. Tabs on the same stream take that; tabs on another stream ask once a second. The election needs only a
// `BroadcastChannel`, since a page over plain http has no Web Locks. Each tab gets each event once and in order.

import { pause } from "../live";
import { address, get, send } from "./client";
import { base } from "./connection";
import { ApiError, messageOf } from "./error";
import { parseExact } from "./json";
import { type LineEvent, READ_MAX } from "./streams";
import type { Stream } from "./types";

const TICK_MS = 1_000;
/** Time for the holder to answer a new tab. */
const ANSWER_MS = 200;
/** A holder that says nothing for this long has crashed. */
const HOLDER_SILENT_MS = 5_000;
/** The node sends at least one heartbeat in half of this time. */
const NODE_SILENT_MS = 60_000;
/** A tab that is further behind skips to the head. */
const REPLAYED_MAX = 5_000;

export interface Reader {
  stream: Stream;
  /** The number of the last event that it has. */
  last: () => number;
  /** Gets the events that follow the last one. */
  add: (events: LineEvent[]) => void;
  /** Goes on behind this number, without the events before it. */
  skipTo: (head: number) => Promise<void>;
  /** Hears why no events can come now; `undefined` means that they can. */
  report: (problem: string | undefined) => void;
}

type Message =
  { kind: "holding"; id: number; stream: string; last: number; frames: string[] } | { kind: "asking" } | { kind: "released" };

/** Feeds a reader until the signal. Throws a refusal that will stay, such as that of a credential. */
export async function follow(reader: Reader, signal: AbortSignal): Promise<void> {
  const tab = new Tab(reader, signal);
  try {
    await tab.run();
  } finally {
    tab.close();
  }
}

class Tab {
  readonly #id = Math.random();
  readonly #channel = new BroadcastChannel(`bowline feed ${base().pathname}`);
  readonly #stream: string;
  /** The last words of another tab that holds the connection. */
  #holder: { stream: string; last: number; heardAt: number } | undefined;
  /** Ends the connection, if this tab holds it. */
  #connection: AbortController | undefined;

  constructor(
    private readonly reader: Reader,
    private readonly signal: AbortSignal,
  ) {
    this.#stream = `${reader.stream.tenant_id}/${reader.stream.store_id}`.toLowerCase();
    this.#channel.onmessage = ({ data }) => this.#hear(data as Message);
    signal.addEventListener("abort", () => this.#connection?.abort());
  }

  async run(): Promise<void> {
    this.#say({ kind: "asking" });
    await pause(ANSWER_MS, this.signal);
    while (!this.signal.aborted) {
      try {
        await this.#turn();
      } catch (error) {
        if (this.signal.aborted) return;
        if (!(error instanceof ApiError) || (error.status >= 400 && error.status < 500 && error.status !== 429)) throw error;
        this.reader.report(error.message);
      }
      await pause(TICK_MS, this.signal);
    }
  }

  close(): void {
    this.#channel.close();
  }

  async #turn(): Promise<void> {
    const holder = this.#holder;
    if (holder === undefined || performance.now() - holder.heardAt > HOLDER_SILENT_MS) return this.#hold();
    if (holder.stream !== this.#stream || holder.last > this.reader.last()) await this.#catchUp();
    this.reader.report(undefined);
  }

  #hear(message: Message): void {
    if (message.kind === "asking") this.#announce([]);
    else if (message.kind === "released") this.#holder = undefined;
    else {
      this.#holder = { stream: message.stream, last: message.last, heardAt: performance.now() };
      // Of two tabs that began at once, the one with the lower id keeps its connection.
      if (message.id < this.#id) this.#connection?.abort();
      if (message.stream === this.#stream) this.#take(message.frames.map(eventOf));
    }
  }

  #say(message: Message): void {
    this.#channel.postMessage(message);
  }

  #announce(frames: string[]): void {
    if (this.#connection?.signal.aborted !== false) return;
    this.#say({ kind: "holding", id: this.#id, stream: this.#stream, last: this.reader.last(), frames });
  }

  /** Hands on the events that continue the reader's. Those behind a gap are read again by `#catchUp`. */
  #take(events: LineEvent[]): void {
    const last = this.reader.last();
    const fresh = events.filter((event) => event.sequence_number > last);
    if (fresh[0]?.sequence_number === last + 1) this.reader.add(fresh);
  }

  async #catchUp(): Promise<void> {
    const { reader, signal } = this;
    const { head_sequence: head } = await get("ves/head", reader.stream, { signal });
    if (head - reader.last() > REPLAYED_MAX) await reader.skipTo(head);
    while (reader.last() < head) {
      const from = reader.last() + 1;
      this.#take((await get("ves/events", { ...reader.stream, from, limit: READ_MAX }, { signal })).events);
      if (reader.last() < from) return;
    }
  }

  async #hold(): Promise<void> {
    const connection = new AbortController();
    this.#connection = connection;
    let heardAt = performance.now();
    const heartbeat = setInterval(() => {
      if (performance.now() - heardAt > NODE_SILENT_MS) connection.abort();
      this.#announce([]);
    }, TICK_MS);
    try {
      this.#announce([]);
      await this.#catchUp();
      const last = this.reader.last();
      const headers = { accept: "text/event-stream", ...(last > 0 && { "last-event-id": String(last) }) };
      const response = await send("get", address("ves/stream", this.reader.stream), undefined, {
        headers,
        signal: connection.signal,
      });
      this.reader.report(undefined);
      for await (const frames of framesOf(response)) {
        heardAt = performance.now();
        this.#take(frames.map(eventOf));
        this.#announce(frames);
      }
      throw new ApiError("The node closed the connection.");
    } catch (error) {
      if (connection.signal.aborted) return;
      throw error instanceof ApiError ? error : new ApiError(`Connection lost: ${messageOf(error)}`);
    } finally {
      clearInterval(heartbeat);
      connection.abort();
      this.#connection = undefined;
      // A tab that gave way to another holder has nothing to release.
      const isTakenOver = this.#holder !== undefined && performance.now() - this.#holder.heardAt < HOLDER_SILENT_MS;
      if (!isTakenOver) this.#say({ kind: "released" });
    }
  }
}

function eventOf(frame: string): LineEvent {
  return parseExact(frame) as LineEvent;
}

/** The data of the events in each piece of an event stream; a heartbeat gives an empty list. */
async function* framesOf(response: Response): AsyncGenerator<string[]> {
  const body = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let piece = await body?.read(); piece?.value !== undefined; piece = await body?.read()) {
    const frames = (rest + piece.value).split("\n\n");
    rest = frames.pop() ?? "";
    const read = frames.map((frame) => ({ kind: fieldOf(frame, "event"), data: fieldOf(frame, "data") }));
    yield read.filter(({ kind }) => kind === "event").map(({ data }) => data);
    const error = read.find(({ kind }) => kind === "error");
    if (error) throw new ApiError(`The node closed the connection: ${error.data}`);
  }
}

function fieldOf(frame: string, name: string): string {
  const lines = frame.split("\n").filter((line) => line.startsWith(`${name}:`));
  return lines.map((line) => line.slice(name.length + 1).replace(/^ /, "")).join("\n");
}

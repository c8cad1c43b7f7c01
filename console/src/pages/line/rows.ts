// The rows of a list of events, the newest first. It holds 1,000 rows at most, each with the beginning of its payload alone.
//
// Without a filter the numbers are dense, so the list has a place for 100,000 events and reads the visible ones on demand. With a
// filter it has the last matches. New events wait until `showNew`, so that nothing moves under a reader's eyes.

import type { Options } from "../../api/client";
import { writeExact } from "../../api/json";
import { type LineEvent, lastMatches, matches, pagesOf, type Search } from "../../api/streams";

export const ROWS_MAX = 1_000;
/** Places of one list: browsers do not scroll through much more than 10 million pixels. */
export const PLACES_MAX = 100_000;
/** Rows that are read at a time. */
const PAGE = 100;
const PREVIEW_CHARS = 200;

export interface Row {
  number: number;
  id: string;
  at: string;
  type: string;
  entity: string;
  agent: string;
  preview: string;
}

export interface Rows {
  /** The number of the last event that it has heard of, and of the last one that it shows. */
  last: number;
  top: number;
  readonly length: number;
  /** New events that it does not show yet. */
  readonly waiting: number;
  /** No matching event from this number on is missing. */
  readonly lowest: number;
  /** `undefined` while the row is not read. */
  at(index: number): Row | undefined;
  /** Reads the rows of these places, if any is missing. */
  read(first: number, last: number): Promise<void> | undefined;
  add(events: LineEvent[]): void;
  skipTo(head: number): Promise<void>;
  showNew(): void;
}

export async function rowsOf(search: Search, options: Options): Promise<Rows> {
  const isFiltered = Object.values(search.filter).some((value) => value !== undefined);
  const rows = isFiltered ? new Matches(search, options) : new Dense(search, options);
  await (isFiltered ? rows.skipTo(search.last) : rows.read(0, PAGE / 2));
  rows.showNew();
  return rows;
}

function rowOf(event: LineEvent): Row {
  const text = event.payload_encrypted ? "encrypted" : writeExact(event.payload ?? undefined);
  return {
    number: event.sequence_number,
    id: event.event_id,
    at: event.sequenced_at,
    type: event.event_type,
    entity: `${event.entity_type} ${event.entity_id}`,
    agent: event.source_agent_id,
    // A slice would keep the whole text alive.
    preview: text.length > PREVIEW_CHARS ? [...text.slice(0, PREVIEW_CHARS), "…"].join("") : text,
  };
}

class Dense implements Rows {
  last: number;
  top: number;
  readonly #rows = new Map<number, Row>();
  /** The number of the first visible row; rows far from it make room. */
  #seen: number;

  constructor(
    private readonly search: Search,
    private readonly options: Options,
  ) {
    this.last = this.top = this.#seen = search.last;
  }

  get lowest(): number {
    return Math.max(this.search.first, this.top - PLACES_MAX + 1);
  }

  get length(): number {
    return Math.max(this.top - this.lowest + 1, 0);
  }

  get waiting(): number {
    return this.last - this.top;
  }

  at(index: number): Row | undefined {
    return this.#rows.get(this.top - index);
  }

  read(first: number, last: number): Promise<void> | undefined {
    this.#seen = this.top - first;
    for (let index = first; index <= Math.min(last, this.length - 1); index += 1) {
      if (this.at(index) === undefined) return this.#readAround(this.top - index);
    }
    return undefined;
  }

  add(events: LineEvent[]): void {
    this.last = events.at(-1)?.sequence_number ?? this.last;
    this.#keep(events);
  }

  async skipTo(head: number): Promise<void> {
    this.last = head;
  }

  showNew(): void {
    this.top = this.#seen = this.last;
  }

  async #readAround(number: number): Promise<void> {
    const range = { first: Math.max(this.search.first, number - PAGE), last: Math.min(this.top, number + PAGE / 2) };
    for await (const events of pagesOf({ ...this.search, ...range }, this.options)) this.#keep(events);
  }

  #keep(events: LineEvent[]): void {
    for (const event of events) this.#rows.set(event.sequence_number, rowOf(event));
    if (this.#rows.size <= ROWS_MAX) return;
    for (const number of this.#rows.keys()) {
      if (Math.abs(number - this.#seen) > ROWS_MAX / 4 && this.last - number > ROWS_MAX / 4) this.#rows.delete(number);
    }
  }
}

class Matches implements Rows {
  last: number;
  top: number;
  lowest = 1;
  waiting = 0;
  #shown: Row[] = [];
  #fresh: Row[] = [];
  /** Where the fresh rows begin, if matches between them and the shown ones are missing. */
  #freshLowest: number | undefined;

  constructor(
    private readonly search: Search,
    private readonly options: Options,
  ) {
    this.last = this.top = search.last;
  }

  get length(): number {
    return this.#shown.length;
  }

  at(index: number): Row | undefined {
    return this.#shown[index];
  }

  read(): undefined {}

  add(events: LineEvent[]): void {
    this.last = events.at(-1)?.sequence_number ?? this.last;
    const found = events.filter((event) => matches(event, this.search.filter));
    this.waiting += found.length;
    this.#fresh.unshift(...found.map(rowOf).reverse());
    if (this.#fresh.splice(ROWS_MAX / 2).length > 0) this.#freshLowest = this.#fresh.at(-1)?.number;
  }

  async skipTo(head: number): Promise<void> {
    const { found, lookedTo } = await lastMatches({ ...this.search, last: head }, PAGE, rowOf, this.options);
    this.waiting = found.filter((row) => row.number > this.top).length;
    [this.last, this.#fresh, this.#freshLowest] = [head, found, lookedTo];
  }

  showNew(): void {
    // Behind matches that were dropped, older rows would look like their neighbours.
    this.#shown = this.#freshLowest === undefined ? [...this.#fresh, ...this.#shown] : this.#fresh;
    this.lowest = this.#freshLowest ?? this.lowest;
    if (this.#shown.splice(ROWS_MAX / 2).length > 0) this.lowest = this.#shown.at(-1)?.number ?? this.lowest;
    [this.top, this.waiting, this.#fresh, this.#freshLowest] = [this.last, 0, [], undefined];
  }
}

// Streams, their tenants, and searches through a stream's events.

import { get, type Options } from "./client";
import type { Schema, Stream } from "./types";

export type LineEvent = Schema["SequencedEvent"];

/** The tenant of the chains' streams, which registers nothing. */
export const PUBLIC_TENANT = "cfb66e86-6bd9-53be-9a38-0395782ecbf3";
/** Events of one answer. */
export const READ_MAX = 1_000;
/** A search looks at so many events before it asks whether to go on. */
const LOOKED_AT_MAX = 50_000;
/** The latest events of a stream that a search for entities reads, and the types of entities that it tries. */
const [SAMPLED, ENTITY_TYPES_MAX] = [200, 10];

export interface Filter {
  event_type?: string;
  entity_type?: string;
  entity_id?: string;
  source_agent_id?: string;
}

export interface Search {
  stream: Stream;
  filter: Filter;
  first: number;
  last: number;
}

/** The stream that the parameters of a page, or the members of an answer, name. */
export function streamOf({ tenant_id = "", store_id = "" }: Partial<Stream>): Stream {
  return { tenant_id, store_id };
}

export async function allStreams(options: Options): Promise<Schema["StreamHead"][]> {
  const { data } = await get("ves/streams", {}, options);
  return data.sort((left, right) => (right.updated_at ?? "").localeCompare(left.updated_at ?? ""));
}

export function tenantsOf(owned: { tenant_id: string }[]): string[] {
  return [...new Set(owned.map((one) => one.tenant_id))].filter((tenant) => tenant !== PUBLIC_TENANT);
}

export function matches(event: LineEvent, filter: Filter): boolean {
  return Object.entries(filter).every(([name, value]) => value === undefined || event[name as keyof Filter] === value);
}

/** The part of a filter that the node applies. It has none by agent, and none by an entity's id without its type. */
export function filterOfApi({ event_type, entity_type, entity_id }: Filter) {
  return { event_type, entity_type, entity_id: entity_type && entity_id };
}

/** The matching events of a range, page by page, the oldest first. */
export async function* pagesOf({ stream, filter, first, last }: Search, options: Options): AsyncGenerator<LineEvent[]> {
  const known = filterOfApi(filter);
  for (let from: number | null | undefined = first; from != null && from <= last; ) {
    const page: Schema["EventPage"] = await get("ves/events", { ...stream, ...known, from, to: last, limit: READ_MAX }, options);
    yield page.events.filter((event) => matches(event, filter));
    from = page.next;
  }
}

/**
 * The last `wanted` matches, the newest first; `keep` makes each one, or drops it. The API reads forwards, so this looks at growing
 * ranges, one before the other. No match from `lookedTo` on is missing.
 */
export async function lastMatches<T>(
  search: Search,
  wanted: number,
  keep: (event: LineEvent) => T | undefined,
  options: Options,
) {
  const found: [number, T][] = [];
  let [end, span] = [search.last, wanted];
  while (end >= search.first && found.length < wanted && search.last - end < LOOKED_AT_MAX) {
    const first = Math.max(search.first, end - span + 1);
    const inRange: [number, T][] = [];
    for await (const events of pagesOf({ ...search, first, last: end }, options)) {
      for (const event of events) {
        const kept = keep(event);
        if (kept !== undefined) inRange.push([event.sequence_number, kept]);
      }
    }
    found.push(...inRange.reverse());
    [end, span] = [first - 1, Math.min(4 * span, 10_000)];
  }
  return { found: found.slice(0, wanted).map(([, kept]) => kept), lookedTo: found[wanted - 1]?.[0] ?? end + 1 };
}

/**
 * A stream's entities with this id, and those of its latest events that have the text within their id. The node finds an entity only
 * by type and id, so the types are those of the latest events.
 */
export async function entitiesNamed(text: string, head: Schema["StreamHead"], options: Options) {
  const stream = streamOf(head);
  const from = Math.max(head.head_sequence - SAMPLED + 1, 1);
  const { events: latest } = await get("ves/events", { ...stream, from, limit: SAMPLED }, options);
  const types = [...new Set(latest.map((one) => one.entity_type).reverse())].slice(0, ENTITY_TYPES_MAX);
  const exact = await Promise.all(
    types.map((entity_type) => get("ves/events", { ...stream, entity_type, entity_id: text, limit: 1 }, options)),
  );
  const similar = latest.filter((one) => one.entity_id.toLowerCase().includes(text.toLowerCase()));
  const found = [...exact.flatMap(({ events }) => events), ...similar.reverse()];
  const distinct = new Map(found.map((one) => [JSON.stringify([one.entity_type, one.entity_id]), one]));
  return [...distinct.values()].map(({ entity_type, entity_id }) => ({ ...stream, entity_type, entity_id }));
}

/** The number of the last event until a moment; 0 if there is none. The times of a stream ascend. */
export async function lastUntil(stream: Stream, head: number, moment: number, options: Options): Promise<number> {
  let [low, high] = [0, head];
  while (low < high) {
    const middle = Math.ceil((low + high) / 2);
    const [event] = (await get("ves/events", { ...stream, from: middle, to: middle, limit: 1 }, options)).events;
    if (event !== undefined && Date.parse(event.sequenced_at) <= moment) low = middle;
    else high = middle - 1;
  }
  return low;
}

/** The node names the streams that it writes itself. A client's stream is identified by its store. */
export function streamName({ name, store_id }: Schema["StreamHead"]): string {
  return name ?? `store ${store_id.slice(0, 8)}`;
}

// Addresses within the console: `#/NAME?PARAMETERS`. They hold all state that is not the node's.

import type { Value } from "../api/types";
import { dayTime, momentOf } from "../ui/format";

export type Parameters = Record<string, string | undefined>;
export type Given = Record<string, Value>;

/** The page that the address names, and its parameters. */
export function here(): { name: string; parameters: Parameters } {
  const [, name, query] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash) ?? [];
  const given = [...new URLSearchParams(query)].filter(([, value]) => value !== "");
  return { name: name || "home", parameters: Object.fromEntries(given) };
}

/** The address of a page. The zone and the time range of the header go along. */
export function place(name: string, parameters: Given = {}): string {
  const { zone, range } = here().parameters;
  const given = Object.entries({ zone, range, ...parameters }).filter(([, value]) => value != null && value !== "");
  const query = new URLSearchParams(given.map(([key, value]) => [key, String(value)])).toString();
  return `#/${name}${query && `?${query}`}`;
}

export function go(name: string, parameters?: Given): void {
  const wanted = place(name, parameters);
  if (location.hash === wanted) dispatchEvent(new Event("hashchange"));
  else location.hash = wanted;
}

/** Changes parameters in the address without loading the page again. */
export function amend(changes: Given): void {
  const { name, parameters } = here();
  history.replaceState(history.state, "", place(name, { ...parameters, ...changes }));
}

const HOUR_MS = 3_600_000;
const SPANS_MS: Record<string, number> = { "15m": HOUR_MS / 4, "1h": HOUR_MS, "24h": 24 * HOUR_MS, "7d": 168 * HOUR_MS };

export const RANGES = [
  ["", "any time"],
  ["15m", "the last 15 minutes"],
  ["1h", "the last hour"],
  ["24h", "the last 24 hours"],
  ["yesterday", "yesterday"],
  ["7d", "the last 7 days"],
] as const;

/** Milliseconds since 1970: from `since` on, and before `until`. */
export interface TimeRange {
  since: number;
  until: number;
  told: string;
}

/** The time range that the header has chosen, if any. */
export function rangeOf({ range }: Parameters, now = Date.now()): TimeRange | undefined {
  const told = RANGES.find(([key]) => key === range)?.[1];
  if (range === undefined || told === undefined) return undefined;
  const span = SPANS_MS[range];
  if (span !== undefined) return { since: now - span, until: Infinity, told };
  const midnightBefore = (moment: number) => momentOf(`${dayTime(new Date(moment)).slice(0, 10)}T00:00`).getTime();
  const until = midnightBefore(now);
  return { since: midnightBefore(until - 1), until, told };
}

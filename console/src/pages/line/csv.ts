// Events as CSV. The file is put together page by page, and its numbers are those that the node wrote.

import type { Options } from "../../api/client";
import { writeExact } from "../../api/json";
import { type LineEvent, pagesOf, type Search } from "../../api/streams";

/** A file ends after the page on which it has so many events. */
const EVENTS_MAX = 100_000;
const MEMBERS = [
  "sequence_number",
  "sequenced_at",
  "event_id",
  "event_type",
  "entity_type",
  "entity_id",
  "source_agent_id",
] as const;

const FORMULA = /^(\p{Cc}|\p{White_Space}*[=+\-@＝＋－＠])/u;
const NEGATIVE_NUMBER = /^-(0|[1-9]\d*)([.,]\d+)?([eE][+-]?\d+)?$/;

/** Prefixes an apostrophe if a spreadsheet might evaluate the text. The rule is the same as in `crates/files/src/csv.rs`. */
export function csvCell(text: string): string {
  const isNumber = NEGATIVE_NUMBER.test(text) && Number.isFinite(Number(text.replace(",", ".")));
  const cell = FORMULA.test(text) && !isNumber ? `'${text}` : text;
  return /[",\r\n]/.test(cell) ? `"${cell.replaceAll('"', '""')}"` : cell;
}

export function csvLine(event: LineEvent): string {
  const texts = [...MEMBERS.map((member) => String(event[member] ?? "")), writeExact(event.payload)];
  return `${texts.map(csvCell).join(",")}\r\n`;
}

/** The matching events, the oldest first. `cutAfter` is the last number of a file that does not have them all. */
export async function csvOf(search: Search, options: Options, onProgress: (events: number) => void) {
  const parts = [new Blob([`${MEMBERS.join(",")},payload\r\n`])];
  let events = 0;
  for await (const page of pagesOf(search, options)) {
    parts.push(new Blob(page.map(csvLine)));
    events += page.length;
    onProgress(events);
    const last = page.at(-1)?.sequence_number ?? search.last;
    if (events >= EVENTS_MAX && last < search.last)
      return { file: new Blob(parts, { type: "text/csv" }), events, cutAfter: last };
  }
  return { file: new Blob(parts, { type: "text/csv" }), events };
}

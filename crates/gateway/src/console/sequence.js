// A conversation as a sequence diagram: a column for each participant, and an arrow for each message, from the top down.
//
// The drawing is one picture. The table below it has the same messages under the same numbers, with their contents.

import { svg } from "./dom.js";
import { cut, drawing, head } from "./drawing.js";

/** Columns; further participants share the last one. */
const COLUMNS_MAX = 12;
/** Arrows that are drawn; the table has them all. */
const ARROWS_MAX = 200;
const CHARACTERS_MAX = 17;
const [COLUMN, ROW, TOP, MARGIN] = [150, 34, 44, 76];
const OTHERS = "others";
const FAILED = ["failed", "dead"];

/** Causes before what they caused, and else by time: a message may be answered before it is known that it was handled. */
export function inOrder(hops) {
  const byMessage = new Map(hops.toReversed().map((hop) => [hop.message_id, hop]));
  const placed = new Set();
  for (const hop of hops) {
    const chain = [];
    for (let next = hop; next !== undefined && !placed.has(next) && !chain.includes(next); next = byMessage.get(next.cause)) chain.push(next);
    for (const one of chain.reverse()) placed.add(one);
  }
  return [...placed];
}

/** The drawing of messages in their order. */
export function sequence(hops) {
  const shown = hops.slice(0, ARROWS_MAX);
  const names = [...new Set(shown.flatMap((hop) => [hop.sender, hop.receiver]))];
  const columns = names.length > COLUMNS_MAX ? [...names.slice(0, COLUMNS_MAX - 1), OTHERS] : names;
  const xOf = (name) => MARGIN + COLUMN * (columns.includes(name) ? columns.indexOf(name) : columns.length - 1);
  const height = TOP + ROW * shown.length + 12;
  const lives = columns.map((name) => [
    svg("line", { class: "life", x1: xOf(name), x2: xOf(name), y1: TOP - 12, y2: height }),
    svg("text", { class: "name", x: xOf(name), y: 20, "text-anchor": "middle" }, cut(name, CHARACTERS_MAX)),
  ]);
  const label = `${shown.length} ${shown.length === 1 ? "message" : "messages"} between ${columns.map((name) => cut(name, 64)).join(", ")}`;
  const width = 2 * MARGIN + COLUMN * (columns.length - 1);
  return drawing({ label, width, height }, lives, shown.map((hop, at) => arrow(hop, at, xOf)));
}

function arrow(hop, at, xOf) {
  const [from, to, y] = [xOf(hop.sender), xOf(hop.receiver), TOP + ROW * at + 20];
  const text = `${at + 1} ${hop.performative}`;
  const attributes = { class: FAILED.includes(hop.outcome) ? "line failed" : "line" };
  if (from === to) {
    return svg("g", attributes,
      svg("path", { d: `M${from} ${y - 8}h24v12h-18` }), head(from, y + 4, "left"),
      svg("text", { x: from + 30, y: y + 2 }, text));
  }
  return svg("g", attributes,
    svg("path", { d: `M${from} ${y}H${to}` }), head(to, y, to > from ? "right" : "left"),
    svg("text", { x: (from + to) / 2, y: y - 5, "text-anchor": "middle" }, text));
}

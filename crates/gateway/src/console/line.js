// The line: streams with their heads, a stream's events as they come, and its commitments.

import { address, ask, follow } from "./api.js";
import { action, announce, el, elsewhere, facts, field, fill, id, isInUse, link, place, problem, row, rowsOf, state, table, tableOf, time, values } from "./dom.js";
import { count } from "./home.js";
import { every, whileVisible } from "./live.js";

/** Rows of one page. */
const PAGE = 50;
/** Rows that a page which follows keeps. */
const ROWS_MAX = 200;
/** With more streams than this, their list is loaded once and does not follow their heads. */
const LIVE_STREAMS_MAX = 1_000;
/** A search back through the stream looks at so many events before it asks whether to go on. */
const LOOKED_AT_MAX = 50_000;
const PREVIEW_CHARS = 120;

/** The streams that this key may read. */
export async function allStreams(signal) {
  return (await ask("ves/streams", { signal })).data;
}

export async function streams({ parameters, signal }) {
  const columns = ["Tenant", "Store", "Events", "Without a commitment", "Last event", ""];
  const wanted = (parameters.find ?? "").toLowerCase();
  const page = Number(parameters.page ?? 0);
  const list = el("div");
  // The streams that were written last come first. While the page is open they keep their places, and new ones come behind them.
  const places = new Map();
  const placeOf = (one) => places.get(one.tenant_id + one.store_id);
  const load = async (visible) => {
    const found = (await allStreams(visible)).filter((one) => one.tenant_id.includes(wanted) || one.store_id.includes(wanted));
    found.sort((left, right) => (right.updated_at ?? "").localeCompare(left.updated_at ?? ""));
    for (const one of found) places.set(one.tenant_id + one.store_id, placeOf(one) ?? places.size);
    found.sort((left, right) => placeOf(left) - placeOf(right));
    const rows = found.slice(page * PAGE, (page + 1) * PAGE).map((one) => {
      const stream = { tenant_id: one.tenant_id, store_id: one.store_id };
      return [
        id(one.tenant_id), id(one.store_id), count(one.head_sequence), count(one.head_sequence - one.committed_sequence),
        time(one.updated_at), [link("Events", "events", stream), " ", link("Commitments", "commitments", stream)],
      ];
    });
    if (isInUse(list)) return;
    fill(
      list,
      table("Streams", columns, rows, "No stream that this key may read has an event."),
      pages("streams", parameters, page, found.length > (page + 1) * PAGE),
    );
  };
  await load(signal);
  if (places.size <= LIVE_STREAMS_MAX) every(3, signal, (visible) => load(visible).catch(() => undefined), true);
  const form = search("streams", [field("Tenant or store", "find", parameters.find)]);
  return { title: "Streams", content: [el("h1", {}, "Streams"), form, list, elsewhere("bowline head", address("ves/streams"))] };
}

/** Links to the page before and the one after, by numbers from 0. */
export function pages(name, parameters, page, hasMore) {
  return el(
    "nav",
    { class: "pages", "aria-label": "Pages" },
    page > 0 && link("Previous page", name, { ...parameters, page: page - 1 }),
    hasMore && link("Next page", name, { ...parameters, page: page + 1 }),
  );
}

/** A form whose fields become parameters of the page; `kept` stay as they are. */
export function search(name, fields, kept = {}) {
  const go = (event) => {
    event.preventDefault();
    location.hash = place(name, { ...kept, ...values(event.target) });
  };
  return el("form", { class: "filters", role: "search", onsubmit: go }, fields, el("button", { type: "submit" }, "Show"));
}

const EVENT_COLUMNS = ["Number", "Time", "Type", "Entity", "Agent", "Payload"];

export async function events({ parameters, signal }) {
  const stream = { tenant_id: parameters.tenant_id, store_id: parameters.store_id };
  const { event_type, entity_type, entity_id, source_agent_id, until } = parameters;
  const filter = { event_type, entity_type, entity_id, source_agent_id };
  const head = (await ask("ves/head", { query: stream, signal })).head_sequence;
  const isLatest = parameters.before === undefined && until === undefined;
  const before = parameters.before === undefined ? head : Number(parameters.before);
  const last = Math.min(before, head, until === undefined ? head : await lastUntil(stream, head, until, signal));
  const { found, lookedTo } = await eventsUpTo(stream, last, filter, signal);
  const rows = rowsOf(found.map((event) => eventRow(event)));
  const empty = el("p", { class: "empty", hidden: found.length > 0 }, "No event matches yet.");
  const lowest = found.length >= PAGE ? found.at(-1).sequence_number : lookedTo;
  const older = link(found.length >= PAGE ? "Older events" : `Look further back than ${count(lowest)}`, "events", { ...parameters, until: undefined, before: lowest - 1 });
  older.hidden = lowest <= 1;
  const form = search("events", [
    field("Event type", "event_type", filter.event_type),
    field("Entity type", "entity_type", filter.entity_type),
    field("Entity id", "entity_id", filter.entity_id),
    field("Agent", "source_agent_id", source_agent_id),
    field("Up to number", "before", parameters.before, { inputmode: "numeric", pattern: "[0-9]+" }),
    field("Up to time", "until", until, { type: "datetime-local", step: 1 }),
  ], stream);
  const command = `bowline tail --tenant ${stream.tenant_id} --store ${stream.store_id}`;
  return {
    title: "Events",
    content: [
      el("h1", {}, "Events"),
      el("p", {}, "Tenant ", id(stream.tenant_id), " store ", id(stream.store_id), " ", link("Commitments", "commitments", stream), " ",
        link("Check it yourself", "check", stream)),
      form,
      isLatest ? tail(stream, head, filter, { rows, empty, older, signal }) : el("p", {}, link("Back to the latest events", "events", { ...stream, ...filter })),
      tableOf("Events, the newest first", EVENT_COLUMNS, rows, { class: "events" }),
      empty,
      el("nav", { class: "pages", "aria-label": "Pages" }, older),
      elsewhere(command, address("ves/events", { ...stream, event_type, entity_type, entity_id, from: Math.max(1, last - PAGE + 1) })),
    ],
  };
}

/**
 * The last matching events up to a number, newest first. The API reads forwards, so this looks at ranges that grow, one before the other;
 * `lookedTo` is the first number of the last one. `fits` tells of what the API has no filter for.
 */
export async function eventsUpTo(stream, last, filter, signal, fits = () => true) {
  const { source_agent_id: agent, ...query } = filter;
  const found = [];
  let [end, span] = [last, PAGE];
  while (end >= 1 && found.length < PAGE && last - end < LOOKED_AT_MAX) {
    const start = Math.max(1, end - span + 1);
    const inRange = [];
    for (let from = start; from !== null && from <= end; ) {
      const page = await ask("ves/events", { query: { ...stream, ...query, from, to: end, limit: 1_000 }, signal });
      // The API knows no filter by agent.
      inRange.push(...page.events.filter((event) => (agent === undefined || event.source_agent_id === agent) && fits(event)));
      from = page.next;
    }
    found.push(...inRange.reverse());
    end = start - 1;
    span = Math.min(4 * span, 10_000);
  }
  return { found: found.slice(0, PAGE), lookedTo: end + 1 };
}

/** The number of the last event until a local time; 0 if there is none. Their times ascend. */
async function lastUntil(stream, head, until, signal) {
  const moment = Date.parse(until);
  let [low, high] = [0, head];
  while (low < high) {
    const middle = Math.ceil((low + high) / 2);
    const { events: [event] } = await ask("ves/events", { query: { ...stream, from: middle, to: middle, limit: 1 }, signal });
    if (event !== undefined && Date.parse(event.sequenced_at) <= moment) low = middle;
    else high = middle - 1;
  }
  return low;
}

function eventRow(event, attributes) {
  const { tenant_id, store_id, event_id } = event;
  const text = event.payload_encrypted ? "encrypted" : (JSON.stringify(event.payload) ?? "");
  return row(EVENT_COLUMNS, [
    link(String(event.sequence_number), "event", { tenant_id, store_id, id: event_id }),
    time(event.sequenced_at),
    event.event_type,
    `${event.entity_type} ${event.entity_id}`,
    id(event.source_agent_id),
    el("code", {}, text.slice(0, PREVIEW_CHARS) + (text.length > PREVIEW_CHARS ? "…" : "")),
  ], attributes);
}

function matches(event, filter) {
  return Object.entries(filter).every(([name, value]) => value === undefined || event[name] === value);
}

/**
 * Follows the stream. New events stand in the table at once while its top is in view and it is not in use; otherwise a button counts them,
 * so that nothing moves under a reader's eyes.
 */
function tail(stream, head, filter, { rows, empty, older, signal }) {
  let last = head;
  let isPaused = false;
  let waiting = [];
  let missed = 0;
  let timer;
  const status = el("span", { role: "status" }, state("connecting"));
  const show = () => {
    // Behind events that were passed over, older rows would look like their neighbours.
    const isSkipping = waiting.length > ROWS_MAX;
    if (isSkipping) rows.replaceChildren();
    rows.prepend(...waiting.slice(-ROWS_MAX).map((event) => eventRow(event, { class: "new" })).reverse());
    const isCut = isSkipping || rows.children.length > ROWS_MAX;
    while (rows.children.length > ROWS_MAX) rows.lastElementChild.remove();
    if (isCut) {
      const lowest = Number(rows.lastElementChild.querySelector("a").textContent);
      fill(older, "Older events").href = place("events", { ...stream, ...filter, before: lowest - 1 });
      older.hidden = lowest <= 1;
    }
    empty.hidden = rows.children.length > 0;
    [waiting, missed] = [[], 0];
    more.hidden = true;
  };
  const more = el("button", { type: "button", class: "more", hidden: true, onclick: show }, "New events");
  const pause = el("button", { type: "button", "aria-pressed": "false", onclick: () => {
    isPaused = !isPaused;
    pause.setAttribute("aria-pressed", String(isPaused));
    announce(isPaused ? "Paused" : "Following");
    if (!isPaused) show();
  } }, "Pause");
  const settle = () => {
    timer = undefined;
    const isRead = isPaused || rows.getBoundingClientRect().top < 0 || rows.matches(":hover") || isInUse(rows);
    if (!isRead) return show();
    fill(more, `${count(missed)} new`);
    more.hidden = missed === 0;
    return undefined;
  };
  const onState = (now) => fill(status, now === "live" ? state("live") : [state("reconnecting"), ` ${now.message}`]);
  whileVisible(signal, async (visible) => {
    try {
      for await (const event of follow(stream, last, { signal: visible, onState })) {
        last = event.sequence_number;
        if (!matches(event, filter)) continue;
        waiting.push(event);
        missed += 1;
        // Rows beyond a page are read from the store on request.
        if (waiting.length > 2 * ROWS_MAX) waiting = waiting.slice(-ROWS_MAX - 1);
        timer ??= setTimeout(settle, 100);
      }
    } catch (error) {
      if (!visible.aborted) fill(status, problem(error));
    }
  });
  return el("p", { class: "tail" }, status, " ", pause, " ", more);
}

const COMMITMENT_COLUMNS = ["Events", "Continues", "Merkle root", "Status", "Made", "Anchor", ""];
/** The state root before the first commitment of a stream. */
const NO_ROOT = /^(0x)?0+$/;

export async function commitments({ parameters, signal }) {
  const stream = { tenant_id: parameters.tenant_id, store_id: parameters.store_id };
  const from = Number(parameters.from ?? 1);
  const query = { ...stream, all: true, from, limit: PAGE };
  const [list, head] = await Promise.all([ask("ves/commitments", { query, signal }), ask("ves/head", { query: stream, signal })]);
  const rows = list.commitments.map((one) => [
    link(`${one.sequence_start} to ${one.sequence_end}`, "events", { ...stream, before: one.sequence_end }),
    continued(one, list.commitments),
    id(one.merkle_root, 12),
    [state(one.status), one.corrected_by && [" by ", id(one.corrected_by)], one.corrects && [" corrects ", id(one.corrects)]],
    time(one.committed_at),
    one.is_anchored
      ? [state("anchored"), ` chain ${one.chain_id}, block ${one.chain_block_number ?? "unknown"} `, one.chain_tx_hash && id(one.chain_tx_hash, 12)]
      : "none",
    [link("Anchor", "anchor", { id: one.batch_id }), " ", action("Recompute", async () => {
      const check = await ask(`ves/commitments/${one.batch_id}/check`, { signal });
      return check.valid ? state("valid") : [state("wrong"), ` ${check.problems.join("; ")}`];
    })],
  ]);
  const last = list.commitments.at(-1);
  return {
    title: "Commitments",
    content: [
      el("h1", {}, "Commitments"),
      facts([
        ["Tenant", id(stream.tenant_id)], ["Store", id(stream.store_id)],
        ["Covered", `${count(head.committed_sequence)} of ${count(head.head_sequence)} events`],
      ]),
      search("commitments", [field("From number", "from", parameters.from, { inputmode: "numeric", pattern: "[0-9]+" })], stream),
      table("Commitments, the oldest first", COMMITMENT_COLUMNS, rows, "No commitment from this number on."),
      el("nav", { class: "pages", "aria-label": "Pages" },
        from > 1 && link("From the beginning", "commitments", stream),
        list.count === PAGE && link("Later commitments", "commitments", { ...stream, from: last.sequence_end + 1 })),
      elsewhere(`bowline commitments list --all --tenant ${stream.tenant_id} --store ${stream.store_id}`, address("ves/commitments", query)),
    ],
  };
}

/** What a commitment is chained to: the events of the one before it, or that one's state root if it is on another page. */
function continued({ prev_state_root: root }, others) {
  if (NO_ROOT.test(root)) return "the beginning";
  const before = others.find((one) => one.new_state_root === root);
  return before ? `${before.sequence_start} to ${before.sequence_end}` : ["state ", id(root, 8)];
}

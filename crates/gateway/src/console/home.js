// The home page: whether the node is well, what is wrong with its remedy, rates of the last hour, and what runs where.

import { address, ask } from "./api.js";
import { copyable, el, elsewhere, facts, fill, id, isInUse, link, place, problem, reload, state, table, time } from "./dom.js";
import { PLOTS, plot, watch } from "./figures.js";
import { every } from "./live.js";

const EVERY_SECS = 5;

export async function home({ signal }) {
  const health = el("section", { "aria-label": "Health" });
  const findings = el("section", { "aria-labelledby": "findings" });
  const node = el("section", { "aria-labelledby": "node" });
  const load = async (visible) => {
    const seen = await look(visible);
    if (visible.aborted) return;
    if (!isInUse(health)) showHealth(health, seen);
    if (!isInUse(findings)) showFindings(findings, seen);
    if (!isInUse(node)) showNode(node, seen);
  };
  await load(signal);
  // Loading the page again asks who is there, if the session has ended meanwhile.
  every(EVERY_SECS, signal, (visible) => load(visible).catch(reload), true);
  return { title: "Home", content: [health, findings, plots(signal), node, elsewhere("bowline doctor", address("/health/detailed"))] };
}

/** All answers that the page is made of. What this key may not see is left out. */
async function look(signal) {
  const quietly = (asked) => asked.catch((error) => ({ error }));
  const request = { signal };
  const [ready, status] = await Promise.all([
    quietly(ask("/ready", { ...request, allowed: [503] })),
    quietly(ask("/status", request)),
  ]);
  if (ready.error?.status === 0) return { ready, status };
  const [detailed, judged, letters, queue] = await Promise.all([
    mayAsk("detailed", () => ask("/health/detailed", request)),
    mayAsk("findings", () => ask("/health/findings", request)),
    mayAsk("letters", () => ask("dead-letters", { ...request, query: { status: "pending", limit: 1 } })),
    mayAsk("queue", () => ask("queue/stats", request)),
  ]);
  return { ready, status, detailed, checks: judged?.checks, letters, queue: queue?.data };
}

/** Answers that were refused to this key; they are not asked for again until the page is reloaded. */
const refused = new Set();

async function mayAsk(name, request) {
  if (refused.has(name)) return undefined;
  try {
    return await request();
  } catch (error) {
    if (error.status === 401) throw error;
    if ([403, 404, 501].includes(error.status)) refused.add(name);
    return undefined;
  }
}

/** Another key may see other things. */
export function forgetRefusals() {
  refused.clear();
}

function showHealth(section, { ready, status, detailed }) {
  if (ready.error) return fill(section, el("h1", {}, "Home"), problem(ready.error));
  const word = ready.status === "ready" ? "ready" : "not_ready";
  return fill(
    section,
    el("h1", {}, "The node is ", state(word)),
    facts([
      ["Version", status.version],
      ["Up for", duration(status.uptime_secs)],
      ["Store", `${ready.engine}, ${ready.database}, ${ready.response_time_ms} ms`],
      ["Streams", detailed?.streams && `${count(detailed.streams.count)} with ${count(detailed.streams.events)} events`],
    ]),
  );
}

function showFindings(section, seen) {
  const found = findingsOf(seen);
  const list = found.map(({ bad, told, figures = [], more, fix }) =>
    el("li", {}, el("p", {}, state(bad ? "wrong" : "notice"), " ", told), figures.length > 0 && facts(figures.map(figure)), more, fix && copyable(fix)),
  );
  fill(
    section,
    el("h2", { id: "findings" }, "What needs you"),
    list.length > 0 ? el("ul", { class: "findings" }, list) : el("p", { class: "empty" }, "Nothing that this page can see."),
    seen.checks && checked(seen.checks),
  );
}

/** A figure behind a finding. */
function figure({ name, value, threshold }) {
  return [name, threshold === undefined ? value : `${value}, trouble from ${threshold}`];
}

/** All checks of the doctor, with the reason of those that a node can't run on itself. */
function checked(checks) {
  const skipped = checks.filter((check) => check.status === "skipped");
  const ran = checks.length - skipped.length;
  const row = ({ check, status, cause }) => [check, state(status), cause];
  return el("details", {},
    el("summary", {}, `${count(ran)} checks ran, ${count(skipped.length)} were skipped`),
    table("Checks", ["Check", "Status", "What it found"], checks.map(row)),
    copyable("bowline doctor"));
}

/** Checks whose subjects have an entry of their own here, with a link to their page. */
const LINKED = ["dead_letters", "job_letters", "breakers"];

/** Problems, each with the command that fixes it or shows more. */
function findingsOf({ ready, status, checks, letters, queue }) {
  const found = [];
  const add = (holds, finding) => holds && found.push(finding);
  add(ready.error, { bad: true, told: "The node does not answer.", fix: "bowline doctor" });
  if (checks === undefined) {
    // Without the checks, only what the node tells anyone.
    const failing = ready.failing ?? [];
    add(failing.includes("database"), {
      bad: true, told: `The database is ${ready.database}: nothing can be appended.`, fix: "bowline doctor --check ready",
    });
    add(failing.includes("disk"), { bad: true, told: "The disk is full: make room on it, and the node goes on by itself.", fix: "df -h" });
    add(failing.includes("draining") || status.draining, { told: "The node is shutting down." });
  }
  for (const { check, status: outcome, cause, evidence, fix } of checks ?? []) {
    if (LINKED.includes(check)) continue;
    add(outcome === "fail" || outcome === "warn", { bad: outcome === "fail", told: cause, figures: evidence, fix });
  }
  for (const stopped of ready.stopped ?? []) found.push({ bad: true, told: stopped, fix: "bowline doctor" });
  add(letters?.total > 0, {
    told: `${some(letters?.total, "refused event waits", "refused events wait")} for a decision.`,
    more: link("Look at them", "letters", { status: "pending" }),
    fix: "bowline dead-letters list",
  });
  add(queue?.dead > 0, {
    told: `${some(queue?.dead, "delivery was", "deliveries were")} given up.`,
    more: link("Look at them", "deliveries", { state: "dead" }),
    fix: "bowline deliveries list --state dead",
  });
  add(queue?.breakers_open > 0, {
    told: `${some(queue?.breakers_open, "circuit breaker holds", "circuit breakers hold")} deliveries back.`,
    more: link("Look at them", "deliveries"),
    fix: "bowline deliveries breakers",
  });
  return found;
}

function plots(signal) {
  const drawn = PLOTS.map((one) => {
    const { drawing, draw } = plot(one);
    const now = el("strong", {}, "–");
    const most = el("span", { class: "quiet" });
    const show = (history) => {
      const shown = draw(history);
      fill(now, shown.now);
      fill(most, `at most ${shown.most}`);
    };
    return { show, shown: el("figure", {}, el("figcaption", {}, one.name, " ", now, " ", most), drawing) };
  });
  const note = el("p", { class: "quiet" }, "The last hour of this process.");
  watch(signal, (history) => {
    for (const { show } of drawn) show(history);
    const { samples, error } = history;
    const isRefused = [401, 403].includes(error?.status);
    if (isRefused) fill(note, "Only administrators of every tenant see the rates of the node.");
    else if (error) fill(note, error.message);
    else fill(note, samples.length === 0 ? "The process has just begun: the first values come in a few seconds." : "The last hour of this process.");
  });
  return el("section", { "aria-labelledby": "rates" }, el("h2", { id: "rates" }, "Rates"), el("div", { class: "plots" }, drawn.map((one) => one.shown)), note);
}

function showNode(section, { ready, status, detailed }) {
  if (ready.error) return undefined;
  const { disk, process, queue, connections, sequencer, streams } = detailed ?? {};
  const behind = streams?.most_behind ?? [];
  return fill(
    section,
    el("h2", { id: "node" }, "This process"),
    facts([
      ["Roles", (status.roles ?? []).join(", ")],
      ["Clock", detailed && time(detailed.timestamp)],
      ["Disk", disk && `${bytes(disk.free_bytes)} of ${bytes(disk.total_bytes)} free`],
      ["Memory", process && bytes(process.resident_bytes)],
      ["Connections", connections && `${count(connections.open)} of ${count(connections.max)}`],
      ["Events that wait for the disk", queue && `${count(queue.pending_events)} of ${count(queue.pending_events_max)}`],
      ["Events without a commitment", streams && count(streams.uncommitted)],
      ["Sequencer's key", sequencer && id(sequencer.public_key, 18)],
    ]),
    behind.length > 0 && el("p", {}, "Furthest from their last commitment: ", behind.map((one, at) => [
      at > 0 && ", ",
      el("a", { href: place("commitments", { tenant_id: one.tenant_id, store_id: one.store_id }) }, `${String(one.store_id).slice(0, 8)} (${count(one.uncommitted)})`),
    ])),
  );
}

export function count(number) {
  return Number(number ?? 0).toLocaleString();
}

/** A number with the words for one and for several. */
export function some(number, one, several) {
  return `${count(number)} ${number === 1 ? one : several}`;
}

export function bytes(number) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let [value, unit] = [number ?? 0, 0];
  while (value >= 1_024 && unit < units.length - 1) {
    value /= 1_024;
    unit += 1;
  }
  return `${value.toLocaleString(undefined, { maximumFractionDigits: value < 10 ? 1 : 0 })} ${units[unit]}`;
}

export function duration(seconds) {
  if (seconds === undefined) return undefined;
  const parts = [["d", 86_400], ["h", 3_600], ["min", 60], ["s", 1]];
  const first = parts.findIndex(([, size]) => seconds >= size);
  const from = first < 0 ? 3 : first;
  let left = seconds;
  return parts.slice(from, from + 2).map(([unit, size]) => {
    const whole = Math.floor(left / size);
    left -= whole * size;
    return `${whole} ${unit}`;
  }).join(" ");
}

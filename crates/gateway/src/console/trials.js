// Trying a trigger out, whether it is stored or still being written: on one event, with the answer of each condition, and on the
// events of the past, as a sparkline. Nothing is delivered by either.

import { ask } from "./api.js";
import { action, el, facts, field, fill, id, link, problem, select, state, svg, table, time, values } from "./dom.js";
import { count } from "./home.js";

const [WIDTH, HEIGHT] = [300, 60];
/** Firings that are listed; all are counted. */
const LISTED_MAX = 20;
const SPANS = [["", "ever"], ["1", "in the last day"], ["7", "in the last 7 days"], ["30", "in the last 30 days"]];
const DAY_MS = 86_400_000;

/** A condition in one line, and those of a group below it. */
export function condition({ condition_type, field: name, operator, value, config }, more) {
  const { conditions = [], ...settings } = config ?? {};
  const words = [name, operator, value !== undefined && JSON.stringify(value)].filter((word) => word !== undefined && word !== false && word !== null);
  const others = Object.keys(settings).length > 0 ? ` ${JSON.stringify(settings)}` : "";
  return el("li", {}, el("strong", {}, condition_type), " ", el("code", {}, words.join(" ") + others), more, conditions.length > 0 && el("ul", {}, conditions.map((one) => condition(one))));
}

/**
 * The form that holds a trigger against one event. `request` gives the path, the headers and the body without the event; `list` is
 * the id of an element with suggestions.
 */
export function dryRun(request, { eventId, list, signal }) {
  const outcome = el("div", { role: "status" });
  const run = async (submitted) => {
    submitted.preventDefault();
    const { event_id } = values(submitted.target);
    if (event_id === undefined) return;
    fill(outcome, state("checking"));
    try {
      const { path, headers, body } = request();
      const { data } = await ask(`${path}/dry-run`, { method: "POST", headers, body: { ...body, event_id }, signal });
      fill(outcome, explanation(data));
    } catch (error) {
      if (!signal.aborted) fill(outcome, problem(error));
    }
  };
  const attributes = { required: true, pattern: "[0-9a-fA-F\\-]{32,36}", list };
  const form = el("form", { class: "filters", onsubmit: run },
    field("Id of an event of the line", "event_id", eventId, attributes), el("button", { type: "submit" }, "Try it"));
  return [el("p", { class: "quiet" }, "Nothing is delivered."), form, outcome];
}

function explanation({ would_fire: wouldFire, jobs, event, scope, conditions }) {
  const deliveries = jobs > 0 && `: ${jobs} ${jobs === 1 ? "delivery" : "deliveries"}`;
  const verdict = wouldFire ? ["It would fire", deliveries, "."] : "It would not fire.";
  const check = ({ name, condition_type, holds, told, compared, conditions: inner = [] }) =>
    el("li", { class: holds ? "done" : "wrong" }, el("strong", {}, name ?? condition_type), " ", state(holds ? "yes" : "no"), el("p", {}, told),
      compared && el("p", { class: "detail" }, `${compared.field} is ${JSON.stringify(compared.actual)}, asked for is ${compared.operator} ${JSON.stringify(compared.expected)}`),
      inner.length > 0 && el("ol", { class: "steps" }, inner.map(check)));
  return [
    el("p", {}, el("strong", {}, verdict), ` ${event.event_type} of ${event.registry}`),
    el("ol", { class: "steps" }, scope.map(check), conditions.map(check)),
  ];
}

/** The form that runs a trigger over the events of the past. `request` is that of {@link dryRun}. */
export function backTest(request, signal) {
  const outcome = el("div");
  const form = el("form", { class: "filters", onsubmit: (submitted) => submitted.preventDefault() }, select("Events that happened", "days", SPANS, ""));
  const part = async (since, cursor) => {
    const { path, headers, body } = request();
    const wanted = { ...body, since, cursor, fired_max: LISTED_MAX };
    const { data } = await ask(`${path}/backtest`, { method: "POST", headers, body: wanted, signal });
    const rest = el("div");
    if (data.cursor) fill(rest, action("Look at the events after these", async () => {
      await part(since, data.cursor);
      rest.remove();
      return undefined;
    }));
    outcome.append(el("div", { class: "card" }, result(data), rest));
  };
  const run = async () => {
    const { days } = values(form);
    fill(outcome);
    await part(days && new Date(Date.now() - Number(days) * DAY_MS).toISOString(), undefined);
    return undefined;
  };
  return [form, action("Back-test", run), outcome];
}

function result({ events_looked_at: lookedAt, count: fired, retracted, first, last, buckets, fired: listed, memory_lost: isLost }) {
  const rows = listed.map((one) => [
    time(one.happened_at), one.event_type, link(String(one.sequence_number), "event", { ...one.stream, id: one.event_id }), id(one.event_id),
  ]);
  return [
    el("p", {}, el("strong", {}, `It would have fired ${count(fired)} ${fired === 1 ? "time" : "times"}`), `. Events that were looked at: ${count(lookedAt)}.`),
    buckets.length > 0 && el("figure", {}, el("figcaption", {}, time(first), " to ", time(last)), sparkline(buckets)),
    facts([["Taken back by the chain", retracted > 0 && count(retracted)]]),
    isLost && el("p", {}, "The conditions remembered more than can be handed on: the next part begins with nothing remembered."),
    rows.length > 0 && table("The first firings", ["When", "Event type", "Number", "Event"], rows),
  ];
}

/** Columns of counts, one for each span of time. */
function sparkline(buckets) {
  const most = Math.max(...buckets.map((bucket) => bucket.count), 1);
  const width = WIDTH / buckets.length;
  const column = (bucket, at) => {
    const height = (bucket.count / most) * HEIGHT;
    return svg("rect", { x: at * width, y: HEIGHT - height, width: width * 0.85, height });
  };
  const label = `Firings over time, ${count(most)} at most in one of ${buckets.length} spans`;
  return svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": label }, buckets.map(column));
}

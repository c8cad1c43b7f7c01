// Deliveries: what triggers set off, every attempt with its answer, and having it done again; the queue and the circuit breakers.

import { address, ask } from "./api.js";
import { action, confirmed, el, elsewhere, facts, field, id, json, link, select, state, table, time } from "./dom.js";
import { count } from "./home.js";
import { search } from "./line.js";

const PAGE = 20;
const STATES = ["", "waiting", "running", "succeeded", "dead", "cancelled", "parked"].map((word) => [word, word || "any"]);
const COLUMNS = ["Delivery", "State", "Kind", "Attempts", "Fired", "Next or ended", "Last fault"];

export function deliveryTable(deliveries) {
  const rows = deliveries.map((one) => [
    link(one.id.slice(0, 8), "delivery", { id: one.id }), state(one.state), one.action_type, String(one.attempts),
    time(one.created_at), time(one.ended_at ?? one.due_at), one.last_error ?? "none",
  ]);
  return table("Deliveries, the newest first", COLUMNS, rows, "No delivery matches.");
}

export async function deliveries({ parameters, signal }) {
  const { state: wanted, trigger_id, event_id, cursor } = parameters;
  const chosen = { state: wanted, trigger_id, event_id };
  const query = { ...chosen, cursor, limit: PAGE };
  const [{ data, next }, breakers] = await Promise.all([
    ask("deliveries", { query, signal }), ask("deliveries/circuit-breakers", { signal }),
  ]);
  return {
    title: "Deliveries",
    content: [
      el("h1", {}, "Deliveries"),
      search("deliveries", [select("State", "state", STATES, wanted), field("Trigger", "trigger_id", trigger_id), field("Event", "event_id", event_id)]),
      wanted === "dead" && data.length > 0 && el("p", {}, action("Deliver all of them again…", (tell) => redeliverAll(chosen, tell))),
      deliveryTable(data),
      el("nav", { class: "pages", "aria-label": "Pages" },
        cursor && link("First page", "deliveries", chosen),
        next && link("Next page", "deliveries", { ...chosen, cursor: next })),
      el("h2", {}, "Circuit breakers before receivers"),
      breakerTable(breakers.data),
      el("h2", {}, "Queue"),
      action("Show its depth", async () => depth((await ask("queue/stats", { query: { organizations: true }, signal })).data)),
      elsewhere(`bowline deliveries list${wanted ? ` --state ${wanted}` : ""}`, address("deliveries", query)),
    ],
  };
}

function depth(queue) {
  // Only people who may see all organizations get the numbers of each.
  const rows = (queue.organizations ?? []).map((one) => [id(one.organization_id, 36), count(one.waiting)]);
  return [facts([
    ["Waiting", count(queue.waiting)], ["Due now", count(queue.due)], ["Under way", count(queue.running)], ["Given up", count(queue.dead)],
    ["Due longest", queue.oldest_due_at && time(queue.oldest_due_at)], ["Circuit breakers open", count(queue.breakers_open)],
    ["Redis", queue.redis && (queue.redis.problem ?? `${count(queue.redis.waiting)} waiting`)],
  ]), queue.organizations && table("Organizations, the longest queue first", ["Organization", "Waiting"], rows, "No organization has a delivery that waits.")];
}

function breakerTable(breakers) {
  const rows = breakers.map((one) => [
    one.endpoint, state(one.state), String(one.failure_count), time(one.opened_at), time(one.last_failure_at),
    action("Close it…", async () => {
      const cost = "Deliveries that wait for it go on at once. That does not fix the receiver.";
      if (!(await confirmed("Close this circuit breaker?", cost, "Close it"))) return undefined;
      const organization = one.organization_id === null ? {} : { "x-organization-id": one.organization_id };
      await ask("deliveries/circuit-breakers/reset", { method: "POST", body: { endpoint: one.endpoint }, headers: organization });
      return "It is closed.";
    }),
  ]);
  return table("Circuit breakers", ["Receiver", "State", "Failures", "Open since", "Last failure", ""], rows, "All are closed.");
}

async function redeliverAll(chosen, tell) {
  const where = chosen.trigger_id || chosen.event_id ? "that match" : "of every trigger that this key may change";
  const cost = `All deliveries ${where} and were given up are sent again, under their ids. Receivers that had them already see them twice.`;
  if (!(await confirmed("Deliver all of them again?", cost, "Deliver"))) return undefined;
  const body = Object.fromEntries(Object.entries(chosen).filter(([, value]) => value !== undefined));
  let again = 0;
  for (let hasMore = true; hasMore; ) {
    const { data } = await ask("deliveries/redeliver", { method: "POST", body });
    again += data.count;
    tell(`${count(again)} so far…`);
    hasMore = data.has_more && data.count > 0;
  }
  return `${count(again)} are sent again.`;
}

export async function delivery({ parameters, signal }) {
  const path = `deliveries/${encodeURIComponent(parameters.id)}`;
  const { data: found } = await ask(path, { signal });
  const stream = found.stream;
  const again = async () => {
    const cost = "It is sent under the same id, so that a receiver can tell that it had it already.";
    if (!(await confirmed("Deliver it again?", cost, "Deliver"))) return undefined;
    const { data } = await ask(`${path}/redeliver`, { method: "POST" });
    return state(data.state);
  };
  const attempts = found.log.map((one) => [
    String(one.attempt), state(one.status), time(one.executed_at), `${count(one.duration_ms)} ms`, one.destination,
    one.http_status === null ? "none" : String(one.http_status), one.error_message ?? "none",
    one.response_data ? el("details", {}, el("summary", {}, "Answer"), json(one.response_data, `answer ${one.attempt}`)) : "empty",
  ]);
  const columns = ["Attempt", "Outcome", "Begun", "Took", "Receiver", "HTTP status", "Fault", "Answer"];
  return {
    title: "A delivery",
    content: [
      el("h1", {}, "A delivery ", state(found.state)),
      found.last_error && el("p", { class: "problem" }, found.last_error),
      facts([
        ["Fired", time(found.created_at)], [found.ended_at ? "Ended" : "Next attempt", time(found.ended_at ?? found.due_at)],
        ["Event", link(String(found.sequence_number), "event", { ...stream, id: found.event_id })],
        ["Trigger", link(found.trigger_id.slice(0, 8), "trigger", { id: found.trigger_id, event_id: found.event_id })],
        ["Kind", found.action_type], ["Delivery", id(found.id)], ["Organization", id(found.organization_id)],
      ]),
      ["dead", "cancelled", "succeeded"].includes(found.state) && action("Deliver it again…", again),
      el("h2", {}, "Attempts"),
      table("Attempts", columns, attempts, "None yet."),
      el("h2", {}, "What the request is made of"),
      el("p", { class: "quiet" }, "The trigger's action has the address and the template; these are the event's fields that it names."),
      json(found.event, "event"),
      elsewhere(`bowline deliveries show ${found.id}`, address(path)),
    ],
  };
}

// Receivers of webhooks: how each is doing, its last attempts, a test, and sending the messages of a time range once more.

import { address, ask } from "./api.js";
import { action, confirmed, el, elsewhere, facts, field, id, json, link, select, state, table, time, values } from "./dom.js";
import { count } from "./home.js";
import { pages } from "./line.js";

const PAGE = 20;
const STATES = [["dead", "that were given up"], ["succeeded", "that succeeded"]];

export async function endpoints({ parameters, signal }) {
  const page = Number(parameters.page ?? 0);
  const query = { limit: PAGE, offset: page * PAGE };
  const { data, pagination } = await ask("endpoints", { query, signal });
  const rows = data.map((one) => [
    link(one.name, "endpoint", { id: one.id }), stateOf(one), one.config.url ?? "hidden",
    one.event_types.join(", ") || "what triggers hand to it", id(one.organization_id),
  ]);
  return {
    title: "Endpoints",
    content: [
      el("h1", {}, "Endpoints"),
      table("Endpoints, the oldest first", ["Name", "State", "Address", "Gets", "Organization"], rows, "No endpoint yet. bowline endpoints create makes one."),
      pages("endpoints", parameters, page, pagination.has_more),
      elsewhere("bowline endpoints list", address("endpoints", query)),
    ],
  };
}

export async function endpoint({ parameters, signal }) {
  const path = `endpoints/${encodeURIComponent(parameters.id)}`;
  const [{ data: found }, attempts] = await Promise.all([ask(path, { signal }), ask(`${path}/attempts`, { query: { limit: PAGE }, signal })]);
  const { health } = found;
  const rows = attempts.data.map((one) => [
    link(one.delivery_id.slice(0, 8), "delivery", { id: one.delivery_id }), state(one.status), time(one.executed_at), `${count(one.duration_ms)} ms`,
    one.http_status === null ? "none" : String(one.http_status), one.error_message ?? "none",
  ]);
  const test = async () => {
    const { data } = await ask(`${path}/test`, { method: "POST", body: {} });
    return [state(data.status), ` ${data.http_status ?? "no answer"} after ${count(data.duration_ms)} ms. `, data.error];
  };
  return {
    title: found.name,
    content: [
      el("h1", {}, found.name, " ", stateOf(found)),
      facts([
        ["Disabled", found.outage && whyDisabled(found.outage)], ["Purpose", found.description], ["Gets", found.event_types.join(", ") || "what triggers hand to it"],
        ["Failures in a row", health.failures_in_a_row > 0 && count(health.failures_in_a_row)], ["Last failure", health.last_failure_at && time(health.last_failure_at)],
        ["Blocked since", health.blocked_since && time(health.blocked_since)], ["Endpoint", id(found.id)], ["Organization", id(found.organization_id)],
      ]),
      action("Send it a test event", test),
      el("h2", {}, "Last attempts"),
      table("Attempts, the newest first", ["Delivery", "Outcome", "Begun", "Took", "HTTP status", "Fault"], rows, "Nothing was sent to it yet."),
      el("p", {}, link("All of its deliveries", "deliveries", { trigger_id: found.id })),
      el("h2", {}, "Send messages once more"),
      replay(path),
      el("h2", {}, "Settings"),
      json(found.config, "settings"),
      elsewhere(`bowline endpoints show ${found.id}`, address(path)),
    ],
  };
}

/** Whether an endpoint is on and how it does; one that the node disabled says why. */
function stateOf({ enabled, health, outage }) {
  if (enabled) return state(health.state);
  return state(outage ? `disabled: ${outage.reason}` : "disabled");
}

/** When the node disabled an endpoint, and why. */
function whyDisabled({ reason, disabled_at: at, failing_since: since }) {
  const cause = reason === "gone" ? ["its receiver answered 410, which means gone for good"] : ["every attempt had failed since ", time(since)];
  return el("span", {}, time(at), ": ", cause, ". What waits for it is sent once it is enabled.");
}

/** The form that sends the messages since a time again, page by page. */
function replay(path) {
  const form = el("form", { class: "filters", onsubmit: (submitted) => submitted.preventDefault() },
    select("Messages", "state", STATES, "dead"), field("Made since", "since", "", { type: "datetime-local", required: true }));
  const run = async (tell) => {
    if (!form.reportValidity()) return undefined;
    const { state: wanted, since } = values(form);
    const cost = "They are sent under their ids, so that a receiver can tell which ones it had already.";
    if (!(await confirmed("Send these messages once more?", cost, "Send"))) return undefined;
    let [again, cursor] = [0, undefined];
    do {
      const { data } = await ask(`${path}/replay`, { method: "POST", body: { state: wanted, since: new Date(since).toISOString(), cursor } });
      again += data.count;
      cursor = data.next ?? undefined;
      tell(`${count(again)} so far…`);
    } while (cursor !== undefined);
    return `${count(again)} are sent once more.`;
  };
  return [form, action("Send them…", run)];
}

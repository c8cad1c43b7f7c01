// Triggers: what they ask of an event, what they do, whether one fires on a given event and why, and their circuit breakers.

import { address, ask } from "./api.js";
import { action, announce, confirmed, el, elsewhere, facts, fill, id, json, link, place, state, table, time } from "./dom.js";
import { deliveryTable } from "./deliveries.js";
import { endpoint } from "./endpoints.js";
import { count } from "./home.js";
import { pages } from "./line.js";
import { backTest, condition, dryRun } from "./trials.js";

const PAGE = 20;

export async function triggers({ parameters, signal }) {
  const page = Number(parameters.page ?? 0);
  const query = { limit: PAGE, offset: page * PAGE };
  const { data, pagination } = await ask("triggers", { query, signal });
  const rows = data.map((trigger) => [
    link(trigger.name, "trigger", { id: trigger.id, event_id: parameters.event_id }),
    state(trigger.enabled ? "enabled" : "disabled"),
    [trigger.registry ?? "all registries", trigger.chain_id !== null && ` of chain ${trigger.chain_id}`],
    String(trigger.conditions.length),
    trigger.actions.map((one) => one.action_type).join(", "),
    id(trigger.organization_id),
  ]);
  return {
    title: "Triggers",
    content: [
      el("h1", {}, "Triggers"),
      el("p", {}, link("Write a trigger", "editor", { event_id: parameters.event_id })),
      parameters.event_id && el("p", {}, "Choose the trigger to hold against event ", id(parameters.event_id), "."),
      table("Triggers, the oldest first", ["Name", "State", "Events", "Conditions", "Actions", "Organization"], rows, "No trigger yet."),
      pages("triggers", parameters, page, pagination.has_more),
      elsewhere("bowline triggers list", address("triggers", query)),
    ],
  };
}

/** Deliveries name an endpoint as they name a trigger. */
export async function trigger(page) {
  try {
    return await ofTrigger(page);
  } catch (error) {
    if (error.code !== "TRIGGER_NOT_FOUND") throw error;
    return endpoint(page);
  }
}

async function ofTrigger({ parameters, signal }) {
  const path = `triggers/${encodeURIComponent(parameters.id)}`;
  const deliveries = { trigger_id: parameters.id, limit: 10 };
  const [{ data: found }, { data: breaker }, jobs] = await Promise.all([
    ask(path, { signal }), ask(`${path}/circuit-breaker`, { signal }), ask("deliveries", { query: deliveries, signal }),
  ]);
  const trial = () => ({ path, body: {} });
  const switched = el("span", {}, state(found.enabled ? "enabled" : "disabled"));
  return {
    title: found.name,
    content: [
      el("h1", {}, found.name, " ", switched),
      el("p", { class: "actions" },
        link("Change it", "editor", { id: found.id }), switchOf(path, found, switched), action("Delete…", () => remove(path), { class: "dangerous" })),
      facts([
        ["What it is for", found.description], ["Registry", found.registry ?? "all on EVM chains"],
        ["Chain", found.chain_id !== null && String(found.chain_id)], ["Made", time(found.created_at)], ["Changed", time(found.updated_at)],
        ["Trigger", id(found.id)], ["Organization", id(found.organization_id)],
      ]),
      el("h2", {}, "Conditions"),
      found.conditions.length > 0
        ? el("ul", {}, found.conditions.map((one) => condition(one)))
        : el("p", { class: "empty" }, "None: every event of the registry matches."),
      el("h2", {}, "Would it fire?"),
      dryRun(trial, { eventId: parameters.event_id, signal }),
      elsewhere(`bowline triggers dry-run ${found.id} --event UUID`),
      el("h2", {}, "Would it have fired?"),
      backTest(trial, signal),
      elsewhere(`bowline triggers backtest ${found.id}`),
      el("h2", {}, "Actions"),
      found.actions.map((one) => el("section", { class: "card" }, el("h3", {}, one.action_type), json(one.config, `action ${one.action_type}`))),
      el("h2", {}, "Circuit breaker"),
      breakerOf(path, breaker),
      el("h2", {}, "Its last deliveries"),
      deliveryTable(jobs.data),
      el("p", {}, link("All of its deliveries", "deliveries", { trigger_id: found.id })),
      elsewhere(`bowline triggers show ${found.id}`, address(path)),
    ],
  };
}

/** The button that switches a trigger on or off, and shows the new state in `shown`. */
function switchOf(path, found, shown) {
  const area = el("span");
  const show = ({ enabled }) => fill(area, action(enabled ? "Switch it off" : "Switch it on", async () => {
    const { data } = await ask(path, { method: "PUT", body: { enabled: !enabled } });
    const waiting = data.parked_deliveries > 0 ? `: ${count(data.parked_deliveries)} deliveries wait until it is on` : "";
    fill(shown, state(data.enabled ? "enabled" : "disabled"), waiting);
    show(data);
    announce(data.enabled ? "It is on" : "It is off");
    area.querySelector("button").focus();
    return undefined;
  }));
  show(found);
  return area;
}

async function remove(path) {
  const cost = "What its conditions remember and its deliveries that have not begun are deleted with it.";
  if (!(await confirmed("Delete this trigger?", cost, "Delete"))) return undefined;
  await ask(path, { method: "DELETE" });
  location.hash = place("triggers");
  return "It is gone.";
}

function breakerOf(path, breaker) {
  const shown = el("div");
  const show = (now) => fill(shown, facts([
    ["State", state(now.state)], ["Failures in a row", String(now.failure_count)],
    ["Open since", now.opened_at && time(now.opened_at)], ["Last failure", now.last_failure_at && time(now.last_failure_at)],
  ]));
  const reset = async () => {
    const cost = "Deliveries that wait for it go on at once. That does not fix the receiver.";
    if (!(await confirmed("Close the circuit breaker?", cost, "Close it"))) return undefined;
    show((await ask(`${path}/circuit-breaker/reset`, { method: "POST" })).data);
    return "It is closed.";
  };
  show(breaker);
  return [shown, breaker.state !== "closed" && action("Close it…", reset)];
}

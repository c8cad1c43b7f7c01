// Consumers: named cursors with their lag, put somewhere else or deleted.

import { address, ask } from "./api.js";
import { action, confirmed, el, elsewhere, field, id, link, select, state, table, time, values } from "./dom.js";
import { count } from "./home.js";
import { NO_TENANT, tenantOf } from "./registry.js";

const COLUMNS = ["Name", "Stream", "Gets", "Acknowledged", "Behind", "Reader", "Moved", ""];
const PLACES = [["beginning", "the beginning"], ["now", "the end"], ["number", "the number"]];

export async function consumers({ parameters, signal }) {
  const { tenant, choice } = await tenantOf("consumers", parameters, signal);
  if (tenant === undefined) return { title: "Consumers", content: [el("h1", {}, "Consumers"), el("p", { class: "empty" }, NO_TENANT)] };
  const query = { tenant_id: tenant };
  const { data } = await ask("consumers", { query, signal });
  const rows = data.map((one) => [
    one.name,
    link(one.store_id.slice(0, 8), "events", { tenant_id: one.tenant_id, store_id: one.store_id }),
    [one.event_types.join(", "), one.entity_type, one.entity_id].filter(Boolean).join(" ") || "every event",
    `${count(one.acknowledged)} of ${count(one.head_sequence)}`,
    one.lag_events === 0 ? "nothing" : `${count(one.lag_events)} events, ${count(one.lag_secs)} s`,
    reader(one),
    time(one.moved_at),
    changes(one, query),
  ]);
  return {
    title: "Consumers",
    content: [
      el("h1", {}, "Consumers"),
      choice,
      table("Consumers by name", COLUMNS, rows, "The tenant has no consumer. bowline consumers create NAME makes one."),
      elsewhere(`bowline consumers list --tenant ${tenant}`, address("consumers", query)),
    ],
  };
}

/** Who has a batch now; more deliveries than one tell of readers that ended. */
function reader({ batch, deliveries }) {
  const again = deliveries > 1 && [" ", state("wrong"), ` the next event was delivered ${count(deliveries)} times without an acknowledgement`];
  return [batch ? ["has events up to ", count(batch.last_sequence), " until ", time(batch.lease_until)] : "none", again];
}

function changes(one, query) {
  const path = `consumers/${encodeURIComponent(one.name)}`;
  const form = el("form", { class: "filters", onsubmit: (submitted) => submitted.preventDefault() },
    select("Go on from", "place", PLACES, "beginning"), field("Number", "number", "", { inputmode: "numeric", pattern: "[0-9]+" }));
  const reset = async () => {
    const { place, number } = values(form);
    const start = place === "number" ? Number(number) : place;
    const cost = "Events behind the new place are delivered again, and those that it passes over are not delivered. The present reader loses its batch.";
    if (!(await confirmed(`Put the cursor of ${one.name} somewhere else?`, cost, "Put it there"))) return undefined;
    const { data } = await ask(`${path}/reset`, { method: "POST", query, body: { start } });
    return `It goes on behind event ${count(data.acknowledged)}.`;
  };
  const remove = async () => {
    const cost = "Its cursor is gone with it: a consumer of the same name begins anew.";
    if (!(await confirmed(`Delete ${one.name}?`, cost, "Delete"))) return undefined;
    await ask(path, { method: "DELETE", query });
    return "It is gone.";
  };
  return el("details", {}, el("summary", {}, "Change"), form, action("Put the cursor there…", reset), " ", action("Delete…", remove, { class: "dangerous" }), " ", id(one.name, 64));
}

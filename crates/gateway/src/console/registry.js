// What a tenant has registered: its agents' keys, and the schemas of its events' payloads.

import { address, ask } from "./api.js";
import { differences } from "./differences.js";
import { el, elsewhere, facts, id, json, link, place, select, state, table, time } from "./dom.js";
import { allStreams, pages, search } from "./line.js";

/** Rows of one page; the API gives both lists at once. */
const PAGE = 50;
/** Tenants that can be chosen from a list. */
const TENANTS_MAX = 500;
/** The tenant of the chains' streams, which registers nothing. */
export const PUBLIC_TENANT = "cfb66e86-6bd9-53be-9a38-0395782ecbf3";

/** The tenant that the page is about, and a choice of others where there are any. */
export async function tenantOf(name, parameters, signal) {
  const streams = await allStreams(signal);
  const tenants = [...new Set(streams.map((stream) => stream.tenant_id))].filter((tenant) => tenant !== PUBLIC_TENANT).slice(0, TENANTS_MAX);
  const tenant = parameters.tenant_id ?? tenants[0];
  const known = tenant === undefined || tenants.includes(tenant) ? tenants : [tenant, ...tenants];
  const options = known.map((one) => [one, one]);
  const choice = known.length > 1 ? search(name, [select("Tenant", "tenant_id", options, tenant)]) : el("p", {}, "Tenant ", id(tenant));
  return { tenant, choice };
}

export const NO_TENANT = "No tenant that this key may read has an event yet.";

export async function keys({ parameters, signal }) {
  const { tenant, choice } = await tenantOf("keys", parameters, signal);
  if (tenant === undefined) return { title: "Keys", content: [el("h1", {}, "Agents' keys"), el("p", { class: "empty" }, NO_TENANT)] };
  const query = { tenant_id: tenant };
  const { data: all } = await ask("agents/keys", { query, signal });
  const page = Number(parameters.page ?? 0);
  const rows = all.slice(page * PAGE, (page + 1) * PAGE).map((key) => [
    id(key.agent_id),
    String(key.key_id),
    [state(key.status), key.revoked_reason && ` ${key.revoked_reason}`],
    id(key.public_key, 14),
    time(key.valid_from ?? key.created_at),
    key.revoked_at ? time(key.revoked_at) : key.valid_to ? time(key.valid_to) : "no end",
  ]);
  return {
    title: "Keys",
    content: [
      el("h1", {}, "Agents' keys"),
      choice,
      table("Agents' keys, the oldest first", ["Agent", "Key", "Status", "Public key", "Valid from", "Until"], rows, "The tenant has no agent's key."),
      pages("keys", parameters, page, all.length > (page + 1) * PAGE),
      elsewhere(`bowline keys list --tenant ${tenant}`, address("agents/keys", query)),
    ],
  };
}

export async function schemas({ parameters, signal }) {
  const { tenant, choice } = await tenantOf("schemas", parameters, signal);
  if (tenant === undefined) return { title: "Schemas", content: [el("h1", {}, "Schemas"), el("p", { class: "empty" }, NO_TENANT)] };
  const query = { tenant_id: tenant };
  const { schemas: all } = await ask("schemas", { query, signal });
  const page = Number(parameters.page ?? 0);
  const rows = all.slice(page * PAGE, (page + 1) * PAGE).map((schema) => [
    link(schema.eventType, "schema", { id: schema.id }), String(schema.version), state(schema.status), schema.compatibility, time(schema.createdAt),
  ]);
  return {
    title: "Schemas",
    content: [
      el("h1", {}, "Schemas"),
      choice,
      table("Schemas by event type", ["Event type", "Version", "Status", "Compatibility", "Registered"], rows, "The tenant has no schema: any payload is taken."),
      pages("schemas", parameters, page, all.length > (page + 1) * PAGE),
      elsewhere(`bowline schemas list --tenant ${tenant}`, address("schemas", query)),
    ],
  };
}

export async function schema({ parameters, signal }) {
  const path = `schemas/${encodeURIComponent(parameters.id)}`;
  const found = await ask(path, { signal });
  const tenant = { tenant_id: found.tenantId };
  const { schemas: all } = await ask(`schemas/event-type/${encodeURIComponent(found.eventType)}`, { query: tenant, signal });
  const others = all.filter((one) => one.id !== found.id).sort((left, right) => right.version - left.version);
  const earlier = others.find((one) => one.version < found.version);
  const compared = others.find((one) => one.id === parameters.with) ?? earlier ?? others[0];
  return {
    title: found.eventType,
    content: [
      el("h1", {}, found.eventType, ` version ${found.version}`),
      facts([
        ["Status", state(found.status)], ["Compatibility", found.compatibility], ["What it is", found.description],
        ["Registered", time(found.createdAt)], ["Changed", time(found.updatedAt)], ["By", found.createdBy && id(found.createdBy)],
        ["Schema", id(found.id)], ["Tenant", id(found.tenantId)],
      ]),
      json(found.schemaJson, "schema"),
      el("h2", {}, "Versions"),
      compared ? comparison(found, compared, others) : el("p", { class: "empty" }, "It is the only version."),
      el("p", {}, el("a", { href: place("schemas", tenant) }, "All schemas of the tenant")),
      elsewhere(undefined, address(path)),
    ],
  };
}

/** What the shown version changed against another one, the older of the two first. */
function comparison(found, compared, others) {
  const [before, after] = compared.version < found.version ? [compared, found] : [found, compared];
  const text = (value) => (value === undefined ? "none" : el("code", {}, JSON.stringify(value)));
  const rows = differences(before.schemaJson, after.schemaJson).map((one) => [one.place, text(one.before), text(one.after)]);
  const options = others.map((one) => [one.id, `version ${one.version}, ${one.status}`]);
  return [
    search("schema", [select("Compare with", "with", options, compared.id)], { id: found.id }),
    table("Differences", ["Place", `Version ${before.version}`, `Version ${after.version}`], rows, "Both say the same."),
    el("p", {}, link(`Version ${compared.version} as a whole`, "schema", { id: compared.id })),
  ];
}

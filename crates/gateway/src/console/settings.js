// For administrators: a tenant's API keys, who changed what, backups, and the node's settings in force.

import { address, ask } from "./api.js";
import { backups } from "./backups.js";
import { action, confirmed, copyable, el, elsewhere, facts, field, id, json, select, state, table, time, values } from "./dom.js";
import { count } from "./home.js";
import { tenantOf } from "./registry.js";

const COLUMNS = ["Key", "Status", "May", "Stores", "Agent", "A minute", "Made", "Until", ""];
/** Actions of the audit log that are shown at a time. */
const ACTIONS_MAX = 50;
const RIGHTS = [["read", "read"], ["write", "read and write"], ["admin", "administrate the tenant"]];

export async function settings({ parameters, signal }) {
  const [{ tenant, choice }, who] = await Promise.all([tenantOf("settings", parameters, signal), ask("/session", { signal })]);
  const query = { tenant_id: tenant };
  const ofTenant = tenant === undefined ? "" : ` --tenant ${tenant}`;
  return {
    title: "Settings",
    content: [
      el("h1", {}, "Settings"),
      facts([
        ["You are", who.name], ["Tenant", who.tenant_id === null ? "all" : id(who.tenant_id)], ["You may", who.permissions.join(", ")],
        ["Stores", who.store_ids.length > 0 && who.store_ids.map((one) => [id(one), " "])], ["Until", who.expires_at && time(who.expires_at)],
      ]),
      el("h2", {}, "API keys"),
      choice,
      tenant !== undefined && action("Show the tenant's API keys", () => apiKeys(query, signal)),
      tenant !== undefined && newKey(tenant),
      elsewhere(`bowline api-keys list${ofTenant}`, address("api-keys", query)),
      el("h2", {}, "Audit log"),
      el("p", {}, "Changes over the API, with the credential that made each."),
      tenant !== undefined && action("Show the tenant's audit log", () => auditLog(query, signal)),
      elsewhere(`bowline audit-log${ofTenant}`, address("audit-log", query)),
      el("h2", {}, "Backups"),
      backups(signal),
      el("h2", {}, "This node"),
      action("Show its limits and addresses", () => inForce(signal)), " ",
      action("Show all settings in force", async () => json((await ask("/health/settings", { signal })).settings, "settings")),
      elsewhere("bowline config dump", address("/health/settings")),
    ],
  };
}

async function apiKeys(query, signal) {
  const { data: keys, next } = await ask("api-keys", { query, signal });
  const rows = keys.map((key) => [
    id(key.key_prefix, 16), state(key.status), key.permissions.join(", "), key.store_ids.length === 0 ? "all" : key.store_ids.map((one) => [id(one), " "]),
    id(key.agent_id), key.rate_limit === null ? "as the tenant" : count(key.rate_limit), time(key.created_at),
    key.revoked_at ? time(key.revoked_at) : key.expires_at ? time(key.expires_at) : "no end",
    key.active && action("Revoke…", () => revoke(key, query), { class: "dangerous" }),
  ]);
  return [
    table("API keys, the oldest first", COLUMNS, rows, "The tenant has no API key."),
    next && action("Later keys", () => apiKeys({ ...query, cursor: next }, signal)),
  ];
}

/** The form for a new key, which is shown once. */
function newKey(tenant) {
  const form = el("form", { class: "filters", onsubmit: (submitted) => submitted.preventDefault() },
    field("Agent", "agent", "", { required: true, pattern: "[0-9a-fA-F\\-]{32,36}", placeholder: "its id" }), select("It may", "rights", RIGHTS, "read"),
    field("Stores, with commas; all if empty", "stores"), field("Requests a minute", "rate", "", { inputmode: "numeric", pattern: "[1-9][0-9]*", placeholder: "as the tenant" }),
    field("Until", "until", "", { type: "datetime-local" }));
  const make = async () => {
    if (!form.reportValidity()) return undefined;
    const { agent, rights, stores = "", rate, until } = values(form);
    const body = {
      tenantId: tenant, readOnly: rights === "read", admin: rights === "admin", storeIds: stores.split(",").map((one) => one.trim()).filter((one) => one !== ""),
      rateLimit: rate && Number(rate), expiresAt: until && new Date(until).toISOString(),
    };
    const { apiKey } = await ask(`agents/${encodeURIComponent(agent)}/api-keys`, { method: "POST", body });
    return [el("p", {}, "This is the only time that the key is shown."), copyable(apiKey)];
  };
  return el("details", {}, el("summary", {}, "Make an API key"), el("p", { class: "quiet" }, "It can do no more than your own credential, and ends with it."), form, action("Make the key", make));
}

async function revoke({ key_prefix: prefix }, query) {
  const cost = "Programs that use it are refused at once, for ever, and people who signed in with it are signed out. Keys that were made with it are revoked, too.";
  if (!(await confirmed(`Revoke the API key ${prefix}?`, cost, "Revoke"))) return undefined;
  const { made_revoked: others } = await ask(`api-keys/${encodeURIComponent(prefix)}`, { method: "DELETE", query: { tenant_id: query.tenant_id } });
  return others > 0 ? `It is revoked, and ${count(others)} that were made with it.` : "It is revoked.";
}

/** A page of the audit log, and a button for the next one behind it. */
async function auditLog(query, signal) {
  const { data, next } = await ask("audit-log", { query: { ...query, limit: ACTIONS_MAX }, signal });
  const rows = data.map((one) => [time(one.acted_at), one.actor, one.action, id(one.subject)]);
  return [
    table("Actions, the newest first", ["When", "By", "Action", "Subject"], rows, "No action is recorded."),
    next && action("Older actions", () => auditLog({ ...query, cursor: next }, signal)),
  ];
}

async function inForce(signal) {
  const { listen, limits, store, sequencer } = await ask("/health/detailed", { signal });
  const rows = Object.entries(limits).map(([name, value]) => [name, typeof value === "number" ? count(value) : JSON.stringify(value)]);
  return [
    facts([
      ["Listens on", listen.address], ["Credentials", listen.auth], ["Store", `${store.engine}, schema ${store.schema_version}`],
      ["Sequencer", id(sequencer.sequencer_id)], ["Its key", `version ${sequencer.key_version}`],
    ]),
    table("Limits, as line.limits of the settings names them", ["Limit", "Value"], rows),
  ];
}

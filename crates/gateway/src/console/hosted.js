// The common parts of the pages about agents: the advice where agents are switched off, the owner of new entries, and
// the table of messages.

import { ask } from "./api.js";
import { copyable, el, field, json, link, state, table, time } from "./dom.js";
import { allStreams } from "./line.js";
import { PUBLIC_TENANT } from "./registry.js";

/** The settings that switch agents on, in one line. */
const SETTINGS = "agents: { enabled: true }";
const EVERY_TENANT = "00000000-0000-0000-0000-000000000000";
const LISTED_MAX = 100;
/** Who is no agent in a conversation. */
const OUTSIDE = /^(client:.*|tool:.*|router)$/s;

/** A page about agents; `run` makes it. A node that hosts none says what to do. */
export async function ofAgents(title, run) {
  try {
    return await run();
  } catch (error) {
    if (error.code !== "SUBSYSTEM_DISABLED") throw error;
    // Another process has them; or the settings leave them off.
    const isElsewhere = error.message.includes("role `agents`");
    const how = [
      el("p", {}, "Set ", el("code", {}, "agents.enabled: true"), " in the node's settings, and restart it."),
      copyable(SETTINGS),
    ];
    return { title, content: [el("h1", {}, title), el("p", { class: "empty" }, `${error.message}.`), !isElsewhere && how] };
  }
}

/**
 * Who owns what is made on a page: `fields` ask for the organization if the credential is good for several, and `headers` name it
 * by the values of these fields.
 */
export async function ownerOf(signal) {
  const { tenant_id: own } = await ask("/session", { signal });
  if (own !== null) return { fields: [], headers: () => ({}) };
  const lists = await Promise.all([ask("agents", { query: { limit: LISTED_MAX }, signal }).then(({ data }) => data), allStreams(signal)]);
  const tenants = new Set(lists.flat().map((one) => one.tenant_id));
  const known = [...tenants].filter((tenant) => tenant !== PUBLIC_TENANT && tenant !== EVERY_TENANT).slice(0, LISTED_MAX);
  const attributes = { required: true, pattern: "[0-9a-fA-F\\-]{32,36}", list: "known-organizations" };
  return {
    fields: [
      field("Organization", "organization", known[0] ?? newId(), attributes),
      el("datalist", { id: "known-organizations" }, known.map((tenant) => el("option", { value: tenant }))),
    ],
    headers: ({ organization }) => ({ "x-organization-id": organization }),
  };
}

/** The id of an organization that nothing belongs to yet. */
function newId() {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  bytes[6] = (bytes[6] & 0x0f) | 0x40;
  bytes[8] = (bytes[8] & 0x3f) | 0x80;
  const text = [...bytes].map((byte) => byte.toString(16).padStart(2, "0")).join("");
  return text.replace(/^(.{8})(.{4})(.{4})(.{4})(.{12})$/, "$1-$2-$3-$4-$5");
}

/** Milliseconds of an answer. */
export function millis(value) {
  return `${Number(value ?? 0).toLocaleString(undefined, { maximumFractionDigits: value < 10 ? 2 : 0 })} ms`;
}

/** Who takes part in a conversation; an agent leads to its page. */
export function party(name) {
  return OUTSIDE.test(name) ? name : link(name, "agent", { id: name });
}

const COLUMNS = ["Message", "When", "From", "To", "Outcome", "Waited", "Took", "Content"];

/** Messages at their receivers. With `isNumbered` they have the numbers of a drawing. */
export function hopTable(caption, hops, { empty, isNumbered = false } = {}) {
  const rows = hops.map((hop, at) => [
    [isNumbered && `${at + 1} `, link(hop.performative, "message", { id: hop.message_id })], time(hop.at),
    party(hop.sender), party(hop.receiver), [state(hop.outcome), hop.problem && ` ${hop.problem}`],
    millis(hop.queued_ms), millis(hop.handled_ms),
    hop.content === null ? "none" : el("details", {}, el("summary", {}, "Content"), json(hop.content, `content ${at + 1}`)),
  ]);
  return table(caption, COLUMNS, rows, empty);
}

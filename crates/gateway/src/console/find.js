// Search: events, streams, triggers, deliveries, schemas, agents and their conversations by ids or names, and by hashes what chains
// have.

import { ask } from "./api.js";
import { el, link, place, problem } from "./dom.js";
import { allStreams } from "./line.js";
import { PUBLIC_TENANT } from "./registry.js";

const FOUND_MAX = 20;
const LISTED_MAX = 100;
/** Tenants whose schemas and agents are looked through. */
const TENANTS_MAX = 20;
/** What only a process with that subsystem can be asked for. */
const NEEDS = { Agents: "agents", "The latest conversations of agents": "agents", "The chain of contracts": "chain" };

export async function find({ parameters, signal }) {
  const text = (parameters.text ?? "").trim();
  const wanted = text.toLowerCase().replace(/^0x/, "");
  const heading = el("h1", {}, "Find");
  if (wanted === "") return { title: "Find", content: [heading, el("p", { class: "empty" }, "Give an id, a name or a hash.")] };
  const [streams, { subsystems = [] }] = await Promise.all([allStreams(signal), ask("/status", { signal })]);
  const tenants = [...new Set(streams.map((stream) => stream.tenant_id))].filter((tenant) => tenant !== PUBLIC_TENANT).slice(0, TENANTS_MAX);
  const isNamed = (...names) => names.some((name) => String(name ?? "").toLowerCase().includes(wanted));
  const ofTenants = async (look) => (await Promise.all(tenants.map((tenant_id) => look({ tenant_id })))).flat();
  const kinds = {
    Events: async () => {
      if (!/^[0-9a-f-]{8,36}$/.test(wanted)) return [];
      const life = await ask(`ves/events/${encodeURIComponent(wanted)}/explain`, { signal, allowed: [404] });
      return life.event_id === undefined ? [] : [link(`Event ${life.sequence_number ?? "that was refused"}`, "event", { id: life.event_id, tenant_id: life.tenant_id, store_id: life.store_id })];
    },
    "Events of chains": async () => {
      const { data } = await ask("events", { query: { search: wanted, limit: FOUND_MAX }, signal });
      return data.map((event) => link(`${event.event_type} of block ${event.block_number ?? event.block_height ?? "unknown"}`, "event", { id: event.id }));
    },
    Streams: async () => streams.filter((one) => isNamed(one.tenant_id, one.store_id))
      .map((one) => link(`${one.tenant_id} ${one.store_id}`, "events", { tenant_id: one.tenant_id, store_id: one.store_id })),
    Triggers: async () => (await ask("triggers", { query: { limit: LISTED_MAX }, signal })).data.filter((one) => isNamed(one.id, one.name))
      .map((one) => link(one.name, "trigger", { id: one.id })),
    "The latest deliveries": async () => (await ask("deliveries", { query: { limit: LISTED_MAX }, signal })).data.filter((one) => isNamed(one.id))
      .map((one) => link(`${one.id} ${one.state}`, "delivery", { id: one.id })),
    Schemas: () => ofTenants(async (query) => (await ask("schemas", { query, signal })).schemas.filter((one) => isNamed(one.id, one.eventType))
      .map((one) => link(`${one.eventType} version ${one.version}`, "schema", { id: one.id }))),
    Agents: async () => (await ask("agents", { query: { limit: LISTED_MAX }, signal })).data
      .filter((one) => isNamed(one.agent_id, one.name)).map((one) => link(one.name, "agent", { id: one.agent_id })),
    "The latest conversations of agents": async () => (await ask("conversations", { query: { limit: LISTED_MAX }, signal })).data
      .filter((one) => isNamed(one.conversation_id)).map((one) => link(one.conversation_id, "conversation", { id: one.conversation_id })),
    "The chain of contracts": async () => {
      if (/^acc:\/\//.test(wanted)) return [link(wanted, "contract", { address: wanted })];
      if (!/^[0-9a-f]{64}$/.test(wanted)) return [];
      const life = await ask(`chain/transactions/${wanted}/explain`, { signal, allowed: [404] });
      return life.hash === undefined ? [] : [link(`Transaction ${wanted}`, "ledger-transaction", { hash: wanted })];
    },
    "Agents' keys": () => ofTenants(async (query) => (await ask("agents/keys", { query, signal })).data.filter((one) => isNamed(one.agent_id, one.public_key))
      .map((one) => link(`${one.agent_id} key ${one.key_id}`, "keys", query))),
  };
  const served = Object.entries(kinds).filter(([kind]) => !Object.hasOwn(NEEDS, kind) || subsystems.includes(NEEDS[kind]));
  // What this key may not see, or this node does not have, is left out.
  const answers = await Promise.all(served.map(async ([kind, look]) => {
    try {
      return { kind, found: await look() };
    } catch (error) {
      if (signal.aborted) throw error;
      return { kind, found: [], error };
    }
  }));
  const looked = answers.filter(({ error }) => ![403, 404, 501].includes(error?.status));
  const all = looked.flatMap(({ found }) => found);
  // With one answer there is nothing to choose; the way back leads to where the search began.
  if (all.length === 1) location.replace(all[0].getAttribute("href"));
  const shown = looked.filter(({ found, error }) => found.length > 0 || error);
  return {
    title: `Find ${text}`,
    content: [
      heading,
      shown.map(({ kind, found, error }) => [
        el("h2", {}, kind),
        error ? problem(error) : el("ul", {}, found.slice(0, FOUND_MAX).map((one) => el("li", {}, one))),
        found.length > FOUND_MAX && el("p", { class: "quiet" }, `The first ${FOUND_MAX} of ${found.length}.`),
      ]),
      all.length === 0 && el("p", { class: "empty" }, `Nothing is named ${text} among ${looked.map(({ kind }) => kind.toLowerCase()).join(", ")}.`),
      el("p", {}, el("a", { href: place("streams", { find: text }) }, "Look for a stream")),
    ],
  };
}

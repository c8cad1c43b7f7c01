// Search by ids, names and hashes, in any case of letters. Without a result it says which kinds of things it tried.

import { address, get } from "../api/client";
import { hasStatus, unless } from "../api/error";
import { allStreams, entitiesNamed, streamName, streamOf, tenantsOf } from "../api/streams";
import type { Schema } from "../api/types";
import { page, type Visit } from "../frame/page";
import { type Given, place } from "../frame/place";
import { shell } from "../ui/format";
import { CommandLine, Empty, Heading, Link, Problem } from "../ui/values";

const [FOUND_MAX, LISTED_MAX] = [20, 100];
/** Tenants whose schemas and keys are looked through. */
const TENANTS_MAX = 20;
/** Streams whose entities are looked through, the last written first. */
const STREAMS_MAX = 10;

type Hit = [text: string, to: string, parameters: Given];

/** Each kind of thing that this node has, with its search. */
async function searches(
  wanted: string,
  streams: Schema["StreamHead"][],
  visit: Visit,
): Promise<Record<string, false | (() => Promise<Hit[]>)>> {
  const { subsystems } = await get("/status", {}, visit);
  const tenants = tenantsOf(streams).slice(0, TENANTS_MAX);
  const isNamed = (...names: string[]) => names.some((name) => name.toLowerCase().includes(wanted));
  const ofTenants = (look: (query: { tenant_id: string }) => Promise<Hit[]>) => async () =>
    (await Promise.all(tenants.map((tenant_id) => look({ tenant_id })))).flat();
  const limit = { limit: LISTED_MAX };
  const isHash = /^[0-9a-f]{64}$/.test(wanted);
  return {
    Events: async () => {
      const life =
        /^[0-9a-f-]{8,36}$/.test(wanted) &&
        (await unless([400, 404], get("ves/events/{event_id}/explain", { event_id: wanted }, visit)));
      return life ? [[`Event ${life.sequence_number ?? "(rejected)"}`, "event", { id: life.event_id, ...streamOf(life) }]] : [];
    },
    "EVM events and transactions": async () => {
      const { data } = await get("events", { search: wanted, limit: FOUND_MAX }, visit);
      const own = data.find((event) => String(event.transaction_hash).toLowerCase() === `0x${wanted}`);
      if (own) return [[`Transaction 0x${wanted}`, "transaction", { chain: String(own.chain_id), hash: `0x${wanted}` }]];
      return data.map((event) => [
        `${event.event_type} of block ${event.block_number ?? event.block_height ?? "unknown"}`,
        "event",
        { id: event.id },
      ]);
    },
    Streams: async () =>
      streams
        .filter((one) => isNamed(one.name ?? "", one.tenant_id, one.store_id))
        .map((one) => [`${streamName(one)}, tenant ${one.tenant_id.slice(0, 8)}`, "events", streamOf(one)]),
    Triggers: async () =>
      (await get("triggers", limit, visit)).data
        .filter((one) => isNamed(one.id, one.name))
        .map(({ id, name }) => [name, "trigger", { id }]),
    Endpoints: async () =>
      (await get("endpoints", limit, visit)).data
        .filter((one) => isNamed(one.id, one.name))
        .map(({ id, name }) => [name, "endpoint", { id }]),
    Deliveries: async () => {
      const found = /^[0-9a-f-]{36}$/.test(wanted)
        ? [(await unless([400, 404], get("deliveries/{id}", { id: wanted }, visit)))?.data ?? []].flat()
        : (await get("deliveries", limit, visit)).data;
      return found.filter((one) => isNamed(one.id)).map(({ id, state }) => [`${id} ${state}`, "delivery", { id }]);
    },
    Schemas: ofTenants(async (query) =>
      (await get("schemas", query, visit)).schemas
        .filter((one) => isNamed(one.id, one.eventType))
        .map(({ id, eventType, version }) => [`${eventType} version ${version}`, "schema", { id }]),
    ),
    "Agent keys": ofTenants(async (query) =>
      (await get("agents/keys", query, visit)).data
        .filter((one) => isNamed(one.agent_id, one.public_key))
        .map((one) => [`${one.agent_id} key ${one.key_id}`, "keys", query]),
    ),
    Agents:
      subsystems.includes("agents") &&
      (async () =>
        (await get("agents", limit, visit)).data
          .filter((one) => isNamed(one.agent_id, one.name))
          .map((one) => [one.name, "agent", { id: one.agent_id }])),
    "Recent conversations":
      subsystems.includes("agents") &&
      (async () =>
        (await get("conversations", limit, visit)).data
          .filter((one) => isNamed(one.conversation_id))
          .map(({ conversation_id: id }) => [id, "conversation", { id }])),
    "Contract chain":
      subsystems.includes("chain") &&
      (async () => {
        if (wanted.startsWith("acc://")) return [[wanted, "contract", { address: wanted }]];
        const life = isHash && (await unless([404], get("chain/transactions/{id}/explain", { id: wanted }, visit)));
        return life ? [[`Transaction ${wanted}`, "ledger-transaction", { hash: wanted }]] : [];
      }),
  };
}

async function entities(text: string, streams: Schema["StreamHead"][], visit: Visit): Promise<Hit[]> {
  const found = await Promise.all(streams.slice(0, STREAMS_MAX).map((one) => entitiesNamed(text, one, visit)));
  return found.flat().map((one) => [`${one.entity_type} ${one.entity_id} in store ${one.store_id.slice(0, 8)}`, "events", one]);
}

function answerOf(kind: string, search: Promise<Hit[]>): Promise<{ kind: string; hits: Hit[]; error?: unknown }> {
  return search.then(
    (hits) => ({ kind, hits }),
    (error: unknown) => ({ kind, hits: [], error }),
  );
}

export const find = page({
  title: "Search",
  async load(visit) {
    const text = (visit.parameters.text ?? "").trim();
    const wanted = text.toLowerCase().replace(/^0x/, "");
    if (wanted === "") return [];
    const streams = await allStreams(visit);
    const kinds = Object.entries(await searches(wanted, streams, visit));
    const all = await Promise.all(kinds.flatMap(([kind, look]) => (look ? [answerOf(kind, look())] : [])));
    // An id or a hash leads to its own page, although events may have it as their entity.
    const isIdentified = /^([0-9a-f-]{8,}|acc:\/\/.*)$/.test(wanted) && all.flatMap(({ hits }) => hits).length === 1;
    if (!isIdentified) all.push(await answerOf("Entities", entities(text, streams, visit)));
    // What this key may not see, or this node does not have, is left out.
    const answers = all.filter(({ error }) => !hasStatus(error, 403, 404, 501));
    const [only, second] = answers.flatMap(({ hits }) => hits);
    // With one answer there is nothing to choose; the way back leads to where the search began.
    if (only && !second && !visit.signal.aborted) location.replace(place(only[1], only[2]));
    return answers;
  },
  View({ data, parameters: { text } }) {
    const shown = data.filter(({ hits, error }) => hits.length > 0 || error);
    const tried = data
      .filter(({ error }) => !error)
      .map(({ kind }) => kind.replace(/^[A-Z][a-z]/, (start) => start.toLowerCase()));
    return (
      <>
        <Heading text="Search" />
        {data.length === 0 && <Empty>Enter an ID, name or hash.</Empty>}
        {shown.map(({ kind, hits, error }) => (
          <section key={kind}>
            <h2>{kind}</h2>
            {error ? (
              <Problem error={error} />
            ) : (
              <ul class="parts">
                {hits.slice(0, FOUND_MAX).map(([told, to, given]) => (
                  <li>
                    <Link to={to} with={given}>
                      {told}
                    </Link>
                  </li>
                ))}
              </ul>
            )}
            {hits.length > FOUND_MAX && (
              <Empty>
                The first {FOUND_MAX} of {hits.length}.
              </Empty>
            )}
          </section>
        ))}
        {data.length > 0 && data.every(({ hits }) => hits.length === 0) && (
          <Empty>
            No results for {text} among {tried.join(", ")}. Entity search covers recent entity types in the {STREAMS_MAX} most
            recently updated streams. For another entity, open its stream and fill in "Entity ID".
          </Empty>
        )}
        <p>
          <Link to="streams" with={{ find: text }}>
            Search streams
          </Link>
        </p>
        <CommandLine command={shell`bowline explain ${text ?? "ID"}`} url={address("events", { search: text })} />
      </>
    );
  },
});

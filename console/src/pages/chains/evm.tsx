// EVM chains with their lag, endpoints and reorganizations; their blocks, transactions and events as far as the line has them;
// and how anchoring is doing.

import { address, get, post } from "../../api/client";
import type { Schema, Stream } from "../../api/types";
import { page } from "../../frame/page";
import { count, shell } from "../../ui/format";
import { Action, confirmed, DIGITS, Field, Filters } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";
import { Facts, Pages, Table } from "../../ui/lists";
import { BreakerHealth, CommandLine, Empty, Folded, Heading, Id, Json, Link, Sentence, State, Time } from "../../ui/values";

const PAGE = 20;
/** Events of one block or transaction that are shown; the API has no longer page. */
const LOGS_MAX = 100;

type ChainEvent = Schema["ChainEvent"];
type ChainEvents = Schema["ChainEventPage"];

/** A member of an event's payload as a text. */
const member = (event: ChainEvent, name: string) => String(event[name] ?? "");

/** Seconds since 1970, as EVM chains tell them, or the text of a Casper block. */
function BlockTime({ of: event }: { of: ChainEvent }) {
  const text = member(event, "timestamp");
  return <Time at={/^\d{1,11}$/.test(text) ? new Date(Number(text) * 1_000).toISOString() : text} />;
}

function BlockLink({ of: event }: { of: ChainEvent }) {
  return (
    <Link to="block" with={{ chain: member(event, "chain_id"), number: member(event, "block_number") }}>
      {member(event, "block_number") || "unknown"}
    </Link>
  );
}

export const chains = page({
  title: "Chains",
  everySecs: 5,
  async load(visit, former) {
    const { chain, type, agent, text, cursor } = visit.parameters;
    const query = { chainId: chain, eventType: type, agentId: agent, search: text, cursor, limit: PAGE };
    const [status, events] = await Promise.all([
      get("indexer/status", {}, visit),
      (former as { events: ChainEvents } | undefined)?.events ?? get("events", query, visit),
    ]);
    return { followed: status.data.chains as Partial<Schema["ChainStatus"]>[], events };
  },
  View: ({ data: { followed, events }, parameters }) => (
    <>
      <Heading text="Chains" />
      <Table
        caption="Chains"
        rows={followed}
        empty="No EVM chains are configured. Add them under `indexer.chains`."
        columns={{
          Chain: (one) => (
            <Link to="events" with={one.stream}>
              {one.name ?? one.chain_id}
            </Link>
          ),
          State: (one) => <State is={one.state ?? "unknown"} />,
          Indexed: (one) => (one.block == null ? "nothing yet" : `block ${count(one.block)}`),
          Lag: (one) =>
            one.lag_blocks == null
              ? "unknown"
              : `${count(one.lag_blocks)} blocks${one.eta_secs ? `, ${count(one.eta_secs)} s` : ""}`,
          Reorgs: (one) => count(one.generation),
          Endpoints: (one) =>
            one.endpoints?.map(({ name, breaker }) => (
              <div>
                {name} <BreakerHealth state={breaker} />
              </div>
            )),
          Problem: (one) => <Sentence text={one.stopped ?? one.last_error ?? "none"} />,
        }}
      />
      <h2>Chain events</h2>
      <Filters to="chains">
        <Field label="Chain" name="chain" value={parameters.chain} {...DIGITS} />
        <Field label="Event type" name="type" value={parameters.type} />
        <Field label="Agent" name="agent" value={parameters.agent} />
        <Field label="Text, such as a hash" name="text" value={parameters.text} />
      </Filters>
      <Table
        caption="Chain events, newest first"
        rows={events.data}
        empty="No matching events."
        columns={{
          Event: (one) => (
            <>
              <Link to="event" with={{ id: one.id }}>
                {member(one, "event_type") || one.sequence_number}
              </Link>{" "}
              {one.retracted && <State is="reorged" />}
            </>
          ),
          Time: (one) => <BlockTime of={one} />,
          Chain: (one) => member(one, "chain_id"),
          Block: (one) => <BlockLink of={one} />,
          Transaction: (one) =>
            one.transaction_hash ? (
              <Link to="transaction" with={{ chain: member(one, "chain_id"), hash: member(one, "transaction_hash") }}>
                {member(one, "transaction_hash").slice(0, 12)}…
              </Link>
            ) : (
              "none"
            ),
          Agent: (one) => member(one, "agent_id"),
        }}
      />
      <Cut {...events} />
      <Pages to="chains" parameters={parameters} next={events.next} />
      <h2>Anchors</h2>
      <Folded summary="Anchoring status">
        <Loaded load={(options) => get("anchors/status", {}, options)}>{(status) => <Anchoring {...status} />}</Loaded>
      </Folded>
      <CommandLine command="bowline indexer status" url={address("indexer/status")} />
    </>
  ),
});

function Cut({ pagination }: ChainEvents) {
  return pagination.is_complete ? null : (
    <Empty>The latest {count(pagination.looked_at)} events were searched; older matches may exist.</Empty>
  );
}

function Anchoring({ trouble, ...status }: Partial<Schema["AnchoringStatus"]>) {
  return (
    <>
      <Facts
        of={{
          Anchors: status.configured ? `to contract ${status.contract} of chain ${status.chain_id}` : "not configured",
          "Pending commitments": status.pending,
          "In flight": status.under_way,
          Anchored: status.anchored,
        }}
      />
      {trouble && (
        <div class="problem">
          <strong>{trouble.code}</strong>
          <p>
            <Sentence text={trouble.message} />
          </p>
          <p>
            <Sentence text={trouble.fix} />
          </p>
        </div>
      )}
      <Table
        caption="Blocked streams"
        rows={status.blocked ?? []}
        empty="No blocked streams."
        columns={{
          Stream: ({ stream }) => (
            <>
              <Id of={stream.tenant_id} /> <Id of={stream.store_id} />
            </>
          ),
          Code: (one) => one.code,
          Reason: (one) => <Sentence text={one.message} />,
          Since: (one) => <Time at={one.since} />,
          Actions: (one) => <Action text="Retry…" run={() => retry(one.stream)} />,
        }}
      />
    </>
  );
}

async function retry(stream: Stream) {
  const cost = "Resubmits the stream's commitments, which costs gas. The stream is blocked again if the problem persists.";
  if (!(await confirmed("Retry this stream?", cost, "Try again"))) return;
  return (await post("anchors/retry", {}, stream)).unblocked > 0 ? "Retry scheduled." : "The stream is no longer blocked.";
}

function Logs(events: ChainEvents) {
  return (
    <>
      <h2>Events</h2>
      {events.data.length === 0 && <Empty>No indexed events.</Empty>}
      {events.data
        .toSorted((left, right) => Number(left.log_index ?? 0) - Number(right.log_index ?? 0))
        .map((one) => (
          <div key={one.id} class="card">
            <h3>
              {member(one, "log_index")} {member(one, "event_type")} {one.retracted && <State is="reorged" />}
            </h3>
            <p>
              <Link to="event" with={{ id: one.id }}>
                Event {one.sequence_number}
              </Link>{" "}
              of {member(one, "registry")} ·{" "}
              <Link to="story" with={{ id: one.id }}>
                View story
              </Link>
            </p>
            <Json value={one} name={`event ${one.sequence_number}`} />
          </div>
        ))}
      <Cut {...events} />
    </>
  );
}

export const block = page({
  title: "Block",
  async load(visit) {
    const query = { chainId: visit.parameters.chain, where: `block_number=${visit.parameters.number}`, limit: LOGS_MAX };
    return { query, events: await get("events", query, visit) };
  },
  View({ data: { query, events }, parameters: { chain, number } }) {
    const [first] = events.data;
    const hashes = [...new Set(events.data.map((event) => member(event, "transaction_hash")))].filter(Boolean);
    const neighbours = [Number(number) - 1, Number(number) + 1].filter((other) => other >= 0);
    return (
      <>
        <Heading text={`Block ${number} of chain ${chain}`} />
        <Facts
          of={{ Time: first && <BlockTime of={first} />, Hash: first && <Id of={member(first, "block_hash")} length={16} /> }}
        />
        <div class="actions">
          {neighbours.map((other) => (
            <Link to="block" with={{ chain, number: other }}>
              Block {other}
            </Link>
          ))}
        </div>
        <h2>Transactions</h2>
        {hashes.length === 0 && <Empty>None. Only transactions with events from the configured contracts are indexed.</Empty>}
        <ul class="parts">
          {hashes.map((hash) => (
            <li>
              <Link to="transaction" with={{ chain, hash }}>
                {hash.slice(0, 18)}…
              </Link>
            </li>
          ))}
        </ul>
        <Logs {...events} />
        <CommandLine
          command={shell`bowline events query --chain ${chain} --where ${query.where}`}
          url={address("events", query)}
        />
      </>
    );
  },
});

export const transaction = page({
  title: "Transaction",
  async load(visit) {
    // Wallets and explorers write hashes with letters of any case.
    const hash = (visit.parameters.hash ?? "").toLowerCase();
    const query = { chainId: visit.parameters.chain, search: hash, limit: LOGS_MAX };
    const found = await get("events", query, visit);
    return {
      hash,
      query,
      events: { ...found, data: found.data.filter((event) => member(event, "transaction_hash").toLowerCase() === hash) },
    };
  },
  View({ data: { hash, query, events }, parameters: { chain } }) {
    const [first] = events.data;
    return (
      <>
        <Heading text={`Transaction ${hash.slice(0, 18)}…`} />
        <Facts
          of={{
            Hash: <Id of={hash} length={16} />,
            Chain: chain,
            Time: first && <BlockTime of={first} />,
            Block: first && <BlockLink of={first} />,
          }}
        />
        <Logs {...events} />
        <CommandLine
          command={shell`bowline events query --chain ${chain} --where ${`transaction_hash=${hash}`}`}
          url={address("events", query)}
        />
      </>
    );
  },
});

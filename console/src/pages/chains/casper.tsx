// The Casper network with its nodes and gaps, and its transactions by account and by the topics of contracts' messages.

import { address, get, post } from "../../api/client";
import { unless } from "../../api/error";
import { type LineEvent, lastMatches, streamOf } from "../../api/streams";
import { Absent, page } from "../../frame/page";
import { count, shell } from "../../ui/format";
import { Action, confirmed, Field, Filters } from "../../ui/forms";
import { Commas, Facts, Table } from "../../ui/lists";
import { CommandLine, Folded, Heading, Id, Json, Link, Sentence, State, Time } from "../../ui/values";

const PAGE = 50;
const PROCESSED = "TransactionProcessed";

/** The members of a processed transaction's payload that the page shows. */
interface Processed {
  account?: string;
  recipients?: string[];
  amount?: string;
  error_message?: string;
  topics?: string[];
  contracts?: string[];
  messages?: unknown[];
}

async function backfill() {
  const cost = "Requests each missing block from the Casper nodes. Blocks that no node has remain missing.";
  if (!(await confirmed("Backfill the missing blocks?", cost, "Backfill"))) return;
  await post("casper/backfill", {});
  return "Backfill started.";
}

export const casper = page({
  title: "Casper network",
  everySecs: 5,
  async load(visit) {
    const found = await unless([501], get("casper/status", {}, visit));
    if (!found) throw new Absent("No Casper network is configured. Set `casper.network` and `casper.nodes`.");
    return found;
  },
  View({ data }) {
    const { blocks, payloads, last_event_secs: age } = data;
    return (
      <>
        <Heading text="Casper network" />
        <Facts
          of={{
            Network: data.network,
            Events: (
              <Link to="events" with={streamOf(data)}>
                {count(data.events)}
              </Link>
            ),
            "Last event": age != null && `${count(age)} s ago`,
            Blocks: blocks.highest != null && `${count(blocks.lowest)} to ${count(blocks.highest)}`,
            "Events without a payload": payloads.removed > 0 && count(payloads.removed),
          }}
        />
        <div class="actions">
          <Link to="transactions" with={streamOf(data)}>
            Transactions, accounts and messages
          </Link>
          <Link to="events" with={{ ...streamOf(data), event_type: "BlockAdded" }}>
            Blocks
          </Link>
        </div>
        <h2>Nodes</h2>
        <Table
          caption="Nodes"
          rows={data.nodes}
          empty="No nodes are configured."
          columns={{
            Node: (one) => one.node,
            State: (one) => <State is={one.state} />,
            "Last event": (one) => <Time at={one.last_event_at} />,
            Problem: (one) => <Sentence text={one.problem ?? "none"} />,
          }}
        />
        <h2>Missing blocks</h2>
        <Table
          caption="Gaps"
          rows={blocks.gaps}
          empty="No gaps in the indexed range."
          columns={{ From: (gap) => count(gap.from), To: (gap) => count(gap.to) }}
        />
        {blocks.gaps.length > 0 && <Action text="Backfill…" run={backfill} />}
        <CommandLine command="bowline casper status" url={address("casper/status")} />
      </>
    );
  },
});

export const transactions = page({
  title: "Casper transactions",
  async load(visit) {
    const { account, topic, before } = visit.parameters;
    const stream = streamOf(visit.parameters);
    const { head_sequence: head } = await get("ves/head", stream, visit);
    const has = (text: string | undefined, ...values: unknown[]) =>
      text === undefined ||
      values.flat().some((one) =>
        String(one ?? "")
          .toLowerCase()
          .includes(text.toLowerCase()),
      );
    const keep = (event: LineEvent) => {
      const payload = (event.payload ?? {}) as Processed;
      return has(account, payload.account, payload.recipients) && has(topic, payload.topics, payload.contracts)
        ? { ...event, payload }
        : undefined;
    };
    const search = { stream, filter: { event_type: PROCESSED }, first: 1, last: Math.min(Number(before ?? head), head) };
    return { stream, ...(await lastMatches(search, PAGE, keep, visit)) };
  },
  View: ({ data: { stream, found, lookedTo }, parameters }) => (
    <>
      <Heading text="Casper transactions" />
      <Filters to="transactions" kept={stream}>
        <Field label="Account" name="account" value={parameters.account} />
        <Field label="Message topic or contract" name="topic" value={parameters.topic} />
      </Filters>
      <Table
        caption="Transactions, newest first"
        rows={found}
        empty="No matching transactions."
        columns={{
          Transaction: (one) => (
            <Link to="event" with={{ ...stream, id: one.event_id }}>
              {one.entity_id.slice(0, 12)}…
            </Link>
          ),
          Time: (one) => <Time at={one.created_at} />,
          Account: ({ payload }) => <Id of={payload.account} length={12} />,
          Outcome: ({ payload }) => (
            <>
              <State is={payload.error_message ? "failed" : "done"} /> <Sentence text={payload.error_message} />
            </>
          ),
          Transfers: ({ payload }) =>
            payload.amount ? (
              <>
                {count(payload.amount)} motes to{" "}
                <Commas of={payload.recipients ?? []} each={(one) => <Id of={one} length={21} />} />
              </>
            ) : (
              "none"
            ),
          Messages: ({ payload }) =>
            payload.messages?.length ? (
              <Folded summary={payload.topics?.join(", ") || "Messages"}>
                <Json value={payload.messages} name="messages" />
              </Folded>
            ) : (
              "none"
            ),
        }}
      />
      {lookedTo > 1 && (
        <p>
          <Link to="transactions" with={{ ...parameters, before: lookedTo - 1 }}>
            Older transactions
          </Link>
        </p>
      )}
      <CommandLine
        command={shell`bowline events list --tenant ${stream.tenant_id} --store ${stream.store_id} --event-type ${PROCESSED}`}
        url={address("ves/events", { ...stream, event_type: PROCESSED })}
      />
    </>
  ),
});

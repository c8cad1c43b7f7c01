// The agents that this node hosts: the ones that need an operator, the figures of each, and the deployment of a new one.

import { address, get, post } from "../../api/client";
import type { Schema } from "../../api/types";
import { page, reload, type Visit } from "../../frame/page";
import { bytes, count, millis, some } from "../../ui/format";
import { Action, confirmed, Field, Filters, Select } from "../../ui/forms";
import { Facts, Pages, Table } from "../../ui/lists";
import { CommandLine, Empty, Heading, Link, Sentence, State, Time } from "../../ui/values";
import { Deployment } from "./deployments";
import { AverageTime, SLOW_MS, STATES, statesTold } from "./figures";

const PAGE = 50;
/** Agents that are compared for an order. */
const ORDERED_MAX = 1_000;
/** Seconds in which a growing share of the messages is handled, after they were held back. */
const RAMP_SECS = 60;
const ORDERS = [
  ["", "deployment order"],
  ["slow", "slowest first"],
  ["full", "fullest mailbox first"],
  ["large", "most memory first"],
  ["failing", "most failures first"],
] as const;
/** What an order compares; the largest comes first. */
const COMPARED = new Map<string | undefined, (one: Schema["Agent"]) => number>([
  ["slow", (one) => one.latency_ms.p99],
  ["full", (one) => one.mailbox.messages / one.mailbox.messages_max],
  ["large", (one) => one.memory_bytes],
  ["failing", (one) => one.messages_failed],
]);

/** A page of agents. For an order all of them are compared, up to a limit. */
async function listed(visit: Visit): Promise<Schema["AgentPage"] & { isCut?: boolean }> {
  const { state, capability, order } = visit.parameters;
  const compared = COMPARED.get(order);
  if (compared === undefined) return get("agents", { state, capability, cursor: visit.parameters.cursor, limit: PAGE }, visit);
  const all: Schema["Agent"][] = [];
  let cursor: number | undefined;
  do {
    const { data, next } = await get("agents", { state, capability, cursor, limit: 100 }, visit);
    all.push(...data);
    cursor = next ?? undefined;
  } while (cursor !== undefined && all.length < ORDERED_MAX);
  return { data: all.sort((left, right) => compared(right) - compared(left)).slice(0, PAGE), isCut: cursor !== undefined };
}

export const agents = page({
  title: "Agents",
  everySecs: ({ order }) => (order ? 15 : 3),
  async load(visit) {
    const [list, who] = await Promise.all([listed(visit), get("/session", {}, visit)]);
    const isAdmin = who.permissions.includes("admin");
    return { list, isAdmin, node: isAdmin && who.tenant_id == null ? await get("agent-node", {}, visit) : undefined };
  },
  View: ({ data: { list, isAdmin, node }, parameters }) => (
    <>
      <Heading text="Agents" />
      {node && <Node {...node} />}
      <Filters to="agents">
        <Select label="State" name="state" options={["", ...Object.keys(STATES)]} value={parameters.state} />
        <Field label="Capability" name="capability" value={parameters.capability} />
        <Select label="Order" name="order" options={ORDERS} value={parameters.order} />
      </Filters>
      <Table
        caption="Agents"
        rows={list.data}
        keyOf={(one) => one.agent_id}
        empty="No matching agents."
        columns={{
          Name: (one) => (
            <Link to="agent" with={{ id: one.agent_id }}>
              {one.name}
            </Link>
          ),
          State: (one) => <State is={one.state} />,
          Mailbox: (one) => `${count(one.mailbox.messages)} of ${count(one.mailbox.messages_max)}`,
          "Mean latency": (one) => <AverageTime of={one} />,
          "p99 latency": (one) => millis(one.latency_ms.p99),
          Memory: (one) => bytes(one.memory_bytes),
          Handled: (one) => count(one.messages_handled),
          Failed: (one) => count(one.messages_failed),
          Version: (one) => one.version,
        }}
      />
      {list.data.length > 0 && <Legend agents={list.data} />}
      {list.isCut && <Empty>Only the first {count(ORDERED_MAX)} agents were compared.</Empty>}
      <Pages to="agents" parameters={parameters} next={list.next} />
      {isAdmin && (
        <>
          <h2>Deploy an agent</h2>
          <Deployment />
        </>
      )}
      <CommandLine
        command="bowline agent list"
        url={address("agents", { state: parameters.state, capability: parameters.capability })}
      />
    </>
  ),
});

function Legend({ agents: shown }: { agents: Schema["Agent"][] }) {
  return (
    <ul class="parts detail">
      {[...new Set(shown.map(({ state }) => state))].map((state) => (
        <li>
          <strong>{state}</strong>: {STATES[state]}
        </li>
      ))}
      <li>
        <strong>slow</strong>: Mean latency is above {SLOW_MS} ms.
      </li>
    </ul>
  );
}

/** All agents together, for those who may act on all of them. */
function Node(node: Schema["AgentNode"]) {
  const { agents: all, mailboxes, memory, letters, breaker } = node;
  const flow = node.is_stopped ? "stopped" : node.is_draining ? "draining" : breaker.state === "closed" ? "running" : "paused";
  const turn = (verb: string, question: string, cost: string, request: () => Promise<unknown>) => (
    <Action
      key={verb}
      text={`${verb}…`}
      dangerous={verb.startsWith("Stop")}
      run={async () => {
        if (await confirmed(question, cost, verb)) await request().then(reload);
      }}
    />
  );
  return (
    <>
      {node.store.stuck && (
        <p class="problem">
          <Sentence text={node.store.stuck} />
        </p>
      )}
      <Facts
        of={{
          Agents: `${count(all.total)} of ${count(node.agents_max)}`,
          States: statesTold(all.by_state),
          Messages: (
            <>
              <State is={flow} />
              {flow === "paused" && (
                <>
                  {" "}
                  since <Time at={breaker.since} />: {breaker.admitted_percent} % admitted
                </>
              )}
            </>
          ),
          Queued: `${some(mailboxes.messages, "message", "messages")}, ${bytes(mailboxes.bytes)} of ${bytes(mailboxes.bytes_max)}`,
          "Agent memory": bytes(memory.agents_bytes),
          "Process memory": `${bytes(memory.used_bytes)} of ${bytes(memory.limit_bytes)}`,
          "p99 call latency": millis(node.latencies.handling.p99_us / 1_000),
          Undelivered: letters > 0 && <Link to="undelivered">{some(letters, "message", "messages")}</Link>,
        }}
      />
      <ul class="findings">
        {node.troubled.map((one) => (
          <li>
            <p>
              <Link to="agent" with={{ id: one.agent_id }}>
                {one.agent}
              </Link>{" "}
              <State is="error" /> <Sentence text={one.told} />
            </p>
          </li>
        ))}
      </ul>
      <div class="actions">
        {breaker.state === "open"
          ? turn("Resume messaging", "Resume messaging?", `Traffic ramps up to 100% over ${RAMP_SECS} seconds.`, () =>
              post("agent-node/breaker", {}, { state: "closed", ramp_secs: RAMP_SECS }),
            )
          : turn(
              "Pause messaging",
              "Pause messaging for all agents?",
              "Messages stay queued. A full mailbox rejects new messages.",
              () => post("agent-node/breaker", {}, { state: "open" }),
            )}
        {node.is_stopped
          ? turn("Start all agents", `Start all ${count(all.total)} agents?`, "Queued messages are processed immediately.", () =>
              post("agent-node/start", {}),
            )
          : turn(
              "Stop all agents",
              `Stop all ${count(all.total)} agents of this node now?`,
              "In-flight calls finish. Messages stay queued until the agents are started again.",
              () => post("agent-node/stop", {}),
            )}
      </div>
    </>
  );
}

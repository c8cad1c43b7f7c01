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
  ["", "as they were deployed"],
  ["slow", "the slowest first"],
  ["full", "the fullest mailbox first"],
  ["large", "the most memory first"],
  ["failing", "the most failures first"],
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
        empty="No agent matches."
        columns={{
          Name: (one) => (
            <Link to="agent" with={{ id: one.agent_id }}>
              {one.name}
            </Link>
          ),
          State: (one) => <State is={one.state} />,
          Mailbox: (one) => `${count(one.mailbox.messages)} of ${count(one.mailbox.messages_max)}`,
          "Average time of a message": (one) => <AverageTime of={one} />,
          "99 of 100 within": (one) => millis(one.latency_ms.p99),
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
        <strong>slow</strong>: A message takes it more than {SLOW_MS} ms on average.
      </li>
    </ul>
  );
}

/** All agents together, for those who may act on all of them. */
function Node(node: Schema["AgentNode"]) {
  const { agents: all, mailboxes, memory, letters, breaker } = node;
  const flow = node.is_stopped ? "stopped" : node.is_draining ? "draining" : breaker.state === "closed" ? "running" : "held back";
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
      {node.store.stuck && <p class="problem">{node.store.stuck}</p>}
      <Facts
        of={{
          Agents: `${count(all.total)} of ${count(node.agents_max)}`,
          States: statesTold(all.by_state),
          Messages: (
            <>
              <State is={flow} />
              {flow === "held back" && (
                <>
                  {" "}
                  since <Time at={breaker.since} />: {breaker.admitted_percent} % pass
                </>
              )}
            </>
          ),
          Waiting: `${count(mailboxes.messages)}, ${bytes(mailboxes.bytes)} of ${bytes(mailboxes.bytes_max)}`,
          "Memory of agents": bytes(memory.agents_bytes),
          "Memory of the process": `${bytes(memory.used_bytes)} of ${bytes(memory.limit_bytes)}`,
          "A call, 99 of 100 within": millis(node.latencies.handling.p99_us / 1_000),
          "Given up": letters > 0 && <Link to="undelivered">{some(letters, "message", "messages")}</Link>,
        }}
      />
      <ul class="findings">
        {node.troubled.map((one) => (
          <li>
            <p>
              <Link to="agent" with={{ id: one.agent_id }}>
                {one.agent}
              </Link>{" "}
              <State is="wrong" /> <Sentence text={one.told} />
            </p>
          </li>
        ))}
      </ul>
      <div class="actions">
        {breaker.state === "open"
          ? turn(
              "Let messages through",
              "Let messages through?",
              `A growing share is handled, and all after ${RAMP_SECS} seconds.`,
              () => post("agent-node/breaker", {}, { state: "closed", ramp_secs: RAMP_SECS }),
            )
          : turn(
              "Hold messages back",
              "Hold all messages back?",
              "They wait in their mailboxes, and none is lost. A full mailbox refuses further ones.",
              () => post("agent-node/breaker", {}, { state: "open" }),
            )}
        {node.is_stopped
          ? turn("Start all agents", `Start all ${count(all.total)} agents?`, "They handle at once what waits for them.", () =>
              post("agent-node/start", {}),
            )
          : turn(
              "Stop all agents",
              `Stop all ${count(all.total)} agents of this node now?`,
              "Calls under way finish. Messages wait until the agents are started again.",
              () => post("agent-node/stop", {}),
            )}
      </div>
    </>
  );
}

// The agents that this node hosts: the ones that need an operator, the figures of each, and the deployment of a new
// one.

import { address, ask } from "./api.js";
import { deployment } from "./deploy.js";
import { action, confirmed, el, elsewhere, facts, field, fill, isInUse, link, select, state, table, time } from "./dom.js";
import { bytes, count, some } from "./home.js";
import { millis, ofAgents } from "./hosted.js";
import { search } from "./line.js";
import { every } from "./live.js";

const PAGE = 50;
const EVERY_SECS = 3;
/** Agents that are compared for an order, by pages of a hundred, and seconds until that is done again. */
const ORDERED_MAX = 1_000;
const ORDERED_EVERY_SECS = 15;
/** Seconds in which a growing share of the messages is handled, after they were held back. */
const RAMP_SECS = 60;
const STATES = ["", "running", "loaded", "draining", "suspended", "stopped", "failed"].map((word) => [word, word || "any"]);
const ORDERS = [
  ["", "as they were deployed"], ["slow", "the slowest first"], ["full", "the fullest mailbox first"],
  ["large", "the most memory first"], ["failing", "the most failures first"],
];
/** What an order compares; the largest comes first. */
const COMPARED = {
  slow: (one) => one.latency_ms.p99,
  full: (one) => one.mailbox.messages / one.mailbox.messages_max,
  large: (one) => one.memory_bytes,
  failing: (one) => one.messages_failed,
};
const COLUMNS = ["Name", "State", "Waiting", "Takes", "99 of 100 within", "Memory", "Handled", "Failed", "Version"];

export function agents({ parameters, signal }) {
  return ofAgents("Agents", async () => {
    const { state: wanted, capability, order, cursor } = parameters;
    const chosen = { state: wanted, capability, order };
    const list = el("div");
    const load = async (visible) => {
      const { data, next, isCut } = await found({ state: wanted, capability, cursor }, order, visible);
      if (isInUse(list)) return;
      fill(
        list, agentTable(data),
        isCut && el("p", { class: "quiet" }, `Only the first ${count(ORDERED_MAX)} agents were compared.`),
        el("nav", { class: "pages", "aria-label": "Pages" },
          cursor && link("First page", "agents", chosen), next && link("Next page", "agents", { ...chosen, cursor: next })),
      );
    };
    const [, who] = await Promise.all([load(signal), ask("/session", { signal })]);
    every(order ? ORDERED_EVERY_SECS : EVERY_SECS, signal, (visible) => load(visible).catch(() => undefined), true);
    const isOperator = who.tenant_id === null && who.permissions.includes("admin");
    return {
      title: "Agents",
      content: [
        el("h1", {}, "Agents"),
        el("p", {}, link("Conversations", "conversations"), " · ", link("Tasks", "tasks"), " · ",
          link("Cascades of failures", "cascades"), " · ", link("Messages that were given up", "undelivered"), " · ",
          link("Deployments", "deployments")),
        isOperator && (await nodeOf(signal)),
        search("agents", [
          select("State", "state", STATES, wanted), field("Capability", "capability", capability), select("Order", "order", ORDERS, order),
        ]),
        list,
        who.permissions.includes("admin") && [el("h2", {}, "Deploy an agent"), await deployment(signal)],
        elsewhere("bowline agent list", address("agents", { state: wanted, capability })),
      ],
    };
  });
}

/** A page of agents. For an order all of them are compared, up to a limit. */
async function found(query, order, signal) {
  if (!Object.hasOwn(COMPARED, order ?? "")) return ask("agents", { query: { ...query, limit: PAGE }, signal });
  const all = [];
  let cursor;
  do {
    const { data, next } = await ask("agents", { query: { ...query, cursor, limit: 100 }, signal });
    all.push(...data);
    cursor = next;
  } while (cursor !== null && all.length < ORDERED_MAX);
  all.sort((left, right) => COMPARED[order](right) - COMPARED[order](left));
  return { data: all.slice(0, PAGE), next: null, isCut: cursor !== null };
}

function agentTable(data) {
  const rows = data.map((one) => [
    link(one.name, "agent", { id: one.agent_id }), state(one.state),
    `${count(one.mailbox.messages)} of ${count(one.mailbox.messages_max)}`, millis(one.latency_ms.average), millis(one.latency_ms.p99),
    bytes(one.memory_bytes), count(one.messages_handled), count(one.messages_failed), String(one.version),
  ]);
  return table("Agents", COLUMNS, rows, "No agent matches.");
}

/** All agents together, for those who may act on all of them. */
async function nodeOf(signal) {
  const section = el("section", { "aria-labelledby": "agent-node" });
  const load = async (visible) => {
    const node = await ask("agent-node", { signal: visible });
    if (isInUse(section)) return;
    fill(section, el("h2", { id: "agent-node" }, "All of them"), nodeFacts(node), troubles(node), switches(node, load, signal));
  };
  await load(signal);
  every(EVERY_SECS, signal, (visible) => load(visible).catch(() => undefined), true);
  return section;
}

function nodeFacts(node) {
  const { agents: all, mailboxes, memory, letters, latencies, store } = node;
  const states = Object.entries(all.by_state).filter(([, number]) => number > 0).map(([name, number]) => `${count(number)} ${name}`);
  return [
    store.stuck && el("p", { class: "problem" }, store.stuck),
    facts([
      ["Agents", `${count(all.total)} of ${count(node.agents_max)}`], ["States", states.join(", ")], ["Messages", flowOf(node)],
      ["Waiting", `${count(mailboxes.messages)}, ${bytes(mailboxes.bytes)} of ${bytes(mailboxes.bytes_max)}`],
      ["Memory of agents", bytes(memory.agents_bytes)],
      ["Memory of the process", `${bytes(memory.used_bytes)} of ${bytes(memory.limit_bytes)}`],
      ["A call, 99 of 100 within", millis(latencies.handling.p99_us / 1_000)],
      ["Given up", letters > 0 && link(some(letters, "message", "messages"), "undelivered")],
    ]),
  ];
}

/** Whether messages are handled. */
function flowOf({ is_stopped: isStopped, is_draining: isDraining, breaker }) {
  if (isStopped) return state("stopped");
  if (isDraining) return state("draining");
  if (breaker.state === "closed") return state("running");
  return [state("held back"), ` since `, time(breaker.since), `: ${breaker.admitted_percent} % pass`];
}

function troubles({ troubled }) {
  if (troubled.length === 0) return undefined;
  return el("ul", { class: "findings" }, troubled.map((one) => el("li", {},
    el("p", {}, link(one.agent, "agent", { id: one.agent_id }), " ", state("wrong"), ` ${one.told}`))));
}

/** What an operator does when everything goes wrong: for each switch its verb, its question and what it will cost. */
function switches({ is_stopped: isStopped, breaker }, load, signal) {
  const turn = (path, body, [verb, question, cost], attributes) => action(`${verb}…`, async () => {
    if (!(await confirmed(question, cost, verb))) return undefined;
    await ask(`agent-node/${path}`, { method: "POST", body });
    // The switches are drawn anew, so the pressed one gives up the focus first.
    document.activeElement?.blur();
    await load(signal);
    return undefined;
  }, attributes);
  const flow = breaker.state === "open"
    ? turn("breaker", { state: "closed", ramp_secs: RAMP_SECS }, [
      "Let messages through", "Let messages through?", `A growing share is handled, and all after ${RAMP_SECS} seconds.`,
    ])
    : turn("breaker", { state: "open" }, [
      "Hold messages back", "Hold all messages back?", "They wait in their mailboxes, and none is lost. A full mailbox refuses further ones.",
    ]);
  const work = isStopped
    ? turn("start", undefined, ["Start all agents", "Start all agents?", "They handle at once what waits for them."])
    : turn("stop", undefined, [
      "Stop all agents", "Stop all agents of this node now?", "Calls under way finish. Messages wait until the agents are started again.",
    ], { class: "dangerous" });
  return el("p", { class: "actions" }, flow, work);
}

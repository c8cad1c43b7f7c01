// Outside chains: EVM chains with their lag, reorganizations and last events, and the Casper network with its nodes and gaps.

import { address, ask } from "./api.js";
import { anchoring } from "./anchors.js";
import { blockTime } from "./blocks.js";
import { action, confirmed, el, elsewhere, facts, field, fill, id, isInUse, link, state, table, time } from "./dom.js";
import { count } from "./home.js";
import { search } from "./line.js";
import { every } from "./live.js";

const PAGE = 20;
const EVERY_SECS = 5;
const COLUMNS = ["Chain", "State", "On the line", "Behind", "Reorganizations", "Endpoints", "Problem"];

export async function chains({ parameters, signal }) {
  const { chain, type, agent, text, page } = parameters;
  const query = { chainId: chain, eventType: type, agentId: agent, search: text, page, limit: PAGE };
  const list = el("div");
  const load = async (visible) => {
    const { data } = await ask("indexer/status", { signal: visible });
    if (!isInUse(list)) fill(list, table("Chains", COLUMNS, data.chains.map(chainRow), "This node reads no EVM chain: indexer.chains of its settings names them."));
  };
  const [{ data: events, pagination }] = await Promise.all([ask("events", { query, signal }), load(signal)]);
  every(EVERY_SECS, signal, (visible) => load(visible).catch(() => undefined), true);
  const rows = events.map((event) => [
    blockTime(event.timestamp), [event.event_type, event.retracted && [" ", state("taken back")]], String(event.chain_id),
    link(String(event.block_number), "block", { chain: event.chain_id, number: event.block_number }),
    event.transaction_hash ? link(event.transaction_hash.slice(0, 12), "transaction", { chain: event.chain_id, hash: event.transaction_hash }) : "none",
    String(event.agent_id ?? ""), link(String(event.sequence_number), "event", { id: event.id }),
  ]);
  const at = Number(page ?? 1);
  return {
    title: "Chains",
    content: [
      el("h1", {}, "Chains"),
      list,
      el("p", {}, link("The Casper network", "casper")),
      el("h2", {}, "What happened on them"),
      search("chains", [
        field("Chain", "chain", chain, { inputmode: "numeric", pattern: "[0-9]+" }), field("Event type", "type", type), field("Agent", "agent", agent),
        field("Text, such as a hash", "text", text),
      ]),
      table("Events of chains, the newest first", ["Time", "Event type", "Chain", "Block", "Transaction", "Agent", "Number"], rows, "No event matches."),
      !pagination.is_complete && el("p", { class: "quiet" }, `${count(pagination.looked_at)} events were looked at; there may be older ones.`),
      el("nav", { class: "pages", "aria-label": "Pages" },
        at > 1 && link("Newer events", "chains", { ...parameters, page: at - 1 }),
        pagination.has_more && link("Older events", "chains", { ...parameters, page: at + 1 })),
      el("h2", {}, "Anchors"),
      anchoring(signal),
      elsewhere("bowline indexer status", address("indexer/status")),
    ],
  };
}

function chainRow(chain) {
  const { chain_id: number, name, stream, block, lag_blocks: lag, eta_secs: eta, generation, endpoints = [], stopped, last_error: error } = chain;
  return [
    link(name ?? String(number), "events", stream), state(chain.state), block === null ? "nothing yet" : `block ${count(block)}`,
    lag === undefined || lag === null ? "unknown" : [`${count(lag)} blocks`, eta > 0 && `, ${count(eta)} s`], count(generation),
    endpoints.map((endpoint) => el("div", {}, endpoint.name, " ", state(endpoint.breaker))), stopped ?? error ?? "none",
  ];
}

export async function casper({ signal }) {
  const heading = el("h1", {}, "The Casper network");
  let found;
  try {
    found = await ask("casper/status", { signal });
  } catch (error) {
    if (error.status !== 501) throw error;
    const told = "This node follows no Casper network: casper.network and casper.nodes of its settings name one.";
    return { title: "Casper", content: [heading, el("p", { class: "empty" }, told)] };
  }
  const { network, tenant_id, store_id, events, last_event_secs: age, blocks, payloads, nodes } = found;
  const rows = nodes.map((node) => [node.node, state(node.state), time(node.last_event_at), node.problem ?? "none"]);
  const backfill = async () => {
    const cost = "The nodes are asked for each missing block now. A block that no node has stays missing.";
    if (!(await confirmed("Ask for the missing blocks?", cost, "Ask"))) return undefined;
    await ask("casper/backfill", { method: "POST" });
    return "The nodes are asked.";
  };
  return {
    title: "Casper",
    content: [
      heading,
      facts([
        ["Network", network], ["Events", link(count(events), "events", { tenant_id, store_id })], ["Last event", age !== null && `${count(age)} s ago`],
        ["Blocks", blocks.highest !== null && `${count(blocks.lowest)} to ${count(blocks.highest)}`],
        ["Events without a payload", payloads.removed > 0 && count(payloads.removed)],
      ]),
      el("h2", {}, "Nodes"),
      table("Nodes", ["Node", "State", "Last event", "Problem"], rows, "The settings name no node."),
      el("h2", {}, "Missing blocks"),
      table("Gaps", ["From", "To"], blocks.gaps.map((gap) => [count(gap.from), count(gap.to)]), "No block is missing between the first and the last."),
      blocks.gaps.length > 0 && action("Ask for them…", backfill),
      el("h2", {}, "Blocks and transactions"),
      el("p", {}, link("Transactions, accounts and messages", "transactions", { tenant_id, store_id }), " · ", link("Blocks", "events", { tenant_id, store_id, event_type: "BlockAdded" })),
      elsewhere("bowline casper status", address("casper/status")),
    ],
  };
}

// The node's own chain of contracts: its state, its newest blocks, its contracts, and one block.

import { address, ask, bodyWith } from "./api.js";
import { action, confirmed, el, elsewhere, facts, fill, id, isInUse, link, state, table, time } from "./dom.js";
import { count, duration, some } from "./home.js";
import { every } from "./live.js";

const BLOCKS = 20;
const CONTRACTS = 50;
const TRANSACTIONS = 100;
const LETTERS = 20;
const EVERY_SECS = 2;
const COLUMNS = ["Block", "Time", "Transactions", "Gas", "Hash"];

/** The result of a method of the chain. The parameters are an object, or JSON as a text. */
export async function rpc(method, params, signal) {
  const text = typeof params === "string" ? params : JSON.stringify(params);
  const body = bodyWith({ jsonrpc: "2.0", id: 1, method: `accumen.${method}` }, "params", text);
  const { result, error } = await ask("/rpc", { method: "POST", body, signal });
  if (error) throw new Error(error.message);
  return result;
}

/** A page about the chain; `run` makes it. A node without a chain says what to do. */
export async function ofChain(title, run) {
  try {
    return await run();
  } catch (error) {
    if (error.code !== "SUBSYSTEM_DISABLED") throw error;
    return { title, content: [el("h1", {}, title), el("p", { class: "empty" }, `${error.message}.`)] };
  }
}

/** A whole number of any size. */
export function whole(value) {
  return BigInt(value ?? 0).toLocaleString();
}

/** Nanoseconds since 1970. */
function ofNanos(value) {
  return time(new Date(Number(value) / 1e6).toISOString());
}

export function ledger({ parameters, signal }) {
  return ofChain("The chain of contracts", async () => {
    const { cursor, after } = parameters;
    const [figures, blocks] = [el("div"), el("div")];
    const load = async (visible) => {
      const [now, list] = await Promise.all([
        ask("chain/status", { signal: visible }), ask("chain/blocks", { query: { cursor, limit: BLOCKS }, signal: visible }),
      ]);
      if (!isInUse(figures)) fill(figures, figuresOf(now));
      if (isInUse(blocks)) return;
      fill(
        blocks, table("Blocks, the newest first", COLUMNS, list.data.map(blockRow), "The chain has no block yet."),
        el("nav", { class: "pages", "aria-label": "Pages of blocks" },
          cursor && link("The newest blocks", "ledger"), list.next && link("Older blocks", "ledger", { cursor: list.next })),
      );
    };
    await load(signal);
    every(EVERY_SECS, signal, (visible) => load(visible).catch(() => undefined), true);
    const found = await rpc("listContracts", { after, limit: CONTRACTS }, signal);
    const rows = found.contracts.map((one) => [
      link(one.addr, "contract", { address: one.addr }), state(one.paused ? "paused" : "active"),
      `${one.activeVersion} of ${one.versions}`, account(one.owner), id(one.wasmHash, 12),
    ]);
    return {
      title: "The chain of contracts",
      content: [
        el("h1", {}, "The chain of contracts"), figures,
        el("h2", {}, "Blocks"), blocks, elsewhere("bowline chain blocks", address("chain/blocks", { cursor, limit: BLOCKS })),
        el("h2", {}, "Contracts"),
        table("Contracts by address", ["Contract", "State", "Version", "Owner", "SHA-256 of the code"], rows, "No contract is deployed."),
        el("nav", { class: "pages", "aria-label": "Pages of contracts" },
          found.next && link("Further contracts", "ledger", { after: found.next })),
        elsewhere("bowline chain status", address("chain/status")),
      ],
    };
  });
}

function blockRow(one) {
  const block = link(count(one.height), "ledger-block", { height: one.height });
  return [block, ofNanos(one.time), count(one.txCount), whole(one.gasUsed), id(one.hash, 12)];
}

/** An account that leads to its page. */
export function account(key) {
  return key ? link(`${key.slice(0, 12)}…`, "account", { account: key }) : "unknown";
}

function figuresOf(now) {
  const { mempool: pool, execution, bridge } = now;
  const peers = now.peers.map((peer) => [peer.url, peer.height === null ? "unknown" : count(peer.height), peer.problem ?? "none"]);
  const aside = now.set_aside.map((one) => [id(one.transaction, 16), one.contract ?? "none", one.problem, count(one.height)]);
  return [
    now.problem && el("p", { class: "problem" }, now.problem),
    facts([
      ["Chain", now.chain_id], ["This node", [state(now.running ? "running" : "stopped"), ` as ${now.mode}`]],
      ["Last block", `${count(now.height)}, ${duration(now.last_block_age_secs)} ago`],
      ["Behind", now.lag > 0 && some(now.lag, "block", "blocks")],
      ["Transactions", `${count(now.totals.transactions)}, ${count(now.totals.transactions_failed)} failed`],
      ["Waiting", `${count(pool.size)} of ${count(pool.max_size)}, of ${some(pool.accounts, "account", "accounts")}`],
      ["Oldest of them", pool.oldest_age_secs !== null && `${duration(pool.oldest_age_secs)} old`],
      ["Lowest gas price", whole(pool.price_min)],
      ["A transaction takes", `${execution.average_execution_ms.toFixed(2)} ms on average`],
      ["On the line", link("as events", "events", { tenant_id: now.tenant_id, store_id: now.store_id })],
    ]),
    peers.length > 0 && table("Other nodes of the chain", ["Node", "Last block", "Problem"], peers),
    aside.length > 0 && table("Transactions that were set aside", ["Transaction", "Contract", "Problem", "Block"], aside),
    el("h2", {}, "Bridge to the outside ledger"),
    bridge.enabled ? outside(bridge) : el("p", { class: "empty" }, "It is off."),
  ];
}

function outside(bridge) {
  return [
    facts([
      ["State", state(bridge.connected ? "connected" : "wrong")],
      ["Waiting", count(bridge.pending + bridge.staged + bridge.submitting)], ["Written", count(bridge.submitted)],
      ["Last block there", bridge.last_anchor_height !== null && count(bridge.last_anchor_height)],
      ["Credits", bridge.credits !== null && whole(bridge.credits)], ["Last problem", bridge.last_error],
      ["Given up", bridge.failed > 0 && count(bridge.failed)],
    ]),
    bridge.failed > 0 && action("Show what was given up", letters),
  ];
}

async function letters() {
  const { data } = await ask("chain/bridge/letters", { query: { limit: LETTERS } });
  const again = async ({ id: letter }) => {
    const cost = "Later writes to the same account may be done already, and this one then comes after them.";
    if (!(await confirmed("Send this write again?", cost, "Send"))) return undefined;
    const { is_sent_again: isSent } = await ask("chain/bridge/retry", { method: "POST", body: { id: letter } });
    return isSent ? "It is sent again." : "It is there no more.";
  };
  const rows = data.map((one) => [one.account, one.problem, action("Send again…", () => again(one))]);
  return table("Writes that the ledger refused", ["Account", "Problem", ""], rows, "None any more.");
}

export function ledgerBlock({ parameters, signal }) {
  return ofChain("A block", async () => {
    const [height, offset] = [Number(parameters.height), Number(parameters.offset ?? 0)];
    const block = await rpc("getBlock", { height, offset, limit: TRANSACTIONS }, signal);
    const to = (other) => link(`Block ${count(other)}`, "ledger-block", { height: other });
    return {
      title: `Block ${count(height)}`,
      content: [
        el("h1", {}, `Block ${count(height)} of the chain of contracts`),
        facts([
          ["Time", ofNanos(block.time)], ["Transactions", count(block.txCount)], ["Gas", whole(block.gasUsed)],
          ["Hash", id(block.hash, 16)], ["Root of the state", id(block.stateRoot, 16)], ["Sequencer", id(block.sequencer, 16)],
        ]),
        el("p", {}, height > 0 && [to(height - 1), " · "], to(height + 1), " · ", link("The newest blocks", "ledger")),
        transactionTable(block.transactions),
        el("nav", { class: "pages", "aria-label": "Pages" },
          block.next !== null && link("Further transactions", "ledger-block", { height, offset: block.next })),
        elsewhere(`bowline chain block ${height}`),
      ],
    };
  });
}

function transactionTable(transactions) {
  const rows = transactions.map((one) => [
    link(`${one.hash.slice(0, 12)}…`, "ledger-transaction", { hash: one.hash }), [one.action, one.entry && ` ${one.entry}`],
    one.contract ? link(one.contract, "contract", { address: one.contract }) : one.to ? account(one.to) : "none",
    account(one.sender), one.amount === undefined ? "none" : whole(one.amount),
  ]);
  return table("Transactions in their order", ["Transaction", "Does", "To", "Sender", "Tokens"], rows, "It has no transaction.");
}

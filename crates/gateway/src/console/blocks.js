// Blocks and transactions of outside chains, as far as the line has them: the events of an EVM block or transaction, and a Casper network's
// transactions by account and by the topics of its contracts' messages.

import { address, ask } from "./api.js";
import { el, elsewhere, facts, field, id, json, link, state, table, time } from "./dom.js";
import { count } from "./home.js";
import { eventsUpTo, search } from "./line.js";

/** Events of one block or transaction that are shown; the API has no longer page. */
const LIMIT = 100;
const PROCESSED = "TransactionProcessed";

/** Seconds since 1970, as EVM chains tell them, or the text of a Casper block. */
export function blockTime(timestamp) {
  const isText = typeof timestamp === "string" && !/^\d+$/.test(timestamp);
  return time(isText || !timestamp ? timestamp : new Date(Number(timestamp) * 1_000).toISOString());
}

/** The events of a page, each with all that it says. */
function logs(events, pagination) {
  const shown = events.map((event) => {
    const { id: event_id, event_type, log_index, sequence_number, retracted } = event;
    return el("section", { class: "card" },
      el("h3", {}, `${log_index ?? ""} ${event_type} `, retracted && state("taken back")),
      el("p", {}, link(`Event ${sequence_number}`, "event", { id: event_id }), event.registry && ` of ${event.registry}`),
      json(event, `${event_type} ${sequence_number}`));
  });
  return [
    shown.length > 0 ? shown : el("p", { class: "empty" }, "The line has no event of it."),
    !pagination.is_complete && el("p", { class: "quiet" }, `The latest ${count(pagination.looked_at)} events were looked at; it may have older ones.`),
  ];
}

const byPlace = (left, right) => Number(left.log_index ?? 0) - Number(right.log_index ?? 0);

export async function block({ parameters, signal }) {
  const { chain, number } = parameters;
  const query = { chainId: chain, where: `block_number=${number}`, limit: LIMIT };
  const { data, pagination } = await ask("events", { query, signal });
  const [first] = data;
  const transactions = [...new Set(data.map((event) => event.transaction_hash))].filter(Boolean);
  const to = (other) => link(`Block ${other}`, "block", { chain, number: other });
  return {
    title: `Block ${number}`,
    content: [
      el("h1", {}, `Block ${number} of chain ${chain}`),
      facts([["Time", first && blockTime(first.timestamp)], ["Hash", first && id(first.block_hash, 16)]]),
      el("p", {}, Number(number) > 0 && [to(Number(number) - 1), " · "], to(Number(number) + 1)),
      el("h2", {}, "Transactions"),
      transactions.length > 0
        ? el("ul", {}, transactions.map((hash) => el("li", {}, link(`${hash.slice(0, 18)}…`, "transaction", { chain, hash }))))
        : el("p", { class: "empty" }, "The line has none: it has those with events of the contracts that are followed."),
      el("h2", {}, "Events"),
      logs(data.sort(byPlace), pagination),
      elsewhere(undefined, address("events", query)),
    ],
  };
}

export async function transaction({ parameters, signal }) {
  const { chain, hash } = parameters;
  // Wallets and explorers write hashes with letters of any case.
  const query = { chainId: chain, search: hash, limit: LIMIT };
  const { data, pagination } = await ask("events", { query, signal });
  const own = data.filter((event) => String(event.transaction_hash).toLowerCase() === hash.toLowerCase());
  const [first] = own;
  return {
    title: "A transaction",
    content: [
      el("h1", {}, `Transaction ${hash.slice(0, 18)}…`),
      facts([
        ["Hash", id(hash, 66)], ["Chain", chain], ["Time", first && blockTime(first.timestamp)],
        ["Block", first && link(String(first.block_number), "block", { chain: first.chain_id, number: first.block_number })],
      ]),
      el("h2", {}, "Events"),
      logs(own.sort(byPlace), pagination),
      elsewhere(undefined, address("events", query)),
    ],
  };
}

/** A Casper network's transactions, newest first: of one account, or with a contract's messages under a topic. */
export async function transactions({ parameters, signal }) {
  const { tenant_id, store_id, account, topic } = parameters;
  const stream = { tenant_id, store_id };
  const { head_sequence: head } = await ask("ves/head", { query: stream, signal });
  const last = Math.min(Number(parameters.before ?? head), head);
  const has = (list, text) => (list ?? []).some((one) => String(one).toLowerCase().includes(text.toLowerCase()));
  const fits = ({ payload }) =>
    (account === undefined || has([payload?.account, ...(payload?.recipients ?? [])], account)) && (topic === undefined || has(payload?.topics, topic) || has(payload?.contracts, topic));
  const { found, lookedTo } = await eventsUpTo(stream, last, { event_type: PROCESSED }, signal, fits);
  const rows = found.map(({ payload, sequence_number, event_id, created_at, entity_id }) => [
    time(created_at), link(entity_id.slice(0, 12), "event", { ...stream, id: event_id }), id(payload?.account, 12),
    payload?.error_message ? [state("failed"), ` ${payload.error_message}`] : state("done"),
    payload?.amount ? [payload.amount, " motes to ", (payload.recipients ?? []).map((one) => [id(one, 12), " "])] : "none",
    (payload?.messages ?? []).length > 0 ? el("details", {}, el("summary", {}, payload.topics.join(", ")), json(payload.messages, `messages ${sequence_number}`)) : "none",
  ]);
  const lowest = found.at(-1)?.sequence_number ?? lookedTo;
  return {
    title: "Casper transactions",
    content: [
      el("h1", {}, "Casper transactions"),
      search("transactions", [field("Account", "account", account), field("Topic or contract of a message", "topic", topic)], stream),
      table("Transactions, the newest first", ["Time", "Transaction", "Account", "Outcome", "Transfers", "Messages"], rows, "No transaction matches."),
      el("nav", { class: "pages", "aria-label": "Pages" }, lowest > 1 && link("Older transactions", "transactions", { ...parameters, before: lowest - 1 })),
      elsewhere(`bowline events list --tenant ${tenant_id} --store ${store_id} --event-type ${PROCESSED}`, address("ves/events", { ...stream, event_type: PROCESSED })),
    ],
  };
}

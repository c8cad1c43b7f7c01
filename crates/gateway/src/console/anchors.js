// A commitment on its way to an outside chain: every transaction that was sent for it, and how anchoring is doing as a whole.

import { address, ask } from "./api.js";
import { action, confirmed, el, elsewhere, facts, id, link, state, table, time } from "./dom.js";
import { count } from "./home.js";

const COLUMNS = ["Begun", "State", "Transaction", "Block", "Gas", "Signed", "Ended"];

export async function anchor({ parameters, signal }) {
  const path = `anchors/${encodeURIComponent(parameters.id)}`;
  const found = await ask(path, { signal });
  const stream = { tenant_id: found.tenant_id, store_id: found.store_id };
  const rows = found.attempts.map((one) => [
    time(one.created_at),
    [state(one.state), one.reason && ` ${one.reason}`],
    [id(one.tx_hash, 12), ` chain ${one.chain_id}, for ${count(one.commitments)}`],
    one.block_number === null ? "none" : String(one.block_number),
    one.gas_used === null ? `${count(one.gas_limit)} at most` : count(one.gas_used),
    one.transactions.length === 0 ? "elsewhere" : el("ol", {}, one.transactions.map((signed) => el("li", {}, time(signed.signed_at), ` at most ${signed.fee_max_wei} wei a unit`))),
    time(one.settled_at),
  ]);
  const compare = async () => {
    const check = await ask(`ves/anchor/${encodeURIComponent(parameters.id)}/verify`, { signal });
    if (!check.anchored_on_chain) return [state("wrong"), ` Contract ${check.contract} of chain ${check.chain_id} does not have it.`];
    return [state("valid"), ` Chain ${check.chain_id} has it, ${count(check.confirmations)} blocks deep.`];
  };
  return {
    title: "An anchor",
    content: [
      el("h1", {}, `Events ${found.sequence_start} to ${found.sequence_end} `, state(found.state)),
      facts([
        ["Committed", time(found.committed_at)], ["Merkle root", id(found.merkle_root, 12)], ["Commitment", id(found.batch_id)],
        ["Tenant", id(stream.tenant_id)], ["Store", id(stream.store_id)],
      ]),
      el("p", {}, link("All commitments of the stream", "commitments", stream)),
      action("Compare it with the chain", compare),
      el("h2", {}, "Attempts"),
      table("Attempts, the oldest first", COLUMNS, rows, "No transaction was sent for it yet."),
      elsewhere(`bowline anchors show ${found.batch_id}`, address(path)),
    ],
  };
}

/** How anchoring is doing, for administrators: they ask for it, since others may not. */
export function anchoring(signal) {
  const shown = async () => {
    const status = await ask("anchors/status", { signal });
    const { configured, chain_id: chain, contract, pending, under_way: underWay, anchored, trouble, blocked } = status;
    const rows = blocked.map((one) => [
      [id(one.stream.tenant_id), " ", id(one.stream.store_id)], one.code, one.message, time(one.since), action("Try it again…", () => retry(one.stream)),
    ]);
    return [
      facts([
        ["Anchors", configured ? `to contract ${contract} of chain ${chain}` : "are not set up on this node"],
        ["Commitments that wait", pending !== undefined && count(pending)], ["Under way", underWay !== undefined && count(underWay)],
        ["Anchored", anchored !== undefined && count(anchored)],
      ]),
      trouble && el("div", { class: "problem" }, el("strong", {}, trouble.code), el("p", {}, trouble.message), el("p", {}, trouble.fix)),
      table("Streams that are set aside", ["Stream", "Code", "Why", "Since", ""], rows, "No stream is set aside."),
    ];
  };
  return action("Show how anchoring is doing", shown);
}

async function retry(stream) {
  const cost = "Its commitments are sent to the chain again, which costs gas. If the cause is still there, it is set aside again.";
  if (!(await confirmed("Try this stream again?", cost, "Try again"))) return undefined;
  const { unblocked } = await ask("anchors/retry", { method: "POST", body: stream });
  return unblocked > 0 ? "It is tried again." : "It was not set aside any more.";
}

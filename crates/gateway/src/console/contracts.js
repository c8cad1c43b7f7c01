// Pages of the chain of contracts: a transaction with its history, a contract with its storage and a form for calls, an
// account.

import { address, ask, bodyWith } from "./api.js";
import { checkBlockReceipt } from "./chain_proofs.js";
import { checkHere } from "./check.js";
import { action, el, elsewhere, facts, field, id, json, link, save, state, table, values } from "./dom.js";
import { chapter } from "./event.js";
import { checkFiles } from "./evidence.js";
import { count, some } from "./home.js";
import { account, ofChain, rpc, whole } from "./ledger.js";

const RECEIPTS = 20;
/** Receipts of one block that are read to check one of them, and those of one request. */
const BLOCK_RECEIPTS_MAX = 10_000;
const READ_AT_ONCE = 1_000;
/** What a check of what the node says is held against: the person has named nothing. */
const UNKNOWN = { keys: [], roots: [], nodeKeys: new Map() };
const COLUMNS = ["Transaction", "Block", "Outcome", "Contract", "Sender", "Gas", "Events"];

export function ledgerTransaction({ parameters, signal }) {
  return ofChain("A transaction", async () => {
    const hash = String(parameters.hash).toLowerCase().replace(/^0x/, "");
    const path = `chain/transactions/${encodeURIComponent(hash)}/explain`;
    const [life, sent] = await Promise.all([ask(path, { signal }), rpc("getTx", { txHash: hash }, signal)]);
    const receipt = life.state === "included" ? await ask(`chain/receipts/${hash}`, { signal, allowed: [404] }) : undefined;
    const { transaction: one } = sent;
    return {
      title: "A transaction",
      content: [
        el("h1", {}, "A transaction ", receipt?.hash ? state(receipt.success ? "succeeded" : "failed") : state(life.state)),
        receipt?.error && el("p", { class: "problem" }, receipt.error),
        facts([
          ["Does", [one.action, one.entry && ` ${one.entry}`]],
          ["Contract", one.contract && link(one.contract, "contract", { address: one.contract })],
          ["Sender", account(one.sender)], ["To", one.to && account(one.to)], ["Tokens", one.amount !== undefined && whole(one.amount)],
          ["Block", sent.height !== undefined && link(count(sent.height), "ledger-block", { height: sent.height })],
          ["Gas", receipt?.hash ? `${whole(receipt.gasUsed)} of ${whole(one.gasLimit)}` : `${whole(one.gasLimit)} at most`],
          ["Fee", receipt?.hash && whole(receipt.fee)], ["Number of its sender", whole(one.nonce)], ["Hash", id(hash, 64)],
        ]),
        el("h2", {}, "Its life"),
        el("ol", { class: "steps" }, life.chapters.map(chapter)),
        receipt?.hash && [returned(receipt.return), reports(receipt.events), operations(receipt.operations), proof(receipt, signal)],
        elsewhere(`bowline chain explain ${hash}`, address(path)),
      ],
    };
  });
}

/** Bytes in hex, and as a text if they are one. */
function shownBytes(hex, name) {
  try {
    const bytes = Uint8Array.from(hex.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
    return json(new TextDecoder("utf-8", { fatal: true }).decode(bytes), name);
  } catch {
    return json(hex, name);
  }
}

function returned(hex) {
  return hex ? [el("h2", {}, "What it returned"), shownBytes(hex, "returned")] : undefined;
}

function reports(events) {
  const rows = events.map((one) => [link(one.contract, "contract", { address: one.contract }), one.type, shownBytes(one.data, one.type)]);
  return [el("h2", {}, "What contracts reported"), table("Events", ["Contract", "Type", "Content"], rows, "Nothing.")];
}

function operations(list) {
  if (list.length === 0) return undefined;
  const content = (one) => (one.amount === undefined ? json(one.value, one.type) : `${whole(one.amount)} to ${one.value}`);
  const rows = list.map((one) => [one.type, one.contract, one.account, content(one)]);
  return [el("h2", {}, "What is to be done on the outside ledger"), table("Operations", ["Operation", "Contract", "Account", "Content"], rows)];
}

/** A check that the signed header of the transaction's block commits to its receipt. */
function proof(receipt, signal) {
  const { button, outcome } = checkHere(async (show) => {
    const { height } = receipt;
    const { signedHeader: header, txCount } = await rpc("getBlockHeader", { height }, signal);
    if (txCount > BLOCK_RECEIPTS_MAX) {
      throw new Error(`The block has ${count(txCount)} receipts, and this page reads ${count(BLOCK_RECEIPTS_MAX)} at most.`);
    }
    return checkBlockReceipt({ header, receipts: await receiptsIn(height, signal), receipt }, UNKNOWN, show);
  });
  return [el("h2", {}, "Proof"), el("p", { class: "actions" }, button), outcome];
}

/** All receipts of a block, in their order. */
async function receiptsIn(height, signal) {
  const found = [];
  let cursor;
  do {
    const query = { fromHeight: height, toHeight: height, cursor, limit: READ_AT_ONCE };
    const { data, next } = await ask("chain/receipts", { query, signal });
    found.push(...data);
    cursor = next;
  } while (cursor !== null);
  return found;
}

/** The last transactions of an account or about a contract. */
async function receiptsOf(query, signal) {
  const { data } = await ask("chain/receipts", { query: { ...query, newestFirst: true, limit: RECEIPTS }, signal });
  const rows = data.map((one) => [
    link(`${one.hash.slice(0, 12)}…`, "ledger-transaction", { hash: one.hash }),
    link(count(one.height), "ledger-block", { height: one.height }),
    [state(one.success ? "succeeded" : "failed"), one.error && ` ${one.error}`],
    one.contract ? link(one.contract, "contract", { address: one.contract }) : "none",
    account(one.sender), whole(one.gasUsed), one.events.map((each) => each.type).join(", ") || "none",
  ]);
  return [el("h2", {}, "Last transactions"), table("Transactions, the newest first", COLUMNS, rows, "None.")];
}

export function contract({ parameters, signal }) {
  return ofChain("A contract", async () => {
    const { address: contract } = parameters;
    const [found, last] = await Promise.all([rpc("listVersions", { addr: contract }, signal), receiptsOf({ contract }, signal)]);
    const rows = found.versions.toReversed().map((one) => [
      [String(one.version), one.active && [" ", state("active")]],
      link(count(one.height), "ledger-block", { height: one.height }), id(one.wasmHash, 16),
    ]);
    return {
      title: contract,
      content: [
        el("h1", {}, contract, " ", state(found.paused ? "paused" : "active")),
        facts([["Owner", account(found.owner)], ["Address", id(contract, 64)]]),
        el("h2", {}, "Call it"), calls(contract, signal), elsewhere(`bowline chain call ${contract} FUNCTION '{}' --simulate`),
        el("h2", {}, "Its storage"), storage(contract, signal), elsewhere(`bowline chain proof ${contract} KEY`),
        el("h2", {}, "Versions"), table("Versions, the newest first", ["Version", "Since block", "SHA-256 of the code"], rows),
        last,
        el("p", {}, link("All contracts", "ledger")),
        elsewhere(`bowline chain contracts ${contract}`, address("chain/receipts", { contract })),
      ],
    };
  });
}

/** A call that changes nothing: asked for its answer, or tried out for its gas. To send one takes its sender's key. */
function calls(contract, signal) {
  const form = el("form", { onsubmit: (submitted) => submitted.preventDefault() },
    el("div", { class: "filters" }, field("Function", "entry", "", { required: true, maxlength: 200 }),
      field("Sender, for a trial", "sender", "", { pattern: "[0-9a-fA-F]{64}", placeholder: "64 hex digits" })),
    el("label", { class: "known" }, el("span", {}, "Arguments, as JSON"),
      el("textarea", { name: "args", rows: 3, spellcheck: "false" }, "{}")));
  const given = (isTrial = false) => {
    const { entry, args = "{}", sender } = values(form);
    return bodyWith({ contract, entry, sender: isTrial ? sender : undefined }, "args", args);
  };
  const query = async () => {
    if (!form.reportValidity()) return undefined;
    const found = await rpc("query", given(), signal);
    return [el("p", {}, `It took ${whole(found.gasUsed)} gas, which costs nothing.`), shownBytes(found.value ?? "", "answer")];
  };
  const simulate = async () => {
    if (!form.reportValidity()) return undefined;
    const found = await rpc("simulate", given(true), signal);
    return [
      el("p", {}, state(found.success ? "succeeded" : "failed"), ` ${found.error ?? ""} It takes `,
        el("strong", {}, `${whole(found.gasUsed)} gas`),
        found.l0Credits > 0 && ` and ${some(found.l0Credits, "credit", "credits")} on the outside ledger`, "."),
      found.return && shownBytes(found.return, "returned"), found.events.length > 0 && reports(found.events),
    ];
  };
  return [form, el("p", { class: "actions" }, action("Ask it", query), action("Try it out", simulate)),
    el("p", { class: "quiet" }, "Both change nothing. To send a call, sign it with your key on the command line.")];
}

/** One entry of the storage, with the proof that the state of the last block has it. */
function storage(contract, signal) {
  const form = el("form", { class: "filters", onsubmit: (submitted) => submitted.preventDefault() },
    field("Key", "key", "", { required: true }), field("It is in hex", "hex", "on", { type: "checkbox" }));
  const wanted = () => {
    const { key, hex } = values(form);
    return hex === "on" ? { contract, keyHex: key } : { contract, key };
  };
  const read = async () => {
    if (!form.reportValidity()) return undefined;
    const { exists: isThere, value } = await rpc("query", wanted(), signal);
    return isThere ? [shownBytes(value, "value"), el("p", {}, "In hex: ", id(value, 32))] : "There is nothing under this key.";
  };
  const proven = async () => {
    const found = await rpc("getProof", wanted(), signal);
    return { height: found.height, file: new File([JSON.stringify(found)], "proof.json", { type: "application/json" }) };
  };
  const keep = async () => {
    if (!form.reportValidity()) return undefined;
    const { height, file } = await proven();
    save(file, file.name);
    return `It is for block ${count(height)}. Check it with: bowline verify state-proof proof.json --sequencer HEX`;
  };
  const { button, outcome } = checkHere(async (show) => {
    if (!form.reportValidity()) return undefined;
    return checkFiles([(await proven()).file], UNKNOWN, show);
  });
  return [
    form, el("p", { class: "actions" }, action("Read it", read), button, action("Save its proof", keep),
      link("Check a saved one with keys that you know", "check")),
    outcome,
  ];
}

export function accountPage({ parameters, signal }) {
  return ofChain("An account", async () => {
    const key = String(parameters.account).toLowerCase().replace(/^0x/, "");
    const [found, last] = await Promise.all([rpc("getAccount", { account: key }, signal), receiptsOf({ sender: key }, signal)]);
    return {
      title: "An account",
      content: [
        el("h1", {}, "An account"),
        facts([
          ["Account", id(key, 64)], ["Tokens, in their smallest unit", whole(found.balance)], ["Transactions in blocks", whole(found.nonce)],
          ["Number of its next one", whole(found.nextNonce)],
        ]),
        last,
        elsewhere(`bowline chain account ${key}`, address("chain/receipts", { sender: key })),
      ],
    };
  });
}

// Transactions against the chain's vectors, and the rules for resubmitting against scripted responses.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import { Action, ChainClient, ChainError, OutcomeUnknown, Wallet } from "bowline-ves";

const file = process.env.CHAIN_VECTORS ?? new URL("../../../crates/chain/vectors/vectors.json", import.meta.url);
const vectors = JSON.parse(readFileSync(file, "utf8"));
const wallet = new Wallet(Buffer.from(vectors.seed, "hex"));
const [counter, code] = ["acc://counter.acme", Buffer.from("0061736d01000000", "hex")];
const scope = {
  write_data: [{ target: "acc://alice.acme/data/*", bytes_max: 1000, per_block_max: 2 }],
  send_tokens: [{ from: "acc://alice.acme/tokens", to: "acc://*", amount_max: 10, per_block_max: 1 }],
  update_auth: [{ target: "acc://alice.acme/data", per_block_max: 1 }],
  expires_ns: 1_700_000_000_000_000_000n,
};
const actions = {
  call: Action.call("ACC://Counter.acme/", "increment", Uint8Array.of(5), 9),
  deploy: Action.deploy(counter, code, ["init", Uint8Array.of(1, 2)]),
  upgrade: Action.upgrade(counter, code),
  activate: Action.activate(counter, 2),
  bind: Action.bind(counter, { key_book: "acc://alice.acme/book", key_page: "acc://alice.acme/book/1", key_hash: "07".repeat(32), scope }),
  pause: Action.pause(counter),
  transfer: Action.transfer("09".repeat(32), 5n),
};

/** Throws the given errors for each method, and then succeeds. */
class Scripted extends ChainClient {
  submitted = new Set();

  constructor(errors) {
    super();
    this.errors = errors;
  }

  async rpc(method, params) {
    if (method === "submitTx") this.submitted.add(params.rawTx);
    if (this.errors[method]?.length) throw this.errors[method].shift();
    return { chainId: "test", gasLimit: 1, priceMin: 1, nextNonce: 0, success: true };
  }
}

test("every action matches its vector", async () => {
  for (const [nonce, [name, action]] of Object.entries(actions).entries()) {
    const { id, encoded } = await wallet.sign(action, { chain: "vectors", nonce, gasLimit: 100_000, gasPrice: 3, validUntil: 77 });
    assert.deepEqual({ id, bytes: Buffer.from(encoded).toString("hex") }, vectors.transactions[name]);
  }
});

test("an inexact amount is rejected", () => {
  for (const amount of [-1, 0.5, 2 ** 53, 2n ** 64n]) assert.throws(() => Action.transfer("09".repeat(32), amount), RangeError);
});

test("only a definite rejection is signed again", async () => {
  const [lost, nonce, missing] = [undefined, -33009, -32000].map((number) => new ChainError("scripted", number));
  const rejected = new Scripted({ submitTx: [nonce], getTx: [missing] });
  const executed = new Scripted({ submitTx: [lost, nonce] });
  const unknown = new Scripted({ submitTx: [lost, nonce], getTx: [missing] });
  await rejected.send(wallet, actions.call);
  await executed.send(wallet, actions.call);
  await assert.rejects(unknown.send(wallet, actions.call), OutcomeUnknown);
  assert.deepEqual([rejected, executed, unknown].map((client) => client.submitted.size), [2, 1, 1]);
});

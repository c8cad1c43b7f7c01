// The JSON-RPC client of the contract chain: sends transactions and waits for their receipts.
//
// An action is signed again only after the node has definitely rejected its nonce. After a lost response the same bytes are
// resubmitted, so one `send` never executes twice.

import type { Json } from "./canonical.js";
import { cause, refusal } from "./client.js";
import { type Bytes, hex, unhex, utf8 } from "./signing.js";
import type { Action, SignedTransaction, U64, Wallet } from "./transactions.js";

const NOT_FOUND = -32000;
const RATE_LIMITED = -32429;
const INTERNAL = -32603;
const DROPPED = -33007;
const NONCE = -33009;
const UNAVAILABLE = -33017;
/** The default gas limit covers execution, and the transport and deployment of each byte. */
const CALL_GAS = 5_000_000;
const BYTE_GAS = 21;
const REQUEST_MS = 30_000;
const BACKOFF_FIRST_MS = 50;
const BACKOFF_MAX_MS = 1_000;

/** The outcome of a transaction in a final block. */
export interface TransactionReceipt {
  hash: string;
  height: number;
  index: number;
  success: boolean;
  gasUsed: number;
  fee: number;
  /** The contract's result in hex. */
  return?: string;
  error?: string;
  code?: number;
  events: Json[];
  operations: Json[];
  l0TxIds: string[];
}

/** A call or a transaction failed. */
export class ChainError extends Error {
  override name = "ChainError";

  constructor(
    message: string,
    /** The JSON-RPC error code; absent if the node did not respond. */
    readonly code?: number,
    /** For a dropped transaction: `expired`, `replaced`, `evicted` or `rejected`. */
    readonly reason?: string,
    /** The receipt of a transaction that failed in a block. */
    readonly receipt?: TransactionReceipt,
  ) {
    super(message);
  }
}

/** The transaction may still execute. Wait for `transactionId` instead of sending the action again. */
export class OutcomeUnknown extends ChainError {
  override name = "OutcomeUnknown";

  constructor(
    readonly transactionId: string,
    error: unknown,
  ) {
    super(`the outcome of transaction ${transactionId} is unknown: ${cause(error)}`);
  }
}

/** A chain's JSON-RPC endpoint. `timeoutMs` is the time for which each step retries or waits. */
export class ChainClient {
  readonly #url: URL;
  readonly #headers: Readonly<Record<string, string>>;
  readonly #timeoutMs: number;
  /** The latest submission of each wallet. The next one waits for it, so that they do not pick the same nonce. */
  readonly #submissions = new WeakMap<Wallet, Promise<string>>();

  constructor(url = "http://127.0.0.1:8666", options: { apiKey?: string; timeoutMs?: number } = {}) {
    this.#url = new URL(url);
    this.#headers = { "content-type": "application/json", ...(options.apiKey ? { "x-api-key": options.apiKey.trim() } : {}) };
    this.#timeoutMs = options.timeoutMs ?? 120_000;
  }

  /** Executes an action as its own transaction, and returns the final receipt. Throws a `ChainError` if it fails. */
  async send(wallet: Wallet, action: Action, options: { gasLimit?: U64; gasPrice?: U64 } = {}): Promise<TransactionReceipt> {
    const status = await this.#read<{ chainId: string; gasLimit: number; priceMin: number }>("status", {});
    const gasLimit = options.gasLimit ?? Math.min(status.gasLimit, CALL_GAS + BYTE_GAS * action.encoded.length);
    const fields = { chain: status.chainId, gasLimit, gasPrice: options.gasPrice ?? status.priceMin };
    const attempt = async (): Promise<string> => {
      const { nextNonce } = await this.#read<{ nextNonce: number }>("getAccount", { account: await wallet.account() });
      const signed = await wallet.sign(action, { ...fields, nonce: nextNonce });
      await this.submit(signed);
      return signed.id;
    };
    const submit = (): Promise<string> => this.#retry(attempt, (error) => hasCode(error, NONCE));
    const submission = this.#submissions.get(wallet)?.then(submit, submit) ?? submit();
    this.#submissions.set(wallet, submission);
    return this.wait(await submission);
  }

  /** Resolves once the node has the transaction. Any error but `OutcomeUnknown` means that it was rejected. */
  async submit(signed: SignedTransaction): Promise<void> {
    const rawTx = btoa(Array.from(signed.encoded, (byte) => String.fromCharCode(byte)).join(""));
    let mayHaveArrived = false;
    const isRetryable = (error: unknown): boolean => {
      mayHaveArrived ||= isUncertain(error);
      return isTransient(error);
    };
    try {
      await this.#retry(() => this.rpc("submitTx", { rawTx }), isRetryable);
    } catch (error) {
      // A repeated submission of an executed transaction gets a nonce error.
      if (hasCode(error, NONCE) && (await this.#isKnown(signed.id))) return;
      throw mayHaveArrived ? new OutcomeUnknown(signed.id, error) : error;
    }
  }

  /** The final receipt of a successful transaction. Throws a `ChainError` if it failed or was dropped. */
  async wait(transactionId: string): Promise<TransactionReceipt> {
    const receipt = await this.#retry(
      () => this.rpc<TransactionReceipt>("getTxReceipt", { hash: transactionId }),
      (error) => hasCode(error, NOT_FOUND) || isTransient(error),
    ).catch((error: unknown) => {
      throw hasCode(error, DROPPED) ? error : new OutcomeUnknown(transactionId, error);
    });
    if (!receipt.success) throw new ChainError(receipt.error ?? "the transaction failed", receipt.code, undefined, receipt);
    return receipt;
  }

  /** Calls a function without a transaction, and returns its result. */
  async query(contract: string, entry: string, input: Uint8Array | string = ""): Promise<Bytes> {
    const params = { contract, entry, input: hex(typeof input === "string" ? utf8(input) : input) };
    const { value } = await this.#read<{ value: string }>("query", params);
    return unhex(value, value.length / 2);
  }

  /** Calls `accumen.<method>` once. Throws an `ApiError` if HTTP rejects the request, for example for a wrong API key. */
  async rpc<T = Json>(method: string, params: Json = {}): Promise<T> {
    const broken = (error: unknown): never => {
      throw new ChainError(`no valid response from ${this.#url.origin}: ${cause(error)}`);
    };
    const body = JSON.stringify({ jsonrpc: "2.0", id: 1, method: `accumen.${method}`, params });
    const signal = AbortSignal.timeout(REQUEST_MS);
    const response = await fetch(this.#url, { method: "POST", headers: this.#headers, body, redirect: "manual", signal }).catch(broken);
    if (!response.ok) {
      const error = refusal(response, await response.text().catch(() => ""));
      throw error.retryable ? new ChainError(error.message, error.status === 429 ? RATE_LIMITED : undefined) : error;
    }
    type Reply = { result?: T; error?: { code: number; message: string; data?: { reason?: string } } } | null;
    const reply = (await response.json().catch(broken)) as Reply;
    if (reply?.error) throw new ChainError(reply.error.message, reply.error.code, reply.error.data?.reason);
    return reply?.result === undefined ? broken("it has no result") : reply.result;
  }

  #read<T>(method: string, params: Json): Promise<T> {
    return this.#retry(() => this.rpc<T>(method, params), isTransient);
  }

  async #isKnown(transactionId: string): Promise<boolean> {
    try {
      await this.#read("getTx", { txHash: transactionId });
      return true;
    } catch (error) {
      if (hasCode(error, NOT_FOUND, DROPPED)) return false;
      throw new OutcomeUnknown(transactionId, error);
    }
  }

  async #retry<T>(call: () => Promise<T>, isRetryable: (error: unknown) => boolean): Promise<T> {
    const deadline = performance.now() + this.#timeoutMs;
    for (let backoffMs = BACKOFF_FIRST_MS; ; backoffMs = Math.min(2 * backoffMs, BACKOFF_MAX_MS)) {
      try {
        return await call();
      } catch (error) {
        if (!isRetryable(error) || performance.now() >= deadline) throw error;
      }
      await new Promise((resolve) => setTimeout(resolve, Math.random() * backoffMs));
    }
  }
}

function hasCode(error: unknown, ...codes: (number | undefined)[]): boolean {
  return error instanceof ChainError && codes.includes(error.code);
}

/** Whether the failed call may still have taken effect. */
function isUncertain(error: unknown): boolean {
  return hasCode(error, undefined, INTERNAL, UNAVAILABLE);
}

function isTransient(error: unknown): boolean {
  return isUncertain(error) || hasCode(error, RATE_LIMITED);
}

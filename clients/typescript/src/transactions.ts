// Encodes and signs transactions of the contract chain, as specified in docs/reference/transactions.md.
//
// Nothing here touches a network. The node validates addresses and size limits.

import { Agent, type Bytes, concat, hex, sha256, sized, u32, unhex } from "./signing.js";

/** An unsigned 64-bit integer. Use a bigint above 2^53. */
export type U64 = number | bigint;

/** An exported function and its input. */
export type Invocation = readonly [entry: string, input: Uint8Array | string];

/** A contract's authority on Accumulate. */
export interface Binding {
  key_book: string;
  key_page: string;
  /** SHA-256 of the bridge's public key, in hex. */
  key_hash: string;
  scope?: {
    write_data?: { target: string; bytes_max: number; per_block_max: number }[];
    send_tokens?: { from: string; to: string; amount_max: U64; per_block_max: number }[];
    update_auth?: { target: string; per_block_max: number }[];
    expires_ns?: U64;
  };
}

/** The fields of a transaction besides its sender and action. */
export interface TransactionFields {
  chain: string;
  nonce: U64;
  gasLimit: U64;
  gasPrice: U64;
  /** Defaults to a random, unreachable height, so equal calls get different IDs. */
  validUntil?: U64;
}

/** A transaction that executes at most once, however often it is submitted. */
export interface SignedTransaction {
  /** The transaction ID in hex. */
  readonly id: string;
  readonly encoded: Bytes;
}

/** What a transaction does. */
export class Action {
  readonly encoded: Bytes;

  private constructor(kind: number, ...fields: Uint8Array[]) {
    this.encoded = concat(Uint8Array.of(kind), ...fields);
  }

  /** Calls an exported function, and sends the contract `value` fee tokens. */
  static call(contract: string, entry: string, input: Uint8Array | string = "", value: U64 = 0): Action {
    return new Action(0, address(contract), sized(entry), sized(input), u64(value));
  }

  /** Creates a contract. `init` is called in the same transaction. */
  static deploy(contract: string, code: Uint8Array, init?: Invocation): Action {
    return new Action(1, address(contract), sized(code), optionalCall(init));
  }

  /** Adds a version. With `migrate`, the version becomes active at once. */
  static upgrade(contract: string, code: Uint8Array, migrate?: Invocation): Action {
    return new Action(2, address(contract), sized(code), optionalCall(migrate));
  }

  /** Selects the version that serves calls, counted from 1. */
  static activate(contract: string, version: number): Action {
    return new Action(3, address(contract), u32(version));
  }

  /** Binds a contract to an Accumulate key. */
  static bind(contract: string, binding: Binding): Action {
    const { write_data = [], send_tokens = [], update_auth = [], expires_ns = 0, ...unknown } = binding.scope ?? {};
    if (Object.keys(unknown).length > 0) throw new TypeError(`unknown members of a scope: ${Object.keys(unknown).join(", ")}`);
    return new Action(
      4,
      ...[contract, binding.key_book, binding.key_page].map(address),
      unhex(binding.key_hash, 32),
      list(write_data, (rule) => [address(rule.target), u32(rule.bytes_max), u32(rule.per_block_max)]),
      list(send_tokens, (rule) => [address(rule.from), address(rule.to), u64(rule.amount_max), u32(rule.per_block_max)]),
      list(update_auth, (rule) => [address(rule.target), u32(rule.per_block_max)]),
      u64(expires_ns),
    );
  }

  /** Stops or resumes a contract's calls. */
  static pause(contract: string, paused = true): Action {
    return new Action(5, address(contract), Uint8Array.of(Number(paused)));
  }

  /** Sends fee tokens to an account, given in hex. */
  static transfer(to: string, amount: U64): Action {
    return new Action(6, unhex(to, 32), u64(amount));
  }
}

/** An account's Ed25519 key. Keep `seed`: it is the secret key. */
export class Wallet {
  readonly #key: Agent;

  constructor(seed: Uint8Array) {
    this.#key = new Agent("", seed);
  }

  /** A wallet with a random key. */
  static create(): Wallet {
    return new Wallet(crypto.getRandomValues(new Uint8Array(32)));
  }

  get seed(): Bytes {
    return this.#key.seed;
  }

  /** The public key in hex. */
  async account(): Promise<string> {
    return hex(await this.#key.publicKey());
  }

  /** Signs offline. */
  async sign(action: Action, fields: TransactionFields): Promise<SignedTransaction> {
    const numbers = [fields.nonce, fields.gasLimit, fields.gasPrice, fields.validUntil ?? uniqueHeight()].map(u64);
    const body = concat(Uint8Array.of(1), sized(fields.chain), await this.#key.publicKey(), ...numbers, action.encoded);
    const id = sha256("BOWLINE_CHAIN_TRANSACTION_V1", body);
    return { id: hex(id), encoded: concat(body, await this.#key.signBytes(id)) };
  }
}

function uniqueHeight(): bigint {
  return (1n << 52n) + (new DataView(crypto.getRandomValues(new Uint8Array(8)).buffer).getBigUint64(0) >> 12n);
}

function u64(value: U64): Bytes {
  if ((typeof value !== "bigint" && !Number.isSafeInteger(value)) || value < 0 || value >= 1n << 64n) {
    throw new RangeError(`${value} is not an exact unsigned 64-bit integer`);
  }
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setBigUint64(0, BigInt(value));
  return bytes;
}

/** An address or pattern in canonical form: scheme and authority in lower case, and no trailing slash. */
function address(text: string): Bytes {
  return sized(text.replace(/\/$/, "").replace(/^acc:\/\/[^/]*/i, (authority) => authority.toLowerCase()));
}

function list<T>(items: readonly T[], encode: (item: T) => Bytes[]): Bytes {
  return concat(u32(items.length), ...items.flatMap(encode));
}

function optionalCall(call?: Invocation): Bytes {
  return call ? concat(Uint8Array.of(1), ...call.map(sized)) : Uint8Array.of(0);
}

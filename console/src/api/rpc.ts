// JSON-RPC of the chain of contracts. OpenAPI describes only its envelope, so the results are declared here.

import { type Options, post } from "./client";
import type { Schema } from "./types";

export interface Transaction {
  hash: string;
  action: string;
  sender?: string | null;
  nonce: number;
  gasLimit: number;
  entry?: string;
  contract?: string;
  to?: string;
  amount?: number;
}

interface Results {
  getAccount: { balance: number; nonce: number; nextNonce: number };
  getBlock: Schema["ChainBlockHeader"] & { transactions: Transaction[]; next: number | null };
  getBlockHeader: Schema["ChainBlockHeader"];
  getProof: { height: number };
  getTx: { transaction: Transaction; height?: number };
  listContracts: {
    contracts: {
      addr: string;
      paused: boolean;
      activeVersion: number;
      versions: number;
      owner: string | null;
      wasmHash: string;
    }[];
    next: string | null;
  };
  listVersions: {
    paused: boolean;
    owner: string | null;
    versions: { version: number; active: boolean; height: number; wasmHash: string }[];
  };
  query: { exists: boolean; value?: string | null; gasUsed?: number };
  simulate: Pick<Schema["ChainReceipt"], "success" | "error" | "gasUsed" | "return" | "events"> & { l0Credits: number };
}

export async function rpc<M extends keyof Results>(method: M, params: object, options?: Options): Promise<Results[M]> {
  const answer = await post("/rpc", {}, { jsonrpc: "2.0", id: 1, method: `accumen.${method}`, params }, options);
  const { result, error } = answer as Schema["RpcAnswer"];
  if (error) throw new Error(error.message);
  return result as Results[M];
}

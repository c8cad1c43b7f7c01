// Links between the pages of the chain of contracts.

import { address } from "../../api/client";
import { count } from "../../ui/format";
import { CommandLine, Link } from "../../ui/values";

export function AccountLink({ of: account }: { of?: string | null }) {
  return account ? (
    <Link to="account" with={{ account }}>
      {account.slice(0, 12)}…
    </Link>
  ) : (
    <>none</>
  );
}

export function ContractLink({ of: contract }: { of?: string | null }) {
  return contract ? (
    <Link to="contract" with={{ address: contract }}>
      {contract}
    </Link>
  ) : (
    <>none</>
  );
}

export function HeightLink({ of: height }: { of: number }) {
  return (
    <Link to="ledger-block" with={{ height }}>
      Block {count(height)}
    </Link>
  );
}

export function TransactionLink({ of: hash }: { of: string }) {
  return (
    <Link to="ledger-transaction" with={{ hash }}>
      {hash.slice(0, 12)}…
    </Link>
  );
}

/** A command with the JSON-RPC call that does the same. */
export function RpcCommandLine({ command, method, params }: { command: string; method: string; params: object }) {
  return (
    <CommandLine command={command} url={address("/rpc")} body={{ jsonrpc: "2.0", id: 1, method: `accumen.${method}`, params }} />
  );
}

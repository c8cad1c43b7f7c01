// The node's own chain of contracts: its state, mempool, followers and bridge, its newest blocks, its contracts, and one block.

import { address, get, post } from "../../api/client";
import { rpc } from "../../api/rpc";
import { streamOf } from "../../api/streams";
import type { Schema } from "../../api/types";
import { page } from "../../frame/page";
import { count, duration, millis, some } from "../../ui/format";
import { Action, confirmed } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";
import { Facts, Pages, Table } from "../../ui/lists";
import { CommandLine, Empty, Folded, Heading, Id, Link, State, Time } from "../../ui/values";
import { AccountLink, ContractLink, HeightLink, RpcCommandLine, TransactionLink } from "./links";

const [BLOCKS, CONTRACTS, TRANSACTIONS, LETTERS] = [20, 50, 100, 20];

/** A block's time is in nanoseconds since 1970. */
const timeOf = ({ time }: Schema["ChainBlockHeader"]) => <Time at={new Date(Number(time) / 1e6).toISOString()} />;

export const ledger = page({
  title: "The chain of contracts",
  everySecs: 2,
  async load(visit) {
    const { cursor, after } = visit.parameters;
    const status = await get("chain/status", {}, visit);
    const [blocks, found] = await Promise.all([
      get("chain/blocks", { cursor, limit: BLOCKS }, visit),
      rpc("listContracts", { after, limit: CONTRACTS }, visit),
    ]);
    return { status, blocks, found };
  },
  View: ({ data: { status, blocks, found }, parameters }) => (
    <>
      <Heading text="The chain of contracts" />
      <Overview {...status} />
      <h2>Contracts</h2>
      <Table
        caption="Contracts by address"
        rows={found.contracts}
        keyOf={(one) => one.addr}
        empty="No contract is deployed."
        columns={{
          Contract: (one) => <ContractLink of={one.addr} />,
          State: (one) => <State is={one.paused ? "paused" : "active"} />,
          Version: (one) => `${one.activeVersion} of ${one.versions}`,
          Owner: (one) => <AccountLink of={one.owner} />,
          "SHA-256 of the code": (one) => <Id of={one.wasmHash} length={12} />,
        }}
      />
      {found.next && (
        <p>
          <Link to="ledger" with={{ after: found.next }}>
            Further contracts
          </Link>
        </p>
      )}
      <h2>Blocks</h2>
      <Table
        caption="Blocks, the newest first"
        rows={blocks.data}
        keyOf={(one) => one.height}
        empty="The chain has no block yet."
        columns={{
          Block: (one) => <HeightLink of={one.height} />,
          Time: timeOf,
          Transactions: (one) => count(one.txCount),
          Gas: (one) => count(one.gasUsed),
          Hash: (one) => <Id of={one.hash} length={12} />,
        }}
      />
      <Pages to="ledger" parameters={parameters} next={blocks.next} />
      <CommandLine command="bowline chain status; bowline chain blocks" url={address("chain/status")} />
    </>
  ),
});

function Overview({ mempool: pool, bridge, ...now }: Schema["ChainOverview"]) {
  return (
    <>
      {now.problem && <p class="problem">{now.problem}</p>}
      <Facts
        of={{
          Chain: now.chain_id,
          "This node": (
            <>
              <State is={now.running ? "running" : "stopped"} /> as {now.mode}
            </>
          ),
          "Last block": `${count(now.height)}, ${duration(now.last_block_age_secs)} ago`,
          Behind: now.lag > 0 && some(now.lag, "block", "blocks"),
          Transactions: `${count(now.totals.transactions)}, ${count(now.totals.transactions_failed)} failed`,
          Mempool: `${count(pool.size)} of ${count(pool.max_size)}, of ${some(pool.accounts, "account", "accounts")}`,
          "Oldest in the mempool": pool.oldest_age_secs != null && `${duration(pool.oldest_age_secs)} old`,
          "Lowest gas price": count(pool.price_min),
          "A transaction takes": `${millis(now.execution.average_execution_ms)} on average`,
          "On the line": (
            <Link to="events" with={streamOf(now)}>
              as events
            </Link>
          ),
        }}
      />
      {now.peers.length > 0 && (
        <Table
          caption="Other nodes of the chain"
          rows={now.peers}
          columns={{
            Node: (one) => one.url,
            "Last block": (one) => one.height ?? "unknown",
            Problem: (one) => one.problem ?? "none",
          }}
        />
      )}
      {now.set_aside.length > 0 && (
        <Table
          caption="Transactions that were set aside"
          rows={now.set_aside}
          columns={{
            "Set aside": (one) => <Id of={one.transaction} length={16} />,
            Contract: (one) => <ContractLink of={one.contract} />,
            Problem: (one) => one.problem,
            Block: (one) => count(one.height),
          }}
        />
      )}
      <h2>Bridge to the outside ledger</h2>
      {bridge.enabled ? <Bridge {...bridge} /> : <Empty>It is off.</Empty>}
    </>
  );
}

function Bridge(bridge: Schema["ChainBridgeStats"]) {
  return (
    <>
      <Facts
        of={{
          State: <State is={bridge.connected ? "connected" : "wrong"} />,
          Waiting: count(bridge.pending + bridge.staged + bridge.submitting),
          Written: count(bridge.submitted),
          "Last block there": bridge.last_anchor_height,
          Credits: bridge.credits != null && count(bridge.credits),
          "Last problem": bridge.last_error,
        }}
      />
      {bridge.failed > 0 && (
        <Folded summary={`${some(bridge.failed, "write was", "writes were")} given up`}>
          <Loaded load={(options) => get("chain/bridge/letters", { limit: LETTERS }, options)}>
            {({ data }) => (
              <Table
                caption="Writes that the ledger refused"
                rows={data}
                empty="None any more."
                columns={{
                  Account: (one) => one.account,
                  Problem: (one) => one.problem,
                  Actions: (one) => <Action text="Send again…" run={() => sendAgain(one.id)} />,
                }}
              />
            )}
          </Loaded>
        </Folded>
      )}
    </>
  );
}

async function sendAgain(id: string) {
  if (
    !(await confirmed(
      "Send this write again?",
      "Later writes to the same account may be done already, and this one then comes after them.",
      "Send",
    ))
  )
    return;
  return (await post("chain/bridge/retry", {}, { id })).is_sent_again ? "It is sent again." : "It is there no more.";
}

export const ledgerBlock = page({
  title: "A block",
  load: (visit) =>
    rpc(
      "getBlock",
      { height: Number(visit.parameters.height), offset: Number(visit.parameters.cursor ?? 0), limit: TRANSACTIONS },
      visit,
    ),
  View({ data, parameters }) {
    const { height } = data;
    return (
      <>
        <Heading text={`Block ${count(height)} of the chain of contracts`} />
        <Facts
          of={{
            Time: timeOf(data),
            Transactions: count(data.txCount),
            Gas: count(data.gasUsed),
            Hash: <Id of={data.hash} length={14} />,
            "Root of the state": <Id of={data.stateRoot} length={14} />,
            Sequencer: <Id of={data.sequencer} length={14} />,
          }}
        />
        <div class="actions">
          {height > 0 && <HeightLink of={height - 1} />}
          <HeightLink of={height + 1} />
          <Link to="ledger">The newest blocks</Link>
        </div>
        <Table
          caption="Transactions in their order"
          rows={data.transactions}
          empty="It has no transaction."
          columns={{
            Transaction: (one) => <TransactionLink of={one.hash} />,
            Does: (one) => `${one.action} ${one.entry ?? ""}`,
            To: (one) => (one.contract ? <ContractLink of={one.contract} /> : <AccountLink of={one.to} />),
            Sender: (one) => <AccountLink of={one.sender} />,
            Tokens: (one) => (one.amount === undefined ? "none" : count(one.amount)),
          }}
        />
        <Pages to="ledger-block" parameters={parameters} next={data.next} />
        <RpcCommandLine command={`bowline chain block ${height}`} method="getBlock" params={{ height }} />
      </>
    );
  },
});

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
import { CommandLine, Empty, Folded, Heading, Id, Link, Sentence, State, Time } from "../../ui/values";
import { AccountLink, ContractLink, HeightLink, RpcCommandLine, TransactionLink } from "./links";

const [BLOCKS, CONTRACTS, TRANSACTIONS, LETTERS] = [20, 50, 100, 20];

/** A block's time is in nanoseconds since 1970. */
const timeOf = ({ time }: Schema["ChainBlockHeader"]) => <Time at={new Date(Number(time) / 1e6).toISOString()} />;

export const ledger = page({
  title: "Contract chain",
  everySecs: 2,
  async load(visit) {
    const { cursor, after } = visit.parameters;
    const status = await get("chain/status", {}, visit);
    const [blocks, found] = await Promise.all([
      get("chain/blocks", { cursor, limit: BLOCKS }, visit),
      rpc("listContracts", { cursor: after, limit: CONTRACTS }, visit),
    ]);
    return { status, blocks, found };
  },
  View: ({ data: { status, blocks, found }, parameters }) => (
    <>
      <Heading text="Contract chain" />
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
          "Code SHA-256": (one) => <Id of={one.wasmHash} length={12} />,
        }}
      />
      {found.next && (
        <p>
          <Link to="ledger" with={{ after: found.next }}>
            More contracts
          </Link>
        </p>
      )}
      <h2>Blocks</h2>
      <Table
        caption="Blocks, newest first"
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
      {now.problem && (
        <p class="problem">
          <Sentence text={now.problem} />
        </p>
      )}
      {now.clock?.problem && (
        <p class="problem">
          <Sentence text={now.clock.problem} />
        </p>
      )}
      <Facts
        of={{
          Chain: now.chain_id,
          "This node": (
            <>
              <State is={now.running ? "running" : "stopped"} /> as {now.mode}
            </>
          ),
          "Last block": `${count(now.height)} (${duration(now.last_block_age_secs)} ago)`,
          "Last final block": now.finality && count(now.finality.height),
          "Waiting for finality": now.finality && now.finality.wait_secs > 0 && duration(now.finality.wait_secs),
          "Rules version": now.rules_version,
          Lag: now.lag > 0 && some(now.lag, "block", "blocks"),
          Transactions: `${count(now.totals.transactions)} (${count(now.totals.transactions_failed)} failed)`,
          Mempool: `${count(pool.size)} of ${count(pool.max_size)}, from ${some(pool.accounts, "account", "accounts")}`,
          "Oldest in the mempool": pool.oldest_age_secs != null && `${duration(pool.oldest_age_secs)} old`,
          "Lowest gas price": count(pool.price_min),
          "Execution time": `${millis(now.execution.average_execution_ms)} on average`,
          Stream: (
            <Link to="events" with={streamOf(now)}>
              View events
            </Link>
          ),
        }}
      />
      {now.peers.length > 0 && (
        <Table
          caption="Peers"
          rows={now.peers}
          columns={{
            Node: (one) => one.url,
            "Last block": (one) => one.height ?? "unknown",
            Problem: (one) => <Sentence text={one.problem ?? "none"} />,
          }}
        />
      )}
      {now.set_aside.length > 0 && (
        <Table
          caption="Quarantined transactions"
          rows={now.set_aside}
          columns={{
            Quarantined: (one) => <Id of={one.transaction} length={16} />,
            Contract: (one) => <ContractLink of={one.contract} />,
            Problem: (one) => <Sentence text={one.problem} />,
            Block: (one) => count(one.height),
          }}
        />
      )}
      <h2>Bridge to the external ledger</h2>
      {bridge.enabled ? <Bridge {...bridge} /> : <Empty>The bridge is disabled.</Empty>}
    </>
  );
}

function Bridge(bridge: Schema["ChainBridgeStats"]) {
  return (
    <>
      <Facts
        of={{
          State: <State is={bridge.connected ? "connected" : "disconnected"} />,
          Waiting: count(bridge.pending + bridge.staged + bridge.submitting),
          Written: count(bridge.submitted),
          "Last anchored block": bridge.last_anchor_height,
          Credits: bridge.credits != null && count(bridge.credits),
          "Last error": bridge.last_error && <Sentence text={bridge.last_error} />,
        }}
      />
      {bridge.failed > 0 && (
        <Folded summary={`${some(bridge.failed, "write", "writes")} failed permanently`}>
          <Loaded load={(options) => get("chain/bridge/dead-letters", { limit: LETTERS }, options)}>
            {({ data }) => (
              <Table
                caption="Rejected writes"
                rows={data}
                empty="No rejected writes."
                columns={{
                  Account: (one) => one.account,
                  Problem: (one) => <Sentence text={one.problem} />,
                  Actions: (one) => <Action text="Resend…" run={() => sendAgain(one.id)} />,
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
  if (!(await confirmed("Send this write again?", "It may be applied after newer writes to the same account.", "Send"))) return;
  return (await post("chain/bridge/retry", {}, { id })).is_sent_again ? "Requeued." : "The write no longer exists.";
}

export const ledgerBlock = page({
  title: "Block",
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
        <Heading text={`Block ${count(height)} of the contract chain`} />
        <Facts
          of={{
            Time: timeOf(data),
            Transactions: count(data.txCount),
            Gas: count(data.gasUsed),
            Hash: <Id of={data.hash} length={14} />,
            "State root": <Id of={data.stateRoot} length={14} />,
            Sequencer: <Id of={data.sequencer} length={14} />,
          }}
        />
        <div class="actions">
          {height > 0 && <HeightLink of={height - 1} />}
          <HeightLink of={height + 1} />
          <Link to="ledger">Latest blocks</Link>
        </div>
        <Table
          caption="Transactions in block order"
          rows={data.transactions}
          empty="This block is empty."
          columns={{
            Transaction: (one) => <TransactionLink of={one.hash} />,
            Action: (one) => `${one.action} ${one.entry ?? ""}`,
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

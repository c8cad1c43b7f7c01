// A stream's commitments as a chain, and one commitment on its way to an outside chain.

import { address, get } from "../../api/client";
import { streamOf } from "../../api/streams";
import type { Schema } from "../../api/types";
import { page } from "../../frame/page";
import { count, shell } from "../../ui/format";
import { Action, DIGITS, Field, Filters } from "../../ui/forms";
import { Facts, Pages, Table } from "../../ui/lists";
import { CommandLine, Heading, Id, Link, Sentence, State, Time } from "../../ui/values";

const PAGE = 50;
type Commitment = Schema["Commitment"];

const rangeOf = (one: Commitment) => `${one.sequence_start} to ${one.sequence_end}`;

/** What a commitment is chained to: the events of the one before it, or that one's state root if it is on another page. */
function continued({ prev_state_root: root }: Commitment, others: Commitment[]) {
  if (/^(0x)?0+$/.test(root)) return "the beginning";
  const before = others.find((one) => one.new_state_root === root);
  return before ? (
    rangeOf(before)
  ) : (
    <>
      state <Id of={root} />
    </>
  );
}

async function recompute(batch_id: string) {
  const { valid, problems } = await get("ves/commitments/{batch_id}/check", { batch_id });
  return (
    <>
      <State is={valid ? "valid" : "invalid"} /> <Sentence text={problems.join("; ")} />
    </>
  );
}

export const commitments = page({
  title: "Commitments",
  async load(visit) {
    const { from, cursor } = visit.parameters;
    const stream = streamOf(visit.parameters);
    const query = { ...stream, all: true, from: cursor ? undefined : from, cursor, limit: PAGE };
    const [list, head] = await Promise.all([get("ves/commitments", query, visit), get("ves/head", stream, visit)]);
    return { stream, query, list, head };
  },
  View: ({ data: { stream, query, list, head }, parameters }) => (
    <>
      <Heading text="Commitments" />
      <Facts
        of={{
          Tenant: <Id of={stream.tenant_id} />,
          Store: <Id of={stream.store_id} />,
          Covered: `${count(head.committed_sequence)} of ${count(head.head_sequence)} events`,
        }}
      />
      <Filters to="commitments" kept={stream}>
        <Field label="From sequence number" name="from" value={parameters.from} {...DIGITS} />
      </Filters>
      <Table
        caption="Commitments, oldest first"
        rows={list.commitments}
        empty="No commitments in this range."
        columns={{
          Events: (one) => (
            <Link to="events" with={{ ...stream, before: one.sequence_end }}>
              {rangeOf(one)}
            </Link>
          ),
          Follows: (one) => continued(one, list.commitments),
          "Merkle root": (one) => <Id of={one.merkle_root} length={12} />,
          Status: (one) => (
            <>
              <State is={one.status} />
              {one.corrected_by && (
                <>
                  {" "}
                  by <Id of={one.corrected_by} />
                </>
              )}
              {one.corrects && (
                <>
                  {" "}
                  corrects <Id of={one.corrects} />
                </>
              )}
            </>
          ),
          Created: (one) => <Time at={one.committed_at} />,
          Anchor: (one) => (
            <>
              <Link to="anchor" with={{ id: one.batch_id }}>
                {one.is_anchored ? `chain ${one.chain_id}, block ${one.chain_block_number ?? "unknown"}` : "none yet"}
              </Link>{" "}
              {one.chain_tx_hash && <Id of={one.chain_tx_hash} />}
            </>
          ),
          Check: (one) => <Action text="Recompute" run={() => recompute(one.batch_id)} />,
        }}
      />
      <Pages to="commitments" parameters={parameters} next={list.next} />
      <CommandLine
        command={shell`bowline commitments list --all --tenant ${stream.tenant_id} --store ${stream.store_id}`}
        url={address("ves/commitments", query)}
      />
    </>
  ),
});

async function compare(batch_id: string) {
  const check = await get("ves/anchor/{batch_id}/verify", { batch_id });
  if (!check.anchored_on_chain)
    return (
      <>
        <State is="error" /> Contract {check.contract} of chain {check.chain_id} does not contain this commitment.
      </>
    );
  return (
    <>
      <State is="valid" /> Chain {check.chain_id} contains this commitment, with {count(check.confirmations)} confirmations.
    </>
  );
}

export const anchor = page({
  title: "Anchor",
  load: (visit) => get("anchors/{batch_id}", { batch_id: visit.parameters.id }, visit),
  View: ({ data }) => (
    <>
      <Heading text={`Events ${rangeOf(data)}`}>
        <State is={data.state} />
      </Heading>
      <Facts
        of={{
          Committed: <Time at={data.committed_at} />,
          "Merkle root": <Id of={data.merkle_root} length={12} />,
          Commitment: <Id of={data.batch_id} />,
          Tenant: <Id of={data.tenant_id} />,
          Store: <Id of={data.store_id} />,
        }}
      />
      <p>
        <Link to="commitments" with={streamOf(data)}>
          All commitments of the stream
        </Link>
      </p>
      <Action text="Verify on chain" run={() => compare(data.batch_id)} />
      <h2>Attempts</h2>
      <Table
        caption="Attempts, oldest first"
        rows={data.attempts}
        empty="No anchor transaction has been sent."
        columns={{
          Started: (one) => <Time at={one.created_at} />,
          State: (one) => (
            <>
              <State is={one.state} /> {one.reason}
            </>
          ),
          Transaction: (one) => (
            <>
              <Id of={one.tx_hash} length={12} /> chain {one.chain_id}, for {count(one.commitments)}
            </>
          ),
          Block: (one) => String(one.block_number ?? "none"),
          Gas: (one) => (one.gas_used == null ? `${count(one.gas_limit)} at most` : count(one.gas_used)),
          Signed: ({ transactions }) =>
            transactions.length === 0
              ? "elsewhere"
              : transactions.map((one) => (
                  <div>
                    <Time at={one.signed_at} /> at most {one.fee_max_wei} wei per gas
                  </div>
                )),
          Ended: (one) => <Time at={one.settled_at} />,
        }}
      />
      <CommandLine
        command={shell`bowline anchors show ${data.batch_id}`}
        url={address("anchors/{batch_id}", { batch_id: data.batch_id })}
      />
    </>
  ),
});

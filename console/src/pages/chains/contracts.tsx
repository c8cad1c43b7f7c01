// Pages of the chain of contracts: a transaction with its life, a contract with its storage and a form for calls, an account.
//
// No page sends a transaction: that takes its sender's key, which stays with the command line.

import { address, get } from "../../api/client";
import { unless } from "../../api/error";
import { verbatim, writeExact } from "../../api/json";
import { rpc } from "../../api/rpc";
import type { Schema } from "../../api/types";
import { page } from "../../frame/page";
import { save } from "../../ui/browser";
import { CheckHere, useCheck } from "../../ui/Check";
import { count, shell, some } from "../../ui/format";
import { Checkbox, Field, Form, TextArea, type Values } from "../../ui/forms";
import { Facts, Table } from "../../ui/lists";
import { StoryLink } from "../../ui/Story";
import { Timeline } from "../../ui/Timeline";
import { CommandLine, Heading, Id, Json, Link, Sentence, State } from "../../ui/values";
import { checkFiles, type Progress } from "../../verify/evidence";
import { bare } from "../../verify/pins";
import { bytesOf, textOrHex } from "./bytes";
import { AccountLink, ContractLink, HeightLink, RpcCommandLine, TransactionLink } from "./links";

const LAST = { newestFirst: true, limit: 20 };
/** Receipts of one block that are read to check one of them, and those of one request. */
const [BLOCK_RECEIPTS_MAX, READ_MAX] = [10_000, 1_000];
/** The chain's sequencer has a key of its own, so the keys that are remembered for the line do not count. */
const NOTHING_KNOWN = {};

type Receipt = Schema["ChainReceipt"];

function Bytes({ hex, name }: { hex: string; name: string }) {
  return <Json value={textOrHex(bytesOf(hex))} name={name} />;
}

export const ledgerTransaction = page({
  title: "Transaction",
  async load(visit) {
    const id = bare(visit.parameters.hash ?? "");
    const life = await get("chain/transactions/{id}/explain", { id }, visit);
    const [sent, receipt] = await Promise.all([
      rpc("getTx", { txHash: id }, visit),
      life.state === "included" ? unless([404], get("chain/receipts/{id}", { id }, visit)) : undefined,
    ]);
    return { id, life, sent: sent.transaction, height: sent.height, receipt };
  },
  View: ({ data: { id, life, sent, height, receipt } }) => (
    <>
      <Heading text="Transaction">
        <State is={receipt ? (receipt.success ? "succeeded" : "failed") : life.state} />
      </Heading>
      {receipt?.error && (
        <p class="problem">
          <Sentence text={receipt.error} />
        </p>
      )}
      <Facts
        of={{
          Action: `${sent.action} ${sent.entry ?? ""}`,
          Contract: sent.contract && <ContractLink of={sent.contract} />,
          Sender: <AccountLink of={sent.sender} />,
          To: sent.to && <AccountLink of={sent.to} />,
          Tokens: sent.amount !== undefined && count(sent.amount),
          Block: height != null && <HeightLink of={height} />,
          Gas: receipt ? `${count(receipt.gasUsed)} of ${count(sent.gasLimit)}` : `${count(sent.gasLimit)} at most`,
          Fee: receipt && count(receipt.fee),
          Nonce: count(sent.nonce),
          Hash: <Id of={id} length={14} />,
        }}
      />
      <div class="actions">
        <StoryLink id={id} />
      </div>
      <h2>Timeline</h2>
      <Timeline chapters={life.chapters} />
      {receipt && <ReceiptParts {...receipt} />}
      <CommandLine command={shell`bowline chain explain ${id}`} url={address("chain/transactions/{id}/explain", { id })} />
    </>
  ),
});

function ReceiptParts(receipt: Receipt) {
  return (
    <>
      {receipt.return && (
        <>
          <h2>Return value</h2>
          <Bytes hex={receipt.return} name="returned value" />
        </>
      )}
      <Reports events={receipt.events} />
      {receipt.operations.length > 0 && (
        <>
          <h2>External ledger operations</h2>
          <Table
            caption="Operations"
            rows={receipt.operations}
            columns={{
              Operation: (one) => one.type,
              Contract: (one) => one.contract,
              Account: (one) => one.account,
              Content: (one) =>
                one.amount == null ? <Json value={one.value} name={one.type} /> : `${count(one.amount)} to ${one.value}`,
            }}
          />
        </>
      )}
      <h2>Proof</h2>
      <CheckHere run={(show) => checkReceipt(receipt, show)} />
    </>
  );
}

function Reports({ events }: { events: Receipt["events"] }) {
  return (
    <>
      <h2>Contract events</h2>
      <Table
        caption="Events"
        rows={events}
        empty="None."
        columns={{
          Contract: (one) => <ContractLink of={one.contract} />,
          Type: (one) => one.type,
          Content: (one) => <Bytes hex={one.data} name={one.type} />,
        }}
      />
    </>
  );
}

/** Checks that the signed header of the transaction's block commits to its receipt. */
async function checkReceipt(receipt: Receipt, show: Progress) {
  const { height } = receipt;
  const { signedHeader: header, txCount } = await rpc("getBlockHeader", { height });
  if (txCount > BLOCK_RECEIPTS_MAX)
    throw new Error(`The block has ${count(txCount)} receipts, and this page reads ${count(BLOCK_RECEIPTS_MAX)} at most.`);
  const receipts: Receipt[] = [];
  let cursor: string | undefined;
  do {
    const { data, next } = await get("chain/receipts", { fromHeight: height, toHeight: height, cursor, limit: READ_MAX });
    receipts.push(...data);
    cursor = next ?? undefined;
  } while (cursor !== undefined && receipts.length <= BLOCK_RECEIPTS_MAX);
  return checkFiles([new File([writeExact({ header, receipts, receipt })], "receipt.json")], NOTHING_KNOWN, show);
}

function LastTransactions({ receipts }: { receipts: Receipt[] }) {
  return (
    <>
      <h2>Recent transactions</h2>
      <Table
        caption="Transactions, newest first"
        rows={receipts}
        empty="None."
        columns={{
          Transaction: (one) => <TransactionLink of={one.hash} />,
          Block: (one) => <HeightLink of={one.height} />,
          Outcome: (one) => (
            <>
              <State is={one.success ? "succeeded" : "failed"} /> <Sentence text={one.error} />
            </>
          ),
          Contract: (one) => <ContractLink of={one.contract} />,
          Sender: (one) => <AccountLink of={one.sender} />,
          Gas: (one) => count(one.gasUsed),
          Events: (one) => one.events.map((each) => each.type).join(", ") || "none",
        }}
      />
    </>
  );
}

export const contract = page({
  title: "Contract",
  async load(visit) {
    const addr = visit.parameters.address ?? "";
    const { data: receipts } = await get("chain/receipts", { contract: addr, ...LAST }, visit);
    return { addr, receipts, found: await rpc("listVersions", { addr }, visit) };
  },
  View: ({ data: { addr, receipts, found } }) => (
    <>
      <Heading text={addr}>
        <State is={found.paused ? "paused" : "active"} />
      </Heading>
      <Facts of={{ Owner: <AccountLink of={found.owner} />, Address: <Id of={addr} length={64} /> }} />
      <div class="columns">
        <div>
          <Calls contract={addr} />
        </div>
        <div>
          <Storage contract={addr} />
        </div>
      </div>
      <h2>Versions</h2>
      <Table
        caption="Versions, newest first"
        rows={found.versions.toReversed()}
        columns={{
          Version: (one) => (
            <>
              {one.version} {one.active && <State is="active" />}
            </>
          ),
          Since: (one) => <HeightLink of={one.height} />,
          "Code SHA-256": (one) => <Id of={one.wasmHash} length={16} />,
        }}
      />
      <LastTransactions receipts={receipts} />
      <CommandLine command={shell`bowline chain contracts ${addr}`} url={address("chain/receipts", { contract: addr })} />
    </>
  ),
});

/** A call that changes nothing: asked for its answer, or tried out for its gas. */
function Calls({ contract }: { contract: string }) {
  const query = async ({ entry, args = "{}" }: Values) => {
    const found = await rpc("query", { contract, entry, args: verbatim(args) });
    return (
      <>
        <p>The query used {count(found.gasUsed)} gas. Queries are free.</p>
        <Bytes hex={found.value ?? ""} name="response" />
      </>
    );
  };
  const simulate = async ({ entry, args = "{}", sender }: Values) => {
    const found = await rpc("simulate", { contract, entry, sender, args: verbatim(args) });
    return (
      <>
        <p>
          <State is={found.success ? "succeeded" : "failed"} /> <Sentence text={found.error} /> Estimated cost:{" "}
          <strong>{count(found.gasUsed)} gas</strong>
          {found.l0Credits > 0 && ` and ${some(found.l0Credits, "credit", "credits")} on the external ledger`}.
        </p>
        {found.return && <Bytes hex={found.return} name="returned value" />}
        {found.events.length > 0 && <Reports events={found.events} />}
      </>
    );
  };
  return (
    <>
      <h2>Call a function</h2>
      <Form actions={{ Query: query, Simulate: simulate }}>
        <Field label="Function" name="entry" required maxLength={200} />
        <Field label="Sender (simulation only)" name="sender" pattern="[0-9a-fA-F]{64}" placeholder="64 hex digits" />
        <TextArea
          label="Arguments (JSON)"
          name="args"
          value="{}"
          hint="Queries and simulations do not change state. To send a call, sign it with your key on the command line."
        />
      </Form>
      <RpcCommandLine
        command={shell`bowline chain call ${contract} FUNCTION '{}' --simulate`}
        method="simulate"
        params={{ contract, entry: "FUNCTION", args: {} }}
      />
    </>
  );
}

/** One entry of the storage, with the proof that the state of the last block has it. */
function Storage({ contract }: { contract: string }) {
  const { start, report } = useCheck();
  const wanted = ({ key, hex }: Values) => (hex ? { contract, keyHex: key } : { contract, key });
  const read = async (values: Values) => {
    const { exists, value } = await rpc("query", wanted(values));
    return exists ? (
      <>
        <Bytes hex={value ?? ""} name="value" />
        <p>
          In hex: <Id of={value} length={32} />
        </p>
      </>
    ) : (
      "Key not found."
    );
  };
  const proofOf = async (values: Values) => new File([writeExact(await rpc("getProof", wanted(values)))], "proof.json");
  const check = (values: Values) => start(async (show) => checkFiles([await proofOf(values)], NOTHING_KNOWN, show));
  const keep = async (values: Values) => {
    save(await proofOf(values), "proof.json");
    return (
      <p>
        <Link to="check">Verify it with trusted keys</Link>, or with{" "}
        <code>bowline verify state-proof proof.json --sequencer HEX</code>.
      </p>
    );
  };
  return (
    <>
      <h2>Storage</h2>
      <Form actions={{ Read: read, "Verify in this browser": check, "Download proof": keep }}>
        <Field label="Key" name="key" required />
        <Checkbox label="Hex-encoded key" name="hex" />
      </Form>
      {report}
      <RpcCommandLine command={shell`bowline chain proof ${contract} KEY`} method="getProof" params={{ contract, key: "KEY" }} />
    </>
  );
}

export const account = page({
  title: "Account",
  async load(visit) {
    const key = bare(visit.parameters.account ?? "");
    const { data: receipts } = await get("chain/receipts", { sender: key, ...LAST }, visit);
    return { key, receipts, found: await rpc("getAccount", { account: key }, visit) };
  },
  View: ({ data: { key, receipts, found } }) => (
    <>
      <Heading text="Account" />
      <Facts
        of={{
          Account: <Id of={key} length={14} />,
          "Balance (base units)": count(found.balance),
          "Transactions in blocks": count(found.nonce),
          "Next nonce": count(found.nextNonce),
        }}
      />
      <LastTransactions receipts={receipts} />
      <RpcCommandLine command={shell`bowline chain account ${key}`} method="getAccount" params={{ account: key }} />
    </>
  ),
});

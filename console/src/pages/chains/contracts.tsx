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
import { Timeline } from "../../ui/Timeline";
import { CommandLine, Heading, Id, Json, Link, State } from "../../ui/values";
import { bytesOf, checkBlockReceipt, textOrHex } from "../../verify/chain";
import { checkFiles } from "../../verify/evidence";
import { bare, type Show, type Trusted } from "../../verify/steps";
import { AccountLink, ContractLink, HeightLink, RpcCommandLine, TransactionLink } from "./links";

const LAST = { newestFirst: true, limit: 20 };
/** Receipts of one block that are read to check one of them, and those of one request. */
const [BLOCK_RECEIPTS_MAX, READ_MAX] = [10_000, 1_000];
/** The chain's sequencer has a key of its own, so the keys that are remembered for the line do not count. */
const NOTHING_KNOWN: Trusted = { keys: [], roots: [], nodeKeys: new Map() };

type Receipt = Schema["ChainReceipt"];

function Bytes({ hex, name }: { hex: string; name: string }) {
  return <Json value={textOrHex(bytesOf(hex))} name={name} />;
}

export const ledgerTransaction = page({
  title: "A transaction",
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
      <Heading text="A transaction">
        <State is={receipt ? (receipt.success ? "succeeded" : "failed") : life.state} />
      </Heading>
      {receipt?.error && <p class="problem">{receipt.error}</p>}
      <Facts
        of={{
          Does: `${sent.action} ${sent.entry ?? ""}`,
          Contract: sent.contract && <ContractLink of={sent.contract} />,
          Sender: <AccountLink of={sent.sender} />,
          To: sent.to && <AccountLink of={sent.to} />,
          Tokens: sent.amount !== undefined && count(sent.amount),
          Block: height != null && <HeightLink of={height} />,
          Gas: receipt ? `${count(receipt.gasUsed)} of ${count(sent.gasLimit)}` : `${count(sent.gasLimit)} at most`,
          Fee: receipt && count(receipt.fee),
          "Number of its sender": count(sent.nonce),
          Hash: <Id of={id} length={14} />,
        }}
      />
      <h2>Its life</h2>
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
          <h2>What it returned</h2>
          <Bytes hex={receipt.return} name="returned value" />
        </>
      )}
      <Reports events={receipt.events} />
      {receipt.operations.length > 0 && (
        <>
          <h2>What is to be done on the outside ledger</h2>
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
      <h2>What contracts reported</h2>
      <Table
        caption="Events"
        rows={events}
        empty="Nothing."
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
async function checkReceipt(receipt: Receipt, show: Show) {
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
  return checkBlockReceipt({ header, receipts, receipt }, NOTHING_KNOWN, show);
}

function LastTransactions({ receipts }: { receipts: Receipt[] }) {
  return (
    <>
      <h2>Last transactions</h2>
      <Table
        caption="Transactions, the newest first"
        rows={receipts}
        empty="None."
        columns={{
          Transaction: (one) => <TransactionLink of={one.hash} />,
          Block: (one) => <HeightLink of={one.height} />,
          Outcome: (one) => (
            <>
              <State is={one.success ? "succeeded" : "failed"} /> {one.error}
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
  title: "A contract",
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
        caption="Versions, the newest first"
        rows={found.versions.toReversed()}
        columns={{
          Version: (one) => (
            <>
              {one.version} {one.active && <State is="active" />}
            </>
          ),
          Since: (one) => <HeightLink of={one.height} />,
          "SHA-256 of the code": (one) => <Id of={one.wasmHash} length={16} />,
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
        <p>It took {count(found.gasUsed)} gas, which costs nothing.</p>
        <Bytes hex={found.value ?? ""} name="answer" />
      </>
    );
  };
  const simulate = async ({ entry, args = "{}", sender }: Values) => {
    const found = await rpc("simulate", { contract, entry, sender, args: verbatim(args) });
    return (
      <>
        <p>
          <State is={found.success ? "succeeded" : "failed"} /> {found.error} It takes <strong>{count(found.gasUsed)} gas</strong>
          {found.l0Credits > 0 && ` and ${some(found.l0Credits, "credit", "credits")} on the outside ledger`}.
        </p>
        {found.return && <Bytes hex={found.return} name="returned value" />}
        {found.events.length > 0 && <Reports events={found.events} />}
      </>
    );
  };
  return (
    <>
      <h2>Call it</h2>
      <Form actions={{ "Ask it": query, "Try it out": simulate }}>
        <Field label="Function" name="entry" required maxLength={200} />
        <Field label="Sender, for a trial" name="sender" pattern="[0-9a-fA-F]{64}" placeholder="64 hex digits" />
        <TextArea
          label="Arguments, as JSON"
          name="args"
          value="{}"
          hint="Both buttons change nothing. To send a call, sign it with your key on the command line."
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
      "There is nothing under this key."
    );
  };
  const proofOf = async (values: Values) => new File([writeExact(await rpc("getProof", wanted(values)))], "proof.json");
  const check = (values: Values) => start(async (show) => checkFiles([await proofOf(values)], NOTHING_KNOWN, show));
  const keep = async (values: Values) => {
    save(await proofOf(values), "proof.json");
    return (
      <p>
        <Link to="check">Check it with keys that you know</Link>, or with{" "}
        <code>bowline verify state-proof proof.json --sequencer HEX</code>.
      </p>
    );
  };
  return (
    <>
      <h2>Its storage</h2>
      <Form actions={{ "Read it": read, "Check it in this browser": check, "Save its proof": keep }}>
        <Field label="Key" name="key" required />
        <Checkbox label="It is in hex" name="hex" />
      </Form>
      {report}
      <RpcCommandLine command={shell`bowline chain proof ${contract} KEY`} method="getProof" params={{ contract, key: "KEY" }} />
    </>
  );
}

export const account = page({
  title: "An account",
  async load(visit) {
    const key = bare(visit.parameters.account ?? "");
    const { data: receipts } = await get("chain/receipts", { sender: key, ...LAST }, visit);
    return { key, receipts, found: await rpc("getAccount", { account: key }, visit) };
  },
  View: ({ data: { key, receipts, found } }) => (
    <>
      <Heading text="An account" />
      <Facts
        of={{
          Account: <Id of={key} length={14} />,
          "Tokens, in their smallest unit": count(found.balance),
          "Transactions in blocks": count(found.nonce),
          "Number of its next one": count(found.nextNonce),
        }}
      />
      <LastTransactions receipts={receipts} />
      <RpcCommandLine command={shell`bowline chain account ${key}`} method="getAccount" params={{ account: key }} />
    </>
  ),
});

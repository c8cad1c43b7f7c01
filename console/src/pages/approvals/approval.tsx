// One approval beside the person's queue: its data, documents and steps, the decisions that are open, and its proof.

import { useState } from "preact/hooks";
import { address, get, getBytes, post } from "../../api/client";
import type { ApprovalSchema } from "../../api/types";
import { reload } from "../../frame/page";
import { place } from "../../frame/place";
import { save } from "../../ui/browser";
import { CheckHere } from "../../ui/Check";
import { count, shell } from "../../ui/format";
import { Action, confirmed, Form, type Outcome, TextArea, type Values } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";
import { Facts, Table } from "../../ui/lists";
import { CommandLine, Copyable, Empty, Folded, Heading, Id, Json, Link, Problem, State, Time } from "../../ui/values";
import { checkFiles } from "../../verify/evidence";
import { trustedWith } from "../../verify/pins";
import { hasWallet, SignElsewhere, signedByWallet } from "../wallet";
import { type Actor, actorName, actorPage, everyone, PersonSelect } from "./actor";

const QUEUE_MAX = 20;

type Props = { who: Actor; found: ApprovalSchema["Approval"] };

const hasEnded = ({ status }: Props["found"]) => ["APPROVED", "REJECTED", "CANCELLED"].includes(status);

// The page does not poll: a person decides about the data and documents that the page showed.
export const approval = actorPage({
  title: "Approval",
  load: async (who, { parameters: { id } }) => {
    const [found, trail, queue] = await Promise.all([
      get("approvals/workflow-instances/{id}", { id }, who),
      get("approvals/audit/instance/{id}", { id }, who),
      who.me
        ? get("approvals/workflow-instances/my-assigned", { limit: QUEUE_MAX }, who)
        : get("approvals/workflow-instances", { limit: QUEUE_MAX }, who),
    ]);
    return { found: found.data, trail: trail.data, queue: queue.data };
  },
  View({ data: { who, found, trail, queue } }) {
    const decision = trail.findLast((line) => line.eventType === "approval.transition");
    const proof = (
      <>
        <h2>Proof</h2>
        <Proof who={who} found={found} />
      </>
    );
    return (
      <div class="columns with-queue">
        <nav class="queue" aria-labelledby="queue">
          <h2 id="queue">{who.me ? "Waiting for you" : "The latest approvals"}</h2>
          {queue.length === 0 && <Empty>Nothing.</Empty>}
          <ul>
            {queue.map(({ id, title }) => (
              <li key={id}>
                <a href={place("approval", { ...who.kept, id })} aria-current={id === found.id ? "page" : undefined}>
                  {title}
                </a>
              </li>
            ))}
          </ul>
          <p>
            <Link to="approvals" with={{ ...who.kept, show: "all" }}>
              All approvals
            </Link>
          </p>
        </nav>
        <div>
          <Heading text={found.title}>
            <State is={found.currentState?.name ?? found.status} />
          </Heading>
          {hasEnded(found) && decision && (
            <p class="notice">
              Already decided by {actorName(decision)} at <Time at={decision.at} />.
            </p>
          )}
          <Facts
            of={{
              Workflow: `${found.workflowName} version ${found.workflowVersion}`,
              "Asked by": found.requester.name,
              "Votes so far": found.votes.map((vote) => vote.by).join(", "),
              "Asked to look": [...found.assignees.map(({ name }) => name), ...found.assignedRoles].join(", "),
              Due: found.dueAt && (
                <>
                  <Time at={found.dueAt} /> {found.isLate && <State is="late" />}
                </>
              ),
              Approval: <Id of={found.id} />,
            }}
          />
          {hasEnded(found) && proof}
          <h2>Data</h2>
          <Json value={found.data} name="data" />
          <h2>Documents</h2>
          <Documents who={who} found={found} />
          <h2>Decide</h2>
          <Decisions who={who} found={found} />
          <h2>What happened</h2>
          <ol class="steps">
            {trail.map((line) => (
              <li key={line.number} class="done">
                <strong>{actorName(line)}</strong> {line.told}
                <p class="detail">
                  <Time at={line.at} /> event {line.number}, identified by {line.method.replace("_", " ")}{" "}
                  <Id of={line.signingHash} length={12} />
                </p>
              </li>
            ))}
          </ol>
          {!hasEnded(found) && proof}
          <CommandLine
            command={shell`bowline approvals instances ${found.id}`}
            url={address("approvals/workflow-instances/{id}", { id: found.id })}
            headers={who.headers}
          />
        </div>
      </div>
    );
  },
});

/** The steps that are open to the actor; the node says which. */
function Decisions({ who, found }: Props) {
  const { id, availableTransitions: transitions } = found;
  const [toSign, setToSign] = useState<Parameters<typeof SignElsewhere>[0] | undefined>(undefined);
  const decide =
    (transition: ApprovalSchema["AllowedTransition"]) =>
    async ({ comment }: Values, _: unknown, form: HTMLFormElement) => {
      const { toState, name, stateName, quorum } = transition;
      const take = async (walletSignature?: string) => {
        const cost = `It leads to ${stateName}. It is signed in your name and stays on record.${quorum > 1 ? ` ${quorum} people must take this step.` : ""}`;
        if (!(await confirmed(`${name}: ${found.title}?`, cost, name))) return;
        // After a refusal the page shows who was faster.
        await post("approvals/workflow-instances/{id}/transition", { id }, { toState, comment, walletSignature }, who).finally(
          reload,
        );
        form.reset();
        setToSign(undefined);
      };
      if (!transition.needsWallet) return take();
      const { data } = await post("approvals/workflow-instances/{id}/transition/text", { id }, { toState, comment }, who);
      if (hasWallet()) return take(await signedByWallet(data.text, data.publicKey));
      setToSign({ ...data, verb: "Decide with it", onSigned: take });
    };
  const say = async ({ comment: text }: Values, _: unknown, form: HTMLFormElement) => {
    if (text === undefined) return "Write something first.";
    await post("approvals/workflow-instances/{id}/comments", { id }, { text }, who);
    form.reset();
    await reload();
  };
  const withdraw = async () => {
    if (!(await confirmed("Take your decision back?", "The step stays on record, and no longer counts.", "Take it back"))) return;
    await post("approvals/workflow-instances/{id}/withdraw", { id }, undefined, who).then(reload);
  };
  const assign = ({ userId }: Values): Outcome =>
    post("approvals/workflow-instances/{id}/assign-approver", { id }, { userId }, who).then(reload);
  const isNameShared = (name: string) => transitions.filter((one) => one.name === name).length > 1;
  const actions = transitions.map((one) => [
    isNameShared(one.name) ? `${one.name} (${one.stateName})…` : `${one.name}…`,
    decide(one),
  ]);
  return (
    <>
      {transitions.length === 0 && <Empty>No decision is open to {who.me ? "you" : "an API key"} now.</Empty>}
      <Form actions={{ ...Object.fromEntries(actions), "Only comment": say }}>
        <TextArea label="Comment" name="comment" rows={2} />
      </Form>
      {toSign && (
        <>
          <p>This step needs your wallet.</p>
          <SignElsewhere {...toSign} />
        </>
      )}
      <div class="actions">
        {found.votes.some((vote) => vote.by === who.me?.name) && <Action text="Take your decision back…" run={withdraw} />}
        {found.status === "REJECTED" && found.requester.id === who.me?.id && (
          <Action
            text="Take it up again"
            run={() => post("approvals/workflow-instances/{id}/resubmit", { id }, {}, who).then(reload)}
          />
        )}
      </div>
      <Folded summary="Ask a person to look at it">
        <Loaded load={() => everyone(who)}>
          {(people) => (
            <Form actions={{ Ask: assign }}>
              <PersonSelect label="Person" people={people} />
            </Form>
          )}
        </Loaded>
      </Folded>
    </>
  );
}

function Documents({ who, found }: Props) {
  const { id } = found;
  const [error, setError] = useState<unknown>(undefined);
  const add = (file?: File) => {
    setError(undefined);
    if (file) post("approvals/workflow-instances/{id}/documents", { id, name: file.name }, file, who).then(reload, setError);
  };
  return (
    <>
      <Table
        caption="Documents"
        rows={Object.entries(found.documents)}
        empty="It has none."
        columns={{
          Name: ([name]) => name,
          Size: ([, one]) => `${count(one.bytes)} bytes`,
          "SHA-256": ([, one]) => <Id of={one.sha256} length={16} />,
          Actions: ([name, { sha256 }]) => (
            <Action
              text="Save"
              run={async () =>
                save(await getBytes("approvals/workflow-instances/{id}/documents/{sha256}", { id, sha256 }, who), name)
              }
            />
          ),
        }}
      />
      {!hasEnded(found) && (
        <form class="fields">
          <label>
            <span>Add a document, or replace the one of its name; votes on the present ones are void then</span>
            <input type="file" onChange={(event) => add(event.currentTarget.files?.[0])} />
          </label>
        </form>
      )}
      {error !== undefined && <Problem error={error} />}
    </>
  );
}

/** The proof of every step, checked here, or saved for a person who does not trust the node. */
function Proof({ who, found: { id } }: Props) {
  const name = `approval-${id}.json`;
  const take = async () => {
    // The first request commits events that no commitment covers yet.
    await post("approvals/compliance-proofs/instance/{id}", { id }, undefined, who);
    return new File([await getBytes("approvals/compliance-proofs/export/{id}", { id }, who)], name);
  };
  return (
    <>
      <p>One file proves every step. An auditor checks it without an account, under "Check it yourself" or without the node:</p>
      <Copyable text={shell`bowline verify approval ${name}`} />
      <p>
        The auditor also needs the sequencer's public key, which is on <Link to="home">Home</Link>. Send it separately from the
        file.
      </p>
      <CheckHere run={async (show) => checkFiles([await take()], await trustedWith({}), show)}>
        <Action text="Save the proof" run={async () => save(await take(), name)} />
      </CheckHere>
    </>
  );
}

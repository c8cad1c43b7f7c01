// One approval beside the person's queue: its data, documents and steps, the decisions that are open, and its proof.

import { useRef, useState } from "preact/hooks";
import { address, get, getBytes, post } from "../../api/client";
import { writeExact } from "../../api/json";
import type { ApprovalSchema } from "../../api/types";
import { reload } from "../../frame/page";
import { place } from "../../frame/place";
import { save } from "../../ui/browser";
import { CheckHere } from "../../ui/Check";
import { count, shell } from "../../ui/format";
import { Action, Form, requireValid, valuesOf } from "../../ui/forms";
import { Facts, Table } from "../../ui/lists";
import { CommandLine, Copyable, Empty, Folded, Heading, Id, Link, Problem, Sentence, State, Time } from "../../ui/values";
import { checkFiles } from "../../verify/evidence";
import { trustedWith } from "../../verify/pins";
import { type Actor, actorName, actorPage } from "./actor";
import { ContentChanges, hasChanged } from "./ContentChanges";
import { Decisions } from "./Decisions";
import { Intervention } from "./Intervention";
import { DataInputs, dataOf, Summary } from "./RequestData";
import { hasEnded, Status } from "./Status";

const QUEUE_MAX = 20;

type Props = { who: Actor; found: ApprovalSchema["Approval"] };

/** Receives the request after the actor's own change, which needs no further review. */
type Editing = { onEdited: (response: { data: Props["found"] }) => Promise<void> };

const ENDING_EVENTS = ["approval.transition", "approval.escalated", "approval.terminated"];

// The page does not poll, but it reloads after an action or a lost connection. If that brings other content, decisions are withheld
// until the person has reviewed the differences.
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
    const decision = trail.findLast((line) => ENDING_EVENTS.includes(line.eventType));
    const [reviewed, setReviewed] = useState(found);
    const needsReview = hasChanged(reviewed, found);
    const onEdited: Editing["onEdited"] = ({ data }) => {
      // A later version includes a step of another person.
      if (!needsReview && data.version === found.version + 1) setReviewed(data);
      return reload();
    };
    const { editor, saveEdits } = useDataEditor({ who, found, onEdited });
    const proof = (
      <>
        <h2>Proof</h2>
        <Proof who={who} found={found} />
      </>
    );
    return (
      <div class="columns with-queue">
        <nav class="queue" aria-labelledby="queue">
          <h2 id="queue">{who.me ? "Waiting for you" : "Recent approvals"}</h2>
          {queue.length === 0 && <Empty>None.</Empty>}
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
            <Status of={found} />
          </Heading>
          {hasEnded(found) && decision && (
            <p class="notice">
              Already decided by {actorName(decision)} at <Time at={decision.at} />.
            </p>
          )}
          {found.status === "UNDETERMINED" && (
            <p class="problem">
              The workflow does not say whether this state is an approval. Do not treat the request as approved.
            </p>
          )}
          {found.restoredAt && (
            <p class="problem">
              A restore or failover rewound the database (<Time at={found.restoredAt} />
              ). This request may already have been decided and acted on. Check that before you decide.
            </p>
          )}
          {found.blockedReason && (
            <p class="problem">
              Nobody can approve this request: <Sentence text={found.blockedReason} />. An administrator can reassign or cancel
              it.
            </p>
          )}
          <Facts
            of={{
              Workflow: `${found.workflowName} version ${found.workflowVersion}`,
              Requester: found.requester.name,
              "Votes so far": found.votes.map((vote) => vote.by).join(", "),
              Reviewers: [...found.assignees.map(({ name }) => name), ...found.assignedRoles].join(", "),
              "Reassigned to": found.reassignedTo.map(({ name }) => name).join(", "),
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
          <Summary found={found} />
          {found.permissions.edit && editor}
          <h2>Documents</h2>
          <Documents who={who} found={found} onEdited={onEdited} />
          <h2>Decide</h2>
          {needsReview && <ContentChanges reviewed={reviewed} current={found} onReviewed={() => setReviewed(found)} />}
          <Decisions who={who} found={found} needsReview={needsReview} saveEdits={saveEdits} />
          {found.permissions.reassign && (
            <Folded summary="Reassign or cancel as an administrator">
              <Intervention who={who} found={found} />
            </Folded>
          )}
          <h2>History</h2>
          <ol class="steps">
            {trail.map((line) => (
              <li key={line.number} class="done">
                <strong>{actorName(line)}</strong> <Sentence text={line.told} />
                <p class="detail">
                  <Time at={line.at} /> event {line.number}, authenticated by {line.method.replace("_", " ")}{" "}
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

/** The form for the data, and a function that saves what was typed into it and returns the resulting request. */
function useDataEditor({ who, found, onEdited }: Props & Editing) {
  const { id, fields, data, dataHash, version } = found;
  // New data replaces the inputs, which leaves this one without a form.
  const edited = useRef<HTMLInputElement | undefined>(undefined);
  const saveEdits = async () => {
    const form = edited.current?.form;
    if (!form?.isConnected) return found;
    requireValid(form);
    const typed = dataOf(valuesOf(form), fields, data);
    if (writeExact(typed, 2) === writeExact(data, 2)) return found;
    const response = await post("approvals/workflow-instances/{id}/update-data", { id }, { data: typed, version }, who).catch(
      (error) => reload().then(() => Promise.reject(error)),
    );
    edited.current = undefined;
    await onEdited(response);
    return response.data;
  };
  const noteEdit = (event: Event) => {
    edited.current = event.target as HTMLInputElement;
  };
  const editor = (
    <Folded summary="Edit the data">
      <div onInput={noteEdit}>
        <Form stacked actions={{ "Save the data": async () => void (await saveEdits()) }}>
          <DataInputs key={dataHash} fields={fields} data={data} />
        </Form>
      </div>
    </Folded>
  );
  return { editor, saveEdits };
}

function Documents({ who, found, onEdited }: Props & Editing) {
  const { id } = found;
  const [error, setError] = useState<unknown>(undefined);
  const add = (file?: File) => {
    setError(undefined);
    if (file) post("approvals/workflow-instances/{id}/documents", { id, name: file.name }, file, who).then(onEdited, setError);
  };
  return (
    <>
      <Table
        caption="Documents"
        rows={Object.entries(found.documents)}
        empty="No documents."
        columns={{
          Name: ([name]) => name,
          Size: ([, one]) => `${count(one.bytes)} bytes`,
          "SHA-256": ([, one]) => <Id of={one.sha256} length={16} />,
          Actions: ([name, { sha256 }]) => (
            <Action
              text="Download"
              run={async () =>
                save(await getBytes("approvals/workflow-instances/{id}/documents/{sha256}", { id, sha256 }, who), name)
              }
            />
          ),
        }}
      />
      {found.permissions.attach && (
        <form class="fields">
          <label>
            <span>Add a document or replace one with the same name. This resets existing votes.</span>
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
      <p>One file proves every step. An auditor can check it without an account, under "Verify files" or offline:</p>
      <Copyable text={shell`bowline verify approval ${name}`} />
      <p>
        The auditor also needs the sequencer's public key, which is on <Link to="home">Home</Link>. Send it separately from the
        file.
      </p>
      <CheckHere run={async (show) => checkFiles([await take()], await trustedWith({}), show)}>
        <Action text="Download proof" run={async () => save(await take(), name)} />
      </CheckHere>
    </>
  );
}

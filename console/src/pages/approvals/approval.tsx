// One approval beside the person's queue: its data, documents and steps, the decisions that are open, and its proof.

import { useRef, useState } from "preact/hooks";
import { address, get, getBytes, post } from "../../api/client";
import { writeExact } from "../../api/json";
import type { ApprovalSchema } from "../../api/types";
import { reload } from "../../frame/page";
import { place } from "../../frame/place";
import { save } from "../../ui/browser";
import { CheckHere } from "../../ui/Check";
import { shell } from "../../ui/format";
import { Action, Form, requireValid, valuesOf } from "../../ui/forms";
import { Facts, Table } from "../../ui/lists";
import { StoryLink } from "../../ui/Story";
import { CommandLine, Copyable, Empty, Folded, Heading, Id, Json, Link, Sentence, State, Time } from "../../ui/values";
import { checkFiles } from "../../verify/evidence";
import { trustedWith } from "../../verify/pins";
import { type Actor, actorName, actorPage } from "./actor";
import { CardData, CardWarnings, callFacts } from "./Card";
import { ContentChanges, hasChanged } from "./ContentChanges";
import { DecisionNotice } from "./DecisionNotice";
import { Decisions } from "./Decisions";
import { Documents } from "./Documents";
import { Intervention } from "./Intervention";
import { activePasskeys } from "./Passkeys";
import { DataInputs, dataOf } from "./RequestData";
import { hasEnded, RestoreWarning, Status } from "./Status";

const QUEUE_MAX = 20;

type Props = { who: Actor; found: ApprovalSchema["Approval"] };

/** Receives the request after the actor's own change, which needs no further review. */
type Editing = { onEdited: (response: { data: Props["found"] }) => Promise<void> };

const ENDING_EVENTS = ["approval.transition", "approval.escalated", "approval.terminated"];

/** The node's sentence about a document ends with its hash, which the page shows under Details. */
function withoutHash({ eventType, told }: ApprovalSchema["TrailLine"]): string {
  return eventType === "approval.document" ? told.replace(/, SHA-256 \w+$/, "") : told;
}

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
  View({ data: { who, found, trail, queue, ownPasskeys } }) {
    const [taken, setTaken] = useState<ApprovalSchema["AllowedTransition"] | undefined>(undefined);
    const decision = trail.findLast((line) => ENDING_EVENTS.includes(line.eventType));
    const [reviewed, setReviewed] = useState(found);
    const [uploading, setUploading] = useState<string | undefined>(undefined);
    // A step that overtook the upload would leave the request without its document.
    const saveAll = () =>
      uploading === undefined ? saveEdits() : Promise.reject(new Error(`Wait until ${uploading} has been uploaded.`));
    const needsReview = hasChanged(reviewed, found);
    const onEdited: Editing["onEdited"] = ({ data }) => {
      // A later version includes a step of another person.
      if (!needsReview && data.version === found.version + 1) setReviewed(data);
      return reload();
    };
    const { editor, saveEdits } = useDataEditor({ who, found, onEdited });
    return (
      <div class="columns with-queue">
        <nav class="queue" aria-labelledby="queue">
          <h2 id="queue">{who.me ? "Waiting for you" : "Recent approvals"}</h2>
          {queue.length === 0 && <Empty>None.</Empty>}
          <ul>
            {queue.map(({ id, title, amount }) => (
              <li key={id}>
                <a href={place("approval", { ...who.kept, id })} aria-current={id === found.id ? "page" : undefined}>
                  {title}
                  {amount && <small> {amount}</small>}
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
        <div class="request">
          <Heading text={found.title}>
            <Status of={found} />
          </Heading>
          {found.card?.call?.description && <p>{found.card.call.description}</p>}
          {found.amount && <p class="amount">{found.amount}</p>}
          {found.progress && <p class="quiet">{found.progress}</p>}
          {taken && <DecisionNotice who={who} taken={taken} next={queue.find(({ id }) => id !== found.id)} />}
          {!taken && hasEnded(found) && decision && (
            <p class="notice">
              Already decided by {actorName(decision)} at <Time at={decision.at} />.
            </p>
          )}
          {found.status === "UNDETERMINED" && (
            <p class="problem">
              The workflow does not say whether this state is an approval. Do not treat the request as approved.
            </p>
          )}
          <RestoreWarning of={found} />
          {found.blockedReason && (
            <p class="problem">
              Nobody can approve this request: <Sentence text={found.blockedReason} />. An administrator can reassign or cancel
              it.
            </p>
          )}
          <CardWarnings card={found.card} />
          <div class="card-facts">
            <Facts
              of={{
                ...callFacts(found.card),
                Requester: !found.card?.call && found.requester.name,
                "Votes so far": found.votes.map((vote) => vote.by).join(", "),
                Reviewers: [...found.assignees.map(({ name }) => name), ...found.assignedRoles].join(", "),
                "Reassigned to": found.reassignedTo.map(({ name }) => name).join(", "),
                Due: found.dueAt && (
                  <>
                    <Time at={found.dueAt} /> {found.isLate && <State is="late" />}
                  </>
                ),
              }}
            />
          </div>
          <StoryLink id={found.id} tenant={who.organization} />
          <CardData card={found.card} />
          {found.permissions.edit && editor}
          <Documents who={who} found={found} onEdited={onEdited} uploading={uploading} onUploading={setUploading} />
          {needsReview && <ContentChanges reviewed={reviewed} current={found} onReviewed={() => setReviewed(found)} />}
          <Decisions
            who={who}
            found={found}
            needsReview={needsReview}
            hasPasskey={ownPasskeys !== undefined && activePasskeys(ownPasskeys).length > 0}
            saveEdits={saveAll}
            onTaken={setTaken}
          />
          {found.permissions.reassign && (
            <Folded summary="Reassign or cancel as an administrator">
              <Intervention who={who} found={found} />
            </Folded>
          )}
          <h2>History</h2>
          <ol class="steps">
            {trail.map((line) => (
              <li key={line.number} class="done">
                <strong>{actorName(line)}</strong> <Sentence text={withoutHash(line)} />
                <p class="detail">
                  <Time at={line.at} />
                </p>
              </li>
            ))}
          </ol>
          {hasEnded(found) && <Proof who={who} found={found} />}
          <Details who={who} found={found} trail={trail} />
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

const proofFileName = (id: string): string => `approval-${id}.json`;

/** The proof of every step, checked here, or saved for a person who does not trust the node. */
function Proof({ who, found: { id } }: Props) {
  const name = proofFileName(id);
  const take = async () => {
    // The first request commits events that no commitment covers yet.
    await post("approvals/compliance-proofs/instance/{id}", { id }, undefined, who);
    return new File([await getBytes("approvals/compliance-proofs/export/{id}", { id }, who)], name);
  };
  return (
    <>
      <h2>Proof</h2>
      <p>One file proves every step. An auditor can check it without an account.</p>
      <CheckHere run={async (show) => checkFiles([await take()], await trustedWith({}), show)}>
        <Action text="Download proof" run={async () => save(await take(), name)} />
      </CheckHere>
    </>
  );
}

/** IDs, hashes and commands, which an approver does not need. */
function Details({ who, found, trail }: Props & { trail: ApprovalSchema["TrailLine"][] }) {
  const { id, documents } = found;
  return (
    <details>
      <summary>Details</summary>
      <Facts
        of={{
          Workflow: `${found.workflowName} version ${found.workflowVersion}`,
          "Request ID": <Id of={id} />,
          "Data hash": <Id of={found.dataHash} length={12} />,
        }}
      />
      <Folded summary="Data as JSON">
        <Json value={found.data} name="data" />
      </Folded>
      <Table
        caption="Document hashes"
        rows={Object.entries(documents)}
        empty="No documents."
        columns={{ Document: ([name]) => name, "SHA-256": ([, { sha256 }]) => <Id of={sha256} length={16} /> }}
      />
      <Table
        caption="Signed events"
        rows={trail}
        columns={{
          Event: (line) => line.number,
          Step: (line) => <Sentence text={`${actorName(line)} ${line.told}`} />,
          "Authenticated by": (line) => line.method.replace("_", " "),
          "Signing hash": (line) => <Id of={line.signingHash} length={12} />,
        }}
      />
      {!hasEnded(found) && <Proof who={who} found={found} />}
      <p>
        To check the proof offline, an auditor also needs the sequencer's public key, which operators find under System,
        Configuration. Send it separately from the file.
      </p>
      <Copyable text={shell`bowline verify approval ${proofFileName(id)} --sequencer-key HEX`} />
      <CommandLine
        command={shell`bowline approvals show ${id}`}
        url={address("approvals/workflow-instances/{id}", { id })}
        headers={who.headers}
      />
    </details>
  );
}

// The decisions and other steps that the node offers to the actor. Each decision carries the version that is on screen,
// after any edits of the data have been saved.

import { useState } from "preact/hooks";
import { post } from "../../api/client";
import { passkeyHint } from "../../api/passkeyHint";
import type { ApprovalSchema } from "../../api/types";
import { signChallenge } from "../../api/webauthn";
import { reload } from "../../frame/page";
import { Action, confirmed, Form, type Outcome, TextArea, type Values } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";
import { Facts } from "../../ui/lists";
import { Empty, Folded, Link } from "../../ui/values";
import { hasWallet, SignElsewhere, signedByWallet } from "../wallet";
import { type Actor, everyone, PersonSelect } from "./actor";
import { CardWarnings, callFacts } from "./Card";
import { hasEnded, RestoreWarning } from "./Status";

type Approval = ApprovalSchema["Approval"];
type Transition = ApprovalSchema["AllowedTransition"];

type Props = {
  who: Actor;
  found: Approval;
  needsReview: boolean;
  hasPasskey: boolean;
  saveEdits: () => Promise<Approval>;
  /** Receives the step that was recorded, or nothing once it no longer applies. */
  onTaken: (taken?: Transition) => void;
};

const isDangerous = ({ intent }: Transition): boolean => intent === "reject" || intent === "cancel";

/** The first button is the highlighted one, so steps that advance the request come first and those that end it last. */
const rankOf = (one: Transition): number => (["approve", "submit"].includes(one.intent) ? 0 : isDangerous(one) ? 2 : 1);

function confirmDecision(request: Approval, transition: Transition, note: string, comment?: string): Promise<boolean> {
  const { name, stateName, quorum, needsPasskey } = transition;
  const signature = needsPasskey ? "You sign the decision with your passkey, and it" : "The decision is signed in your name and";
  const cost = `${note}Next state: ${stateName}. ${signature} stays on record.${quorum > 1 ? ` ${quorum} votes are required.` : ""}`;
  const details = (
    <>
      {request.amount && <p class="amount">{request.amount}</p>}
      {request.card?.call?.description && <p>{request.card.call.description}</p>}
      <CardWarnings card={request.card} />
      <div class="card-facts">
        <Facts
          of={{ ...callFacts(request.card), Requester: !request.card?.call && request.requester.name, "Your comment": comment }}
        />
      </div>
      <RestoreWarning of={request} />
    </>
  );
  return confirmed(`${name}: ${request.title}?`, cost, name, { isDangerous: isDangerous(transition), details });
}

/** Has the person's passkey sign a challenge that binds this decision to the request's content. */
async function signWithPasskey(who: Actor, id: string, decision: ApprovalSchema["IntendedDecision"]) {
  const { data } = await post("approvals/workflow-instances/{id}/transition/challenge", { id }, decision, who);
  const { assertion } = await signChallenge(data, who.signal);
  passkeyHint.set();
  return { nonce: data.nonce, expiresAt: data.expiresAt, assertion };
}

type Step = (values: Values, tell: unknown, form: HTMLFormElement) => Promise<string | undefined>;

/** The buttons can be far from the form's place in the page, where a message or an error appears. */
function revealOutcome(form: HTMLFormElement): void {
  form.nextElementSibling?.scrollIntoView({ block: "center" });
}

function withVisibleOutcome(step: Step): Step {
  return async (values, tell, form) => {
    try {
      const outcome = await step(values, tell, form);
      if (outcome !== undefined) revealOutcome(form);
      return outcome;
    } catch (error) {
      revealOutcome(form);
      throw error;
    }
  };
}

export function Decisions({ who, found, needsReview, hasPasskey, saveEdits, onTaken }: Props) {
  const { id, permissions, availableTransitions: transitions } = found;
  const [toSign, setToSign] = useState<Parameters<typeof SignElsewhere>[0] | undefined>(undefined);
  const decide =
    (chosen: Transition) =>
    async ({ comment }: Values, _: unknown, form: HTMLFormElement) => {
      const request = await saveEdits();
      const { version, availableTransitions } = request;
      const saved = version === found.version ? "" : "Your changes to the data were saved. ";
      const transition = availableTransitions.find(({ toState, name }) => toState === chosen.toState && name === chosen.name);
      if (!transition) return `${saved}“${chosen.name}” does not apply to the new data.`;
      const decision = { toState: transition.toState, comment, version };
      const record = async (walletSignature?: string) => {
        const passkey = transition.needsPasskey ? await signWithPasskey(who, id, decision) : undefined;
        await post("approvals/workflow-instances/{id}/transition", { id }, { ...decision, walletSignature, passkey }, who);
      };
      const take = async (walletSignature?: string): Promise<undefined> => {
        if (!(await confirmDecision(request, transition, saved, comment))) return;
        onTaken(undefined);
        // After a refusal the page shows who was faster.
        await record(walletSignature).finally(reload);
        form.reset();
        setToSign(undefined);
        onTaken(transition);
      };
      if (!transition.needsWallet) return take();
      const { data } = await post("approvals/workflow-instances/{id}/transition/text", { id }, decision, who).finally(reload);
      if (hasWallet()) return take(await signedByWallet(data.text, data.publicKey));
      setToSign({ ...data, verb: "Submit signed decision", onSigned: take });
      revealOutcome(form);
    };
  const say = async ({ comment: text }: Values, _: unknown, form: HTMLFormElement) => {
    if (text === undefined) return "Enter a comment.";
    await post("approvals/workflow-instances/{id}/comments", { id }, { text }, who);
    form.reset();
    await reload();
  };
  const withdraw = async () => {
    if (!(await confirmed("Withdraw your decision?", "The step stays on record, and no longer counts.", "Withdraw"))) return;
    await post("approvals/workflow-instances/{id}/withdraw", { id }, undefined, who);
    onTaken(undefined);
    await reload();
  };
  const assign = ({ userId }: Values): Outcome =>
    post("approvals/workflow-instances/{id}/assign-approver", { id }, { userId }, who).then(reload);
  const sendToCustomer = ({ userId }: Values): Outcome =>
    post("approvals/workflow-instances/{id}/assign-customer", { id }, { userId }, who).then(reload);
  const isNameShared = (name: string) => transitions.filter((one) => one.name === name).length > 1;
  const labelOf = ({ name, stateName }: Transition): string => (isNameShared(name) ? `${name} (${stateName})…` : `${name}…`);
  const offered = needsReview ? [] : transitions.toSorted((one, other) => rankOf(one) - rankOf(other));
  const actions = offered.map((one) => [labelOf(one), withVisibleOutcome(decide(one))]);
  const hasVoted = found.votes.some((vote) => vote.by === who.me?.name);
  return (
    <div class={offered.length > 0 ? "decision open" : "decision"}>
      {transitions.length > 0 && <h2>Decide</h2>}
      {!who.me && transitions.length === 0 && !hasEnded(found) && (
        <Empty>
          You are signed in with an API key.{" "}
          <Link to="person" with={{ organization: who.organization, approval: id }}>
            Sign in as a person
          </Link>{" "}
          to decide.
        </Empty>
      )}
      {who.me && !hasPasskey && transitions.some((one) => one.needsPasskey) && (
        <p class="notice">
          This decision must be signed with a passkey. <Link to="profile">Add a passkey</Link> first.
        </p>
      )}
      <Form
        actions={{ ...Object.fromEntries(actions), ...(permissions.comment && { "Add comment": withVisibleOutcome(say) }) }}
        dangerous={offered.filter(isDangerous).map(labelOf)}
      >
        {(permissions.comment || actions.length > 0) && <TextArea label="Comment" name="comment" rows={2} />}
      </Form>
      {toSign && (
        <>
          <p>This step needs your wallet.</p>
          {/* An edit makes the signed version stale, and the node then rejects the decision. */}
          <SignElsewhere
            {...toSign}
            onSigned={async (signature) => {
              await saveEdits();
              return toSign.onSigned(signature);
            }}
          />
        </>
      )}
      <div class="actions">
        {hasVoted && <Action text="Withdraw your decision…" run={withdraw} />}
        {permissions.resubmit && (
          <Action
            text="Reopen as draft"
            run={async () => {
              const { version } = await saveEdits();
              await post("approvals/workflow-instances/{id}/resubmit", { id }, { version }, who).finally(reload);
              onTaken(undefined);
            }}
          />
        )}
      </div>
      {permissions.assign && permissions.edit && (
        <Folded summary="Send to a customer">
          <Loaded load={() => everyone(who)}>
            {(people) => (
              <Form actions={{ "Send for confirmation": sendToCustomer }}>
                <PersonSelect label="Customer" people={people} />
              </Form>
            )}
          </Loaded>
        </Folded>
      )}
      {permissions.assign && (
        <Folded summary="Assign a reviewer">
          <Loaded load={() => everyone(who)}>
            {(people) => (
              <Form actions={{ Assign: assign }}>
                <PersonSelect label="Person" people={people} />
              </Form>
            )}
          </Loaded>
        </Folded>
      )}
    </div>
  );
}

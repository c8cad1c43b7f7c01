// The decisions and other steps that the node offers to the actor. Each decision carries the version that is on screen,
// after any edits of the data have been saved.

import { useState } from "preact/hooks";
import { post } from "../../api/client";
import type { ApprovalSchema } from "../../api/types";
import { reload } from "../../frame/page";
import { Action, confirmed, Form, type Outcome, TextArea, type Values } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";
import { Empty, Folded } from "../../ui/values";
import { hasWallet, SignElsewhere, signedByWallet } from "../wallet";
import { type Actor, everyone, PersonSelect } from "./actor";

type Props = {
  who: Actor;
  found: ApprovalSchema["Approval"];
  needsReview: boolean;
  saveEdits: () => Promise<ApprovalSchema["Approval"]>;
};

export function Decisions({ who, found, needsReview, saveEdits }: Props) {
  const { id, permissions, availableTransitions: transitions } = found;
  const [toSign, setToSign] = useState<Parameters<typeof SignElsewhere>[0] | undefined>(undefined);
  const decide =
    (chosen: ApprovalSchema["AllowedTransition"]) =>
    async ({ comment }: Values, _: unknown, form: HTMLFormElement) => {
      const { version, availableTransitions } = await saveEdits();
      const saved = version === found.version ? "" : "Your changes to the data were saved. ";
      const transition = availableTransitions.find(({ toState, name }) => toState === chosen.toState && name === chosen.name);
      if (!transition) return `${saved}“${chosen.name}” does not apply to the new data.`;
      const { toState, name, stateName, quorum } = transition;
      const take = async (walletSignature?: string) => {
        const cost = `${saved}Next state: ${stateName}. The decision is signed in your name and stays on record.${quorum > 1 ? ` ${quorum} votes are required.` : ""}`;
        if (!(await confirmed(`${name}: ${found.title}?`, cost, name))) return;
        // After a refusal the page shows who was faster.
        await post(
          "approvals/workflow-instances/{id}/transition",
          { id },
          { toState, comment, walletSignature, version },
          who,
        ).finally(reload);
        form.reset();
        setToSign(undefined);
      };
      if (!transition.needsWallet) return take();
      const { data } = await post(
        "approvals/workflow-instances/{id}/transition/text",
        { id },
        { toState, comment, version },
        who,
      ).finally(reload);
      if (hasWallet()) return take(await signedByWallet(data.text, data.publicKey));
      setToSign({ ...data, verb: "Submit signed decision", onSigned: take });
    };
  const say = async ({ comment: text }: Values, _: unknown, form: HTMLFormElement) => {
    if (text === undefined) return "Enter a comment.";
    await post("approvals/workflow-instances/{id}/comments", { id }, { text }, who);
    form.reset();
    await reload();
  };
  const withdraw = async () => {
    if (!(await confirmed("Withdraw your decision?", "The step stays on record, and no longer counts.", "Withdraw"))) return;
    await post("approvals/workflow-instances/{id}/withdraw", { id }, undefined, who).then(reload);
  };
  const assign = ({ userId }: Values): Outcome =>
    post("approvals/workflow-instances/{id}/assign-approver", { id }, { userId }, who).then(reload);
  const isNameShared = (name: string) => transitions.filter((one) => one.name === name).length > 1;
  const actions = (needsReview ? [] : transitions).map((one) => [
    isNameShared(one.name) ? `${one.name} (${one.stateName})…` : `${one.name}…`,
    decide(one),
  ]);
  return (
    <>
      {transitions.length === 0 && <Empty>No decision is available to {who.me ? "you" : "an API key"} now.</Empty>}
      <Form actions={{ ...Object.fromEntries(actions), ...(permissions.comment && { "Add comment": say }) }}>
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
        {found.votes.some((vote) => vote.by === who.me?.name) && <Action text="Withdraw your decision…" run={withdraw} />}
        {permissions.resubmit && (
          <Action
            text="Reopen as draft"
            run={async () => {
              const { version } = await saveEdits();
              await post("approvals/workflow-instances/{id}/resubmit", { id }, { version }, who).finally(reload);
            }}
          />
        )}
      </div>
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
    </>
  );
}

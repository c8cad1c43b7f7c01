// A story's problems, each with the control, the page and the command that fix it.

import { post } from "../../api/client";
import { inOrganization } from "../../api/stories";
import type { Schema } from "../../api/types";
import { Action, confirmed, Field, Form, Select, type Values } from "../../ui/forms";
import { Copyable, Link, Sentence } from "../../ui/values";
import type { Access } from "../access";

type StoryProblem = Schema["StoryProblem"];

const PAGES: Record<string, [page: string, text: string]> = {
  delivery: ["delivery", "See the attempts"],
  event: ["letter", "See the dead letter"],
  agent_message: ["undelivered", "See undelivered messages"],
  bridge_write: ["ledger", "See the bridge"],
};
const OUTCOMES = [
  ["", "Choose…"],
  ["succeeded", "It took effect"],
  ["failed", "It had no effect"],
] as const;

/** Only a problem's fix tells a call that can be retried from one that must be resolved or cancelled. */
export function isFixedBy({ fix }: StoryProblem, verb: "retry" | "resolve"): boolean {
  return fix.startsWith(`bowline calls ${verb} `);
}

export function problemPage({ kind, id }: StoryProblem): [page: string, parameters: { id?: string }] | undefined {
  const page = PAGES[kind]?.[0];
  return page === undefined ? undefined : [page, ["delivery", "event"].includes(kind) ? { id } : {}];
}

export function FailedContractCall({ summary }: { summary: string }) {
  return (
    <div class="problem">
      <p>
        <Sentence text={summary} />
      </p>
      <p>A call that fails on the chain is never sent again. Remove the cause, then start a new story.</p>
    </div>
  );
}

interface ProblemProps {
  problem: StoryProblem;
  tenant: string;
  access: Access;
  onDone: (message: string) => Promise<void>;
}

export function ProblemCard({ problem, tenant, access, onDone }: ProblemProps) {
  const { id, kind, message, fix } = problem;
  const page = problemPage(problem);
  const resolve = async ({ as = "", reason = "" }: Values): Promise<void> => {
    const cost = as === "failed" ? "It can then be retried, which repeats any effect that it had." : "It will not be sent again.";
    if (!(await confirmed(`Resolve the call as ${as}?`, `${cost} The story records this permanently.`, "Resolve"))) return;
    await post("calls/{id}/resolve", { id }, { as, reason }, inOrganization(tenant));
    await onDone(`The call was resolved as ${as}.`);
  };
  const redeliver = async (): Promise<void> => {
    if (!(await confirmed("Redeliver?", "The delivery keeps its ID, so the receiver can detect a duplicate.", "Redeliver")))
      return;
    await post("deliveries/{id}/redeliver", { id });
    await onDone("The delivery was requeued.");
  };
  return (
    <div class="problem">
      <p>
        <Sentence text={message} />
      </p>
      {isFixedBy(problem, "resolve") && (
        <>
          <p>Check with the receiver whether the call took effect. An administrator can then resolve it.</p>
          {access.isAdmin && (
            <Form label="Resolve the call" actions={{ "Resolve…": resolve }}>
              <Select label="Outcome" name="as" options={OUTCOMES} required />
              <Field label="Reason" name="reason" required />
            </Form>
          )}
        </>
      )}
      {isFixedBy(problem, "retry") && <p>The call had no effect. Remove the cause, then retry it.</p>}
      {page && (
        <div class="actions">
          {kind === "delivery" && access.mayWrite && <Action text="Redeliver…" run={redeliver} />}
          <Link to={page[0]} with={page[1]}>
            {PAGES[kind]?.[1]}
          </Link>
        </div>
      )}
      <Copyable text={fix} />
    </div>
  );
}

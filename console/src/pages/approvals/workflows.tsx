// The workflows by which an organization decides: their versions, and the designer for the next one.

import { useEffect, useState } from "preact/hooks";
import { address, get, post, put, remove } from "../../api/client";
import type { ApprovalSchema } from "../../api/types";
import { go } from "../../frame/place";
import { Action, Checkbox, confirmed, Field, LiveForm, type Values } from "../../ui/forms";
import { Pages, Table } from "../../ui/lists";
import { findInvalid, numberOf } from "../../ui/numbers";
import { CommandLine, Empty, Folded, Heading, Json, Link, Problem, Sentence, State, Time } from "../../ui/values";
import { TenantChoice } from "../tenant";
import { type Actor, actorPage, rolesOf } from "./actor";
import { type Definition, Designer, type Part } from "./Designer";
import { FieldsEditor } from "./FieldsEditor";

const PAGE = 20;
/** Time without a change after which the node is asked for problems. */
const QUIET_MS = 400;
const DAYS = { type: "number", min: 1, max: 3_650, required: true } as const;

/** A workflow to begin with: one person decides. */
const SIMPLEST: Definition = {
  name: "",
  description: "",
  slaDays: 7,
  escalationDays: 14,
  onChain: false,
  distinctApprovers: true,
  states: [
    { id: 0, name: "Draft", isInitial: true },
    { id: 1, name: "Pending" },
    { id: 10, name: "Approved", isTerminal: true, outcome: "approved" },
    { id: 11, name: "Rejected", isTerminal: true, outcome: "rejected" },
  ],
  transitions: [
    { fromState: 0, toState: 1, name: "Submit", requiredRoles: ["REQUESTER"] },
    { fromState: 1, toState: 10, name: "Approve", requiredRoles: ["APPROVER"] },
    { fromState: 1, toState: 11, name: "Reject", requiredRoles: ["APPROVER"] },
  ],
};

const statusOf = ({ status }: ApprovalSchema["Workflow"]) => <State is={status === "PUBLISHED" ? "active" : "retired"} />;

export const workflows = actorPage({
  title: "Workflows",
  load: (who, { parameters }) => get("approvals/workflows", { cursor: parameters.cursor, limit: PAGE }, who),
  View: ({ data: { who, data, next }, parameters }) => (
    <>
      <Heading text="Workflows" />
      <TenantChoice tenants={who.tenants} />
      <p>
        <Link to="workflow" with={who.kept}>
          Design a workflow
        </Link>
      </p>
      <Table
        caption="Workflows, newest first"
        rows={data}
        empty="No published workflows."
        columns={{
          Workflow: (one) => (
            <Link to="workflow" with={{ ...who.kept, id: one.id }}>
              {one.name}
            </Link>
          ),
          Version: (one) => one.version,
          Status: statusOf,
          States: (one) => one.states.map(({ name }) => name).join(", "),
          Published: (one) => <Time at={one.publishedAt} />,
          Description: (one) => one.description,
        }}
      />
      <Pages to="workflows" parameters={{ ...parameters, ...who.kept }} next={next} />
      <CommandLine command="bowline workflows list" url={address("approvals/workflows")} headers={who.headers} />
    </>
  ),
});

/** The editable members of a workflow. A stored state that is not terminal has a placeholder outcome, which is dropped. */
function definitionOf(workflow: Definition): Definition {
  const { name, description, fields, transitions, slaDays, escalationDays } = workflow;
  const { onChain, requireVersion, requirePasskey, distinctApprovers, documentRoles } = workflow;
  const states = workflow.states.map((state) => (state.isTerminal ? state : { ...state, outcome: undefined }));
  return {
    name,
    description,
    fields,
    states,
    transitions,
    slaDays,
    escalationDays,
    onChain,
    requireVersion,
    requirePasskey,
    distinctApprovers,
    documentRoles,
  };
}

function InferredOutcomes({ of: inferred = [] }: { of?: ApprovalSchema["InferredOutcome"][] }) {
  return (
    <>
      {inferred.map(({ state, name, outcome, reason }) => (
        <p key={state} class="notice">
          The outcome of “{name}” is inferred as <State is={outcome} />: <Sentence text={reason} />.
        </p>
      ))}
    </>
  );
}

export const workflow = actorPage({
  title: "Workflow",
  load: async (who, { parameters: { id } }) => ({
    stored: id ? (await get("approvals/workflows/{id}", { id }, who)).data : undefined,
  }),
  View({ data: { who, stored: loaded } }) {
    // A reload can bring another person's version, which must not pass for the one that was edited.
    const [stored] = useState(loaded);
    const first = stored ?? SIMPLEST;
    const [definition, setDefinition] = useState(definitionOf(first));
    const [chosen, setChosen] = useState<Part>({ list: "states", index: 0 });
    const setBasics = ({ name = "", description = "", slaDays, escalationDays, onChain, ...rules }: Values) =>
      setDefinition({
        ...definition,
        name,
        description,
        slaDays: numberOf(slaDays) ?? 0,
        escalationDays: numberOf(escalationDays) ?? 0,
        onChain: onChain === "on",
        requireVersion: rules.requireVersion === "on",
        requirePasskey: rules.requirePasskey === "on",
        distinctApprovers: rules.distinctApprovers === "on",
        documentRoles: rolesOf(rules.documentRoles),
      });
    const verb = stored ? `Publish version ${stored.version + 1}` : "Publish";
    const ifUnchanged =
      stored?.status === "PUBLISHED" ? { ...who, headers: { ...who.headers, "if-match": `"${stored.version}"` } } : who;
    const invalid = findInvalid(definition);
    const publish = async () => {
      if (invalid) throw invalid;
      const question = stored ? `Publish version ${stored.version + 1}?` : `Publish ${definition.name || "this workflow"}?`;
      if (!(await confirmed(question, "It is signed and stays on record. Existing requests keep their current version.", verb)))
        return;
      const { data } = await (stored
        ? put("approvals/workflows/{id}", { id: stored.id }, definition, ifUnchanged)
        : post("approvals/workflows", {}, definition, who));
      go("workflow", { ...who.kept, id: data.id });
    };
    const retire = async () => {
      if (
        !(await confirmed(
          `Retire ${first.name}?`,
          "New requests cannot use this workflow. Existing requests continue.",
          "Retire",
        ))
      )
        return;
      await remove("approvals/workflows/{id}", { id: stored?.id }, ifUnchanged);
      go("workflows", who.kept);
    };
    return (
      <>
        <Heading text={stored ? `${stored.name} version ${stored.version}` : "Design a workflow"}>
          {stored && statusOf(stored)}
        </Heading>
        {!stored && <TenantChoice tenants={who.tenants} />}
        <InferredOutcomes of={stored?.inferredOutcomes} />
        <LiveForm onChange={setBasics}>
          <Field label="Name" name="name" value={first.name} required maxLength={200} />
          <Field label="Description" name="description" value={first.description} maxLength={4_000} />
          <Field label="Due after (days)" name="slaDays" value={first.slaDays} {...DAYS} />
          <Field label="Escalate after (days)" name="escalationDays" value={first.escalationDays} {...DAYS} />
          <Field label="Other roles that may add documents" name="documentRoles" value={first.documentRoles?.join(", ")} />
          <Checkbox
            label="One person cannot approve two tiers"
            name="distinctApprovers"
            checked={first.distinctApprovers ?? true}
          />
          <Checkbox label="Decisions must be signed with a passkey" name="requirePasskey" checked={first.requirePasskey} />
          <Checkbox label="API decisions must name the version" name="requireVersion" checked={first.requireVersion} />
          <Checkbox label="Registered on the Casper chain" name="onChain" checked={first.onChain} />
        </LiveForm>
        <FieldsEditor fields={definition.fields} onChange={(fields) => setDefinition({ ...definition, fields })} />
        <Designer definition={definition} onChange={setDefinition} chosen={chosen} onChoose={setChosen} />
        <div role="status">
          {invalid ? (
            <Problem error={invalid} />
          ) : definition.name ? (
            <Verdict who={who} id={stored?.id} definition={definition} onChoose={setChosen} />
          ) : (
            <Empty>Enter a name to validate and publish this workflow.</Empty>
          )}
        </div>
        <div class="actions">
          <Action text={`${verb}…`} run={publish} />
          {stored?.status === "PUBLISHED" && <Action text="Retire…" dangerous run={retire} />}
        </div>
        <Folded summary="As JSON">
          <Json value={definition} name="definition" />
        </Folded>
        <CommandLine
          command="bowline workflows publish FILE"
          url={address("approvals/workflows")}
          headers={who.headers}
          body={definition}
        />
      </>
    );
  },
});

/** What the node finds wrong with the definition; a press opens the part. */
function Verdict({
  who,
  id,
  definition,
  onChoose,
}: {
  who: Actor;
  id?: string;
  definition: Definition;
  onChoose: (part: Part) => void;
}) {
  const [{ problems, warnings, inferredOutcomes, error }, setVerdict] = useState<{
    problems?: ApprovalSchema["FieldProblem"][];
    warnings?: ApprovalSchema["FieldProblem"][];
    inferredOutcomes?: ApprovalSchema["InferredOutcome"][];
    error?: unknown;
  }>({});
  useEffect(() => {
    let isLatest = true;
    const check = async () => {
      const verdict = await post("approvals/workflows/check", {}, definition, who).then(
        ({ data }) => data,
        (refusal: unknown) => ({ error: refusal }),
      );
      if (isLatest) setVerdict(verdict);
    };
    const timer = setTimeout(check, QUIET_MS);
    return () => {
      isLatest = false;
      clearTimeout(timer);
    };
  }, [definition]);
  if (error !== undefined) return <Problem error={error} />;
  const item =
    (severity: string) =>
    ({ path, message }: ApprovalSchema["FieldProblem"]) => {
      const [, list, index] = /^(states|transitions)\[(\d+)\]/.exec(path) ?? [];
      const open = () => onChoose({ list: list as Part["list"], index: Number(index) });
      return (
        <li>
          <p>
            <State is={severity} />{" "}
            {list ? (
              <>
                <Sentence text={message} />{" "}
                <button type="button" onClick={open}>
                  Show
                </button>
              </>
            ) : (
              <Sentence text={`${path}: ${message}`} />
            )}
          </p>
        </li>
      );
    };
  // The next version of a workflow is expected to reuse that workflow's name.

  const relevant = warnings?.filter(({ path, message }) => !(id && path === "name" && message.includes(id)));
  return (
    <>
      {problems?.length === 0 && (
        <p>
          <State is="valid" /> Ready to publish.
        </p>
      )}
      <InferredOutcomes of={inferredOutcomes} />
      <ul class="findings">
        {problems?.map(item("error"))}
        {relevant?.map(item("warning"))}
      </ul>
    </>
  );
}

// The designer of workflows: states and the ways between them as a graph. A press on one opens its form, and the mouse joins two
// states. It asks the node for nothing.

import { parseExact, writeExact } from "../../api/json";
import type { ApprovalSchema } from "../../api/types";
import { Graph } from "../../ui/drawings";
import { Checkbox, Field, Form, LiveForm, Select, TextArea, type Values } from "../../ui/forms";
import { InvalidNumber, inputText, numberOf, readNumber } from "../../ui/numbers";
import { rolesOf } from "./actor";

export type Definition = ApprovalSchema["WorkflowDefinition"];
type State = ApprovalSchema["WorkflowState"];
type Transition = ApprovalSchema["WorkflowTransition"];
type Condition = ApprovalSchema["WorkflowCondition"];

/** A state or a transition, as the node names it in a problem. */
export interface Part {
  list: "states" | "transitions";
  index: number;
}

interface Props {
  definition: Definition;
  onChange: (definition: Definition) => void;
  chosen: Part;
  onChoose: (part: Part) => void;
}

const KINDS = [
  ["", "review"],
  ["first", "initial (draft)"],
  ["approved", "final: approved"],
  ["rejected", "final: rejected"],
  ["cancelled", "final: cancelled"],
  ["expired", "final: expired"],
  ["undetermined", "final: outcome not chosen"],
] as const;
const APPROVERS = [
  ["", "anyone with these roles"],
  ["manager", "the requester's manager"],
  ["department", "the requester's department"],
] as const;
const REQUESTER_ONLY = [
  ["", "automatic: for submitting and cancelling"],
  ["true", "yes"],
  ["false", "no"],
] as const;
const HOURS = { type: "number", min: 1, placeholder: "workflow default" } as const;
/** Ids of states are bytes. */
const IDS = 256;

const kindOf = (state: State) => (state.isInitial ? "first" : state.isTerminal ? (state.outcome ?? "undetermined") : "");

export function Designer(props: Props) {
  const { definition, onChange, chosen, onChoose } = props;
  const { states, transitions } = definition;
  const part = (list: Part["list"], index: number) => ({ list, index });
  const boxes = states.map((state, index) => ({ ...part("states", index), id: state.id, text: state.name, kind: kindOf(state) }));
  const edges = [
    ...transitions.map((one, index) => ({
      ...part("transitions", index),
      from: one.fromState,
      to: one.toState,
      text: one.name || "?",
    })),
    ...states.flatMap(({ id, escalateTo }, index) =>
      escalateTo == null ? [] : [{ ...part("states", index), from: id, to: escalateTo, text: "escalation" }],
    ),
  ];
  const addState = () => {
    const id = Array.from({ length: IDS }, (_, number) => number).find((number) => !states.some((state) => state.id === number));
    if (id === undefined) return;
    onChange({ ...definition, states: [...states, { id, name: `State ${id}` }] });
    onChoose(part("states", states.length));
  };
  const state = chosen.list === "states" ? states[chosen.index] : undefined;
  const transition = chosen.list === "transitions" ? transitions[chosen.index] : undefined;
  return (
    <>
      <h2>States and transitions</h2>
      <p class="quiet">Select a state or transition to edit it. Drag between two states to add a transition.</p>
      <button type="button" onClick={addState}>
        Add a state
      </button>
      <div class="columns">
        <Graph
          label="Workflow states and transitions"
          boxes={boxes}
          edges={edges}
          chosen={[...boxes, ...edges].find(({ list, index }) => list === chosen.list && index === chosen.index)}
          onChoose={({ list, index }) => onChoose({ list, index })}
          onJoin={(from, to) => join(props, from.id, to.id)}
        />
        <div class="card">
          {state && <StateForm key={state.id} {...props} state={state} />}
          {transition && <TransitionForm key={chosen.index} {...props} transition={transition} />}
        </div>
      </div>
    </>
  );
}

/** Opens the way from one state to another, and makes it first if there is none. */
function join({ definition, onChange, onChoose }: Props, fromState: number, toState: number): void {
  const { states, transitions } = definition;
  const present = transitions.findIndex((one) => one.fromState === fromState && one.toState === toState);
  const name = states.find((state) => state.id === toState)?.name ?? "";
  if (present < 0)
    onChange({
      ...definition,
      transitions: [...transitions, { fromState, toState, name, requiredRoles: [], conditions: [], quorum: 1, fourEyes: true }],
    });
  onChoose({ list: "transitions", index: present < 0 ? transitions.length : present });
}

function StateForm({ state, ...props }: Props & { state: State }) {
  const { definition, onChange, onChoose } = props;
  const others = definition.states.filter((other) => other !== state);
  const options = others.map((other) => [String(other.id), other.name] as const);
  const change = ({ name = "", kind, late, slaHours, escalationHours }: Values) => {
    const outcome = kind === "first" ? undefined : (kind as State["outcome"]);
    const changed = {
      ...state,
      name,
      isInitial: kind === "first",
      isTerminal: outcome !== undefined,
      outcome,
      escalateTo: late ? Number(late) : undefined,
      slaHours: kind ? undefined : numberOf(slaHours),
      escalationHours: kind ? undefined : numberOf(escalationHours),
    };
    onChange({
      ...definition,
      states: definition.states.map((one) =>
        one === state ? changed : { ...one, isInitial: one.isInitial && kind !== "first" },
      ),
    });
  };
  const discard = () => {
    const states = others.map((one) => (one.escalateTo === state.id ? { ...one, escalateTo: undefined } : one));
    onChange({
      ...definition,
      states,
      transitions: definition.transitions.filter((one) => one.fromState !== state.id && one.toState !== state.id),
    });
    onChoose({ list: "states", index: 0 });
  };
  return (
    <>
      <h3>State</h3>
      <LiveForm onChange={change}>
        <Field label="Name" name="name" value={state.name} required maxLength={200} />
        <Select label="Type" name="kind" options={KINDS} value={kindOf(state)} />
        <Select
          label="Escalate to"
          name="late"
          options={[["", "no other state"], ...options]}
          value={String(state.escalateTo ?? "")}
        />
        {kindOf(state) === "" && (
          <>
            <Field label="Due after (hours)" name="slaHours" value={state.slaHours} {...HOURS} />
            <Field label="Escalate after (hours)" name="escalationHours" value={state.escalationHours} {...HOURS} />
          </>
        )}
      </LiveForm>
      {others.length > 0 && (
        <>
          <Form actions={{ "Add transition": ({ to }) => void join(props, state.id, Number(to)) }}>
            <Select label="Transition to" name="to" options={options} />
          </Form>
          <p>
            <button type="button" class="dangerous" onClick={discard}>
              Remove state
            </button>
          </p>
        </>
      )}
    </>
  );
}

function TransitionForm({ transition, definition, onChange, onChoose, chosen }: Props & { transition: Transition }) {
  const nameOf = (id: number) => definition.states.find((state) => state.id === id)?.name ?? id;
  const change = ({ name = "", roles, quorum = "1", conditions = "", eyes, wallet, approvers, requesterOnly }: Values) => {
    const changed = {
      ...transition,
      name,
      quorum: numberOf(quorum),
      fourEyes: eyes === "on",
      needsWallet: wallet === "on",
      approvers: approvers as Transition["approvers"],
      requesterOnly: requesterOnly ? requesterOnly === "true" : undefined,
      requiredRoles: rolesOf(roles),
      conditions: conditions
        .split("\n")
        .filter((line) => line.trim() !== "")
        .map(conditionOf),
    };
    onChange({ ...definition, transitions: definition.transitions.with(chosen.index, changed) });
  };
  const duplicate = () => {
    onChange({ ...definition, transitions: [...definition.transitions, { ...transition }] });
    onChoose({ list: "transitions", index: definition.transitions.length });
  };
  const discard = () => {
    onChange({ ...definition, transitions: definition.transitions.toSpliced(chosen.index, 1) });
    onChoose({ list: "states", index: 0 });
  };
  return (
    <>
      <h3>
        Transition from {nameOf(transition.fromState)} to {nameOf(transition.toState)}
      </h3>
      <LiveForm onChange={change}>
        <Field label="Name, such as Approve" name="name" value={transition.name} required maxLength={200} />
        <Field
          label="Allowed roles (comma-separated)"
          name="roles"
          value={transition.requiredRoles?.join(", ")}
          placeholder="anyone with access"
        />
        <Select label="Restricted to" name="approvers" options={APPROVERS} value={transition.approvers} />
        <Select
          label="Only the requester"
          name="requesterOnly"
          options={REQUESTER_ONLY}
          value={String(transition.requesterOnly ?? "")}
        />
        <Field label="Quorum" name="quorum" value={transition.quorum ?? 1} type="number" min={1} max={20} />
        <Checkbox label="Exclude the requester" name="eyes" checked={transition.fourEyes !== false} />
        <Checkbox label="Require a wallet signature" name="wallet" checked={transition.needsWallet} />
        <TextArea
          label="Conditions on the data, one per line, such as /amount lte 1000"
          name="conditions"
          rows={2}
          value={transition.conditions?.map(lineOf).join("\n")}
        />
      </LiveForm>
      <p class="actions">
        <button type="button" onClick={duplicate}>
          Add an alternative rule
        </button>
        <button type="button" class="dangerous" onClick={discard}>
          Remove transition
        </button>
      </p>
    </>
  );
}

function lineOf({ field, op, value }: Condition): string {
  const text = typeof value === "number" || value instanceof InvalidNumber ? inputText(value) : writeExact(value);
  return op === "exists" ? `${field} exists` : `${field} ${op} ${text}`;
}

/** A line as a condition; the node says what is wrong with one that is none. */
function conditionOf(line: string): Condition {
  const [, field = line.trim(), op = "exists", text = "null"] =
    /^(\S+)\s+(exists|eq|ne|lt|lte|gt|gte)(?:\s+(.*))?$/.exec(line.trim()) ?? [];
  const condition = { field, op: op as Condition["op"] };
  if (/^[-+−]?[\d.,'’\s]+$/.test(text)) return { ...condition, value: readNumber(text) };
  try {
    return { ...condition, value: parseExact(text) };
  } catch {
    return { ...condition, value: text };
  }
}

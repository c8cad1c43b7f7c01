// The designer of workflows: states and the ways between them as a graph. A press on one opens its form, and the mouse joins two
// states. It changes the definition that it was given, and asks the node for nothing.

import { el, field, fill, select, values } from "./dom.js";
import { graph } from "./graph.js";

const KINDS = [
  ["", "people decide there"], ["first", "requests begin there, as drafts"], ["approved", "the end: approved"],
  ["rejected", "the end: rejected"], ["cancelled", "the end: given up"],
];
const CONDITION = /^(\S+)\s+(exists|eq|ne|lt|lte|gt|gte)(?:\s+(.*))?$/;
/** Ids of states are bytes. */
const IDS = 256;

function kindOf(state) {
  if (state.isInitial) return "first";
  return state.isTerminal ? (state.outcome ?? "approved") : "";
}

/**
 * The designer of a definition. `shown` are its elements, `written` takes what stands in the open form, `open` opens the part that the
 * node names as `states[2]` or `transitions[1]`, and `add` makes a state. `onchange` hears of each change.
 */
export function designer(definition, onchange) {
  const [picture, form] = [el("div"), el("div", { class: "card" })];
  let chosen;
  let written = () => {};
  const draw = () => {
    const hadFocus = picture.contains(document.activeElement);
    fill(picture, drawn(definition, chosen, { onchoose: choose, onjoin: join }));
    if (hadFocus) picture.querySelector("[aria-pressed=true]")?.focus();
  };
  const changed = () => {
    written();
    draw();
    onchange();
  };
  const choose = (part) => {
    written();
    chosen = part;
    const { fields, take } = definition.states.includes(part) ? ofState(definition, part, edit) : ofWay(definition, part, edit);
    const filled = el("form", { onsubmit: (submitted) => submitted.preventDefault(), onchange: changed }, fields);
    written = () => take(values(filled), filled);
    fill(form, filled);
    draw();
  };
  /** Adds or removes something, and opens what is to be seen then. */
  const edit = (change) => {
    written();
    const next = change();
    written = () => {};
    choose(next);
    onchange();
  };
  const join = (from, to) => edit(() => wayBetween(definition, from, to));
  choose(definition.states[0]);
  return {
    shown: [picture, form],
    written: () => written(),
    open: (list, index) => definition[list]?.[index] && choose(definition[list][index]),
    add: () => edit(() => newState(definition)),
  };
}

function drawn({ states, transitions }, chosen, { onchoose, onjoin }) {
  const parts = new Map();
  const part = (one, shown) => {
    parts.set(shown, one);
    return shown;
  };
  const there = new Set(states.map((state) => state.id));
  const boxes = states.map((state) => part(state, { id: state.id, text: state.name, kind: kindOf(state) }));
  const ways = transitions.filter((way) => there.has(way.fromState) && there.has(way.toState))
    .map((way) => part(way, { from: way.fromState, to: way.toState, text: way.name || "?" }));
  const late = states.filter((state) => there.has(state.escalateTo))
    .map((state) => part(state, { from: state.id, to: state.escalateTo, text: "too late" }));
  return graph({
    label: "States of the workflow, and the ways between them", boxes, ways: [...ways, ...late],
    chosen: [...parts].find(([, one]) => one === chosen)?.[0],
    onchoose: (shown) => onchoose(parts.get(shown)),
    onjoin: (from, to) => onjoin(parts.get(from), parts.get(to)),
  });
}

function newState(definition) {
  const taken = new Set(definition.states.map((state) => state.id));
  const id = Array.from({ length: IDS }, (_, number) => number).find((number) => !taken.has(number));
  const state = { id, name: `State ${id}` };
  definition.states.push(state);
  return state;
}

/** There is one way from a state to another. */
function wayBetween(definition, from, to) {
  const present = definition.transitions.find((way) => way.fromState === from.id && way.toState === to.id);
  if (present !== undefined) return present;
  const way = { fromState: from.id, toState: to.id, name: to.name, requiredRoles: [], conditions: [], quorum: 1, fourEyes: true };
  definition.transitions.push(way);
  return way;
}

const button = (text, onclick, attributes = {}) => el("button", { type: "button", onclick, ...attributes }, text);

function ofState(definition, state, edit) {
  const others = definition.states.filter((other) => other !== state);
  const options = others.map((other) => [String(other.id), other.name]);
  const to = select("A way to", "to", options);
  const aim = () => others.find((other) => String(other.id) === to.querySelector("select").value);
  const remove = () => edit(() => {
    definition.states = others;
    definition.transitions = definition.transitions.filter((way) => way.fromState !== state.id && way.toState !== state.id);
    for (const other of others) if (other.escalateTo === state.id) delete other.escalateTo;
    return others[0];
  });
  const take = (given) => {
    const { name = "", kind = "", late } = given;
    const isEnd = ["approved", "rejected", "cancelled"].includes(kind);
    if (kind === "first") for (const other of others) other.isInitial = false;
    const outcome = isEnd ? kind : undefined;
    Object.assign(state, { name, isInitial: kind === "first", isTerminal: isEnd, outcome, escalateTo: late && Number(late) });
  };
  const fields = [
    el("h3", {}, "A state"),
    el("div", { class: "filters" },
      field("Name", "name", state.name, { required: true, maxlength: 200 }), select("What it is", "kind", KINDS, kindOf(state)),
      select("If it is too late, it goes to", "late", [["", "no other state"], ...options], String(state.escalateTo ?? ""))),
    el("p", { class: "actions" }, others.length > 0 && [
      to, button("Add the way", () => edit(() => wayBetween(definition, state, aim()))),
      button("Remove the state", remove, { class: "dangerous" }),
    ]),
  ];
  return { fields, take };
}

function ofWay(definition, way, edit) {
  const nameOf = (id) => definition.states.find((state) => state.id === id)?.name ?? String(id);
  const remove = () => edit(() => {
    definition.transitions = definition.transitions.filter((other) => other !== way);
    return definition.states.find((state) => state.id === way.fromState);
  });
  const take = (given, form) => {
    const { name = "", roles = "", quorum = "1", conditions = "" } = given;
    Object.assign(way, {
      name, quorum: Number(quorum), fourEyes: form.elements.eyes.checked, needsWallet: form.elements.wallet.checked,
      requiredRoles: roles.toUpperCase().split(/[\s,]+/).filter((role) => role !== ""),
      conditions: conditions.split("\n").filter((line) => line.trim() !== "").map(conditionOf),
    });
  };
  const fields = [
    el("h3", {}, `The way from ${nameOf(way.fromState)} to ${nameOf(way.toState)}`),
    el("div", { class: "filters" },
      field("Name, such as Approve", "name", way.name, { required: true, maxlength: 200 }),
      field("Roles that may take it, with commas", "roles", (way.requiredRoles ?? []).join(", "), { placeholder: "all who may see it" }),
      field("People who must take it", "quorum", way.quorum ?? 1, { type: "number", min: 1, max: 20 }),
      field("Not by who asked", "eyes", "on", { type: "checkbox", checked: way.fourEyes !== false }),
      field("Signed by a wallet", "wallet", "on", { type: "checkbox", checked: way.needsWallet === true })),
    el("label", { class: "known" }, el("span", {}, "Conditions on the data, one a line, such as /amount lte 1000"),
      el("textarea", { name: "conditions", rows: 2, spellcheck: "false" }, (way.conditions ?? []).map(lineOf).join("\n"))),
    el("p", { class: "actions" }, button("Remove the way", remove, { class: "dangerous" })),
  ];
  return { fields, take };
}

function lineOf({ field: asked, op, value }) {
  return op === "exists" ? `${asked} exists` : `${asked} ${op} ${JSON.stringify(value)}`;
}

/** A line as a condition; the node says what is wrong with one that is none. */
function conditionOf(line) {
  const [, asked, op, text = "null"] = CONDITION.exec(line.trim()) ?? [undefined, line.trim(), "exists"];
  try {
    return { field: asked, op, value: JSON.parse(text) };
  } catch {
    return { field: asked, op, value: text };
  }
}

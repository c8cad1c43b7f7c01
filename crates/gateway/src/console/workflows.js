// The workflows by which an organization decides: their versions, and the designer for the next one.

import { address } from "./api.js";
import { ofApprovals, pathOf } from "./approvals.js";
import { designer } from "./designer.js";
import {
  action, confirmed, copyable, el, elsewhere, field, fill, json, link, place, problem, reload, state, table, time, values,
} from "./dom.js";
import { pages } from "./line.js";

const PAGE = 20;
/** Time without a change after which the node is asked for problems. */
const QUIET_MS = 400;
/** What a definition consists of; a published one has more. */
const PARTS = ["name", "description", "states", "transitions", "slaDays", "escalationDays", "onChain"];
const COLUMNS = ["Workflow", "Version", "Status", "States", "Published", "What it is for"];

export function workflows(page) {
  const { parameters } = page;
  return ofApprovals("workflows", "Workflows", page, async (who) => {
    const number = Number(parameters.page ?? 0);
    const query = { page: number + 1, limit: PAGE };
    const { data, pagination } = await who.api("workflows", { query });
    const kept = { tenant_id: parameters.tenant_id };
    const rows = data.map((one) => [
      link(one.name, "workflow", { ...kept, id: one.id }), String(one.version), statusOf(one),
      one.states.map((each) => each.name).join(", "), time(one.publishedAt), one.description,
    ]);
    return {
      title: "Workflows",
      content: [
        el("h1", {}, "Workflows"), who.choice,
        el("p", {}, link("Design a workflow", "workflow", kept), " · ", link("All approvals", "approvals", kept)),
        table("Workflows, the newest first", COLUMNS, rows, "None is published yet."),
        pages("workflows", parameters, number, pagination.hasMore),
        elsewhere("bowline approvals templates", address(pathOf("workflows"), query)),
      ],
    };
  });
}

function statusOf({ status }) {
  return state(status === "PUBLISHED" ? "active" : "retired");
}

/** A workflow to begin with: one person decides. */
function simplest() {
  return {
    name: "", description: "", slaDays: 7, escalationDays: 14, onChain: false,
    states: [
      { id: 0, name: "Draft", isInitial: true }, { id: 1, name: "Pending" },
      { id: 10, name: "Approved", isTerminal: true, outcome: "approved" },
      { id: 11, name: "Rejected", isTerminal: true, outcome: "rejected" },
    ],
    transitions: [
      { fromState: 0, toState: 1, name: "Submit", requiredRoles: ["REQUESTER"] },
      { fromState: 1, toState: 10, name: "Approve", requiredRoles: ["APPROVER"] },
      { fromState: 1, toState: 11, name: "Reject", requiredRoles: ["APPROVER"] },
    ],
  };
}

export function workflow(page) {
  const { parameters, signal } = page;
  return ofApprovals("workflow", "Workflow", page, async (who) => {
    const path = parameters.id && `workflows/${encodeURIComponent(parameters.id)}`;
    const stored = path && (await who.api(path)).data;
    const definition = stored ? Object.fromEntries(Object.entries(stored).filter(([part]) => PARTS.includes(part))) : simplest();
    const basics = basicsOf(definition);
    const verdict = el("div", { role: "status" });
    const design = designer(definition, () => later());
    const written = () => {
      const { name = "", description = "", slaDays, escalationDays } = values(basics);
      const days = { slaDays: Number(slaDays), escalationDays: Number(escalationDays) };
      design.written();
      return Object.assign(definition, { name, description, ...days, onChain: basics.elements.onChain.checked });
    };
    const check = async () => {
      const { data } = await who.api("workflows/check", { method: "POST", body: written() });
      fill(verdict, data.isValid ? el("p", {}, state("valid"), " It can be published.") : problems(data.problems, design));
    };
    const later = afterQuiet(signal, () => check().catch((error) => signal.aborted || fill(verdict, problem(error))));
    basics.addEventListener("change", later);
    later();
    const title = stored ? `${stored.name} version ${stored.version}` : "Design a workflow";
    const kept = { tenant_id: parameters.tenant_id };
    return {
      title,
      content: [
        el("h1", {}, title, " ", stored && statusOf(stored)), who.choice,
        basics,
        el("h2", {}, "States and ways"),
        el("p", { class: "quiet" }, "Press a state or a way to change it. The mouse draws a way from one state to another."),
        el("p", {}, el("button", { type: "button", onclick: design.add }, "Add a state")),
        design.shown, verdict,
        publishing(who, { path, stored, written, kept }),
        el("p", {}, link("All workflows", "workflows", kept)),
        elsewhere("bowline approvals templates --example", address(pathOf(path || "workflows"))),
      ],
    };
  });
}

function basicsOf(definition) {
  const days = { type: "number", min: 1, max: 3_650, required: true };
  return el("form", { class: "filters", onsubmit: (submitted) => submitted.preventDefault() },
    field("Name", "name", definition.name, { required: true, maxlength: 200 }),
    field("What it is for", "description", definition.description ?? "", { maxlength: 4_000 }),
    field("Days until it is late", "slaDays", definition.slaDays, days),
    field("Days until it is too late", "escalationDays", definition.escalationDays, days),
    field("Registered on the Casper chain", "onChain", "on", { type: "checkbox", checked: definition.onChain === true }));
}

/** Runs something once there was no further call for some time. */
function afterQuiet(signal, run) {
  let timer;
  signal.addEventListener("abort", () => clearTimeout(timer));
  return () => {
    clearTimeout(timer);
    if (!signal.aborted) timer = setTimeout(run, QUIET_MS);
  };
}

/** What the node finds wrong; a press opens the part. */
function problems(found, design) {
  const item = ({ path, message }) => {
    const [, list, index] = /^(states|transitions)\[(\d+)\]/.exec(path) ?? [];
    const open = list && el("button", { type: "button", onclick: () => design.open(list, Number(index)) }, "Show it");
    return el("li", {}, el("p", {}, state("wrong"), ` ${list ? "" : `${path}: `}${message} `, open));
  };
  return el("ul", { class: "findings" }, found.map(item));
}

function publishing(who, { path, stored, written, kept }) {
  const text = el("div");
  const publish = async () => {
    const body = written();
    const question = stored ? `Publish version ${stored.version + 1}?` : `Publish ${body.name || "this workflow"}?`;
    const cost = "It is signed and stays on record. Approvals that have begun keep the version that they began with.";
    if (!(await confirmed(question, cost, "Publish"))) return undefined;
    const { data } = await who.api(path || "workflows", { method: path ? "PUT" : "POST", body });
    const wanted = place("workflow", { ...kept, id: data.id });
    if (location.hash === wanted) reload();
    else location.hash = wanted;
    return undefined;
  };
  const retire = async () => {
    const cost = "No approval begins with it any more. Those that have begun go on.";
    if (!(await confirmed(`Retire ${stored.name}?`, cost, "Retire"))) return undefined;
    await who.api(path, { method: "DELETE" });
    location.hash = place("workflows", kept);
    return undefined;
  };
  const command = copyable("bowline approvals templates --publish FILE");
  const show = ({ target }) => target.open && fill(text, json(written(), "definition"), command);
  return [
    el("p", { class: "actions" }, action("Publish…", publish),
      stored?.status === "PUBLISHED" && action("Retire…", retire, { class: "dangerous" })),
    el("details", { ontoggle: show }, el("summary", {}, "As JSON"), text),
  ];
}

// Approvals: what waits for a person, what is open to an API key, a new request, and who decides while a person is away.
//
// The node serves them below `/approvals`. People decide in their own name; an API key reads them, and decides where a workflow says so.

import { address, ask, bodyWith, person } from "./api.js";
import { action, confirmed, copyable, el, elsewhere, facts, field, id, link, place, reload, select, state, table, time, values } from "./dom.js";
import { pages, search } from "./line.js";
import { NO_TENANT, tenantOf } from "./registry.js";

const PAGE = 20;
/** Pages of people that are read for a choice, of a hundred each. */
const PEOPLE_PAGES_MAX = 10;
const SHOWN = [
  ["inbox", "what waits for you"], ["all", "all that you may see"], ["DRAFT", "drafts"], ["PENDING_APPROVAL", "pending"], ["ESCALATED", "late"],
  ["APPROVED", "approved"], ["REJECTED", "rejected"], ["CANCELLED", "cancelled"],
];
const COLUMNS = ["Approval", "State", "You may", "Asked by", "Asked to look", "Due", "Last step"];
const NOT_SERVED = "This node serves no approvals: approvals.address of its settings switches them on.";

/** A path of approvals' own API. */
export function pathOf(path) {
  return `/approvals/api/v1/${path}`;
}

/**
 * Who acts on approvals here, and `api`, which asks their API for that one. An API key may be good for several organizations: then
 * `choice` has them.
 */
export async function actor(name, parameters, signal) {
  const asking = (headers) => (path, request = {}) => ask(pathOf(path), { signal, ...request, headers });
  if (person.isOpen) {
    const api = asking({});
    const { data: me } = await api("auth/me");
    return { me, api, organization: me.organizationId, headers: {} };
  }
  const { tenant, choice } = await tenantOf(name, parameters, signal);
  const headers = { "x-organization-id": tenant };
  return { api: asking(headers), organization: tenant, choice, headers };
}

/** A page that says so where the node has no approvals; `run` makes it for the one who acts. */
export async function ofApprovals(name, title, { parameters, signal }, run) {
  const told = (text) => ({ title, content: [el("h1", {}, title), el("p", { class: "empty" }, text)] });
  try {
    const who = await actor(name, parameters, signal);
    return who.organization === undefined ? told(NO_TENANT) : await run(who);
  } catch (error) {
    if (error.code === "RESOURCE_NOT_FOUND") return told(NOT_SERVED);
    throw error;
  }
}

export function approvals(page) {
  const { parameters, signal } = page;
  return ofApprovals("approvals", "Approvals", page, async (who) => {
    const shown = parameters.show ?? (who.me ? "inbox" : "all");
    const number = Number(parameters.page ?? 0);
    const path = shown === "inbox" ? "workflow-instances/my-assigned" : "workflow-instances";
    const query = { page: number + 1, limit: PAGE, status: ["inbox", "all"].includes(shown) ? undefined : shown };
    const { data, pagination } = await who.api(path, { query });
    const rows = data.map((one) => [
      link(one.title, "approval", { tenant_id: parameters.tenant_id, id: one.id }), state(one.currentState?.name ?? one.status),
      one.availableTransitions.map((way) => way.name).join(", ") || "no step", one.requester.name,
      [...one.assignees.map((asked) => asked.name), ...one.assignedRoles].join(", ") || "no person", one.isLate ? state("late") : time(one.dueAt), time(one.updatedAt),
    ]);
    const kept = { tenant_id: parameters.tenant_id };
    return {
      title: "Approvals",
      content: [
        el("h1", {}, "Approvals"),
        who.choice,
        who.me ? identity(who) : el("p", {}, "You came with an API key. ", link("Sign in as a person", "person", { organization: who.organization }), " to decide."),
        search("approvals", [select("Show", "show", SHOWN, shown)], kept),
        table("Approvals, the newest first", COLUMNS, rows, shown === "inbox" ? "Nothing waits for you." : "No approval matches."),
        pages("approvals", parameters, number, pagination.hasMore),
        el("p", {}, link("Workflows", "workflows", kept), " · ", link("Who did what", "trail", kept), " · ", link("Messages about approvals", "mailbox", kept)),
        request(who, kept, signal),
        elsewhere(shown === "inbox" ? "bowline approvals inbox" : "bowline approvals instances", address(pathOf(path), query)),
      ],
    };
  });
}

/** The person, and those for whom the person decides or who decide for the person. */
function identity(who) {
  const { me } = who;
  const away = el("div");
  const show = async () => {
    const { data: own } = await who.api(`users/${me.id}`);
    const people = (await everyone(who)).filter((one) => one.id !== me.id);
    const { delegate } = own;
    const until = delegate && Date.parse(delegate.until) > Date.now() && delegate.until;
    const name = people.find((one) => one.id === delegate?.id)?.name;
    const form = el("form", { class: "filters", onsubmit: (submitted) => submitted.preventDefault() },
      select("Who decides for you", "userId", people.map((one) => [one.id, one.name])), field("Until", "until", "", { type: "datetime-local", required: true }));
    const leave = async () => {
      if (!form.reportValidity()) return undefined;
      const given = values(form);
      await who.api("users/me/delegate", { method: "PUT", body: { userId: given.userId, until: new Date(given.until).toISOString() } });
      return show();
    };
    const back = async () => {
      await who.api("users/me/delegate", { method: "DELETE" });
      return show();
    };
    away.replaceChildren(until
      ? el("p", {}, `${name ?? "Another person"} decides for you until `, time(until), ". ", action("You are back", back))
      : el("div", {}, people.length === 0 ? "The organization has no other person." : [form, action("Delegate", leave)]));
  };
  const opened = ({ target }) => target.open && away.childElementCount === 0 && show().catch((error) => away.replaceChildren(error.message));
  return [
    facts([["You are", me.name], ["Roles", me.roles.join(", ") || "none"], ["You also decide for", me.standsInFor.map((one) => one.name).join(", ")], ["Organization", id(me.organizationId)]]),
    el("details", { ontoggle: opened }, el("summary", {}, "While you are away"), away, copyable("bowline approvals delegate NAME --until TIME")),
  ];
}

/** The active people of the organization, as many as a choice can have. */
export async function everyone(who) {
  const found = [];
  let cursor;
  for (let page = 0; page < PEOPLE_PAGES_MAX; page += 1) {
    const { data, next } = await who.api("users", { query: { limit: 100, cursor } });
    found.push(...data.filter((one) => one.isActive));
    cursor = next ?? undefined;
    if (cursor === undefined) break;
  }
  return found;
}

/** The form for something that others are to decide. */
function request(who, kept) {
  const area = el("div");
  const show = async () => {
    const { data } = await who.api("workflows", { query: { status: "PUBLISHED", limit: 100 } });
    if (data.length === 0) return area.replaceChildren("No workflow is published.");
    const form = el("form", { class: "filters", onsubmit: (submitted) => submitted.preventDefault() },
      select("Workflow", "workflowId", data.map((one) => [one.id, one.name])), field("What it is about", "title", "", { required: true, maxlength: 200 }),
      el("label", { class: "known" }, el("span", {}, "Data, as JSON"), el("textarea", { name: "data", rows: 3, spellcheck: "false" }, "{}")));
    const begin = async () => {
      if (!form.reportValidity()) return undefined;
      const { workflowId, title, data: text = "{}" } = values(form);
      const { data: begun } = await who.api("workflow-instances", { method: "POST", body: bodyWith({ workflowId, title }, "data", text) });
      location.hash = place("approval", { ...kept, id: begun.id });
      return undefined;
    };
    return area.replaceChildren(form, action("Begin it as a draft", begin));
  };
  const opened = ({ target }) => target.open && area.childElementCount === 0 && show().catch((error) => area.replaceChildren(error.message));
  return el("details", { ontoggle: opened }, el("summary", {}, "Ask for something"), area);
}

/** Takes a step that stays on record, after a question; the page then shows the approval as it is. */
export async function step(question, cost, verb, run) {
  if (!(await confirmed(question, cost, verb))) return undefined;
  await run();
  reload();
  return undefined;
}

// Writing a trigger: completion from the events that are there, and both trials before it is switched on.

import { address, ask } from "./api.js";
import { action, el, elsewhere, field, fill, link, place, problem, select, values } from "./dom.js";
import { allStreams } from "./line.js";
import { PUBLIC_TENANT } from "./registry.js";
import { backTest, condition, dryRun } from "./trials.js";

/** Streams whose last events are looked at for completion, and events of each. */
const STREAMS_MAX = 5;
const EVENTS_MAX = 100;
/** Values that are suggested for one field, and their characters. */
const VALUES_MAX = 50;
const VALUE_CHARS_MAX = 200;
const LINE = "line";
const REGISTRIES = [
  [LINE, "the organization's own streams"], ["", "all registries on EVM chains"], ["identity", "identity"],
  ["reputation", "reputation"], ["validation", "validation"], ["casper", "Casper networks"],
  ["chain", "a chain of contracts"],
];
const OPERATORS = [
  ["eq", "is"], ["ne", "is not"], ["gt", "is more than"], ["gte", "is at least"], ["lt", "is less than"], ["lte", "is at most"],
  ["in", "is one of (with commas)"], ["contains", "contains"], ["exists", "is there"],
];

export async function editor({ parameters, signal }) {
  const path = parameters.id && `triggers/${encodeURIComponent(parameters.id)}`;
  const [found, streams] = await Promise.all([path && ask(path, { signal }), allStreams(signal)]);
  const stored = found?.data;
  const tenants = [...new Set(streams.map((stream) => stream.tenant_id))].filter((tenant) => tenant !== PUBLIC_TENANT);
  const draft = { conditions: stored?.conditions ?? [], actions: stored?.actions ?? [] };
  const basics = basicsOf(stored, tenants);
  const organization = () => stored?.organization_id ?? values(basics).organization;
  const headers = () => (organization() === undefined ? {} : { "x-organization-id": organization() });
  const samples = [];
  const events = el("datalist", { id: "known-events" });
  const look = async () => {
    const found = await samplesOf(streams, organization(), signal);
    samples.splice(0, samples.length, ...found);
    fill(events, samples.slice(0, VALUES_MAX).map(({ id, fields }) => el("option", { value: id }, `${fields.event_type} of ${fields.registry}`)));
  };
  await look();
  basics.addEventListener("change", ({ target }) => target.name === "organization" && look());
  const written = () => {
    const { name = "", description = null, registry = null, chain_id: chain, enabled } = values(basics);
    return { name, description, registry, chain_id: chain === undefined ? null : Number(chain), enabled: enabled === "on", ...draft };
  };
  // A trial is of a trigger that is not there yet: it has no ids, and can't name the secrets of a stored one.
  const trial = () => {
    const trigger = written();
    const conditions = trigger.conditions.map((one) => ({ ...one, id: undefined }));
    const actions = stored === undefined ? trigger.actions : [];
    return { path: "triggers", headers: headers(), body: { trigger: { ...trigger, name: trigger.name || "draft", enabled: true, conditions, actions } } };
  };
  const save = async () => {
    const revision = stored && { "if-match": `"${stored.revision}"` };
    const request = { method: stored ? "PUT" : "POST", headers: { ...headers(), ...revision }, body: written() };
    const { data } = await ask(path ?? "triggers", request);
    location.hash = place("trigger", { id: data.id });
    return "It is saved.";
  };
  const title = stored ? `Change ${stored.name}` : "Write a trigger";
  return {
    title,
    content: [
      el("h1", {}, title),
      basics,
      partsOf(draft, samples, () => values(basics).registry ?? ""),
      el("h2", {}, "Would it fire?"),
      dryRun(trial, { eventId: parameters.event_id ?? samples[0]?.id, list: "known-events", signal }),
      events,
      el("h2", {}, "Would it have fired?"),
      backTest(trial, signal),
      el("h2", {}, "Save it"),
      el("p", { class: "quiet" }, "It acts on events that come from then on, if it is switched on."),
      el("p", { class: "actions" }, action("Save", save), stored && link("Leave it as it was", "trigger", { id: stored.id })),
      elsewhere("bowline triggers create -f FILE", address("triggers"), "POST"),
    ],
  };
}

function basicsOf(stored, tenants) {
  const registries = REGISTRIES.some(([name]) => name === (stored?.registry ?? "")) ? REGISTRIES : [...REGISTRIES, [stored.registry, stored.registry]];
  return el("form", { class: "filters", onsubmit: (submitted) => submitted.preventDefault() },
    stored === undefined && [field("Organization", "organization", tenants[0], { list: "known-organizations" }), suggestions("known-organizations", tenants)],
    field("Name", "name", stored?.name, { required: true, maxlength: 255 }),
    field("What it is for", "description", stored?.description ?? "", { maxlength: 1_000 }),
    select("Events of", "registry", registries, stored ? (stored.registry ?? "") : LINE),
    field("Chain", "chain_id", stored?.chain_id ?? "", { inputmode: "numeric", pattern: "[0-9]*", placeholder: "any" }),
    field("Switched on", "enabled", "on", { type: "checkbox", checked: stored?.enabled === true }));
}

/** Conditions and actions: added by forms that complete, removed by a button, and all of them as JSON. */
function partsOf(draft, samples, registry) {
  const conditions = el("ul", { class: "parts" });
  const actions = el("ul", { class: "parts" });
  const text = el("textarea", { rows: 12, spellcheck: "false" });
  const outcome = el("div", { role: "status" });
  const without = (list, one) => list.filter((other) => other !== one);
  const removal = (name, one, told) => el("button", { type: "button", "aria-label": `Remove ${told}`, onclick: () => {
    draft[name] = without(draft[name], one);
    show();
  } }, "Remove");
  const show = () => {
    fill(conditions, draft.conditions.map((one) => condition(one, [" ", removal("conditions", one, `the condition ${one.condition_type}`)])));
    fill(actions, draft.actions.map((one) => el("li", {}, el("strong", {}, one.action_type), " ", el("code", {}, one.config?.url ?? JSON.stringify(one.config)), " ",
      removal("actions", one, `the action ${one.action_type}`))));
    text.value = JSON.stringify(draft, undefined, 2);
  };
  const take = () => {
    try {
      const { conditions: asked, actions: done } = JSON.parse(text.value);
      if (!Array.isArray(asked) || !Array.isArray(done)) throw new Error("It takes an object with the lists `conditions` and `actions`.");
      [draft.conditions, draft.actions] = [asked, done];
      show();
      fill(outcome, "It is taken.");
    } catch (error) {
      fill(outcome, problem(error));
    }
  };
  const addAction = (submitted) => {
    submitted.preventDefault();
    const { url } = values(submitted.target);
    draft.actions = [...draft.actions, { action_type: "rest", config: { url } }];
    submitted.target.reset();
    show();
  };
  show();
  return [
    el("h2", {}, "Conditions"),
    el("p", { class: "quiet" }, "All must hold. Without one, each event matches."),
    conditions,
    conditionForm(samples, registry, (one) => {
      draft.conditions = [...draft.conditions, one];
      show();
    }),
    el("h2", {}, "Actions"),
    actions,
    el("form", { class: "filters", onsubmit: addAction },
      field("Address of a webhook", "url", "", { type: "url", required: true, placeholder: "https://" }), el("button", { type: "submit" }, "Add the action")),
    el("details", {}, el("summary", {}, "Both as JSON, for groups, rates, averages and other actions"),
      el("label", { class: "known" }, el("span", {}, "Conditions and actions"), text),
      el("button", { type: "button", onclick: take }, "Take this"), outcome),
  ];
}

/** The form for one comparison; it suggests fields and values that events of the chosen registry have. */
function conditionForm(samples, registry, add) {
  const fitting = () => samples.filter(({ fields }) => {
    const chosen = registry();
    return chosen === "" ? fields.registry !== LINE : fields.registry === chosen;
  });
  const names = suggestions("known-fields", []);
  const known = suggestions("known-values", []);
  const name = field("Field", "field", "event_type", { required: true, list: "known-fields", onfocus: () => {
    fill(names, options(new Set(fitting().flatMap(({ fields }) => Object.keys(fields)))));
  } });
  const valuesOf = (chosen) => fitting().map(({ fields }) => fields[chosen]).filter((value) => ["string", "number", "boolean"].includes(typeof value));
  const chosen = () => name.querySelector("input").value.trim();
  const value = field("Value", "value", "", { list: "known-values", onfocus: () => {
    fill(known, options(new Set(valuesOf(chosen()).map(String))));
  } });
  const submit = (submitted) => {
    submitted.preventDefault();
    const { field: asked, operator, value: text = "" } = values(submitted.target);
    const isText = valuesOf(asked).some((one) => typeof one === "string");
    const typed = (word) => (isText ? word : valueOf(word));
    const expected = operator === "exists" ? true : operator === "in" ? text.split(",").map((word) => typed(word.trim())) : typed(text);
    const isType = asked === "event_type" && operator === "eq";
    add(isType ? { condition_type: "event_type_equals", value: expected } : { condition_type: "comparison", field: asked, operator, value: expected });
    value.querySelector("input").value = "";
  };
  return el("form", { class: "filters", onsubmit: submit },
    name, names, select("Comparison", "operator", OPERATORS, "eq"), value, known, el("button", { type: "submit" }, "Add the condition"));
}

/** A number or a truth value where the text is one; a number that a double would round stays text. */
function valueOf(text) {
  if (text === "true" || text === "false") return text === "true";
  const isExact = /^-?\d+(\.\d+)?$/.test(text) && String(Number(text)) === text;
  return isExact ? Number(text) : text;
}

function suggestions(name, list) {
  return el("datalist", { id: name }, options(new Set(list)));
}

function options(texts) {
  return [...texts].filter((text) => text.length <= VALUE_CHARS_MAX).sort().slice(0, VALUES_MAX).map((text) => el("option", { value: text }));
}

/** The last events that a trigger of the organization may see, with the fields that conditions know. */
async function samplesOf(streams, organization, signal) {
  const own = streams.filter((stream) => stream.tenant_id === organization && stream.head_sequence > 0);
  own.sort((left, right) => (right.updated_at ?? "").localeCompare(left.updated_at ?? ""));
  const ofStream = async ({ tenant_id, store_id, head_sequence }) => {
    const query = { tenant_id, store_id, from: Math.max(1, head_sequence - EVENTS_MAX + 1), limit: EVENTS_MAX };
    return (await ask("ves/events", { query, signal })).events.reverse().map(ofLine);
  };
  const ofChains = async () => (await ask("events", { query: { limit: EVENTS_MAX }, signal })).data.map(ofChain);
  const found = await Promise.all([...own.slice(0, STREAMS_MAX).map(ofStream), ofChains()].map((asked) => asked.catch(() => [])));
  return found.flat();
}

/** The fields that conditions know are those that the chain's event has. */
function ofChain({ id, sequence_number: _, retracted: __, ...fields }) {
  return { id, fields };
}

function ofLine(event) {
  const { event_id, event_type, entity_type, entity_id, source_agent_id, payload } = event;
  const own = payload !== null && typeof payload === "object" && !Array.isArray(payload) ? payload : {};
  return { id: event_id, fields: { agent_id: source_agent_id, ...own, event_type, entity_type, entity_id, source_agent_id, registry: LINE } };
}

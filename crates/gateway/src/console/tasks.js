// Tasks that agents bid for: a call for proposals, the agents' proposals, the winner, and its result.

import { address, ask, bodyWith } from "./api.js";
import {
  action, el, elsewhere, facts, field, fill, isInUse, json, link, place, select, state, table, time, values,
} from "./dom.js";
import { count } from "./home.js";
import { ofAgents, ownerOf, party } from "./hosted.js";
import { every } from "./live.js";

const LISTED = 50;
const EVERY_SECS = 3;
const TASK_EVERY_SECS = 1;
const CHOICES = [["lowest", "the lowest number"], ["highest", "the highest number"], ["first", "the first proposal"]];
const COLUMNS = ["Task", "State", "Proposals", "Done by", "By order of", "Began", "Ended"];

export function tasks({ signal }) {
  return ofAgents("Tasks", async () => {
    const list = el("div");
    const load = async (visible) => {
      const { data } = await ask("agent-tasks", { query: { limit: LISTED }, signal: visible });
      if (!isInUse(list)) fill(list, table("Tasks, the newest first", COLUMNS, data.map(row), "No task was put out lately."));
    };
    const [, who] = await Promise.all([load(signal), ask("/session", { signal })]);
    every(EVERY_SECS, signal, (visible) => load(visible).catch(() => undefined), true);
    return {
      title: "Tasks",
      content: [
        el("h1", {}, "Tasks that agents bid for"), list,
        who.permissions.includes("write") && (await newTask(signal)),
        el("p", {}, link("All agents", "agents")), elsewhere("bowline agent tasks list", address("agent-tasks")),
      ],
    };
  });
}

function row(one) {
  return [
    link(one.capability, "task", { id: one.task_id }), state(one.state),
    `${count(one.proposals.length)} of ${count(one.asked)} agents`, one.winner ?? "no agent yet", one.by,
    time(one.began_at), time(one.ended_at),
  ];
}

/** The form that calls agents for proposals. */
async function newTask(signal) {
  const owner = await ownerOf(signal);
  const form = el("form", { onsubmit: (submitted) => submitted.preventDefault() },
    el("div", { class: "filters" },
      owner.fields, field("Capability", "capability", "", { required: true, maxlength: 165 }),
      select("Who gets it", "choice", CHOICES, "lowest"),
      field("Member of a proposal that has the number", "field", "cost", { maxlength: 100 }),
      field("Seconds for proposals", "secs", "5", { type: "number", min: 1, max: 3_600, required: true })),
    el("label", { class: "known" }, el("span", {}, "The task, as JSON"),
      el("textarea", { name: "content", rows: 3, spellcheck: "false" }, "null")));
  const begin = async () => {
    if (!form.reportValidity()) return undefined;
    const given = values(form);
    const { capability, choice, field: compared, secs, content = "null" } = given;
    const body = bodyWith({ capability, choice, field: compared, deadline_ms: 1_000 * Number(secs) }, "content", content);
    const task = await ask("agent-tasks", { method: "POST", headers: owner.headers(given), body });
    location.hash = place("task", { id: task.task_id });
    return undefined;
  };
  return el("details", {}, el("summary", {}, "Put a task out"), form, action("Call for proposals", begin));
}

export function task({ parameters, signal }) {
  return ofAgents("Task", async () => {
    const path = `agent-tasks/${encodeURIComponent(parameters.id)}`;
    const shown = el("div");
    let last;
    const load = async (visible) => {
      if (last?.ended_at) return;
      const found = await ask(path, { signal: visible });
      if (isInUse(shown)) return;
      fill(shown, progress(found));
      last = found;
    };
    await load(signal);
    every(TASK_EVERY_SECS, signal, (visible) => load(visible).catch(() => undefined), true);
    return {
      title: `Task ${last.capability}`,
      content: [
        el("h1", {}, "Task: ", last.capability), shown,
        el("p", {}, link("What was said about it", "conversation", { id: last.conversation_id }), " · ", link("All tasks", "tasks")),
        elsewhere(`bowline agent tasks show ${last.task_id}`, address(path)),
      ],
    };
  });
}

function progress(found) {
  const rows = found.proposals.map((one) => [
    party(one.agent), one.value === null ? "none" : String(one.value),
    state(one.is_accepted ? "accepted" : found.winner === null ? "open to choice" : "not taken"),
    one.content === null ? "too long to keep" : json(one.content, `proposal of ${one.agent}`),
  ]);
  return [
    found.problem && el("p", { class: "problem" }, found.problem),
    facts([
      ["State", state(found.state)], ["Asked", `${count(found.asked)} agents`],
      ["Done by", found.winner && party(found.winner)], ["By order of", found.by],
      ["Began", time(found.began_at)], ["Ended", found.ended_at && time(found.ended_at)],
    ]),
    el("h2", {}, "Proposals"),
    table("Proposals, in the order of arrival", ["Agent", "Number", "Outcome", "Proposal"], rows, "None yet."),
    found.answer !== null && [el("h2", {}, "Result"), json(found.answer, "result")],
  ];
}

// One agent: its state and figures, its log, messages and versions, and the operators' actions.

import { address, ask, bodyWith } from "./api.js";
import { deployment } from "./deploy.js";
import {
  action, confirmed, el, elsewhere, facts, fill, id, isInUse, json, link, place, reload, select, state, table, time, values,
} from "./dom.js";
import { bytes, count, duration } from "./home.js";
import { hopTable, millis, ofAgents } from "./hosted.js";
import { every } from "./live.js";
import { log } from "./log.js";

const EVERY_SECS = 3;
const MESSAGES = 20;
/** Seconds that a profile looks back. */
const PROFILE_SECS = 300;
/** What waits for an answer. */
const QUESTIONS = ["request", "query-if", "query-ref", "propose", "cfp", "subscribe"].map((word) => [word, word]);

export function agent({ parameters, signal }) {
  return ofAgents("Agent", async () => {
    const path = `agents/${encodeURIComponent(parameters.id)}`;
    const [found, who] = await Promise.all([ask(path, { signal }), ask("/session", { signal })]);
    const [heading, figures, messages] = [el("span"), el("div"), el("div")];
    const show = (now) => {
      fill(heading, state(now.state));
      if (!isInUse(figures)) fill(figures, figuresOf(now));
    };
    const load = async (visible) => {
      const { data } = await ask(`${path}/messages`, { query: { limit: MESSAGES }, signal: visible });
      if (!isInUse(messages)) fill(messages, hopTable("Messages, the newest first", data, { empty: "None lately." }));
    };
    show(found);
    await load(signal);
    every(EVERY_SECS, signal, async (visible) => {
      await Promise.all([ask(path, { signal: visible }).then(show), load(visible)]).catch(() => undefined);
    }, true);
    const isAdmin = who.permissions.includes("admin");
    return {
      title: found.name,
      content: [
        el("h1", {}, found.name, " ", heading),
        isAdmin && acts(path, found),
        figures,
        who.permissions.includes("write") && question(path),
        el("h2", {}, "Log"),
        log(path, signal),
        elsewhere(`bowline agent logs ${found.name} --follow`, address(`${path}/logs`)),
        el("h2", {}, "Messages"),
        messages,
        action("What does its time go into?", () => profile(path, signal)),
        elsewhere(`bowline agent profile ${found.name}`, address(`${path}/profile`)),
        el("h2", {}, "Versions"),
        versions(found),
        isAdmin && (await deployment(signal, found.agent_id)),
        el("details", {}, el("summary", {}, "Manifest"), json(found.manifest, "manifest")),
        el("p", {}, link("All agents", "agents")),
        elsewhere(`bowline agent show ${found.name}`, address(path)),
      ],
    };
  });
}

function figuresOf(now) {
  const { mailbox, latency_ms: latency } = now;
  return [
    now.reason && el("p", { class: "problem" }, now.reason),
    facts([
      ["Waiting", `${count(mailbox.messages)} of ${count(mailbox.messages_max)}, ${bytes(mailbox.bytes)}`],
      ["Takes", `${millis(latency.average)} on average`], ["Half within", millis(latency.p50)], ["99 of 100 within", millis(latency.p99)],
      ["Memory", bytes(now.memory_bytes)], ["Keeps", bytes(now.storage_bytes)],
      ["Handled", count(now.messages_handled)], ["Failed", count(now.messages_failed)], ["Crashes", count(now.crashes)],
      ["Made anew", `${count(now.restarts)} times`],
      ["Up for", now.uptime_secs === null ? "no instance now" : duration(now.uptime_secs)],
      ["Last message", time(now.last_message_at)],
      ["Gas", count(now.gas_used)], ["Priority", now.priority], ["Can do", now.capabilities.join(", ")],
      ["Agent", id(now.agent_id)], ["Organization", id(now.tenant_id)],
    ]),
  ];
}

/** The changes that the agent's state allows. */
function acts(path, { name, state: now, versions: kept }) {
  const change = (verb, question, cost) => async () => {
    if (question !== undefined && !(await confirmed(`${question} ${name}?`, cost, question))) return undefined;
    await ask(`${path}/${verb}`, { method: "POST" });
    reload();
    return undefined;
  };
  const remove = async () => {
    const cost = "Its versions and its keys are deleted. Messages that wait for it are given up.";
    if (!(await confirmed(`Delete ${name}?`, cost, "Delete"))) return undefined;
    await ask(path, { method: "DELETE", query: { force: true } });
    location.hash = place("agents");
    return undefined;
  };
  const isAtWork = ["loaded", "running"].includes(now);
  return el("p", { class: "actions" },
    isAtWork && action("Suspend", change("suspend")),
    ["suspended", "stopped", "failed"].includes(now) && action("Resume", change("resume")),
    now !== "stopped" && action("Restart…", change("restart", "Restart",
      "Its instance is made anew, and what it has only in memory is lost. Messages wait meanwhile.")),
    (isAtWork || now === "suspended") && action("Stop…", change("stop", "Stop", "Messages to it are refused until it is resumed.")),
    kept.length > 1 && action("Roll back…", change("rollback", "Roll back",
      "It has the version before the present one again. Messages wait meanwhile.")),
    action("Delete…", remove, { class: "dangerous" }));
}

/** Asks the agent something, and shows its answer. */
function question(path) {
  const form = el("form", { onsubmit: (submitted) => submitted.preventDefault() },
    el("div", { class: "filters" }, select("Purpose", "performative", QUESTIONS, "request")),
    el("label", { class: "known" }, el("span", {}, "Content, as JSON"),
      el("textarea", { name: "content", rows: 3, spellcheck: "false" }, "null")));
  const send = async () => {
    const { performative, content = "null" } = values(form);
    const answer = await ask(`${path}/invoke`, { method: "POST", body: bodyWith({ performative }, "content", content) });
    return [
      el("p", {}, el("strong", {}, answer.performative), " ",
        link("The conversation", "conversation", { id: answer.conversation_id })),
      json(answer.content, "answer"),
    ];
  };
  return el("details", {}, el("summary", {}, "Ask it something"), form, action("Ask", send));
}

async function profile(path, signal) {
  const found = await ask(`${path}/profile`, { query: { secs: PROFILE_SECS }, signal });
  const row = (name, work) => [
    name, count(work.calls), count(work.failed), millis(work.total_ms), millis(work.average_ms), millis(work.p99_ms),
    millis(work.queued_ms), count(work.gas_used),
  ];
  const columns = ["Messages", "Calls", "Failed", "In all", "On average", "99 of 100 within", "Waited on average", "Gas"];
  const kinds = Object.entries(found.by_performative).sort(([, left], [, right]) => right.total_ms - left.total_ms);
  return [
    el("p", {}, `The last ${duration(PROFILE_SECS)}.`),
    facts([["Memory now", bytes(found.memory_bytes)], ["Memory at most", bytes(found.memory_peak_bytes)]]),
    table("Calls", columns, [...kinds.map(([name, work]) => row(name, work)), row("all", found)]),
  ];
}

function versions({ versions: kept, candidate }) {
  const rows = kept.toReversed().map((one) => [
    [String(one.version), one.is_current && [" ", state("active")]], time(one.deployed_at), one.deployed_by,
    bytes(one.code_bytes), id(one.code_hash, 12), one.signer ? id(one.signer, 12) : "none",
  ]);
  return [
    table("Versions, the newest first", ["Version", "Deployed", "By", "Size", "SHA-256", "Signed by"], rows),
    candidate && [
      el("h3", {}, "On trial beside it"),
      facts([
        ["Handled", count(candidate.messages_handled)], ["Failed", count(candidate.messages_failed)],
        ["Did something else", count(candidate.differing)], ["99 of 100 within", millis(candidate.p99_ms)],
      ]),
    ],
  ];
}

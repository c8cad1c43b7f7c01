// Deploying agents: a module is dropped, named and put on the node, as a new agent or as the next version of one.

import { address, ask } from "./api.js";
import {
  action, confirmed, el, elsewhere, field, fill, isInUse, link, reload, select, state, table, time, values,
} from "./dom.js";
import { dropZone } from "./drop.js";
import { bytes } from "./home.js";
import { ofAgents, ownerOf } from "./hosted.js";
import { every, pause } from "./live.js";

const LISTED = 50;
const EVERY_SECS = 3;
/** How often, and how long, a deployment is watched by the button that began it. */
const ASKED_EVERY_MS = 500;
const WATCHED_MS_MAX = 60_000;
/** Bytes with which each WASM module begins. */
const MAGIC = [0x00, 0x61, 0x73, 0x6d];
/** Bytes that become text at a time: a call takes only so many arguments. */
const CHUNK = 0x8000;
const STAGES = [5, 25, 50].map((percent) => ({ percent, secs: 300 }));
/** How a next version takes over: for people, and for the API. */
const STRATEGIES = {
  rolling: ["in one instance after the other", "rolling"],
  immediate: ["in all instances at once", "immediate"],
  blue_green: ["after a trial on copies of messages", "blue_green"],
  canary: ["for 5, 25 and 50 % of conversations first, 5 minutes each", { canary: { stages: STAGES } }],
  shadow: ["not at all: it gets copies for 5 minutes, to compare", { shadow: { secs: 300 } }],
};

/** The place where a module is dropped: the next version of `agent`, or without one an agent that a person names. */
export async function deployment(signal, agent) {
  const owner = agent === undefined ? await ownerOf(signal) : undefined;
  const area = el("div");
  const start = async (files) => {
    const manifest = files.find((file) => file.name.endsWith(".json"));
    const module = files.find((file) => file !== manifest);
    const first = new Uint8Array((await module?.slice(0, MAGIC.length).arrayBuffer()) ?? []);
    if (!MAGIC.every((byte, at) => first[at] === byte)) {
      fill(area, el("p", { class: "problem", role: "alert" }, "This is no WASM module."));
      return;
    }
    fill(area, wish(module, (await manifest?.text()) ?? "", { owner, agent, signal }));
  };
  const told = "Drop a .wasm module here, or choose one. Its manifest.json may come along.";
  return [dropZone(told, start, { multiple: true, accept: ".wasm,.json" }), area];
}

/** The form for what a module does not say, and the button that deploys it. */
function wish(module, manifest, { owner, agent, signal }) {
  const name = module.name.replace(/\.wasm$/, "").replace(/[^A-Za-z0-9._-]+/g, "-").replace(/^[^A-Za-z0-9]+/, "").slice(0, 64);
  const strategies = Object.entries(STRATEGIES).map(([word, [told]]) => [word, told]);
  const named = { required: true, maxlength: 64, pattern: "[A-Za-z0-9][A-Za-z0-9._\\-]*" };
  const signed = { pattern: "[0-9a-fA-F]{128}", placeholder: "if the node asks for one" };
  const form = el("form", { onsubmit: (submitted) => submitted.preventDefault() },
    el("div", { class: "filters" },
      owner && [field("Name", "name", name, named), owner.fields],
      select("If the agent is there, this version takes over", "strategy", strategies, "rolling"),
      field("Signature of a deployer", "signature", "", signed)),
    el("label", { class: "known" }, el("span", {}, "Manifest, as JSON; as before, or with all defaults, if empty"),
      el("textarea", { name: "manifest", rows: 3, spellcheck: "false" }, manifest)));
  const deploy = async (tell) => {
    if (!form.reportValidity()) return undefined;
    const given = values(form);
    const { manifest: text, strategy, signature } = given;
    const body = { manifest: text && JSON.parse(text), strategy: STRATEGIES[strategy][1], signature };
    tell("The module is sent…");
    body.module = await base64(module);
    const begun = agent === undefined
      ? await ask("agents", { method: "POST", headers: owner.headers(given), body: { ...body, name: given.name } })
      : await ask(`agents/${encodeURIComponent(agent)}`, { method: "PUT", body });
    const now = await watched(begun, tell, signal);
    // The page of the agent shows its versions.
    if (agent !== undefined && now.state === "completed") reload();
    const deployed = link(`${now.agent} version ${now.version}`, "agent", { id: now.agent_id });
    return [state(now.state), " ", deployed, now.problem && `: ${now.problem}`];
  };
  return [el("p", {}, el("strong", {}, module.name), ` ${bytes(module.size)}`), form, action("Deploy", deploy)];
}

/** A deployment once it has ended, or after some time. */
async function watched(begun, tell, signal) {
  const ends = Date.now() + WATCHED_MS_MAX;
  let now = begun;
  while (["validating", "running"].includes(now.state) && Date.now() < ends && !signal.aborted) {
    tell([state(now.state), now.percent > 0 && ` ${now.percent} % of the conversations`]);
    await pause(ASKED_EVERY_MS, signal);
    now = await ask(`agent-deployments/${now.deployment_id}`, { signal });
  }
  return now;
}

async function base64(file) {
  const content = new Uint8Array(await file.arrayBuffer());
  let text = "";
  for (let from = 0; from < content.length; from += CHUNK) text += String.fromCharCode(...content.subarray(from, from + CHUNK));
  return btoa(text);
}

const COLUMNS = ["Agent", "Version", "State", "Strategy", "Began", "Ended", "By", ""];

export function deployments({ signal }) {
  return ofAgents("Deployments", async () => {
    const list = el("div");
    const load = async (visible) => {
      const { data } = await ask("agent-deployments", { query: { limit: LISTED }, signal: visible });
      if (!isInUse(list)) fill(list, table("Deployments, the newest first", COLUMNS, data.map(row), "Nothing was deployed yet."));
    };
    await load(signal);
    every(EVERY_SECS, signal, (visible) => load(visible).catch(() => undefined), true);
    return {
      title: "Deployments",
      content: [
        el("h1", {}, "Deployments"), list, el("p", {}, link("All agents", "agents")),
        elsewhere("bowline agent deployments", address("agent-deployments")),
      ],
    };
  });
}

function row(one) {
  const share = one.state === "running" && one.percent > 0 && ` with ${one.percent} % of the conversations`;
  const isBack = ["rolled_back", "failed"].includes(one.state);
  return [
    link(one.agent, "agent", { id: one.agent_id }), String(one.version),
    [state(one.state), share, one.problem && ` ${one.problem}`], one.strategy, time(one.began_at), time(one.ended_at), one.by,
    isBack ? "none" : action("Take it back…", () => takeBack(one)),
  ];
}

async function takeBack({ deployment_id: deployment, agent, version }) {
  const cost = "The agent has the version before it again. Messages wait meanwhile, and none is lost.";
  if (!(await confirmed(`Take version ${version} of ${agent} back?`, cost, "Take it back"))) return undefined;
  return state((await ask(`agent-deployments/${deployment}/rollback`, { method: "POST" })).state);
}

// Messages to agents that were given up: lists them with their reasons, sends them again, and deletes them.

import { address, ask } from "./api.js";
import { action, confirmed, el, elsewhere, field, json, link, reload, state, table, time } from "./dom.js";
import { some } from "./home.js";
import { ofAgents, party } from "./hosted.js";
import { search } from "./line.js";

const PAGE = 50;
const COLUMNS = ["Message", "To", "From", "Why", "Tried", "Given up", "Content", ""];

export function undelivered({ parameters, signal }) {
  return ofAgents("Messages that were given up", async () => {
    const { agent, cursor } = parameters;
    const query = { agent, cursor, limit: PAGE };
    const { data, next } = await ask("agent-letters", { query, signal });
    const all = agent === undefined ? { all: true } : { agent };
    const whose = agent === undefined ? "all messages that were given up" : `all of them to ${agent}`;
    return {
      title: "Messages that were given up",
      content: [
        el("h1", {}, "Messages that were given up"),
        search("undelivered", [field("Agent", "agent", agent)]),
        data.length > 0 && el("p", { class: "actions" },
          action("Send all again…", () => again(all, whose)), action("Delete all…", () => remove(all, whose), { class: "dangerous" })),
        table("Messages, the newest first", COLUMNS, data.map(row), "None."),
        el("nav", { class: "pages", "aria-label": "Pages" },
          cursor && link("First page", "undelivered", { agent }),
          next && data.length === PAGE && link("Next page", "undelivered", { agent, cursor: next })),
        el("p", {}, link("All agents", "agents")),
        elsewhere("bowline agent letters list", address("agent-letters", query)),
      ],
    };
  });
}

function row(one) {
  const chosen = { message_ids: [one.message_id] };
  return [
    link(one.performative, "message", { id: one.message_id }), party(one.agent), party(one.sender),
    [state(one.reason.replaceAll("_", " ")), ` ${one.problem}`],
    some(one.attempts, "time", "times"), time(one.died_at),
    el("details", {}, el("summary", {}, "Content"), json(one.content, `content of ${one.message_id}`)),
    [action("Send again", () => again(chosen)), " ", action("Delete…", () => remove(chosen, "this message"), { class: "dangerous" })],
  ];
}

async function again(chosen, whose) {
  const cost = "Each goes to its agent as it was. An agent that had handled it in part does so again.";
  if (whose !== undefined && !(await confirmed(`Send ${whose} again?`, cost, "Send"))) return undefined;
  const { count } = await ask("agent-letters/replay", { method: "POST", body: chosen });
  return `${some(count, "message is", "messages are")} sent again.`;
}

async function remove(chosen, whose) {
  if (!(await confirmed(`Delete ${whose}?`, "Nothing has their content then.", "Delete"))) return undefined;
  await ask("agent-letters/purge", { method: "POST", body: chosen });
  reload();
  return undefined;
}

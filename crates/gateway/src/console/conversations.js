// Conversations of agents, each as a sequence diagram and as a table; and the trace of one message, from its causes on.

import { address, ask } from "./api.js";
import { el, elsewhere, facts, fill, isInUse, link, state, table, time } from "./dom.js";
import { count, some } from "./home.js";
import { hopTable, ofAgents, party } from "./hosted.js";
import { every } from "./live.js";
import { inOrder, sequence } from "./sequence.js";

const LISTED = 50;
const EVERY_SECS = 3;
/** Participants that a row of the list names. */
const NAMED_MAX = 8;
const COLUMNS = ["Conversation", "Participants", "Protocol", "Messages", "State", "Last message"];

export function conversations({ signal }) {
  return ofAgents("Conversations", async () => {
    const list = el("div");
    const load = async (visible) => {
      const { data } = await ask("conversations", { query: { limit: LISTED }, signal: visible });
      if (!isInUse(list)) fill(list, table("Conversations, the newest first", COLUMNS, data.map(row), "No agent spoke lately."));
    };
    await load(signal);
    every(EVERY_SECS, signal, (visible) => load(visible).catch(() => undefined), true);
    return {
      title: "Conversations",
      content: [
        el("h1", {}, "Conversations"), list, el("p", {}, link("All agents", "agents")),
        elsewhere("bowline message list", address("conversations", { limit: LISTED })),
      ],
    };
  });
}

function row(one) {
  const others = one.participants.length - NAMED_MAX;
  return [
    link(one.conversation_id, "conversation", { id: one.conversation_id }),
    [one.participants.slice(0, NAMED_MAX).join(", "), others > 0 && ` and ${some(others, "other", "others")}`],
    one.protocol ?? "none", count(one.messages), state(one.is_open ? "waits for an answer" : "quiet"), time(one.last_message_at),
  ];
}

export function conversation({ parameters, signal }) {
  return ofAgents("Conversation", async () => {
    const path = `conversations/${encodeURIComponent(parameters.id)}`;
    const shown = el("div");
    let last;
    const load = async (visible) => {
      const found = await ask(path, { signal: visible });
      // The page is drawn anew only after a change, since a person may have opened a content.
      const mark = JSON.stringify([found.messages, found.hops.length, found.is_open]);
      if (mark !== last && !isInUse(shown)) {
        fill(shown, about(found), exchange(found.hops));
        last = mark;
      }
    };
    await load(signal);
    every(EVERY_SECS, signal, (visible) => load(visible).catch(() => undefined), true);
    return {
      title: "A conversation",
      content: [
        el("h1", {}, "Conversation ", parameters.id), shown, el("p", {}, link("All conversations", "conversations")),
        elsewhere(`bowline message trace --conversation ${parameters.id}`, address(path)),
      ],
    };
  });
}

function about(found) {
  return facts([
    ["State", state(found.is_open ? "waits for an answer" : "quiet")], ["Messages", count(found.messages)],
    ["Participants", found.participants.map((name, at) => [at > 0 && ", ", party(name)])],
    ["Protocol", found.protocol], ["Began", time(found.created_at)],
    ["Branched off from", found.parent && link(found.parent, "conversation", { id: found.parent })],
  ]);
}

/** Messages as a drawing, and as a table under the same numbers. */
function exchange(hops) {
  if (hops.length === 0) return el("p", { class: "empty" }, "The node no longer knows its messages.");
  const ordered = inOrder(hops);
  return [sequence(ordered), hopTable("Messages", ordered, { isNumbered: true })];
}

export function message({ parameters, signal }) {
  return ofAgents("A message", async () => {
    const path = `messages/${encodeURIComponent(parameters.id)}`;
    const { data } = await ask(path, { signal });
    const own = data.findLast((hop) => hop.message_id === parameters.id);
    return {
      title: "A message",
      content: [
        el("h1", {}, "The way of a message ", own && state(own.outcome)),
        own?.problem && el("p", { class: "problem" }, own.problem),
        own && facts([
          ["From", party(own.sender)], ["To", party(own.receiver)],
          ["Purpose", own.performative], ["Delivery", own.delivery.replaceAll("_", " ")],
          ["Conversation", link(own.conversation_id, "conversation", { id: own.conversation_id })],
        ]),
        el("p", { class: "quiet" }, "Its causes, itself, and what it caused."),
        exchange(data),
        elsewhere(`bowline message trace ${parameters.id}`, address(path)),
      ],
    };
  });
}

// An agent's log as it is written: the node answers as soon as there is a line. The page keeps the last lines, and does
// not scroll while a person reads earlier ones.

import { ask } from "./api.js";
import { el, fill, state, time } from "./dom.js";
import { pause, whileVisible } from "./live.js";

/** Lines of one answer, and on the page. */
const READ = 100;
const LINES_MAX = 500;
/** Seconds that a request waits for a line, and that pass after a failed one. */
const WAIT_SECS = 20;
const PAUSE_MS = 3_000;
/** Pixels from the end within which a reader counts as being there. */
const NEAR = 30;

/** The log of the agent with that path of the API. */
export function log(path, signal) {
  const status = el("span", { role: "status" }, state("connecting"));
  const lines = el("ol", { class: "log" });
  const frame = el("div", { class: "log-frame", role: "group", tabindex: 0, "aria-label": "Log" }, lines);
  const add = (data) => {
    const isAtEnd = frame.scrollHeight - frame.scrollTop - frame.clientHeight < NEAR;
    const line = ({ at, level, text }) => el("li", { class: level }, time(at), " ", el("span", { class: "level" }, level), " ", text);
    lines.append(...data.map(line));
    while (lines.children.length > LINES_MAX) lines.firstElementChild.remove();
    if (isAtEnd) frame.scrollTop = frame.scrollHeight;
  };
  let cursor;
  whileVisible(signal, async (visible) => {
    while (!visible.aborted) {
      try {
        const query = { cursor, limit: READ, follow_secs: cursor === undefined ? undefined : WAIT_SECS };
        const { data, next } = await ask(`${path}/logs`, { query, signal: visible });
        // Another process numbers its lines anew, so the last ones are read again after a failure.
        if (cursor === undefined) fill(lines);
        cursor = next;
        add(data);
        fill(status, state("live"), lines.children.length === 0 && " It has written nothing yet.");
      } catch (error) {
        if (visible.aborted) return;
        cursor = undefined;
        fill(status, state("reconnecting"), ` ${error.message}`);
        await pause(PAUSE_MS, visible);
      }
    }
  });
  return [el("p", { class: "tail" }, status), frame];
}

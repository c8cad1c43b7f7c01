// Dead letters: refused events that were kept, and events that a follower set aside; why, and what to do about them.

import { address, ask } from "./api.js";
import { action, confirmed, el, elsewhere, facts, id, json, link, place, select, state, table, time } from "./dom.js";
import { count } from "./home.js";
import { search } from "./line.js";

const PAGE = 50;
const COLUMNS = ["Event type", "Why", "Status", "Tries", "First refused", "Event"];
const STATUSES = [["", "any"], ["pending", "pending"], ["retrying", "retrying"], ["failed", "failed"], ["resolved", "resolved"]];
const REASONS = [
  ["", "any"], ["schema_validation", "the schema"], ["version_conflict", "a version conflict"],
  ["agent_key_not_registered", "an unknown key"], ["handler_error", "a follower"],
];

export async function letters({ parameters, signal }) {
  const { tenant_id, store_id, status, reason, cursor } = parameters;
  const chosen = { tenant_id, store_id, status, reason };
  const query = { ...chosen, limit: PAGE, cursor };
  const list = await ask("dead-letters", { query, signal });
  const rows = list.data.map((letter) => [
    link(letter.event_type, "letter", { id: letter.id }),
    letter.error_message || letter.reason,
    state(letter.status),
    `${letter.retry_count} of ${letter.max_retries}`,
    time(letter.created_at),
    id(letter.event_id),
  ]);
  return {
    title: "Dead letters",
    content: [
      el("h1", {}, "Dead letters"),
      search("letters", [select("Status", "status", STATUSES, status), select("Refused by", "reason", REASONS, reason)], { tenant_id, store_id }),
      el("p", {}, `${count(list.total)} match. `, list.total > 0 && action("Retry all of them", (tell) => retryAll(chosen, list.total, tell))),
      table("Dead letters, the newest first", COLUMNS, rows, "No letter matches."),
      el("nav", { class: "pages", "aria-label": "Pages" },
        cursor && link("First page", "letters", chosen), list.next && link("Next page", "letters", { ...chosen, cursor: list.next })),
      elsewhere("bowline dead-letters list", address("dead-letters", query)),
    ],
  };
}

/** Retries page by page, since one request takes a hundred at most. */
async function retryAll(chosen, total, tell) {
  const cost = "Each event is verified and appended like a new one. Those that are still refused stay here.";
  if (!(await confirmed(`Retry ${count(total)} letters?`, cost, "Retry"))) return undefined;
  const outcomes = {};
  let [cursor, done] = [undefined, 0];
  do {
    const filter = Object.entries({ ...chosen, cursor }).filter(([, value]) => value !== undefined && value !== "");
    const answer = await ask("dead-letters/retry", { method: "POST", body: Object.fromEntries(filter) });
    for (const { outcome } of answer.results) outcomes[outcome] = (outcomes[outcome] ?? 0) + 1;
    done += answer.results.length;
    tell(`${count(done)} of ${count(total)}…`);
    cursor = answer.next ?? undefined;
  } while (cursor !== undefined);
  const told = Object.entries(outcomes).map(([outcome, number]) => `${count(number)} ${outcome}`);
  return told.length > 0 ? told.join(", ") : "None of them waits.";
}

export async function letter({ parameters, signal }) {
  const path = `dead-letters/${encodeURIComponent(parameters.id)}`;
  const found = await ask(path, { signal });
  const stream = { tenant_id: found.tenant_id, store_id: found.store_id };
  const retry = async () => {
    const { outcome, sequence_number, message, reason, follower } = await ask(`${path}/retry`, { method: "POST" });
    if (outcome === "taken") return ["It is on the line now: ", link(`event ${sequence_number ?? ""}`, "event", { ...stream, id: found.event_id })];
    if (outcome === "handed") return `${follower} has it again.`;
    return [state("refused"), ` ${message ?? reason}`];
  };
  const remove = async () => {
    const cost = "The event is deleted with its letter. It is on no stream, and only its author has it then.";
    if (!(await confirmed("Delete this letter?", cost, "Delete"))) return undefined;
    await ask(path, { method: "DELETE" });
    location.hash = place("letters", { status: "pending" });
    return "It is gone.";
  };
  return {
    title: "A dead letter",
    content: [
      el("h1", {}, "A dead letter"),
      el("p", { class: "problem" }, el("strong", {}, found.reason), " ", found.error_message),
      facts([
        ["Status", state(found.status)], ["Event type", found.event_type], ["Event", id(found.event_id)],
        ["Number", found.sequence_number && String(found.sequence_number)], ["Set aside by", found.follower],
        ["First refused", time(found.created_at)], ["Last refused", time(found.last_seen_at)], ["Sent", `${count(found.seen_count)} times`],
        ["Retried", `${found.retry_count} of ${found.max_retries} times`], ["Last retried", found.last_retry_at && time(found.last_retry_at)],
        ["Tenant", id(found.tenant_id)], ["Store", id(found.store_id)],
      ]),
      el("p", { class: "actions" }, action("Retry", retry), action("Delete…", remove, { class: "dangerous" })),
      el("h2", {}, "Particulars"),
      json(found.metadata, "particulars"),
      el("h2", {}, "The event as it was sent"),
      json(found.payload, "event"),
      elsewhere(`bowline dead-letters retry ${found.id}`, address(`${path}/retry`), "POST"),
    ],
  };
}

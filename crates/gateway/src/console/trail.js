// The audit trail of an organization's approvals: who did what, from any number on, and all of it as a file for a spreadsheet.

import { address, askBytes } from "./api.js";
import { ofApprovals, pathOf } from "./approvals.js";
import { action, el, elsewhere, field, id, link, save, table, time } from "./dom.js";
import { count } from "./home.js";
import { search } from "./line.js";

/** Lines that are asked for at a time, shown, and looked at for one page. */
const [READ, SHOWN_MAX, LOOKED_AT_MAX] = [100, 50, 5_000];
const COLUMNS = ["Number", "When", "Who", "What", "Subject"];

export function trail(page) {
  const { parameters, signal } = page;
  return ofApprovals("trail", "Who did what", page, async (who) => {
    const { text, after, tenant_id } = parameters;
    const wanted = (text ?? "").toLowerCase();
    const found = [];
    let [next, lookedAt] = [Number(after ?? 0), 0];
    while (next !== null && found.length < SHOWN_MAX && lookedAt < LOOKED_AT_MAX) {
      const part = await who.api("audit", { query: { cursor: next, limit: READ } });
      const fitting = part.data.filter((line) => [line.actor, line.onBehalfOf, line.told, line.entityId, line.eventType].join(" ").toLowerCase().includes(wanted));
      const room = SHOWN_MAX - found.length;
      found.push(...fitting.slice(0, room));
      lookedAt += part.data.length;
      next = fitting.length > room ? found.at(-1).number : part.next;
    }
    const rows = found.map((line) => [
      String(line.number), time(line.at), line.onBehalfOf ? `${line.actor} for ${line.onBehalfOf}` : line.actor, line.told,
      line.entityType === "approval" ? link(line.entityId.slice(0, 8), "approval", { tenant_id, id: line.entityId }) : [`${line.entityType} `, id(line.entityId)],
    ]);
    const file = async () => save(await askBytes(pathOf("audit/export"), { query: { cursor: after }, headers: who.headers, signal }), "approvals.csv");
    return {
      title: "Who did what",
      content: [
        el("h1", {}, "Who did what"),
        who.choice,
        search("trail", [field("Text", "text", text), field("After number", "after", after, { inputmode: "numeric", pattern: "[0-9]+" })], { tenant_id }),
        table("Actions, the oldest first", COLUMNS, rows, "No action matches."),
        el("nav", { class: "pages", "aria-label": "Pages" },
          after && link("From the beginning", "trail", { tenant_id, text }),
          next !== null && link(found.length < SHOWN_MAX ? `Look further than ${count(next)}` : "Later actions", "trail", { tenant_id, text, after: next })),
        action("Save 5,000 as CSV", file),
        elsewhere("bowline approvals audit", address(pathOf("audit"), { cursor: after })),
      ],
    };
  });
}

// The audit trail of an organization's approvals: who did what, from any number on, and all of it as a file for a spreadsheet.

import { address, get, getBytes } from "../../api/client";
import type { ApprovalSchema } from "../../api/types";
import { save } from "../../ui/browser";
import { count } from "../../ui/format";
import { Action, DIGITS, Field, Filters } from "../../ui/forms";
import { Table } from "../../ui/lists";
import { CommandLine, Heading, Id, Link, Sentence, Time } from "../../ui/values";
import { TenantChoice } from "../tenant";
import { actorName, actorPage } from "./actor";

/** Lines that are asked for at a time, shown, and looked at for one page. */
const [READ_MAX, SHOWN_MAX, LOOKED_AT_MAX] = [100, 50, 5_000];

export const trail = actorPage({
  title: "Audit trail",
  load: async (who, { parameters: { text = "", after } }) => {
    const found: ApprovalSchema["TrailLine"][] = [];
    let next: number | undefined = Number(after ?? 0);
    for (let lookedAt = 0; next !== undefined && found.length < SHOWN_MAX && lookedAt < LOOKED_AT_MAX; lookedAt += READ_MAX) {
      const part: ApprovalSchema["Listed_TrailLine"] = await get("approvals/audit", { cursor: next, limit: READ_MAX }, who);
      found.push(
        ...part.data.filter((line) =>
          [actorName(line), line.told, line.entityId, line.eventType].join(" ").toLowerCase().includes(text.toLowerCase()),
        ),
      );
      next = found.splice(SHOWN_MAX).length > 0 ? found.at(-1)?.number : (part.next ?? undefined);
    }
    return { found, next };
  },
  View: ({ data: { who, found, next }, parameters: { text, after } }) => (
    <>
      <Heading text="Audit trail" />
      <TenantChoice tenants={who.tenants} />
      <Filters to="trail" kept={who.kept}>
        <Field label="Text" name="text" value={text} />
        <Field label="After sequence number" name="after" value={after} {...DIGITS} />
      </Filters>
      <Table
        caption="Actions, oldest first"
        rows={found}
        empty="No matching actions."
        columns={{
          Sequence: (line) => line.number,
          Time: (line) => <Time at={line.at} />,
          Actor: actorName,
          Action: (line) => <Sentence text={line.told} />,
          Subject: ({ entityType, entityId: id }) =>
            entityType === "approval" ? (
              <Link to="approval" with={{ ...who.kept, id }}>
                {id.slice(0, 8)}
              </Link>
            ) : (
              <>
                {entityType} <Id of={id} />
              </>
            ),
        }}
      />
      <div class="actions">
        {after && (
          <Link to="trail" with={{ ...who.kept, text }}>
            From the beginning
          </Link>
        )}
        {next !== undefined && (
          <Link to="trail" with={{ ...who.kept, text, after: next }}>
            Actions after number {count(next)}
          </Link>
        )}
        <Action
          text="Export the next 5,000 as CSV (unfiltered)"
          run={async () =>
            save(await getBytes("approvals/audit/export", { cursor: after, format: "excel" }, who), "approvals.csv")
          }
        />
      </div>
      <CommandLine command="bowline approvals audit" url={address("approvals/audit", { cursor: after })} headers={who.headers} />
    </>
  ),
});

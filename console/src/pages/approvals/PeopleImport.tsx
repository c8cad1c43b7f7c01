// Imports people from a CSV file. A dry run shows the changes first, and the import sends the same bytes.

import { useState } from "preact/hooks";
import { post } from "../../api/client";
import { ApiError } from "../../api/error";
import type { Answer, ApprovalSchema } from "../../api/types";
import { reload } from "../../frame/page";
import { count, some } from "../../ui/format";
import { Action, type Tell } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";
import { Facts, Table } from "../../ui/lists";
import { Empty, Sentence } from "../../ui/values";
import type { Actor } from "./actor";

type ImportReport = Answer<"post", "approvals/users/import">["data"];
type RowProblem = ApprovalSchema["FieldProblem"];
type DryRun = { bytes: Blob; invite: boolean; report: ImportReport } | { problems: RowProblem[] };

const LOGINS_SHOWN_MAX = 50;

async function send(who: Actor, bytes: Blob, dryRun: boolean, invite: boolean): Promise<ImportReport> {
  const headers = { ...who.headers, "content-type": "text/csv" };
  return (await post("approvals/users/import", { dryRun, ...(invite && { invite }) }, bytes, { ...who, headers })).data;
}

async function dryRun(who: Actor, file: File, invite: boolean): Promise<DryRun> {
  // The file on disk may change between the preview and the import.
  const bytes = new Blob([await file.arrayBuffer()]);
  try {
    return { bytes, invite, report: await send(who, bytes, true, invite) };
  } catch (error) {
    if (error instanceof ApiError && Array.isArray(error.details) && error.details.length > 0) return { problems: error.details };
    throw error;
  }
}

export function PeopleImport({ who }: { who: Actor }) {
  const [chosen, setChosen] = useState<{ file: File; attempt: number } | undefined>(undefined);
  const [invite, setInvite] = useState(false);
  const choose = (input: HTMLInputElement): void => {
    const file = input.files?.[0];
    if (file) setChosen({ file, attempt: (chosen?.attempt ?? 0) + 1 });
    // The same file can then be chosen again after a correction.
    input.value = "";
  };
  return (
    <>
      <p>
        The first row names the columns, such as login, name, email, roles, department and manager. You see the changes before
        anything is saved.
      </p>
      <form class="fields">
        <label>
          <span>CSV file</span>
          <input type="file" accept=".csv,.tsv,.txt,text/csv" onChange={(event) => choose(event.currentTarget)} />
        </label>
        <label class="checkbox">
          <input type="checkbox" checked={invite} onChange={(event) => setInvite(event.currentTarget.checked)} />
          <span>Mail invitations to those who cannot sign in yet</span>
        </label>
      </form>
      <div aria-live="polite">
        {chosen && (
          <Loaded key={`${chosen.attempt} ${invite}`} load={() => dryRun(who, chosen.file, invite)}>
            {(result) =>
              "problems" in result ? <Problems {...result} /> : <Preview who={who} name={chosen.file.name} {...result} />
            }
          </Loaded>
        )}
      </div>
    </>
  );
}

function Problems({ problems }: { problems: RowProblem[] }) {
  return (
    <div class="problem" role="alert">
      <strong>The file is invalid, so nothing was changed</strong>
      <Table
        caption="Problems in the file"
        rows={problems}
        columns={{ Where: ({ path }) => path, Problem: ({ message }) => <Sentence text={message} /> }}
      />
    </div>
  );
}

function loginsOf(logins: string[]): string {
  const more = logins.length > LOGINS_SHOWN_MAX ? ` and ${count(logins.length - LOGINS_SHOWN_MAX)} more` : "";
  return logins.length === 0 ? "none" : `${logins.slice(0, LOGINS_SHOWN_MAX).join(", ")}${more}`;
}

type PreviewProps = { who: Actor; name: string; bytes: Blob; invite: boolean; report: ImportReport };

function Preview({ who, name, bytes, invite, report }: PreviewProps) {
  const [summary, setSummary] = useState<string | undefined>(undefined);
  const changes = new Set([...report.created, ...report.updated, ...report.invited]).size;
  const run = async (tell: Tell): Promise<void> => {
    const [created, updated] = [new Set<string>(), new Set<string>()];
    for (let remaining = Infinity; remaining > 0; ) {
      const step = await send(who, bytes, false, invite);
      if (step.remaining >= remaining) throw new Error("The import is making no progress. Choose the file again to continue.");
      remaining = step.remaining;
      for (const login of step.created) created.add(login);
      for (const login of step.updated) if (!created.has(login)) updated.add(login);
      tell(`${count(remaining)} remaining. Keep this page open.`);
    }
    setSummary(`Imported: ${some(created.size, "person", "people")} added, ${count(updated.size)} updated.`);
  };
  if (summary) return <p class="notice success">{summary}</p>;
  return (
    <>
      <p>
        Preview of <bdi>{name}</bdi>. Nothing is saved yet.
      </p>
      <Facts
        of={{
          [`To add (${count(report.created.length)})`]: loginsOf(report.created),
          [`To update (${count(report.updated.length)})`]: loginsOf(report.updated),
          "To become administrators": report.promoted.length > 0 && loginsOf(report.promoted),
          "To deactivate": report.deactivated.length > 0 && loginsOf(report.deactivated),
          "To reactivate": report.reactivated.length > 0 && loginsOf(report.reactivated),
          "Roles to remove": rolesByLogin(report.removedRoles),
          "Roles to add": rolesByLogin(report.addedRoles),
          "To invite": report.invited.length > 0 && loginsOf(report.invited),
          Unchanged: count(report.unchanged),
          "Ignored columns": report.ignoredColumns.join(", "),
        }}
      />
      {changes === 0 ? (
        <Empty>The file changes nothing.</Empty>
      ) : (
        <Action text={`Import ${some(changes, "person", "people")}`} run={(tell) => run(tell).finally(reload)} />
      )}
    </>
  );
}

function rolesByLogin(people: Record<string, string[]>) {
  const lines = Object.entries(people).map(([login, roles]) => `${login} (${roles.join(", ")})`);
  return lines.length > 0 && loginsOf(lines);
}

// Approvals: what waits for a person, what is open to an API key, a new request, and who decides while a person is away.

import { address, get, getBytes } from "../../api/client";
import type { ApprovalSchema } from "../../api/types";
import { save } from "../../ui/browser";
import { Field, Filters, Form, Select } from "../../ui/forms";
import { Facts, Pages, Table } from "../../ui/lists";
import { CommandLine, Copyable, Folded, Heading, Id, Link, Sentence, State, Time } from "../../ui/values";
import { TenantChoice } from "../tenant";
import { type Actor, actorPage } from "./actor";
import { Delegation } from "./Delegation";
import { NewRequest } from "./NewRequest";
import { Status } from "./Status";

const PAGE = 20;
/** Excel expects semicolons in locales with a decimal comma. */
const DELIMITER = (0.5).toLocaleString().includes(",") ? "semicolon" : "comma";
const SHOWN = [
  ["inbox", "waiting for you"],
  ["all", "all"],
  ["blocked", "blocked: nobody can approve"],
  ["DRAFT", "drafts"],
  ["PENDING_APPROVAL", "pending"],
  ["ESCALATED", "late"],
  ["APPROVED", "approved"],
  ["REJECTED", "rejected"],
  ["CANCELLED", "cancelled"],
  ["EXPIRED", "expired"],
  ["UNDETERMINED", "outcome undetermined"],
] as const;

export const approvals = actorPage({
  title: "Approvals",
  everySecs: 5,
  load: async (who, { parameters }) => {
    const shown = parameters.show ?? (who.me ? "inbox" : "all");
    const route = shown === "inbox" ? "approvals/workflow-instances/my-assigned" : "approvals/workflow-instances";
    const status = ["inbox", "all", "blocked"].includes(shown) ? undefined : shown;
    const filter = { q: parameters.q, status, blocked: shown === "blocked" || undefined };
    const query = { ...filter, cursor: parameters.cursor, limit: PAGE };
    return { shown, filter, url: address(route, query), list: await get(route, query, who) };
  },
  View: ({ data: { who, shown, filter, url, list }, parameters }) => (
    <>
      <Heading text="Approvals" />
      <TenantChoice tenants={who.tenants} />
      {who.me ? (
        <Identity who={who} me={who.me} />
      ) : (
        <p>
          You are signed in with an API key.{" "}
          <Link to="person" with={{ organization: who.organization }}>
            Sign in as a person
          </Link>{" "}
          to decide.
        </p>
      )}
      <Filters to="approvals" kept={who.kept}>
        <Select label="Show" name="show" options={SHOWN} value={shown} />
        <Field label="Containing" name="q" value={parameters.q} maxLength={200} />
      </Filters>
      <Table
        caption="Approvals, newest first"
        rows={list.data}
        keyOf={(one) => one.id}
        empty={
          list.next != null
            ? "No match so far. The next page searches older requests."
            : shown === "inbox" && !filter.q
              ? "No requests are waiting for you."
              : "No matching approvals."
        }
        columns={{
          Approval: (one) => (
            <Link to="approval" with={{ ...who.kept, id: one.id }}>
              {one.title}
            </Link>
          ),
          State: (one) => <Status of={one} />,
          ...(list.data.some((one) => one.blockedReason) && {
            Blocked: (one: ApprovalSchema["Approval"]) => <Sentence text={one.blockedReason ?? ""} />,
          }),
          "Your actions": (one) => one.availableTransitions.map(({ name }) => name).join(", ") || "none",
          Requester: (one) => one.requester.name,
          Reviewers: (one) => [...one.assignees.map(({ name }) => name), ...one.assignedRoles].join(", ") || "none",
          Due: (one) => (one.isLate ? <State is="late" /> : <Time at={one.dueAt} />),
          "Last step": (one) => <Time at={one.updatedAt} />,
        }}
      />
      <Pages to="approvals" parameters={{ ...parameters, ...who.kept }} next={list.next} />
      <Folded summary="New request">
        <NewRequest who={who} />
      </Folded>
      <Folded summary="Export as CSV">
        <p>
          The file has every request that {shown === "inbox" ? "you may see and that matches the search" : "matches the filters"},
          with its fields.
        </p>
        <Form
          actions={{
            Export: async ({ delimiter }) =>
              save(await getBytes("approvals/workflow-instances/export", { ...filter, delimiter }, who), "requests.csv"),
          }}
        >
          <Select label="Delimiter" name="delimiter" options={["comma", "semicolon", "tab"]} value={DELIMITER} />
        </Form>
      </Folded>
      <CommandLine
        command={shown === "inbox" ? "bowline approvals inbox" : "bowline approvals instances"}
        url={url}
        headers={who.headers}
      />
    </>
  ),
});

/** The person, and those for whom the person decides or who decide for the person. */
function Identity({ who, me }: { who: Actor; me: ApprovalSchema["SignedInCaller"] }) {
  return (
    <>
      <Facts
        of={{
          "Signed in as": me.name,
          Roles: me.roles.join(", ") || "none",
          "Delegate for": me.standsInFor.map(({ name }) => name).join(", "),
          Organization: <Id of={me.organizationId} />,
        }}
      />
      <Folded summary="Out-of-office delegation">
        <Delegation who={who} person={me} />
        <Copyable text="bowline approvals delegate NAME --until TIME" />
      </Folded>
    </>
  );
}

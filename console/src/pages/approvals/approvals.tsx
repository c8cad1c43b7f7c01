// Approvals: what waits for a person, what is open to an API key, a new request, and who decides while a person is away.

import { address, get, post, put, remove } from "../../api/client";
import { verbatim } from "../../api/json";
import type { ApprovalSchema } from "../../api/types";
import { go } from "../../frame/place";
import { momentOf } from "../../ui/format";
import { Action, Field, Filters, Form, Select, TextArea, type Values } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";
import { Facts, Pages, Table } from "../../ui/lists";
import { CommandLine, Copyable, Empty, Folded, Heading, Id, Link, State, Time } from "../../ui/values";
import { TenantChoice } from "../tenant";
import { type Actor, actorPage, everyone, PersonSelect } from "./actor";

const PAGE = 20;
const SHOWN = [
  ["inbox", "what waits for you"],
  ["all", "all that you may see"],
  ["DRAFT", "drafts"],
  ["PENDING_APPROVAL", "pending"],
  ["ESCALATED", "late"],
  ["APPROVED", "approved"],
  ["REJECTED", "rejected"],
  ["CANCELLED", "cancelled"],
] as const;

export const approvals = actorPage({
  title: "Approvals",
  everySecs: 5,
  load: async (who, { parameters }) => {
    const shown = parameters.show ?? (who.me ? "inbox" : "all");
    const route = shown === "inbox" ? "approvals/workflow-instances/my-assigned" : "approvals/workflow-instances";
    const query = { cursor: parameters.cursor, limit: PAGE, status: ["inbox", "all"].includes(shown) ? undefined : shown };
    return { shown, url: address(route, query), list: await get(route, query, who) };
  },
  View: ({ data: { who, shown, url, list }, parameters }) => (
    <>
      <Heading text="Approvals" />
      <TenantChoice tenants={who.tenants} />
      {who.me ? (
        <Identity who={who} me={who.me} />
      ) : (
        <p>
          You came with an API key.{" "}
          <Link to="person" with={{ organization: who.organization }}>
            Sign in as a person
          </Link>{" "}
          to decide.
        </p>
      )}
      <Filters to="approvals" kept={who.kept}>
        <Select label="Show" name="show" options={SHOWN} value={shown} />
      </Filters>
      <Table
        caption="Approvals, the newest first"
        rows={list.data}
        keyOf={(one) => one.id}
        empty={shown === "inbox" ? "Nothing waits for you." : "No approval matches."}
        columns={{
          Approval: (one) => (
            <Link to="approval" with={{ ...who.kept, id: one.id }}>
              {one.title}
            </Link>
          ),
          State: (one) => <State is={one.currentState?.name ?? one.status} />,
          "You may": (one) => one.availableTransitions.map(({ name }) => name).join(", ") || "no step",
          "Asked by": (one) => one.requester.name,
          "Asked to look": (one) => [...one.assignees.map(({ name }) => name), ...one.assignedRoles].join(", ") || "no person",
          Due: (one) => (one.isLate ? <State is="late" /> : <Time at={one.dueAt} />),
          "Last step": (one) => <Time at={one.updatedAt} />,
        }}
      />
      <Pages to="approvals" parameters={{ ...parameters, ...who.kept }} next={list.next} />
      <Folded summary="Ask for something">
        <Request who={who} />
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
  const load = async () => {
    const [own, people] = await Promise.all([get("approvals/users/me", {}, who), everyone(who)]);
    return { delegate: own.data.delegate, others: people.filter((one) => one.id !== me.id) };
  };
  const leave = ({ userId = "", until = "" }: Values) =>
    put("approvals/users/me/delegate", {}, { userId, until: momentOf(until).toISOString() }, who);
  return (
    <>
      <Facts
        of={{
          "You are": me.name,
          Roles: me.roles.join(", ") || "none",
          "You also decide for": me.standsInFor.map(({ name }) => name).join(", "),
          Organization: <Id of={me.organizationId} />,
        }}
      />
      <Folded summary="While you are away">
        <Loaded load={load}>
          {({ delegate, others }, again) => {
            if (delegate && Date.parse(delegate.until) > Date.now()) {
              return (
                <div class="actions">
                  <span>
                    {others.find((one) => one.id === delegate.id)?.name ?? "Another person"} decides for you until{" "}
                    <Time at={delegate.until} />.
                  </span>
                  <Action text="You are back" run={() => remove("approvals/users/me/delegate", {}, who).then(again)} />
                </div>
              );
            }
            if (others.length === 0) return <Empty>The organization has no other person.</Empty>;
            return (
              <Form actions={{ Delegate: (values) => leave(values).then(again) }}>
                <PersonSelect label="Who decides for you" people={others} />
                <Field label="Until" name="until" type="datetime-local" required />
              </Form>
            );
          }}
        </Loaded>
        <Copyable text="bowline approvals delegate NAME --until TIME" />
      </Folded>
    </>
  );
}

/** The form for something that others are to decide. */
function Request({ who }: { who: Actor }) {
  const begin = async ({ workflowId = "", title = "", data = "{}" }: Values) => {
    const begun = await post("approvals/workflow-instances", {}, { workflowId, title, data: verbatim(data) }, who);
    go("approval", { ...who.kept, id: begun.data.id });
  };
  return (
    <Loaded load={() => get("approvals/workflows", { status: "PUBLISHED", limit: 100 }, who)}>
      {({ data }) =>
        data.length === 0 ? (
          <Empty>No workflow is published.</Empty>
        ) : (
          <Form actions={{ "Begin it as a draft": begin }}>
            <Select label="Workflow" name="workflowId" options={data.map((one) => [one.id, one.name] as const)} />
            <Field label="What it is about" name="title" required maxLength={200} />
            <TextArea label="Data, as JSON" name="data" value="{}" />
          </Form>
        )
      }
    </Loaded>
  );
}

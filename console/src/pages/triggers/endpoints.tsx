// Webhook receivers: the list, and one endpoint with its health, recent attempts, test, replay and settings.

import { address, get, post } from "../../api/client";
import type { Schema } from "../../api/types";
import { page, reload } from "../../frame/page";
import { count, millis, momentOf, shell, some } from "../../ui/format";
import { Action, confirmed, Field, Form, Select, type Tell, type Values } from "../../ui/forms";
import { Facts, Pages, Table } from "../../ui/lists";
import { CommandLine, Heading, Id, Json, Link, Sentence, State, Time } from "../../ui/values";
import { loadAccess, loadOrganizations } from "../access";
import { DeleteEndpoint, EditEndpoint, NewEndpoint, RotateEndpointSecret } from "./EndpointForms";

const PAGE = 20;
type Endpoint = Schema["WebhookEndpoint"];

const stateOf = ({ enabled, health, outage }: Endpoint) => (
  <State is={enabled ? health.state : outage ? `disabled: ${outage.reason}` : "disabled"} />
);
const typesOf = ({ event_types }: Endpoint) => event_types.join(", ") || "from triggers only";

export const endpoints = page({
  title: "Endpoints",
  async load(visit) {
    const [data, access] = await Promise.all([
      get("endpoints", { cursor: visit.parameters.cursor, limit: PAGE }, visit),
      loadAccess(visit),
    ]);
    return { data, access, organizations: access.mayWrite ? await loadOrganizations(access, visit) : undefined };
  },
  View: ({ data: { data, access, organizations }, parameters }) => (
    <>
      <Heading text="Endpoints" />
      {access.mayWrite && <NewEndpoint organizations={organizations} />}
      <Table
        caption="Endpoints, oldest first"
        rows={data.data}
        empty="No endpoints yet."
        columns={{
          Name: (one) => (
            <Link to="endpoint" with={{ id: one.id }}>
              {one.name}
            </Link>
          ),
          State: stateOf,
          Address: (one) => String(one.config.url ?? "hidden"),
          "Event filter": typesOf,
          Organization: (one) => <Id of={one.organization_id} />,
        }}
      />
      <Pages to="endpoints" parameters={parameters} next={data.next} />
      <CommandLine command="bowline endpoints list" url={address("endpoints")} />
    </>
  ),
});

export const endpoint = page({
  title: "Endpoint",
  async load(visit) {
    const { id } = visit.parameters;
    const [found, attempts, { mayWrite }] = await Promise.all([
      get("endpoints/{id}", { id }, visit),
      get("endpoints/{id}/attempts", { id, limit: PAGE }, visit),
      loadAccess(visit),
    ]);
    return { found: found.data, attempts: attempts.data, mayWrite };
  },
  View({ data: { found, attempts, mayWrite } }) {
    const { id, health, outage } = found;
    const cause =
      outage?.reason === "gone" ? (
        "the receiver returned 410 Gone"
      ) : (
        <>
          every attempt had failed since <Time at={outage?.failing_since} />
        </>
      );
    return (
      <>
        <Heading text={found.name}>{stateOf(found)}</Heading>
        {outage && (
          <p class="problem">
            Disabled at <Time at={outage.disabled_at} />: {cause}. Pending deliveries are sent when the endpoint is enabled again.
          </p>
        )}
        <Facts
          of={{
            Description: found.description,
            "Event filter": typesOf(found),
            "Consecutive failures": health.failures_in_a_row > 0 && count(health.failures_in_a_row),
            "Last failure": health.last_failure_at && <Time at={health.last_failure_at} />,
            "Blocked since": health.blocked_since && <Time at={health.blocked_since} />,
            Endpoint: <Id of={id} />,
            Organization: <Id of={found.organization_id} />,
          }}
        />
        {mayWrite && (
          <div class="actions">
            <EditEndpoint endpoint={found} />
            <DeleteEndpoint endpoint={found} />
          </div>
        )}
        {mayWrite && <Action text="Send test event" run={() => test(id)} />}
        <h2>Recent attempts</h2>
        <Table
          caption="Attempts, newest first"
          rows={attempts}
          empty="No attempts yet."
          columns={{
            Delivery: (one) => (
              <Link to="delivery" with={{ id: one.delivery_id }}>
                {one.delivery_id.slice(0, 8)}
              </Link>
            ),
            Outcome: (one) => <State is={one.status} />,
            Started: (one) => <Time at={one.executed_at} />,
            Duration: (one) => millis(one.duration_ms),
            "HTTP status": (one) => one.http_status ?? "none",
            Error: (one) => <Sentence text={one.error_message ?? "none"} />,
          }}
        />
        <p>
          <Link to="deliveries" with={{ trigger_id: id }}>
            All deliveries
          </Link>
        </p>
        {mayWrite && (
          <>
            <h2>Replay messages</h2>
            <Form actions={{ "Replay…": (values, tell) => replay(found, values, tell) }}>
              <Select
                label="Messages"
                name="state"
                options={[
                  ["dead", "failed permanently"],
                  ["succeeded", "succeeded"],
                ]}
                value="dead"
              />
              <Field label="Created since" name="since" type="datetime-local" required />
            </Form>
            <h2>Signing secret</h2>
            <RotateEndpointSecret endpoint={found} />
          </>
        )}
        <h2>Settings</h2>
        <Json value={found.config} name="settings" />
        <CommandLine command={shell`bowline endpoints show ${id}`} url={address("endpoints/{id}", { id })} />
      </>
    );
  },
});

async function test(id: string) {
  const { data } = await post("endpoints/{id}/test", { id }, {});
  await reload();
  return (
    <>
      <State is={data.status} /> {data.http_status ?? "no response"} after {millis(data.duration_ms)}.{" "}
      <Sentence text={data.error} />
    </>
  );
}

async function replay({ id, name }: Endpoint, { state, since: written = "" }: Values, tell: Tell) {
  const since = momentOf(written).toISOString();
  const { data: first, next } = await get("endpoints/{id}/messages", { id, state, since, limit: 100 });
  if (first.length === 0) return "No matching messages.";
  const cost = `This resends the ${state} messages to ${name} since ${written.replace("T", " ")}. They keep their IDs, so the receiver can detect duplicates.`;
  if (!(await confirmed(`Send ${next ? "more than " : ""}${some(first.length, "message", "messages")} again?`, cost, "Send")))
    return;
  let sent = 0;
  let cursor: string | undefined;
  do {
    const { data } = await post("endpoints/{id}/replay", { id }, { state, since, cursor });
    sent += data.count;
    cursor = data.next ?? undefined;
    tell(`${count(sent)} so far…`);
  } while (cursor !== undefined);
  return `${some(sent, "message", "messages")} requeued. "All deliveries" shows the results.`;
}

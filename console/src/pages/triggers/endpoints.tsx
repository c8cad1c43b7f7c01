// Receivers of webhooks: how each is doing, its last attempts, a test, and sending the messages of a time range once more.

import { address, get, post } from "../../api/client";
import type { Schema } from "../../api/types";
import { page, reload } from "../../frame/page";
import { count, millis, momentOf, shell, some } from "../../ui/format";
import { Action, confirmed, Field, Form, Select, type Tell, type Values } from "../../ui/forms";
import { Facts, Pages, Table } from "../../ui/lists";
import { CommandLine, Heading, Id, Json, Link, State, Time } from "../../ui/values";

const PAGE = 20;
type Endpoint = Schema["WebhookEndpoint"];

const stateOf = ({ enabled, health, outage }: Endpoint) => (
  <State is={enabled ? health.state : outage ? `disabled: ${outage.reason}` : "disabled"} />
);
const typesOf = ({ event_types }: Endpoint) => event_types.join(", ") || "what triggers hand to it";

export const endpoints = page({
  title: "Endpoints",
  load: (visit) => get("endpoints", { cursor: visit.parameters.cursor, limit: PAGE }, visit),
  View: ({ data, parameters }) => (
    <>
      <Heading text="Endpoints" />
      <Table
        caption="Endpoints, the oldest first"
        rows={data.data}
        empty="No endpoint yet. bowline endpoints create makes one."
        columns={{
          Name: (one) => (
            <Link to="endpoint" with={{ id: one.id }}>
              {one.name}
            </Link>
          ),
          State: stateOf,
          Address: (one) => String(one.config.url ?? "hidden"),
          Gets: typesOf,
          Organization: (one) => <Id of={one.organization_id} />,
        }}
      />
      <Pages to="endpoints" parameters={parameters} next={data.next} />
      <CommandLine command="bowline endpoints list" url={address("endpoints")} />
    </>
  ),
});

export const endpoint = page({
  title: "An endpoint",
  async load(visit) {
    const { id } = visit.parameters;
    const [found, attempts] = await Promise.all([
      get("endpoints/{id}", { id }, visit),
      get("endpoints/{id}/attempts", { id, limit: PAGE }, visit),
    ]);
    return { found: found.data, attempts: attempts.data };
  },
  View({ data: { found, attempts } }) {
    const { id, health, outage } = found;
    const cause =
      outage?.reason === "gone" ? (
        "its receiver answered 410, which means gone for good"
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
            Disabled at <Time at={outage.disabled_at} />: {cause}. What waits for it is sent once it is enabled.
          </p>
        )}
        <Facts
          of={{
            Purpose: found.description,
            Gets: typesOf(found),
            "Failures in a row": health.failures_in_a_row > 0 && count(health.failures_in_a_row),
            "Last failure": health.last_failure_at && <Time at={health.last_failure_at} />,
            "Blocked since": health.blocked_since && <Time at={health.blocked_since} />,
            Endpoint: <Id of={id} />,
            Organization: <Id of={found.organization_id} />,
          }}
        />
        <Action text="Send it a test event" run={() => test(id)} />
        <h2>Last attempts</h2>
        <Table
          caption="Attempts, the newest first"
          rows={attempts}
          empty="Nothing was sent to it yet."
          columns={{
            Delivery: (one) => (
              <Link to="delivery" with={{ id: one.delivery_id }}>
                {one.delivery_id.slice(0, 8)}
              </Link>
            ),
            Outcome: (one) => <State is={one.status} />,
            Begun: (one) => <Time at={one.executed_at} />,
            Took: (one) => millis(one.duration_ms),
            "HTTP status": (one) => one.http_status ?? "none",
            Fault: (one) => one.error_message ?? "none",
          }}
        />
        <p>
          <Link to="deliveries" with={{ trigger_id: id }}>
            All of its deliveries
          </Link>
        </p>
        <h2>Send messages once more</h2>
        <Form actions={{ "Send them…": (values, tell) => replay(found, values, tell) }}>
          <Select
            label="Messages"
            name="state"
            options={[
              ["dead", "that were given up"],
              ["succeeded", "that succeeded"],
            ]}
            value="dead"
          />
          <Field label="Made since" name="since" type="datetime-local" required />
        </Form>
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
      <State is={data.status} /> {data.http_status ?? "no answer"} after {millis(data.duration_ms)}. {data.error}
    </>
  );
}

async function replay({ id, name }: Endpoint, { state, since: written = "" }: Values, tell: Tell) {
  const since = momentOf(written).toISOString();
  const { data: first, next } = await get("endpoints/{id}/messages", { id, state, since, limit: 100 });
  if (first.length === 0) return "No message matches.";
  const cost = `They are the ${state} messages to ${name} since ${written.replace("T", " ")}. They are sent under their ids, so that a receiver can tell which ones it had already.`;
  if (!(await confirmed(`Send ${next ? "more than " : ""}${some(first.length, "message", "messages")} once more?`, cost, "Send")))
    return;
  let sent = 0;
  let cursor: string | undefined;
  do {
    const { data } = await post("endpoints/{id}/replay", { id }, { state, since, cursor });
    sent += data.count;
    cursor = data.next ?? undefined;
    tell(`${count(sent)} so far…`);
  } while (cursor !== undefined);
  return `${some(sent, "message is", "messages are")} sent once more. "All of its deliveries" has the outcomes.`;
}

// Deliveries: what triggers set off, every attempt with its answer, and having it done again; the queue and the circuit breakers.

import { useState } from "preact/hooks";
import { address, get, type Options, post } from "../../api/client";
import { parseExact } from "../../api/json";
import type { Schema } from "../../api/types";
import { page, reload, type Visit } from "../../frame/page";
import { rangeOf, type TimeRange } from "../../frame/place";
import { count, millis, shell, some } from "../../ui/format";
import { Action, confirmed, Field, Filters, Select, type Tell } from "../../ui/forms";
import { Facts, Pages, Table } from "../../ui/lists";
import { StoryLink } from "../../ui/Story";
import { BreakerHealth, CommandLine, Empty, Folded, Heading, Id, Json, Link, Sentence, State, Time } from "../../ui/values";
import { faultOf, hasFault, outcomeOf, senderOf, useDetails } from "./faults";

type Delivery = Schema["Delivery"];
type Filter = { state?: string; trigger_id?: string; event_id?: string };

const [PAGE, READ_MAX] = [20, 100];
/** Deliveries that one search looks at; the API has no filter by time and no count. */
const LOOKED_AT_MAX = 10_000;

/** The newest deliveries that match, until there are `wanted` or more. `next` is where further ones may be. */
export async function deliveriesOf(
  filter: Filter & { cursor?: string },
  range: TimeRange | undefined,
  wanted: number,
  options?: Options,
) {
  const found: Delivery[] = [];
  let next = filter.cursor;
  for (let lookedAt = 0; lookedAt < LOOKED_AT_MAX && found.length < wanted; lookedAt += READ_MAX) {
    const answer = await get(
      "deliveries",
      { ...filter, cursor: next, limit: range ? READ_MAX : Math.min(wanted, READ_MAX) },
      options,
    );
    const times = answer.data.map((one) => Date.parse(one.created_at));
    found.push(...answer.data.filter((_, at) => !range || ((times[at] ?? 0) >= range.since && (times[at] ?? 0) < range.until)));
    next = range && (times.at(-1) ?? 0) < range.since ? undefined : (answer.next ?? undefined);
    if (next === undefined) break;
  }
  return { found, next };
}

function Sender({ of: delivery, name, eventId }: { of: Delivery; name?: string; eventId?: string }) {
  return delivery.is_call ? (
    <Link to="call" with={{ id: delivery.id, tenant_id: delivery.organization_id }}>
      {name ?? "Call"}
    </Link>
  ) : (
    <Link to="trigger" with={{ id: delivery.trigger_id, event_id: eventId }}>
      {name ?? delivery.trigger_id.slice(0, 8)}
    </Link>
  );
}

export function DeliveryTable({ deliveries: rows }: { deliveries: Delivery[] }) {
  const details = useDetails(rows);
  return (
    <div aria-busy={details === undefined && rows.length > 0 ? "true" : undefined}>
      <Table
        caption="Deliveries, newest first"
        rows={rows}
        keyOf={(one) => one.id}
        empty="No matching deliveries."
        columns={{
          Delivery: (one) => (
            <Link to="delivery" with={{ id: one.id }}>
              {one.id.slice(0, 8)}
            </Link>
          ),
          Sender: (one) => <Sender of={one} name={details?.names.get(one.trigger_id)} />,
          State: (one) => <State is={one.state} />,
          Error: (one) => (hasFault(one) ? <Sentence text={details?.faults.get(one.id) ?? one.last_error} /> : undefined),
          Event: (one) => (
            <Link to="event" with={{ ...one.stream, id: one.event_id }}>
              number {one.sequence_number}
            </Link>
          ),
          Type: (one) => one.action_type,
          Attempts: (one) => one.attempts,
          Fired: (one) => <Time at={one.created_at} />,
          "Due or ended": (one) => <Time at={one.ended_at ?? one.due_at} />,
        }}
      />
    </div>
  );
}

/** Sends again all dead deliveries of a filter, not only the visible ones, after it has counted them. */
export async function redeliverAll({ trigger_id, event_id }: Filter, { parameters, signal }: Visit, tell: Tell) {
  const range = rangeOf(parameters);
  const filter = { state: "dead", trigger_id, event_id };
  tell("Counting deliveries…");
  const { found, next } = await deliveriesOf(filter, range, LOOKED_AT_MAX);
  if (found.length === 0) return "No dead deliveries match.";
  const named = [
    trigger_id ? `of trigger ${trigger_id}` : "of every trigger",
    event_id && `for event ${event_id}`,
    range && `time range: ${range.told}`,
  ];
  const rest = next === undefined ? "" : " There may be more: press the button again afterwards.";
  const cost = `This resends the dead deliveries ${named.filter(Boolean).join(", ")}. They keep their IDs, so receivers can detect duplicates.${rest}`;
  if (!(await confirmed(`Send ${some(found.length, "delivery", "deliveries")} again?`, cost, "Redeliver"))) return;
  let sent = 0;
  while (sent < found.length) {
    // The node selects by the filter, except for a time range, which it does not know.
    if (range) await post("deliveries/{id}/redeliver", { id: found[sent]?.id });
    const done = range
      ? 1
      : (await post("deliveries/redeliver", {}, { ...filter, limit: Math.min(found.length - sent, 1_000) })).data.count;
    if (done === 0) break;
    sent += done;
    tell(`${count(sent)} of ${count(found.length)}…`);
  }
  const told = `${some(sent, "delivery", "deliveries")} requeued.`;
  return sent === 0 ? told : watch(found, told, signal, tell);
}

/** Says how deliveries that were sent again went, and shows the page as it is then. */
async function watch(sent: Delivery[], begun: string, signal: AbortSignal, tell: Tell) {
  tell(`${begun} Waiting for the receiver…`);
  if (signal.aborted) return;
  await reload();
  const { told, hasFailed } = await outcomeOf(sent, signal);
  await reload();
  return (
    <p class={hasFailed ? "problem" : "notice"}>
      {begun} {told}
    </p>
  );
}

export const deliveries = page({
  title: "Deliveries",
  isRanged: true,
  async load(visit) {
    const { state, trigger_id, event_id, cursor } = visit.parameters;
    const filter = { state, trigger_id, event_id };
    const [list, breakers] = await Promise.all([
      deliveriesOf({ ...filter, cursor }, rangeOf(visit.parameters), PAGE, visit),
      get("deliveries/circuit-breakers", {}, visit),
    ]);
    return { filter, list, breakers: breakers.data };
  },
  View: ({ data: { filter, list, breakers }, ...visit }) => (
    <>
      <Heading text="Deliveries" />
      <Filters to="deliveries">
        <Select
          label="State"
          name="state"
          value={filter.state}
          options={["", "waiting", "running", "succeeded", ["dead", "dead (failed permanently)"], "cancelled", "parked"]}
        />
        <Field label="Trigger" name="trigger_id" value={filter.trigger_id} />
        <Field label="Event" name="event_id" value={filter.event_id} />
      </Filters>
      {filter.state === "dead" && <Action text="Redeliver all…" run={(tell) => redeliverAll(filter, visit, tell)} />}
      <DeliveryTable deliveries={list.found} />
      <Pages to="deliveries" parameters={visit.parameters} next={list.next} />
      <h2>Circuit breakers</h2>
      <Table
        caption="Circuit breakers"
        rows={breakers}
        keyOf={(one) => `${one.organization_id} ${one.endpoint}`}
        empty="No circuit breakers are open."
        columns={{
          Receiver: (one) => one.endpoint,
          State: (one) => <BreakerHealth state={one.state} />,
          Failures: (one) => one.failure_count,
          "Open since": (one) => <Time at={one.opened_at} />,
          "Last failure": (one) => <Time at={one.last_failure_at} />,
          Actions: (one) => <Action text="Reset…" run={() => closeBreaker(one)} />,
        }}
      />
      <h2>Queue</h2>
      <Action text="Show queue depth" run={async () => <Depth {...(await get("queue/stats", { organizations: true })).data} />} />
      <CommandLine
        command={filter.state ? shell`bowline deliveries list --state ${filter.state}` : "bowline deliveries list"}
        url={address("deliveries", filter)}
      />
    </>
  ),
});

export function mayCloseBreaker(): Promise<boolean> {
  return confirmed(
    "Reset this circuit breaker?",
    "Paused deliveries resume immediately. Make sure that the receiver works first.",
    "Reset",
  );
}

async function closeBreaker({ endpoint, organization_id }: Schema["EndpointBreaker"]) {
  if (!(await mayCloseBreaker())) return;
  await post(
    "deliveries/circuit-breakers/reset",
    {},
    { endpoint },
    { headers: organization_id ? { "x-organization-id": organization_id } : {} },
  );
  await reload();
}

function Depth({ redis, organizations, ...queue }: Schema["QueueStats"]) {
  return (
    <>
      <Facts
        of={{
          Waiting: count(queue.waiting),
          "Due now": count(queue.due),
          "In flight": count(queue.running),
          Dead: count(queue.dead),
          "Oldest due": queue.oldest_due_at && <Time at={queue.oldest_due_at} />,
          "Circuit breakers open": count(queue.breakers_open),
          Redis: redis && ("problem" in redis ? redis.problem : `${count(redis.waiting)} waiting`),
        }}
      />
      {organizations && (
        <Table
          caption="Organizations, the longest queue first"
          rows={organizations}
          empty="No pending deliveries."
          columns={{ Organization: (one) => <Id of={one.organization_id} length={36} />, Waiting: (one) => count(one.waiting) }}
        />
      )}
    </>
  );
}

/** The button stays once it was pressed, with the outcome, although the delivery then waits or runs. */
function Redeliver({ found, signal }: { found: Delivery; signal: AbortSignal }) {
  const [wasSent, setSent] = useState(false);
  const redeliver = async (tell: Tell) => {
    if (!(await confirmed("Redeliver?", "The delivery keeps its ID, so the receiver can detect a duplicate.", "Redeliver")))
      return;
    setSent(true);
    await post("deliveries/{id}/redeliver", { id: found.id });
    return watch([found], "Requeued.", signal, tell);
  };
  const hasEnded = ["dead", "cancelled", "succeeded"].includes(found.state);
  return hasEnded || wasSent ? <Action text="Redeliver…" run={redeliver} /> : null;
}

export const delivery = page({
  title: "Delivery",
  everySecs: 2,
  async load(visit, former) {
    const { data: found } = await get("deliveries/{id}", { id: visit.parameters.id }, visit);
    const known = former as { sender: Awaited<ReturnType<typeof senderOf>> } | undefined;
    return { found, sender: known ? known.sender : await senderOf(found, visit) };
  },
  View: ({ data: { found, sender }, signal }) => (
    <>
      <Heading text="Delivery">
        <State is={found.state} />
      </Heading>
      {hasFault(found) && (
        <p class="problem">
          {found.state === "dead" &&
            !found.is_call &&
            `Failed permanently after ${some(found.attempts, "attempt", "attempts")}. `}
          <Sentence text={faultOf(found)} />
        </p>
      )}
      <Facts
        of={{
          Fired: <Time at={found.created_at} />,
          [found.ended_at ? "Ended" : "Next attempt"]: <Time at={found.ended_at ?? found.due_at} />,
          Event: (
            <Link to="event" with={{ ...found.stream, id: found.event_id }}>
              number {found.sequence_number}
            </Link>
          ),
          Sender: <Sender of={found} name={sender?.name} eventId={found.event_id} />,
          Type: found.action_type,
          Delivery: <Id of={found.id} />,
          Organization: <Id of={found.organization_id} />,
        }}
      />
      <div class="actions">
        <StoryLink key={found.state} id={found.id} tenant={found.organization_id} />
      </div>
      {!found.is_call && <Redeliver found={found} signal={signal} />}
      <div class="columns">
        <div>
          <h2>Attempts</h2>
          {!found.log?.length && <Empty>None yet.</Empty>}
          <ol class="steps">
            {found.log?.map((one) => (
              <Attempt {...one} />
            ))}
          </ol>
        </div>
        <div>{!found.is_call && <Request found={found} config={sender?.config} />}</div>
      </div>
      <CommandLine command={shell`bowline deliveries show ${found.id}`} url={address("deliveries/{id}", { id: found.id })} />
    </>
  ),
});

function Attempt(one: Schema["Attempt"]) {
  return (
    <li class={one.status === "success" ? "done" : "wrong"}>
      <strong>Attempt {one.attempt}</strong> <State is={one.status} /> <Time at={one.executed_at} />
      <p>
        {one.destination}: {one.http_status == null ? "no HTTP status" : `HTTP ${one.http_status}`} after{" "}
        {millis(one.duration_ms)}
      </p>
      {one.error_message && (
        <p class="detail">
          <Sentence text={one.error_message} />
        </p>
      )}
      {one.response_data ? (
        <Json value={one.response_data} name={`response ${one.attempt}`} />
      ) : (
        <p class="detail">No response body.</p>
      )}
    </li>
  );
}

function Request({ found, config }: { found: Delivery; config?: Record<string, unknown> }) {
  const { request } = found;
  return (
    <>
      <h2>Request</h2>
      {request ? <RequestMessage {...request} /> : <Empty>The request is not available.</Empty>}
      {config && (
        <Folded summary="Action settings">
          <Json value={config} name="settings of the action" />
        </Folded>
      )}
      <Folded summary="Event fields">
        <Json value={found.event} name="event" />
      </Folded>
    </>
  );
}

/** The node masks the secrets before it returns the request. */
function RequestMessage({ note, error, method, url, headers, body }: Schema["DeliveryRequest"]) {
  const lines = Object.entries(headers).map(([name, value]) => `${name}: ${value}`);
  const head = [[method, url].join(" "), ...lines].join("\n").trim();
  return (
    <>
      <p class="quiet">
        <Sentence text={note} />
      </p>
      {error && (
        <p class="notice">
          <Sentence text={error} />
        </p>
      )}
      {head && <Json value={head} name="request headers" />}
      {!error && <Json value={body && parsedIfJson(body)} name="request body" />}
    </>
  );
}

function parsedIfJson(body: string): unknown {
  try {
    return parseExact(body) ?? body;
  } catch {
    return body;
  }
}

// Triggers: what they ask of an event, what they do, how their deliveries go, and their circuit breakers.

import { address, get, post, put, remove } from "../../api/client";
import { ApiError } from "../../api/error";
import type { Schema } from "../../api/types";
import { page, reload, type Visit } from "../../frame/page";
import { go, place, rangeOf } from "../../frame/place";
import { count, duration, shell } from "../../ui/format";
import { Action, confirmed } from "../../ui/forms";
import { Facts, Pages, Table } from "../../ui/lists";
import { Plot } from "../../ui/Plot";
import { BreakerHealth, CommandLine, Empty, Heading, Id, Json, Link, State, Time } from "../../ui/values";
import { DeliveryTable, deliveriesOf, mayCloseBreaker, redeliverAll } from "./deliveries";
import { ConditionItem, Trials } from "./trials";

const PAGE = 20;
/** Deliveries in the chart, its bars, and deliveries in the table. */
const [CHARTED_MAX, BARS, LISTED] = [500, 30, 10];

export const triggers = page({
  title: "Triggers",
  load: (visit) => get("triggers", { cursor: visit.parameters.cursor, limit: PAGE }, visit),
  View({ data, parameters }) {
    const { event_id } = parameters;
    return (
      <>
        <Heading text="Triggers" />
        <p>
          <Link to="editor" with={{ event_id }}>
            New trigger
          </Link>
        </p>
        {event_id && (
          <p>
            Choose the trigger to test against event <Id of={event_id} />.
          </p>
        )}
        <Table
          caption="Triggers, oldest first"
          rows={data.data}
          empty="No triggers yet."
          columns={{
            Name: (one) => (
              <Link to="trigger" with={{ id: one.id, event_id }}>
                {one.name}
              </Link>
            ),
            State: (one) => <State is={one.enabled ? "enabled" : "disabled"} />,
            Registry: (one) => `${one.registry ?? "all registries"}${one.chain_id == null ? "" : ` of chain ${one.chain_id}`}`,
            Conditions: (one) => one.conditions.length,
            Actions: (one) => one.actions.map((each) => each.action_type).join(", "),
            Failures: (one) => (
              <Link to="deliveries" with={{ trigger_id: one.id, state: "dead" }}>
                View
              </Link>
            ),
            Organization: (one) => <Id of={one.organization_id} />,
          }}
        />
        <Pages to="triggers" parameters={parameters} next={data.next} />
        <CommandLine command="bowline triggers list" url={address("triggers")} />
      </>
    );
  },
});

async function triggerOf(visit: Visit) {
  const { id } = visit.parameters;
  try {
    return (await get("triggers/{id}", { id }, visit)).data;
  } catch (error) {
    // Deliveries name an endpoint as they name a trigger.
    const isEndpoint =
      error instanceof ApiError &&
      error.code === "TRIGGER_NOT_FOUND" &&
      (await get("endpoints/{id}", { id }, visit).catch(() => false));
    if (isEndpoint) location.replace(place("endpoint", { id }));
    throw error;
  }
}

export const trigger = page({
  title: "Trigger",
  isRanged: true,
  async load(visit) {
    const found = await triggerOf(visit);
    const [breaker, jobs] = await Promise.all([
      get("triggers/{id}/circuit-breaker", { id: found.id }, visit),
      deliveriesOf({ trigger_id: found.id }, rangeOf(visit.parameters), CHARTED_MAX, visit),
    ]);
    return { found, breaker: breaker.data, jobs: jobs.found };
  },
  View({ data: { found, breaker, jobs }, ...visit }) {
    const { id } = found;
    return (
      <>
        <Heading text={found.name}>
          <State is={found.enabled ? "enabled" : "disabled"} />
        </Heading>
        <div class="actions">
          <Action text={found.enabled ? "Disable" : "Enable"} run={() => toggle(found)} />
          <Link to="editor" with={{ id }}>
            Edit
          </Link>
          <Action text="Delete…" dangerous run={() => discard(found)} />
        </div>
        <p class="quiet">A disabled trigger ignores new events, and its pending deliveries are paused.</p>
        <Definition {...found} />
        <h2>Deliveries</h2>
        {jobs.length > 0 && <Outcomes jobs={jobs} />}
        <DeliveryTable deliveries={jobs.slice(0, LISTED)} />
        <div class="actions">
          <Link to="deliveries" with={{ trigger_id: id }}>
            All deliveries
          </Link>
          <Action text="Redeliver dead deliveries…" run={(tell) => redeliverAll({ trigger_id: id }, visit, tell)} />
        </div>
        <h2>Circuit breaker</h2>
        <Facts
          of={{
            State: <BreakerHealth state={breaker.state} />,
            "Consecutive failures": breaker.failure_count,
            "Open since": breaker.opened_at && <Time at={breaker.opened_at} />,
            "Last failure": breaker.last_failure_at && <Time at={breaker.last_failure_at} />,
          }}
        />
        {breaker.state !== "closed" && <Action text="Reset…" run={() => closeBreaker(id)} />}
        <Trials subject={() => ({ id })} eventId={visit.parameters.event_id} />
        <CommandLine
          command={shell`bowline triggers show ${id}; bowline triggers dry-run ${id} --event UUID; bowline triggers backtest ${id}`}
          url={address("triggers/{id}", { id })}
        />
      </>
    );
  },
});

function Definition(found: Schema["Trigger"]) {
  return (
    <>
      <Facts
        of={{
          Description: found.description,
          Registry: found.registry ?? "all on EVM chains",
          Chain: found.chain_id,
          Created: <Time at={found.created_at} />,
          Changed: <Time at={found.updated_at} />,
          Trigger: <Id of={found.id} />,
          Organization: <Id of={found.organization_id} />,
        }}
      />
      <div class="columns">
        <div>
          <h2>Conditions</h2>
          {found.conditions.length === 0 && <Empty>None: every event of the registry matches.</Empty>}
          <ul class="parts">
            {found.conditions.map((one) => (
              <ConditionItem condition={one} />
            ))}
          </ul>
        </div>
        <div>
          <h2>Actions</h2>
          {found.actions.map((one) => (
            <>
              <h3>{one.action_type}</h3>
              <Json value={one.config} name={`action ${one.action_type}`} />
            </>
          ))}
        </div>
      </div>
    </>
  );
}

/** Deliveries that have ended, by the time that they were fired. */
function Outcomes({ jobs }: { jobs: Schema["Delivery"][] }) {
  const secsOf = (job: Schema["Delivery"]) => Date.parse(job.created_at) / 1_000;
  const [first, last] = [Math.min(...jobs.map(secsOf)), Math.max(...jobs.map(secsOf))];
  const step = Math.max(Math.ceil((last - first) / BARS), 2);
  const times = Array.from({ length: BARS + 1 }, (_, bar) => first + bar * step);
  const inState = (...states: string[]) => jobs.filter((job) => states.includes(job.state));
  const bars = (chosen: typeof jobs) =>
    times.map((_, bar) => chosen.filter((job) => Math.floor((secsOf(job) - first) / step) === bar).length || null);
  const series = [
    { name: "ended", values: bars(inState("succeeded", "dead")) },
    { name: "dead", values: bars(inState("dead")), isBad: true },
  ];
  const summary = `of the last ${count(jobs.length)}, ${count(inState("succeeded").length)} succeeded and ${count(inState("dead").length)} are dead (red)`;
  return <Plot title={`Outcomes per ${duration(step)}`} times={times} series={series} isBars summary={summary} />;
}

async function toggle({ id, enabled }: Schema["Trigger"]) {
  const { data } = await put("triggers/{id}", { id }, { enabled: !enabled });
  await reload();
  return data.parked_deliveries
    ? `${count(data.parked_deliveries)} deliveries are paused until the trigger is enabled.`
    : `Trigger ${data.enabled ? "enabled" : "disabled"}.`;
}

async function discard({ id, name }: Schema["Trigger"]) {
  if (!(await confirmed(`Delete ${name}?`, "Its condition state and pending deliveries are also deleted.", "Delete"))) return;
  await remove("triggers/{id}", { id });
  go("triggers");
}

async function closeBreaker(id: string) {
  if (!(await mayCloseBreaker())) return;
  await post("triggers/{id}/circuit-breaker/reset", { id });
  await reload();
}

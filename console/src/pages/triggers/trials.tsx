// Trying a trigger out, stored or not: on one event, with the answer of each condition, and on the events of the past. Neither delivers.

import { useState } from "preact/hooks";
import { post } from "../../api/client";
import { writeExact } from "../../api/json";
import type { Schema } from "../../api/types";
import { count, some } from "../../ui/format";
import { Action, Field, Form, Select, UUID, type Values } from "../../ui/forms";
import { Table } from "../../ui/lists";
import { type Children, Id, Link, Sentence, State, Time } from "../../ui/values";

/** Firings that are listed; all are counted. */
const LISTED_MAX = 20;
const SPANS = [
  ["", "at any time"],
  ["1", "in the last day"],
  ["7", "in the last 7 days"],
  ["30", "in the last 30 days"],
] as const;
const DAY_MS = 86_400_000;

/** A stored trigger, or a draft with the headers that name its organization. */
export type Subject = { id: string } | { trigger: Schema["TriggerInput"]; headers: Record<string, string> };

/** A condition in one line, and those of a group below it. */
export function ConditionItem({ condition, children }: { condition: Schema["Condition"] } & Children) {
  const { conditions, ...settings } = condition.config ?? {};
  const words = [
    condition.field,
    condition.operator,
    writeExact(condition.value ?? undefined),
    Object.keys(settings).length > 0 && writeExact(settings),
  ];
  return (
    <li>
      <strong>{condition.condition_type}</strong> <code>{words.filter(Boolean).join(" ")}</code> {children}
      {Array.isArray(conditions) && (
        <ul>
          {conditions.map((one) => (
            <ConditionItem condition={one} />
          ))}
        </ul>
      )}
    </li>
  );
}

export function Trials({ subject, eventId, suggestions }: { subject: () => Subject; eventId?: string; suggestions?: string[] }) {
  const [parts, setParts] = useState<{ since?: string; results: Schema["Backtest"][] }>({ results: [] });
  const dryRun = async ({ event_id }: Values) => {
    const tried = subject();
    const { data } = await ("id" in tried
      ? post("triggers/{id}/dry-run", tried, { event_id })
      : post("triggers/dry-run", {}, { trigger: tried.trigger, event_id }, tried));
    return <Explanation {...data} />;
  };
  const backTest = async (since: string | undefined, before: Schema["Backtest"][]) => {
    const [tried, body] = [subject(), { since, cursor: before.at(-1)?.cursor, fired_max: LISTED_MAX }];
    const { data } = await ("id" in tried
      ? post("triggers/{id}/backtest", tried, body)
      : post("triggers/backtest", {}, { ...body, trigger: tried.trigger }, tried));
    setParts({ since, results: [...before, data] });
  };
  return (
    <div class="columns">
      <div>
        <h2>Dry run</h2>
        <p class="quiet">Nothing is delivered.</p>
        <Form actions={{ "Run test": dryRun }}>
          <Field label="Event ID" name="event_id" value={eventId} required pattern={UUID} suggestions={suggestions} />
        </Form>
      </div>
      <div>
        <h2>Backtest</h2>
        <p class="quiet">Nothing is delivered.</p>
        <Form
          actions={{
            "Run backtest": ({ days }) => backTest(days && new Date(Date.now() - Number(days) * DAY_MS).toISOString(), []),
          }}
        >
          <Select label="Events that happened" name="days" options={SPANS} />
        </Form>
        <div role="status">
          {parts.results.map((result) => (
            <Result {...result} />
          ))}
        </div>
        {parts.results.at(-1)?.cursor && (
          <Action text="Continue with later events" run={() => backTest(parts.since, parts.results)} />
        )}
      </div>
    </div>
  );
}

function Explanation({ would_fire, jobs, event, scope, conditions }: Schema["DryRunResult"]) {
  const verdict = would_fire
    ? `The trigger would fire${jobs > 0 ? `: ${some(jobs, "delivery", "deliveries")}` : ""}.`
    : "The trigger would not fire.";
  return (
    <>
      <p>
        <strong>{verdict}</strong> {event.event_type} of {event.registry}
      </p>
      <Answers answers={[...scope.map((one) => ({ ...one, condition_type: one.name })), ...conditions]} />
    </>
  );
}

function Answers({ answers }: { answers: Schema["ConditionExplanation"][] }) {
  return (
    <ol class="steps">
      {answers.map(({ condition_type, holds, told, compared, conditions = [] }) => (
        <li class={holds ? "done" : "wrong"}>
          <strong>{condition_type}</strong> <State is={holds ? "yes" : "no"} />
          <p>
            <Sentence text={told} />
          </p>
          {compared && (
            <p class="detail">
              {compared.field} is {compared.actual == null ? "not set" : writeExact(compared.actual)}; expected{" "}
              {compared.operator} {writeExact(compared.expected)}
            </p>
          )}
          {conditions.length > 0 && <Answers answers={conditions} />}
        </li>
      ))}
    </ol>
  );
}

function Result({ buckets, fired, ...result }: Schema["Backtest"]) {
  const most = Math.max(...buckets.map((bucket) => bucket.count), 1);
  return (
    <div class="card">
      <p>
        <strong>The trigger would have fired {some(result.count, "time", "times")}</strong>. Events scanned:{" "}
        {count(result.events_looked_at)}.
      </p>
      {buckets.length > 0 && (
        <figure>
          <figcaption>
            <Time at={result.first} /> to <Time at={result.last} />
          </figcaption>
          <svg
            class="sparkline"
            viewBox={`0 0 ${buckets.length} ${most}`}
            preserveAspectRatio="none"
            role="img"
            aria-label={`Firings over time, ${count(most)} at most in one of ${buckets.length} spans`}
          >
            {buckets.map((bucket, x) => (
              <rect x={x} y={most - bucket.count} width={0.85} height={bucket.count} />
            ))}
          </svg>
        </figure>
      )}
      {result.retracted > 0 && <p>Retracted by reorgs: {count(result.retracted)}.</p>}
      {result.memory_lost && <p>The condition state is too large to carry over. The next batch starts with empty state.</p>}
      {fired.length > 0 && (
        <Table
          caption="The first firings"
          rows={fired}
          columns={{
            Sequence: (one) => (
              <Link to="event" with={{ ...one.stream, id: one.event_id }}>
                {one.sequence_number}
              </Link>
            ),
            Time: (one) => <Time at={one.happened_at} />,
            "Event type": (one) => one.event_type,
            Event: (one) => <Id of={one.event_id} />,
          }}
        />
      )}
    </div>
  );
}

// Dead letters: refused events that were kept, and events that a follower set aside; why, and what to do about them.

import { address, get, post, remove } from "../../api/client";
import { streamOf } from "../../api/streams";
import type { Schema } from "../../api/types";
import { page, reload } from "../../frame/page";
import { go, type Parameters } from "../../frame/place";
import { count, shell, some } from "../../ui/format";
import { Action, confirmed, Filters, Select, type Tell } from "../../ui/forms";
import { Facts, Pages, Table } from "../../ui/lists";
import { CommandLine, Heading, Id, Json, Link, Sentence, State, Time } from "../../ui/values";

const PAGE = 50;
const REASONS = [
  "",
  ["schema_validation", "schema validation"],
  ["version_conflict", "version conflict"],
  ["agent_key_not_registered", "unregistered key"],
  ["handler_error", "handler error"],
] as const;

const filterOf = ({ tenant_id, store_id, status, reason }: Parameters) => ({ tenant_id, store_id, status, reason });

export const letters = page({
  title: "Dead letters",
  load: (visit) => get("dead-letters", { ...filterOf(visit.parameters), cursor: visit.parameters.cursor, limit: PAGE }, visit),
  View({ data, parameters }) {
    const filter = filterOf(parameters);
    return (
      <>
        <Heading text="Dead letters" />
        <Filters to="letters" kept={{ tenant_id: filter.tenant_id, store_id: filter.store_id }}>
          <Select
            label="Status"
            name="status"
            options={["", "pending", "retrying", "failed", "resolved"]}
            value={filter.status}
          />
          <Select label="Reason" name="reason" options={REASONS} value={filter.reason} />
        </Filters>
        <div class="actions">
          {count(data.total)} found <Action text="Retry all…" run={(tell) => retryAll(filter, data.total, tell)} />
        </div>
        <Table
          caption="Dead letters, newest first"
          rows={data.data}
          empty="No dead letters found."
          columns={{
            "Event type": (one) => (
              <Link to="letter" with={{ id: one.id }}>
                {one.event_type}
              </Link>
            ),
            Reason: (one) => <Sentence text={one.error_message || one.reason} />,
            Status: (one) => <State is={one.status} />,
            Retries: (one) => `${one.retry_count} of ${one.max_retries}`,
            "First rejected": (one) => <Time at={one.created_at} />,
            Event: (one) => <Id of={one.event_id} />,
          }}
        />
        <Pages to="letters" parameters={parameters} next={data.next} />
        <CommandLine command="bowline dead-letters list" url={address("dead-letters", filter)} />
      </>
    );
  },
});

/** The node retries by the filter, a hundred at a time. */
async function retryAll(filter: ReturnType<typeof filterOf>, total: number, tell: Tell) {
  if (total === 0) return "No dead letters found.";
  const named = Object.entries(filter).flatMap(([name, value]) => (value ? [`${name} ${value}`] : []));
  const cost = `Filter: ${named.join(", ") || "none"}. Each event is verified and appended like a new one. Events that are rejected again stay here.`;
  if (!(await confirmed(`Retry ${some(total, "dead letter", "dead letters")}?`, cost, "Retry"))) return;
  const outcomes = new Map<string, number>();
  let done = 0;
  let cursor: string | undefined;
  do {
    const { results, next } = await post("dead-letters/retry", {}, { ...filter, cursor });
    for (const { outcome } of results) outcomes.set(outcome, (outcomes.get(outcome) ?? 0) + 1);
    done += results.length;
    tell(`${count(done)} of ${count(total)}…`);
    cursor = next ?? undefined;
  } while (cursor !== undefined);
  await reload();
  return [...outcomes].map(([outcome, number]) => `${count(number)} ${outcome}`).join(", ") || "Nothing to retry.";
}

async function retry(found: Schema["DeadLetterAnswer"]) {
  const { outcome, sequence_number, message, reason, follower } = await post("dead-letters/{id}/retry", { id: found.id });
  await reload();
  if (outcome === "taken")
    return (
      <>
        Appended as{" "}
        <Link to="event" with={{ ...streamOf(found), id: found.event_id }}>
          event {sequence_number}
        </Link>
      </>
    );
  return outcome === "handed" ? (
    `Redelivered to ${follower}.`
  ) : (
    <>
      <State is="refused" /> <Sentence text={message ?? reason} />
    </>
  );
}

async function discard(id: string) {
  const cost = "The dead letter and its copy of the event are permanently deleted.";
  if (!(await confirmed("Delete this dead letter?", cost, "Delete"))) return;
  await remove("dead-letters/{id}", { id });
  go("letters", { status: "pending" });
}

export const letter = page({
  title: "Dead letter",
  load: (visit) => get("dead-letters/{id}", { id: visit.parameters.id }, visit),
  View: ({ data }) => (
    <>
      <Heading text="Dead letter" />
      <p class="problem">
        <strong>{data.reason}</strong> <Sentence text={data.error_message} />
      </p>
      <Facts
        of={{
          Status: <State is={data.status} />,
          "Event type": data.event_type,
          Event: <Id of={data.event_id} />,
          Sequence: data.sequence_number,
          Handler: data.follower,
          "First rejected": <Time at={data.created_at} />,
          "Last rejected": <Time at={data.last_seen_at} />,
          Sent: some(data.seen_count, "time", "times"),
          Retried: `${data.retry_count} of ${data.max_retries} times`,
          "Last retried": data.last_retry_at && <Time at={data.last_retry_at} />,
          Tenant: <Id of={data.tenant_id} />,
          Store: <Id of={data.store_id} />,
        }}
      />
      <div class="actions">
        <Action text="Retry" run={() => retry(data)} />
        <Action text="Delete…" dangerous run={() => discard(data.id)} />
      </div>
      <h2>Details</h2>
      <Json value={data.metadata} name="details" />
      <h2>Original event</h2>
      <Json value={data.payload} name="event" />
      <CommandLine
        command={shell`bowline dead-letters retry ${data.id}`}
        url={address("dead-letters/{id}/retry", { id: data.id })}
        body={{}}
      />
    </>
  ),
});

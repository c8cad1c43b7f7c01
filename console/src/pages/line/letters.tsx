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
  ["schema_validation", "the schema"],
  ["version_conflict", "a version conflict"],
  ["agent_key_not_registered", "an unknown key"],
  ["handler_error", "a follower"],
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
          <Select label="Refused by" name="reason" options={REASONS} value={filter.reason} />
        </Filters>
        <div class="actions">
          {count(data.total)} match. <Action text="Retry all of them…" run={(tell) => retryAll(filter, data.total, tell)} />
        </div>
        <Table
          caption="Dead letters, the newest first"
          rows={data.data}
          empty="No letter matches."
          columns={{
            "Event type": (one) => (
              <Link to="letter" with={{ id: one.id }}>
                {one.event_type}
              </Link>
            ),
            Why: (one) => <Sentence text={one.error_message || one.reason} />,
            Status: (one) => <State is={one.status} />,
            Tries: (one) => `${one.retry_count} of ${one.max_retries}`,
            "First refused": (one) => <Time at={one.created_at} />,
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
  if (total === 0) return "No letter matches.";
  const named = Object.entries(filter).flatMap(([name, value]) => (value ? [`${name} ${value}`] : []));
  const cost = `Filter: ${named.join(", ") || "none"}. Each event is verified and appended like a new one. Those that are still refused stay here.`;
  if (!(await confirmed(`Retry ${some(total, "letter", "letters")}?`, cost, "Retry"))) return;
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
  return [...outcomes].map(([outcome, number]) => `${count(number)} ${outcome}`).join(", ") || "None of them waits.";
}

async function retry(found: Schema["DeadLetterAnswer"]) {
  const { outcome, sequence_number, message, reason, follower } = await post("dead-letters/{id}/retry", { id: found.id });
  await reload();
  if (outcome === "taken")
    return (
      <>
        It is on the line now:{" "}
        <Link to="event" with={{ ...streamOf(found), id: found.event_id }}>
          event {sequence_number}
        </Link>
      </>
    );
  return outcome === "handed" ? (
    `${follower} has it again.`
  ) : (
    <>
      <State is="refused" /> {message ?? reason}
    </>
  );
}

async function discard(id: string) {
  const cost = "The event is deleted with its letter. It is on no stream, and only its author has it then.";
  if (!(await confirmed("Delete this letter?", cost, "Delete"))) return;
  await remove("dead-letters/{id}", { id });
  go("letters", { status: "pending" });
}

export const letter = page({
  title: "A dead letter",
  load: (visit) => get("dead-letters/{id}", { id: visit.parameters.id }, visit),
  View: ({ data }) => (
    <>
      <Heading text="A dead letter" />
      <p class="problem">
        <strong>{data.reason}</strong> <Sentence text={data.error_message} />
      </p>
      <Facts
        of={{
          Status: <State is={data.status} />,
          "Event type": data.event_type,
          Event: <Id of={data.event_id} />,
          Number: data.sequence_number,
          "Set aside by": data.follower,
          "First refused": <Time at={data.created_at} />,
          "Last refused": <Time at={data.last_seen_at} />,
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
      <h2>Particulars</h2>
      <Json value={data.metadata} name="particulars" />
      <h2>The event as it was sent</h2>
      <Json value={data.payload} name="event" />
      <CommandLine
        command={shell`bowline dead-letters retry ${data.id}`}
        url={address("dead-letters/{id}/retry", { id: data.id })}
        body={{}}
      />
    </>
  ),
});

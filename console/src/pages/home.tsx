// The home page: what needs attention and how to fix it, then the last hour's metrics, recent failures and this process.

import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { address, get } from "../api/client";
import { hasStatus } from "../api/error";
import type { Schema } from "../api/types";
import { page, reload, type Visit } from "../frame/page";
import type { Given } from "../frame/place";
import { bytes, count, duration, rounded, some } from "../ui/format";
import { Commas, Facts, Table } from "../ui/lists";
import { Plot } from "../ui/Plot";
import { CommandLine, Copyable, Empty, Folded, Heading, Id, Link, Sentence, State, Time } from "../ui/values";
import { AverageTime, statesTold } from "./agents/figures";
import { withGaps } from "./history";
import { FailedStories, loadStories, type StoryPage } from "./stories/stories";
import { DeliveryTable } from "./triggers/deliveries";

/** The samples of an hour. */
const SAMPLES_MAX = 360;
const FAILURES_SHOWN = 5;
/** The node computes the list of stories on request, so it is polled less often than the rest. */
const STORIES_EVERY_MS = 30_000;
/** Agents that are compared: one answer of the API. */
const AGENTS_MAX = 100;
/** The page that shows the subject of a check, with the text of the link to it. */
const SUBJECTS: Record<string, Subject> = {
  queue_depth: ["See pending deliveries", "deliveries", { state: "waiting" }],
  endpoints: ["See the endpoints", "endpoints"],
  consumers: ["See the consumers", "consumers"],
  agents_slow: ["See the slowest agents", "agents", { order: "slow" }],
  agents_failures: ["See failing agents", "agents", { order: "failing" }],
  agents_mailboxes: ["See the fullest mailboxes", "agents", { order: "full" }],
  agents_memory: ["See the largest agents", "agents", { order: "large" }],
  agents_letters: ["See the messages", "undelivered"],
};
const PLOTS = [
  ["Events per second", "received_per_sec", ""],
  ["Rejections per second", "rejected_per_sec", ""],
  ["Ingest latency (p95)", "ingest_ms", "ms"],
  ["Disk commit latency (p95)", "append_ms", "ms"],
] as const;

type Subject = [text: string, to: string, parameters?: Given];
type Home = Awaited<ReturnType<typeof look>>;

/** All answers that the page is made of. An answer that this key may not see is left out, and not asked for again. */
async function look(visit: Visit, former?: unknown) {
  const before = former as
    | {
        refused: Set<string>;
        status: { subsystems: string[] };
        history?: Schema["NodeHistory"];
        stories?: { list: StoryPage; loadedAt: number };
      }
    | undefined;
  const refused = before?.refused ?? new Set<string>();
  const mayAsk = async <T,>(name: string, request: () => Promise<T>) => {
    try {
      return refused.has(name) ? undefined : await request();
    } catch (error) {
      if (hasStatus(error, 0, 401)) throw error;
      if (hasStatus(error, 403, 404, 501)) refused.add(name);
      return undefined;
    }
  };
  const kept = before?.history?.samples ?? [];
  const [ready, status, detailed, judged, letters, queue, failures, fresh, agents, stories] = await Promise.all([
    get("/ready", {}, { ...visit, allowed: [503] }),
    get("/status", {}, visit),
    mayAsk("detailed", () => get("/health/detailed", {}, visit)),
    // The checks take longest, so the page appears without them and asks at once.
    before && mayAsk("findings", () => get("/health/findings", {}, visit)),
    mayAsk("letters", () => get("dead-letters", { status: "pending", limit: 1 }, visit)),
    mayAsk("queue", () => get("queue/stats", {}, visit)),
    mayAsk("failures", () => get("deliveries", { state: "dead", limit: FAILURES_SHOWN }, visit)),
    mayAsk("history", () => get("/health/history", { after: kept.at(-1)?.at }, visit)),
    before?.status.subsystems.includes("agents")
      ? mayAsk("agents", () => get("agents", { limit: AGENTS_MAX }, visit))
      : undefined,
    before && Date.now() - (before.stories?.loadedAt ?? 0) >= STORIES_EVERY_MS
      ? mayAsk("stories", async () => ({
          list: await loadStories({ status: "needs_attention" }, FAILURES_SHOWN, visit),
          loadedAt: Date.now(),
        }))
      : before?.stories,
  ]);
  const history = fresh ? { ...fresh, samples: [...kept, ...fresh.samples].slice(-SAMPLES_MAX) } : before?.history;
  return {
    isChecking: before === undefined,
    refused,
    ready,
    status,
    detailed,
    checks: judged?.checks,
    letters,
    queue: queue?.data,
    failures: failures?.data,
    history,
    agents,
    stories,
  };
}

export const home = page({
  title: "Home",
  everySecs: 5,
  load: look,
  View({ data }) {
    const { ready, stories, failures, agents } = data;
    useEffect(() => void reload(), []);
    return (
      <>
        <Heading text="The node is">
          <State is={ready.status === "ready" ? "ready" : "not_ready"} />
        </Heading>
        <h2>Needs attention</h2>
        {stories && <FailedStories list={stories.list} />}
        <Findings {...data} />
        <h2>Metrics for the last hour</h2>
        <Rates history={data.history} />
        {failures && failures.length > 0 && (
          <>
            <h2>Recent failed deliveries</h2>
            <DeliveryTable deliveries={failures} />
          </>
        )}
        {agents && <Agents {...agents} />}
        <h2>Process</h2>
        <Process {...data} />
        <CommandLine command="bowline doctor" url={address("/health/findings")} />
      </>
    );
  },
});

interface Finding {
  isBad?: boolean;
  told: string;
  figures?: Schema["FindingFigure"][];
  more?: ComponentChildren;
  fix?: string | null;
}

function findingsOf({ ready, status, checks, letters, queue, failures }: Home): Finding[] {
  const found: Finding[] = [];
  const add = (holds: unknown, finding: Finding) => holds && found.push(finding);
  const look = (to: string, parameters = {}) => (
    <Link to={to} with={parameters}>
      View all
    </Link>
  );
  if (checks === undefined) {
    // Without the checks, only what the node tells anyone.
    const { failing, database } = ready;
    add(failing.includes("database"), {
      isBad: true,
      told: `The database is ${database}: nothing can be appended.`,
      fix: "bowline doctor --check ready",
    });
    add(failing.includes("disk"), {
      isBad: true,
      told: "The disk is full. The node resumes automatically when space is freed.",
      fix: "df -h",
    });
    add(failing.includes("draining") || status.draining, { told: "The node is shutting down." });
  }
  // A delivery that has failed is dead, or waits for its next attempt.
  const [refused, dead, open] = [letters?.total ?? 0, queue?.dead ?? 0, queue?.breakers_open ?? 0];
  // These checks are reported below with links, provided that their counts could be read.
  const linked: Record<string, number> = { dead_letters: refused, job_letters: dead, breakers: open };
  const failing: Subject = ["See why they fail", "deliveries", { state: queue?.dead ? "dead" : "waiting" }];
  for (const { check, status: outcome, cause, evidence, fix } of checks ?? []) {
    const subject = check === "deliveries" ? failing : SUBJECTS[check];
    add(["fail", "warn"].includes(outcome) && !linked[check], {
      isBad: outcome === "fail",
      told: cause.replace(/[^.]$/, "$&."),
      more: subject && (
        <Link to={subject[1]} with={subject[2]}>
          {subject[0]}
        </Link>
      ),
      figures: evidence,
      fix,
    });
  }
  for (const stopped of ready.stopped ?? []) found.push({ isBad: true, told: stopped, fix: "bowline doctor" });

  add(refused, {
    told: `${some(refused, "rejected event needs", "rejected events need")} review.`,
    more: look("letters", { status: "pending" }),
    fix: "bowline dead-letters list",
  });
  add(dead, {
    told: `${some(dead, "delivery", "deliveries")} failed and will not be retried automatically.`,
    more: (
      <>
        {failures?.[0] && (
          <>
            <Link to="delivery" with={{ id: failures[0].id }}>
              See why the last one failed
            </Link>
            {" · "}
          </>
        )}
        {look("deliveries", { state: "dead" })}
      </>
    ),
    fix: "bowline deliveries list --state dead",
  });
  add(open, {
    told: `${some(open, "circuit breaker is", "circuit breakers are")} open after repeated failures. The affected deliveries are paused.`,
    more: look("deliveries"),
    fix: "bowline deliveries breakers",
  });
  return found.sort((left, right) => Number(right.isBad ?? false) - Number(left.isBad ?? false));
}

function Findings(home: Home) {
  const found = findingsOf(home);
  const { checks } = home;
  const skipped = checks?.filter((check) => check.status === "skipped").length ?? 0;
  const figure = ({ name, value, threshold }: Schema["FindingFigure"]) => {
    const unit = name.endsWith(", %") ? "\u00a0%" : "";
    const text = `${value}${unit}${threshold == null ? "" : ` (threshold: ${threshold}${unit})`}`;
    return [name.replace(/, %$/, ""), value != null && <Sentence text={text} />];
  };
  return (
    <>
      {found.length === 0 && checks && !home.stories?.list.data.length && <Empty>No problems found.</Empty>}
      {!checks && !home.isChecking && (
        <Empty>The health checks could not be loaded. They require an admin key for all tenants.</Empty>
      )}
      <ul class="findings">
        {found.map(({ isBad, told, figures = [], more, fix }) => (
          <li>
            <p>
              <State is={isBad ? "error" : "warning"} /> <Sentence text={told} /> {more}
            </p>
            {figures.length > 0 && <Facts of={Object.fromEntries(figures.map(figure))} />}
            {fix &&
              (!/^(bowline|df) [^`]*$/.test(fix) ? (
                <p>
                  <Sentence text={fix} />
                </p>
              ) : (
                <Copyable text={fix} />
              ))}
          </li>
        ))}
      </ul>
      {home.isChecking && (
        <div aria-busy="true">
          <Empty>Running checks…</Empty>
        </div>
      )}
      {checks && (
        <Folded summary={`All health checks: ${count(checks.length - skipped)} checks ran, ${count(skipped)} skipped`}>
          <Table
            caption="Checks"
            rows={checks}
            columns={{
              Check: (one) => one.check,
              Status: (one) => <State is={one.status} />,
              Result: (one) => <Sentence text={one.cause} />,
            }}
          />
        </Folded>
      )}
    </>
  );
}

function Rates({ history }: { history?: Schema["NodeHistory"] }) {
  if (history === undefined) return <Empty>Node metrics require an admin key for all tenants.</Empty>;
  const points = withGaps(history);
  const times = points.map(({ secs }) => secs);
  return (
    <div class="plots">
      {PLOTS.map(([title, member, unit]) => {
        const values = points.map(({ sample }) => sample?.[member] ?? null);
        const shown = (value?: number | null) => (value == null ? "–" : `${rounded(value)} ${unit}`.trim());
        const present = values.filter((value) => value !== null);
        const summary = present.length === 0 ? "no data yet" : `now ${shown(values.at(-1))}, peak ${shown(Math.max(...present))}`;
        return (
          <Plot
            key={member}
            title={title}
            times={times}
            series={[{ name: "per second", values }]}
            unit={unit}
            summary={summary}
          />
        );
      })}
    </div>
  );
}

function Agents({ data: all, next }: Schema["AgentPage"]) {
  const most = (figure: (one: Schema["Agent"]) => number) =>
    all.filter((one) => figure(one) > 0).sort((left, right) => figure(right) - figure(left))[0];
  const [slowest, failing, fullest] = [
    most((one) => one.latency_ms.average),
    most((one) => one.messages_failed),
    most((one) => one.mailbox.messages),
  ];
  const named = ({ agent_id, name }: Schema["Agent"], figure: ComponentChildren) => (
    <>
      <Link to="agent" with={{ id: agent_id }}>
        {name}
      </Link>
      , {figure}
    </>
  );
  const byState: Record<string, number> = {};
  for (const { state } of all) byState[state] = (byState[state] ?? 0) + 1;
  return (
    <>
      <h2>Agents</h2>
      <Facts
        of={{
          States: statesTold(byState) || "none deployed",
          "Slowest on average": slowest && named(slowest, <AverageTime of={slowest} />),
          "Most failures": failing && named(failing, some(failing.messages_failed, "message", "messages")),
          "Longest queue": fullest && named(fullest, some(fullest.mailbox.messages, "message", "messages")),
        }}
      />
      <p>
        {next != null && `These metrics cover the first ${AGENTS_MAX} agents. `}
        <Link to="agents" with={{ order: "slow" }}>
          All agents, slowest first
        </Link>
      </p>
    </>
  );
}

function Process({ ready, status, detailed }: Home) {
  const { disk, process, queue, connections, sequencer, streams } = detailed ?? {};
  const behind = streams?.most_behind ?? [];
  const lag = ({ tenant_id, store_id, uncommitted }: Schema["StreamLag"]) => (
    <Link to="commitments" with={{ tenant_id, store_id }}>
      {store_id.slice(0, 8)} ({count(uncommitted)})
    </Link>
  );
  return (
    <>
      <Facts
        of={{
          Version: status.version,
          Uptime: duration(status.uptime_secs),
          Store: `${ready.engine}, ${ready.database}, ${ready.response_time_ms} ms`,
          Streams: detailed?.streams && `${count(detailed.streams.count)} with ${count(detailed.streams.events)} events`,
          Roles: status.roles.join(", "),
          Clock: detailed && <Time at={detailed.timestamp} />,
          Disk: disk && `${bytes(disk.free_bytes)} of ${bytes(disk.total_bytes)} free`,
          Memory: process && bytes(process.resident_bytes),
          Connections: connections && `${count(connections.open)} of ${count(connections.max)}`,
          "Write queue": queue && `${count(queue.pending_events)} of ${count(queue.pending_events_max)}`,
          "Uncommitted events": streams && count(streams.uncommitted),
          "Sequencer key": sequencer && <Id of={sequencer.public_key} length={14} />,
        }}
      />
      {behind.length > 0 && (
        <p>
          Most uncommitted events: <Commas of={behind} each={lag} />
        </p>
      )}
    </>
  );
}

// One agent: its state and figures, its log, messages and versions, and the operators' actions.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { address, get, post, remove } from "../../api/client";
import { messageOf } from "../../api/error";
import { verbatim } from "../../api/json";
import type { Schema } from "../../api/types";
import { page, reload } from "../../frame/page";
import { go } from "../../frame/place";
import { pause, whileVisible } from "../../live";
import { bytes, count, duration, millis, shell, some } from "../../ui/format";
import { Action, confirmed, Form, Select, TextArea, type Values } from "../../ui/forms";
import { Facts, Table } from "../../ui/lists";
import { CommandLine, Folded, Heading, Id, Json, Link, Sentence, State, Time } from "../../ui/values";
import { Deployment } from "./deployments";
import { AverageTime, STATES } from "./figures";
import { HopTable } from "./hops";

const MESSAGES = 20;
/** Seconds that a profile looks back. */
const PROFILE_SECS = 300;
/** Lines of the log in one answer, and on the page. */
const [READ_MAX, LINES_MAX] = [100, 500];
/** The log is polled: a request that waits would keep one of the browser's six connections. */
const LOG_EVERY_MS = 1_000;
/** Pixels from the end of the log within which a reader counts as being there. */
const NEAR_PIXELS = 30;

type Agent = Schema["AgentDetails"];

export const agent = page({
  title: "Agent",
  everySecs: 3,
  async load(visit) {
    const agent_id = visit.parameters.id;
    const [found, hops, who] = await Promise.all([
      get("agents/{agent_id}", { agent_id }, visit),
      get("agents/{agent_id}/messages", { agent_id, limit: MESSAGES }, visit),
      get("/session", {}, visit),
    ]);
    return { found, hops: hops.data, permissions: who.permissions };
  },
  View({ data: { found, hops, permissions }, signal }) {
    const { agent_id, name } = found;
    const isAdmin = permissions.includes("admin");
    return (
      <>
        <Heading text={name}>
          <State is={found.state} />
        </Heading>
        <p>{STATES[found.state]}</p>
        <Figures {...found} />
        {isAdmin && <Changes {...found} />}
        {permissions.includes("write") && (
          <Folded summary="Send a request">
            <Form actions={{ Send: (values) => invoke(agent_id, values) }}>
              <Select
                label="Performative"
                name="performative"
                options={["request", "query-if", "query-ref", "propose", "cfp", "subscribe"]}
                value="request"
              />
              <TextArea label="Content (JSON)" name="content" />
            </Form>
          </Folded>
        )}
        <h2>Messages</h2>
        <Action text="Show profile" run={() => profile(agent_id)} />
        <h3>Recent messages</h3>
        <HopTable caption="Messages, newest first" hops={hops} />
        <h2>Log</h2>
        <Log agentId={agent_id} signal={signal} />
        <h2>Versions</h2>
        <Versions {...found} />
        {isAdmin && <Deployment agentId={agent_id} />}
        <Folded summary="Manifest">
          <Json value={found.manifest} name="manifest" />
        </Folded>
        <CommandLine
          command={shell`bowline agent show ${name}; bowline agent profile ${name}; bowline agent logs ${name} --follow`}
          url={address("agents/{agent_id}", { agent_id })}
        />
      </>
    );
  },
});

function Figures(now: Agent) {
  const { mailbox, latency_ms: latency } = now;
  return (
    <>
      {now.reason && (
        <p class="problem">
          <Sentence text={now.reason} />
        </p>
      )}
      <Facts
        of={{
          Mailbox: `${count(mailbox.messages)} of ${count(mailbox.messages_max)}, ${bytes(mailbox.bytes)}`,
          "Mean latency": <AverageTime of={now} />,
          "p50 latency": millis(latency.p50),
          "p99 latency": millis(latency.p99),
          Memory: bytes(now.memory_bytes),
          "Stored data": bytes(now.storage_bytes),
          "Messages handled": count(now.messages_handled),
          "Messages failed": count(now.messages_failed),
          Crashes: count(now.crashes),
          Restarted: some(now.restarts, "time", "times"),
          Uptime: now.uptime_secs == null ? "not running" : duration(now.uptime_secs),
          "Last message": <Time at={now.last_message_at} />,
          "Gas used": `${count(now.gas_used)} (about one per instruction)`,
          Priority: now.priority,
          Capabilities: now.capabilities.join(", "),
          Agent: <Id of={now.agent_id} />,
          Organization: <Id of={now.tenant_id} />,
        }}
      />
    </>
  );
}

/** Each change with its button, and its effect and cost. One that can't lose or refuse anything does not ask first. */
const CHANGES = {
  suspend: {
    verb: "Suspend",
    asks: false,
    cost: "Pauses the agent. Messages queue until its mailbox is full, and senders may time out.",
  },
  resume: { verb: "Resume", asks: false, cost: "Processes queued messages and accepts new ones." },
  restart: {
    verb: "Restart",
    asks: true,
    cost: "Starts a new instance. In-memory state is lost; messages stay queued.",
  },
  stop: { verb: "Stop", asks: true, cost: "Unloads the agent and rejects new messages until it is resumed." },
  rollback: { verb: "Roll back", asks: true, cost: "Restores the previous version. Messages stay queued." },
};
const DELETE_COST = "Permanently deletes all versions and stored data. Queued messages are not delivered.";

/** The changes that the agent's state allows. */
function Changes({ agent_id, name, state, versions }: Agent) {
  const change = (path: keyof typeof CHANGES) => {
    const { verb, asks, cost } = CHANGES[path];
    const run = async () => {
      if (asks && !(await confirmed(`${verb} ${name}?`, cost, verb))) return;
      await post(`agents/{agent_id}/${path}`, { agent_id });
      await reload();
      // The other changes show in the state or the version.
      return path === "restart" ? "Agent restarted." : undefined;
    };
    return (
      <div>
        <Action text={asks ? `${verb}…` : verb} run={run} />
        <p class="detail">{cost}</p>
      </div>
    );
  };
  const discard = async () => {
    if (!(await confirmed(`Delete ${name}?`, DELETE_COST, "Delete"))) return;
    await remove("agents/{agent_id}", { agent_id, force: true });
    go("agents");
  };
  const isAtWork = state === "loaded" || state === "running";
  return (
    <div class="changes">
      {isAtWork ? change("suspend") : state !== "draining" && change("resume")}
      {state !== "stopped" && change("restart")}
      {(isAtWork || state === "suspended") && change("stop")}
      {versions.length > 1 && change("rollback")}
      <div>
        <Action text="Delete…" dangerous run={discard} />
        <p class="detail">{DELETE_COST}</p>
      </div>
    </div>
  );
}

async function invoke(agent_id: string, { performative, content = "null" }: Values) {
  const answer = await post(
    "agents/{agent_id}/invoke",
    { agent_id },
    { performative: performative as Schema["Performative"], content: verbatim(content) },
  );
  return (
    <>
      <p>
        <strong>{answer.performative}</strong>{" "}
        <Link to="conversation" with={{ id: answer.conversation_id }}>
          View conversation
        </Link>
      </p>
      <Json value={answer.content} name="response" />
    </>
  );
}

async function profile(agent_id: string) {
  const found = await get("agents/{agent_id}/profile", { agent_id, secs: PROFILE_SECS });
  const kinds = Object.entries(found.by_performative)
    .map(([name, work]) => ({ ...work, name }))
    .sort((left, right) => right.total_ms - left.total_ms);
  return (
    <>
      <h3>Profile of the last {PROFILE_SECS / 60} minutes, by performative</h3>
      <Facts
        of={{
          "Current memory": bytes(found.memory_bytes),
          "Peak memory": bytes(found.memory_peak_bytes),
        }}
      />
      <Table
        caption="Calls by performative"
        rows={[...kinds, { ...found, name: "all" }]}
        columns={{
          Performative: (one) => one.name,
          Calls: (one) => count(one.calls),
          Failed: (one) => count(one.failed),
          "Total time": (one) => millis(one.total_ms),
          "Mean latency": (one) => millis(one.average_ms),
          "p99 latency": (one) => millis(one.p99_ms),
          "Mean queue time": (one) => millis(one.queued_ms),
          "Gas used": (one) => count(one.gas_used),
        }}
      />
      <p class="detail">
        Latency excludes queue time. Gas counts the agent's own instructions, so high latency with little gas means time spent
        elsewhere, such as in a tool call.
      </p>
    </>
  );
}

function Versions({ versions, candidate }: Agent) {
  return (
    <>
      <Table
        caption="Versions, newest first"
        rows={versions.toReversed()}
        columns={{
          Version: (one) => (
            <>
              {one.version} {one.is_current && <State is="active" />}
            </>
          ),
          Deployed: (one) => <Time at={one.deployed_at} />,
          By: (one) => one.deployed_by,
          Size: (one) => bytes(one.code_bytes),
          "SHA-256": (one) => <Id of={one.code_hash} length={12} />,
          "Signed by": (one) => (one.signer ? <Id of={one.signer} length={12} /> : "none"),
        }}
      />
      {candidate && (
        <>
          <h3>Candidate version</h3>
          <Facts
            of={{
              Handled: count(candidate.messages_handled),
              Failed: count(candidate.messages_failed),
              "Differing results": count(candidate.differing),
              "p99 latency": millis(candidate.p99_ms),
            }}
          />
        </>
      )}
    </>
  );
}

/** The last lines of the log as they are written. It does not scroll while a person reads earlier ones. */
function Log({ agentId, signal }: { agentId: string; signal: AbortSignal }) {
  const [lines, setLines] = useState<Schema["AgentLogLine"][]>([]);
  const [status, setStatus] = useState({ state: "connecting", problem: "" });
  const frame = useRef<HTMLDivElement>(null);
  const isAtEnd = useRef(true);
  useEffect(() => {
    let cursor: number | undefined;
    whileVisible(signal, async (visible) => {
      while (!visible.aborted) {
        try {
          const isFirst = cursor === undefined;
          const { data, next } = await get(
            "agents/{agent_id}/logs",
            { agent_id: agentId, cursor, limit: READ_MAX },
            { signal: visible },
          );
          cursor = next;
          setLines((kept) => (isFirst ? data : [...kept, ...data].slice(-LINES_MAX)));
          setStatus({ state: "live", problem: "" });
          if (data.length === READ_MAX) continue;
        } catch (error) {
          // Another process numbers its lines anew, so the last ones are read again after a failure.
          cursor = undefined;
          setStatus({ state: "reconnecting", problem: messageOf(error) });
        }
        await pause(LOG_EVERY_MS, visible);
      }
    });
  }, []);
  useLayoutEffect(() => void (isAtEnd.current && frame.current?.scrollTo(0, frame.current.scrollHeight)), [lines]);
  const scrolled = ({ scrollHeight, scrollTop, clientHeight }: HTMLElement) => {
    isAtEnd.current = scrollHeight - scrollTop - clientHeight < NEAR_PIXELS;
  };
  return (
    <>
      <p role="status">
        <State is={status.state} /> <Sentence text={status.problem} />
        {status.state === "live" && lines.length === 0 && "No log entries yet."}
      </p>
      <div
        ref={frame}
        class="log-frame"
        role="group"
        tabIndex={0}
        aria-label="Log"
        onScroll={(event) => scrolled(event.currentTarget)}
      >
        <ol class="log">
          {lines.map(({ number, at, level, text }) => (
            <li key={number} class={level}>
              <Time at={at} /> <span class="level">{level}</span> {text}
            </li>
          ))}
        </ol>
      </div>
    </>
  );
}

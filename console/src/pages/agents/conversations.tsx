// Conversations of agents, the trace of one message from its causes on, and cascades of failures as graphs.

import { address, get } from "../../api/client";
import type { Schema } from "../../api/types";
import { page } from "../../frame/page";
import { Graph } from "../../ui/drawings";
import { count, shell, some } from "../../ui/format";
import { Filters, Select } from "../../ui/forms";
import { Commas, Facts, Table } from "../../ui/lists";
import { StoryLink } from "../../ui/Story";
import { CommandLine, Empty, Heading, Link, Sentence, State, Time } from "../../ui/values";
import { Exchange, HopTable, keyOfHop, Party } from "./hops";

const LISTED = 50;
/** Participants that a row of the list names, and failures that a graph has; its table has more. */
const [NAMED_MAX, DRAWN_MAX] = [8, 60];
const SPANS = [
  ["300", "5 minutes"],
  ["3600", "hour"],
  ["86400", "day"],
] as const;

const stateOf = ({ is_open }: Schema["AgentConversation"]) => <State is={is_open ? "awaiting reply" : "idle"} />;
const linkTo = (id: string) => (
  <Link to="conversation" with={{ id }}>
    <span class="unbroken">{id}</span>
  </Link>
);

export const conversations = page({
  title: "Conversations",
  everySecs: 3,
  load: (visit) => get("conversations", { limit: LISTED }, visit),
  View: ({ data }) => (
    <>
      <Heading text="Conversations" />
      <Table
        caption="Conversations, newest first"
        rows={data.data}
        keyOf={(one) => one.conversation_id}
        empty="No recent conversations."
        columns={{
          Conversation: (one) => linkTo(one.conversation_id),
          Participants: ({ participants: all }) =>
            all.slice(0, NAMED_MAX).join(", ") +
            (all.length > NAMED_MAX ? ` and ${some(all.length - NAMED_MAX, "other", "others")}` : ""),
          Protocol: (one) => one.protocol ?? "none",
          Messages: (one) => count(one.messages),
          State: stateOf,
          "Last message": (one) => <Time at={one.last_message_at} />,
        }}
      />
      <CommandLine command="bowline message list" url={address("conversations", { limit: LISTED })} />
    </>
  ),
});

export const conversation = page({
  title: "Conversation",
  everySecs: 3,
  load: (visit) => get("conversations/{conversation_id}", { conversation_id: visit.parameters.id }, visit),
  View({ data }) {
    const { conversation_id } = data;
    return (
      <>
        <Heading text={`Conversation ${conversation_id}`} />
        <Facts
          of={{
            State: stateOf(data),
            Messages: count(data.messages),
            Participants: <Commas of={data.participants} each={(name) => <Party name={name} />} />,
            Protocol: data.protocol,
            Started: <Time at={data.created_at} />,
            "Parent conversation": data.parent && linkTo(data.parent),
          }}
        />
        <Exchange hops={data.hops} />
        <CommandLine
          command={shell`bowline message trace --conversation ${conversation_id}`}
          url={address("conversations/{conversation_id}", { conversation_id })}
        />
      </>
    );
  },
});

export const message = page({
  title: "Message",
  load: (visit) => get("messages/{message_id}", { message_id: visit.parameters.id }, visit),
  View({ data, parameters: { id } }) {
    const own = data.data.findLast((hop) => hop.message_id === id);
    return (
      <>
        <Heading text="Message trace">{own && <State is={own.outcome} />}</Heading>
        {own?.problem && (
          <p class="problem">
            <Sentence text={own.problem} />
          </p>
        )}
        {own && (
          <Facts
            of={{
              From: <Party name={own.sender} />,
              To: <Party name={own.receiver} />,
              Performative: own.performative,
              Delivery: own.delivery.replaceAll("_", " "),
              Conversation: linkTo(own.conversation_id),
            }}
          />
        )}
        <div class="actions">
          {/* A conversation that an action started carries its cause in its ID, so it also identifies the story of each reply. */}
          <StoryLink id={own?.conversation_id.startsWith("c.") ? own.conversation_id : (id ?? "")} />
        </div>
        <p class="quiet">The message with its causes and effects.</p>
        <Exchange hops={data.data} />
        <CommandLine command={shell`bowline message trace ${id}`} url={address("messages/{message_id}", { message_id: id })} />
      </>
    );
  },
});

export const cascades = page({
  title: "Failure cascades",
  async load(visit) {
    const last_secs = visit.parameters.last ?? "3600";
    return { last_secs, list: (await get("agent-traces/cascades", { last_secs }, visit)).data };
  },
  View: ({ data: { last_secs, list } }) => (
    <>
      <Heading text="Failure cascades" />
      <Filters to="cascades">
        <Select label="In the last" name="last" options={SPANS} value={last_secs} />
      </Filters>
      {list.length === 0 && <Empty>No message failed.</Empty>}
      {list.map((one) => (
        <Cascade key={keyOfHop(one.root)} {...one} />
      ))}
      <CommandLine
        command='bowline message analyze --pattern "timeout|error" --last 1h'
        url={address("agent-traces/cascades", { last_secs })}
      />
    </>
  ),
});

function Cascade({ root, failures, count: others, agents }: Schema["AgentCascade"]) {
  // Each failed message once, below the failure that caused it. One whose cause did not fail hangs below the first.
  const drawn = new Map([root, ...failures].slice(0, DRAWN_MAX).map((hop) => [hop.message_id, hop]));
  const boxes = [...drawn].map(([id, hop]) => ({ id, text: `${hop.receiver}: ${hop.reason ?? hop.outcome}`, kind: "failed" }));
  const edges = [...drawn].map(([to, { cause, performative }]) => ({
    from: cause && drawn.has(cause) ? cause : root.message_id,
    to,
    text: performative,
  }));
  return (
    <div class="card">
      <h2>
        {root.receiver}: <Sentence text={root.problem ?? root.outcome} />
      </h2>
      <p>
        {others === 0
          ? "No downstream failures."
          : `Caused ${some(others, "downstream failure", "downstream failures")}, at ${agents.join(", ")}.`}
      </p>
      {failures.length > 0 && <Graph label={`Failures caused by ${root.receiver}`} boxes={boxes} edges={edges} />}
      <HopTable caption={`Failures starting at ${root.receiver}`} hops={[root, ...failures]} />
    </div>
  );
}

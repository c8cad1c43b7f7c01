// The cluster as this node sees it: members, partitions, the current rollout and recent events. It refreshes every second.

import { address, get } from "../../api/client";
import type { Schema } from "../../api/types";
import { page } from "../../frame/page";
import { bytes, count, duration, millis } from "../../ui/format";
import { Loaded } from "../../ui/Loaded";
import { Facts, Table } from "../../ui/lists";
import { CommandLine, Empty, Heading, Id, Sentence, State, Time } from "../../ui/values";

const EVENTS_MAX = 20;

export const cluster = page({
  title: "Cluster",
  load: async () => null,
  View: () => (
    <>
      <Heading text="Cluster" />
      <Loaded load={(options) => get("cluster", {}, options)} isUnderWay={({ data }) => data != null}>
        {({ data }) =>
          data ? (
            <Overview {...data} />
          ) : (
            <Empty>
              <Sentence text="This node is unclustered. Start it with `--bootstrap` or `--join`, or try `bowline demo --cluster --serve`." />
            </Empty>
          )
        }
      </Loaded>
      <CommandLine command="bowline cluster members --output wide" url={address("cluster")} />
    </>
  ),
});

function Overview(status: Schema["ClusterStatus"]) {
  const { members, partitions, plan, standing } = status;
  const sides = partitions.map(({ nodes, is_majority }) => `${nodes.join(", ")} (${is_majority ? "majority" : "minority"})`);
  const isWritable = standing === "majority" && !status.disk_problem;
  return (
    <>
      <Facts
        of={{
          "This node": (
            <>
              {status.node} <State is={isWritable ? "healthy" : "degraded"} /> {standing},{" "}
              {isWritable ? "read-write" : "read-only"}
            </>
          ),
          Nodes: `${members.filter((member) => member.status === "alive").length} of ${members.length} alive`,
          Expected: status.members_expected > members.length && `${status.members_expected} nodes`,
          Partition: sides.length > 1 && sides.join(" | "),
          Disk: status.disk_problem && <Sentence text={status.disk_problem} />,
          Replay: status.is_replay_held && <Sentence text="held until `bowline cluster resolve-partition`" />,
          Leader: `${status.leader ?? "none"}, term ${status.term}`,
          Log: `${count(status.log_entries)} entries, ${bytes(status.log_bytes)}`,
          "Cluster ID": <Id of={status.cluster_id} />,
        }}
      />
      <Members members={members} />
      {plan && <Rollout {...plan} />}
      <Events />
    </>
  );
}

function Members({ members }: { members: Schema["ClusterMember"][] }) {
  return (
    <Table
      caption="Members"
      rows={members}
      keyOf={(member) => member.node}
      columns={{
        Node: (member) => member.node,
        Status: (member) => <State is={member.damage ? "damaged" : member.status} />,
        Role: (member) => member.role,
        Address: (member) => member.address,
        "Last seen": ({ last_seen_secs: secs }) => (secs == null ? "–" : `${duration(secs)} ago`),
        "Round trip": ({ rtt_ms, status }) => (rtt_ms && status === "alive" ? millis(rtt_ms) : "–"),
        Agents: (member) => count(member.agents),
        Memory: (member) => (member.memory_bytes ? bytes(member.memory_bytes) : "–"),
        "Queued writes": (member) => (member.status === "alive" ? count(member.queued_writes) : "–"),
        Version: (member) => member.version ?? "–",
      }}
    />
  );
}

function Rollout({ kind, subject, phase, problem, steps, canary, waiting_for }: Schema["ClusterPlan"]) {
  return (
    <>
      <h2>Latest {kind}</h2>
      <Facts
        of={{
          Phase: <State is={phase} />,
          [kind === "restart" ? "Reason" : "Version"]: subject,
          Canary: canary,
          "Waiting for": waiting_for.join(", "),
          Problem: problem && <Sentence text={problem} />,
        }}
      />
      <Table
        caption="Steps"
        rows={steps}
        keyOf={(step) => step.node}
        columns={{
          Node: (step) => step.node,
          From: (step) => step.from,
          To: (step) => step.to,
          State: (step) => <State is={step.state} />,
          Since: (step) => <Time at={step.since} />,
        }}
      />
    </>
  );
}

function Events() {
  return (
    <>
      <h2>Events</h2>
      <Loaded load={(options) => get("cluster/events", {}, options)} isUnderWay={() => true}>
        {({ data }) => (
          <Table
            caption="Recent events, newest first"
            rows={data.slice(-EVENTS_MAX).reverse()}
            keyOf={(event) => String(event.sequence)}
            empty="No events since this node started."
            columns={{
              Time: (event) => <Time at={event.time} />,
              Level: (event) => event.level,
              Event: (event) => <Sentence text={event.text} />,
            }}
          />
        )}
      </Loaded>
    </>
  );
}

// Tasks that agents bid for: a call for proposals, the agents' proposals, the winner, and its result.

import { address, get, post } from "../../api/client";
import { verbatim } from "../../api/json";
import type { Schema } from "../../api/types";
import { page } from "../../frame/page";
import { go } from "../../frame/place";
import { count, shell } from "../../ui/format";
import { Field, Form, Select, TextArea, type Values } from "../../ui/forms";
import { Facts, Table } from "../../ui/lists";
import { numberOf } from "../../ui/numbers";
import { CommandLine, Folded, Heading, Json, Link, Sentence, State, Time } from "../../ui/values";
import { Party } from "./hops";
import { OwnerField, ownerOf, WithOwners } from "./owner";

const LISTED = 50;
const CHOICES = [
  ["lowest", "lowest bid"],
  ["highest", "highest bid"],
  ["first", "first proposal"],
] as const;

async function putOut(values: Values) {
  const { capability = "", choice, field, secs, content = "null" } = values;
  const body = {
    capability,
    choice: choice as Schema["AgentTaskChoice"],
    field,
    deadline_ms: 1_000 * (numberOf(secs) ?? 0),
    content: verbatim(content),
  };
  go("task", { id: (await post("agent-tasks", {}, body, ownerOf(values))).task_id });
}

export const tasks = page({
  title: "Tasks",
  everySecs: 3,
  async load(visit) {
    const [list, who] = await Promise.all([get("agent-tasks", { limit: LISTED }, visit), get("/session", {}, visit)]);
    return { list: list.data, mayWrite: who.permissions.includes("write") };
  },
  View: ({ data: { list, mayWrite } }) => (
    <>
      <Heading text="Tasks" />
      <Table
        caption="Tasks, newest first"
        rows={list}
        keyOf={(one) => one.task_id}
        empty="No recent tasks."
        columns={{
          Task: (one) => (
            <Link to="task" with={{ id: one.task_id }}>
              {one.capability}
            </Link>
          ),
          State: (one) => <State is={one.state} />,
          Proposals: (one) => `${count(one.proposals.length)} of ${count(one.asked)} agents`,
          "Awarded to": (one) => one.winner ?? "no agent yet",
          "Requested by": (one) => one.by,
          Started: (one) => <Time at={one.began_at} />,
          Ended: (one) => <Time at={one.ended_at} />,
        }}
      />
      {mayWrite && (
        <Folded summary="Create a task">
          <WithOwners>
            {(owners) => (
              <Form actions={{ "Call for proposals": putOut }}>
                <OwnerField owners={owners} />
                <Field label="Capability" name="capability" required maxLength={165} />
                <Select label="Award to" name="choice" options={CHOICES} value="lowest" />
                <Field label="Bid field" name="field" value="cost" maxLength={100} />
                <Field label="Bidding deadline (seconds)" name="secs" value={5} type="number" min={1} max={3_600} required />
                <TextArea label="Task (JSON)" name="content" />
              </Form>
            )}
          </WithOwners>
        </Folded>
      )}
      <CommandLine command="bowline agent tasks list" url={address("agent-tasks")} />
    </>
  ),
});

export const task = page({
  title: "Task",
  everySecs: 1,
  async load(visit, former) {
    const known = former as Schema["AgentTask"] | undefined;
    return known?.ended_at ? known : get("agent-tasks/{task_id}", { task_id: visit.parameters.id }, visit);
  },
  View: ({ data }) => (
    <>
      <Heading text={`Task: ${data.capability}`}>
        <State is={data.state} />
      </Heading>
      {data.problem && (
        <p class="problem">
          <Sentence text={data.problem} />
        </p>
      )}
      <Facts
        of={{
          Invited: `${count(data.asked)} agents`,
          "Awarded to": data.winner && <Party name={data.winner} />,
          "Requested by": data.by,
          Started: <Time at={data.began_at} />,
          Ended: data.ended_at && <Time at={data.ended_at} />,
          Conversation: (
            <Link to="conversation" with={{ id: data.conversation_id }}>
              View conversation
            </Link>
          ),
        }}
      />
      <h2>Proposals</h2>
      <Table
        caption="Proposals, in the order of arrival"
        rows={data.proposals}
        empty="None yet."
        columns={{
          Agent: (one) => <Party name={one.agent} />,
          Bid: (one) => String(one.value ?? "none"),
          Outcome: (one) => <State is={one.is_accepted ? "accepted" : data.winner ? "not selected" : "pending"} />,
          Proposal: (one) =>
            one.content == null ? "too large to store" : <Json value={one.content} name={`proposal of ${one.agent}`} />,
        }}
      />
      {data.answer != null && (
        <>
          <h2>Result</h2>
          <Json value={data.answer} name="result" />
        </>
      )}
      <CommandLine
        command={shell`bowline agent tasks show ${data.task_id}`}
        url={address("agent-tasks/{task_id}", { task_id: data.task_id })}
      />
    </>
  ),
});

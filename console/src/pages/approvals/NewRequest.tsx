// The form that starts a request. It keeps one idempotency key, so submitting again after a lost response creates no duplicate.

import { useState } from "preact/hooks";
import { get, post } from "../../api/client";
import type { ApprovalSchema } from "../../api/types";
import { go } from "../../frame/place";
import { Field, Form, Select, type Values } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";
import { Empty } from "../../ui/values";
import type { Actor } from "./actor";
import { DataInputs, dataOf } from "./RequestData";

type Workflow = ApprovalSchema["Workflow"];

async function published(who: Actor, cursor?: number | string): Promise<Workflow[]> {
  const { data, next } = await get("approvals/workflows", { status: "PUBLISHED", limit: 100, cursor }, who);
  return next == null ? data : [...data, ...(await published(who, next))];
}

export function NewRequest({ who }: { who: Actor }) {
  return <Loaded load={() => published(who)}>{(workflows) => <RequestForm who={who} workflows={workflows} />}</Loaded>;
}

function RequestForm({ who, workflows }: { who: Actor; workflows: Workflow[] }) {
  // `randomUUID` is unavailable over plain HTTP.
  const [key] = useState(() => crypto.getRandomValues(new Uint32Array(4)).join("-"));
  const [chosen, setChosen] = useState(workflows[0]?.id);
  const workflow = workflows.find(({ id }) => id === chosen) ?? workflows[0];
  if (!workflow) return <Empty>No workflow is published.</Empty>;
  const begin = async (values: Values) => {
    const body = { workflowId: workflow.id, title: values.title ?? "", data: dataOf(values, workflow.fields) };
    const begun = await post("approvals/workflow-instances", {}, body, {
      ...who,
      headers: { ...who.headers, "idempotency-key": key },
    });
    go("approval", { ...who.kept, id: begun.data.id });
  };
  return (
    <Form stacked actions={{ "Create draft": begin }}>
      <Select
        label="Workflow"
        name="workflowId"
        options={workflows.map(({ id, name }) => [id, name] as const)}
        value={workflow.id}
        onChange={setChosen}
      />
      <Field label="Title" name="title" required maxLength={200} />
      <DataInputs key={workflow.id} fields={workflow.fields} />
    </Form>
  );
}

// The form that adds a webhook or a native action to a trigger.

import { useState } from "preact/hooks";
import { parseExact } from "../../api/json";
import type { Schema } from "../../api/types";
import { Checkbox, Field, Form, Select, TextArea, type Values } from "../../ui/forms";

interface ActionType {
  label: string;
  /** The labels of the required settings, by name. */
  fields: Record<string, string>;
  /** The optional setting that is a JSON template. */
  template?: { name: string; label: string };
}

const TYPES: Record<string, ActionType> = {
  rest: { label: "Send a webhook", fields: { url: "Webhook URL" } },
  append_event: {
    label: "Append an event",
    fields: { event_type: "Event type", entity_type: "Entity type", entity_id: "Entity ID" },
    template: { name: "payload", label: "Payload" },
  },
  start_approval: {
    label: "Start an approval",
    fields: { workflow: "Workflow", title: "Title" },
    template: { name: "data", label: "Data" },
  },
  send_to_agent: { label: "Send to an agent", fields: { agent: "Agent" }, template: { name: "content", label: "Content" } },
  call_contract: {
    label: "Call a contract",
    fields: { contract: "Contract", entry: "Entry point" },
    template: { name: "args", label: "Arguments" },
  },
};

export function ActionForm({ onAdd }: { onAdd: (action: Schema["Action"]) => void }) {
  const [type, setType] = useState("rest");
  const { fields, template } = TYPES[type] as ActionType;
  const add = (values: Values, _: unknown, form: HTMLFormElement) => {
    const config: Record<string, unknown> = Object.fromEntries(Object.keys(fields).map((name) => [name, values[name]]));
    if (template && values.template) config[template.name] = parseExact(values.template);
    if (values.record_outcome) config.record_outcome = true;
    onAdd({ action_type: type, config });
    form.reset();
    setType("rest");
  };
  const options = Object.entries(TYPES).map(([name, { label }]) => [name, label] as const);
  return (
    <Form actions={{ "Add action": add }}>
      <Select label="Action" name="action_type" options={options} value={type} onChange={setType} />
      {Object.entries(fields).map(([name, label]) => (
        <Field key={name} label={label} name={name} required {...(name === "url" && { type: "url", placeholder: "https://" })} />
      ))}
      {template && (
        <TextArea
          key={type}
          label={`${template.label} (JSON, optional)`}
          name="template"
          hint='Insert event fields as in {"total": "{{ amount }}"}.'
        />
      )}
      <Checkbox label="Record the outcome as an event" name="record_outcome" />
    </Form>
  );
}

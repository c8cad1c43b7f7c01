// Edits the typed fields that a workflow's requests have. The node validates them with the rest of the workflow.

import { useState } from "preact/hooks";
import type { ApprovalSchema } from "../../api/types";
import { Checkbox, Field, LiveForm, Select, TextArea, type Values } from "../../ui/forms";
import { numberOf } from "../../ui/numbers";

type Declared = ApprovalSchema["WorkflowField"];

const TYPES: Declared["type"][] = ["text", "number", "integer", "boolean", "date", "choice"];

const isNumeric = (type?: string) => type === "number" || type === "integer";

function fieldOf({ field: name = "", label, type, required, min, max, options }: Values): Declared {
  const bound = (text?: string) => (isNumeric(type) ? numberOf(text) : undefined);
  return {
    name,
    label,
    type: type as Declared["type"],
    required: required === "on",
    min: bound(min),
    max: bound(max),
    options: type === "choice" ? options?.split(/\s*\n\s*/) : undefined,
  };
}

export function FieldsEditor({ fields = [], onChange }: { fields?: Declared[]; onChange: (fields: Declared[]) => void }) {
  // Inputs keep their own values, so the rows are recreated when their indexes shift.
  const [removals, setRemovals] = useState(0);
  const discard = (index: number) => {
    setRemovals(removals + 1);
    onChange(fields.toSpliced(index, 1));
  };
  return (
    <>
      <h2>Request fields</h2>
      {fields.map((field, index) => (
        <div class="card" key={`${removals} ${index}`}>
          <LiveForm onChange={(values) => onChange(fields.with(index, fieldOf(values)))}>
            <Field label="Field" name="field" value={field.name} placeholder="amount" required maxLength={64} />
            <Field label="Label" name="label" value={field.label} maxLength={200} />
            <Select label="Type" name="type" options={TYPES} value={field.type} />
            {isNumeric(field.type) && (
              <>
                <Field label="Minimum" name="min" type="number" step="any" value={field.min} />
                <Field label="Maximum" name="max" type="number" step="any" value={field.max} />
              </>
            )}
            <Checkbox label="Required" name="required" checked={field.required} />
            <button type="button" onClick={() => discard(index)}>
              Remove field
            </button>
            {field.type === "choice" && (
              <TextArea label="Options, one per line" name="options" value={field.options?.join("\n")} />
            )}
          </LiveForm>
        </div>
      ))}
      <button type="button" onClick={() => onChange([...fields, { name: "", type: "text" }])}>
        Add a field
      </button>
    </>
  );
}

// A request's data: typed inputs for the fields that its workflow declares. A workflow without fields takes JSON.

import { isObject, verbatim, writeExact } from "../../api/json";
import type { ApprovalSchema } from "../../api/types";
import { Field, Select, TextArea, type Values } from "../../ui/forms";
import { inputText, readNumber } from "../../ui/numbers";

type Declared = ApprovalSchema["WorkflowField"];

const BOOLEANS = [
  ["true", "yes"],
  ["false", "no"],
] as const;

const membersOf = (data: unknown) => new Map(isObject(data) ? Object.entries(data) : []);

export function DataInputs({ fields = [], data = {} }: { fields?: Declared[] | null; data?: unknown }) {
  if (!fields?.length) return <TextArea label="Data (JSON)" name="data" value={writeExact(data, 2)} />;
  const members = membersOf(data);
  return (
    <>
      {fields.map((field) => (
        <Input key={field.name} field={field} value={inputText(members.get(field.name))} />
      ))}
    </>
  );
}

function Input({ field: { name, label, type, required, min, max, options = [] }, value }: { field: Declared; value: string }) {
  const shared = { name: `data.${name}`, label: `${label ?? name}${required ? "" : " (optional)"}`, required, value };
  switch (type) {
    case "boolean":
    case "choice":
      return <Select {...shared} options={[["", "–"], ...(type === "choice" ? options : BOOLEANS)]} />;
    case "number":
      return <Field {...shared} type="number" step="any" min={min ?? undefined} max={max ?? undefined} />;
    case "integer":
      return <Field {...shared} type="number" min={min ?? undefined} max={max ?? undefined} />;
    default:
      // A single-line input would drop the line breaks.
      return value.includes("\n") ? <TextArea {...shared} /> : <Field {...shared} type={type} />;
  }
}

/** The data of a form with `DataInputs`. Members of `previous` that no field declares are kept. */
export function dataOf(values: Values, fields?: Declared[] | null, previous?: unknown): unknown {
  if (!fields?.length) return verbatim(values.data ?? "{}");
  const members = membersOf(previous);
  for (const field of fields) {
    const text = values[`data.${field.name}`];
    members.set(field.name, text === undefined ? undefined : typed(field, text));
  }
  return Object.fromEntries(members);
}

function typed({ name, label, type, options }: Declared, text: string): unknown {
  if (type === "boolean") return text === "true";
  if (type === "number" || type === "integer") {
    const value = readNumber(text);
    if (typeof value !== "number") throw new Error(`${label ?? name}: ${value.message}`);
    return value;
  }
  return options?.find((option) => option.trim() === text) ?? text;
}

// Writing a trigger: completion from the events that are there, and both trials before it is switched on.

import { useRef, useState } from "preact/hooks";
import { address, get, type Options, post, put } from "../../api/client";
import { isObject, parseExact, writeExact } from "../../api/json";
import { allStreams, type LineEvent, streamOf, tenantsOf } from "../../api/streams";
import type { Schema } from "../../api/types";
import { page } from "../../frame/page";
import { go } from "../../frame/place";
import { Action, Checkbox, DIGITS, Field, Form, LiveForm, Select, TextArea, type Values } from "../../ui/forms";
import { inputText, readDecimal } from "../../ui/numbers";
import { CommandLine, Folded, Heading, Link } from "../../ui/values";
import { ActionForm } from "./ActionForm";
import { ConditionItem, Trials } from "./trials";

/** Streams whose last events are looked at for completion, and events of each. */
const [STREAMS_MAX, EVENTS_MAX] = [5, 100];
/** Values that are suggested for one field, and their characters. */
const [VALUES_MAX, VALUE_CHARS_MAX] = [50, 200];
const LINE = "line";
const REGISTRIES: [string, string][] = [
  [LINE, "the organization's own streams"],
  ["", "all registries on EVM chains"],
  ["identity", "identity"],
  ["reputation", "reputation"],
  ["validation", "validation"],
  ["casper", "Casper networks"],
  ["chain", "contract chain"],
];
const OPERATORS = [
  ["eq", "is"],
  ["ne", "is not"],
  ["gt", "is more than"],
  ["gte", "is at least"],
  ["lt", "is less than"],
  ["lte", "is at most"],
  ["in", "is one of (comma-separated)"],
  ["contains", "contains"],
  ["exists", "exists"],
] as const;

/** An event with the fields that conditions know. */
interface Sample {
  id: string;
  fields: Record<string, unknown>;
}

interface Parts {
  conditions: Schema["Condition"][];
  actions: Schema["Action"][];
}

export const editor = page({
  title: "New trigger",
  async load(visit) {
    const { id } = visit.parameters;
    const [found, streams] = await Promise.all([id ? get("triggers/{id}", { id }, visit) : undefined, allStreams(visit)]);
    const organization = found?.data.organization_id ?? tenantsOf(streams)[0];
    return { stored: found?.data, streams, organization, samples: await samplesOf(streams, organization, visit) };
  },
  View({ data, parameters, signal }) {
    // A change by another person must not pass for the revision that was edited.
    const [stored] = useState(data.stored);
    const [samples, setSamples] = useState(data.samples);
    const [parts, setParts] = useState<Parts>({ conditions: stored?.conditions ?? [], actions: stored?.actions ?? [] });
    const [basics, setBasics] = useState<Values>({
      organization: data.organization,
      name: stored?.name,
      description: stored?.description ?? undefined,
      registry: stored ? (stored.registry ?? undefined) : LINE,
      chain_id: stored?.chain_id?.toString(),
      enabled: stored?.enabled ? "on" : undefined,
    });
    const changed = (values: Values) => {
      setBasics(values);
      const isOther = values.organization !== basics.organization && values.organization?.length === 36;
      if (isOther) void samplesOf(data.streams, values.organization, { signal }).then(setSamples);
    };
    const organization = stored?.organization_id ?? basics.organization;
    const headers: Record<string, string> = organization ? { "x-organization-id": organization } : {};
    const { name = "", description = null, registry = null, chain_id } = basics;
    const written = {
      name,
      description,
      registry,
      chain_id: chain_id ? (literalOf(chain_id) as number) : null,
      enabled: basics.enabled === "on",
      ...parts,
    };
    // A trial is of a trigger that is not there yet: it has no ids, and can't name the secrets of a stored one.
    const conditions = parts.conditions.map((one) => ({ ...one, id: undefined }));
    const trial = {
      headers,
      trigger: { ...written, name: name || "draft", enabled: true, conditions, actions: stored ? [] : parts.actions },
    };
    const partsEditor = useRef<HTMLDivElement>(null);
    const save = async () => {
      const fields = partsEditor.current?.querySelectorAll<HTMLInputElement>("input:not([name=field]), textarea") ?? [];
      const pending = [...fields].find((field) => field.type !== "checkbox" && field.value !== field.defaultValue);
      if (pending) {
        const button = pending.form?.querySelector("button")?.value;
        throw new Error(
          `Nothing was saved. Press “${button}” first, or undo your entry in “${pending.previousSibling?.textContent}”.`,
        );
      }
      const saved = stored
        ? put("triggers/{id}", { id: stored.id }, written, { headers: { ...headers, "if-match": `"${stored.revision}"` } })
        : post("triggers", {}, written, { headers });
      go("trigger", { id: (await saved).data.id });
    };
    const isKnown = REGISTRIES.some(([known]) => known === (registry ?? ""));
    return (
      <>
        <Heading text={stored ? `Edit ${stored.name}` : "New trigger"} />
        <LiveForm onChange={changed}>
          {!stored && (
            <Field
              label="Organization"
              name="organization"
              value={data.organization}
              suggestions={suggested(tenantsOf(data.streams))}
            />
          )}
          <Field label="Name" name="name" value={stored?.name} required maxLength={255} />
          <Field label="Description" name="description" value={stored?.description} maxLength={1_000} />
          <Select
            label="Event source"
            name="registry"
            options={isKnown ? REGISTRIES : [...REGISTRIES, registry ?? ""]}
            value={registry}
          />
          <Field label="Chain" name="chain_id" value={stored?.chain_id} placeholder="any" {...DIGITS} />
          <Checkbox label="Enabled" name="enabled" checked={stored?.enabled} />
        </LiveForm>
        <div ref={partsEditor}>
          <PartsEditor
            parts={parts}
            isOfLine={registry === LINE}
            onChange={setParts}
            samples={samples.filter(({ fields }) => (registry ? fields.registry === registry : fields.registry !== LINE))}
          />
        </div>
        <Trials
          subject={() => trial}
          eventId={parameters.event_id ?? samples[0]?.id}
          suggestions={samples.slice(0, VALUES_MAX).map(({ id }) => id)}
        />
        <h2>Save</h2>
        <p class="quiet">An enabled trigger applies to events that arrive after it is saved.</p>
        <div class="actions">
          <Action text="Save" run={save} />
          {stored && (
            <Link to="trigger" with={{ id: stored.id }}>
              Cancel
            </Link>
          )}
        </div>
        <CommandLine command="bowline triggers create -f FILE" url={address("triggers")} headers={headers} body={written} />
      </>
    );
  },
});

/** Conditions and actions: added by forms that complete, removed by a button, and all of them as JSON. */
function PartsEditor({
  parts,
  isOfLine,
  samples,
  onChange,
}: {
  parts: Parts;
  isOfLine: boolean;
  samples: Sample[];
  onChange: (parts: Parts) => void;
}) {
  const { conditions, actions } = parts;
  const removal = (told: string, rest: Partial<Parts>) => (
    <button type="button" aria-label={`Remove the ${told}`} onClick={() => onChange({ ...parts, ...rest })}>
      Remove
    </button>
  );
  const take = ({ parts: text = "" }: Values, _: unknown, form: HTMLFormElement) => {
    const given = parseExact(text) as Partial<Parts> | null;
    const lists = [given?.conditions, given?.actions];
    if (!lists.every((list) => Array.isArray(list) && list.every(isObject)))
      throw new Error("Expected an object with the arrays `conditions` and `actions`.");
    onChange({ conditions: given?.conditions ?? [], actions: given?.actions ?? [] });
    form.reset();
    return "Applied.";
  };
  const text = writeExact(parts, 2);
  return (
    <>
      <h2>Conditions</h2>
      <p class="quiet">All conditions must match. A trigger without conditions matches every event.</p>
      <ul class="parts">
        {conditions.map((one, at) => (
          <ConditionItem condition={one}>
            {removal(`condition ${one.condition_type}`, { conditions: conditions.toSpliced(at, 1) })}
          </ConditionItem>
        ))}
      </ul>
      <ConditionForm samples={samples} onAdd={(one) => onChange({ conditions: [...conditions, one], actions })} />
      {isOfLine && conditions.every((one) => one.condition_type !== "signed_by") && (
        <p>
          <button
            type="button"
            onClick={() => onChange({ conditions: [...conditions, { condition_type: "signed_by", value: "node" }], actions })}
          >
            Match only the node's own events
          </button>
        </p>
      )}
      <h2>Actions</h2>
      <ul class="parts">
        {actions.map((one, at) => (
          <li>
            <strong>{one.action_type}</strong> <code>{String(one.config?.url ?? writeExact(one.config))}</code>{" "}
            {one.config?.record_outcome === true && "(records its outcome) "}
            {removal(`action ${one.action_type}`, { actions: actions.toSpliced(at, 1) })}
          </li>
        ))}
      </ul>
      <ActionForm onAdd={(one) => onChange({ conditions, actions: [...actions, one] })} />
      <Folded summary="Edit as JSON (groups, rates, averages and other actions)">
        <Form actions={{ Apply: take }}>
          <TextArea key={text} label="Conditions and actions" name="parts" rows={12} value={text} />
        </Form>
      </Folded>
    </>
  );
}

/** The form for one comparison; it suggests the fields and values that the samples have. */
function ConditionForm({ samples, onAdd }: { samples: Sample[]; onAdd: (condition: Schema["Condition"]) => void }) {
  const [chosen, setChosen] = useState("event_type");
  const known = samples
    .map(({ fields }) => fields[chosen])
    .filter((value) => ["string", "number", "boolean"].includes(typeof value));
  const add = ({ field, operator, value: text = "" }: Values, _: unknown, form: HTMLFormElement) => {
    const isNumeric = /^[gl]t/.test(operator ?? "") || (known.length > 0 && known.every((one) => typeof one === "number"));
    const typed = (word: string) => {
      const literal = isNumeric ? readDecimal(word) : word;
      if (typeof literal !== "string") throw literal;
      return known.some((one) => typeof one === "string") ? literal : literalOf(literal);
    };
    const value =
      operator === "exists" ? true : operator === "in" ? text.split(",").map((word) => typed(word.trim())) : typed(text);
    onAdd(
      field === "event_type" && operator === "eq"
        ? { condition_type: "event_type_equals", value }
        : { condition_type: "comparison", field, operator, value },
    );
    (form.elements.namedItem("value") as HTMLInputElement).value = "";
  };
  return (
    <Form actions={{ "Add condition": add }}>
      <Field
        label="Field"
        name="field"
        value="event_type"
        required
        suggestions={suggested(samples.flatMap(({ fields }) => Object.keys(fields)))}
        onInput={(event) => setChosen(event.currentTarget.value.trim())}
      />
      <Select label="Comparison" name="operator" options={OPERATORS} value="eq" />
      <Field label="Value" name="value" suggestions={suggested(known.map(inputText))} suggestionsId="known-values" />
    </Form>
  );
}

/** A number or a truth value where the text is one; a number that a double would round stays text. */
function literalOf(text: string): string | number | boolean {
  if (text === "true" || text === "false") return text === "true";
  return /^-?\d+(\.\d+)?$/.test(text) && String(Number(text)) === text ? Number(text) : text;
}

function suggested(texts: string[]): string[] {
  return [...new Set(texts)]
    .filter((text) => text.length <= VALUE_CHARS_MAX)
    .sort()
    .slice(0, VALUES_MAX);
}

/** The last events that a trigger of the organization may see. A stream that can't be read suggests nothing. */
async function samplesOf(streams: Schema["StreamHead"][], organization: string | undefined, options: Options): Promise<Sample[]> {
  const own = streams.filter((stream) => stream.tenant_id === organization && stream.head_sequence > 0).slice(0, STREAMS_MAX);
  const ofStream = async (stream: Schema["StreamHead"]) => {
    const query = { ...streamOf(stream), from: Math.max(1, stream.head_sequence - EVENTS_MAX + 1), limit: EVENTS_MAX };
    return (await get("ves/events", query, options)).events.reverse().map(sampleOf);
  };
  const ofChains = async () =>
    (await get("events", { limit: EVENTS_MAX }, options)).data.map(({ id, sequence_number: _, retracted: __, ...fields }) => ({
      id,
      fields,
    }));
  return (await Promise.all([...own.map(ofStream), ofChains()].map((asked) => asked.catch(() => [])))).flat();
}

function sampleOf({ event_id, event_type, entity_type, entity_id, source_agent_id, payload }: LineEvent): Sample {
  const own = isObject(payload) ? payload : {};
  return {
    id: event_id,
    fields: { agent_id: source_agent_id, ...own, event_type, entity_type, entity_id, source_agent_id, registry: LINE },
  };
}

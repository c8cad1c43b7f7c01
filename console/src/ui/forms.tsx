// Buttons and forms that run something, and the question before a dangerous act.
//
// Fields keep their own values, so a page that loads its data again leaves what a person has typed.

import { type ComponentChildren, type InputHTMLAttributes, toChildArray, type VNode } from "preact";
import { useEffect, useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { type Given, go } from "../frame/place";
import { Store, useStore } from "../store";
import { NARROW } from "./browser";
import { inputText, readNumber } from "./numbers";
import { type Children, Problem, Prose } from "./values";

/** The filled fields of a form. */
export type Values = Record<string, string | undefined>;
/** Shows how far some work has come. */
export type Tell = (progress: ComponentChildren) => void;
/** What some work has to show at its end. */
export type Outcome = Promise<ComponentChildren> | Promise<void> | ComponentChildren | void;

export const UUID = "[0-9a-fA-F\\-]{32,36}";
export const DIGITS = { inputMode: "numeric", pattern: "[0-9]+" } as const;

export function valuesOf(form: HTMLFormElement): Values {
  const filled = [...new FormData(form)].filter((entry): entry is [string, string] => typeof entry[1] === "string");
  // A password may begin and end with a blank.
  const trimmed = filled.map(([name, value]) => [name, name === "password" ? value : value.trim()]);
  return Object.fromEntries(trimmed.filter(([, value]) => value !== ""));
}

/** Throws the problem of the first invalid field, for a button outside its form. */
export function requireValid(form: Element | null): void {
  const field = form?.querySelector<HTMLInputElement>("label :invalid");
  if (field) throw new Error(`${field.previousSibling?.textContent}: ${field.validationMessage}`);
}

/** Throws unless a value that has no revision is still the one that the page shows. */
export function requireUnchanged(shown: unknown, current: unknown): void {
  if (JSON.stringify(shown ?? null) !== JSON.stringify(current ?? null))
    throw new Error("This was changed after you opened the page, so nothing was saved. Reload the page to see the change.");
}

/** Runs one piece of work at a time, and keeps its progress, its outcome or its error. */
function useWork() {
  const [isBusy, setBusy] = useState(false);
  const [outcome, setOutcome] = useState<ComponentChildren>(undefined);
  const start = async (run: (tell: Tell) => Outcome) => {
    if (isBusy) return;
    setBusy(true);
    setOutcome(undefined);
    try {
      setOutcome((await run(setOutcome)) ?? undefined);
    } catch (error) {
      setOutcome(<Problem error={error} />);
    }
    setBusy(false);
  };
  return { isBusy, outcome, start };
}

/** A button that runs something, with its outcome behind it. */
export function Action({ text, run, dangerous }: { text: string; run: (tell: Tell) => Outcome; dangerous?: boolean }) {
  const { isBusy, outcome, start } = useWork();
  return (
    <div class="action">
      <button type="button" class={dangerous ? "dangerous" : undefined} aria-disabled={isBusy} onClick={() => start(run)}>
        {text}
      </button>
      <div class="outcome" role="status">
        <Prose>{outcome}</Prose>
      </div>
    </div>
  );
}

interface FormProps extends Children {
  /** What each button does, by its text. Enter presses the first one. */
  actions: Record<string, (values: Values, tell: Tell, form: HTMLFormElement) => Outcome>;
  /** The texts of the buttons that destroy or reject something. */
  dangerous?: string[];
  label?: string;
  stacked?: boolean;
}

export function Form({ actions, dangerous, label, stacked, children }: FormProps) {
  const { isBusy, outcome, start } = useWork();
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    const form = event.currentTarget as HTMLFormElement;
    const run = actions[(event.submitter as HTMLButtonElement | null)?.value ?? ""] ?? Object.values(actions)[0];
    void start((tell) => run?.(valuesOf(form), tell, form));
  };
  return (
    <>
      <form class={stacked ? "stacked" : "fields"} aria-label={label} onSubmit={submit}>
        {children}
        <div class="actions">
          {Object.keys(actions).map((text) => (
            <button
              key={text}
              type="submit"
              value={text}
              class={dangerous?.includes(text) ? "dangerous" : undefined}
              aria-disabled={isBusy}
            >
              {text}
            </button>
          ))}
        </div>
      </form>
      <div role="status">
        <Prose>{outcome}</Prose>
      </div>
    </>
  );
}

/** A form whose fields become parameters of a page; `kept` stay as they are. */
export function Filters({ to, kept, children }: { to: string; kept?: Given } & Children) {
  const form = <Form actions={{ Show: (values) => void go(to, { ...kept, ...values }) }}>{children}</Form>;
  const [isCollapsible] = useState(() => matchMedia(NARROW).matches && toChildArray(children).length > 2);
  if (!isCollapsible) return form;
  const active = toChildArray(children).filter((field) => (field as VNode<{ value?: string }>).props?.value).length;
  return (
    <details>
      <summary>Filters{active > 0 && ` (${active} active)`}</summary>
      {form}
    </details>
  );
}

/** A form without a button, which reports each change. */
export function LiveForm({ onChange, children }: { onChange: (values: Values) => void } & Children) {
  const changed = (event: Event) => onChange(valuesOf(event.currentTarget as HTMLFormElement));
  return (
    <form class="fields" onInput={changed} onSubmit={(event) => event.preventDefault()}>
      {children}
    </form>
  );
}

type Attributes = Pick<
  InputHTMLAttributes<HTMLInputElement>,
  | "id"
  | "required"
  | "pattern"
  | "placeholder"
  | "inputMode"
  | "min"
  | "max"
  | "step"
  | "minLength"
  | "maxLength"
  | "autoComplete"
  | "aria-describedby"
  | "onInput"
>;

interface FieldProps extends Attributes {
  label: string;
  name: string;
  value?: string | number | null;
  type?: "text" | "password" | "email" | "url" | "number" | "date" | "datetime-local";
  /** Values that the browser offers. */
  suggestions?: readonly string[];
  suggestionsId?: string;
}

/** A text input stands in for the browser's number input, which silently drops separators: it reads 12,50 as 1250. */
function numberInput({ min, max, step }: Attributes) {
  const problemOf = (text: string) => {
    const value = readNumber(text);
    if (typeof value !== "number") return value.message;
    if (step !== "any" && !Number.isInteger(value)) return "Enter a whole number.";
    return value < Number(min) ? `The minimum is ${min}.` : value > Number(max) ? `The maximum is ${max}.` : "";
  };
  return {
    // The decimal keypad of some phones has no minus sign.
    inputMode: Number(min) >= 0 ? "decimal" : undefined,
    onInput: ({ currentTarget: input }: { currentTarget: HTMLInputElement }) =>
      input.setCustomValidity(input.value.trim() && problemOf(input.value)),
  };
}

/** Read a field of the type `number` with `numberOf`. */
export function Field({ label, value, type = "text", suggestions, suggestionsId, ...rest }: FieldProps) {
  const ownId = useId();
  const list = suggestions && (suggestionsId ?? ownId);
  const kind: object = type === "number" ? numberInput(rest) : { type, list };
  return (
    <label>
      <span>{label}</span>
      <input autoComplete="off" spellcheck={false} defaultValue={inputText(value)} {...kind} {...rest} />
      {suggestions && (
        <datalist id={list}>
          {suggestions.map((text) => (
            <option key={text} value={text} />
          ))}
        </datalist>
      )}
    </label>
  );
}

export function Checkbox({ label, name, checked }: { label: string; name: string; checked?: boolean }) {
  return (
    <label class="checkbox">
      <input type="checkbox" name={name} defaultChecked={checked} />
      <span>{label}</span>
    </label>
  );
}

/** Options as values with their texts; a single word is both, and the empty one reads "any". */
export type Choices = readonly (string | readonly [string, string])[];

interface SelectProps {
  label: string;
  name: string;
  options: Choices;
  value?: string | null;
  required?: boolean;
  onChange?: (value: string) => void;
}

export function Select({ label, name, options, value, required, onChange }: SelectProps) {
  const pairs = options.map((one) => (typeof one === "string" ? [one, one || "any"] : one));
  return (
    <label>
      <span>{label}</span>
      <select name={name} required={required} onChange={(event) => onChange?.(event.currentTarget.value)}>
        {pairs.map(([key, text]) => (
          <option key={key} value={key} selected={key === (value ?? "")}>
            {text}
          </option>
        ))}
      </select>
    </label>
  );
}

/** A plain text area: Tab leaves it. */
export function TextArea({
  label,
  name,
  value = "",
  rows = 3,
  hint,
}: {
  label: string;
  name: string;
  value?: string;
  rows?: number;
  hint?: string;
}) {
  return (
    <label class="wide">
      <span>{label}</span>
      <textarea name={name} rows={rows} spellcheck={false} defaultValue={value} />
      {hint && <small>{hint}</small>}
    </label>
  );
}

/** A place where files are dropped, or chosen with a mouse or the keyboard. */
export function DropZone({ text, accept, onFiles }: { text: string; accept?: string; onFiles: (files: File[]) => void }) {
  const [isOver, setOver] = useState(false);
  const take = (files?: FileList | null) => files?.length && onFiles([...files]);
  const drag = (event: DragEvent) => {
    event.preventDefault();
    setOver(event.type === "dragover");
    if (event.type === "drop") take(event.dataTransfer?.files);
  };
  const chosen = (input: HTMLInputElement) => {
    take(input.files);
    // The same file may be chosen again, after a change.
    input.value = "";
  };
  return (
    <label class={isOver ? "drop over" : "drop"} onDragOver={drag} onDragLeave={drag} onDrop={drag}>
      {text}
      <input type="file" id="files" multiple accept={accept} onChange={(event) => chosen(event.currentTarget)} />
    </label>
  );
}

export function Dialog({ title, onClose, children }: { title: string; onClose: () => void } & Children) {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const opener = document.activeElement as HTMLElement | null;
    dialog.current?.showModal();
    return () => void setTimeout(() => document.activeElement === document.body && opener?.focus());
  }, []);
  return (
    <dialog ref={dialog} aria-labelledby="dialog-title" onClose={onClose}>
      <h2 id="dialog-title">{title}</h2>
      {children}
    </dialog>
  );
}

interface Confirmation {
  question: string;
  cost: string;
  verb: string;
  /** Whether the button is red. By default it is for a verb that destroys something. */
  isDangerous?: boolean;
  /** Shown between the question and the cost. */
  details?: ComponentChildren;
}

const DESTRUCTIVE = /^(Cancel|Delete|Disable|Discard|Remove|Reset|Retire|Revoke|Roll back|Stop|Suspend|Withdraw)\b/;

const asked = new Store<(Confirmation & { resolve: (isYes: boolean) => void }) | undefined>(undefined);

/** Asks before an act that can't be taken back, and says what it costs. Whether the answer is yes. */
export function confirmed(
  question: string,
  cost: string,
  verb: string,
  { isDangerous = DESTRUCTIVE.test(verb), details }: Pick<Confirmation, "isDangerous" | "details"> = {},
): Promise<boolean> {
  asked.value?.resolve(false);
  return new Promise((resolve) => asked.set({ question, cost, verb, isDangerous, details, resolve }));
}

function answer(isYes: boolean): void {
  asked.value?.resolve(isYes);
  asked.set(undefined);
}

/** The open question of `confirmed`. Leaving the page answers no. */
export function Question() {
  const open = useStore(asked);
  useEffect(() => {
    const leave = () => answer(false);
    addEventListener("hashchange", leave);
    return () => removeEventListener("hashchange", leave);
  }, []);
  if (open === undefined) return null;
  return (
    <Dialog title={open.question} onClose={() => answer(false)}>
      {open.details}
      <p>{open.cost}</p>
      <div class="actions">
        {/* Not "Cancel", which is also a verb that needs confirming. A workflow can give a step any name. */}
        <button type="button" onClick={() => answer(false)}>
          {/^go back$/i.test(open.verb) ? "Close" : "Go back"}
        </button>
        <button type="button" class={open.isDangerous ? "dangerous" : "primary"} onClick={() => answer(true)}>
          {open.verb}
        </button>
      </div>
    </Dialog>
  );
}

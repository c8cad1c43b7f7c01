// Single values on a page: links, ids, times, states, JSON, errors, and the same as a command.

import { type ComponentChildren, toChildArray } from "preact";
import { useLayoutEffect, useMemo, useState } from "preact/hooks";
import { ApiError, messageOf } from "../api/error";
import { writeExact } from "../api/json";
import { type Given, place } from "../frame/place";
import { copy, save } from "./browser";
import { count, dayTime, quoted } from "./format";
import { SHOWN_CHARS_MAX, visible } from "./text";

export interface Children {
  children?: ComponentChildren;
}

/** The one heading of a page, which is also the title of the tab. */
export function Heading({ text, children }: { text: string } & Children) {
  useLayoutEffect(() => {
    document.title = `${visible(text.slice(0, 200))} · Bowline`;
  }, [text]);
  return (
    <h1>
      {text} {children}
    </h1>
  );
}

export function Link({ to, with: parameters, children }: { to: string; with?: Given } & Children) {
  return <a href={place(to, parameters)}>{children}</a>;
}

/** A sentence of the node, which puts names and commands between backticks. */
export function Sentence({ text }: { text?: string | null }) {
  return <>{text?.split(/`([^`]+)`/).map((part, at) => (at % 2 === 1 ? <code>{unbroken(part)}</code> : unbroken(part)))}</>;
}

/** A time in the chosen zone; its title has it in UTC. */
export function Time({ at }: { at?: string | null }) {
  if (!at) return <>–</>;
  const date = new Date(at);
  if (Number.isNaN(date.getTime())) return <>{at}</>;
  return (
    <time dateTime={at} title={`${date.toISOString()} (UTC)`}>
      {dayTime(date)}
    </time>
  );
}

function CopyButton({ text, label, children }: { text: () => string; label?: string } & Children) {
  const [isCopied, setCopied] = useState(false);
  const press = async () => {
    await copy(text());
    setCopied(true);
    setTimeout(() => setCopied(false), 1_000);
  };
  return (
    <button type="button" class={isCopied ? "copy copied" : "copy"} aria-label={label} title={label} onClick={press}>
      {children}
    </button>
  );
}

/** An id by its beginning. A selection takes the whole of it, and so does its button. */
export function Id({ of: id, length = 8 }: { of?: string | null; length?: number }) {
  if (!id) return <>–</>;
  return (
    <span class="id">
      <code style={{ maxWidth: `${length + 1}ch` }}>{id}</code>
      <CopyButton text={() => id} label={`Copy ${visible(id)}`} />
    </span>
  );
}

export function Copyable({ text }: { text: string }) {
  return (
    <div class="copyable">
      <code>{unbroken(text)}</code>
      <CopyButton text={() => text}>Copy</CopyButton>
    </div>
  );
}

/** What the screen shows or does, as a command and as a request. With a body the request is a POST. */
export function CommandLine({
  command,
  url,
  body,
  headers = {},
}: {
  command: string;
  url?: URL;
  body?: unknown;
  headers?: Record<string, string>;
}) {
  const all = { ...headers, ...(body !== undefined && { "content-type": "application/json" }) };
  const words = Object.entries(all).map(([name, value]) => `-H ${quoted(`${name}: ${value}`)}`);
  if (body !== undefined) words.push(`-d ${quoted(writeExact(body))}`);
  return (
    <details class="command-line">
      <summary>CLI and curl equivalents</summary>
      <Copyable text={command} />
      {url && <Copyable text={['curl -H "x-api-key: $BOWLINE_API_KEY"', ...words, quoted(url)].join(" ")} />}
    </details>
  );
}

const GOOD = new Set(
  `healthy ready done active valid anchored succeeded success closed enabled yes live resolved ok connected approved running handled
  answered completed accepted alive`.split(/\s+/),
);
const BAD = new Set(
  "error invalid disconnected failing dead failed open degraded not_ready revoked refused no fail rejected late lost slow expired blocked damaged".split(
    " ",
  ),
);

/** A state as a word with a colour; the word says it all. */
export function State({ is: word }: { is: string }) {
  const key = word.toLowerCase();
  return (
    <span class={`state ${GOOD.has(key) ? "good" : BAD.has(key) ? "bad" : "other"}`}>
      {word === "not_ready" ? "not ready" : word}
    </span>
  );
}

/** An error with its code and its remedy. */
export function Problem({ error }: { error: unknown }) {
  const refusal = error instanceof ApiError ? error : undefined;
  return (
    <div class="problem" role="alert">
      <strong>{refusal?.heading ?? "Error"}</strong>
      <p>
        <Sentence text={messageOf(error)} />
        {refusal?.requestId && ` (request ${refusal.requestId})`}
      </p>
      {refusal && (
        <p>
          <Sentence text={refusal.remedy} />
        </p>
      )}
    </div>
  );
}

/** A value of JSON, or a text, without highlighting. A long one is cut, and can be copied or saved whole. */
export function Json({ value, name }: { value: unknown; name: string }) {
  const text = useMemo(() => (typeof value === "string" ? value : writeExact(value, 2)), [value]);
  if (value == null) return <Empty>No {name}.</Empty>;
  return (
    <div class="json">
      <pre tabIndex={0} class={text.trim().includes("\n") ? "lines" : undefined}>
        {text.slice(0, SHOWN_CHARS_MAX)}
      </pre>
      <CopyButton text={() => text} label={`Copy the ${visible(name)}`} />
      {text.length > SHOWN_CHARS_MAX && (
        <p>
          The first {count(SHOWN_CHARS_MAX)} of {count(text.length)} characters.{" "}
          <button type="button" onClick={() => save(new Blob([text]), `${name}.json`)}>
            Download all
          </button>
        </p>
      )}
    </div>
  );
}

/** A part that is drawn, and loads its data, only once a person opens it. */
export function Folded({ summary, children }: { summary: string } & Children) {
  const [wasOpened, setOpened] = useState(false);
  return (
    <details onToggle={() => setOpened(true)}>
      <summary>{summary}</summary>
      {wasOpened && children}
    </details>
  );
}

export function Empty({ children }: Children) {
  return (
    <p class="empty">
      <Prose>{children}</Prose>
    </p>
  );
}

/** Renders each string among the children as a `Sentence`. For messages only: data must keep its backticks. */
export function Prose({ children }: Children) {
  return <>{toChildArray(children).map((child) => (typeof child === "string" ? <Sentence text={child} /> : child))}</>;
}

const BREAKER_HEALTH: Record<string, string> = { closed: "healthy", open: "failing", half_open: "recovering" };

/** The health of whatever a circuit breaker protects. */
export function BreakerHealth({ state }: { state: string }) {
  return <State is={BREAKER_HEALTH[state] ?? state} />;
}

const IDENTIFIER = /\b([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|(?:0x)?[0-9a-f]{32,})\b/i;

/** Keeps each UUID or hash on one line. One that does not fit is truncated, but is still selected and copied in full. */
function unbroken(text: string): ComponentChildren {
  return text.split(IDENTIFIER).map((part, at) =>
    at % 2 === 1 ? (
      <span class="unbroken" title={part}>
        {part}
      </span>
    ) : (
      part
    ),
  );
}

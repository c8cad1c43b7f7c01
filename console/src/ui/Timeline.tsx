// The life of an event or a transaction across the subsystems, as the node explains it.

import { writeExact } from "../api/json";
import type { Schema } from "../api/types";
import { some } from "./format";
import { Table } from "./lists";
import { Folded, Link, Sentence, State, Time } from "./values";

type Chapter = Schema["EventChapter"];

/** Headings for the node's names of chapters. Each names a step, and the state beside it says how the step went. */
const HEADINGS = new Map([
  ["created", "Made by its agent"],
  ["sequenced", "Numbered on its stream"],
  ["verified", "Check of its signature"],
  ["committed", "Commitment"],
  ["proven", "Merkle proof"],
  ["anchored", "Anchor on a chain"],
  ["matched", "Triggers"],
  ["attempted", "Attempt to deliver"],
  ["delivered", "Delivery"],
  ["consumed", "Consumer"],
  ["handled", "Handling by an agent"],
  ["node_now", "The node's agents now"],
  ["agent_now", "The agent now"],
]);

function headingOf({ name }: Chapter): string {
  return HEADINGS.get(name) ?? name.replaceAll("_", " ").replace(/^./, (letter) => letter.toUpperCase());
}

/** The node calls an attempt done also if it failed, and a delivery done also if it was cancelled. */
function stateOf({ name, status, details }: Chapter): string {
  if (name === "attempted" && details.status !== "success") return "failed";
  if (name === "delivered" && details.state === "cancelled") return "cancelled";
  return status === "wrong" ? "failed" : status;
}

/** The node calls a delivery a job, and a dead one a dead letter, which on these pages is a refused event. */
function toldOf({ name, told, details }: Chapter): string {
  if (name !== "delivered" || details.state !== "dead") return told;
  return `It was given up after ${some(Number(details.attempts), "attempt", "attempts")}, and is not tried again by itself.`;
}

export function Timeline({ chapters }: { chapters: Chapter[] }) {
  return (
    <ol class="steps">
      {chapters.map((chapter) => (
        <ChapterItem {...chapter} />
      ))}
    </ol>
  );
}

function ChapterItem(chapter: Chapter) {
  const { name, at, details } = chapter;
  const state = stateOf(chapter);
  return (
    <li class={state === "failed" ? "wrong" : state}>
      <strong>{headingOf(chapter)}</strong> <State is={state} /> {at && <Time at={at} />}
      <p>
        <Sentence text={toldOf(chapter)} />
      </p>
      {name === "delivered" && typeof details.job_id === "string" && (
        <p>
          <Link to="delivery" with={{ id: details.job_id }}>
            {state === "failed" ? "See why the delivery failed" : "See the delivery"}
          </Link>
        </p>
      )}
      {Object.keys(details).length > 0 && (
        <Folded summary="Details">
          <Table
            caption={name}
            rows={Object.entries(details)}
            columns={{ Name: ([key]) => key, Value: ([, value]) => (typeof value === "string" ? value : writeExact(value)) }}
          />
        </Folded>
      )}
    </li>
  );
}

// The life of an event or a transaction across the subsystems, as the node explains it.

import { writeExact } from "../api/json";
import type { Schema } from "../api/types";
import { some } from "./format";
import { Table } from "./lists";
import { Folded, Link, Sentence, State, Time } from "./values";

type Chapter = Schema["EventChapter"];

/** Headings for the node's names of chapters. Each names a step, and the state beside it says how the step went. */
const HEADINGS = new Map([
  ["created", "Created"],
  ["sequenced", "Sequenced"],
  ["verified", "Signature verification"],
  ["committed", "Commitment"],
  ["proven", "Merkle proof"],
  ["erased", "Payload erased"],
  ["anchored", "On-chain anchor"],
  ["on_the_line", "Published as events"],
  ["matched", "Triggers"],
  ["attempted", "Delivery attempt"],
  ["delivered", "Delivery"],
  ["consumed", "Consumer"],
  ["handled", "Agent processing"],
  ["node_now", "Current runtime status"],
  ["agent_now", "Current agent status"],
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
  return `Failed permanently after ${some(Number(details.attempts), "attempt", "attempts")}. It will not be retried automatically.`;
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
  const present = Object.entries(details).filter(([, value]) => value !== null);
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
      {present.length > 0 && (
        <Folded summary="Details">
          <Table
            caption={name}
            rows={present}
            columns={{ Name: ([key]) => key, Value: ([, value]) => (typeof value === "string" ? value : writeExact(value)) }}
          />
        </Folded>
      )}
    </li>
  );
}

// The approval card as the node computed it: warnings, facts, the data or arguments, and what a call sends.
//
// This file only styles the node's spans. It never interprets a value, so it shows the same text as mail and the command line.

import type { ApprovalSchema } from "../../api/types";
import { Empty } from "../../ui/values";

type Card = ApprovalSchema["ApprovalCard"];
type Row = ApprovalSchema["ApprovalCardRow"];
type Span = ApprovalSchema["ApprovalCardSpan"];

/** Deeper rows are numbered instead of indented further, so that they keep some width on a phone. */
const INDENTS_MAX = 6;

const textOf = (spans: Span[]): string => spans.map(({ text }) => text).join("");

/** Each top-level field by its label, with its nested rows as text. */
export function fieldTexts(card?: Card | null): Map<string, string> {
  const texts = new Map<string, string>();
  let field = "";
  for (const { depth, label, value } of card?.fields ?? []) {
    if (depth === 0) field = textOf(label);
    const before = depth === 0 ? "" : `${texts.get(field)}\n${"  ".repeat(depth)}${textOf(label)}: `;
    texts.set(field, before + textOf(value));
  }
  return texts;
}

export function CardWarnings({ card }: { card?: Card | null }) {
  if (!card?.warnings.length) return null;
  return (
    <div class="problem">
      <strong>Check before you decide</strong>
      {card.warnings.map((warning) => (
        <p key={warning}>{warning}</p>
      ))}
    </div>
  );
}

/** The facts about a call, for `Facts`. */
export function callFacts(card?: Card | null) {
  const call = card?.call;
  return { Action: call?.action, Caller: call?.caller, Destination: call?.destination, "Why approval is needed": call?.reason };
}

export function CardData({ card }: { card?: Card | null }) {
  const call = card?.call;
  return (
    <>
      <h2>{call ? "Arguments" : "Data"}</h2>
      {card?.fields.length ? (
        <Rows rows={card.fields} />
      ) : (
        <Empty>{call ? "The call has no arguments." : "The request has no data."}</Empty>
      )}
      {call && (
        <>
          <h2>What is sent</h2>
          {call.request.length > 0 && <Rows rows={call.request} />}
          {call.requestNote && <p class="notice">{call.requestNote}</p>}
        </>
      )}
    </>
  );
}

function Rows({ rows }: { rows: Row[] }) {
  return (
    <dl class="card-rows">
      {rows.map(({ depth, label, value, isUnsent }, index) => {
        const isBlock = value.some(({ text }) => text.includes("\n"));
        return (
          <div key={index} class={isBlock ? "block" : undefined} style={{ "--depth": Math.min(depth, INDENTS_MAX) }}>
            <dt>
              {depth > 0 && <small class={depth > INDENTS_MAX ? undefined : "unseen"}>Level {depth + 1} </small>}
              <Spans spans={label} /> {isUnsent && <span class="badge bad">not sent</span>}
            </dt>
            <dd>
              <Spans spans={value} />
            </dd>
          </div>
        );
      })}
    </dl>
  );
}

function Spans({ spans }: { spans: Span[] }) {
  return (
    <>
      {spans.map(({ kind, text }, index) => (
        <span key={index} class={`span-${kind}`}>
          {text}
        </span>
      ))}
    </>
  );
}

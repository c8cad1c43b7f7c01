// Messages at their receivers: as a table, and as a sequence diagram with the chosen message beside it.

import { useState } from "preact/hooks";
import type { Schema } from "../../api/types";
import { ArrowHead, Drawing } from "../../ui/drawings";
import { millis, some } from "../../ui/format";
import { cut } from "../../ui/layout";
import { Facts, Table } from "../../ui/lists";
import { Empty, Folded, Json, Link, Sentence, State, Time } from "../../ui/values";

export type Hop = Schema["AgentMessageHop"];

/** Columns, of which further participants share the last; and arrows. The table has all messages. */
const [COLUMNS_MAX, ARROWS_MAX] = [12, 200];
const [COLUMN, ROW, TOP, MARGIN] = [124, 34, 44, 66];

export const keyOfHop = (hop: Hop) => `${hop.message_id} ${hop.receiver} ${hop.at}`;

/** A participant of a conversation; an agent leads to its page. */
export function Party({ name }: { name: string }) {
  return /^(client:.*|tool:.*|router)$/s.test(name) ? (
    <span>{name}</span>
  ) : (
    <Link to="agent" with={{ id: name }}>
      {name}
    </Link>
  );
}

/** With `isNumbered` the messages have the numbers of a drawing. */
export function HopTable({ caption, hops, isNumbered }: { caption: string; hops: Hop[]; isNumbered?: boolean }) {
  return (
    <Table
      caption={caption}
      rows={hops}
      keyOf={keyOfHop}
      empty="No recent messages."
      columns={{
        Message: (hop, at) => (
          <Link to="message" with={{ id: hop.message_id }}>
            {isNumbered && `${at + 1} `}
            {hop.performative}
          </Link>
        ),
        Time: (hop) => <Time at={hop.at} />,
        From: (hop) => <Party name={hop.sender} />,
        To: (hop) => <Party name={hop.receiver} />,
        Outcome: (hop) => (
          <>
            <State is={hop.outcome} /> <Sentence text={hop.problem} />
          </>
        ),
        "Queue time": (hop) => millis(hop.queued_ms),
        Duration: (hop) => millis(hop.handled_ms),
        Content: (hop) =>
          hop.content === null ? (
            "none"
          ) : (
            <Folded summary="Content">
              <Json value={hop.content} name="content" />
            </Folded>
          ),
      }}
    />
  );
}

/** Causes before what they caused, and else by time: a message may be answered before it is known that it was handled. */
function inOrder(hops: Hop[]): Hop[] {
  const byMessage = new Map(hops.toReversed().map((hop) => [hop.message_id, hop]));
  const placed = new Set<Hop>();
  for (const hop of hops) {
    const chain: Hop[] = [];
    for (
      let next: Hop | undefined = hop;
      next && !placed.has(next) && !chain.includes(next);
      next = byMessage.get(next.cause ?? "")
    )
      chain.push(next);
    for (const one of chain.reverse()) placed.add(one);
  }
  return [...placed];
}

export function Exchange({ hops }: { hops: Hop[] }) {
  const [chosenKey, setChosenKey] = useState<string | undefined>(undefined);
  const ordered = inOrder(hops);
  const chosen = ordered.find((hop) => keyOfHop(hop) === chosenKey) ?? ordered[0];
  if (chosen === undefined) return <Empty>These messages are no longer retained.</Empty>;
  return (
    <>
      <div class="columns">
        <Sequence hops={ordered.slice(0, ARROWS_MAX)} chosen={chosen} onChoose={(hop) => setChosenKey(keyOfHop(hop))} />
        <div aria-live="polite">
          <h2>
            Message {ordered.indexOf(chosen) + 1}: {chosen.performative}
          </h2>
          <Facts
            of={{
              From: <Party name={chosen.sender} />,
              To: <Party name={chosen.receiver} />,
              Outcome: (
                <>
                  <State is={chosen.outcome} /> <Sentence text={chosen.problem} />
                </>
              ),
              "Queue time": millis(chosen.queued_ms),
              Duration: millis(chosen.handled_ms),
            }}
          />
          <Json value={chosen.content} name="content" />
        </div>
      </div>
      <HopTable caption="Messages" hops={ordered} isNumbered />
    </>
  );
}

function Sequence({ hops, chosen, onChoose }: { hops: Hop[]; chosen: Hop; onChoose: (hop: Hop) => void }) {
  const names = [...new Set(hops.flatMap((hop) => [hop.sender, hop.receiver]))];
  const columns = names.length > COLUMNS_MAX ? [...names.slice(0, COLUMNS_MAX - 1), "others"] : names;
  const xOf = (name: string) => MARGIN + COLUMN * (columns.includes(name) ? columns.indexOf(name) : columns.length - 1);
  const [width, height] = [2 * MARGIN + COLUMN * (columns.length - 1), TOP + ROW * hops.length + 12];
  const label = `${some(hops.length, "message", "messages")} between ${columns.map((name) => cut(name, 64)).join(", ")}`;
  const arrow = (hop: Hop, at: number) => {
    const [from, to, y] = [xOf(hop.sender), xOf(hop.receiver), TOP + ROW * at + 20];
    const look = ["failed", "dead"].includes(hop.outcome) ? "line failed" : "line";
    return (
      <g
        class={look}
        role="button"
        tabindex={0}
        aria-pressed={hop === chosen}
        onClick={() => onChoose(hop)}
        onFocus={() => onChoose(hop)}
      >
        <rect x={2} y={y - 22} width={width - 4} height={ROW - 2} rx={6} />
        <path d={from === to ? `M${from} ${y - 8}h24v8h-18` : `M${from} ${y}H${to}`} />
        <ArrowHead x={to} y={y} toward={to > from ? "right" : "left"} />
        <text x={from === to ? from + 30 : (from + to) / 2} y={y - 6} text-anchor={from === to ? "start" : "middle"}>
          {at + 1} {hop.performative}
        </text>
      </g>
    );
  };
  return (
    <Drawing label={label} width={width} height={height} isUsed>
      {columns.map((name) => (
        <g>
          <line class="life" x1={xOf(name)} x2={xOf(name)} y1={TOP - 12} y2={height} />
          <text class="name" x={xOf(name)} y={20} text-anchor="middle">
            {cut(name, 15)}
          </text>
        </g>
      ))}
      {hops.map(arrow)}
    </Drawing>
  );
}

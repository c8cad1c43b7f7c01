// A virtual list of events that follows its stream. Only the visible rows exist, and new events are drawn together.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { follow } from "../../api/feed";
import type { Stream } from "../../api/types";
import type { Visit } from "../../frame/page";
import { isInUse, pause, whileVisible } from "../../live";
import { announcement, NARROW } from "../../ui/browser";
import { count } from "../../ui/format";
import { isOnRow } from "../../ui/lists";
import { Empty, Id, Link, Problem, Sentence, State, Time } from "../../ui/values";
import type { Row, Rows } from "./rows";

const COLUMNS = ["Sequence", "Time", "Type", "Entity", "Agent", "Payload"];
/** Rows beyond each edge of the frame. */
const OVERSCAN = 4;
const RETRY_MS = 2_000;
/** New rows are drawn at most this often: no eye follows more, and each drawing paints the whole list. */
const DRAWN_EVERY_MS = 250;

interface Props extends Visit {
  rows: Rows;
  stream: Stream;
  isLive: boolean;
  /** The lowest number of the time range. */
  first: number;
  openId?: string;
  onOpen: (id: string) => void;
}

function rowPixels(): number {
  return Number.parseFloat(getComputedStyle(document.documentElement).fontSize) * (matchMedia(NARROW).matches ? 5.25 : 2.25);
}

export function EventList({ rows, stream, isLive, first, openId, onOpen, parameters, memory, signal }: Props) {
  const frame = useRef<HTMLDivElement>(null);
  const [, setFrames] = useState(0);
  const draw = () => setFrames((frames) => frames + 1);
  const [view, setView] = useState({ top: 0, height: innerHeight, row: rowPixels() });
  const [isPaused, setPaused] = useState(false);
  const [feed, setFeed] = useState<{ state: string; problem?: string; error?: unknown }>({ state: "connecting" });
  const [readError, setReadError] = useState<unknown>(undefined);
  const work = useRef({ isPaused, isReading: false, isDue: false, drawnAt: -Infinity }).current;
  work.isPaused = isPaused;

  const showNew = () => {
    rows.showNew();
    frame.current?.scrollTo(0, 0);
    draw();
  };
  /** New events stand in the list at once, unless a person reads it. */
  const settle = async () => {
    if (work.isDue) return;
    work.isDue = true;
    await pause(work.drawnAt + DRAWN_EVERY_MS - performance.now(), signal);
    await new Promise(requestAnimationFrame);
    [work.isDue, work.drawnAt] = [false, performance.now()];
    const element = frame.current;
    const isRead = work.isPaused || element === null || element.scrollTop > 0 || isHovered(element) || isInUse(element);
    if (!isRead) rows.showNew();
    draw();
  };

  useLayoutEffect(() => {
    const element = frame.current as HTMLDivElement;
    element.scrollTop = memory.get("scrollTop") ?? 0;
    const sizes = new ResizeObserver(() => setView({ top: element.scrollTop, height: element.clientHeight, row: rowPixels() }));
    sizes.observe(element);
    return () => sizes.disconnect();
  }, []);

  useEffect(() => {
    if (!isLive) return;
    const reader = {
      stream,
      last: () => rows.last,
      add(events: Parameters<Rows["add"]>[0]) {
        rows.add(events);
        void settle();
      },
      skipTo: (head: number) => rows.skipTo(head).then(() => void settle()),
      report: (problem?: string) => setFeed({ state: problem ? "reconnecting" : "live", problem }),
    };
    whileVisible(signal, (visible) => follow(reader, visible).catch((error) => setFeed({ state: "refused", error })));
  }, []);

  const start = Math.max(0, Math.floor(view.top / view.row) - OVERSCAN);
  const end = Math.min(rows.length, Math.ceil((view.top + view.height) / view.row) + OVERSCAN);
  useLayoutEffect(() => {
    // A person who comes back finds the same rows at the same place.
    if (view.top > 0) memory.set("top", rows.top).set("scrollTop", view.top);
    else if (frame.current?.scrollTop === 0) for (const name of ["top", "scrollTop"]) memory.delete(name);
    const reading = work.isReading || signal.aborted ? undefined : rows.read(start, end - 1);
    if (reading === undefined) return;
    work.isReading = true;
    const failed = (error: unknown) => {
      setReadError(error);
      return pause(RETRY_MS, signal);
    };
    void reading
      .then(() => setReadError(undefined), failed)
      .then(() => {
        work.isReading = false;
        draw();
      });
  });

  const togglePause = () => {
    setPaused(!isPaused);
    announcement.set(isPaused ? "Following" : "Paused");
    if (isPaused) showNew();
  };
  const places = Array.from({ length: Math.max(end - start, 0) }, (_, offset) => start + offset);
  return (
    <>
      {isLive && (
        <div class="actions">
          <span role="status">
            <State is={feed.state} /> <Sentence text={feed.problem} />
          </span>
          <button type="button" aria-pressed={isPaused} onClick={togglePause}>
            Pause
          </button>
          {rows.waiting > 0 && (
            <button type="button" class="more" onClick={showNew}>
              {count(rows.waiting)} new
            </button>
          )}
        </div>
      )}
      {(feed.error ?? readError) !== undefined && <Problem error={feed.error ?? readError} />}
      {rows.length === 0 && <Empty>No event matches yet.</Empty>}
      <div
        ref={frame}
        class="events"
        role="group"
        aria-label="Events"
        tabIndex={0}
        onScroll={(event) => setView({ ...view, top: event.currentTarget.scrollTop })}
      >
        <table role="table" aria-label="Events, newest first" aria-rowcount={rows.length + 1}>
          <thead role="rowgroup">
            <tr role="row" aria-rowindex={1}>
              {COLUMNS.map((name) => (
                <th key={name} scope="col" role="columnheader">
                  {name}
                </th>
              ))}
            </tr>
          </thead>
          <tbody role="rowgroup" style={{ height: `${rows.length * view.row}px` }}>
            {places.map((index) => {
              const row = rows.at(index);
              const style = { top: `${index * view.row}px`, height: `${view.row}px` };
              const onClick = (event: MouseEvent) => row && isOnRow(event) && onOpen(row.id);
              return (
                <tr
                  key={index}
                  role="row"
                  aria-rowindex={index + 2}
                  class={row && row.id === openId ? "open" : undefined}
                  style={style}
                  onClick={onClick}
                >
                  {row ? (
                    <Cells row={row} stream={stream} onOpen={onOpen} />
                  ) : (
                    <td role="cell" class="quiet">
                      Loading…
                    </td>
                  )}
                </tr>
              );
            })}
          </tbody>
        </table>
      </div>
      {rows.lowest > first && (
        <p>
          <Link to="events" with={{ ...parameters, until: undefined, open: undefined, before: rows.lowest - 1 }}>
            Events before number {count(rows.lowest)}
          </Link>
        </p>
      )}
    </>
  );
}

/** A finger leaves `:hover` behind, so it counts only for a mouse. */
function isHovered(element: Element): boolean {
  return element.querySelector("tbody:hover") !== null && matchMedia("(hover: hover)").matches;
}

function Cells({ row, stream, onOpen }: { row: Row } & Pick<Props, "stream" | "onOpen">) {
  return (
    <>
      <td role="cell">
        <Link to="event" with={{ ...stream, id: row.id }}>
          {String(row.number)}
        </Link>
      </td>
      <td role="cell">
        <Time at={row.at} />
      </td>
      <td role="cell">{row.type}</td>
      <td role="cell">{row.entity}</td>
      <td role="cell">
        <Id of={row.agent} />
      </td>
      <td role="cell">
        <button type="button" class="plain" title="Show the payload and the proof" onClick={() => onOpen(row.id)}>
          <code>{row.preview || "none"}</code>
        </button>
      </td>
    </>
  );
}

// A stream's events as they come: filters that stand in the address, the list, and a drawer with payload and proof.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { address, get } from "../../api/client";
import { filterOfApi, lastUntil, type Search, streamOf } from "../../api/streams";
import type { Stream } from "../../api/types";
import { page, type Visit } from "../../frame/page";
import { amend, rangeOf } from "../../frame/place";
import { save } from "../../ui/browser";
import { count, momentOf, shell, some } from "../../ui/format";
import { Action, DIGITS, Field, Filters, type Tell } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";
import { StoryLink } from "../../ui/Story";
import { CommandLine, Heading, Id, Link } from "../../ui/values";
import { csvOf } from "./csv";
import { EventList } from "./EventList";
import { EventContent, loadEvent } from "./event";
import { rowsOf } from "./rows";

async function open(visit: Visit) {
  const { parameters, memory } = visit;
  const { event_type, entity_type, entity_id, source_agent_id, before, until } = parameters;
  const stream = streamOf(parameters);
  const { head_sequence: head, name } = await get("ves/head", stream, visit);
  const range = rangeOf(parameters);
  const end = Math.min(until === undefined ? Infinity : momentOf(until).getTime() + 999, (range?.until ?? Infinity) - 1);
  const [beforeRange, inRange] = await Promise.all([
    range ? lastUntil(stream, head, range.since - 1, visit) : 0,
    end < Infinity ? lastUntil(stream, head, end, visit) : head,
  ]);
  const last = Math.min(inRange, Number(before ?? head), memory.get("top") ?? head);
  const search = { stream, filter: { event_type, entity_type, entity_id, source_agent_id }, first: beforeRange + 1, last };
  return { name, search, rows: await rowsOf(search, visit), isLive: before === undefined && end === Infinity };
}

export const events = page({
  title: "Events",
  isRanged: true,
  // The list catches up by itself after a lost connection.
  load: async (visit, former) => (former as Awaited<ReturnType<typeof open>> | undefined) ?? open(visit),
  View({ data: { name, search, rows, isLive }, ...visit }) {
    const { stream, filter, first } = search;
    const { parameters, signal } = visit;
    const [openId, setOpenId] = useState(parameters.open);
    const onOpen = (id?: string) => {
      amend({ open: id });
      setOpenId(id);
    };
    return (
      <>
        <Heading text={name ? `Events: ${name}` : "Events"} />
        <div class="actions">
          <span>
            Tenant <Id of={stream.tenant_id} /> store <Id of={stream.store_id} />
          </span>
          <Link to="commitments" with={stream}>
            Commitments
          </Link>
          <Link to="check" with={stream}>
            Verify files
          </Link>
          {!isLive && (
            <Link to="events" with={{ ...stream, ...filter, range: undefined }}>
              Back to the latest events
            </Link>
          )}
          <Action text="Export CSV" run={(tell) => saveCsv({ ...search, last: rows.last }, signal, tell)} />
        </div>
        <Filters to="events" kept={stream}>
          <Field label="Event type" name="event_type" value={filter.event_type} />
          <Field label="Entity type" name="entity_type" value={filter.entity_type} />
          <Field label="Entity ID" name="entity_id" value={filter.entity_id} />
          <Field label="Agent" name="source_agent_id" value={filter.source_agent_id} />
          <Field label="Up to sequence number" name="before" value={parameters.before} {...DIGITS} />
          <Field label="Up to time" name="until" value={parameters.until} type="datetime-local" step={1} />
        </Filters>
        <EventList {...visit} {...{ rows, stream, isLive, first, openId, onOpen }} />
        {openId && <Drawer key={openId} id={openId} stream={stream} onClose={() => onOpen(undefined)} />}
        <CommandLine
          command={shell`bowline tail --tenant ${stream.tenant_id} --store ${stream.store_id}`}
          url={address("ves/events", {
            ...stream,
            ...filterOfApi(filter),
            from: Math.max(first, search.last - 99),
          })}
        />
      </>
    );
  },
});

async function saveCsv(search: Search, signal: AbortSignal, tell: Tell) {
  const { file, events: saved, cutAfter } = await csvOf(search, { signal }, (done) => tell(`${count(done)} events so far…`));
  save(file, `${search.stream.store_id}-${search.first}-${cutAfter ?? search.last}.csv`);
  const told = `Exported ${some(saved, "event", "events")}.`;
  return cutAfter === undefined
    ? told
    : `${told} The export stops at sequence number ${count(cutAfter)}; use \`bowline events query\` to export all events.`;
}

function Drawer({ id, stream, onClose }: { id: string; stream: Stream; onClose: () => void }) {
  const drawer = useRef<HTMLElement>(null);
  useLayoutEffect(() => {
    const opener = document.activeElement as HTMLElement | null;
    drawer.current?.focus();
    return () => opener?.focus({ preventScroll: true });
  }, []);
  return (
    <section
      ref={drawer}
      class="drawer"
      aria-label="Selected event"
      tabIndex={-1}
      onKeyDown={({ key }) => key === "Escape" && onClose()}
    >
      <div class="actions">
        <button type="button" onClick={onClose}>
          Close
        </button>
        <Link to="event" with={{ ...stream, id }}>
          Details and timeline
        </Link>
        <StoryLink id={id} tenant={stream.tenant_id} />
      </div>
      <Loaded load={(options) => loadEvent({ ...stream, id }, options)}>{(data) => <EventContent {...data} />}</Loaded>
    </section>
  );
}

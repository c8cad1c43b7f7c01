// The list of stories, with its filters in the URL.

import { address, get, type Options } from "../../api/client";
import { inOrganization } from "../../api/stories";
import type { Schema } from "../../api/types";
import { page } from "../../frame/page";
import type { Parameters } from "../../frame/place";
import { quoted } from "../../ui/format";
import { Field, Filters, Select } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";
import { Pages, Table } from "../../ui/lists";
import { STATUSES, StoryStatus } from "../../ui/Story";
import { CommandLine, Heading, Id, Link, Sentence, Time } from "../../ui/values";
import { loadAccess, OrganizationField } from "../access";
import { CallState } from "../actions/CallTable";
import { loadName } from "./names";
import { problemPage } from "./Problems";
import { elapsed } from "./spans";

const PAGE = 20;
const STATUS_CHOICES = ["", ...Object.entries(STATUSES).map(([status, [text]]) => [status, text] as const)];

type StoryRow = Schema["StorySummary"] & { name: string };
export type StoryPage = Omit<Schema["StoryList"], "data"> & { data: StoryRow[] };

/** The node also lists dead letters that belong to no story. A client can use their event type for an ordinary event. */
function isDeadLetter({ event_type, entity_id, problems }: Schema["StorySummary"]): boolean {
  return event_type === "dead_letter" && problems[0]?.id === entity_id;
}

export async function loadStories(parameters: Parameters, limit: number, options: Options): Promise<StoryPage> {
  const { status, event_type, cursor, tenant_id } = parameters;
  const list = await get("stories", { status, event_type, cursor, limit }, inOrganization(tenant_id, options));
  const named = list.data.map(async (story) => ({
    ...story,
    name: isDeadLetter(story) ? `Dead letter (${story.entity_type.replace("_", " ")})` : await loadName(story, options),
  }));
  return { ...list, data: await Promise.all(named) };
}

/** The node limits the time of each search, so a page can be empty although more stories follow. */
async function skipEmptyPages(first: StoryPage, parameters: Parameters, options: Options): Promise<StoryPage> {
  let list = first;
  while (list.data.length === 0 && list.next != null) {
    list = await loadStories({ ...parameters, cursor: list.next }, PAGE, options);
  }
  return list;
}

export const stories = page({
  title: "Stories",
  async load(visit) {
    const [list, access] = await Promise.all([loadStories(visit.parameters, PAGE, visit), loadAccess(visit)]);
    return { list, access };
  },
  View({ data: { list, access }, parameters }) {
    const { status, event_type, cursor, tenant_id } = parameters;
    const flags = Object.entries({ status, "event-type": event_type, organization: tenant_id })
      .filter(([, value]) => value !== undefined)
      .map(([name, value]) => ` --${name} ${quoted(value)}`);
    const empty = cursor
      ? "No more stories."
      : flags.length > 0
        ? "No stories match these filters."
        : "No stories yet. A story is listed here once it has a call, a native action or a recorded outcome.";
    const results = ({ data, next, unchecked }: StoryPage) => (
      <>
        <StoryTable stories={data} empty={empty} showsOrganization={(access.tenant ?? tenant_id) === undefined} />
        {unchecked.length > 0 && (
          <p class="notice">The work of these roles is not included, because they run elsewhere: {unchecked.join(", ")}.</p>
        )}
        <Pages to="stories" parameters={parameters} next={next} />
      </>
    );
    return (
      <>
        <Heading text="Stories" />
        <Filters to="stories">
          <Select label="Status" name="status" options={STATUS_CHOICES} value={status} />
          <Field label="Type of the first event" name="event_type" value={event_type} />
          {access.tenant === undefined && <OrganizationField value={tenant_id} />}
        </Filters>
        {list.data.length === 0 && list.next != null ? (
          <Loaded load={(options) => skipEmptyPages(list, parameters, options)}>{results}</Loaded>
        ) : (
          results(list)
        )}
        <CommandLine
          command={`bowline stories list${flags.join("")}`}
          url={address("stories", { status, event_type })}
          headers={inOrganization(tenant_id).headers}
        />
      </>
    );
  },
});

function StoryName({ story }: { story: StoryRow }) {
  const letter = isDeadLetter(story) && story.problems[0] && problemPage(story.problems[0]);
  const [to, parameters] = letter || ["story", { id: story.id, tenant_id: story.tenant_id }];
  return (
    <Link to={to} with={parameters}>
      {story.name}
    </Link>
  );
}

/** An idle story has nothing pending, so the outcomes of its calls say more. */
function StatusOrOutcome({ status, calls }: StoryRow) {
  const states = [...new Set(calls.map(({ state }) => state).reverse())];
  if (status !== "idle" || states.length === 0) return <StoryStatus status={status} />;
  return <>{states.map((state) => [<CallState key={state} state={state} />, " "])}</>;
}

function FirstProblem({ problems }: StoryRow) {
  return (
    <span class="clamped">
      {problems.length > 1 && `${problems.length} problems. `}
      <Sentence text={problems[0]?.message ?? "–"} />
    </span>
  );
}

function StoryTable({ stories, empty, showsOrganization }: { stories: StoryRow[]; empty: string; showsOrganization: boolean }) {
  return (
    <Table<StoryRow>
      caption="Stories"
      rows={stories}
      empty={empty}
      columns={{
        Story: (story) => <StoryName story={story} />,
        Status: (story) => <StatusOrOutcome {...story} />,
        Started: (story) => <Time at={story.started_at} />,
        "Last step after": (story) => elapsed(Date.parse(story.updated_at) - Date.parse(story.started_at)),
        ...(stories.some(({ problems }) => problems.length > 0) && { Problem: (story) => <FirstProblem {...story} /> }),
        ...(showsOrganization && { Organization: (story) => <Id of={story.tenant_id} /> }),
      }}
    />
  );
}

/** The newest stories that need attention, for Home. */
export function FailedStories({ list: { data, next } }: { list: StoryPage }) {
  if (data.length === 0 && next == null) return null;
  return (
    <>
      {data.length > 0 && (
        <Table
          caption="Stories that need attention"
          rows={data}
          keyOf={({ tenant_id, id }) => `${tenant_id} ${id}`}
          columns={{
            Story: (story) => <StoryName story={story} />,
            Problem: (story) => <FirstProblem {...story} />,
            Started: (story) => <Time at={story.started_at} />,
          }}
        />
      )}
      <p>
        <Link to="stories" with={{ status: "needs_attention" }}>
          All stories that need attention
        </Link>
      </p>
    </>
  );
}

// One story: its status, time chart, problems and steps. The URL may name any of its steps or calls.

import { useRef, useState } from "preact/hooks";
import { address, get } from "../../api/client";
import { unless } from "../../api/error";
import { getBranch, inOrganization, isJournalEvent, type Step, type Story } from "../../api/stories";
import { page, reload, type Visit } from "../../frame/page";
import { count, shell } from "../../ui/format";
import { Facts } from "../../ui/lists";
import { StoryStatus } from "../../ui/Story";
import { CommandLine, Heading, Id, Link, Time } from "../../ui/values";
import { type Access, loadAccess } from "../access";
import { Controls } from "./Controls";
import { loadName } from "./names";
import { FailedContractCall, ProblemCard } from "./Problems";
import { Steps } from "./Steps";
import { type Activity, elapsed, isShownAsStep, spansOf, toneOf } from "./spans";
import { TimeChart } from "./TimeChart";

const PAGE_MAX = 100;
/** The steps whose deliveries' times are loaded. The chart shows later deliveries at the time of their step. */
const TIMED_STEPS_MAX = 10;

interface StoryData extends Activity {
  id: string;
  /** The step that the URL names. */
  subject: string;
  story: Story;
  name: string;
  access: Access;
}

/** The node returns all branches only for the first event, whose ID is ambiguous if a client has used it in several stores. */
async function findStory(visit: Visit): Promise<Pick<StoryData, "id" | "subject" | "story">> {
  const { id = "", tenant_id } = visit.parameters;
  const branch = await getBranch(id, tenant_id, visit);
  const { subject } = branch;
  const whole = branch.id === subject ? branch : await unless([400, 404], getBranch(branch.id, branch.tenant_id, visit));
  const isSame = whole?.subject === branch.id && whole?.steps[0]?.store_id === branch.steps[0]?.store_id;
  return whole && isSame ? { id: whole.subject, subject, story: whole } : { id, subject, story: branch };
}

async function load(visit: Visit, former?: unknown): Promise<StoryData> {
  const previous = former as StoryData | undefined;
  const found = previous
    ? { ...previous, story: await getBranch(previous.id, previous.story.tenant_id, visit) }
    : await findStory(visit);
  const { steps, tenant_id, status } = found.story;
  if (previous && status !== "running" && JSON.stringify(found.story) === JSON.stringify(previous.story)) return previous;
  const first = steps[0] as Step;
  const options = inOrganization(tenant_id, visit);
  const timed = steps.filter((step) => !step.deliveries.every(isShownAsStep)).slice(0, TIMED_STEPS_MAX);
  const [access, name, calls, deliveries] = await Promise.all([
    previous?.access ?? loadAccess(visit),
    previous?.name ?? loadName({ ...first, id: first.event_id }, visit),
    steps.some((step) => isJournalEvent(step, "action.requested"))
      ? get("calls", { story_id: first.event_id, limit: PAGE_MAX }, options)
      : undefined,
    Promise.all(timed.map(({ event_id }) => get("deliveries", { event_id, limit: PAGE_MAX }, options))),
  ]);
  return { ...found, access, name, steps, calls: calls?.data ?? [], deliveries: deliveries.flatMap(({ data }) => data) };
}

export const story = page({
  title: "Story",
  everySecs: 3,
  load,
  View({ data }) {
    const { id, subject, story: shown, name, access, steps } = data;
    const { tenant_id, problems = [] } = shown;
    const [notice, setNotice] = useState("");
    const noticeElement = useRef<HTMLParagraphElement>(null);
    // The control that was used may disappear, so the focus moves to its result.
    const onDone = async (message: string): Promise<void> => {
      await reload();
      setNotice(message);
      setTimeout(() => noticeElement.current?.focus());
    };
    const spans = spansOf(data, Date.now());
    const times = [...steps.map(({ at }) => Date.parse(at)), ...spans.flatMap((span) => [span.start, span.end])];
    const [start, end] = [Math.min(...times), Math.max(...times)];
    const isPending = spans.some(({ state }) => toneOf(state) === "pending");
    // A failed contract call has the ID of its delivery or named call. Redelivering it would repeat nothing.
    const fixable = problems.filter(
      (problem) =>
        problem.kind !== "delivery" ||
        !steps.some((step) => step.event_id === problem.id && isJournalEvent(step, "contract.failed")),
    );
    const failedContractCalls = steps.filter(
      (step) => isJournalEvent(step, "contract.failed") && !fixable.some((problem) => problem.id === step.event_id),
    );
    return (
      <>
        <div class="story-head">
          <Heading text={name}>
            <StoryStatus status={shown.status} steps={steps} />
          </Heading>
          <Controls id={id} story={shown} isAdmin={access.isAdmin} onDone={onDone} />
        </div>
        <p ref={noticeElement} role="status" tabIndex={-1} class={notice ? "notice" : "unseen"}>
          {notice}
        </p>
        <Facts
          of={{
            Started: <Time at={steps[0]?.at} />,
            Duration: `${elapsed(end - start)}${isPending ? " so far" : ""}`,
            Steps: count(steps.length),
            Story: <Id of={shown.id} />,
            Organization: access.tenant === undefined && <Id of={tenant_id} />,
          }}
        />
        <TimeChart spans={spans} start={start} end={end} />
        {!shown.is_complete && <p class="notice">This is only part of the story. It is too long, or it began on another node.</p>}
        {fixable.length + failedContractCalls.length > 0 && <h2>Problems</h2>}
        {fixable.map((problem) => (
          <ProblemCard key={problem.id} problem={problem} tenant={tenant_id} access={access} onDone={onDone} />
        ))}
        {failedContractCalls.map(({ event_id, summary }) => (
          <FailedContractCall key={event_id} summary={summary} />
        ))}
        <h2>Steps</h2>
        <Steps story={shown} subject={subject} />
        <p>
          <Link to="check">Verify a downloaded proof</Link>
        </p>
        <CommandLine
          command={shell`bowline stories show ${id} --organization ${tenant_id}`}
          url={address("stories/{id}", { id })}
          headers={inOrganization(tenant_id).headers}
        />
      </>
    );
  },
});

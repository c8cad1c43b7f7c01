// An event's causes and effects as a linked timeline, and the download of their proof.

import { type Options, send } from "../api/client";
import { base } from "../api/connection";
import { unless } from "../api/error";
import { PUBLIC_TENANT, streamOf } from "../api/streams";
import type { Schema } from "../api/types";
import { save } from "./browser";
import { Action } from "./forms";
import { Loaded } from "./Loaded";
import { Link, Sentence, State, Time } from "./values";

type StoryStep = Schema["StoryStep"];
type StoryResponse = Schema["Story"];

/** An event without causes, effects or deliveries shows nothing. */
export function Story({ id, tenant }: { id: string; tenant: string }) {
  const url = (suffix = "") => new URL(`api/v1/stories/${encodeURIComponent(id)}${suffix}`, base());
  const headers = tenant === PUBLIC_TENANT ? undefined : { "x-organization-id": tenant };
  const load = async (options: Options): Promise<StoryResponse | undefined> =>
    (await unless([400, 403, 404], send("get", url(), undefined, { ...options, headers })))?.json();
  const download = async () => save(await (await send("post", url("/bundle"), {}, { headers })).blob(), `${id}.proof.json`);
  return (
    <Loaded key={id} load={load}>
      {(story, reload) =>
        story?.steps.some((step) => step.cause || step.deliveries.length > 0) && (
          <>
            <h2>Story</h2>
            <ol class="steps">
              {story.steps.map((step) => (
                <StoryItem key={step.event_id} step={step} story={story} />
              ))}
            </ol>
            {!story.is_complete && <p class="quiet">This is only part of the story.</p>}
            <div class="actions">
              <Action text="Download bundle" run={download} />
              <Action text="Refresh story" run={reload} />
              <Link to="check">Verify a bundle</Link>
            </div>
          </>
        )
      }
    </Loaded>
  );
}

function StoryItem({ step, story: { steps, subject } }: { step: StoryStep; story: StoryResponse }) {
  const link = (to: StoryStep) => (
    <Link to="event" with={{ id: to.event_id, ...streamOf(to) }}>
      {`${steps.indexOf(to) + 1}. ${to.event_type}`}
    </Link>
  );
  const cause = steps.find(({ event_id }) => event_id === step.cause);
  const isSubject = step.event_id === subject;
  return (
    <li class={step.deliveries.some(({ state }) => state === "dead") ? "wrong" : "done"} aria-current={isSubject && "step"}>
      <strong>{link(step)}</strong> <Time at={step.at} /> {isSubject && "(this event)"}
      <p>
        <Sentence text={step.summary} />
      </p>
      {cause && <p class="detail">Caused by {link(cause)}</p>}
      {step.deliveries.map(({ id, action_type, state, error }) => (
        <p key={id} class="detail">
          <Link to="delivery" with={{ id }}>
            Action {action_type}
          </Link>{" "}
          <State is={state === "dead" ? "failed" : state} /> <Sentence text={error} />
        </p>
      ))}
    </li>
  );
}

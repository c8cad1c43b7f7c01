// A story's status as a badge, and the link from any step to its story.

import { session } from "../api/client";
import { unless } from "../api/error";
import { getBranch, isJournalEvent, type Step } from "../api/stories";
import type { Schema } from "../api/types";
import { Loaded } from "./Loaded";
import { Link } from "./values";

export type Tone = "good" | "bad" | "pending" | "neutral";

export const STATUSES: Record<Schema["StoryStatus"], [text: string, tone: Tone]> = {
  needs_attention: ["Needs attention", "bad"],
  running: ["Running", "pending"],
  awaiting_approval: ["Awaiting approval", "pending"],
  cancelled: ["Cancelled", "neutral"],
  idle: ["Idle", "neutral"],
};

/** A contract call that failed on the chain leaves its story idle once no dead letter remains for it. */
export function StoryStatus({ status = "idle", steps = [] }: { status?: Schema["StoryStatus"]; steps?: Step[] }) {
  const hasFailed = status === "idle" && steps.some((step) => isJournalEvent(step, "contract.failed"));
  const [text, tone] = hasFailed ? ["Contract call failed", "bad"] : (STATUSES[status] ?? [status, "neutral"]);
  return <span class={`badge ${tone}`}>{text}</span>;
}

interface StoryLinkProps {
  /** The ID of an event, call, delivery, approval request, message or conversation, or a transaction hash. */
  id: string;
  tenant?: string;
}

/** Renders nothing if the ID belongs to no story, or if the credential may not read stories. */
export function StoryLink({ id, tenant }: StoryLinkProps) {
  if (!session.isOpen) return null;
  return (
    <Loaded key={id} load={(options) => unless([400, 401, 403, 404], getBranch(id, tenant, options))}>
      {(story) =>
        story && (
          <span class="story-link">
            <Link to="story" with={{ id, tenant_id: story.tenant_id }}>
              View story
            </Link>{" "}
            <StoryStatus status={story.status} steps={story.steps} />
          </span>
        )
      }
    </Loaded>
  );
}

// Turns a story's steps into the rows of its time chart, and decides which steps are failures.

import { APPROVALS_STORE, JOURNAL_STORE, type Step } from "../../api/stories";
import type { Schema } from "../../api/types";
import { duration, rounded } from "../../ui/format";
import type { Tone } from "../../ui/Story";

/** One row of the chart. Times are in milliseconds since 1970. */
export interface Span {
  label: string;
  state: string;
  start: number;
  end: number;
  /** The index of the step that has its details. */
  step: number;
}

export interface Activity {
  steps: Step[];
  calls: Schema["ActionCall"][];
  /** The deliveries whose times were loaded. */
  deliveries: Schema["Delivery"][];
}

/** When one of these actions succeeds, its result is a step of its own. */
const NATIVE_ACTIONS = ["named", "append_event", "start_approval", "send_to_agent", "call_contract"];
const TONES: Record<string, string[]> = {
  good: ["succeeded", "approved"],
  bad: ["failed", "unknown", "rejected", "expired"],
  pending: ["waiting", "running", "parked", "awaiting approval"],
};

export function toneOf(state: string): Tone {
  return (Object.keys(TONES).find((tone) => TONES[tone]?.includes(state)) ?? "neutral") as Tone;
}

/** The outcome that a step records, if any. */
export function outcomeOf({ store_id, entity_type, event_type, summary }: Step): string | undefined {
  const verb = event_type.slice(event_type.indexOf(".") + 1);
  if (store_id === APPROVALS_STORE) return entity_type === "approval_outcome" ? verb : undefined;
  if (store_id !== JOURNAL_STORE) return undefined;
  if (event_type === "contract.called") return "succeeded";
  // Only the summary says how a call was resolved.
  if (event_type === "action.resolved") return /` was declared (\w+)/.exec(summary)?.[1];
  return ["succeeded", "failed", "unknown", "rejected", "cancelled"].includes(verb) ? verb : undefined;
}

/** The delivery of a named action succeeds once the call is accepted, whatever the call's outcome. */
export function deliveryState({ state, action_type }: Schema["StoryDelivery"]): string {
  if (action_type === "named" && state === "succeeded") return "accepted";
  return state === "dead" ? "failed" : state;
}

export function deliveryLabel({ action_type }: Schema["StoryDelivery"]): string {
  if (action_type === "named") return "Named action";
  return ["rest", "endpoint"].includes(action_type) ? "Webhook" : `Action ${action_type}`;
}

export function isShownAsStep({ action_type, state }: Schema["StoryDelivery"]): boolean {
  return state === "succeeded" && NATIVE_ACTIONS.includes(action_type);
}

/** A call and an approval request are one span each. Any other step lasts from its cause until it was sequenced. */
export function spansOf({ steps, calls, deliveries }: Activity, now: number): Span[] {
  const spans: Span[] = [];
  steps.forEach((step, index) => {
    const add = (label: string, state: string, start: string, end?: string | null): void => {
      const until = toneOf(state) === "pending" ? now : Date.parse(end ?? start);
      spans.push({ label, state, step: index, start: Date.parse(start), end: Math.max(Date.parse(start), until) });
    };
    const cause = steps.find(({ event_id }) => event_id === step.cause);
    const call = step.store_id === JOURNAL_STORE ? calls.find(({ event_id }) => event_id === step.event_id) : undefined;
    if (call) {
      add(`Call ${call.action}`, call.state.replace("_", " "), step.at, call.updated_at);
    } else if (step.store_id === APPROVALS_STORE) {
      if (step.event_type === "approval.started") {
        const last = lastDecision(step, steps);
        add("Approval", outcomeOf(last) ?? "awaiting approval", step.at, last.at);
      }
    } else if (!isPartOfSpan(step, cause)) {
      add(step.event_type, outcomeOf(step) ?? "", cause?.at ?? step.at, step.at);
    }
    for (const delivery of step.deliveries.filter((one) => !isShownAsStep(one))) {
      const times = deliveries.find(({ id }) => id === delivery.id);
      add(deliveryLabel(delivery), deliveryState(delivery), times?.created_at ?? step.at, times?.ended_at);
    }
  });
  return spans;
}

function lastDecision(started: Step, steps: Step[]): Step {
  const decisions = steps.filter(
    (step) =>
      step.store_id === APPROVALS_STORE &&
      step.entity_id === started.entity_id &&
      (step.entity_type === "approval_outcome" || step.event_type === "approval.transition"),
  );
  return decisions.reduce((last, step) => (step.sequence_number > last.sequence_number ? step : last), started);
}

/** Whether the step ends a call or a delivery, which has its own span. */
function isPartOfSpan({ store_id, event_type }: Step, cause?: Step): boolean {
  if (store_id !== JOURNAL_STORE) return false;
  if (event_type.startsWith("delivery.")) return cause?.deliveries.some((one) => !isShownAsStep(one)) ?? false;
  return event_type.startsWith("action.") && event_type !== "action.requested";
}

export function elapsed(milliseconds: number): string {
  if (milliseconds < 1_000) return `${Math.round(milliseconds)} ms`;
  return milliseconds < 60_000 ? `${rounded(milliseconds / 1_000)} s` : duration(milliseconds / 1_000);
}

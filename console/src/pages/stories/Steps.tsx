// A story's steps with their inputs, results and deliveries.

import { get, type Options } from "../../api/client";
import { isObject, parseExact } from "../../api/json";
import { APPROVALS_STORE, isJournalEvent, JOURNAL_STORE, type Step, type Story } from "../../api/stories";
import { streamOf } from "../../api/streams";
import type { Schema } from "../../api/types";
import { Loaded } from "../../ui/Loaded";
import { Folded, Json, Link, Sentence, Time } from "../../ui/values";
import { deliveryLabel, deliveryState, elapsed, outcomeOf, toneOf } from "./spans";
import { showStep } from "./TimeChart";

/** Each payload takes a request, so those of later steps are loaded on demand. */
const EXPANDED_STEPS_MAX = 15;

export function Steps({ story: { steps }, subject }: { story: Story; subject: string }) {
  return (
    <ol class="steps story-steps">
      {steps.map((step, index) => {
        const outcome = outcomeOf(step);
        const tone = toneOf(outcome ?? "");
        const hasFailed = tone === "bad" || step.deliveries.some((one) => deliveryState(one) === "failed");
        const cause = steps.findIndex(({ event_id }) => event_id === step.cause);
        const isRoutine = step.store_id === APPROVALS_STORE || isJournalEvent(step, "contract.signed");
        const isExpanded = index < EXPANDED_STEPS_MAX && !isRoutine;
        return (
          <li
            key={`${step.store_id} ${step.event_id}`}
            id={`step-${index + 1}`}
            tabIndex={-1}
            class={hasFailed ? "wrong" : tone === "good" ? "done" : undefined}
            aria-current={index > 0 && step.event_id === subject ? "step" : undefined}
          >
            <div>
              <h3>
                <Link to="event" with={{ id: step.event_id, ...streamOf(step) }}>
                  {`${index + 1}. ${step.event_type}`}
                </Link>{" "}
                {outcome && <span class={`badge ${tone}`}>{outcome}</span>}
              </h3>
              <p>
                <Sentence text={step.summary} />
              </p>
              <p class="detail">
                <Time at={step.at} />
                {cause >= 0 && (
                  <>
                    {` · ${elapsed(Math.max(0, Date.parse(step.at) - Date.parse(steps[0]?.at ?? step.at)))} after the start · `}
                    <button type="button" class="plain" onClick={() => showStep(cause)}>
                      {`Caused by ${cause + 1}. ${steps[cause]?.event_type}`}
                    </button>
                  </>
                )}
              </p>
              {step.store_id === APPROVALS_STORE && step.event_type === "approval.started" && (
                <p>
                  <Link to="approval" with={{ id: step.entity_id, tenant_id: step.tenant_id }}>
                    Open the request
                  </Link>
                </p>
              )}
              {step.deliveries.map((delivery) => (
                <DeliveryLine key={delivery.id} delivery={delivery} />
              ))}
            </div>
            <div>
              {isExpanded ? (
                <StepData step={step} />
              ) : (
                <Folded summary="Data">
                  <StepData step={step} />
                </Folded>
              )}
            </div>
          </li>
        );
      })}
    </ol>
  );
}

function DeliveryLine({ delivery }: { delivery: Schema["StoryDelivery"] }) {
  const state = deliveryState(delivery);
  return (
    <p>
      <Link to="delivery" with={{ id: delivery.id }}>
        {deliveryLabel(delivery)}
      </Link>{" "}
      <span class={`badge ${toneOf(state)}`}>{state}</span> <Sentence text={delivery.error} />
    </p>
  );
}

function StepData({ step }: { step: Step }) {
  const load = (options: Options) => get("ves/events/{event_id}", { event_id: step.event_id, ...streamOf(step) }, options);
  return (
    <Loaded load={load}>
      {({ payload, payload_removed, payload_encrypted }) => {
        if (payload_removed) return <p class="detail">The payload was removed.</p>;
        if (payload_encrypted) return <p class="detail">The payload is encrypted.</p>;
        const parts = Object.entries(partsOf(step, payload)).filter(([, value]) => value != null && value !== "");
        return parts.map(([name, value]) => (
          <div key={name}>
            <p class="detail">{name}</p>
            <Json value={value} name={name.toLowerCase()} />
          </div>
        ));
      }}
    </Loaded>
  );
}

/** The parts of a payload that matter to a reader, by their headings. The event's page has all of it. */
function partsOf(step: Step, payload: unknown): Record<string, unknown> {
  if (!isObject(payload) || ![JOURNAL_STORE, APPROVALS_STORE].includes(step.store_id)) {
    return { [step.cause ? "Payload" : "Input"]: payload };
  }
  if (isJournalEvent(step, "action.requested")) return { Input: payload.arguments };
  if (step.event_type.startsWith("action.")) return { Result: parsed(payload.result), Error: payload.error };
  if (isJournalEvent(step, "contract.called") || isJournalEvent(step, "contract.failed")) {
    return { Input: payload.args, Result: payload.returned, Error: payload.error };
  }
  if (isJournalEvent(step, "agent.message_issued")) return { Input: payload.content };
  const members = Object.entries(payload).filter(([name, value]) => name !== "caused_by" && value !== null);
  return { [outcomeOf(step) ? "Result" : "Payload"]: members.length > 0 ? Object.fromEntries(members) : undefined };
}

/** A call's event stores the response as text. */
function parsed(result: unknown): unknown {
  try {
    return typeof result === "string" ? parseExact(result) : result;
  } catch {
    return result;
  }
}

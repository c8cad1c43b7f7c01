// Why a delivery failed: its sender, the receiver's last answer, and the outcome of sending it again.
//
// A list of the API has neither names nor answers, so they are read after the list is drawn.

import { useEffect, useState } from "preact/hooks";
import { get, type Options } from "../../api/client";
import { unless } from "../../api/error";
import { inOrganization } from "../../api/stories";
import type { Schema } from "../../api/types";
import { pause } from "../../live";
import { count } from "../../ui/format";
import { cut } from "../../ui/layout";

type Delivery = Schema["Delivery"];

/** Characters of a receiver's answer in a row or a sentence. */
const ANSWER_CHARS_MAX = 200;
/** Deliveries that are read one by one, for a table or after they were sent again. */
const READ_MAX = 20;
/** Pauses between the looks at deliveries that were sent again: 30 seconds in all. */
const PAUSES_MS = [250, 750, 1_000, 2_000, 2_000, 4_000, 5_000, 5_000, 5_000, 5_000];

/** The name and the present settings of what sends a delivery: a trigger's action, an endpoint or a named action. */
export async function senderOf(delivery: Delivery, options: Options) {
  if (delivery.is_call) {
    const call = await unless(
      [403, 404],
      get("calls/{id}", { id: delivery.id }, inOrganization(delivery.organization_id, options)),
    );
    return call && { name: `Call of ${call.data.action}`, config: undefined };
  }
  const { trigger_id: id, action_id } = delivery;
  const trigger = (await unless([403, 404], get("triggers/{id}", { id }, options)))?.data;
  if (trigger) return { name: trigger.name, config: trigger.actions.find((one) => one.id === action_id)?.config };
  return (await unless([403, 404], get("endpoints/{id}", { id }, options)))?.data;
}

/** The node keeps the last error of a delivery that has succeeded since. */
export function hasFault({ state, last_error }: Delivery): boolean {
  return last_error != null && state !== "succeeded";
}

/** The last error, with the receiver's answer if the delivery has its attempts. */
export function faultOf({ last_error, log, is_call, may_have_executed }: Delivery): string {
  if (is_call && may_have_executed) return "The call may have taken effect. Open it to see its outcome.";
  const answer = log?.at(-1)?.response_data?.trim();
  // An error begins with its code for programs, as `HTTP_STATUS: `.
  const error = last_error?.replace(/^[A-Z_]+: /, "") ?? "unknown error";
  return `${error}${answer ? `: “${cut(answer, ANSWER_CHARS_MAX)}”` : ""}`;
}

async function withAttempts({ id }: Delivery, options: Options): Promise<Delivery> {
  return (await get("deliveries/{id}", { id }, options)).data;
}

type Texts = Map<string, string | undefined>;

/** Names by trigger and faults by delivery; `undefined` until they are read. A row does without what can't be read. */
export function useDetails(rows: Delivery[]) {
  const [details, setDetails] = useState<{ names: Texts; faults: Texts } | undefined>(undefined);
  useEffect(() => {
    const end = new AbortController();
    const options = { signal: end.signal };
    const read = async (chosen: Iterable<[string, Delivery]>, textOf: (one: Delivery) => Promise<string | undefined>) => {
      const asked = [...new Map(chosen)].slice(0, READ_MAX);
      return new Map(
        await Promise.all(asked.map(async ([key, one]) => [key, await textOf(one).catch(() => undefined)] as const)),
      );
    };
    void Promise.all([
      read(
        rows.map((one) => [one.trigger_id, one]),
        async (one) => (await senderOf(one, options))?.name,
      ),
      read(
        rows.filter(hasFault).map((one) => [one.id, one]),
        async (one) => faultOf(await withAttempts(one, options)),
      ),
    ]).then(([names, faults]) => end.signal.aborted || setDetails({ names, faults }));
    return () => end.abort();
  }, [rows.map(({ id, state, attempts }) => `${id} ${state} ${attempts}`).join()]);
  return details;
}

/** Waits for the next attempt of deliveries that were sent again, and says how it went. `sent` are as they were before. */
export async function outcomeOf(sent: Delivery[], signal: AbortSignal): Promise<{ told: string; hasFailed: boolean }> {
  const watched = sent.slice(0, READ_MAX);
  const tried = new Map<string, Delivery>();
  for (const pauseMs of PAUSES_MS) {
    if (tried.size === watched.length) break;
    await pause(pauseMs, signal);
    for (const before of watched.filter(({ id }) => !tried.has(id))) {
      const now = await withAttempts(before, { signal });
      if (now.attempts > before.attempts && now.state !== "running") tried.set(now.id, now);
    }
  }
  const failed = [...tried.values()].filter(hasFault);
  const counts = [
    [tried.size - failed.length, "succeeded"],
    [failed.length, "failed again"],
    [watched.length - tried.size, "still pending"],
  ] as const;
  const parts = counts
    .filter(([number]) => number > 0)
    .map(([number, what]) => `${sent.length === 1 ? "Delivery" : count(number)} ${what}`);
  const scope = sent.length > watched.length ? `Of the newest ${READ_MAX}, ` : "";
  const reason = failed[0] ? ` ${failed.length === 1 ? "The" : "One"} reason: ${faultOf(failed[0])}` : "";
  return { told: `${scope}${parts.join(", ")}.${reason}`, hasFailed: failed.length > 0 };
}

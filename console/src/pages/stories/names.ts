// Names a story after its first event.

import { get, type Options } from "../../api/client";
import { unless } from "../../api/error";
import { isObject } from "../../api/json";
import { APPROVALS_STORE, JOURNAL_STORE } from "../../api/stories";
import type { Schema } from "../../api/types";

const [ARGUMENTS_SHOWN, NAME_CHARS_MAX] = [2, 120];
/** The node's events whose entity ID says nothing to a reader, with their stores. */
const NAMED_BY_PAYLOAD = new Map([
  ["action.requested", JOURNAL_STORE],
  ["approval.started", APPROVALS_STORE],
]);

type FirstEvent = Pick<Schema["StorySummary"], "id" | "tenant_id" | "event_type" | "entity_type" | "entity_id">;

export async function loadName(first: FirstEvent, options: Options): Promise<string> {
  const { id: event_id, tenant_id, event_type, entity_type, entity_id } = first;
  const store_id = NAMED_BY_PAYLOAD.get(event_type);
  const event = store_id && (await unless([404], get("ves/events/{event_id}", { event_id, tenant_id, store_id }, options)));
  const name = (event && nameInPayload(event.payload)) || `${event_type} for ${entity_type} ${entity_id}`;
  return name.length > NAME_CHARS_MAX ? `${name.slice(0, NAME_CHARS_MAX)}…` : name;
}

/** A request's title, or a call's action with its first simple arguments. An erased payload has neither. */
export function nameInPayload(payload: unknown): string | undefined {
  if (!isObject(payload)) return undefined;
  const { action, arguments: given } = payload;
  if (isObject(action)) return typeof action.title === "string" ? action.title : undefined;
  if (typeof action !== "string") return undefined;
  const shown = Object.entries(isObject(given) ? given : {})
    .filter(([, value]) => ["string", "number", "boolean"].includes(typeof value))
    .slice(0, ARGUMENTS_SHOWN)
    .map(([name, value]) => `${name}: ${value}`);
  return shown.length > 0 ? `${action} (${shown.join(", ")})` : action;
}

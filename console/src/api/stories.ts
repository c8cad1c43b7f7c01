// Requests for stories, and the names that the node reserves for its own steps.

import { get, type Options } from "./client";
import { PUBLIC_TENANT } from "./streams";
import type { Schema } from "./types";

export type Story = Schema["Story"];
export type Step = Schema["StoryStep"];

/** Event types have a special meaning only in these stores, because any client can use the same types in its own. */
export const JOURNAL_STORE = "626f776c-696e-8000-8000-616374696f6e";
export const APPROVALS_STORE = "626f776c-696e-8000-8000-617070726f76";

/** Adds the organization to a request. Public chain events belong to none. */
export function inOrganization(tenant: string | null | undefined, { signal }: Options = {}): Options {
  return { signal, headers: tenant && tenant !== PUBLIC_TENANT ? { "x-organization-id": tenant } : {} };
}

/** The causes and effects of one step. Other branches of its story are left out. */
export function getBranch(id: string | undefined, tenant: string | undefined, options: Options): Promise<Story> {
  return get("stories/{id}", { id }, inOrganization(tenant, options));
}

export function isJournalEvent(step: Step, eventType: string): boolean {
  return step.store_id === JOURNAL_STORE && step.event_type === eventType;
}

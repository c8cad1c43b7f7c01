// Who acts on approvals here. People decide in their own name; an API key reads, and decides where a workflow says so.

import { get, type Options, person } from "../../api/client";
import { ApiError } from "../../api/error";
import type { ApprovalSchema } from "../../api/types";
import { Absent, type Page, page, type Visit } from "../../frame/page";
import { Select } from "../../ui/forms";
import { type Tenants, tenantsFor } from "../tenant";

/** It also serves as the options of that actor's requests. */
export interface Actor extends Options {
  organization: string;
  headers: Record<string, string>;
  /** The person, if one has signed in. */
  me?: ApprovalSchema["SignedInCaller"];
  /** The organizations of an API key. */
  tenants?: Tenants;
  /** The parameter that links hand on. */
  kept: { tenant_id?: string };
}

interface ActorPage<Data> extends Omit<Page<Data & { who: Actor }>, "load"> {
  load: (who: Actor, visit: Visit) => Promise<Data>;
}

/** A page that loads its data for the actor; it says so where the node serves no approvals. */
export function actorPage<Data extends object>({ load, ...rest }: ActorPage<Data>): Page {
  const loadForActor = async (visit: Visit, former?: unknown) => {
    try {
      // An API key stays with the organization that the page began with.
      const who = (former as { who: Actor } | undefined)?.who ?? (await actorOf(visit));
      return { ...(await load(who, visit)), who };
    } catch (error) {
      const isAbsent = error instanceof ApiError && error.code === "RESOURCE_NOT_FOUND";
      throw isAbsent ? new Absent("Approvals are disabled. Set `approvals.address` to enable them.") : error;
    }
  };
  return page({ ...rest, load: loadForActor });
}

async function actorOf(visit: Visit): Promise<Actor> {
  const { signal } = visit;
  if (person.isOpen) {
    const { data: me } = await get("approvals/auth/me", {}, visit);
    return { signal, me, organization: me.organizationId, headers: {}, kept: {} };
  }
  const tenants = await tenantsFor(visit);
  const { tenant_id } = tenants;
  return { signal, tenants, organization: tenant_id, headers: { "x-organization-id": tenant_id }, kept: { tenant_id } };
}

/** The active people of the organization. */
export async function everyone(who: Actor): Promise<ApprovalSchema["Person"][]> {
  const found: ApprovalSchema["Person"][] = [];
  let cursor: string | undefined;
  do {
    const { data, next } = await get("approvals/users", { limit: 100, cursor }, who);
    found.push(...data);
    cursor = next ?? undefined;
  } while (cursor !== undefined);
  return found.filter((one) => one.isActive);
}

export function PersonSelect({ label, people }: { label: string; people: ApprovalSchema["Person"][] }) {
  return <Select label={label} name="userId" options={people.map((one) => [one.id, one.name] as const)} />;
}

export function actorName({ actor, onBehalfOf }: ApprovalSchema["TrailLine"]): string {
  return onBehalfOf ? `${actor} for ${onBehalfOf}` : actor;
}

/** The roles in a text that separates them by commas or spaces. */
export function rolesOf(text = ""): string[] {
  return text
    .toUpperCase()
    .split(/[\s,]+/)
    .filter((role) => role !== "");
}

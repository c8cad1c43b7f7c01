// Who acts on approvals here. People decide in their own name; an API key reads, and decides where a workflow says so.

import { get, type Options, person } from "../../api/client";
import { ApiError } from "../../api/error";
import type { ApprovalSchema } from "../../api/types";
import { Absent, OtherOrganization, type Page, page, type Visit } from "../../frame/page";
import { Store } from "../../store";
import { Select } from "../../ui/forms";
import { type Tenants, tenantsFor } from "../tenant";
import { type PasskeyList, ResetWarning } from "./PasskeyReset";

const TENANT_ID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i;

/** The person for whom a page was last loaded. */
export const signedInPerson = new Store<ApprovalSchema["SignedInCaller"] | undefined>(undefined);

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

/** What every page of an actor has, in addition to its own data. */
interface ActorData {
  who: Actor;
  /** Those of the person, if one has signed in. */
  ownPasskeys?: PasskeyList;
}

interface ActorPage<Data> extends Omit<Page<Data & ActorData>, "load"> {
  load: (who: Actor, visit: Visit) => Promise<Data>;
}

/** A page that loads its data for the actor; it says so where the node serves no approvals, and warns of a passkey reset. */
export function actorPage<Data extends object>({ load, View, ...rest }: ActorPage<Data>): Page {
  const loadForActor = async (visit: Visit, former?: unknown) => {
    try {
      // An API key stays with the organization that the page began with.
      const who = (former as { who: Actor } | undefined)?.who ?? (await actorOf(visit));
      const [data, passkeys] = await Promise.all([
        load(who, visit),
        who.me && get("approvals/users/{id}/passkeys", { id: who.me.id }, who),
      ]);
      return { ...data, who, ownPasskeys: passkeys?.data };
    } catch (error) {
      const isAbsent = error instanceof ApiError && error.code === "RESOURCE_NOT_FOUND";
      throw isAbsent ? new Absent("Approvals are disabled. Set `approvals.address` to enable them.") : error;
    }
  };
  return page<Data & ActorData>({
    ...rest,
    load: loadForActor,
    View: (props) => (
      <>
        <ResetWarning who={props.data.who} resetsAt={props.data.ownPasskeys?.resetsAt} />
        <View {...props} />
      </>
    ),
  });
}

async function actorOf(visit: Visit): Promise<Actor> {
  const { signal, parameters } = visit;
  // A sign-in link may give the organization's name instead, which only the node can resolve.
  const linked = TENANT_ID.exec(parameters.organization ?? "")?.[0].toLowerCase();
  if (person.isOpen) {
    const { data: me } = await get("approvals/auth/me", {}, visit);
    signedInPerson.set(me);
    if (linked !== undefined && linked !== me.organizationId)
      throw new OtherOrganization(
        `You are signed in as ${me.name}, but this link is for another organization. Sign in to that one.`,
      );
    return { signal, me, organization: me.organizationId, headers: {}, kept: {} };
  }
  const tenants = await tenantsFor({ ...visit, parameters: { tenant_id: parameters.tenant_id ?? linked } });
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

/** The roles as they were typed. The node splits and normalizes them. */
export function rolesOf(text = ""): string[] {
  return text.trim() === "" ? [] : [text];
}

// What the signed-in credential may do in an organization, and the organizations that it can choose from.

import { get, type Options } from "../api/client";
import { allStreams, PUBLIC_TENANT, tenantsOf } from "../api/streams";
import { Field, UUID } from "../ui/forms";

const SUGGESTIONS_MAX = 100;

/** A credential that is restricted to some stores has neither permission for the whole organization. */
export interface Access {
  mayWrite: boolean;
  isAdmin: boolean;
  /** The credential's own organization; undefined if it covers all of them. */
  tenant?: string;
}

export async function loadAccess(options: Options): Promise<Access> {
  const { permissions, store_ids, tenant_id } = await get("/session", {}, options);
  const has = (permission: string): boolean => store_ids.length === 0 && permissions.includes(permission);
  return { mayWrite: has("write") || has("admin"), isAdmin: has("admin"), tenant: tenant_id ?? undefined };
}

/** The organizations with events, most recently written first; undefined if the credential has its own. */
export async function loadOrganizations({ tenant }: Access, options: Options): Promise<string[] | undefined> {
  if (tenant !== undefined) return undefined;
  const known = tenantsOf(await allStreams(options)).filter((id) => id !== PUBLIC_TENANT);
  return known.slice(0, SUGGESTIONS_MAX);
}

export function OrganizationField({ value, known, required }: { value?: string; known?: string[]; required?: boolean }) {
  return <Field label="Organization" name="tenant_id" value={value} suggestions={known} pattern={UUID} required={required} />;
}

// The tenant that a page is about, and the choice of another one.

import { allStreams, tenantsOf } from "../api/streams";
import { Absent, type Visit } from "../frame/page";
import { go, here } from "../frame/place";
import { Select } from "../ui/forms";
import { Id } from "../ui/values";

/** Tenants that can be chosen from a list. */
const TENANTS_MAX = 500;

export interface Tenants {
  tenant_id: string;
  known: string[];
}

/** The tenant of the address, or the one that wrote last; none if no tenant has an event. */
export async function tenantsIfAny(visit: Visit): Promise<Tenants | undefined> {
  const known = tenantsOf(await allStreams(visit)).slice(0, TENANTS_MAX);
  const tenant_id = visit.parameters.tenant_id ?? known[0];
  return tenant_id === undefined ? undefined : { tenant_id, known: [...new Set([tenant_id, ...known])].sort() };
}

export async function tenantsFor(visit: Visit): Promise<Tenants> {
  const tenants = await tenantsIfAny(visit);
  if (tenants === undefined) throw new Absent("No events yet in any tenant that this key can read.");
  return tenants;
}

export function TenantChoice({ tenants }: { tenants?: Tenants }) {
  if (tenants === undefined) return null;
  if (tenants.known.length === 1)
    return (
      <p>
        Tenant <Id of={tenants.tenant_id} />
      </p>
    );
  return (
    <form class="fields">
      <Select
        label="Tenant"
        name="tenant_id"
        options={tenants.known}
        value={tenants.tenant_id}
        onChange={(tenant_id) => go(here().name, { tenant_id })}
      />
    </form>
  );
}

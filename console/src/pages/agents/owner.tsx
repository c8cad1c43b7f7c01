// The organization that owns what is made on a page. Only a credential for several organizations must name it.

import { get, type Options } from "../../api/client";
import { allStreams, tenantsOf } from "../../api/streams";
import { Field, UUID, type Values } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";

const EVERY_TENANT = "00000000-0000-0000-0000-000000000000";
const LISTED_MAX = 100;

export function ownerOf({ organization }: Values): Options {
  return { headers: organization ? { "x-organization-id": organization } : {} };
}

/** The organizations to choose from; `undefined` if the credential has its own. */
export async function ownersOf(options: Options): Promise<string[] | undefined> {
  if ((await get("/session", {}, options)).tenant_id != null) return undefined;
  const [agents, streams] = await Promise.all([get("agents", { limit: LISTED_MAX }, options), allStreams(options)]);
  const known = tenantsOf([...agents.data, ...streams]).filter((tenant) => tenant !== EVERY_TENANT);
  return known.length > 0 ? known.slice(0, LISTED_MAX) : [newId()];
}

export function OwnerField({ owners }: { owners?: string[] }) {
  return owners ? (
    <Field label="Organization" name="organization" value={owners[0]} required pattern={UUID} suggestions={owners} />
  ) : null;
}

/** A form that appears once the organizations are known. */
export function WithOwners({ children }: { children: (owners?: string[]) => preact.ComponentChildren }) {
  return <Loaded load={ownersOf}>{children}</Loaded>;
}

/** The id of an organization that nothing belongs to yet. Over plain http there is no `crypto.randomUUID`. */
function newId(): string {
  const digits = [...crypto.getRandomValues(new Uint8Array(30))].map((byte) => (byte % 16).toString(16)).join("");
  return digits.replace(/^(.{8})(.{4})(.{3})(.{3})(.{12})$/, "$1-$2-4$3-8$4-$5");
}

// Inbound sources: the list with a form for a new one, and one source with its URL, settings and secret.

import { address, get, type Options, put, remove } from "../../api/client";
import { base } from "../../api/connection";
import { inOrganization } from "../../api/stories";
import type { Schema } from "../../api/types";
import { Absent, page, reload, type Visit } from "../../frame/page";
import { go } from "../../frame/place";
import { shell } from "../../ui/format";
import { Action, confirmed, Field, Filters, Form, requireUnchanged, Select, UUID, type Values } from "../../ui/forms";
import { Facts, Table } from "../../ui/lists";
import { CommandLine, Copyable, Empty, Folded, Heading, Id, Link } from "../../ui/values";
import { loadAccess, loadOrganizations, OrganizationField } from "../access";

type Source = Schema["InboundSource"];

const FORMATS = [
  ["cloudevents", "CloudEvents"],
  ["standard_webhooks", "Standard Webhooks"],
  ["github", "GitHub"],
  ["stripe", "Stripe"],
] as const;
const SECRET_BYTES = 33;

const formatOf = ({ format }: Source): string => FORMATS.find(([key]) => key === format)?.[1] ?? format;
const urlOf = ({ path }: Source): string => new URL(path.slice(1), base()).href;

async function listSources(tenant: string, options?: Options): Promise<Source[]> {
  return (await get("inbound-sources", {}, inOrganization(tenant, options))).data;
}

async function load(visit: Visit) {
  const access = await loadAccess(visit);
  const organizations = await loadOrganizations(access, visit);
  const tenant = access.tenant ?? visit.parameters.tenant_id ?? organizations?.[0];
  return { access, organizations, tenant, list: tenant === undefined ? [] : await listSources(tenant, visit) };
}

/** Stores a source unless it differs from `expected`, and shows a generated secret once. The API has no conditional write. */
async function store(tenant: string, expected: Source | undefined, { name = "", format = "", store_id, secret }: Values) {
  if (secret === undefined && format === "stripe") throw new Error("Enter the signing secret from Stripe's dashboard.");
  const current = (await listSources(tenant)).find((source) => source.name === name);
  if (current && !expected) throw new Error("A source with this name already exists.");
  requireUnchanged(expected, current);
  // Standard Webhooks requires this form, and the other formats accept it.
  const used = secret ?? `whsec_${btoa(String.fromCharCode(...crypto.getRandomValues(new Uint8Array(SECRET_BYTES))))}`;
  const { data } = await put("inbound-sources/{name}", { name }, { format, store_id, secret: used }, inOrganization(tenant));
  await reload();
  return (
    <div class="notice">
      <p>Saved. The sender posts to this URL:</p>
      <Copyable text={urlOf(data)} />
      {secret === undefined && (
        <>
          <p>Give the sender this secret. It is shown only once.</p>
          <Copyable text={used} />
        </>
      )}
    </div>
  );
}

function SecretField({ label, required }: { label: string; required?: boolean }) {
  return <Field label={label} name="secret" type="password" autoComplete="new-password" minLength={16} required={required} />;
}

function SourcesCommand({ tenant = "UUID" }: { tenant?: string }) {
  return (
    <CommandLine
      command={shell`bowline inbound list --organization ${tenant}`}
      url={address("inbound-sources")}
      headers={inOrganization(tenant).headers}
    />
  );
}

export const sources = page({
  title: "Inbound sources",
  load,
  View: ({ data: { access, organizations, tenant, list } }) => (
    <>
      <Heading text="Inbound sources" />
      {organizations && (
        <Filters to="sources">
          <OrganizationField value={tenant} known={organizations} required />
        </Filters>
      )}
      {tenant !== undefined && access.isAdmin && (
        <Folded summary="New source">
          <Form
            stacked
            actions={{ "Create source": (values, _, form) => store(tenant, undefined, values).then(resetting(form)) }}
          >
            <Field label="Name (letters, digits, _ or -)" name="name" pattern="[A-Za-z0-9_\-]{1,64}" required />
            <Select label="Format" name="format" options={FORMATS} value="cloudevents" />
            <SecretField label="Secret (empty to generate one)" />
            <Field label="Store (empty for a new one)" name="store_id" pattern={UUID} />
          </Form>
        </Folded>
      )}
      {tenant === undefined ? (
        <Empty>Enter an organization's ID to see its sources.</Empty>
      ) : (
        <Table
          caption="Inbound sources"
          rows={list}
          empty="No inbound sources. A source turns the webhooks of another system into signed events."
          columns={{
            Name: ({ name }) => (
              <Link to="source" with={{ name, tenant_id: tenant }}>
                {name}
              </Link>
            ),
            Format: formatOf,
            Store: ({ store_id }) => <Id of={store_id} />,
          }}
        />
      )}
      <SourcesCommand tenant={tenant} />
    </>
  ),
});

/** Clears a form once it has been saved, so that no secret stays in it. */
function resetting(form: HTMLFormElement): <T>(result: T) => T {
  return (result) => {
    form.reset();
    return result;
  };
}

export const source = page({
  title: "Inbound source",
  async load(visit) {
    const { access, list } = await load(visit);
    const found = list.find(({ name }) => name === visit.parameters.name);
    if (found === undefined) throw new Absent("This organization has no inbound source with that name.");
    return { access, found };
  },
  View({ data: { access, found } }) {
    const { name, format, store_id, organization_id: tenant_id } = found;
    const rotate = async ({ secret }: Values, _: unknown, form: HTMLFormElement) => {
      const cost = "The current secret stops working at once. Messages are rejected until the sender has the new one.";
      if (!(await confirmed("Rotate the secret?", cost, "Rotate"))) return;
      return store(tenant_id, found, { name, format, secret }).then(resetting(form));
    };
    const edit = async (values: Values, _: unknown, form: HTMLFormElement) => {
      const result = await store(tenant_id, found, { ...values, name });
      (form.elements.namedItem("secret") as HTMLInputElement).value = "";
      return result;
    };
    const erase = async (): Promise<void> => {
      if (!(await confirmed(`Delete the source ${name}?`, "Further messages are rejected. Its events remain.", "Delete"))) return;
      await remove("inbound-sources/{name}", { name }, inOrganization(tenant_id));
      go("sources", { tenant_id });
    };
    return (
      <>
        <Heading text={`Inbound source ${name}`} />
        <Facts
          of={{
            Format: formatOf(found),
            Store: <Id of={store_id} />,
            Agent: <Id of={found.agent_id} />,
            Organization: <Id of={tenant_id} />,
          }}
        />
        <Copyable text={urlOf(found)} />
        <div class="actions">
          <Link to="events" with={{ tenant_id, store_id }}>
            Received events
          </Link>
          {access.isAdmin && <Action text="Delete…" dangerous run={erase} />}
        </div>
        {access.isAdmin && (
          <>
            <h2>Secret</h2>
            <Form label="Secret" actions={{ "Rotate secret…": rotate }}>
              <SecretField label="New secret (empty to generate one)" />
            </Form>
            <h2>Settings</h2>
            <p class="quiet">Saving also replaces the secret. Enter the current one to keep it.</p>
            <Form stacked label="Settings" actions={{ Save: edit }}>
              <Select label="Format" name="format" options={FORMATS} value={format} />
              <Field label="Store" name="store_id" value={store_id} pattern={UUID} required />
              <SecretField label="Sender's secret" required />
            </Form>
          </>
        )}
        <SourcesCommand tenant={tenant_id} />
      </>
    );
  },
});

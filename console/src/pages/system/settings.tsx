// For administrators: a tenant's API keys, who changed what, and the node's limits and settings in force.

import { address, get, post, remove } from "../../api/client";
import type { Schema } from "../../api/types";
import { page, reload } from "../../frame/page";
import { count, momentOf, shell } from "../../ui/format";
import { Action, confirmed, DIGITS, Field, Form, Select, UUID, type Values } from "../../ui/forms";
import { Commas, Facts, Pages, Table } from "../../ui/lists";
import { CommandLine, Copyable, Empty, Folded, Heading, Id, Json, State, Time } from "../../ui/values";
import { TenantChoice, tenantsFor, tenantsIfAny } from "../tenant";

const PAGE = 50;
const RIGHTS = [
  ["read", "read"],
  ["write", "read and write"],
  ["admin", "administrate the tenant"],
] as const;

const storesOf = ({ store_ids }: { store_ids: string[] }) =>
  store_ids.length === 0 ? "all" : <Commas of={store_ids} each={(one) => <Id of={one} />} />;

export const settings = page({
  title: "Settings",
  async load(visit) {
    const [tenants, who] = await Promise.all([tenantsIfAny(visit), get("/session", {}, visit)]);
    const query = { tenant_id: tenants?.tenant_id, cursor: visit.parameters.cursor, limit: PAGE };
    return {
      tenants,
      who,
      query,
      keys: tenants && who.permissions.includes("admin") ? await get("api-keys", query, visit) : undefined,
    };
  },
  View: ({ data: { tenants, who, query, keys } }) => (
    <>
      <Heading text="Settings" />
      <Facts
        of={{
          "You are": who.name,
          Tenant: who.tenant_id ? <Id of={who.tenant_id} /> : "all",
          "You may": who.permissions.join(", "),
          Stores: storesOf(who),
          Until: who.expires_at && <Time at={who.expires_at} />,
        }}
      />
      <h2>API keys</h2>
      <TenantChoice tenants={tenants} />
      {keys === undefined && (
        <Empty>{tenants ? "Only an administrator of the tenant sees its API keys." : "No tenant has an event yet."}</Empty>
      )}
      {keys && (
        <>
          <Table
            caption="API keys, the oldest first"
            rows={keys.data}
            keyOf={(key) => key.key_prefix}
            empty="The tenant has no API key."
            columns={{
              Key: (key) => <Id of={key.key_prefix} length={16} />,
              Status: (key) => <State is={key.status} />,
              May: (key) => key.permissions.join(", "),
              Stores: storesOf,
              Agent: (key) => <Id of={key.agent_id} />,
              "A minute": (key) => (key.rate_limit == null ? "as the tenant" : count(key.rate_limit)),
              Made: (key) => <Time at={key.created_at} />,
              Until: (key) => ((key.revoked_at ?? key.expires_at) ? <Time at={key.revoked_at ?? key.expires_at} /> : "no end"),
              Actions: (key) => (key.active ? <Action text="Revoke…" dangerous run={() => revoke(key)} /> : "none"),
            }}
          />
          <Pages to="settings" parameters={{ tenant_id: query.tenant_id, cursor: query.cursor }} next={keys.next} />
          <Folded summary="Make an API key">
            <p class="quiet">It can do no more than your own credential, and ends with it.</p>
            <Form actions={{ "Make the key": (values) => make(query.tenant_id, values) }}>
              <Field label="Agent" name="agent" required pattern={UUID} placeholder="its id" />
              <Select label="It may" name="rights" options={RIGHTS} value="read" />
              <Field label="Stores, with commas; all if empty" name="stores" />
              <Field label="Requests a minute" name="rate" placeholder="as the tenant" {...DIGITS} />
              <Field label="Until" name="until" type="datetime-local" />
            </Form>
          </Folded>
        </>
      )}
      <CommandLine
        command={shell`bowline api-keys list --tenant ${query.tenant_id ?? "UUID"}`}
        url={address("api-keys", query)}
      />
    </>
  ),
});

async function make(tenantId: string | undefined, { agent, rights, stores = "", rate, until }: Values) {
  const { apiKey } = await post(
    "agents/{agent_id}/api-keys",
    { agent_id: agent },
    {
      tenantId,
      readOnly: rights === "read",
      admin: rights === "admin",
      storeIds: stores.split(/[\s,]+/).filter((one) => one !== ""),
      rateLimit: rate ? Number(rate) : undefined,
      expiresAt: until && momentOf(until).toISOString(),
    },
  );
  await reload();
  return (
    <>
      <p>This is the only time that the key is shown.</p>
      <Copyable text={apiKey} />
    </>
  );
}

async function revoke({ key_prefix, tenant_id }: Schema["ApiKey"]) {
  const cost =
    "Programs that use it are refused at once, for ever, and people who signed in with it are signed out. Keys that were made with it are revoked, too.";
  if (!(await confirmed(`Revoke the API key ${key_prefix}?`, cost, "Revoke"))) return;
  await remove("api-keys/{key_prefix}", { key_prefix, tenant_id });
  await reload();
}

export const audit = page({
  title: "Audit log",
  async load(visit) {
    const tenants = await tenantsFor(visit);
    const query = { tenant_id: tenants.tenant_id, cursor: visit.parameters.cursor, limit: PAGE };
    return { tenants, query, list: await get("audit-log", query, visit) };
  },
  View: ({ data: { tenants, query, list } }) => (
    <>
      <Heading text="Audit log" />
      <p>Changes over the API, with the credential that made each.</p>
      <TenantChoice tenants={tenants} />
      <Table
        caption="Actions, the newest first"
        rows={list.data}
        empty="No action is recorded."
        columns={{
          When: (one) => <Time at={one.acted_at} />,
          By: (one) => one.actor,
          Action: (one) => one.action,
          Subject: (one) => <Id of={one.subject} length={36} />,
        }}
      />
      <Pages to="audit" parameters={{ tenant_id: query.tenant_id, cursor: query.cursor }} next={list.next} />
      <CommandLine command={shell`bowline audit-log --tenant ${query.tenant_id}`} url={address("audit-log", query)} />
    </>
  ),
});

export const configuration = page({
  title: "Configuration",
  load: (visit) => Promise.all([get("/health/detailed", {}, visit), get("/health/settings", {}, visit)]),
  View: ({ data: [{ listen, limits, store, sequencer }, inForce] }) => (
    <>
      <Heading text="Configuration in force" />
      <Facts
        of={{
          "Listens on": listen.address,
          Credentials: listen.auth,
          Store: `${store.engine}, schema ${store.schema_version}`,
          Sequencer: <Id of={sequencer.sequencer_id} />,
          [`Its key, version ${sequencer.key_version}`]: <Id of={sequencer.public_key} length={14} />,
        }}
      />
      <div class="columns">
        <div>
          <h2>Limits</h2>
          <Table
            caption="Limits, as line.limits of the settings names them"
            rows={Object.entries(limits)}
            columns={{ Limit: ([name]) => name, Value: ([, value]) => count(value) }}
          />
        </div>
        <div>
          <h2>All settings</h2>
          <Json value={inForce.settings} name="settings" />
        </div>
      </div>
      <CommandLine command="bowline config dump" url={address("/health/settings")} />
    </>
  ),
});

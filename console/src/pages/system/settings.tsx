// For administrators: a tenant's API keys, who changed what, and the node's limits and settings in force.

import { address, get, post, remove } from "../../api/client";
import { isObject } from "../../api/json";
import type { Schema } from "../../api/types";
import { page, reload } from "../../frame/page";
import { count, momentOf, shell } from "../../ui/format";
import { Action, confirmed, DIGITS, Field, Form, Select, UUID, type Values } from "../../ui/forms";
import { Commas, Facts, Pages, Table } from "../../ui/lists";
import { CommandLine, Copyable, Empty, Folded, Heading, Id, Json, Link, State, Time } from "../../ui/values";
import { TenantChoice, tenantsIfAny } from "../tenant";

const PAGE = 50;
const RIGHTS = [
  ["read", "read"],
  ["call", "call named actions only"],
  ["write", "read and write"],
  ["admin", "tenant admin"],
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
          "Signed in as": who.name,
          Tenant: who.tenant_id ? <Id of={who.tenant_id} /> : "all",
          Permissions: who.permissions.join(", "),
          Stores: storesOf(who),
          Expires: who.expires_at && <Time at={who.expires_at} />,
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
            caption="API keys, oldest first"
            rows={keys.data}
            keyOf={(key) => key.key_prefix}
            empty="No API keys."
            columns={{
              Key: (key) => <Id of={key.key_prefix} length={16} />,
              Status: (key) => <State is={key.status} />,
              Permissions: (key) => key.permissions.join(", "),
              Stores: storesOf,
              Agent: (key) => <Id of={key.agent_id} />,
              "Requests per minute": (key) => (key.rate_limit == null ? "tenant default" : count(key.rate_limit)),
              Created: (key) => <Time at={key.created_at} />,
              Expires: (key) =>
                (key.revoked_at ?? key.expires_at) ? <Time at={key.revoked_at ?? key.expires_at} /> : "no expiry",
              Actions: (key) => (key.active ? <Action text="Revoke…" dangerous run={() => revoke(key)} /> : "none"),
            }}
          />
          <Pages to="settings" parameters={{ tenant_id: query.tenant_id, cursor: query.cursor }} next={keys.next} />
          <Folded summary="Create an API key">
            <p class="quiet">The new key cannot have more permissions or a longer lifetime than your own.</p>
            <Form actions={{ "Create key": (values) => make(query.tenant_id, values) }}>
              <Field label="Agent" name="agent" required pattern={UUID} placeholder="agent ID" />
              <Select label="Permissions" name="rights" options={RIGHTS} value="read" />
              <Field label="Stores (comma-separated; empty for all)" name="stores" />
              <Field label="Requests per minute" name="rate" placeholder="tenant default" {...DIGITS} />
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
      callOnly: rights === "call",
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
  const cost = "The key stops working immediately and permanently. Its sessions end, and keys created with it are also revoked.";
  if (!(await confirmed(`Revoke the API key ${key_prefix}?`, cost, "Revoke"))) return;
  await remove("api-keys/{key_prefix}", { key_prefix, tenant_id });
  await reload();
}

/** The tenant of an action that concerns no organization. */
const WHOLE_NODE = "00000000-0000-0000-0000-000000000000";

export const audit = page({
  title: "Audit log",
  async load(visit) {
    const query = { tenant_id: visit.parameters.tenant_id, cursor: visit.parameters.cursor, limit: PAGE };
    return { query, list: await get("audit-log", query, visit) };
  },
  View: ({ data: { query, list } }) => (
    <>
      <Heading text="Audit log" />
      <p>Changes made through the API, and who made them.</p>
      {query.tenant_id && (
        <p>
          Only tenant <Id of={query.tenant_id} />. <Link to="audit">Show all actions</Link>
        </p>
      )}
      <Table
        caption="Actions, newest first"
        rows={list.data}
        empty="No action is recorded."
        columns={{
          Time: (one) => <Time at={one.acted_at} />,
          By: (one) => one.actor,
          Action: (one) => one.action,
          Subject: (one) => <Id of={one.subject} length={36} />,
          Tenant: ({ tenant_id }) =>
            tenant_id === WHOLE_NODE ? (
              "The whole node"
            ) : (
              <Link to="audit" with={{ tenant_id }}>
                {tenant_id.slice(0, 8)}
              </Link>
            ),
        }}
      />
      <Pages to="audit" parameters={{ tenant_id: query.tenant_id, cursor: query.cursor }} next={list.next} />
      <CommandLine
        command={query.tenant_id ? shell`bowline audit-log --tenant ${query.tenant_id}` : shell`bowline audit-log`}
        url={address("audit-log", query)}
      />
    </>
  ),
});

export const configuration = page({
  title: "Configuration",
  load: (visit) => Promise.all([get("/health/detailed", {}, visit), get("/health/settings", {}, visit)]),
  View: ({ data: [{ listen, limits, store, sequencer }, inForce] }) => (
    <>
      <Heading text="Effective configuration" />
      <Facts
        of={{
          "Listen address": listen.address,
          Credentials: listen.auth,
          Store: `${store.engine}, schema ${store.schema_version}`,
          Sequencer: <Id of={sequencer.sequencer_id} />,
          [`Sequencer key, version ${sequencer.key_version}`]: <Id of={sequencer.public_key} length={14} />,
        }}
      />
      <div class="columns">
        <div>
          <h2>Limits</h2>
          <Table
            caption="Settings under line.limits"
            rows={Object.entries(limits)}
            columns={{ Limit: ([name]) => name, Value: ([, value]) => count(value) }}
          />
        </div>
        <div>
          <h2>All settings</h2>
          <p class="quiet">Settings without a value are omitted.</p>
          <Json value={withoutUnset(inForce.settings)} name="settings" />
        </div>
      </div>
      <CommandLine command="bowline config dump" url={address("/health/settings")} />
    </>
  ),
});

function withoutUnset(settings: unknown): unknown {
  if (Array.isArray(settings)) return settings.map(withoutUnset);
  if (!isObject(settings)) return settings;
  const present = Object.entries(settings).filter(([, value]) => value !== null);
  return Object.fromEntries(present.map(([name, value]) => [name, withoutUnset(value)]));
}

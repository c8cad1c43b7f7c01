// What a tenant has registered: its agents' keys, and the schemas of its events' payloads.

import { address, get } from "../../api/client";
import { writeExact } from "../../api/json";
import type { Schema } from "../../api/types";
import { page } from "../../frame/page";
import { shell } from "../../ui/format";
import { Filters, Select } from "../../ui/forms";
import { Facts, Pages, Table } from "../../ui/lists";
import { CommandLine, Empty, Heading, Id, Json, Link, State, Time } from "../../ui/values";
import { TenantChoice, tenantsFor } from "../tenant";
import { differences } from "./differences";

const PAGE = 50;

export const keys = page({
  title: "Agent keys",
  async load(visit) {
    const tenants = await tenantsFor(visit);
    const query = { tenant_id: tenants.tenant_id, cursor: visit.parameters.cursor, limit: PAGE };
    return { tenants, query, list: await get("agents/keys", query, visit) };
  },
  View: ({ data: { tenants, query, list } }) => (
    <>
      <Heading text="Agent keys" />
      <TenantChoice tenants={tenants} />
      <Table
        caption="Agent keys, oldest first"
        rows={list.data}
        empty="No agent keys."
        columns={{
          Agent: (key) => <Id of={key.agent_id} />,
          Key: (key) => key.key_id,
          Status: (key) => (
            <>
              <State is={key.status} /> {key.revoked_reason}
            </>
          ),
          "Public key": (key) => <Id of={key.public_key} length={14} />,
          "Valid from": (key) => <Time at={key.valid_from ?? key.created_at} />,
          Expires: (key) => ((key.revoked_at ?? key.valid_to) ? <Time at={key.revoked_at ?? key.valid_to} /> : "no expiry"),
        }}
      />
      <Pages to="keys" parameters={{ tenant_id: query.tenant_id, cursor: query.cursor }} next={list.next} />
      <CommandLine command={shell`bowline keys list --tenant ${query.tenant_id}`} url={address("agents/keys", query)} />
    </>
  ),
});

export const schemas = page({
  title: "Schemas",
  async load(visit) {
    const tenants = await tenantsFor(visit);
    const query = { tenant_id: tenants.tenant_id, cursor: visit.parameters.cursor, limit: PAGE };
    return { tenants, query, list: await get("schemas", query, visit) };
  },
  View: ({ data: { tenants, query, list } }) => (
    <>
      <Heading text="Schemas" />
      <TenantChoice tenants={tenants} />
      <Table
        caption="Schemas by event type"
        rows={list.schemas}
        empty="No schemas. Any payload is accepted."
        columns={{
          "Event type": (one) => (
            <Link to="schema" with={{ id: one.id }}>
              {one.eventType}
            </Link>
          ),
          Version: (one) => one.version,
          Status: (one) => <State is={one.status} />,
          Compatibility: (one) => one.compatibility,
          Registered: (one) => <Time at={one.createdAt} />,
        }}
      />
      <Pages to="schemas" parameters={{ tenant_id: query.tenant_id, cursor: query.cursor }} next={list.next} />
      <CommandLine command={shell`bowline schemas list --tenant ${query.tenant_id}`} url={address("schemas", query)} />
    </>
  ),
});

export const schema = page({
  title: "Schema",
  async load(visit) {
    const found = await get("schemas/{schema_id}", { schema_id: visit.parameters.id }, visit);
    const { schemas: all } = await get(
      "schemas/event-type/{event_type}",
      { event_type: found.eventType, tenant_id: found.tenantId },
      visit,
    );
    return { found, others: all.filter((one) => one.id !== found.id).sort((left, right) => right.version - left.version) };
  },
  View({ data: { found, others }, parameters }) {
    const compared =
      others.find((one) => one.id === parameters.with) ?? others.find((one) => one.version < found.version) ?? others[0];
    return (
      <>
        <Heading text={`${found.eventType} version ${found.version}`} />
        <Facts
          of={{
            Status: <State is={found.status} />,
            Compatibility: found.compatibility,
            Description: found.description,
            Registered: <Time at={found.createdAt} />,
            Changed: <Time at={found.updatedAt} />,
            By: found.createdBy && <Id of={found.createdBy} />,
            Schema: <Id of={found.id} />,
            Tenant: <Id of={found.tenantId} />,
          }}
        />
        <Json value={found.schemaJson} name="schema" />
        <h2>Versions</h2>
        {compared ? <Comparison {...{ found, compared, others }} /> : <Empty>This is the only version.</Empty>}
        <p>
          <Link to="schemas" with={{ tenant_id: found.tenantId }}>
            All schemas of the tenant
          </Link>
        </p>
        <CommandLine
          command={shell`bowline schemas show ${found.id}`}
          url={address("schemas/{schema_id}", { schema_id: found.id })}
        />
      </>
    );
  },
});

type Version = Schema["SchemaAnswer"];

/** What the shown version changed against another one, the older of the two first. */
function Comparison({ found, compared, others }: { found: Version; compared: Version; others: Version[] }) {
  const [older, newer] = compared.version < found.version ? [compared, found] : [found, compared];
  const shown = (value: unknown) => (value === undefined ? "none" : <code>{writeExact(value)}</code>);
  return (
    <>
      <Filters to="schema" kept={{ id: found.id }}>
        <Select
          label="Compare with"
          name="with"
          options={others.map((one) => [one.id, `version ${one.version}, ${one.status}`] as const)}
          value={compared.id}
        />
      </Filters>
      <Table
        caption="Differences"
        rows={differences(older.schemaJson, newer.schemaJson)}
        empty="No differences."
        columns={{
          Path: (one) => one.place,
          [`Version ${older.version}`]: (one) => shown(one.before),
          [`Version ${newer.version}`]: (one) => shown(one.after),
        }}
      />
      <p>
        <Link to="schema" with={{ id: compared.id }}>
          View version {compared.version}
        </Link>
      </p>
    </>
  );
}

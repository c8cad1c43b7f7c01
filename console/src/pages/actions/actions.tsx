// Named actions: an organization's definitions and calls, and one action with its callers.
//
// Definitions are read-only here, because they belong in the file that `bowline apply` reads.

import { address, get } from "../../api/client";
import { inOrganization } from "../../api/stories";
import type { Schema } from "../../api/types";
import { Absent, page, type Visit } from "../../frame/page";
import { count, shell } from "../../ui/format";
import { Filters, Select } from "../../ui/forms";
import { Commas, Facts, Pages, Table } from "../../ui/lists";
import { CommandLine, Folded, Heading, Json, Link } from "../../ui/values";
import { loadAccess, loadOrganizations, OrganizationField } from "../access";
import { CALL_STATES, Caller, CallTable } from "./CallTable";

type NamedAction = Schema["NamedAction"];

const PAGE = 20;
const STATE_CHOICES = ["", ...Object.entries(CALL_STATES).map(([state, [text]]) => [state, text] as const)];

/** The organization of the address or the credential, or else the one that wrote last. */
export async function loadOrganization(visit: Visit) {
  const access = await loadAccess(visit);
  const organizations = await loadOrganizations(access, visit);
  const tenant = visit.parameters.tenant_id ?? access.tenant ?? organizations?.[0];
  return { access, organizations, tenant };
}

export function requireOrganization(tenant: string | undefined): string {
  if (tenant === undefined) throw new Absent("The address names no organization. Open the page from the list of actions.");
  return tenant;
}

function approvalOf({ approval }: NamedAction): string {
  if (!approval) return "None";
  const who = approval.role ? `${approval.quorum ?? 1} of ${approval.role}` : `Workflow ${approval.workflow}`;
  return `${who}, ${approval.when == null ? "for every call" : "if its condition holds"}`;
}

function destinationOf({ action_type, config }: NamedAction): string {
  const { method = "POST", url, server_url, command, tool_name } = config;
  if (action_type === "rest") return `${String(method).toUpperCase()} ${url}`;
  return action_type === "mcp" ? `${tool_name} on ${server_url ?? command}` : action_type;
}

function Callers({ of: { callers, clients = {} } }: { of: NamedAction }) {
  const nameOf = (caller: string) => Object.keys(clients).find((name) => `client:${clients[name]}` === caller);
  if (callers.length === 0) return <>Nobody</>;
  return <Commas of={callers} each={(caller) => <Caller caller={caller} name={nameOf(caller)} />} />;
}

export const actions = page({
  title: "Actions",
  everySecs: 5,
  async load(visit) {
    const { organizations, tenant } = await loadOrganization(visit);
    if (tenant === undefined) return { organizations, tenant, definitions: [], calls: undefined };
    const { state, cursor } = visit.parameters;
    const options = inOrganization(tenant, visit);
    const [definitions, calls] = await Promise.all([
      get("actions", {}, options),
      get("calls", { state, cursor, limit: PAGE }, options),
    ]);
    return { organizations, tenant, definitions: definitions.data, calls };
  },
  View: ({ data: { organizations, tenant, definitions, calls }, parameters }) => (
    <>
      <Heading text="Actions" />
      {organizations && (
        <Filters to="actions">
          <OrganizationField value={tenant} known={organizations} required />
        </Filters>
      )}
      <Table<NamedAction>
        caption="Named actions"
        rows={definitions}
        keyOf={({ name }) => name}
        empty="No named actions yet. `bowline init DIR` writes an example, and `bowline apply` defines it."
        columns={{
          Action: ({ name }) => (
            <Link to="action" with={{ name, tenant_id: tenant }}>
              {name}
            </Link>
          ),
          Destination: destinationOf,
          Approval: approvalOf,
          Callers: (one) => <Callers of={one} />,
        }}
      />
      {tenant && calls && (
        <>
          <h2>Calls</h2>
          <Filters to="actions" kept={{ tenant_id: tenant }}>
            <Select label="State" name="state" options={STATE_CHOICES} value={parameters.state} />
          </Filters>
          <CallTable calls={calls.data} tenant={tenant} empty={parameters.state ? "No calls in this state." : "No calls yet."} />
          <Pages to="actions" parameters={parameters} next={calls.next} />
        </>
      )}
      <CommandLine
        command={shell`bowline actions list --organization ${tenant ?? "UUID"}`}
        url={address("actions")}
        headers={inOrganization(tenant ?? "UUID").headers}
      />
    </>
  ),
});

export const action = page({
  title: "Action",
  everySecs: 5,
  async load(visit) {
    const { name, cursor } = visit.parameters;
    const tenant = requireOrganization((await loadOrganization(visit)).tenant);
    const options = inOrganization(tenant, visit);
    const [found, calls] = await Promise.all([
      get("actions/{name}", { name }, options),
      get("calls", { action: name, cursor, limit: PAGE }, options),
    ]);
    return { tenant, found: found.data, calls };
  },
  View: ({ data: { tenant, found, calls }, parameters }) => (
    <>
      <Heading text={found.name} />
      {found.description && <p>{found.description}</p>}
      <p>
        <code>{destinationOf(found)}</code>
      </p>
      {found.approval && !found.secrets && (
        <p class="notice">Approvers see the arguments but not the request, because this action does not declare its secrets.</p>
      )}
      <Facts
        of={{
          Approval: approvalOf(found),
          "Requests expire after": found.approval?.expires,
          Callers: <Callers of={found} />,
          Secrets: Object.keys(found.secrets ?? {}).join(", "),
          "Sent again after a timeout": found.idempotent ? `Within ${count(found.idempotency_window_secs)} seconds` : "Never",
        }}
      />
      {found.approval?.when != null && (
        <Folded summary="Condition for approval">
          <Json value={found.approval.when} name="condition" />
        </Folded>
      )}
      <Folded summary="Settings">
        <Json value={found.config} name="settings" />
      </Folded>
      {found.input_schema && (
        <Folded summary="Schema of the arguments">
          <Json value={found.input_schema} name="schema" />
        </Folded>
      )}
      <h2>Calls</h2>
      <CallTable calls={calls.data} tenant={tenant} empty="No calls yet." />
      <Pages to="action" parameters={parameters} next={calls.next} />
      <CommandLine
        command={shell`bowline actions show ${found.name} --organization ${tenant}`}
        url={address("actions/{name}", { name: found.name })}
        headers={inOrganization(tenant).headers}
      />
    </>
  ),
});

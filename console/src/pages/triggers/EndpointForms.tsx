// The forms that create, edit and delete an endpoint, and rotate its signing secret.

import { useState } from "preact/hooks";
import { get, post, put, remove } from "../../api/client";
import { isObject, parseExact, writeExact } from "../../api/json";
import { inOrganization } from "../../api/stories";
import type { Schema } from "../../api/types";
import { reload } from "../../frame/page";
import { go } from "../../frame/place";
import { Action, Checkbox, confirmed, Dialog, Field, Form, Select, TextArea, type Values } from "../../ui/forms";
import { Copyable, Folded, Link } from "../../ui/values";
import { OrganizationField } from "../access";

type Endpoint = Schema["WebhookEndpoint"];

const OVERLAPS = [
  ["86400", "for a day"],
  ["3600", "for an hour"],
  ["0", "no longer (after a leak)"],
] as const;

function EndpointFields({ endpoint }: { endpoint?: Endpoint }) {
  const { url, signing_secrets: _secrets, old_secrets_until: _overlap, ...settings } = endpoint?.config ?? {};
  return (
    <>
      <Field label="Name" name="name" value={endpoint?.name} required />
      <Field label="URL" name="url" value={url as string | undefined} inputMode="url" required />
      <Field
        label={endpoint ? "Signing secret (empty to keep it)" : "Signing secret (empty to generate one)"}
        name="secret"
        type="password"
        autoComplete="new-password"
      />
      <Field label="Event types (comma-separated)" name="types" value={endpoint?.event_types.join(", ")} placeholder="order.*" />
      <Field label="Description" name="description" value={endpoint?.description} />
      <TextArea
        label="Other settings (JSON)"
        name="settings"
        value={Object.keys(settings).length > 0 ? writeExact(settings, 2) : ""}
        hint="For example headers, retry_secs or rate_limit_per_minute."
      />
      <Checkbox label="Enabled" name="enabled" checked={endpoint?.enabled ?? true} />
    </>
  );
}

function definitionOf({ name = "", url, secret, types = "", description = "", settings = "{}", enabled }: Values) {
  const event_types = types.split(",").flatMap((type) => type.trim() || []);
  return {
    name,
    description,
    event_types,
    enabled: enabled !== undefined,
    config: { ...settingsOf(settings), url, ...(secret && { signing_secrets: [secret] }) },
  };
}

function settingsOf(text: string): Record<string, unknown> {
  try {
    const settings = parseExact(text);
    if (isObject(settings)) return settings;
  } catch {
    // Reported below, like any other value that is not an object.
  }
  throw new Error('Other settings must be a JSON object, such as {"retry_secs": [5, 60]}.');
}

function NewSecret({ secret }: { secret?: string | null }) {
  return secret ? (
    <>
      <p>Give the receiver this signing secret. It is shown only once.</p>
      <Copyable text={secret} />
    </>
  ) : null;
}

/** `organizations` is undefined if the credential has its own. */
export function NewEndpoint({ organizations }: { organizations?: string[] }) {
  const create = async (values: Values, _: unknown, form: HTMLFormElement) => {
    const { data } = await post("endpoints", {}, definitionOf(values), inOrganization(values.tenant_id));
    form.reset();
    await reload();
    return (
      <div class="notice">
        <p>
          Created{" "}
          <Link to="endpoint" with={{ id: data.id }}>
            {data.name}
          </Link>
          .
        </p>
        <NewSecret secret={data.signing_secret} />
      </div>
    );
  };
  return (
    <Folded summary="New endpoint">
      <Form stacked actions={{ "Create endpoint": create }}>
        {organizations && <OrganizationField value={organizations[0]} known={organizations} required />}
        <EndpointFields />
      </Form>
    </Folded>
  );
}

export function EditEndpoint({ endpoint }: { endpoint: Endpoint }) {
  // The revision that the dialog was opened with, so that a concurrent change is not overwritten.
  const [edited, setEdited] = useState<Endpoint | undefined>(undefined);
  const edit = async (): Promise<void> => setEdited((await get("endpoints/{id}", { id: endpoint.id })).data);
  const close = (): void => setEdited(undefined);
  const save = async ({ id, revision, enabled, config }: Endpoint, values: Values): Promise<void> => {
    const { signing_secrets, old_secrets_until } = config;
    const definition = definitionOf(values);
    const changes = {
      ...definition,
      enabled: definition.enabled === enabled ? undefined : definition.enabled,
      config: { ...(values.secret === undefined && { signing_secrets, old_secrets_until }), ...definition.config },
    };
    await put("endpoints/{id}", { id }, changes, { headers: { "if-match": `"${revision}"` } });
    await reload();
    close();
  };
  return (
    <>
      <Action text="Edit…" run={edit} />
      {edited && (
        <Dialog title="Edit endpoint" onClose={close}>
          <p class="quiet">Masked secrets keep their values. If you change the URL, enter all secrets again.</p>
          <Form stacked actions={{ Save: (values) => save(edited, values) }}>
            <EndpointFields endpoint={edited} />
          </Form>
          <button type="button" onClick={close}>
            Discard changes
          </button>
        </Dialog>
      )}
    </>
  );
}

export function DeleteEndpoint({ endpoint: { id, name } }: { endpoint: Endpoint }) {
  const run = async (): Promise<void> => {
    const cost = "Its pending deliveries are cancelled, as are future ones from triggers that still name it.";
    if (!(await confirmed(`Delete the endpoint ${name}?`, cost, "Delete"))) return;
    await remove("endpoints/{id}", { id });
    go("endpoints");
  };
  return <Action text="Delete…" dangerous run={run} />;
}

export function RotateEndpointSecret({ endpoint: { id } }: { endpoint: Endpoint }) {
  const rotate = async ({ overlap }: Values) => {
    const cost =
      overlap === "0"
        ? "Deliveries are signed only with the new secret at once. The receiver will reject them until it has that secret."
        : "Deliveries carry both signatures during the overlap. The receiver needs the new secret before it ends.";
    if (!(await confirmed("Rotate the signing secret?", cost, "Rotate"))) return;
    const { data } = await post("endpoints/{id}/rotate-secret", { id }, { overlap_secs: Number(overlap) });
    await reload();
    return <NewSecret secret={data.signing_secret} />;
  };
  return (
    <Form actions={{ "Rotate secret…": rotate }}>
      <Select label="Keep signing with the old secret" name="overlap" options={OVERLAPS} value="86400" />
    </Form>
  );
}

// Consumers: named cursors with their lag, put somewhere else or deleted.

import { address, get, post, remove } from "../../api/client";
import { streamOf } from "../../api/streams";
import type { Schema } from "../../api/types";
import { page, reload } from "../../frame/page";
import { count, shell } from "../../ui/format";
import { Action, confirmed, DIGITS, Field, Form, Select, type Values } from "../../ui/forms";
import { Table } from "../../ui/lists";
import { CommandLine, Folded, Heading, Id, Link, State, Time } from "../../ui/values";
import { TenantChoice, tenantsFor } from "../tenant";

const PLACES = [
  ["beginning", "the beginning"],
  ["now", "the end"],
  ["number", "a sequence number"],
] as const;

export const consumers = page({
  title: "Consumers",
  async load(visit) {
    const tenants = await tenantsFor(visit);
    return { tenants, list: (await get("consumers", { tenant_id: tenants.tenant_id }, visit)).data };
  },
  View: ({ data: { tenants, list } }) => (
    <>
      <Heading text="Consumers" />
      <TenantChoice tenants={tenants} />
      <Table
        caption="Consumers by name"
        rows={list}
        keyOf={(one) => one.name}
        empty="No consumers. Create one with `bowline consumers create NAME`."
        columns={{
          Name: (one) => <Id of={one.name} length={24} />,
          Stream: (one) => (
            <Link to="events" with={streamOf(one)}>
              {one.store_id.slice(0, 8)}
            </Link>
          ),
          "Event filter": (one) =>
            [one.event_types.join(", "), one.entity_type, one.entity_id].filter(Boolean).join(" ") || "every event",
          Acknowledged: (one) => `${count(one.acknowledged)} of ${count(one.head_sequence)}`,
          Lag: (one) => (one.lag_events === 0 ? "none" : `${count(one.lag_events)} events, ${count(one.lag_secs)} s`),
          Reader: ({ batch, deliveries }) => (
            <>
              {batch ? (
                <>
                  leased up to event {count(batch.last_sequence)} until <Time at={batch.lease_until} />
                </>
              ) : (
                "none"
              )}
              {deliveries > 1 && (
                <>
                  {" "}
                  <State is="error" /> the next event was delivered {count(deliveries)} times without an acknowledgement
                </>
              )}
            </>
          ),
          "Last advanced": (one) => <Time at={one.moved_at} />,
          Actions: (one) => <Changes {...one} />,
        }}
      />
      <CommandLine
        command={shell`bowline consumers list --tenant ${tenants.tenant_id}`}
        url={address("consumers", { tenant_id: tenants.tenant_id })}
      />
    </>
  ),
});

function Changes({ name, tenant_id }: Schema["Consumer"]) {
  const reset = async ({ place, number }: Values) => {
    if (place === "number" && number === undefined) return "Enter a sequence number.";
    const cost =
      "Delivery resumes at the new position, so events may be repeated or skipped. The current reader loses its lease.";
    if (!(await confirmed(`Reset the cursor of ${name}?`, cost, "Reset"))) return;
    const start = place === "number" ? Number(number) : (place as Schema["StartPlace"]);
    const { data } = await post("consumers/{name}/reset", { name, tenant_id }, { start });
    await reload();
    return `Delivery resumes after event ${count(data.acknowledged)}.`;
  };
  const discard = async () => {
    if (
      !(await confirmed(`Delete ${name}?`, "The cursor is deleted too. A new consumer with the same name starts over.", "Delete"))
    )
      return;
    await remove("consumers/{name}", { name, tenant_id });
    await reload();
  };
  return (
    <Folded summary="Change">
      <Form actions={{ "Reset cursor…": reset }}>
        <Select label="Resume from" name="place" options={PLACES} value="beginning" />
        <Field label="Sequence" name="number" {...DIGITS} />
      </Form>
      <Action text="Delete…" dangerous run={discard} />
    </Folded>
  );
}

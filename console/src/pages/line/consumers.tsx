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
  ["number", "the number"],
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
        empty="The tenant has no consumer. bowline consumers create NAME makes one."
        columns={{
          Name: (one) => <Id of={one.name} length={24} />,
          Stream: (one) => (
            <Link to="events" with={streamOf(one)}>
              {one.store_id.slice(0, 8)}
            </Link>
          ),
          Gets: (one) => [one.event_types.join(", "), one.entity_type, one.entity_id].filter(Boolean).join(" ") || "every event",
          Acknowledged: (one) => `${count(one.acknowledged)} of ${count(one.head_sequence)}`,
          Behind: (one) => (one.lag_events === 0 ? "nothing" : `${count(one.lag_events)} events, ${count(one.lag_secs)} s`),
          Reader: ({ batch, deliveries }) => (
            <>
              {batch ? (
                <>
                  has events up to {count(batch.last_sequence)} until <Time at={batch.lease_until} />
                </>
              ) : (
                "none"
              )}
              {deliveries > 1 && (
                <>
                  {" "}
                  <State is="wrong" /> the next event was delivered {count(deliveries)} times without an acknowledgement
                </>
              )}
            </>
          ),
          Moved: (one) => <Time at={one.moved_at} />,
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
    if (place === "number" && number === undefined) return "Write the number.";
    const cost =
      "Events behind the new place are delivered again, and those that it passes over are not delivered. The present reader loses its batch.";
    if (!(await confirmed(`Put the cursor of ${name} somewhere else?`, cost, "Put it there"))) return;
    const start = place === "number" ? Number(number) : (place as Schema["StartPlace"]);
    const { data } = await post("consumers/{name}/reset", { name, tenant_id }, { start });
    await reload();
    return `It goes on behind event ${count(data.acknowledged)}.`;
  };
  const discard = async () => {
    if (!(await confirmed(`Delete ${name}?`, "Its cursor is gone with it: a consumer of the same name begins anew.", "Delete")))
      return;
    await remove("consumers/{name}", { name, tenant_id });
    await reload();
  };
  return (
    <Folded summary="Change">
      <Form actions={{ "Put the cursor there…": reset }}>
        <Select label="Go on from" name="place" options={PLACES} value="beginning" />
        <Field label="Number" name="number" {...DIGITS} />
      </Form>
      <Action text="Delete…" dangerous run={discard} />
    </Folded>
  );
}

// An administrator's ways to resolve an open request: reassign its current step, or cancel it. Both are recorded with a reason.

import { useState } from "preact/hooks";
import { post } from "../../api/client";
import type { ApprovalSchema } from "../../api/types";
import { reload } from "../../frame/page";
import { confirmed, Field, Form, Select, type Values } from "../../ui/forms";
import { Loaded } from "../../ui/Loaded";
import { type Actor, everyone } from "./actor";

export function Intervention({ who, found: { id, title, version, seats } }: { who: Actor; found: ApprovalSchema["Approval"] }) {
  const [slots, setSlots] = useState(["Approver 1"]);
  const reassign = async ({ reason = "", rule, ...approvers }: Values) => {
    const userIds = [...new Set(Object.values(approvers).map(String))];
    if (userIds.length === 0) return "Choose at least one approver.";
    if (
      !(await confirmed(
        `Reassign ${title}?`,
        "Each of these people then has one vote under one rule of the current step. This stays on record.",
        "Reassign",
      ))
    )
      return;
    await post(
      "approvals/workflow-instances/{id}/reassign",
      { id },
      { userIds, reason, version, rule: rule ? Number(rule) : undefined },
      who,
    ).finally(reload);
  };
  const cancel = async ({ reason }: Values) => {
    if (
      !(await confirmed(
        `Cancel ${title}?`,
        "The request ends and cannot be reopened. This stays on record.",
        "Cancel the request",
      ))
    )
      return;
    await post("approvals/workflow-instances/{id}/cancel", { id }, { reason, version }, who).finally(reload);
  };
  return (
    <Loaded load={() => everyone(who)}>
      {(people) => (
        <Form stacked actions={{ "Reassign…": reassign, "Cancel the request…": cancel }} dangerous={["Cancel the request…"]}>
          <Field label="Reason" name="reason" required />
          {seats && seats.length > 1 && (
            <Select
              key={version}
              label="Rule under which they vote"
              name="rule"
              options={seats.map(({ rule, description }) => [String(rule), description.replaceAll("`", "")] as const)}
              value={String(seats.find((seat) => seat.isDefault)?.rule)}
            />
          )}
          {slots.map((slot) => (
            <Select
              key={slot}
              label={slot}
              name={slot}
              options={[["", "–"], ...people.map((one) => [one.id, one.name] as const)]}
              onChange={() => slot === slots.at(-1) && setSlots([...slots, `Approver ${slots.length + 1}`])}
            />
          ))}
        </Form>
      )}
    </Loaded>
  );
}

// The state of a request, with its outcome where the state's name does not already say it, and the warning after a restore.

import type { ApprovalSchema } from "../../api/types";
import { State, Time } from "../../ui/values";

type Approval = ApprovalSchema["Approval"];

export const hasEnded = ({ status }: Approval) => !["DRAFT", "PENDING_APPROVAL", "ESCALATED"].includes(status);

export function RestoreWarning({ of: { restoredAt } }: { of: Approval }) {
  if (!restoredAt) return null;
  return (
    <p class="problem">
      A restore or failover rewound the database (<Time at={restoredAt} />
      ). This request may already have been decided and acted on. Check that before you decide.
    </p>
  );
}

export function Status({ of: found }: { of: Approval }) {
  const name = found.currentState?.name ?? found.status;
  if (!hasEnded(found) || name.toUpperCase() === found.status) return <State is={name} />;
  return (
    <>
      <State is={found.status.toLowerCase()} /> <small class="quiet">in state {name}</small>
    </>
  );
}

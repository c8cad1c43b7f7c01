// The state of a request, with its outcome where the state's name does not already say it.

import type { ApprovalSchema } from "../../api/types";
import { State } from "../../ui/values";

type Approval = ApprovalSchema["Approval"];

export const hasEnded = ({ status }: Approval) => !["DRAFT", "PENDING_APPROVAL", "ESCALATED"].includes(status);

export function Status({ of: found }: { of: Approval }) {
  const name = found.currentState?.name ?? found.status;
  if (!hasEnded(found) || name.toUpperCase() === found.status) return <State is={name} />;
  return (
    <>
      <State is={found.status.toLowerCase()} /> <small class="quiet">in state {name}</small>
    </>
  );
}

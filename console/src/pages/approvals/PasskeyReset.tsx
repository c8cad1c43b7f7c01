// The warning that an administrator is resetting the signed-in person's passkeys, and the button that cancels a reset.

import { remove } from "../../api/client";
import type { Answer } from "../../api/types";
import { reload } from "../../frame/page";
import { announcement } from "../../ui/browser";
import { Action } from "../../ui/forms";
import { Time } from "../../ui/values";
import type { Actor } from "./actor";

export type PasskeyList = Answer<"get", "approvals/users/{id}/passkeys">["data"];

export function ResetWarning({ who, resetsAt }: { who: Actor; resetsAt?: string | null }) {
  if (!who.me || !resetsAt) return null;
  return (
    <div class="problem" role="alert">
      <strong>An administrator is resetting your passkeys</strong>
      <p>
        From <Time at={resetsAt} />, your passkeys stop working, and anyone who can sign in as you can add a new one. If you did
        not ask for this, cancel the reset and report it.
      </p>
      <CancelReset who={who} id={who.me.id} />
    </div>
  );
}

export function CancelReset({ who, id }: { who: Actor; id: string }) {
  const cancel = async (): Promise<void> => {
    await remove("approvals/users/{id}/passkey-reset", { id }, who).finally(reload);
    announcement.set("The passkey reset was cancelled.");
  };
  return <Action text="Cancel the reset" run={cancel} />;
}

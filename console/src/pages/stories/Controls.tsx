// The buttons that retry, cancel and prove a story.

import { useState } from "preact/hooks";
import { address, post, send } from "../../api/client";
import { inOrganization, isJournalEvent, type Story } from "../../api/stories";
import { PUBLIC_TENANT } from "../../api/streams";
import { save } from "../../ui/browser";
import { some } from "../../ui/format";
import { Action, Dialog, Field, Form, type Values } from "../../ui/forms";
import { isFixedBy } from "./Problems";

interface ControlsProps {
  /** An ID that the node resolves to `story`. */
  id: string;
  story: Story;
  isAdmin: boolean;
  onDone: (message: string) => Promise<void>;
}

export function Controls({ id, story, isAdmin, onDone }: ControlsProps) {
  const [isCancelling, setCancelling] = useState(false);
  const options = inOrganization(story.tenant_id);
  const isCancelled = story.steps.some((step) => isJournalEvent(step, "story.cancelled"));
  const canRetry = !isCancelled && story.problems?.some((problem) => isFixedBy(problem, "retry"));
  // A public chain event that is viewed without an organization has nothing to cancel.
  const canCancel = story.status !== "cancelled" && story.tenant_id !== PUBLIC_TENANT;
  const retry = async (): Promise<void> => {
    const { retried } = await post("stories/{id}/retry", { id }, undefined, options);
    await onDone(`${some(retried.length, "call was", "calls were")} requeued.`);
  };
  const cancel = async ({ reason }: Values): Promise<void> => {
    const { in_flight } = await post("stories/{id}/cancel", { id }, { reason }, options);
    setCancelling(false);
    const remaining = in_flight.length > 0 ? ` ${some(in_flight.length, "operation", "operations")} may still take effect.` : "";
    await onDone(`The story was cancelled.${remaining}`);
  };
  const download = async (): Promise<void> => {
    const response = await send("post", address("stories/{id}/bundle", { id }), {}, options);
    save(await response.blob(), `${id}.proof.json`);
  };
  return (
    <div class="actions">
      {isAdmin && canRetry && <Action text="Retry" run={retry} />}
      <Action text="Download proof" run={download} />
      {isAdmin && canCancel && <Action text="Cancel story…" dangerous run={() => setCancelling(true)} />}
      {isCancelling && (
        <Dialog title="Cancel this story?" onClose={() => setCancelling(false)}>
          <p>
            Its open approval requests and unsent calls are cancelled, and no further action starts. This is permanent, and undoes
            nothing that has already happened.
          </p>
          <Form stacked actions={{ "Cancel story": cancel }}>
            <Field label="Reason (optional)" name="reason" />
          </Form>
          <button type="button" onClick={() => setCancelling(false)}>
            Keep story
          </button>
        </Dialog>
      )}
    </div>
  );
}

// A person's passkeys on their profile: the list, enrolment, revocation, and an administrator's reset.

import { post, remove } from "../../api/client";
import { passkeyHint } from "../../api/passkeyHint";
import type { ApprovalSchema } from "../../api/types";
import { createCredential, signChallenge } from "../../api/webauthn";
import { reload } from "../../frame/page";
import { Action, confirmed, Field, Form, type Tell, type Values } from "../../ui/forms";
import { Table } from "../../ui/lists";
import { Empty, Folded, Id, State, Time } from "../../ui/values";
import type { Actor } from "./actor";
import { CancelReset, type PasskeyList } from "./PasskeyReset";

type Passkey = PasskeyList["passkeys"][number];

interface Props {
  who: Actor;
  person: ApprovalSchema["PersonDetails"];
  list: PasskeyList;
}

export const activePasskeys = ({ passkeys }: PasskeyList): Passkey[] => passkeys.filter(({ revokedAt }) => !revokedAt);

export function Passkeys({ who, person, list, mayReset }: Props & { mayReset: boolean }) {
  const { id, name } = person;
  const isOwn = id === who.me?.id;
  const active = activePasskeys(list);
  const isLockedOut = list.isEnrolled && active.length === 0;
  const revoke = async (passkey: Passkey): Promise<void> => {
    const sessions = `${isOwn ? "You are" : `${name} is`} signed out on all devices.`;
    const last = active.length === 1 ? " It is the last passkey, so no decision is possible until an administrator's reset." : "";
    if (!(await confirmed(`Revoke ${passkey.name}?`, `The passkey stops working immediately. ${sessions}${last}`, "Revoke")))
      return;
    await remove("approvals/users/{id}/passkeys/{fingerprint}", { id, fingerprint: passkey.fingerprint }, who);
    if (isOwn) passkeyHint.clear();
    await reload();
  };
  const reset = async (): Promise<void> => {
    const cost = `After 24 hours, all passkeys of ${name} stop working and a new one can be added without them. ${name} is notified and can cancel the reset until then. It stays on record.`;
    if (await confirmed(`Reset the passkeys of ${name}?`, cost, "Reset passkeys"))
      await post("approvals/users/{id}/passkey-reset", { id }, {}, who).then(reload);
  };
  return (
    <>
      <h2>Passkeys</h2>
      {list.rpId == null && <Empty>Passkeys are unavailable until an operator sets `approvals.public_url`.</Empty>}
      {(list.rpId != null || list.passkeys.length > 0) && (
        <Table
          caption="Passkeys"
          rows={list.passkeys}
          keyOf={({ fingerprint }) => fingerprint}
          empty="No passkeys."
          columns={{
            Name: (one) => one.name,
            Added: (one) => <Time at={one.createdAt} />,
            Status: (one) => (
              <>
                <State is={one.revokedAt ? "revoked" : "active"} /> {one.revokedAt && <Time at={one.revokedAt} />}
              </>
            ),
            Actions: (one) => (one.revokedAt ? undefined : <Action text="Revoke…" dangerous run={() => revoke(one)} />),
          }}
        />
      )}
      {isLockedOut && !list.resetsAt && (
        <p class="problem">All passkeys are revoked. An administrator must reset them before a new one can be added.</p>
      )}
      {isOwn && list.rpId != null && !isLockedOut && <Enrolment who={who} person={person} list={list} rpId={list.rpId} />}
      {!isOwn && list.resetsAt && (
        <div class="notice">
          <p>
            A reset of these passkeys takes effect at <Time at={list.resetsAt} />.
          </p>
          <CancelReset who={who} id={id} />
        </div>
      )}
      {mayReset && list.isEnrolled && !list.resetsAt && (
        <div class="actions">
          <Action text="Reset passkeys…" dangerous run={reset} />
        </div>
      )}
      {list.passkeys.length > 0 && (
        <Folded summary="Passkey details">
          <Table
            caption="Fingerprints"
            rows={list.passkeys}
            columns={{ Name: (one) => one.name, Fingerprint: (one) => <Id of={one.fingerprint} length={20} /> }}
          />
        </Folded>
      )}
    </>
  );
}

function Enrolment({ who, person, list, rpId }: Props & { rpId: string }) {
  const enrol = async ({ name = "" }: Values, tell: Tell, form: HTMLFormElement): Promise<string> => {
    const existingIds = list.isEnrolled ? activePasskeys(list).map(({ credentialId }) => credentialId) : [];
    tell("Create the passkey in your browser's prompt.");
    const passkey = await createCredential(
      rpId,
      { handle: list.userHandle, login: person.login, name: person.name },
      existingIds,
    );
    const { challenge, expiresAt } = (await post("approvals/users/me/passkeys/challenge", {}, { passkey }, who)).data;
    const sign = async (instruction: string, credentialIds: string[]) => {
      tell(instruction);
      return (await signChallenge({ rpId, challenge, credentialIds }, who.signal)).assertion;
    };
    const assertion = await sign("Confirm with the new passkey.", [passkey.credentialId]);
    const endorsement = list.isEnrolled
      ? await sign("Now confirm with a passkey that you already have.", existingIds)
      : undefined;
    await post("approvals/users/me/passkeys", {}, { name, passkey, expiresAt, assertion, endorsement }, who);
    passkeyHint.set();
    form.reset();
    await reload();
    return "The passkey was added.";
  };
  return (
    <>
      <p>
        {list.isEnrolled
          ? "Add a passkey on a second device in case you lose one. You confirm it with a passkey that you already have."
          : "A passkey signs you in with your fingerprint, face or PIN. Once you add one, your decisions need it, so your password alone cannot approve anything."}
      </p>
      <Form actions={{ "Add a passkey": enrol }}>
        <Field label="Passkey name" name="name" placeholder="Work phone" required maxLength={100} />
      </Form>
    </>
  );
}

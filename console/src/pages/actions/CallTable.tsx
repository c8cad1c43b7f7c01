// Calls of named actions as a table, and a call's state as a badge.

import type { Schema } from "../../api/types";
import { Table } from "../../ui/lists";
import type { Tone } from "../../ui/Story";
import { Id, Link, Sentence, Time } from "../../ui/values";

type Call = Schema["ActionCall"];

export const CALL_STATES: Record<string, [text: string, tone: Tone]> = {
  awaiting_approval: ["Awaiting approval", "pending"],
  waiting: ["Waiting", "pending"],
  running: ["Running", "pending"],
  succeeded: ["Succeeded", "good"],
  failed: ["Failed", "bad"],
  rejected: ["Rejected", "neutral"],
  cancelled: ["Cancelled", "neutral"],
  unknown: ["Outcome unknown", "bad"],
};

export function CallState({ state }: { state: string }) {
  const [text, tone] = CALL_STATES[state] ?? [state, "neutral"];
  return <span class={`badge ${tone}`}>{text}</span>;
}

/** A caller by its name. A client without one is known only by its agent ID. */
export function Caller({ caller, name }: { caller: string; name?: string | null }) {
  if (name) return <>client:{name}</>;
  const id = /^client:([0-9a-f-]{36})$/.exec(caller)?.[1];
  if (id === undefined) return <>{caller}</>;
  return (
    <>
      client <Id of={id} />
    </>
  );
}

export function problemOf({ error }: Call): string | undefined {
  const message = error?.message;
  return typeof message === "string" ? message : undefined;
}

export function CallTable({ calls, tenant, empty }: { calls: Call[]; tenant: string; empty: string }) {
  return (
    <Table<Call>
      caption="Calls, newest first"
      rows={calls}
      keyOf={({ id }) => id}
      empty={empty}
      columns={{
        Call: ({ id, action }) => (
          <Link to="call" with={{ id, tenant_id: tenant }}>
            {action} {id.slice(0, 8)}
          </Link>
        ),
        State: ({ state }) => <CallState state={state} />,
        Caller: ({ caller, caller_name }) => <Caller caller={caller} name={caller_name} />,
        Requested: ({ created_at }) => <Time at={created_at} />,
        Reason: (call) => (
          <span class="clamped">
            <Sentence text={problemOf(call) ?? "–"} />
          </span>
        ),
      }}
    />
  );
}

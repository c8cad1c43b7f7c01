// How a signed event names its cause, and one sentence about it.
//
// This mirrors `crates/causation/src/link.rs` and `crates/stories/src/summary.rs`. A payload has a special meaning only in a
// reserved store or from a reserved signer, so a client's event cannot pose as a link, an approval or a contract call.

import { type SignedEvent, signingHash } from "bowline-ves";
import { hex, utf8 } from "bowline-ves/signing";
import { isObject } from "../api/json";
import { PUBLIC_TENANT } from "../api/streams";
import { bare } from "./steps";

const reserved = (name: string) => `626f776c-696e-8000-8000-${hex(utf8(name))}`;
export const APPROVALS_STORE = reserved("approv");
const [JOURNAL_STORE, AGENTS_STORE] = ["action", "agents"].map(reserved);
const [DERIVED_SIGNER, APPROVALS_SIGNER] = ["derive", "clock\0"].map(reserved);

/** Whether the event must be signed with a sequencer key. */
export function isDerived(event: SignedEvent): boolean {
  return event.store_id === JOURNAL_STORE || event.source_agent_id === DERIVED_SIGNER;
}

/** Whether `effect` names exactly this cause or, without one, can start a story. An erased payload cannot contradict the manifest. */
export function follows(effect: SignedEvent, cause: SignedEvent | undefined): boolean {
  if (effect.tenant_id === PUBLIC_TENANT) {
    if (!cause) return true;
    const hash = effect.event_type === "ContractEvent" && hashOf(at(effect.payload, "transaction"));
    return !!hash && cause.store_id === JOURNAL_STORE && (!!cause.erasure || hashOf(at(cause.payload, "transaction")) === hash);
  }
  const version = approvalVersion(effect);
  if (version) {
    if (cause?.tenant_id !== effect.tenant_id || cause.entity_id !== effect.entity_id) return false;
    const head = at(effect.payload, "seen.head");
    return approvalVersion(cause) === version - 1 && (head == null || hashOf(head) === bare(cause.payload_plain_hash));
  }
  const named = namedCause(effect);
  if (!named || !cause) return !named && (!cause || !!effect.erasure);
  const actual = [cause.tenant_id, cause.store_id, cause.event_id, hex(signingHash(cause))];
  return actual.every((part, index) => part.replaceAll("-", "") === bare(String(named[index])).replaceAll("-", ""));
}

/** What happened. `earlier` are the verified events before it, which have the names of an approval's states. */
export function summarize(event: SignedEvent, earlier: SignedEvent[]): string {
  const { event_type, entity_type, entity_id, source_agent_id, store_id } = event;
  if (event.erasure) return `Signer ${source_agent_id} signed “${event_type}” for ${entity_type} ${entity_id}`;
  const field = (path: string) => text(at(event.payload, path));
  const via = at(causedBy(event), "via") ? `${field("caused_by.via.kind")} “${field("caused_by.via.name")}”` : "node";
  const call = (result: string) =>
    `The call of “${field("entry")}” on ${field("contract")} ${result} in block ${field("height")}`;
  switch (store_id === JOURNAL_STORE && event_type) {
    case "agent.message_issued":
      return `The ${via} issued a message to the agent “${field("agent")}”`;
    case "contract.signed":
      return `The ${via} requested transaction ${field("transaction")}`;
    case "contract.called":
      return call("succeeded");
    case "contract.failed":
      return `${call("failed")}: ${field("error")}`;
    case "delivery.succeeded":
      return `The ${via} delivered it to ${field("destination")}`;
    case "delivery.failed":
      return `The ${via} could not deliver it to ${field("destination")}: ${field("code")}`;
  }
  if (store_id === APPROVALS_STORE && entity_type === "approval_outcome")
    return `The request “${field("title")}” ended: ${event_type.replace(/^approval\./, "")}`;
  if (approvalVersion(event) !== undefined) return summarizeApproval(event, earlier);
  if (isMessage(event)) return `The conversation recorded message ${field("message_id")} (${field("performative")})`;
  if (event.tenant_id === PUBLIC_TENANT && event_type === "ContractEvent") return `${entity_id} emitted “${field("event_type")}”`;
  const author = source_agent_id === DERIVED_SIGNER ? `The ${via} appended` : `Signer ${source_agent_id} signed`;
  return `${author} “${event_type}” for ${entity_type} ${entity_id}`;
}

function summarizeApproval({ payload, entity_id, event_type }: SignedEvent, earlier: SignedEvent[]): string {
  const [actor, title, workflow] = ["actor.name", "action.title", "action.definition.name"].map((path) =>
    text(at(payload, path)),
  );
  if (at(payload, "action.definition.states"))
    return `The request “${title}” was started in the workflow “${workflow}” by ${actor}`;
  const start = earlier.find((event) => event.entity_id === entity_id && approvalVersion(event) === 0);
  const states = at(payload, "action.type") === "transition" && at(start?.payload, "action.definition.states");
  const state = Array.isArray(states) && states.find((one) => at(one, "id") === at(payload, "action.toState"));
  return `${state ? `A decision for “${text(at(state, "name"))}”` : `The step “${event_type}”`} was signed by ${actor}`;
}

/** The cause's tenant, store, ID and signing hash. */
function namedCause(event: SignedEvent): unknown[] | undefined {
  if (isMessage(event)) {
    const parts = /^c\.([0-9a-fA-F-]{32,36})\.((?:0x)?[0-9a-fA-F]{64})$/.exec(event.entity_id);
    return parts ? [event.tenant_id, JOURNAL_STORE, parts[1], parts[2]] : undefined;
  }
  const named = ["tenant_id", "store_id", "event_id", "hash"].map((name) => at(causedBy(event), name));
  return named.every((part) => typeof part === "string") ? named : undefined;
}

function causedBy(event: SignedEvent): unknown {
  const isOfNode = isDerived(event) || (event.store_id === APPROVALS_STORE && event.source_agent_id === APPROVALS_SIGNER);
  return isOfNode ? at(event.payload, "caused_by") : undefined;
}

/** For a step of an approval, the number of steps before it. */
function approvalVersion({ store_id, entity_type, payload }: SignedEvent): number | undefined {
  const version = store_id === APPROVALS_STORE && entity_type === "approval" && at(payload, "seen.version");
  return typeof version === "number" ? version : undefined;
}

function isMessage({ store_id, entity_type }: SignedEvent): boolean {
  return store_id === AGENTS_STORE && entity_type === "conversation";
}

function at(value: unknown, path: string): unknown {
  return path.split(".").reduce((parent, name) => (isObject(parent) ? parent[name] : undefined), value);
}

function hashOf(value: unknown): string | undefined {
  return typeof value === "string" ? bare(value) : undefined;
}

function text(value: unknown): string {
  return typeof value === "string" ? value : (JSON.stringify(value) ?? "?");
}

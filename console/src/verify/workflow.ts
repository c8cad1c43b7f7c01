// What a signed workflow means: the outcome of each state, its conditions, and the steps that belong to the requester.
//
// This mirrors `definition/outcome.rs`, `definition/analysis.rs` and `condition.rs` in crates/approvals.

import type { ApprovalSchema } from "../api/types";

export type Definition = ApprovalSchema["WorkflowDefinition"];
export type Rule = ApprovalSchema["WorkflowTransition"];
type State = ApprovalSchema["WorkflowState"];
type Outcome = ApprovalSchema["ApprovalOutcome"];

const NEGATIVE_NAME = /reject|cancel|deny|denied|declin|refus|expir|withdrawn|timed out|not approved/i;
const STANDARD_NAME = /^\p{White_Space}*(approved|rejected|cancell?ed|expired)\p{White_Space}*$/u;

function namedOutcome({ name }: State): Outcome | undefined {
  return STANDARD_NAME.exec(name.toLowerCase())?.[1]?.replace("canceled", "cancelled") as Outcome | undefined;
}

/** The outcome of a terminal state. Earlier releases stored `approved` by default, so it counts only where it is unambiguous. */
export function outcomeOf({ states, transitions, explicitOutcomes }: Definition, id: number): Outcome | undefined {
  const state = states.find((one) => one.id === id);
  if (!state?.isTerminal) return undefined;
  const isDefault = ({ outcome = "undetermined" }: State) => outcome === "approved" || outcome === "undetermined";
  if (explicitOutcomes || !isDefault(state)) return state.outcome ?? "undetermined";
  const candidates = states.filter(
    (one) => one.isTerminal && isDefault(one) && [undefined, "approved"].includes(namedOutcome(one)),
  );
  const isPlausible =
    states.every((one) => one.escalateTo !== id) &&
    ![state, ...transitions.filter((rule) => rule.toState === id)].some(({ name }) => NEGATIVE_NAME.test(name));
  return namedOutcome(state) ?? (candidates.length === 1 && isPlausible ? "approved" : "undetermined");
}

export function initialState({ states }: Definition): number | undefined {
  return states.find((state) => state.isInitial)?.id;
}

/** Whether the data meets all conditions of the rule. */
export function applies({ conditions = [] }: Rule, data: unknown): boolean {
  return conditions.every(({ field, op, value = null }) => {
    const tokens = field.startsWith("/") ? field.split("/").slice(1) : field.replaceAll("~", "~0").split(".");
    const found = tokens.reduce(memberOf, data);
    const [a, b] = typeof found === "number" && typeof value === "number" ? [found, value] : [Number.NaN, Number.NaN];
    const results = {
      exists: found !== undefined,
      eq: found === value,
      ne: found !== value,
      lt: a < b,
      lte: a <= b,
      gt: a > b,
      gte: a >= b,
    };
    return results[op] === true;
  });
}

/** One step of a JSON pointer. */
function memberOf(parent: unknown, token: string): unknown {
  const name = token.replaceAll("~1", "/").replaceAll("~0", "~");
  return parent && typeof parent === "object" ? Object.entries(parent).find(([key]) => key === name)?.[1] : undefined;
}

/** Whether a role of the rule, or the absence of roles, entitles only the requester. */
export function isReserved(definition: Definition, rule: Rule, role: string | undefined, isStartedByKey: boolean): boolean {
  if (rule.requesterOnly != null) return rule.requesterOnly;
  const outcome = (one: Rule) => outcomeOf(definition, one.toState);
  const firstSteps = definition.transitions.filter((one) => one.fromState === initialState(definition));
  const keysSubmit = firstSteps.some(
    (one) => outcome(one) !== "cancelled" && (!one.requiredRoles?.length || one.requiredRoles.includes("MACHINE")),
  );
  if ((isStartedByKey && !keysSubmit) || (rule.quorum ?? 1) > 1 || rule.approvers) return false;
  const isOwnersStep = firstSteps.includes(rule) || outcome(rule) === "cancelled";
  if (role === undefined) return isOwnersStep;
  const hasRole = (one: Rule) => one.requiredRoles?.includes(role);
  const steps = firstSteps.filter(hasRole);
  const submits = steps.some((one) => !outcome(one) && !one.approvers) && steps.every((one) => outcome(one) !== "rejected");
  const decides = definition.transitions.some(
    (one) => hasRole(one) && !steps.includes(one) && outcome(one) && outcome(one) !== "cancelled",
  );
  const isRequestersRole = role === "REQUESTER" || (role !== "MACHINE" && submits && !decides);
  return isRequestersRole ? isOwnersStep || rule.fourEyes === false : isOwnersStep && submits;
}

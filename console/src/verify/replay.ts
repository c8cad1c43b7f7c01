// Replays the signed steps of a request to find its status. A vote counts only if the workflow entitles its voter, and a state
// changes only when one rule has its quorum.
//
// This mirrors `instance.rs` and `instance/votes.rs` in crates/approvals. Permissions that cannot affect the votes, such as who may
// attach a document, are checked only by `bowline verify approval`.

import { canonical, type Json, VerificationError } from "bowline-ves";
import { hex, sha256 } from "bowline-ves/signing";
import { bare } from "./steps";
import { applies, type Definition, initialState, isReserved, outcomeOf, type Rule } from "./workflow";

type Person = { id: string; name: string; roles: string[] };

export type StepRecord = {
  actor: Person & { key: string; method: string };
  onBehalfOf?: Person;
  /** `data` is absent from the records of earlier releases. */
  seen: { version: number; visit: number; documents: string[]; head?: string; data?: string };
  action: {
    type: string;
    toState?: number;
    comment?: string | null;
    text?: string;
    reason?: string;
    title?: string;
    data?: Json;
    name?: string;
    sha256?: string;
    approvers?: { id: string; name: string }[];
    definition?: Definition;
  };
  affiliation?: { manager: string | null; department: string | null };
  wallet?: { publicKey: string; signature: string };
};

const WITHOUT_EFFECT = ["comment", "assign", "assign_role", "send", "settle"];

const principalOf = (record: StepRecord) => record.onBehalfOf ?? record.actor;
const peopleOf = (record: StepRecord) => [record.actor.id, principalOf(record).id];
const isAmong = (record: StepRecord, people: string[]) => peopleOf(record).some((id) => people.includes(id));

function ensure(holds: unknown, problem: string): asserts holds {
  if (!holds) throw new VerificationError(problem);
}

export class Replay {
  readonly #definition: Definition;
  readonly #requester: StepRecord["actor"];
  readonly #initial: number;
  readonly #authors: string[];
  readonly #documents = new Map<string, string>();
  #affiliation: StepRecord["affiliation"];
  #data: Json;
  #state: number;
  #visit = 1;
  #votes: { toState: number; people: string[]; rules: Rule[] }[] = [];
  #tiers: { state: number; approvers: string[] }[] = [];
  #reassignedTo: string[] = [];
  #isDecided = false;
  #isLate = false;
  #isCancelled = false;

  constructor(start: StepRecord) {
    const { type, definition, data = null } = start.action;
    const initial = definition && initialState(definition);
    ensure(type === "start" && definition && initial !== undefined, "the first event does not start a request");
    this.#definition = definition;
    this.#requester = start.actor;
    this.#initial = initial;
    this.#authors = peopleOf(start);
    this.#affiliation = start.affiliation;
    this.#data = data;
    this.#state = initial;
  }

  get status(): string {
    return this.#outcome?.toUpperCase() ?? (this.#isDraft ? "DRAFT" : this.#isLate ? "ESCALATED" : "PENDING_APPROVAL");
  }

  /** The state's name, and what a reader needs to know about its outcome. */
  get explanation(): string {
    const state = this.#here;
    if (this.#isCancelled) return "An administrator cancelled the request.";
    const where = `The request is in the state “${state?.name}”.`;
    if (!this.#outcome) return `${where} This file does not show a final decision.`;
    if (this.#outcome === "undetermined") return `${where} The workflow does not say whether this state is an approval.`;
    return state?.outcome === this.#outcome ? where : `${where} Earlier releases wrongly reported this state as approved.`;
  }

  take(record: StepRecord): void {
    const { visit, data, documents } = record.seen;
    ensure(visit === this.#visit, "it was signed in another state of the request");
    ensure(data == null || bare(data) === hex(sha256(canonical(this.#data))), "it was signed for other data");
    ensure(documents.toSorted().join() === [...this.#documents.values()].sort().join(), "it was signed for other documents");
    const isRequestersDraft = this.#isDraft && principalOf(record).id === this.#requester.id;
    if (!WITHOUT_EFFECT.includes(record.action.type)) this.#apply(record);
    if (isRequestersDraft) this.#affiliation = record.affiliation;
  }

  get #here() {
    return this.#definition.states.find(({ id }) => id === this.#state);
  }

  get #outcome() {
    return this.#isCancelled ? "cancelled" : outcomeOf(this.#definition, this.#state);
  }

  get #isDraft(): boolean {
    return this.#state === this.#initial;
  }

  #apply(record: StepRecord): void {
    const { action, actor, seen } = record;
    const { type, toState = Number.NaN } = action;
    ensure(this.#outcome === (type === "resubmit" ? "rejected" : undefined), `it is not possible in the status ${this.status}`);
    switch (type) {
      case "transition":
        this.#vote(toState, record);
        break;
      case "withdraw":
        this.#votes = this.#votes.filter(({ people }) => !people.includes(actor.id));
        break;
      case "document":
        ensure(
          !this.#isDecided && (seen.data == null || this.#tiers.every(({ approvers }) => approvers.length === 0)),
          "documents cannot change after a decision",
        );
        this.#documents.set(String(action.name), String(action.sha256));
        this.#authors.push(...peopleOf(record));
        this.#votes = [];
        break;
      case "change":
        ensure(this.#isDraft && actor.id === this.#requester.id, "only the requester may change the data, and only in a draft");
        this.#data = action.data ?? null;
        if (seen.data != null) this.#votes = [];
        break;
      case "resubmit":
        ensure(actor.id === this.#requester.id, "only the requester may resubmit");
        this.#data = action.data ?? this.#data;
        this.#enter(this.#initial);
        break;
      case "reassign":
      case "cancel":
        ensure(actor.roles.includes("ADMIN") || actor.method === "api_key", "it requires an administrator");
        if (type === "cancel") this.#enter(this.#state);
        this.#isCancelled = type === "cancel";
        this.#reassignedTo = action.approvers?.map(({ id }) => id) ?? [];
        break;
      case "breach":
      case "escalate":
        ensure(actor.method === "clock" && !this.#isDraft, "it was not caused by a deadline");
        ensure(type === "breach" || (this.#isLate && this.#here?.escalateTo === toState), "the workflow has no such escalation");
        if (type === "escalate") this.#enter(toState);
        this.#isLate = true;
        break;
      default:
        throw new VerificationError(`the action “${type}” is not valid here`);
    }
  }

  #vote(toState: number, record: StepRecord): void {
    const rules = this.#definition.transitions.filter(
      (rule) => rule.fromState === this.#state && rule.toState === toState && this.#accepts(rule, record),
    );
    ensure(rules.length > 0, "the workflow does not allow this person to take this step");
    ensure(
      !this.#votes.some((vote) => vote.toState === toState && isAmong(record, vote.people)),
      "this person has already voted",
    );
    this.#votes = [...this.#votes.filter(({ people }) => !isAmong(record, people)), { toState, people: peopleOf(record), rules }];
    if (rules.some((rule) => this.#votes.filter((vote) => vote.rules.includes(rule)).length >= (rule.quorum ?? 1))) {
      this.#isDecided = !this.#isDraft;
      this.#enter(toState);
    }
  }

  #accepts(rule: Rule, record: StepRecord): boolean {
    if (!applies(rule, this.#data) || (rule.needsWallet && !record.wallet)) return false;
    const [principal, outcome] = [principalOf(record), outcomeOf(this.#definition, rule.toState)];
    const isRequester = principal.id === this.#requester.id;
    const roles = principal.roles.filter((role) => rule.requiredRoles?.includes(role));
    const reserved = (roles.length > 0 ? roles : [undefined]).map(
      (role) => record.seen.data != null && isReserved(this.#definition, rule, role, this.#requester.method === "api_key"),
    );
    const isEntitled =
      (roles.length > 0 || !rule.requiredRoles?.length) &&
      this.#isRoutedTo(rule, record) &&
      (isRequester || reserved.includes(false));
    if (!isEntitled && !(this.#reassignedTo.includes(principal.id) && outcome !== "cancelled")) return false;
    if (isRequester && reserved.includes(true)) return true;
    if (rule.fourEyes !== false && !this.#isDraft && isAmong(record, this.#authors)) return false;
    const advances =
      [undefined, "approved", "undetermined"].includes(outcome) && this.#tiers.every(({ state }) => state !== rule.toState);
    return !(this.#definition.distinctApprovers && advances && this.#tiers.some(({ approvers }) => isAmong(record, approvers)));
  }

  #isRoutedTo({ approvers }: Rule, record: StepRecord): boolean {
    const { manager, department } = this.#affiliation ?? {};
    if (approvers === "manager") return this.#reassignedTo.length === 0 && manager === principalOf(record).id;
    return !approvers || (department != null && department === record.affiliation?.department);
  }

  #enter(state: number): void {
    const earlier = this.#tiers.findIndex((tier) => tier.state === state);
    const votes = this.#votes.filter(
      ({ toState, people }) => toState === state && !(this.#isDraft && people.includes(this.#requester.id)),
    );
    if (earlier >= 0) this.#tiers.length = earlier;
    else this.#tiers.push({ state: this.#state, approvers: votes.flatMap(({ people }) => people) });
    this.#state = state;
    this.#isDecided &&= !this.#isDraft;
    this.#visit += 1;
    this.#votes = [];
    this.#reassignedTo = [];
    this.#isLate = false;
  }
}

// The steps of a check, as a person reads them. A step that is wrong, or that can't be checked, ends the check.

import { type Bytes, NewerFormatError } from "bowline-ves";
import { messageOf } from "../api/error";
import type { Checkpoints } from "./checkpoints";

export interface Step {
  told: string;
  /** `open` is what the file can't prove, and `unable` what this page can't check. */
  status: "done" | "wrong" | "open" | "unable" | "running";
  detail?: string;
  /** The hashes from a leaf up to its root. */
  path?: readonly string[];
  /** Whether it was held against a key that the person knows. */
  isPinned?: boolean;
  /** The status of a request, shown beside the verdict so that a valid proof is not mistaken for an approval. */
  result?: string;
}

/** What a check is held against. */
export interface Trusted {
  /** The sequencers' public keys and the roots that the person knows, as bare hex in lower case. */
  keys: string[];
  roots: string[];
  /** The sequencers' keys as the node names them, by `SEQUENCER:VERSION`. */
  nodeKeys: ReadonlyMap<string, Bytes>;
  agentKey?: string;
  checkpoints?: Checkpoints;
}

/** This page can't check a thing, which says nothing of the thing. */
export class Unable extends Error {}

function isInconclusive(error: unknown): error is Error {
  const cause = error instanceof Error ? error.cause : undefined;
  return error instanceof Unable || error instanceof NewerFormatError || cause instanceof NewerFormatError;
}

export type Show = (steps: Step[]) => void;

export class Steps {
  readonly #list: Step[] = [];

  private constructor(private readonly show: Show) {}

  /** Runs a check to its end or to its first wrong step. `show` gets all steps each time that one is added. */
  static async of(show: Show, check: (steps: Steps) => Promise<void>): Promise<Step[]> {
    const steps = new Steps(show);
    try {
      await check(steps);
    } catch (error) {
      if (isInconclusive(error)) steps.#add({ told: error.message, status: "unable" });
      else if (steps.#list.at(-1)?.status !== "wrong")
        steps.#add({ told: "Reading the file", status: "wrong", detail: messageOf(error) });
    }
    return steps.#list;
  }

  /** A step that holds if `check` returns; a text that it returns is shown beside it. */
  async take(told: string, check: () => unknown, more: Pick<Step, "path" | "isPinned" | "result"> = {}): Promise<void> {
    try {
      const result = await check();
      this.#add({ told, status: "done", detail: typeof result === "string" ? result : undefined, ...more });
    } catch (error) {
      if (!isInconclusive(error)) this.#add({ told, status: "wrong", detail: messageOf(error) });
      throw error;
    }
  }

  /** Something that is not proven. */
  open(told: string): void {
    this.#add({ told, status: "open" });
  }

  /** Shows how far a long step has come. */
  progress(told: string): void {
    this.show([...this.#list, { told, status: "running" }]);
  }

  #add(step: Step): void {
    this.#list.push(step);
    this.show([...this.#list]);
  }
}

/** The outcome in words, and its meaning. A file that was held against no known key may be forged as a whole. */
export function verdictOf(steps: Step[]): { told: string; meaning: string; kind: "good" | "bad" | "other" } {
  const has = (status: Step["status"]) => steps.some((step) => step.status === status);
  if (has("wrong")) {
    const meaning =
      "Do not rely on this data. It is modified, incomplete, or does not match your keys or roots. See the last step.";
    return { told: "Verification failed", meaning, kind: "bad" };
  }
  if (has("unable") || !has("done")) {
    return { told: "Verification inconclusive", meaning: "This says nothing about whether it is genuine.", kind: "other" };
  }
  if (steps.some((step) => step.isPinned)) {
    return { told: "Verified", meaning: "The data is signed with a trusted key and has not been modified.", kind: "good" };
  }
  const meaning =
    "The hashes and signatures match, but the data could have been forged with a different key. To rule that out, get the " +
    "sequencer's public key from a source that you trust, and check again with it.";
  return { told: "Internally consistent; no trusted key provided", meaning, kind: "other" };
}

export function bare(hex: string): string {
  return hex.toLowerCase().replace(/^0x/, "");
}

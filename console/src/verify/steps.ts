// Renders the verifier's report as a verdict and a list of steps. The verdict is always the verifier's.

import type { Report } from "bowline-ves/verifier";

export interface Step {
  text: string;
  status: "done" | "wrong" | "warning" | "open" | "unable";
  detail?: string;
  /** The hashes from a leaf up to its root. */
  path?: readonly string[];
}

const KEYS_SHOWN_MAX = 20;

const VERDICTS = {
  verified: { text: "Verified", meaning: "A trusted key or root covers the data, and it has not been modified.", kind: "good" },
  unpinned: {
    text: "Internally consistent; not covered by a trusted key",
    meaning:
      "The hashes and signatures match, but the data could have been forged with a different key. To rule that out, get the " +
      "sequencer's public key from a source that you trust, and check again with it.",
    kind: "other",
  },
  invalid: {
    text: "Verification failed",
    meaning: "Do not rely on this data. It is modified, incomplete, or does not match your keys, roots or organization.",
    kind: "bad",
  },
  inconclusive: { text: "Verification inconclusive", meaning: "This says nothing about whether it is genuine.", kind: "other" },
};

export function verdictOf({ verdict, warnings }: Report): { text: string; meaning: string; kind: string } {
  if (verdict !== "verified" || warnings.length === 0) return VERDICTS[verdict];
  return { text: "Signatures valid, with warnings", meaning: "Read the warnings before you rely on this data.", kind: "other" };
}

export function stepsOf({ verdict, error, warnings, findings, keys, pins, unproven }: Report): Step[] {
  if (error) return [{ text: error.message, detail: error.file ?? "", status: verdict === "invalid" ? "wrong" : "unable" }];
  const holders = keys.slice(0, KEYS_SHOWN_MAX).map(({ key, holder }) => `${holder}: ${key}`);
  if (keys.length > KEYS_SHOWN_MAX) holders.push("and others");
  // The browser passes its saved checkpoints of all streams, which the person did not ask to compare.
  const entered = pins.filter(({ kind }) => kind !== "checkpoint");
  return [
    ...warnings.map((text): Step => ({ text, status: "warning" })),
    ...findings.map((finding): Step => ({ ...finding, status: "done" })),
    ...(keys.length > 0 ? [{ text: "The files name these keys", detail: holders.join("; "), status: "done" } as const] : []),
    ...entered.map(({ text, matched }): Step => ({ text, status: matched ? "done" : "open" })),
    ...unproven.map((text): Step => ({ text, status: "open" })),
  ];
}

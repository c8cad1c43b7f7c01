// Verifies bundles, approval proofs and other files offline. The module is loaded at the first call.

import { NewerFormatError, VerificationError } from "./signing.js";
import { type Content, type Policy, type Report, runVerifier } from "./verifier.js";

let compiled: Promise<WebAssembly.Module> | undefined;

/** Verifies files of any kind, by name, and returns one report for all. Check its `verdict`: an invalid file does not throw. */
export async function verifyFiles(files: Readonly<Record<string, Content>>, policy: Policy = {}): Promise<Report> {
  const { BASE64 } = await import("./verifier-module.js");
  compiled ??= WebAssembly.compile(Uint8Array.from(atob(BASE64), (character) => character.charCodeAt(0)));
  return runVerifier(await compiled, Object.entries(files), policy);
}

/** Verifies a story's proof bundle, or throws a `VerificationError`. `strict` is true by default, so a key must be pinned. */
export async function verifyBundle(bundle: Content, policy: Policy): Promise<Report> {
  return accepted(await verifyFiles({ bundle }, { strict: true, ...policy, kind: "bundle" }));
}

/** Verifies an approval proof as `verifyBundle` does. The report's `status` says whether the request was approved. */
export async function verifyApproval(proof: Content, policy: Policy): Promise<Report> {
  return accepted(await verifyFiles({ proof }, { strict: true, ...policy, kind: "approval" }));
}

/** The exception for a report's error, which is its `cause`. */
export function exceptionOf(error: NonNullable<Report["error"]>): VerificationError {
  return new (error.code === "newer_format" ? NewerFormatError : VerificationError)(error.message, { cause: error });
}

function accepted(report: Report): Report {
  if (report.error) throw exceptionOf(report.error);
  return report;
}

// Passes files to the verifier's worker. Nothing is uploaded, and the console has no verification rules of its own.

import type { Policy, Report } from "bowline-ves/verifier";
import { base } from "../api/connection";
import { saveCheckpoints } from "./pins";
import type { VerifyRequest, VerifyResponse } from "./worker";

/** Receives the percentage of the current file that has been read. */
export type Progress = (percent: number) => void;

interface ScriptUrls {
  createScriptURL(url: string): string;
}

const WORKER: ScriptUrls = { createScriptURL: () => new URL("console/worker.js", base()).href };
const { trustedTypes } = globalThis as { trustedTypes?: { createPolicy(name: string, rules: ScriptUrls): ScriptUrls } };
/** The page's only Trusted Types policy. It yields no address but the worker's. */
const urls = trustedTypes?.createPolicy("verifier", WORKER) ?? WORKER;

let worker: Worker | undefined;

/** Starts the worker, which downloads the module, unless it is running. */
export function loadVerifier(): Worker {
  if (worker) return worker;
  worker = new Worker(urls.createScriptURL(""));
  worker.addEventListener("error", () => {
    worker = undefined;
  });
  return worker;
}

/** One report for all the files. */
export async function checkFiles(files: File[], policy: Policy, progress: Progress): Promise<Report> {
  const { port1, port2 } = new MessageChannel();
  const report = await new Promise<Report>((resolve, reject) => {
    const fail = (problem: string): void => reject(new Error(`The verifier could not run: ${problem}`));
    port1.onmessage = ({ data }: MessageEvent<VerifyResponse>) => {
      if ("percent" in data) progress(data.percent);
      else if ("report" in data) resolve(data.report);
      else fail(data.problem);
    };
    const running = loadVerifier();
    running.onerror = () => fail("it could not be loaded from the node.");
    running.postMessage({ files, policy } satisfies VerifyRequest, [port2]);
  }).finally(() => port1.close());
  if (policy.checkpoints && report.verdict === "verified") saveCheckpoints(report.checkpoints);
  return report;
}
